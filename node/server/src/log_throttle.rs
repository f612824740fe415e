//! Limits openraft's warnings, which it repeats for each heartbeat to a node that is down.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use tracing::callsite::Identifier;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

const REPEAT_AFTER: Duration = Duration::from_secs(10);

/// Remembers when each place in openraft's code last logged a warning.
#[derive(Debug, Default)]
pub(crate) struct LogThrottle(Mutex<HashMap<Identifier, Instant>>);

impl<S: Subscriber> Layer<S> for LogThrottle {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let source = event.metadata();
        if *source.level() != Level::WARN || !source.target().starts_with("openraft") {
            return true;
        }
        let mut logged = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = logged.get(&source.callsite()).is_none_or(|at| at.elapsed() >= REPEAT_AFTER);
        if is_due {
            logged.insert(source.callsite(), Instant::now());
        }
        is_due
    }
}
