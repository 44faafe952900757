//! Cache tags on values. Invalidating a tag invalidates all values that have it.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_primitives::codec::{DecodeError, Decoder};
use quorate_primitives::limits::{INVALIDATED_TAGS_MAX, TAGS_BYTES_MAX, TAGS_BYTES_MAX_BEFORE_V4};
use quorate_primitives::version::{ClusterVersion, Gate};

/// The tags of a value: sorted, unique, and 1 to 255 bytes each.
///
/// They are stored as one string, each preceded by a length byte.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Tags(Bytes);

/// Tags that exceed a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidTags {
    /// A tag has this many bytes.
    #[error("invalid tags: a tag has {0} bytes, but must have 1 to 255")]
    Length(usize),
    /// The tags of a value have this many bytes.
    #[error(
        "invalid tags: those of this value have {0} bytes, with one extra for each, and the limit is \
         {TAGS_BYTES_MAX}; use fewer or shorter tags"
    )]
    Total(usize),
    /// An invalidation names this many tags.
    #[error(
        "invalid tags: this invalidation has {0}, and the limit is {INVALIDATED_TAGS_MAX}; send them in \
         several requests"
    )]
    Count(usize),
}

/// Checks the length of each tag, and returns the distinct ones in order.
pub(super) fn distinct<T: AsRef<[u8]>>(
    tags: impl IntoIterator<Item = T>,
) -> Result<BTreeSet<Vec<u8>>, InvalidTags> {
    let checked = |tag: T| match tag.as_ref().len() {
        1..=255 => Ok(tag.as_ref().to_vec()),
        len => Err(InvalidTags::Length(len)),
    };
    tags.into_iter().map(checked).collect()
}

impl Tags {
    /// Validates, sorts and deduplicates tags.
    ///
    /// # Errors
    ///
    /// [`InvalidTags`] if a tag is empty or longer than 255 bytes, or if all tags, with one length byte each,
    /// exceed [`TAGS_BYTES_MAX`].
    pub fn of<T: AsRef<[u8]>>(tags: impl IntoIterator<Item = T>) -> Result<Self, InvalidTags> {
        let mut all = Vec::new();
        for tag in distinct(tags)? {
            all.push(tag.len() as u8);
            all.extend(tag);
        }
        if all.len() > TAGS_BYTES_MAX { Err(InvalidTags::Total(all.len())) } else { Ok(Self(all.into())) }
    }

    /// Returns whether a group at this version accepts the tags in a staged value.
    pub(crate) fn fit_version(&self, version: ClusterVersion) -> bool {
        version.has(Gate::LARGE_TAG_SETS) || self.0.len() <= TAGS_BYTES_MAX_BEFORE_V4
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
        assert_eq!(Tags::of([""]), Err(InvalidTags::Length(0)));
        assert_eq!(Tags::of([[1; 256]]), Err(InvalidTags::Length(256)));

        // Each of these takes 256 bytes.
        let longest = |count: u8| Tags::of((0..count).map(|n| [n; 255]));
        assert!(longest(32).unwrap().are_valid());
        assert_eq!(longest(33), Err(InvalidTags::Total(33 * 256)));
        assert!(longest(4).unwrap().fit_version(ClusterVersion::V3));
        assert!(!longest(5).unwrap().fit_version(ClusterVersion::V3));

        // Each tag follows its length. The cases: no tags, an empty tag, a truncated tag, an empty second
        // tag, tags out of order, and a duplicate.
        for invalid in [&b""[..], b"\0", b"\x02a", b"\x01a\0", b"\x01b\x01a", b"\x01a\x01a"] {
            assert!(!are_tags(invalid), "{invalid:?}");
        }
    }
}
