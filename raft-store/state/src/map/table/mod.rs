//! The entries of one slot, in order of (hash, key). This is a B⁺-tree whose parts are shared with frozen
//! copies.
//!
//! A write after a freeze copies one leaf and the branches above it, however many entries share the slot
//! because of a hash tag. Most slots have a root and some leaves. A branch keeps the hash of each child's
//! first entry beside the child's address. So choosing a child reads one array, and looks at keys only if
//! hashes are equal.
//!
//! ```text
//! SlotTable ── root ── child ── child ── child      all leaves are equally deep; no node is empty, except the
//!                        │                          root of an empty table; no branch has more children than
//!                        └─ branch or leaf          CHILDREN_MAX; two neighbours hold more than half of
//!                                                   what fits into one of them
//! ```

mod node;
#[cfg(test)]
mod tests;
mod cursor;

use std::sync::Arc;

use node::TableNode;
use cursor::leaves_behind;

use super::hash::{KeyHash, KeyRef};
use super::leaf::{Draft, FoundRecord, Gone, Leaf};
use super::usage::Tally;

/// The most children of a branch. A write after a freeze copies up to this many addresses at each level.
const CHILDREN_MAX: usize = if cfg!(test) { 4 } else { 64 };

/// The entries of one slot, and their sums.
#[derive(Debug, Clone, Default)]
pub(crate) struct SlotKeys {
    root: TableBranch,
    tally: Tally,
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

impl SlotKeys {
    /// Creates a table from well-filled leaves, which are given in order.
    pub(super) fn of(leaves: Vec<(KeyHash, Leaf)>, tally: Tally) -> Self {
        let child = |(hash, leaf)| Child { hash, node: TableNode::Leaf(leaf) };
        let mut root = TableBranch { children: leaves.into_iter().map(child).collect() };
        while root.children.len() > CHILDREN_MAX {
            root = root.grouped();
        }
        Self { root, tally }
    }

    pub(crate) fn items(&self) -> u64 {
        self.tally.all().keys
    }

    /// Returns the sums of each namespace.
    pub(crate) fn tally(&self) -> &Tally {
        &self.tally
    }

    /// Returns the bytes of the entries, by the map's accounting.
    pub(crate) fn bytes(&self) -> u64 {
        self.tally.all().bytes
    }

    pub(crate) fn get(&self, hash: KeyHash, key: KeyRef<'_>) -> Option<FoundRecord<'_>> {
        self.root.get(hash, key)
    }

    /// Returns the leaf that a key belongs to.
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

    /// Combines the hashes at both ends and in the middle of the root, which are those that a search reads.
    /// Returns 0 if there are no entries.
    pub(super) fn root_hashes(&self) -> KeyHash {
        let children = &self.root.children;
        let ends = [children.first(), children.get(children.len() / 2), children.last()];
        ends.into_iter().flatten().fold(0, |all, child| all ^ child.hash)
    }

    /// Returns the leaf that most likely holds a key with this hash.
    pub(super) fn near(&self, hash: KeyHash) -> Option<&Leaf> {
        self.root.near(hash)
    }

    /// Returns the first key with this hash whose entry expires exactly at `deadline`.
    pub(crate) fn key_due(&self, hash: KeyHash, deadline: u64) -> Option<KeyRef<'_>> {
        self.root.key_due(hash, deadline)
    }

    /// Stores an entry, which takes `bytes`. Returns information about the entry that it replaced, if any.
    pub(crate) fn put(&mut self, draft: Draft<'_>, bytes: u64) -> Option<Gone> {
        let (namespace, size) = (draft.key.namespace, draft.size(bytes));
        let gone = self.root.put(draft);
        self.tally.add(namespace, size);
        gone.into_iter().for_each(|gone| self.tally.remove(namespace, gone));
        if self.root.children.len() > CHILDREN_MAX {
            self.root = std::mem::take(&mut self.root).grouped();
        }
        gone
    }

    pub(crate) fn remove(&mut self, hash: KeyHash, key: KeyRef<'_>) -> Option<Gone> {
        let gone = self.root.remove(hash, key);
        gone.into_iter().for_each(|gone| self.tally.remove(key.namespace, gone));
        while let [Child { node: TableNode::Branch(only), .. }] = &mut self.root.children[..] {
            let only = std::mem::take(only);
            self.root = Arc::unwrap_or_clone(only);
        }
        gone
    }

    /// Returns the leaves in order.
    pub(crate) fn leaves(&self) -> impl Iterator<Item = &Leaf> {
        leaves_behind(vec![self.root.children.iter()])
    }

