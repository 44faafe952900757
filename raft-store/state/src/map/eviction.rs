//! The map's part of eviction: listing candidates and removing victims.
//!
//! The leader samples candidates from its own replica, chooses the victims by the eviction policy, and
//! proposes an `Evict` command. Every replica then removes the same entries when it applies that command.
//! The policy itself is in the group crate.
//!
//! A distributed lock is never a candidate, so neither a policy nor an idle timeout can choose it. A victim
//! cannot become a lock either, because that would change its version.

use std::ops::Range;

use bytes::BytesMut;
use quorate_primitives::key::NamespaceId;
use quorate_primitives::mutant;
use quorate_primitives::slot::{SLOTS, Slot};
use quorate_primitives::time::GroupTime;

use super::leaf::Leaf;
use super::slot_tree::LeafCursor;
use super::{EventClass, FoundRecord, KeyLocation, KeyView, Position, Record, TtlMap};
use crate::command::Victim;
use crate::key_hash::{KeyHash, KeyRef, hash_of};

/// An entry that could be evicted, with the attributes that eviction policies use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EvictionCandidate {
    /// The entry's identity in [`crate::command::Evict`].
    pub victim: Victim,
    /// The namespace of the candidate's key.
    pub namespace: NamespaceId,
    /// The bytes that the entry takes, by the map's own accounting.
    pub bytes: u64,
    /// When the entry expires, or `None` if it never expires.
    pub expiry_time: Option<GroupTime>,
    /// Whether the entry is probably a client's distributed lock: it was written with `NX` and has an
    /// expiry time.
    pub is_probable_lock: bool,
    /// The group time when the value last changed, ms.
    pub modified_ms: GroupTime,
}

impl TtlMap {
    /// Evicts an entry, unless it has changed since it was chosen, its key is locked by a transaction, or the
    /// group no longer owns its slot.
    pub(crate) fn evict(&mut self, Victim { position, version }: Victim) {
        let Position { slot, hash } = position;
        if !self.keyspace.owns(slot) {
            return;
        }

        // A victim contains no key. The slot, the key's hash and the version identify its entry.
        let Some(table) = self.keyspace.slots().table(slot) else { return };
        let found = table.find_by_stamp(hash, |stamp| stamp.version == version || mutant!(EvictChanged));
        let Some(found) = &found else { return };

        // The key is copied, because its page is replaced during the removal.
        let key = found.record.key.to_key_in(slot, &mut BytesMut::new());
        let at = KeyLocation { slot, hash, key: KeyRef::from(&key) };
        if self.txns.key_lock(at).is_some() {
            return;
        }

        if self.invalidations.is_invalidated(found) {
            // The entry was already invisible, so this only frees memory and is not an eviction.
            return self.keyspace.remove_unlocked(at);
        }
        self.keyspace.evict(at);
        self.events.emit(&key, EventClass::Evicted, "evicted");
    }
}

/// The iterator of [`KeyView::eviction_candidates`]. It is written by hand for speed: a full cache samples
/// several keys for each write, and a chain of iterator adapters would copy each decoded record several
/// times.
struct Candidates<'a> {
    view: KeyView<'a>,
    namespace: Option<NamespaceId>,
    /// The slots that follow the current one. The range extends beyond the last slot, and each number is
    /// taken modulo the number of slots, so that the iteration wraps around.
    later_slots: Range<Slot>,
    slot: Slot,
    /// The current slot's entries with a smaller hash are skipped.
    first_hash: KeyHash,
    /// The remaining leaves of the current slot's B⁺-tree. A leaf contains encoded entries, called records.
    later_leaves: LeafCursor<'a>,
    /// The current leaf, and the indexes of its records that have not been visited.
    records: Option<(&'a Leaf, Range<usize>)>,
}

impl Candidates<'_> {
    /// Continues in `slot`, unless it cannot have candidates.
    fn enter(&mut self, slot: Slot, first_hash: KeyHash) {
        let keyspace = self.view.keyspace;
        if keyspace.owns(slot)
            && let Some(table) = keyspace.slots().table(slot)
            && let usage = self.namespace.map_or(table.usage().all(), |namespace| table.usage().of(namespace))
            && (usage.keys > usage.locks || mutant!(EvictLocks))
        {
            self.slot = slot;
            self.first_hash = first_hash;
            self.later_leaves.seek(table, first_hash);
        }
    }

    /// Moves to the next leaf. Returns `None` after the last slot.
    fn next_leaf(&mut self) -> Option<()> {
        loop {
            if let Some(leaf) = self.later_leaves.next() {
                let first = if self.first_hash == 0 { 0 } else { leaf.lower_bound(self.first_hash) };
                self.records = Some((leaf, first..leaf.count()));
                return Some(());
            }

            let slot = self.later_slots.next()? % SLOTS;
            self.enter(slot, 0);
        }
    }
}

impl Iterator for Candidates<'_> {
    type Item = EvictionCandidate;

    fn next(&mut self) -> Option<EvictionCandidate> {
        loop {
            let next = self.records.as_mut().and_then(|(leaf, indexes)| Some((*leaf, indexes.next()?)));
            let Some((leaf, at)) = next else {
                self.next_leaf()?;
                continue;
            };

            // `Record::read` is inlined here, so the compiler skips building the fields that a candidate
            // does not need.
            let record = Record::read(leaf.encoded(at)).expect("a page contains only valid records");
            if self.namespace.is_none_or(|namespace| namespace == record.key.namespace)
                && self.view.may_be_evicted(&record, || leaf.at(at).value())
            {
                return Some(candidate(self.slot, &record));
            }
        }
    }
}

