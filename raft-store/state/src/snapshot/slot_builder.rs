//! Reads the entries of a snapshot from its chunks, and validates every record.
//!
//! A `RecordReader` checks the order and the contents of the records, and assembles the large values that
//! span chunks. The snapshot validator uses it alone. When a snapshot is loaded, each thread wraps one in a
//! `SlotRangeLoader`, which builds the tables for a range of slots.
//!
//! An *exempt* key is one that an operator has marked for removal. Its value is decoded but not validated,
//! so that a snapshot with an invalid value can still be loaded.

use quorate_primitives::codec::DecodeError;
use quorate_primitives::key::{Key, NamespaceId};
use quorate_primitives::slot::{SLOTS, Slot, slot_of};

use super::header::Header;
use super::{InvalidSnapshot, VALUE_CHUNK};
use crate::chunk::{ValueAssembler, is_last};
use crate::collection::Collection;
use crate::command::Content;
use crate::key_hash::hash_of;
use crate::map::{ExpiryItem, KeyHash, KeyRef, Record, RecordValue, Slots, SlotsBuilder};

/// A range of consecutive slots.
#[derive(Debug, Clone, Copy)]
pub(super) struct Span {
    /// The slot before the first one; `None` if the range starts with slot 0.
    pub(super) after: Option<Slot>,
    pub(super) through: Slot,
}

/// Checks each record of a snapshot against the header and the previous record.
#[derive(Debug, Default)]
struct RecordSequence {
    count: u64,
    last: Option<RecordPosition>,
    last_key: Vec<u8>,
}

/// Records are ordered by these fields, in this order, and then by their user keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct RecordPosition {
    slot: Slot,
    is_idempotency_record: bool,
    hash: KeyHash,
    namespace: NamespaceId,
}

impl RecordSequence {
    fn check(&mut self, header: &Header, record: &Record<'_>) -> Result<(Slot, KeyHash), DecodeError> {
        let slot = slot_of(record.key.user_key);
        let hash = hash_of(record.key);
        let stamp = record.stamp;
        let is_idempotency_record = header.head.stores_apart(record.key);
        let sort_key =
            Some(RecordPosition { slot, is_idempotency_record, hash, namespace: record.key.namespace });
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

/// Decodes and validates the value that a record's chunk contains. The value of an exempt key is only
/// decoded.
fn decode_value<'a>(
    record: &Record<'_>,
    value: &'a [u8],
    is_exempt: bool,
) -> Result<RecordValue<'a>, DecodeError> {
    if !record.is_collection {
        return Ok(RecordValue::Borrowed(value));
    }
    let collection = Collection::from_bytes(value)?;
    if !is_exempt {
        collection.check()?;
        if collection.field_expiry_time() != record.field_expiry_time {
            return Err(DecodeError::Invalid("field expiry time of an entry"));
        }
    }
    Ok(RecordValue::Collection(collection))
}

/// Returns the slot and the chunk within, if a snapshot chunk contains a piece of a large value.
fn value_chunk(chunk: &[u8]) -> Option<(Slot, &[u8])> {
    let [VALUE_CHUNK, low, high, rest @ ..] = chunk else { return None };
    Some((Slot::from_le_bytes([*low, *high]), rest))
}

/// A record whose value follows in further chunks.
#[derive(Debug)]
struct PendingRecord {
    head: Vec<u8>,
    slot: Slot,
    hash: KeyHash,
    /// `None` if another reader loads the slot.
    assembler: Option<ValueAssembler>,
}

/// Validates the chunks of the entries, in order, and decodes the values of a range of slots.
#[derive(Debug)]
pub(super) struct RecordReader<'a> {
    exempt: &'a [Key],
    span: Span,
    /// Whether large values are only checked, not kept.
    discards: bool,
    sequence: RecordSequence,
    pending: Option<PendingRecord>,
}

impl<'a> RecordReader<'a> {
    fn new(exempt: &'a [Key], span: Span) -> Self {
        Self { exempt, span, discards: false, sequence: RecordSequence::default(), pending: None }
    }

    /// Creates a reader that validates all slots, and keeps as little of a large collection as it can.
    pub(super) fn discarding(exempt: &'a [Key]) -> Self {
        Self { discards: true, ..Self::new(exempt, Span { after: None, through: SLOTS - 1 }) }
    }

    /// Returns the number of complete entries so far.
    pub(super) fn count(&self) -> u64 {
        self.sequence.count - u64::from(self.pending.is_some())
    }

