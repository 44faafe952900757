//! The record format: the encoding of one entry, shared by map pages and snapshot chunks.
//!
//! ```text
//! flags           u8      bits 0-1 content, 2 the key expires, 3 modified after it was created,
//!                         4 a namespace other than 0, 5 probably a lock, 6 compressed, 7 a collection
//! namespace       u16     if bit 4 is set
//! key length      varint
//! key                     the user's bytes
//! version         varint
//! created         varint  ms of group time
//! modified        varint  ms since created, if bit 3 is set; never 0
//! expiry time     varint  ms since modified (modulo 2⁶⁴), if bit 2 is set
//! field expiry    varint  the earliest field expiry time of a hash, if bits 7 and 0 are set
//! media type      length u8 and bytes, only for content 3. If the value has tags, the length is 0,
//!                 followed by its real content u8, a media type if that is 3, and the tags: length varint
//!                 and bytes
//! value length    varint
//! value           as many bytes; in a page only if they are at most INLINE_VALUE_BYTES_MAX
//! ```
//!
//! The encoding is canonical: varints have their shortest form, and nothing is written that a flag can
//! express. [`Record::read`] rejects anything else, so the records in a page are known to be valid.
//!
//! A *page* is the byte buffer in which a leaf of a slot's B⁺-tree stores its records. *Tags* are labels by
//! which clients invalidate many keys at once.

use bytes::Bytes;
use quorate_primitives::codec::{DecodeError, put_varint};
use quorate_primitives::key::NamespaceId;
use quorate_primitives::limits::{
    CONTENT_TYPE_BYTES_MAX, EXPIRY_TIME_MS_MAX, KEY_BYTES_MAX, TAGS_BYTES_MAX, VALUE_BYTES_CEILING,
};
use quorate_primitives::time::GroupTime;

use super::{Entry, KeyRef};
use crate::collection::Collection;
use crate::command::{Content, Tags, are_tags, tags_in};

/// The longest value that is stored in a page. A longer one has an allocation of its own, which reads share.
pub(super) const INLINE_VALUE_BYTES_MAX: usize = if cfg!(test) { 8 } else { 1024 };
/// Most bytes of a record in a page besides its key. The terms are, in order: flags, namespace, key length,
/// four numbers (version and times), the three bytes before a media type, media type, length of the tags,
/// tags, value length, value.
pub(super) const BESIDES_KEY_BYTES_MAX: usize =
    1 + 2 + 3 + 4 * 10 + 3 + CONTENT_TYPE_BYTES_MAX + 2 + TAGS_BYTES_MAX + 7 + INLINE_VALUE_BYTES_MAX;

/// The largest collection length that a record may state. No machine has the memory for such a collection.
/// The limit only keeps sums of corrupt lengths from overflowing.
const COLLECTION_BYTES_MAX: usize = 1 << 48;

/// The flag bits that hold the content type: 0 for raw bytes, 1 for JSON, 2 for text, or `MEDIA`.
const CONTENT_BITS: u8 = 0b0011;
const HAS_EXPIRY_TIME: u8 = 0b0100;
const WAS_MODIFIED: u8 = 0b1000;
const HAS_NAMESPACE: u8 = 0b1_0000;
const IS_PROBABLE_LOCK: u8 = 0b10_0000;
const IS_COMPRESSED: u8 = 0b100_0000;
const IS_COLLECTION: u8 = 0b1000_0000;
/// A collection has no content type, so one of the two content bits is reused to say that it has field
/// expiry times.
const HAS_FIELD_EXPIRY_TIME: u8 = IS_COLLECTION | 1;
/// The content type of a value with an explicit media type. The flags also have it if the value has tags.
const MEDIA: u8 = 3;

/// The version and the times of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) version: u64,
    pub(crate) expiry_time: Option<GroupTime>,
    pub(crate) created_ms: GroupTime,
    pub(crate) modified_ms: GroupTime,
    /// Whether the entry is probably a client's distributed lock: it was written with `NX` and has an
    /// expiry time.
    pub(crate) is_probable_lock: bool,
}

