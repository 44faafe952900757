//! `set`: writes a value, optionally with a precondition.

use bytes::Bytes;
use quorate_primitives::codec::{DecodeError, Decoder, put_bytes, put_value};
use quorate_primitives::key::Key;
use quorate_primitives::limits::VALUE_BYTES_CEILING;
use quorate_primitives::time::GroupTime;

use super::{
    Access, Command, CommandCodec, Condition, Content, Delete, Expiry, Growth, Rejection, ReplicatedCommand,
    Reply, TxnId, content, key, put_content, put_key,
};
use crate::chunk::Value;
use crate::map::{Change, KeyLocation, RecordValue, Stamp, TtlMap};

/// Write a value. An existing key keeps its creation time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Set {
    /// The key to write.
    pub key: Key,
    /// The value to store under the key.
    pub value: Bytes,
    /// The content type of the value. The field expiry times of a hash are TTLs, which count from the write.
    pub content: Content,
    /// The expiry time that the key gets.
    pub expiry: Expiry,
    /// The precondition that the key must meet to be written.
    pub condition: Condition,
}

impl Set {
    /// Returns the change that the command makes to its key at `now_ms`, in group time. `current` is the
    /// version and the times of the key's entry, unless the key is absent or expired.
    fn change(
        &self,
        current: Option<Stamp>,
        expiry_time: Option<GroupTime>,
        now_ms: GroupTime,
    ) -> Change<'_> {
        let change =
            Change::new(&self.content, RecordValue::Borrowed(&self.value), current, expiry_time, now_ms);

        // Clients take locks with `SET NX` and a TTL, so such a key is marked as a probable lock, which is
        // evicted last.
        Change { is_probable_lock: self.condition == Condition::Absent, ..change }
    }

    /// Writes the value. The caller has already checked with `TtlMap::admit` that the command may write the
    /// key. `keeps_lock` is true if the key remains a distributed lock.
    #[inline]
    pub(super) fn write(
        &self,
        at: KeyLocation<'_>,
        current: Option<Stamp>,
        keeps_lock: bool,
        map: &mut TtlMap,
    ) -> Result<Reply, Rejection> {
        // Jitter shortens TTLs so that keys do not all expire at once. A write with a condition on its key
        // gets none, because the key may be a lock.
        let allows_jitter = matches!(self.condition, Condition::None | Condition::TagsSince(_));
        let expiry = if allows_jitter { self.expiry } else { self.expiry.without_jitter() };
        let expiry_time = map.keyspace.expiry_time(at, expiry, current);
        let mut change = self.change(current, expiry_time, map.time_ms());
        change.is_probable_lock |= keeps_lock;

        // Usually the command itself contains the value.
        let Some(id) = self.content.staged_id() else {
            map.invalidations.check_tags(at, &self.content, self.condition)?;
            if self.expiry.has_passed(map.wall_ms()) {
                return self.delete(map);
            }
            if self.content.field_expiry_time().is_some() {
                // The command has TTLs for the hash's fields. Adding the current time converts them to
                // expiry times.
                let mut content = self.content.clone();
                content.shift_field_expiry_times(map.time_ms().as_ms().cast_signed());
                return map.write(at, Change { content: &content, ..change }).map(Reply::Written);
            }
            return map.write(at, change).map(Reply::Written);
        };

        // Otherwise earlier commands have staged the value in chunks, and this command refers to it by its
        // id.
        let Value { mut content, bytes } = map.staged.get(id)?.clone();
        content.shift_field_expiry_times(map.time_ms().as_ms().cast_signed());
        map.invalidations.check_tags(at, &content, self.condition)?;
        let reply = if self.expiry.has_passed(map.wall_ms()) {
            self.delete(map)?
        } else {
            let change = Change { content: &content, value: RecordValue::Owned(bytes), ..change };
            Reply::Written(map.write(at, change)?)
        };

        map.staged.remove(id);
        Ok(reply)
    }

    /// Deletes the key, in place of writing a value whose expiry time has passed.
    #[cold]
    fn delete(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        Delete { key: self.key.clone(), condition: Condition::None }.apply(map)
    }

    /// Returns whether the command succeeds whatever the map contains, provided that the group owns the slot.
    pub(crate) fn always_succeeds(&self) -> bool {
        self.condition == Condition::None
            && self.value.len() <= VALUE_BYTES_CEILING
            && self.content.check().is_ok()
            && !matches!(self.content, Content::Compressed(_) | Content::Collection(_))
    }
}

impl Command {
    /// Returns the ID of the staged value that the command writes, if it is such a [`Set`].
    pub(crate) fn staged_id(&self) -> Option<TxnId> {
        if let Self::Set(set) = self { set.content.staged_id() } else { None }
    }
}

impl ReplicatedCommand for Set {
    const TAG: u8 = 1;
    const NAME: &str = "set";

    fn growth(&self) -> Growth {
        // A staged value has already arrived in chunks, and its memory is already counted.
        if self.content.staged_id().is_some() { Growth::Metadata } else { Growth::Data }
    }

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.key, Access::Writes)), None]
    }

    fn bytes(&self) -> usize {
        self.content.uncompressed_len(&self.value).unwrap_or_default().max(self.value.len())
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        self.apply_at(None, map)
    }

    fn apply_at(&self, at: Option<KeyLocation<'_>>, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let at = at.unwrap_or_else(|| KeyLocation::of(&self.key));
        let current = map.admit(at, self.condition)?.map(|found| found.record.stamp);
        self.write(at, current, false, map)
    }
}

impl CommandCodec for Set {
    fn put(&self, out: &mut Vec<u8>) {
        put_key(out, &self.key);
        put_content(out, &self.content);
        put_value(out, &(self.expiry, self.condition));
        put_bytes(out, &self.value);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let key = key(input)?;
        let content = content(input)?;
        let (expiry, condition) = input.value()?;
        Ok(Self { key, value: input.bytes()?, content, expiry, condition })
    }
}
