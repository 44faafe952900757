//! Renders a failing history as a self-contained HTML timeline.
//!
//! Each process has a lane, and each operation is a bar from its call to its return. The horizontal axis is
//! the order of events rather than time, so that concurrency is visible and pauses take no space; the times
//! are listed with the operations. The longest linearization that the search found is numbered, and the
//! operation that it could not linearize next is marked.

mod lanes;
#[cfg(test)]
mod tests;

use std::fmt::Write;

use self::lanes::Lanes;
use crate::history::{Operation, Outcome, Output};
use crate::{Stuck, Violation, describe};

/// The horizontal distance between two events, in px.
const STEP_PX: usize = 56;
/// Height of a lane, px.
const LANE_PX: usize = 40;
/// The width of the lane labels, in px.
const LEFT_PX: usize = 110;
/// Longest label of a bar, characters.
const LABEL_CHARS_MAX: usize = 28;

/// The timeline of one failing key.
#[derive(Debug, Clone)]
pub struct Drawing {
    /// The violation.
    pub violation: Violation,
    /// The key's operations that are relevant to the violation.
    pub operations: Vec<Operation>,
    /// Where the linearizability search got stuck, if it was the failing check. Its indices refer to
    /// `operations`.
    pub stuck: Option<Stuck>,
}

/// Renders the HTML page, with a section for each drawing.
pub fn page(title: &str, drawings: &[Drawing]) -> String {
    let mut page = String::new();
    let title = escape(title);
    let _ = write!(
        page,
        "<!doctype html><html lang=en><meta charset=utf-8><meta name=viewport content=\"width=device-width\">\
         <title>{title}</title><style>{}</style><h1>{title}</h1>\
         <p class=legend><span class=\"box ok\"></span>acknowledged <span class=\"box unknown\"></span>outcome \
         unknown: at any time from its call on, or never <span class=\"box fail\"></span>certainly not applied \
         <span class=\"box stuck\"></span>not explained. ① … is the longest order that explains every result.</p>",
        include_str!("style.css")
    );
    for drawing in drawings {
        section(&mut page, drawing);
    }
    page
}

fn section(page: &mut String, drawing: &Drawing) {
    let Violation { key, kind, detail } = &drawing.violation;
    let key = escape(key);
    let detail = escape(detail);
    let _ = write!(page, "<section><h2>{kind:?} on key {key}</h2><p>{detail}</p><div class=scroll>");
    svg(page, drawing);
    page.push_str("</div>");

    if let Some(stuck) = &drawing.stuck {
        let state = escape(&stuck.state);
        let _ =
            write!(page, "<p>After {} operations in this order the key is {state}.</p>", stuck.placed.len());
    }

    page.push_str("<table><tr><th>#<th>process<th>called … returned, µs<th>operation<th>group time, ms</tr>");
    for (index, op) in drawing.operations.iter().enumerate() {
        let rank = rank(drawing, index);
        let time = op.time_ms.map_or(String::new(), |ms| ms.to_string());
        let what = escape(&describe(op));
        let class = class(drawing, index);
        let _ = write!(
            page,
            "<tr class=\"{class}\"><td>{rank}<td>{}<td>{} … {}<td>{what}<td>{time}</tr>",
            op.process,
            op.call_ns / 1000,
            op.return_ns / 1000
        );
    }
    page.push_str("</table></section>");
}

fn svg(page: &mut String, drawing: &Drawing) {
    let lanes = Lanes::of(&drawing.operations);
    let width = LEFT_PX + (lanes.events + 1) * STEP_PX;
    let height = lanes.processes.len() * LANE_PX + 10;
    let _ = write!(page, "<svg width={width} height={height} viewBox=\"0 0 {width} {height}\" role=img>");
    for (lane, process) in lanes.processes.iter().enumerate() {
        let y = lane * LANE_PX + LANE_PX / 2 + 4;
        let line = lane * LANE_PX + LANE_PX - 2;
        let _ = write!(
            page,
            "<text class=lane x=4 y={y}>process {process}</text>\
             <line class=lane x1=0 x2={width} y1={line} y2={line} />"
        );
    }
    for index in 0..drawing.operations.len() {
        bar(page, drawing, &lanes, index);
    }
    page.push_str("</svg>");
}

fn bar(page: &mut String, drawing: &Drawing, lanes: &Lanes, index: usize) {
    let op = &drawing.operations[index];
    let bar = lanes.bars[index];
    let x = LEFT_PX + bar.from * STEP_PX;
    let width = (bar.to - bar.from) * STEP_PX - 4;
    let y = bar.lane * LANE_PX + 4;
    let hover = escape(&describe(op));
    let class = class(drawing, index);
    let rank = rank(drawing, index);
    let label = escape(&label(op).chars().take(LABEL_CHARS_MAX).collect::<String>());
    let text_y = LANE_PX / 2;
    let high = LANE_PX - 10;
    let _ = write!(
        page,
        "<g class=\"{class}\"><title>{hover}</title><rect x={x} y={y} width={width} height={high} rx=4 />\
         <svg x={x} y={y} width={width} height={high}><text x=6 y={}>{rank} {label}</text></svg></g>",
        text_y
    );
}

/// Returns the operation's position in the longest linearization, or `✗` if it could not be linearized.
fn rank(drawing: &Drawing, index: usize) -> String {
    let Some(stuck) = &drawing.stuck else { return String::new() };
    let position = stuck.placed.iter().position(|placed| *placed == index);
    match position {
        _ if stuck.blocked == index => "✗".into(),
        // Unicode's run of circled numbers ends at 20.
        Some(position @ 0..20) => {
            char::from_u32('①' as u32 + position as u32).map_or(String::new(), String::from)
        }
        Some(position) => format!("({})", position + 1),
        None => String::new(),
    }
}

fn class(drawing: &Drawing, index: usize) -> String {
    let outcome = match drawing.operations[index].outcome {
        Outcome::Ok => "ok",
        Outcome::Fail => "fail",
        Outcome::Unknown => "unknown",
    };
    let stuck = drawing.stuck.as_ref().is_some_and(|stuck| stuck.blocked == index);
    if stuck { format!("{outcome} stuck") } else { outcome.to_owned() }
}

/// Returns a short label with the operation's input and result.
fn label(op: &Operation) -> String {
    use crate::history::Input as I;
    let input = match &op.input {
        I::Get(_) => "get".to_owned(),
        I::Set { value, .. } => format!("set {value}"),
        I::Delete => "delete".to_owned(),
        I::Cas { value, .. } => format!("cas {value}"),
        I::Incr { by } => format!("incr {by}"),
        I::Append { value } => format!("append {value}"),
        I::Touch { ttl_ms } => format!("touch {ttl_ms}"),
        I::Persist => "persist".to_owned(),
    };
    let result = match &op.output {
        None => String::new(),
        Some(Output::Read(None) | Output::Missing) => " → absent".to_owned(),
        Some(Output::Read(Some(seen))) => format!(" → {}", seen.value),
        Some(Output::Written { value: Some(value), .. }) => format!(" → {value}"),
        Some(Output::Written { .. }) => String::new(),
        Some(Output::Mismatch { .. }) => " → refused".to_owned(),
        Some(Output::NotANumber) => " → no number".to_owned(),
        Some(Output::Deleted { deleted, .. }) => format!(" → {deleted}"),
    };
    input + &result
}

/// Escapes text for HTML.
fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '&' => escaped.push_str("&amp;"),
            '"' => escaped.push_str("&quot;"),
            c if c.is_control() => escaped.push('·'),
            c => escaped.push(c),
        }
    }
    escaped
}
