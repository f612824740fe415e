//! The charts of the transparency report, as inline SVG.

use super::markup::{date, esc, grouped};
use super::summary::country_of;
use quorate_core::types::{CustodianId, Structure};
use quorate_review::{ByReason, DAY_MS, Report, ToleranceCount};
use std::fmt::Write as _;

/// Release reasons in stacking order. `page.css` gives each a colour-blind-safe colour.
pub(super) const REASONS: [(&str, &str); 7] = [
    ("read", "reading"),
    ("write", "writing"),
    ("search", "searching"),
    ("deletion", "deletions"),
    ("order", "disclosure orders"),
    ("drill", "drills"),
    ("other", "other"),
];
const WIDTH: f64 = 760.0;
/// Room for one date on an axis.
const DATE_WIDTH: f64 = 100.0;
const BARS_MAX: u64 = 60;

fn svg(height: f64, title: &str, description: &str, body: &str) -> String {
    format!(
        "<div class=\"scroll\"><svg viewBox=\"0 0 {WIDTH} {height}\" role=\"img\" aria-label=\"{title}\"><title>{title}</title><desc>{description}</desc>{body}</svg></div>"
    )
}

fn text(x: f64, y: f64, class: &str, text: &str) -> String {
    format!("<text x=\"{x:.1}\" y=\"{y:.1}\" class=\"{class}\">{}</text>", esc(text))
}

fn rect([x, y, width, height]: [f64; 4], radius: u8, class: &str) -> String {
    let size = format!("width=\"{width:.1}\" height=\"{height:.1}\"");
    format!("<rect x=\"{x:.1}\" y=\"{y:.1}\" {size} rx=\"{radius}\" class=\"{class}\"/>")
}

/// Draws one horizontal bar for each row of label, width, class and value.
fn bar_chart(title: &str, description: &str, rows: Vec<(String, f64, &str, String)>) -> String {
    let (mut body, mut y) = (String::new(), 4.0);
    for (label, width, class, value) in rows {
        let width = width.max(2.0);
        body += &text(200.0, y + 17.0, "end", &label);
        body += &rect([212.0, y, width, 24.0], 0, class);
        body += &text(220.0 + width, y + 17.0, "", &value);
        y += 34.0;
    }
    svg(y, title, description, &body)
}

/// Returns the axis step: the first of 1, 2, 5, 10, 20, … that reaches `most` in four ticks.
fn step(most: u64) -> u64 {
    let mut steps = (0..19).flat_map(|power| [1, 2, 5].map(|n| n * 10u64.pow(power)));
    steps.find(|step| *step >= most.div_ceil(4)).unwrap_or(most)
}

/// Groups days into bars. Returns the days per bar, and each bar's first day and sums.
pub(super) fn bars(r: &Report) -> (u64, Vec<(u64, ByReason)>) {
    let (Some(first), Some(last)) = (r.by_day.keys().next(), r.by_day.keys().next_back()) else {
        return (1, Vec::new());
    };
    let from = (r.period.from_ms / DAY_MS).max(first.saturating_sub(1));
    let end = r.period.to_ms.saturating_sub(1).min(r.date.ms) / DAY_MS;
    let to = end.min(last + 1).max(*last);
    let days = (to.saturating_sub(from) + 1).div_ceil(BARS_MAX);
    let mut out: Vec<(u64, ByReason)> = Vec::new();
    let mut at = from;
    while at <= to {
        let mut sums = ByReason::new();
        for (reason, n) in r.by_day.range(at..at + days).flat_map(|(_, d)| d) {
            *sums.entry(reason.clone()).or_default() += n;
        }
        out.push((at, sums));
        at += days;
    }
    (days, out)
}

/// Draws the granted requests over time, stacked by reason.
pub(super) fn releases(r: &Report) -> String {
    let (days, bars) = bars(r);
    let total = |b: &ByReason| b.values().sum::<u64>();
    let most = bars.iter().map(|(_, b)| total(b)).max().unwrap_or(0);
    if most == 0 {
        return String::new();
    }
    let (left, top, height) = (64.0, 12.0, 170.0);
    let step = step(most);
    let scale = height / (step * most.div_ceil(step)) as f64;
    let mut out = String::new();
    for tick in (0..=most.div_ceil(step)).map(|n| n * step) {
        let y = top + height - tick as f64 * scale;
        let _ = write!(out, "<path d=\"M{left} {y:.1}H{WIDTH}\" class=\"grid\"/>");
        out += &text(left - 8.0, y + 4.0, "end", &grouped(tick));
    }
    let slot = ((WIDTH - left) / bars.len() as f64).min(DATE_WIDTH);
    let every = bars.len().div_ceil(6);
    for (n, (day, bar)) in bars.iter().enumerate() {
        let (x, day) = (left + slot * (n as f64 + 0.1), date(day * DAY_MS));
        let mut y = top + height;
        for (reason, name) in REASONS {
            let count = bar.get(reason).copied().unwrap_or(0);
            if count == 0 {
                continue;
            }
            let h = count as f64 * scale;
            y -= h;
            let bar = rect([x, y, slot * 0.8, h], 0, reason);
            let _ = write!(out, "<g><title>{day}: {} for {name}</title>{bar}</g>", grouped(count));
        }
        if n % every == 0 && x + DATE_WIDTH * 0.8 <= WIDTH {
            out += &text(x, top + height + 20.0, "", &day);
        }
    }
    let description = "One bar for each span of days; the table below has the same numbers.";
    let mut out = svg(height + 46.0, "Granted requests over time, by reason", description, &out);
    let unit = if days == 1 { "a day".to_owned() } else { format!("{days} days") };
    let _ = write!(out, "<p class=\"legend\">Each bar is {unit}. ");
    for (reason, name) in REASONS {
        if bars.iter().any(|(_, b)| b.contains_key(reason)) {
            let _ = write!(out, "<span><i class=\"{reason}\"></i>{name}</span> ");
        }
    }
    out + "</p>"
}

