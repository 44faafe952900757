//! Pairs the begin and end events of faults into time intervals, which the charts of a test report draw as
//! bands.

use std::ops::Range;

use serde::Serialize;

use super::fault_log::{FaultEdge, FaultEvent};

/// Nanoseconds in a second.
const NS_PER_S: f64 = 1e9;
/// The longest description that is used as a label in a chart.
const LABEL_CHARS_MAX: usize = 20;

/// The time interval of one fault.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Band {
    /// The kind of fault.
    pub kind: String,
    /// The fault's description.
    pub what: String,
    /// The affected nodes.
    pub nodes: Vec<u64>,
    /// The start, in seconds since the run began.
    pub from_s: f64,
    /// The end, in seconds since the run began; `None` if the fault was instantaneous or its end was not
    /// recorded.
    pub to_s: Option<f64>,
    /// The description of the end, such as the response to a voter change.
    pub result: String,
}

impl Band {
    fn from(begin: &FaultEvent, from_s: f64) -> Self {
        let FaultEvent { kind, what, nodes, .. } = begin;
        Self {
            kind: kind.clone(),
            what: what.clone(),
            nodes: nodes.clone(),
            from_s,
            to_s: None,
            result: String::new(),
        }
    }

    /// Returns a human-readable label.
    pub fn label(&self) -> String {
        let nodes: Vec<String> = self.nodes.iter().map(u64::to_string).collect();
        let named = self.nodes.iter().all(|node| self.what.contains(&node.to_string()));
        let on = if named { String::new() } else { format!(" [{}]", nodes.join(", ")) };
        let what = if self.what.is_empty() { String::new() } else { format!(": {}", self.what) };
        format!("{}{what}{on}", self.kind)
    }

    /// Returns a label for a chart: the start of the description if that is short, and otherwise the nodes.
    pub fn short_label(&self) -> String {
        let start = self.what.split(':').next().unwrap_or_default();
        if (1..=LABEL_CHARS_MAX).contains(&start.chars().count()) {
            start.to_lowercase()
        } else {
            name_nodes(&self.nodes)
        }
    }

    /// Returns the time at which the band ends in a chart, in seconds.
    pub fn end_s(&self) -> f64 {
        self.to_s.unwrap_or(self.from_s)
    }
}

/// Formats node ids as `node 2` or `nodes 1,3`.
pub fn name_nodes(nodes: &[u64]) -> String {
    let mut nodes = nodes.to_vec();
    nodes.sort_unstable();
    let ids: Vec<String> = nodes.iter().map(u64::to_string).collect();
    match &ids[..] {
        [] => String::new(),
        [id] => format!("node {id}"),
        ids => format!("nodes {}", ids.join(",")),
    }
}

/// Returns all faults, sorted by start. An end event closes the oldest open fault with the same id or,
/// without ids, with the same kind and description.
pub fn bands(events: &[FaultEvent]) -> Vec<Band> {
    let mut sorted: Vec<&FaultEvent> = events.iter().collect();
    sorted.sort_by_key(|event| event.t_ns);
    let mut bands: Vec<(&FaultEvent, Band)> = Vec::new();
    for event in sorted {
        let t_s = event.t_ns as f64 / NS_PER_S;
        match event.at {
            FaultEdge::Begin => bands.push((event, Band::from(event, t_s))),
            FaultEdge::End => {
                let over = bands.iter_mut().find(|(begin, b)| b.to_s.is_none() && same(begin, event));
                if let Some((_, band)) = over {
                    band.to_s = Some(t_s);
                    if event.what != band.what {
                        band.result.clone_from(&event.what);
                    }
                }
            }
        }
    }
    bands.into_iter().map(|(_, band)| band).collect()
}

fn same(begin: &FaultEvent, end: &FaultEvent) -> bool {
    match (begin.fault, end.fault) {
        (None, None) => begin.kind == end.kind && begin.what == end.what,
        (one, other) => one == other,
    }
}

/// Assigns each extent (a horizontal range in a chart) to the first free lane (a row), so that none
/// overlap.
pub fn lanes(extents: impl IntoIterator<Item = Range<f64>>) -> Vec<usize> {
    let mut free_from: Vec<f64> = Vec::new();
    let mut lanes = Vec::new();
    for Range { start, end } in extents {
        let lane = free_from.iter().position(|free| *free <= start).unwrap_or(free_from.len());
        match free_from.get_mut(lane) {
            Some(free) => *free = end,
            None => free_from.push(end),
        }
        lanes.push(lane);
    }
    lanes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(t_s: u64, at: FaultEdge, kind: &str, what: &str) -> FaultEvent {
        let t_ns = t_s * 1_000_000_000;
        FaultEvent { t_ns, at, fault: None, kind: kind.into(), what: what.into(), nodes: vec![2] }
    }

    #[test]
    fn ids_distinguish_faults_of_same_kind() {
        let numbered = |t_s, at, fault| FaultEvent {
            fault: Some(fault),
            ..event(t_s, at, "pause", if t_s > 2 { "late" } else { "" })
        };
        let events = [
            numbered(1, FaultEdge::Begin, 8),
            numbered(2, FaultEdge::Begin, 9),
            numbered(3, FaultEdge::End, 9),
        ];
        let ends = |events: &[FaultEvent]| -> Vec<_> { bands(events).iter().map(|band| band.to_s).collect() };
        assert_eq!(ends(&events), [None, Some(3.0)]);
        let alike = [(1, FaultEdge::Begin), (2, FaultEdge::Begin), (3, FaultEdge::End)]
            .map(|(t_s, at)| event(t_s, at, "pause", ""));
        assert_eq!(ends(&alike), [Some(3.0), None], "without numbers the oldest is over first");
    }

    #[test]
    fn begin_and_end_events_are_paired() {
        let events = [
            event(1, FaultEdge::Begin, "partition", "isolate 2"),
            event(2, FaultEdge::Begin, "partition", "halves"),
            event(3, FaultEdge::Begin, "kill", ""),
            event(4, FaultEdge::End, "partition", "isolate 2"),
            event(5, FaultEdge::Begin, "partition", "isolate 2"),
            event(9, FaultEdge::End, "partition", "isolate 2"),
            event(9, FaultEdge::End, "partition", "never begun"),
        ];
        let bands = bands(&events);
        let times: Vec<_> = bands.iter().map(|b| (b.label(), b.from_s, b.to_s)).collect();
        let expected = [
            ("partition: isolate 2", 1.0, Some(4.0)),
            ("partition: halves [2]", 2.0, None),
            ("kill [2]", 3.0, None),
            ("partition: isolate 2", 5.0, Some(9.0)),
        ];
        assert_eq!(times, expected.map(|(label, from, to)| (label.to_owned(), from, to)));
        assert_eq!(lanes([1.0..4.0, 2.0..4.0, 3.0..5.0, 5.0..9.0]), [0, 1, 2, 0]);
    }
}
