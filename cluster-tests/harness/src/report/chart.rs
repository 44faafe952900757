//! The SVG charts of a test report: throughput, latency and faults on a shared time axis. A fault's time
//! interval is drawn as a *band*, and bands that would overlap are placed in separate *lanes*.

use std::collections::BTreeMap;
use std::ops::Range;

use quorate_svg::{Svg, tick_step};

use super::fault_intervals::{Band, lanes};
use super::series::{Latency, Point};
use super::stale_read::{StaleRead, period};

/// The width of a chart in SVG units. It is scaled to the page width.
const WIDTH: f64 = 1000.0;
/// Height of a chart.
const HEIGHT: f64 = 150.0;
/// The left margin, for the axis labels.
const LEFT: f64 = 76.0;
/// The right margin, for half of the last tick label.
const RIGHT: f64 = 20.0;
/// The bottom margin, for the time labels.
const BELOW: f64 = 22.0;
/// The top margin.
const ABOVE: f64 = 8.0;
/// Height of a fault's lane.
const LANE: f64 = 20.0;
/// The minimum drawn width of a fault.
const FAULT_WIDTH_MIN: f64 = 3.0;
/// An upper bound on the width of a character of a label, whose font is monospaced.
const CHAR_WIDTH: f64 = 6.3;
/// The space on each side of a label.
const LABEL_MARGIN: f64 = 3.0;
/// The height of an operation's row in the timeline of a stale read.
const OPERATION_ROW: f64 = 54.0;
/// The space between two operations in that timeline.
const OPERATION_GAP: f64 = 36.0;
/// Candidate tick intervals, in seconds. The first one that yields few enough ticks is used.
const TICKS_S: [f64; 10] = [1.0, 2.0, 5.0, 10.0, 30.0, 60.0, 300.0, 600.0, 1800.0, 3600.0];
/// The maximum number of ticks on the time axis.
const TICKS_MAX: f64 = 16.0;
/// The approximate number of horizontal grid lines.
const LEVELS: f64 = 4.0;
/// Lowest latency drawn, ms.
const LATENCY_MS_MIN: f64 = 0.1;

/// The time axis that all charts of a report share.
#[derive(Debug, Clone, Copy)]
pub struct Axis {
    /// The time at the right end of the axis, in seconds.
    end_s: f64,
    /// The time that one point of the series covers, in seconds.
    point_s: f64,
}

impl Axis {
    /// Creates an axis that covers the last point and the last fault.
    pub fn of(points: &[Point], bands: &[Band]) -> Self {
        let point_s = points.get(1).map_or(1.0, |second| second.t_s as f64);
        let last = points.last().map_or(1.0, |last| last.t_s as f64 + point_s);
        Self { end_s: bands.iter().map(Band::end_s).fold(last, f64::max), point_s }
    }

    fn x(&self, t_s: f64) -> f64 {
        LEFT + (WIDTH - LEFT - RIGHT) * t_s / self.end_s
    }

    /// The extent of a band with its label. The label follows the band, unless it would leave the chart.
    fn labelled_extent(&self, band: &Band) -> Range<f64> {
        let (x, width) = self.extent(band);
        let label = CHAR_WIDTH * band.short_label().chars().count() as f64 + 2.0 * LABEL_MARGIN;
        if x + width + label > WIDTH { x - label..x + width } else { x..x + width + label }
    }

    /// Draws the ticks, with vertical grid lines of `height`.
    fn draw_ticks(&self, svg: &mut Svg, height: f64) {
        let fits = |step: &&f64| self.end_s / **step <= TICKS_MAX;
        let step = TICKS_S.iter().find(fits).copied().unwrap_or(self.end_s / TICKS_MAX);
        for tick in 0..=(self.end_s / step) as u64 {
            let t_s = tick as f64 * step;
            svg.x_tick(self.x(t_s), ABOVE, height, &format!("{t_s:.0} s"));
        }
    }

    /// Draws the faults as shaded areas.
    fn draw_shadows(&self, svg: &mut Svg, bands: &[Band]) {
        for band in bands {
            let (x, width) = self.extent(band);
            svg.with_tooltip(&tooltip(band), |svg| svg.rect("shadow", (x, ABOVE), width, HEIGHT - ABOVE));
        }
    }

    /// Where a band begins and how wide it is.
    fn extent(&self, band: &Band) -> (f64, f64) {
        let x = self.x(band.from_s);
        (x, (self.x(band.end_s()) - x).max(FAULT_WIDTH_MIN))
    }
}

fn tooltip(band: &Band) -> String {
    match band.to_s {
        Some(to_s) => format!("{}, {:.1} s to {to_s:.1} s", band.label(), band.from_s),
        None => format!("{}, at {:.1} s", band.label(), band.from_s),
    }
}

