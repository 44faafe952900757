//! Every change of a map, in the order of the log, for those who watch its keys.
//!
//! A [`KeyEvent`](super::KeyEvent) has Redis's name for a command, and some commands have several or none. Here each entry
//! that is put or removed counts once. Only the owner of a slot notes anything. This is not part of the replicated state.

pub(super) mod keyspace_events;

use bytes::BytesMut;

use super::{At, KeyRef, SlotSet, TtlMap, put_slot_set, slot_set};
use quorate_base::GroupId;
use quorate_base::codec::{DecodeError, Decoder, put_bytes, put_option, put_u32, put_u64};
use crate::command::{Invalidation, invalidation, put_invalidation};
use quorate_base::key::{Key, NAMESPACE_BYTES, NamespaceId};

/// Bytes of changed keys that share one allocation.
const KEYS_TOGETHER_BYTES: usize = 16 << 10;

/// The changes that nobody has taken yet.
#[derive(Debug, Clone, Default)]
pub(super) struct NotedChanges {
    changes: Vec<WatchedChange>,
    /// Room for the next keys. They are remembered for a while: each in an allocation of its own would keep a page of
    /// memory from being given back that otherwise has only what was deleted.
    room: BytesMut,
}

impl NotedChanges {
    fn copied(&mut self, key: KeyRef<'_>) -> Key {
        if self.room.capacity() < NAMESPACE_BYTES + key.user_key().len() {
            self.room = BytesMut::with_capacity(KEYS_TOGETHER_BYTES);
        }
        self.room.extend_from_slice(&key.namespace().to_be_bytes());
        self.room.extend_from_slice(key.user_key());
        Key::from_stored(self.room.split().freeze()).expect("a stored key is within its bounds")
    }
}

/// One change of a group's keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchedChange {
    /// What has changed.
    pub what: WhatChanged,
    /// The version of a key that was put. For all other changes, the newest version that any key of the group had by then.
    pub version: u64,
    /// The group time of the change, in ms.
    pub time_ms: u64,
}

/// What has changed in a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WhatChanged {
    /// A key was given another value or deadline.
    Put(Key),
    /// A key is gone.
    Removed(Key, RemovalCause),
    /// All keys of a namespace, or of all namespaces, are gone from these slots.
    Flushed(Option<NamespaceId>, SlotSet),
    /// Everything that this covers has disappeared from these slots. Each key also comes by itself, as deleted, once its memory is
    /// given back.
    Invalidated(Invalidation, SlotSet),
    /// The group took slots over from another one. Their earlier changes are those of that group, up to this version of it.
    TookSlots(GroupId),
}

/// Why a key is gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RemovalCause {
    /// Somebody deleted it.
    Delete,
    /// Its deadline has passed.
    Expire,
    /// It made room.
    Evict,
}

impl WatchedChange {
    /// Returns the key, if the change is that of a single one.
    pub fn key(&self) -> Option<&Key> {
        match &self.what {
            WhatChanged::Put(key) | WhatChanged::Removed(key, _) => Some(key),
            WhatChanged::Flushed(..) | WhatChanged::Invalidated(..) | WhatChanged::TookSlots(_) => None,
        }
    }
}

impl TtlMap {
    /// Notes from now on every change, or does so no longer.
    pub fn watch(&mut self, is_wanted: bool) {
        if is_wanted != self.watched.is_some() {
            self.watched = is_wanted.then(NotedChanges::default);
        }
    }

    /// Returns what has changed since the last call.
    pub fn take_watched(&mut self) -> Vec<WatchedChange> {
        self.watched.as_mut().map(|noted| std::mem::take(&mut noted.changes)).unwrap_or_default()
    }

    /// Notes that a key was put.
    pub(super) fn note_put(&mut self, at: At<'_>, version: u64) {
        self.note_key(at, version, WhatChanged::Put);
    }

    /// Notes that a key was removed.
    pub(super) fn note_removal(&mut self, at: At<'_>, cause: RemovalCause) {
        self.note_key(at, self.version(), |key| WhatChanged::Removed(key, cause));
    }

    /// Removes a key that transactions hold no more, if it is present.
    pub(super) fn remove_free(&mut self, at: At<'_>) {
        if self.remove(at) {
            self.note_removal(at, RemovalCause::Delete);
        }
    }

    fn note_key(&mut self, at: At<'_>, version: u64, what: impl FnOnce(Key) -> WhatChanged) {
        let (owned, time_ms) = (&self.state.head.owned, self.state.head.time_ms);
        if let Some(watched) = self.watched.as_mut().filter(|_| owned.contains(at.slot)) {
            let what = what(watched.copied(at.key));
            watched.changes.push(WatchedChange { what, version, time_ms });
        }
    }

