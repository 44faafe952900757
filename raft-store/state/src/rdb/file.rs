//! A streaming reader for the RDB files that Redis and Valkey save or send to a replica. It accepts chunks of
//! any size and yields one key at a time.
//!
//! An item is buffered until it is complete. A string above its limit is not: the reader discards it as it
//! arrives, and reads the rest of the item with an empty string in its place.
//!
//! The format is defined by the Redis sources (`rdb.h`, `rdb.c`).

use bytes::{Buf, Bytes};
use quorate_primitives::codec::{DecodeError, Decoder};
use quorate_primitives::limits::{IMPORT_EXPANSION_MAX, VALUE_BYTES_CEILING};
use quorate_primitives::time::UnixTime;

use super::strings::{OversizedPrefix, OversizedString, SkipError, Skipped, number, skip_string, string};
use super::unsupported::{self, HashTemplates, UnsupportedType};
use super::{
    DecodeBudget, RdbValue, VALKEY_VERSIONS, VERSION_MAX, content_field, skip_value, update_checksum,
};
use crate::command::Content;

/// A key in an RDB file.
#[derive(Debug, Clone, PartialEq)]
pub struct RdbKey {
    /// The number of the Redis database that contains the key.
    pub database: u32,
    /// The name of the key.
    pub key: Bytes,
    /// The key's decoded value.
    pub value: RdbValue,
    /// The content type and tags of a string, which is not compressed. It is [`Content::Octets`] for a
    /// collection, and for every key that Redis has written.
    pub content: Content,
    /// The key's expiry time.
    pub expiry_time_ms: Option<UnixTime>,
}

/// An item in an RDB file.
#[derive(Debug, Clone, PartialEq)]
pub enum RdbItem {
    /// A key that was decoded successfully, with its value.
    Key(Box<RdbKey>),
    /// A key whose value is invalid or too large. The reader can continue after it.
    Invalid {
        /// The number of the Redis database that contains the invalid key.
        database: u32,
        /// The name of the key whose value is invalid.
        key: Bytes,
        /// The reason why the value could not be decoded.
        error: DecodeError,
    },
    /// A key whose name, value or element is too long. The reader can continue after it.
    Oversized {
        /// The number of the Redis database that contains the key.
        database: u32,
        /// The name of the key, which is empty if the name itself is too long.
        key: Bytes,
        /// The first string that is too long.
        string: OversizedString,
    },
    /// A key of a type that Quorate lacks. The reader can continue after it.
    Unsupported {
        /// The number of the Redis database that contains the unsupported key.
        database: u32,
        /// The name of the unsupported key.
        key: Bytes,
        /// The name of its type.
        type_name: String,
    },
    /// The source code of a function library.
    Library(Bytes),
    /// Data of a module that belongs to no key, such as the definition of a search index. Contains the name
    /// of the module's type.
    ModuleData(String),
    /// The end of the RDB file.
    End,
}

/// An error from reading an RDB file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RdbFileError {
    /// The input is not an RDB file, or comes from a newer version.
    #[error("not a Redis RDB file, or it was written by a version newer than Redis 8.10 or Valkey 9.2")]
    Magic,
    /// Valkey has compressed the file as a whole.
    #[error("the RDB file is compressed with LZ4 or Zstandard; save it again with `rdbcompression yes`")]
    Compressed,
    /// The file is malformed.
    #[error("the RDB file is corrupt near byte {offset}: {reason}")]
    Corrupt {
        /// The byte offset of the malformed item.
        offset: u64,
        /// The decoding error.
        reason: DecodeError,
    },
    /// The checksum does not match.
    #[error("the RDB file is corrupt: checksum mismatch")]
    Checksum,
    /// Valkey was receiving slots, so the file has partial copies of keys that belong to another server.
    #[error("the RDB file was saved during a slot migration; try again when the migration has finished")]
    SlotImport,
    /// A replica of Valkey has stored the file as it received it, with commands between the keys.
    #[error("the RDB file contains the commands of a forkless synchronisation; save it again with BGSAVE")]
    InlineCommand,
}

/// The length of the file's header: `REDIS` and a version of four digits, or `VALKEY` and one of three.
const MAGIC_BYTES: usize = 9;
/// Begins a file that Valkey has compressed as a whole.
const COMPRESSED_MAGIC: &[u8] = b"VCS";
/// The first version with a checksum at the end.
const VERSION_WITH_CHECKSUM: u16 = 5;
/// The encoding of the empty string.
const EMPTY_STRING: u8 = 0;

