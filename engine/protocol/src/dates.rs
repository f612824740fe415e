//! Dates as people read them.

use ::time::OffsetDateTime;
use ::time::macros::format_description;

/// Formats Unix milliseconds as `2026-11-21 02:15:00Z`.
pub fn time(ms: u64) -> String {
    let format = format_description!("[year]-[month]-[day] [hour]:[minute]:[second]Z");
    let at =
        i64::try_from(ms / 1000).ok().and_then(|s| OffsetDateTime::from_unix_timestamp(s).ok());
    at.and_then(|at| at.format(format).ok()).unwrap_or_else(|| format!("Unix time {ms} ms"))
}
