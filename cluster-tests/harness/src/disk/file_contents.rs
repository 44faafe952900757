//! The contents of one file of the fault-injecting disk, and what survives a power loss. This is an
//! in-memory model that performs no I/O.
//!
//! Writes are collected in layers, each an undo log of the sectors that it overwrote. A power loss rolls
//! the layers back. A successful sync discards the layers that began before it, which makes their writes
//! durable. A failed sync marks them as lost, as Linux does: the pages count as clean and are still
//! readable, but no later sync writes them unless they are written again.

use std::collections::{BTreeMap, BTreeSet};

/// The unit of atomic disk writes, in bytes.
pub const SECTOR_BYTES: usize = 512;

type Sector = [u8; SECTOR_BYTES];

/// The undo log of the writes between two syncs.
#[derive(Debug)]
struct Layer {
    number: u64,
    /// Whether a sync of this layer has begun. Later writes go into the next layer.
    sealed: bool,
    /// Whether a sync of this layer failed.
    lost: bool,
    /// The file's length when the layer began; `None` once a later sync made the length durable.
    length: Option<usize>,
    /// The previous contents of the sectors that this layer wrote, by sector number.
    undo: BTreeMap<usize, Sector>,
}

/// Decides which unsynced data survives a power loss.
pub(super) trait SurvivalPolicy {
    /// Whether this sector reached the disk.
    fn keeps(&mut self, sector: usize) -> bool;
    /// Whether the file's new length reached the disk.
    fn keeps_length(&mut self) -> bool;
}

/// The contents of one file, with the undo logs of its unsynced writes.
#[derive(Debug, Default)]
pub(super) struct Content {
    bytes: Vec<u8>,
    /// Oldest first.
    layers: Vec<Layer>,
    /// The number of the next layer.
    next: u64,
}

impl Content {
    /// Returns the contents that a read sees.
    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Writes at `offset`. Any gap is filled with zeros.
    pub(super) fn write(&mut self, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        self.save_undo(offset, end);
        if end > self.bytes.len() {
            self.bytes.resize(end, 0);
        }
        self.bytes[offset..end].copy_from_slice(bytes);
    }

    /// Truncates the file, or extends it with zeros.
    pub(super) fn resize(&mut self, length: usize) {
        self.save_undo(length.min(self.bytes.len()), self.bytes.len());
        self.bytes.resize(length, 0);
    }

    /// Begins a sync of everything written so far. Returns its ticket, the number of the first layer that
    /// it does not cover, which the caller passes to `end_sync` or `fail_sync`.
    pub(super) fn begin_sync(&mut self) -> u64 {
        if let Some(layer) = self.layers.last_mut() {
            layer.sealed = true;
        }
        self.next
    }

    /// Completes a sync: everything written before `ticket` is durable, except what an earlier failed sync
    /// lost.
    pub(super) fn end_sync(&mut self, ticket: u64) {
        let (synced, kept) =
            std::mem::take(&mut self.layers).into_iter().partition(|l: &Layer| !l.lost && l.number < ticket);
        self.layers = kept;
        let newest = synced.iter().map(|layer| layer.number).max();
        // Sectors that were rewritten and synced after a failed sync are durable after all.
        for lost in self.layers.iter_mut().filter(|layer| layer.lost && Some(layer.number) < newest) {
            lost.length = None;
            for layer in synced.iter().filter(|layer| layer.number > lost.number) {
                lost.undo.retain(|sector, _| !layer.undo.contains_key(sector));
            }
        }
    }

    /// Fails a sync: data written before `ticket` never becomes durable unless it is written again.
    pub(super) fn fail_sync(&mut self, ticket: u64) {
        for layer in self.layers.iter_mut().filter(|layer| layer.number < ticket) {
            layer.lost = true;
        }
    }

    /// Returns the size of the sectors whose current contents are not durable.
    pub(super) fn unsynced_bytes(&self) -> usize {
        let sectors: BTreeSet<_> = self.layers.iter().flat_map(|layer| layer.undo.keys()).collect();
        sectors.len() * SECTOR_BYTES
    }

    /// Simulates a power loss. Unsynced data is rolled back unless `policy` keeps it.
    pub(super) fn lose_power(&mut self, policy: &mut impl SurvivalPolicy) {
        let keeps_length = self.layers.iter().any(|layer| !layer.lost) && policy.keeps_length();
        let mut length = self.bytes.len();
        let mut kept = BTreeSet::new();
        // Undo from newest to oldest. Once a version of a sector survives, older layers must not roll it
        // back.
        for layer in std::mem::take(&mut self.layers).into_iter().rev() {
            for (sector, before) in layer.undo {
                if kept.contains(&sector) || (!layer.lost && policy.keeps(sector)) {
                    kept.insert(sector);
                } else {
                    self.restore_sector(sector, &before);
                }
            }
            length = layer.length.filter(|_| !keeps_length).unwrap_or(length);
        }
        self.bytes.resize(length, 0);
    }

    /// Flips bits of one byte to simulate bit rot; no sync is involved. Returns `false` if the offset is out
    /// of range.
    pub(super) fn flip(&mut self, offset: usize, mask: u8) -> bool {
        self.bytes.get_mut(offset).map(|byte| *byte ^= mask).is_some()
    }

    /// Saves the current contents of a range's sectors in the undo log, once per layer.
    fn save_undo(&mut self, from: usize, to: usize) {
        if self.layers.last().is_none_or(|layer| layer.sealed || layer.lost) {
            let length = Some(self.bytes.len());
            let layer =
                Layer { number: self.next, sealed: false, lost: false, length, undo: BTreeMap::new() };
            self.layers.push(layer);
            self.next += 1;
        }
        let Some(layer) = self.layers.last_mut() else { return };
        for sector in from / SECTOR_BYTES..to.div_ceil(SECTOR_BYTES) {
            layer.undo.entry(sector).or_insert_with(|| copy(&self.bytes, sector));
        }
    }

    fn restore_sector(&mut self, sector: usize, before: &Sector) {
        let at = sector * SECTOR_BYTES;
        let end = at + SECTOR_BYTES;
        if end > self.bytes.len() {
            self.bytes.resize(end, 0);
        }
        self.bytes[at..end].copy_from_slice(before);
    }
}

/// Copies one sector, padded with zeros beyond the end of the file.
fn copy(bytes: &[u8], sector: usize) -> Sector {
    let mut copied = [0; SECTOR_BYTES];
    let from = bytes.get(sector * SECTOR_BYTES..).unwrap_or_default();
    let length = from.len().min(SECTOR_BYTES);
    copied[..length].copy_from_slice(&from[..length]);
    copied
}
