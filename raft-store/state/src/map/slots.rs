//! All slot tables of a map, with their usage totals.
//!
//! Tables are grouped in pages of 64 slots. A page is allocated with its first entry, so an idle group uses
//! almost no memory, and a lookup still finds its table in two steps. Pages and tables are shared with
//! frozen copies, such as the one that a snapshot reads: a clone copies at most 256 pointers, and the first
//! write to a page afterwards copies 64.
//!
//! Each slot also has a *tombstone version*, the highest version of any key that was removed from it. A
//! slot keeps that version even if it has no entries left.

use std::sync::Arc;

use quorate_primitives::slot::{SLOTS, Slot};

use super::defragment::{Path, Visit};
use super::leaf::{EntrySummary, FoundRecord, NewEntry};
use super::slot_tree::{NodeNumber, SlotTable};
use super::tombstone_versions::TombstoneVersions;
use super::usage::{SLOT_OVERHEAD_BYTES, UsageByNamespace};
use crate::key_hash::{KeyHash, KeyRef};

pub(super) const PAGE_SLOTS: usize = 64;
const PAGES: usize = SLOTS as usize / PAGE_SLOTS;
const _: () = assert!(PAGES * PAGE_SLOTS == SLOTS as usize);

/// The tables of [`PAGE_SLOTS`] consecutive slots.
#[derive(Debug, Clone)]
struct SlotPage {
    tables: [Option<Arc<SlotTable>>; PAGE_SLOTS],
    tombstones: TombstoneVersions,
}

impl Default for SlotPage {
    fn default() -> Self {
        Self { tables: [const { None }; PAGE_SLOTS], tombstones: TombstoneVersions::default() }
    }
}

/// All entries of a map.
#[derive(Debug, Clone, Default)]
pub(crate) struct Slots {
    /// The pages of slot tables: empty until the first entry is stored, then [`PAGES`] long.
    pages: Vec<Option<Arc<SlotPage>>>,
    totals: Totals,
}

/// The totals over all entries.
#[derive(Debug, Clone, Default)]
struct Totals {
    usage: UsageByNamespace,
    /// The number of slots that have entries.
    used: u64,
}

impl Slots {
    pub(crate) fn key_count(&self) -> u64 {
        self.usage().all().keys
    }

    pub(crate) fn usage(&self) -> &UsageByNamespace {
        &self.totals.usage
    }

    /// Returns the bytes of all entries and of the slots that have any, by the map's accounting.
    pub(crate) fn bytes(&self) -> u64 {
        self.usage().all().bytes + self.totals.used * SLOT_OVERHEAD_BYTES
    }

    pub(crate) fn table(&self, slot: Slot) -> Option<&SlotTable> {
        let (page, index) = address(slot);
        self.pages.get(page)?.as_ref()?.tables[index].as_deref()
    }

    /// Returns the tombstone version of `slot`: the highest version of a key removed from it, or 0.
    pub(crate) fn tombstone_version(&self, slot: Slot) -> u64 {
        let (page, index) = address(slot);
        self.pages.get(page).and_then(Option::as_ref).map_or(0, |page| page.tombstones.get(index))
    }

    /// Records that keys were removed from `slot`, none of them newer than `version`.
    pub(crate) fn record_tombstone(&mut self, slot: Slot, version: u64) {
        self.page_of(slot).tombstones.raise(address(slot).1, version);
    }

    /// Iterates over the slots that have a tombstone version, in order.
    pub(crate) fn tombstone_versions(&self) -> impl Iterator<Item = (Slot, u64)> {
        let pages = self.pages.iter().zip(0..).filter_map(|(page, number)| Some((page.as_deref()?, number)));
        pages.flat_map(|(page, number)| {
            page.tombstones
                .iter()
                .map(move |(index, version)| ((number * PAGE_SLOTS + index) as Slot, version))
        })
    }