    /// Returns the entries in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = FoundRecord<'_>> {
        self.leaves().flat_map(|leaf| (0..leaf.count()).map(|at| leaf.at(at)))
    }

    /// Returns the entries with this hash or a larger one, in order.
    pub(crate) fn iter_from(&self, hash: KeyHash) -> impl Iterator<Item = FoundRecord<'_>> {
        let leaves = leaves_behind(self.root.path_to(hash));
        leaves.flat_map(move |leaf| (leaf.lower_bound(hash)..leaf.count()).map(|at| leaf.at(at)))
    }

    /// Checks the rules in the drawing above.
    pub(crate) fn validate(&self) -> Result<(), &'static str> {
        self.root.validate()?;
        let firsts: Vec<_> = self.leaves().map(Leaf::first).collect();
        let lasts = self.leaves().map(|leaf| leaf.at(leaf.count() - 1).record.key);
        let lasts = lasts.map(|key| (super::hash::hash_of(key), key));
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

    fn key_due(&self, hash: KeyHash, deadline: u64) -> Option<KeyRef<'_>> {
        let first = self.child_of(hash, KeyRef::FIRST);
        let children = self.children.iter().enumerate().skip(first);
        let mut children = children.take_while(|(at, child)| *at == first || child.hash <= hash);
        children.find_map(|(_, child)| match &child.node {
            TableNode::Leaf(leaf) => leaf.key_due(hash, deadline),
            TableNode::Branch(branch) => branch.key_due(hash, deadline),
        })
    }

    fn put(&mut self, draft: Draft<'_>) -> Option<Gone> {
        let (hash, at) = (draft.hash, self.child_of(draft.hash, draft.key));
        let Some(child) = self.children.get_mut(at) else {
            self.children.push(Child { hash, node: TableNode::Leaf(Leaf::of(draft)) });
            return None;
        };
        let size = child.node.size();
        let gone = match &mut child.node {
            TableNode::Leaf(leaf) => leaf.put(draft),
            TableNode::Branch(branch) => Arc::make_mut(branch).put(draft),
        };
        child.hash = child.hash.min(hash);
        if child.node.size() != size {
            self.mend(at);
        }
        gone
    }

    fn remove(&mut self, hash: KeyHash, key: KeyRef<'_>) -> Option<Gone> {
        let at = self.child_of(hash, key);
        let child = self.children.get_mut(at)?;
        let gone = match &mut child.node {
            TableNode::Leaf(leaf) => leaf.remove(hash, key),
            TableNode::Branch(branch) => Arc::make_mut(branch).remove(hash, key),
        };
        if child.node.len() == 0 {
            self.children.remove(at);
        } else if child.hash == hash {
            child.hash = child.node.first().0;
        }
        self.mend(at);
        gone
    }

    /// Returns the index of the last child that starts at or before (`hash`, `key`), or of the first child if
    /// none does.
    fn child_of(&self, hash: KeyHash, key: KeyRef<'_>) -> usize {
        let before = |child: &Child| child.hash < hash || child.hash == hash && child.node.first().1 <= key;
        self.children.partition_point(before).saturating_sub(1)
    }

    /// Repairs the branch after a change to the child at `at`, if that child exists: splits it, or joins it
    /// with a neighbour.
    fn mend(&mut self, at: usize) {
        if let Some(child) = self.children.get_mut(at)
            && child.node.is_too_long()
        {
            let node = child.node.split();
            let upper = Child { hash: node.first().0, node };
            self.children.insert(at + 1, upper);
            self.mend(at + 1);
            return self.mend(at);
        }
        // A joined leaf has lost the spare bytes of both, so it may fit with its other neighbours as well.
        if self.join(at) {
            self.mend(at);
        } else if at > 0 && self.join(at - 1) {
            self.mend(at - 1);
        }
    }

    /// Joins the child at `at` with the next one if both together fill at most half a node. Returns whether they do.
    fn join(&mut self, at: usize) -> bool {
        let Some([left, right, ..]) = self.children.get_mut(at..) else { return false };
        let fits = left.node.fits_with(&right.node);
        if fits {
            left.node.join(&right.node);
            self.children.remove(at + 1);
        }
        fits
    }

    /// Returns the same entries under a new level of branches, each with room to grow.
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
                !self.children.windows(2).any(|pair| pair[0].node.fits_with(&pair[1].node)),
                "two neighbours would fit into half of one",
            ),
        ];
        rules.iter().find(|(holds, _)| !holds).map_or(Ok(()), |(_, what)| Err(what))
    }
}
