//! Values in the form in which Redis dumps them: what `DUMP` answers, what `RESTORE` takes, and what its files hold.
//!
//! [`DumpedValue::load`] knows the forms of Redis 2.8 to 7.4 and of Valkey 8. [`DumpedValue::dump`] writes the plainest form of each
//! type, which Redis 5 and newer can read; for a stream that is Redis 7.

mod budget;
mod collections;
mod field_ttl;
mod file;
mod listpack;
mod skip;
mod stream;
mod strings;

pub use field_ttl::FieldDeadlines;
pub use file::{DumpFileError, DumpItem, DumpReader, DumpedKey};

use bytes::Bytes;
use thiserror::Error;

use crate::collection::Collection;
use quorate_base::codec::{DecodeError, Decoder, put_u64};
use budget::DecodeBudget;
use strings::{put_length, put_string, string};

/// A value, without its key and its deadline.
#[derive(Debug, Clone, PartialEq)]
pub enum DumpedValue {
    /// A string.
    Plain(Bytes),
    /// A hash, list, set, sorted set or stream.
    Collection(Collection),
}

/// Why a dump cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum DumpError {
    /// The dump was damaged, or it comes from a newer version.
    #[error("DUMP payload version or checksum are wrong")]
    Seal,
    /// The value is not well-formed, or Quorate has no such type.
    #[error("Bad data format: {0}")]
    Value(#[from] DecodeError),
}

/// The newest version of the form whose values are known: that of Redis 7.4.
const VERSION_MAX: u16 = 12;
/// The version of Valkey's own form.
const VALKEY_VERSION: u8 = 80;
/// The version that values are written in.
const VERSION: u16 = 9;
/// The version of streams that know how many entries they ever had.
const STREAM_VERSION: u16 = 10;
/// Behind a value stand the version and a checksum.
const SEAL_BYTES: usize = size_of::<u16>() + size_of::<u64>();

/// The numbers that stand for the forms of values.
mod form {
    pub(super) const STRING: u8 = 0;
    pub(super) const LIST: u8 = 1;
    pub(super) const SET: u8 = 2;
    pub(super) const SORTED_SET_TEXT: u8 = 3;
    pub(super) const HASH: u8 = 4;
    pub(super) const SORTED_SET: u8 = 5;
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

    pub(super) fn unknown(form: u8) -> super::DecodeError {
        super::DecodeError::Unknown { what: "type of a dumped value", value: form.into() }
    }
}

impl DumpedValue {
    /// Reads what `DUMP` answered.
    ///
    /// # Errors
    /// If the dump is not whole, from a newer version, or of a type that Quorate does not have.
    pub fn load(dump: &Bytes) -> Result<Self, DumpError> {
        let mut input = unsealed(dump)?;
        let form = input.u8()?;
        let value = Self::read(form, &mut input)?;
        input.finish()?;
        Ok(value)
    }

    /// Does the same as [`Self::load`], and also takes hashes whose fields have deadlines of their own. Returns these fields.
    ///
    /// # Errors
    /// As for [`Self::load`].
    pub fn load_with_fields(dump: &Bytes) -> Result<(Self, FieldDeadlines), DumpError> {
        let mut input = unsealed(dump)?;
        let form = input.u8()?;
        let found = match field_ttl::read(form, dump[dump.len() - SEAL_BYTES] >= VALKEY_VERSION, &mut input)? {
            Some(found) => found,
            None => (Self::read(form, &mut input)?, FieldDeadlines::new()),
        };
        input.finish()?;
        Ok(found)
    }

    /// Reads a value of one of the forms.
    ///
    /// # Errors
    /// If the value is invalid, if its form is not known, or if it expands beyond the limit for a value.
    pub fn read(form: u8, input: &mut Decoder) -> Result<Self, DecodeError> {
        let budget = &mut DecodeBudget::default();
        let collection = match form {
            form::STRING => return string(input, budget).map(Self::Plain),
            form::STREAM | form::STREAM_2 | form::STREAM_3 => {
                Collection::Stream(Box::new(stream::read(form, input, budget)?))
            }
            _ => collections::read(form, input, budget)?,
        };
        // What the value is made of comes from outside.
        collection.check().map(|()| Self::Collection(collection))
    }

    /// Returns what `DUMP` answers.
    pub fn dump(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let mut version = VERSION;
        match self {
            Self::Plain(value) => {
                out.push(form::STRING);
                put_string(&mut out, value);
            }
            Self::Collection(Collection::List(items)) => {
                put_all(&mut out, form::LIST, items.len(), items.iter())
            }
            Self::Collection(Collection::Set(members)) => {
                put_all(&mut out, form::SET, members.len(), members.iter().map(|(member, _)| member));
            }
            Self::Collection(Collection::Hash(fields)) => {
                let both = fields.iter().flat_map(|(name, value)| [name, value]);
                put_all(&mut out, form::HASH, fields.len(), both);
            }
            Self::Collection(Collection::SortedSet(members)) => {
                out.push(form::SORTED_SET);
                put_length(&mut out, members.len() as u64);
                for (score, member) in members.iter() {
                    put_string(&mut out, member);
                    put_u64(&mut out, score.to_bits());
                }
            }
            Self::Collection(Collection::Stream(entries)) => {
                out.push(form::STREAM_2);
                stream::put(&mut out, entries);
                version = STREAM_VERSION;
            }
        }
        out.extend_from_slice(&version.to_le_bytes());
        let checksum = checksum(&out);
        put_u64(&mut out, checksum);
        out
    }
}

/// Returns the value of a dump that is as it was written.
fn unsealed(dump: &Bytes) -> Result<Decoder, DumpError> {
    let value = dump.len().checked_sub(SEAL_BYTES).ok_or(DumpError::Seal)?;
    let mut seal = Decoder::new(dump.slice(value..));
    let version = u16::from_le_bytes([seal.u8()?, seal.u8()?]);
    let is_known = version <= VERSION_MAX || version == VALKEY_VERSION.into();
    if !is_known || seal.u64()? != checksum(&dump[..value + size_of::<u16>()]) {
        return Err(DumpError::Seal);
    }
    Ok(Decoder::new(dump.slice(..value)))
}

fn put_all<'a>(out: &mut Vec<u8>, form: u8, count: usize, strings: impl Iterator<Item = &'a [u8]>) {
    out.push(form);
    put_length(out, count as u64);
    strings.for_each(|string| put_string(out, string));
}

fn checksum(bytes: &[u8]) -> u64 {
    checksum_on(0, bytes)
}

/// Returns the CRC-64 that Redis has for this (Jones's polynomial, reflected), of what has this sum and these bytes behind it.
fn checksum_on(sum: u64, bytes: &[u8]) -> u64 {
    static CRC: crc::Crc<u64, crc::Table<16>> = crc::Crc::<u64, crc::Table<16>>::new(&crc::CRC_64_REDIS);
    // The library reflects the value that it begins with.
    let mut digest = CRC.digest_with_initial(sum.reverse_bits());
    digest.update(bytes);
    digest.finalize()
}

#[cfg(test)]
mod tests;
