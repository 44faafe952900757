//! The snapshot encoding of a group's transaction state.
//!
//! That state consists of the prepared cross-group transactions, and the commit and abort records of
//! decided ones. A prepared transaction locks its keys, and has a *write intent* for each key that it
//! changes: the state that the key gets at the commit. Large values are queued in `DetachedValues`, and the
//! snapshot stores them separately. `mutant!` marks a deliberate bug that only test builds contain.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_primitives::codec::{
    DecodeError, Decoder, put_bytes, put_option, put_u64, put_value, put_varint,
};
use quorate_primitives::key::{Key, NamespaceId};
use quorate_primitives::limits::EXPIRY_TIME_MS_MAX;
use quorate_primitives::mutant;
use quorate_primitives::slot::Slot;
use quorate_primitives::time::GroupTime;

use super::{Decision, GroupTxns, Intent, LockedKey, PreparedTxn};
use crate::chunk::Value;
use crate::chunk::detached::DetachedValues;
use crate::command::{put_txn_id, txn_id};
use crate::map::{Entry, LockHandling, MapHeader, Transactions, put_slot_set, slot_set};

/// The flag of a locked key that existed when it was locked.
const IS_PRESENT: u8 = 1;
/// The flag of a locked key whose new entry is a client's distributed lock. Such an entry must expire.
const IS_PROBABLE_LOCK: u8 = 2;

/// The bit that is added to a flushed slot if the flush spares distributed locks.
const SPARES_LOCKS: u64 = 1 << Slot::BITS;

/// The kinds of write intents. This one deletes a key that is already absent.
const DELETE_ABSENT: u8 = 0;
const PUT: u8 = 1;
const DELETE: u8 = 2;

