//! What this node runs, said once at its start and recorded in the log.

use crate::consensus::internal::{Ask, ask};
use crate::consensus::view;
use crate::{Custodian, KEPT_EVERY};
use quorate_custody::{Command, FileHash, NodeStarted, Program, StartedRow};
use std::fs::File;
use std::io::Read;
use std::sync::OnceLock;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Longest wait for the leader to record it.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(3);

/// Read at once, in bytes.
const PART_BYTES: usize = 1 << 20;

/// SHA-256 of the file that this process runs, also when another lies in its place by now.
/// Read once: it is as long as the program is large.
pub fn running_binary() -> Result<[u8; 32], String> {
    static HASH: OnceLock<Result<[u8; 32], String>> = OnceLock::new();
    let read = || -> std::io::Result<[u8; 32]> {
        let file = File::open("/proc/self/exe").or_else(|_| File::open(std::env::current_exe()?));
        let (mut file, mut hash) = (file?, FileHash::default());
        let mut part = vec![0; PART_BYTES];
        loop {
            match file.read(&mut part)? {
                0 => return Ok(hash.finish()),
                n => hash.add(&part[..n]),
            }
        }
    };
    let read = || read().map_err(|e| format!("this program's own file cannot be read: {e}"));
    HASH.get_or_init(read).clone()
}

/// Has this start recorded, as soon as there is a leader. `config`: SHA-256 of the file that was read.
pub(crate) async fn run(custodian: Custodian, config: [u8; 32], stop: CancellationToken) {
    let binary = match tokio::task::spawn_blocking(running_binary).await {
        Ok(Ok(binary)) => binary,
        Ok(Err(e)) => return tracing::error!("what this node runs is not recorded: {e}"),
        Err(_) => return, // Shutdown.
    };
    let started = NodeStarted {
        node: custodian.0.consensus.node(),
        run: rand::random(),
        program: Program { version: env!("CARGO_PKG_VERSION").into(), binary, config },
    };
    while !custodian.recorded(&started) {
        if let Err(e) = custodian.record_start(&started).await {
            tracing::debug!("this start is not recorded yet: {e}");
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(KEPT_EVERY) => {}
        }
    }
}

impl Custodian {
    /// Whether it stands in the state: an answer may have been lost.
    fn recorded(&self, started: &NodeStarted) -> bool {
        let rows = view(&*self.0.consensus, |kv| quorate_custody::programs(kv));
        let same = |(node, row): &(_, StartedRow)| *node == started.node && row.run == started.run;
        rows.is_ok_and(|rows| rows.iter().any(same))
    }

    async fn record_start(&self, started: &NodeStarted) -> Result<(), String> {
        let lead = self.0.consensus.lead();
        if lead.is_leader {
            let done = self.submit(Command::NodeStarted(started.clone())).await;
            return done.map(drop).map_err(|e| e.to_string());
        }
        let leader = lead.leader.ok_or("no leader is known")?;
        let what = Ask::Started { started: started.clone() };
        let call = ask(&*self.0.peers, leader, &what);
        let told = tokio::time::timeout(LEADER_WAIT_MAX, call).await;
        told.unwrap_or_else(|_| Err("the leader does not answer".into())).map(drop)
    }
}
