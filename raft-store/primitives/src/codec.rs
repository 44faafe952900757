//! Binary encoding primitives for everything that is persisted or sent over the network.
//!
//! Fixed-width integers are little-endian, lengths and counts are LEB128 varints, and an option begins with a
//! flag byte. Decoding never panics or trusts a length, and byte strings share the input's buffer.
//!
//! Small values derive their encoding instead: see [`put_value`] and `docs/design/storage.md#derived-codecs`.

use bytes::{Buf, Bytes};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::version::ClusterVersion;

/// An error from decoding bytes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The input ended too early.
    #[error("unexpected end of input: {need} bytes needed, {have} available")]
    UnexpectedEnd {
        /// The number of bytes that the decoder needed.
        need: usize,
        /// The number of bytes that were left in the input.
        have: usize,
    },
    /// An unknown tag, flag or format version.
    #[error("cannot decode the data: unknown {what} code {value} (corrupt, or an unsupported format)")]
    Unknown {
        /// The name of the field that was being decoded.
        what: &'static str,
        /// The unknown value.
        value: u64,
    },
    /// A value outside its valid range.
    #[error("invalid {0}")]
    Invalid(&'static str),
    /// A value that would be larger than this limit, in bytes, once it is decoded.
    #[error("the decoded value exceeds the limit of {0} bytes; split it into smaller values")]
    TooLarge(usize),
    /// A value with a derived encoding is truncated or invalid.
    #[error("malformed {what}: {cause}")]
    Malformed {
        /// The name of the value's type.
        what: &'static str,
        /// The error that postcard reported.
        cause: postcard::DeserializerError<postcard::UnexpectedEnd, std::convert::Infallible>,
    },
    /// This many bytes of input were left over after decoding.
    #[error("{0} trailing bytes after the end of the value")]
    Trailing(usize),
}

impl From<DecodeError> for std::io::Error {
    fn from(error: DecodeError) -> Self {
        Self::new(std::io::ErrorKind::InvalidData, error)
    }
}

/// Appends `value` as a LEB128 varint.
#[inline]
pub fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Appends `bytes` with a varint length prefix.
#[inline]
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

/// Appends a presence flag byte, followed by the value if there is one.
pub fn put_option<T>(out: &mut Vec<u8>, value: Option<T>, put: impl FnOnce(&mut Vec<u8>, T)) {
    out.push(u8::from(value.is_some()));
    if let Some(value) = value {
        put(out, value);
    }
}

/// Appends a value in the postcard format. The order of its fields and variants is part of that format.
pub fn put_value<T: Serialize + ?Sized>(out: &mut Vec<u8>, value: &T) {
    // Postcard fails only for a full buffer or a sequence of unknown length.
    postcard::to_extend(value, out).expect("plain data serialises");
}

/// Decodes the output of the `put_…` functions.
#[derive(Debug, Clone)]
pub struct Decoder {
    rest: Bytes,
    version: ClusterVersion,
}

impl Decoder {
    /// Creates a decoder that starts at the beginning of `input`.
    pub fn new(input: Bytes) -> Self {
        Self::at_version(input, ClusterVersion::NEWEST)
    }

    /// Creates a decoder for input in the encodings of `version`.
    pub fn at_version(input: Bytes, version: ClusterVersion) -> Self {
        Self { rest: input, version }
    }

    /// Returns the version whose encodings the input has.
    #[inline]
    pub fn version(&self) -> ClusterVersion {
        self.version
    }

    /// Returns the number of unread bytes.
    pub fn remaining(&self) -> usize {
        self.rest.len()
    }

    /// Checks that the whole input was read.
    ///
    /// # Errors
    ///
    /// [`DecodeError::Trailing`] if unread bytes remain.
    pub fn finish(self) -> Result<(), DecodeError> {
        if self.rest.is_empty() { Ok(()) } else { Err(DecodeError::Trailing(self.rest.len())) }
    }

    /// Returns the next `len` bytes, which share the input's buffer.
    ///
    /// # Errors
    ///
    /// [`DecodeError::UnexpectedEnd`] if fewer than `len` bytes remain.
    #[inline]
    pub fn take(&mut self, len: usize) -> Result<Bytes, DecodeError> {
        self.ensure_remaining(len)?;
        Ok(self.rest.split_to(len))
    }

    /// Reads one byte.
    ///
    /// # Errors
    ///
    /// [`DecodeError::UnexpectedEnd`] at the end of the input.
    #[inline]
    pub fn u8(&mut self) -> Result<u8, DecodeError> {
        self.ensure_remaining(1)?;
        Ok(self.rest.get_u8())
    }

