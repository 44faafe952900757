//! Network partition shapes, and the links that each one cuts.

use rand::RngExt;
use rand::seq::SliceRandom;

use super::conditions::{CLIENTS, End, Links};

/// The shape of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// One node is cut off from all other nodes; clients still reach every node.
    Isolate,
    /// One node is cut off from all others and from clients.
    Vanish,
    /// Two halves that cannot reach each other.
    Halves,
    /// One node's outgoing packets to other nodes are dropped; it still receives.
    Mute,
    /// One node's incoming packets from other nodes are dropped; it still sends.
    Deaf,
    /// Two halves that cannot reach each other, and one node that reaches both.
    Bridge,
    /// Each node reaches only its two neighbours in a ring.
    Ring,
    /// Each link is cut one way or the other, or not at all, at random.
    Random,
    /// Clients cannot reach one node; nodes reach each other.
    Clients,
}

impl Shape {
    /// The weighted list from which shapes are sampled. Shapes that isolate a leader with its clients appear
    /// more often.
    pub const WEIGHTED: [Self; 13] = [
        Self::Isolate,
        Self::Isolate,
        Self::Isolate,
        Self::Halves,
        Self::Halves,
        Self::Vanish,
        Self::Mute,
        Self::Deaf,
        Self::Bridge,
        Self::Ring,
        Self::Random,
        Self::Clients,
        Self::Vanish,
    ];

    /// Returns the links that this shape cuts between `nodes`. The first node is the target.
    pub fn cuts(self, nodes: &[End], random: &mut impl RngExt) -> Links {
        let Some((&one, others)) = nodes.split_first() else { return Links::new() };
        let to_others = || others.iter().map(move |&other| (one, other));
        let swapped = |(from, to)| (to, from);
        match self {
            Self::Isolate => both_ways(to_others()),
            Self::Vanish => both_ways(to_others().chain([(one, CLIENTS)])),
            Self::Mute => to_others().collect(),
            Self::Deaf => to_others().map(swapped).collect(),
            Self::Clients => both_ways([(one, CLIENTS)].into_iter()),
            Self::Halves => between(&nodes[..nodes.len().div_ceil(2)], &nodes[nodes.len().div_ceil(2)..]),
            Self::Bridge => between(&others[..others.len().div_ceil(2)], &others[others.len().div_ceil(2)..]),
            Self::Ring => ring(nodes, random),
            Self::Random => pairs(nodes).filter(|_| random.random_ratio(1, 3)).collect(),
        }
    }
}

/// Every directed link between nodes.
pub fn pairs(nodes: &[End]) -> impl Iterator<Item = (End, End)> {
    nodes
        .iter()
        .flat_map(move |&from| nodes.iter().map(move |&to| (from, to)))
        .filter(|(from, to)| from != to)
}

fn both_ways(links: impl Iterator<Item = (End, End)>) -> Links {
    links.flat_map(|(from, to)| [(from, to), (to, from)]).collect()
}

fn between(left: &[End], right: &[End]) -> Links {
    both_ways(left.iter().flat_map(|&from| right.iter().map(move |&to| (from, to))))
}

fn ring(nodes: &[End], random: &mut impl RngExt) -> Links {
    let mut order = nodes.to_vec();
    order.shuffle(random);
    let next = |at: usize| order[(at + 1) % order.len()];
    let kept = both_ways((0..order.len()).map(|at| (order[at], next(at))));
    pairs(nodes).filter(|link| !kept.contains(link)).collect()
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    fn cuts(shape: Shape, nodes: &[End]) -> Links {
        shape.cuts(nodes, &mut StdRng::seed_from_u64(3))
    }

    #[test]
    fn shapes_cut_expected_links() {
        assert_eq!(cuts(Shape::Isolate, &[2, 1, 3]), Links::from([(2, 1), (1, 2), (2, 3), (3, 2)]));
        assert_eq!(cuts(Shape::Mute, &[2, 1, 3]), Links::from([(2, 1), (2, 3)]));
        assert_eq!(cuts(Shape::Deaf, &[2, 1, 3]), Links::from([(1, 2), (3, 2)]));
        assert_eq!(cuts(Shape::Clients, &[2, 1, 3]), Links::from([(2, CLIENTS), (CLIENTS, 2)]));
        assert_eq!(cuts(Shape::Vanish, &[2, 1]), Links::from([(2, 1), (1, 2), (2, 0), (0, 2)]));
        assert_eq!(cuts(Shape::Halves, &[1, 2, 3, 4]).len(), 8);
        assert!(cuts(Shape::Random, &[1, 2, 3, 4]).len() < 12);
    }

    #[test]
    fn bridge_reaches_both_halves() {
        let cut = cuts(Shape::Bridge, &[5, 1, 2, 3, 4]);
        assert_eq!(cut.len(), 8);
        assert!(cut.iter().all(|(from, to)| *from != 5 && *to != 5));
    }

    #[test]
    fn ring_keeps_two_neighbours_per_node() {
        let cut = cuts(Shape::Ring, &[1, 2, 3, 4, 5]);
        for node in 1..=5 {
            assert_eq!(cut.iter().filter(|(from, _)| *from == node).count(), 2);
            assert_eq!(cut.iter().filter(|(_, to)| *to == node).count(), 2);
        }
    }
}
