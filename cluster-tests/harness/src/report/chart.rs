//! SVG charts of throughput, latency and faults on a shared time axis.

use quorate_svg::{Svg, tick_step};

use super::fault_intervals::{Band, lanes};
use super::series::{Latency, Point};

/// The width of a chart in SVG units. It is scaled to the page width.
const WIDTH: f64 = 1000.0;
/// Height of a chart.
const HEIGHT: f64 = 220.0;
/// The left margin, for the axis labels.
const LEFT: f64 = 56.0;
/// The right margin, for half of the last tick label.
const RIGHT: f64 = 20.0;
/// The bottom margin, for the time labels.
const BELOW: f64 = 22.0;
/// The top margin.
const ABOVE: f64 = 8.0;
/// Height of a fault's lane.
const LANE: f64 = 16.0;
/// The minimum drawn width of a fault.
const FAULT_WIDTH_MIN: f64 = 3.0;
/// The width reserved for a fault's label before the next fault in its lane.
const LABEL_WIDTH: f64 = 130.0;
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
    end_s: f64,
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

    fn s_of_width(&self, width: f64) -> f64 {
        width * self.end_s / (WIDTH - LEFT - RIGHT)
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

/// Renders the labelled faults, with overlapping ones in separate lanes.
pub fn faults(axis: &Axis, bands: &[Band]) -> String {
    let lanes = lanes(bands, axis.s_of_width(LABEL_WIDTH));
    let height = ABOVE + LANE * (lanes.iter().max().map_or(1, |most| most + 1)) as f64;
    let mut svg = Svg::new(WIDTH, height + BELOW);
    axis.draw_ticks(&mut svg, height);
    for (band, lane) in bands.iter().zip(lanes) {
        let (x, width) = axis.extent(band);
        let y = ABOVE + LANE * lane as f64;
        // Labels near the right edge extend to the left.
        let (at, anchor) = if x + LABEL_WIDTH > WIDTH { (x - 3.0, "end") } else { (x + 4.0, "start") };
        svg.with_tooltip(&tooltip(band), |svg| {
            svg.rect("fault", (x, y + 1.0), width, LANE - 2.0);
            svg.text("label", (at, y + 12.0), anchor, &band.label());
        });
    }
    svg.inline("Faults over time")
}

/// Renders operations per second as bars stacked by outcome.
pub fn throughput(axis: &Axis, points: &[Point], bands: &[Band]) -> String {
    let most = points.iter().map(|p| p.ok + p.fail + p.unknown).fold(1.0, f64::max);
    let y = |rate: f64| HEIGHT - (HEIGHT - ABOVE) * rate / most;
    let mut svg = Svg::new(WIDTH, HEIGHT + BELOW);
    axis.draw_ticks(&mut svg, HEIGHT);
    let step = tick_step(most / LEVELS);
    for number in 1..=(most / step) as u64 {
        let rate = number as f64 * step;
        svg.y_tick(y(rate), LEFT, WIDTH - RIGHT, &rate.to_string());
    }
    for point in points {
        let mut below = 0.0;
        let (x, width) = (axis.x(point.t_s as f64), axis.x(axis.point_s) - LEFT);
        for (class, rate) in [("ok", point.ok), ("fail", point.fail), ("unknown", point.unknown)] {
            if rate > 0.0 {
                let top = y(below + rate);
                svg.rect(class, (x, top), width, y(below) - top);
            }
            below += rate;
        }
    }
    axis.draw_shadows(&mut svg, bands);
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
