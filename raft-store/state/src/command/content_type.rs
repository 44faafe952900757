//! The content type of a value. It is stored with the value, so that every protocol can present the value
//! correctly.

use bytes::Bytes;

use super::tags::{Tags, put_tags, tags};
use super::{Rejection, plain_len};
use quorate_base::codec::{DecodeError, Decoder, put_bytes};
use crate::collection::Collection;
use quorate_base::limits::CONTENT_TYPE_BYTES_MAX;

/// The content type of a value, so that every protocol can present the value correctly.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Content {
    /// Bytes of no known type (`application/octet-stream`); what the Redis protocol writes.
    #[default]
    Octets,
    /// A JSON text other than a string (`application/json`).
    Json,
    /// A JSON string, stored as its plain UTF-8 text (`text/plain; charset=utf-8`).
    Text,
    /// Any other media type, as the client named it (at most `CONTENT_TYPE_BYTES_MAX` bytes of ASCII).
    Media(Bytes),
    /// The value is compressed (`compressed`). Contains the content type of the plain value, which is not compressed
    /// again.
    Compressed(Box<Self>),
    /// The value has tags. Contains its content type, which is one of the first four.
    Tagged(Box<Self>, Tags),
    /// A hash, list, set or sorted set. There is no other value beside it. Where only a part of the entry was asked for, the
    /// collection is an empty one of the same type.
    Collection(Collection),
}

/// The number that stands for [`Content::Compressed`] in sent bytes.
const COMPRESSED: u8 = 4;
/// The number that stands for [`Content::Collection`] in sent bytes.
const COLLECTION: u8 = 5;
/// The number that stands for [`Content::Tagged`] in sent bytes.
const TAGGED: u8 = 6;

impl Content {
    /// Refuses a media type or tags outside their bounds. This is checked when a command is applied, not when it is
    /// decoded: if an adapter lets a wrong one through, its client gets an error, but the group keeps its
    /// log.
    pub(crate) fn check(&self) -> Result<(), Rejection> {
        if self.tags().is_some_and(|tags| !tags.are_valid()) {
            return Err(Rejection::WrongContent);
        }
        match self.media() {
            Some(media) if media.is_empty() || !media.is_ascii() || media.len() > CONTENT_TYPE_BYTES_MAX => {
                Err(Rejection::WrongContent)
            }
            _ => Ok(()),
        }
    }

    /// Returns the content type of the plain value, without its tags.
    pub fn of_plain(&self) -> &Self {
        match self {
            Self::Compressed(plain) | Self::Tagged(plain, _) => plain.of_plain(),
            plain => plain,
        }
    }

    /// Returns the tags of the value, if it has any.
    pub fn tags(&self) -> Option<&Tags> {
        match self {
            Self::Compressed(plain) => plain.tags(),
            Self::Tagged(_, tags) => Some(tags),
            _ => None,
        }
    }

    /// Returns the content with these tags, or as it is if there are none.
    pub fn tagged(self, tags: Tags) -> Self {
        if tags.is_empty() { self } else { Self::Tagged(Box::new(self), tags) }
    }

    /// Returns the content with the plain value's type replaced. The tags stay.
    pub(crate) fn retyped(self, change: impl FnOnce(Self) -> Self) -> Self {
        match self {
            Self::Tagged(plain, tags) => Self::Tagged(Box::new(change(*plain)), tags),
            plain => change(plain),
        }
    }

    /// Returns the length of the plain value that these bytes stand for.
    pub(crate) fn plain_len(&self, stored: &[u8]) -> Result<usize, DecodeError> {
        match self {
            Self::Compressed(_) => plain_len(stored),
            Self::Collection(collection) => Ok(collection.put_len()),
            _ => Ok(stored.len()),
        }
    }

    /// Returns the name of the plain value's media type, or `None` for a built-in one.
    pub(crate) fn media(&self) -> Option<&Bytes> {
        if let Self::Media(media) = self.of_plain() { Some(media) } else { None }
    }

    /// Returns the number that stands for the content type of the plain value, in stored and sent bytes.
    pub(crate) fn tag(&self) -> u8 {
        match self {
            Self::Octets | Self::Collection(_) => 0,
            Self::Json => 1,
            Self::Text => 2,
            Self::Media(_) => 3,
            Self::Compressed(plain) | Self::Tagged(plain, _) => plain.tag(),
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

/// Appends a content.
pub fn put_content(out: &mut Vec<u8>, content: &Content) {
    if let Content::Compressed(_) = content {
        out.push(COMPRESSED);
    }
    if let Content::Collection(collection) = content {
        out.push(COLLECTION);
        return collection.put(out);
    }
    if let Some(tags) = content.tags() {
        out.push(TAGGED);
        put_tags(out, tags);
    }
    out.push(content.tag());
    if let Some(media) = content.media() {
        put_bytes(out, media);
    }
}

/// Reads a content.
pub fn content(input: &mut Decoder) -> Result<Content, DecodeError> {
    match input.u8()? {
        COMPRESSED => {
            let tag = input.u8()?;
            Ok(Content::Compressed(Box::new(plain_content(tag, input)?)))
        }
        COLLECTION => Collection::read(input).map(Content::Collection),
        tag => plain_content(tag, input),
    }
}

/// Reads the content of a plain value that begins with this byte.
fn plain_content(first: u8, input: &mut Decoder) -> Result<Content, DecodeError> {
    if first != TAGGED {
        return Content::from_tag(first, || input.bytes());
    }
    let (tags, tag) = (tags(input)?, input.u8()?);
    Ok(Content::from_tag(tag, || input.bytes())?.tagged(tags))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_media_type_has_bounds() {
        let media = |bytes: Vec<u8>| Content::Media(bytes.into()).check();
        assert_eq!(media(vec![b'a'; CONTENT_TYPE_BYTES_MAX]), Ok(()));
        assert_eq!(media(vec![b'a'; CONTENT_TYPE_BYTES_MAX + 1]), Err(Rejection::WrongContent));
        assert_eq!(media(vec![]), Err(Rejection::WrongContent));
        assert_eq!(media(vec![0xe9]), Err(Rejection::WrongContent));
        assert_eq!(Content::Json.check(), Ok(()));
    }
}