impl<'a> KeyView<'a> {
    /// Iterates over eviction candidates, starting at `from` and wrapping around to the first slot.
    /// `namespace` restricts them to one namespace. Distributed locks, and keys that a transaction has
    /// locked, are skipped.
    pub fn eviction_candidates(
        self,
        from: Position,
        namespace: Option<NamespaceId>,
    ) -> impl Iterator<Item = EvictionCandidate> + 'a {
        let mut candidates = Candidates {
            view: self,
            namespace,
            later_slots: from.slot + 1..from.slot + SLOTS,
            slot: from.slot,
            first_hash: from.hash,
            later_leaves: LeafCursor::default(),
            records: None,
        };
        candidates.enter(from.slot, from.hash);
        candidates
    }

    /// Iterates over eviction candidates from the expiry index, which finds the keys with an expiry time
    /// however few they are. If the index has at most `probes` items, all of them are looked up. Otherwise
    /// `random` selects `probes` items. Candidates may repeat.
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
            let found = self.entries_at(position).find(|found| {
                found.expiry_time().is_some() && self.may_be_evicted(&found.record, || found.value())
            })?;
            Some(candidate(position.slot, &found.record))
        })
    }

    /// Iterates over the stored entries at a position, if the group owns its slot. There is rarely more than
    /// one.
    pub(super) fn entries_at(self, position: Position) -> impl Iterator<Item = FoundRecord<'a>> {
        let slot = self.keyspace.owns(position.slot).then_some(position.slot);
        let entries = self.keyspace.slots().entries(slot.into_iter(), position);
        entries.take_while(move |(at, _)| *at == position).map(|(_, found)| found)
    }

    /// `stored` returns the record's value as it is stored.
    #[inline]
    fn may_be_evicted<'v>(&self, record: &Record<'_>, stored: impl FnOnce() -> &'v [u8]) -> bool {
        let is_lock = record.is_lock(stored);
        mutant!(EvictLocks => let is_lock = false);
        !is_lock && (!self.txns.has_locked_keys() || self.txns.key_lock(record.key.into()).is_none())
    }
}

#[inline]
fn candidate(slot: Slot, record: &Record<'_>) -> EvictionCandidate {
    let position = Position { slot, hash: hash_of(record.key) };
    EvictionCandidate {
        victim: Victim { position, version: record.stamp.version },
        namespace: record.key.namespace,
        bytes: super::usage::entry_cost(record),
        expiry_time: record.stamp.expiry_time,
        is_probable_lock: record.stamp.is_probable_lock,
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

    /// With a hash tag, and with the weak hash of tests, equal hashes span many leaves of one deep table.
    #[test]
    fn keys_with_equal_hashes_are_listed_and_evicted_individually() {
        let key = |n| Key::new(0, format!("{{tag}}{n}").as_bytes()).unwrap();
        let all: Vec<_> = (0..400).map(|n| set(&key(n), Expiry::Never, Condition::None)).collect();
        let mut map = TtlMap::owning_all();
        map.apply(&packed(1, 0, &all)).unwrap();
        let listed = |map: &TtlMap, from| -> Vec<_> {
            map.view().eviction_candidates(from, None).map(|found| found.victim).collect()
        };

        let before = listed(&map, Position::default());
        assert_eq!(before.len(), 400);
        let middle = before[200].position;
        assert_eq!(listed(&map, middle), before[before.partition_point(|one| one.position < middle)..]);

        let (victims, kept): (Vec<_>, Vec<_>) = before.into_iter().partition(|one| one.version % 3 == 0);
        map.apply(&packed(2, 0, &[Command::Evict(Evict { victims })])).unwrap();
        assert_eq!(listed(&map, Position::default()), kept);
        assert_eq!(map.validate(), Ok(()));
    }

    #[test]
    fn candidates_cover_all_slots_once_and_flag_locks() {
        let mut map = TtlMap::owning_all();

        // The keys alternate between namespaces 0 and 1, and only the 25 in namespace 1 are listed. The
        // listing begins in the middle of the slots, and wraps around.
        let keys: Vec<_> = (0..50).map(|n| Key::new(n % 2, format!("k{n}").as_bytes()).unwrap()).collect();
        let lock = |key: &Key| set(key, Expiry::AfterMs(50), Condition::Absent);
        map.apply(&packed(1, 0, &keys.iter().map(lock).collect::<Vec<_>>())).unwrap();
        let from = Position::start_of(9_000);
        let found: Vec<_> = map.view().eviction_candidates(from, Some(1)).collect();
        assert!(found.len() == 25 && found.iter().all(|one| one.namespace == 1 && one.is_probable_lock));
        assert!(found[0].victim.position >= from && found[24].victim.position < from);
        let again = set(&keys[1], Expiry::AfterMs(50), Condition::None);
        map.apply(&packed(2, 0, &[again])).unwrap();
        assert_eq!(
            map.view().eviction_candidates(from, Some(1)).filter(|one| one.is_probable_lock).count(),
            24
        );
    }
}
