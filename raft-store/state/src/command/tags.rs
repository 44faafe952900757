//! Cache tags on values. Invalidating a tag invalidates all values that have it.

use bytes::Bytes;
use quorate_primitives::codec::{DecodeError, Decoder};
use quorate_primitives::limits::TAGS_BYTES_MAX;

/// The tags of a value: sorted, unique, and 1 to 255 bytes each.
///
/// They are stored as one string, each preceded by a length byte.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Tags(Bytes);

/// A tag is empty or too long, or the tags exceed their total size limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid tags: each tag must be 1 to 255 bytes long, and all tags of a value at most {TAGS_BYTES_MAX} \
     bytes in total"
)]
pub struct InvalidTags;

impl Tags {
    /// Validates, sorts and deduplicates tags.
    ///
    /// # Errors
    ///
    /// [`InvalidTags`] if a tag is empty or longer than 255 bytes, or if all tags, with one length byte each,
    /// exceed [`TAGS_BYTES_MAX`].
    pub fn of<T: AsRef<[u8]>>(tags: impl IntoIterator<Item = T>) -> Result<Self, InvalidTags> {
        let tags: std::collections::BTreeSet<Vec<u8>> =
            tags.into_iter().map(|tag| tag.as_ref().to_vec()).collect();
        let mut all = Vec::new();
        for tag in tags {
            all.push(u8::try_from(tag.len()).ok().filter(|len| *len > 0).ok_or(InvalidTags)?);
            all.extend(tag);
        }
        if all.len() > TAGS_BYTES_MAX { Err(InvalidTags) } else { Ok(Self(all.into())) }
    }

    /// Returns each tag.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> + Clone {
        tags_in(&self.0)
    }

    /// Returns whether there are no tags.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Self {
        Self(Bytes::copy_from_slice(bytes))
    }

    pub(crate) fn are_valid(&self) -> bool {
        are_tags(&self.0)
    }
}

impl std::fmt::Debug for Tags {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.iter().map(|tag| tag.escape_ascii().to_string())).finish()
    }
}

/// Iterates over the encoded tags of a record.
pub(crate) fn tags_in(mut all: &[u8]) -> impl Iterator<Item = &[u8]> + Clone {
    std::iter::from_fn(move || {
        let (len, rest) = all.split_first()?;
        let (tag, rest) = rest.split_at_checked(usize::from(*len))?;
        all = rest;
        Some(tag)
    })
}

/// Returns whether `all` is a valid encoding of at least one tag.
pub(crate) fn are_tags(all: &[u8]) -> bool {
    let tags: Vec<&[u8]> = tags_in(all).collect();
    let len: usize = tags.iter().map(|tag| 1 + tag.len()).sum();
    let in_order = tags.windows(2).all(|pair| pair[0] < pair[1]);

    // The tags are sorted, so only the first can be empty.
    (1..=TAGS_BYTES_MAX).contains(&all.len()) && len == all.len() && in_order && !tags[0].is_empty()
}

/// Decodes length-prefixed tags. Invalid tags are rejected later, when the command is applied.
pub(super) fn tags(input: &mut Decoder) -> Result<Tags, DecodeError> {
    let all = input.bytes()?;
    if all.is_empty() { Err(DecodeError::Invalid("tags")) } else { Ok(Tags(all)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_are_sorted_and_size_limited() {
        let tags = Tags::of(["user:42", "a", "user:42"]).unwrap();
        assert_eq!(tags.iter().collect::<Vec<_>>(), [&b"a"[..], b"user:42"]);
        assert!(tags.are_valid() && Tags::of([[1; 255]]).unwrap().are_valid());
        assert_eq!(Tags::of([""]), Err(InvalidTags));
        assert_eq!(Tags::of([[1; 256]]), Err(InvalidTags));

        // In total, these exceed `TAGS_BYTES_MAX` (1,024).
        assert_eq!(Tags::of((0..5u8).map(|n| [n; 205])), Err(InvalidTags));

        // Each tag follows its length. The cases: no tags, an empty tag, a truncated tag, an empty second
        // tag, tags out of order, and a duplicate.
        for invalid in [&b""[..], b"\0", b"\x02a", b"\x01a\0", b"\x01b\x01a", b"\x01a\x01a"] {
            assert!(!are_tags(invalid), "{invalid:?}");
        }
    }
}
