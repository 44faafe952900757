//! Line plots as inline SVG.

use quorate_svg::{Svg, escape, tick_step};

/// The plot's size and margins in SVG units. It is scaled to the page width.
const WIDTH: f64 = 900.0;
const HEIGHT: f64 = 300.0;
const LEFT: f64 = 70.0;
const RIGHT: f64 = 20.0;
const ABOVE: f64 = 10.0;
const BELOW: f64 = 45.0;
/// The approximate number of ticks on a linear axis.
const TICKS: f64 = 6.0;
/// The number of CSS classes for lines. The report's style sheet has a colour for each class.
const COLOURS: usize = 6;

/// The scale of an axis.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scale {
    /// A linear scale that starts at zero.
    Linear,
    /// A logarithmic scale, with a tick at each power of ten.
    Log,
}

/// One axis.
#[derive(Debug, Clone, Copy)]
pub(super) struct Axis {
    pub(super) title: &'static str,
    pub(super) scale: Scale,
}

/// One line: its name and its points.
#[derive(Debug, Clone)]
pub(super) struct Line {
    pub(super) name: String,
    pub(super) points: Vec<(f64, f64)>,
}

/// Renders the lines as an SVG plot, followed by its legend.
pub(super) fn plot(x: Axis, y: Axis, lines: &[Line]) -> String {
    let points = || lines.iter().flat_map(|line| &line.points);
    let x_range = Range::of(x.scale, points().map(|point| point.0));
    let y_range = Range::of(y.scale, points().map(|point| point.1));
    let at_x = |value| LEFT + (WIDTH - LEFT - RIGHT) * x_range.share(value);
    let at_y = |value| HEIGHT - BELOW - (HEIGHT - ABOVE - BELOW) * y_range.share(value);
    let mut svg = Svg::new(WIDTH, HEIGHT);
    for tick in x_range.ticks() {
        svg.x_tick(at_x(tick), ABOVE, HEIGHT - BELOW, &short(tick));
    }
    for tick in y_range.ticks() {
        svg.y_tick(at_y(tick), LEFT, WIDTH - RIGHT, &short(tick));
    }
    svg.text("label", ((LEFT + WIDTH) / 2.0, HEIGHT - 8.0), "middle", x.title);
    svg.text("label", (LEFT + 6.0, ABOVE + 12.0), "start", y.title);
    for (number, line) in lines.iter().enumerate() {
        let class = format!("c{}", number % COLOURS);
        svg.path(&class, line.points.iter().map(|&(x, y)| Some((at_x(x), at_y(y)))));
        for &(x, y) in &line.points {
            let tooltip = format!("{}: {} at {}", line.name, short(y), short(x));
            svg.with_tooltip(&tooltip, |svg| svg.dot(&class, (at_x(x), at_y(y))));
        }
    }
    svg.inline(&format!("{} against {}", y.title, x.title)) + &legend(lines)
}

fn legend(lines: &[Line]) -> String {
    let item = |(number, line): (usize, &Line)| {
        format!(r#"<i class="c{}"></i>{} "#, number % COLOURS, escape(&line.name))
    };
    format!("<p class=\"legend\">{}</p>", lines.iter().enumerate().map(item).collect::<String>())
}

/// The value range of an axis. On a logarithmic scale, `low` and `high` are exponents of ten.
#[derive(Debug, Clone, Copy)]
struct Range {
    scale: Scale,
    low: f64,
    high: f64,
}

impl Range {
    /// Returns a range that contains all values and is never empty.
    fn of(scale: Scale, values: impl Iterator<Item = f64>) -> Self {
        let shown = values.filter(|value| value.is_finite() && (scale == Scale::Linear || *value > 0.0));
        let (low, high) =
            shown.fold((f64::MAX, f64::MIN), |(low, high), value| (low.min(value), high.max(value)));
        let (low, high) = if low > high { (1.0, 10.0) } else { (low, high) };
        match scale {
            Scale::Linear => Self { scale, low: 0.0, high: if high > 0.0 { high } else { 1.0 } },
            Scale::Log => {
                let low = low.log10().floor();
                let high = high.log10().ceil();
                Self { scale, low, high: if high > low { high } else { low + 1.0 } }
            }
        }
    }

    /// Returns the position of a value along the axis, from 0 to 1.
    fn share(&self, value: f64) -> f64 {
        let value = if self.scale == Scale::Log { value.log10() } else { value };
        ((value - self.low) / (self.high - self.low)).clamp(0.0, 1.0)
    }

    fn ticks(&self) -> Vec<f64> {
        if self.scale == Scale::Log {
            return (self.low as i32..=self.high as i32).map(|power| 10_f64.powi(power)).collect();
        }
        let step = tick_step(self.high / TICKS);
        (0..=(self.high / step) as u64).map(|number| number as f64 * step).collect()
    }
}

/// Formats a number compactly.
fn short(value: f64) -> String {
    match value.abs() {
        1e6.. => format!("{}M", trimmed(value / 1e6)),
        1e3.. => format!("{}k", trimmed(value / 1e3)),
        _ => trimmed(value),
    }
}

fn trimmed(value: f64) -> String {
    let text = format!("{value:.2}");
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_hold_their_values_and_have_marks() {
        let linear = Range::of(Scale::Linear, [3.0, 47.0].into_iter());
        assert_eq!((linear.share(0.0), linear.share(47.0)), (0.0, 1.0));
        assert_eq!(linear.ticks(), [0.0, 10.0, 20.0, 30.0, 40.0]);
        let log = Range::of(Scale::Log, [0.0, 20.0, 900.0].into_iter());
        assert_eq!((log.share(10.0), log.share(100.0), log.share(1000.0)), (0.0, 0.5, 1.0));
        assert_eq!(log.ticks(), [10.0, 100.0, 1000.0]);
        for scale in [Scale::Linear, Scale::Log] {
            let nothing = Range::of(scale, std::iter::empty());
            assert!(nothing.high > nothing.low && nothing.share(0.0) >= 0.0 && !nothing.ticks().is_empty());
        }
    }

    #[test]
    fn plot_has_each_line_and_escapes_names() {
        let axis = |title| Axis { title, scale: Scale::Linear };
        let line = Line { name: "<p99>".into(), points: vec![(0.0, 1.0), (1.0, 2.0)] };
        let svg = plot(axis("s"), axis("µs"), &[line.clone(), line]);
        assert_eq!(svg.matches("<path").count(), 2);
        assert!(svg.contains("&lt;p99&gt;") && !svg.contains("<p99>"));
        assert!(!svg.contains("NaN") && !svg.contains("inf"));
    }

    #[test]
    fn numbers_are_short() {
        assert_eq!([0.1, 5.0, 1500.0, 2e6].map(short), ["0.1", "5", "1.5k", "2M"]);
    }
}
