//! A split-view attack: a custodian shows one auditor a fork of its log.
//!
//! Both logs are valid and correctly signed. Only the missing cosignatures reveal the fork.

use super::{Injection, Nemesis, Random, one_cluster};
use crate::cluster::Cluster;
use crate::cluster::fork::Fork;
use crate::cluster::layout::ClusterPlace;
use crate::cluster::quorate::retry;
use crate::machine::text;
use anyhow::Context;
use serde_json::{Value, json};
use std::path::PathBuf;

/// Text in the error about too few cosignatures.
const REFUSED: &str = "do not meet the policy's quorum";

#[derive(Default)]
pub struct Split(Option<SplitView>);

struct SplitView {
    custodian: String,
    fork: Fork,
    /// The auditor's log policy: more than half of the others must have cosigned.
    policy: PathBuf,
    /// The checkpoint that the auditor was shown, and whether it was accepted.
    seen: Option<(Value, bool)>,
}

impl SplitView {
    /// Whether the auditor accepts the log that it is shown now.
    fn accepted(&self) -> anyhow::Result<bool> {
        let ask = ["log", "checkpoint", &self.custodian, "--policy", text(&self.policy)?];
        match self.fork.auditor.run(&ask) {
            Ok(_) => Ok(true),
            Err(e) if format!("{e:#}").contains(REFUSED) => Ok(false),
            Err(e) => Err(e),
        }
    }
}

impl Nemesis for Split {
    fn choose(&mut self, cluster: &Cluster, rng: &mut Random) -> Result<Vec<usize>, String> {
        let lost = |name: &str| cluster.nodes.iter().any(|n| n.cluster == name && n.lost_entries);
        let alone = |c: &ClusterPlace| c.role != "home" && c.nodes.len() == 1 && !lost(&c.name);
        one_cluster(cluster, rng, alone).ok_or("no custodian has one node".into())
    }

    fn inject(&mut self, cluster: &mut Cluster, nodes: &[usize], _: &mut Random) -> Injection {
        let custodian = cluster.nodes[nodes[0]].cluster.clone();
        let policy = cluster.dir.join("log-policy.txt");
        std::fs::write(&policy, cluster.quorate.run(&["log", "policy"])?)?;
        let fork = cluster.start_fork(nodes[0])?;
        let view = self.0.insert(SplitView { fork, custodian, policy, seen: None });
        // This entry makes the two logs diverge.
        let why = "forked log shown to one auditor only";
        let freeze = ["custodian", "freeze", &view.custodian, "--reason", why];
        retry(|| view.fork.auditor.run(&freeze)).context("write to the fork's log")?;
        Ok("forked, and one auditor is shown the fork".into())
    }

    fn observe(&mut self, _: &mut Cluster, _: &[usize]) -> Result<String, String> {
        let view = self.0.as_mut().ok_or("the fault was not injected")?;
        let shown = view.fork.auditor.json(&["log", "checkpoint", &view.custodian]);
        let shown = shown.map_err(|e| format!("{e:#}"))?;
        let accepted = view.accepted().map_err(|e| format!("{e:#}"))?;
        let size = shown["size"].clone();
        view.seen = Some((shown, accepted));
        Ok(match accepted {
            true => format!("the auditor accepted another log of {size} entries"),
            false => format!("a log of {size} entries was refused: too few others cosigned it"),
        })
    }

    fn recover(&mut self, cluster: &mut Cluster, _: &[usize]) -> anyhow::Result<()> {
        let Some(mut view) = self.0.take() else {
            return Ok(());
        };
        cluster.stop_fork(&mut view.fork)?;
        let Some((shown, accepted)) = view.seen.take() else {
            return Ok(());
        };
        // The real log is cosigned within a second or two.
        let control = retry(|| {
            anyhow::ensure!(view.accepted()?, "not cosigned yet");
            Ok(())
        });
        let line = json!({
            "custodian": view.custodian, "size": shown["size"], "root": shown["root"],
            "believed": accepted, "control": control.is_ok(),
        });
        cluster.notes.add("views", line);
        Ok(())
    }
}
