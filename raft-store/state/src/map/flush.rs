//! Flushing one namespace or all of them, as for `FLUSHDB` and `FLUSHALL`.
//!
//! If a slot contains only keys to be flushed, its whole table is detached and freed outside the map's lock
//! ([`TtlMap::take_dropped`](super::TtlMap::take_dropped)), so flushing millions of keys takes constant
//! time per slot. Entries are removed individually only in slots that also contain other namespaces or
//! locked keys. A key that a transaction has locked is hidden at once, and removed when it is unlocked.
//! Idempotency records are never flushed, because a late copy of their requests would then be executed again.
//!
//! A flush that spares the distributed locks still detaches their tables, and then stores the locks again.
//! It searches only the slots whose usage counts a lock.

use quorate_primitives::key::NamespaceId;
use quorate_primitives::slot::Slot;

use super::{ChangeKind, FoundRecord, KeyLocation, KeyRef, Keyspace, LockHandling, SlotSet, Transactions};

/// Removes all entries of a namespace (or of all namespaces) from these slots, including expired ones.
/// The version increases if there were any, so that no earlier watch or ETag can match again.
pub(crate) fn flush(
    namespace: Option<NamespaceId>,
    slots: &SlotSet,
    locks: LockHandling,
    keyspace: &mut Keyspace,
    txns: &mut Transactions,
) {
    txns.flush_locked(namespace, slots, locks, keyspace);

    // A slot is *exclusive* if the flush covers all its keys and no transaction has locked one, and *shared*
    // otherwise.
    let mut exclusive = SlotSet::none();
    let mut shared = Vec::new();
    let mut spared = Vec::new();
    for (slot, table) in keyspace.slots().tables().filter(|(slot, _)| slots.contains(*slot)) {
        let all = table.usage().all();
        let covered = namespace.map_or(all, |namespace| table.usage().of(namespace));
        let spared_count = if locks == LockHandling::Spare { covered.locks } else { 0 };
        if covered.keys == spared_count {
            continue;
        }

        if covered.keys < all.keys || txns.has_locks_in(slot) {
            shared.push(slot);
            continue;
        }
        exclusive.insert(slot);
        if spared_count > 0 {
            for found in table.iter().filter(FoundRecord::is_lock).take(spared_count as usize) {
                spared.push((found.record.key.to_key(), found.record.stamp, found.to_entry()));
            }
        }
    }
    if exclusive.is_empty() && shared.is_empty() {
        return;
    }

    // No flushed key is newer than this. Each dropped slot remembers it as the highest version that was
    // removed.
    let newest = keyspace.version();
    keyspace.next_version();
    keyspace.flush_slots(&exclusive, newest);
    for (key, stamp, entry) in spared {
        keyspace.put_back(KeyLocation::of(&key), &stamp, entry);
    }

    for slot in shared {
        flush_shared(slot, namespace, locks, keyspace, txns);
    }
    keyspace.record_bulk_change(ChangeKind::Flushed(namespace, slots.clone()), keyspace.version());
}

