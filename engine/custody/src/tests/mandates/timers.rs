//! Which expiries a chat's timer allows, and what exempts a key from it.

use super::*;
use crate::tests::chains::{World, of_chat, public, signer};
use crate::tests::officers::DAY;
use quorate_authz::chain::Source;
use quorate_authz::identity::device_id;
use quorate_authz::membership::ChatChange;
use quorate_core::types::KeyEpoch::{Admin, Content};

struct Scene {
    w: World,
    chat: ChatId,
    keys: u8,
}

impl Scene {
    fn new() -> Self {
        let mut w = World::new();
        w.b.machine = Custody::new(custodian("ch"), [2; 32]).serving(DEPLOYMENT);
        Self { chat: w.chat(), w, keys: 0 }
    }

    fn submit(&mut self, statement: Envelope) {
        let effect = self.w.b.effect(of_chat(statement, Source::Client));
        assert!(matches!(effect, Effect::Chained { .. }), "{effect:?}");
    }

    fn set_timer(&mut self, days: Option<u32>, from_epoch: EpochNo) {
        let change = ChatChange::SetTimer { ttl_s: days.map(|days| days * 86_400), from_epoch };
        self.submit(self.w.next(self.chat, change));
    }

    /// Returns whether a new key is stored that expires after `life_ms`.
    fn stores(&mut self, epoch: KeyEpoch, life_ms: Option<u64>, by: Option<&Envelope>) -> bool {
        self.keys += 1;
        let (expires_ms, exemption) = (life_ms.map(|ms| T0 + ms), by.cloned());
        let new =
            StoreItem { chat: self.chat, epoch, expires_ms, exemption, ..item(1, self.keys, 1) };
        let effect = self.w.b.effect(store(1, vec![new]));
        let is_stored = effect == Effect::Stored(vec![StoreOutcome::Stored]);
        assert!(is_stored || effect == Effect::Stored(vec![StoreOutcome::TimerMismatch]));
        is_stored
    }

    fn edit(&self, by: u8, at_ms: u64) -> Envelope {
        let (account, device) = (self.w.accounts[usize::from(by) - 1], device_id(&public(by)));
        let what = DeletionScope::Former;
        let d = Deletion { chat: self.chat, account, device, what, at_ms, ..good() };
        d.sign(&signer(by)).unwrap()
    }
}

#[test]
fn each_epoch_follows_the_timer_that_was_signed_for_it() {
    let mut s = Scene::new();
    s.set_timer(Some(1), 10);
    s.set_timer(Some(8), 20);
    s.set_timer(None, 30);
    for (epoch, life_ms, is_stored) in [
        (Content(9), Some(DAY), false),
        (Content(9), None, true),
        (Content(10), None, false),
        (Content(10), Some(DAY - 1), false),
        (Content(10), Some(DAY + 4 * HOUR), false),
        (Content(10), Some(DAY + 3 * HOUR), true),
        (Content(20), Some(DAY), false),
        (Content(29), Some(9 * DAY), true),
        (Content(30), Some(9 * DAY), false),
        (Content(30), None, true),
        (Admin(9), None, false),
        (Admin(9), Some(4 * DAY), false),
        (Admin(9), Some(2 * DAY), true),
    ] {
        assert_eq!(s.stores(epoch, life_ms, None), is_stored, "{epoch} {life_ms:?}");
    }
}

#[test]
fn only_a_members_statement_exempts_an_epoch_and_only_a_few() {
    let mut s = Scene::new();
    let (edit, of_stranger) = (s.edit(1, T0), s.edit(2, T0));
    assert!(!s.stores(Content(1), Some(DAY), Some(&edit)), "the chat never had a timer");
    s.set_timer(Some(1), 1);
    assert!(s.stores(Content(PROFILE_EPOCH), None, None));
    assert!(!s.stores(Content(PROFILE_EPOCH), Some(DAY), Some(&edit)), "a profile never expires");
    assert!(!s.stores(Content(1), None, Some(&of_stranger)));
    let exempted = (1..20).filter(|epoch| s.stores(Content(*epoch), None, Some(&edit))).count();
    assert_eq!(exempted, 8);
    assert!(s.stores(Content(8), None, None), "a successor keeps the expiry of its epoch");
    let next_edit = s.edit(1, T0 + 1);
    assert!(s.stores(Content(20), None, Some(&next_edit)));

    s.w.b.clock += 2;
    s.submit(s.w.add(s.chat));
    assert!(!s.stores(Content(21), None, None), "an addition exempts nothing");
    s.w.b.clock += DAY;
    s.set_timer(Some(1), 22);
    assert!(!s.stores(Content(22), None, Some(&next_edit)), "it precedes this timer");
}
