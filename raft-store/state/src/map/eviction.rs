//! Removal of entries to make room, and what there is to choose from.

use quorate_base::mutant;
use super::{At, EventClass, FoundRecord, Position, RemovalCause, TtlMap, hash_of};
use crate::command::Victim;
use quorate_base::key::{ANSWERS, NamespaceId};
use quorate_base::slot::{SLOTS, Slot};

/// What is known of an entry that could be removed to make room.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Resident {
    /// The entry, as [`crate::command::Evict`] names it.
    pub victim: Victim,
    /// The namespace of its key.
    pub namespace: NamespaceId,
    /// The bytes that the entry takes, by the map's own accounting.
    pub bytes: u64,
    /// The group time when the entry expires (ms), or `None` if it never expires.
    pub deadline: Option<u64>,
    /// Whether the entry is probably somebody's lock: it was written only because the key was absent, and it
    /// has a deadline.
    pub is_lock: bool,
    /// Whether the entry is probably somebody's queue: a collection without a deadline.
    pub is_queue: bool,
    /// The group time when the value last changed, ms.
    pub modified_ms: u64,
}

impl TtlMap {
    /// Removes an entry, unless it has changed since it was chosen, a transaction holds its key, or the group does not
    /// own its slot any more.
    pub(crate) fn evict(&mut self, Victim { position, version }: Victim) {
        let Position { slot, hash } = position;
        if !self.state.head.owned.contains(slot) {
            return;
        }
        let here = self.state.slots.table(slot).into_iter().flat_map(|table| table.iter_from(hash));
        let mut here = here.take_while(|found| hash_of(found.record.key) == hash);
        let found = here.find(|found| found.record.stamp.version == version || mutant!(EvictChanged));
        let found = found.map(|found| (found.record.key.to_key(), self.is_invalidated(&found)));
        drop(here);
        if let Some((key, is_invalidated)) = found
            && self.held(At::of(&key)).is_none()
        {
            self.remove(At::of(&key));
            if is_invalidated {
                // It was gone before, and only gives its memory back.
                return self.note_removal(At::of(&key), RemovalCause::Delete);
            }
            self.state.head.evicted_total += 1;
            self.note_removal(At::of(&key), RemovalCause::Evict);
            self.happened(At::of(&key), EventClass::Evicted, "evicted");
        }
    }

    /// Returns the entries that could be removed, from a position on and then from the first slot again. With
    /// a `namespace`, returns only those in it. Entries that transactions hold are left out.
    pub fn residents(
        &self,
        from: Position,
        namespace: Option<NamespaceId>,
    ) -> impl Iterator<Item = Resident> + '_ {
        let slots =
            (from.slot..SLOTS).chain(0..from.slot).filter(|slot| self.state.head.owned.contains(*slot));
        let is_wanted = move |other: NamespaceId| namespace.is_none_or(|namespace| namespace == other);
        let tables = slots.filter_map(|slot| Some((slot, self.state.slots.table(slot)?)));
        let tables =
            tables.filter(move |(_, table)| namespace.is_none_or(|wanted| table.tally().of(wanted).keys > 0));
        tables
            .flat_map(move |(slot, table)| {
                let hash = if slot == from.slot { from.hash } else { 0 };
                table.iter_from(hash).map(move |found| (slot, found))
            })
            .filter(move |(_, found)| is_wanted(found.record.key.namespace))
            // Answers to requests are kept for their time. They have a bound of their own.
            .filter(|(_, found)| found.record.key.namespace & ANSWERS == 0)
            .filter(|(_, found)| !self.holds_keys() || self.held(found.record.key.into()).is_none())
            .map(|(slot, found)| resident(slot, &found))
    }
}

fn resident(slot: Slot, found: &FoundRecord<'_>) -> Resident {
    let record = found.record;
    let position = Position { slot, hash: hash_of(record.key) };
    Resident {
        victim: Victim { position, version: record.stamp.version },
        namespace: record.key.namespace,
        bytes: super::cost::of(&record),
        deadline: record.stamp.deadline,
        is_lock: record.stamp.is_lock,
        is_queue: record.is_collection && record.stamp.deadline.is_none(),
        modified_ms: record.stamp.modified_ms,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::command::arbitrary::packed;
    use crate::command::{Command, Condition, Content, Evict, Expiry, Set};
    use quorate_base::key::Key;
    use crate::map::Lookup;

    fn set(key: &Key, expiry: Expiry, condition: Condition) -> Command {
        let (value, content) = (Bytes::from_static(b"v"), Content::Octets);
        Command::Set(Set { key: key.clone(), value, content, expiry, condition })
    }

    #[test]
    fn an_entry_that_changed_since_stays() {
        let keys = ["a", "b", "c"].map(|name| Key::new(0, name.as_bytes()).unwrap());
        let mut map = TtlMap::owning_all();
        let all: Vec<_> = keys.iter().map(|key| set(key, Expiry::Never, Condition::None)).collect();
        map.apply(&packed(1, 0, &all)).unwrap();
        let victims: Vec<_> = map.residents(Position::default(), None).map(|found| found.victim).collect();
        assert_eq!(victims.len(), 3);
        let evict = Command::Evict(Evict { victims });
        map.apply(&packed(2, 0, &[all[1].clone(), evict])).unwrap();
        let is_there = keys.each_ref().map(|key| matches!(map.get(key), Lookup::Hit(_)));
        assert_eq!((is_there, map.stats().evicted_total), ([false, true, false], 2));
        assert_eq!(map.validate(), Ok(()));
    }

    #[test]
    fn residents_come_from_all_slots_once_and_locks_are_known() {
        let mut map = TtlMap::owning_all();
        let keys: Vec<_> = (0..50).map(|n| Key::new(n % 2, format!("k{n}").as_bytes()).unwrap()).collect();
        let lock = |key: &Key| set(key, Expiry::AfterMs(50), Condition::Absent);
        map.apply(&packed(1, 0, &keys.iter().map(lock).collect::<Vec<_>>())).unwrap();
        let from = Position::start_of(9_000);
        let found: Vec<_> = map.residents(from, Some(1)).collect();
        assert!(found.len() == 25 && found.iter().all(|one| one.namespace == 1 && one.is_lock));
        assert!(found[0].victim.position >= from && found[24].victim.position < from);
        let again = set(&keys[1], Expiry::AfterMs(50), Condition::None);
        map.apply(&packed(2, 0, &[again])).unwrap();
        assert_eq!(map.residents(from, Some(1)).filter(|one| one.is_lock).count(), 24);
    }
}
