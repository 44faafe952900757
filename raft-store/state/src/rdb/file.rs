//! Whole dumps of Redis and Valkey: the files that they save, and what they send to a replica. They are read in pieces, one key at a time.
//!
//! The form is described by the sources of Redis (`rdb.h`, `rdb.c`).

use bytes::{Buf, Bytes};

use super::budget::DecodeBudget;
use super::strings::{number, skip_string, string};
use super::{DumpedValue, FieldDeadlines, checksum_on, field_ttl, skip};
use quorate_base::codec::{DecodeError, Decoder};

/// A key of a dump.
#[derive(Debug, Clone, PartialEq)]
pub struct DumpedKey {
    /// The database.
    pub database: u32,
    /// The key.
    pub key: Bytes,
    /// Its value.
    pub value: DumpedValue,
    /// When the key expires, ms since 1970.
    pub deadline_ms: Option<u64>,
    /// Fields of this hash that have deadlines of their own, ms since 1970. They are in the value too.
    pub field_deadlines: FieldDeadlines,
}

/// What stands in a dump.
#[derive(Debug, Clone, PartialEq)]
pub enum DumpItem {
    /// A key.
    Key(Box<DumpedKey>),
    /// A key whose value is invalid or too large. The reader can continue after it.
    Invalid {
        /// The database.
        database: u32,
        /// The key.
        key: Bytes,
        /// The reason.
        error: DecodeError,
    },
    /// Something that is no key and no use here, such as a library of functions. Contains its name.
    LeftOut(&'static str),
    /// The end. Nothing of the dump comes after it.
    End,
}

/// Why a dump cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DumpFileError {
    /// It is something else, or comes from a newer version.
    #[error("this is no dump of Redis, or one of a newer version")]
    Magic,
    /// Something in it is not as it should be.
    #[error("the dump is damaged near byte {at}: {why}")]
    Damaged {
        /// Where.
        at: u64,
        /// What.
        why: DecodeError,
    },
    /// The bytes are not those that were written.
    #[error("the dump is damaged: its checksum is wrong")]
    Checksum,
}

/// The newest version of Redis's dumps that is known.
const REDIS_MAX: u32 = 12;
/// The versions of Valkey's own dumps that are known.
const VALKEY: std::ops::RangeInclusive<u32> = 80..=80;
/// Name and version.
const MAGIC_BYTES: usize = 9;
/// The first version with a checksum at the end.
const VERSION_WITH_CHECKSUM: u32 = 5;

mod mark {
    pub(super) const SLOT: u8 = 0xf4;
    pub(super) const FUNCTION: u8 = 0xf5;
    pub(super) const MODULE: u8 = 0xf7;
    pub(super) const IDLE: u8 = 0xf8;
    pub(super) const FREQUENCY: u8 = 0xf9;
    pub(super) const ABOUT: u8 = 0xfa;
    pub(super) const SIZES: u8 = 0xfb;
    pub(super) const DEADLINE_MS: u8 = 0xfc;
    pub(super) const DEADLINE_S: u8 = 0xfd;
    pub(super) const DATABASE: u8 = 0xfe;
    pub(super) const END: u8 = 0xff;
}

/// The type of a value that a module of Redis made.
const MODULE_VALUE: u8 = 7;

/// Reads a dump from pieces of any size.
#[derive(Debug, Default)]
pub struct DumpReader {
    /// What is read now.
    rest: Bytes,
    /// What was added since.
    pieces: Vec<Bytes>,
    /// The bytes of these pieces.
    pieces_len: usize,
    /// What is read now is not tried again before there are so many bytes.
    wanted: usize,
    offset: u64,
    version: u32,
    is_valkey: bool,
    database: u32,
    sum: u64,
}

impl DumpReader {
    /// Adds the next bytes.
    pub fn push(&mut self, bytes: Bytes) {
        self.pieces_len += bytes.len();
        self.pieces.push(bytes);
    }

    /// Says that no more bytes may come for a while, so that those that are here are looked at in any case.
    pub fn hurry(&mut self) {
        self.wanted = 0;
    }

    /// Returns the bytes behind the end.
    pub fn into_rest(mut self) -> Bytes {
        self.join();
        self.rest
    }

    fn join(&mut self) {
        if self.rest.is_empty() && self.pieces.len() == 1 {
            self.rest = self.pieces.remove(0);
        } else {
            let pieces = std::iter::once(&self.rest).chain(&self.pieces);
            self.rest = pieces.map(Buf::chunk).collect::<Vec<_>>().concat().into();
            self.pieces.clear();
        }
        self.pieces_len = 0;
    }

