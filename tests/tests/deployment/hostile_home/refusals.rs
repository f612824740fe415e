//! A home that tries to fill a custodian's log.

use super::taken::{Dealt, Hostile, draw, share};
use crate::world::{World, topology};
use quorate_authz::budget::REFUSED_REQUEST_BUDGET;
use quorate_authz::membership::chat_id;
use quorate_core::crypto::seal::RecipientKey;
use quorate_core::types::KeyId;
use quorate_protocol::peer::{CustodianReply, ShareResult};

#[test]
#[ignore = "slow"]
fn refused_releases_are_logged_within_a_budget_and_get_no_receipt_beyond_it() {
    let Some(world) = World::simulated(&topology(1, [1; 3], "")) else { return };
    let h = Hostile::new(&world);
    let anna = h.enrolled();
    let (chat, ch, key) = (chat_id(&h.chat(&anna)), Dealt::meet(&h, "ch"), KeyId(draw()));
    ch.store(&h, chat, &[(key, 0, share(&key))]);
    let lease = RecipientKey::generate(&mut rand::rng());
    let ask = |grant: &str| match ch.ask(&h, &ch.request(&h, &lease, grant, &[(chat, key)])) {
        CustodianReply::Release(reply) => reply,
        other => panic!("{other:?}"),
    };
    let budget = REFUSED_REQUEST_BUDGET.capacity;
    let refusals: Vec<_> = (0..budget + 200).map(|_| ask("forged")).collect();
    assert!(refusals.iter().all(|r| matches!(r.shares[..], [ShareResult::Refused(_)])));
    let signed = refusals.iter().filter(|r| !r.receipt.signature.is_empty()).count() as u64;
    let served = ask(&h.grant(&anna, h.claims(&anna, chat)));
    assert!(matches!(served.shares[..], [ShareResult::Share { .. }]));
    assert!(!served.receipt.signature.is_empty());
    let logged = served.receipt.entry - refusals[0].receipt.entry;
    assert!(budget <= signed && signed <= logged && logged < budget + 100, "{signed}, {logged}");
}
