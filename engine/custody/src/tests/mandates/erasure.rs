//! Destroying shares under a deletion statement, legal holds, and the retention of metadata.

use super::*;
use crate::state::view::scoped_epoch;
use crate::tests::chains::{World, of_chat};
use crate::tests::officers::DAY;
use crate::tests::waiting::{cosign, watched};
use crate::tests::witness::beside;
use quorate_authz::budget::LOGGED_DELETION_BUDGET;
use quorate_authz::chain::Source;
use quorate_authz::identity::device_id;
use quorate_authz::membership::ChatChange;
use quorate_authz::officers::{HOLD_MS, OrderScope};
use quorate_core::types::KeyEpoch::{Admin, Content};
use quorate_core::types::table::TableId;
use quorate_protocol::erasure::{EraseCause, EraseKey, EraseOutcome, KeptReason};
use quorate_protocol::takeover::Takeover;

pub(super) const DELAYED: Option<KeptReason> = Some(KeptReason::Delayed { until_ms: T0 + DAY });

pub(super) fn erase(d: &Deletion, old: u8, successor: Option<u8>) -> Erase {
    let keys =
        vec![EraseKey { epoch: Content(EPOCH), key_id: key(old), successor: successor.map(key) }];
    Erase { home: home("ae"), ca: CA, chat: d.chat, cause: EraseCause::Statement(sign(d)), keys }
}

pub(super) fn is_held(b: &Bench, id: KeyId) -> bool {
    matches!(share(&b.kv, &id).unwrap(), Held::Share(_))
}

/// Returns why the last key was kept, and checks that answer against the state.
pub(super) fn kept(b: &mut Bench, c: Erase) -> Option<KeptReason> {
    let id = c.keys.last().unwrap().key_id;
    let Effect::SharesErased(mut outcomes) = b.effect(Command::Erase(c)) else { panic!() };
    let kept = match outcomes.pop().unwrap() {
        EraseOutcome::Destroyed(_) => None,
        EraseOutcome::Kept(why) => Some(why),
    };
    assert_eq!(is_held(b, id), kept.is_some());
    kept
}

/// Sweeps as the leader would at `now_ms`, and returns whether key 1 is still held.
pub(super) fn survives(b: &mut Bench, now_ms: u64) -> bool {
    b.clock = now_ms;
    if due(&b.kv, now_ms).unwrap() {
        b.effect(expire(now_ms));
    }
    assert!(!due(&b.kv, now_ms).unwrap(), "the sweep would never end");
    is_held(b, key(1))
}

#[test]
fn a_share_goes_at_once_only_if_its_epoch_keeps_a_key() {
    // None, itself, another chat's, another epoch's, one that expires, an unknown one.
    for successor in [None, Some(1), Some(3), Some(4), Some(5), Some(9)] {
        let mut b = stored();
        b.effect(store(1, vec![StoreItem { expires_ms: Some(T0 + 1), ..item(1, 5, 5) }]));
        assert_eq!(kept(&mut b, erase(&good(), 1, successor)), DELAYED, "{successor:?}");
        assert_eq!(kept(&mut b, erase(&good(), 2, Some(1))), DELAYED, "its successor is doomed");
        assert!(survives(&mut b, T0 + DAY - 1));
        assert_eq!(kept(&mut b, erase(&good(), 1, successor)), DELAYED, "no new delay");
        assert!(!survives(&mut b, T0 + DAY));
    }
    let mut b = stored();
    let mut each_other = erase(&good(), 1, Some(2));
    each_other.keys.extend(erase(&good(), 2, Some(1)).keys);
    assert_eq!(kept(&mut b, each_other), DELAYED);
    b.effect(store(1, vec![item(1, 6, 6)]));
    assert_eq!(kept(&mut b, erase(&good(), 2, Some(6))), None);
    assert!(!due(&b.kv, T0 + DAY).unwrap() && delayed_erasures(&b.kv, T0).unwrap() == 0);

    let mut b = stored();
    b.kv.put(&said_member(&chat(1)), b"admin").unwrap();
    let clear = Deletion { what: DeletionScope::Clear, messages: Vec::new(), ..good() };
    assert_eq!(kept(&mut b, erase(&clear, 1, None)), None);
}

