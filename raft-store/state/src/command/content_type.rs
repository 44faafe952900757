//! The content type that is stored with each value, so that every protocol can present it correctly.
//!
//! *Cache tags* are labels by which a client can invalidate many keys at once. They are unrelated to the
//! type byte of the encoding, which `Content::tag` returns.

use bytes::Bytes;
use quorate_primitives::codec::{DecodeError, Decoder, put_bytes};
use quorate_primitives::limits::CONTENT_TYPE_BYTES_MAX;
use quorate_primitives::time::GroupTime;

use super::tags::{Tags, tags};
use super::{Rejection, TxnId, put_txn_id, txn_id, uncompressed_len};
use crate::collection::Collection;

/// The content type of a value.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Content {
    /// Bytes of no known type (`application/octet-stream`); what the Redis protocol writes.
    #[default]
    Octets,
    /// A JSON text other than a string (`application/json`).
    Json,
    /// A JSON string, stored as unquoted UTF-8 text (`text/plain; charset=utf-8`).
    Text,
    /// Any other media type, as the client named it (at most `CONTENT_TYPE_BYTES_MAX` bytes of ASCII).
    Media(Bytes),
    /// The value is LZ4-compressed. Contains the content type of the uncompressed value, which is never
    /// `Compressed`.
    Compressed(Box<Self>),
    /// The value has cache tags. Contains its content type: octets, JSON, text or another media type.
    Tagged(Box<Self>, Tags),
    /// A hash, list, set, sorted set or stream. The value bytes are empty. After a read that did not ask
    /// for the whole value, this is an empty collection of the same type.
    Collection(Collection),
    /// A placeholder for a large value that was sent earlier in chunks, and is [staged](super::Stage) in
    /// the group under this ID, with its real content type. The value bytes are empty.
    ///
    /// The placeholder appears only in commands. If the staged value is incomplete or gone, the command is
    /// rejected with [`Rejection::Aborted`], and so is a transaction that contains the command.
    Staged(TxnId),
}

// First bytes of an encoded content type. The bytes 0 to 3 are those of `Content::tag`.
const COMPRESSED: u8 = 4;
const COLLECTION: u8 = 5;
const TAGGED: u8 = 6;
const STAGED: u8 = 7;

impl Content {
    /// Returns the collection, if the value is one.
    pub fn collection(&self) -> Option<&Collection> {
        if let Self::Collection(collection) = self { Some(collection) } else { None }
    }