/// Removes a namespace's entries from a slot, except for the keys that a transaction has locked.
fn flush_shared(
    slot: Slot,
    namespace: Option<NamespaceId>,
    locks: LockHandling,
    keyspace: &mut Keyspace,
    txns: &Transactions,
) {
    let entries = keyspace.slots().table(slot).into_iter().flat_map(|table| table.iter());
    let covered = entries.filter(|found| namespace.is_none_or(|namespace| namespace == found.namespace()));
    let flushed = covered.filter(|found| !locks.spares(found)).map(|found| found.record.key);
    let unlocked = flushed.filter(|key| txns.key_lock(KeyLocation::from(*key)).is_none());
    for key in unlocked.map(KeyRef::to_key).collect::<Vec<_>>() {
        keyspace.remove(KeyLocation::of(&key));
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_primitives::key::Key;
    use quorate_primitives::time::GroupTime;

    use crate::command::arbitrary::packed;
    use crate::command::{Command, Condition, Content, Expiry, Flush, Reply, Set};
    use crate::map::Lookup;
    use crate::map::TtlMap;
    use crate::snapshot::ChunkWriter;

    const KEYS: u64 = 600;

    /// Returns the key with this number. Every third key is in a namespace of its own. Of the entries that
    /// `set` writes, every second one expires and some have large values.
    fn key(number: u64) -> Key {
        let namespace = if number.is_multiple_of(3) { 7 } else { 0 };
        Key::new(namespace, format!("{{{}}}{number}", number / 10 % 40).as_bytes()).unwrap()
    }

    fn set(number: u64) -> Command {
        let expiry = if number.is_multiple_of(2) { Expiry::AfterMs(1 + number) } else { Expiry::Never };
        let value = Bytes::from(vec![b'v'; number as usize % 20]);
        let content = Content::Octets;
        Command::Set(Set { key: key(number), value, content, expiry, condition: Condition::None })
    }

    fn apply(map: &mut TtlMap, time_ms: u64, commands: &[Command]) -> Vec<Reply> {
        let replies = map.apply(&packed(time_ms, 0, commands)).unwrap().replies;
        assert_eq!(map.validate(), Ok(()));
        replies
    }

    fn filled(numbers: impl Iterator<Item = u64>) -> TtlMap {
        let mut map = TtlMap::owning_all();
        apply(&mut map, 1_000, &numbers.map(set).collect::<Vec<_>>());
        map
    }

    fn flush(namespace: u16) -> [Command; 1] {
        [Command::Flush(Flush::all_slots(Some(namespace)))]
    }

    #[test]
    fn flush_keeps_other_namespaces() {
        for namespace in [0, 7] {
            let mut map = filled(0..KEYS);
            let version = map.version();
            let stays = |number: &u64| key(*number).namespace() != namespace;
            assert_eq!(apply(&mut map, 1_000, &flush(namespace)), [Reply::Done]);
            assert_eq!(map.version(), version + 1);
            assert_eq!(map.stats().keys, (0..KEYS).filter(stays).count() as u64);
            let first_left = (0..KEYS).filter(stays).find(|number| number.is_multiple_of(2));
            assert_eq!(
                map.next_expiry_time(),
                first_left.map(|number| 1_001 + number).map(GroupTime::from_ms)
            );
            for number in 0..KEYS {
                assert_eq!(matches!(map.get(&key(number)), Lookup::Hit(_)), stays(&number), "{number}");
            }
        }
    }

    #[test]
    fn flush_of_only_namespace_drops_whole_tables() {
        let mut map = filled((0..KEYS).filter(|number| !number.is_multiple_of(3)));
        let frozen = map.freeze();
        let before: Vec<Vec<u8>> = ChunkWriter::new(map.freeze()).collect();
        let slots = map.keyspace.slots().tables().count();
        apply(&mut map, 1_000, &flush(0));
        assert_eq!((map.stats().keys, map.stats().bytes, map.next_expiry_time()), (0, 0, None));
        assert_eq!(map.take_dropped().unwrap().tables(), slots, "nothing is freed under the map's lock");
        assert!(ChunkWriter::new(frozen).eq(before), "a snapshot in progress is unaffected");
        apply(&mut map, 1_000, &[set(1)]);
        assert!(matches!(map.get(&key(1)), Lookup::Hit(entry) if entry.version == map.version()));
    }

    #[test]
    fn flush_all_removes_every_namespace() {
        let mut map = filled(0..KEYS);
        assert_eq!(apply(&mut map, 1_000, &[Command::Flush(Flush::all_slots(None))]), [Reply::Done]);
        assert_eq!((map.stats().keys, map.next_expiry_time()), (0, None));
    }

    #[test]
    fn flush_of_empty_namespace_changes_nothing() {
        let mut map = filled(0..KEYS);
        let digest = map.digest();
        assert_eq!(apply(&mut map, 1_000, &flush(9)), [Reply::Done]);
        assert_eq!(map.digest(), digest);
    }
}
