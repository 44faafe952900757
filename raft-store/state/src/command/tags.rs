//! The tags of a value. Whoever invalidates a tag makes all values with it disappear at once.

use bytes::Bytes;

use quorate_base::codec::{DecodeError, Decoder, put_bytes};
use quorate_base::limits::TAGS_BYTES_MAX;

/// The tags of a value, each with 1 to 255 bytes, in order and without repetitions.
///
/// They are kept as one string, in which each tag follows a byte with its length.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Tags(Bytes);

/// Tags that are empty, too long, or too many.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a tag has 1 to 255 bytes, and all tags of a value together at most {TAGS_BYTES_MAX}")]
pub struct WrongTags;

impl Tags {
    /// Returns these tags.
    pub fn of<T: AsRef<[u8]>>(tags: impl IntoIterator<Item = T>) -> Result<Self, WrongTags> {
        let tags: std::collections::BTreeSet<Vec<u8>> =
            tags.into_iter().map(|tag| tag.as_ref().to_vec()).collect();
        let mut all = Vec::new();
        for tag in tags {
            all.push(u8::try_from(tag.len()).ok().filter(|len| *len > 0).ok_or(WrongTags)?);
            all.extend(tag);
        }
        if all.len() > TAGS_BYTES_MAX { Err(WrongTags) } else { Ok(Self(all.into())) }
    }

    /// Returns each tag.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> + Clone {
        tags_in(&self.0)
    }

    /// Returns whether there are no tags.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the tags as a record holds them.
    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the tags that a record holds.
    pub(crate) fn from_bytes(bytes: &[u8]) -> Self {
        Self(Bytes::copy_from_slice(bytes))
    }

    /// Returns whether the tags can have been made by [`Self::of`].
    pub(crate) fn are_valid(&self) -> bool {
        are_tags(&self.0)
    }
}

impl std::fmt::Debug for Tags {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.iter().map(|tag| tag.escape_ascii().to_string())).finish()
    }
}

/// Returns each tag of the bytes that a record holds.
pub(crate) fn tags_in(mut all: &[u8]) -> impl Iterator<Item = &[u8]> + Clone {
    std::iter::from_fn(move || {
        let (len, rest) = all.split_first()?;
        let (tag, rest) = rest.split_at_checked(usize::from(*len))?;
        all = rest;
        Some(tag)
    })
}

/// Returns whether a record may hold these bytes as its tags.
pub(crate) fn are_tags(all: &[u8]) -> bool {
    let tags: Vec<&[u8]> = tags_in(all).collect();
    let len: usize = tags.iter().map(|tag| 1 + tag.len()).sum();
    let in_order = tags.windows(2).all(|pair| pair[0] < pair[1]);
    (1..=TAGS_BYTES_MAX).contains(&all.len()) && len == all.len() && in_order && !tags[0].is_empty()
}

/// Appends tags.
pub(super) fn put_tags(out: &mut Vec<u8>, Tags(all): &Tags) {
    put_bytes(out, all);
}

/// Reads what [`put_tags`] wrote. Tags outside their bounds are refused when the command is applied.
pub(super) fn tags(input: &mut Decoder) -> Result<Tags, DecodeError> {
    let all = input.bytes()?;
    if all.is_empty() { Err(DecodeError::Invalid("tags")) } else { Ok(Tags(all)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_are_in_order_and_have_bounds() {
        let tags = Tags::of(["user:42", "a", "user:42"]).unwrap();
        assert_eq!(tags.iter().collect::<Vec<_>>(), [&b"a"[..], b"user:42"]);
        assert!(tags.are_valid() && Tags::of([[1; 255]]).unwrap().are_valid());
        assert_eq!(Tags::of([""]), Err(WrongTags));
        assert_eq!(Tags::of([[1; 256]]), Err(WrongTags));
        assert_eq!(Tags::of((0..5u8).map(|n| [n; 205])), Err(WrongTags));
        for wrong in [&b""[..], b"\0", b"\x02a", b"\x01a\0", b"\x01b\x01a", b"\x01a\x01a"] {
            assert!(!are_tags(wrong), "{wrong:?}");
        }
    }
}
