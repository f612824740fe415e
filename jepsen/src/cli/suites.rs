//! Fixed lists of runs.

use super::{Common, Spec, Suite, child, print};
use crate::nemesis;
use crate::nemesis::points::POINTS;
use crate::verdict::Verdict;
use futures::{StreamExt, TryStreamExt, stream};

/// Workload, nemeses, topology, seconds.
type Line = (&'static str, &'static [&'static str], &'static str, u64);

const SMOKE: &[Line] = &[
    ("append", &[], "tiny", 20),
    ("append", &["kill", "partition"], "small", 60),
    ("set", &["power", "pause"], "small", 60),
    ("register", &["partition", "kill"], "tiny", 60),
    ("append", &["slow", "lossy"], "clustered", 60),
    ("deletion", &["kill", "clock-month"], "tiny", 60),
];

const NIGHTLY: &[Line] = &[
    ("append", &["kill", "pause", "partition", "power", "slow", "lossy"], "small", 300),
    ("append", &["kill", "pause", "partition", "power", "clock"], "clustered", 300),
    ("register", &["kill", "pause", "partition", "power"], "small", 300),
    ("register", &["partition", "slow", "lossy", "pause"], "clustered", 300),
    ("set", &["power", "disk-full", "kill"], "small", 300),
    ("set", &["fsync", "partition", "bitflip"], "small", 300),
    ("set", &["damaged-page", "partition"], "small", 300),
    ("append", &["freeze", "partition-custodians", "partition-jurisdiction"], "wide", 300),
    ("append", &["freeze-all", "policy", "rolling", "rotate", "theft", "liar"], "small", 300),
    ("log", &["split-view", "kill", "rollback-custodian", "partition-authorities"], "tiny", 300),
    (
        "append",
        &["clone", "clock-days", "kill+partition", "power+lossy", "clock+pause"],
        "tiny",
        300,
    ),
    ("deletion", &["power-all", "rollback", "rollback-custodian", "kill"], "small", 300),
    (
        "deletion",
        &["partition-custodians", "freeze", "clock-month", "clock-days"],
        "clustered",
        300,
    ),
    ("append", &["backup", "restore", "leave", "kill"], "tiny", 180),
    ("append", &["restore+kill", "restore+partition", "restore+power"], "tiny", 180),
    ("sync", &["kill", "pause", "partition", "power"], "small", 180),
    ("moves", &["custodian-lost", "kill", "partition", "power"], "tiny", 180),
    ("moves", &["freeze", "liar", "rotate", "power-all", "kill"], "clustered", 180),
];

const UPGRADE: &[Line] = &[
    ("append", &["downgrade", "kill", "partition"], "clustered", 180),
    ("deletion", &["downgrade", "power"], "tiny", 150),
    ("register", &["upgrade", "kill", "partition"], "clustered", 150),
    ("set", &["upgrade", "power-all", "replace"], "tiny", 150),
];

/// A run at each durable step of a workload's path: workload, prefixes of its failpoints, topology.
const SWEEP: &[(&str, &[&str], &str)] = &[
    ("append", &["home::before_write", "home::after_write", "home::before_reply"], "tiny"),
    // This workload keeps creating chats, and so new keys.
    ("log", &["home::intent", "home::before_send", "home::after_send"], "tiny"),
    ("log", &["home::before_decide", "home::after_decide", "custodian-store-"], "tiny"),
    ("append", &["custodian-before-reply", "custodian-release-"], "tiny"),
    ("custody", &["custodian-shred-"], "tiny"),
    (
        "deletion",
        &["home::deletion_", "home::rekey_", "home::before_switch", "home::after_switch"],
        "tiny",
    ),
    (
        "deletion",
        &["home::switch_", "home::before_erase", "home::after_erase", "custodian-erase-"],
        "tiny",
    ),
    ("moves", &["home::move_", "custodian-move-"], "tiny"),
];

/// Operations per second and process count of a sweep, chosen to hit each failpoint within seconds.
const SWEEP_LOAD: (f64, u64) = (60.0, 12);

/// Runs of a suite: workload, nemeses, topology, seconds.
fn lines(name: &str, seed: u64) -> Vec<(&'static str, Vec<String>, &'static str, u64)> {
    let owned = |names: &[&str]| names.iter().map(|n| (*n).to_owned()).collect::<Vec<_>>();
    let fixed = match name {
        "smoke" => SMOKE,
        "nightly" => NIGHTLY,
        "upgrade" => UPGRADE,
        _ => {
            let one = |(n, (workload, begin, topology)): (usize, &(_, &[&str], _))| {
                let points = POINTS.iter().map(|(name, _)| *name);
                let points = points.filter(|p| begin.iter().any(|b| p.starts_with(b)));
                let names: Vec<String> = points.map(|p| format!("crash:{p}")).collect();
                let time = nemesis::time_for_each(seed + n as u64, &names);
                // A node may reach its failpoint late, which delays all later steps.
                let late_s = 15 * names.len() as u64;
                (*workload, names, *topology, time.as_secs() + 5 + late_s)
            };
            return SWEEP.iter().enumerate().map(one).collect();
        }
    };
    let one =
        |(workload, names, topology, time): &Line| (*workload, owned(names), *topology, *time);
    fixed.iter().map(one).collect()
}

/// Offset between the seed of a run and the seed of its repetition.
const AGAIN: u64 = 1_000;

/// Starts the runs and prints their verdicts. An inconclusive run is repeated once.
pub(super) async fn suite(args: &Suite) -> anyhow::Result<u8> {
    let runs = stream::iter(lines(&args.name, args.seed)).enumerate();
    let runs = runs.map(|(n, (workload, nemesis, topology, time_s))| async move {
        let mut summary = Vec::new();
        let mut common = Common { topology: topology.to_owned(), ..args.common.clone() };
        if args.name == "sweep" {
            (common.rate, common.concurrency) = SWEEP_LOAD;
        }
        let (workload, seed) = (workload.to_owned(), args.seed + n as u64);
        let mut spec = Spec { workload, nemesis, time_s, seed, common, ..Spec::default() };
        let mut code = child(&spec.command(), &spec.common).await?;
        if code == Verdict::Unknown.exit_code() {
            // Once more with another seed: the machine may have been busy.
            summary.push(format!("{:<8} {}", "unknown", spec.command()));
            spec.seed += AGAIN;
            code = child(&spec.command(), &spec.common).await?;
        }
        let what = match code {
            0 => "true",
            1 => "false",
            2 => "unknown",
            _ => "HARNESS FAILED",
        };
        summary.push(format!("{what:<8} {}", spec.command()));
        anyhow::Ok((code, summary.join("\n")))
    });
    let (codes, summary): (Vec<u8>, Vec<String>) =
        runs.buffer_unordered(args.jobs.get()).try_collect().await?;
    summary.iter().for_each(|line| print(line));
    // Precedence: false, harness failure, unknown, true.
    Ok([1, 3, 2].into_iter().find(|c| codes.contains(c)).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{cluster, workload};

    #[test]
    #[ignore = "slow"]
    fn suites_name_what_exists_and_the_sweep_has_time_for_every_point() {
        for name in ["smoke", "nightly", "sweep", "upgrade"] {
            for (n, (workload, nemeses, topology, time)) in lines(name, 7).into_iter().enumerate() {
                assert!(workload::WORKLOADS.iter().any(|(n, _)| *n == workload));
                assert!(nemeses.iter().all(|n| nemesis::find(n).is_ok()));
                assert!(cluster::topology::find(topology).is_ok());
                let time = std::time::Duration::from_secs(time);
                let steps = nemesis::schedule(7 + n as u64, &nemeses, time);
                let struck = |name: &String| steps.iter().any(|s| s.nemesis == *name);
                assert!(name != "sweep" || nemeses.iter().all(struck), "{nemeses:?}");
            }
        }
        let swept: usize = lines("sweep", 7).iter().map(|l| l.1.len()).sum();
        assert_eq!(swept, POINTS.len());
    }
}
