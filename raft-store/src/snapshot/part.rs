//! Builds the tables of some slots from the entries in chunks. It checks everything in the chunks.

use super::header::Header;
use crate::codec::DecodeError;
use crate::key::NamespaceId;
use crate::map::{Due, KeyHash, Record, Slots, SlotsBuilder, hash_of};
use crate::slot::{Slot, slot_of};

/// A range of consecutive slots.
#[derive(Debug, Clone, Copy)]
pub(super) struct Span {
    /// The slot before the first one; `None` if the range starts with slot 0.
    pub(super) after: Option<Slot>,
    /// The last slot.
    pub(super) through: Slot,
}

/// A builder for the tables of some slots. It gets the chunks in order. After an error it cannot be used any
/// more.
#[derive(Debug)]
pub(super) struct SnapshotPart<'a> {
    header: &'a Header,
    span: Span,
    slots: SlotsBuilder,
    due: Vec<Due>,
    last: Option<(Slot, KeyHash, NamespaceId)>,
    last_key: Vec<u8>,
}

impl<'a> SnapshotPart<'a> {
    pub(super) fn new(header: &'a Header, span: Span) -> Self {
        let (slots, due, last_key) = Default::default();
        Self { header, span, slots, due, last: None, last_key }
    }

    /// Returns the slot of a chunk's first entry.
    pub(super) fn first_slot(chunk: &[u8]) -> Result<Slot, DecodeError> {
        Ok(slot_of(Record::read(chunk)?.key.user_key))
    }

    /// Adds the next chunk. Returns whether it has entries after the slots of this part.
    pub(super) fn push(&mut self, chunk: &[u8]) -> Result<bool, DecodeError> {
        let mut rest = chunk;
        while !rest.is_empty() {
            let record = Record::read(rest)?;
            let short = DecodeError::Short { need: record.value_len, have: record.after.len() };
            let (value, after) = record.after.split_at_checked(record.value_len).ok_or(short)?;
            self.add(&record, value)?;
            rest = after;
        }
        Ok(self.last.is_some_and(|(slot, ..)| slot > self.span.through))
    }

    fn add(&mut self, record: &Record<'_>, value: &[u8]) -> Result<(), DecodeError> {
        let (slot, hash) = (slot_of(record.key.user_key), hash_of(record.key));
        let (stamp, place) = (record.stamp, Some((slot, hash, record.key.namespace)));
        let rules = [
            (
                self.last < place || self.last == place && *self.last_key < *record.key.user_key,
                "order of entries",
            ),
            (self.slots.items() < self.header.items, "number of entries"),
            (self.header.used.contains(slot), "slot of an entry"),
            (stamp.version <= self.header.head.version, "version of an entry"),
            (stamp.modified_ms <= self.header.head.time_ms, "time of an entry"),
        ];
        if let Some((_, what)) = rules.iter().find(|(holds, _)| !holds) {
            return Err(DecodeError::Invalid(what));
        }
        if self.span.after < Some(slot) && slot <= self.span.through {
            self.slots.push(slot, hash, record, value)?;
            self.due.extend(stamp.deadline.map(|deadline| Due::new(deadline, slot, hash)));
        }
        self.last = place;
        self.last_key.clear();
        self.last_key.extend_from_slice(record.key.user_key);
        Ok(())
    }

    /// Returns the tables, and the entries with a deadline in order of slot and hash.
    pub(super) fn finish(self) -> (Slots, Vec<Due>) {
        (self.slots.finish(), self.due)
    }
}
