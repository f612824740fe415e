//! How many keys a hostile home can destroy with valid statements.

use super::*;
use crate::tests::chains::World;
use crate::tests::officers::DAY;
use quorate_authz::membership::ChatKind;
use quorate_authz::officers::{ErasureBudget, ErasureScope};
use quorate_protocol::api::erasures::ErasureState;
use quorate_protocol::erasure::{EraseCause, EraseKey, EraseOutcome, KeptReason};
use std::ops::Range;

/// Every account has the test's device, and is an admin of every chat.
#[derive(Debug)]
struct Everybody;

impl Standings for Everybody {
    fn device(
        &self,
        _: &dyn KvRead,
        _: &AccountId,
        _: &DeviceId,
        _: WallMs,
    ) -> Result<DeviceStanding, KvError> {
        Ok(DeviceStanding::Live { public: device_key().public() })
    }

    fn member(&self, _: &dyn KvRead, _: &ChatId, _: &AccountId) -> Result<MemberStanding, KvError> {
        Ok(MemberStanding::Member { role: Role::Admin, from_epoch: 0, since_ms: 0 })
    }
}

const DATED: EpochNo = 10_000;

/// The key of an epoch of chat 1, and its successors.
///
/// The ids of epochs before [`DATED`] are decades old. The others are as old as their shares.
fn key_of(epoch: EpochNo, successor: u8) -> KeyId {
    let date = u128::from(epoch >= DATED) << 127;
    KeyId((date | u128::from(epoch) << 8 | u128::from(successor)).to_be_bytes())
}

fn bench(keys_a_day: Option<u32>) -> Bench {
    let mut b = Bench::ready();
    b.machine = Custody::new(custodian("ch"), [2; 32])
        .serving(DEPLOYMENT)
        .with_standings(Arc::new(Everybody));
    if let Some(keys) = keys_a_day {
        set_budget(&mut b, keys, 1);
    }
    b
}

fn set_budget(b: &mut Bench, keys: u32, percent: u8) {
    let budget = ErasureBudget { keys: keys.try_into().unwrap(), percent, recent: 6 };
    assert_eq!(
        b.effect(by_quorum(Action::SetErasureBudget { home: home("ae"), budget })),
        Effect::Done
    );
}

fn fill(b: &mut Bench, epochs: Range<EpochNo>, successor: u8, expires_ms: Option<WallMs>) {
    let item = |epoch| StoreItem {
        epoch: KeyEpoch::Content(epoch),
        key_id: key_of(epoch, successor),
        expires_ms,
        ..item(1, 1, 1)
    };
    for items in Vec::from_iter(epochs.map(item)).chunks(SHARES_PER_REQUEST_MAX) {
        b.effect(store(1, items.to_vec()));
    }
}

/// Presents a statement that `by` signed at `at_ms`. Returns the answers that keep a key.
///
/// Repetitions have no log entry, which [`Bench::effect`] would insist on.
fn ask_to_erase(
    b: &mut Bench,
    (by, at_ms): (u8, WallMs),
    epochs: impl IntoIterator<Item = EpochNo>,
    (old, successor): (u8, Option<u8>),
) -> Vec<KeptReason> {
    let mut kept = Vec::new();
    for epochs in Vec::from_iter(epochs).chunks(256) {
        let d = Deletion {
            account: AccountId([by; 32]),
            epochs: epochs.iter().map(|epoch| (*epoch, 1)).collect(),
            at_ms,
            ..good()
        };
        let key = |&epoch: &EpochNo| EraseKey {
            epoch: KeyEpoch::Content(epoch),
            key_id: key_of(epoch, old),
            successor: successor.map(|n| key_of(epoch, n)),
        };
        let (cause, keys) = (EraseCause::Statement(sign(&d)), epochs.iter().map(key).collect());
        let erase = Command::Erase(Erase { home: home("ae"), ca: CA, chat: chat(1), cause, keys });
        let (at, bytes) = (Position::default(), Proposal::new(b.clock, vec![erase], &mut b.rng));
        let reply = b.machine.apply(&mut b.kv, at, &bytes.encode()).unwrap();
        let effect = committed(at, &reply).unwrap().remove(0).into_value().effect;
        let Effect::SharesErased(outcomes) = effect else { panic!("{effect:?}") };
        kept.extend(outcomes.into_iter().filter_map(|outcome| match outcome {
            EraseOutcome::Kept(why) => Some(why),
            EraseOutcome::Destroyed(_) => None,
        }));
    }
    kept
}

