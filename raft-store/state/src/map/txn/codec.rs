//! The transactions of a group as bytes, for its snapshots.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Decision, GroupTxns, HeldKey, PreparedTxn};
use quorate_base::codec::{DecodeError, Decoder, put_bytes, put_option, put_u32, put_u64, put_varint};
use crate::command::{DEADLINE_MS_MAX, put_txn_id, txn_id};
use quorate_base::key::{Key, NamespaceId};
use crate::map::migration::{coming, put_coming};
use crate::map::{Entry, MapHead, entry, put_entry, put_slot_set, slot_set};
use quorate_base::slot::Slot;

/// The flags of a locked key.
const IS_PRESENT: u8 = 1;
const IS_LOCK: u8 = 2;

/// Appends a group's transactions.
pub(crate) fn put_txns(out: &mut Vec<u8>, txns: Option<&GroupTxns>) {
    let none = GroupTxns::default();
    let GroupTxns { prepared, decided, coming, .. } = txns.unwrap_or(&none);
    put_varint(out, prepared.len() as u64);
    for (id, PreparedTxn { decider, since_ms, keys, flushed, slots }) in prepared {
        put_txn_id(out, *id);
        put_u32(out, *decider);
        put_u64(out, *since_ms);
        put_varint(out, keys.len() as u64);
        for HeldKey { key, is_present, change, is_lock } in keys {
            put_bytes(out, key.as_bytes());
            out.push((u8::from(*is_present) * IS_PRESENT) | (u8::from(*is_lock) * IS_LOCK));
            put_option(out, change.as_ref(), |out, entry| put_option(out, entry.as_ref(), put_entry));
        }
        put_varint(out, flushed.len() as u64);
        for (namespace, slot) in flushed {
            put_varint(out, (*namespace).into());
            put_varint(out, (*slot).into());
        }
        put_option(out, slots.as_ref(), put_slot_set);
    }
    put_varint(out, decided.len() as u64);
    for (id, decision) in decided {
        put_txn_id(out, *id);
        let (since_ms, groups) = match decision {
            Decision::Committed(since_ms, groups) => (since_ms, Some(groups)),
            Decision::Aborted(since_ms) => (since_ms, None),
        };
        put_u64(out, *since_ms);
        put_option(out, groups, |out, groups| {
            put_varint(out, groups.len() as u64);
            groups.iter().for_each(|group| put_u32(out, *group));
        });
    }
    put_option(out, coming.as_ref(), put_coming);
}

/// Reads what was flushed while these keys were held. Older snapshots know only the namespaces.
fn flushed(
    input: &mut Decoder,
    keys: &[HeldKey],
    has_slots: bool,
) -> Result<BTreeSet<(NamespaceId, Slot)>, DecodeError> {
    let mut flushed = BTreeSet::new();
    for _ in 0..input.count()? {
        let namespace =
            NamespaceId::try_from(input.varint()?).map_err(|_| DecodeError::Invalid("namespace"))?;
        if has_slots {
            flushed.insert((
                namespace,
                Slot::try_from(input.varint()?).map_err(|_| DecodeError::Invalid("slot"))?,
            ));
        } else {
            let here = keys.iter().filter(|held| held.key.namespace() == namespace);
            flushed.extend(here.map(|held| (namespace, held.key.slot())));
        }
    }
    Ok(flushed)
}

/// Reads a group's transactions. They must fit the rest of the map's head. `has_slots` says whether slots may be on
/// their way, which older snapshots do not know.
pub(crate) fn txns(
    input: &mut Decoder,
    head: &MapHead,
    has_slots: bool,
) -> Result<Option<Arc<GroupTxns>>, DecodeError> {
    let mut txns = GroupTxns::default();
    for _ in 0..input.count()? {
        let id = txn_id(input)?;
        let (decider, since_ms) = (input.u32()?, input.u64()?);
        let keys: Vec<HeldKey> =
            (0..input.count()?).map(|_| held_key(input, head)).collect::<Result<_, _>>()?;
        let flushed = flushed(input, &keys, has_slots)?;
        let slots = if has_slots { input.option(slot_set)? } else { None };
        txns.hold(id, PreparedTxn { decider, since_ms, keys, flushed, slots });
    }
    for _ in 0..input.count()? {
        let (id, since_ms) = (txn_id(input)?, input.u64()?);
        let groups = |input: &mut Decoder| (0..input.count()?).map(|_| input.u32()).collect();
        let decision = match input.option(groups)? {
            Some(groups) => Decision::Committed(since_ms, groups),
            None => Decision::Aborted(since_ms),
        };
        txns.decided.insert(id, decision);
    }
    txns.coming = if has_slots { input.option(coming)? } else { None };
    Ok((!txns.is_empty()).then(|| Arc::new(txns)))
}

fn held_key(input: &mut Decoder, head: &MapHead) -> Result<HeldKey, DecodeError> {
    let key = Key::from_stored(input.bytes()?).ok().filter(|key| head.owned.contains(key.slot()));
    let key = key.ok_or(DecodeError::Invalid("held key"))?.detached();
    let new = |input: &mut Decoder| input.option(entry)?.map(|entry| fitting(entry, head)).transpose();
    let (flags, change) = (input.u8()?, input.option(new)?);
    let is_lock = flags & IS_LOCK != 0;
    let has_deadline = change.iter().flatten().any(|entry: &Entry| entry.deadline.is_some());
    if flags & !(IS_PRESENT | IS_LOCK) != 0 || is_lock && !has_deadline {
        return Err(DecodeError::Invalid("flags of a prepared key"));
    }
    Ok(HeldKey { key, is_present: flags & IS_PRESENT != 0, change, is_lock })
}

/// Returns the entry if a map with this head can have made it.
fn fitting(entry: Entry, head: &MapHead) -> Result<Entry, DecodeError> {
    let Entry { version, deadline, created_ms, modified_ms, len, ref value, ref content } = entry;
    let fits = version <= head.version
        && created_ms <= modified_ms
        && modified_ms <= head.time_ms
        && deadline.is_none_or(|deadline| deadline <= DEADLINE_MS_MAX)
        && content.plain_len(value).is_ok_and(|plain| plain as u64 == len)
        && content.check().is_ok();
    if fits { Ok(entry) } else { Err(DecodeError::Invalid("entry of a prepared transaction")) }
}