    /// Reads the next chunk, and calls `add` for each entry in the range of slots that it completes.
    pub(super) fn push(
        &mut self,
        header: &Header,
        chunk: &[u8],
        mut add: impl FnMut(Slot, KeyHash, &Record<'_>, RecordValue<'_>),
    ) -> Result<(), InvalidSnapshot> {
        if let Some((slot, piece)) = value_chunk(chunk) {
            return self.push_value_chunk(slot, piece, add);
        }
        if self.pending.is_some() {
            return Err(DecodeError::Invalid("order of entries").into());
        }

        let mut rest = chunk;
        while !rest.is_empty() {
            let record = Record::read(rest)?;
            let (slot, hash) = self.sequence.check(header, &record)?;
            let is_in_span = self.span.after < Some(slot) && slot <= self.span.through;
            let is_exempt = self.exempt.iter().any(|key| KeyRef::from(key) == record.key);

            // If the chunk ends after the head of a record, its value follows in chunks of its own.
            if record.after.is_empty() && record.value_len > 0 {
                let assembler = if is_exempt { ValueAssembler::trusting() } else { ValueAssembler::new() };
                let assembler = if self.discards { assembler.discarding() } else { assembler };
                let head = record.head.to_vec();
                self.pending =
                    Some(PendingRecord { head, slot, hash, assembler: is_in_span.then_some(assembler) });
                break;
            }

            let Some((value, after)) = record.after.split_at_checked(record.value_len) else {
                return Err(
                    DecodeError::UnexpectedEnd { need: record.value_len, have: record.after.len() }.into()
                );
            };
            rest = after;
            if is_in_span {
                let value =
                    decode_value(&record, value, is_exempt).map_err(|error| invalid(&record, error))?;
                add(slot, hash, &record, value);
            }
        }

        Ok(())
    }

    fn push_value_chunk(
        &mut self,
        slot: Slot,
        chunk: &[u8],
        mut add: impl FnMut(Slot, KeyHash, &Record<'_>, RecordValue<'_>),
    ) -> Result<(), InvalidSnapshot> {
        if self.span.after == Some(slot) && self.sequence.count == 0 {
            // This reader's first chunk is in the middle of a large value, which the previous reader loads.
            return Ok(());
        }

        let Some(mut pending) = self.pending.take().filter(|pending| pending.slot == slot) else {
            return Err(DecodeError::Invalid("order of entries").into());
        };
        if let Some(assembler) = &mut pending.assembler {
            assembler.push(chunk).map_err(|error| invalid(&Record::from_validated(&pending.head), error))?;
        }
        if !is_last(chunk) {
            self.pending = Some(pending);
            return Ok(());
        }

        let Some(assembler) = pending.assembler else { return Ok(()) };
        let record = Record::from_validated(&pending.head);
        let len = assembler.bytes();
        let value = assembler.finish()?;
        let value = match value.content {
            Content::Collection(collection)
                if record.is_collection
                    && len == record.value_len
                    && collection.field_expiry_time() == record.field_expiry_time =>
            {
                RecordValue::Collection(collection)
            }
            Content::Octets if !record.is_collection && len == record.value_len => {
                RecordValue::Owned(value.bytes)
            }
            _ => return Err(DecodeError::Invalid("type or length of a large value").into()),
        };

        add(slot, pending.hash, &record, value);
        Ok(())
    }
}

fn invalid(record: &Record<'_>, error: DecodeError) -> InvalidSnapshot {
    InvalidSnapshot::Value { key: record.key.to_key(), error }
}

/// Builds the tables for a range of slots from chunks supplied in order. It must not be used after an error.
#[derive(Debug)]
pub(super) struct SlotRangeLoader<'a> {
    header: &'a Header,
    records: RecordReader<'a>,
    slots: SlotsBuilder,
    idempotency_records: SlotsBuilder,
    expiry_times: Vec<ExpiryItem>,
}

impl<'a> SlotRangeLoader<'a> {
    pub(super) fn new(header: &'a Header, exempt: &'a [Key], span: Span) -> Self {
        Self {
            header,
            records: RecordReader::new(exempt, span),
            slots: SlotsBuilder::default(),
            idempotency_records: SlotsBuilder::default(),
            expiry_times: Vec::new(),
        }
    }

    pub(super) fn first_slot(chunk: &[u8]) -> Result<Slot, DecodeError> {
        match value_chunk(chunk) {
            Some((slot, _)) => Ok(slot),
            None => Ok(slot_of(Record::read(chunk)?.key.user_key)),
        }
    }

    /// Adds the next chunk. Returns whether it has entries beyond this loader's slot range.
    pub(super) fn push(&mut self, chunk: &[u8]) -> Result<bool, DecodeError> {
        let pushed = self.records.push(self.header, chunk, |slot, hash, record, value| {
            if self.header.head.stores_apart(record.key) {
                return self.idempotency_records.push(slot, hash, record, value);
            }
            self.slots.push(slot, hash, record, value);
            self.expiry_times
                .extend(record.stamp.expiry_time.map(|expiry_time| ExpiryItem::new(expiry_time, slot, hash)));
        });
        if let Err(InvalidSnapshot::Value { error, .. } | InvalidSnapshot::Structure(error)) = pushed {
            return Err(error);
        }
        Ok(self.records.sequence.last.is_some_and(|last| last.slot > self.records.span.through))
    }

    pub(super) fn finish(self) -> LoadedSlots {
        let Self { slots, idempotency_records, expiry_times, .. } = self;
        LoadedSlots { slots: slots.finish(), records: idempotency_records.finish(), expiry_times }
    }
}

/// The contents of a range of slots.
#[derive(Debug, Default)]
pub(super) struct LoadedSlots {
    pub(super) slots: Slots,
    /// The tables of the idempotency records.
    pub(super) records: Slots,
    /// The entries of `slots` that have an expiry time, in order of slot and hash.
    pub(super) expiry_times: Vec<ExpiryItem>,
}
