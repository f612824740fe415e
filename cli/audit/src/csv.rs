//! Writes tables for spreadsheets, as CSV (RFC 4180).

use quorate_client::exit::Failure;
use std::path::PathBuf;

#[derive(Debug, clap::Args)]
pub struct CsvArgs {
    /// Also write the list to this CSV file, with full ids
    #[arg(long, value_name = "FILE")]
    csv: Option<PathBuf>,
}

impl CsvArgs {
    /// Writes the table if a file was named.
    pub fn write<const N: usize>(
        &self,
        header: [&str; N],
        rows: impl IntoIterator<Item = [String; N]>,
    ) -> Result<(), Failure> {
        let Some(path) = &self.csv else { return Ok(()) };
        super::files::write_private(path, render(header, rows).as_bytes())
    }
}

/// Formats an optional value, or returns an empty cell.
pub fn optional(value: Option<impl ToString>) -> String {
    value.map(|value| value.to_string()).unwrap_or_default()
}

/// Quotes a cell. Audited parties wrote some of the text, so it must not run as a formula.
fn cell(text: &str) -> String {
    let mut out = String::from('"');
    // In some locales a spreadsheet starts a new cell at a semicolon, and ignores our quotes.
    for part in text.replace(char::is_control, " ").split_inclusive(';') {
        let start = part.trim_start_matches(|c: char| c.is_whitespace() || c == '"');
        if start.starts_with(['=', '+', '-', '@']) {
            out.push('\'');
        }
        out += &part.replace('"', "\"\"");
    }
    out + "\""
}

fn render<const N: usize>(
    header: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    // Excel reads UTF-8 only after a byte order mark.
    let mut out = format!("\u{feff}{}\r\n", header.join(","));
    out.extend(rows.into_iter().map(|row| row.map(|text| cell(&text)).join(",") + "\r\n"));
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hostile_text_adds_no_cell_row_or_formula() {
        let rows = [["a,\"b\"\nc", "\t=cmd()"], ["x;@SUM(1)", "Zürich"]];
        assert_eq!(
            render(["one", "two"], rows.map(|row| row.map(String::from))),
            "\u{feff}one,two\r\n\"a,\"\"b\"\" c\",\"' =cmd()\"\r\n\"x;'@SUM(1)\",\"Zürich\"\r\n"
        );
    }
}
