//! Bulk loading: builds slot tables from sorted entries without a lookup per entry. Used for snapshots,
//! imports and slot migration. A slot's table is a B⁺-tree. Each leaf has one *page*, an allocation that
//! packs its encoded entries (*records*), and keeps large values outside that page.

use quorate_primitives::slot::Slot;

use super::leaf::Leaf;
use super::page::{LOADED_EXTRA_BYTES_MAX, PAGE_BYTES_MAX, PageBuilder};
use super::record::{LargeValue, Record, RecordValue};
use super::slot_tree::SlotTable;
use super::slots::Slots;
use super::usage;
use super::usage::UsageByNamespace;
use crate::key_hash::KeyHash;

/// Bulk loading fills a page to at most this many bytes, so that the first writes need not split it.
const FILL_BYTES: usize = PAGE_BYTES_MAX / 16 * if cfg!(test) { 11 } else { 13 };
const _: () = assert!(FILL_BYTES + LOADED_EXTRA_BYTES_MAX <= PAGE_BYTES_MAX);

/// Builds [`Slots`] from entries that are added in order of slot, hash and key.
#[derive(Debug, Default)]
pub(crate) struct SlotsBuilder {
    slots: Slots,
    /// The slot of the entries that are being added.
    slot: Slot,
    /// The finished leaves of the slot, each with the hash of its first key.
    leaves: Vec<(KeyHash, Leaf)>,
    page: PageBuilder,
    /// The large values of the records in `page`, in the same order.
    large: Vec<LargeValue>,
    /// The usage (keys and bytes) of the slot's entries so far.
    tally: UsageByNamespace,
}

impl SlotsBuilder {
    /// Adds the next entry: its record and its value, which the caller has validated.
    pub(crate) fn push(&mut self, slot: Slot, hash: KeyHash, record: &Record<'_>, value: RecordValue<'_>) {
        if slot != self.slot {
            self.end_slot();
            self.slot = slot;
        }
        let mut encoded = Vec::new();
        let inline = match &value {
            _ if record.is_large() => &[],
            RecordValue::Collection(collection) => {
                collection.encode(&mut encoded);
                &encoded[..]
            }
            bytes => bytes.as_bytes(),
        };
        if self.page.len() + record.head.len() + inline.len() > FILL_BYTES {
            self.end_leaf();
        }
        self.page.push(hash, &[record.head, inline]);

        // Despite its name, `removed_entry` only summarises a record.
        self.tally.add(record.key.namespace, usage::removed_entry(record, || value.as_bytes()));
        self.large.extend(value.into_large());
    }

    pub(crate) fn finish(mut self) -> Slots {
        self.end_slot();
        self.slots
    }

    fn end_leaf(&mut self) {
        if let Some((hash, page)) = self.page.finish() {
            self.leaves.push((hash, Leaf::new(page, std::mem::take(&mut self.large))));
        }
    }

    fn end_slot(&mut self) {
        self.end_leaf();
        if !self.leaves.is_empty() {
            let leaves = std::mem::take(&mut self.leaves);
            let tally = std::mem::take(&mut self.tally);
            self.slots.put_table(self.slot, SlotTable::of(leaves, tally));
        }
    }
}