    pub(crate) fn get(&self, slot: Slot, hash: KeyHash, key: KeyRef<'_>) -> Option<FoundRecord<'_>> {
        self.table(slot)?.get(hash, key)
    }

    /// Returns the table of a slot, for changes that do not affect its usage.
    pub(super) fn table_mut(&mut self, slot: Slot) -> Option<&mut SlotTable> {
        self.table_cell(slot).as_mut().map(Arc::make_mut)
    }

    /// Stores an entry, which takes `bytes`. Returns information about the entry that it replaced, if any.
    pub(crate) fn put(&mut self, slot: Slot, entry: NewEntry<'_>, bytes: u64) -> Option<EntrySummary> {
        if self.table(slot).is_none() {
            self.put_table(slot, SlotTable::default());
        }
        let namespace = entry.key.namespace;
        let size = entry.summary(bytes);
        self.totals.usage.add(namespace, size);
        let old = self.table_cell(slot).as_mut().and_then(|table| Arc::make_mut(table).put(entry, bytes));
        if let Some(old) = old {
            self.totals.usage.remove(namespace, old);
        }
        old
    }

    /// Removes a key. A table that a frozen copy shares is copied even if the key is absent.
    pub(crate) fn remove(&mut self, slot: Slot, hash: KeyHash, key: KeyRef<'_>) -> Option<EntrySummary> {
        self.table(slot)?;
        let table = self.table_mut(slot)?;
        let (old, version) = table.remove(hash, key)?;
        let is_empty = table.key_count() == 0;

        self.record_tombstone(slot, version);
        self.totals.usage.remove(key.namespace, old);
        if is_empty {
            self.take(slot);
        }
        Some(old)
    }

    /// Stores a whole table for a slot that has no entries.
    pub(crate) fn put_table(&mut self, slot: Slot, table: SlotTable) {
        self.totals.usage.add_all(table.usage());
        self.totals.used += 1;
        *self.table_cell(slot) = Some(Arc::new(table));
    }

    pub(crate) fn take(&mut self, slot: Slot) -> Option<Arc<SlotTable>> {
        self.table(slot)?;
        let table = self.table_cell(slot).take()?;
        self.totals.usage.subtract_all(table.usage());
        self.totals.used -= 1;
        Some(table)
    }

    /// Moves in all entries of `other`, but not its tombstone versions. No slot may have entries in both.
    pub(crate) fn extend(&mut self, other: Self) {
        self.totals.usage.add_all(&other.totals.usage);
        self.totals.used += other.totals.used;
        for (page, theirs) in other.pages.into_iter().enumerate() {
            let tables = theirs.into_iter().flat_map(|page| Arc::unwrap_or_clone(page).tables).enumerate();
            for (index, table) in tables.filter(|(_, table)| table.is_some()) {
                *self.table_cell((page * PAGE_SLOTS + index) as Slot) = table;
            }
        }
    }

    pub(crate) fn tables(&self) -> impl Iterator<Item = (Slot, &SlotTable)> {
        let pages = self.pages.iter().zip(0..).filter_map(|(page, number)| Some((page.as_deref()?, number)));
        pages.flat_map(|(page, number)| {
            let first = number * PAGE_SLOTS as Slot;
            page.tables.iter().zip(first..).filter_map(|(table, slot)| Some((slot, table.as_deref()?)))
        })
    }

    /// Consumes a frozen copy and yields its tables. A table that the live map has replaced since the
    /// freeze is thus freed as soon as the caller drops it, and not only after the last table.
    pub(crate) fn into_tables(self) -> impl Iterator<Item = Arc<SlotTable>> + Send + use<> {
        self.pages.into_iter().flatten().flat_map(|page| Arc::unwrap_or_clone(page).tables).flatten()
    }

    /// Visits a place for defragmentation. Returns `None` if it is gone or shared.
    pub(super) fn visit(&mut self, path: Path, visit: &mut Visit<'_>) -> Option<()> {
        let (Path::SlotPage(slot) | Path::Node { slot, .. } | Path::List { slot, .. }) = path else {
            for (number, _) in self.pages.iter().enumerate().filter(|(_, page)| page.is_some()) {
                (visit.below)(Path::SlotPage((number * PAGE_SLOTS) as Slot));
            }
            return Some(());
        };
        let (number, index) = address(slot);
        let page = self.pages.get_mut(number)?.as_mut()?;

        if path == Path::SlotPage(slot) {
            (visit.block)(page);
            let tables = visit.enter(page)?.tables.iter().zip(slot..);
            for (_, slot) in tables.filter(|(table, _)| table.is_some()) {
                (visit.below)(Path::Node { slot, node: NodeNumber::TABLE });
            }
            return Some(());
        }

        let table = visit.enter(page)?.tables[index].as_mut()?;
        if matches!(path, Path::Node { node: NodeNumber::TABLE, .. }) {
            (visit.block)(table);
        }
        visit.enter(table)?.visit(path, visit)
    }

    fn table_cell(&mut self, slot: Slot) -> &mut Option<Arc<SlotTable>> {
        &mut self.page_of(slot).tables[address(slot).1]
    }

    fn page_of(&mut self, slot: Slot) -> &mut SlotPage {
        if self.pages.is_empty() {
            self.pages.resize_with(PAGES, || None);
        }
        Arc::make_mut(self.pages[address(slot).0].get_or_insert_default())
    }
}

/// Returns the number of a slot's page, and the slot's index in that page.
fn address(slot: Slot) -> (usize, usize) {
    (usize::from(slot) / PAGE_SLOTS, usize::from(slot) % PAGE_SLOTS)
}
