//! Bulk loading: builds slot tables from sorted entries without a lookup per entry. Used for snapshots,
//! imports and slot migration.

use quorate_base::slot::Slot;

use super::hash::KeyHash;
use super::leaf::Leaf;
use super::page::{LOADED_EXTRA_BYTES_MAX, PAGE_BYTES_MAX, PageBuilder};
use super::record::{LargeValue, Record, RecordValue, Stamp, put_head};
use super::slots::Slots;
use super::table::SlotTable;
use super::usage::UsageByNamespace;
use super::{Entry, ExpiryItem, KeyLocation, TtlMap, cost};

/// A page is closed before it grows past this, so that the first writes to a loaded map do not have to split
/// it.
const FILL_BYTES: usize = PAGE_BYTES_MAX / 16 * if cfg!(test) { 11 } else { 13 };
const _: () = assert!(FILL_BYTES + LOADED_EXTRA_BYTES_MAX <= PAGE_BYTES_MAX);

/// Builds [`Slots`] from entries that are added in order of slot, hash and key.
#[derive(Debug, Default)]
pub(crate) struct SlotsBuilder {
    slots: Slots,
    /// The slot of the entries that are being added.
    slot: Slot,
    leaves: Vec<(KeyHash, Leaf)>,
    page: PageBuilder,
    large: Vec<LargeValue>,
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
        self.large.extend(value.into_large());
        self.tally.add(record.key.namespace, cost::removed_entry(record));
    }

    /// Returns everything that was added.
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

/// Stores many keys. If they arrive in the map's order, the tables of empty slots are built in bulk.
#[derive(Debug)]
pub(super) struct BulkLoad(Option<SlotsBuilder>);

impl BulkLoad {
    pub(super) fn new(locations: &[KeyLocation<'_>]) -> Self {
        let in_order = locations
            .is_sorted_by(|one, next| (one.slot, one.hash, one.key) < (next.slot, next.hash, next.key));
        Self(in_order.then(SlotsBuilder::default))
    }

    /// Does the same as [`TtlMap::put`] for the next key. The entry may not be found before [`Self::finish`].
    pub(super) fn put(
        &mut self,
        map: &mut TtlMap,
        at: KeyLocation<'_>,
        stamp: &Stamp,
        entry: &Entry,
        created: bool,
    ) {
        let (content, value) = (&entry.content, RecordValue::Borrowed(&entry.value));
        let Some(builder) = self.0.as_mut().filter(|_| map.state.slots.table(at.slot).is_none()) else {
            return map.put(at, stamp, content, value, created);
        };
        let value = value.of_content(content);
        map.scratch.clear();
        put_head(&mut map.scratch, stamp, at.key, content, value.len());
        builder.push(at.slot, at.hash, &Record::from_validated(&map.scratch), value);
        map.mark_dirty(at);
        map.record_put(at, stamp.version);
        stamp
            .deadline
            .into_iter()
            .for_each(|deadline| map.expiry_index.insert(ExpiryItem::new(deadline, at.slot, at.hash)));
    }

    pub(super) fn finish(self, map: &mut TtlMap) {
        self.0.into_iter().for_each(|builder| map.state.slots.extend(builder.finish()));
    }
}
