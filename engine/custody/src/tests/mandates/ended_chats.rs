//! A custodian erases ended chats by its own timer, and only then calls an account erased.

use super::*;
use crate::tests::chains::{CODE, World, of_account, of_chat};
use quorate_authz::chain::{ChainId, Source};
use quorate_authz::identity::AccountChange;
use quorate_authz::membership::{ChatChange, ChatKind};
use quorate_authz::officers::ErasureBudget;
use quorate_protocol::limits::KEYS_PER_REQUEST_MAX;

/// Stores one key in each of `epochs`.
fn store_keys(b: &mut Bench, chat: ChatId, epochs: std::ops::Range<EpochNo>) {
    for epoch in epochs {
        let mut key_id = KeyId([chat.0[0]; 16]);
        key_id.0[12..].copy_from_slice(&epoch.to_be_bytes());
        let (epoch, terms) = (KeyEpoch::Content(epoch), KeyTerms::first(Some(b.clock)));
        let stored =
            b.effect(store(1, vec![StoreItem { chat, epoch, key_id, terms, ..item(1, 1, 1) }]));
        assert_eq!(stored, Effect::Stored(vec![StoreOutcome::Stored]));
    }
}

/// Closes the first account, which has a chat of its own with these epochs.
fn closed(epochs: std::ops::Range<EpochNo>, before: impl FnOnce(&mut World)) -> (World, ChatId) {
    let mut w = World::new();
    w.b.machine = Custody::new(custodian("ch"), [2; 32]).serving(DEPLOYMENT);
    let own = w.chat_of_kind(ChatKind::Own);
    store_keys(&mut w.b, own, epochs);
    before(&mut w);
    w.b.effect(of_account(w.account_next(AccountChange::Close, &[1, 100, CODE]), Source::Client));
    let close = CloseAccount { account: w.accounts[0], agreed: [custodian("ch")].into() };
    assert_eq!(w.b.effect(Command::CloseAccount(close)), Effect::Done);
    (w, own)
}

/// Applies one step, and checks that it has a log entry exactly if it destroyed shares.
fn step(b: &mut Bench, id: ChainId, is_agreed: bool) -> Effect {
    let sizes = |b: &Bench| (Log::load(&b.kv).unwrap().size(), row_count(&b.kv, tables::SHARE));
    let (entries, shares) = sizes(b);
    let command = Command::EraseByTimer(EraseByTimer { id, is_agreed });
    let bytes = Proposal::new(b.clock, vec![command], &mut b.rng).encode();
    b.index += 1;
    let at = Position { term: 1, index: b.index };
    let reply = b.machine.apply(&mut b.kv, at, &bytes).unwrap();
    let destroyed = shares - sizes(b).1;
    assert_eq!(sizes(b).0, entries + u64::from(destroyed > 0));
    if destroyed > 0 {
        assert_eq!((b.last_entry().keys.len(), b.last_entry().home), (destroyed, None));
    }
    committed(at, &reply).unwrap().remove(0).into_value().effect
}

/// Runs the timers after `ms`, and again an hour later. Returns the shares left, and the verdict.
fn after(w: &mut World, ms: u64) -> (usize, bool) {
    for ms in [ms, HOUR] {
        w.b.clock += ms;
        while let Some(id) = due_erasure_timers(&w.b.kv, w.b.clock, &mut None).unwrap().first() {
            assert_eq!(step(&mut w.b, *id, true), Effect::Done);
        }
    }
    (row_count(&w.b.kv, tables::SHARE), is_account_erased(&w.b.kv, &w.accounts[0]).unwrap())
}

#[test]
fn only_the_chats_that_nobody_can_read_are_erased_and_not_early() {
    let (mut w, own) = closed(0..2, |w| {
        let shared = w.chat();
        w.b.effect(of_chat(w.add(shared), Source::Client));
        store_keys(&mut w.b, shared, 5..6);
        assert!(!is_account_erased(&w.b.kv, &w.accounts[0]).unwrap());
    });
    assert_eq!(after(&mut w, ERASURE_TIMER_MS - HOUR - 1), (3, false));
    assert_eq!(step(&mut w.b, ChainId::Chat(own), true), Effect::Unchanged);
    assert_eq!(after(&mut w, 1), (1, true));
    assert_eq!(row_count(&w.b.kv, tables::ERASURE_TIMER), 0);
    assert!(!is_account_erased(&w.b.kv, &w.accounts[1]).unwrap());
}

