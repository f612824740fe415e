//! Latency and rate over time as SVG, with a band for each fault.

use super::escape;
use crate::checker::health::stats::quantile;
use crate::history::{Fault, History, Kind};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

const WIDTH: f64 = 1000.0;
const HEIGHT: f64 = 400.0;
/// Margins for the axes.
const LEFT: f64 = 70.0;
const BELOW: f64 = 60.0;
const TOP: f64 = 30.0;

/// The colours are safe for colour-blind readers.
const OUTCOMES: [(Kind, &str); 3] =
    [(Kind::Ok, "#2a78d6"), (Kind::Info, "#e8a33d"), (Kind::Fail, "#c43d3d")];
const LINES: [&str; 6] = ["#2a78d6", "#2f9e5b", "#8a56c2", "#c2792c", "#3aa6a6", "#777777"];
const BANDS: [&str; 4] = ["#f3c9c9", "#f6dfb8", "#dcd3f0", "#cfe8d5"];

pub(super) struct Band<'a> {
    pub(super) f: &'a str,
    pub(super) from: u64,
    pub(super) to: u64,
}

/// Returns the time span of each fault. One without an end lasts to the end of the history.
pub(super) fn bands<'a>(history: &'a History) -> Vec<Band<'a>> {
    let end = history.ops().last().map_or(0, |op| op.time);
    let band = |fault: &Fault<'a>| Band {
        f: &fault.begun.f,
        from: fault.begun.time,
        to: fault.ended.map_or(end, |op| op.time),
    };
    history.faults().iter().map(band).collect()
}

/// A plot with time on the x axis.
struct Plot {
    out: String,
    seconds: f64,
}

impl Plot {
    fn new(history: &History, title: &str, unit: &str) -> Self {
        let last = history.ops().last().map_or(0, |op| op.time);
        let mut plot = Plot { out: String::new(), seconds: (last as f64 / 1e9).max(0.001) };
        let _ = write!(
            plot.out,
            "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {} {}\" font-family=\"sans-serif\" font-size=\"12\">\n<rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>\n<text x=\"{LEFT}\" y=\"18\" font-size=\"14\">{title}</text>\n",
            LEFT + WIDTH + 20.0,
            TOP + HEIGHT + BELOW
        );
        let mut colours: BTreeMap<&str, usize> = BTreeMap::new();
        for band in bands(history) {
            let next = colours.len();
            let colour = BANDS[*colours.entry(band.f).or_insert(next) % BANDS.len()];
            let (x, to) = (plot.x(band.from), plot.x(band.to));
            let _ = writeln!(
                plot.out,
                "<rect x=\"{x:.1}\" y=\"{TOP}\" width=\"{:.1}\" height=\"{HEIGHT}\" fill=\"{colour}\" opacity=\"0.6\"><title>{}</title></rect>",
                (to - x).max(1.0),
                escape(band.f)
            );
        }
        let mut x = LEFT;
        for (name, place) in &colours {
            plot.legend(&mut x, 38.0, BANDS[place % BANDS.len()], name);
        }
        for tick in 0..=10 {
            let at = LEFT + WIDTH * f64::from(tick) / 10.0;
            let _ = writeln!(
                plot.out,
                "<text x=\"{at:.1}\" y=\"{}\" text-anchor=\"middle\">{:.1} s</text>",
                TOP + HEIGHT + 16.0,
                plot.seconds * f64::from(tick) / 10.0
            );
        }
        let _ = writeln!(
            plot.out,
            "<rect x=\"{LEFT}\" y=\"{TOP}\" width=\"{WIDTH}\" height=\"{HEIGHT}\" fill=\"none\" stroke=\"#888\"/>\n<text x=\"{}\" y=\"18\" text-anchor=\"end\">{unit}</text>",
            LEFT + WIDTH
        );
        plot
    }
    fn x(&self, time: u64) -> f64 {
        LEFT + WIDTH * time as f64 / 1e9 / self.seconds
    }
    /// Draws a legend item below the axis, and advances `x`.
    fn legend(&mut self, x: &mut f64, down: f64, colour: &str, name: &str) {
        let y = TOP + HEIGHT + down;
        let _ = writeln!(
            self.out,
            "<rect x=\"{x:.0}\" y=\"{:.0}\" width=\"10\" height=\"10\" fill=\"{colour}\"/><text x=\"{:.0}\" y=\"{y:.0}\">{}</text>",
            y - 10.0,
            *x + 14.0,
            escape(name)
        );
        *x += 30.0 + 7.0 * name.chars().count() as f64;
    }
    /// Draws a labelled grid line at the relative height `up`, from 0 to 1.
    fn level(&mut self, up: f64, text: &str) {
        let y = TOP + HEIGHT * (1.0 - up);
        let _ = writeln!(
            self.out,
            "<line x1=\"{LEFT}\" x2=\"{}\" y1=\"{y:.1}\" y2=\"{y:.1}\" stroke=\"#ddd\"/><text x=\"{}\" y=\"{:.1}\" text-anchor=\"end\">{text}</text>",
            LEFT + WIDTH,
            LEFT - 6.0,
            y + 4.0
        );
    }
    /// Connects points, each given as x and relative height.
    fn line(&mut self, colour: &str, points: Vec<(f64, f64)>) {
        let point = |(x, up): (f64, f64)| format!("{x:.1},{:.1}", TOP + HEIGHT * (1.0 - up));
        let _ = writeln!(
            self.out,
            "<polyline points=\"{}\" fill=\"none\" stroke=\"{colour}\" stroke-width=\"1.5\"/>",
            Vec::from_iter(points.into_iter().map(point)).join(" ")
        );
    }
    fn end(mut self) -> String {
        self.out.push_str("</svg>\n");
        self.out
    }
}

