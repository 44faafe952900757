//! One pass of defragmentation over the maps of a node (`docs/design/memory.md#defragmentation`).
//!
//! The pass lists all blocks, and then moves them in the order of their addresses, from the highest. The maps
//! share the heap, so one order covers all of them.

use std::collections::BinaryHeap;
use std::sync::{Arc, Weak};

use parking_lot::RwLock;
use quorate_primitives::limits::{DEFRAGMENT_STEP_BLOCKS, DEFRAGMENT_STEP_BYTES, DEFRAGMENT_STEP_LISTED};
use quorate_state::map::{ListedBlock, Place, SharedWithView, TtlMap};

use crate::SharedMap;

/// A pass, which proceeds in short steps.
#[derive(Debug, Default)]
pub struct Defragmentation {
    /// The references are weak, so that the pass does not keep the map of a closed replica in memory.
    maps: Vec<Weak<RwLock<TtlMap>>>,
    /// The places that are still to be listed, each with the index of its map.
    unlisted: Vec<(Place, u32)>,
    unmoved: BinaryHeap<(ListedBlock, u32)>,
    moved_bytes: u64,
    has_met_view: bool,
}

impl Defragmentation {
    /// Includes a map in the pass.
    pub fn add(&mut self, map: &SharedMap) {
        self.unlisted.extend(Place::ROOTS.map(|root| (root, self.maps.len() as u32)));
        self.maps.push(Arc::downgrade(map));
    }

    /// Does the next step, and returns whether there is another.
    pub fn step(&mut self) -> bool {
        if self.unlisted.is_empty() {
            quorate_alloc::relocate(|| self.move_blocks());
        } else {
            self.list_blocks();
        }
        !(self.unlisted.is_empty() && self.unmoved.is_empty())
    }

    /// Returns the size of the blocks that have moved, in bytes.
    pub fn moved_bytes(&self) -> u64 {
        self.moved_bytes
    }

    /// Returns whether blocks were skipped because a frozen view shared them.
    pub fn has_met_view(&self) -> bool {
        self.has_met_view
    }

    fn list_blocks(&mut self) {
        let listed_max = self.unmoved.len() + DEFRAGMENT_STEP_LISTED;
        for _ in 0..DEFRAGMENT_STEP_LISTED {
            let Some((place, index)) = self.unlisted.pop() else { return };
            let Some(map) = self.maps[index as usize].upgrade() else { continue };

            let found = |block| self.unmoved.push((block, index));
            let below = |place| self.unlisted.push((place, index));
            self.has_met_view |= map.write().list_blocks(place, found, below).is_err();
            if self.unmoved.len() >= listed_max {
                return;
            }
        }
    }

    fn move_blocks(&mut self) {
        let moved_max = self.moved_bytes + DEFRAGMENT_STEP_BYTES;
        for _ in 0..DEFRAGMENT_STEP_BLOCKS {
            let Some((block, index)) = self.unmoved.pop() else { return };
            let Some(map) = self.maps[index as usize].upgrade() else { continue };

            match map.write().move_block(block) {
                Ok(Some((moved, bytes))) => {
                    self.moved_bytes += bytes as u64;
                    // A block in a lower gap would keep its page resident when its new neighbours leave.
                    if moved < block {
                        self.unmoved.push((moved, index));
                    }
                }
                Ok(None) => {}
                Err(SharedWithView) => self.has_met_view = true,
            }
            if self.moved_bytes >= moved_max {
                return;
            }
        }
    }
}
