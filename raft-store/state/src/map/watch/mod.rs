//! The change feed: every change of a map, in log order, for watchers.
//!
//! Unlike keyspace events ([`KeyEvent`](super::KeyEvent)), of which a command may emit several or none, each
//! put or removal is recorded exactly once. Only the owner of a slot records its changes. This is not
//! replicated state.

pub(super) mod keyspace_events;

use bytes::BytesMut;
use quorate_base::GroupId;
use quorate_base::codec::{DecodeError, Decoder, put_bytes, put_option, put_u32, put_u64};
use quorate_base::key::{Key, NAMESPACE_BYTES, NamespaceId};

use super::{KeyLocation, KeyRef, SlotSet, TtlMap, put_slot_set, slot_set};
use crate::command::{Invalidation, invalidation, put_invalidation};

/// The size of a buffer that the keys of several changes share.
const KEY_BUFFER_BYTES: usize = 16 << 10;

/// The changes that have not been taken yet.
#[derive(Debug, Clone, Default)]
pub(super) struct ChangeFeed {
    changes: Vec<ChangeRecord>,
    /// The buffer for the next keys. Changes are retained for a while, and separate allocations would each
    /// pin a memory page that otherwise contains only deleted data.
    buffer: BytesMut,
}

impl ChangeFeed {
    fn copy_key(&mut self, key: KeyRef<'_>) -> Key {
        if self.buffer.capacity() < NAMESPACE_BYTES + key.user_key().len() {
            self.buffer = BytesMut::with_capacity(KEY_BUFFER_BYTES);
        }
        self.buffer.extend_from_slice(&key.namespace().to_be_bytes());
        self.buffer.extend_from_slice(key.user_key());
        Key::from_stored(self.buffer.split().freeze()).expect("a stored key has a valid length")
    }
}

/// One record of the change feed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeRecord {
    /// The kind of change, and the keys that it affects.
    pub kind: ChangeKind,
    /// For a put, the key's new version. For any other change, the highest version of any key in the group at
    /// that time.
    pub version: u64,
    /// The group time of the change, in ms.
    pub time_ms: u64,
}

/// The kind of a change in the change feed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangeKind {
    /// A key was given another value or deadline.
    Put(Key),
    /// A key was removed.
    Removed(Key, RemovalCause),
    /// All keys of a namespace, or of all namespaces, were flushed from these slots.
    Flushed(Option<NamespaceId>, SlotSet),
    /// The matching keys in these slots were invalidated. Each is also reported as deleted when it is later
    /// removed from memory.
    Invalidated(Invalidation, SlotSet),
    /// Slots migrated here from this group. Their earlier changes are in that group's feed, up to this
    /// record's version.
    AcquiredSlots(GroupId),
}

/// The reason why a key was removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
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
            ChangeKind::Flushed(..) | ChangeKind::Invalidated(..) | ChangeKind::AcquiredSlots(_) => None,
        }
    }
}

impl TtlMap {
    /// Enables or disables the change feed.
    pub fn enable_change_feed(&mut self, is_enabled: bool) {
        if is_enabled != self.change_feed.is_some() {
            self.change_feed = is_enabled.then(ChangeFeed::default);
        }
    }

    /// Returns the changes recorded since the last call.
    pub fn take_change_records(&mut self) -> Vec<ChangeRecord> {
        self.change_feed.as_mut().map(|feed| std::mem::take(&mut feed.changes)).unwrap_or_default()
    }

    /// Records a put in the change feed.
    pub(super) fn record_put(&mut self, at: KeyLocation<'_>, version: u64) {
        self.record_key_change(at, version, ChangeKind::Put);
    }

    /// Records a removal in the change feed.
    pub(super) fn record_removal(&mut self, at: KeyLocation<'_>, cause: RemovalCause) {
        self.record_key_change(at, self.version(), |key| ChangeKind::Removed(key, cause));
    }

    /// Removes an unlocked key if it exists, and records the deletion.
    pub(super) fn remove_unlocked(&mut self, at: KeyLocation<'_>) {
        if self.remove(at) {
            self.record_removal(at, RemovalCause::Delete);
        }
    }

    fn record_key_change(
        &mut self,
        at: KeyLocation<'_>,
        version: u64,
        make_kind: impl FnOnce(Key) -> ChangeKind,
    ) {
        let (owned, time_ms) = (&self.state.header.owned, self.state.header.time_ms);
        if let Some(feed) = self.change_feed.as_mut().filter(|_| owned.contains(at.slot)) {
            let kind = make_kind(feed.copy_key(at.key));
            feed.changes.push(ChangeRecord { kind, version, time_ms });
        }
    }

    /// Records a change that affects many keys.
    pub(super) fn record_bulk_change(&mut self, kind: ChangeKind, version: u64) {
        let time_ms = self.state.header.time_ms;
        if let Some(feed) = &mut self.change_feed {
            feed.changes.push(ChangeRecord { kind, version, time_ms });
        }
    }
}

