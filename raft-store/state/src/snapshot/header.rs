//! Writes and reads the first chunks of a snapshot, which contain all state of a map except its entries.
//!
//! That state includes the prepared transactions, the *staged values* (large values that are still being
//! transferred) and the *sessions* (replies that their senders have not acknowledged). These have no fixed
//! size, so they get chunks of their own:
//!
//! ```text
//! header         one chunk        the counts, and all state whose size has a fixed limit
//! state          0 or more chunks the transactions, staged values and sessions, without their large values
//! large values   0 or more chunks those values, one after the other, in the chunk format
//! ```

use std::sync::Arc;

use bytes::Bytes;
use quorate_primitives::codec::{DecodeError, Decoder, put_u64, put_value, put_varint};
use quorate_primitives::limits::{HISTORY_MARKS_MAX, SNAPSHOT_CHUNK_BYTES};
use quorate_primitives::slot::{SLOTS, Slot};
use quorate_primitives::time::{ClusterTime, GroupTime, UnixTime};
use quorate_primitives::version::ClusterVersion;

use crate::chunk::detached::DetachedValues;
use crate::chunk::{ValueAssembler, ValueWriter};
use crate::command::HistoryMark;
use crate::map::{
    FrozenMap, IncomingMigration, InvalidationTable, MapHeader, Sessions, SlotSet, StagedValues,
    Transactions, invalidated, put_invalidated, put_slot_set, put_txns, slot_set, txns, used_slots,
};

/// Names the format byte in a decoding error, so that the validator can recognise an unknown format.
pub(super) const FORMAT_NAME: &str = "snapshot format";
const MAGIC: &[u8; 4] = b"QMAP";

/// Marks the first chunk of a snapshot as one of version 1. Returns `false` and changes nothing if it has
/// another format byte than that version wrote.
pub fn mark_version_1(first_chunk: &mut [u8]) -> bool {
    let format = first_chunk.get_mut(MAGIC.len()).filter(|format| **format == 1);
    format.map(|format| *format = ClusterVersion::V1.format_byte()).is_some()
}

/// Everything in a snapshot except the entries.
#[derive(Debug, Default)]
pub(super) struct Header {
    pub(super) head: MapHeader,
    /// The number of entries in the snapshot, including the idempotency records.
    pub(super) keys: u64,
    /// The slots from which keys were removed, in order, each with the highest version among its removed
    /// keys.
    pub(super) removed: Vec<(Slot, u64)>,
    pub(super) txns: Transactions,
    /// The state of a slot migration to this group.
    pub(super) incoming: IncomingMigration,
    /// The invalidations: logical deletions of all keys with a tag or prefix.
    pub(super) invalidations: InvalidationTable,
    pub(super) staged: StagedValues,
    pub(super) sessions: Sessions,
    /// The slots that may have entries.
    pub(super) used: SlotSet,
}

/// Returns the chunks that precede the entries. Large values are encoded lazily.
pub(super) fn chunks(map: &FrozenMap, value_chunk_bytes: usize) -> Box<dyn Iterator<Item = Vec<u8>> + Send> {
    // An incomplete staged string consists of many pieces, each about as large as a chunk. The limit for
    // inline values is well below that size, so that those pieces are not all copied into `state`.
    let mut detached =
        DetachedValues { inline_bytes_max: value_chunk_bytes / 4, ..DetachedValues::default() };
    let mut state = Vec::new();
    let sessions = map.sessions.encode();
    if !map.txns.is_empty() || !map.staged.is_empty() || !sessions.is_empty() {
        put_txns(&mut state, &map.txns, &mut detached);
        map.staged.put(&mut state, &mut detached);
        state.extend(sessions);
    }
    let state: Vec<Vec<u8>> = state.chunks(SNAPSHOT_CHUNK_BYTES).map(<[u8]>::to_vec).collect();
    let header = encode(map, state.len(), detached.values.len());
    let values =
        detached.values.into_iter().flat_map(move |value| ValueWriter::new(value, value_chunk_bytes));
    Box::new(std::iter::once(header).chain(state).chain(values.map(Vec::from)))
}

/// Reads the chunks that precede the entries.
#[derive(Debug, Default)]
pub(super) struct HeaderReader {
    /// Whether large values are only checked, not kept.
    discards: bool,
    header: Option<Header>,
    state_chunks_left: usize,
    values_left: usize,
    state: Vec<u8>,
    detached: DetachedValues,
    assembler: Option<ValueAssembler>,
}

impl HeaderReader {
    /// Creates a reader for validation, whose result lacks the elements of large collections.
    pub(super) fn discarding() -> Self {
        Self { discards: true, ..Self::default() }
    }

    /// Adds the next chunk. Returns the header if the entries follow.
    pub(super) fn push(&mut self, chunk: &[u8]) -> Result<Option<Header>, DecodeError> {
        if self.header.is_none() {
            let (header, counts) = decode(Decoder::new(Bytes::copy_from_slice(chunk)))?;
            self.header = Some(header);
            (self.state_chunks_left, self.values_left) = counts;
        } else if self.state_chunks_left > 0 {
            self.state.extend_from_slice(chunk);
            self.state_chunks_left -= 1;
        } else {
            self.push_value_chunk(chunk)?;
        }
        let is_complete = self.state_chunks_left == 0 && self.values_left == 0;
        let Some(mut header) = self.header.take_if(|_| is_complete) else { return Ok(None) };
        if !self.state.is_empty() {
            let mut input = Decoder::new(std::mem::take(&mut self.state).into());
            header.txns = txns(&mut input, &header.head, &mut self.detached)?;
            header.staged = StagedValues::read(&mut input, &mut self.detached)?;
            let len = input.remaining();
            header.sessions = Sessions::decode(input.take(len)?)?;
        }
        if !self.detached.values.is_empty() {
            return Err(DecodeError::Invalid("number of large values"));
        }
        header.used = used_slots(&header.head.owned, &header.txns, &header.incoming);
        Ok(Some(header))
    }

