//! The consumer groups of a stream, stored as four sorted tables that all groups share.
//!
//! A stream therefore consists of a fixed number of lists, and cloning, measuring or comparing it takes
//! constant time however many groups it has. Counts are differences of two indexes.
//!
//! ```text
//! table       row                                              order
//! Groups      group ID, last delivered ID, group name          group ID
//! Consumers   group ID, seen time, active time, consumer       group ID, consumer
//! Pending     group ID, entry ID, time, deliveries, consumer   group ID, entry ID
//! Owners      group ID, entry ID, consumer                     group ID, consumer, entry ID
//! ```

use std::collections::BTreeMap;
use std::ops::Range;

use quorate_primitives::time::UnixTime;
use siphasher::sip::SipHasher13;

use super::{ID_BYTES, StreamId};
use crate::collection::PagedList;

const NUMBER_BYTES: usize = size_of::<u64>();
/// The bytes that a pending entry takes, besides two copies of its consumer's name.
pub(crate) const PENDING_HEAD_BYTES: usize = Table::Pending.head_bytes() + Table::Owners.head_bytes();

/// Identifies a group in the tables. It is a hash of the name, so that equal streams are stored alike
/// whatever their history. A stream refuses a second group with the same hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ConsumerGroupId(u64);

impl ConsumerGroupId {
    fn of(name: &[u8]) -> Self {
        Self(SipHasher13::new_with_keys(0, 0).hash(name))
    }

    fn of_row(row: &[u8]) -> Self {
        Self(number_at(row, 0))
    }

    fn to_bytes(self) -> [u8; NUMBER_BYTES] {
        self.0.to_be_bytes()
    }
}

/// One of the four tables. The rows of a table refer only to tables that are listed before it, so the
/// tables can be validated in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Table {
    Groups,
    Consumers,
    /// The pending entries lists (PEL) of the groups.
    Pending,
    /// The pending entries of each consumer: an index of [`Self::Pending`].
    Owners,
}

/// The sort key of a row, for all tables. The columns by which a table is not ordered are set to their
/// lowest value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct RowKey<'a> {
    group: ConsumerGroupId,
    consumer: &'a [u8],
    id: StreamId,
}

impl<'a> RowKey<'a> {
    fn group(group: ConsumerGroupId) -> Self {
        Self { group, consumer: &[], id: StreamId::ZERO }
    }

    fn consumer(group: ConsumerGroupId, consumer: &'a [u8]) -> Self {
        Self { group, consumer, id: StreamId::ZERO }
    }

    fn pending(group: ConsumerGroupId, id: StreamId) -> Self {
        Self { group, consumer: &[], id }
    }

    fn owner(group: ConsumerGroupId, consumer: &'a [u8], id: StreamId) -> Self {
        Self { group, consumer, id }
    }
}

impl Table {
    pub(crate) const ALL: [Self; 4] = [Self::Groups, Self::Consumers, Self::Pending, Self::Owners];

    /// Returns the size of the columns before the name.
    const fn head_bytes(self) -> usize {
        match self {
            Self::Groups | Self::Owners => NUMBER_BYTES + ID_BYTES,
            Self::Consumers => 3 * NUMBER_BYTES,
            Self::Pending => 3 * NUMBER_BYTES + ID_BYTES,
        }
    }

    fn name(self, row: &[u8]) -> &[u8] {
        row.get(self.head_bytes()..).unwrap_or_default()
    }

    fn key(self, row: &[u8]) -> RowKey<'_> {
        let group = ConsumerGroupId::of_row(row);
        match self {
            Self::Groups => RowKey::group(group),
            Self::Consumers => RowKey::consumer(group, self.name(row)),
            Self::Pending => RowKey::pending(group, entry_id(row)),
            Self::Owners => RowKey::owner(group, self.name(row), entry_id(row)),
        }
    }
}

fn number_at(row: &[u8], offset: usize) -> u64 {
    row.get(offset..).and_then(|rest| rest.first_chunk()).map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

fn entry_id(row: &[u8]) -> StreamId {
    StreamId::from_item(row.get(NUMBER_BYTES..).unwrap_or_default())
}

/// The stored active time of a consumer that has never received an entry. RDB files have the same value.
pub(crate) const NEVER: UnixTime = UnixTime::MAX;

/// When a consumer was last in contact, in Unix milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ConsumerTimes {
    /// The time of the consumer's last attempt to read or claim entries.
    pub(crate) seen_ms: UnixTime,
    /// The time of the last attempt that gave the consumer a pending entry, if any did.
    pub(crate) active_ms: Option<UnixTime>,
}

