use openraft::storage::{RaftLogStorageExt, RaftStateMachine};
use openraft::{EntryPayload, RaftSnapshotBuilder};
use quorate_core::types::kv::{Kv, KvError};
use quorate_core::types::machine::{Machine, Position};
use quorate_raft::storage::{Storage, StorageOptions};
use quorate_raft::{Command, Entry, LeaderId, LogId};
use std::sync::Arc;

/// Stores the last command in two tables.
struct TwoRows;

impl Machine for TwoRows {
    fn apply(&self, kv: &mut dyn Kv, _: Position, command: &[u8]) -> Result<Vec<u8>, KvError> {
        kv.put(b"c", command)?;
        kv.put(b"e", command)?;
        Ok(Vec::new())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_dump_shows_structure_and_no_content() {
    let dir = tempfile::tempdir().unwrap();
    let canary = b"canary-canary-canary".to_vec();
    {
        let s = Storage::open(dir.path(), StorageOptions::default()).unwrap();
        let mut g = s.group(3, Arc::new(TwoRows)).unwrap();
        let payload = EntryPayload::Normal(Command(canary.clone()));
        let e = Entry { log_id: LogId::new(LeaderId { term: 1, node_id: 1 }, 0), payload };
        g.log.blocking_append([e.clone()]).await.unwrap();
        g.state.apply(futures::stream::iter([Ok((e, None))])).await.unwrap();
        let built = g.state.get_snapshot_builder().await.build_snapshot().await.unwrap();
        built.snapshot.into_file().unwrap();
        s.close().unwrap();
    }
    let mut out = Vec::new();
    let show = super::DumpOptions { records: true, ..Default::default() };
    super::write(dir.path(), show, &mut out).unwrap();
    let text = String::from_utf8(out).unwrap();
    assert!(text.contains("entry 1-1-0 Command 20 bytes"), "{text}");
    // The dump takes this directory for a home's, and uses the names of a home's tables.
    assert!(text.contains(&format!("table {} (hidden): 1 rows", b'e')), "{text}");
    assert!(text.contains("whole, 2 rows"), "{text}");
    assert!(!text.contains("canary") && !text.contains(&hex::encode(&canary)), "{text}");
}
