//! Lazy invalidation by prefix or tag.
//!
//! An invalidation takes constant time: it only records the prefix or tag with a new version, from the
//! counter that also numbers the group's writes. It *covers* the entries that match and have a lower
//! version, and those become invisible, like expired ones. The leader then removes them incrementally
//! ([`KeyView::invalidated_keys`]) and finally *purges* the invalidation, which means that its record is
//! dropped. Each record says whether it spares distributed locks, because those of older builds do not.
//!
//! Versions of different groups are not comparable, but a migrating slot keeps its versions, and the
//! destination continues above them. Each invalidation is therefore scoped to the slots that the group
//! owned at the time, and migrates with them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quorate_primitives::codec::{DecodeError, Decoder, put_value, put_varint};
use quorate_primitives::key::{FILL_LEASES, Key, NamespaceId};
use quorate_primitives::limits::{INVALIDATIONS_BYTES_MAX, INVALIDATIONS_MAX};
use quorate_primitives::mutant;
use quorate_primitives::slot::{SLOTS, Slot};
use quorate_primitives::time::GroupTime;

use super::{
    ChangeKind, FoundRecord, KeyLocation, KeyRef, KeyView, Keyspace, LockHandling, Position, SlotSet,
    Transactions, TtlMap, put_slot_set, slot_set,
};
use crate::command::{
    Command, Condition, Content, ImportInvalidations, Invalidate, Invalidation, Rejection, Tags, Victim,
    fill_token,
};

/// The invalidations that have not been purged yet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct InvalidationTable(Option<Arc<Vec<SlotInvalidations>>>);

/// The invalidations that apply to a set of slots.
#[derive(Debug, Clone, PartialEq, Eq)]
struct SlotInvalidations {
    slots: SlotSet,
    namespaces: BTreeMap<(NamespaceId, LockHandling), InvalidatedNames>,
}

/// The invalidated prefixes and tags of a namespace, each with the version of its latest invalidation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct InvalidatedNames {
    prefixes: BTreeMap<Bytes, u64>,
    /// The distinct lengths of the invalidated prefixes. A lookup tries only the prefixes of a key that
    /// have one of these lengths.
    lengths: BTreeSet<usize>,
    tags: BTreeMap<Bytes, u64>,
    /// The total length of the prefixes and tags.
    bytes: usize,
}

impl InvalidatedNames {
    /// Returns the version of the last invalidation that covers a key with these tags, or 0.
    fn latest_version<'t>(&self, user_key: &[u8], tags: impl Iterator<Item = &'t [u8]>) -> u64 {
        let lengths = self.lengths.iter().take_while(|length| **length <= user_key.len());
        let prefixes = lengths.filter_map(|length| self.prefixes.get(&user_key[..*length]));
        prefixes.chain(tags.filter_map(|tag| self.tags.get(tag))).copied().max().unwrap_or(0)
    }

    /// Drops the invalidations up to and including `version`.
    fn purge(&mut self, version: u64) {
        self.prefixes.retain(|_, last| *last > version);
        self.tags.retain(|_, last| *last > version);
        self.lengths = self.prefixes.keys().map(Bytes::len).collect();
        self.bytes = self.prefixes.keys().chain(self.tags.keys()).map(Bytes::len).sum();
    }

    fn len(&self) -> usize {
        self.prefixes.len() + self.tags.len()
    }
}

impl SlotInvalidations {
    fn add(&mut self, invalidation: &Invalidation, version: u64) {
        let names = self.namespaces.entry((invalidation.namespace(), invalidation.locks())).or_default();
        let name = invalidation.name();
        let known = if invalidation.is_prefix() {
            names.lengths.insert(name.len());
            &mut names.prefixes
        } else {
            &mut names.tags
        };
        if !known.contains_key(name) {
            names.bytes += name.len();
        }
        let last = known.entry(Bytes::copy_from_slice(name)).or_default();
        *last = version.max(*last);
    }