    /// Rejects an invalid media type, invalid tags, or a `Staged` placeholder. This runs at apply time
    /// rather than during decoding. If the HTTP or Redis layer lets an invalid one through, the client
    /// therefore gets an error, and the log stays readable.
    pub(crate) fn check(&self) -> Result<(), Rejection> {
        if matches!(self.base(), Self::Staged(_)) || self.tags().is_some_and(|tags| !tags.are_valid()) {
            return Err(Rejection::WrongContent);
        }
        match self.media() {
            Some(media) if media.is_empty() || !media.is_ascii() || media.len() > CONTENT_TYPE_BYTES_MAX => {
                Err(Rejection::WrongContent)
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn staged_id(&self) -> Option<TxnId> {
        if let Self::Staged(id) = self { Some(*id) } else { None }
    }

    /// Returns the underlying content type, without compression and tags.
    pub fn base(&self) -> &Self {
        match self {
            Self::Compressed(inner) | Self::Tagged(inner, _) => inner.base(),
            inner => inner,
        }
    }

    /// Returns the tags of the value, if it has any.
    pub fn tags(&self) -> Option<&Tags> {
        match self {
            Self::Compressed(inner) => inner.tags(),
            Self::Tagged(_, tags) => Some(tags),
            _ => None,
        }
    }

    /// Attaches `tags`, unless they are empty.
    pub fn tagged(self, tags: Tags) -> Self {
        if tags.is_empty() { self } else { Self::Tagged(Box::new(self), tags) }
    }

    /// Replaces the underlying content type, preserving the tags.
    pub(crate) fn map_base(self, change: impl FnOnce(Self) -> Self) -> Self {
        match self {
            Self::Tagged(inner, tags) => Self::Tagged(Box::new(change(*inner)), tags),
            inner => change(inner),
        }
    }

    /// Returns the uncompressed length of a stored value.
    pub(crate) fn uncompressed_len(&self, stored: &[u8]) -> Result<usize, DecodeError> {
        match self {
            Self::Compressed(_) => uncompressed_len(stored),
            Self::Collection(collection) => Ok(collection.encoded_len()),
            _ => Ok(stored.len()),
        }
    }

    pub(crate) fn media(&self) -> Option<&Bytes> {
        if let Self::Media(media) = self.base() { Some(media) } else { None }
    }

    /// Returns the byte that identifies the underlying content type in storage and on the wire.
    pub(crate) fn tag(&self) -> u8 {
        match self {
            Self::Octets | Self::Collection(_) | Self::Staged(_) => 0,
            Self::Json => 1,
            Self::Text => 2,
            Self::Media(_) => 3,
            Self::Compressed(inner) | Self::Tagged(inner, _) => inner.tag(),
        }
    }

    /// Returns the content with this [`Content::tag`]. Calls `media` only if the tag needs it.
    pub(crate) fn from_tag(
        tag: u8,
        media: impl FnOnce() -> Result<Bytes, DecodeError>,
    ) -> Result<Self, DecodeError> {
        match tag {
            0 => Ok(Self::Octets),
            1 => Ok(Self::Json),
            2 => Ok(Self::Text),
            3 => Ok(Self::Media(media()?)),
            value => Err(DecodeError::Unknown { what: "content", value: value.into() }),
        }
    }
}

/// Encodes a content type.
pub fn put_content(out: &mut Vec<u8>, content: &Content) {
    if let Content::Compressed(_) = content {
        out.push(COMPRESSED);
    }
    if let Content::Collection(collection) = content {
        out.push(COLLECTION);
        return collection.encode(out);
    }
    if let Content::Staged(id) = content {
        out.push(STAGED);
        return put_txn_id(out, *id);
    }
    if let Some(tags) = content.tags() {
        out.push(TAGGED);
        put_bytes(out, tags.as_bytes());
    }
    out.push(content.tag());
    if let Some(media) = content.media() {
        put_bytes(out, media);
    }
}

/// Decodes a content type.
///
/// # Errors
///
/// If the input is truncated, or has an unknown tag or an invalid media type or collection.
pub fn content(input: &mut Decoder) -> Result<Content, DecodeError> {
    match input.u8()? {
        COMPRESSED => {
            let tag = input.u8()?;
            Ok(Content::Compressed(Box::new(uncompressed_content(tag, input)?)))
        }
        COLLECTION => Collection::decode(input).map(Content::Collection),
        STAGED => txn_id(input).map(Content::Staged),
        tag => uncompressed_content(tag, input),
    }
}

/// Decodes an uncompressed content type whose first byte is `first`.
fn uncompressed_content(first: u8, input: &mut Decoder) -> Result<Content, DecodeError> {
    if first != TAGGED {
        return Content::from_tag(first, || input.bytes());
    }
    let tags = tags(input)?;
    let tag = input.u8()?;
    Ok(Content::from_tag(tag, || input.bytes())?.tagged(tags))
}

impl Content {
    /// See [`Collection::field_expiry_time`].
    pub fn field_expiry_time(&self) -> Option<GroupTime> {
        if let Self::Collection(collection) = self { collection.field_expiry_time() } else { None }
    }

    /// See [`Collection::shift_field_expiry_times`].
    pub fn shift_field_expiry_times(&mut self, by_ms: i64) {
        if let Self::Collection(collection) = self {
            collection.shift_field_expiry_times(by_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn media_type_length_and_charset_are_validated() {
        let media = |bytes: Vec<u8>| Content::Media(bytes.into()).check();
        assert_eq!(media(vec![b'a'; CONTENT_TYPE_BYTES_MAX]), Ok(()));
        assert_eq!(media(vec![b'a'; CONTENT_TYPE_BYTES_MAX + 1]), Err(Rejection::WrongContent));
        assert_eq!(media(vec![]), Err(Rejection::WrongContent));
        assert_eq!(media(vec![0xe9]), Err(Rejection::WrongContent));
        assert_eq!(Content::Json.check(), Ok(()));
    }
}
