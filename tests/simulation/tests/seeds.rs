//! Runs thousands of simulated deployments, each determined by a seed.
//!
//! `QUORATE_SIM_SEED=n` runs one seed and prints the end of its event log.
//! `QUORATE_SIM_SEEDS=n` sets the number of seeds.

#![allow(clippy::unwrap_used, clippy::print_stdout)]

use quorate_review::{Code, Finding};
use quorate_simulation::{Outcome, PlantedFault, run, run_and_audit};
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

/// Seeds run by default.
const SEEDS: u64 = 20;
/// Seeds within which a planted bug must be caught.
const PLANTED_FAULT_SEEDS: u64 = 1_000;
/// Seeds whose custodians' logs are audited.
const AUDITED_SEEDS_MAX: u64 = 60;
const THREADS: usize = 2;

fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().expect("a seed is a number"))
}

fn seed_count() -> u64 {
    number("QUORATE_SIM_SEEDS").unwrap_or(SEEDS)
}

/// Returns the seeds to search, starting with one that is known to catch `fault`.
///
/// The first seed only saves time. After a change of the simulation, `--nocapture` prints new ones.
fn seeds_for(fault: PlantedFault) -> impl Iterator<Item = u64> {
    let first = match fault {
        PlantedFault::DoneTooEarly | PlantedFault::SkipsDates => 5,
        PlantedFault::SkipsEpochs => 9,
        PlantedFault::SkipsCeilings => 11,
        PlantedFault::SkipsMandates => 12,
        PlantedFault::HidesLiars => 16,
        PlantedFault::ConfirmsAtCommit => 25,
        PlantedFault::ReleasesLate => 28,
        PlantedFault::SkipsApprovals => 30,
        PlantedFault::SkipsCoolOff => 34,
        _ => 0,
    };
    [first].into_iter().chain((0..PLANTED_FAULT_SEEDS).filter(move |seed| *seed != first))
}

fn report(seed: u64, outcome: &Outcome) -> String {
    let (name, why) = outcome.broken.clone().unwrap_or(("nothing", String::new()));
    format!(
        "seed {seed}: {name} is broken: {why}\nlast events:\n{}\n\
         REPRODUCE WITH: QUORATE_SIM_SEED={seed} cargo test -p quorate-simulation",
        outcome.tail.join("\n")
    )
}

/// Runs seeds until one violates an invariant. Returns the total count of each kind of fact.
fn seeds(count: u64) -> Result<BTreeMap<String, u64>, String> {
    let next = AtomicU64::new(0);
    let all = Mutex::new((BTreeMap::new(), None));
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= count || all.lock().unwrap().1.is_some() {
                        return;
                    }
                    let outcome = run(seed, None);
                    let mut all = all.lock().unwrap();
                    for (kind, n) in &outcome.counts {
                        *all.0.entry(kind.clone()).or_default() += n;
                    }
                    if outcome.broken.is_some() {
                        all.1 = Some(report(seed, &outcome));
                    }
                }
            });
        }
    });
    let (counts, broken) = all.into_inner().unwrap();
    broken.map_or(Ok(counts), Err)
}

#[test]
fn seeded_deployments_keep_every_invariant_and_come_to_rest() {
    if let Some(seed) = number("QUORATE_SIM_SEED") {
        let outcome = run(seed, None);
        println!("{}\nhash {}", outcome.tail.join("\n"), outcome.hash);
        assert!(outcome.broken.is_none(), "{}", report(seed, &outcome));
        return;
    }
    let count = seed_count();
    let began = std::time::Instant::now();
    let counts = seeds(count).unwrap_or_else(|report| panic!("{report}"));
    println!("{count} seeds in {:?}: {counts:#?}", began.elapsed());
    // The invariants prove nothing about situations that the runs never reach.
    if count >= 200 {
        for kind in [
            "Abandoned",
            "Acknowledged",
            "Barred",
            "Collected",
            "Confirmed",
            "Disclosed",
            "Granted",
            "Left",
            "Liar",
            "Read",
            "Rewritten",
            "RolledBack",
            "Tombstone",
        ] {
            let kind_seen = counts.get(kind).copied().unwrap_or(0);
            assert!(kind_seen >= count / 40, "{kind} was reached {kind_seen} times only");
        }
    }
}

#[test]
fn a_seed_gives_the_same_event_log_every_time() {
    for seed in 0..(seed_count() / 10).clamp(1, 8) {
        let (a, b) = (run(seed, None), run(seed, None));
        assert_eq!(a.hash, b.hash, "seed {seed}");
        assert_ne!(a.hash, run(seed + 100, None).hash);
    }
}

#[test]
fn planted_bugs_are_caught_by_the_invariant_meant_for_them() {
    for (fault, invariant) in PlantedFault::ALL {
        let caught = seeds_for(fault).find_map(|seed| {
            let (name, why) = run(seed, Some(fault)).broken?;
            (name == invariant).then_some((seed, why))
        });
        let (seed, why) = caught.unwrap_or_else(|| {
            panic!("{fault:?} was not caught by {invariant} in {PLANTED_FAULT_SEEDS} seeds")
        });
        println!("{fault:?}: {invariant} at seed {seed}: {why}");
    }
}

/// An audit finds nothing in honest custodians' logs, and finds the logged violations of faulty
/// ones.
#[test]
fn an_audit_of_the_logs_finds_patched_custodians_and_no_others() {
    for seed in 0..(seed_count() / 4).min(AUDITED_SEEDS_MAX) {
        let found = run_and_audit(seed, None);
        assert!(found.is_empty(), "seed {seed}: {found:#?}");
    }
    for (fault, code) in [
        (PlantedFault::SkipsMembers, Code::ReleaseToStranger),
        (PlantedFault::SkipsDevices, Code::ReleaseToStranger),
        (PlantedFault::SkipsApprovals, Code::OrderNotInForce),
        (PlantedFault::SkipsCoolOff, Code::OrderNotInForce),
        (PlantedFault::SkipsMandates, Code::MandateExceeded),
    ] {
        let has = |f: &Finding| f.code == code;
        let caught = seeds_for(fault).find(|s| run_and_audit(*s, Some(fault)).iter().any(has));
        println!("{fault:?}: {code} at seed {caught:?}");
        assert!(caught.is_some(), "{fault:?} was not found in {PLANTED_FAULT_SEEDS} seeds");
    }
}
