//! `schedule.toml`: the options and faults of a run, which a tester can edit and run again.

use super::{Spec, pair};
use crate::nemesis::{self, AIMABLE, GAP_MS, Side, Step};
use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};
use std::path::Path;

pub const FILE: &str = "schedule.toml";
const HEADER: &str = "\
# Edit this file as you like, and run it with `quorate-jepsen run --schedule FILE`.
# Options on the command line take precedence. docs/chaos.md explains the fields.

";

/// A missing option has the value of the command line, or its default.
#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Schedule {
    workload: Option<String>,
    topology: Option<String>,
    pub seed: Option<u64>,
    time_s: Option<u64>,
    rate: Option<f64>,
    concurrency: Option<u64>,
    patience_s: Option<u64>,
    #[serde(default)]
    distances: bool,
    /// `NAME=VALUE`.
    #[serde(default)]
    env: Vec<String>,
    #[serde(default, rename = "fault")]
    faults: Vec<Fault>,
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Fault {
    name: String,
    at_ms: u64,
    hold_ms: u64,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    nodes: Vec<String>,
    side: Option<Side>,
    #[serde(default)]
    make_leader: bool,
    /// In hex, because TOML's integers have 63 bits.
    seed: Option<String>,
}

impl Schedule {
    pub fn of(spec: &Spec, steps: &[Step]) -> Self {
        let fault = |step: &Step| Fault {
            name: step.nemesis.clone(),
            at_ms: step.at_ms,
            hold_ms: step.hold_ms,
            nodes: step.nodes.clone(),
            side: step.side,
            make_leader: step.first,
            seed: Some(format!("{:016x}", step.seed)),
        };
        let common = &spec.common;
        Self {
            workload: Some(spec.workload.clone()),
            topology: spec.attach.is_none().then(|| common.topology.clone()),
            seed: Some(spec.seed),
            time_s: Some(spec.time_s),
            rate: Some(common.rate),
            concurrency: Some(common.concurrency),
            patience_s: Some(common.patience_s),
            distances: common.distances,
            env: common.env.iter().map(|(name, value)| format!("{name}={value}")).collect(),
            faults: steps.iter().map(fault).collect(),
        }
    }

    pub fn load(path: &Path) -> anyhow::Result<Self> {
        let reading = || format!("read the schedule {}", path.display());
        toml::from_str(&std::fs::read_to_string(path).with_context(reading)?).with_context(reading)
    }

    pub fn write(&self, dir: &Path) -> anyhow::Result<()> {
        let text = format!("{HEADER}{}", toml::to_string(self)?);
        std::fs::write(dir.join(FILE), text).context("write the schedule")
    }

    /// Copies the faults into `spec`, and each option whose field name `is_given` denies.
    pub fn apply(self, spec: &mut Spec, is_given: impl Fn(&str) -> bool) -> anyhow::Result<()> {
        fn set<T>(option: &mut T, value: Option<T>, is_given: bool) {
            if let Some(value) = value.filter(|_| !is_given) {
                *option = value;
            }
        }
        let env = self.env.iter().map(|text| pair(text).map_err(anyhow::Error::msg));
        let env = env.collect::<anyhow::Result<_>>().context("env")?;
        let common = &mut spec.common;
        set(&mut spec.workload, self.workload, is_given("workload"));
        set(&mut spec.time_s, self.time_s, is_given("time_s"));
        set(&mut common.topology, self.topology, is_given("topology") || is_given("attach"));
        set(&mut common.rate, self.rate, is_given("rate"));
        set(&mut common.concurrency, self.concurrency, is_given("concurrency"));
        set(&mut common.patience_s, self.patience_s, is_given("patience_s"));
        set(&mut common.env, Some(env), is_given("env"));
        common.distances |= self.distances;
        ensure!((5..=86_400).contains(&spec.time_s), "time_s must be 5 to 86400");
        ensure!((1..=200).contains(&common.concurrency), "concurrency must be 1 to 200");
        ensure!((1..=60).contains(&common.patience_s), "patience_s must be 1 to 60");
        let (mut steps, mut earliest_ms) = (Vec::new(), 0);
        for (n, fault) in (1..).zip(self.faults) {
            let what = format!("fault {n} ({})", fault.name);
            let step = fault.step(earliest_ms, spec.time_s).context(what)?;
            earliest_ms = step.at_ms.saturating_add(step.hold_ms).saturating_add(GAP_MS.start);
            if !spec.nemesis.contains(&step.nemesis) {
                spec.nemesis.push(step.nemesis.clone());
            }
            steps.push(step);
        }
        spec.steps = Some(steps);
        Ok(())
    }
}

impl Fault {
    fn step(self, earliest_ms: u64, time_s: u64) -> anyhow::Result<Step> {
        let Self { name, at_ms, hold_ms, nodes, side, make_leader, seed } = self;
        nemesis::find(&name)?;
        ensure!(
            at_ms >= earliest_ms,
            "at_ms must be at least {earliest_ms}, because the fault before it must end first; write A+B for two at once"
        );
        ensure!(at_ms < time_s * 1_000, "it begins after the end of the run; raise time_s");
        ensure!(hold_ms <= 86_400_000, "hold_ms must be at most a day");
        ensure!(
            nodes.is_empty() || AIMABLE.contains(&&*name),
            "only these faults take `nodes`: {}",
            AIMABLE.join(", ")
        );
        ensure!(nodes.is_empty() || side.is_none(), "it has both `nodes` and `side`; remove one");
        let seed = seed.map_or(Ok(at_ms), |hex| u64::from_str_radix(&hex, 16));
        let seed = seed.context("seed must have up to 16 hex digits")?;
        Ok(Step { at_ms, hold_ms, nemesis: name, nodes, side, first: make_leader, seed })
    }
}
