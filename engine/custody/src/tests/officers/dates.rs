//! An order opens the same epochs, whichever of their keys a custodian got, and when.

use super::*;

/// Epoch `n` begins on day `STARTS[n]`. The chat is quiet for weeks before the last one.
const STARTS: [u64; 4] = [0, 1, 3, 30];

fn day(n: u64) -> WallMs {
    T0 + n * DAY
}

/// Stores key `k` of `epoch` on day `stored`, with day `date` in its terms.
fn put(b: &mut Bench, stored: u64, (k, epoch, date): (u8, u8, u64)) {
    b.clock = day(stored);
    let (epoch, terms) = (KeyEpoch::Content(epoch.into()), KeyTerms::first(Some(day(date))));
    let effect = b.effect(store(1, vec![StoreItem { epoch, terms, ..item(1, k, k) }]));
    assert_eq!(effect, Effect::Stored(vec![StoreOutcome::Stored]));
}

/// Puts an order in force whose dates are the middle of day `n`.
fn order_for(b: &mut Bench, n: u64) -> OrderId {
    let draft = order(day(n) + HOUR, day(n + 1) - HOUR, &[1]);
    let Ok(Statement::Order(draft)) = Statement::read(&draft) else { panic!("an order") };
    let order = Order { expires_ms: b.clock + 30 * DAY, ..draft };
    let signed_statement = kit::sign(&Statement::Order(order), &[3]);
    let id = order_id(&signed_statement);
    b.effect(submit_signed(signed_statement));
    for n in [1, 2] {
        b.effect(say(Subject::Order(id), Verdict::Approve, n));
    }
    b.clock += COOL_OFF_MS_MIN;
    id
}

/// Returns those of `keys` that an order for day `n` opens, if it is submitted on day 50 or later.
fn opened_for(b: &mut Bench, n: u64, keys: &[u8]) -> Vec<u8> {
    b.clock = b.clock.max(day(50));
    let id = order_for(b, n);
    opened(b, n as u8, id, keys)
}

#[test]
fn a_custodian_that_got_only_replacements_opens_the_same_epochs_as_the_others() {
    let expected: [(u64, &[u8]); 9] = [
        (0, &[30]),
        (1, &[31]),
        (2, &[31]),
        (3, &[32]),
        (9, &[32]),
        (10, &[]),
        (29, &[]),
        (30, &[33]),
        (41, &[]),
    ];
    // Each bit is an epoch whose first key never came here. With none, this is the control.
    for missed in 0..16 {
        for replaced in [[0, 1, 2, 3], [3, 2, 1, 0]] {
            let mut b = Bench::ready();
            let key_of = |k: u8, epoch: u8| (k + epoch, epoch, STARTS[usize::from(epoch)]);
            for epoch in (0..4).filter(|epoch| missed & (1 << epoch) == 0) {
                put(&mut b, STARTS[usize::from(epoch)], key_of(1, epoch));
            }
            // Each epoch has two deletions, so the first replacement is gone, too.
            for (stored, epoch) in (40..).zip(replaced) {
                put(&mut b, stored, key_of(20, epoch));
                put(&mut b, stored, key_of(30, epoch));
                b.effect(shred(vec![key_ref(1, 20 + epoch)]));
            }
            for (n, keys) in expected {
                assert_eq!(opened_for(&mut b, n, &[30, 31, 32, 33]), keys, "{missed:04b}, day {n}");
            }
        }
    }
}

#[test]
fn a_false_date_opens_no_honest_key() {
    // Key 1 is honest, and takes writes on day 20. The others are junk in its epoch and the next.
    for junk_stored in [1, 40] {
        for junk_date in [0, 2] {
            for junk_epoch in [1, 2] {
                let mut b = Bench::ready();
                let junk = (junk_stored, (9, junk_epoch, junk_date));
                let mut stores = [(20, (1, 1, 20)), (21, (2, 2, 21)), junk];
                stores.sort_unstable();
                stores.into_iter().for_each(|(stored, key)| put(&mut b, stored, key));
                for n in [0, 2, 18, 21, 40] {
                    assert_eq!(opened_for(&mut b, n, &[1]), [0u8; 0], "{junk:?}, day {n}");
                }
                if junk_stored > 21 {
                    assert_eq!(opened_for(&mut b, 20, &[1]), [1], "{junk:?}");
                }
            }
        }
    }
}

#[test]
fn a_replacement_with_an_earlier_date_keeps_the_date_of_the_first_key() {
    let mut b = Bench::ready();
    put(&mut b, 20, (1, 1, 20));
    put(&mut b, 40, (2, 1, 5));
    b.effect(shred(vec![key_ref(1, 1)]));
    assert_eq!([5, 20].map(|n| opened_for(&mut b, n, &[2]).len()), [0, 1]);
}

#[test]
fn an_epoch_that_arrives_after_an_order_needs_a_new_order() {
    let mut b = Bench::ready();
    put(&mut b, 20, (1, 1, 5));
    b.clock = day(21);
    let ids = [4, 5].map(|n| order_for(&mut b, n));
    // Key 2 replaces key 1, and key 3 is of another epoch.
    put(&mut b, 22, (2, 1, 5));
    put(&mut b, 22, (3, 0, 4));
    assert_eq!(opened(&mut b, 1, ids[0], &[1, 2, 3]), [0u8; 0]);
    assert_eq!(opened(&mut b, 2, ids[1], &[1, 2, 3]), [1, 2]);
    assert_eq!(opened_for(&mut b, 4, &[1, 2, 3]), [3]);
}