impl Stamp {
    pub(crate) fn is_expired(&self, now_ms: GroupTime) -> bool {
        self.expiry_time.is_some_and(|expiry_time| expiry_time <= now_ms)
    }
}

/// A decoded record that borrows from its encoded bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Record<'a> {
    pub(crate) key: KeyRef<'a>,
    pub(crate) stamp: Stamp,
    /// The earliest field expiry time of a hash.
    pub(crate) field_expiry_time: Option<GroupTime>,
    /// The length of the value as it is stored.
    pub(crate) value_len: usize,
    pub(crate) is_compressed: bool,
    pub(crate) is_collection: bool,
    content_info: ContentInfo<'a>,
    /// The encoded bytes of the record that precede its value.
    pub(crate) head: &'a [u8],
    /// The bytes after the record's head. They begin with the value, unless it is stored out of line.
    pub(crate) after: &'a [u8],
}

/// The content type and tags of a value, as stored in a record.
#[derive(Debug, Clone, Copy)]
struct ContentInfo<'a> {
    content: u8,
    media: &'a [u8],
    tags: &'a [u8],
}

/// Writes a record up to its value, which has `value_len` bytes. The caller has checked `content`.
pub(crate) fn put_head(
    out: &mut Vec<u8>,
    stamp: &Stamp,
    key: KeyRef<'_>,
    content: &Content,
    value_len: usize,
) {
    let modified = stamp.modified_ms.as_ms().wrapping_sub(stamp.created_ms.as_ms());
    let field_expiry_time = content.field_expiry_time();
    let flags = [
        (field_expiry_time.is_some(), HAS_FIELD_EXPIRY_TIME),
        (stamp.expiry_time.is_some(), HAS_EXPIRY_TIME),
        (modified > 0, WAS_MODIFIED),
        (key.namespace != 0, HAS_NAMESPACE),
        (stamp.is_probable_lock, IS_PROBABLE_LOCK),
        (matches!(content, Content::Compressed(_)), IS_COMPRESSED),
        (matches!(content, Content::Collection(_)), IS_COLLECTION),
    ];
    let flags = flags.iter().map(|(is_set, flag)| u8::from(*is_set) * flag);
    let first = if content.tags().is_some() { MEDIA } else { content.tag() };
    out.push(flags.fold(first, |all, flag| all | flag));

    if key.namespace != 0 {
        out.extend_from_slice(&key.namespace.to_le_bytes());
    }
    put_varint(out, key.user_key.len() as u64);
    out.extend_from_slice(key.user_key);

    put_varint(out, stamp.version);
    put_varint(out, stamp.created_ms.as_ms());
    if modified > 0 {
        put_varint(out, modified);
    }
    if let Some(expiry_time) = stamp.expiry_time {
        put_varint(out, expiry_time.as_ms().wrapping_sub(stamp.modified_ms.as_ms()));
    }
    if let Some(expiry_time) = field_expiry_time {
        put_varint(out, expiry_time.as_ms());
    }

    if content.tags().is_some() {
        out.extend([0, content.tag()]);
    }
    if let Some(media) = content.media() {
        out.push(media.len() as u8);
        out.extend_from_slice(media);
    }
    if let Some(tags) = content.tags() {
        put_varint(out, tags.as_bytes().len() as u64);
        out.extend_from_slice(tags.as_bytes());
    }

    put_varint(out, value_len as u64);
}