#[test]
fn a_new_key_cannot_extend_an_expiry() {
    let mut b = Bench::ready();
    let timed = |k, at_ms| StoreItem { expires_ms: Some(at_ms), ..item(1, k, k) };
    b.effect(store(1, vec![timed(1, T0 + 9), timed(2, T0 + 10), item(1, 3, 3), timed(4, T0 + 9)]));
    for later in [2, 3] {
        assert_eq!(
            kept(&mut b, erase(&good(), 1, Some(later))),
            Some(KeptReason::SuccessorExpiresLater)
        );
    }
    assert_eq!(kept(&mut b, erase(&good(), 1, Some(4))), None);
    let by_expiry = Erase { cause: EraseCause::Expiry, ..erase(&good(), 4, None) };
    assert_eq!(kept(&mut b, by_expiry.clone()), Some(KeptReason::NoCause));
    b.clock += 9;
    assert_eq!(kept(&mut b, by_expiry), None);
}

#[test]
fn a_legal_hold_needs_cosignatures_and_ends_after_90_days() {
    let mut b = watched(stored());
    b.effect(store(
        1,
        vec![item(1, 5, 5), StoreItem { expires_ms: Some(T0 + 1), ..item(1, 6, 6) }],
    ));
    assert!(matches!(b.effect(by_quorum(Action::Hold { chat: chat(1) })), Effect::Waits { .. }));
    assert_eq!(
        b.last_entry().event.officers().unwrap().signed,
        None,
        "the entry would name the chat for ever"
    );
    assert_eq!(kept(&mut b, erase(&good(), 5, Some(2))), None);
    cosign(&mut b, &["br", "is"]);
    let until_ms = T0 + HOLD_MS;
    assert_eq!(kept(&mut b, erase(&good(), 1, Some(2))), Some(KeptReason::Held { until_ms }));
    assert_eq!(
        b.effect(abandon(vec![key_ref(1, 1)])),
        Effect::Abandoned(vec![AbandonOutcome::Refused])
    );
    assert!(survives(&mut b, until_ms - 1) && is_held(&b, key(6)));
    assert!(!survives(&mut b, until_ms + HOUR) && !is_held(&b, key(6)));
}

