//! The Redis RDB serialisation format, used by `DUMP`, `RESTORE` and RDB files.
//!
//! [`RdbValue::load`] reads the encodings of Redis 2.8 to 8.10 and Valkey 7.2 to 9.2. [`RdbValue::dump`]
//! writes the simplest encoding of each type, which Redis 5 and later can read (Redis 7 for streams, and
//! Redis 7.4 for hashes with field expiry times). [`RdbWriter`] writes files with the same encodings.

mod collections;
mod content_field;
mod field_ttl;
mod file;
mod functions;
mod listpack;
mod skip_value;
mod stream;
mod strings;
mod unsupported;
mod writer;

use std::ops::RangeInclusive;

use bytes::Bytes;
use quorate_primitives::codec::{DecodeError, Decoder, put_u64};
use quorate_primitives::limits::{IMPORT_EXPANSION_MAX, RESTORE_EXPANSION_MAX, VALUE_BYTES_CEILING};
use quorate_primitives::time::UnixTime;
use strings::{SkipError, put_length, put_string, string};
use thiserror::Error;
use unsupported::UnsupportedType;

use crate::collection::Collection;

pub use file::{RdbFileError, RdbItem, RdbKey, RdbReader};
pub use functions::{dump_libraries, load_libraries};
pub use strings::OversizedString;
pub use writer::{FieldTtlUnsupported, RdbFormat, RdbWriter};

/// An RDB value, without its key and TTL. Field expiry times are in Unix milliseconds.
#[derive(Debug, Clone, PartialEq)]
pub enum RdbValue {
    /// A string.
    String(Bytes),
    /// A hash, list, set, sorted set or stream.
    Collection(Collection),
}

/// An error from decoding a `DUMP` payload.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum DumpError {
    /// The checksum is wrong, or the payload comes from a newer RDB version.
    #[error("DUMP payload version or checksum are wrong")]
    VersionOrChecksum,
    /// The value has the named type, which Quorate lacks.
    #[error("Bad data format: Quorate does not support the type {0}")]
    Unsupported(String),
    /// The value is malformed, or its type is unknown.
    #[error("Bad data format: {0}")]
    Value(#[from] DecodeError),
}

/// The newest supported RDB version of Redis, that of 8.10.
const VERSION_MAX: u16 = 15;
/// The RDB versions of Valkey 9.0 to 9.2, whose type codes from 22 on and opcodes below 244 differ from
/// Redis's.
const VALKEY_VERSIONS: RangeInclusive<u16> = VALKEY_VERSION..=81;
/// The RDB version used for writing in Valkey's dialect. It is that of Valkey 9.0.
const VALKEY_VERSION: u16 = 80;
/// The RDB version used for writing a value that needs no newer one. It is that of Redis 5.
const VERSION: u16 = 9;
/// The RDB version used for writing streams: the first with the entries-added counter.
const STREAM_VERSION: u16 = 10;
/// The first RDB version with field expiry times.
const FIELD_TTL_VERSION: u16 = 12;
/// The size of the footer that follows a value: the RDB version and a checksum.
const FOOTER_BYTES: usize = size_of::<u16>() + size_of::<u64>();

/// RDB value type codes.
mod value_type {
    pub(super) const STRING: u8 = 0;
    pub(super) const LIST: u8 = 1;
    pub(super) const SET: u8 = 2;
    pub(super) const SORTED_SET_TEXT: u8 = 3;
    pub(super) const HASH: u8 = 4;
    pub(super) const SORTED_SET: u8 = 5;
    pub(super) const MODULE: u8 = 7;
    pub(super) const HASH_ZIPMAP: u8 = 9;
    pub(super) const LIST_ZIPLIST: u8 = 10;
    pub(super) const SET_INTSET: u8 = 11;
    pub(super) const SORTED_SET_ZIPLIST: u8 = 12;
    pub(super) const HASH_ZIPLIST: u8 = 13;
    pub(super) const LIST_OF_ZIPLISTS: u8 = 14;
    pub(super) const STREAM: u8 = 15;
    pub(super) const HASH_LISTPACK: u8 = 16;
    pub(super) const SORTED_SET_LISTPACK: u8 = 17;
    pub(super) const LIST_OF_LISTPACKS: u8 = 18;
    pub(super) const STREAM_2: u8 = 19;
    pub(super) const SET_LISTPACK: u8 = 20;
    pub(super) const STREAM_3: u8 = 21;
    /// Adds the state of idempotent producers (Redis 8.6).
    pub(super) const STREAM_4: u8 = 26;
    /// Adds the pending entries that `XNACK` has released (Redis 8.8).
    pub(super) const STREAM_5: u8 = 27;

