//! The change buffer: a group's most recent key changes, for watchers.
//!
//! Every replica keeps one, since all apply the same log, so a watcher can resume on any node, even after a
//! failover. A position identifies a log entry and one of its changes, and means the same on every replica.
//! Changes replayed at startup or installed from a snapshot are not buffered.
//! The oldest changes are dropped (*compacted*) when the buffer is full. A *revision* is the value of the
//! counter that numbers the group's writes (its `version`) when a change became visible.

pub(crate) mod blocked_keys;
mod history;
pub(crate) mod keyspace_events;
pub(crate) mod lock_queues;
pub(crate) mod ownership;
pub(crate) mod wait_table;

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use quorate_config::resource_plan::MemoryPlan;
use quorate_primitives::key::{Key, NAMESPACE_BYTES};
use quorate_primitives::slot::{Slot, slot_of};
use quorate_state::command::SkipVersions;
use quorate_state::map::{ChangeKind, ChangeRecord, Revision, TtlMap};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use self::history::{ChangeHistory, PackedChange};
use self::ownership::SlotOwnership;
use crate::limits::CHANGES_PAGE_MAX;

/// The position of a change in a group's log, or a position between two changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct ChangePosition {
    /// The index of the log entry, shifted as `index_of` describes.
    pub index: u64,
    /// The number of the change in the entry.
    pub item: u32,
}

impl ChangePosition {
    /// Returns the `index` of a position in the log entry at `log_index`, given the map's `version` after
    /// that entry. After a majority has lost entries, the group reuses log indexes, but skips a range of
    /// versions. Adding the size of that skip makes watch positions from before the loss count as
    /// compacted.
    pub(crate) fn index_of(log_index: u64, version: u64) -> u64 {
        log_index + SkipVersions::before(version)
    }

    /// Returns the position after all changes of an entry.
    pub fn end_of(index: u64) -> Self {
        Self { index, item: u32::MAX }
    }
}

/// The keys of a watch: a single key, or all keys with a prefix. Both include the namespace, as in
/// [`Key::as_bytes`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WatchedKeys {
    /// Exactly this key.
    One(Vec<u8>),
    /// All keys that begin with these bytes.
    Prefix(Vec<u8>),
}

impl WatchedKeys {
    /// Returns the slot of a single key.
    pub fn slot(&self) -> Option<Slot> {
        let Self::One(key) = self else { return None };
        key.get(NAMESPACE_BYTES..).map(slot_of)
    }

    /// Returns whether a change may affect these keys.
    pub fn include(&self, change: &ChangeRecord) -> bool {
        self.include_kind(&change.kind)
    }

    fn include_packed(&self, change: &PackedChange<'_>) -> bool {
        match change.subject() {
            Ok(key) => self.include_key(key),
            Err(kind) => self.include_kind(kind),
        }
    }

    fn include_key(&self, key: &[u8]) -> bool {
        match self {
            Self::One(watched) => key == watched,
            Self::Prefix(watched) => key.starts_with(watched),
        }
    }

    fn include_kind(&self, kind: &ChangeKind) -> bool {
        let (Self::One(watched) | Self::Prefix(watched)) = self;
        match (kind, self) {
            (ChangeKind::Put(key) | ChangeKind::Removed(key, _), _) => self.include_key(key.as_bytes()),
            (
                ChangeKind::Flushed(_, slots)
                | ChangeKind::Invalidated(_, slots)
                | ChangeKind::AcquiredSlots(_, _, slots),
                _,
            ) if self.slot().is_some_and(|slot| !slots.contains(slot)) => false,
            (ChangeKind::Flushed(Some(namespace), _), _) => {
                watched.is_empty() || watched.starts_with(&namespace.to_be_bytes())
            }
            // An invalidated prefix reveals part of key names, so watchers of other keys must not see it.
            (ChangeKind::Invalidated(invalidation, _), _) if invalidation.is_prefix() => {
                let prefix = [&invalidation.namespace().to_be_bytes()[..], invalidation.name()].concat();
                watched.starts_with(&prefix) || matches!(self, Self::Prefix(_)) && prefix.starts_with(watched)
            }
            (ChangeKind::Invalidated(invalidation, _), _) => {
                watched.is_empty() || watched.starts_with(&invalidation.namespace().to_be_bytes())
            }
            (ChangeKind::Flushed(None, _) | ChangeKind::AcquiredSlots(..), _) => true,
        }
    }
}

