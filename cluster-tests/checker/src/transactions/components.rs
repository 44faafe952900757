//! The strongly connected components of a graph: the parts in which every node reaches every other.
//!
//! This is Tarjan's algorithm ("Depth-First Search and Linear Graph Algorithms", 1972). It keeps its path in a
//! vector, because a history is far longer than a stack is deep.

use super::graph::Graph;

/// The number of a node that was not visited yet.
const NEW: u32 = u32::MAX;

/// Returns the components that have a cycle, which are those of several nodes.
pub(super) fn components(graph: &Graph) -> Vec<Vec<usize>> {
    let nodes = graph.len();
    let mut visits = Visits {
        graph,
        numbers: vec![NEW; nodes],
        lowest: vec![NEW; nodes],
        is_open: vec![false; nodes],
        open: Vec::new(),
        count: 0,
        found: Vec::new(),
    };
    (0..nodes).for_each(|node| visits.visit(node));
    visits.found
}

struct Visits<'a> {
    graph: &'a Graph,
    /// The order in which nodes were first visited.
    numbers: Vec<u32>,
    /// The lowest number that is known to be reached from each node, among the open ones.
    lowest: Vec<u32>,
    /// The nodes whose component is not complete, in the order of their numbers.
    open: Vec<usize>,
    is_open: Vec<bool>,
    count: u32,
    found: Vec<Vec<usize>>,
}

impl Visits<'_> {
    /// Visits everything that is new and reached from `root`.
    fn visit(&mut self, root: usize) {
        if self.numbers[root] != NEW {
            return;
        }
        self.begin(root);
        // The nodes from the root to here, each with the number of its edges that were followed.
        let mut path = vec![(root, 0)];
        while let Some((node, followed)) = path.last_mut() {
            let node = *node;
            if let Some(edge) = self.graph.edges_of(node).get(*followed) {
                *followed += 1;
                let next = edge.to as usize;
                if self.numbers[next] == NEW {
                    self.begin(next);
                    path.push((next, 0));
                } else if self.is_open[next] {
                    self.lowest[node] = self.lowest[node].min(self.numbers[next]);
                }
            } else {
                path.pop();
                if let Some((before, _)) = path.last() {
                    self.lowest[*before] = self.lowest[*before].min(self.lowest[node]);
                }
                self.end(node);
            }
        }
    }

    fn begin(&mut self, node: usize) {
        (self.numbers[node], self.lowest[node]) = (self.count, self.count);
        self.count += 1;
        self.open.push(node);
        self.is_open[node] = true;
    }

    /// Takes the node's component from the open nodes, if this was the first node of it.
    fn end(&mut self, node: usize) {
        if self.lowest[node] != self.numbers[node] {
            return;
        }
        let first = self.open.iter().rposition(|open| *open == node).unwrap_or_default();
        let component = self.open.split_off(first);
        component.iter().for_each(|node| self.is_open[*node] = false);
        if component.len() > 1 {
            self.found.push(component);
        }
    }
}