impl ConsumerTimes {
    pub(crate) fn at(now_ms: UnixTime, is_active: bool) -> Self {
        Self { seen_ms: now_ms, active_ms: is_active.then_some(now_ms) }
    }

    fn from_row(row: &[u8]) -> Self {
        let active_ms =
            Some(UnixTime::from_ms(number_at(row, 2 * NUMBER_BYTES))).filter(|time_ms| *time_ms != NEVER);
        Self { seen_ms: UnixTime::from_ms(number_at(row, NUMBER_BYTES)), active_ms }
    }
}

/// An entry that was delivered to a consumer but not yet acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PendingEntry<'a> {
    pub(crate) id: StreamId,
    pub(crate) delivered_ms: UnixTime,
    pub(crate) delivery_count: u64,
    pub(crate) consumer: &'a [u8],
}

/// The new state of pending entries by ID. `None` removes an entry, if it is pending.
pub(crate) type PendingChanges<'a> = BTreeMap<StreamId, Option<PendingEntry<'a>>>;

impl<'a> PendingEntry<'a> {
    fn from_row(row: &'a [u8]) -> Self {
        Self {
            id: entry_id(row),
            delivered_ms: UnixTime::from_ms(number_at(row, NUMBER_BYTES + ID_BYTES)),
            delivery_count: number_at(row, 2 * NUMBER_BYTES + ID_BYTES),
            consumer: Table::Pending.name(row),
        }
    }

    fn to_row(self, group: ConsumerGroupId) -> Vec<u8> {
        let [time, count] = [self.delivered_ms.as_ms(), self.delivery_count].map(u64::to_be_bytes);
        [&group.to_bytes()[..], &self.id.to_bytes(), &time, &count, self.consumer].concat()
    }
}

/// All consumer groups of a stream. Clones share their pages.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct GroupTables {
    /// The rows of each table, in the order of [`Table::ALL`].
    pub(crate) lists: [PagedList; 4],
}

/// A view of one consumer group.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ConsumerGroup<'a> {
    tables: &'a GroupTables,
    pub(crate) id: ConsumerGroupId,
    pub(crate) name: &'a [u8],
    pub(crate) last_delivered: StreamId,
}

impl GroupTables {
    pub(crate) fn count(&self) -> usize {
        self.list(Table::Groups).len()
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<ConsumerGroup<'_>> {
        let (_, row) = self.find(Table::Groups, RowKey::group(ConsumerGroupId::of(name))).ok()?;
        Some(self.view(row)).filter(|group| group.name == name)
    }