    /// Reads four little-endian bytes.
    ///
    /// # Errors
    ///
    /// [`DecodeError::UnexpectedEnd`] if fewer than four bytes remain.
    pub fn u32(&mut self) -> Result<u32, DecodeError> {
        self.ensure_remaining(4)?;
        Ok(self.rest.get_u32_le())
    }

    /// Reads eight little-endian bytes.
    ///
    /// # Errors
    ///
    /// [`DecodeError::UnexpectedEnd`] if fewer than eight bytes remain.
    pub fn u64(&mut self) -> Result<u64, DecodeError> {
        self.ensure_remaining(8)?;
        Ok(self.rest.get_u64_le())
    }

    /// Reads a LEB128 varint.
    ///
    /// # Errors
    ///
    /// [`DecodeError::UnexpectedEnd`] if the input ends within the varint, and [`DecodeError::Invalid`] if it
    /// exceeds 64 bits.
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

    /// Reads the number of items in a sequence whose items take at least one byte each.
    ///
    /// # Errors
    ///
    /// As for [`Self::varint`], and [`DecodeError::UnexpectedEnd`] if the remaining input is too short for
    /// that many items. The caller can therefore safely allocate for the count.
    pub fn count(&mut self) -> Result<usize, DecodeError> {
        let count = usize::try_from(self.varint()?).map_err(|_| DecodeError::Invalid("count"))?;
        self.ensure_remaining(count)?;
        Ok(count)
    }

    /// Reads a length-prefixed byte string.
    ///
    /// # Errors
    ///
    /// As for [`Self::varint`], and [`DecodeError::UnexpectedEnd`] if the length exceeds the remaining input.
    #[inline]
    pub fn bytes(&mut self) -> Result<Bytes, DecodeError> {
        let len = usize::try_from(self.varint()?).map_err(|_| DecodeError::Invalid("length"))?;
        self.take(len)
    }

    /// Reads a byte that must be 0 or 1.
    ///
    /// # Errors
    ///
    /// [`DecodeError::UnexpectedEnd`] at the end of the input, and [`DecodeError::Unknown`] for any other
    /// byte.
    pub fn bool(&mut self) -> Result<bool, DecodeError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            other => Err(DecodeError::Unknown { what: "flag", value: other.into() }),
        }
    }

    /// Reads an option encoded by [`put_option`].
    ///
    /// # Errors
    ///
    /// The error of [`Self::bool`] for the presence flag, or the error of `read`.
    pub fn option<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, DecodeError> {
        if self.bool()? { read(self).map(Some) } else { Ok(None) }
    }

    /// Reads a value encoded by [`put_value`]. `T` must not be recursive, because nothing limits the depth.
    ///
    /// # Errors
    ///
    /// [`DecodeError::Malformed`] if the input is truncated or is not a valid `T`.
    pub fn value<T: DeserializeOwned>(&mut self) -> Result<T, DecodeError> {
        let (value, rest) = postcard::take_from_bytes(&self.rest)
            .map_err(|cause| DecodeError::Malformed { what: std::any::type_name::<T>(), cause })?;
        let len = self.rest.len() - rest.len();
        self.rest.advance(len);
        Ok(value)
    }

    #[inline]
    fn ensure_remaining(&self, need: usize) -> Result<(), DecodeError> {
        let have = self.rest.len();
        if have < need { Err(DecodeError::UnexpectedEnd { need, have }) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_round_trip_at_boundaries() {
        for value in [0, 1, 127, 128, 16_383, 16_384, u64::from(u32::MAX), u64::MAX] {
            let mut out = Vec::new();
            put_varint(&mut out, value);
            assert_eq!(Decoder::new(out.into()).varint(), Ok(value));
        }
    }

    #[test]
    fn varint_over_64_bits_is_rejected() {
        let too_long = Bytes::from_static(&[0xff; 11]);
        assert_eq!(Decoder::new(too_long).varint(), Err(DecodeError::Invalid("varint")));
    }

    #[test]
    fn count_larger_than_input_is_rejected() {
        let mut out = Vec::new();
        put_varint(&mut out, 1 << 40);
        let input = Decoder::new(out.into());
        assert!(input.clone().count().is_err());
        assert!(input.clone().value::<Vec<u64>>().is_err());
    }

    #[test]
    fn derived_value_is_read_between_other_fields() {
        let mut out = vec![7];
        put_value(&mut out, &(300_u64, Some(true)));
        out.push(8);
        assert_eq!(out, b"\x07\xac\x02\x01\x01\x08");
        let mut input = Decoder::new(out.into());
        assert_eq!(input.u8(), Ok(7));
        assert_eq!(input.value(), Ok((300_u64, Some(true))));
        assert_eq!(input.u8(), Ok(8));
    }
}
