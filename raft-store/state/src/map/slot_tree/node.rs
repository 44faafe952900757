//! A B⁺-tree node: a leaf or a branch.
//!
//! A [`LeafCursor`] visits the leaves in order, from the first leaf or from a hash.

use std::slice;
use std::sync::Arc;

use super::{CHILDREN_MAX, Child, SlotTable, TableBranch};
use crate::key_hash::{KeyHash, KeyRef};
use crate::map::leaf::Leaf;

#[derive(Debug, Clone)]
pub(super) enum TableNode {
    Leaf(Leaf),
    Branch(Arc<TableBranch>),
}

impl TableNode {
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.count(),
            Self::Branch(branch) => branch.children.len(),
        }
    }

    /// Returns the size that decides whether the node is split or joined: the bytes of a leaf's page, or the
    /// number of children of a branch.
    pub(super) fn size(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.page_bytes(),
            Self::Branch(branch) => branch.children.len(),
        }
    }

    /// Returns the hash and key of the node's first entry. The node must not be empty.
    pub(super) fn first(&self) -> (KeyHash, KeyRef<'_>) {
        match self {
            Self::Leaf(leaf) => leaf.first(),
            Self::Branch(branch) => (branch.children[0].hash, branch.children[0].node.first().1),
        }
    }

    pub(super) fn is_too_long(&self) -> bool {
        match self {
            Self::Leaf(leaf) => leaf.is_too_long(),
            Self::Branch(branch) => branch.children.len() > CHILDREN_MAX,
        }
    }

    /// Splits the node, and returns its upper part.
    pub(super) fn split(&mut self) -> Self {
        match self {
            Self::Leaf(leaf) => Self::Leaf(leaf.split()),
            Self::Branch(branch) => {
                let children = Arc::make_mut(branch).children.split_off(CHILDREN_MAX / 2);
                Self::Branch(Arc::new(TableBranch { children }))
            }
        }
    }

    /// Returns whether the two neighbours would fill at most half of a node if merged.
    pub(super) fn can_merge_with(&self, next: &Self) -> bool {
        match (self, next) {
            (Self::Leaf(left), Self::Leaf(right)) => left.can_merge_with(right),
            (left, right) => left.len() + right.len() <= CHILDREN_MAX / 2,
        }
    }

    pub(super) fn join(&mut self, next: &Self) {
        match (self, next) {
            (Self::Leaf(left), Self::Leaf(right)) => left.join(right),
            (Self::Branch(left), Self::Branch(right)) => {
                let last = left.children.len() - 1;
                let left = Arc::make_mut(left);
                left.children.extend_from_slice(&right.children);
                // The two merged branches' boundary children are now siblings, so rebalance them.
                left.rebalance(last);
            }
            _ => unreachable!("neighbours are equally deep"),
        }
    }
}

/// A path down a tree: for each level, the children that are still to be visited.
#[derive(Debug, Default)]
pub(crate) struct LeafCursor<'a>(Vec<slice::Iter<'a, Child>>);

impl<'a> LeafCursor<'a> {
    /// Moves to the leaf of `table` where the entries with this hash begin, if there are any.
    pub(crate) fn seek(&mut self, table: &'a SlotTable, hash: KeyHash) {
        self.0.clear();
        let mut branch = &table.root;
        loop {
            match &branch.children[branch.child_of(hash, KeyRef::FIRST)..] {
                [Child { node: TableNode::Branch(below), .. }, after @ ..] => {
                    self.0.push(after.iter());
                    branch = below;
                }
                leaves => return self.0.push(leaves.iter()),
            }
        }
    }

    /// Returns a cursor at the first leaf of `table`.
    pub(super) fn first_of(table: &'a SlotTable) -> Self {
        Self(vec![table.root.children.iter()])
    }
}

impl<'a> Iterator for LeafCursor<'a> {
    type Item = &'a Leaf;

    #[inline]
    fn next(&mut self) -> Option<&'a Leaf> {
        loop {
            match self.0.last_mut()?.next() {
                Some(Child { node: TableNode::Leaf(leaf), .. }) => return Some(leaf),
                Some(Child { node: TableNode::Branch(branch), .. }) => self.0.push(branch.children.iter()),
                None => drop(self.0.pop()),
            }
        }
    }
}