    /// Returns what comes next, or `None` if more bytes are needed. Keys and values share the bytes that were added.
    ///
    /// # Errors
    /// If the dump is damaged, or from a newer version.
    pub fn next_item(&mut self) -> Result<Option<DumpItem>, DumpFileError> {
        loop {
            let mut input = Decoder::new(self.rest.clone());
            let item = if self.version == 0 { self.begin(&mut input)? } else { self.item(&mut input) };
            match item {
                Ok(item) => {
                    let read = self.rest.split_to(self.rest.len() - input.remaining());
                    self.offset += read.len() as u64;
                    (self.sum, self.wanted) = (checksum_on(self.sum, &read), 0);
                    match item {
                        Some(item) => return Ok(Some(item)),
                        None => continue,
                    }
                }
                Err(DecodeError::Short { .. }) => {
                    if self.pieces.is_empty() || self.rest.len() + self.pieces_len < self.wanted {
                        return Ok(None);
                    }
                    self.join();
                    // Twice as many each time, so that a long value is not tried again and again.
                    self.wanted = 2 * self.rest.len();
                }
                Err(DecodeError::Invalid(CHECKSUM)) => return Err(DumpFileError::Checksum),
                Err(why) => return Err(DumpFileError::Damaged { at: self.offset, why }),
            }
        }
    }

    /// Reads the name and the version.
    fn begin(&mut self, input: &mut Decoder) -> Result<Result<Option<DumpItem>, DecodeError>, DumpFileError> {
        let magic = match input.take(MAGIC_BYTES) {
            Ok(magic) => magic,
            Err(short) => return Ok(Err(short)),
        };
        let number = |text: &[u8]| std::str::from_utf8(text).ok()?.parse::<u32>().ok();
        let (redis, valkey) = (magic.strip_prefix(b"REDIS"), magic.strip_prefix(b"VALKEY"));
        let redis = redis.and_then(number).filter(|version| (1..=REDIS_MAX).contains(version));
        let valkey = valkey.and_then(number).filter(|version| VALKEY.contains(version));
        self.version = redis.or(valkey).ok_or(DumpFileError::Magic)?;
        self.is_valkey = valkey.is_some();
        Ok(Ok(None))
    }

    /// Reads one key, or something else that is no use by itself: then returns `None`.
    fn item(&mut self, input: &mut Decoder) -> Result<Option<DumpItem>, DecodeError> {
        let mut deadline_ms = None;
        loop {
            let form = match input.u8()? {
                mark::DEADLINE_S => {
                    deadline_ms = Some(u64::from(input.u32()?) * 1000);
                    continue;
                }
                mark::DEADLINE_MS => {
                    deadline_ms = Some(input.u64()?);
                    continue;
                }
                mark::IDLE => {
                    number(input)?;
                    continue;
                }
                mark::FREQUENCY => {
                    input.u8()?;
                    continue;
                }
                mark::DATABASE => {
                    let database = number(input)?.try_into();
                    self.database = database.map_err(|_| DecodeError::Invalid("database"))?;
                    return Ok(None);
                }
                mark::SIZES => return number(input).and_then(|_| number(input)).map(|_| None),
                mark::SLOT => return (0..3).try_for_each(|_| number(input).map(drop)).map(|()| None),
                mark::ABOUT => return skip_string(input).and_then(|()| skip_string(input)).map(|()| None),
                mark::FUNCTION => {
                    return skip_string(input).map(|()| Some(DumpItem::LeftOut("a library of functions")));
                }
                mark::MODULE => {
                    return skip_module(input).map(|()| Some(DumpItem::LeftOut("data of a module")));
                }
                mark::END => return self.end(input).map(|()| Some(DumpItem::End)),
                form => form,
            };
            let key = string(input, &mut DecodeBudget::default())?;
            if form == MODULE_VALUE {
                return skip_module(input)
                    .map(|()| Some(DumpItem::LeftOut("a key with a value of a module")));
            }
            let (mut encoded, database) = (input.clone(), self.database);
            skip::value(form, self.is_valkey, input)?;
            let decoded = match field_ttl::read(form, self.is_valkey, &mut encoded) {
                Ok(Some(hash)) => Ok(hash),
                Ok(None) => DumpedValue::read(form, &mut encoded).map(|value| (value, Vec::new())),
                Err(error) => Err(error),
            };
            let (value, field_deadlines) = match decoded {
                Ok(decoded) => decoded,
                Err(error) => return Ok(Some(DumpItem::Invalid { database, key, error })),
            };
            return Ok(Some(DumpItem::Key(Box::new(DumpedKey {
                database,
                key,
                value,
                deadline_ms,
                field_deadlines,
            }))));
        }
    }

    /// Compares the checksum. One that is 0 was not written.
    fn end(&self, input: &mut Decoder) -> Result<(), DecodeError> {
        if self.version < VERSION_WITH_CHECKSUM {
            return Ok(());
        }
        let (sum, written) = (checksum_on(self.sum, &[mark::END]), input.u64()?);
        if written == 0 || written == sum { Ok(()) } else { Err(DecodeError::Invalid(CHECKSUM)) }
    }
}

const CHECKSUM: &str = "checksum";

/// Skips what a module wrote: numbers and strings, each with its type in front.
fn skip_module(input: &mut Decoder) -> Result<(), DecodeError> {
    number(input)?;
    loop {
        match number(input)? {
            0 => return Ok(()),
            1 | 2 => drop(number(input)?),
            3 => drop(input.take(size_of::<f32>())?),
            4 => drop(input.take(size_of::<f64>())?),
            5 => skip_string(input)?,
            value => return Err(DecodeError::Unknown { what: "type of a module", value }),
        }
    }
}
