//! The snapshot header: the first chunk, which contains the entry count and all state except the entries and
//! sessions.

use quorate_base::codec::{DecodeError, Decoder, put_u64, put_value, put_varint};
use quorate_base::slot::{SLOTS, Slot};

use crate::map::{
    FrozenMap, IncomingMigration, InvalidationTable, MapHeader, SlotSet, Transactions, invalidated,
    put_invalidated, put_slot_set, put_txns, slot_set, txns, used_slots,
};

pub(super) const FORMAT_NAME: &str = "snapshot format";
const MAGIC: &[u8; 4] = b"QMAP";
/// The snapshot format version, which covers the chunks and the records in them.
const FORMAT: u8 = 9;

/// Everything in a snapshot except the entries and sessions.
#[derive(Debug)]
pub(super) struct Header {
    pub(super) head: MapHeader,
    pub(super) keys: u64,
    /// The slots from which keys were removed, in order, each with the highest version among its removed
    /// keys.
    pub(super) removed: Vec<(Slot, u64)>,
    pub(super) txns: Transactions,
    pub(super) incoming: IncomingMigration,
    pub(super) invalidations: InvalidationTable,
    /// The number of chunks between the header and the entries, which contain the sessions.
    pub(super) session_chunks: u32,
    /// The slots that may have entries.
    pub(super) used: SlotSet,
}

pub(super) fn encode(
    FrozenMap { header: head, slots, txns, incoming, invalidations, .. }: &FrozenMap,
    session_chunks: u32,
) -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    out.push(FORMAT);
    for number in
        [head.time_ms, head.wall_ms, head.version, head.expired_total, head.epoch, slots.key_count()]
    {
        put_u64(&mut out, number);
    }
    put_slot_set(&mut out, &head.owned);
    put_varint(&mut out, slots.tombstone_versions().count() as u64);
    for (slot, version) in slots.tombstone_versions() {
        put_varint(&mut out, slot.into());
        put_varint(&mut out, version);
    }
    put_txns(&mut out, txns);
    incoming.put(&mut out);
    put_varint(&mut out, head.evicted_total);
    put_value(&mut out, &head.ttl_policies);
    put_invalidated(&mut out, invalidations);
    put_value(&mut out, &session_chunks);
    out
}

pub(super) fn decode(mut input: Decoder) -> Result<Header, DecodeError> {
    if &input.take(MAGIC.len())?[..] != MAGIC {
        return Err(DecodeError::Invalid("snapshot magic"));
    }
    let format = input.u8()?;
    if format != FORMAT {
        return Err(DecodeError::Unknown { what: FORMAT_NAME, value: format.into() });
    }
    let [time_ms, wall_ms, version, expired_total, epoch, keys] = numbers(&mut input)?;
    let owned = slot_set(&mut input)?;
    let removed = removed(&mut input, version)?;
    let mut head = MapHeader { time_ms, wall_ms, version, expired_total, epoch, ..MapHeader::owning(owned) };
    let txns = txns(&mut input, &head)?;
    let incoming = IncomingMigration::read(&mut input)?;
    head.evicted_total = input.varint()?;
    head.ttl_policies = input.value()?;
    let invalidations = invalidated(&mut input)?;
    let session_chunks = input.value()?;
    input.finish()?;

    let used = used_slots(&head.owned, &txns, &incoming);
    Ok(Header { head, keys, removed, txns, incoming, invalidations, session_chunks, used })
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