#[test]
fn a_statement_erases_for_60_days_by_the_rights_at_its_date_and_these_are_forgotten_in_a_year() {
    let mut w = World::new();
    w.b.machine = Custody::new(custodian("ch"), [2; 32]).serving(DEPLOYMENT);
    let (chat, account) = (w.chat(), w.accounts[0]);
    w.b.effect(store(1, (1..=3).map(|k| StoreItem { chat, ..item(1, k, k) }).collect()));
    let d =
        Deletion { chat, account, device: device_id(&PublicKey(device_key().public())), ..good() };
    assert_eq!(
        ask(&mut w.b, under(&sign(&d), 1, 1, vec![KeyRef { chat, key_id: key(1) }])),
        [Ok(1)]
    );
    let leave = w.next(chat, ChatChange::Leave);
    let b = &mut w.b;
    b.effect(of_chat(leave, Source::Client));
    let first_day = Log::load(&b.kv).unwrap().size();

    // By now, the device has expired as well.
    b.clock = T0 + ERASURE_LIFE_MS - 1;
    for (days, why) in [(1, MandateRefusal::NotMember), (31, MandateRefusal::DeviceExpired)] {
        let later = Deletion { at_ms: T0 + days * DAY, ..d.clone() };
        assert_eq!(kept(b, erase(&later, 1, Some(3))), Some(KeptReason::Statement(why)));
    }
    assert_eq!(kept(b, erase(&d, 1, Some(3))), None);
    b.clock += 1;
    assert_eq!(
        kept(b, erase(&d, 2, Some(3))),
        Some(KeptReason::Statement(MandateRefusal::HorizonOver))
    );
    assert_eq!(kept(b, erase(&d, 1, Some(3))), None, "it is attested for ever");

    assert_eq!(row_count(&b.kv, tables::CHARGED_EPOCH), 1);
    let has_fields =
        |b: &Bench, index| !quorate_log::disclosed_fields(&b.kv, index).unwrap().is_empty();
    let names_account = |key: &&Vec<u8>| key.windows(32).any(|part| part == account.0);
    let rows_of_account = |b: &Bench, tables: &[TableId]| {
        let is_listed = |key: &&Vec<u8>| tables.iter().any(|table| key[0] == table.number);
        b.kv.0.keys().filter(names_account).filter(is_listed).count()
    };
    let budgets = [
        tables::BUDGET.id,
        tables::ACCOUNT_BUCKET.id,
        tables::READER_BUCKET.id,
        tables::ACCOUNT_ERASURES.id,
    ];
    for (age_ms, expired) in [(364 * DAY - 1, false), (365 * DAY - HOUR, true)] {
        b.clock = T0 + age_ms;
        assert_eq!(fields_are_due(&b.kv, b.clock).unwrap(), expired);
        b.effect(Command::Audits(Audits::ExpireFields));
        assert!(!fields_are_due(&b.kv, b.clock).unwrap() && has_fields(b, first_day));
        assert_eq!((0..first_day).any(|index| has_fields(b, index)), !expired);
        for table in [tables::MEMBERSHIP.id, tables::FORMER_ROLE.id] {
            assert_eq!(rows_of_account(b, &[table]) > 0, !expired);
        }
        // The charge for the erasure is 60 days younger than those for the release and the chat.
        assert_eq!(rows_of_account(b, &budgets), if expired { 1 } else { 3 });
        assert_eq!(row_count(&b.kv, tables::MANDATE) == 0, expired);
        assert_eq!(row_count(&b.kv, tables::REQUEST) == 0, expired);
        assert_eq!(row_count(&b.kv, tables::ANNOUNCED) == 0, expired);
        assert_eq!(announced_changes(&b.kv, 1).unwrap().from, if expired { first_day } else { 1 });
    }
    b.clock += ERASURE_LIFE_MS;
    b.effect(Command::Audits(Audits::ExpireFields));
    assert_eq!(rows_of_account(b, &budgets), 0);
    assert_eq!(row_count(&b.kv, tables::CHARGED_EPOCH), 0);
}

#[test]
fn an_order_covers_the_same_dates_after_any_number_of_new_keys() {
    let mut b = Bench::ready();
    // Another home stores keys for the chat's future epochs.
    b.effect(register_home("zz", "Other LLC", CA));
    let items =
        (1..3).map(|k| StoreItem { epoch: Content(EPOCH + u32::from(k)), ..item(1, 210 + k, k) });
    let junk = StoreShares { home: home("zz"), ca: CA, version: 1, items: items.collect() };
    assert_eq!(b.effect(Command::StoreShares(junk)), Effect::Stored(vec![StoreOutcome::Stored; 2]));
    let of_epoch = |epoch, k| store(1, vec![StoreItem { epoch, ..item(1, k, k) }]);
    b.effect(of_epoch(Content(EPOCH), 200));
    b.clock += DAY;
    b.effect(of_epoch(Content(EPOCH + 1), 201));
    b.clock += 30 * DAY;
    b.effects((0..40).map(|k| of_epoch(Content(EPOCH + u32::from(k % 2)), k)).collect());
    b.effect(of_epoch(Admin(EPOCH), 50));
    assert_eq!(kept(&mut b, erase(&good(), 200, Some(0))), None);
    let scope = OrderScope {
        chats: [].into(),
        accounts: [].into(),
        chat_range: None,
        from_ms: 0,
        to_ms: u64::MAX,
    };
    let dates = |epoch, k| {
        let scoped =
            scoped_epoch(&b.kv, (&home("ae"), &chat(1)), (epoch, key(k)), (&scope, 0)).unwrap();
        scoped.map(|e| (e.from_ms, e.to_ms))
    };
    assert_eq!(dates(Content(EPOCH), 0), Some((T0, T0 + DAY)));
    assert_eq!(dates(Content(EPOCH + 1), 1), Some((T0 + DAY, T0 + 8 * DAY)));
    assert_eq!(dates(Admin(EPOCH), 50), None);
}

