//! What a custodian confirms about a deletion, and attests about a chat, when a home asks.

use super::erasure::{erase, hand_over};
use super::signers::Scene;
use super::*;
use crate::tests::chains::{public, signer};
use quorate_authz::deletion::pending::PENDING_MS;
use quorate_authz::identity::device_id;
use quorate_authz::membership::ChatKind;
use quorate_authz::officers::ErasureScope;
use quorate_protocol::backup::DeletionCursor;
use quorate_protocol::erasure::EraseOutcome;

fn confirms(b: &Bench, statement: &Envelope) -> bool {
    let (chat, at) = DeletionCursor::of(statement).unwrap();
    confirms_deletion(&b.kv, (&home("ae"), &chat), at, b.clock).unwrap()
}

#[test]
fn only_a_kept_deletion_is_confirmed_and_only_for_its_home_its_chat_and_sixty_days() {
    let (mut b, valid) = (stored(), sign(&good()));
    let not_allowed = sign(&Deletion { what: DeletionScope::Anyone, ..good() });
    let rekey = sign(&Deletion { what: DeletionScope::Rekey, messages: Vec::new(), ..good() });
    assert!(!confirms(&b, &valid), "it was not handed over");
    let all = [&valid, &not_allowed, &rekey];
    assert_eq!(hand_over(&mut b, "ae", &all, &[]).0, [true, false, true]);
    assert_eq!(all.map(|statement| confirms(&b, statement)), [true, false, false]);
    let (_, at) = DeletionCursor::of(&valid).unwrap();
    for (name, id) in [("zz", chat(1)), ("ae", chat(2))] {
        assert!(!confirms_deletion(&b.kv, (&home(name), &id), at, b.clock).unwrap());
    }
    b.clock = T0 + ERASURE_LIFE_MS - 1;
    assert!(confirms(&b, &valid));
    b.clock += 1;
    assert!(!confirms(&b, &valid));
}

#[test]
fn a_deletion_from_before_the_officers_cancellation_is_not_confirmed() {
    for scope in [ErasureScope::Home(home("ae")), ErasureScope::Chat(chat(1))] {
        let mut b = stored();
        let ahead = sign(&Deletion { at_ms: T0 + 60_000, ..good() });
        hand_over(&mut b, "ae", &[&ahead], &[]);
        assert!(confirms(&b, &ahead));
        b.effect(by_quorum(Action::CancelErasures { scope }));
        b.clock += HOUR;
        let (held_back, new) = (sign(&good()), sign(&Deletion { at_ms: b.clock, ..good() }));
        assert_eq!(hand_over(&mut b, "ae", &[&held_back, &new], &[]).0, [true; 2]);
        assert_eq!([&ahead, &held_back, &new].map(|each| confirms(&b, each)), [false, false, true]);
    }
}

#[test]
fn a_pending_deletion_is_confirmed_after_its_day_unless_an_admin_has_cancelled_it() {
    for is_cancelled in [false, true] {
        let mut s = Scene::new(ChatKind::Group);
        s.join(Role::Admin, 0);
        let clear = s.sign(1, DeletionScope::Clear);
        assert!(s.hand_over(&clear));
        s.w.b.clock += PENDING_MS - 1;
        assert!(!confirms(&s.w.b, &clear));
        assert!(!is_cancelled || s.cancel((2, 2), &clear));
        s.w.b.clock += 1;
        assert_eq!(confirms(&s.w.b, &clear), !is_cancelled);
    }
}

#[test]
fn the_hiding_of_a_former_member_is_confirmed_and_that_of_a_stranger_is_not() {
    for was_member in [true, false] {
        let mut s = Scene::new(ChatKind::Group);
        if was_member {
            s.join(Role::Member, 0);
            s.leave();
        }
        s.w.b.clock += HOUR;
        let (account, device) = (s.w.accounts[1], device_id(&public(2)));
        let (chat, at_ms) = (s.chat, s.w.b.clock);
        let hiding = Deletion { chat, account, device, epochs: Vec::new(), at_ms, ..good() };
        let hiding = hiding.sign(&signer(2)).unwrap();
        s.hand_over(&hiding);
        assert_eq!(confirms(&s.w.b, &hiding), was_member);
    }
}

fn attested(b: &Bench, by: &str) -> (Option<Vec<EpochNo>>, Option<u64>) {
    let a = chat_attestation(&b.kv, custodian("ch"), (&home(by), &chat(1)), b.clock).unwrap();
    (a.first_epochs, a.oldest_ms)
}

#[test]
fn a_chat_is_attested_as_empty_once_its_timer_has_destroyed_the_keys() {
    let mut b = Bench::ready();
    b.effect(store(1, vec![StoreItem { expires_ms: Some(T0 + HOUR), ..item(1, 2, 2) }]));
    assert_eq!(attested(&b, "ae"), (Some(vec![EPOCH]), Some(T0)));
    assert_eq!(attested(&b, "zz"), (Some(vec![]), None), "another home learns nothing");
    b.clock += HOUR;
    b.effect(expire(T0 + HOUR));
    assert_eq!(attested(&b, "ae"), (Some(vec![]), None));
}

#[test]
fn a_key_whose_id_is_dated_ahead_is_as_old_as_its_share() {
    let of = |epoch, at_ms: u64| StoreItem {
        epoch: KeyEpoch::Content(epoch),
        key_id: KeyId((u128::from(at_ms) << 80).to_be_bytes()),
        ..item(1, 1, 1)
    };
    let mut b = Bench::ready();
    b.effect(store(1, vec![of(EPOCH + 1, T0 + 9 * HOUR)]));
    b.clock += HOUR;
    b.effect(store(1, vec![of(EPOCH + 2, T0 + HOUR)]));
    assert_eq!(attested(&b, "ae").1, Some(T0));
    // A home can leave attestations of the chat out of a proof, so that of a key must say it too.
    let erased = b.effect(Command::Erase(erase(&good(), 9, None)));
    let Effect::SharesErased(mut outcomes) = erased else { panic!() };
    add_remaining_keys(&b.kv, (&home("ae"), &chat(1)), &mut outcomes, None).unwrap();
    let EraseOutcome::Destroyed(attestation) = &outcomes[0] else { panic!() };
    assert_eq!(attestation.remaining.oldest_ms, Some(T0));
}
