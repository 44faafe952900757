//! Strongly connected components of a graph.
//!
//! Uses Tarjan's algorithm ("Depth-First Search and Linear Graph Algorithms", 1972), with an explicit stack
//! because recursion would overflow on long histories.

use super::graph::Graph;

/// The number of a node that was not visited yet.
const UNVISITED: u32 = u32::MAX;

/// Returns the components that contain a cycle, that is, those with more than one node.
pub(super) fn components(graph: &Graph) -> Vec<Vec<usize>> {
    let nodes = graph.len();
    let mut tarjan = Tarjan {
        graph,
        numbers: vec![UNVISITED; nodes],
        lowlink: vec![UNVISITED; nodes],
        on_stack: vec![false; nodes],
        stack: Vec::new(),
        count: 0,
        found: Vec::new(),
    };
    for node in 0..nodes {
        tarjan.visit(node);
    }
    tarjan.found
}

struct Tarjan<'a> {
    graph: &'a Graph,
    /// The order in which nodes were first visited.
    numbers: Vec<u32>,
    /// Each node's lowlink: the lowest number known to be reachable from it among the nodes on the stack.
    lowlink: Vec<u32>,
    /// The nodes whose component is not complete, in the order of their numbers.
    stack: Vec<usize>,
    on_stack: Vec<bool>,
    count: u32,
    found: Vec<Vec<usize>>,
}

impl Tarjan<'_> {
    /// Visits all unvisited nodes reachable from `root`.
    fn visit(&mut self, root: usize) {
        if self.numbers[root] != UNVISITED {
            return;
        }

        self.begin(root);
        // The path from the root, with the number of edges already followed from each node.
        let mut path = vec![(root, 0)];
        while let Some((node, followed)) = path.last_mut() {
            let node = *node;
            if let Some(edge) = self.graph.edges_of(node).get(*followed) {
                *followed += 1;
                let next = edge.to as usize;
                if self.numbers[next] == UNVISITED {
                    self.begin(next);
                    path.push((next, 0));
                } else if self.on_stack[next] {
                    self.lowlink[node] = self.lowlink[node].min(self.numbers[next]);
                }
            } else {
                // All edges of the node have been followed, so the search returns to its parent.
                path.pop();
                if let Some((before, _)) = path.last() {
                    self.lowlink[*before] = self.lowlink[*before].min(self.lowlink[node]);
                }
                self.end(node);
            }
        }
    }

    fn begin(&mut self, node: usize) {
        (self.numbers[node], self.lowlink[node]) = (self.count, self.count);
        self.count += 1;
        self.stack.push(node);
        self.on_stack[node] = true;
    }

    /// Pops the node's component off the stack if the node is its root.
    fn end(&mut self, node: usize) {
        if self.lowlink[node] != self.numbers[node] {
            return;
        }
        let first = self.stack.iter().rposition(|open| *open == node).unwrap_or_default();
        let component = self.stack.split_off(first);
        for node in component.iter() {
            self.on_stack[*node] = false;
        }
        if component.len() > 1 {
            self.found.push(component);
        }
    }
}
