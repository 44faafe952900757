//! The change feed: every change of a map, in log order. The replica takes the changes after it has applied
//! a log entry, and the node passes them on to its watchers.
//!
//! Unlike keyspace events ([`KeyEvent`](super::KeyEvent)), of which a command may emit several or none,
//! each put or removal is recorded exactly once. Only the owner of a slot records its changes. The feed is
//! not replicated state: each replica records its own.

pub(super) mod keyspace_events;

use bytes::BytesMut;
use quorate_primitives::GroupId;
use quorate_primitives::key::{Key, NAMESPACE_BYTES, NamespaceId};
use quorate_primitives::limits::BATCH_COMMANDS_MAX;
use quorate_primitives::time::GroupTime;
use serde::{Deserialize, Serialize};

use super::{KeyLocation, Revision, SlotSet};
use crate::command::Invalidation;

/// The size of a buffer that the keys of several changes share.
const KEY_BUFFER_BYTES: usize = 16 << 10;

/// The changes that have not been taken yet.
#[derive(Debug, Clone, Default)]
pub struct ChangeFeed {
    is_enabled: bool,
    changes: Vec<ChangeRecord>,
    /// The buffer for the next long keys, which saves an allocation for each.
    buffer: BytesMut,
}

impl ChangeFeed {
    /// Enables or disables the feed. Disabling it discards the changes.
    pub fn enable(&mut self, is_enabled: bool) {
        if is_enabled != self.is_enabled {
            *self = Self { is_enabled, ..Self::default() };
        }
    }

    /// Returns the changes recorded since the last call.
    pub fn take(&mut self) -> Vec<ChangeRecord> {
        // Reserve the same capacity again, because the next log entry probably makes as many changes.
        let next = Vec::with_capacity(self.changes.len().min(BATCH_COMMANDS_MAX));
        std::mem::replace(&mut self.changes, next)
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    pub(super) fn record(&mut self, change: ChangeRecord) {
        if self.is_enabled {
            self.changes.push(change);
        }
    }

    pub(super) fn copy_key(&mut self, KeyLocation { key, slot, .. }: KeyLocation<'_>) -> Key {
        if self.buffer.capacity() < NAMESPACE_BYTES + key.user_key().len() {
            self.buffer = BytesMut::with_capacity(KEY_BUFFER_BYTES);
        }
        key.to_key_in(slot, &mut self.buffer)
    }
}

/// One record of the change feed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeRecord {
    /// The kind of change, and the keys that it affects.
    pub kind: ChangeKind,
    /// For a put, the key's new version. For a removal, at least the version of what was removed, and less
    /// than that of the key's next put.
    pub version: u64,
    /// The revision (the value of the group's version counter) at which the change became visible. All
    /// changes of a cross-group commit have the same revision. Expiry and eviction do not advance the
    /// counter, so they have the revision of the change before them.
    pub revision: Revision,
    /// The group time of the change.
    pub time_ms: GroupTime,
}

/// The kind of a change in the change feed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeKind {
    /// A key was given another value or expiry time.
    Put(Key),
    /// A key was removed.
    Removed(Key, RemovalCause),
    /// The keys of a namespace, or of all namespaces, were flushed from these slots. Distributed locks may
    /// have stayed, so a reader that keeps copies of them must read them again.
    Flushed(Option<NamespaceId>, SlotSet),
    /// The keys in these slots that match a tag or prefix were invalidated, that is, logically deleted.
    /// Each is also reported as deleted when it is later removed from memory.
    Invalidated(Invalidation, SlotSet),
    /// These slots have migrated here from the given group. Their earlier changes are in that group's feed,
    /// up to the given revision.
    AcquiredSlots(GroupId, Revision, SlotSet),
}

/// The reason why a key was removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RemovalCause {
    /// The key was deleted.
    Delete,
    /// The key expired.
    Expire,
    /// The key was evicted.
    Evict,
}

impl ChangeRecord {
    /// Returns the key, if the change affects a single one.
    pub fn key(&self) -> Option<&Key> {
        match &self.kind {
            ChangeKind::Put(key) | ChangeKind::Removed(key, _) => Some(key),
            ChangeKind::Flushed(..) | ChangeKind::Invalidated(..) | ChangeKind::AcquiredSlots(..) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_primitives::codec::{Decoder, put_value};

    use super::*;
    use crate::command::arbitrary::packed;
    use crate::command::{Command, Condition, Content, Delete, Evict, Expiry, Flush, Set};
    use crate::map::Position;
    use crate::map::TtlMap;

    fn set(name: &str, expiry: Expiry) -> Command {
        let value = Bytes::from_static(b"v");
        let content = Content::Octets;
        Command::Set(Set { key: key(name), value, content, expiry, condition: Condition::None })
    }

    fn key(name: &str) -> Key {
        Key::new(0, name.as_bytes()).unwrap()
    }

    fn apply(map: &mut TtlMap, time_ms: u64, commands: &[Command]) -> Vec<String> {
        map.apply(&packed(time_ms, 0, commands)).unwrap();
        let format_change = |change: ChangeRecord| {
            let mut written = Vec::new();
            put_value(&mut written, &change);
            assert_eq!(Decoder::new(written.into()).value(), Ok(change.clone()));
            let key = change.key().map(|key| key.user_key().escape_ascii().to_string());
            let kind = match &change.kind {
                ChangeKind::Put(_) => "put".to_owned(),
                ChangeKind::Removed(_, cause) => format!("{cause:?}").to_lowercase(),
                ChangeKind::Flushed(namespace, _) => format!("flush {namespace:?}"),
                ChangeKind::AcquiredSlots(from, ..) => format!("took from {from}"),
                ChangeKind::Invalidated(..) => unreachable!("nothing is invalidated here"),
            };
            format!("{kind} {} v{}", key.unwrap_or_default(), change.version)
        };
        map.change_feed().take().into_iter().map(format_change).collect()
    }

    #[test]
    fn each_change_is_recorded_once_with_its_cause() {
        let mut map = TtlMap::owning_all();
        assert!(apply(&mut map, 1, &[set("a", Expiry::Never)]).is_empty(), "the change feed is disabled");
        map.change_feed().enable(true);
        assert_eq!(apply(&mut map, 2, &[set("b", Expiry::AfterMs(5))]), ["put b v2"]);
        let delete = |name| Command::Delete(Delete { key: key(name), condition: Condition::None });
        assert_eq!(apply(&mut map, 3, &[delete("a"), delete("a")]), ["delete a v3"]);
        assert_eq!(apply(&mut map, 7, &[set("b", Expiry::AfterMs(5))]), ["expire b v3", "put b v4"]);
        assert_eq!(apply(&mut map, 12, &[]), ["expire b v4"]);
        apply(&mut map, 13, &[set("c", Expiry::Never), set("d", Expiry::Never)]);
        let victim = map.view().eviction_candidates(Position::default(), None).next().unwrap().victim;
        let evicted = apply(&mut map, 14, &[Command::Evict(Evict { victims: vec![victim] })]);
        assert!(evicted.len() == 1 && evicted[0].starts_with("evict "), "{evicted:?}");
        assert_eq!(apply(&mut map, 15, &[Command::Flush(Flush::all_slots(Some(0)))]), ["flush Some(0)  v7"]);
        assert!(
            apply(&mut map, 16, &[Command::Flush(Flush::all_slots(None))]).is_empty(),
            "nothing was there"
        );
    }
}
