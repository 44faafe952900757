//! The types that select what a read returns and carry its result, and their wire encoding.
//!
//! An entry's times are in group time.

use std::borrow::Cow;

use bytes::Bytes;
use quorate_primitives::codec::{
    DecodeError, Decoder, put_bytes, put_option, put_u64, put_value, put_varint,
};
use quorate_primitives::key::Key;
use quorate_primitives::limits::PREVIEW_BYTES;
use quorate_primitives::limits::SMALL_COLLECTION_BYTES_MAX;
use quorate_primitives::time::{GroupTime, UnixTime};

use super::{BitRead, IndexRange};
use crate::chunk::Value;
use crate::collection::{CollectionCall, CollectionReply};
use crate::command::{Content, content, decompress, put_content};

/// The part of a value that a read returns. The entry's metadata is always returned.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum ValuePart {
    /// The entire value.
    #[default]
    Full,
    /// Only the metadata, without the value.
    Metadata,
    /// An inclusive byte range.
    Range(IndexRange),
    /// The read returns the encoded reply of this read-only collection command; see
    /// `CollectionReply::decode`.
    Call(CollectionCall),
    /// The entire value, but only the metadata of a large collection; see [`Entry::is_omitted`].
    UnlessLarge,
    /// Like [`Self::UnlessLarge`], but if a prepared transaction is about to write a small value to the
    /// key, the read returns that value without waiting. The transaction may still abort, so this is only
    /// for a reader whose own commit checks the versions that it has read.
    Speculative,
    /// Executes these commands on a copy of a collection, and returns the encoded reply of the last. A
    /// script uses this for a large collection on another node, so that it need not fetch the collection.
    /// Returns no bytes if a command is rejected, the replies exceed `DRY_RUN_REPLY_BYTES_MAX`, or the
    /// collection becomes empty.
    DryRun(Vec<CollectionCall>),
    /// The entire value if its [length](Entry::len) is at most this many bytes, and otherwise only the
    /// metadata.
    UpTo(u64),
    /// The first [`PREVIEW_BYTES`] of a string, unless it is slow to decompress. For a collection, the
    /// [length](Entry::len) is the number of its elements. Such a read does not count as an access to the
    /// key, so it makes the key neither hot nor recently used.
    Preview,
    /// The metadata, and the offset that converts its group times to Unix time; see
    /// [`Entry::unix_offset_ms`].
    UnixTime,
    /// The entire value of a distributed lock, and only the metadata of any other entry.
    IfLock,
    /// The result of a computation on the bits of a string; see [`BitRead::numbers`].
    Bits(Box<BitRead>),
}

impl ValuePart {
    /// Returns whether a read of this part counts as a use of the key, for eviction and for the statistics.
    /// As in Redis, `EXISTS`, `TTL`, `TYPE` and `MEMORY USAGE` do not, so an audit makes no key hot.
    #[inline]
    pub fn is_use(&self) -> bool {
        !matches!(self, Self::Metadata | Self::UnixTime | Self::Preview | Self::IfLock)
    }

    /// Returns the part to read when the leader's wall clock shows `wall_ms`.
    #[inline]
    pub(crate) fn at_unix_time(&self, wall_ms: UnixTime) -> Cow<'_, Self> {
        match self {
            Self::Call(call) if call.needs_unix_time() => {
                Cow::Owned(Self::Call(call.at_unix_time(wall_ms).into_owned()))
            }
            _ => Cow::Borrowed(self),
        }
    }

    /// Returns the bytes of `value` that this selector requests.
    pub fn of<'a>(&self, value: &'a [u8]) -> &'a [u8] {
        match self {
            Self::Full | Self::UnlessLarge | Self::Speculative => value,
            Self::UpTo(bytes) if value.len() as u64 <= *bytes => value,
            Self::UpTo(_)
            | Self::Metadata
            | Self::UnixTime
            | Self::IfLock
            | Self::Bits(_)
            | Self::Call(_)
            | Self::DryRun(_) => &[],
            Self::Preview => &value[..value.len().min(PREVIEW_BYTES)],
            Self::Range(ends) => ends.within(value.len()).map_or(&[], |range| &value[range]),
        }
    }
}

