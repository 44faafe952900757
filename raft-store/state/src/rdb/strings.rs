//! RDB length and string encodings, including LZF decompression.

use bytes::Bytes;
use quorate_primitives::codec::{DecodeError, Decoder};
use quorate_primitives::limits::VALUE_BYTES_CEILING;

use super::DecodeBudget;

/// The reason why the end of an item was not found.
#[derive(Debug)]
pub(super) enum SkipError {
    Decode(DecodeError),
    /// A string exceeds its limit. The input is left after its length prefix.
    Oversized(OversizedPrefix),
}

/// The length prefix of a string that exceeds its limit.
#[derive(Debug)]
pub(super) struct OversizedPrefix {
    pub(super) string: OversizedString,
    /// The bytes of the input from the start of the prefix on.
    pub(super) remaining_bytes: usize,
    /// The bytes of the prefix and of the data, which may be compressed.
    pub(super) encoded_bytes: u64,
}

/// A string that is too long to be stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a string has {bytes} bytes, the limit is {bytes_max}; split it into smaller ones")]
pub struct OversizedString {
    /// Its length without compression.
    pub bytes: u64,
    /// The limit that applies to it.
    pub bytes_max: usize,
}

impl From<DecodeError> for SkipError {
    fn from(error: DecodeError) -> Self {
        Self::Decode(error)
    }
}

impl SkipError {
    /// Returns the error for input that is in memory as a whole.
    pub(super) fn into_decode_error(self) -> DecodeError {
        match self {
            Self::Decode(error) => error,
            Self::Oversized(prefix) => DecodeError::TooLarge(prefix.string.bytes_max),
        }
    }
}

pub(super) type Skipped<T = ()> = Result<T, SkipError>;

/// A decoded length prefix.
enum Length {
    Plain(u64),
    /// A specially encoded string follows: for 0, 1 and 2 an integer of 1, 2 or 4 bytes, and for 3 the
    /// compressed length, the original length and the LZF data.
    Special(u8),
}

/// Reads a length prefix. Its top two bits select a length of 6 bits, 14 bits, 32 or 64 bits, or a special
/// encoding.
fn length(input: &mut Decoder) -> Result<Length, DecodeError> {
    let first = input.u8()?;
    Ok(match first >> 6 {
        0 => Length::Plain(first.into()),
        1 => Length::Plain(u64::from(first & 0x3f) << 8 | u64::from(input.u8()?)),
        2 if first == LENGTH_32 => Length::Plain(input.u32()?.swap_bytes().into()),
        2 if first == LENGTH_64 => Length::Plain(input.u64()?.swap_bytes()),
        3 => Length::Special(first & 0x3f),
        _ => return Err(DecodeError::Invalid("length")),
    })
}

/// A 32-bit big-endian length follows.
const LENGTH_32: u8 = 0x80;
/// A 64-bit big-endian length follows.
const LENGTH_64: u8 = 0x81;

pub(super) fn number(input: &mut Decoder) -> Result<u64, DecodeError> {
    match length(input)? {
        Length::Plain(number) => Ok(number),
        Length::Special(_) => Err(DecodeError::Invalid("number")),
    }
}

/// Reads an item count. It is checked against the remaining input (one byte per item), so it is safe to
/// allocate for.
pub(super) fn count(input: &mut Decoder) -> Result<usize, DecodeError> {
    let count = usize::try_from(number(input)?).map_err(|_| DecodeError::Invalid("count"))?;
    let have = input.remaining();
    if count > have { Err(DecodeError::UnexpectedEnd { need: count, have }) } else { Ok(count) }
}

/// Skips a key, or one element of a collection.
pub(super) fn skip_string(input: &mut Decoder) -> Skipped {
    skip_string_within(input, VALUE_BYTES_CEILING)
}

/// Skips a string in which many elements are packed. Like a collection, it may have any size.
pub(super) fn skip_packed(input: &mut Decoder) -> Skipped {
    skip_string_within(input, usize::MAX)
}

pub(super) fn skip_string_within(input: &mut Decoder, bytes_max: usize) -> Skipped {
    let remaining_bytes = input.remaining();
    let (stored_bytes, bytes) = match length(input)? {
        Length::Plain(len) => (len, len),
        Length::Special(size @ 0..=2) => (1 << size, 0),
        Length::Special(3) => (number(input)?, number(input)?),
        Length::Special(other) => {
            return Err(DecodeError::Unknown { what: "string encoding", value: other.into() }.into());
        }
    };

    let bytes = bytes.max(stored_bytes);
    if bytes > bytes_max as u64 {
        let encoded_bytes = stored_bytes.saturating_add((remaining_bytes - input.remaining()) as u64);
        let string = OversizedString { bytes, bytes_max };
        return Err(SkipError::Oversized(OversizedPrefix { string, remaining_bytes, encoded_bytes }));
    }
    skip_bytes(input, stored_bytes as usize)
}

