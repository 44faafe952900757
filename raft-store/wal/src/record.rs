//! WAL records: their encoding within a batch, and the effect of each on the [`super::index::Index`].
//!
//! A batch is the unit that the writer writes to a segment file at once. A record in it is a one-byte kind
//! followed by its fields. The writer and recovery derive the same [`Effect`]s from it, so the state of a
//! running log always matches what recovery finds after a crash.

use std::io;
use std::num::NonZeroU64;

use bytes::Bytes;
use quorate_primitives::GroupId;
use quorate_primitives::codec::{DecodeError, put_u32, put_u64};

use crate::deferred_sync::Boot;
use crate::frame;

// The kinds of records, as stored in their first byte. Each corresponds to a variant of `Effect`.
const ENTRY: u8 = 1;
const VOTE: u8 = 2;
const TRUNCATE: u8 = 3;
const PURGE: u8 = 4;
const CHECKPOINT: u8 = 5;
const CLEAR: u8 = 6;
const COMMITTED: u8 = 7;
const DEFERS: u8 = 8;

/// The bytes of an entry's record besides its payload: kind, crc, group, id, the entry's kind, length.
pub(crate) const ENTRY_OVERHEAD: usize = 1 + 4 + 4 + 24 + 1 + 4;
/// The most bytes that any other record takes (kind, group, entry id), not counting the bytes of a vote.
pub(crate) const RECORD_BYTES_MAX: usize = 1 + 4 + 24;
/// The offset in an entry's record at which the checksummed bytes begin: after the kind and the crc itself.
const CRC_FROM: usize = 5;

/// The identity of an entry: its index in the group's log, and the leader that appended it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryId {
    /// The term of the leader.
    pub term: u64,
    /// The node id of the leader.
    pub node: u64,
    /// The index in the group's log.
    pub index: u64,
}

/// An entry as the log stores it. Clones share the payload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogEntry {
    /// The identity of the entry.
    pub id: EntryId,
    /// The kind of the payload. The log does not interpret it.
    pub kind: u8,
    /// The bytes of the entry.
    pub payload: Bytes,
}

impl LogEntry {
    pub(crate) fn stored_bytes(&self) -> usize {
        ENTRY_OVERHEAD + self.payload.len()
    }
}

/// The position of an entry's record on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LogPosition {
    pub(crate) segment: u64,
    pub(crate) offset: u64,
    pub(crate) len: u32,
}

/// The change that a WAL record makes to the log's index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Effect {
    /// An entry is stored at this position. It is either new or relocated by compaction.
    Entry {
        group: GroupId,
        id: EntryId,
        at: LogPosition,
    },
    /// A group's Raft vote, which the log does not interpret.
    Vote {
        group: GroupId,
        vote: Bytes,
    },
    /// A group's entries from the index `from` on are removed.
    Truncate {
        group: GroupId,
        from: u64,
    },
    /// A group's entries up to and including `upto` are removed.
    Purge {
        group: GroupId,
        upto: EntryId,
    },
    /// All of a group's log state is removed, except its vote.
    Clear {
        group: GroupId,
    },
    Committed {
        group: GroupId,
        id: EntryId,
    },
    /// Sets or clears the marker that a group acknowledges appends before their sync during this boot of
    /// the machine. See the module `deferred_sync`.
    Defers {
        group: GroupId,
        boot: Option<Boot>,
    },
    /// The votes and purges of all groups follow in this batch. No older records are needed for them.
    Checkpoint,
}

/// A batch under construction: its bytes, and the effects to apply once it is durable.
#[derive(Debug)]
pub(crate) struct LogBatch {
    segment: u64,
    /// The offset in `segment` at which the batch will be written.
    offset: u64,
    pub(crate) bytes: Vec<u8>,
    pub(crate) effects: Vec<Effect>,
}

impl LogBatch {
    pub(crate) fn begin(segment: u64, offset: u64, mut buffer: Vec<u8>) -> Self {
        frame::begin(&mut buffer);
        Self { segment, offset, bytes: buffer, effects: Vec::new() }
    }

    /// Adds an entry. This is the only time its payload is copied on the way to the disk.
    pub(crate) fn entry(&mut self, group: GroupId, entry: &LogEntry) -> io::Result<()> {
        let len = |bytes: usize| u32::try_from(bytes).map_err(|_| too_large());
        let at = LogPosition {
            segment: self.segment,
            offset: self.offset + self.bytes.len() as u64,
            len: len(entry.stored_bytes())?,
        };
        let out = &mut self.bytes;
        let start = out.len();
        out.push(ENTRY);

        // The crc is filled in below. An entry has its own, because it is read back without its batch.
        put_u32(out, 0);
        put_u32(out, group);
        put_id(out, &entry.id);
        out.push(entry.kind);
        put_u32(out, len(entry.payload.len())?);
        out.extend_from_slice(&entry.payload);
        write_entry_checksum(&mut out[start..]);
        self.effects.push(Effect::Entry { group, id: entry.id, at });
        Ok(())
    }

