//! Logs each outage and warning when it begins and when it ends.
//!
//! Every node starts without a leader and without news of its peers. So until it is ready for the
//! first time, but at most for [`STARTING_MAX`], it only logs what it waits for.

use super::problems::{Problems, not_ready};
use super::state::NodeState;
use quorate_http::health::Scope;
use quorate_net::workers::{Next, Step, WorkResult, Worker, Workers};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

const STARTING_MAX: Duration = Duration::from_secs(60);
const STARTING_CHECK_EVERY: Duration = Duration::from_secs(1);
/// Texts with an id are one problem if this many words agree. Users can cause any number of forks.
const KIND_WORDS: usize = 6;
/// A word with this many hex digits is the id of a chat, an account or a device.
const ID_DIGITS_MIN: usize = 24;

struct ProblemLog {
    node: Weak<NodeState>,
    /// While the node is starting: since when, and what it waits for.
    starting: Option<(Instant, OpenProblems)>,
    outages: OpenProblems,
    warnings: OpenProblems,
}

pub(super) fn start(node: &Arc<NodeState>, workers: &Workers) {
    let (outages, warnings) = Default::default();
    let starting = Some((Instant::now(), OpenProblems::default()));
    let log = ProblemLog { node: Arc::downgrade(node), starting, outages, warnings };
    workers.add("log-problems").start_after(STARTING_CHECK_EVERY).spawn(log);
}

impl Worker for ProblemLog {
    async fn work(&mut self, _: &Step) -> WorkResult {
        let Some(node) = self.node.upgrade() else { return Ok(Next::Done) };
        let (cluster, id) = (&node.config.cluster, node.config.node);
        if let Some((since, awaited)) = &mut self.starting {
            let reasons = not_ready(&node, Scope::Service);
            for text in awaited.update(&reasons).0 {
                tracing::info!(cluster, node = id, "starting: {text}");
            }
            if reasons.is_empty() {
                tracing::info!(cluster, node = id, "ready");
            } else if since.elapsed() < STARTING_MAX {
                return Ok(Next::After(STARTING_CHECK_EVERY));
            }
            self.starting = None;
            return Ok(Next::Idle);
        }
        let found = Problems::find(&node);
        let (outages, ended_outages) = self.outages.update(&found.outages(Scope::Service));
        let (warnings, ended_warnings) = self.warnings.update(&found.warnings);
        // A warning can end because things got worse, so a new outage comes first.
        outages.iter().for_each(|text| tracing::error!(cluster, node = id, "outage: {text}"));
        let verb = if outages.is_empty() { "resolved" } else { "superseded" };
        for text in ended_outages.iter().chain(&ended_warnings) {
            tracing::info!(cluster, node = id, "{verb}: {text}");
        }
        warnings.iter().for_each(|text| tracing::warn!(cluster, node = id, "warning: {text}"));
        Ok(Next::Idle)
    }
}

/// The latest text of each problem, by that text without its amounts.
#[derive(Default)]
struct OpenProblems(BTreeMap<String, String>);

impl OpenProblems {
    /// Returns the problems that have begun, and those that have ended.
    fn update(&mut self, texts: &[String]) -> (Vec<String>, Vec<String>) {
        let texts = texts.iter().map(|text| without_ids(text));
        let now = texts.map(|text| (without_amounts(&text), text)).collect();
        let mut before = std::mem::replace(&mut self.0, now);
        let begun = self.0.iter().filter(|(key, _)| before.remove(*key).is_none());
        (begun.map(|(_, text)| text.clone()).collect(), before.into_values().collect())
    }
}

/// Removes ids, because more people read the log than the status.
fn without_ids(text: &str) -> String {
    let is_id = |word: &str| word.chars().filter(char::is_ascii_hexdigit).count() >= ID_DIGITS_MIN;
    Vec::from_iter(text.split_whitespace().map(|word| if is_id(word) { "…" } else { word }))
        .join(" ")
}

/// Removes ages and counts, which change while a problem stays the same.
fn without_amounts(text: &str) -> String {
    let pairs = std::iter::once("").chain(text.split(' ')).zip(text.split(' '));
    let kept = pairs.filter(|(previous, word)| {
        matches!(*previous, "node" | "group" | "custodian") || word.contains(char::is_alphabetic)
    });
    let words = if text.contains('…') { KIND_WORDS } else { usize::MAX };
    kept.map(|(_, word)| word).take(words).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_is_logged_once_and_without_ids() {
        let mut open = OpenProblems::default();
        let mut update = |text: &str| {
            let (begun, ended) = open.update(&[text.to_owned()]);
            [begun.concat(), ended.concat()]
        };
        assert_eq!(update("node 2 lags 5 s"), ["node 2 lags 5 s", ""]);
        assert_eq!(update("node 2 lags 10 s"), ["", ""]);
        assert_eq!(update("node 3 lags 10 s"), ["node 3 lags 10 s", "node 2 lags 10 s"]);
        let chat = quorate_core::types::ChatId([0xa7; 32]);
        assert_eq!(update(&format!("chat {chat} forked"))[0], "chat … forked");
    }
}