    fn iter(&self) -> impl Iterator<Item = (Invalidation, u64)> + '_ {
        self.namespaces.iter().flat_map(|(&(namespace, locks), names)| {
            let [prefix, tag]: [fn(NamespaceId, Bytes) -> Invalidation; 2] = match locks {
                LockHandling::Remove => [Invalidation::Prefix, Invalidation::Tag],
                LockHandling::Spare => [Invalidation::PrefixExceptLocks, Invalidation::TagExceptLocks],
            };
            let prefixes =
                names.prefixes.iter().map(move |(name, version)| (prefix(namespace, name.clone()), *version));
            prefixes
                .chain(names.tags.iter().map(move |(name, version)| (tag(namespace, name.clone()), *version)))
        })
    }

    fn within(&self, slots: &SlotSet) -> ImportInvalidations {
        ImportInvalidations { slots: self.slots.intersection(slots), invalidations: self.iter().collect() }
    }
}

impl InvalidationTable {
    fn all(&self) -> &[SlotInvalidations] {
        self.0.as_ref().map_or(&[], |all| &all[..])
    }

    /// Returns whether all invalidations have been purged.
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns how full the table is, from 0 to 1, by the limit that it is closer to.
    pub fn used_ratio(&self) -> f64 {
        let (count, bytes) = self.usage();
        (count as f64 / INVALIDATIONS_MAX as f64).max(bytes as f64 / INVALIDATIONS_BYTES_MAX as f64)
    }

    /// Returns the number of invalidations, and the total length of their prefixes and tags.
    pub fn usage(&self) -> (usize, usize) {
        (self.names().map(InvalidatedNames::len).sum(), self.names().map(|names| names.bytes).sum())
    }

    fn names(&self) -> impl Iterator<Item = &InvalidatedNames> {
        self.all().iter().flat_map(|scope| scope.namespaces.values())
    }

    fn add(&mut self, slots: &SlotSet, all: &[(Invalidation, u64)]) {
        if all.is_empty() || slots.is_empty() {
            return;
        }
        let known = Arc::make_mut(self.0.get_or_insert_default());
        let index = known.iter().position(|same| same.slots == *slots).unwrap_or_else(|| {
            known.push(SlotInvalidations { slots: slots.clone(), namespaces: BTreeMap::new() });
            known.len() - 1
        });
        for (invalidation, version) in all {
            known[index].add(invalidation, *version);
        }
    }

