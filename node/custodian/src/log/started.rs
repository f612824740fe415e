//! Logs the hashes of this node's program and configuration at startup.

use crate::consensus::internal::Report;
use crate::custodian::Custodian;
use quorate_custody::{FileHash, NodeStarted, Program, StartedRow};
use std::fs::File;
use std::io::Read;
use std::sync::OnceLock;
use std::time::Duration;

const RETRY_AFTER: Duration = Duration::from_secs(1);
const PART_BYTES: usize = 1 << 20;

/// Returns the SHA-256 of the running executable, even if its file was replaced.
///
/// The result is cached, because hashing takes long.
fn running_binary() -> Result<[u8; 32], String> {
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
    let read = || read().map_err(|e| format!("cannot read the executable: {e}"));
    HASH.get_or_init(read).clone()
}

/// Retries until the start is recorded. `config` is the configuration file's SHA-256.
pub(crate) async fn run(custodian: Custodian, config: [u8; 32]) {
    let binary = match quorate_net::platform::spawn_blocking(running_binary).await {
        Ok(Ok(binary)) => binary,
        Ok(Err(e)) => return tracing::error!("cannot record this start: {e}"),
        Err(_) => return, // Shutdown.
    };
    let started = NodeStarted {
        node: custodian.0.consensus.node(),
        run: rand::random(),
        program: Program {
            version: quorate_core::version::Build::current().version.to_string(),
            binary,
            config,
        },
    };
    // Check the state, because the reply to a successful attempt may have been lost.
    let same = |(node, row): &(_, StartedRow)| *node == started.node && row.run == started.run;
    while !custodian.view(quorate_custody::programs).is_ok_and(|rows| rows.iter().any(same)) {
        if let Err(e) = custodian.report(Report::Started(started.clone())).await {
            tracing::debug!("this start is not recorded yet: {e}");
        }
        tokio::time::sleep(RETRY_AFTER).await;
    }
}
