//! The latest changes of a group's keys, for those who watch them.
//!
//! Every replica remembers them, since all apply the same log. So a watcher goes on at any node, also after its leader died.
//! A place names an entry of the log and one of its changes, and means the same on every replica. What was applied while the
//! node started is not remembered, and neither is what a snapshot brought.

pub(crate) mod blocked_keys;
pub(crate) mod keyspace_events;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use parking_lot::Mutex;
use quorate_state::command::{Invalidation, SkipVersions};
use quorate_state::map::{TtlMap, WatchedChange, WhatChanged};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use quorate_common::limits::{CHANGES_KEPT_BYTES_MAX, CHANGES_PAGE_MAX};

/// The place of a change in a group's log, or one between two changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct ChangePlace {
    /// The index of the entry, as [`Self::index_of`] counts it.
    pub index: u64,
    /// The number of the change in the entry.
    pub item: u32,
}

impl ChangePlace {
    /// Returns the number of the entry at `log_index`, after which the map had this version. A log that has lost entries
    /// uses their indexes again. The numbers skip with the versions then, so earlier places count as forgotten.
    pub(crate) fn index_of(log_index: u64, version: u64) -> u64 {
        log_index + SkipVersions::before(version)
    }

    /// Returns the place behind all changes of an entry.
    pub fn end_of(index: u64) -> Self {
        Self { index, item: u32::MAX }
    }
}

/// The keys that somebody watches: a single one, or all that begin so. Both include the namespace, as in [`Key::as_bytes`].
///
/// [`Key::as_bytes`]: quorate_base::key::Key::as_bytes
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WatchedKeys {
    One(Vec<u8>),
    Prefix(Vec<u8>),
}

impl WatchedKeys {
    /// Returns whether a change may be one of these keys. Slots that change hands concern everybody.
    pub fn include(&self, change: &WatchedChange) -> bool {
        let (Self::One(wanted) | Self::Prefix(wanted)) = self;
        match (&change.what, self) {
            (WhatChanged::Put(key) | WhatChanged::Removed(key, _), Self::One(_)) => key.as_bytes() == wanted,
            (WhatChanged::Put(key) | WhatChanged::Removed(key, _), Self::Prefix(_)) => {
                key.as_bytes().starts_with(wanted)
            }
            (WhatChanged::Flushed(Some(namespace), _), _) => {
                wanted.is_empty() || wanted.starts_with(&namespace.to_be_bytes())
            }
            // A prefix is part of key names, so a watcher of other keys must not see it.
            (WhatChanged::Invalidated(Invalidation::Prefix(namespace, prefix), _), _) => {
                let prefix = [&namespace.to_be_bytes()[..], prefix].concat();
                wanted.starts_with(&prefix) || matches!(self, Self::Prefix(_)) && prefix.starts_with(wanted)
            }
            (WhatChanged::Invalidated(Invalidation::Tag(namespace, _), _), _) => {
                wanted.is_empty() || wanted.starts_with(&namespace.to_be_bytes())
            }
            (WhatChanged::Flushed(None, _) | WhatChanged::TookSlots(_), _) => true,
        }
    }
}

/// A request for the changes after a place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangesAfter {
    /// Where the last page ended. Without it, the answer is the present end.
    pub after: Option<ChangePlace>,
    pub keys: WatchedKeys,
    /// Whether a linearizable read waits for prepared cross-group transactions. Their clients get the reply before all
    /// participants have applied the writes.
    pub waits_for_txns: bool,
}

/// A change, with its place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlacedChange {
    pub place: ChangePlace,
    pub change: WatchedChange,
}

/// The changes up to `end`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangesPage {
    pub changes: Vec<PlacedChange>,
    pub end: ChangePlace,
    /// The newest version that any key had there.
    pub version: u64,
}

/// What the groups of a node share: a bound for what they remember, and the news that something has changed.
#[derive(Debug, Default)]
pub struct ChangeNews {
    groups: AtomicUsize,
    come: Notify,
}

impl ChangeNews {
    /// Resolves when a key of any group has changed.
    pub fn come(&self) -> Notified<'_> {
        self.come.notified()
    }
}

/// The latest changes of one group.
#[derive(Debug)]
pub(crate) struct RecentChanges {
    news: Arc<ChangeNews>,
    kept: Mutex<KeptChanges>,
}

#[derive(Debug, Default)]
struct KeptChanges {
    /// The index of the next entry. All changes between `forgotten` and that entry are here.
    next: u64,
    forgotten: ChangePlace,
    changes: VecDeque<(ChangePlace, WatchedChange)>,
    bytes: usize,
}

impl RecentChanges {
    pub(crate) fn new(news: Arc<ChangeNews>) -> Self {
        news.groups.fetch_add(1, Relaxed);
        Self { news, kept: Mutex::default() }
    }

    /// Adds the changes of an entry, which may have none.
    pub(crate) fn add(&self, index: u64, changes: Vec<WatchedChange>) {
        let share = CHANGES_KEPT_BYTES_MAX / self.news.groups.load(Relaxed).max(1);
        let is_news = !changes.is_empty();
        let mut kept = self.kept.lock();
        if index != kept.next {
            *kept = KeptChanges { forgotten: before(index), ..KeptChanges::default() };
        }
        kept.next = index + 1;
        for (item, change) in (0..).zip(changes) {
            kept.bytes += bytes_of(&change);
            kept.changes.push_back((ChangePlace { index, item }, change));
        }
        while kept.bytes > share
            && let Some((place, change)) = kept.changes.pop_front()
        {
            kept.bytes -= bytes_of(&change);
            kept.forgotten = place;
        }
        drop(kept);
        if is_news {
            self.news.come.notify_one();
        }
    }

