//! The SVG writer of the test and benchmark reports.
//!
//! Draw on an [`Svg`], then embed it in a page with [`Svg::inline`] or save it with [`Svg::standalone`]. Each
//! element has a CSS class that determines its appearance. All text is escaped.

#![forbid(unsafe_code)]

/// The x and y coordinates of a point, measured from the top left corner.
pub type Position = (f64, f64);

/// A drawing. Later elements cover earlier ones.
#[derive(Debug)]
pub struct Svg {
    width: f64,
    height: f64,
    body: String,
}

impl Svg {
    /// Creates an empty drawing.
    pub fn new(width: f64, height: f64) -> Self {
        Self { width, height, body: String::new() }
    }

    /// Draws a line of the class `grid`.
    pub fn grid_line(&mut self, (x1, y1): Position, (x2, y2): Position) {
        self.body += &format!(r#"<line class="grid" x1="{x1:.1}" y1="{y1:.1}" x2="{x2:.1}" y2="{y2:.1}"/>"#);
    }

    /// Draws a vertical grid line with a label below it.
    pub fn x_tick(&mut self, x: f64, top: f64, bottom: f64, label: &str) {
        self.grid_line((x, top), (x, bottom));
        self.text("tick", (x, bottom + 15.0), "middle", label);
    }

    /// Draws a horizontal grid line with a label on its left.
    pub fn y_tick(&mut self, y: f64, left: f64, right: f64, label: &str) {
        self.grid_line((left, y), (right, y));
        self.text("tick", (left - 4.0, y + 4.0), "end", label);
    }

    /// Draws text. `anchor` is `start`, `middle` or `end`.
    pub fn text(&mut self, class: &str, (x, y): Position, anchor: &str, text: &str) {
        let text = escape(text);
        self.body +=
            &format!(r#"<text class="{class}" x="{x:.1}" y="{y:.1}" text-anchor="{anchor}">{text}</text>"#);
    }

    /// Draws a rectangle from its top left corner.
    pub fn rect(&mut self, class: &str, (x, y): Position, width: f64, height: f64) {
        self.body += &format!(
            r#"<rect class="{class}" x="{x:.2}" y="{y:.2}" width="{width:.2}" height="{height:.2}"/>"#
        );
    }

    /// Draws the marker of a data point.
    pub fn dot(&mut self, class: &str, (x, y): Position) {
        self.body += &format!(r#"<circle class="{class}" cx="{x:.1}" cy="{y:.1}" r="2.5"/>"#);
    }

    /// Draws a line through the points, with a gap at each `None`.
    pub fn path(&mut self, class: &str, points: impl IntoIterator<Item = Option<Position>>) {
        let mut data = String::new();
        let mut command = 'M';
        for point in points {
            if let Some((x, y)) = point {
                data += &format!("{command}{x:.1},{y:.1}");
            }
            command = if point.is_some() { 'L' } else { 'M' };
        }
        self.body += &format!(r#"<path class="{class}" d="{data}"/>"#);
    }

    /// Gives a tooltip to the elements that `draw` adds.
    pub fn with_tooltip(&mut self, tooltip: &str, draw: impl FnOnce(&mut Self)) {
        self.body += &format!("<g><title>{}</title>", escape(tooltip));
        draw(self);
        self.body += "</g>";
    }

    /// Returns an element for an HTML page, which must provide the styles. `label` is for screen readers.
    pub fn inline(self, label: &str) -> String {
        let Self { width, height, body } = self;
        format!(
            r#"<svg viewBox="0 0 {width} {height}" role="img" aria-label="{}">{body}</svg>"#,
            escape(label)
        )
    }

    /// Returns the contents of an SVG file with the style sheet `style`.
    pub fn standalone(self, style: &str) -> String {
        let Self { width, height, body } = self;
        let root = format!(r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}">"#);
        format!("{root}<style>{style}</style>{body}</svg>\n")
    }
}

/// Returns the distance between the ticks of an axis: the smallest 1, 2 or 5 times a power of ten that is at
/// least `minimum`.
pub fn tick_step(minimum: f64) -> f64 {
    let decade = 10f64.powf(minimum.log10().floor());
    let steps = [1.0, 2.0, 5.0].map(|digit| digit * decade);
    steps.into_iter().find(|step| *step >= minimum).unwrap_or(10.0 * decade)
}

/// Escapes text for HTML and SVG.
pub fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}
