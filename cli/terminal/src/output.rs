//! Standard output: readable text, or one JSON value per line. Also dates and tables.

use quorate_client::exit::{CommandResult, Exit, Failure};
use quorate_protocol::code::ErrorCode;
pub use quorate_protocol::time;
use serde::Serialize;
use std::fmt::Display;
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use time::macros::{format_description, time};
use tokio::io::Interest;
use tokio::net::unix::pipe;

/// Most items of a list in text output.
const LISTED_MAX: usize = 20;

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
        self.line(&self.format(value, text)?)
    }

    /// Returns the line that [`Self::show`] prints.
    pub fn format<T: Serialize>(
        &self,
        value: &T,
        text: impl FnOnce() -> String,
    ) -> Result<String, Failure> {
        if !self.json {
            return Ok(plain(&text()));
        }
        serde_json::to_string(value).map_err(Failure::internal)
    }

    /// Prints a line unchanged. A closed pipe is not an error.
    pub fn line(&self, text: &dyn Display) -> Result<(), Failure> {
        StdoutWriter.write_all(format!("{text}\n").as_bytes()).map_err(|e| {
            let what = format!("cannot write to standard output: {e}");
            let next = "check the pipe or file that it is redirected to";
            Failure::new(Exit::Failed, ErrorCode::Stdout, what, next)
        })
    }
}

/// Unbuffered standard output that discards data once its reader is gone.
pub struct StdoutWriter;

impl Write for StdoutWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut out = io::stdout().lock();
        match out.write_all(bytes).and_then(|()| out.flush()) {
            Err(e) if e.kind() != ErrorKind::BrokenPipe => Err(e),
            _ => Ok(bytes.len()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Cancels `command` with success when the reader of standard output is gone, also while it is idle.
///
/// Do not use it for commands that change something: their exit code must tell what happened.
pub async fn until_reader_leaves(command: impl Future<Output = CommandResult>) -> CommandResult {
    tokio::select! {
        biased;
        result = command => result,
        // Regular files cannot be polled, which disables this branch.
        Ok(()) = stdout_closed() => Ok(Exit::Ok),
    }
}

async fn stdout_closed() -> io::Result<()> {
    // The checked constructor would make standard output non-blocking. Nothing is written here.
    let stdout = pipe::Sender::from_owned_fd_unchecked(io::stdout().as_fd().try_clone_to_owned()?)?;
    while !stdout.ready(Interest::WRITABLE).await?.is_write_closed() {
        // Forget that it is writable, to wait for the next change.
        let _ = stdout.try_io::<()>(|| Err(ErrorKind::WouldBlock.into()));
    }
    Ok(())
}

/// Formats a heading and the first items, each on a new line. Without items the text is empty.
pub fn list(heading: &str, items: impl ExactSizeIterator<Item: Display>) -> String {
    let count = items.len();
    let mut text = if count == 0 { String::new() } else { format!("\n{heading} ({count}):") };
    text.extend(
        items.take(LISTED_MAX).map(|i| format!("\n  {}", i.to_string().replace('\n', " "))),
    );
    if count > LISTED_MAX {
        text += &format!("\n  and {} more; --json lists all", count - LISTED_MAX);
    }
    text
}

/// Prints a remark to standard error.
pub fn remark(text: impl Display) {
    // A closed standard error must not fail the command.
    let _ = writeln!(std::io::stderr().lock(), "{}", plain(&text.to_string()));
}

/// Replaces control characters, so that untrusted content cannot control the terminal.
pub fn plain(text: &str) -> String {
    let visible = |c: char| if controls_terminal(c) { '\u{fffd}' } else { c };
    text.chars().map(visible).collect()
}

fn controls_terminal(c: char) -> bool {
    // U+202D and U+202E override the direction of text, which disguises names and senders.
    (c.is_control() && c != '\n' && c != '\t') || matches!(c, '\u{202d}' | '\u{202e}')
}

/// Escapes the characters in JSON strings that could control a terminal.
///
/// Each write must consist of whole UTF-8 characters.
pub struct TerminalJsonWriter<W>(pub W);

impl<W: Write> Write for TerminalJsonWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut text = String::with_capacity(bytes.len());
        for c in String::from_utf8_lossy(bytes).chars() {
            if controls_terminal(c) {
                text += &format!("\\u{:04x}", u32::from(c));
            } else {
                text.push(c);
            }
        }
        self.0.write_all(text.as_bytes()).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// A plain-text table.
pub fn table<const N: usize>(
    header: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let mut table = comfy_table::Table::new();
    table.load_style(comfy_table::presets::UTF8_NO_BORDERS);
    table.set_header(header);
    table.add_rows(rows);
    table.to_string()
}

/// Tells the user how to see the rest of a truncated table.
pub fn more(next: Option<&str>) -> String {
    next.map_or_else(String::new, |next| format!("\nmore with --after {next}"))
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
        assert_eq!(plain("a\u{202e}gpj.sh"), "a\u{fffd}gpj.sh");
        assert_eq!(plain("a\u{1b}[31mb\n"), "a\u{fffd}[31mb\n");
        let mut json = TerminalJsonWriter(Vec::<u8>::new());
        json.write_all("\"é\u{9b}\u{202e}\"\n".as_bytes()).unwrap();
        assert_eq!(json.0, "\"é\\u009b\\u202e\"\n".as_bytes());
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
