//! The scope, recipient and required approvals of disclosure orders.

use super::custodians::SPENT_NODE_BUDGET;
use super::fixtures::{DEPLOYMENT, id, wall};
use super::world::{World, append, caller};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_authz::envelope::Envelope;
use quorate_authz::officers::{
    Action, COOL_OFF_MS_MIN, Decision, DocumentHash, OfficerKey, Order, OrderScope, ShredKey,
    Statement, Subject, Verdict, testkit as officers,
};
use quorate_authz::orders::order_id;
use quorate_core::crypto::labels::SIGN_OFFICER;
use quorate_core::crypto::message::RecordKind;
use quorate_core::crypto::seal::RecipientKey;
use quorate_core::crypto::sign::SigningKey;
use quorate_core::types::{BlobId, ChatId, EpochNo, HomeId, Secret};
use quorate_home::command::DeletionStep;
use quorate_home::deletion::read::rekey;
use quorate_home::objects::ObjectRef;
use quorate_home::rows::{RecordRow, table};
use quorate_home::{Command, read};
use quorate_http::home_api::{HomeApi, HomeError};
use quorate_protocol::api::disclosure::gaps::{Gap, Gaps};
use quorate_protocol::api::disclosure::objects::{ObjectsOf, open_objects};
use quorate_protocol::api::disclosure::{
    Disclosed, ExecuteOrder, Manifest, Part, Withheld, open_result, read_listing, read_order,
};
use quorate_protocol::api::objects::BeginUpload;
use quorate_protocol::peer::{FreezeScope, KeyRef};
use std::collections::BTreeSet;
use std::time::Duration;

const ALL: [&str; 6] = ["br", "ch", "de", "is", "nl", "sg"];

fn recipient() -> RecipientKey {
    RecipientKey::from_seed(&Secret::take(&mut [3; 32]))
}

fn signed_order(chats: &[ChatId], from_ms: u64, to_ms: u64) -> Envelope {
    let (chats, accounts) = (chats.iter().copied().collect(), BTreeSet::new());
    order_for(OrderScope { chats, accounts, chat_range: None, from_ms, to_ms })
}

fn order_for(scope: OrderScope) -> Envelope {
    let clerk = SigningKey::from_seed(&Secret::take(&mut [9; 32]));
    let order = Order {
        issuer: "a court".into(),
        legal_basis: "file 1".into(),
        country: None,
        basis_kind: None,
        document_hash: DocumentHash([1; 32]),
        scope,
        reason: "served".into(),
        submitted_by: OfficerKey(clerk.public()),
        expires_ms: wall() + 24 * COOL_OFF_MS_MIN,
        recipient: hex::encode(recipient().public().0),
    };
    Envelope::sign(SIGN_OFFICER, &DEPLOYMENT, &Statement::Order(order), &[&clerk])
}

/// Has two officers of each custodian approve the order, and lets its cool-off pass there.
///
/// These custodians then regard all grants as expired.
async fn approve(w: &World, order: &Envelope, names: &[&str]) {
    submit(w, order, names).await;
    approve_submitted(w, order, names).await;
}

async fn submit(w: &World, order: &Envelope, names: &[&str]) {
    for name in names {
        w.net.get(name).submit_officer_statement(order.clone()).await;
    }
}

async fn approve_submitted(w: &World, order: &Envelope, names: &[&str]) {
    for name in names {
        let custodian = w.net.get(name);
        for n in [1, 2] {
            let decision = officers::decision(Subject::Order(order_id(order)), Verdict::Approve, n);
            let decision = Statement::Decision(Decision { custodian: id(name), ..decision });
            let signed = Envelope::sign(SIGN_OFFICER, &DEPLOYMENT, &decision, &[&officers::key(n)]);
            custodian.submit_officer_statement(signed).await;
        }
        custodian.advance_clock(COOL_OFF_MS_MIN);
    }
}

