//! Lists the [blocks](crate::block) of a map, and moves them in memory
//! (`docs/design/memory.md#defragmentation`). Neither changes the state.
//!
//! The blocks are grouped into *places*, which form a tree. Visiting one place takes a short time however
//! large the map is, and entries may be applied between two visits. A place may then be gone or have other
//! blocks, so a listed block is moved only if it still has its address.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use quorate_primitives::slot::Slot;

use super::slot_tree::NodeNumber;
use super::{ExpiryItem, TtlMap};
use crate::block::{Block, VisitBlock};

/// Blocks of this size fill nearly all of their memory pages, so moving them gains nothing.
const MOVED_BYTES_MAX: usize = 128 << 10;

/// A part of a map that has a few blocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// Whether the path leads through the tables of the idempotency records, instead of those of the keys.
    has_records: bool,
    path: Path,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Path {
    Slots,
    /// The page of slot tables that includes this slot.
    SlotPage(Slot),
    /// A node of a slot's tree.
    Node {
        slot: Slot,
        node: NodeNumber,
    },
    /// A list of the collection that is the large value number `value` of a leaf, or one of its runs.
    List {
        slot: Slot,
        node: NodeNumber,
        value: u16,
        part: u8,
        run: Option<u16>,
    },
    ExpiryIndex,
    /// The run of the expiry index that includes this item.
    ExpiryRun(ExpiryItem),
}

impl Place {
    /// The places below which all others are.
    pub const ROOTS: [Self; 3] = [
        Self { has_records: false, path: Path::Slots },
        Self { has_records: true, path: Path::Slots },
        Self { has_records: false, path: Path::ExpiryIndex },
    ];
}

/// Where a block was when it was listed. These are ordered by address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListedBlock {
    address: usize,
    place: Place,
}

/// One visit of a place.
pub(super) struct Visit<'a> {
    pub(super) block: VisitBlock<'a>,
    /// Is called for each place directly below.
    pub(super) below: &'a mut dyn FnMut(Path),
    is_frozen: bool,
}

impl Visit<'_> {
    /// Returns a part of the slots' tree, unless a frozen view shares it.
    pub(super) fn enter<'t, T>(&mut self, part: &'t mut Arc<T>) -> Option<&'t mut T> {
        let unshared = Arc::get_mut(part);
        self.is_frozen |= unshared.is_none();
        unshared
    }
}

/// A place was skipped, because a frozen view shares it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a frozen view shares this part of the map")]
pub struct SharedWithView;

impl TtlMap {
    /// Reports the blocks of a place, and the places directly below it.
    ///
    /// # Errors
    /// If a frozen view shares the place.
    pub fn list_blocks(
        &mut self,
        place: Place,
        mut found: impl FnMut(ListedBlock),
        mut below: impl FnMut(Place),
    ) -> Result<(), SharedWithView> {
        let mut list = |block: &mut dyn Block| {
            if (1..MOVED_BYTES_MAX).contains(&block.bytes()) {
                found(ListedBlock { address: block.address(), place });
            }
        };
        self.visit(place, &mut list, &mut |path| below(Place { path, ..place }))
    }

    /// Moves a block to a new allocation. Returns where it is now and its size in bytes, or `None` if it has
    /// been replaced or has another owner.
    ///
    /// # Errors
    /// If a frozen view shares the block's place.
    pub fn move_block(
        &mut self,
        listed: ListedBlock,
    ) -> Result<Option<(ListedBlock, usize)>, SharedWithView> {
        let mut moved = None;
        let mut reallocate = |block: &mut dyn Block| {
            if block.address() == listed.address && block.bytes() < MOVED_BYTES_MAX && block.reallocate() {
                moved = Some((ListedBlock { address: block.address(), ..listed }, block.bytes()));
            }
        };
        self.visit(listed.place, &mut reallocate, &mut |_| {})?;
        Ok(moved)
    }

    fn visit(
        &mut self,
        place: Place,
        block: VisitBlock<'_>,
        below: &mut dyn FnMut(Path),
    ) -> Result<(), SharedWithView> {
        let mut visit = Visit { block, below, is_frozen: false };
        let (slots, expiry_index) = self.keyspace.block_owners(place.has_records);
        match place.path {
            Path::ExpiryIndex => expiry_index.list_runs(&mut visit),
            Path::ExpiryRun(item) => expiry_index.visit_run(item, &mut visit),
            path => slots.visit(path, &mut visit).unwrap_or_default(),
        }
        if visit.is_frozen { Err(SharedWithView) } else { Ok(()) }
    }
}
