//! Shared code of the commands that modify a byte range of a string.

use std::borrow::Cow;

use quorate_base::limits::VALUE_BYTES_CEILING;

use super::{Content, Rejection, Written};
use crate::map::{FoundRecord, KeyLocation, RecordValue, Stamp, TtlMap};

/// A string value that is being modified.
#[derive(Debug)]
pub(super) struct ValueEdit {
    pub(super) bytes: Vec<u8>,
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
    /// Copies the key's current value, or starts with an empty one, and adds zeros up to `len` bytes. Fails
    /// if the value would be longer than `len_max` or `VALUE_BYTES_CEILING`.
    pub(super) fn new(current: Option<FoundRecord<'_>>, len: u64, len_max: u64) -> Result<Self, Rejection> {
        let before = uncompressed_value(current.as_ref())?;
        let len = len.max(before.len() as u64);
        check_len(len, len_max)?;
        let mut bytes = Vec::with_capacity(len as usize);
        bytes.extend_from_slice(&before);
        bytes.resize(len as usize, 0);
        Self::replacing(current, bytes, len_max)
    }

    /// Like [`Self::new`], for a caller that has already computed the new value.
    pub(super) fn replacing(
        current: Option<FoundRecord<'_>>,
        bytes: Vec<u8>,
        len_max: u64,
    ) -> Result<Self, Rejection> {
        check_len(bytes.len() as u64, len_max)?;
        Ok(Self {
            bytes,
            content: current.map_or(Content::Octets, |found| found.record.uncompressed_content()),
            current: current.map(|found| found.record.stamp),
            stored_len: current.map_or(0, |found| found.value().len()),
        })
    }

    /// Writes the value, preserving its deadline and media type. Text remains text if it is still UTF-8. JSON
    /// becomes octets, because the result was not validated as JSON.
    ///
    /// The request supplied `supplied_len` bytes. Growth beyond that, such as zero padding, is charged to the budget.
    pub(super) fn write(
        self,
        map: &mut TtlMap,
        at: KeyLocation<'_>,
        supplied_len: usize,
    ) -> Result<Written, Rejection> {
        map.budget.charge_growth(self.bytes.len().saturating_sub(self.stored_len + supplied_len))?;
        let content = self.content.map_base(|base| match base {
            Content::Text if std::str::from_utf8(&self.bytes).is_err() => Content::Octets,
            Content::Json => Content::Octets,
            other => other,
        });
        map.write_value(at, self.current, &content, RecordValue::Owned(self.bytes.into()))
    }
}
