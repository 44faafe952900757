//! `set_bit`: sets or clears one bit of a value, like Redis's `SETBIT`.

use quorate_base::codec::{DecodeError, Decoder, put_varint};
use quorate_base::key::Key;

use super::edit::{ValueEdit, uncompressed_value};
use super::{Access, CommandKind, Condition, Growth, Rejection, Reply, key, put_key};
use crate::map::{KeyLocation, TtlMap};

/// Set or clear one bit. A value that is too short is padded with zeros, and a missing key counts as empty.
/// The reply is [`Reply::Bit`] with the old bit. If the bit exists and does not change, nothing is written.
#[derive(Debug, Clone, PartialEq, Eq)]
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

impl CommandKind for SetBit {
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
        let (byte, mask) = (self.offset / 8, 0x80 >> (self.offset % 8));
        let before = uncompressed_value(current.as_ref())?;
        let old = usize::try_from(byte).ok().and_then(|byte| before.get(byte));
        let was = old.is_some_and(|old| old & mask != 0);
        if old.is_none() || was != self.bit {
            let mut edit = ValueEdit::new(current, byte + 1, self.len_max)?;
            let target = &mut edit.bytes[byte as usize];
            *target = if self.bit { *target | mask } else { *target & !mask };
            edit.write(map, at, 1)?;
        }
        Ok(Reply::Bit(was))
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_key(out, &self.key);
        put_varint(out, self.offset);
        out.push(u8::from(self.bit));
        put_varint(out, self.len_max);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let (key, offset) = (key(input)?, input.varint()?);
        Ok(Self { key, offset, bit: input.bool()?, len_max: input.varint()? })
    }
}
