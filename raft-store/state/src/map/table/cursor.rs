//! A cursor over the leaves of a table, in order, from the first leaf or from a hash.

use std::slice;

use super::node::TableNode;
use super::{Child, TableBranch};
use crate::map::hash::{KeyHash, KeyRef};
use crate::map::leaf::Leaf;

/// A path down a tree: for each level, the children that are still to be visited.
pub(super) type LeafCursor<'a> = Vec<slice::Iter<'a, Child>>;

/// Returns the leaves that are still to be visited, in order.
pub(super) fn remaining_leaves(mut path: LeafCursor<'_>) -> impl Iterator<Item = &Leaf> {
    std::iter::from_fn(move || {
        loop {
            match path.last_mut()?.next() {
                Some(Child { node: TableNode::Leaf(leaf), .. }) => return Some(leaf),
                Some(Child { node: TableNode::Branch(branch), .. }) => path.push(branch.children.iter()),
                None => drop(path.pop()),
            }
        }
    })
}

impl TableBranch {
    /// Returns the path to the leaf where the entries with this hash begin, if there are any.
    pub(super) fn path_to(&self, hash: KeyHash) -> LeafCursor<'_> {
        let (mut path, mut branch) = (Vec::new(), self);
        loop {
            let children = &branch.children[branch.child_of(hash, KeyRef::FIRST)..];
            match children {
                [Child { node: TableNode::Branch(below), .. }, after @ ..] => {
                    path.push(after.iter());
                    branch = below;
                }
                leaves => {
                    path.push(leaves.iter());
                    return path;
                }
            }
        }
    }
}
