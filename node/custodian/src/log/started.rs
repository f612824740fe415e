//! Logs the hashes of this node's program and configuration at startup.

use crate::consensus::internal::Report;
use crate::consensus::submit::Proposer;
use quorate_custody::{NodeStarted, Program, StartedRow};
use quorate_net::workers::{Next, Step, WorkResult, Worker, Workers};
use std::sync::Arc;
use std::time::Duration;

const BACKOFF_MAX: Duration = Duration::from_secs(1);

struct Recorder {
    proposer: Arc<Proposer>,
    config: [u8; 32],
    run: u64,
}

/// Records this start. `config` is the configuration file's SHA-256.
pub(crate) fn start(proposer: &Arc<Proposer>, workers: &Workers, config: [u8; 32]) {
    let leadership = proposer.replica.consensus.signals().leadership.wakeup(0);
    let recorder = Recorder { proposer: proposer.clone(), config, run: rand::random() };
    workers.add("record-start").woken_by([leadership]).backoff_max(BACKOFF_MAX).spawn(recorder);
}

impl Worker for Recorder {
    async fn work(&mut self, _: &Step) -> WorkResult {
        let Self { ref proposer, config, run } = *self;
        let binary = quorate_platform::spawn_blocking(quorate_net::program::running_hash).await??;
        let node = proposer.replica.consensus.node();
        // Check the state, because the reply to a successful attempt may have been lost.
        let same = |(of, row): &(_, StartedRow)| *of == node && row.run == run;
        if proposer.replica.view(quorate_custody::programs)?.iter().any(same) {
            return Ok(Next::Done);
        }
        if proposer.replica.consensus.lead().leader.is_some() {
            let version = quorate_core::version::full_version();
            let program = Program { version, binary, config };
            proposer.report(Report::Started(NodeStarted { node, run, program })).await?;
        }
        Ok(Next::Within(BACKOFF_MAX))
    }
}