impl<'a> Record<'a> {
    /// Reads and checks the record at the start of `bytes`, up to its value.
    #[inline(always)]
    pub(crate) fn read(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let mut input = Input(bytes);
        let flags = input.byte()?;
        let is_collection = flags & IS_COLLECTION != 0;
        if is_collection && flags & (CONTENT_BITS | IS_COMPRESSED) & !HAS_FIELD_EXPIRY_TIME != 0 {
            return Err(DecodeError::Unknown { what: "record flags", value: flags.into() });
        }

        let key = input.key(flags)?;
        let stamp = input.stamp(flags)?;
        let field_expiry_time = if has_field_expiry_time(flags) { Some(input.varint()?) } else { None };

        let content = if is_collection { 0 } else { flags & CONTENT_BITS };
        let base = ContentInfo { content, media: &[], tags: &[] };
        let content_info;
        (content_info, input) = if content == MEDIA { input.content_info()? } else { (base, input) };

        let value_len = usize::try_from(input.varint()?).unwrap_or(usize::MAX);
        if value_len > if is_collection { COLLECTION_BYTES_MAX } else { VALUE_BYTES_CEILING } {
            return Err(DecodeError::Invalid("value length"));
        }

        let (head, after) = bytes.split_at(bytes.len() - input.0.len());
        let is_compressed = flags & IS_COMPRESSED != 0;
        Ok(Self {
            key,
            stamp,
            field_expiry_time: field_expiry_time.map(GroupTime::from_ms),
            value_len,
            is_compressed,
            is_collection,
            content_info,
            head,
            after,
        })
    }

    pub(crate) fn from_validated(bytes: &'a [u8]) -> Self {
        Self::read(bytes).expect("records are validated before they are stored in a page")
    }

    /// Returns whether the value is too long for a page, and so has an allocation of its own.
    pub(crate) fn is_large(&self) -> bool {
        self.value_len > INLINE_VALUE_BYTES_MAX
    }

    /// Returns the content type of a string value.
    #[inline]
    pub(crate) fn content(&self) -> Content {
        let base = self.uncompressed_content();
        if self.is_compressed { Content::Compressed(Box::new(base)) } else { base }
    }

    pub(crate) fn uncompressed_content(&self) -> Content {
        let ContentInfo { content, media, tags } = self.content_info;
        let base = match content {
            0 => Content::Octets,
            1 => Content::Json,
            2 => Content::Text,
            _ => Content::Media(Bytes::copy_from_slice(media)),
        };
        if tags.is_empty() { base } else { base.tagged(Tags::from_bytes(tags)) }
    }

    pub(crate) fn tags(&self) -> impl Iterator<Item = &'a [u8]> + Clone + use<'a> {
        tags_in(self.content_info.tags)
    }

    /// Builds an entry from the record. `value` may be partial; `len` is the full value's length.
    pub(crate) fn to_entry(self, value: Bytes, len: u64, content: Content) -> Entry {
        let Stamp { version, expiry_time, created_ms, modified_ms, .. } = self.stamp;
        Entry { value, len, content, version, expiry_time, created_ms, modified_ms }
    }
}

fn has_field_expiry_time(flags: u8) -> bool {
    flags & HAS_FIELD_EXPIRY_TIME == HAS_FIELD_EXPIRY_TIME
}

/// Returns the [`Record::field_expiry_time`] of a valid record. It decodes only a record that has one.
pub(super) fn field_expiry_time_of(bytes: &[u8]) -> Option<GroupTime> {
    if has_field_expiry_time(bytes[0]) { Record::from_validated(bytes).field_expiry_time } else { None }
}

#[inline]
pub(super) fn key_of(bytes: &[u8]) -> KeyRef<'_> {
    Input(&bytes[1..]).key(bytes[0]).expect("records are validated before they are stored in a page")
}

/// A value to be stored in the map.
#[derive(Debug)]
pub(crate) enum RecordValue<'a> {
    /// Borrowed bytes. The map copies them, so that they do not keep a larger buffer alive.
    Borrowed(&'a [u8]),
    /// Bytes in an allocation of exactly their size. The map shares it if the value is large.
    Owned(Bytes),
    /// A collection, which is shared if it is large.
    Collection(Collection),
}

/// A value that is stored outside its page.
#[derive(Debug, Clone)]
pub(crate) enum LargeValue {
    Bytes(Bytes),
    Collection(Collection),
}