#[test]
fn a_chat_that_its_last_member_left_is_erased_also_if_the_home_is_withdrawn() {
    let mut w = World::new();
    let group = w.chat();
    store_keys(&mut w.b, group, 0..2);
    w.b.effect(of_chat(w.next(group, ChatChange::Leave), Source::Client));
    w.b.effect(by_quorum(Action::WithdrawHome { home: home("ae") }));
    assert_eq!(after(&mut w, ERASURE_TIMER_MS), (0, false));
}

#[test]
fn a_hold_and_a_freeze_delay_the_erasure_and_its_attestation() {
    for brake in ["hold", "freeze", "freeze all"] {
        let (mut w, chat) = closed(0..2, |_| {});
        let (begin, end) = match brake {
            "hold" => (by_quorum(Action::Hold { chat }), Action::EndHold { chat }),
            "freeze" => {
                (freeze(FreezeScope::Chat(chat)), Action::Thaw { scope: ThawScope::Chat(chat) })
            }
            _ => (freeze(FreezeScope::All), Action::Thaw { scope: ThawScope::All }),
        };
        w.b.effect(begin);
        assert_eq!(after(&mut w, 2 * ERASURE_TIMER_MS), (2, false), "{brake}");
        w.b.effect(by_quorum(end));
        assert_eq!(after(&mut w, HOUR), (0, true), "{brake}");
    }
}

#[test]
fn a_forked_chat_keeps_its_keys() {
    let mut w = World::new();
    w.b.effect(by_quorum(kit::approve_custodians(&policy())));
    let group = w.chat();
    store_keys(&mut w.b, group, 0..2);
    w.b.effect(of_chat(w.next(group, ChatChange::SetPublic { public: true }), Source::Client));
    let rival = w.next_by(2, group, ChatChange::Join { invite: None, from_epoch: 0 });
    w.b.effect(of_chat(w.next(group, ChatChange::Leave), Source::Client));
    assert_eq!(w.b.effect(of_chat(rival, Source::Held)), Effect::Forked { marked: true });
    assert_eq!(after(&mut w, 2 * ERASURE_TIMER_MS).0, 2);
    assert_eq!(row_count(&w.b.kv, tables::ERASURE_TIMER), 1);
}

#[test]
fn a_custodian_destroys_nothing_on_its_own_view_alone() {
    let (mut w, chat) = closed(0..2, |_| {});
    w.b.clock += ERASURE_TIMER_MS;
    step(&mut w.b, ChainId::Chat(chat), false);
    assert_eq!(row_count(&w.b.kv, tables::SHARE), 2);
    assert_eq!(after(&mut w, HOUR), (0, true));
}

#[test]
fn the_budget_for_erasures_slows_the_timer_for_four_weeks_at_most() {
    let (mut w, _) = closed(0..5, |_| {});
    let budget = ErasureBudget { keys: 1.try_into().unwrap(), ..ErasureBudget::default() };
    w.b.effect(by_quorum(Action::SetErasureBudget { home: home("ae"), budget }));
    assert_eq!(after(&mut w, ERASURE_TIMER_MS), (4, false));
    assert!(erasure_budgets(&w.b.kv, w.b.clock).unwrap()[0].is_exceeded);
    let left = [24, 2].map(|days| after(&mut w, days * 24 * HOUR));
    assert_eq!(left, [(3, false), (0, true)]);
}

#[test]
fn shares_that_arrive_late_neither_postpone_the_erasure_nor_escape_it() {
    let page = KEYS_PER_REQUEST_MAX as EpochNo;
    let (mut w, chat) = closed(10..10 + page, |_| {});
    let budget = ErasureBudget { keys: 9_999.try_into().unwrap(), ..ErasureBudget::default() };
    w.b.effect(by_quorum(Action::SetErasureBudget { home: home("ae"), budget }));
    w.b.clock += ERASURE_TIMER_MS - 1;
    store_keys(&mut w.b, chat, 10 + page..11 + page);
    w.b.clock += 1;
    step(&mut w.b, ChainId::Chat(chat), true);
    for left in [1, 0] {
        let late = store(1, vec![StoreItem { chat, ..item(1, 1, 1) }]);
        assert_eq!(w.b.effect(late), Effect::Stored(vec![StoreOutcome::Tombstoned]));
        assert_eq!(row_count(&w.b.kv, tables::SHARE), left);
        assert_eq!(after(&mut w, 0), (0, true));
    }
}