    /// Notes a change that is not that of a single key.
    pub(super) fn note_many(&mut self, what: WhatChanged, version: u64) {
        let time_ms = self.state.head.time_ms;
        if let Some(watched) = &mut self.watched {
            watched.changes.push(WatchedChange { what, version, time_ms });
        }
    }
}

/// Appends a change.
pub fn put_watched(out: &mut Vec<u8>, WatchedChange { what, version, time_ms }: &WatchedChange) {
    put_u64(out, *version);
    put_u64(out, *time_ms);
    match what {
        WhatChanged::Put(key) => {
            out.push(0);
            put_bytes(out, key.as_bytes());
        }
        WhatChanged::Removed(key, cause) => {
            out.push(1 + *cause as u8);
            put_bytes(out, key.as_bytes());
        }
        WhatChanged::Flushed(namespace, slots) => {
            out.push(4);
            put_option(out, *namespace, |out, namespace| put_u32(out, namespace.into()));
            put_slot_set(out, slots);
        }
        WhatChanged::TookSlots(from) => {
            out.push(5);
            put_u32(out, *from);
        }
        WhatChanged::Invalidated(invalidation, slots) => {
            out.push(6);
            put_invalidation(out, invalidation);
            put_slot_set(out, slots);
        }
    }
}

/// Reads what [`put_watched`] wrote.
///
/// # Errors
/// If the input is something else.
pub fn watched(input: &mut Decoder) -> Result<WatchedChange, DecodeError> {
    let key = |input: &mut Decoder| Key::from_stored(input.bytes()?).map_err(|_| DecodeError::Invalid("key"));
    let (version, time_ms) = (input.u64()?, input.u64()?);
    let what = match input.u8()? {
        0 => WhatChanged::Put(key(input)?),
        1 => WhatChanged::Removed(key(input)?, RemovalCause::Delete),
        2 => WhatChanged::Removed(key(input)?, RemovalCause::Expire),
        3 => WhatChanged::Removed(key(input)?, RemovalCause::Evict),
        4 => {
            let namespace = input.option(Decoder::u32)?.map(NamespaceId::try_from).transpose();
            WhatChanged::Flushed(namespace.map_err(|_| DecodeError::Invalid("namespace"))?, slot_set(input)?)
        }
        5 => WhatChanged::TookSlots(input.u32()?),
        6 => WhatChanged::Invalidated(invalidation(input)?, slot_set(input)?),
        other => return Err(DecodeError::Unknown { what: "change", value: other.into() }),
    };
    Ok(WatchedChange { what, version, time_ms })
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
        let shown = |change: WatchedChange| {
            let mut written = Vec::new();
            put_watched(&mut written, &change);
            assert_eq!(watched(&mut Decoder::new(written.into())), Ok(change.clone()));
            let key = change.key().map(|key| key.user_key().escape_ascii().to_string());
            let what = match &change.what {
                WhatChanged::Put(_) => "put".to_owned(),
                WhatChanged::Removed(_, cause) => format!("{cause:?}").to_lowercase(),
                WhatChanged::Flushed(namespace, _) => format!("flush {namespace:?}"),
                WhatChanged::TookSlots(from) => format!("took from {from}"),
                WhatChanged::Invalidated(..) => unreachable!("nothing is invalidated here"),
            };
            format!("{what} {} v{}", key.unwrap_or_default(), change.version)
        };
        map.take_watched().into_iter().map(shown).collect()
    }

    #[test]
    fn each_change_counts_once_and_says_why_a_key_is_gone() {
        let mut map = TtlMap::owning_all();
        assert!(apply(&mut map, 1, &[set("a", Expiry::Never)]).is_empty(), "nobody wants to know");
        map.watch(true);
        assert_eq!(apply(&mut map, 2, &[set("b", Expiry::AfterMs(5))]), ["put b v2"]);
        let delete = |name| Command::Delete(Delete { key: key(name), condition: Condition::None });
        assert_eq!(apply(&mut map, 3, &[delete("a"), delete("a")]), ["delete a v3"]);
        assert_eq!(apply(&mut map, 7, &[set("b", Expiry::AfterMs(5))]), ["expire b v4", "put b v4"]);
        assert_eq!(apply(&mut map, 12, &[]), ["expire b v4"]);
        apply(&mut map, 13, &[set("c", Expiry::Never), set("d", Expiry::Never)]);
        let victim = map.residents(Position::default(), None).next().unwrap().victim;
        let evicted = apply(&mut map, 14, &[Command::Evict(Evict { victims: vec![victim] })]);
        assert!(evicted.len() == 1 && evicted[0].starts_with("evict "), "{evicted:?}");
        assert_eq!(apply(&mut map, 15, &[Command::Flush(Flush::all_of(Some(0)))]), ["flush Some(0)  v7"]);
        assert!(apply(&mut map, 16, &[Command::Flush(Flush::all_of(None))]).is_empty(), "nothing was there");
    }
}