    fn push_value_chunk(&mut self, chunk: &[u8]) -> Result<(), DecodeError> {
        // These values are not validated. A staged collection may be incomplete, and then does not meet the
        // invariants of collections.
        let mut assembler = match self.assembler.take() {
            Some(assembler) => assembler,
            None if self.discards => ValueAssembler::trusting().discarding(),
            None => ValueAssembler::trusting(),
        };
        if assembler.push(chunk)? {
            self.detached.values.push_back(assembler.finish()?);
            self.values_left -= 1;
        } else {
            self.assembler = Some(assembler);
        }
        Ok(())
    }
}

fn encode(
    FrozenMap { header: head, slots, records, incoming, invalidations, .. }: &FrozenMap,
    state_chunks: usize,
    values: usize,
) -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    out.push(head.cluster_version.format_byte());
    for number in [
        head.time_ms.as_ms(),
        head.wall_ms.as_ms(),
        head.version,
        head.expired_total,
        head.epoch,
        slots.key_count() + records.key_count(),
    ] {
        put_u64(&mut out, number);
    }
    put_slot_set(&mut out, &head.owned);
    put_varint(&mut out, slots.tombstone_versions().count() as u64);
    for (slot, version) in slots.tombstone_versions() {
        put_varint(&mut out, slot.into());
        put_varint(&mut out, version);
    }
    incoming.put(&mut out);
    put_varint(&mut out, head.evicted_total);
    put_varint(&mut out, head.expired_requests_until_ms.as_ms());
    put_value(&mut out, &*head.namespaces);
    put_invalidated(&mut out, invalidations);
    put_value(&mut out, &(state_chunks, values));

    // Only a group at cluster version 4 has marks, so the header of an earlier version ends here.
    if !head.history_marks.is_empty() {
        put_value(&mut out, &head.history_marks.to_vec());
    }
    out
}

/// Decodes the first chunk. Also returns the number of state chunks and of large values.
fn decode(mut input: Decoder) -> Result<(Header, (usize, usize)), DecodeError> {
    if &input.take(MAGIC.len())?[..] != MAGIC {
        return Err(DecodeError::Invalid("snapshot magic"));
    }
    let format = input.u8()?;
    let Some(cluster_version) = ClusterVersion::from_format_byte(format) else {
        return Err(DecodeError::Unknown { what: FORMAT_NAME, value: format.into() });
    };
    let [time_ms, wall_ms, version, expired_total, epoch, keys] = numbers(&mut input)?;
    let owned = slot_set(&mut input)?;
    let removed = removed(&mut input, version)?;
    let mut head = MapHeader {
        cluster_version,
        time_ms: GroupTime::from_ms(time_ms),
        wall_ms: UnixTime::from_ms(wall_ms),
        version,
        expired_total,
        epoch,
        ..MapHeader::owning(owned)
    };
    let incoming = IncomingMigration::read(&mut input)?;
    head.evicted_total = input.varint()?;
    head.expired_requests_until_ms = ClusterTime::from_ms(input.varint()?);
    head.namespaces = Arc::new(input.value()?);
    let invalidations = invalidated(&mut input)?;
    let counts = input.value()?;
    if input.remaining() > 0 {
        head.history_marks = history_marks(&mut input)?;
    }
    input.finish()?;
    Ok((Header { head, keys, removed, incoming, invalidations, ..Header::default() }, counts))
}

fn history_marks(input: &mut Decoder) -> Result<Arc<[HistoryMark]>, DecodeError> {
    let marks: Vec<HistoryMark> = input.value()?;
    if !(1..=HISTORY_MARKS_MAX).contains(&marks.len()) {
        return Err(DecodeError::Invalid("number of history marks"));
    }
    Ok(marks.into())
}

/// Reads the tombstone version of each slot. `newest` is the version of the map.
fn removed(input: &mut Decoder, newest: u64) -> Result<Vec<(Slot, u64)>, DecodeError> {
    let one = |input: &mut Decoder| Ok((input.varint()?, input.varint()?));
    let removed: Vec<(u64, u64)> = (0..input.count()?).map(|_| one(input)).collect::<Result<_, _>>()?;
    let in_order = removed.windows(2).all(|pair| pair[0].0 < pair[1].0);
    let within =
        removed.iter().all(|&(slot, version)| slot < SLOTS.into() && (1..=newest).contains(&version));
    if !in_order || !within {
        return Err(DecodeError::Invalid("versions of removed keys"));
    }
    Ok(removed.into_iter().map(|(slot, version)| (slot as Slot, version)).collect())
}

fn numbers<const N: usize>(input: &mut Decoder) -> Result<[u64; N], DecodeError> {
    let mut numbers = [0; N];
    for number in &mut numbers {
        *number = input.u64()?;
    }
    Ok(numbers)
}
