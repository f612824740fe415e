//! Progress of long work: a bar on a terminal, lines elsewhere, events with `--json`.

use crate::output::{Output, remark};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use parking_lot::Mutex;
use serde_json::json;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// Least time between two lines or events.
const EVERY: Duration = Duration::from_secs(2);
/// The same for the first pass of an import, which is quick.
const EVERY_READ: Duration = Duration::from_millis(500);

/// Tells the user on standard error why the work pauses.
pub fn announce_budget_wait(wait: Duration) {
    let seconds = wait.as_millis().div_ceil(1000);
    remark(format!("The release budget is exhausted; waiting {seconds} s for it to refill"));
}

pub struct Progress {
    job: &'static str,
    unit: &'static str,
    /// `None` shows nothing.
    output: Option<Output>,
    /// Always counts, but is drawn only on a terminal.
    bar: ProgressBar,
    bytes: AtomicU64,
    bytes_total: AtomicU64,
    reported: Mutex<Instant>,
}

impl Progress {
    /// Counts messages.
    pub fn new(job: &'static str, output: Output, quiet: bool) -> Self {
        Self::counting(job, "messages", output, quiet)
    }

    pub fn of_bytes(job: &'static str, output: Output, quiet: bool) -> Self {
        Self::counting(job, "bytes", output, quiet)
    }

    /// Counts up to `total` of `unit`, a plural noun. It never prints JSON events.
    pub fn of(job: &'static str, unit: &'static str, total: u64, quiet: bool) -> Self {
        let out = Self::counting(job, unit, Output { json: false }, quiet);
        out.begin(total, total);
        out
    }

    fn counting(job: &'static str, unit: &'static str, output: Output, quiet: bool) -> Self {
        let bar = ProgressBar::hidden().with_message(job);
        let counts = match unit {
            "bytes" => "{bytes}/{total_bytes}, {bytes_per_sec}".to_owned(),
            _ => format!("{{human_pos}}/{{human_len}} {unit}, {{per_sec}}"),
        };
        let template = format!("{{msg}} {{wide_bar}} {counts}, {{eta}} left");
        bar.set_style(ProgressStyle::with_template(&template).expect("the template is valid"));
        if !quiet && !output.json {
            bar.set_draw_target(ProgressDrawTarget::stderr_with_hz(5));
        }
        let (output, reported) = ((!quiet).then_some(output), Mutex::new(Instant::now()));
        Self { job, unit, output, bar, bytes: 0.into(), bytes_total: 0.into(), reported }
    }

    /// Returns the output if the last report is older than `every`.
    fn due(&self, every: Duration) -> Option<Output> {
        let mut reported = self.reported.lock();
        self.output.filter(|_| reported.elapsed() >= every).inspect(|_| *reported = Instant::now())
    }

    fn report(&self, every: Duration) {
        let Self { job, unit, bar, .. } = self;
        let Some(output) = self.due(every).filter(|_| bar.is_hidden()) else { return };
        let (done, total) = (bar.position(), bar.length().unwrap_or(0));
        let seconds = bar.elapsed().as_secs_f64().max(0.001);
        let rate = done as f64 / seconds;
        let left = total.saturating_sub(done) as f64 / rate.max(0.001);
        if output.json {
            let mut event = json!({
                "event": "progress", "job": job, "seconds": seconds,
                "bytes": self.bytes.load(Relaxed), "bytes_total": self.bytes_total.load(Relaxed),
            });
            if *unit != "bytes" {
                event["messages"] = done.into();
                event["messages_total"] = total.into();
                event["messages_per_second"] = rate.into();
                event["seconds_left"] = left.into();
            }
            // A closed output must not stop the work.
            let _ = output.line(&event);
        } else if *unit == "bytes" {
            let [done, total, rate] = [done as f64, total as f64, rate].map(|n| n / 1e6);
            remark(format!("{job}: {done:.1} of {total:.1} MB, {rate:.1} MB/s"));
        } else if done > total {
            remark(format!("{job}: {done} {unit}"));
        } else if done > 0 {
            remark(format!("{job}: {done} of {total} {unit}, {left:.0} s left"));
        }
    }

    /// Reports the first pass of an import.
    pub fn reading(&self, bytes: u64, of: u64) {
        let Some(output) = self.due(EVERY_READ) else { return };
        self.bar.set_message(format!("reading {}%", bytes * 100 / of.max(1)));
        let event = json!({"event": "reading", "job": self.job, "bytes": bytes, "bytes_total": of});
        let _ = output.json.then(|| output.line(&event));
    }

    pub fn begin(&self, items: u64, bytes: u64) {
        self.bytes_total.store(bytes, Relaxed);
        self.bar.set_message(self.job);
        self.bar.set_length(if self.unit == "bytes" { bytes } else { items });
        self.bar.reset_eta();
    }

    pub fn set_total(&self, items: u64) {
        self.bar.set_length(items);
    }

    /// Takes items that need no work out of the total, so that they do not raise the rate.
    pub fn skip(&self, items: u64) {
        self.bar.set_length(self.bar.length().unwrap_or(0).saturating_sub(items));
    }

    pub fn advance(&self, items: u64, bytes: u64) {
        self.bytes.fetch_add(bytes, Relaxed);
        self.bar.inc(if self.unit == "bytes" { bytes } else { items });
        self.report(EVERY);
    }

    pub fn end(&self) {
        // Report first: a finished bar counts as complete.
        self.report(Duration::ZERO);
        self.bar.finish_and_clear();
    }
}