#[test]
fn a_share_is_purged_when_no_node_has_a_key_version_of_its_time() {
    let (mut b, kind) = (Bench::ready(), KeyKind::Wrapping);
    assert_eq!(kept(&mut b, erase(&good(), 1, None)), None);
    let entry = b.last_entry().index;
    b.effects((1..=3).map(|node| attest(kind, 2, [8; 32], node)).collect());
    b.effect(use_version(kind, 2, [8; 32], None));
    let before = |b: &Bench, in_vault| purged_before(&b.kv, &[(kind, in_vault)].into()).unwrap();
    assert!(before(&b, 2) <= entry);
    assert_eq!(b.effect(drop_version(kind, 1)), Effect::Done);
    assert!(before(&b, 1) <= entry);
    assert!((entry + 1..b.last_entry().index).contains(&before(&b, 2)));
}

#[test]
fn a_statement_destroys_no_key_of_a_later_round_that_was_made_after_its_day() {
    let mut b = Bench::ready();
    b.kv.put(&said_member(&chat(1)), b"admin").unwrap();
    let clear = Deletion { what: DeletionScope::Clear, messages: Vec::new(), ..good() };
    let too_new = Some(KeptReason::Statement(MandateRefusal::HorizonOver));
    let successor = |k| StoreItem { terms: KeyTerms { round: 2, ..TERMS }, ..item(1, k, k) };
    b.clock += 2 * DAY;
    b.effect(store(1, (2..=4).map(successor).collect()));
    for d in [&clear, &good()] {
        assert_eq!(kept(&mut b, erase(d, 2, Some(3))), too_new);
    }
    // Control: by its id, key 0 is older than the statement. Only its share is late.
    b.effect(store(1, vec![successor(0)]));
    assert_eq!(kept(&mut b, erase(&good(), 0, Some(2))), None);
    assert_eq!(kept(&mut b, erase(&good(), 3, Some(2))), None, "a successor that was given up");
    assert_eq!(kept(&mut b, erase(&good(), 2, Some(4))), too_new, "the successor in use");

    let later = StoreItem { epoch: Content(EPOCH + 1), ..item(1, 7, 7) };
    b.effect(store(1, vec![later]));
    b.clock += 1;
    let (home, cluster) = (home("ae"), quorate_log::HexBytes([1; 32]));
    let takeover = Takeover { home, number: 1, cluster, is_confirmed: true };
    b.effect(Command::Takeover(Box::new(takeover.sign(&DEPLOYMENT, &device_key()))));
    b.effect(store(1, vec![successor(5)]));
    assert_eq!(kept(&mut b, erase(&good(), 2, Some(5))), None, "the lost cluster's successor");
    assert_eq!(kept(&mut b, erase(&good(), 5, Some(4))), too_new, "the restored cluster's");
    let mut of_later_epoch = erase(&Deletion { epochs: vec![(EPOCH + 1, 0)], ..clear }, 7, None);
    of_later_epoch.keys[0].epoch = Content(EPOCH + 1);
    assert_eq!(kept(&mut b, of_later_epoch), too_new);
}

