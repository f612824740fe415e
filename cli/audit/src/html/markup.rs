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
    quorate_terminal::output::time(ms).chars().take(10).collect()
}

/// Names the country of an ISO 3166 code. Any other jurisdiction stays as it is.
pub fn country(jurisdiction: &str) -> &str {
    let mut all = include_str!("countries.txt").lines().filter_map(|line| line.split_once(' '));
    let found = all.find(|(code, _)| code.eq_ignore_ascii_case(jurisdiction));
    found.map_or(jurisdiction, |(_, name)| name)
}

/// Formats a time so that no line breaks within it.
pub(super) fn moment(ms: u64) -> String {
    let text = quorate_terminal::output::time(ms);
    format!("<time>{} UTC</time>", text.trim_end_matches('Z'))
}

/// Escapes text from a terminal, and formats the commands in backticks as code.
pub(super) fn prose(text: &str) -> String {
    let part = |(n, part): (usize, &str)| match n % 2 {
        0 => esc(part),
        _ => format!("<code>{}</code>", esc(part)),
    };
    text.split('`').enumerate().map(part).collect()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn countries_get_names_and_commands_are_escaped() {
        assert_eq!(["ch", "SG", "Zug"].map(country), ["Switzerland", "Singapore", "Zug"]);
        assert_eq!(prose("<b> run `a <i>"), "&lt;b&gt; run <code>a &lt;i&gt;</code>");
    }
}