impl RecordValue<'_> {
    /// An empty placeholder for when the entry's `Content`, such as a collection, is the value.
    pub(crate) const NONE: Self = Self::Borrowed(&[]);

    /// Returns the collection in `content` as the value, or else `self`.
    pub(super) fn of_content(self, content: &Content) -> Self {
        if let Content::Collection(collection) = content {
            Self::Collection(collection.clone())
        } else {
            self
        }
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Borrowed(bytes) => bytes,
            Self::Owned(bytes) => bytes,
            Self::Collection(_) => &[],
        }
    }

    /// Returns the length of the value as a record holds it.
    pub(super) fn len(&self) -> usize {
        if let Self::Collection(collection) = self { collection.encoded_len() } else { self.as_bytes().len() }
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Collection(collection) => collection.encode(out),
            bytes => out.extend_from_slice(bytes.as_bytes()),
        }
    }

    /// Returns the value in an allocation of its own, if it is too long for a page.
    pub(super) fn into_large(self) -> Option<LargeValue> {
        match self {
            _ if self.len() <= INLINE_VALUE_BYTES_MAX => None,
            Self::Borrowed(bytes) => Some(LargeValue::Bytes(Bytes::copy_from_slice(bytes))),
            Self::Owned(bytes) => Some(LargeValue::Bytes(bytes)),
            Self::Collection(collection) => Some(LargeValue::Collection(collection)),
        }
    }
}

impl LargeValue {
    /// Returns the length of the value as a snapshot holds it.
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Bytes(bytes) => bytes.len(),
            Self::Collection(collection) => collection.encoded_len(),
        }
    }
}

/// Decodes the varint at the start of eight bytes, and returns it with its length. Returns `None` if it is
/// longer or not in shortest form. The 7-bit groups are compacted pairwise without branching on the length,
/// which the CPU could not predict.
#[inline]
fn varint_in(word: u64) -> Option<(u64, usize)> {
    let ends = !word & 0x8080_8080_8080_8080;
    let bits_behind = 63_u32.checked_sub(ends.trailing_zeros())?;
    let word = word << bits_behind >> bits_behind;
    let len = 8 - bits_behind as usize / 8;
    if len > 1 && word >> (8 * len - 8) == 0 {
        return None;
    }
    let sevens = word & 0x7f7f_7f7f_7f7f_7f7f;
    let pairs = sevens & 0x007f_007f_007f_007f | (sevens & 0x7f00_7f00_7f00_7f00) >> 1;
    let fours = pairs & 0x0000_3fff_0000_3fff | (pairs & 0x3fff_0000_3fff_0000) >> 2;
    Some((fours & 0x0fff_ffff | (fours & 0x0fff_ffff_0000_0000) >> 4, len))
}