    /// Returns the groups in the order of their IDs.
    pub(crate) fn iter(&self) -> impl Iterator<Item = ConsumerGroup<'_>> {
        self.list(Table::Groups).iter().map(move |row| self.view(row))
    }

    /// Returns the groups in the order of their names.
    pub(crate) fn sorted(&self) -> Vec<ConsumerGroup<'_>> {
        let mut groups: Vec<_> = self.iter().collect();
        groups.sort_unstable_by_key(|group| group.name);
        groups
    }

    /// Adds a group. Returns `None` if it exists, or if another group's name has the same hash.
    pub(crate) fn create(&mut self, name: &[u8], last_delivered: StreamId) -> Option<ConsumerGroupId> {
        let group = ConsumerGroupId::of(name);
        let index = self.find(Table::Groups, RowKey::group(group)).err()?;
        let row = [&group.to_bytes()[..], &last_delivered.to_bytes(), name].concat();
        self.list_mut(Table::Groups).insert(index, &row);
        Some(group)
    }

    pub(crate) fn destroy(&mut self, group: ConsumerGroupId) {
        for table in Table::ALL {
            let rows = self.group_rows(table, group);
            self.list_mut(table).remove(rows);
        }
    }

    pub(crate) fn set_last_delivered(&mut self, group: ConsumerGroupId, id: StreamId) {
        if let Ok((index, row)) = self.find(Table::Groups, RowKey::group(group))
            && entry_id(row) != id
        {
            let row = [&group.to_bytes()[..], &id.to_bytes(), Table::Groups.name(row)].concat();
            self.list_mut(Table::Groups).replace(index, &row);
        }
    }

    /// Updates a consumer's times, and creates the consumer if needed. If `times` has no active time, the
    /// consumer keeps its current one. Returns whether the consumer is new.
    pub(crate) fn touch_consumer(
        &mut self,
        group: ConsumerGroupId,
        consumer: &[u8],
        times: ConsumerTimes,
    ) -> bool {
        let found = self.find(Table::Consumers, RowKey::consumer(group, consumer));
        let active_ms = times.active_ms.or_else(|| ConsumerTimes::from_row(found.ok()?.1).active_ms);
        let [seen, active] =
            [times.seen_ms, active_ms.unwrap_or(NEVER)].map(|time| time.as_ms().to_be_bytes());
        let row = [&group.to_bytes()[..], &seen, &active, consumer].concat();
        let found = found.map(|(index, _)| index);
        match found {
            Ok(index) => self.list_mut(Table::Consumers).replace(index, &row),
            Err(index) => self.list_mut(Table::Consumers).insert(index, &row),
        }
        found.is_err()
    }

    /// Removes a consumer and its pending entries. Returns the number of those.
    pub(crate) fn remove_consumer(&mut self, group: ConsumerGroupId, consumer: &[u8]) -> usize {
        let owned = self.owner_rows(group, consumer, StreamId::ZERO);
        let keys = self.rows(Table::Owners, owned.clone()).map(|row| RowKey::pending(group, entry_id(row)));
        let pending: Vec<usize> = keys.map(|key| self.index_of(Table::Pending, key)).collect();
        self.list_mut(Table::Pending).edit(&pending, &[]);
        self.list_mut(Table::Owners).remove(owned);
        if let Ok((index, _)) = self.find(Table::Consumers, RowKey::consumer(group, consumer)) {
            self.list_mut(Table::Consumers).remove(index..index + 1);
        }
        pending.len()
    }

    /// Adds, replaces and removes pending entries. The caller creates their consumers. Returns how many of
    /// the IDs were pending before.
    pub(crate) fn change_pending(&mut self, group: ConsumerGroupId, changes: &PendingChanges<'_>) -> usize {
        let mut removed = Vec::new();
        let mut added = Vec::new();
        let mut old_owners = Vec::new();
        let mut new_owners = Vec::new();
        for (id, new) in changes {
            let found = self.find(Table::Pending, RowKey::pending(group, *id));
            let (Ok((index, _)) | Err(index)) = found;
            let old_owner = found.ok().map(|(_, row)| Table::Pending.name(row));
            let new_owner = new.map(|entry| entry.consumer);
            removed.extend(old_owner.map(|_| index));
            added.extend(new.map(|entry| (index, entry.to_row(group))));
            if old_owner != new_owner {
                old_owners.extend(
                    old_owner.map(|owner| self.index_of(Table::Owners, RowKey::owner(group, owner, *id))),
                );
                new_owners.extend(new_owner.map(|owner| (owner, *id)));
            }
        }

        old_owners.sort_unstable();
        new_owners.sort_unstable();
        let mut owner_rows = Vec::with_capacity(new_owners.len());
        for (owner, id) in new_owners {
            let row = [&group.to_bytes()[..], &id.to_bytes(), owner].concat();
            owner_rows.push((self.index_of(Table::Owners, RowKey::owner(group, owner, id)), row));
        }

        self.list_mut(Table::Pending).edit(&removed, &added);
        self.list_mut(Table::Owners).edit(&old_owners, &owner_rows);
        removed.len()
    }

    #[cfg(test)]
    fn check(&self) -> Result<(), &'static str> {
        Table::ALL.into_iter().try_for_each(|table| self.check_rows(table, 0))?;
        self.check_counts()
    }

    /// Checks the rows of a table from index `start` on.
    pub(crate) fn check_rows(&self, table: Table, start: usize) -> Result<(), &'static str> {
        let mut previous = start.checked_sub(1).and_then(|index| self.list(table).get(index));
        for row in self.list(table).iter_from(start) {
            self.check_row(table, previous.replace(row), row)?;
        }
        Ok(())
    }

    /// Checks a row against the one before it and against the earlier tables.
    fn check_row(&self, table: Table, previous: Option<&[u8]>, row: &[u8]) -> Result<(), &'static str> {
        let is_in_order = previous.is_none_or(|previous| table.key(previous) < table.key(row));
        if row.len() < table.head_bytes() || !is_in_order {
            return Err("stream: a consumer group, consumer or pending entry is malformed or out of order");
        }
        let group = ConsumerGroupId::of_row(row);
        let name = table.name(row);
        let (is_met, violation) = match table {
            Table::Groups => {
                (group == ConsumerGroupId::of(name), "stream: a consumer group has the wrong ID")
            }
            Table::Consumers => (
                self.find(Table::Groups, RowKey::group(group)).is_ok(),
                "stream: a consumer has no consumer group",
            ),
            Table::Pending => (
                self.find(Table::Consumers, RowKey::consumer(group, name)).is_ok(),
                "stream: a pending entry has no consumer",
            ),
            Table::Owners => (
                self.pending(group, entry_id(row)).is_some_and(|entry| entry.consumer == name),
                "stream: a consumer has an entry that is not pending",
            ),
        };
        if is_met { Ok(()) } else { Err(violation) }
    }

    /// Checks the one invariant that [`Self::check_rows`] cannot: every row of the `Pending` table has a
    /// row in the `Owners` table.
    pub(crate) fn check_counts(&self) -> Result<(), &'static str> {
        let is_met = self.list(Table::Pending).len() == self.list(Table::Owners).len();
        if is_met { Ok(()) } else { Err("stream: a pending entry has no consumer") }
    }

    fn list(&self, table: Table) -> &PagedList {
        &self.lists[table as usize]
    }

    fn list_mut(&mut self, table: Table) -> &mut PagedList {
        &mut self.lists[table as usize]
    }

    fn view<'a>(&'a self, row: &'a [u8]) -> ConsumerGroup<'a> {
        let name = Table::Groups.name(row);
        ConsumerGroup { tables: self, id: ConsumerGroupId::of_row(row), name, last_delivered: entry_id(row) }
    }

    fn pending(&self, group: ConsumerGroupId, id: StreamId) -> Option<PendingEntry<'_>> {
        let (_, row) = self.find(Table::Pending, RowKey::pending(group, id)).ok()?;
        Some(PendingEntry::from_row(row))
    }

    /// Returns the row with this key and its index, or else its insertion index.
    fn find(&self, table: Table, key: RowKey<'_>) -> Result<(usize, &[u8]), usize> {
        self.list(table).search_by(|row| table.key(row).cmp(&key))
    }

    /// Returns the index of the first row with this key or a larger one.
    fn index_of(&self, table: Table, key: RowKey<'_>) -> usize {
        let (Ok((index, _)) | Err(index)) = self.find(table, key);
        index
    }

    fn rows(&self, table: Table, range: Range<usize>) -> impl Iterator<Item = &[u8]> {
        self.list(table).iter_from(range.start).take(range.len())
    }

    fn group_rows(&self, table: Table, group: ConsumerGroupId) -> Range<usize> {
        let list = self.list(table);
        let start = list.partition_point(|row| ConsumerGroupId::of_row(row) < group);
        start..list.partition_point(|row| ConsumerGroupId::of_row(row) <= group)
    }

    /// Returns the rows of a consumer's pending entries from `start` on.
    fn owner_rows(&self, group: ConsumerGroupId, consumer: &[u8], start: StreamId) -> Range<usize> {
        let last = RowKey::owner(group, consumer, StreamId::MAX);
        let end = self.list(Table::Owners).partition_point(|row| Table::Owners.key(row) <= last);
        self.index_of(Table::Owners, RowKey::owner(group, consumer, start))..end
    }
}