/// Hands statements over. Returns which are kept, and the new log entries.
pub(super) fn hand_over(
    b: &mut Bench,
    by: &str,
    statements: &[&Envelope],
    keys: &[u8],
) -> (Vec<bool>, Vec<Entry>) {
    let handed = |statement: &&Envelope| quorate_protocol::backup::HandedStatement {
        statement: (*statement).clone(),
        keys: keys.iter().map(|n| key(*n)).collect(),
    };
    let statements = statements.iter().map(handed).collect();
    let command = Command::KeepDeletions(KeepDeletions { home: home(by), statements });
    let (before, proposal) =
        (Log::load(&b.kv).unwrap(), Proposal::new(b.clock, vec![command], &mut b.rng));
    b.index += 1;
    let at = Position { term: 1, index: b.index };
    let reply = b.machine.apply(&mut b.kv, at, &proposal.encode()).unwrap();
    let effect = committed(at, &reply).unwrap().remove(0).into_value().effect;
    let Effect::DeletionsKept(kept) = effect else { panic!("{effect:?}") };
    let entry = |index| quorate_log::entry_bytes(&b.kv, index).unwrap().unwrap();
    let new = before.size()..Log::load(&b.kv).unwrap().size();
    (kept, new.map(|index| Entry::from_json(&entry(index)).unwrap()).collect())
}

#[test]
fn each_deletion_is_logged_once_with_the_named_shares_that_it_may_destroy() {
    let mut b = stored();
    assert_eq!(kept(&mut b, erase(&good(), 2, None)), DELAYED);
    let [first, second] = [1, 2].map(|n| sign(&Deletion { nonce: Nonce([n; 16]), ..good() }));
    // Its own twice, one that is scheduled, another chat's, another epoch's, an unknown one.
    let (_, logged) = hand_over(&mut b, "ae", &[&first, &second], &[1, 1, 2, 3, 4, 9]);
    assert_eq!(logged.len(), 2);
    for (entry, statement) in logged.iter().zip([&first, &second]) {
        assert_eq!(entry.kind(), EntryKind::Deletion);
        assert_eq!(entry.event.authority().unwrap().0, statement.hash());
        let lines = Vec::from_iter(entry.keys.iter().map(|line| (line.key, line.outcome)));
        assert_eq!(lines, [(key(1), quorate_log::KeyOutcome::Due)]);
    }
    assert_ne!(logged[0].chats, logged[1].chats, "equal salts would show that it is one chat");
    assert_ne!(logged[0].blinding, logged[1].blinding);
    assert_eq!(hand_over(&mut b, "ae", &[&first], &[1]), (vec![true], Vec::new()));
    assert!(is_held(&b, key(1)));
}

#[test]
fn one_account_cannot_fill_the_log_with_deletions_and_a_restore_still_gets_them() {
    let mut b = stored();
    let hand = |b: &mut Bench, n: u8| {
        let (kept, logged) =
            hand_over(b, "ae", &[&sign(&Deletion { nonce: Nonce([n; 16]), ..good() })], &[1; 256]);
        assert_eq!(kept, [true]);
        logged.len()
    };
    assert_eq!(hand(&mut b, 1), 1);
    let (budget, signer) =
        (LOGGED_DELETION_BUDGET, quorate_authz::budget::Spender::Account(person()));
    // With 256 keys, a statement costs more than 20 KiB.
    assert!(
        budget
            .spend_for(&mut b.kv, &signer, b.clock, budget.capacity - (20 << 10))
            .unwrap()
            .is_err()
    );
    budget.spend_for(&mut b.kv, &signer, b.clock, budget.capacity - (40 << 10)).unwrap().unwrap();
    assert_eq!(hand(&mut b, 2), 0);
    b.clock += 60_000;
    assert_eq!(hand(&mut b, 3), 1);
}

