//! Measures a deployment with closed-loop clients and exact percentiles.
//!
//! Every client waits for its answer before it asks again, so throughput and latency must be read
//! together (Schroeder et al., "Open versus closed", NSDI 2006).

#[cfg(feature = "embedded")]
pub mod custodian;
pub mod deletions;
#[cfg(feature = "embedded")]
pub mod keys;
pub mod messages;
pub mod objects;
#[cfg(feature = "embedded")]
pub mod scale;
pub mod search;

use quorate_client::Failure;
use serde::Serialize;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// Most latencies that are kept for one client, at 4 bytes each.
const SAMPLES_MAX: usize = 4 << 20;
/// Each client's first operations connect and fetch leases. Their latencies count only if no others follow.
const WARM_UP: usize = 2;

#[derive(Clone, Copy)]
pub struct Load {
    pub clients: usize,
    /// Bytes of text in a message.
    pub size: usize,
    /// Messages per write or page, or chats per grant of a cold read.
    pub batch: usize,
    pub seconds: u64,
    pub chats: usize,
}

/// The messages, keys or bytes that one operation handled; `None` if no work is left.
type Handled = Result<Option<usize>, Failure>;

#[derive(Default, Serialize)]
#[must_use = "it counts failed operations"]
pub struct BenchResult {
    pub case: &'static str,
    pub clients: usize,
    pub seconds: f64,
    pub operations: u64,
    /// Operations that failed or whose outcome is unknown, including those of a warm-up.
    pub failed: u64,
    pub first_error: Option<String>,
    pub operations_per_second: f64,
    pub items_per_second: f64,
    pub p50_ms: f64,
    pub p90_ms: f64,
    pub p99_ms: f64,
    pub max_ms: f64,
}

impl BenchResult {
    /// Adds the failures of the warm-up that came before this measurement.
    fn after(self, warm_up: Self) -> Self {
        let earlier = warm_up.first_error.map(|error| format!("during the warm-up: {error}"));
        let (failed, first_error) = (warm_up.failed + self.failed, earlier.or(self.first_error));
        Self { failed, first_error, ..self }
    }
}

/// Calls `operation(state, client, n)` in a loop for each client, until the time is over.
pub async fn run<S: Send + Sync + 'static, F: Future<Output = Handled> + Send + 'static>(
    case: &'static str,
    load: Load,
    state: Arc<S>,
    operation: fn(Arc<S>, usize, usize) -> F,
) -> BenchResult {
    let begin = Instant::now();
    let end = begin + Duration::from_secs(load.seconds);
    let one_client = |client, state: Arc<S>| async move {
        let (mut counts, mut items, mut micros) = (BenchResult::default(), 0, Vec::new());
        for (n, start) in (0..).map(|n| (n, Instant::now())).take_while(|(_, now)| *now < end) {
            match operation(state.clone(), client, n).await {
                Ok(None) => break,
                Ok(Some(0)) => {}
                Ok(Some(handled)) => {
                    counts.operations += 1;
                    items += handled;
                    micros.truncate(if n == WARM_UP { 0 } else { SAMPLES_MAX - 1 });
                    micros.push(u32::try_from(start.elapsed().as_micros()).unwrap_or(u32::MAX));
                }
                Err(e) => {
                    counts.failed += 1;
                    counts.first_error.get_or_insert(e.what);
                }
            }
        }
        (counts, items, micros)
    };
    let clients: JoinSet<_> = (0..load.clients).map(|c| one_client(c, state.clone())).collect();
    let (results, seconds) = (clients.join_all().await, begin.elapsed().as_secs_f64());
    let mut all = BenchResult { case, clients: load.clients, seconds, ..BenchResult::default() };
    let mut latencies = Vec::new();
    for (counts, items, micros) in results {
        all.operations += counts.operations;
        all.failed += counts.failed;
        all.first_error = all.first_error.or(counts.first_error);
        all.items_per_second += items as f64 / seconds;
        latencies.extend(micros);
    }
    latencies.sort_unstable();
    all.operations_per_second = all.operations as f64 / seconds;
    [all.p50_ms, all.p90_ms, all.p99_ms, all.max_ms] =
        [50.0, 90.0, 99.0, 100.0].map(|p| percentile(&latencies, p));
    all
}

/// The nearest-rank percentile of sorted microseconds, in milliseconds; 0 when there are none.
fn percentile(sorted: &[u32], p: f64) -> f64 {
    let rank = (p / 100.0 * sorted.len() as f64).ceil() as usize;
    let at = rank.clamp(1, sorted.len().max(1)) - 1;
    sorted.get(at).map_or(0.0, |micros| f64::from(*micros) / 1000.0)
}

/// Spreads reads over messages without a random generator (Knuth's multiplicative hash).
fn spread(client: usize, n: usize) -> usize {
    (((client * 7_919 + n) as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 20) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_nearest_rank() {
        let micros: Vec<u32> = (1..=100).map(|n| n * 1000).collect();
        let at = |p| percentile(&micros, p);
        assert_eq!((at(50.0), at(99.0), at(100.0), at(0.0)), (50.0, 99.0, 100.0, 1.0));
        assert_eq!(percentile(&[7000], 50.0), 7.0);
        assert_eq!(percentile(&[], 99.0), 0.0);
    }

    async fn slow(_: Arc<()>, client: usize, n: usize) -> Handled {
        tokio::time::sleep(Duration::from_millis(5)).await;
        match (client, n) {
            (0, 1) => Err(quorate_client::ClientError::Unknown { detail: "once".into() }.into()),
            _ => Ok((n < 10).then_some(3)),
        }
    }

    #[tokio::test]
    async fn operations_items_failures_and_times_add_up() {
        let load = Load { clients: 2, size: 1, batch: 1, seconds: 60, chats: 1 };
        let m = run("slow", load, Arc::new(()), slow).await;
        assert_eq!((m.operations, m.failed), (19, 1));
        assert_eq!(m.first_error.as_deref(), Some("the outcome is unknown: once"));
        assert!(m.p50_ms >= 5.0 && m.p99_ms >= m.p50_ms && m.seconds < 30.0);
        assert!((m.items_per_second / m.operations_per_second - 3.0).abs() < 1e-9);

        let warmed = run("slow", load, Arc::new(()), slow).await.after(m);
        assert_eq!((warmed.operations, warmed.failed), (19, 2));
        let first_error = "during the warm-up: the outcome is unknown: once";
        assert_eq!(warmed.first_error.as_deref(), Some(first_error));
    }
}