/// Encodes a value selector.
pub fn put_part(out: &mut Vec<u8>, part: &ValuePart) {
    match part {
        ValuePart::Full => out.push(0),
        ValuePart::Metadata => out.push(1),
        ValuePart::Range(IndexRange { start, end }) => {
            out.push(2);
            put_u64(out, *start as u64);
            put_u64(out, *end as u64);
        }
        ValuePart::Call(call) => {
            out.push(3);
            call.encode(out);
        }
        ValuePart::UnlessLarge => out.push(4),
        ValuePart::Preview => out.push(7),
        ValuePart::Speculative => out.push(8),
        ValuePart::UnixTime => out.push(9),
        ValuePart::IfLock => out.push(10),
        ValuePart::Bits(read) => put_value(out, &(11_u8, &**read)),
        ValuePart::UpTo(bytes) => {
            out.push(6);
            put_varint(out, *bytes);
        }
        ValuePart::DryRun(calls) => {
            out.push(5);
            put_varint(out, calls.len() as u64);
            for call in calls.iter() {
                call.encode(out);
            }
        }
    }
}

/// Decodes a value selector that [`put_part`] encoded.
///
/// # Errors
///
/// If the input is truncated, or has an unknown selector or an invalid collection call or bit read.
pub fn part(input: &mut Decoder) -> Result<ValuePart, DecodeError> {
    Ok(match input.u8()? {
        0 => ValuePart::Full,
        1 => ValuePart::Metadata,
        2 => ValuePart::Range(IndexRange { start: input.u64()? as i64, end: input.u64()? as i64 }),
        3 => ValuePart::Call(CollectionCall::decode(input)?),
        4 => ValuePart::UnlessLarge,
        5 => {
            let count = input.count()?;
            ValuePart::DryRun((0..count).map(|_| CollectionCall::decode(input)).collect::<Result<_, _>>()?)
        }
        6 => ValuePart::UpTo(input.varint()?),
        7 => ValuePart::Preview,
        8 => ValuePart::Speculative,
        9 => ValuePart::UnixTime,
        10 => ValuePart::IfLock,
        11 => ValuePart::Bits(Box::new(BitRead::decode(input)?)),
        other => return Err(DecodeError::Unknown { what: "value part", value: other.into() }),
    })
}

/// One visible entry, as a read returns it. Cloning shares the value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The value, or the requested part of it. A full value may be compressed, as `content` indicates.
    pub value: Bytes,
    /// The uncompressed length of the full value, in bytes.
    pub len: u64,
    /// The content type of the value.
    pub content: Content,
    /// The value of the group's version counter when the entry last changed.
    pub version: u64,
    /// The group time when the entry expires (ms), or `None` if it never expires.
    pub expiry_time: Option<GroupTime>,
    /// Group time when the key was created, ms.
    pub created_ms: GroupTime,
    /// The group time when the value last changed, ms. A new expiry time alone does not change it.
    pub modified_ms: GroupTime,
}

impl Entry {
    /// Decodes and checks the whole value. Call it for every entry that comes from outside the cluster:
    /// [`entry`] checks only the framing.
    ///
    /// # Errors
    /// If no command could have produced the value.
    pub fn validate(&self) -> Result<(), DecodeError> {
        Value::of(self).validate()
    }

    /// Converts an entry without its value into the result of a [`ValuePart::UnixTime`] read. The value
    /// becomes the Unix time of `modified_ms` rather than the offset, so that it stays valid if the entry
    /// is converted to another group's clock.
    pub fn with_unix_offset(self, offset_ms: i64) -> Self {
        let unix_ms = self.modified_ms.as_ms().cast_signed().wrapping_add(offset_ms);
        Self { value: CollectionReply::Int(unix_ms).encode(), ..self }
    }

    /// Returns how far Unix time is ahead of the entry's times, in ms, if it was read with
    /// [`ValuePart::UnixTime`].
    pub fn unix_offset_ms(&self) -> Option<i64> {
        let Ok(CollectionReply::Int(unix_ms)) = CollectionReply::decode(self.value.clone()) else {
            return None;
        };
        Some(unix_ms.wrapping_sub(self.modified_ms.as_ms().cast_signed()))
    }

