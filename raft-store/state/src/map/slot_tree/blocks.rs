//! The blocks of a slot's table, for [defragmentation](crate::map::defragment).

use quorate_primitives::slot::Slot;

use super::node::TableNode;
use super::{CHILDREN_MAX, SlotTable, TableBranch};
use crate::map::defragment::{Path, Visit};

/// The way to a node. In the base [`CHILDREN_MAX`], its digits are a 1 and the index of a child at each
/// level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::map) struct NodeNumber(u32);

impl NodeNumber {
    pub(in crate::map) const TABLE: Self = Self(1);
    const BASE: u32 = CHILDREN_MAX as u32;

    /// Returns `None` below the fifth level, which only a slot of many gigabytes has.
    fn child(self, index: usize) -> Option<Self> {
        Some(Self(self.0.checked_mul(Self::BASE)? + index as u32))
    }

    fn parent_and_index(self) -> (Self, usize) {
        (Self(self.0 / Self::BASE), (self.0 % Self::BASE) as usize)
    }
}

impl SlotTable {
    /// Visits a node or a list. Returns `None` if it is gone or shared.
    pub(in crate::map) fn visit(&mut self, path: Path, visit: &mut Visit<'_>) -> Option<()> {
        match path {
            Path::Node { slot, node: NodeNumber::TABLE } => {
                self.usage.visit(visit.block);
                self.root.visit(slot, NodeNumber::TABLE, visit);
            }
            Path::Node { slot, node } => match self.unshared_node(node, visit)? {
                TableNode::Leaf(leaf) => leaf.visit(slot, node, visit)?,
                TableNode::Branch(branch) => {
                    (visit.block)(branch);
                    visit.enter(branch)?.visit(slot, node, visit);
                }
            },
            Path::List { slot, node, value, part, run } => {
                let TableNode::Leaf(leaf) = self.unshared_node(node, visit)? else { return None };
                let list = leaf.unshared_list(value, part)?;
                match run {
                    Some(run) => list.visit_run(run.into(), visit.block)?,
                    None => {
                        for run in (0..=u16::MAX).take(list.visit_runs(visit.block)?) {
                            (visit.below)(Path::List { slot, node, value, part, run: Some(run) });
                        }
                    }
                }
            }
            _ => return None,
        }
        Some(())
    }

    fn unshared_node(&mut self, node: NodeNumber, visit: &mut Visit<'_>) -> Option<&mut TableNode> {
        let (parent, index) = node.parent_and_index();
        let branch = if parent == NodeNumber::TABLE {
            &mut self.root
        } else {
            let TableNode::Branch(branch) = self.unshared_node(parent, visit)? else { return None };
            visit.enter(branch)?
        };
        Some(&mut branch.children.get_mut(index)?.node)
    }
}

impl TableBranch {
    fn visit(&mut self, slot: Slot, node: NodeNumber, visit: &mut Visit<'_>) {
        (visit.block)(&mut self.children);
        for node in (0..self.children.len()).filter_map(|index| node.child(index)) {
            (visit.below)(Path::Node { slot, node });
        }
    }
}
