//! Finds and classifies a short cycle in each strongly connected component of the transactions' dependency
//! graph. A cycle proves that no serial order explains the history, and a short one is easy to read in a
//! report.
//!
//! A component may contain cycles of many kinds. The most severe is the most informative, so the search
//! starts with the fewest edge types, and adds real-time and program-order edges only if there is no cycle
//! without them.
//!
//! Besides transactions, the graph has *junctions*: virtual nodes that stand for an edge from each of their
//! predecessors to each of their successors. They do not count towards the length of a cycle.

use std::collections::VecDeque;

use super::components::components;
use super::graph::{Graph, Relation};
use super::verdict::AnomalyKind;

/// Maximum number of start nodes per component. More might give a shorter cycle.
const STARTS_MAX: usize = 64;

/// A transaction in a cycle, and why it precedes the next one. The last precedes the first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct CycleStep {
    pub(super) transaction: usize,
    pub(super) relation: Relation,
    /// The number of the list (the key) that implies the edge. Unused for real-time and program-order
    /// edges.
    pub(super) list: usize,
}

/// A cycle that was found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FoundCycle {
    /// The kind of the most severe cycle in the component.
    pub(super) kind: AnomalyKind,
    /// The length of that cycle.
    pub(super) length: usize,
    /// The cycle to report: the most severe one, or a shorter one that uses real-time edges.
    pub(super) steps: Vec<CycleStep>,
}

/// Returns a cycle of each component.
pub(super) fn cycles(graph: &Graph) -> Vec<FoundCycle> {
    let mut index_map = vec![0; graph.len()];
    let of_component = |nodes: Vec<usize>| {
        let component = graph.subgraph(&nodes, &mut index_map);
        let worst = worst_cycle(&component);
        let kind = kind(&worst);
        let length = worst.len();
        let short = short_cycle(&component, false).filter(|short| short.len() < length);
        let mut steps = short.unwrap_or(worst);
        for step in steps.iter_mut() {
            step.transaction = nodes[step.transaction];
        }
        FoundCycle { kind, length, steps }
    };
    components(graph).into_iter().map(of_component).collect()
}

/// Classifies a cycle by its edge types. The names that start with G are Adya's ("Weak Consistency", 1999).
fn kind(cycle: &[CycleStep]) -> AnomalyKind {
    let count = |relation| cycle.iter().filter(|step| step.relation == relation).count();
    if count(Relation::ProgramOrder) > 0 {
        return AnomalyKind::ProgramOrder;
    }
    let is_real_time = count(Relation::RealTime) > 0;
    match (count(Relation::ReadWrite), count(Relation::WriteRead), is_real_time) {
        (0, 0, false) => AnomalyKind::G0,
        (0, 0, true) => AnomalyKind::G0RealTime,
        (0, _, false) => AnomalyKind::G1c,
        (0, _, true) => AnomalyKind::G1cRealTime,
        (1, _, false) => AnomalyKind::GSingle,
        (1, _, true) => AnomalyKind::GSingleRealTime,
        (_, _, false) => AnomalyKind::G2,
        (_, _, true) => AnomalyKind::G2RealTime,
    }
}

/// Returns a cycle of the most severe kind in the component.
fn worst_cycle(component: &Graph) -> Vec<CycleStep> {
    // From the most severe kind to the least: the last `Relation` variant that the cycle may use, and
    // whether it must have exactly one read-write edge.
    let kinds = [
        (Relation::WriteWrite, false),
        (Relation::WriteRead, false),
        (Relation::ReadWrite, true),
        (Relation::ReadWrite, false),
    ];
    for with_real_time in [false, true] {
        for (last, single_rw) in kinds {
            let keep = |relation| match relation {
                Relation::RealTime | Relation::ProgramOrder => with_real_time,
                Relation::FromJunction => true,
                other => other <= last,
            };
            if let Some(cycle) = short_cycle(&component.filtered(keep), single_rw) {
                return cycle;
            }
        }
    }
    unreachable!("a component has a cycle")
}

