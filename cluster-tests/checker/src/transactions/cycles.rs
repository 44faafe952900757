//! A short cycle for each component of the graph, with its name.
//!
//! A component may have cycles of many kinds. The worst one says most about what went wrong, so the search
//! begins with the fewest kinds of edges, and takes real time in only when nothing else gives a cycle.

use std::collections::VecDeque;

use super::components::components;
use super::graph::{Graph, Relation};
use super::verdict::AnomalyKind;

/// Nodes of a component from which a cycle is searched. More of them may give a shorter one.
const STARTS_MAX: usize = 64;

/// A transaction of a cycle, and why it comes before the next one. The last one comes before the first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct CycleStep {
    pub(super) transaction: usize,
    pub(super) relation: Relation,
    pub(super) list: usize,
}

/// A cycle that was found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FoundCycle {
    /// The name of the worst cycle of its component.
    pub(super) kind: AnomalyKind,
    /// The length of that cycle.
    pub(super) length: usize,
    /// A cycle that explains the component to people: that one, or a shorter one with real time in it.
    pub(super) steps: Vec<CycleStep>,
}

/// Returns a cycle of each component.
pub(super) fn cycles(graph: &Graph) -> Vec<FoundCycle> {
    let mut places = vec![0; graph.len()];
    let of_component = |nodes: Vec<usize>| {
        let component = graph.part(&nodes, &mut places);
        let worst = worst_cycle(&component);
        let (kind, length) = (kind(&worst), worst.len());
        let short = short_cycle(&component, false).filter(|short| short.len() < length);
        let mut steps = short.unwrap_or(worst);
        steps.iter_mut().for_each(|step| step.transaction = nodes[step.transaction]);
        FoundCycle { kind, length, steps }
    };
    components(graph).into_iter().map(of_component).collect()
}

fn kind(cycle: &[CycleStep]) -> AnomalyKind {
    let count = |relation| cycle.iter().filter(|step| step.relation == relation).count();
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

fn worst_cycle(component: &Graph) -> Vec<CycleStep> {
    let kinds = [
        (Relation::WriteWrite, false),
        (Relation::WriteRead, false),
        (Relation::ReadWrite, true),
        (Relation::ReadWrite, false),
    ];
    for with_real_time in [false, true] {
        for (last, reads_once) in kinds {
            let stays = |relation| match relation {
                Relation::RealTime => with_real_time,
                Relation::Onward => true,
                other => other <= last,
            };
            if let Some(cycle) = short_cycle(&component.filtered(stays), reads_once) {
                return cycle;
            }
        }
    }
    unreachable!("a component has a cycle")
}

/// Returns a short cycle of a graph, if it has one. With `reads_once` exactly one edge of it is a
/// [`Relation::ReadWrite`]. If a component has more than [`STARTS_MAX`] transactions, such a cycle may be
/// missed, and is then called by the name of another one.
fn short_cycle(graph: &Graph, reads_once: bool) -> Option<Vec<CycleStep>> {
    let mut places = vec![0; graph.len()];
    let mut all = components(graph);
    all.sort_by_key(Vec::len);
    all.into_iter().find_map(|nodes| {
        let part = graph.part(&nodes, &mut places);
        let mut cycle = short_cycle_within(&part, reads_once)?;
        cycle.iter_mut().for_each(|step| step.transaction = nodes[step.transaction]);
        Some(cycle)
    })
}

/// Returns a short cycle of one component: the shortest one through some node of it, and then the shortest one
/// through the nodes of that, as long as it gets shorter.
fn short_cycle_within(graph: &Graph, reads_once: bool) -> Option<Vec<CycleStep>> {
    let shortest = |starts: &mut dyn Iterator<Item = usize>| {
        starts.filter_map(|start| CycleSearch::new(graph, start, reads_once).back()).min_by_key(Vec::len)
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

/// A search for the shortest way from a node back to itself. It is breadth-first, but edges that lead away
/// from a junction have no length.
///
/// A place is a node, and whether a [`Relation::ReadWrite`] led there, if only one is allowed. The last place
/// is the goal.
struct CycleSearch<'a> {
    graph: &'a Graph,
    start: usize,
    reads_once: bool,
    /// The length of the shortest known way to each place, and the step that ends it with the place before.
    ways: Vec<(usize, Option<(usize, CycleStep)>)>,
    next: VecDeque<usize>,
}

impl<'a> CycleSearch<'a> {
    fn new(graph: &'a Graph, start: usize, reads_once: bool) -> Self {
        let mut ways = vec![(usize::MAX, None); 2 * graph.len() + 1];
        ways[2 * start].0 = 0;
        Self { graph, start, reads_once, ways, next: VecDeque::from([2 * start]) }
    }

    /// Returns the way back.
    fn back(mut self) -> Option<Vec<CycleStep>> {
        let goal = 2 * self.graph.len();
        while let Some(place) = self.next.pop_front() {
            if place == goal {
                return Some(self.steps_to(goal));
            }
            self.go_on(place, goal);
        }
        None
    }

    fn go_on(&mut self, place: usize, goal: usize) {
        let (node, has_read) = (place / 2, place % 2 == 1);
        for edge in self.graph.edges_of(node) {
            let reads = self.reads_once && edge.relation == Relation::ReadWrite;
            if reads && has_read {
                continue;
            }
            let (to, will_have_read) = (edge.to as usize, reads || has_read);
            let is_back = to == self.start && will_have_read == self.reads_once;
            let next = if is_back { goal } else { 2 * to + usize::from(will_have_read) };
            let is_onward = edge.relation == Relation::Onward;
            let length = self.ways[place].0 + usize::from(!is_onward);
            if length < self.ways[next].0 {
                let step = CycleStep { transaction: node, relation: edge.relation, list: edge.list as usize };
                self.ways[next] = (length, Some((place, step)));
                if is_onward { self.next.push_front(next) } else { self.next.push_back(next) }
            }
        }
    }

    fn steps_to(&self, goal: usize) -> Vec<CycleStep> {
        let before = |way: &(usize, CycleStep)| self.ways[way.0].1;
        let mut steps: Vec<CycleStep> =
            std::iter::successors(self.ways[goal].1, before).map(|(_, step)| step).collect();
        steps.retain(|step| step.relation != Relation::Onward);
        steps.reverse();
        steps
    }
}