    pub(crate) fn push(&mut self, effect: Effect) {
        let out = &mut self.bytes;
        match &effect {
            Effect::Entry { .. } => unreachable!("entries are added with their payload by LogBatch::entry"),
            Effect::Vote { group, vote } => {
                begin(out, VOTE, *group);
                // The length fits: votes take tens of bytes, and `enqueue` bounds them like every other
                // change.
                put_u32(out, vote.len() as u32);
                out.extend_from_slice(vote);
            }
            Effect::Truncate { group, from } => {
                begin(out, TRUNCATE, *group);
                put_u64(out, *from);
            }
            Effect::Purge { group, upto } => {
                begin(out, PURGE, *group);
                put_id(out, upto);
            }
            Effect::Clear { group } => begin(out, CLEAR, *group),
            Effect::Committed { group, id } => {
                begin(out, COMMITTED, *group);
                put_id(out, id);
            }
            Effect::Defers { group, boot } => {
                begin(out, DEFERS, *group);
                put_u64(out, boot.map_or(0, |boot| boot.0.get()));
            }
            Effect::Checkpoint => out.push(CHECKPOINT),
        }

        self.effects.push(effect);
    }
}

fn write_entry_checksum(record: &mut [u8]) {
    let crc = crc32fast::hash(&record[CRC_FROM..]);
    record[1..CRC_FROM].copy_from_slice(&crc.to_le_bytes());
}

/// Passes the kind and the payload in an entry's record to `edit`. Returns whether the record has changed.
pub(crate) fn edit_entry(record: &mut [u8], edit: impl Fn(u8, &mut [u8])) -> bool {
    let before = record.first_chunk::<CRC_FROM>().copied();
    let (head, payload) = record.split_at_mut(ENTRY_OVERHEAD);

    // The kind precedes the four bytes of the payload's length.
    edit(head[ENTRY_OVERHEAD - 5], payload);
    write_entry_checksum(record);
    record.first_chunk().copied() != before
}

fn too_large() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, "log entry exceeds 4 GiB")
}

fn begin(out: &mut Vec<u8>, kind: u8, group: GroupId) {
    out.push(kind);
    put_u32(out, group);
}

fn put_id(out: &mut Vec<u8>, id: &EntryId) {
    put_u64(out, id.term);
    put_u64(out, id.node);
    put_u64(out, id.index);
}

/// Calls `each` with every effect of a batch. Its records start at `offset` of `segment`. The checksum of the
/// batch was verified before, so the checksums of its entries are not computed again.
pub(crate) fn for_each_effect(
    segment: u64,
    offset: u64,
    records: &[u8],
    mut each: impl FnMut(Effect),
) -> Result<(), DecodeError> {
    let end = offset + records.len() as u64;
    let mut input = FieldReader(records);

    while !input.0.is_empty() {
        let start = end - input.0.len() as u64;
        each(match input.u8()? {
            ENTRY => {
                let entry = input.entry()?;
                let len = (ENTRY_OVERHEAD + entry.payload.len()) as u32;
                Effect::Entry {
                    group: entry.group,
                    id: entry.id,
                    at: LogPosition { segment, offset: start, len },
                }
            }
            VOTE => {
                let group = input.u32()?;
                let len = input.u32()?;
                Effect::Vote { group, vote: Bytes::copy_from_slice(input.take(len as usize)?) }
            }
            TRUNCATE => Effect::Truncate { group: input.u32()?, from: input.u64()? },
            PURGE => Effect::Purge { group: input.u32()?, upto: input.id()? },
            CLEAR => Effect::Clear { group: input.u32()? },
            COMMITTED => Effect::Committed { group: input.u32()?, id: input.id()? },
            DEFERS => Effect::Defers { group: input.u32()?, boot: NonZeroU64::new(input.u64()?).map(Boot) },
            CHECKPOINT => Effect::Checkpoint,
            kind => return Err(unknown_kind(kind)),
        });
    }

    Ok(())
}

pub(crate) fn starts_with_checkpoint(records: &[u8]) -> bool {
    records.first() == Some(&CHECKPOINT)
}

/// Returns the groups of the intact entries at the start of a corrupt batch, sorted and without
/// duplicates. Used for messages only.
pub(crate) fn groups_in(records: &[u8]) -> Vec<GroupId> {
    let mut groups = std::collections::BTreeSet::new();
    // Reading stops with an error at the corruption, which is expected here.
    let _ = for_each_effect(0, 0, records, |effect| {
        if let Effect::Entry { group, id, at } = effect {
            let start = at.offset as usize;
            let record = Bytes::copy_from_slice(&records[start..start + at.len as usize]);
            groups.extend(read_entry(&record, group, id).ok().map(|_| group));
        }
    });
    groups.into_iter().collect()
}

