//! Shared code of the commands that modify a byte range of a string.
//!
//! A large string is modified in place, unless a snapshot or a reply still shares it. The cost of an edit
//! then depends on the bytes that it writes, not on the length of the string.

use std::borrow::Cow;
use std::ops::Range;

use bytes::{Bytes, BytesMut};
use quorate_primitives::limits::VALUE_BYTES_CEILING;

use super::{Content, Rejection, Written};
use crate::map::{FoundRecord, KeyLocation, RecordValue, Stamp, TtlMap};

/// A large string that outgrows its allocation gets 1/N more, so that appending takes amortised constant
/// time.
const SPARE_CAPACITY_DIVISOR: usize = 8;

/// A string value that is being modified.
#[derive(Debug)]
pub(super) struct ValueEdit {
    /// A copy of the value, or `None` if it is large and will be taken out of the map.
    copy: Option<BytesMut>,
    /// The length after the edit.
    len: usize,
    content: Content,
    /// The version and timestamps of the key's current entry, if the key exists.
    current: Option<Stamp>,
    /// The stored size of the value before the edit.
    stored_len: usize,
}

pub(super) fn uncompressed_value<'a>(
    current: Option<&'a FoundRecord<'_>>,
) -> Result<Cow<'a, [u8]>, Rejection> {
    current.map_or(Ok(Cow::Borrowed(&[])), FoundRecord::uncompressed)
}

/// Fails if `len` exceeds `len_max` or `VALUE_BYTES_CEILING`.
pub(super) fn check_len(len: u64, len_max: u64) -> Result<(), Rejection> {
    if len > len_max.min(VALUE_BYTES_CEILING as u64) { Err(Rejection::TooLarge) } else { Ok(()) }
}

impl ValueEdit {
    /// Prepares to edit the key's current value, or an empty one, with zeros added up to `len` bytes. Fails
    /// if the value would be longer than `len_max` or `VALUE_BYTES_CEILING`.
    pub(super) fn new(current: Option<FoundRecord<'_>>, len: u64, len_max: u64) -> Result<Self, Rejection> {
        let before = uncompressed_value(current.as_ref())?;
        let len = len.max(before.len() as u64);
        check_len(len, len_max)?;
        let is_in_place = current.is_some_and(|found| found.record.is_large() && !found.record.is_compressed);
        let copy = (!is_in_place).then(|| copy_with_capacity(&before, len as usize));
        Ok(Self::of(current, copy, len as usize))
    }

    /// Like [`Self::new`], for a caller that has already computed the new value.
    pub(super) fn replacing(
        current: Option<FoundRecord<'_>>,
        bytes: Vec<u8>,
        len_max: u64,
    ) -> Result<Self, Rejection> {
        let len = bytes.len();
        check_len(len as u64, len_max)?;
        Ok(Self::of(current, Some(BytesMut::from(Bytes::from(bytes))), len))
    }

    fn of(current: Option<FoundRecord<'_>>, copy: Option<BytesMut>, len: usize) -> Self {
        Self {
            copy,
            len,
            content: current.map_or(Content::Octets, |found| found.record.uncompressed_content()),
            current: current.map(|found| found.record.stamp),
            stored_len: current.map_or(0, |found| found.value().len()),
        }
    }

    /// Returns the value, padded with zeros to its new length. A large value is moved out of the map, so
    /// the caller must write it back, with a valid content type. Everything else that could make that write
    /// fail is checked before the value is moved.
    ///
    /// The request supplied `supplied_len` bytes. Growth beyond that, such as zero padding, is charged to
    /// the command's budget, so that a short request cannot store unlimited data.
    pub(super) fn take(
        &mut self,
        map: &mut TtlMap,
        at: KeyLocation<'_>,
        supplied_len: usize,
    ) -> Result<BytesMut, Rejection> {
        self.content.check()?;
        map.budget.charge_growth(self.len.saturating_sub(self.stored_len + supplied_len))?;
        let mut bytes = match self.copy.take() {
            Some(copy) => copy,
            None => {
                let stored = map.keyspace.take_large_string(at).expect("the edited key has a large string");
                let spare = if self.len > stored.len() { self.len / SPARE_CAPACITY_DIVISOR } else { 0 };
                match stored.try_into_mut() {
                    Ok(unique) if unique.capacity() >= self.len => unique,
                    Ok(unique) => copy_with_capacity(&unique, self.len + spare),
                    Err(shared) => copy_with_capacity(&shared, self.len + spare),
                }
            }
        };
        bytes.resize(self.len, 0);
        Ok(bytes)
    }

    /// Writes the value after `change` has modified it, preserving its expiry time and media type. Text
    /// remains text if it is still UTF-8 around the `changed` ranges. JSON becomes octets, because the result
    /// was not validated as JSON.
    pub(super) fn write(
        mut self,
        map: &mut TtlMap,
        at: KeyLocation<'_>,
        supplied_len: usize,
        changed: impl Iterator<Item = Range<usize>> + Clone,
        change: impl FnOnce(&mut [u8]),
    ) -> Result<Written, Rejection> {
        let mut bytes = self.take(map, at, supplied_len)?;
        change(&mut bytes[..]);
        let content = self.content.map_base(|base| match base {
            Content::Text if !changed.clone().all(|range| is_utf8_around(&bytes, range)) => Content::Octets,
            Content::Json => Content::Octets,
            other => other,
        });
        map.write_value(at, self.current, &content, RecordValue::Owned(bytes.freeze()))
    }
}

/// Returns whether the characters that overlap or border a range are valid UTF-8. Checking the whole value
/// instead would make a small edit of a long text slow.
fn is_utf8_around(bytes: &[u8], range: Range<usize>) -> bool {
    const CHAR_BYTES_MAX: usize = 4;
    let is_continuation = |byte: &&u8| **byte & 0xc0 == 0x80;
    let before = bytes[..range.start].iter().rev().take(CHAR_BYTES_MAX).take_while(is_continuation).count();
    let after = bytes[range.end..].iter().take(CHAR_BYTES_MAX).take_while(is_continuation).count();
    std::str::from_utf8(&bytes[range.start.saturating_sub(before + 1)..range.end + after]).is_ok()
}

fn copy_with_capacity(bytes: &[u8], capacity: usize) -> BytesMut {
    let mut copy = BytesMut::with_capacity(capacity);
    copy.extend_from_slice(bytes);
    copy
}