/// The opcodes that introduce items other than keys.
pub(super) mod opcode {
    /// The field names that several hashes share. Only Redis uses the opcode in this way.
    pub(super) const HASH_TEMPLATE: u8 = 0xf2;
    /// A command that ran while the file was written. Only Valkey uses the opcode in this way.
    pub(super) const INLINE_COMMAND: u8 = 0xf2;
    /// Data that modules have attached to the next key. Only Redis uses the opcode in this way.
    pub(crate) const KEY_METADATA: u8 = 0xf3;
    /// The state of a slot import. Only Valkey uses the opcode in this way.
    pub(super) const SLOT_IMPORT: u8 = 0xf3;
    pub(super) const SLOT_INFO: u8 = 0xf4;
    pub(crate) const FUNCTION: u8 = 0xf5;
    pub(super) const MODULE_AUX: u8 = 0xf7;
    pub(super) const IDLE: u8 = 0xf8;
    pub(super) const FREQUENCY: u8 = 0xf9;
    pub(crate) const AUX: u8 = 0xfa;
    pub(super) const RESIZE_DB: u8 = 0xfb;
    pub(crate) const EXPIRE_TIME_MS: u8 = 0xfc;
    pub(super) const EXPIRE_TIME: u8 = 0xfd;
    pub(crate) const SELECT_DB: u8 = 0xfe;
    pub(crate) const END: u8 = 0xff;
}

/// Incrementally decodes an RDB file from chunks of any size.
#[derive(Debug, Default)]
pub struct RdbReader {
    /// The input that is not decoded yet, except for `chunks`.
    rest: Bytes,
    /// The chunks that have arrived after `rest`, and are not appended to it yet.
    chunks: Vec<Bytes>,
    chunks_len: usize,
    /// Whether `rest` is known to end inside its first item.
    is_incomplete: bool,
    /// After an incomplete item, decoding is not retried until this many bytes are available.
    retry_at_bytes: usize,
    offset: u64,
    /// The file's RDB version, or 0 until its header is read.
    version: u16,
    is_valkey: bool,
    database: u32,
    templates: HashTemplates,
    /// The checksum of the bytes that have been decoded or discarded.
    checksum: u64,
    /// The bytes at the front of `rest` that `checksum` and `offset` must not count again, because they end
    /// with the replacement of an oversized string.
    counted_bytes: usize,
    /// The bytes of an oversized string that have yet to arrive.
    discarding_bytes: u64,
    /// The first oversized string of the current item.
    oversized: Option<OversizedString>,
    /// The limit for values that are strings, if it is below that of the store.
    value_bytes_max: Option<usize>,
}

impl RdbReader {
    /// Creates a reader that reports a string value of more than `value_bytes_max` as oversized.
    pub fn with_value_max(value_bytes_max: usize) -> Self {
        Self { value_bytes_max: Some(value_bytes_max), ..Self::default() }
    }

    /// Adds the next chunk of the RDB file to the reader's input.
    pub fn push(&mut self, mut bytes: Bytes) {
        let discarded = bytes.split_to(self.discarding_bytes.min(bytes.len() as u64) as usize);
        self.discarding_bytes -= discarded.len() as u64;
        self.count(&discarded);

        if !bytes.is_empty() {
            self.chunks_len += bytes.len();
            self.chunks.push(bytes);
        }
    }

    fn count(&mut self, bytes: &[u8]) {
        self.offset += bytes.len() as u64;
        self.checksum = update_checksum(self.checksum, bytes);
    }

    /// Replaces an oversized string in `rest` with an empty one, and discards its bytes from now on.
    fn discard(&mut self, OversizedPrefix { string, remaining_bytes, encoded_bytes }: OversizedPrefix) {
        let mut after = std::mem::take(&mut self.rest);
        let before = after.split_to(after.len() - remaining_bytes);
        self.count(&before[self.counted_bytes..]);
        self.rest = [&before[..], &[EMPTY_STRING]].concat().into();
        self.counted_bytes = self.rest.len();
        self.oversized.get_or_insert(string);

        self.discarding_bytes = encoded_bytes;
        self.chunks_len = 0;
        for chunk in std::iter::once(after).chain(std::mem::take(&mut self.chunks)) {
            self.push(chunk);
        }
        self.is_incomplete = true;
        self.retry_at_bytes = 0;
    }

