//! The shared code of the commands that change some bytes of a value.

use std::borrow::Cow;

use super::{Content, Expiry, Rejection, Written};
use quorate_base::limits::VALUE_BYTES_CEILING;
use crate::map::{At, Change, FoundRecord, RecordValue, Stamp, TtlMap};

/// A value that is being changed.
#[derive(Debug)]
pub(super) struct ValueEdit {
    pub(super) bytes: Vec<u8>,
    content: Content,
    /// The stamp of the key's entry, if the key was there.
    current: Option<Stamp>,
    /// The bytes that the value took in the map before the edit.
    stored_len: usize,
}

/// Returns the plain value of an entry, or an empty one if there is no entry.
pub(super) fn plain_value<'a>(current: Option<&'a FoundRecord<'_>>) -> Result<Cow<'a, [u8]>, Rejection> {
    current.map_or(Ok(Cow::Borrowed(&[])), FoundRecord::plain)
}

impl ValueEdit {
    /// Copies the key's current value, or starts with an empty one, and adds zeros up to `len` bytes. Fails
    /// if the value would be longer than `len_max` or `VALUE_BYTES_CEILING`.
    pub(super) fn of(current: Option<FoundRecord<'_>>, len: u64, len_max: u64) -> Result<Self, Rejection> {
        let before = plain_value(current.as_ref())?;
        let len = len.max(before.len() as u64);
        if len > len_max.min(VALUE_BYTES_CEILING as u64) {
            return Err(Rejection::TooLarge);
        }
        let mut bytes = Vec::with_capacity(len as usize);
        bytes.extend_from_slice(&before);
        bytes.resize(len as usize, 0);
        Ok(Self {
            bytes,
            content: current.map_or(Content::Octets, |found| found.record.plain_content()),
            current: current.map(|found| found.record.stamp),
            stored_len: current.map_or(0, |found| found.value().len()),
        })
    }

    /// Writes the value. Its deadline and its media type stay. Text stays text while it is UTF-8. JSON
    /// becomes octets, because nothing has checked whether it is still JSON.
    ///
    /// The request supplied `supplied_len` bytes. Growth beyond that, such as zero padding, is charged to the budget.
    pub(super) fn write(
        self,
        map: &mut TtlMap,
        at: At<'_>,
        supplied_len: usize,
    ) -> Result<Written, Rejection> {
        map.budget().charge_growth(self.bytes.len().saturating_sub(self.stored_len + supplied_len))?;
        let content = self.content.retyped(|plain| match plain {
            Content::Text if std::str::from_utf8(&self.bytes).is_err() => Content::Octets,
            Content::Json => Content::Octets,
            other => other,
        });
        let now_ms = map.time_ms();
        let change = Change {
            content: &content,
            value: RecordValue::Own(self.bytes.into()),
            deadline: map.deadline(at, Expiry::Keep, self.current),
            created: self.current.is_none(),
            created_ms: self.current.map_or(now_ms, |stamp| stamp.created_ms),
            modified_ms: now_ms,
            is_lock: false,
        };
        map.write(at, change)
    }
}
