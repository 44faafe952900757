//! The commands that overwrite part of a value: a byte range or one bit.

use std::iter;

use bytes::Bytes;
use quorate_primitives::codec::{DecodeError, Decoder, put_bytes, put_value};
use quorate_primitives::key::Key;
use quorate_primitives::mutant;
use serde::{Deserialize, Serialize};

use super::string_edit::{ValueEdit, uncompressed_value};
use super::{Access, CommandCodec, Condition, Growth, Rejection, ReplicatedCommand, Reply};
use crate::map::{KeyLocation, TtlMap};

/// Overwrite bytes starting at `offset`. A value that is too short is padded with zeros, and a missing key
/// counts as empty. The reply is [`Reply::Written`]. If `value` is empty, nothing changes whatever the
/// offset, and the reply is [`Reply::Length`] with the current length.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetRange {
    /// The key.
    pub key: Key,
    /// The position of the first byte to write, counted from the start, or [`SetRange::AT_END`].
    pub offset: u64,
    /// The bytes to write.
    pub value: Bytes,
    /// The maximum length of the resulting value, in bytes, in addition to `VALUE_BYTES_CEILING`.
    pub len_max: u64,
}

impl SetRange {
    /// The offset that means "the end of the value". Unlike `Append`, this works for any content type.
    pub const AT_END: u64 = u64::MAX;
}

impl ReplicatedCommand for SetRange {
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
        let at = KeyLocation::of(&self.key);
        let current = map.admit_string(at, Condition::None)?;
        let len = current.as_ref().map_or(0, |found| found.uncompressed_len());
        if self.value.is_empty() {
            return Ok(Reply::Length(len));
        }
        let offset = if self.offset == Self::AT_END { len } else { self.offset };
        let end = offset.checked_add(self.value.len() as u64).ok_or(Rejection::TooLarge)?;
        let overwrite = |bytes: &mut [u8]| {
            mutant!(PadWithSpaces => bytes[len.min(offset) as usize..offset as usize].fill(b' '));
            bytes[offset as usize..end as usize].copy_from_slice(&self.value);
        };
        ValueEdit::new(current, end, self.len_max)?
            .write(map, at, self.value.len(), iter::once(offset as usize..end as usize), overwrite)
            .map(Reply::Written)
    }
}

impl CommandCodec for SetRange {
    fn put(&self, out: &mut Vec<u8>) {
        put_value(out, &(&self.key, self.offset, self.len_max));
        put_bytes(out, &self.value);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let (key, offset, len_max) = input.value()?;
        Ok(Self { key, offset, len_max, value: input.bytes()? })
    }
}

/// Set or clear one bit. A value that is too short is padded with zeros, and a missing key counts as empty.
/// The reply is [`Reply::Bit`] with the old bit. If the bit exists and does not change, nothing is written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetBit {
    /// The key.
    pub key: Key,
    /// The bit offset; 0 is the most significant bit of the first byte.
    pub offset: u64,
    /// The new value of the bit.
    pub bit: bool,
    /// The maximum length of the resulting value, in bytes, in addition to `VALUE_BYTES_CEILING`.
    pub len_max: u64,
}

impl ReplicatedCommand for SetBit {
    const TAG: u8 = 12;
    const NAME: &str = "set_bit";

    fn growth(&self) -> Growth {
        Growth::Data
    }

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.key, Access::Both)), None]
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let at = KeyLocation::of(&self.key);
        let current = map.admit_string(at, Condition::None)?;
        let byte = self.offset / 8;
        let mask = 0x80 >> (self.offset % 8);
        let before = uncompressed_value(current.as_ref())?;
        let old = usize::try_from(byte).ok().and_then(|byte| before.get(byte));
        let was = old.is_some_and(|old| old & mask != 0);
        if old.is_none() || was != self.bit {
            ValueEdit::new(current, byte + 1, self.len_max)?.write(
                map,
                at,
                1,
                iter::once(byte as usize..byte as usize + 1),
                |bytes| {
                    let target = &mut bytes[byte as usize];
                    *target = if self.bit { *target | mask } else { *target & !mask };
                },
            )?;
        }
        Ok(Reply::Bit(was))
    }
}
