//! The registry of this node's frozen views: copy-on-write clones of a value or a whole group, from which
//! streamed replies, backups and slot migrations read over several requests
//! (`docs/design/data-structures.md#large-values`).
//!
//! A view shares its pages with the *map*, the group's in-memory data, so it costs nothing until its keys
//! are written or deleted. The pages that only views retain are measured periodically, count towards the
//! node's memory, and are limited. Readers have only an ID, so a view can be dropped even if its reader has
//! stalled.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_config::Config;
use quorate_primitives::key::Key;
use quorate_primitives::{GroupId, blocking};
use quorate_runtime::random;
use quorate_state::chunk::Value;
use quorate_state::command::Content;
use quorate_state::map::{Lookup, TtlMap};
use raft_store::SharedMap;
use tokio::time::Instant;

use crate::limits::{
    CONCURRENT_BACKUPS_MAX, FROZEN_VIEW_IDLE_TIMEOUT, FROZEN_VIEWS_MAX, FROZEN_VIEWS_MEMORY_DIVISOR,
};

/// The data of a view.
pub enum Frozen {
    /// One version of a key's value.
    Value {
        /// The key.
        key: Key,
        /// The version of the key when the view was taken.
        version: u64,
        /// Its value at that version.
        value: Value,
    },
    /// A whole group.
    Map(Box<TtlMap>),
}

/// What a view is for, which determines its limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// A streamed reply, a collection that another node fetches, or a transfer to a mirror (a process that
    /// copies changes to another system). Clients cause these, so they may retain only a part of the
    /// memory.
    Client,
    /// A backup reads the view.
    Backup,
    /// The state against which a slot migration computes the next changes to send. Its memory is counted,
    /// but only the migration drops it.
    Migration,
}

/// Encodes the piece of a view at a cursor. The creator of the view defines the formats of the cursor and
/// the piece.
type Encoder = Box<dyn FnMut(&Frozen, Bytes) -> Result<Bytes> + Send>;

/// A copy-on-write view of stored data, which is read in pieces while the map changes.
pub struct FrozenView {
    purpose: Purpose,
    group: GroupId,
    data: Frozen,
    encoder: Mutex<Encoder>,
}

impl FrozenView {
    /// Returns a view of a group's data. The function encodes the piece at a cursor.
    pub fn new(
        purpose: Purpose,
        group: GroupId,
        data: Frozen,
        encoder: impl FnMut(&Frozen, Bytes) -> Result<Bytes> + Send + 'static,
    ) -> Self {
        Self { purpose, group, data, encoder: Mutex::new(Box::new(encoder)) }
    }

    /// Returns the bytes that the view does not share with `current`, the group's map.
    fn retained_bytes(&self, current: Option<&SharedMap>) -> u64 {
        let (key, version, value) = match &self.data {
            Frozen::Map(map) => {
                return map.retained_bytes(current.map(|map| map.read().frozen_view()).as_ref());
            }
            Frozen::Value { key, version, value } => (key, *version, value),
        };
        let entry = match current.map(|map| map.read().get(key)) {
            Some(Lookup::Hit(entry)) if entry.version == version => return 0,
            Some(Lookup::Hit(entry)) => Some(entry),
            _ => None,
        };
        let bytes = match (&value.content, entry.as_ref().map(|entry| &entry.content)) {
            (Content::Collection(old), Some(Content::Collection(new))) => old.retained_bytes(Some(new)),
            (Content::Collection(old), _) => old.retained_bytes(None),
            _ if entry.as_ref().is_some_and(|entry| entry.value.as_ptr() == value.bytes.as_ptr()) => 0,
            _ => value.bytes.len(),
        };
        bytes as u64
    }
}

/// The frozen views of this node, by id.
#[derive(Default)]
pub struct FrozenViews {
    /// Each view by its ID, with the time of its last use.
    views: Mutex<BTreeMap<u64, (Arc<FrozenView>, Instant)>>,
    retained_bytes: AtomicU64,
    /// Locked during [`Self::enforce_limits`], so that a concurrent call returns at once.
    measuring: Mutex<()>,
}

/// Views that share all their pages, and so count once.
struct Sharing {
    purpose: Purpose,
    /// The bytes that only these views keep in memory.
    bytes: u64,
    ids: Vec<u64>,
}

impl FrozenViews {
    /// Returns an ID for a view. It is random, so that it is not reused after a restart, and so that a reader
    /// can release a view even if the response that confirms it is lost.
    pub fn new_id() -> u64 {
        random::bits64()
    }

    /// Stores a view.
    ///
    /// # Errors
    /// If there are too many for its purpose.
    pub fn insert(&self, id: u64, view: FrozenView) -> Result<()> {
        let mut views = self.views.lock();
        let is_rival =
            |(other, _): &&(Arc<FrozenView>, _)| other.purpose == view.purpose && other.group == view.group;
        match view.purpose {
            Purpose::Client if views.len() >= FROZEN_VIEWS_MAX => {
                let detail =
                    format!("the node is already sending {FROZEN_VIEWS_MAX} large values; retry later");
                return Err(Error::of_read(ErrorKind::QueueFull, detail));
            }
            Purpose::Backup
                if !views.contains_key(&id)
                    && views.values().filter(is_rival).count() >= CONCURRENT_BACKUPS_MAX =>
            {
                let detail =
                    format!("{CONCURRENT_BACKUPS_MAX} backups are already in progress; try again later");
                return Err(Error::of_read(ErrorKind::OperationRunning, detail));
            }
            _ => {}
        }
        views.insert(id, (Arc::new(view), Instant::now()));
        Ok(())
    }