fn sweep(b: &mut Bench) {
    while due(&b.kv, b.clock).unwrap() {
        b.effect(expire(b.clock));
    }
}

fn destroyed(b: &Bench, epochs: Range<EpochNo>) -> usize {
    epochs.filter(|n| matches!(share(&b.kv, &key_of(*n, 0)).unwrap(), Held::Tombstone(_))).count()
}

fn budget(b: &Bench) -> (u64, u64, bool) {
    let of_home = erasure_budgets(&b.kv, b.clock).unwrap().remove(0);
    (of_home.used, of_home.limit, of_home.is_exceeded)
}

/// Asks in the name of one account after the other, each until its first refusal.
///
/// Returns the number of accounts that were served before the budget was used up.
fn use_up(b: &mut Bench, epochs: &mut Vec<EpochNo>, successor: Option<u8>) -> u8 {
    let mut serves = |account: u8| {
        let before = epochs.len();
        loop {
            let next = &epochs[..8];
            let kept = ask_to_erase(b, (account, T0), next.iter().copied(), (0, successor));
            let waiting = kept.iter().filter(|why| **why == KeptReason::Budget).count();
            epochs.drain(..8 - waiting);
            if waiting > 0 {
                return epochs.len() < before;
            }
        }
    };
    (1..=u8::MAX).find(|account| !serves(*account)).unwrap() - 1
}

/// The limit that remains: valid statements ruin the epochs that they name, but no more in a day.
#[test]
#[ignore = "slow"]
fn a_hostile_home_ruins_at_most_a_thousand_epochs_in_any_day() {
    const EPOCHS: Range<EpochNo> = 0..2_700;
    let custodian = || {
        let mut b = bench(None);
        (0..=1).for_each(|successor| fill(&mut b, EPOCHS, successor, None));
        b
    };
    // Under 2 of 3, it names each key to only two custodians.
    let mut all = [0, 1, 2].map(|_| custodian());
    for (spared, b) in (0..).zip(&mut all) {
        use_up(b, &mut Vec::from_iter(EPOCHS.filter(|epoch| epoch % 3 != spared)), Some(1));
    }
    let shares_lost = |n: EpochNo| all.iter().map(|b| destroyed(b, n..n + 1)).sum::<usize>();
    assert_eq!(EPOCHS.filter(|n| shares_lost(*n) >= 2).count(), 999);

    // Erasures that it schedules for the next day do not add to those of that day.
    let (mut b, mut left, mut totals) = (custodian(), Vec::from_iter(EPOCHS), vec![0; 2]);
    for is_delayed in [true, true, false, false, false] {
        sweep(&mut b);
        use_up(&mut b, &mut left, (!is_delayed).then_some(1));
        assert_eq!(budget(&b), (999, 1_000, true));
        totals.push(destroyed(&b, EPOCHS));
        b.clock += 13 * HOUR;
    }
    assert!(totals.windows(3).all(|day| day[2] - day[0] <= 666), "{totals:?}");
    assert_eq!(totals[6], 2 * 666, "{totals:?}");
}

#[test]
fn a_key_under_a_cheaper_policy_does_not_pay_for_its_epoch() {
    let mut b = bench(None);
    let Structure::Gate { children, .. } = policy().structure().clone() else { panic!() };
    let all_needed = Structure::Gate { threshold: 3, children };
    let all_needed = Policy::new(all_needed, policy().identities().clone()).unwrap();
    assert_eq!(b.effect(approve(all_needed.canonical())), Effect::Done);
    (1..=2).for_each(|successor| fill(&mut b, 0..1, successor, None));
    let (key_id, policy) = (key_of(0, 0), all_needed.id());
    b.effect(store(
        1,
        vec![StoreItem { epoch: KeyEpoch::Content(0), key_id, policy, ..item(1, 1, 1) }],
    ));
    for (old, used) in [(1, 2), (0, 3)] {
        assert_eq!(ask_to_erase(&mut b, (1, T0), 0..1, (old, Some(2))), []);
        assert_eq!(budget(&b).0, used);
    }
}

#[test]
fn using_up_the_smallest_default_budget_takes_over_a_hundred_accounts() {
    let mut b = bench(None);
    (0..=1).for_each(|successor| fill(&mut b, 0..700, successor, None));
    assert_eq!(ask_to_erase(&mut b, (0, T0), 0..256, (0, Some(1))).len(), 256 - 212);
    assert!(use_up(&mut b, &mut Vec::from_iter(212..700), Some(1)) > 100);
}