impl<'a> ConsumerGroup<'a> {
    pub(crate) fn consumer_count(self) -> usize {
        self.tables.group_rows(Table::Consumers, self.id).len()
    }

    pub(crate) fn has_consumer(self, consumer: &[u8]) -> bool {
        self.tables.find(Table::Consumers, RowKey::consumer(self.id, consumer)).is_ok()
    }

    /// Iterates over the consumers in the order of their names, each with its times.
    pub(crate) fn consumers(self) -> impl Iterator<Item = (&'a [u8], ConsumerTimes)> {
        let rows = self.tables.rows(Table::Consumers, self.tables.group_rows(Table::Consumers, self.id));
        rows.map(|row| (Table::Consumers.name(row), ConsumerTimes::from_row(row)))
    }

    /// Returns the number of pending entries of all consumers.
    pub(crate) fn pending_len(self) -> usize {
        self.tables.group_rows(Table::Pending, self.id).len()
    }

    /// Returns the number of pending entries of one consumer.
    pub(crate) fn pending_count(self, consumer: &[u8]) -> usize {
        self.tables.owner_rows(self.id, consumer, StreamId::ZERO).len()
    }

    /// Returns the lowest and the highest pending ID.
    pub(crate) fn pending_bounds(self) -> Option<(StreamId, StreamId)> {
        let mut rows = self.tables.group_rows(Table::Pending, self.id);
        let first = rows.next()?;
        let id_at = |index| self.tables.list(Table::Pending).get(index).map(entry_id);
        id_at(first).zip(id_at(rows.next_back().unwrap_or(first)))
    }

