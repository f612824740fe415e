//! One Prometheus recorder for the process.
//!
//! The nodes of an embedded deployment share it, so per-node metrics have `cluster` and `node`
//! labels. No label may contain an account, a chat or a key.

use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use std::sync::OnceLock;
use std::time::Duration;

/// How often histograms are compacted, so that they stay small when nothing scrapes them.
const UPKEEP: Duration = Duration::from_secs(5);

static HANDLE: OnceLock<PrometheusHandle> = OnceLock::new();

/// Returns the recorder, installing it at the first call.
pub fn handle() -> &'static PrometheusHandle {
    HANDLE.get_or_init(|| {
        let recorder = PrometheusBuilder::new().build_recorder();
        let handle = recorder.handle();
        if metrics::set_global_recorder(recorder).is_err() {
            tracing::warn!("another metrics recorder is installed; /metrics stays empty");
        }
        let upkeep = handle.clone();
        // Ends with the process; it holds nothing but the handle.
        std::thread::Builder::new()
            .name("metrics-upkeep".into())
            .spawn(move || {
                let _task = crate::tasks::essential("metrics");
                loop {
                    std::thread::sleep(UPKEEP);
                    upkeep.run_upkeep();
                }
            })
            .map_or_else(|e| tracing::warn!("cannot start metrics upkeep: {e}"), drop);
        handle
    })
}