/// A request for the changes after a position.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangesAfter {
    /// The end of the previous page. If `None`, the result is an empty page at the current end.
    pub after: Option<ChangePosition>,
    /// The keys whose changes are returned.
    pub keys: WatchedKeys,
    /// If set, the page has at most one change: the last migration of the keys to this group up to this
    /// revision. If that is still buffered, the changes before it may have been compacted.
    pub last_migration_until: Option<Revision>,
}

impl ChangesAfter {
    /// Requests the changes of `keys`.
    pub fn new(after: Option<ChangePosition>, keys: WatchedKeys) -> Self {
        Self { after, keys, last_migration_until: None }
    }

    /// Returns the key, if the request is for a single one.
    pub fn key(&self) -> Option<Key> {
        let WatchedKeys::One(key) = &self.keys else { return None };
        Key::from_stored(key.clone().into()).ok()
    }
}

/// A change with its position.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PositionedChange {
    /// The position in the group's sequence of changes.
    pub position: ChangePosition,
    /// The change to one key.
    pub change: ChangeRecord,
}

/// One page of a group's change feed, up to the position `end`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangesPage {
    /// The changes of the watched keys, oldest first.
    pub changes: Vec<PositionedChange>,
    /// The position after which the next page starts.
    pub end: ChangePosition,
    /// The revision up to which the changes are complete at `end`.
    pub revision: Revision,
    /// The group's slots when the page was read, which is later than `end` if the page is full.
    pub ownership: Box<SlotOwnership>,
}

/// State shared by the change buffers of a node: the number of buffers that split the memory limit, and a
/// change notification.
#[derive(Debug)]
pub struct ChangeNotifier {
    bytes_max: usize,
    groups: AtomicUsize,
    changed: Notify,
}

impl Default for ChangeNotifier {
    fn default() -> Self {
        Self::new(&MemoryPlan::default())
    }
}

impl ChangeNotifier {
    /// Creates the state of a node, with the memory limit that `plan` sets.
    pub fn new(plan: &MemoryPlan) -> Self {
        Self { bytes_max: plan.change_bytes as usize, groups: AtomicUsize::new(0), changed: Notify::new() }
    }

    /// Resolves when a key of any group has changed after this call.
    pub fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }
}

/// The change buffer of one group.
#[derive(Debug)]
pub(crate) struct ChangeBuffer {
    shared: Arc<ChangeNotifier>,
    buffer: Mutex<BufferedChanges>,
}

#[derive(Debug, Default)]
struct BufferedChanges {
    /// The index of the next entry. All changes between `compacted` and that entry are buffered.
    next: u64,
    /// The position up to which changes are no longer available.
    compacted: ChangePosition,
    changes: ChangeHistory,
}

impl BufferedChanges {
    fn last_migration(
        &self,
        after: ChangePosition,
        until: Revision,
        keys: &WatchedKeys,
    ) -> Option<PositionedChange> {
        let migration = self.changes.after(after).rfind(|change| {
            matches!(change.subject(), Err(ChangeKind::AcquiredSlots(..)))
                && change.revision() <= until
                && keys.include_packed(change)
        });
        migration.map(|change| change.unpack())
    }
}

impl ChangeBuffer {
    pub(crate) fn new(shared: Arc<ChangeNotifier>) -> Self {
        shared.groups.fetch_add(1, Relaxed);
        Self { shared, buffer: Mutex::default() }
    }

    /// Makes the entry with the index `to` continue the buffered changes, if one with the index `from` would.
    pub(crate) fn renumber_next(&self, from: u64, to: u64) {
        let mut buffer = self.buffer.lock();
        if buffer.next == from {
            buffer.next = to;
        }
    }

