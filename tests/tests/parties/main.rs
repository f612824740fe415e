//! Searches all orders of events for a way in which one party takes an account or closes a chat.
//!
//! The search calls the real state machines of custodians and homes, and the functions by which
//! their nodes decide. Custodians' signatures are only names. In a trace, A, B and so on are honest
//! custodians, and L lies.
//!
//! - Every message can be lost, repeated or late. The liar says anything to anybody. A restored
//!   home returns once to any earlier state, and the clock jumps at any moment.
//! - The attacker signs each statement of its list at most once, and no more of them than the
//!   scenario's bound. The nightly part `exhaustive` raises most bounds by one.
//! - Safety is checked in every state. Progress is checked whenever honest parties have nothing
//!   left to tell each other: a removal or a recovery must then reach every honest custodian.
//!
//! It leaves out the nodes' own code and timing, clients, sign-in, deletions, budgets, expired
//! devices, wrong clocks, the end of honest custodians' keys, a home's undoing of a statement,
//! moves, officers and nested policies. It assumes that a home repeats what a custodian has missed.
//! It treats custodians with the same statements and state as equal, and where hashes break a tie,
//! it sees only one of the orders.

mod acts;
mod model;
mod properties;
mod rules;
mod scenario;
mod scenarios;
mod search;

use scenario::{Finding, Flaw, Scenario};
use search::search;

/// Requires that the searches of each scenario find all that it expects, and nothing else.
fn check_all(is_night: bool) {
    let mut failures = String::new();
    for scenario in scenarios::ALL {
        let [of_three, of_five] = scenario.bounds[usize::from(is_night)];
        let mut found = search(scenario, 5, of_five);
        found.extend(search(scenario, 3, of_three));
        for missing in scenario.expected.iter().filter(|finding| found.remove(finding).is_none()) {
            failures += &format!("{}: {missing:?} never happens\n", scenario.name);
        }
        for (finding, trace) in found {
            failures += &format!("{}: {finding:?}{trace}\n", scenario.name);
        }
    }
    assert!(failures.is_empty(), "{failures}");
}

#[test]
#[ignore = "slow"]
fn no_single_party_takes_an_account_or_closes_a_chat() {
    check_all(false);
}

#[test]
#[ignore = "nightly: millions of states"]
fn no_single_party_succeeds_with_more_statements() {
    check_all(true);
}

#[test]
fn the_search_notices_each_wrong_rule() {
    for (flaw, scenario, expected) in [
        (Flaw::BelieveOnePeer, scenarios::MEMBER, &[Finding::ChatClosed]),
        (Flaw::NoVouchers, scenarios::MEMBER, &[Finding::RemovalBlocked]),
        (Flaw::NoVouchers, scenarios::RIPE_THIEF, &[Finding::RecoveryBlocked]),
        (Flaw::ConfirmByBlockingSet, scenarios::HOME, &[Finding::ConfirmationFalseForGood]),
        (Flaw::AdoptFromBlockingSet, scenarios::RESTORE_WITH_LIAR, &[Finding::RemovalBlocked]),
        (Flaw::IgnoreVetoes, scenarios::AUTHORITY, &[Finding::Intruder]),
    ] {
        let found = search(Scenario { flaw: Some(flaw), expected, ..scenario }, 3, 2);
        let trace = found.get(&expected[0]).unwrap_or_else(|| panic!("{flaw:?} goes unnoticed"));
        println!("{flaw:?}:{trace}");
    }
}
