//! How many keys a hostile home can destroy with valid statements.

use super::*;
use crate::tests::officers::DAY;
use quorate_authz::deletion::ERASURE_LIFE_MS;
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
        Ok(MemberStanding::Member { role: Role::Admin, from_epoch: 0 })
    }
}

/// The key of an epoch of chat 1, and its successors.
fn key_of(epoch: EpochNo, successor: u8) -> KeyId {
    KeyId((u128::from(epoch) << 8 | u128::from(successor)).to_be_bytes())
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
    let budget = ErasureBudget { keys: keys.try_into().unwrap(), percent };
    assert_eq!(
        b.effect(by_quorum(Action::SetErasureBudget { home: home("ae"), budget })),
        Effect::Done
    );
}

fn fill(b: &mut Bench, epochs: Range<EpochNo>, successor: u8, expires_ms: Option<WallMs>) {
    let item =
        |epoch| StoreItem { epoch, key_id: key_of(epoch, successor), expires_ms, ..item(1, 1, 1) };
    for items in Vec::from_iter(epochs.map(item)).chunks(256) {
        b.effect(store(1, items.to_vec()));
    }
}

/// Presents a statement that `by` signed at `at_ms`. Returns the answers that keep a key.
///
/// Repetitions have no log entry, which [`Bench::effect`] would insist on.
fn ask_to_erase(
    b: &mut Bench,
    (by, at_ms): (u8, WallMs),
    epochs: Range<EpochNo>,
    (old, successor): (u8, Option<u8>),
) -> Vec<KeptReason> {
    let mut kept = Vec::new();
    for epochs in Vec::from_iter(epochs).chunks(256) {
        let d = Deletion { account: AccountId([by; 32]), epochs: epochs.to_vec(), at_ms, ..good() };
        let key = |&epoch: &EpochNo| EraseKey {
            epoch,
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

/// The limit that remains: valid statements ruin the epochs that they name, but no more in a day.
#[test]
fn a_hostile_home_ruins_at_most_a_thousand_epochs_in_any_day() {
    const EPOCHS: Range<EpochNo> = 0..3_100;
    for delays in [[false; 5], [true, true, false, false, false]] {
        let mut b = bench(None);
        fill(&mut b, EPOCHS, 0, None);
        fill(&mut b, EPOCHS, 1, None);
        let mut totals = vec![0; 2];
        for is_delayed in delays {
            sweep(&mut b);
            // It has statements of many accounts, and stops each at its first refusal.
            let mut next = 0;
            for account in 1..=12 {
                let keys = (0, (!is_delayed).then_some(1));
                while next < EPOCHS.end {
                    let epochs = next..EPOCHS.end.min(next + 256);
                    if ask_to_erase(&mut b, (account, T0), epochs.clone(), keys)
                        .contains(&KeptReason::Budget)
                    {
                        break;
                    }
                    next = epochs.end;
                }
            }
            assert_eq!(budget(&b), (1_000, 1_000, true));
            totals.push(destroyed(&b, EPOCHS));
            b.clock += 13 * HOUR;
        }
        assert!(totals.windows(3).all(|day| day[2] - day[0] <= 1_000), "{totals:?}");
        assert!(totals[6] >= 2_000, "{totals:?}");
    }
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
    let mut b = bench(Some(10));
    (0..=2).for_each(|successor| fill(&mut b, 0..20, successor, None));
    fill(&mut b, 20..40, 0, Some(T0 + 1));
    assert_eq!(ask_to_erase(&mut b, (1, T0), 0..10, (0, Some(1))), [KeptReason::Budget; 5]);
    assert_eq!(ask_to_erase(&mut b, (1, T0), 0..5, (1, Some(2))), [], "an epoch counts once");
    assert_eq!(ask_to_erase(&mut b, (2, T0), 10..12, (0, Some(1))), []);
    assert_eq!(ask_to_erase(&mut b, (3, T0), 5..6, (0, Some(1))), []);
    b.clock += 1;
    assert_eq!(ask_to_erase(&mut b, (1, T0), 20..30, (0, None)), []);
    sweep(&mut b);
    assert_eq!((destroyed(&b, 20..40), budget(&b)), (20, (8, 10, true)));
}

#[test]
fn an_erasure_waits_for_the_budget_beyond_sixty_days_and_only_while_the_home_asks() {
    let mut b = bench(Some(1));
    (0..=1).for_each(|successor| fill(&mut b, 0..4, successor, None));
    assert_eq!(ask_to_erase(&mut b, (1, T0), 0..3, (0, Some(1))), [KeptReason::Budget; 2]);
    let page = pending_erasures(&b.kv, Some(key_of(1, 0)), b.clock).unwrap().erasures;
    assert_eq!(
        Vec::from_iter(page.iter().map(|e| (e.epoch, e.state))),
        [(2, ErasureState::OverBudget)]
    );

    b.clock += 2 * ERASURE_LIFE_MS;
    sweep(&mut b);
    assert_eq!((destroyed(&b, 0..4), budget(&b)), (1, (0, 1, false)));
    let too_old = KeptReason::Statement(MandateRefusal::HorizonOver);
    assert_eq!(ask_to_erase(&mut b, (1, T0), 1..4, (0, Some(1))), [KeptReason::Budget, too_old]);
    b.effect(by_quorum(Action::CancelErasures { scope: ErasureScope::Home(home("ae")) }));
    set_budget(&mut b, 10, 1);
    assert_eq!(ask_to_erase(&mut b, (1, T0), 2..3, (0, Some(1))), [KeptReason::Cancelled]);
}
