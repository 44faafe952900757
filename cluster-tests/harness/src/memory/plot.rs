//! Plots the nodes' memory usage over time as a standalone SVG file.

use std::fmt::Write;

use super::{NODES, Sample};

const WIDTH: f64 = 900.0;
const HEIGHT: f64 = 300.0;
/// The margins for the labels on the left and at the bottom.
const LEFT: f64 = 70.0;
const BELOW: f64 = 30.0;
/// The nodes' colours, from the Okabe-Ito palette: colour-blind safe, and legible on light and dark pages.
const COLOURS: [&str; 3] = ["#0072b2", "#e69f00", "#009e73"];
/// Maximum number of points per line. Each point shows the peak of its interval.
const POINTS_MAX: usize = 600;

/// Plots the samples of all nodes, their `--memory-max`, and their limit.
pub(super) fn draw(samples: &[Sample], memory_max: u64, limit: u64) -> String {
    let end_s = samples.last().map_or(1.0, |last| last.at_s);
    let x = |at_s: f64| LEFT + (WIDTH - LEFT) * at_s / end_s;
    let y = |bytes: u64| HEIGHT * (1.0 - bytes as f64 / (limit as f64 * 1.05));
    let mut inside = String::new();
    for (bytes, label) in [(limit, "limit"), (memory_max, "--memory-max"), (0, "0")] {
        let (at, mib) = (y(bytes), bytes >> 20);
        let _ = write!(
            inside,
            r##"<path d="M{LEFT},{at:.1}H{WIDTH}" stroke="#888" stroke-dasharray="4"/><text x="{LEFT}" y="{:.1}" dx="4">{label}</text><text x="{:.1}" y="{:.1}" text-anchor="end">{mib} MiB</text>"##,
            at - 4.0,
            LEFT - 4.0,
            at + 4.0
        );
    }
    for (node, colour) in (1..=NODES).zip(COLOURS) {
        let line = line(samples, node, x, y);
        let _ = write!(inside, r#"<path d="{line}" fill="none" stroke="{colour}" stroke-width="1.5"/>"#);
    }
    let total_height = HEIGHT + BELOW;
    let _ = write!(
        inside,
        r#"<text x="{WIDTH}" y="{:.1}" text-anchor="end">{:.0} minutes</text>"#,
        total_height - 10.0,
        end_s / 60.0
    );
    format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {total_height}" font-family="sans-serif" font-size="12" fill="#888">{inside}</svg>
"##
    )
}

/// Returns the path of a node's line, which has a gap while the node does not run.
fn line(samples: &[Sample], node: u64, x: impl Fn(f64) -> f64, y: impl Fn(u64) -> f64) -> String {
    let (mut path, mut pen_up) = (String::new(), true);
    for chunk in samples.chunks(samples.len().div_ceil(POINTS_MAX).max(1)) {
        let of_node =
            |sample: &Sample| sample.resident.iter().find(|(id, _)| *id == node).map(|(_, usage)| *usage);
        let Some(peak) = chunk.iter().filter_map(of_node).max() else {
            pen_up = true;
            continue;
        };
        let _ = write!(path, "{}{:.1},{:.1}", if pen_up { 'M' } else { 'L' }, x(chunk[0].at_s), y(peak));
        pen_up = false;
    }
    path
}