pub(super) fn margins(all: &[ToleranceCount]) -> String {
    let most = all.iter().map(|m| m.keys).max().unwrap_or(0);
    if most == 0 {
        return "<p class=\"none\">No key could be counted.</p>".into();
    }
    let rows = all.iter().map(|m| {
        let (label, class) = match m.margin {
            None => ("unrecoverable".to_owned(), "order"),
            Some(0) => ("no custodian may be lost".to_owned(), "deletion"),
            Some(k) => (format!("any {k} may be lost"), "read"),
        };
        (
            label,
            m.keys as f64 / most as f64 * 430.0,
            class,
            quorate_review::counted(grouped(m.keys), "key"),
        )
    });
    let description = "One bar for each fault tolerance, with its number of keys.";
    bar_chart("Keys by fault tolerance", description, rows.collect())
}

/// A drawing of a policy's access structure, with each custodian's share count.
pub(super) struct Tree<'a> {
    report: &'a Report,
    leaf_x: f64,
    next_y: f64,
    out: String,
}

const ROW: f64 = 42.0;
const COLUMN: f64 = 118.0;

fn depth(node: &Structure) -> usize {
    match node {
        Structure::Leaf(_) => 0,
        Structure::Gate { children, .. } => 1 + children.iter().map(depth).max().unwrap_or(0),
    }
}

impl<'a> Tree<'a> {
    /// Draws the tree from left to right, with one row per custodian.
    pub(super) fn draw(root: &Structure, report: &'a Report) -> String {
        let mut tree =
            Self { report, leaf_x: depth(root) as f64 * COLUMN, next_y: 4.0, out: String::new() };
        tree.node(root, 0);
        let description = "Which custodians can recover a key, and how many shares each holds.";
        svg(tree.next_y, "The access structure", description, &tree.out)
    }

    /// Draws a subtree, and returns the y coordinate of its root.
    fn node(&mut self, node: &Structure, level: usize) -> f64 {
        let (threshold, children) = match node {
            Structure::Leaf(id) => return self.leaf(id),
            Structure::Gate { threshold, children } => (threshold, children),
        };
        let x = level as f64 * COLUMN + 1.0;
        let ys: Vec<f64> = children.iter().map(|child| self.node(child, level + 1)).collect();
        let y = (ys[0] + ys[ys.len() - 1]) / 2.0;
        for (child, child_y) in children.iter().zip(ys) {
            let to = if matches!(child, Structure::Leaf(_)) { self.leaf_x } else { x + COLUMN };
            let path = format!("M{:.1} {y:.1}h12V{child_y:.1}H{to:.1}", x + 84.0);
            let _ = write!(self.out, "<path d=\"{path}\" class=\"wire\"/>");
        }
        let label = format!("any {threshold} of {}", children.len());
        self.out += &rect([x, y - 16.0, 84.0, 32.0], 16, "gate");
        self.out += &text(x + 42.0, y + 5.0, "middle", &label);
        y
    }

    fn leaf(&mut self, id: &CustodianId) -> f64 {
        let top = self.next_y;
        self.next_y += ROW;
        let (x, width) = (self.leaf_x, WIDTH - self.leaf_x - 1.0);
        // Page 1 has the company's name, which may be too long for a drawing.
        let company = self.report.custodians.get(id);
        let who = company.map_or(id.to_string(), |c| format!("{id}, {:.32}", country_of(c)));
        let held = match self.report.logs.get(id).filter(|l| l.read) {
            Some(l) => quorate_review::counted(grouped(l.shares), "share"),
            None => "log not read".into(),
        };
        self.out += &rect([x, top, width, 36.0], 4, "leaf");
        self.out += &text(x + 12.0, top + 23.0, "", &who);
        self.out += &text(WIDTH - 14.0, top + 23.0, "end", &held);
        top + 18.0
    }
}