    /// Buffers the changes of an applied entry. `index` is shifted as `ChangePosition::index_of` describes.
    pub(crate) fn add(&self, index: u64, changes: Vec<ChangeRecord>) {
        let share = self.shared.bytes_max / self.shared.groups.load(Relaxed).max(1);
        let has_changes = !changes.is_empty();
        let mut buffer = self.buffer.lock();

        // Entries were skipped, for example by a snapshot, so everything before this one counts as
        // compacted.
        if index != buffer.next {
            *buffer = BufferedChanges { compacted: before(index), ..BufferedChanges::default() };
        }
        buffer.next = index + 1;
        for (item, change) in (0..).zip(changes) {
            buffer.changes.push(ChangePosition { index, item }, change, share);
        }
        if let Some(position) = buffer.changes.shrink_to(share) {
            buffer.compacted = position;
        }
        drop(buffer);
        if has_changes {
            self.wake_watches();
        }
    }

    pub(crate) fn wake_watches(&self) {
        self.shared.changed.notify_waiters();
    }

    /// Returns the next page of changes, or `None` if some of them have been compacted. The caller holds the
    /// map's lock, and `applied` is the last entry applied to it.
    pub(crate) fn page(&self, map: &TtlMap, applied: u64, request: &ChangesAfter) -> Option<ChangesPage> {
        let applied = ChangePosition::index_of(applied, map.version());
        let end = ChangePosition::end_of(applied);
        let after = request.after.unwrap_or(end);
        let ownership = Box::new(SlotOwnership::of(map));
        let mut page =
            ChangesPage { changes: Vec::new(), end: end.max(after), revision: map.revision(), ownership };

        if after >= end {
            return Some(page);
        }

        let buffer = self.buffer.lock();

        // The last applied entry is not buffered: it was replayed at startup or came in a snapshot.
        if buffer.next <= applied {
            return None;
        }

        if let Some(until) = request.last_migration_until {
            let migration = buffer.last_migration(after, until, &request.keys);
            if migration.is_none() && after < buffer.compacted {
                return None;
            }
            page.changes.extend(migration);
            return Some(page);
        }

        if after < buffer.compacted {
            return None;
        }
        for change in buffer.changes.after(after) {
            if page.changes.len() >= CHANGES_PAGE_MAX {
                page.end = page.changes.last()?.position;
                page.revision = change.revision().previous();
                break;
            }
            if request.keys.include_packed(&change) {
                page.changes.push(change.unpack());
            }
        }

        Some(page)
    }
}

impl Drop for ChangeBuffer {
    fn drop(&mut self) {
        self.shared.groups.fetch_sub(1, Relaxed);
    }
}

/// Returns the position after all changes of the previous entry.
fn before(index: u64) -> ChangePosition {
    index.checked_sub(1).map_or(ChangePosition::default(), ChangePosition::end_of)
}

#[cfg(test)]
mod tests {
    use quorate_primitives::time::{GroupTime, UnixTime};
    use quorate_state::command::{BatchBuilder, Command, Invalidation};

    use super::*;

    fn put(number: u64) -> ChangeRecord {
        let key = Key::new(0, format!("key:{number}").as_bytes()).unwrap();
        ChangeRecord {
            kind: ChangeKind::Put(key),
            version: number,
            revision: Revision(number),
            time_ms: GroupTime::ZERO,
        }
    }

    /// Returns a query for the changes after item `item` of log entry `index`, to keys with the prefix
    /// `keys`. An item of `u32::MAX` is the end of the entry. The two zero bytes before the prefix are
    /// namespace 0.
    fn after(index: u64, item: u32, keys: &[u8]) -> ChangesAfter {
        let keys = WatchedKeys::Prefix([&[0, 0], keys].concat());
        ChangesAfter::new(Some(ChangePosition { index, item }), keys)
    }

    fn versions(page: Option<ChangesPage>) -> Option<Vec<u64>> {
        page.map(|page| page.changes.iter().map(|positioned| positioned.change.version).collect())
    }