pub(super) fn skip_bytes(input: &mut Decoder, len: usize) -> Skipped {
    Ok(input.take(len).map(drop)?)
}

pub(super) fn string(input: &mut Decoder, budget: &mut DecodeBudget) -> Result<Bytes, DecodeError> {
    let text = |number: i64| Ok(Bytes::from(number.to_string()));
    match length(input)? {
        Length::Plain(len) => input.take(usize::try_from(len).map_err(|_| DecodeError::Invalid("length"))?),
        Length::Special(0) => text(input.u8()?.cast_signed().into()),
        Length::Special(1) => text(i16::from_le_bytes([input.u8()?, input.u8()?]).into()),
        Length::Special(2) => text(input.u32()?.cast_signed().into()),
        Length::Special(3) => {
            let compressed = count(input)?;
            let len = number(input)?;
            let compressed = input.take(compressed)?;
            budget.decompress(usize::try_from(len).unwrap_or(usize::MAX))?;
            lzf_decompress(&compressed, len)
        }
        Length::Special(other) => Err(DecodeError::Unknown { what: "string encoding", value: other.into() }),
    }
}

/// An upper bound of the output bytes that one LZF input byte can produce. A back reference takes at least
/// 2 bytes, and produces at most 264.
const EXPANSION_MAX: u64 = 132;

/// Decompresses LZF (M. Lehmann): literal runs and back references.
fn lzf_decompress(mut compressed: &[u8], len: u64) -> Result<Bytes, DecodeError> {
    const INVALID: DecodeError = DecodeError::Invalid("compressed string");
    if len > compressed.len() as u64 * EXPANSION_MAX {
        return Err(INVALID);
    }

    let mut out = Vec::with_capacity(len as usize);
    while let [first, after @ ..] = compressed {
        // Only the declared length was charged to the budget.
        if out.len() as u64 >= len {
            return Err(INVALID);
        }

        // A control byte has 3 bits of `count` and 5 of `far`. With a `count` of 0, `far + 1` literal bytes
        // follow. Otherwise `count + 2` bytes are copied, a `count` of 7 is extended by the next byte, and
        // `far` is the high part of the distance.
        let count = usize::from(first >> 5);
        let far = usize::from(first & 0x1f);
        if count == 0 {
            let (run, after) = after.split_at_checked(far + 1).ok_or(INVALID)?;
            out.extend_from_slice(run);
            compressed = after;
            continue;
        }

        // Anything other than a literal run is a back reference to earlier output.
        let (more, after) = match after {
            [more, after @ ..] if count == 7 => (usize::from(*more), after),
            after => (0, after),
        };
        let [near, after @ ..] = after else { return Err(INVALID) };
        let from = out.len().checked_sub((far << 8 | usize::from(*near)) + 1).ok_or(INVALID)?;
        // The source and destination may overlap.
        let end = out.len() + count + more + 2;
        while out.len() < end {
            out.extend_from_within(from..out.len().min(from + end - out.len()));
        }
        compressed = after;
    }

    if out.len() as u64 == len { Ok(out.into()) } else { Err(INVALID) }
}

pub(super) fn put_length(out: &mut Vec<u8>, length: u64) {
    match length {
        ..64 => out.push(length as u8),
        64..0x4000 => out.extend([0x40 | (length >> 8) as u8, length as u8]),
        _ => match u32::try_from(length) {
            Ok(length) => {
                out.push(LENGTH_32);
                out.extend_from_slice(&length.to_be_bytes());
            }
            Err(_) => {
                out.push(LENGTH_64);
                out.extend_from_slice(&length.to_be_bytes());
            }
        },
    }
}

pub(super) fn put_string(out: &mut Vec<u8>, string: &[u8]) {
    put_length(out, string.len() as u64);
    out.extend_from_slice(string);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_round_trip() {
        for length in [0, 63, 64, 0x3fff, 0x4000, u64::from(u32::MAX), u64::MAX] {
            let mut out = Vec::new();
            put_length(&mut out, length);
            assert_eq!(number(&mut Decoder::new(out.into())), Ok(length));
        }
    }

    #[test]
    fn lzf_output_is_limited_and_validated() {
        let of = |compressed: &[u8], len| lzf_decompress(compressed, len).ok();
        // "a", then a back reference of seven bytes at distance 1.
        assert_eq!(of(&[0, b'a', 5 << 5, 0], 8), Some("aaaaaaaa".into()));

        // A length of 7 in the upper three bits is extended by the next byte, here to a reference of ten
        // bytes.
        assert_eq!(of(&[0, b'a', 7 << 5, 1, 0], 11), Some("aaaaaaaaaaa".into()));

        // A reference to before the start, too little output, a truncated literal, and an impossible
        // length.
        for (compressed, len) in
            [(&[0_u8, b'a', 5 << 5, 1][..], 8), (&[0, b'a'], 2), (&[3, b'a'], 4), (&[0, b'a'], u64::MAX)]
        {
            assert_eq!(of(compressed, len), None);
        }
    }
}
