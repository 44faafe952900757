//! A streaming reader for the RDB files that Redis and Valkey save or send to a replica. It accepts chunks of
//! any size and yields one key at a time.
//!
//! The format is defined by the Redis sources (`rdb.h`, `rdb.c`).

use bytes::{Buf, Bytes};
use quorate_primitives::codec::{DecodeError, Decoder};
use quorate_primitives::limits::IMPORT_EXPANSION_MAX;
use quorate_primitives::time::UnixTime;

use super::strings::{number, skip_string, string};
use super::{DecodeBudget, RdbValue, VALKEY_VERSION, VERSION_MAX, skip_value, unsupported, update_checksum};

/// A key in an RDB file.
#[derive(Debug, Clone, PartialEq)]
pub struct RdbKey {
    /// The number of the Redis database that contains the key.
    pub database: u32,
    /// The name of the key.
    pub key: Bytes,
    /// The key's decoded value.
    pub value: RdbValue,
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
    /// A key of a type that Quorate lacks. The reader can continue after it.
    Unsupported {
        /// The number of the Redis database that contains the unsupported key.
        database: u32,
        /// The name of the unsupported key.
        key: Bytes,
        /// The name of its type, as `TYPE` reports it.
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
    #[error("not a Redis RDB file, or it was written by a version newer than Redis 8.8 or Valkey 9.1")]
    Magic,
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
}

/// The length of the file's header: `REDIS` and a version of four digits, or `VALKEY` and one of three.
const MAGIC_BYTES: usize = 9;
/// The first version with a checksum at the end.
const VERSION_WITH_CHECKSUM: u16 = 5;

/// The opcodes that introduce items other than keys.
pub(super) mod opcode {
    /// Data that modules have attached to the next key. Only Redis uses the opcode in this way.
    pub(crate) const KEY_METADATA: u8 = 0xf3;
    /// The state of a slot import. Only Valkey uses the opcode in this way.
    pub(super) const SLOT_IMPORT: u8 = 0xf3;
    pub(super) const SLOT_INFO: u8 = 0xf4;
    pub(crate) const FUNCTION: u8 = 0xf5;
    pub(super) const MODULE_AUX: u8 = 0xf7;
    pub(super) const IDLE: u8 = 0xf8;
    pub(super) const FREQUENCY: u8 = 0xf9;
    pub(super) const AUX: u8 = 0xfa;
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
    /// The checksum of the bytes that have been decoded.
    checksum: u64,
}

impl RdbReader {
    /// Adds the next chunk of the RDB file to the reader's input.
    pub fn push(&mut self, bytes: Bytes) {
        self.chunks_len += bytes.len();
        self.chunks.push(bytes);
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
                // Wait for twice as many bytes next time. Parsing a large value again for each chunk would
                // take quadratic time.
                self.retry_at_bytes = 2 * self.rest.len();
                self.is_incomplete = false;
            }

            let mut input = Decoder::new(self.rest.clone());
            let item =
                if self.version == 0 { self.read_header(&mut input)? } else { self.read_item(&mut input) };
            match item {
                Ok(item) => {
                    let read = self.rest.split_to(self.rest.len() - input.remaining());
                    self.offset += read.len() as u64;
                    self.checksum = update_checksum(self.checksum, &read);
                    self.retry_at_bytes = 0;
                    if item.is_some() {
                        return Ok(item);
                    }
                }
                Err(DecodeError::UnexpectedEnd { .. }) => self.is_incomplete = true,
                Err(DecodeError::Invalid(CHECKSUM)) => return Err(RdbFileError::Checksum),
                Err(DecodeError::Invalid(SLOT_IMPORT)) => return Err(RdbFileError::SlotImport),
                Err(error) => return Err(RdbFileError::Corrupt { offset: self.offset, reason: error }),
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
        let number = |text: &[u8]| std::str::from_utf8(text).ok()?.parse::<u16>().ok();
        let redis = magic.strip_prefix(b"REDIS");
        let valkey = magic.strip_prefix(b"VALKEY");
        let redis = redis.and_then(number).filter(|version| (1..=VERSION_MAX).contains(version));
        let valkey = valkey.and_then(number).filter(|version| *version == VALKEY_VERSION);
        self.version = redis.or(valkey).ok_or(RdbFileError::Magic)?;
        self.is_valkey = valkey.is_some();
        Ok(Ok(None))
    }

    /// Reads one item. Returns `None` for metadata, such as a database selector.
    fn read_item(&mut self, input: &mut Decoder) -> Result<Option<RdbItem>, DecodeError> {
        let mut expiry_time_ms = None;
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
                opcode::SLOT_IMPORT if self.is_valkey => return Err(DecodeError::Invalid(SLOT_IMPORT)),
                opcode::KEY_METADATA => {
                    unsupported::skip_key_metadata(input)?;
                    continue;
                }
                opcode::SELECT_DB => {
                    let database = number(input)?.try_into();
                    self.database = database.map_err(|_| DecodeError::Invalid("database"))?;
                    return Ok(None);
                }
                opcode::RESIZE_DB => return number(input).and_then(|_| number(input)).map(|_| None),
                opcode::SLOT_INFO => return (0..3).try_for_each(|_| number(input).map(drop)).map(|()| None),
                opcode::AUX => return skip_string(input).and_then(|()| skip_string(input)).map(|()| None),
                opcode::FUNCTION => {
                    return string(input, &mut DecodeBudget::new(0, 0))
                        .map(|code| Some(RdbItem::Library(code)));
                }
                opcode::MODULE_AUX => {
                    return unsupported::skip_module(input).map(|name| Some(RdbItem::ModuleData(name)));
                }
                opcode::END => return self.verify_checksum(input).map(|()| Some(RdbItem::End)),
                value_type => value_type,
            };

            // A budget of zero still allows one string of the largest size.
            let key = string(input, &mut DecodeBudget::new(0, 0))?;
            let database = self.database;
            if let Some(type_name) = unsupported::skip_value(value_type, input)? {
                return Ok(Some(RdbItem::Unsupported { database, key, type_name }));
            }

            let mut after = input.clone();
            skip_value::value(value_type, self.is_valkey, &mut after)?;
            let mut encoded = Decoder::new(input.take(input.remaining() - after.remaining())?);
            let value = RdbValue::read(value_type, self.is_valkey, &mut encoded, IMPORT_EXPANSION_MAX);
            return Ok(Some(match value {
                Ok(value) => RdbItem::Key(Box::new(RdbKey {
                    database,
                    key,
                    value,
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

/// The reasons in `DecodeError::Invalid` that `next_item` converts into errors of their own.
const CHECKSUM: &str = "checksum";
const SLOT_IMPORT: &str = "slot import";
