//! Drives a home's and a custodian's state machine with valid, hostile sequences.
//!
//! Each step is one party that sends the largest of something, or repeats something often. The
//! home's leader then does the work that follows. A run fails if:
//!
//! - `apply` returns an error, or a command or read passes over too many rows;
//! - a row is too large for a command of an account, of the leader or of an operator;
//! - either store has grown by more than the accounts have paid;
//! - something cannot be taken away when all quotas and budgets are used up;
//! - the home's backup does not restore.

mod accounts;
mod leader;
mod parties;
mod world;

use quorate_core::version::{NEWEST_LEVEL, OLDEST_LEVEL};
use rand::seq::SliceRandom;
use world::World;

type Step = (&'static str, fn(&mut World));

const STEPS: [Step; 16] = [
    ("large messages", accounts::write_and_edit),
    ("annotations", accounts::annotate_and_delete),
    ("hidden ranges", accounts::hide_every_second_message),
    ("single deletions", accounts::delete_one_by_one),
    ("cancelled deletions", accounts::delete_and_cancel),
    ("many epochs", accounts::clear_many_epochs),
    ("one member again and again", accounts::add_and_remove),
    ("many rights", accounts::give_and_take_rights),
    ("uploads", accounts::upload),
    ("large releases", accounts::read_with_long_grants),
    ("officers", parties::decide_much),
    ("an authority", parties::lengthen_an_account),
    ("a custodian", parties::send_huge_answers),
    ("a home", parties::send_full_batches),
    ("a home with vouchers", parties::deliver_many_vouched_statements),
    ("an operator", parties::freeze),
];

#[test]
#[ignore = "slow"]
fn no_party_stops_a_state_machine_or_stores_more_than_it_pays() {
    let runs = crate::run::iterations(4);
    for run in runs {
        let seed = crate::run::seed();
        println!(
            "reproduce: QUORATE_FUZZ_SEED={seed} QUORATE_FUZZ_FROM={run} QUORATE_FUZZ_ITERATIONS=1"
        );
        let level = if run % 2 == 0 { NEWEST_LEVEL } else { OLDEST_LEVEL };
        let (mut w, mut steps) = (World::new(seed.wrapping_add(run), level), STEPS);
        steps.shuffle(&mut w.rng);
        for (name, step) in steps {
            let (stored, paid) = w.measure(step);
            println!(
                "{name}: the home and the custodian grew by {stored:?} bytes; {paid} were paid"
            );
            assert!(stored.iter().all(|bytes| *bytes <= paid), "{name} stores more than it pays");
        }
        w.check_restore();
        parties::remove_with_everything_full(&mut w);
        w.forget_after_a_year();
        w.check_restore();
    }
}