#[test]
fn a_closed_account_with_many_epochs_delays_only_the_chats_that_it_created() {
    let mut w = World::new();
    set_budget(&mut w.b, 10, 1);
    let chats = [1, 2].map(|by| w.chat_by(by, ChatKind::Group));
    let mut waiting = Vec::new();
    for ((creator, chat), epochs) in w.accounts.into_iter().zip(chats).zip([0..8, 8..9]) {
        let item = |epoch| StoreItem {
            chat,
            epoch: KeyEpoch::Content(epoch),
            key_id: key_of(epoch, 0),
            ..item(1, 1, 1)
        };
        w.b.effect(store(1, epochs.clone().map(item).collect()));
        tables::CLOSURES.close(&mut w.b.kv, &creator).unwrap();
        tables::CLOSURES.update(&mut w.b.kv, &chat, &creator).unwrap();
        let key = |epoch| EraseKey {
            epoch: KeyEpoch::Content(epoch),
            key_id: key_of(epoch, 0),
            successor: None,
        };
        let (cause, keys) = (EraseCause::AccountsClosed, epochs.clone().map(key).collect());
        w.b.effect(Command::Erase(Erase { home: home("ae"), ca: CA, chat, cause, keys }));
        let fields = quorate_log::disclosed_fields(&w.b.kv, w.b.last_entry().index).unwrap();
        assert_eq!((fields[0].kind, fields[0].value.0), (DisclosedKind::Account, creator.0));
        waiting.push(epochs.len() - destroyed(&w.b, epochs));
    }
    assert_eq!(waiting, [5, 0]);
}

#[test]
fn the_percentage_refers_to_the_fewest_keys_of_thirty_days() {
    let mut b = bench(Some(1));
    fill(&mut b, 0..500, 0, None);
    assert_eq!(budget(&b).1, 1);
    b.clock += 31 * DAY;
    fill(&mut b, 0..500, 1, None);
    assert_eq!(budget(&b).1, 5, "junk does not raise it");
    b.clock += 31 * DAY;
    assert_eq!(budget(&b).1, 10);
    b.effect(shred(vec![KeyRef { chat: chat(1), key_id: key_of(0, 0) }]));
    assert_eq!(budget(&b).1, 9);
    set_budget(&mut b, 1, 50);
    assert_eq!(budget(&b).1, 499);
}

#[test]
fn one_account_leaves_budget_for_others_and_expiries_cost_nothing() {
    let mut b = bench(Some(20));
    (0..=2).for_each(|successor| fill(&mut b, 0..20, successor, None));
    fill(&mut b, 20..40, 0, Some(T0 + 1));
    assert_eq!(ask_to_erase(&mut b, (1, T0), 0..10, (0, Some(1))), [KeptReason::Budget; 5]);
    assert_eq!(ask_to_erase(&mut b, (1, T0), 0..5, (1, Some(2))), [], "an epoch counts once");
    assert_eq!(ask_to_erase(&mut b, (2, T0), 10..12, (0, Some(1))), []);
    assert_eq!(ask_to_erase(&mut b, (3, T0), 5..6, (0, Some(1))), []);
    b.clock += 1;
    assert_eq!(ask_to_erase(&mut b, (1, T0), 20..30, (0, None)), []);
    sweep(&mut b);
    assert_eq!((destroyed(&b, 20..40), budget(&b)), (20, (12, 20, true)));
}