    /// Returns the version of the last invalidation that matches a key with these tags and treats locks in
    /// this way, or 0.
    fn latest_version<'t>(
        &self,
        locks: LockHandling,
        slot: Slot,
        key: KeyRef<'_>,
        tags: impl Iterator<Item = &'t [u8]> + Clone,
    ) -> u64 {
        // An invalidation also covers the fill leases of matching keys. A fill lease is a client's right to
        // store a missing key that it fetches from the cache's origin, and is kept under that key in the
        // namespace with the bit `FILL_LEASES`. A client that is still fetching such a key can then not
        // store its stale value.
        let namespace = key.namespace & !FILL_LEASES;
        let here = self.all().iter().filter(|scope| scope.slots.contains(slot));
        let names = here.filter_map(|scope| scope.namespaces.get(&(namespace, locks)));
        names.map(|names| names.latest_version(key.user_key, tags.clone())).max().unwrap_or(0)
    }

    fn covers(&self, found: &FoundRecord<'_>, slot: Slot) -> bool {
        let record = &found.record;
        [LockHandling::Remove, LockHandling::Spare].into_iter().any(|locks| {
            record.stamp.version < self.latest_version(locks, slot, record.key, record.tags())
                && (!locks.spares(found) || mutant!(InvalidateLocks))
        })
    }

    /// Drops the invalidations up to and including `version`.
    pub(crate) fn purge(&mut self, version: u64) {
        let Some(scopes) = self.0.as_mut().map(Arc::make_mut) else { return };
        scopes.retain_mut(|scope| {
            scope.namespaces.retain(|_, names| {
                names.purge(version);
                names.len() > 0
            });
            !scope.namespaces.is_empty()
        });
        if scopes.is_empty() {
            self.0 = None;
        }
    }

    /// Makes all entries that these invalidations cover invisible.
    pub(crate) fn invalidate(
        &mut self,
        Invalidate { slots, invalidations: all }: &Invalidate,
        keyspace: &mut Keyspace,
        txns: &Transactions,
    ) -> Result<(), Rejection> {
        if !slots.without(keyspace.owned()).is_empty() {
            return Err(Rejection::NotOwner);
        }
        if all.iter().any(|one| covers_locked_key(one, keyspace, txns)) {
            return Err(Rejection::Locked);
        }
        let (known, known_bytes) = self.usage();
        let new_bytes: usize = all.iter().map(|one| one.name().len()).sum();
        if known + all.len() > INVALIDATIONS_MAX || known_bytes + new_bytes > INVALIDATIONS_BYTES_MAX {
            return Err(Rejection::TooMany);
        }
        let version = keyspace.next_version();
        let recorded: Vec<_> = all.iter().map(|one| (one.clone(), version)).collect();
        mutant!(ForgetInvalidation => let recorded = Vec::new());
        self.add(slots, &recorded);
        for one in all {
            keyspace.record_bulk_change(ChangeKind::Invalidated(one.clone(), slots.clone()), version);
        }
        Ok(())
    }

    /// Records the source group's invalidations for migrating slots.
    pub(crate) fn import(&mut self, ImportInvalidations { slots, invalidations: all }: &ImportInvalidations) {
        self.add(slots, all);
    }

    /// Returns the invalidations that must migrate with these slots.
    pub fn in_slots(&self, slots: &SlotSet) -> Vec<ImportInvalidations> {
        let here = self.all().iter().map(|scope| scope.within(slots));
        here.filter(|scope| !scope.slots.is_empty()).collect()
    }

    /// Returns the versions of the invalidations, in no order.
    pub fn versions(&self) -> impl Iterator<Item = u64> {
        self.names().flat_map(|names| names.prefixes.values().chain(names.tags.values())).copied()
    }

    pub(super) fn is_invalidated(&self, found: &FoundRecord<'_>) -> bool {
        !self.is_empty() && self.covers(found, KeyLocation::from(found.record.key).slot)
    }

    /// For a write of a tagged value with `Condition::TagsSince`, checks that none of its tags, and no
    /// prefix of its key, was invalidated since that version. The value was fetched from the origin at that
    /// version, and would otherwise be stale.
    pub(crate) fn check_tags(
        &self,
        at: KeyLocation<'_>,
        content: &Content,
        condition: Condition,
    ) -> Result<(), Rejection> {
        let (Condition::TagsSince(since), Some(tags)) = (condition, content.tags()) else { return Ok(()) };
        let latest = |locks| self.latest_version(locks, at.slot, at.key, tags.iter());
        let last = latest(LockHandling::Remove).max(latest(LockHandling::Spare));
        if last >= since && last > 0 { Err(Rejection::VersionMismatch { current: None }) } else { Ok(()) }
    }
}

impl TtlMap {
    /// Returns whether the lock of a transaction would make the group reject the invalidation.
    pub fn blocks_invalidation(&self, invalidation: &Invalidation) -> bool {
        covers_locked_key(invalidation, &self.keyspace, &self.txns)
    }

    /// Returns whether the locks that `prepare` takes would make the group reject the invalidation.
    pub fn would_block_invalidation(&self, prepare: &Command, invalidation: &Invalidation) -> bool {
        let mut sets = prepare.nested().filter_map(Command::as_set);
        prepare.keys().any(|key| covers_key(invalidation, key, None, &self.keyspace))
            || sets.any(|set| covers_key(invalidation, &set.key, set.content.tags(), &self.keyspace))
    }
}

/// Returns whether the invalidation covers a locked key or its write intent, which is the entry that the
/// locking transaction will write.
fn covers_locked_key(invalidation: &Invalidation, keyspace: &Keyspace, txns: &Transactions) -> bool {
    txns.locked_keys().any(|(key, intent)| {
        covers_key(invalidation, key, intent.and_then(|entry| entry.content.tags()), keyspace)
    })
}

