//! Shows the workers of nodes, for `quorate status` and `quorate custodian status`.

use super::span;
use quorate_protocol::api::operator::{WorkerState, WorkerStatus};
use quorate_terminal::output::table;

#[derive(Clone, Copy, Debug, clap::Args)]
pub struct WorkersArg {
    /// List all workers, not only the failing ones
    #[arg(long = "workers")]
    all: bool,
}

impl WorkersArg {
    /// Counts the workers of these nodes, and lists those that were asked for.
    pub fn text<'a>(
        self,
        nodes: impl Iterator<Item = (u64, &'a [WorkerStatus])>,
    ) -> Option<String> {
        let mut workers =
            Vec::from_iter(nodes.flat_map(|(node, of)| of.iter().map(move |w| (node, w))));
        let is_failing = |(_, worker): &(_, &WorkerStatus)| worker.state == WorkerState::Failing;
        let (all, failing) = (workers.len(), workers.iter().filter(|w| is_failing(w)).count());
        let mut text = (all > 0).then(|| format!("workers: {all}, of which {failing} failing"))?;
        workers.retain(|worker| self.all || is_failing(worker));
        if !workers.is_empty() {
            let header = ["node", "worker", "state", "last progress", "last error"];
            text = format!("{text}\n{}", table(header, workers.into_iter().map(row)));
        }
        Some(text)
    }
}

fn row((node, worker): (u64, &WorkerStatus)) -> [String; 5] {
    let ago = |ms: Option<u64>| ms.map_or_else(|| "-".to_owned(), |ms| format!("{} ago", span(ms)));
    let state = match worker.state {
        WorkerState::Idle => "idle".to_owned(),
        WorkerState::Busy => "busy".to_owned(),
        WorkerState::Failing => format!("FAILING ({} in a row)", worker.consecutive_failures),
    };
    let why = worker.last_error.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
    let error = ago(worker.last_error_age_ms) + &why;
    [node.to_string(), worker.name.clone(), state, ago(worker.last_progress_age_ms), error]
}