#[test]
fn a_home_that_has_filled_its_part_of_the_log_must_repeat_a_deletion_later() {
    let (mut b, statement) = (stored(), sign(&good()));
    let (budget, spender) = (
        quorate_authz::budget::KEPT_DELETION_BUDGET,
        quorate_authz::budget::Spender::Home(home("ae")),
    );
    budget.spend_for(&mut b.kv, &spender, b.clock, budget.capacity - (20 << 10)).unwrap().unwrap();
    let handed = quorate_protocol::backup::HandedStatement {
        statement: statement.clone(),
        keys: vec![key(1); 256],
    };
    let command =
        Command::KeepDeletions(KeepDeletions { home: home("ae"), statements: vec![handed] });
    let (proposal, at) = (
        Proposal::new(b.clock, vec![command], &mut b.rng),
        Position { term: 1, index: b.index + 1 },
    );
    b.index += 1;
    let reply = b.machine.apply(&mut b.kv, at, &proposal.encode()).unwrap();
    let effect = committed(at, &reply).unwrap().remove(0).into_value().effect;
    assert!(matches!(effect, Effect::OverBudget { .. }), "{effect:?}");
    b.clock += 1000;
    let (kept, logged) = hand_over(&mut b, "ae", &[&statement], &[1; 256]);
    assert_eq!((kept, logged.len()), (vec![true], 1));
}

#[test]
fn a_home_pays_for_a_kept_statement_only_until_it_expires() {
    use crate::tests::homes::{counted, size, through};
    use quorate_protocol::backup::HandedStatement;
    let (mut b, statement) = (stored(), sign(&good()));
    let payload_bytes = statement.payload.len() as u64;
    let statements = vec![HandedStatement { statement, keys: Vec::new() }];
    let command = Command::KeepDeletions(KeepDeletions { home: home("ae"), statements });
    assert_eq!(through(&mut b, "ae", command), Effect::DeletionsKept(vec![true]));
    let before = (counted(&b, "ae"), size(&b));
    b.clock += 61 * 24 * HOUR;
    beside(&mut b, Command::ForgetDeletions);
    let (credited, removed) = (before.0 - counted(&b, "ae"), before.1 - size(&b));
    assert!((payload_bytes..=removed).contains(&credited), "{credited} of {removed}");
}

#[test]
fn only_valid_statements_are_kept_for_a_restore_and_only_for_sixty_days() {
    let (mut b, valid) = (stored(), sign(&good()));
    let mut altered = valid.clone();
    altered.payload = altered.payload.replace("[7]", "[8]");
    let not_allowed = sign(&Deletion { what: DeletionScope::Anyone, ..good() });
    for (name, is_own) in [("ae", true), ("zz", false)] {
        let (kept, logged) =
            hand_over(&mut b, name, &[&altered, &valid, &not_allowed, &valid], &[]);
        assert_eq!((kept, logged.len()), (vec![false, is_own, false, is_own], is_own.into()));
    }
    let kept = |b: &Bench, name| {
        let after =
            quorate_protocol::backup::DeletionCursor { at_ms: 0, hash: StatementHash([0; 32]) };
        kept_deletions(&b.kv, &home(name), &chat(1), after).unwrap()
    };
    assert_eq!((kept(&b, "ae"), kept(&b, "zz")), (vec![valid], vec![]));
    for (age_ms, left) in [(ERASURE_LIFE_MS, 1), (ERASURE_LIFE_MS + 1, 0)] {
        b.clock = T0 + age_ms;
        assert_eq!(kept_deletions_are_due(&b.kv, b.clock).unwrap(), left == 0);
        beside(&mut b, Command::ForgetDeletions);
        assert_eq!(kept(&b, "ae").len(), left);
    }
}