#[test]
fn an_erasure_waits_for_the_budget_beyond_sixty_days_and_only_while_the_home_asks() {
    let mut b = bench(Some(1));
    (0..=1).for_each(|successor| fill(&mut b, 0..8, successor, None));
    assert_eq!(ask_to_erase(&mut b, (1, T0), 0..3, (0, Some(1))), [KeptReason::Budget; 2]);
    let page = pending_erasures(&b.kv, Some(key_of(1, 0)), b.clock).unwrap().erasures;
    assert_eq!(
        Vec::from_iter(page.iter().map(|e| (e.epoch.content().unwrap(), e.state))),
        [(2, ErasureState::OverBudget)]
    );

    // Other deletions take the budget for half a year. The home gives up asking for epoch 3.
    assert_eq!(ask_to_erase(&mut b, (1, T0), 3..4, (0, Some(1))), [KeptReason::Budget]);
    for other in 5..8 {
        b.clock += ERASURE_LIFE_MS;
        let now_ms = b.clock;
        assert_eq!(ask_to_erase(&mut b, (2, now_ms), [other], (0, Some(1))), []);
        assert_eq!(ask_to_erase(&mut b, (1, T0), 1..3, (0, Some(1))), [KeptReason::Budget; 2]);
        assert!(budget(&b).2, "each extension raises the alert");
    }
    b.clock += 2 * DAY;
    sweep(&mut b);
    assert_eq!((destroyed(&b, 0..5), budget(&b)), (1, (0, 1, false)));
    assert_eq!(pending_erasures(&b.kv, None, b.clock).unwrap().erasures.len(), 2);
    let too_old = KeptReason::Statement(MandateRefusal::HorizonOver);
    let kept = ask_to_erase(&mut b, (1, T0), 1..5, (0, Some(1)));
    assert_eq!(kept, [KeptReason::Budget, too_old, too_old]);
    b.effect(by_quorum(Action::CancelErasures { scope: ErasureScope::Home(home("ae")) }));
    set_budget(&mut b, 10, 1);
    assert_eq!(ask_to_erase(&mut b, (1, T0), 2..3, (0, Some(1))), [KeptReason::Cancelled]);
}

/// Returns what the home's budget has paid, and what the accounts' own ones have.
fn payments(b: &Bench) -> [u64; 2] {
    let of_home = erasure_budgets(&b.kv, b.clock).unwrap().remove(0);
    [of_home.used, of_home.used_by_accounts]
}

#[test]
fn each_account_pays_for_recent_keys_until_its_own_budget_is_used_up() {
    let mut b = bench(Some(2));
    (0..=2).for_each(|successor| fill(&mut b, DATED..DATED + 9, successor, None));
    assert_eq!(ask_to_erase(&mut b, (1, T0), DATED..DATED + 6, (0, Some(1))), [KeptReason::Budget]);
    assert_eq!(ask_to_erase(&mut b, (1, T0), DATED..DATED + 5, (1, Some(2))), []);
    assert_eq!(payments(&b), [2, 6], "an epoch counts once");
    assert_eq!(ask_to_erase(&mut b, (2, T0), DATED + 5..DATED + 9, (0, Some(1))), []);
    assert_eq!(payments(&b), [2, 12]);
}

#[test]
fn a_home_cannot_make_an_old_epoch_recent() {
    const MONTH: u64 = 30 * DAY;
    // Keys 1 and 2 are new. Key 0 of the epoch `first` has this age.
    for (case, first, age_ms, erasure, expected) in [
        ("control", DATED, MONTH - 1, (0, Some(2)), [0, 2]),
        ("old", DATED, MONTH, (0, Some(2)), [2, 0]),
        ("old when it is due", DATED, MONTH - 1, (0, None), [2, 0]),
        ("a successor", DATED, MONTH, (1, Some(2)), [2, 0]),
        ("a successor at a new custodian", DATED + 1, MONTH, (1, Some(2)), [2, 0]),
    ] {
        let mut b = bench(None);
        fill(&mut b, first..first + 1, 0, None);
        b.clock += age_ms;
        (1..=2).for_each(|successor| fill(&mut b, DATED..DATED + 1, successor, None));
        ask_to_erase(&mut b, (1, T0 + age_ms), [DATED], erasure);
        assert_eq!(payments(&b), expected, "{case}");
    }

    // Junk that comes first in the epoch does not pay for the real key.
    let mut b = bench(None);
    fill(&mut b, DATED..DATED + 1, 1, None);
    b.clock += MONTH;
    [0, 2].into_iter().for_each(|junk| fill(&mut b, DATED..DATED + 1, junk, None));
    for (key, expected) in [(0, [0, 2]), (1, [2, 2])] {
        assert_eq!(ask_to_erase(&mut b, (1, T0 + MONTH), [DATED], (key, Some(2))), []);
        assert_eq!(payments(&b), expected);
    }
}

#[test]
fn an_account_pays_for_a_late_deletion_but_not_for_the_reuse_of_a_finished_one() {
    for (key, days, expected) in [(0, 9, [0, 2]), (1, 1, [0, 2]), (1, 2, [2, 0])] {
        let mut b = bench(None);
        for successor in 0..=2 {
            fill(&mut b, DATED..DATED + 1, successor, None);
            b.clock += 30_000;
        }
        b.clock += days * DAY;
        assert_eq!(ask_to_erase(&mut b, (1, T0), [DATED], (key, Some(2))), []);
        assert_eq!(payments(&b), expected, "key {key} after {days} days");
    }
}
