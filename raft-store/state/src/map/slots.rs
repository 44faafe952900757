//! All slot tables of a map, with their sums.
//!
//! The tables are in pages of 64 slots. A page is created with its first entry, so an idle group takes almost
//! no memory. A look-up still finds its table in two steps. Pages and tables are shared with frozen copies:
//! cloning copies at most 256 addresses, and the first write to a page after that copies 64. When a key is
//! removed, its slot remembers the version (`removed.rs`), even if the slot has no entries left.

use std::sync::Arc;

use super::cost::SLOT_OVERHEAD_BYTES;
use super::hash::{KeyHash, KeyRef};
use super::leaf::{Draft, FoundRecord, Gone};
use super::tombstone_versions::Removed;
use super::table::SlotKeys;
use super::usage::Tally;
use quorate_base::slot::{SLOTS, Slot};

pub(super) const PAGE_SLOTS: usize = 64;
const PAGES: usize = SLOTS as usize / PAGE_SLOTS;
const _: () = assert!(PAGES * PAGE_SLOTS == SLOTS as usize);

/// The tables of [`PAGE_SLOTS`] consecutive slots.
#[derive(Debug, Clone)]
struct SlotPage {
    tables: [Option<Arc<SlotKeys>>; PAGE_SLOTS],
    removed: Removed,
}

/// All entries of a map.
#[derive(Debug, Clone, Default)]
pub(crate) struct Slots {
    /// Empty until the first entry comes, then [`PAGES`] long.
    pages: Vec<Option<Arc<SlotPage>>>,
    sums: Sums,
}

/// The sums of all entries.
#[derive(Debug, Clone, Default)]
pub(super) struct Sums {
    tally: Tally,
    /// The number of slots that have entries.
    used: u64,
}

impl Slots {
    /// Returns the number of entries.
    pub(crate) fn items(&self) -> u64 {
        self.tally().all().keys
    }

    /// Returns the sums of each namespace.
    pub(crate) fn tally(&self) -> &Tally {
        &self.sums.tally
    }

    pub(super) fn sums(&self) -> &Sums {
        &self.sums
    }

    /// Returns the bytes of all entries and of the slots that have any, by the map's accounting.
    pub(crate) fn bytes(&self) -> u64 {
        self.tally().all().bytes + self.sums.used * SLOT_OVERHEAD_BYTES
    }

    /// Returns the entries of `slot`, or `None` if it has none.
    pub(crate) fn table(&self, slot: Slot) -> Option<&SlotKeys> {
        let (page, place) = address(slot);
        self.pages.get(page)?.as_ref()?.tables[place].as_deref()
    }

    /// Returns the largest version among the keys that were removed from `slot`, or 0 if none was removed.
    pub(crate) fn removed(&self, slot: Slot) -> u64 {
        let (page, place) = address(slot);
        self.pages.get(page).and_then(Option::as_ref).map_or(0, |page| page.removed.of(place))
    }

    /// Records that keys were removed from `slot`, none of them newer than `version`.
    pub(crate) fn note_removed(&mut self, slot: Slot, version: u64) {
        self.page_of(slot).removed.raise(address(slot).1, version);
    }

    /// Returns the slots from which keys were removed, in order, each with the version that [`Self::removed`]
    /// returns.
    pub(crate) fn all_removed(&self) -> impl Iterator<Item = (Slot, u64)> {
        let pages = self.pages.iter().zip(0..).filter_map(|(page, number)| Some((page.as_deref()?, number)));
        pages.flat_map(|(page, number)| {
            page.removed.iter().map(move |(place, version)| ((number * PAGE_SLOTS + place) as Slot, version))
        })
    }