/// Encodes a change record.
pub fn put_change_record(out: &mut Vec<u8>, ChangeRecord { kind, version, time_ms }: &ChangeRecord) {
    put_u64(out, *version);
    put_u64(out, *time_ms);
    match kind {
        ChangeKind::Put(key) => {
            out.push(0);
            put_bytes(out, key.as_bytes());
        }
        ChangeKind::Removed(key, cause) => {
            out.push(1 + *cause as u8);
            put_bytes(out, key.as_bytes());
        }
        ChangeKind::Flushed(namespace, slots) => {
            out.push(4);
            put_option(out, *namespace, |out, namespace| put_u32(out, namespace.into()));
            put_slot_set(out, slots);
        }
        ChangeKind::AcquiredSlots(from) => {
            out.push(5);
            put_u32(out, *from);
        }
        ChangeKind::Invalidated(invalidation, slots) => {
            out.push(6);
            put_invalidation(out, invalidation);
            put_slot_set(out, slots);
        }
    }
}

/// Decodes the output of [`put_change_record`].
///
/// # Errors
/// If the input is malformed.
pub fn change_record(input: &mut Decoder) -> Result<ChangeRecord, DecodeError> {
    let key = |input: &mut Decoder| Key::from_stored(input.bytes()?).map_err(|_| DecodeError::Invalid("key"));
    let (version, time_ms) = (input.u64()?, input.u64()?);
    let kind = match input.u8()? {
        0 => ChangeKind::Put(key(input)?),
        1 => ChangeKind::Removed(key(input)?, RemovalCause::Delete),
        2 => ChangeKind::Removed(key(input)?, RemovalCause::Expire),
        3 => ChangeKind::Removed(key(input)?, RemovalCause::Evict),
        4 => {
            let namespace = input.option(Decoder::u32)?.map(NamespaceId::try_from).transpose();
            ChangeKind::Flushed(namespace.map_err(|_| DecodeError::Invalid("namespace"))?, slot_set(input)?)
        }
        5 => ChangeKind::AcquiredSlots(input.u32()?),
        6 => ChangeKind::Invalidated(invalidation(input)?, slot_set(input)?),
        other => return Err(DecodeError::Unknown { what: "change", value: other.into() }),
    };
    Ok(ChangeRecord { kind, version, time_ms })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::command::arbitrary::packed;
    use crate::command::{Command, Condition, Content, Delete, Evict, Expiry, Flush, Set};
    use crate::map::Position;

    fn set(name: &str, expiry: Expiry) -> Command {
        let (value, content) = (Bytes::from_static(b"v"), Content::Octets);
        Command::Set(Set { key: key(name), value, content, expiry, condition: Condition::None })
    }

    fn key(name: &str) -> Key {
        Key::new(0, name.as_bytes()).unwrap()
    }

    fn apply(map: &mut TtlMap, time_ms: u64, commands: &[Command]) -> Vec<String> {
        map.apply(&packed(time_ms, 0, commands)).unwrap();
        let format_change = |change: ChangeRecord| {
            let mut written = Vec::new();
            put_change_record(&mut written, &change);
            assert_eq!(change_record(&mut Decoder::new(written.into())), Ok(change.clone()));
            let key = change.key().map(|key| key.user_key().escape_ascii().to_string());
            let kind = match &change.kind {
                ChangeKind::Put(_) => "put".to_owned(),
                ChangeKind::Removed(_, cause) => format!("{cause:?}").to_lowercase(),
                ChangeKind::Flushed(namespace, _) => format!("flush {namespace:?}"),
                ChangeKind::AcquiredSlots(from) => format!("took from {from}"),
                ChangeKind::Invalidated(..) => unreachable!("nothing is invalidated here"),
            };
            format!("{kind} {} v{}", key.unwrap_or_default(), change.version)
        };
        map.take_change_records().into_iter().map(format_change).collect()
    }

    #[test]
    fn each_change_is_recorded_once_with_its_cause() {
        let mut map = TtlMap::owning_all();
        assert!(apply(&mut map, 1, &[set("a", Expiry::Never)]).is_empty(), "the change feed is disabled");
        map.enable_change_feed(true);
        assert_eq!(apply(&mut map, 2, &[set("b", Expiry::AfterMs(5))]), ["put b v2"]);
        let delete = |name| Command::Delete(Delete { key: key(name), condition: Condition::None });
        assert_eq!(apply(&mut map, 3, &[delete("a"), delete("a")]), ["delete a v3"]);
        assert_eq!(apply(&mut map, 7, &[set("b", Expiry::AfterMs(5))]), ["expire b v4", "put b v4"]);
        assert_eq!(apply(&mut map, 12, &[]), ["expire b v4"]);
        apply(&mut map, 13, &[set("c", Expiry::Never), set("d", Expiry::Never)]);
        let victim = map.eviction_candidates(Position::default(), None).next().unwrap().victim;
        let evicted = apply(&mut map, 14, &[Command::Evict(Evict { victims: vec![victim] })]);
        assert!(evicted.len() == 1 && evicted[0].starts_with("evict "), "{evicted:?}");
        assert_eq!(apply(&mut map, 15, &[Command::Flush(Flush::all_slots(Some(0)))]), ["flush Some(0)  v7"]);
        assert!(
            apply(&mut map, 16, &[Command::Flush(Flush::all_slots(None))]).is_empty(),
            "nothing was there"
        );
    }
}