    /// Returns whether the code is one of the stream types. Each later stream type has a higher code, and
    /// adds to the layout of the previous one, so the codes can be compared.
    pub(super) fn is_stream(value_type: u8) -> bool {
        matches!(value_type, STREAM | STREAM_2 | STREAM_3 | STREAM_4 | STREAM_5)
    }

    pub(super) fn unknown(value_type: u8) -> super::DecodeError {
        super::DecodeError::Unknown { what: "RDB value type", value: value_type.into() }
    }
}

impl RdbValue {
    /// Decodes a `DUMP` payload.
    ///
    /// # Errors
    /// If the payload is corrupt, comes from a newer version, or has an unsupported type.
    pub fn load(dump: &Bytes) -> Result<Self, DumpError> {
        Self::load_within(dump, RESTORE_EXPANSION_MAX)
    }

    /// Like [`Self::load`], but for imports, so the value may expand by [`IMPORT_EXPANSION_MAX`].
    ///
    /// # Errors
    /// As for [`Self::load`].
    pub fn load_for_import(dump: &Bytes) -> Result<Self, DumpError> {
        Self::load_within(dump, IMPORT_EXPANSION_MAX)
    }

    /// Returns whether a payload decodes to more than [`RESTORE_EXPANSION_MAX`] times its size, and to more
    /// than `bytes`. The work is limited to the larger of the two.
    pub fn expands_beyond(dump: &Bytes, bytes: usize) -> bool {
        let Ok(OpenPayload { value_type, is_valkey, mut input }) = open_payload(dump) else { return false };
        let stored_max = bytes.max(dump.len() * RESTORE_EXPANSION_MAX);
        let budget = &mut DecodeBudget { decompressed: 0, stored: 0, stored_max };
        matches!(Self::read_within(value_type, is_valkey, &mut input, budget), Err(DecodeError::TooLarge(_)))
    }

    fn load_within(dump: &Bytes, expansion_max: usize) -> Result<Self, DumpError> {
        let OpenPayload { value_type, is_valkey, mut input } = open_payload(dump)?;
        let value = Self::read(value_type, is_valkey, &mut input, expansion_max)?;
        input.finish()?;
        Ok(value)
    }

    /// Decodes the value that `input` consists of. It may expand by a factor of `expansion_max`.
    fn read(
        value_type: u8,
        is_valkey: bool,
        input: &mut Decoder,
        expansion_max: usize,
    ) -> Result<Self, DecodeError> {
        let budget = &mut DecodeBudget::new(input.remaining(), expansion_max);
        Self::read_within(value_type, is_valkey, input, budget)
    }

    fn read_within(
        value_type: u8,
        is_valkey: bool,
        input: &mut Decoder,
        budget: &mut DecodeBudget,
    ) -> Result<Self, DecodeError> {
        let collection = match value_type {
            value_type::STRING => return string(input, budget).map(Self::String),
            _ if value_type::is_stream(value_type) => {
                Collection::Stream(Box::new(stream::read(value_type, input, budget)?))
            }
            _ if field_ttl::has_expiry_times(value_type, is_valkey) => {
                Collection::Hash(field_ttl::read(value_type, input, budget)?)
            }
            _ => collections::read(value_type, input, budget)?,
        };
        // The input is untrusted, so validate the collection's invariants. The items of a sorted set are
        // costly to check, and are valid because they were built by insertion.
        if matches!(collection, Collection::SortedSet(_)) {
            collection.check_counts(0)?;
        } else {
            collection.check()?;
        }
        Ok(Self::Collection(collection))
    }