    pub(crate) fn get(&self, slot: Slot, hash: KeyHash, key: KeyRef<'_>) -> Option<FoundRecord<'_>> {
        self.table(slot)?.get(hash, key)
    }

    /// Returns the table of a slot, for changes that leave its sums as they are.
    pub(super) fn table_mut(&mut self, slot: Slot) -> Option<&mut SlotKeys> {
        self.place_of(slot).as_mut().map(Arc::make_mut)
    }

    /// Stores an entry, which takes `bytes`. Returns information about the entry that it replaced, if any.
    pub(crate) fn put(&mut self, slot: Slot, draft: Draft<'_>, bytes: u64) -> Option<Gone> {
        if self.table(slot).is_none() {
            self.put_table(slot, SlotKeys::default());
        }
        let (namespace, size) = (draft.key.namespace, draft.size(bytes));
        self.sums.tally.add(namespace, size);
        let gone = self.place_of(slot).as_mut().and_then(|table| Arc::make_mut(table).put(draft, bytes));
        gone.into_iter().for_each(|gone| self.sums.tally.remove(namespace, gone));
        gone
    }

    pub(crate) fn remove(&mut self, slot: Slot, hash: KeyHash, key: KeyRef<'_>) -> Option<Gone> {
        let version = self.get(slot, hash, key)?.record.stamp.version;
        self.note_removed(slot, version);
        let table = Arc::make_mut(self.place_of(slot).as_mut()?);
        let gone = table.remove(hash, key);
        let is_empty = table.items() == 0;
        gone.into_iter().for_each(|gone| self.sums.tally.remove(key.namespace, gone));
        if is_empty {
            drop(self.take(slot));
        }
        gone
    }

    /// Stores a whole table for a slot that has no entries.
    pub(crate) fn put_table(&mut self, slot: Slot, table: SlotKeys) {
        self.sums.tally.add_all(table.tally());
        self.sums.used += 1;
        *self.place_of(slot) = Some(Arc::new(table));
    }

    /// Removes and returns all entries of `slot`.
    pub(crate) fn take(&mut self, slot: Slot) -> Option<Arc<SlotKeys>> {
        self.table(slot)?;
        let table = self.place_of(slot).take()?;
        self.sums.tally.subtract_all(table.tally());
        self.sums.used -= 1;
        Some(table)
    }

    /// Takes over all entries of `other`. No slot may have entries in both.
    pub(crate) fn extend(&mut self, other: Self) {
        self.sums.tally.add_all(&other.sums.tally);
        self.sums.used += other.sums.used;
        for (page, theirs) in other.pages.into_iter().enumerate() {
            let tables = theirs.into_iter().flat_map(|page| Arc::unwrap_or_clone(page).tables).enumerate();
            for (place, table) in tables.filter(|(_, table)| table.is_some()) {
                *self.place_of((page * PAGE_SLOTS + place) as Slot) = table;
            }
        }
    }

    /// Splits everything into `parts` parts; [`Self::part_of`] returns the part of a slot. Each part can be
    /// changed by itself. Its sums start as those of the whole, and [`Self::join`] computes the new sums of
    /// the whole from them.
    pub(super) fn split(&mut self, parts: usize) -> Vec<Self> {
        let Self { pages, sums } = std::mem::take(self);
        if parts == 1 {
            return vec![Self { pages, sums }];
        }
        let none = || Self { pages: pages.iter().map(|_| None).collect(), sums: sums.clone() };
        let mut split: Vec<Self> = (0..parts).map(|_| none()).collect();
        for (number, page) in pages.into_iter().enumerate() {
            split[number % parts].pages[number] = page;
        }
        split
    }

    /// Returns which of `parts` parts holds the entries of `slot`.
    pub(super) fn part_of(slot: Slot, parts: usize) -> usize {
        address(slot).0 % parts
    }

    /// Joins the parts that [`Self::split`] made. `before` are the sums of the whole at that time.
    pub(super) fn join(parts: Vec<Self>, before: &Sums) -> Self {
        let mut whole = Self { pages: Vec::new(), sums: before.clone() };
        for part in parts {
            whole.sums.tally.add_all(&part.sums.tally);
            whole.sums.tally.subtract_all(&before.tally);
            whole.sums.used = whole.sums.used + part.sums.used - before.used;
            if whole.pages.is_empty() {
                whole.pages = part.pages;
                continue;
            }
            let pages = whole.pages.iter_mut().zip(part.pages);
            pages.filter(|(_, theirs)| theirs.is_some()).for_each(|(page, theirs)| *page = theirs);
        }
        whole
    }

    /// Returns all tables with entries, in order of their slots.
    pub(crate) fn tables(&self) -> impl Iterator<Item = (Slot, &SlotKeys)> {
        let places = self.pages.iter().zip(0..).filter_map(|(page, number)| Some((page.as_deref()?, number)));
        places.flat_map(|(page, number)| {
            let first = number * PAGE_SLOTS as Slot;
            page.tables.iter().zip(first..).filter_map(|(table, slot)| Some((slot, table.as_deref()?)))
        })
    }

    /// Returns the same tables one by one, and keeps none of them. So tables that the map has copied since
    /// the freeze are freed on the way.
    pub(crate) fn into_tables(self) -> impl Iterator<Item = Arc<SlotKeys>> + Send + use<> {
        self.pages.into_iter().flatten().flat_map(|page| Arc::unwrap_or_clone(page).tables).flatten()
    }

    fn place_of(&mut self, slot: Slot) -> &mut Option<Arc<SlotKeys>> {
        &mut self.page_of(slot).tables[address(slot).1]
    }

    fn page_of(&mut self, slot: Slot) -> &mut SlotPage {
        if self.pages.is_empty() {
            self.pages.resize_with(PAGES, || None);
        }
        let empty =
            || Arc::new(SlotPage { tables: [const { None }; PAGE_SLOTS], removed: Removed::default() });
        Arc::make_mut(self.pages[address(slot).0].get_or_insert_with(empty))
    }
}

fn address(slot: Slot) -> (usize, usize) {
    (usize::from(slot) / PAGE_SLOTS, usize::from(slot) % PAGE_SLOTS)
}
