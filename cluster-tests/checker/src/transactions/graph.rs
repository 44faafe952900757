//! A graph of transactions, with an edge from one to another that comes after it.
//!
//! The nodes are the transactions by their place in the history, and behind them the junctions. A junction
//! stands for many edges at once: from everything that leads to it to everything that it leads to.

/// Why one transaction comes before another. A search prefers the first ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Relation {
    /// The other wrote the next version (ww).
    WriteWrite,
    /// The other read what this one wrote (wr).
    WriteRead,
    /// The other wrote the next version after the one that this one read (rw).
    ReadWrite,
    /// This one had returned when the other was called.
    RealTime,
    /// The edge leads away from a junction. What led to the junction says why.
    Onward,
}

/// One edge. Its nodes are small numbers, because a history has millions of edges.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Dependency {
    pub(super) from: u32,
    pub(super) relation: Relation,
    pub(super) to: u32,
    /// The number of the list that shows it. Real time has none.
    pub(super) list: u32,
}

/// A graph to which edges are added.
#[derive(Debug)]
pub(super) struct Dependencies {
    nodes: u32,
    edges: Vec<Dependency>,
}

impl Dependencies {
    /// Returns the graph of this many transactions, without an edge.
    pub(super) fn new(transactions: usize) -> Self {
        let nodes = u32::try_from(transactions).expect("a history has less than 2^32 transactions");
        Self { nodes, edges: Vec::new() }
    }

    pub(super) fn junction(&mut self) -> usize {
        self.nodes += 1;
        self.nodes as usize - 1
    }

    pub(super) fn add(&mut self, from: usize, relation: Relation, to: usize, list: usize) {
        if from != to {
            self.edges.push(Dependency { from: from as u32, relation, to: to as u32, list: list as u32 });
        }
    }

    /// Puts each of `before` before each of `after`, but none before itself. Both are in ascending order.
    ///
    /// One junction does this for those that are in one of the two only. If several are in both, they are in
    /// a cycle with each other. Two of them show it, so the others are left out, which keeps the graph small.
    pub(super) fn add_all(&mut self, before: &[usize], relation: Relation, after: &[usize], list: usize) {
        let is_after = |one: &usize| after.binary_search(one).is_ok();
        let (both, before): (Vec<usize>, Vec<usize>) = before.iter().partition(|one| is_after(one));
        for &one in both.iter().take(2) {
            after.iter().for_each(|&other| self.add(one, relation, other, list));
        }
        if before.is_empty() || after.is_empty() {
            return;
        }
        let junction = self.junction();
        before.iter().for_each(|&one| self.add(one, relation, junction, list));
        after.iter().for_each(|&one| self.add(junction, Relation::Onward, one, list));
    }

    pub(super) fn finished(self) -> Graph {
        Graph::new(self.nodes as usize, self.edges)
    }
}

/// A graph that is finished.
#[derive(Debug)]
pub(super) struct Graph {
    /// In ascending order, so that those of one node are together.
    edges: Vec<Dependency>,
    /// Where the edges of each node begin, and the end of all.
    begins: Vec<usize>,
}

impl Graph {
    fn new(nodes: usize, mut edges: Vec<Dependency>) -> Self {
        edges.sort_unstable();
        edges.dedup_by_key(|edge| (edge.from, edge.relation, edge.to));
        let mut begins = vec![0; nodes + 1];
        edges.iter().for_each(|edge| begins[edge.from as usize + 1] += 1);
        for node in 0..nodes {
            begins[node + 1] += begins[node];
        }
        Self { edges, begins }
    }

    /// Returns the number of nodes.
    pub(super) fn len(&self) -> usize {
        self.begins.len() - 1
    }

    /// Returns the edges that lead away from a node.
    pub(super) fn edges_of(&self, node: usize) -> &[Dependency] {
        &self.edges[self.begins[node]..self.begins[node + 1]]
    }

    /// Returns whether a node is a junction, if an edge leads away from it.
    pub(super) fn is_junction(&self, node: usize) -> bool {
        self.edges_of(node).first().is_some_and(|edge| edge.relation == Relation::Onward)
    }

    /// Returns the same nodes with some of the edges.
    pub(super) fn filtered(&self, stays: impl Fn(Relation) -> bool) -> Self {
        Self::new(self.len(), self.edges.iter().copied().filter(|edge| stays(edge.relation)).collect())
    }

    /// Returns some of the nodes with the edges between them. They are numbered by their place in `nodes`.
    /// `places` has room for a number for each node of this graph. What it holds does not matter.
    pub(super) fn part(&self, nodes: &[usize], places: &mut [u32]) -> Self {
        nodes.iter().zip(0..).for_each(|(&node, place)| places[node] = place);
        let place_of = |node: u32| {
            let place = places[node as usize];
            (nodes.get(place as usize) == Some(&(node as usize))).then_some(place)
        };
        let edges = nodes.iter().flat_map(|&node| self.edges_of(node)).filter_map(|edge| {
            Some(Dependency { from: place_of(edge.from)?, to: place_of(edge.to)?, ..*edge })
        });
        Self::new(nodes.len(), edges.collect())
    }
}
