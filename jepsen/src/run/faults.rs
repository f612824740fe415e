//! Injects faults: a thread that follows the schedule.

use super::recorder::Recorder;
use crate::cluster::{Cluster, READY_MAX, health};
use crate::history::{Kind, Process, Value};
use crate::machine::poll;
use crate::nemesis::{self, Outcome, Step};
use anyhow::Context;
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

#[derive(Clone, Debug, Serialize)]
pub struct StepReport {
    pub step: Step,
    pub outcome: Outcome,
    /// Whether the fault had an effect.
    pub hit: bool,
    pub seen: String,
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct FaultReport {
    pub injected: Vec<StepReport>,
    /// Nodes that exited unexpectedly, with the ends of their logs.
    pub ended: Vec<String>,
    /// The faults at the end of the schedule that never began.
    pub left_out: Vec<Step>,
}

/// Follows `steps` until `stop` is set. Fails if a recovery fails.
pub fn follow(
    cluster: &mut Cluster,
    steps: &[Step],
    recorder: &Arc<Recorder>,
    stop: &AtomicBool,
) -> anyhow::Result<FaultReport> {
    let mut report = FaultReport::default();
    for step in steps {
        // Keep a gap even if the previous fault took longer than planned.
        let now_ms = recorder.start().elapsed().as_millis() as u64;
        wait(recorder, step.at_ms.max(now_ms + nemesis::GAP_MS.start), stop);
        if stop.load(Ordering::Relaxed) {
            break;
        }
        restart_ended(cluster, &mut report)?;
        // A deployment that is not ours gets no further fault while it has a problem.
        if cluster.is_attached() && !(report.ended.is_empty() && is_ready(cluster, stop)) {
            super::say("a node has ended or is not ready, so the remaining faults are left out");
            break;
        }
        if stop.load(Ordering::Relaxed) {
            break;
        }
        report.injected.push(inject(cluster, step, recorder, stop)?);
    }
    // A node can also end after the last fault, and its host may restart it at once.
    while !stop.load(Ordering::Relaxed) {
        std::thread::sleep(Duration::from_millis(20));
    }
    restart_ended(cluster, &mut report)?;
    report.left_out = steps[report.injected.len()..].to_vec();
    Ok(report)
}

/// Waits until all nodes are ready, or `stop` is set.
fn is_ready(cluster: &Cluster, stop: &AtomicBool) -> bool {
    let all_ready = || cluster.nodes.iter().all(|node| health::ready(node.place.health).is_ok());
    poll(READY_MAX, 200, || stop.load(Ordering::Relaxed) || all_ready())
}

fn inject(
    cluster: &mut Cluster,
    step: &Step,
    recorder: &Recorder,
    stop: &AtomicBool,
) -> anyhow::Result<StepReport> {
    let name = step.nemesis.split(':').next().unwrap_or("script");
    let name = &name.replace('+', "-and-");
    let recover = format!("recover-{name}");
    let record =
        |f: &str, value: Value| recorder.push(Process::Nemesis, Kind::Info, f, value, None);
    let mut nemesis = nemesis::find(&step.nemesis)?;
    record(name, Value::Nil);
    let (nodes, outcome) = nemesis::inject(&mut *nemesis, cluster, step);
    record(name, value(&outcome));
    let words = match &outcome {
        Outcome::Installed { what, nodes, .. } => format!("{what}: {}", nodes.join(", ")),
        Outcome::Skipped { why } => format!("skipped: {why}"),
        Outcome::Indeterminate { why } => format!("indeterminate: {why}"),
    };
    super::say(&format!("{name}: {words}"));
    if let Outcome::Skipped { why } = &outcome {
        record(&recover, Value::Nil);
        record(&recover, Value::Text(why.clone()));
        let seen = why.clone();
        return Ok(StepReport { step: step.clone(), outcome, hit: false, seen });
    }
    let held = recorder.start().elapsed().as_millis() as u64 + step.hold_ms;
    wait(recorder, held, stop);
    let seen = nemesis.observe(cluster, &nodes);
    record(&recover, Value::Nil);
    nemesis.recover(cluster, &nodes).with_context(|| format!("recover from {name} ({words})"))?;
    let hit = seen.is_ok() && matches!(outcome, Outcome::Installed { .. });
    let seen = seen.unwrap_or_else(|not| not);
    record(&recover, Value::Text(seen.clone()));
    super::say(&format!("recovered from {name}: {seen}"));
    Ok(StepReport { step: step.clone(), outcome, hit, seen })
}

fn wait(recorder: &Recorder, until_ms: u64, stop: &AtomicBool) {
    let until = recorder.start() + Duration::from_millis(until_ms);
    while Instant::now() < until && !stop.load(Ordering::Relaxed) {
        let left = until.saturating_duration_since(Instant::now());
        std::thread::sleep(left.min(Duration::from_millis(20)));
    }
}

/// Records and restarts the nodes that exited unexpectedly.
fn restart_ended(cluster: &mut Cluster, report: &mut FaultReport) -> anyhow::Result<()> {
    for at in 0..cluster.nodes.len() {
        let node = &mut cluster.nodes[at];
        if let Some(host) = &mut node.host {
            let before = host.pid;
            host.find_process()?;
            if let Some(pid) = before.filter(|pid| host.pid != Some(*pid)) {
                report.ended.push(format!(
                    "{} ended (process {pid} on {})",
                    node.name,
                    host.place()
                ));
            }
        }
        let Some(code) = node.process.as_mut().and_then(|p| p.ended()) else {
            continue;
        };
        if node.damaged {
            continue;
        }
        if node.outdated {
            // It has detected the rollback.
            cluster.replace(at)?;
            continue;
        }
        let end = crate::machine::process::tail(&node.log, 15);
        report.ended.push(format!("{} ended ({code}):\n{end}", node.name));
        cluster.kill_node(at);
        cluster.start_node(at)?;
    }
    Ok(())
}

fn value(outcome: &Outcome) -> Value {
    let text = |s: &String| Value::Text(s.clone());
    let list = |all: &[String]| Value::List(all.iter().map(text).collect());
    let (name, rest) = match outcome {
        Outcome::Installed { what, nodes, led, expect } => {
            let expect = expect.map(|e| ("expect", Value::keyword(e.word())));
            let what = [("what", text(what)), ("nodes", list(nodes)), ("led", list(led))];
            ("installed", what.into_iter().chain(expect).collect())
        }
        Outcome::Skipped { why } => ("skipped", vec![("why", text(why))]),
        Outcome::Indeterminate { why } => ("indeterminate", vec![("why", text(why))]),
    };
    let all = rest.into_iter().chain([("outcome", Value::keyword(name))]);
    Value::Map(all.map(|(k, v)| (k.to_owned(), v)).collect::<BTreeMap<_, _>>())
}
