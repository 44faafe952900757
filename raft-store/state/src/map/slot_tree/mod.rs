//! The table of one slot: a copy-on-write B⁺-tree of entries, ordered by (hash, key).
//!
//! A snapshot *freezes* the map, which means that it takes a clone that shares all tree nodes. A write
//! after a freeze copies one leaf and the branches above it, however many entries share the slot through a
//! hash tag. Most slots have a root and a few leaves. A branch stores the hash of each child's first entry
//! next to the child pointer, so choosing a child reads one array and compares keys only on equal hashes.
//!
//! ```text
//! SlotTable ── root ── child ── child ── child      all leaves are equally deep; no node is empty, except
//!                        │                          the root of an empty table; no branch has more children
//!                        └─ branch or leaf          than CHILDREN_MAX; two neighbours hold more than half of
//!                                                   what fits into one of them
//! ```

mod blocks;
mod node;
#[cfg(test)]
mod tests;

use std::sync::Arc;

pub(super) use blocks::NodeNumber;
pub(crate) use node::LeafCursor;
use quorate_primitives::time::GroupTime;

use node::TableNode;

use super::leaf::{EntrySummary, FoundRecord, Leaf, NewEntry};
use super::record::Stamp;
use super::usage::UsageByNamespace;
use crate::key_hash::{KeyHash, KeyRef};

/// The most children of a branch. A write after a freeze copies up to this many addresses at each level.
const CHILDREN_MAX: usize = if cfg!(test) { 4 } else { 64 };

/// The entries of one slot, and their usage (their number and size) by namespace.
#[derive(Debug, Clone, Default)]
pub(crate) struct SlotTable {
    root: TableBranch,
    usage: UsageByNamespace,
}

#[derive(Debug, Clone, Default)]
struct TableBranch {
    children: Vec<Child>,
}

#[derive(Debug, Clone)]
struct Child {
    /// The hash of the child's first entry.
    hash: KeyHash,
    node: TableNode,
}

impl SlotTable {
    /// Creates a table from well-filled leaves, which are given in order.
    pub(super) fn of(leaves: Vec<(KeyHash, Leaf)>, usage: UsageByNamespace) -> Self {
        let child = |(hash, leaf)| Child { hash, node: TableNode::Leaf(leaf) };
        let mut root = TableBranch { children: leaves.into_iter().map(child).collect() };
        while root.children.len() > CHILDREN_MAX {
            root = root.grouped();
        }
        Self { root, usage }
    }

    pub(crate) fn key_count(&self) -> u64 {
        self.usage.all().keys
    }

    pub(crate) fn usage(&self) -> &UsageByNamespace {
        &self.usage
    }

    /// Returns the bytes of the entries, by the map's accounting.
    pub(crate) fn bytes(&self) -> u64 {
        self.usage.all().bytes
    }

    pub(crate) fn get(&self, hash: KeyHash, key: KeyRef<'_>) -> Option<FoundRecord<'_>> {
        self.root.get(hash, key)
    }

    pub(super) fn leaf_mut(&mut self, hash: KeyHash, key: KeyRef<'_>) -> Option<&mut Leaf> {
        let mut branch = &mut self.root;
        loop {
            let at = branch.child_of(hash, key);
            match &mut branch.children.get_mut(at)?.node {
                TableNode::Leaf(leaf) => return Some(leaf),
                TableNode::Branch(below) => branch = Arc::make_mut(below),
            }
        }
    }

    /// Prefetches the root for a search, by reading the hashes at both ends and in the middle. The result
    /// combines them only so that the reads are not optimised away. It is 0 if there are no entries.
    pub(super) fn root_hashes(&self) -> KeyHash {
        let children = &self.root.children;
        let ends = [children.first(), children.get(children.len() / 2), children.last()];
        ends.into_iter().flatten().fold(0, |all, child| all ^ child.hash)
    }

    /// Returns the leaf that most likely contains a key with this hash, for prefetching. No keys are
    /// compared.
    pub(super) fn near(&self, hash: KeyHash) -> Option<&Leaf> {
        self.root.near(hash)
    }

    pub(crate) fn key_expiring_at(&self, hash: KeyHash, expiry_time: GroupTime) -> Option<KeyRef<'_>> {
        Some(self.find_by_stamp(hash, |stamp| stamp.expiry_time == Some(expiry_time))?.record.key)
    }