    /// Removes a view, and returns its value if it has one.
    pub fn take(&self, id: u64) -> Option<Value> {
        let (view, _) = self.views.lock().remove(&id)?;
        let Frozen::Value { value, .. } = &view.data else { return None };
        Some(value.clone())
    }

    /// Releases a view, if it still exists.
    pub fn remove(&self, id: u64) {
        let removed = self.views.lock().remove(&id);
        if let Some(view) = removed {
            blocking::free(view);
        }
    }

    /// Encodes a piece of a view, off the event loop.
    pub(crate) async fn piece(&self, id: u64, cursor: Bytes) -> Result<Bytes> {
        let view = self.touch(id)?;
        blocking::compute(move || (view.encoder.lock())(&view.data, cursor)).await
    }

    /// Returns a view, and restarts its idle timeout.
    fn touch(&self, id: u64) -> Result<Arc<FrozenView>> {
        let mut views = self.views.lock();
        let Some((view, last_used)) = views.get_mut(&id) else {
            let detail = format!(
                "the transfer was cancelled: it was not read for {} s, or transfers retained too much data that has since \
                 changed (at most 1/{FROZEN_VIEWS_MEMORY_DIVISOR} of --memory-max, or all of it for backups, if the node has \
                 that much memory left); start it again",
                FROZEN_VIEW_IDLE_TIMEOUT.as_secs()
            );
            return Err(Error::of_read(ErrorKind::Timeout, detail));
        };
        *last_used = Instant::now();
        Ok(view.clone())
    }

    /// Returns the bytes that only views keep in memory, as last measured.
    pub fn retained_bytes(&self) -> u64 {
        self.retained_bytes.load(Ordering::Relaxed)
    }

    /// Returns whether there is anything to measure.
    pub fn is_in_use(&self) -> bool {
        self.retained_bytes() > 0 || !self.views.lock().is_empty()
    }

    /// Drops idle views, measures the others, and drops the largest until each purpose is within its limit.
    /// `map_of` returns the present map of a group. This may take long, so it must not run on the event loop.
    pub(crate) fn enforce_limits(&self, config: &Config, map_of: impl Fn(GroupId) -> Option<SharedMap>) {
        let Some(_measuring) = self.measuring.try_lock() else { return };
        let views = self.views.lock().clone();

        // Clients' views of the same version of a key share their memory, so they are measured once.
        let mut measured: BTreeMap<(Option<&Key>, u64), Sharing> = BTreeMap::new();
        for (&id, (view, last_used)) in &views {
            if view.purpose != Purpose::Migration && last_used.elapsed() >= FROZEN_VIEW_IDLE_TIMEOUT {
                self.views.lock().remove(&id);
                continue;
            }
            let identity = match &view.data {
                Frozen::Value { key, version, .. } if view.purpose == Purpose::Client => {
                    (Some(key), *version)
                }
                _ => (None, id),
            };
            let measure = || {
                let bytes = view.retained_bytes(map_of(view.group).as_ref());
                Sharing { purpose: view.purpose, bytes, ids: Vec::new() }
            };
            measured.entry(identity).or_insert_with(measure).ids.push(id);
        }

        let mut measured: Vec<Sharing> = measured.into_values().collect();
        measured.sort_by_key(|sharing| Reverse(sharing.bytes));
        let retained_max = config.memory_plan().retained_bytes;
        let limits = [
            (Purpose::Client, retained_max.min(config.memory_max / FROZEN_VIEWS_MEMORY_DIVISOR)),
            (Purpose::Backup, retained_max),
            (Purpose::Migration, u64::MAX),
        ];

        let mut total = 0;
        for (purpose, bytes_max) in limits {
            let of_purpose = measured.iter().filter(|sharing| sharing.purpose == purpose);
            let mut bytes: u64 = of_purpose.clone().map(|sharing| sharing.bytes).sum();
            for sharing in of_purpose {
                if bytes <= bytes_max {
                    break;
                }
                bytes -= sharing.bytes;
                for id in &sharing.ids {
                    self.views.lock().remove(id);
                }
            }
            total += bytes;
        }

        self.retained_bytes.store(total, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Stores the view of a deleted string.
    fn insert(views: &FrozenViews, purpose: Purpose, mib: u64) -> u64 {
        let id = FrozenViews::new_id();
        let value = Bytes::from(vec![0; (mib * MIB) as usize]).into();
        let data = Frozen::Value { key: Key::new(0, b"k").unwrap(), version: id, value };
        views.insert(id, FrozenView::new(purpose, 1, data, |_, cursor| Ok(cursor))).unwrap();
        id
    }

    #[tokio::test(start_paused = true)]
    async fn views_are_dropped_if_they_retain_too_much_or_are_idle() {
        let views = FrozenViews::default();
        let config = Config { memory_max: 8 * MIB, ..Config::default() };
        let [small, large] = [1, 4].map(|mib| insert(&views, Purpose::Client, mib));
        let backup = insert(&views, Purpose::Backup, 4);
        let migration = insert(&views, Purpose::Migration, 16);

        // Clients' views may retain a quarter of `memory_max`, which is 2 MiB, so the larger one is
        // dropped. That limit does not apply to backups and migrations, so 1 + 4 + 16 MiB remain.
        views.enforce_limits(&config, |_| None);
        assert_eq!(views.retained_bytes(), 21 * MIB);
        assert_eq!([small, large, backup].map(|id| views.touch(id).is_ok()), [true, false, true]);

        // Only the view of a migration is kept when it is idle.
        tokio::time::advance(FROZEN_VIEW_IDLE_TIMEOUT).await;
        views.enforce_limits(&config, |_| None);
        assert_eq!(views.retained_bytes(), 16 * MIB);
        views.remove(migration);
        views.enforce_limits(&config, |_| None);
        assert!(!views.is_in_use());
    }
}