    /// Removes the fields of a hash that have expired at `now_ms`, in Unix time. Returns `None` if none is
    /// left.
    pub fn without_expired_fields(mut self, now_ms: UnixTime) -> Option<Self> {
        if let Self::Collection(Collection::Hash(hash)) = &mut self {
            // The hash is in no group yet, so its expiry times are still Unix times.
            hash.remove_expired(now_ms.as_group_time(), usize::MAX);
            if hash.is_empty() {
                return None;
            }
        }
        Some(self)
    }

    /// Encodes the value as a `DUMP` payload.
    pub fn dump(&self) -> Vec<u8> {
        let value_type = self.value_type(false);
        let mut out = vec![value_type];
        self.put(&mut out, false);
        let version = match value_type {
            field_ttl::HASH => FIELD_TTL_VERSION,
            value_type::STREAM_2 => STREAM_VERSION,
            _ => VERSION,
        };
        out.extend_from_slice(&version.to_le_bytes());
        let checksum = checksum(&out);
        put_u64(&mut out, checksum);
        out
    }

    /// Returns the type code of the encoding that [`Self::put`] writes.
    fn value_type(&self, is_valkey: bool) -> u8 {
        let Self::Collection(collection) = self else { return value_type::STRING };
        match collection {
            Collection::List(_) => value_type::LIST,
            Collection::Set(_) => value_type::SET,
            Collection::Hash(fields) if fields.next_expiry_time().is_none() => value_type::HASH,
            Collection::Hash(_) if is_valkey => field_ttl::VALKEY_HASH,
            Collection::Hash(_) => field_ttl::HASH,
            Collection::SortedSet(_) => value_type::SORTED_SET,
            Collection::Stream(_) => value_type::STREAM_2,
        }
    }

    /// Appends the value without its type code.
    fn put(&self, out: &mut Vec<u8>, is_valkey: bool) {
        match self {
            Self::String(value) => put_string(out, value),
            Self::Collection(Collection::List(items)) => put_all(out, items.len(), items.iter()),
            Self::Collection(Collection::Set(members)) => {
                put_all(out, members.len(), members.iter().map(|(member, _)| member));
            }
            Self::Collection(Collection::Hash(fields)) => match fields.next_expiry_time() {
                Some(_) if is_valkey => field_ttl::put_for_valkey(out, fields),
                Some(first_ms) => field_ttl::put(out, fields, first_ms.as_ms()),
                None => put_all(out, fields.len(), fields.iter().flat_map(|(name, value)| [name, value])),
            },
            Self::Collection(Collection::SortedSet(members)) => {
                put_length(out, members.len() as u64);
                for (score, member) in members.iter() {
                    put_string(out, member);
                    put_u64(out, score.to_bits());
                }
            }
            Self::Collection(Collection::Stream(entries)) => stream::put(out, entries),
        }
    }
}

/// A payload whose footer is verified and whose type is supported.
struct OpenPayload {
    value_type: u8,
    /// Whether Valkey 9 wrote the payload.
    is_valkey: bool,
    /// A decoder for the value.
    input: Decoder,
}

fn open_payload(dump: &Bytes) -> Result<OpenPayload, DumpError> {
    let (version, mut input) = verify_footer(dump)?;
    let is_valkey = VALKEY_VERSIONS.contains(&version);
    let mut value_type = input.u8()?;
    if value_type == file::opcode::KEY_METADATA && !is_valkey {
        unsupported::skip_key_metadata(&mut input).map_err(SkipError::into_decode_error)?;
        value_type = input.u8()?;
    }
    match UnsupportedType::of(value_type, version) {
        Some(unsupported) => Err(DumpError::Unsupported(unsupported.name(&input)?)),
        None => Ok(OpenPayload { value_type, is_valkey, input }),
    }
}