    /// Returns whether the entry is a large collection that was read without its elements.
    pub fn is_omitted(&self) -> bool {
        // `len` is the size of the real collection, so a `content` that is far smaller is only its empty
        // placeholder. `Collection::is_empty` would not do: it is false for a decoded stream without
        // entries.
        let Content::Collection(collection) = &self.content else { return false };
        self.len > SMALL_COLLECTION_BYTES_MAX as u64
            && collection.encoded_len() < SMALL_COLLECTION_BYTES_MAX / 2
    }

    /// Returns the entry with its value decompressed.
    ///
    /// # Errors
    /// If a compressed value is corrupt.
    #[inline]
    pub fn decompressed(mut self) -> Result<Self, DecodeError> {
        if let Content::Compressed(inner) = self.content {
            self.value = decompress(&self.value)?.into();
            self.content = *inner;
        }
        Ok(self)
    }

    /// Returns the uncompressed size of the value, or of the returned part, in bytes.
    #[inline]
    pub fn uncompressed_bytes(&self) -> usize {
        match self.content {
            Content::Compressed(_) => self.len as usize,
            _ => self.stored_bytes(),
        }
    }

    /// Estimates the memory that the entry takes under `key`, in bytes. A string that was read without its
    /// value counts with its full length.
    pub fn memory_bytes(&self, key: &Key) -> u64 {
        /// The flags, lengths, version and times of a typical record.
        const NUMBERS_BYTES: usize = 20;
        let value_len = if self.stored_bytes() == 0 { self.len as usize } else { self.stored_bytes() };
        super::usage::cost_of_parts(
            key.as_bytes().len() + NUMBERS_BYTES,
            value_len,
            self.expiry_time.is_some(),
        )
    }

    /// Returns the encoded size of the value in bytes, without decompressing it.
    pub(crate) fn stored_bytes(&self) -> usize {
        match self.content {
            Content::Collection(ref collection) => self.value.len() + collection.encoded_len(),
            _ => self.value.len(),
        }
    }
}

/// The result of a lookup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Lookup {
    /// The key is present.
    Hit(Entry),
    /// The key is absent or expired.
    Miss,
    /// The group does not own the slot.
    NotOwner,
}

/// Appends an entry.
pub fn put_entry(out: &mut Vec<u8>, entry: &Entry) {
    put_u64(out, entry.version);
    put_option(out, entry.expiry_time.map(GroupTime::as_ms), put_u64);
    put_u64(out, entry.created_ms.as_ms());
    put_u64(out, entry.modified_ms.as_ms());
    put_content(out, &entry.content);
    put_varint(out, entry.len);
    put_bytes(out, &entry.value);
}

/// Reads an entry; its value shares the input's buffer.
///
/// # Errors
///
/// If the input is truncated, or has an invalid flag, length or content type.
pub fn entry(input: &mut Decoder) -> Result<Entry, DecodeError> {
    let version = input.u64()?;
    let expiry_time = input.option(Decoder::u64)?.map(GroupTime::from_ms);
    let created_ms = GroupTime::from_ms(input.u64()?);
    let modified_ms = GroupTime::from_ms(input.u64()?);
    let content = content(input)?;
    let len = input.varint()?;
    Ok(Entry { value: input.bytes()?, len, content, version, expiry_time, created_ms, modified_ms })
}

/// Appends the result of a look-up.
pub fn put_lookup(out: &mut Vec<u8>, lookup: &Lookup) {
    match lookup {
        Lookup::Hit(entry) => {
            out.push(0);
            put_entry(out, entry);
        }
        Lookup::Miss => out.push(1),
        Lookup::NotOwner => out.push(2),
    }
}

/// Reads the result of a look-up.
///
/// # Errors
///
/// If the input is truncated, or has an unknown result code or an invalid entry.
pub fn lookup(input: &mut Decoder) -> Result<Lookup, DecodeError> {
    Ok(match input.u8()? {
        0 => Lookup::Hit(entry(input)?),
        1 => Lookup::Miss,
        2 => Lookup::NotOwner,
        value => return Err(DecodeError::Unknown { what: "lookup result", value: value.into() }),
    })
}
