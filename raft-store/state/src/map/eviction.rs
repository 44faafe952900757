//! Eviction: enumerating candidates and removing victims.

use quorate_primitives::key::{IDEMPOTENCY_RECORDS, NamespaceId};
use quorate_primitives::mutant;
use quorate_primitives::slot::{SLOTS, Slot};

use super::{EventClass, FoundRecord, KeyLocation, KeyView, Position, TtlMap};
use crate::command::Victim;
use crate::key_hash::hash_of;

/// An entry that could be evicted, with the attributes that eviction policies use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EvictionCandidate {
    /// The entry's identity in [`crate::command::Evict`].
    pub victim: Victim,
    /// The namespace of the candidate's key.
    pub namespace: NamespaceId,
    /// The bytes that the entry takes, by the map's own accounting.
    pub bytes: u64,
    /// The group time when the entry expires (ms), or `None` if it never expires.
    pub deadline: Option<u64>,
    /// Whether the entry is probably a client's distributed lock: it was written with `NX` and has a
    /// deadline.
    pub is_lock: bool,
    /// The group time when the value last changed, ms.
    pub modified_ms: u64,
}

impl TtlMap {
    /// Evicts an entry, unless it has changed since it was chosen, its key is locked by a transaction, or the
    /// group no longer owns its slot.
    pub(crate) fn evict(&mut self, Victim { position, version }: Victim) {
        let Position { slot, hash } = position;
        if !self.keyspace.owns(slot) {
            return;
        }
        let bucket = self.keyspace.slots().table(slot).into_iter().flat_map(|table| table.iter_from(hash));
        let mut bucket = bucket.take_while(|found| hash_of(found.record.key) == hash);
        let found = bucket.find(|found| found.record.stamp.version == version || mutant!(EvictChanged));
        let found = found.map(|found| (found.record.key.to_key(), self.invalidations.is_invalidated(&found)));
        drop(bucket);
        if let Some((key, is_invalidated)) = found
            && self.txns.key_lock(KeyLocation::of(&key)).is_none()
        {
            if is_invalidated {
                // The entry was already invisible, so this only frees memory and is not an eviction.
                return self.keyspace.remove_unlocked(KeyLocation::of(&key));
            }
            self.keyspace.evict(KeyLocation::of(&key));
            self.events.emit(&key, EventClass::Evicted, "evicted");
        }
    }
}

impl<'a> KeyView<'a> {
    /// Iterates over eviction candidates, starting at `from` and wrapping around to the first slot.
    /// `namespace` restricts them to one namespace. Locked keys are skipped.
    pub fn eviction_candidates(
        self,
        from: Position,
        namespace: Option<NamespaceId>,
    ) -> impl Iterator<Item = EvictionCandidate> + 'a {
        let slots = (from.slot..SLOTS).chain(0..from.slot).filter(move |slot| self.keyspace.owns(*slot));
        let is_selected = move |other: NamespaceId| namespace.is_none_or(|namespace| namespace == other);
        let tables = slots.filter_map(move |slot| Some((slot, self.keyspace.slots().table(slot)?)));
        let tables = tables
            .filter(move |(_, table)| namespace.is_none_or(|namespace| table.usage().of(namespace).keys > 0));
        tables
            .flat_map(move |(slot, table)| {
                let hash = if slot == from.slot { from.hash } else { 0 };
                table.iter_from(hash).map(move |found| (slot, found))
            })
            .filter(move |(_, found)| is_selected(found.record.key.namespace))
            .filter(move |(_, found)| self.may_be_evicted(found))
            .map(|(slot, found)| candidate(slot, &found))
    }

    /// Iterates over eviction candidates from the expiry index, which finds the keys with a deadline however
    /// few they are. Looks up all items if there are at most `probes`, and otherwise that many, which
    /// `random` selects. Candidates may repeat.
    pub fn expiring_candidates(
        self,
        probes: usize,
        mut random: impl FnMut() -> u64,
    ) -> impl Iterator<Item = EvictionCandidate> {
        let index = self.keyspace.expiry_index();
        let items: Vec<_> = if index.len() <= probes {
            index.iter().collect()
        } else {
            (0..probes).filter_map(|_| index.pick(random())).collect()
        };
        items.into_iter().filter_map(move |item| {
            let position = Position { slot: item.slot(), hash: item.hash() };
            let found = self
                .entries_at(position)
                .find(|found| found.deadline().is_some() && self.may_be_evicted(found))?;
            Some(candidate(position.slot, &found))
        })
    }

    /// Iterates over the stored entries at a position, if the group owns its slot. There is rarely more than
    /// one.
    pub(super) fn entries_at(self, position: Position) -> impl Iterator<Item = FoundRecord<'a>> {
        let slot = self.keyspace.owns(position.slot).then_some(position.slot);
        let entries = self.keyspace.slots().entries(slot.into_iter(), position);
        entries.take_while(move |(at, _)| *at == position).map(|(_, found)| found)
    }

    fn may_be_evicted(&self, found: &FoundRecord<'_>) -> bool {
        let key = found.record.key;
        // Idempotency records must last for their full TTL. They have their own size limit.
        key.namespace & IDEMPOTENCY_RECORDS == 0
            && (!self.txns.has_locked_keys() || self.txns.key_lock(key.into()).is_none())
    }
}

