//! What stops or delays an erasure, and that no delay loses a deletion.

use super::erasure::{DELAYED, erase, is_held, kept, survives};
use super::*;
use crate::tests::officers::DAY;
use crate::tests::waiting::{cosign, watched};
use quorate_authz::officers::ErasureScope;
use quorate_protocol::api::erasures::ErasureState;
use quorate_protocol::erasure::KeptReason;

const CANCELLED: Option<KeptReason> = Some(KeptReason::Cancelled);
const TOO_OLD: Option<KeptReason> = Some(KeptReason::Statement(MandateRefusal::HorizonOver));

fn clear() -> Deletion {
    Deletion { what: DeletionScope::Clear, messages: Vec::new(), ..good() }
}

fn cancel(scope: ErasureScope) -> Command {
    by_quorum(Action::CancelErasures { scope })
}

fn listed(b: &Bench) -> Vec<(KeyId, ErasureState)> {
    let page = pending_erasures(&b.kv, None, b.clock).unwrap();
    page.erasures.iter().map(|erasure| (erasure.key, erasure.state)).collect()
}

#[test]
fn no_request_to_a_frozen_custodian_has_an_effect_after_the_thaw() {
    for scope in [FreezeScope::All, FreezeScope::Chat(chat(1))] {
        let mut b = stored();
        b.kv.put(&said_member(&chat(1)), b"admin").unwrap();
        b.effect(freeze(scope));
        let shares = |b: &Bench| {
            [
                tables::SHARE.all().raw(&b.kv, 99).unwrap(),
                tables::TOMBSTONE.all().raw(&b.kv, 99).unwrap(),
                tables::EXPIRY.all().raw(&b.kv, 99).unwrap(),
                tables::PENDING.all().raw(&b.kv, 99).unwrap(),
            ]
        };
        let before = shares(&b);
        for request in
            [erase(&good(), 1, Some(2)), erase(&good(), 1, None), erase(&clear(), 1, None)]
        {
            assert_eq!(kept(&mut b, request), Some(KeptReason::Frozen));
        }
        b.effects(vec![Command::Erase(erase(&good(), 9, None)), abandon(vec![key_ref(1, 1)])]);
        assert_eq!((shares(&b), listed(&b)), (before, vec![]));
        b.effect(thaw(scope));
        assert!(survives(&mut b, T0 + 2 * DAY));
        assert_eq!(results(&b.effect(release(1, vec![key_ref(1, 1)]))), [Ok(1)]);
        assert_eq!(kept(&mut b, erase(&good(), 1, Some(2))), None, "an honest home asks again");
    }
}

#[test]
fn a_statement_does_not_age_during_a_freeze() {
    let (all, own, other) =
        (FreezeScope::All, FreezeScope::Chat(chat(1)), FreezeScope::Chat(chat(2)));
    for (scopes, frozen_days) in
        [(&[all][..], 100), (&[own], 100), (&[all, own], 100), (&[other], 0)]
    {
        let mut b = stored();
        b.effect(store(1, vec![item(1, 5, 5)]));
        b.clock += DAY;
        b.effects(scopes.iter().copied().map(freeze).collect());
        b.clock += if frozen_days == 0 { 10 * DAY } else { frozen_days * DAY };
        b.effects(scopes.iter().copied().map(thaw).collect());
        b.clock = T0 + frozen_days * DAY + ERASURE_LIFE_MS - 1;
        assert_eq!(kept(&mut b, erase(&good(), 1, Some(2))), None, "{scopes:?}");
        b.clock += 1;
        assert_eq!(kept(&mut b, erase(&good(), 5, Some(2))), TOO_OLD, "{scopes:?}");
    }
}

#[test]
fn officers_cancel_pending_erasures_until_a_new_statement_arrives() {
    for scope in [ErasureScope::Home(home("ae")), ErasureScope::Chat(chat(1))] {
        let mut b = watched(stored());
        b.effect(store(1, vec![item(1, 5, 5)]));
        let ahead = Deletion { at_ms: T0 + 60_000, ..good() };
        assert_eq!(kept(&mut b, erase(&ahead, 1, None)), DELAYED);
        b.effects(vec![
            cancel(ErasureScope::Home(home("zz"))),
            cancel(ErasureScope::Chat(chat(2))),
        ]);
        cosign(&mut b, &["br", "is"]);
        assert!(matches!(b.effect(cancel(scope.clone())), Effect::Waits { .. }));
        assert_eq!(
            b.last_entry().event.officers().unwrap().signed.is_none(),
            matches!(scope, ErasureScope::Chat(_))
        );
        assert_eq!(listed(&b), [(key(1), ErasureState::Scheduled)]);
        cosign(&mut b, &["br", "is"]);
        assert_eq!(listed(&b), [(key(1), ErasureState::Cancelled)]);
        assert_eq!(delayed_erasures(&b.kv, T0).unwrap(), 0);

        assert!(survives(&mut b, T0 + 2 * DAY));
        assert_eq!(results(&b.effect(release(1, vec![key_ref(1, 1)]))), [Ok(1)]);
        for old in [ahead, good()] {
            assert_eq!(kept(&mut b, erase(&old, 1, Some(2))), CANCELLED);
        }
        assert_eq!(kept(&mut b, erase(&good(), 5, Some(2))), None, "this one was not pending");
        let new = Deletion { at_ms: b.clock, ..good() };
        let until_ms = b.clock + DAY;
        assert_eq!(kept(&mut b, erase(&new, 1, None)), Some(KeptReason::Delayed { until_ms }));
        assert!(!survives(&mut b, until_ms));
        assert_eq!(listed(&b), []);
    }
}

#[test]
fn a_cancellation_gives_back_a_held_share_and_leaves_its_expiry() {
    let mut b = Bench::ready();
    let timed = |k| StoreItem { expires_ms: Some(T0 + 9 * DAY), ..item(1, k, k) };
    b.effect(store(1, vec![timed(1), timed(2)]));
    b.effect(by_quorum(Action::Hold { chat: chat(1) }));
    assert!(matches!(kept(&mut b, erase(&good(), 1, Some(2))), Some(KeptReason::Held { .. })));
    assert_eq!(listed(&b), [(key(1), ErasureState::Held)]);
    assert_eq!(results(&b.effect(release(1, vec![key_ref(1, 1)]))), [Err(Refusal::Tombstoned)]);
    b.effect(cancel(ErasureScope::Chat(chat(1))));
    assert_eq!(results(&b.effect(release(2, vec![key_ref(1, 1)]))), [Ok(1)]);
    b.effect(by_quorum(Action::EndHold { chat: chat(1) }));
    assert!(survives(&mut b, T0 + 9 * DAY - 1));
    assert!(!survives(&mut b, T0 + 9 * DAY) && !is_held(&b, key(2)));
}
