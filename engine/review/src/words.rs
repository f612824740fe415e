//! Dates, durations, counts and ids as people read them.

use ::time::OffsetDateTime;
use ::time::macros::format_description;
use quorate_core::types::HomeId;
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

/// Formats Unix milliseconds as `2026-11-21 02:15:00Z`.
pub fn time(ms: u64) -> String {
    let format = format_description!("[year]-[month]-[day] [hour]:[minute]:[second]Z");
    let at =
        i64::try_from(ms / 1000).ok().and_then(|s| OffsetDateTime::from_unix_timestamp(s).ok());
    at.and_then(|at| at.format(format).ok()).unwrap_or_else(|| format!("Unix time {ms} ms"))
}

/// Formats a duration, rounded to the largest unit that fits twice.
pub fn span(ms: u64) -> String {
    let units = [(86_400_000, "days"), (3_600_000, "hours"), (60_000, "minutes")];
    let (unit_ms, name) =
        units.into_iter().find(|(unit_ms, _)| ms >= 2 * unit_ms).unwrap_or((1000, "seconds"));
    format!("{} {name}", ms.saturating_add(unit_ms / 2) / unit_ms)
}
