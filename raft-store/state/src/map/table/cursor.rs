//! Paths through a table's tree, to visit all leaves in order, from the first one or from a hash on.

use std::slice;

use super::node::TableNode;
use super::{Child, TableBranch};
use crate::map::hash::{KeyHash, KeyRef};
use crate::map::leaf::Leaf;

/// A path down a tree: for each level, the children that are still to be visited.
pub(super) type Way<'a> = Vec<slice::Iter<'a, Child>>;

/// Returns the leaves that are still to be visited, in order.
pub(super) fn leaves_behind(mut way: Way<'_>) -> impl Iterator<Item = &Leaf> {
    std::iter::from_fn(move || {
        loop {
            match way.last_mut()?.next() {
                Some(Child { node: TableNode::Leaf(leaf), .. }) => return Some(leaf),
                Some(Child { node: TableNode::Branch(branch), .. }) => way.push(branch.children.iter()),
                None => drop(way.pop()),
            }
        }
    })
}

impl TableBranch {
    /// Returns the path to the leaf where the entries with this hash begin, if there are any.
    pub(super) fn path_to(&self, hash: KeyHash) -> Way<'_> {
        let (mut way, mut branch) = (Vec::new(), self);
        loop {
            let children = &branch.children[branch.child_of(hash, KeyRef::FIRST)..];
            match children {
                [Child { node: TableNode::Branch(below), .. }, after @ ..] => {
                    way.push(after.iter());
                    branch = below;
                }
                leaves => {
                    way.push(leaves.iter());
                    return way;
                }
            }
        }
    }
}