    /// Signals that no more input may arrive for a while, so the next read tries to decode whatever is
    /// buffered.
    pub fn flush(&mut self) {
        self.retry_at_bytes = 0;
    }

    /// Returns the number of bytes that have been decoded. After [`RdbItem::End`], this is the length of the
    /// dump.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    fn merge_chunks(&mut self) {
        if self.rest.is_empty() && self.chunks.len() == 1 {
            self.rest = self.chunks.remove(0);
        } else {
            let chunks = std::iter::once(&self.rest).chain(&self.chunks);
            self.rest = chunks.map(Buf::chunk).collect::<Vec<_>>().concat().into();
            self.chunks.clear();
        }
        self.chunks_len = 0;
    }

    /// Returns the next item, or `None` if more input is needed. Keys and values share the input buffers.
    ///
    /// # Errors
    /// If the file is corrupt or comes from a newer version.
    pub fn next_item(&mut self) -> Result<Option<RdbItem>, RdbFileError> {
        loop {
            if self.is_incomplete {
                if self.chunks.is_empty() || self.rest.len() + self.chunks_len < self.retry_at_bytes {
                    return Ok(None);
                }
                self.merge_chunks();
                self.is_incomplete = false;
            }

            let mut input = Decoder::new(self.rest.clone());
            let item = if self.version == 0 {
                self.read_header(&mut input)?.map_err(SkipError::from)
            } else {
                self.read_item(&mut input)
            };
            match item {
                Ok(item) => {
                    let read = self.rest.split_to(self.rest.len() - input.remaining());
                    self.count(&read[self.counted_bytes..]);
                    self.counted_bytes = 0;
                    self.oversized = None;
                    if item.is_some() {
                        return Ok(item);
                    }
                }
                Err(SkipError::Oversized(prefix)) => self.discard(prefix),
                Err(SkipError::Decode(DecodeError::UnexpectedEnd { need, have })) => {
                    // Parsing a large value again for each chunk would take quadratic time, so wait for
                    // half as many bytes again, or for the whole of a longer string.
                    let missing = need.saturating_sub(have).max(self.rest.len() / 2);
                    self.retry_at_bytes = self.rest.len().saturating_add(missing);
                    self.is_incomplete = true;
                }
                Err(SkipError::Decode(DecodeError::Invalid(CHECKSUM))) => return Err(RdbFileError::Checksum),
                Err(SkipError::Decode(DecodeError::Invalid(SLOT_IMPORT))) => {
                    return Err(RdbFileError::SlotImport);
                }
                Err(SkipError::Decode(DecodeError::Invalid(INLINE_COMMAND))) => {
                    return Err(RdbFileError::InlineCommand);
                }
                Err(SkipError::Decode(reason)) => {
                    return Err(RdbFileError::Corrupt { offset: self.offset, reason });
                }
            }
        }
    }

    /// Reads the file's header, which yields no item. The inner error means that more input is needed.
    fn read_header(
        &mut self,
        input: &mut Decoder,
    ) -> Result<Result<Option<RdbItem>, DecodeError>, RdbFileError> {
        let magic = match input.take(MAGIC_BYTES) {
            Ok(magic) => magic,
            Err(short) => return Ok(Err(short)),
        };
        if magic.starts_with(COMPRESSED_MAGIC) {
            return Err(RdbFileError::Compressed);
        }

        let number = |text: &[u8]| std::str::from_utf8(text).ok()?.parse::<u16>().ok();
        let redis = magic.strip_prefix(b"REDIS");
        let valkey = magic.strip_prefix(b"VALKEY");
        let redis = redis.and_then(number).filter(|version| (1..=VERSION_MAX).contains(version));
        let valkey = valkey.and_then(number).filter(|version| VALKEY_VERSIONS.contains(version));
        self.version = redis.or(valkey).ok_or(RdbFileError::Magic)?;
        self.is_valkey = valkey.is_some();
        Ok(Ok(None))
    }

    /// Reads one item. Returns `None` for metadata, such as a database selector.
    fn read_item(&mut self, input: &mut Decoder) -> Skipped<Option<RdbItem>> {
        let mut expiry_time_ms = None;
        let mut encoded_content = None;
        loop {
            let value_type = match input.u8()? {
                opcode::EXPIRE_TIME => {
                    expiry_time_ms = Some(u64::from(input.u32()?) * 1000);
                    continue;
                }
                opcode::EXPIRE_TIME_MS => {
                    expiry_time_ms = Some(input.u64()?);
                    continue;
                }
                opcode::IDLE => {
                    number(input)?;
                    continue;
                }
                opcode::FREQUENCY => {
                    input.u8()?;
                    continue;
                }
                opcode::SLOT_IMPORT if self.is_valkey => return Err(DecodeError::Invalid(SLOT_IMPORT).into()),
                opcode::KEY_METADATA => {
                    unsupported::skip_key_metadata(input)?;
                    continue;
                }
                opcode::INLINE_COMMAND if self.is_valkey => {
                    return Err(DecodeError::Invalid(INLINE_COMMAND).into());
                }
                opcode::HASH_TEMPLATE => return self.templates.read(input).map(|()| None),
                opcode::SELECT_DB => {
                    let database = number(input)?.try_into();
                    self.database = database.map_err(|_| DecodeError::Invalid("database"))?;
                    return Ok(None);
                }
                opcode::RESIZE_DB => return skip_value::numbers(input, 2).map(|()| None),
                opcode::SLOT_INFO => return skip_value::numbers(input, 3).map(|()| None),
                opcode::AUX => {
                    if checked_string(input)? != content_field::NAME {
                        return skip_string(input).map(|()| None);
                    }
                    encoded_content = Some(checked_string(input)?);
                    continue;
                }
                opcode::FUNCTION => {
                    let code = checked_string(input)?;
                    return match self.oversized {
                        Some(string) => Err(DecodeError::TooLarge(string.bytes_max).into()),
                        None => Ok(Some(RdbItem::Library(code))),
                    };
                }
                opcode::MODULE_AUX => {
                    return unsupported::skip_module(input).map(|name| Some(RdbItem::ModuleData(name)));
                }
                opcode::END => return Ok(self.verify_checksum(input).map(|()| Some(RdbItem::End))?),
                value_type => value_type,
            };

            let key = checked_string(input)?;
            let database = self.database;
            if let Some(unsupported) = UnsupportedType::of(value_type, self.version) {
                let type_name = unsupported.name(input)?;
                unsupported.skip(input, &self.templates)?;
                return Ok(Some(RdbItem::Unsupported { database, key, type_name }));
            }

            let mut after = input.clone();
            let string_bytes_max = self.value_bytes_max.unwrap_or(VALUE_BYTES_CEILING);
            skip_value::value(value_type, self.is_valkey, string_bytes_max, &mut after)?;
            let mut encoded = Decoder::new(input.take(input.remaining() - after.remaining())?);
            if let Some(string) = self.oversized {
                return Ok(Some(RdbItem::Oversized { database, key, string }));
            }

            let value = RdbValue::read(value_type, self.is_valkey, &mut encoded, IMPORT_EXPANSION_MAX);
            let decoded = value.and_then(|value| Ok((content_field::read(encoded_content, &value)?, value)));
            return Ok(Some(match decoded {
                Ok((content, value)) => RdbItem::Key(Box::new(RdbKey {
                    database,
                    key,
                    value,
                    content,
                    expiry_time_ms: expiry_time_ms.map(UnixTime::from_ms),
                })),
                Err(error) => RdbItem::Invalid { database, key, error },
            }));
        }
    }

    /// Verifies the checksum. Zero means that checksums were disabled.
    fn verify_checksum(&self, input: &mut Decoder) -> Result<(), DecodeError> {
        if self.version < VERSION_WITH_CHECKSUM {
            return Ok(());
        }
        let sum = update_checksum(self.checksum, &[opcode::END]);
        let written = input.u64()?;
        if written == 0 || written == sum { Ok(()) } else { Err(DecodeError::Invalid(CHECKSUM)) }
    }
}

/// Reads a string that is no value: the name of a key, the code of a library, or a part of an AUX field.
fn checked_string(input: &mut Decoder) -> Skipped<Bytes> {
    skip_string(&mut input.clone())?;

    // A budget of zero still allows one string of the largest size.
    Ok(string(input, &mut DecodeBudget::new(0, 0))?)
}

/// The reasons in `DecodeError::Invalid` that `next_item` converts into errors of their own.
const CHECKSUM: &str = "checksum";
const SLOT_IMPORT: &str = "slot import";
const INLINE_COMMAND: &str = "inline command";