    pub(crate) fn pending(self, id: StreamId) -> Option<PendingEntry<'a>> {
        self.tables.pending(self.id, id)
    }

    /// Iterates over the pending entries from `start` on.
    pub(crate) fn pending_from(self, start: StreamId) -> impl Iterator<Item = PendingEntry<'a>> {
        let first = self.tables.index_of(Table::Pending, RowKey::pending(self.id, start));
        let rows = self.tables.list(Table::Pending).iter_from(first);
        rows.take_while(move |row| ConsumerGroupId::of_row(row) == self.id).map(PendingEntry::from_row)
    }

    /// Iterates over the pending entries of one consumer from `start` on.
    pub(crate) fn pending_of(
        self,
        consumer: &[u8],
        start: StreamId,
    ) -> impl Iterator<Item = PendingEntry<'a>> + use<'a> {
        let rows = self.tables.rows(Table::Owners, self.tables.owner_rows(self.id, consumer, start));
        rows.filter_map(move |row| self.pending(entry_id(row)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NAMES: [&[u8]; 3] = [b"", b"a", b"ab"];

    proptest! {
        #[test]
        fn pending_entries_match_model(
            steps in prop::collection::vec(
                (0..3_usize, 0..3_usize, 0..8_u8, prop::collection::vec((0..30_u64, any::<bool>()), 0..8)),
                1..30,
            )
        ) {
            let mut tables = GroupTables::default();
            let mut model = BTreeMap::<(usize, StreamId), PendingEntry>::new();

            // `number` and `consumer` select the names of a consumer group and of a consumer. Action 0
            // destroys the group, 1 removes the consumer, and the others add and remove pending entries.
            for (number, consumer, action, ids) in steps {
                let name = NAMES[number];
                let consumer = NAMES[consumer];
                tables.create(name, StreamId::ZERO);
                let group = ConsumerGroupId::of(name);
                let before = model.len();
                if action == 0 {
                    tables.destroy(group);
                    model.retain(|(of, _), _| *of != number);
                } else if action == 1 {
                    model.retain(|(of, _), entry| *of != number || entry.consumer != consumer);
                    prop_assert_eq!(tables.remove_consumer(group, consumer), before - model.len());
                } else {
                    let mut changes = PendingChanges::new();
                    for (ms, is_added) in ids {
                        let id = StreamId { ms, seq: 0 };
                        let entry = PendingEntry { id, delivered_ms: UnixTime::from_ms(ms), delivery_count: 2, consumer };
                        changes.insert(id, is_added.then_some(entry));
                        model.remove(&(number, id));
                        model.extend(is_added.then_some(((number, id), entry)));
                    }
                    tables.touch_consumer(group, consumer, ConsumerTimes::at(UnixTime::from_ms(7), true));
                    tables.change_pending(group, &changes);
                }
                prop_assert_eq!(tables.check(), Ok(()));
            }
            for (number, name) in NAMES.into_iter().enumerate() {
                let Some(group) = tables.get(name) else { continue };
                let all: Vec<_> = model.iter().filter(|((of, _), _)| *of == number).map(|(_, entry)| *entry).collect();
                prop_assert!(group.pending_from(StreamId::ZERO).eq(all.iter().copied()));
                prop_assert_eq!(group.pending_len(), all.len());
                prop_assert_eq!(group.pending_bounds(), all.first().zip(all.last()).map(|(first, last)| (first.id, last.id)));
                for consumer in NAMES {
                    let own: Vec<_> = all.iter().copied().filter(|entry| entry.consumer == consumer).collect();
                    prop_assert_eq!(group.pending_count(consumer), own.len());
                    prop_assert!(group.pending_of(consumer, StreamId::ZERO).eq(own));
                }
            }
        }
    }
}
