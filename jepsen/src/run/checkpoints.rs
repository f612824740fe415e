//! Polls the checkpoint of every custodian node during a run.

use crate::cluster::layout::Layout;
use crate::workload::client::Connector;
use anyhow::Context;
use base64::Engine;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

const EVERY: Duration = Duration::from_millis(700);
const ANSWER_MAX: Duration = Duration::from_secs(2);

pub struct CheckpointPoller {
    seen: Arc<Mutex<Vec<Value>>>,
    tasks: Vec<JoinHandle<()>>,
}

impl CheckpointPoller {
    /// Starts polling. Recorded times are relative to `start`.
    pub fn watch(layout: &Layout, start: Instant) -> anyhow::Result<Self> {
        let seen = Arc::<Mutex<Vec<Value>>>::default();
        let mut tasks = Vec::new();
        for custodian in &layout.clusters {
            let ca = std::fs::read(&custodian.ca);
            let ca = ca.with_context(|| format!("read {}", custodian.ca.display()))?;
            let connector = Connector::new(&ca, ANSWER_MAX)?;
            for node in &custodian.nodes {
                let Some(at) = node.audit else { continue };
                let mut client = connector.client(at);
                let (seen, name, id) = (seen.clone(), custodian.name.clone(), node.id);
                tasks.push(tokio::spawn(async move {
                    let mut last = None;
                    loop {
                        // A node under a fault may not answer.
                        if let Ok(note) = client.get("/checkpoint", None).await
                            && let Some(checkpoint) = size_and_root(&note)
                            && last.as_ref() != Some(&checkpoint)
                        {
                            let line = json!({
                                "custodian": name, "node": id, "size": checkpoint.0, "root": checkpoint.1,
                                "at_ms": start.elapsed().as_millis() as u64,
                            });
                            last = Some(checkpoint);
                            seen.lock().push(line);
                        }
                        tokio::time::sleep(EVERY).await;
                    }
                }));
            }
        }
        Ok(Self { seen, tasks })
    }

    /// Stops polling, and returns the records for `audit-truth`.
    pub fn end(self) -> Vec<Value> {
        self.tasks.iter().for_each(JoinHandle::abort);
        std::mem::take(&mut *self.seen.lock())
    }
}

/// Size and root of a checkpoint (C2SP tlog-checkpoint): its second and third line.
fn size_and_root(note: &[u8]) -> Option<(u64, String)> {
    let mut lines = std::str::from_utf8(note).ok()?.lines().skip(1);
    let size = lines.next()?.parse().ok()?;
    let root = base64::engine::general_purpose::STANDARD.decode(lines.next()?).ok()?;
    (root.len() == 32).then(|| (size, hex::encode(root)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_has_size_and_root_and_anything_else_has_none() {
        let root = base64::engine::general_purpose::STANDARD.encode([7; 32]);
        let note = format!("quorate/ch\n12\n{root}\n\n— quorate/ch AAAA\n");
        assert_eq!(size_and_root(note.as_bytes()), Some((12, "07".repeat(32))));
        for bad in ["", "quorate/ch\n", "quorate/ch\nx\nAA==\n", "a\n1\nAA==\n"] {
            assert_eq!(size_and_root(bad.as_bytes()), None, "{bad:?}");
        }
    }
}
