//! `set range`: write bytes over a part of a value, as Redis's SETRANGE does.

use bytes::Bytes;

use super::edit::ValueEdit;
use super::{Access, CommandKind, Condition, Growth, Rejection, Reply, key, put_key};
use quorate_base::codec::{DecodeError, Decoder, put_bytes, put_varint};
use quorate_base::key::Key;
use crate::map::{At, TtlMap};

/// Write bytes over a part of a value, starting at `offset`. A value that is too short is filled up with
/// zeros first, and an absent key counts as empty. The reply is [`Reply::Written`]. If `value` is empty,
/// nothing changes whatever the offset, and the reply is [`Reply::Length`] with the length of the current
/// value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetRange {
    /// The key.
    pub key: Key,
    /// The position of the first byte to write, counted from the start, or [`SetRange::AT_END`].
    pub offset: u64,
    /// The bytes to write.
    pub value: Bytes,
    /// The longest value that the command may leave, in bytes. `VALUE_BYTES_CEILING` always holds as well.
    pub len_max: u64,
}

impl SetRange {
    /// The offset that stands for the end of the value, however long it is. It appends to a value of any
    /// content, which `Append` does not.
    pub const AT_END: u64 = u64::MAX;
}

impl CommandKind for SetRange {
    const TAG: u8 = 11;
    const NAME: &str = "set_range";

    fn growth(&self) -> Growth {
        Growth::Data
    }

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.key, Access::Writes)), None]
    }

    fn bytes(&self) -> usize {
        self.value.len()
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let at = At::of(&self.key);
        let current = map.admit_plain(at, Condition::None)?;
        let len = current.as_ref().map_or(0, |found| found.plain_len());
        if self.value.is_empty() {
            return Ok(Reply::Length(len));
        }
        let offset = if self.offset == Self::AT_END { len } else { self.offset };
        let end = offset.checked_add(self.value.len() as u64).ok_or(Rejection::TooLarge)?;
        let mut edit = ValueEdit::of(current, end, self.len_max)?;
        edit.bytes[offset as usize..end as usize].copy_from_slice(&self.value);
        edit.write(map, at, self.value.len()).map(Reply::Written)
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_key(out, &self.key);
        put_varint(out, self.offset);
        put_varint(out, self.len_max);
        put_bytes(out, &self.value);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let (key, offset, len_max) = (key(input)?, input.varint()?, input.varint()?);
        Ok(Self { key, offset, value: input.bytes()?, len_max })
    }
}
