//! The transaction dependency graph: an edge leads from a transaction to one that must come after it. A
//! cycle therefore means that no serial order explains the history.
//!
//! The nodes are the transactions, by index in the history, followed by the junctions. A junction is a
//! virtual node that stands for an edge from each of its predecessors to each of its successors, which
//! keeps the number of edges small.

/// The type of a dependency edge from a source transaction to a target transaction. The cycle search
/// prefers earlier variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Relation {
    /// The target wrote the next version after the source's write (ww).
    WriteWrite,
    /// The target read what the source wrote (wr).
    WriteRead,
    /// The target wrote the next version after the one that the source read (rw).
    ReadWrite,
    /// The source had returned when the target was called.
    RealTime,
    /// The target was sent after the source in the same pipeline.
    ProgramOrder,
    /// An edge leaving a junction. The edge into the junction gives the dependency type.
    FromJunction,
}

/// An edge. Node ids are 32-bit because a history has millions of edges.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Dependency {
    pub(super) from: u32,
    pub(super) relation: Relation,
    pub(super) to: u32,
    /// The number of the list (the key) whose reads and writes imply the edge. Unused for real-time and
    /// program-order edges.
    pub(super) list: u32,
}

/// A builder for the dependency graph.
#[derive(Debug)]
pub(super) struct Dependencies {
    nodes: u32,
    edges: Vec<Dependency>,
}

impl Dependencies {
    /// Creates a graph with this many transactions and no edges.
    pub(super) fn new(transactions: usize) -> Self {
        let nodes = u32::try_from(transactions).expect("a history has less than 2^32 transactions");
        Self { nodes, edges: Vec::new() }
    }

    /// Adds a junction and returns its node.
    pub(super) fn junction(&mut self) -> usize {
        self.nodes += 1;
        self.nodes as usize - 1
    }

    pub(super) fn add(&mut self, from: usize, relation: Relation, to: usize, list: usize) {
        if from != to {
            self.edges.push(Dependency { from: from as u32, relation, to: to as u32, list: list as u32 });
        }
    }

    /// Adds an edge from each of `before` to each of `after`, except self-loops. Both must be sorted.
    ///
    /// The transactions that are only in `before` reach `after` through one junction. A transaction that is
    /// in both gets direct edges, because the junction would lead it back to itself. If several are in
    /// both, they form a cycle. Two of them are enough to show it, so the others are omitted to keep the
    /// graph small.
    pub(super) fn add_all(&mut self, before: &[usize], relation: Relation, after: &[usize], list: usize) {
        let is_after = |one: &usize| after.binary_search(one).is_ok();
        let (both, before): (Vec<usize>, Vec<usize>) = before.iter().partition(|one| is_after(one));
        for &one in both.iter().take(2) {
            for &other in after.iter() {
                self.add(one, relation, other, list);
            }
        }
        if before.is_empty() || after.is_empty() {
            return;
        }
        let junction = self.junction();
        for &one in before.iter() {
            self.add(one, relation, junction, list);
        }
        for &one in after.iter() {
            self.add(junction, Relation::FromJunction, one, list);
        }
    }

    pub(super) fn build(self) -> Graph {
        Graph::new(self.nodes as usize, self.edges)
    }
}

/// An immutable dependency graph in compressed sparse row form.
#[derive(Debug)]
pub(super) struct Graph {
    /// Sorted, so that the edges of each node are contiguous.
    edges: Vec<Dependency>,
    /// The offset of each node's first edge, followed by the total number of edges.
    offsets: Vec<usize>,
}

impl Graph {
    fn new(nodes: usize, mut edges: Vec<Dependency>) -> Self {
        edges.sort_unstable();
        edges.dedup_by_key(|edge| (edge.from, edge.relation, edge.to));
        let mut offsets = vec![0; nodes + 1];
        for edge in edges.iter() {
            offsets[edge.from as usize + 1] += 1;
        }
        for node in 0..nodes {
            offsets[node + 1] += offsets[node];
        }
        Self { edges, offsets }
    }

    /// Returns the number of nodes.
    pub(super) fn len(&self) -> usize {
        self.offsets.len() - 1
    }

    /// Returns the outgoing edges of a node.
    pub(super) fn edges_of(&self, node: usize) -> &[Dependency] {
        &self.edges[self.offsets[node]..self.offsets[node + 1]]
    }

    /// Returns whether a node is a junction. Only meaningful if it has an outgoing edge.
    pub(super) fn is_junction(&self, node: usize) -> bool {
        self.edges_of(node).first().is_some_and(|edge| edge.relation == Relation::FromJunction)
    }

    /// Returns a graph with the same nodes and only the edge types that `keep` accepts.
    pub(super) fn filtered(&self, keep: impl Fn(Relation) -> bool) -> Self {
        Self::new(self.len(), self.edges.iter().copied().filter(|edge| keep(edge.relation)).collect())
    }

    /// Returns the subgraph induced by `nodes`, renumbered by index in `nodes`. `index_map` is scratch space
    /// with one element per node of this graph; its contents do not matter.
    pub(super) fn subgraph(&self, nodes: &[usize], index_map: &mut [u32]) -> Self {
        for (&node, index) in nodes.iter().zip(0..) {
            index_map[node] = index;
        }
        let index_of = |node: u32| {
            let index = index_map[node as usize];
            (nodes.get(index as usize) == Some(&(node as usize))).then_some(index)
        };
        let edges = nodes.iter().flat_map(|&node| self.edges_of(node)).filter_map(|edge| {
            Some(Dependency { from: index_of(edge.from)?, to: index_of(edge.to)?, ..*edge })
        });
        Self::new(nodes.len(), edges.collect())
    }
}