/// Renders a row for each kind of fault, with as many lanes as its labels need, and marks the stale read.
pub fn faults(axis: &Axis, bands: &[Band], stale: Option<&StaleRead>) -> String {
    let mut kinds: BTreeMap<&str, Vec<&Band>> = BTreeMap::new();
    for band in bands {
        kinds.entry(&band.kind).or_default().push(band);
    }

    let lanes_of = |bands: &[&Band]| lanes(bands.iter().map(|band| axis.labelled_extent(band)));
    let height_of = |bands: &[&Band]| LANE * (lanes_of(bands).into_iter().max().unwrap_or(0) + 1) as f64;
    let mut top = if stale.is_some() { ABOVE + LANE } else { ABOVE };
    let height = top + kinds.values().map(|bands| height_of(bands)).sum::<f64>();

    let mut svg = Svg::new(WIDTH, height + BELOW);
    axis.draw_ticks(&mut svg, height);
    if let Some(stale) = stale {
        svg.text("stale", (LEFT - 6.0, ABOVE + 14.0), "end", "stale read");
        svg.rect("unknown", (axis.x(stale.read.return_ns as f64 / 1e9) - 2.0, ABOVE), 4.0, LANE);
    }

    for (kind, bands) in &kinds {
        svg.grid_line((LEFT, top), (WIDTH - RIGHT, top));
        svg.text("tick", (LEFT - 6.0, top + 14.0), "end", kind);
        for (band, lane) in bands.iter().zip(lanes_of(bands)) {
            let (x, width) = axis.extent(band);
            let y = top + LANE * lane as f64;
            let start = axis.labelled_extent(band).start;
            let label_x = LABEL_MARGIN + if start < x { start } else { x + width };
            svg.with_tooltip(&tooltip(band), |svg| {
                svg.rect("fault", (x, y + 3.0), width, LANE - 6.0);
                svg.text("label", (label_x, y + 14.0), "start", &band.short_label());
            });
        }
        top += height_of(bands);
    }
    svg.inline("Faults over time")
}

/// Renders the operations of a stale read in their order. They are not to scale, because an operation takes
/// milliseconds and a gap may take seconds.
pub fn stale_read(stale: &StaleRead) -> String {
    let height = 3.0 * OPERATION_ROW;
    let width = (WIDTH - LEFT - RIGHT - 2.0 * OPERATION_GAP) / 3.0;
    let mut svg = Svg::new(WIDTH, height + BELOW);
    for (row, (operation, label)) in stale.labelled().into_iter().enumerate() {
        let x = LEFT + (width + OPERATION_GAP) * row as f64;
        let y = OPERATION_ROW * row as f64;
        let class = if *operation == stale.read { "operation wrong" } else { "operation" };
        svg.grid_line((LEFT, y + OPERATION_ROW), (WIDTH - RIGHT, y + OPERATION_ROW));
        svg.text("request", (0.0, y + 32.0), "start", &format!("node {}", operation.node));
        svg.rect(class, (x, y + 5.0), width, OPERATION_ROW - 10.0);
        svg.text("request", (x + width / 2.0, y + 24.0), "middle", &label);
        svg.text("tick", (x + width / 2.0, y + 41.0), "middle", &period(operation));
    }
    let caption = "Time → (not to scale). Each request was sent after the previous response. No value is written twice.";
    svg.text("tick", (LEFT, height + 16.0), "start", caption);
    svg.inline("Timeline of a stale read")
}

/// Renders operations per second as bars stacked by outcome.
pub fn throughput(axis: &Axis, points: &[Point], bands: &[Band]) -> String {
    let most = points.iter().map(|p| p.ok + p.fail + p.unknown).fold(1.0, f64::max);
    let y = |rate: f64| HEIGHT - (HEIGHT - ABOVE) * rate / most;
    let mut svg = Svg::new(WIDTH, HEIGHT + BELOW);
    axis.draw_shadows(&mut svg, bands);
    axis.draw_ticks(&mut svg, HEIGHT);
    let step = tick_step(most / LEVELS);
    for number in 1..=(most / step) as u64 {
        let rate = number as f64 * step;
        svg.y_tick(y(rate), LEFT, WIDTH - RIGHT, &rate.to_string());
    }
    for point in points {
        let mut below = 0.0;
        let x = axis.x(point.t_s as f64);
        let width = axis.x(axis.point_s) - LEFT;
        for (class, rate) in [("ok", point.ok), ("fail", point.fail), ("unknown", point.unknown)] {
            if rate > 0.0 {
                let top = y(below + rate);
                svg.rect(class, (x, top), width, y(below) - top);
            }
            below += rate;
        }
    }
    svg.inline("Operations per second by outcome")
}

/// Renders the median, 99th percentile and maximum latency of successful operations, on a logarithmic scale.
pub fn latency(axis: &Axis, points: &[Point], bands: &[Band]) -> String {
    let most = points.iter().filter_map(|p| p.latency).map(|l| l.max_ms).fold(1.0, f64::max);
    let decades = (most / LATENCY_MS_MIN).log10();
    let y = |ms: f64| {
        let share = (ms.max(LATENCY_MS_MIN) / LATENCY_MS_MIN).log10() / decades;
        HEIGHT - (HEIGHT - ABOVE) * share
    };
    let mut svg = Svg::new(WIDTH, HEIGHT + BELOW);
    axis.draw_shadows(&mut svg, bands);
    axis.draw_ticks(&mut svg, HEIGHT);
    for decade in 0..=decades as i32 {
        let ms = LATENCY_MS_MIN * 10f64.powi(decade);
        svg.y_tick(y(ms), LEFT, WIDTH - RIGHT, &format!("{ms} ms"));
    }
    type Of = fn(&Latency) -> f64;
    let lines: [(&str, Of); 3] = [("max", |l| l.max_ms), ("p99", |l| l.p99_ms), ("p50", |l| l.p50_ms)];
    for (class, of) in lines {
        // A bucket without a successful operation leaves a gap in the line.
        let position = |point: &Point| {
            let latency = point.latency?;
            Some((axis.x(point.t_s as f64 + axis.point_s / 2.0), y(of(&latency))))
        };
        svg.path(&format!("line {class}"), points.iter().map(position));
    }
    svg.inline("Latency over time")
}
