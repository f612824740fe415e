//! The final phase of a `custody` run, which prepares the `deletion-permanence` check.
//!
//! ```text
//!  read ─▶ copy custodians' disks ─▶ shred some chats ─▶ rotate all wrapping keys ─▶ stop ─▶ attack-{before,after}.json
//! ```

use super::blocking;
use super::clients::Clients;
use super::disks::Deletion;
use crate::cluster::Cluster;
use crate::cluster::quorate::retry;
use crate::history::{History, Kind, Process, Value};
use crate::workload::Invocation;
use anyhow::{Context, ensure};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// At least half of the chats are always kept.
const CHATS_MAX: usize = 3;
/// Time for custodians to destroy their old wrapping keys.
const ROTATED_MAX: Duration = Duration::from_secs(90);

/// Returns the ids of the chats whose last read succeeded.
fn readable(history: &History) -> BTreeSet<String> {
    let mut out = BTreeSet::new();
    let ops = history.ops().iter();
    let reads = ops.filter(|op| op.kind == Kind::Ok && op.f == "release");
    for op in reads.filter(|op| matches!(op.process, Process::Client(_))) {
        match &op.value {
            Value::Text(chat) => drop(out.insert(chat.clone())),
            Value::List(parts) => {
                if let Some(Value::Text(chat)) = parts.first() {
                    out.remove(chat);
                }
            }
            _ => {}
        }
    }
    out
}

/// Shreds the keys of some chats, and rotates the custodians' wrapping keys.
pub async fn destroy(
    clients: &Arc<Clients>,
    cluster: Cluster,
) -> anyhow::Result<(Cluster, anyhow::Result<Deletion>)> {
    let chats = readable(&clients.recorder.history()?);
    let chats: Vec<String> = chats.iter().take(CHATS_MAX.min(chats.len() / 2)).cloned().collect();
    let copy_disks = |cluster: &mut Cluster| -> anyhow::Result<Vec<_>> {
        cluster.custodian_nodes().into_iter().map(|at| cluster.take_disk(at, "before")).collect()
    };
    let (cluster, before) = blocking(cluster, copy_disks).await?;
    let tasks = chats.into_iter().map(|chat| {
        let clients = clients.clone();
        tokio::spawn(async move {
            let process = clients.late.fetch_add(1, Ordering::Relaxed);
            let mut client = clients.connector.client(&clients.nodes[0]);
            let of = Invocation { f: "shred", value: Value::Text(chat.clone()) };
            let done = clients.perform(process, &mut client, &of).await;
            (done == Kind::Ok).then_some(chat)
        })
    });
    let mut chats = Vec::new();
    for task in tasks.collect::<Vec<_>>() {
        chats.extend(task.await?);
    }
    let (cluster, rotated) = blocking(cluster, |cluster| rotate(cluster)).await?;
    let enough = || {
        ensure!(!chats.is_empty(), "no readable chat was destroyed");
        rotated?;
        Ok(Deletion { before: before?, chats })
    };
    Ok((cluster, enough()))
}

/// Rotates every custodian's wrapping key, and waits until no node has the old one.
fn rotate(cluster: &Cluster) -> anyhow::Result<()> {
    let names = cluster.layout.clusters[1..].iter().map(|c| &c.name);
    for name in names.clone() {
        let rotate = ["custodian", "keys", "rotate", name, "--reason", "chaos"];
        retry(|| {
            let said = cluster.quorate.run(&rotate)?;
            ensure!(said.contains("is in use"), "{}", said.trim());
            Ok(())
        })
        .with_context(|| format!("rotate the keys of {name}"))?;
    }
    let until = Instant::now() + ROTATED_MAX;
    for name in names {
        loop {
            let nodes = retry(|| cluster.quorate.json(&["custodian", "status", name]))?;
            let nodes = nodes.as_array().context("the status is not a list of nodes")?;
            let only = |node: &serde_json::Value| {
                let versions = &node["versions"];
                let here = versions["wrapping_here"].as_array().map_or(0, Vec::len);
                versions["shares_left"] == 0 && here == 1
            };
            if nodes.iter().all(only) {
                break;
            }
            ensure!(Instant::now() < until, "{name} still has its old wrapping key");
            std::thread::sleep(Duration::from_millis(500));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::record;

    #[test]
    fn what_came_last_counts() {
        let history = record(
            "0 invoke release \"a\"
             0 ok release \"a\"
             0 invoke release \"b\"
             0 ok release \"b\"
             1 invoke release \"a\"
             1 ok release [\"a\" :gone]",
        );
        let left: Vec<String> = readable(&history.history).into_iter().collect();
        assert_eq!(left, ["b"]);
    }
}