/// The bytes of a record that are left to read. Every lookup decodes a record, and function calls would
/// double that cost, so the common methods are inlined.
struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    #[inline(always)]
    fn take(&mut self, len: usize) -> Result<&'a [u8], DecodeError> {
        let Some((taken, rest)) = self.0.split_at_checked(len) else {
            return Err(DecodeError::UnexpectedEnd { need: len, have: self.0.len() });
        };
        self.0 = rest;
        Ok(taken)
    }

    #[inline(always)]
    fn byte(&mut self) -> Result<u8, DecodeError> {
        Ok(self.take(1)?[0])
    }

    /// Reads a varint, which must have the shortest form.
    #[inline(always)]
    fn varint(&mut self) -> Result<u64, DecodeError> {
        match self.0 {
            [byte @ ..0x80, rest @ ..] => {
                self.0 = rest;
                Ok(u64::from(*byte))
            }
            _ => self.long_varint(),
        }
    }

    #[inline(always)]
    fn long_varint(&mut self) -> Result<u64, DecodeError> {
        if let Some(word) = self.0.first_chunk()
            && let Some((value, len)) = varint_in(u64::from_le_bytes(*word))
        {
            self.0 = &self.0[len..];
            return Ok(value);
        }
        let (value, len) = Self::any_varint(self.0)?;
        self.0 = &self.0[len..];
        Ok(value)
    }

    /// The slow path, for the end of the input and for varints of nine or ten bytes.
    #[cold]
    fn any_varint(bytes: &[u8]) -> Result<(u64, usize), DecodeError> {
        let mut value = 0;
        for (at, &byte) in bytes.iter().enumerate().take(10) {
            let bits = u64::from(byte & 0x7f);
            value |= bits << (7 * at);
            if byte & 0x80 == 0 {
                let too_long = byte == 0 && at > 0;
                let too_large = at == 9 && bits > 1;
                return if too_long || too_large {
                    Err(DecodeError::Invalid("varint"))
                } else {
                    Ok((value, at + 1))
                };
            }
        }
        Err(if bytes.len() < 10 {
            DecodeError::UnexpectedEnd { need: 1, have: 0 }
        } else {
            DecodeError::Invalid("varint")
        })
    }

    #[inline(always)]
    fn key(&mut self, flags: u8) -> Result<KeyRef<'a>, DecodeError> {
        let mut namespace = 0;
        let has_namespace = flags & HAS_NAMESPACE != 0;
        if has_namespace {
            let bytes = self.take(size_of::<NamespaceId>())?;
            namespace = NamespaceId::from_le_bytes([bytes[0], bytes[1]]);
        }
        let len = usize::try_from(self.varint()?).unwrap_or(usize::MAX);
        if has_namespace != (namespace != 0) || len > KEY_BYTES_MAX {
            return Err(DecodeError::Invalid("key"));
        }
        Ok(KeyRef { namespace, user_key: self.take(len)? })
    }

    #[inline(always)]
    fn stamp(&mut self, flags: u8) -> Result<Stamp, DecodeError> {
        let version = self.varint()?;
        let created_ms = self.varint()?;
        let later = if flags & WAS_MODIFIED == 0 { 0 } else { self.varint()? };
        let modified_ms = created_ms.checked_add(later).ok_or(DecodeError::Invalid("modification time"))?;
        if later == 0 && flags & WAS_MODIFIED != 0 {
            return Err(DecodeError::Invalid("modification time"));
        }
        let mut expiry_time = None;
        if flags & HAS_EXPIRY_TIME != 0 {
            expiry_time = Some(modified_ms.wrapping_add(self.varint()?));
        }
        if expiry_time > Some(EXPIRY_TIME_MS_MAX.as_ms()) {
            return Err(DecodeError::Invalid("expiry time"));
        }
        let is_probable_lock = flags & IS_PROBABLE_LOCK != 0;
        if is_probable_lock && expiry_time.is_none() {
            return Err(DecodeError::Invalid("lock"));
        }
        Ok(Stamp {
            version,
            expiry_time: expiry_time.map(GroupTime::from_ms),
            created_ms: GroupTime::from_ms(created_ms),
            modified_ms: GroupTime::from_ms(modified_ms),
            is_probable_lock,
        })
    }

    /// Reads the media type and tags of a record whose flags indicate a media type.
    fn content_info(mut self) -> Result<(ContentInfo<'a>, Self), DecodeError> {
        if self.0.first() != Some(&0) {
            return Ok((ContentInfo { content: MEDIA, media: self.media()?, tags: &[] }, self));
        }
        let [_, content] = [self.byte()?, self.byte()?];
        let media = match content {
            0..MEDIA => &[],
            MEDIA => self.media()?,
            _ => return Err(DecodeError::Unknown { what: "content", value: content.into() }),
        };
        let len = usize::try_from(self.varint()?).unwrap_or(usize::MAX);
        let tags = self.take(len)?;
        if are_tags(tags) {
            Ok((ContentInfo { content, media, tags }, self))
        } else {
            Err(DecodeError::Invalid("tags"))
        }
    }

    fn media(&mut self) -> Result<&'a [u8], DecodeError> {
        let len = usize::from(self.byte()?);
        let media = self.take(len)?;
        let fits = !media.is_empty() && media.len() <= CONTENT_TYPE_BYTES_MAX && media.is_ascii();
        if fits { Ok(media) } else { Err(DecodeError::Invalid("content type")) }
    }
}

#[cfg(test)]
mod tests;
