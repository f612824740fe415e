//! Writes the log to stderr from a thread of its own, so that logging never blocks or fails.
//!
//! While stderr is full, closed or not read, lines are dropped and counted.

use parking_lot::{Condvar, Mutex};
use quorate_platform::panics;
use std::backtrace::{Backtrace, BacktraceStatus};
use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

/// Exit code after a panic: `EX_OSERR` of sysexits.h. The supervisor starts the node again.
pub const EXIT_PANICKED: i32 = 71;

const QUEUE_BYTES_MAX: usize = 4 << 20;
/// How long a process that is about to exit waits for stderr.
const FLUSH_WAIT_MAX: Duration = Duration::from_secs(2);

static STDERR: LazyLock<Arc<LogQueue>> = LazyLock::new(|| LogQueue::start(io::stderr()));
static IS_JSON: AtomicBool = AtomicBool::new(false);

/// Writes the lines that bypass `tracing_subscriber` in its JSON format, but without a time.
pub fn use_json() {
    IS_JSON.store(true, Ordering::Relaxed);
}

fn error_line(message: &str) -> String {
    if IS_JSON.load(Ordering::Relaxed) {
        format!("{}\n", serde_json::json!({ "level": "ERROR", "fields": { "message": message } }))
    } else {
        format!("{message}\n")
    }
}

/// A writer for `tracing_subscriber`. Each write is one log line.
pub struct LogWriter;

impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        STDERR.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Waits briefly until all lines are written. Call it before the process exits.
pub fn flush() {
    STDERR.flush();
}

/// Writes a message regardless of the log level, then calls [`flush`].
pub fn write_and_flush(message: &str) {
    STDERR.push(error_line(message).as_bytes());
    flush();
}

/// Logs each panic, and exits with [`EXIT_PANICKED`] unless it is [caught](panics).
///
/// The message goes through the queue, because the default hook would block on stderr.
pub fn exit_on_panic() {
    std::panic::set_hook(Box::new(|panic| {
        let (thread, trace) = (std::thread::current(), Backtrace::capture());
        let name = thread.name().unwrap_or("unnamed");
        STDERR.push(error_line(&format!("thread '{name}' {panic}")).as_bytes());
        if trace.status() == BacktraceStatus::Captured {
            STDERR.push(error_line(trace.to_string().trim_end()).as_bytes());
        }
        if !panics::is_caught() {
            write_and_flush(
                "stopping after a panic, which is a bug or the effect of a damaged file; start this \
                 program again, and report the lines above",
            );
            // An abort could write a core dump with leased keys.
            std::process::exit(EXIT_PANICKED);
        }
    }));
}

#[derive(Default)]
struct LogQueue {
    pending: Mutex<PendingLines>,
    changed: Condvar,
}

#[derive(Default)]
struct PendingLines {
    lines: VecDeque<Vec<u8>>,
    /// Includes the line that is being written.
    bytes: usize,
    /// Dropped lines that the log does not mention yet.
    dropped: u64,
}

impl LogQueue {
    fn start(mut output: impl Write + Send + 'static) -> Arc<Self> {
        let queue = Arc::new(Self::default());
        let shared = queue.clone();
        // Without the thread, the queue fills up and lines count as dropped.
        let _ = std::thread::Builder::new().name("log".into()).spawn(move || {
            loop {
                shared.write_next(&mut output);
            }
        });
        queue
    }

    fn push(&self, line: &[u8]) {
        let mut pending = self.pending.lock();
        if pending.bytes + line.len() > QUEUE_BYTES_MAX {
            drop(pending);
            return self.count_dropped();
        }
        pending.bytes += line.len();
        pending.lines.push_back(line.to_vec());
        self.changed.notify_all();
    }

    fn count_dropped(&self) {
        self.pending.lock().dropped += 1;
        metrics::counter!("quorate_log_lines_dropped_total").increment(1);
    }

    fn write_next(&self, output: &mut impl Write) {
        let mut pending = self.pending.lock();
        self.changed.wait_while(&mut pending, |pending| pending.lines.is_empty());
        let (line, dropped) = (pending.lines.pop_front().unwrap_or_default(), pending.dropped);
        drop(pending);
        let notice = "log lines were dropped because stderr could not be written";
        let notice = || error_line(&format!("{dropped} {notice}"));
        if dropped > 0 && write!(output, "\n{}", notice()).is_ok() {
            self.pending.lock().dropped -= dropped;
        }
        if output.write_all(&line).is_err() {
            self.count_dropped();
        }
        self.pending.lock().bytes -= line.len();
        self.changed.notify_all();
    }

    fn flush(&self) {
        self.changed.wait_while_for(&mut self.pending.lock(), |p| p.bytes > 0, FLUSH_WAIT_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_lines_are_reported_when_the_output_works_again() {
        let queue = LogQueue::default();
        queue.push(&vec![b'x'; QUEUE_BYTES_MAX]);
        queue.push(b"the queue is full\n");
        let mut full_disk: &mut [u8] = &mut [];
        queue.write_next(&mut full_disk);
        let mut output = Vec::new();
        for line in ["a\n", "b\n"] {
            queue.push(line.as_bytes());
            queue.write_next(&mut output);
        }
        let expected = "\n2 log lines were dropped because stderr could not be written\na\nb\n";
        assert_eq!(String::from_utf8(output).unwrap(), expected);
    }
}