    /// Returns the first entry with this hash whose stamp (its version and times) matches.
    pub(super) fn find_by_stamp(
        &self,
        hash: KeyHash,
        matches: impl Fn(&Stamp) -> bool,
    ) -> Option<FoundRecord<'_>> {
        self.root.find_by_stamp(hash, &matches)
    }

    /// Stores an entry, which takes `bytes`. Returns information about the entry that it replaced, if any.
    pub(crate) fn put(&mut self, entry: NewEntry<'_>, bytes: u64) -> Option<EntrySummary> {
        let namespace = entry.key.namespace;
        let size = entry.summary(bytes);
        let old = self.root.put(entry);
        self.usage.add(namespace, size);
        if let Some(old) = old {
            self.usage.remove(namespace, old);
        }
        if self.root.children.len() > CHILDREN_MAX {
            self.root = std::mem::take(&mut self.root).grouped();
        }
        old
    }

    /// Removes a key. Returns the summary and the version of its entry, if it had one.
    pub(crate) fn remove(&mut self, hash: KeyHash, key: KeyRef<'_>) -> Option<(EntrySummary, u64)> {
        let old = self.root.remove(hash, key);
        if let Some((old, _)) = old {
            self.usage.remove(key.namespace, old);
        }

        // Remove the levels that have only one branch.
        while let [Child { node: TableNode::Branch(only), .. }] = &mut self.root.children[..] {
            let only = std::mem::take(only);
            self.root = Arc::unwrap_or_clone(only);
        }
        old
    }

    pub(crate) fn leaves(&self) -> impl Iterator<Item = &Leaf> {
        LeafCursor::first_of(self)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = FoundRecord<'_>> {
        self.leaves().flat_map(|leaf| (0..leaf.count()).map(|at| leaf.at(at)))
    }

    /// Returns the entries with this hash or a larger one, in order.
    pub(crate) fn iter_from(&self, hash: KeyHash) -> impl Iterator<Item = FoundRecord<'_>> {
        let mut leaves = LeafCursor::default();
        leaves.seek(self, hash);
        leaves.flat_map(move |leaf| (leaf.lower_bound(hash)..leaf.count()).map(|at| leaf.at(at)))
    }

    pub(crate) fn validate(&self) -> Result<(), &'static str> {
        self.root.validate()?;
        let firsts: Vec<_> = self.leaves().map(Leaf::first).collect();
        let lasts = self.leaves().map(|leaf| leaf.at(leaf.count() - 1).record.key);
        let lasts = lasts.map(|key| (crate::key_hash::hash_of(key), key));
        let ordered = lasts.zip(&firsts[1.min(firsts.len())..]).all(|(last, next)| last < *next);
        if ordered { Ok(()) } else { Err("leaves are out of order") }
    }
}

impl TableBranch {
    fn get(&self, hash: KeyHash, key: KeyRef<'_>) -> Option<FoundRecord<'_>> {
        match &self.children.get(self.child_of(hash, key))?.node {
            TableNode::Leaf(leaf) => leaf.get(hash, key),
            TableNode::Branch(branch) => branch.get(hash, key),
        }
    }

    fn near(&self, hash: KeyHash) -> Option<&Leaf> {
        let at = self.children.partition_point(|child| child.hash <= hash).saturating_sub(1);
        match &self.children.get(at)?.node {
            TableNode::Leaf(leaf) => Some(leaf),
            TableNode::Branch(branch) => branch.near(hash),
        }
    }

    fn find_by_stamp(&self, hash: KeyHash, matches: &impl Fn(&Stamp) -> bool) -> Option<FoundRecord<'_>> {
        let first = self.child_of(hash, KeyRef::FIRST);
        let children = self.children.iter().enumerate().skip(first);
        let mut children = children.take_while(|(at, child)| *at == first || child.hash <= hash);
        children.find_map(|(_, child)| match &child.node {
            TableNode::Leaf(leaf) => leaf.find_by_stamp(hash, matches),
            TableNode::Branch(branch) => branch.find_by_stamp(hash, matches),
        })
    }

    fn put(&mut self, entry: NewEntry<'_>) -> Option<EntrySummary> {
        let hash = entry.hash;
        let at = self.child_of(entry.hash, entry.key);
        let Some(child) = self.children.get_mut(at) else {
            self.insert_child(0, Child { hash, node: TableNode::Leaf(Leaf::of(entry)) });
            return None;
        };

        // A record that is longer than a leaf's page needs a leaf of its own. `separate_index` returns a
        // position if the new record or the leaf's only record is that long.
        if let TableNode::Leaf(leaf) = &mut child.node
            && let Some(index) = leaf.separate_index(&entry)
        {
            let upper = (0 < index && index < leaf.count()).then(|| leaf.split_off(index));
            self.insert_leaves(at + usize::from(index > 0), Leaf::of(entry), upper);
            return None;
        }
        let size = child.node.size();
        let old = match &mut child.node {
            TableNode::Leaf(leaf) => leaf.put(entry),
            TableNode::Branch(branch) => Arc::make_mut(branch).put(entry),
        };
        child.hash = child.hash.min(hash);
        if child.node.size() != size {
            self.rebalance(at);
        }
        old
    }