pub(crate) fn put_txns(out: &mut Vec<u8>, txns: &Transactions, detached: &mut DetachedValues) {
    let none = GroupTxns::default();
    let GroupTxns { prepared, decided, .. } = txns.shared.as_deref().unwrap_or(&none);

    put_varint(out, prepared.len() as u64);
    for (id, txn) in prepared {
        let PreparedTxn {
            participants,
            since_ms,
            is_queried,
            command_bytes,
            keys,
            results,
            flushed,
            slots,
            events: _,
        } = txn;

        put_txn_id(out, *id);
        mutant!(SnapshotOmitsQueries => let is_queried = &false);
        put_value(out, &(participants, *is_queried, results));
        put_u64(out, since_ms.as_ms());
        put_varint(out, *command_bytes);

        put_varint(out, keys.len() as u64);
        for LockedKey { key, is_present, change, is_probable_lock } in keys {
            put_bytes(out, key.as_bytes());
            out.push((u8::from(*is_present) * IS_PRESENT) | (u8::from(*is_probable_lock) * IS_PROBABLE_LOCK));
            put_option(out, change.as_ref(), |out, intent| put_intent(out, intent, detached));
        }

        put_varint(out, flushed.len() as u64);
        for ((namespace, slot), locks) in flushed {
            put_varint(out, (*namespace).into());
            put_varint(out, u64::from(*slot) | if *locks == LockHandling::Spare { SPARES_LOCKS } else { 0 });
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
        put_u64(out, since_ms.as_ms());
        put_value(out, &groups);
    }
}

fn put_intent(out: &mut Vec<u8>, intent: &Intent, detached: &mut DetachedValues) {
    match intent {
        Intent::Put(entry) => {
            out.push(PUT);
            put_value(out, &(entry.version, entry.expiry_time, entry.created_ms, entry.modified_ms));
            detached.put(out, Value::of(entry));
        }
        Intent::Delete { version } => {
            out.push(DELETE);
            put_varint(out, *version);
        }
        Intent::DeleteAbsent => out.push(DELETE_ABSENT),
    }
}

fn flushed(input: &mut Decoder) -> Result<BTreeMap<(NamespaceId, Slot), LockHandling>, DecodeError> {
    let mut flushed = BTreeMap::new();
    for _ in 0..input.count()? {
        let namespace =
            NamespaceId::try_from(input.varint()?).map_err(|_| DecodeError::Invalid("namespace"))?;
        let bits = input.varint()?;
        let slot = Slot::try_from(bits & !SPARES_LOCKS).map_err(|_| DecodeError::Invalid("slot"))?;
        let locks = if bits & SPARES_LOCKS == 0 { LockHandling::Remove } else { LockHandling::Spare };
        flushed.insert((namespace, slot), locks);
    }
    Ok(flushed)
}

/// Reads what `put_txns` wrote, and checks it against the map's header `head`.
pub(crate) fn txns(
    input: &mut Decoder,
    head: &MapHeader,
    detached: &mut DetachedValues,
) -> Result<Transactions, DecodeError> {
    let mut txns = GroupTxns::default();
    for _ in 0..input.count()? {
        let id = txn_id(input)?;
        let (participants, is_queried, mut results): (_, _, Vec<(_, Bytes)>) = input.value()?;
        for (_, result) in results.iter_mut() {
            *result = Bytes::copy_from_slice(result);
        }
        let since_ms = input.u64()?;
        let command_bytes = input.varint()?;
        let keys: Vec<LockedKey> =
            (0..input.count()?).map(|_| locked_key(input, head, detached)).collect::<Result<_, _>>()?;
        let flushed = flushed(input)?;
        let slots = input.option(slot_set)?;
        txns.lock(
            id,
            PreparedTxn {
                participants,
                since_ms: GroupTime::from_ms(since_ms),
                is_queried,
                command_bytes,
                keys,
                results,
                flushed,
                slots,
                events: Vec::new(),
            },
        );
    }
    for _ in 0..input.count()? {
        let id = txn_id(input)?;
        let since_ms = input.u64()?;
        let decision = match input.value()? {
            Some(groups) => Decision::Committed(GroupTime::from_ms(since_ms), groups),
            None => Decision::Aborted(GroupTime::from_ms(since_ms)),
        };
        txns.decide(id, decision);
    }

    Ok(Transactions { shared: (!txns.is_empty()).then(|| Arc::new(txns)), ..Transactions::default() })
}

fn locked_key(
    input: &mut Decoder,
    head: &MapHeader,
    detached: &mut DetachedValues,
) -> Result<LockedKey, DecodeError> {
    let key = Key::from_stored(input.bytes()?).ok().filter(|key| head.owned.contains(key.slot()));
    let key = key.ok_or(DecodeError::Invalid("locked key"))?.detached();
    let new = |input: &mut Decoder| match input.u8()? {
        PUT => intent_entry(input, head, detached).map(Intent::Put),
        DELETE => Ok(Intent::Delete { version: input.varint()? }),
        DELETE_ABSENT => Ok(Intent::DeleteAbsent),
        other => Err(DecodeError::Unknown { what: "write intent", value: other.into() }),
    };
    let flags = input.u8()?;
    let change = input.option(new)?;
    let is_probable_lock = flags & IS_PROBABLE_LOCK != 0;
    let has_expiry_time = matches!(&change, Some(Intent::Put(entry)) if entry.expiry_time.is_some());
    if flags & !(IS_PRESENT | IS_PROBABLE_LOCK) != 0 || is_probable_lock && !has_expiry_time {
        return Err(DecodeError::Invalid("flags of a prepared key"));
    }
    Ok(LockedKey { key, is_present: flags & IS_PRESENT != 0, change, is_probable_lock })
}

fn intent_entry(
    input: &mut Decoder,
    head: &MapHeader,
    detached: &mut DetachedValues,
) -> Result<Entry, DecodeError> {
    let (version, expiry_time, created_ms, modified_ms): (u64, Option<u64>, u64, u64) = input.value()?;
    let Value { content, bytes } = detached.read(input)?;
    let len = content.uncompressed_len(&bytes)? as u64;
    let fits = version <= head.version
        && created_ms <= modified_ms
        && modified_ms <= head.time_ms.as_ms()
        && expiry_time.is_none_or(|expiry_time| expiry_time <= EXPIRY_TIME_MS_MAX.as_ms())
        && content.check().is_ok();
    if !fits {
        return Err(DecodeError::Invalid("entry of a prepared transaction"));
    }
    Ok(Entry {
        value: bytes,
        len,
        content,
        version,
        expiry_time: expiry_time.map(GroupTime::from_ms),
        created_ms: GroupTime::from_ms(created_ms),
        modified_ms: GroupTime::from_ms(modified_ms),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Content, TxnId};
    use crate::map::SlotSet;

    const NOW: GroupTime = GroupTime::from_ms(100);
    const VERSION: u64 = 9;

    /// Returns an entry that is valid, but at every limit.
    fn newest_entry() -> Entry {
        Entry {
            value: Bytes::from("v"),
            len: 1,
            content: Content::Octets,
            version: VERSION,
            expiry_time: Some(EXPIRY_TIME_MS_MAX),
            created_ms: NOW,
            modified_ms: NOW,
        }
    }

    /// Encodes and decodes a transaction that writes `entry` as a client's lock.
    fn round_trip(entry: Entry) -> Result<(), DecodeError> {
        let key = Key::new(0, b"k").unwrap();
        let locked =
            LockedKey { key, is_present: false, change: Some(Intent::Put(entry)), is_probable_lock: true };
        let mut group = GroupTxns::default();
        group.lock(TxnId(1), PreparedTxn { keys: vec![locked], ..PreparedTxn::default() });
        let written = Transactions { shared: Some(Arc::new(group)), ..Transactions::default() };

        let (mut out, mut detached) = (Vec::new(), DetachedValues::default());
        put_txns(&mut out, &written, &mut detached);
        let head = MapHeader { time_ms: NOW, version: VERSION, ..MapHeader::owning(SlotSet::all()) };
        txns(&mut Decoder::new(out.into()), &head, &mut detached).map(drop)
    }

    #[test]
    fn write_intent_that_no_command_could_produce_is_refused() {
        assert_eq!(round_trip(newest_entry()), Ok(()));

        let after = |time: GroupTime| GroupTime::from_ms(time.as_ms() + 1);
        for entry in [
            Entry { version: VERSION + 1, ..newest_entry() },
            Entry { created_ms: after(NOW), ..newest_entry() },
            Entry { modified_ms: after(NOW), ..newest_entry() },
            Entry { expiry_time: Some(after(EXPIRY_TIME_MS_MAX)), ..newest_entry() },
            Entry { content: Content::Media(Bytes::new()), ..newest_entry() },
        ] {
            let expected = Err(DecodeError::Invalid("entry of a prepared transaction"));
            assert_eq!(round_trip(entry.clone()), expected, "{entry:?}");
        }
    }

    #[test]
    fn lock_that_would_never_expire_is_refused() {
        let endless = Entry { expiry_time: None, ..newest_entry() };
        assert_eq!(round_trip(endless), Err(DecodeError::Invalid("flags of a prepared key")));
    }
}