async fn ask(
    w: &World,
    signed_order: &Envelope,
    chat: impl Into<Option<ChatId>>,
) -> Result<Part, HomeError> {
    let request = ExecuteOrder {
        statement: signed_order.into(),
        chat: chat.into(),
        from: 0,
        from_revision: 0,
        objects: None,
    };
    // Through the node that does not lead.
    Ok(w.homes[1].disclose(request).await?.value)
}

fn gaps_of(manifest: &Manifest) -> Vec<Gap> {
    let mut gaps = Gaps::default();
    gaps.add_records(manifest);
    gaps.list().iter().cloned().collect()
}

/// The whole result, opened by its recipient.
async fn result(w: &World, signed_order: &Envelope) -> (Vec<Manifest>, Vec<Disclosed>) {
    let (id, order, _) = read_order(signed_order, &DEPLOYMENT).unwrap();
    let mut parts = vec![ask(w, signed_order, None).await.unwrap()];
    for chat in read_listing(&id, &DEPLOYMENT, &parts[0]).unwrap().chats {
        parts.push(ask(w, signed_order, chat).await.unwrap());
    }
    let (_, manifests, records) =
        open_result((&id, &order), &DEPLOYMENT, &parts, &recipient()).unwrap();
    (manifests, records)
}

fn key_of(w: &World, chat: ChatId, epoch: EpochNo) -> KeyRef {
    let shard = w.home().parts.cx.shard(&chat);
    let row = shard.view(|kv| read::epoch(kv, &chat, epoch));
    let key_id = row.unwrap().unwrap().key_id;
    KeyRef { chat, key_id }
}

/// A chat with two messages in its first epoch and one in its second; when each was sent.
async fn written(w: &World) -> (ChatId, Vec<u64>) {
    let chat = w.chat("a").await;
    (chat, write_two_epochs(w, chat).await)
}

async fn write_two_epochs(w: &World, chat: ChatId) -> Vec<u64> {
    let pause = || tokio::time::sleep(Duration::from_millis(5));
    for text in ["m1", "m2"] {
        pause().await;
        let done = w.home().append(caller(), chat, append(&[text]));
        done.await.unwrap();
        // Each custodian dates an epoch by the arrival of its share.
        w.wait_for_shares().await;
    }
    pause().await;
    next_epoch(w, chat).await;
    let sent = w.all(chat).await.iter().map(|m| m.sent_ms).collect();
    w.drop_leases();
    sent
}

