//! One Prometheus recorder for the process.
//!
//! The nodes of an embedded deployment share it, so per-node metrics have `cluster` and `node`
//! labels. No label may contain an account, a chat or a key.
//!
//! That recorder never forgets a series. So a gauge that describes a custodian, a worker or a
//! leader is set for each scrape, inside [`render_gauges`]. `help.txt` describes all metrics.

use metrics::Recorder;
use metrics_exporter_prometheus::{
    Matcher, PrometheusBuilder, PrometheusHandle, PrometheusRecorder,
};
use std::sync::OnceLock;
use std::time::Duration;

/// How often histograms are compacted, so that they stay small when nothing scrapes them.
const UPKEEP: Duration = Duration::from_secs(5);

const SECONDS_BUCKETS: &[f64] =
    &[0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0];
const COUNT_BUCKETS: &[f64] = &[1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0];

static HANDLE: OnceLock<PrometheusHandle> = OnceLock::new();

/// Lists the name and the help text of every metric of a node.
pub fn help() -> impl Iterator<Item = (&'static str, &'static str)> {
    include_str!("help.txt").lines().filter_map(|line| line.split_once(' '))
}

fn new_recorder() -> PrometheusRecorder {
    let seconds = Matcher::Suffix("_seconds".into());
    let builder = PrometheusBuilder::new()
        .set_buckets(COUNT_BUCKETS)
        .and_then(|builder| builder.set_buckets_for_metric(seconds, SECONDS_BUCKETS));
    // Only an empty list of buckets is an error.
    let recorder = builder.unwrap_or_default().build_recorder();
    for (name, text) in help() {
        // The exporter keeps one description for each name, whatever the type.
        recorder.describe_gauge(name.into(), None, text.into());
    }
    recorder
}

/// Renders the gauges that `set` sets, and keeps none of them.
pub fn render_gauges(set: impl FnOnce()) -> String {
    let recorder = new_recorder();
    metrics::with_local_recorder(&recorder, set);
    recorder.handle().render()
}

/// Returns the recorder, installing it at the first call.
pub fn handle() -> &'static PrometheusHandle {
    HANDLE.get_or_init(|| {
        let recorder = new_recorder();
        let handle = recorder.handle();
        if metrics::set_global_recorder(recorder).is_err() {
            tracing::warn!("another metrics recorder is installed; /metrics stays empty");
        }
        let upkeep = handle.clone();
        // Ends with the process; it holds nothing but the handle.
        std::thread::Builder::new()
            .name("metrics-upkeep".into())
            .spawn(move || {
                loop {
                    std::thread::sleep(UPKEEP);
                    upkeep.run_upkeep();
                }
            })
            .map_or_else(|e| tracing::warn!("cannot start metrics upkeep: {e}"), drop);
        handle
    })
}