/// Verifies the version and checksum of a payload, and returns the version and a decoder for the value.
fn verify_footer(dump: &Bytes) -> Result<(u16, Decoder), DumpError> {
    let value = dump.len().checked_sub(FOOTER_BYTES).ok_or(DumpError::VersionOrChecksum)?;
    let mut footer = Decoder::new(dump.slice(value..));
    let version = u16::from_le_bytes([footer.u8()?, footer.u8()?]);
    let is_known = version <= VERSION_MAX || VALKEY_VERSIONS.contains(&version);
    if !is_known || footer.u64()? != checksum(&dump[..value + size_of::<u16>()]) {
        return Err(DumpError::VersionOrChecksum);
    }
    Ok((version, Decoder::new(dump.slice(..value))))
}

fn put_all<'a>(out: &mut Vec<u8>, count: usize, strings: impl Iterator<Item = &'a [u8]>) {
    put_length(out, count as u64);
    for string in strings {
        put_string(out, string);
    }
}

fn checksum(bytes: &[u8]) -> u64 {
    update_checksum(0, bytes)
}

/// Extends the checksum `sum` with `bytes`, using Redis's CRC-64 (Jones polynomial, reflected).
fn update_checksum(sum: u64, bytes: &[u8]) -> u64 {
    static CRC: crc::Crc<u64, crc::Table<16>> = crc::Crc::<u64, crc::Table<16>>::new(&crc::CRC_64_REDIS);
    // The `crc` crate reflects the initial value, so reverse it first.
    let mut digest = CRC.digest_with_initial(sum.reverse_bits());
    digest.update(bytes);
    digest.finalize()
}

/// Limits the memory and time needed to decode one RDB value, by counting the bytes that decoding has
/// produced. Callers charge the budget before they allocate.
///
/// A small payload can describe a huge value: strings are compressed, stream entries share their field
/// names, and pending entries share their consumer's name.
#[derive(Debug)]
struct DecodeBudget {
    /// The bytes that decompression has produced so far.
    decompressed: usize,
    /// The bytes charged so far for the elements of the decoded value.
    stored: usize,
    stored_max: usize,
}

impl DecodeBudget {
    /// Creates the budget for a value of `encoded_bytes`. It may reach the size of the largest string, or
    /// else `expansion_max` times its encoded size.
    fn new(encoded_bytes: usize, expansion_max: usize) -> Self {
        let stored_max = encoded_bytes.saturating_mul(expansion_max).max(VALUE_BYTES_CEILING);
        Self { decompressed: 0, stored: 0, stored_max }
    }

    /// Charges the decode budget for a compressed string, by its declared uncompressed length.
    fn decompress(&mut self, bytes: usize) -> Result<(), DecodeError> {
        check_element_len(bytes)?;
        self.decompressed = self.decompressed.saturating_add(bytes);
        // Twice the limit may be decompressed, because the strings also contain data that is not stored
        // here, such as framing and deleted stream entries.
        if self.decompressed / 2 > self.stored_max {
            return Err(DecodeError::TooLarge(self.stored_max));
        }
        Ok(())
    }

    /// Charges the decode budget for a stored element, plus one byte for its length.
    fn store(&mut self, bytes: usize) -> Result<(), DecodeError> {
        self.stored = self.stored.saturating_add(bytes + 1);
        if self.stored > self.stored_max {
            return Err(DecodeError::TooLarge(self.stored_max));
        }
        Ok(())
    }

    /// Checks the length of an element, and charges the decode budget for it.
    fn store_element(&mut self, element: &[u8]) -> Result<(), DecodeError> {
        check_element_len(element.len())?;
        self.store(element.len())
    }
}

fn check_element_len(bytes: usize) -> Result<(), DecodeError> {
    if bytes > VALUE_BYTES_CEILING { Err(DecodeError::TooLarge(VALUE_BYTES_CEILING)) } else { Ok(()) }
}

#[cfg(test)]
mod tests;