/// Returns the relative height of a latency on a logarithmic axis from 0.1 ms to 100 s.
fn height(latency_ns: u64) -> f64 {
    (((latency_ns as f64).log10() - 5.0) / 6.0).clamp(0.0, 1.0)
}

fn latency_plot(history: &History, title: &str) -> Plot {
    let mut plot = Plot::new(history, title, "ms, logarithmic");
    for ns in (5..=11).map(|power| 10_u64.pow(power)) {
        plot.level(height(ns), &(ns as f64 / 1e6).to_string());
    }
    plot
}

/// Plots the latency quantiles of all completed operations, in 50 slices of the run.
pub(super) fn quantiles(history: &History) -> String {
    let mut plot = latency_plot(history, "Latency quantiles by start time");
    let width = (plot.seconds * 1e9 / 50.0) as u64 + 1;
    let mut slices: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
    for op in history.client_operations() {
        let latency = op.completed.map(|end| end.time - op.invoked.time);
        slices.entry(op.invoked.time / width * width + width / 2).or_default().extend(latency);
    }
    slices.values_mut().for_each(|slice| slice.sort_unstable());
    let mut x = LEFT;
    let lines = [("median", 500), ("p95", 950), ("p99", 990), ("maximum", 1000)];
    for ((name, per_mille), colour) in lines.into_iter().zip(LINES) {
        plot.legend(&mut x, 56.0, colour, name);
        let point =
            |(at, all): (&u64, &Vec<u64>)| Some((plot.x(*at), height(quantile(all, per_mille)?)));
        plot.line(colour, slices.iter().filter_map(point).collect());
    }
    plot.end()
}

/// Plots one point per operation. Points within two pixels are drawn once.
pub(super) fn latency(history: &History) -> String {
    let mut plot = latency_plot(history, "Latency by start time");
    let mut x = LEFT;
    for (kind, colour) in OUTCOMES {
        plot.legend(&mut x, 56.0, colour, kind.name());
        let mut drawn = BTreeSet::new();
        for op in history.client_operations() {
            let Some(end) = op.completed.filter(|_| op.outcome() == kind) else {
                continue;
            };
            let up = height(end.time - op.invoked.time);
            let at = (plot.x(op.invoked.time), TOP + HEIGHT * (1.0 - up));
            if drawn.insert((at.0 as i64 / 2, at.1 as i64 / 2)) {
                let _ = writeln!(
                    plot.out,
                    "<circle cx=\"{:.0}\" cy=\"{:.0}\" r=\"1.6\" fill=\"{colour}\"/>",
                    at.0, at.1
                );
            }
        }
    }
    plot.end()
}

/// Plots successes per second for each function, and one line for all other outcomes.
pub(super) fn rate(history: &History) -> String {
    let mut plot = Plot::new(history, "Throughput by completion time", "operations per second");
    let buckets = (plot.seconds.ceil() as usize).clamp(1, 1000);
    let width = plot.seconds / buckets as f64;
    let mut series: BTreeMap<String, Vec<f64>> = BTreeMap::new();
    for op in history.client_operations() {
        let Some(end) = op.completed else {
            continue;
        };
        let name = match op.outcome() {
            Kind::Ok => op.invoked.f.clone(),
            _ => "(failed or unknown)".into(),
        };
        let bucket = ((end.time as f64 / 1e9 / width) as usize).min(buckets - 1);
        series.entry(name).or_insert_with(|| vec![0.0; buckets])[bucket] += 1.0 / width;
    }
    let most = series.values().flatten().copied().fold(1.0, f64::max);
    for part in 0..=4 {
        let up = f64::from(part) / 4.0;
        plot.level(up, &format!("{:.0}", most * up));
    }
    let mut x = LEFT;
    for (place, (name, all)) in series.iter().enumerate() {
        let colour = if name.starts_with('(') { "#c43d3d" } else { LINES[place % LINES.len()] };
        plot.legend(&mut x, 56.0, colour, name);
        let point =
            |(i, n): (usize, &f64)| (LEFT + WIDTH * (i as f64 + 0.5) / buckets as f64, n / most);
        plot.line(colour, all.iter().enumerate().map(point).collect());
    }
    plot.end()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::simulate::Registers;
    use crate::checker::testing::record;

    #[test]
    fn a_fault_is_a_band_from_its_beginning_to_its_end() {
        let test = record(
            "0 invoke add 1
             n info kill nil
             0 ok add 1
             n info kill nil
             n info cut nil
             0 invoke add 2",
        );
        let all = bands(&test.history);
        let all: Vec<_> = all.iter().map(|b| (b.f, b.from / 1_000_000, b.to / 1_000_000)).collect();
        assert_eq!(all, [("kill", 1, 3), ("cut", 4, 5)]);
        for svg in [latency(&test.history), rate(&test.history)] {
            assert_eq!(svg.matches("opacity=\"0.6\"").count(), 2);
            assert!(svg.starts_with("<svg ") && svg.ends_with("</svg>\n"));
        }
    }

    #[test]
    fn points_that_hide_each_other_are_drawn_once_and_an_empty_run_still_has_axes() {
        let run = Registers { operations: 20_000, clients: 4, keys: 4, info_per_mille: 3, seed: 5 };
        let svg = latency(&run.history());
        let points = svg.matches("<circle").count();
        assert!((100..15_000).contains(&points), "{points}");
        assert!(rate(&run.history()).matches("<polyline").count() == 4);
        assert!(latency(&record("").history).contains("0.1"));
    }
}
