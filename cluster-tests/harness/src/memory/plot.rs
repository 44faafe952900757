//! Plots the nodes' memory usage over time as a standalone SVG file.

use quorate_svg::Svg;

use super::{NODES, Sample};

const WIDTH: f64 = 900.0;
const HEIGHT: f64 = 300.0;
/// The margins for the labels on the left and at the bottom.
const LEFT: f64 = 70.0;
const BELOW: f64 = 30.0;
/// The nodes' colours are from the Okabe-Ito palette: colour-blind safe, and legible on light and dark pages.
const STYLE: &str = "text{font:12px sans-serif;fill:#888}.grid{stroke:#888;stroke-dasharray:4}\
    path{fill:none;stroke-width:1.5}.node1{stroke:#0072b2}.node2{stroke:#e69f00}.node3{stroke:#009e73}";
/// Maximum number of points per line. Each point shows the peak of its interval.
const POINTS_MAX: usize = 600;

/// Plots the samples of all nodes, their `--memory-max`, and their limit.
pub(super) fn draw(samples: &[Sample], memory_max: u64, limit: u64) -> String {
    let end_s = samples.last().map_or(1.0, |last| last.at_s);
    let x = |at_s: f64| LEFT + (WIDTH - LEFT) * at_s / end_s;
    let y = |bytes: u64| HEIGHT * (1.0 - bytes as f64 / (limit as f64 * 1.05));
    let mut svg = Svg::new(WIDTH, HEIGHT + BELOW);
    for (bytes, label) in [(limit, "limit"), (memory_max, "--memory-max"), (0, "0")] {
        svg.y_tick(y(bytes), LEFT, WIDTH, &format!("{} MiB", bytes >> 20));
        svg.text("label", (LEFT + 4.0, y(bytes) - 4.0), "start", label);
    }
    let samples_per_point = samples.len().div_ceil(POINTS_MAX).max(1);
    for node in 1..=NODES {
        let position = |chunk: &[Sample]| Some((x(chunk[0].at_s), y(peak(chunk, node)?)));
        svg.path(&format!("node{node}"), samples.chunks(samples_per_point).map(position));
    }
    svg.text("label", (WIDTH, HEIGHT + BELOW - 10.0), "end", &format!("{:.0} minutes", end_s / 60.0));
    svg.standalone(STYLE)
}

/// Returns the peak memory usage of a node, or `None` if it was not running.
fn peak(samples: &[Sample], node: u64) -> Option<u64> {
    let resident = samples.iter().flat_map(|sample| &sample.resident);
    resident.filter(|(id, _)| *id == node).map(|(_, bytes)| *bytes).max()
}
