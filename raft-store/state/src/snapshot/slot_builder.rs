//! Parallel snapshot loading: builds the tables for a range of slots from chunks, validating every record.

use quorate_base::codec::DecodeError;
use quorate_base::key::{Key, NamespaceId};
use quorate_base::slot::{Slot, slot_of};

use super::header::Header;
use crate::collection::Collection;
use crate::map::{ExpiryItem, KeyHash, KeyRef, Record, RecordValue, Slots, SlotsBuilder, hash_of};

/// A range of consecutive slots.
#[derive(Debug, Clone, Copy)]
pub(super) struct Span {
    /// The slot before the first one; `None` if the range starts with slot 0.
    pub(super) after: Option<Slot>,
    pub(super) through: Slot,
}

/// Checks each record of a snapshot against the header and the previous record.
#[derive(Debug, Default)]
pub(super) struct RecordSequence {
    pub(super) count: u64,
    last: Option<(Slot, KeyHash, NamespaceId)>,
    last_key: Vec<u8>,
}

impl RecordSequence {
    pub(super) fn check(
        &mut self,
        header: &Header,
        record: &Record<'_>,
    ) -> Result<(Slot, KeyHash), DecodeError> {
        let (slot, hash) = (slot_of(record.key.user_key), hash_of(record.key));
        let (stamp, sort_key) = (record.stamp, Some((slot, hash, record.key.namespace)));
        let rules = [
            (
                self.last < sort_key || self.last == sort_key && *self.last_key < *record.key.user_key,
                "order of entries",
            ),
            (self.count < header.keys, "number of entries"),
            (header.used.contains(slot), "slot of an entry"),
            (stamp.version <= header.head.version, "version of an entry"),
            (stamp.modified_ms <= header.head.time_ms, "time of an entry"),
        ];
        if let Some((_, what)) = rules.iter().find(|(holds, _)| !holds) {
            return Err(DecodeError::Invalid(what));
        }
        self.count += 1;
        self.last = sort_key;
        self.last_key.clear();
        self.last_key.extend_from_slice(record.key.user_key);
        Ok((slot, hash))
    }
}

pub(super) fn next_record<'a>(rest: &mut &'a [u8]) -> Result<(Record<'a>, &'a [u8]), DecodeError> {
    let record = Record::read(rest)?;
    let short = DecodeError::UnexpectedEnd { need: record.value_len, have: record.after.len() };
    let (value, after) = record.after.split_at_checked(record.value_len).ok_or(short)?;
    *rest = after;
    Ok((record, value))
}

/// Decodes and validates the value of a record. The value of an `exempt` key is only decoded.
pub(super) fn decode_value<'a>(
    record: &Record<'_>,
    value: &'a [u8],
    exempt: &[Key],
) -> Result<RecordValue<'a>, DecodeError> {
    if !record.is_collection {
        return Ok(RecordValue::Borrowed(value));
    }
    let collection = Collection::from_bytes(value)?;
    if !exempt.iter().any(|key| KeyRef::from(key) == record.key) {
        collection.check()?;
    }
    Ok(RecordValue::Collection(collection))
}

/// Builds the tables for a range of slots from chunks supplied in order. It must not be used after an error.
#[derive(Debug)]
pub(super) struct SlotRangeLoader<'a> {
    header: &'a Header,
    exempt: &'a [Key],
    span: Span,
    slots: SlotsBuilder,
    deadlines: Vec<ExpiryItem>,
    sequence: RecordSequence,
}

impl<'a> SlotRangeLoader<'a> {
    pub(super) fn new(header: &'a Header, exempt: &'a [Key], span: Span) -> Self {
        let (slots, deadlines, sequence) = Default::default();
        Self { header, exempt, span, slots, deadlines, sequence }
    }

    pub(super) fn first_slot(chunk: &[u8]) -> Result<Slot, DecodeError> {
        Ok(slot_of(Record::read(chunk)?.key.user_key))
    }

    /// Adds the next chunk. Returns whether it has entries beyond this loader's slot range.
    pub(super) fn push(&mut self, chunk: &[u8]) -> Result<bool, DecodeError> {
        let mut rest = chunk;
        while !rest.is_empty() {
            let (record, value) = next_record(&mut rest)?;
            let (slot, hash) = self.sequence.check(self.header, &record)?;
            if self.span.after < Some(slot) && slot <= self.span.through {
                self.slots.push(slot, hash, &record, decode_value(&record, value, self.exempt)?);
                self.deadlines
                    .extend(record.stamp.deadline.map(|deadline| ExpiryItem::new(deadline, slot, hash)));
            }
        }
        Ok(self.sequence.last.is_some_and(|(slot, ..)| slot > self.span.through))
    }

    /// Returns the tables, and the entries with a deadline in order of slot and hash.
    pub(super) fn finish(self) -> (Slots, Vec<ExpiryItem>) {
        (self.slots.finish(), self.deadlines)
    }
}
