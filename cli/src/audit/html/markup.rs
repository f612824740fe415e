//! Formats text, numbers and tables as HTML.

pub(super) fn esc(text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    text.replace('"', "&quot;").replace('\'', "&#39;").replace(char::is_control, "\u{fffd}")
}

/// Formats a number with narrow spaces between thousands.
pub(super) fn grouped(n: u64) -> String {
    if n < 1000 { n.to_string() } else { format!("{}\u{202f}{:03}", grouped(n / 1000), n % 1000) }
}

pub(super) fn date(ms: u64) -> String {
    crate::output::time(ms).chars().take(10).collect()
}

/// Renders a table that scrolls on narrow screens. The cells of `rows` must already be escaped.
pub(super) fn table(
    class: &str,
    header: &[&str],
    rows: impl IntoIterator<Item = Vec<String>>,
) -> String {
    let mut out = format!("<div class=\"scroll\" tabindex=\"0\"><table class=\"{class}\">");
    out += "<thead><tr>";
    out.extend(header.iter().map(|text| format!("<th scope=\"col\">{}</th>", esc(text))));
    out += "</tr></thead><tbody>\n";
    for row in rows {
        let cells = row[1..].join("</td><td>");
        out += &format!("<tr><th scope=\"row\">{}</th><td>{cells}</td></tr>\n", row[0]);
    }
    out + "</tbody></table></div>\n"
}
