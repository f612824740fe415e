//! Standard output: readable text, or one JSON value per line. Also dates and tables.

use quorate_client::exit::{Exit, Failure};
use serde::Serialize;
use std::fmt::Display;
use std::io::{ErrorKind, Write};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use time::macros::{format_description, time};

#[derive(Clone, Copy, Debug)]
pub struct Output {
    pub json: bool,
}

impl Output {
    /// Prints `value` as JSON, or `text` without `--json`.
    pub fn show<T: Serialize>(
        &self,
        value: &T,
        text: impl FnOnce() -> String,
    ) -> Result<(), Failure> {
        if !self.json {
            return self.line(&plain(&text()));
        }
        self.line(&serde_json::to_string(value).map_err(Failure::internal)?)
    }

    /// Prints a line unchanged. A closed pipe is not an error.
    pub fn line(&self, text: &dyn Display) -> Result<(), Failure> {
        let mut out = std::io::stdout().lock();
        match writeln!(out, "{text}").and_then(|()| out.flush()) {
            Err(e) if e.kind() != ErrorKind::BrokenPipe => {
                let what = format!("cannot write to standard output: {e}");
                Err(Failure::new(
                    Exit::Failed,
                    "stdout",
                    what,
                    "check the pipe or file that it is redirected to",
                ))
            }
            _ => Ok(()),
        }
    }
}

/// Prints a remark to standard error.
pub fn remark(text: impl Display) {
    // A closed standard error must not fail the command.
    let _ = writeln!(std::io::stderr().lock(), "{}", plain(&text.to_string()));
}

/// Replaces control characters, so that untrusted content cannot control the terminal.
pub fn plain(text: &str) -> String {
    let visible = |c: char| if c.is_control() && c != '\n' && c != '\t' { '\u{fffd}' } else { c };
    text.chars().map(visible).collect()
}

/// A plain-text table.
pub fn table<const N: usize>(
    head: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let mut table = comfy_table::Table::new();
    table.load_style(comfy_table::presets::UTF8_NO_BORDERS);
    table.set_header(head);
    table.add_rows(rows);
    table.to_string()
}

/// Tells the user how to see the rest of a truncated table.
pub fn more(next: Option<&str>) -> String {
    next.map_or_else(String::new, |next| format!("\nmore with --after {next}"))
}

/// Unix milliseconds as `2026-11-21 02:15:00Z`.
pub fn time(ms: u64) -> String {
    let format = format_description!("[year]-[month]-[day] [hour]:[minute]:[second]Z");
    let at =
        i64::try_from(ms / 1000).ok().and_then(|s| OffsetDateTime::from_unix_timestamp(s).ok());
    at.and_then(|at| at.format(format).ok()).unwrap_or_else(|| format!("Unix time {ms} ms"))
}

/// Reads a date: `2026-11-21`, `2026-11-21T02:15:00Z` or Unix milliseconds.
pub fn moment(text: &str) -> Result<u64, String> {
    if text.len() > 10 && text.bytes().all(|b| b.is_ascii_digit()) {
        return text.parse().map_err(|e| format!("{e}"));
    }
    let day = time::Date::parse(text, format_description!("[year]-[month]-[day]"));
    let at = match day {
        Ok(day) => Some(day.with_time(time!(0:00)).assume_utc()),
        Err(_) => OffsetDateTime::parse(&text.replacen(' ', "T", 1), &Rfc3339).ok(),
    };
    let ms = at.and_then(|at| u64::try_from(at.unix_timestamp_nanos() / 1_000_000).ok());
    ms.ok_or_else(|| "write 2026-11-21, 2026-11-21T02:15:00Z or Unix milliseconds".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_and_control_characters() {
        assert_eq!(time(0), "1970-01-01 00:00:00Z");
        assert_eq!(time(951_827_696_000), "2000-02-29 12:34:56Z");
        assert_eq!(time(1_100_521_080_000), "2004-11-15 12:18:00Z");
        assert_eq!(time(u64::MAX), format!("Unix time {} ms", u64::MAX));
        assert_eq!(plain("a\u{1b}[31mb\n"), "a\u{fffd}[31mb\n");
    }

    #[test]
    fn moments_are_read_and_impossible_ones_refused() {
        assert_eq!(moment("1970-01-01"), Ok(0));
        assert_eq!(moment("2000-02-29T12:34:56Z"), Ok(951_827_696_000));
        assert_eq!(moment("2004-11-15 12:18:00Z"), Ok(1_100_521_080_000));
        assert_eq!(moment("951827696000"), Ok(951_827_696_000));
        for bad in [
            "",
            "2026",
            "2026-02-30",
            "2026-13-01",
            "1969-12-31",
            "2026-01-01T24:00:00Z",
            "2026-01-01T10:60:00Z",
            "2026-01-01T10:00:00",
            "26-01-01",
            "2026-1-1",
            "99999999999999999999999",
        ] {
            assert!(moment(bad).is_err(), "{bad}");
        }
    }
}