    #[test]
    fn page_starts_after_position_and_filters_by_key() {
        let map = TtlMap::new();
        let recent = ChangeBuffer::new(Arc::default());
        recent.add(0, vec![]);
        recent.add(1, vec![put(1), put(2)]);
        recent.add(2, vec![put(10)]);
        let page = |after| versions(recent.page(&map, 2, &after));
        assert_eq!(page(after(0, 0, b"")), Some(vec![1, 2, 10]));
        assert_eq!(page(after(1, 0, b"")), Some(vec![2, 10]));
        assert_eq!(page(after(1, u32::MAX, b"")), Some(vec![10]));
        assert_eq!(page(after(0, 0, b"key:1")), Some(vec![1, 10]));
        let one = ChangesAfter { keys: WatchedKeys::One(b"\0\0key:1".into()), ..after(0, 0, b"") };
        assert_eq!(page(one), Some(vec![1]));
        let ahead = recent.page(&map, 2, &after(7, 3, b"")).unwrap();
        assert_eq!(
            (ahead.changes.len(), ahead.end),
            (0, ChangePosition { index: 7, item: 3 }),
            "this replica lags behind the position"
        );
    }

    #[test]
    fn prefix_invalidation_is_hidden_from_watchers_of_other_keys() {
        let what = ChangeKind::Invalidated(
            Invalidation::Prefix(0, "user:1".into()),
            quorate_state::map::SlotSet::all(),
        );
        let change = ChangeRecord { kind: what, version: 1, revision: Revision(1), time_ms: GroupTime::ZERO };
        let sees = |prefix: &[u8]| after(0, 0, prefix).keys.include(&change);
        assert!(sees(b"") && sees(b"user:") && sees(b"user:12") && !sees(b"user:2") && !sees(b"other"));
        assert!(!WatchedKeys::One(b"\0\0user".into()).include(&change));
    }

    #[test]
    fn position_in_lost_entries_is_compacted_despite_index_reuse() {
        let mut map = TtlMap::new();
        let recent = ChangeBuffer::new(Arc::default());
        let mut packer = BatchBuilder::new();
        recent.add(0, vec![]);

        // A group skips versions after a majority has lost entries. That shifts all later positions, so the
        // plain index 5 below is a position from before the loss.
        packer.push(&Command::SkipVersions(SkipVersions));
        map.apply(&packer.finish(GroupTime::from_ms(1), UnixTime::from_ms(1))).unwrap();
        for index in 1..=9 {
            recent.add(ChangePosition::index_of(index, map.version()), vec![put(index)]);
        }
        assert_eq!(recent.page(&map, 9, &after(5, u32::MAX, b"")), None);
        let since = after(ChangePosition::index_of(8, map.version()), u32::MAX, b"");
        assert_eq!(versions(recent.page(&map, 9, &since)), Some(vec![9]));
    }

    #[test]
    fn compacted_or_unbuffered_changes_are_reported() {
        let map = TtlMap::new();
        let recent = ChangeBuffer::new(Arc::default());
        recent.add(8, vec![put(1)]);

        // A page of `None` means that the changes after the position are no longer available.
        let page = |applied, index| recent.page(&map, applied, &after(index, u32::MAX, b""));
        assert_eq!(versions(page(8, 7)), Some(vec![1]));
        assert_eq!(page(8, 6), None, "earlier entries were replayed at startup");
        assert_eq!(page(9, 8), None, "the next entry was not buffered either");

        // Fill the buffer, so that it drops entry 8. A change takes more than 20 bytes.
        let many = recent.shared.bytes_max as u64 / 20;
        for index in 9..9 + many {
            recent.add(index, vec![put(index)]);
        }
        assert_eq!(page(8 + many, 7), None);
        assert!(page(8 + many, many / 2).is_some(), "a change with a short key takes under 40 bytes");
        let from = 8 + many - 2_000;
        let length = CHANGES_PAGE_MAX as u64;
        let full = page(8 + many, from).unwrap();
        let end = from + length;
        assert_eq!((full.changes.len(), full.end.index, full.revision.0), (CHANGES_PAGE_MAX, end, end));
    }
}
