//! Decodes Redis's compact encodings, which store a small collection as one string: listpack, ziplist, intset
//! and zipmap.

use bytes::Bytes;
use quorate_primitives::codec::{DecodeError, Decoder};

/// Ends a listpack, a ziplist and a zipmap.
const END: u8 = 0xff;

type NextElement = Result<Option<Bytes>, DecodeError>;

/// The compact encodings.
#[derive(Debug, Clone, Copy)]
pub(super) enum PackedEncoding {
    /// Each element is followed by its length.
    Listpack,
    /// Each element is preceded by the length of the previous one.
    Ziplist,
    /// Integers of one size.
    Intset,
    /// Fields and values as Redis 2.4 stored them.
    Zipmap,
}

/// Decodes the elements of a compact encoding one at a time. Collecting them would take many times the
/// encoded size.
#[derive(Debug)]
pub(super) struct PackedElements {
    input: Decoder,
    encoding: PackedEncoding,
    /// The size of the integers of an intset.
    integer_bytes: usize,
    /// Whether the next element of a zipmap is a value.
    is_value: bool,
}

impl PackedElements {
    pub(super) fn new(encoding: PackedEncoding, bytes: Bytes) -> Result<Self, DecodeError> {
        let mut input = Decoder::new(bytes);
        let mut integer_bytes = 0;

        // Skip the header: the total size and the count of a listpack; the total size, the offset of the
        // last element and the count of a ziplist; the count of a zipmap.
        match encoding {
            PackedEncoding::Listpack => drop(input.take(size_of::<u32>() + size_of::<u16>())?),
            PackedEncoding::Ziplist => drop(input.take(2 * size_of::<u32>() + size_of::<u16>())?),
            PackedEncoding::Zipmap => drop(input.take(1)?),
            PackedEncoding::Intset => {
                integer_bytes = input.u32()? as usize;
                let count = input.u32()? as usize;
                if ![2, 4, 8].contains(&integer_bytes)
                    || input.remaining() != count.saturating_mul(integer_bytes)
                {
                    return Err(DecodeError::Invalid("intset"));
                }
            }
        }
        Ok(Self { input, encoding, integer_bytes, is_value: false })
    }

    pub(super) fn next_element(&mut self) -> NextElement {
        let input = &mut self.input;
        let element = match self.encoding {
            PackedEncoding::Listpack => listpack_element(input)?,
            PackedEncoding::Ziplist => ziplist_element(input)?,
            PackedEncoding::Zipmap => zipmap_element(input, self.is_value)?,
            PackedEncoding::Intset if input.remaining() == 0 => None,
            PackedEncoding::Intset => Some(text(integer(input, self.integer_bytes)?)),
        };
        self.is_value = !self.is_value;
        match (element, input.remaining()) {
            (None, trailing @ 1..) => Err(DecodeError::Trailing(trailing)),
            (element, _) => Ok(element),
        }
    }

    pub(super) fn required_element(&mut self) -> Result<Bytes, DecodeError> {
        self.next_element()?.ok_or(DecodeError::Invalid("collection: an element is missing"))
    }
}

/// Reads a listpack element. Its first byte selects, in the order of the match: a 7-bit integer, a string
/// with a 6-bit length, a 13-bit integer, a string with a 12-bit or 32-bit length, or an integer of 2, 3, 4
/// or 8 bytes. Integers are returned as decimal text.
fn listpack_element(input: &mut Decoder) -> NextElement {
    let before = input.remaining();
    let first = input.u8()?;
    let element = match first {
        END => return Ok(None),
        ..0x80 => text(first.into()),
        0x80..0xc0 => input.take((first & 0x3f).into())?,
        // A 13-bit signed integer.
        0xc0..0xe0 => text((i64::from(first & 0x1f) << 8 | i64::from(input.u8()?)) << 51 >> 51),
        0xe0..0xf0 => {
            let len = usize::from(first & 0x0f) << 8 | usize::from(input.u8()?);
            input.take(len)?
        }
        0xf0 => {
            let len = input.u32()? as usize;
            input.take(len)?
        }
        0xf1..=0xf4 => text(integer(input, [2, 3, 4, 8][usize::from(first - 0xf1)])?),
        _ => return Err(DecodeError::Invalid("listpack")),
    };

    // Skip the element's trailing length, which takes 1 to 5 bytes. Redis uses it to iterate backwards.
    let len = before - input.remaining();
    let limits = [128, 16_383, 2_097_151, 268_435_455];
    let more_bytes = limits.iter().filter(|limit| len >= **limit).count();

    // A length that equals one of the upper limits has a leading zero, which Redis 8.8.0 to 8.10.2 omit.
    let omits_zero = input.u8()? == 0x7f && limits[1..].contains(&len);
    input.take(more_bytes - usize::from(omits_zero))?;
    Ok(Some(element))
}

/// Reads a ziplist element. It begins with the previous element's length: one byte, or `0xfe` and four
/// more. The next byte selects a string with a length of 6, 14 or 32 bits (big-endian), an integer of the
/// given size, or an integer from 0 to 12 that the byte itself contains.
fn ziplist_element(input: &mut Decoder) -> NextElement {
    match input.u8()? {
        END => return Ok(None),
        0xfe => drop(input.u32()?),
        _ => {}
    }
    let first = input.u8()?;
    Ok(Some(match first {
        ..0x40 => input.take(first.into())?,
        0x40..0x80 => {
            let len = usize::from(first & 0x3f) << 8 | usize::from(input.u8()?);
            input.take(len)?
        }
        0x80 => {
            let len = input.u32()?.swap_bytes() as usize;
            input.take(len)?
        }
        0xc0 => text(integer(input, 2)?),
        0xd0 => text(integer(input, 4)?),
        0xe0 => text(integer(input, 8)?),
        0xf0 => text(integer(input, 3)?),
        0xfe => text(integer(input, 1)?),
        0xf1..=0xfd => text(i64::from(first & 0x0f) - 1),
        _ => return Err(DecodeError::Invalid("ziplist")),
    }))
}

fn zipmap_element(input: &mut Decoder, is_value: bool) -> NextElement {
    let len = match input.u8()? {
        END => return Ok(None),
        0xfe => input.u32()? as usize,
        len => len.into(),
    };
    // A value may be followed by unused bytes.
    let free = if is_value { input.u8()? } else { 0 };
    let element = input.take(len)?;
    input.take(free.into())?;
    Ok(Some(element))
}

fn text(number: i64) -> Bytes {
    number.to_string().into()
}

/// Reads a signed little-endian integer of `len` bytes.
fn integer(input: &mut Decoder, len: usize) -> Result<i64, DecodeError> {
    let bytes = input.take(len)?;
    let number = bytes.iter().rev().fold(0_i64, |number, byte| number << 8 | i64::from(*byte));
    let unused = 64 - 8 * len;
    Ok(number << unused >> unused)
}
