//! Dates, durations, counts and ids as people read them.

use quorate_core::types::HomeId;
pub(crate) use quorate_protocol::time;
use std::fmt::Display;

/// Abbreviates an id or a hash.
pub fn short(id: &impl Display) -> String {
    format!("{:.12}", id.to_string())
}

/// Formats a count with its noun: `1 key`, `2 keys`.
pub fn counted(count: impl Display, noun: &str) -> String {
    let count = count.to_string();
    format!("{count} {noun}{}", if count == "1" { "" } else { "s" })
}

/// Formats ` of home ae`, or nothing.
pub(crate) fn of_home(home: Option<&HomeId>) -> String {
    home.map(|home| format!(" of home {home}")).unwrap_or_default()
}

/// Keeps text from a custodian from passing for lines of the audit.
pub fn one_line(text: &str) -> String {
    text.replace('\n', " ")
}

/// Formats a duration, rounded to the largest unit that fits twice.
pub fn span(ms: u64) -> String {
    let units = [(86_400_000, "days"), (3_600_000, "hours"), (60_000, "minutes")];
    let (unit_ms, name) =
        units.into_iter().find(|(unit_ms, _)| ms >= 2 * unit_ms).unwrap_or((1000, "seconds"));
    format!("{} {name}", ms.saturating_add(unit_ms / 2) / unit_ms)
}