    /// Reserves no spare capacity, because a map has thousands of tables, and most have few children.
    fn insert_child(&mut self, at: usize, child: Child) {
        self.children.reserve_exact(1);
        self.children.insert(at, child);
    }

    /// Inserts a leaf at `at`, followed by the `upper` part of a leaf that was split for it.
    fn insert_leaves(&mut self, at: usize, leaf: Leaf, upper: Option<Leaf>) {
        let child = |leaf: Leaf| {
            let hash = leaf.first().0;
            Child { hash, node: TableNode::Leaf(leaf) }
        };
        self.children.splice(at..at, std::iter::once(leaf).chain(upper).map(child));
        // A long record has split its neighbours into small leaves, which may now be merged with the leaves
        // on their other sides.
        for changed in (at.saturating_sub(1)..=at + 1).rev() {
            self.rebalance(changed);
        }
    }

    fn remove(&mut self, hash: KeyHash, key: KeyRef<'_>) -> Option<(EntrySummary, u64)> {
        let at = self.child_of(hash, key);
        let child = self.children.get_mut(at)?;
        let old = match &mut child.node {
            TableNode::Leaf(leaf) => leaf.remove(hash, key),
            TableNode::Branch(branch) => Arc::make_mut(branch).remove(hash, key),
        };
        if child.node.len() == 0 {
            self.children.remove(at);
        } else if child.hash == hash {
            child.hash = child.node.first().0;
        }
        self.rebalance(at);
        old
    }

    /// Returns the index of the last child that starts at or before (`hash`, `key`), or of the first child if
    /// none does.
    fn child_of(&self, hash: KeyHash, key: KeyRef<'_>) -> usize {
        let before = |child: &Child| child.hash < hash || child.hash == hash && child.node.first().1 <= key;
        self.children.get(1..).map_or(0, |later| later.partition_point(before))
    }

    /// Rebalances after a change to the child at `at`, if it exists: splits it, or merges it with a
    /// neighbour.
    fn rebalance(&mut self, at: usize) {
        if let Some(child) = self.children.get_mut(at)
            && child.node.is_too_long()
        {
            let node = child.node.split();
            let upper = Child { hash: node.first().0, node };
            self.insert_child(at + 1, upper);
            self.rebalance(at + 1);
            return self.rebalance(at);
        }
        // A merged leaf has lost the spare bytes of both halves, so it may now fit with its other neighbours
        // too.
        if self.join(at) {
            self.rebalance(at);
        } else if at > 0 && self.join(at - 1) {
            self.rebalance(at - 1);
        }
    }

    /// Merges the child at `at` with the next one if the result is at most half full. Returns whether it did.
    fn join(&mut self, at: usize) -> bool {
        let Some([left, right, ..]) = self.children.get_mut(at..) else { return false };
        let fits = left.node.can_merge_with(&right.node);
        if fits {
            left.node.join(&right.node);
            self.children.remove(at + 1);
        }
        fits
    }

    /// Moves the children under a new level of branches, each with spare capacity.
    fn grouped(self) -> Self {
        let groups = self.children.len().div_ceil(CHILDREN_MAX * 3 / 4);
        let size = self.children.len().div_ceil(groups);
        let group = |children: &[Child]| {
            let node = TableNode::Branch(Arc::new(Self { children: children.to_vec() }));
            Child { hash: children[0].hash, node }
        };
        Self { children: self.children.chunks(size).map(group).collect() }
    }

    fn validate(&self) -> Result<(), &'static str> {
        for child in &self.children {
            if child.hash != child.node.first().0 {
                return Err("a child does not start with its hash");
            }
            match &child.node {
                TableNode::Leaf(leaf) => leaf.validate()?,
                TableNode::Branch(branch) => branch.validate()?,
            }
        }
        let kinds =
            |pair: &[Child]| std::mem::discriminant(&pair[0].node) == std::mem::discriminant(&pair[1].node);
        let rules = [
            (self.children.len() <= CHILDREN_MAX, "a branch is too long"),
            (self.children.windows(2).all(kinds), "leaves are not equally deep"),
            (
                !self.children.windows(2).any(|pair| pair[0].node.can_merge_with(&pair[1].node)),
                "two neighbours would fit into half of one",
            ),
        ];
        rules.iter().find(|(is_met, _)| !is_met).map_or(Ok(()), |(_, message)| Err(message))
    }
}
