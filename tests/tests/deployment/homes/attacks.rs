//! A compromised second home attacks the chats and accounts of the first.

use super::topology;
use crate::hostile_home::taken::{Dealt, Hostile, draw, public, share};
use crate::world::{HOME, SECOND_HOME, World};
use quorate_authz::identity::device_id;
use quorate_authz::membership::chat_id;
use quorate_authz::standing::MemberStanding;
use quorate_core::crypto::seal::RecipientKey;
use quorate_core::types::{HomeId, KeyEpoch, KeyId};
use quorate_protocol::backup::InventoryRequest;
use quorate_protocol::code::StatementCode;
use quorate_protocol::erasure::{EraseCause, EraseKey, EraseRequest};
use quorate_protocol::peer::*;

#[track_caller]
fn assert_other_home(reply: CustodianReply) {
    let is_refused =
        matches!(&reply, CustodianReply::Invalid { reason } if reason.starts_with("other_home"));
    assert!(is_refused, "{reply:?}");
}

#[test]
#[ignore = "slow"]
fn a_second_home_stores_reads_and_destroys_nothing_of_another_homes_chat() {
    let Some(world) = World::simulated(&topology("")) else { return };
    let [own, other] = [HOME, SECOND_HOME].map(|name| HomeId::new(name).unwrap());
    let ae = Hostile::new(&world);
    let us = Hostile::of(&world, other.clone(), &world.dir().join(SECOND_HOME).join("node-1"));
    let (anna, bo, deployment) = (ae.enrolled(), ae.enrolled(), ae.deployment);
    let genesis = ae.chat(&anna);
    let (chat, epoch) = (chat_id(&genesis), KeyEpoch::Content(0));
    let (by_ae, by_us) = (Dealt::meet(&ae, "ch"), Dealt::meet(&us, "ch"));

    // It stores no share for the chat, and takes no key id in a chat of its own.
    let (key_id, its_chat) = (KeyId(draw()).tagged(own.tag()), chat_id(&us.chat(&anna)));
    let its_id = KeyId(draw()).tagged(other.tag());
    for (chat, key_id) in [(chat, its_id), (its_chat, key_id)] {
        let item = [(key_id, epoch, &share(&key_id))];
        assert_other_home(us.ask("ch", &by_us.store_request(&us, us.policy, chat, &item, None)));
        let abandon =
            AbandonRequest { home: other.clone(), deployment, keys: vec![KeyRef { chat, key_id }] };
        assert_other_home(us.ask("ch", &CustodianRequest::Abandon(abandon)));
    }
    assert_eq!(by_ae.store_key(&ae, chat, (key_id, epoch), None), StoreOutcome::Stored);
    assert_eq!(by_us.store_key(&us, its_chat, (its_id, epoch), None), StoreOutcome::Stored);

    // Not even a member's grant for it opens the chat.
    let (grant, lease) =
        (us.grant(&anna, us.claims(&anna, chat)), RecipientKey::generate(&mut rand::rng()));
    assert_other_home(by_us.ask(&us, &by_us.request(&us, &lease, &grant, &[(chat, key_id)])));
    by_ae.release(&ae, &ae.grant(&anna, ae.claims(&anna, chat)), chat, key_id).unwrap();

    // It neither adds a member, nor registers a chat that names the other home.
    let added = ae.adds(&genesis, &anna, &anna.device, bo.account);
    assert_eq!(us.chat_statement("ch", &added).unwrap_err().code, StatementCode::Behind);
    let next = ae.chat_genesis(anna.account, &anna.device);
    assert_eq!(us.chat_statement("ch", &next).unwrap_err().code, StatementCode::OtherHome);
    ae.chat_statement("ch", &added).unwrap();

    // It learns nothing of the members, the keys or a freeze.
    world.quorate_ok(&[
        "custodian",
        "freeze",
        "ch",
        "--chat",
        &chat.to_string(),
        "--reason",
        "test",
    ]);
    for (h, home, is_own) in [(&us, &other, false), (&ae, &own, true)] {
        let (account, device) = (bo.account, device_id(&public(&bo.device)));
        let lookup =
            LookupRequest { home: home.clone(), deployment, account, device, chats: vec![chat] };
        let CustodianReply::Lookup(found) = h.ask("ch", &CustodianRequest::Lookup(lookup)) else {
            panic!("no lookup")
        };
        assert_eq!(found.chats != [MemberStanding::UnknownChat], is_own, "{found:?}");
        let asked = InventoryRequest { chat, keys: vec![key_id], since_ms: 0, from_statement: 0 };
        let CustodianReply::Inventory(found) = h.ask("ch", &CustodianRequest::Inventory(asked))
        else {
            panic!("no inventory")
        };
        assert_eq!(!found.statements.is_empty(), is_own);
        let CustodianReply::Feed(feed) = h.ask("ch", &CustodianRequest::Feed { since: 0 }) else {
            panic!("no feed")
        };
        assert_eq!(!feed.freezes.is_empty(), is_own);
        let keys = vec![EraseKey { epoch, key_id: KeyId(draw()), successor: None }];
        let erase =
            EraseRequest { home: home.clone(), deployment, chat, cause: EraseCause::Expiry, keys };
        match (h.ask("ch", &CustodianRequest::Erase(erase)), is_own) {
            (CustodianReply::Erased(_), true) => {}
            (reply, _) => assert_other_home(reply),
        }
    }
}