/// Returns a short cycle, if the graph has one. With `single_rw`, exactly one of its edges is a
/// [`Relation::ReadWrite`]. In a component with more than [`STARTS_MAX`] transactions such a cycle may be
/// missed, and the anomaly is then reported as another kind.
fn short_cycle(graph: &Graph, single_rw: bool) -> Option<Vec<CycleStep>> {
    let mut index_map = vec![0; graph.len()];
    let mut all = components(graph);
    all.sort_by_key(Vec::len);
    all.into_iter().find_map(|nodes| {
        let subgraph = graph.subgraph(&nodes, &mut index_map);
        let mut cycle = short_cycle_within(&subgraph, single_rw)?;
        for step in cycle.iter_mut() {
            step.transaction = nodes[step.transaction];
        }
        Some(cycle)
    })
}

/// Returns a short cycle in one component: the shortest through a sample of start nodes, then repeatedly the
/// shortest through that cycle's nodes until it stops shrinking.
fn short_cycle_within(graph: &Graph, single_rw: bool) -> Option<Vec<CycleStep>> {
    let shortest = |starts: &mut dyn Iterator<Item = usize>| {
        starts.filter_map(|start| CycleSearch::new(graph, start, single_rw).find_cycle()).min_by_key(Vec::len)
    };
    let transactions: Vec<usize> = (0..graph.len()).filter(|node| !graph.is_junction(*node)).collect();
    let step = transactions.len().div_ceil(STARTS_MAX).max(1);
    let mut best = shortest(&mut transactions.iter().copied().step_by(step))?;
    while let Some(next) = shortest(&mut best.iter().map(|step| step.transaction))
        && next.len() < best.len()
    {
        best = next;
    }
    Some(best)
}

/// A 0-1 breadth-first search for the shortest path from a node back to itself. Edges leaving a junction
/// have length zero.
///
/// A search state is a node and a flag. With `single_rw`, the flag says whether the path has already used
/// its one [`Relation::ReadWrite`] edge. A state's index is twice the node plus the flag, and one
/// additional state at the end is the goal.
struct CycleSearch<'a> {
    graph: &'a Graph,
    start: usize,
    single_rw: bool,
    /// For each state, the length of the shortest known path, and that path's previous state and last step.
    paths: Vec<(usize, Option<(usize, CycleStep)>)>,
    next: VecDeque<usize>,
}

impl<'a> CycleSearch<'a> {
    fn new(graph: &'a Graph, start: usize, single_rw: bool) -> Self {
        let mut paths = vec![(usize::MAX, None); 2 * graph.len() + 1];
        paths[2 * start].0 = 0;
        Self { graph, start, single_rw, paths, next: VecDeque::from([2 * start]) }
    }

    /// Returns the shortest cycle through the start node.
    fn find_cycle(mut self) -> Option<Vec<CycleStep>> {
        let goal = 2 * self.graph.len();
        while let Some(state) = self.next.pop_front() {
            if state == goal {
                return Some(self.steps_to(goal));
            }
            self.relax_edges(state, goal);
        }
        None
    }

    fn relax_edges(&mut self, state: usize, goal: usize) {
        let node = state / 2;
        let has_rw = state % 2 == 1;
        for edge in self.graph.edges_of(node) {
            let is_rw = self.single_rw && edge.relation == Relation::ReadWrite;
            if is_rw && has_rw {
                continue;
            }
            let to = edge.to as usize;
            let will_have_rw = is_rw || has_rw;
            let is_back = to == self.start && will_have_rw == self.single_rw;
            let next = if is_back { goal } else { 2 * to + usize::from(will_have_rw) };
            let is_onward = edge.relation == Relation::FromJunction;
            let length = self.paths[state].0 + usize::from(!is_onward);
            if length < self.paths[next].0 {
                let step = CycleStep { transaction: node, relation: edge.relation, list: edge.list as usize };
                self.paths[next] = (length, Some((state, step)));
                if is_onward { self.next.push_front(next) } else { self.next.push_back(next) }
            }
        }
    }

    fn steps_to(&self, goal: usize) -> Vec<CycleStep> {
        let before = |path: &(usize, CycleStep)| self.paths[path.0].1;
        let mut steps: Vec<CycleStep> =
            std::iter::successors(self.paths[goal].1, before).map(|(_, step)| step).collect();
        steps.retain(|step| step.relation != Relation::FromJunction);
        steps.reverse();
        steps
    }
}