    /// Returns the next changes. The caller holds the map's lock, and `applied` is the last entry in it. Returns `None` if
    /// some of them are forgotten.
    pub(crate) fn page(&self, map: &TtlMap, applied: u64, wanted: &ChangesAfter) -> Option<ChangesPage> {
        let applied = ChangePlace::index_of(applied, map.version());
        let end = ChangePlace::end_of(applied);
        let after = wanted.after.unwrap_or(end);
        let mut page = ChangesPage { changes: Vec::new(), end: end.max(after), version: map.version() };
        if after >= end {
            return Some(page);
        }
        let kept = self.kept.lock();
        if kept.next <= applied || after < kept.forgotten {
            return None;
        }
        let mut version = 0;
        for (place, change) in
            kept.changes.range(kept.changes.partition_point(|(place, _)| *place <= after)..)
        {
            if page.changes.len() >= CHANGES_PAGE_MAX {
                (page.end, page.version) = (page.changes.last()?.place, version);
                break;
            }
            version = version.max(change.version);
            if wanted.keys.include(change) {
                page.changes.push(PlacedChange { place: *place, change: change.clone() });
            }
        }
        Some(page)
    }
}

impl Drop for RecentChanges {
    fn drop(&mut self) {
        self.news.groups.fetch_sub(1, Relaxed);
    }
}

/// Returns the place behind the entry before this one.
fn before(index: u64) -> ChangePlace {
    index.checked_sub(1).map_or(ChangePlace::default(), ChangePlace::end_of)
}

/// Returns about how many bytes a change takes in memory.
fn bytes_of(change: &WatchedChange) -> usize {
    let name = match &change.what {
        WhatChanged::Invalidated(invalidation, _) => invalidation.name().len(),
        _ => change.key().map_or(0, |key| key.as_bytes().len()),
    };
    size_of::<(ChangePlace, WatchedChange)>() + name
}

#[cfg(test)]
mod tests {
    use quorate_state::command::{Command, Packer};
    use quorate_base::key::Key;

    use super::*;

    fn put(number: u64) -> WatchedChange {
        let key = Key::new(0, format!("key:{number}").as_bytes()).unwrap();
        WatchedChange { what: WhatChanged::Put(key), version: number, time_ms: 0 }
    }

    fn after(index: u64, item: u32, keys: &[u8]) -> ChangesAfter {
        let keys = WatchedKeys::Prefix([&[0, 0], keys].concat());
        ChangesAfter { after: Some(ChangePlace { index, item }), keys, waits_for_txns: false }
    }

    fn versions(page: Option<ChangesPage>) -> Option<Vec<u64>> {
        page.map(|page| page.changes.iter().map(|placed| placed.change.version).collect())
    }

    #[test]
    fn a_page_begins_behind_its_place_and_has_only_what_is_watched() {
        let (map, recent) = (TtlMap::new(), RecentChanges::new(Arc::default()));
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
        assert_eq!((ahead.changes.len(), ahead.end), (0, ChangePlace { index: 7, item: 3 }), "it is behind");
    }

    #[test]
    fn prefix_invalidation_is_hidden_from_watchers_of_other_keys() {
        let what = WhatChanged::Invalidated(
            Invalidation::Prefix(0, "user:1".into()),
            quorate_state::map::SlotSet::all(),
        );
        let change = WatchedChange { what, version: 1, time_ms: 0 };
        let sees = |prefix: &[u8]| after(0, 0, prefix).keys.include(&change);
        assert!(sees(b"") && sees(b"user:") && sees(b"user:12") && !sees(b"user:2") && !sees(b"other"));
        assert!(!WatchedKeys::One(b"\0\0user".into()).include(&change));
    }

    #[test]
    fn a_place_in_lost_entries_is_forgotten_though_its_index_is_used_again() {
        let (mut map, recent, mut packer) =
            (TtlMap::new(), RecentChanges::new(Arc::default()), Packer::new());
        recent.add(0, vec![]);
        packer.push(&Command::SkipVersions(SkipVersions));
        map.apply(&packer.finish(1, 1)).unwrap();
        (1..=9).for_each(|index| recent.add(ChangePlace::index_of(index, map.version()), vec![put(index)]));
        assert_eq!(recent.page(&map, 9, &after(5, u32::MAX, b"")), None);
        let since = after(ChangePlace::index_of(8, map.version()), u32::MAX, b"");
        assert_eq!(versions(recent.page(&map, 9, &since)), Some(vec![9]));
    }

    #[test]
    fn what_is_forgotten_or_was_never_noted_is_said_to_be() {
        let (map, recent) = (TtlMap::new(), RecentChanges::new(Arc::default()));
        recent.add(8, vec![put(1)]);
        let page = |applied, index| recent.page(&map, applied, &after(index, u32::MAX, b""));
        assert_eq!(versions(page(8, 7)), Some(vec![1]));
        assert_eq!(page(8, 6), None, "entries before it were applied at the start");
        assert_eq!(page(9, 8), None, "so was the one behind it");
        let many = (CHANGES_KEPT_BYTES_MAX / bytes_of(&put(1))) as u64;
        (9..9 + many).for_each(|index| recent.add(index, vec![put(index)]));
        assert_eq!(page(8 + many, 7), None);
        let (from, length) = (8 + many - 2_000, CHANGES_PAGE_MAX as u64);
        let full = page(8 + many, from).unwrap();
        let end = from + length;
        assert_eq!((full.changes.len(), full.end.index, full.version), (CHANGES_PAGE_MAX, end, end));
    }
}