/// Returns whether the invalidation covers a key, either as it is stored or once it has `new_tags`. A
/// distributed lock counts too, because its transaction may replace it with another value.
fn covers_key(invalidation: &Invalidation, key: &Key, new_tags: Option<&Tags>, keyspace: &Keyspace) -> bool {
    match invalidation {
        _ if key.namespace() & !FILL_LEASES != invalidation.namespace() => false,
        Invalidation::Prefix(_, prefix) | Invalidation::PrefixExceptLocks(_, prefix) => {
            key.user_key().starts_with(prefix)
        }
        Invalidation::Tag(_, tag) | Invalidation::TagExceptLocks(_, tag) => {
            let stored = keyspace.find(KeyLocation::of(key));
            new_tags.is_some_and(|tags| tags.iter().any(|other| other == &tag[..]))
                || stored.is_some_and(|found| found.record.tags().any(|other| other == &tag[..]))
        }
    }
}

/// The result of one call of the scan for invalidated entries.
#[derive(Debug, Default)]
pub struct InvalidatedKeys {
    /// The entries to remove.
    pub victims: Vec<Victim>,
    /// The lowest token of the fill leases that remain. A token is the group's version when the lease was
    /// granted. Invalidations from that version on must not be purged yet, because the tags of the fetched
    /// value are checked against them only when the client stores it.
    pub oldest_fill_token: Option<u64>,
    /// The position to resume from, if there are more entries.
    pub next: Option<Position>,
}

impl KeyView<'_> {
    /// Scans the next `limit` entries for those that are invalidated. Fill leases that were granted before
    /// `leases_before_ms`, in group time, count as invalidated too.
    pub fn invalidated_keys(
        &self,
        from: Position,
        limit: usize,
        leases_before_ms: GroupTime,
    ) -> InvalidatedKeys {
        let mut found = InvalidatedKeys::default();
        let mut remaining = limit;
        let mut last = None;
        let slots = (from.slot..SLOTS).filter(|slot| self.keyspace.owns(*slot));
        for (position, entry) in self.keyspace.slots().entries(slots, from) {
            // Keys with the same hash have the same position, so the scan cannot stop between them.
            if remaining == 0 && last != Some(position) {
                found.next = Some(position);
                break;
            }
            remaining = remaining.saturating_sub(1);
            last = Some(position);
            let stamp = &entry.record.stamp;
            let token = lease_token(&entry);
            if self.invalidations.covers(&entry, position.slot)
                || (token.is_some() && stamp.created_ms < leases_before_ms)
            {
                found.victims.push(Victim { position, version: stamp.version });
            } else {
                found.oldest_fill_token = found.oldest_fill_token.into_iter().chain(token).min();
            }
        }
        found
    }

    /// Looks up the victims of an `Evict`, which skips those that are locked or have changed. Returns the
    /// victims that are still stored, and the lowest token of the fill leases among them, renewed or not.
    pub fn surviving_victims(&self, victims: &[Victim]) -> InvalidatedKeys {
        let mut found = InvalidatedKeys::default();
        for victim in victims {
            for entry in self.entries_at(victim.position) {
                if entry.record.stamp.version == victim.version {
                    found.victims.push(*victim);
                }
                found.oldest_fill_token =
                    found.oldest_fill_token.into_iter().chain(lease_token(&entry)).min();
            }
        }
        found
    }
}

/// Returns the token of an entry that is a fill lease.
fn lease_token(entry: &FoundRecord<'_>) -> Option<u64> {
    if entry.record.key.namespace & FILL_LEASES == 0 { None } else { fill_token(entry) }
}

pub(crate) fn put_invalidated(out: &mut Vec<u8>, invalidated: &InvalidationTable) {
    put_varint(out, invalidated.all().len() as u64);
    for scope in invalidated.all() {
        put_slot_set(out, &scope.slots);
        put_value(out, &scope.within(&scope.slots).invalidations);
    }
}

pub(crate) fn invalidated(input: &mut Decoder) -> Result<InvalidationTable, DecodeError> {
    let mut all = InvalidationTable::default();
    for _ in 0..input.count()? {
        let slots = slot_set(input)?;
        let invalidations: Vec<(Invalidation, u64)> = input.value()?;
        all.add(&slots, &invalidations);
    }
    Ok(all)
}

#[cfg(test)]
mod tests;