/// Has the chat's second epoch opened, with one message in it. Nothing is leased then.
async fn next_epoch(w: &World, chat: ChatId) {
    // A leader that cannot fetch the key creates the next epoch.
    w.drop_leases();
    w.net.exhaust(&SPENT_NODE_BUDGET);
    let done = w.home().append(caller(), chat, append(&["m3"]));
    done.await.unwrap();
    w.net.refill(&SPENT_NODE_BUDGET);
    w.wait_for_shares().await;
    w.drop_leases();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_order_opens_its_dates_to_its_recipient_with_enough_legal_systems() {
    let w = World::new().await;
    w.disable_hedging();
    let (chat, sent) = written(&w).await;
    let signed_order = signed_order(&[chat], sent[0], sent[1]);
    let refused = |e: HomeError| match e {
        HomeError::Quorum { detail, .. } => detail,
        other => panic!("{other:?}"),
    };
    let why = refused(ask(&w, &signed_order, chat).await.unwrap_err());
    assert!(why.contains("must release"), "{why}");
    // Germany and the Netherlands are one failure domain, so their approvals count once.
    approve(&w, &signed_order, &["ch", "de", "nl"]).await;
    let why = refused(ask(&w, &signed_order, chat).await.unwrap_err());
    assert!(
        why.contains("1 more legal system must release")
            && why.contains("order is not in force there")
            && why.contains("{is}"),
        "{why}"
    );
    approve(&w, &signed_order, &["is"]).await;
    let (manifests, records) = result(&w, &signed_order).await;
    assert_eq!(records.len(), 1);
    let record = &records[0];
    assert_eq!((record.message, record.sent_ms), (1, sent[0]));
    assert_eq!(record.content.to_content()["text"], "m1");
    let opened = &manifests[0].opened;
    assert_eq!((opened.len(), opened[0].epoch), (1, 0));
    assert_eq!(opened[0].releases.len(), 3, "{opened:?}");
    assert!(manifests[0].withheld.is_empty());
    for home in &w.homes {
        let leased = home.parts.cx.leases.get(&key_of(&w, chat, 0));
        assert!(leased.is_none(), "a key taken for an order is not leased");
    }
    // A freeze overrides the order.
    for name in ["ch", "br"] {
        w.net.get(name).freeze(FreezeScope::All).await;
    }
    let why = refused(ask(&w, &signed_order, chat).await.unwrap_err());
    assert!(why.contains("frozen"), "{why}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_not_disclosed_is_named() {
    let w = World::new().await;
    let blocking = ["br", "ch", "is"];
    blocking.iter().for_each(|name| w.net.get(name).advance_clock(120_000));
    let chat = w.chat("a").await;
    let early = signed_order(&[chat], 0, wall() + 120_000);
    submit(&w, &early, &ALL).await;
    let sent = write_two_epochs(&w, chat).await;
    let elsewhere = ChatId([0xff; 32]);
    // Only the clocks that are ahead have seen these dates end. The others allow for that.
    let signed_order = signed_order(&[chat, elsewhere], 0, wall() + 120_000);
    approve(&w, &signed_order, &ALL).await;
    let (manifests, records) = result(&w, &signed_order).await;
    let found: Vec<_> = records.iter().map(|r| r.message).collect();
    assert_eq!(found, [0, 1, 2, 3], "the profile and both epochs");
    assert_eq!(records[1].sent_ms, sent[0]);
    let of = |chat| manifests.iter().find(|m| m.chat == chat).unwrap();
    assert!(of(chat).held && manifests.len() == 1, "no custodian knows the other chat");
    let named = |m: &Manifest| -> Vec<_> {
        let all = m.withheld.iter();
        all.map(|e| (e.epoch, e.why, e.records)).collect()
    };
    assert!(gaps_of(of(chat)).is_empty(), "{manifests:?}");

    // By the clocks that are ahead, the shares arrived after these dates, but before the order.
    let until_now = self::signed_order(&[chat], 0, wall());
    approve(&w, &until_now, &ALL).await;
    assert!(gaps_of(&result(&w, &until_now).await.0[0]).is_empty());

    // By those clocks, they arrived after the dates of this order, and after its submission.
    approve_submitted(&w, &early, &ALL).await;
    let (manifests, records) = result(&w, &early).await;
    assert!(records.iter().map(|r| r.message).eq([0]), "the profile's key has no date");
    assert!(named(&manifests[0]).contains(&(0, Withheld::OutsideThere, 2)), "{manifests:?}");

    let key = ShredKey { chat, key: key_of(&w, chat, 0).key_id };
    for name in blocking {
        w.net.get(name).decide(Action::Shred { keys: vec![key] }).await;
    }
    let (manifests, _) = result(&w, &signed_order).await;
    assert!(named(&manifests[0]).contains(&(0, Withheld::Destroyed, 2)), "{manifests:?}");
    assert!(!gaps_of(&manifests[0]).is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn content_that_the_home_cannot_rule_out_is_a_gap() {
    let w = World::new().await;
    let (chat, sent) = written(&w).await;
    let shard = w.home().parts.cx.shard(&chat);
    let real = shard.view(|kv| read::record(kv, &chat, 2)).unwrap().unwrap();
    let (from_ms, to_ms) = (sent[1], sent[1] + 1);
    let (chats, accounts) = (BTreeSet::new(), [real.account].into());
    let of_account = order_for(OrderScope { chats, accounts, chat_range: None, from_ms, to_ms });
    let until_now = signed_order(&[chat], 0, wall() + 1);
    approve(&w, &of_account, &ALL).await;
    approve(&w, &until_now, &ALL).await;
    let gaps = async |order| {
        gaps_of(&serde_json::from_str(&ask(&w, order, chat).await.unwrap().manifest).unwrap())
    };
    let store = || w.groups[shard.number as usize].kv.lock().unwrap();
    let put =
        |id: u64, row: &RecordRow| table::RECORD.put(&mut store().0, (chat, id), row).unwrap();
    assert_eq!(gaps(&of_account).await, []);

    put(2, &RecordRow { device: quorate_core::types::DeviceId([9; 32]), ..real.clone() });
    assert_eq!(gaps(&of_account).await, [Gap::Withheld { chat, why: Withheld::UnconfirmedDevice }]);
    // The first and the last revision are outside the dates. Only a third can be within them.
    let edited = RecordRow { sent_ms: sent[0], edited_ms: Some(sent[2]), ..real.clone() };
    put(2, &RecordRow { revision: 1, ..edited.clone() });
    assert_eq!(gaps(&of_account).await, []);
    put(2, &RecordRow { revision: 2, ..edited });
    assert_eq!(gaps(&of_account).await, [Gap::Withheld { chat, why: Withheld::EditedLater }]);
    let mut damaged = real.clone();
    *damaged.sealed.last_mut().unwrap() ^= 1;
    put(2, &damaged);
    assert_eq!(gaps(&of_account).await, [Gap::Withheld { chat, why: Withheld::Damaged }]);
    put(2, &real);

    let mut row = shard.chat(&chat).unwrap();
    row.summary.import_floor_ms = Some(0);
    table::CHAT.put(&mut store().0, chat, &row).unwrap();
    assert_eq!(gaps(&of_account).await, [Gap::ImportedLater { chat }]);
    assert_eq!(gaps(&until_now).await, []);

    let mut meta = shard.view(read::meta).unwrap();
    meta.backup.restored_ms = from_ms;
    table::META.put(&mut store().0, (), &meta).unwrap();
    let home = HomeId::new("ae").unwrap();
    assert_eq!(gaps(&until_now).await, [Gap::Restored { home, at_ms: from_ms }]);
    assert_eq!(gaps(&of_account).await, [Gap::ImportedLater { chat }]);
}

fn open_epoch(w: &World, chat: ChatId) -> Option<EpochNo> {
    w.home().parts.cx.shard(&chat).chat(&chat).unwrap().open.map(|open| open.epoch)
}

/// Returns the messages of a result, which must be complete.
async fn messages_under(w: &World, signed_order: &Envelope) -> Vec<u64> {
    let (manifests, records) = result(w, signed_order).await;
    assert!(gaps_of(&manifests[0]).is_empty(), "{manifests:?}");
    records.iter().map(|record| record.message).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_order_in_force_closes_the_open_epoch_once() {
    let w = World::new().await;
    let (chat, sent) = written(&w).await;
    let earlier = signed_order(&[chat], 0, sent[1] + 1);
    tokio::time::sleep(Duration::from_millis(5)).await;
    let whole = signed_order(&[chat], 0, wall());
    assert!(matches!(ask(&w, &whole, chat).await, Err(HomeError::Quorum { .. })));
    assert_eq!(open_epoch(&w, chat), Some(1), "nobody has approved it");
    approve(&w, &earlier, &ALL).await;
    approve(&w, &whole, &ALL).await;
    assert_eq!(messages_under(&w, &earlier).await, [0, 1, 2]);
    assert_eq!(open_epoch(&w, chat), Some(1), "the order does not need this epoch");
    assert_eq!(messages_under(&w, &whole).await, [0, 1, 2, 3]);
    assert_eq!(open_epoch(&w, chat), None);

    w.home().append(caller(), chat, append(&["m4"])).await.unwrap();
    assert_eq!(messages_under(&w, &whole).await, [0, 1, 2, 3]);
    assert_eq!(open_epoch(&w, chat), Some(2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_order_also_closes_an_epoch_that_is_paused_for_a_new_key() {
    let w = World::new().await;
    let (chat, _) = written(&w).await;
    tokio::time::sleep(Duration::from_millis(5)).await;
    let signed_order = signed_order(&[chat], 0, wall());
    approve(&w, &signed_order, &ALL).await;
    let shard = w.home().parts.cx.shard(&chat);
    shard.propose(Command::Deletion(DeletionStep::Pause(key_of(&w, chat, 1)))).await.unwrap();
    let is_paused = || shard.view(|kv| rekey(kv, &chat, 1)).unwrap().paused.is_some();
    assert!(is_paused());
    assert_eq!(messages_under(&w, &signed_order).await, [0, 1, 2, 3]);
    assert!(!is_paused());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_chat_the_order_does_not_name_and_an_unsigned_order_are_not_even_asked_for() {
    let w = World::new().await;
    w.disable_hedging();
    let (chat, _) = written(&w).await;
    let other = w.chat("b").await;
    let before = w.net.releases();
    let good = signed_order(&[chat], 0, quorate_authz::canonical::INTEGER_MAX);
    let e = ask(&w, &good, other).await.unwrap_err();
    assert!(e.to_string().contains("does not name chat"), "{e}");
    let mut altered = good.clone();
    altered.payload = altered.payload.replace(&chat.to_string(), &other.to_string());
    let e = ask(&w, &altered, other).await.unwrap_err();
    assert!(matches!(e, HomeError::Invalid { .. }), "{e:?}");
    assert_eq!(w.net.releases(), before);
}

/// The recipient gets the photo's key and the ciphertext that the home stores.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_photo_of_the_dates_is_opened_by_the_recipient_alone() {
    let w = World::new().await;
    let chat = w.chat("a").await;
    let photo = vec![7; 1_000];
    let begin = async |key: &str| {
        let objects = w.home();
        let request = BeginUpload {
            for_message: false,
            idempotency_key: key.into(),
            length: photo.len() as u64,
            chunk_bytes: None,
            name: Some("cat.jpg".into()),
            media_type: None,
            seen_ttl_s: None,
        };
        let upload = objects.begin(caller(), chat, request).await.unwrap().value;
        let id: BlobId = upload.id.parse().unwrap();
        let bytes = photo.clone().into();
        let sent = objects.put_chunk(caller(), chat, id, 0, bytes).await;
        sent.unwrap();
        id
    };
    // All uploads begin before the dates. Only their ends count.
    let uploads = [begin("before").await, begin("within").await, begin("after").await];
    let complete = async |id| {
        tokio::time::sleep(Duration::from_millis(5)).await;
        w.home().complete(caller(), chat, id).await.unwrap();
        wall() + 1
    };
    let (from_ms, to_ms) = (complete(uploads[0]).await, complete(uploads[1]).await);
    complete(uploads[2]).await;
    next_epoch(&w, chat).await;
    let signed_order = signed_order(&[chat], from_ms, to_ms);
    let (order, read, _) = read_order(&signed_order, &DEPLOYMENT).unwrap();
    let asked = async |objects| {
        let request = ExecuteOrder {
            statement: (&signed_order).into(),
            chat: Some(chat),
            from: 0,
            from_revision: 0,
            objects: Some(objects),
        };
        Ok::<_, HomeError>(w.homes[1].disclose(request).await?.value)
    };
    let refused = asked(ObjectsOf::After(None)).await.unwrap_err();
    assert!(matches!(refused, HomeError::Quorum { .. }), "{refused:?}");
    approve(&w, &signed_order, &ALL).await;
    let part = asked(ObjectsOf::After(None)).await.unwrap();
    let of = (&DEPLOYMENT, &HomeId::new("ae").unwrap());
    let opened = open_objects((&order, &read), of, &[chat].into(), &[part], &recipient());
    let (manifests, objects) = opened.unwrap();
    let found: Vec<_> = objects.iter().map(|o| o.object.to_string()).collect();
    assert_eq!(found, [uploads[1].to_string()], "{manifests:?}");
    let (object, index) = (objects[0].object, 0);
    let chunk = asked(ObjectsOf::Chunk { object, index }).await.unwrap();
    let sealed = STANDARD.decode(&chunk.records[0]).unwrap();
    assert!(!sealed.windows(16).any(|w| w == [7; 16]));
    let (key, chunks) = objects[0].open().unwrap();
    let plain = chunks.open_chunk(&key, &object, index, &sealed).unwrap();
    assert_eq!(*plain, photo);
    for home in &w.homes {
        assert!(home.parts.cx.leases.get(&key_of(&w, chat, 0)).is_none());
    }

    // Somebody who can edit rows gives the photo another author.
    {
        let mut held = w.groups[w.home().parts.cx.shard(&chat).number as usize].kv.lock().unwrap();
        let of = ObjectRef { chat, blob: object };
        let mut row = table::OBJECT.get(&held.0, of).unwrap().unwrap();
        row.header.account.0[0] ^= 1;
        table::OBJECT.put(&mut held.0, of, &row).unwrap();
    }
    let forged = asked(ObjectsOf::After(None)).await.unwrap();
    assert!(
        forged.records.is_empty() && forged.manifest.contains(r#""why":"damaged""#),
        "{forged:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_row_with_another_author_or_time_fails_in_a_read_and_in_an_order() {
    let w = World::new().await;
    let (chat, sent) = written(&w).await;
    let shard = w.home().parts.cx.shard(&chat);
    let real = shard.view(|kv| read::record(kv, &chat, 1)).unwrap().unwrap();
    let store = |row: &RecordRow| {
        let mut held = w.groups[shard.number as usize].kv.lock().unwrap();
        table::RECORD.put(&mut held.0, (chat, 1u64), row).unwrap();
    };
    let changes: [fn(&mut RecordRow); 4] = [
        |row| row.account.0[0] ^= 1,
        |row| row.device.0[0] ^= 1,
        |row| row.sent_ms += 1,
        |row| row.edited_ms = Some(row.sent_ms),
    ];
    let forge = |change: fn(&mut RecordRow)| {
        let mut row = real.clone();
        change(&mut row);
        store(&row);
    };
    let is_corrupt = |result| matches!(result, Err(HomeError::Corrupt { message: 1, .. }));
    for change in changes {
        forge(change);
        assert!(is_corrupt(w.home().message(caller(), chat, 1).await.map(drop)));
        assert!(is_corrupt(w.home().page(caller(), chat, 1, 9).await.map(drop)));
    }
    store(&real);
    let signed_order = signed_order(&[chat], sent[0], sent[1]);
    approve(&w, &signed_order, &ALL).await;
    assert_eq!(result(&w, &signed_order).await.1[0].account, real.account);
    let to_annotation: fn(&mut RecordRow) =
        |row| row.kind = RecordKind::Annotation { target: None };
    for change in changes.into_iter().chain([to_annotation]) {
        forge(change);
        let (manifests, records) = result(&w, &signed_order).await;
        assert!(records.iter().all(|record| record.message != 1));
        assert_eq!(gaps_of(&manifests[0]), [Gap::Withheld { chat, why: Withheld::Damaged }]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_order_gets_no_deleted_message_and_the_others_under_the_new_key() {
    let w = World::new().await;
    let (chat, sent) = written(&w).await;
    let signed_order = signed_order(&[chat], sent[0], sent[2]);
    approve(&w, &signed_order, &ALL).await;
    let disclosed =
        async || Vec::from_iter(result(&w, &signed_order).await.1.iter().map(|r| r.message));
    assert_eq!(disclosed().await, [1, 2]);
    let d = super::deletions::of_messages(chat, &[1]);
    super::deletions::submit(&w, &d, false).await.unwrap();
    assert_eq!(disclosed().await, [2]);
    super::deletions::purge(&w, &d).await;
    assert_eq!(disclosed().await, [2]);
}
