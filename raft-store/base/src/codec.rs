//! The byte encoding of everything that is stored or sent.
//!
//! Fixed-width integers are little-endian, lengths and counts are LEB128 varints, and an option begins with a
//! flag byte. Decoding never panics, never allocates more than the input holds, and never copies: byte
//! strings share the input's buffer.

use bytes::{Buf, Bytes};

/// The reason why bytes could not be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The input ended too early.
    #[error("the input ends too early: {need} bytes needed, {have} there")]
    Short {
        /// Bytes needed.
        need: usize,
        /// Bytes left.
        have: usize,
    },
    /// A tag, flag or version that this program does not know.
    #[error("unknown {what}: {value}")]
    Unknown {
        /// The kind of thing that was read.
        what: &'static str,
        /// The unknown value.
        value: u64,
    },
    /// A value outside its bounds.
    #[error("invalid {0}")]
    Invalid(&'static str),
    /// A value that would be larger than this limit, in bytes, once it is decoded.
    #[error("the decoded value exceeds the limit of {0} bytes; split it into smaller values")]
    TooLarge(usize),
    /// Bytes left over at the end.
    #[error("{0} bytes left over")]
    Trailing(usize),
}

impl From<DecodeError> for std::io::Error {
    fn from(error: DecodeError) -> Self {
        Self::new(std::io::ErrorKind::InvalidData, error)
    }
}

/// Appends `value` as a LEB128 varint.
pub fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Appends a length and the bytes.
pub fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Appends eight little-endian bytes.
pub fn put_u64(out: &mut Vec<u8>, value: u64) {
    out.extend_from_slice(&value.to_le_bytes());
}

/// Appends four little-endian bytes.
pub fn put_u32(out: &mut Vec<u8>, value: u32) {
    out.extend_from_slice(&value.to_le_bytes());
}

/// Appends one byte that says whether a value follows, and the value.
pub fn put_option<T>(out: &mut Vec<u8>, value: Option<T>, put: impl FnOnce(&mut Vec<u8>, T)) {
    out.push(u8::from(value.is_some()));
    if let Some(value) = value {
        put(out, value);
    }
}

/// Reads what the `put_…` functions wrote.
#[derive(Debug, Clone)]
pub struct Decoder {
    rest: Bytes,
}

impl Decoder {
    /// Creates a decoder that starts at the beginning of `input`.
    pub fn new(input: Bytes) -> Self {
        Self { rest: input }
    }

    /// Returns the number of bytes that are not read yet.
    pub fn remaining(&self) -> usize {
        self.rest.len()
    }

    /// Fails unless everything was read.
    pub fn finish(self) -> Result<(), DecodeError> {
        if self.rest.is_empty() { Ok(()) } else { Err(DecodeError::Trailing(self.rest.len())) }
    }

    /// Returns the next `len` bytes, which share the input's buffer.
    pub fn take(&mut self, len: usize) -> Result<Bytes, DecodeError> {
        self.need(len)?;
        Ok(self.rest.split_to(len))
    }

    /// Reads one byte.
    pub fn u8(&mut self) -> Result<u8, DecodeError> {
        self.need(1)?;
        Ok(self.rest.get_u8())
    }

    /// Reads four little-endian bytes.
    pub fn u32(&mut self) -> Result<u32, DecodeError> {
        self.need(4)?;
        Ok(self.rest.get_u32_le())
    }

    /// Reads eight little-endian bytes.
    pub fn u64(&mut self) -> Result<u64, DecodeError> {
        self.need(8)?;
        Ok(self.rest.get_u64_le())
    }

    /// Reads a LEB128 varint.
    pub fn varint(&mut self) -> Result<u64, DecodeError> {
        if let Some(byte @ ..0x80) = self.rest.first().copied() {
            self.rest.advance(1);
            return Ok(byte.into());
        }
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.u8()?;
            let bits = u64::from(byte & 0x7f);
            if shift == 63 && bits > 1 {
                break;
            }
            value |= bits << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(DecodeError::Invalid("varint"))
    }

    /// Reads a count of items that take at least one byte each. The input must be long enough for them, so
    /// the count also bounds what a caller may allocate.
    pub fn count(&mut self) -> Result<usize, DecodeError> {
        let count = usize::try_from(self.varint()?).map_err(|_| DecodeError::Invalid("count"))?;
        self.need(count)?;
        Ok(count)
    }

    /// Reads a length and as many bytes.
    pub fn bytes(&mut self) -> Result<Bytes, DecodeError> {
        let len = usize::try_from(self.varint()?).map_err(|_| DecodeError::Invalid("length"))?;
        self.take(len)
    }

    /// Reads a byte that must be 0 or 1.
    pub fn bool(&mut self) -> Result<bool, DecodeError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            other => Err(DecodeError::Unknown { what: "flag", value: other.into() }),
        }
    }

    /// Reads what [`put_option`] wrote.
    pub fn option<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, DecodeError> {
        if self.bool()? { read(self).map(Some) } else { Ok(None) }
    }

    fn need(&self, need: usize) -> Result<(), DecodeError> {
        let have = self.rest.len();
        if have < need { Err(DecodeError::Short { need, have }) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_round_trip_at_their_edges() {
        for value in [0, 1, 127, 128, 16_383, 16_384, u64::from(u32::MAX), u64::MAX] {
            let mut out = Vec::new();
            put_varint(&mut out, value);
            assert_eq!(Decoder::new(out.into()).varint(), Ok(value));
        }
    }

    #[test]
    fn a_varint_of_more_than_64_bits_is_refused() {
        let too_long = Bytes::from_static(&[0xff; 11]);
        assert_eq!(Decoder::new(too_long).varint(), Err(DecodeError::Invalid("varint")));
    }

    #[test]
    fn a_count_cannot_promise_more_than_the_input_holds() {
        let mut out = Vec::new();
        put_varint(&mut out, 1 << 40);
        assert!(Decoder::new(out.into()).count().is_err());
    }
}