#[test]
fn a_custodian_that_a_move_replaces_waits_for_no_successor() {
    let approved = |from: PolicyId, names: [&str; 3]| {
        let (mut b, receivers) = (stored(), names.map(custodian).into());
        let approval =
            rows::MoveApproval { entry: 0, end_ms: T0 + 1, receivers, used_by: [].into() };
        tables::MOVE.put(&mut b.kv, (from, PolicyId([2; 32])), &approval).unwrap();
        b
    };
    let (own, others) = (policy().id(), ["br", "is", "nz"]);
    let mut b = approved(own, others);
    assert_eq!(kept(&mut b, erase(&good(), 1, None)), DELAYED);
    assert_eq!(kept(&mut b, erase(&good(), 1, Some(1))), DELAYED);
    b.clock += 1;
    assert_eq!(kept(&mut b, erase(&good(), 1, Some(9))), None);
    assert_eq!(b.last_entry().keys[0].successor, Some(key(9)), "an audit needs it");
    b.effect(store(1, vec![item(1, 6, 6)]));
    assert!(kept(&mut b, erase(&good(), 6, Some(9))).is_some(), "stored after the approval ended");

    for mut b in [approved(own, ["br", "ch", "nz"]), approved(PolicyId([1; 32]), others)] {
        assert_eq!(kept(&mut b, erase(&good(), 1, Some(9))), DELAYED);
    }
}

#[test]
fn an_attestation_lists_the_remaining_keys_and_no_older_one_arrives_later() {
    let made = |at_ms: u64| KeyId((u128::from(at_ms) << 80).to_be_bytes());
    let of =
        |epoch, at_ms| StoreItem { epoch: Content(epoch), key_id: made(at_ms), ..item(1, 1, 1) };
    let mut b = Bench::ready();
    b.effect(store(1, vec![of(EPOCH, T0 - 5), of(EPOCH, T0 - 3), of(EPOCH + 2, T0)]));
    let mut request = erase(&good(), 1, None);
    request.keys = vec![EraseKey {
        epoch: Content(EPOCH),
        key_id: made(T0 - 5),
        successor: Some(made(T0 - 3)),
    }];
    let Effect::SharesErased(mut outcomes) = b.effect(Command::Erase(request)) else { panic!() };
    let mut remaining = |b: &Bench| {
        add_remaining_keys(&b.kv, (&home("ae"), &chat(1)), &mut outcomes, None).unwrap();
        let EraseOutcome::Destroyed(attestation) = &outcomes[0] else { panic!() };
        attestation.remaining.clone()
    };
    // Neither another home's keys count, nor a request without a cause.
    b.effect(register_home("zz", "Other LLC", CA));
    // These are more than a search of the epoch reads.
    for batch in 0..129 {
        let items = (0..128).map(|n| of(EPOCH, T0 - 9 - batch * 128 - n)).collect();
        let junk = StoreShares { home: home("zz"), ca: CA, version: 1, items };
        let stored = b.effect(Command::StoreShares(junk));
        assert_eq!(stored, Effect::Stored(vec![StoreOutcome::Stored; 128]));
    }
    b.effect(Command::Erase(Erase { cause: EraseCause::Expiry, ..erase(&good(), 9, None) }));
    assert_eq!(remaining(&b).of_epoch, [made(T0 - 3)]);
    assert_eq!(remaining(&b).first_epochs, Some(vec![EPOCH, EPOCH + 2]));

    let late = vec![of(EPOCH, T0 - 6), of(EPOCH, T0 - 4), of(EPOCH + 1, T0 - 7)];
    let expected = vec![StoreOutcome::Tombstoned, StoreOutcome::Stored, StoreOutcome::Stored];
    assert_eq!(b.effect(store(1, late)), Effect::Stored(expected));
    assert!(!remaining(&b).has_more);
    b.effect(store(1, (1..20).map(|n| of(EPOCH, T0 + n)).collect()));
    assert!(remaining(&b).has_more && remaining(&b).of_epoch[0] == made(T0 - 4));

    // The other home's epoch is so full that the next one needs another step.
    let EraseOutcome::Destroyed(mut later) = outcomes[0].clone() else { panic!() };
    later.epoch = Content(EPOCH + 1);
    outcomes.insert(0, EraseOutcome::Destroyed(later));
    let mut step = |from| add_remaining_keys(&b.kv, (&home("zz"), &chat(1)), &mut outcomes, from);
    let next = step(None).unwrap();
    assert_eq!((next, step(next).unwrap()), (Some(Content(EPOCH + 1)), None));
    assert!(matches!(&outcomes[0], EraseOutcome::Destroyed(a) if a.remaining.of_epoch.is_empty()));
}