/// Reads an entry's record back. Checks that it is intact and that it is the expected entry.
pub(crate) fn read_entry(record: &Bytes, group: GroupId, id: EntryId) -> Result<LogEntry, DecodeError> {
    let mut input = FieldReader(record);
    if input.u8()? != ENTRY {
        return Err(DecodeError::Invalid("log record: not an entry"));
    }
    let fields = input.entry()?;
    if !input.0.is_empty() {
        return Err(DecodeError::Trailing(input.0.len()));
    }
    if fields.crc != crc32fast::hash(&record[CRC_FROM..]) {
        return Err(DecodeError::Invalid("checksum of a log entry"));
    }
    if (fields.group, fields.id) != (group, id) {
        return Err(DecodeError::Invalid("log entry: unexpected group or id at this position"));
    }
    Ok(LogEntry { id, kind: fields.kind, payload: record.slice_ref(fields.payload) })
}

fn unknown_kind(kind: u8) -> DecodeError {
    DecodeError::Unknown { what: "log record", value: kind.into() }
}

/// The fields of an entry's record.
pub(crate) struct EntryFields<'a> {
    pub(crate) crc: u32,
    pub(crate) group: GroupId,
    pub(crate) id: EntryId,
    pub(crate) kind: u8,
    pub(crate) payload: &'a [u8],
}

/// A reader for the fields of a record, one after the other.
pub(crate) struct FieldReader<'a>(pub(super) &'a [u8]);

impl<'a> FieldReader<'a> {
    pub(crate) fn take(&mut self, need: usize) -> Result<&'a [u8], DecodeError> {
        let (taken, rest) =
            self.0.split_at_checked(need).ok_or(DecodeError::UnexpectedEnd { need, have: self.0.len() })?;
        self.0 = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (taken, rest) =
            self.0.split_first_chunk().ok_or(DecodeError::UnexpectedEnd { need: N, have: self.0.len() })?;
        self.0 = rest;
        Ok(*taken)
    }

    pub(crate) fn u8(&mut self) -> Result<u8, DecodeError> {
        Ok(self.array::<1>()?[0])
    }

    pub(crate) fn u32(&mut self) -> Result<u32, DecodeError> {
        Ok(u32::from_le_bytes(self.array()?))
    }

    pub(crate) fn u64(&mut self) -> Result<u64, DecodeError> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    pub(crate) fn id(&mut self) -> Result<EntryId, DecodeError> {
        Ok(EntryId { term: self.u64()?, node: self.u64()?, index: self.u64()? })
    }

    /// Reads an entry's record after its first byte, the kind of the record.
    pub(crate) fn entry(&mut self) -> Result<EntryFields<'a>, DecodeError> {
        let crc = self.u32()?;
        let group = self.u32()?;
        let id = self.id()?;
        let kind = self.u8()?;
        let len = self.u32()? as usize;
        Ok(EntryFields { crc, group, id, kind, payload: self.take(len)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: EntryId = EntryId { term: 2, node: 1, index: 7 };

    fn batch() -> LogBatch {
        let mut batch = LogBatch::begin(4, 96, Vec::new());
        batch.push(Effect::Checkpoint);
        batch.push(Effect::Vote { group: 1, vote: Bytes::from_static(b"v") });
        batch.entry(1, &LogEntry { id: ID, kind: 1, payload: Bytes::from_static(b"payload") }).unwrap();
        batch.push(Effect::Truncate { group: 1, from: 8 });
        batch.push(Effect::Purge { group: 1, upto: ID });
        batch.push(Effect::Clear { group: 1 });
        batch.push(Effect::Committed { group: 1, id: ID });
        batch
    }

    #[test]
    fn decoded_effects_match_written_effects() {
        let batch = batch();
        let records = &batch.bytes[frame::BATCH_HEADER_BYTES..];
        let mut effects = Vec::new();
        for_each_effect(4, 96 + frame::BATCH_HEADER_BYTES as u64, records, |effect| effects.push(effect))
            .unwrap();
        assert_eq!(effects, batch.effects);

        // A batch whose last record is cut short still shows the group of its intact entry.
        assert_eq!(groups_in(&records[..records.len() - 3]), [1]);
    }

    #[test]
    fn entry_read_rejects_corruption_and_wrong_group() {
        let batch = batch();
        let Effect::Entry { at, .. } = &batch.effects[2] else { panic!("an entry") };

        // The offset counts from the start of the segment, in which the batch begins at byte 96.
        let start = (at.offset - 96) as usize;
        let record = batch.bytes[start..start + at.len as usize].to_vec();
        assert_eq!(read_entry(&record.clone().into(), 1, ID).unwrap().payload, &b"payload"[..]);
        assert!(read_entry(&record.clone().into(), 2, ID).is_err());
        for bit in 0..record.len() * 8 {
            let mut corrupt = record.clone();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            assert!(read_entry(&corrupt.into(), 1, ID).is_err(), "bit {bit}");
        }
    }
}
