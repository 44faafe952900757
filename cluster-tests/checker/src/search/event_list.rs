//! The list that the linearizability search walks: the calls and returns of operations, in time order. The
//! search removes an operation when it linearizes it, and reinserts it when it backtracks. A doubly linked
//! list does both in constant time ("dancing links").

use crate::model::Interval;

/// The sentinel node of the circular list.
pub(super) const HEAD: usize = 0;

/// A circular doubly linked list of node indices.
#[derive(Debug)]
pub(super) struct List {
    /// The previous and the next node of each node. An unlinked node keeps its links, for `relink`.
    links: Vec<(usize, usize)>,
}

impl List {
    /// A list of `count` nodes, including the sentinel.
    fn of(count: usize) -> Self {
        let links = (0..count).map(|at| ((at + count - 1) % count, (at + 1) % count)).collect();
        Self { links }
    }

    pub(super) fn next(&self, at: usize) -> usize {
        self.links[at].1
    }

    pub(super) fn unlink(&mut self, at: usize) {
        let (previous, next) = self.links[at];
        self.links[previous].1 = next;
        self.links[next].0 = previous;
    }

    /// Undoes the last `unlink` that was not undone yet.
    pub(super) fn relink(&mut self, at: usize) {
        let (previous, next) = self.links[at];
        self.links[previous].1 = at;
        self.links[next].0 = at;
    }
}

/// A call or a return.
#[derive(Debug, Clone, Copy)]
pub(super) struct Node {
    /// The operation, as an index into the intervals that are searched.
    pub(super) interval: usize,
    pub(super) is_call: bool,
    pub(super) at_ns: u64,
    /// For a call, the node of its return.
    returned: usize,
}

/// The calls and returns of the operations that certainly took effect.
#[derive(Debug)]
pub(super) struct TimeLine {
    pub(super) list: List,
    /// Indexed like the list. The sentinel's entry is unused.
    pub(super) nodes: Vec<Node>,
    /// The number of operations that are still in the list.
    pub(super) returns_left: usize,
}

impl TimeLine {
    /// Removes a call and its return from the list, because the operation has been linearized.
    pub(super) fn lift(&mut self, call: usize) {
        self.list.unlink(call);
        self.list.unlink(self.nodes[call].returned);
        self.returns_left -= 1;
    }

    /// Reinserts the most recently removed call and its return.
    pub(super) fn unlift(&mut self, call: usize) {
        self.list.relink(self.nodes[call].returned);
        self.list.relink(call);
        self.returns_left += 1;
    }

    /// The remaining interval that returns first. There must be one.
    pub(super) fn first_return(&self) -> usize {
        let mut at = self.list.next(HEAD);
        while self.nodes[at].is_call {
            at = self.list.next(at);
        }
        self.nodes[at].interval
    }
}

/// Sorts calls and returns by time. On ties calls come first, so operations that merely touch count as
/// concurrent.
pub(super) fn known_list<Op>(intervals: &[Interval<'_, Op>]) -> TimeLine {
    let mut events = Vec::with_capacity(intervals.len() * 2);
    for (index, interval) in intervals.iter().enumerate() {
        let Some(return_ns) = interval.return_ns else { continue };
        events.push((interval.call_ns, false, index));
        events.push((return_ns.max(interval.call_ns), true, index));
    }
    events.sort_unstable();
    let head = Node { interval: 0, is_call: false, at_ns: 0, returned: HEAD };
    let node = |&(at_ns, is_return, interval): &(u64, bool, usize)| Node {
        interval,
        is_call: !is_return,
        at_ns,
        returned: HEAD,
    };
    let mut nodes: Vec<Node> = std::iter::once(head).chain(events.iter().map(node)).collect();
    let mut call_of = vec![HEAD; intervals.len()];
    for at in 1..nodes.len() {
        let Node { interval, is_call, .. } = nodes[at];
        if is_call { call_of[interval] = at } else { nodes[call_of[interval]].returned = at }
    }
    let list = List::of(nodes.len());
    TimeLine { list, nodes, returns_left: events.len() / 2 }
}