#[test]
fn an_attestation_dates_the_oldest_key_of_the_history_however_many_others_precede_it() {
    let made = |at_ms: u64| KeyId((u128::from(at_ms) << 80).to_be_bytes());
    let of = |epoch, at_ms| StoreItem { epoch, key_id: made(at_ms), ..item(1, 1, 1) };
    let mut b = Bench::ready();
    let later = StoreItem { expires_ms: Some(T0 + DAY), ..of(Content(EPOCH + 2), T0 - 3) };
    let profile = of(Content(quorate_core::types::PROFILE_EPOCH), T0 - 9);
    let items = vec![profile, of(Content(EPOCH), T0 - 5), of(Content(EPOCH + 1), T0), later];
    assert_eq!(b.effect(store(1, items)), Effect::Stored(vec![StoreOutcome::Stored; 4]));
    // These exhaust the search for the first epochs.
    for batch in 0..8 {
        b.effect(store(1, (1..=128).map(|n| of(Content(EPOCH), T0 + batch * 128 + n)).collect()));
    }
    let mut request = erase(&good(), 1, None);
    let (key_id, successor) = (made(T0 - 5), Some(made(T0 + 1)));
    request.keys = vec![EraseKey { epoch: Content(EPOCH), key_id, successor }];
    let Effect::SharesErased(mut outcomes) = b.effect(Command::Erase(request)) else { panic!() };
    let mut remaining = |b: &Bench| {
        add_remaining_keys(&b.kv, (&home("ae"), &chat(1)), &mut outcomes, None).unwrap();
        let EraseOutcome::Destroyed(attestation) = &outcomes[0] else { panic!() };
        attestation.remaining.clone()
    };
    let left = remaining(&b);
    assert_eq!((left.first_epochs, left.oldest_ms), (None, Some(T0 - 3)));
    b.clock = T0 + DAY;
    b.effect(expire(T0 + DAY));
    assert_eq!(remaining(&b).oldest_ms, Some(T0));
}

#[test]
fn a_mandate_opens_and_destroys_the_key_of_its_round_however_late_and_never_opens_the_next() {
    let (mut b, statement) = (Bench::ready(), sign(&good()));
    let of_round = |k: u8| StoreItem {
        terms: KeyTerms { date_ms: Some(T0), round: k.into(), pending_round: 1 },
        ..item(1, k, k)
    };
    b.clock += 3 * DAY;
    b.effect(store(1, vec![of_round(1), of_round(2)]));
    let both = |n| under(&statement, n, n, vec![key_ref(1, 2), key_ref(1, 1)]);
    let too_new = no(MandateRefusal::KeyTooNew);
    assert_eq!(ask(&mut b, both(1)), [too_new, Ok(1)]);
    assert_eq!(kept(&mut b, erase(&good(), 1, Some(2))), None);
    assert_eq!(ask(&mut b, both(2)), [too_new, Err(Refusal::Tombstoned)]);
}

#[test]
fn a_home_gets_only_the_statements_from_before_its_takeover() {
    let (mut b, early) = (stored(), sign(&Deletion { at_ms: T0 + 120_000, ..good() }));
    b.clock += 1;
    let late = sign(&Deletion { at_ms: T0 + 120_001, ..good() });
    assert_eq!(hand_over(&mut b, "ae", &[&early, &late], &[]).0, [true; 2]);
    let after = quorate_protocol::backup::DeletionCursor { at_ms: 0, hash: StatementHash([0; 32]) };
    let listed =
        |b: &Bench| deletions_before_takeover(&b.kv, &home("ae"), &chat(1), after).unwrap();
    assert_eq!(listed(&b), None);
    tables::TAKEOVER_TIME.put(&mut b.kv, home("ae"), &T0).unwrap();
    assert_eq!(listed(&b), Some(vec![early]));
}