fn candidate(slot: Slot, found: &FoundRecord<'_>) -> EvictionCandidate {
    let record = found.record;
    let position = Position { slot, hash: hash_of(record.key) };
    EvictionCandidate {
        victim: Victim { position, version: record.stamp.version },
        namespace: record.key.namespace,
        bytes: super::usage::entry_cost(&record),
        deadline: record.stamp.deadline,
        is_lock: record.stamp.is_lock,
        modified_ms: record.stamp.modified_ms,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_primitives::key::Key;

    use super::*;
    use crate::command::arbitrary::packed;
    use crate::command::{Command, Condition, Content, Evict, Expiry, Set};
    use crate::map::Lookup;

    fn set(key: &Key, expiry: Expiry, condition: Condition) -> Command {
        let value = Bytes::from_static(b"v");
        let content = Content::Octets;
        Command::Set(Set { key: key.clone(), value, content, expiry, condition })
    }

    #[test]
    fn entry_changed_since_selection_is_not_evicted() {
        let keys = ["a", "b", "c"].map(|name| Key::new(0, name.as_bytes()).unwrap());
        let mut map = TtlMap::owning_all();
        let all: Vec<_> = keys.iter().map(|key| set(key, Expiry::Never, Condition::None)).collect();
        map.apply(&packed(1, 0, &all)).unwrap();
        let victims: Vec<_> =
            map.view().eviction_candidates(Position::default(), None).map(|found| found.victim).collect();
        assert_eq!(victims.len(), 3);
        let evict = Command::Evict(Evict { victims });
        map.apply(&packed(2, 0, &[all[1].clone(), evict])).unwrap();
        let exists = keys.each_ref().map(|key| matches!(map.get(key), Lookup::Hit(_)));
        assert_eq!((exists, map.stats().evicted_total), ([false, true, false], 2));
        assert_eq!(map.validate(), Ok(()));
    }

    #[test]
    fn candidates_cover_all_slots_once_and_flag_locks() {
        let mut map = TtlMap::owning_all();
        let keys: Vec<_> = (0..50).map(|n| Key::new(n % 2, format!("k{n}").as_bytes()).unwrap()).collect();
        let lock = |key: &Key| set(key, Expiry::AfterMs(50), Condition::Absent);
        map.apply(&packed(1, 0, &keys.iter().map(lock).collect::<Vec<_>>())).unwrap();
        let from = Position::start_of(9_000);
        let found: Vec<_> = map.view().eviction_candidates(from, Some(1)).collect();
        assert!(found.len() == 25 && found.iter().all(|one| one.namespace == 1 && one.is_lock));
        assert!(found[0].victim.position >= from && found[24].victim.position < from);
        let again = set(&keys[1], Expiry::AfterMs(50), Condition::None);
        map.apply(&packed(2, 0, &[again])).unwrap();
        assert_eq!(map.view().eviction_candidates(from, Some(1)).filter(|one| one.is_lock).count(), 24);
    }
}
