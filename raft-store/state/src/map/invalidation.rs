//! What was invalidated: everything under a prefix, or with a tag.
//!
//! An invalidation takes constant work. It only notes the version that the group has then. All older entries that it covers are
//! invisible from then on, like expired ones. The leader has them removed little by little ([`TtlMap::invalidated_keys`]), and
//! then the invalidation is forgotten.
//!
//! Versions of different groups cannot be compared. But a slot takes its versions along when it goes to another group, which counts
//! on above them (`handover.rs`). So each invalidation is about the slots that the group owned, and goes along, too.

use quorate_base::mutant;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::{At, FoundRecord, KeyRef, Position, SlotSet, TtlMap, WhatChanged, hash_of};
use quorate_base::codec::{DecodeError, Decoder, put_varint};
use crate::command::{
    Condition, Content, ForgetInvalidated, Invalidate, Invalidation, KeepInvalidated, Rejection, Tags,
    Victim, keep_invalidated, put_keep_invalidated,
};
use quorate_base::key::{FILL_TURNS, Key, NamespaceId};
use quorate_base::limits::{INVALIDATIONS_BYTES_MAX, INVALIDATIONS_MAX};
use quorate_base::slot::Slot;

/// What was invalidated and is not forgotten yet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Invalidated(Option<Arc<Vec<InvalidatedIn>>>);

/// What was invalidated in some slots.
#[derive(Debug, Clone, PartialEq, Eq)]
struct InvalidatedIn {
    slots: SlotSet,
    namespaces: BTreeMap<NamespaceId, InvalidatedNames>,
}

/// The prefixes and tags that were invalidated in a namespace, each with the version of the last time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct InvalidatedNames {
    prefixes: BTreeMap<Bytes, u64>,
    /// The lengths of these prefixes.
    lengths: BTreeSet<usize>,
    tags: BTreeMap<Bytes, u64>,
    /// The total length of the prefixes and tags.
    bytes: usize,
}

impl InvalidatedNames {
    /// Returns the version of the last invalidation that covers a key with these tags, or 0.
    fn last_of<'t>(&self, user_key: &[u8], tags: impl Iterator<Item = &'t [u8]>) -> u64 {
        let lengths = self.lengths.iter().take_while(|length| **length <= user_key.len());
        let prefixes = lengths.filter_map(|length| self.prefixes.get(&user_key[..*length]));
        prefixes.chain(tags.filter_map(|tag| self.tags.get(tag))).copied().max().unwrap_or(0)
    }
}

impl InvalidatedIn {
    fn add(&mut self, invalidation: &Invalidation, version: u64) {
        let names = self.namespaces.entry(invalidation.namespace()).or_default();
        let (known, name) = match invalidation {
            Invalidation::Prefix(_, prefix) => {
                names.lengths.insert(prefix.len());
                (&mut names.prefixes, prefix)
            }
            Invalidation::Tag(_, tag) => (&mut names.tags, tag),
        };
        if !known.contains_key(name) {
            names.bytes += name.len();
        }
        let last = known.entry(Bytes::copy_from_slice(name)).or_default();
        *last = version.max(*last);
    }

    fn iter(&self) -> impl Iterator<Item = (Invalidation, u64)> + '_ {
        self.namespaces.iter().flat_map(|(&namespace, names)| {
            let prefixes = names.prefixes.iter();
            let prefixes = prefixes
                .map(move |(prefix, version)| (Invalidation::Prefix(namespace, prefix.clone()), *version));
            let tags = names.tags.iter();
            prefixes
                .chain(tags.map(move |(tag, version)| (Invalidation::Tag(namespace, tag.clone()), *version)))
        })
    }

    fn within(&self, slots: &SlotSet) -> KeepInvalidated {
        KeepInvalidated { slots: self.slots.within(slots), all: self.iter().collect() }
    }

    fn len(&self) -> usize {
        self.namespaces.values().map(|names| names.prefixes.len() + names.tags.len()).sum()
    }
}

impl Invalidated {
    fn all(&self) -> &[InvalidatedIn] {
        self.0.as_ref().map_or(&[], |all| &all[..])
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    fn add(&mut self, slots: &SlotSet, all: &[(Invalidation, u64)]) {
        if all.is_empty() || slots.is_empty() {
            return;
        }
        let known = Arc::make_mut(self.0.get_or_insert_default());
        let place = known.iter().position(|same| same.slots == *slots).unwrap_or_else(|| {
            known.push(InvalidatedIn { slots: slots.clone(), namespaces: BTreeMap::new() });
            known.len() - 1
        });
        all.iter().for_each(|(invalidation, version)| known[place].add(invalidation, *version));
    }

    /// Returns the version of the last invalidation that covers a key with these tags, or 0.
    fn last_of<'t>(&self, slot: Slot, key: KeyRef<'_>, tags: impl Iterator<Item = &'t [u8]> + Clone) -> u64 {
        // Who fetches a missing key must not write it any more either.
        let namespace = key.namespace & !FILL_TURNS;
        let here = self.all().iter().filter(|some| some.slots.contains(slot));
        let names = here.filter_map(|some| some.namespaces.get(&namespace));
        names.map(|names| names.last_of(key.user_key, tags.clone())).max().unwrap_or(0)
    }

    fn covers(&self, found: &FoundRecord<'_>, slot: Slot) -> bool {
        let record = &found.record;
        record.stamp.version < self.last_of(slot, record.key, record.tags())
    }

    fn forget(&mut self, version: u64) {
        let left: Vec<_> = self.all().iter().map(|some| (&some.slots, some.iter())).collect();
        let mut others = Self::default();
        for (slots, all) in left {
            others.add(slots, &all.filter(|(_, last)| *last > version).collect::<Vec<_>>());
        }
        *self = others;
    }
}

impl TtlMap {
    /// Lets everything disappear that these invalidations cover.
    pub(crate) fn invalidate(&mut self, Invalidate { slots, all }: &Invalidate) -> Result<(), Rejection> {
        if !slots.without(&self.state.head.owned).is_empty() {
            return Err(Rejection::NotOwner);
        }
        if all.iter().any(|one| self.is_held_under(one)) {
            return Err(Rejection::Held);
        }
        let known: usize = self.state.head.invalidated.all().iter().map(InvalidatedIn::len).sum();
        let namespaces = self.state.head.invalidated.all().iter().flat_map(|some| some.namespaces.values());
        let known_bytes: usize = namespaces.map(|names| names.bytes).sum();
        let new_bytes: usize = all.iter().map(|one| one.name().len()).sum();
        if known + all.len() > INVALIDATIONS_MAX || known_bytes + new_bytes > INVALIDATIONS_BYTES_MAX {
            return Err(Rejection::TooMany);
        }
        let version = self.next_version();
        let noted: Vec<_> = all.iter().map(|one| (one.clone(), version)).collect();
        if !mutant!(ForgetInvalidation) {
            self.state.head.invalidated.add(slots, &noted);
        }
        for one in all {
            self.note_many(WhatChanged::Invalidated(one.clone(), slots.clone()), version);
        }
        Ok(())
    }

    /// Notes what another group invalidated in slots that come from there.
    pub(crate) fn keep_invalidated(&mut self, KeepInvalidated { slots, all }: &KeepInvalidated) {
        self.state.head.invalidated.add(slots, all);
    }

    /// Forgets the invalidations up to a version, unless slots were on their way since.
    pub(crate) fn forget_invalidated(&mut self, &ForgetInvalidated { version, epoch }: &ForgetInvalidated) {
        if epoch == self.state.head.epoch && !self.moves_slots() {
            self.state.head.invalidated.forget(version);
        }
    }

    /// Returns whether a group that takes these slots must know of invalidations, and which.
    pub fn invalidated_in(&self, slots: &SlotSet) -> Vec<KeepInvalidated> {
        let here = self.state.head.invalidated.all().iter().map(|some| some.within(slots));
        here.filter(|some| !some.slots.is_empty()).collect()
    }

    /// Returns whether anything was invalidated that may still be here.
    pub fn has_invalidated(&self) -> bool {
        !self.state.head.invalidated.is_empty()
    }

    /// Returns the version of the last invalidation that is remembered, or 0.
    pub fn last_invalidated(&self) -> u64 {
        let names = self.state.head.invalidated.all().iter().flat_map(|some| some.namespaces.values());
        names.flat_map(|names| names.prefixes.values().chain(names.tags.values())).copied().max().unwrap_or(0)
    }

    /// Returns whether an entry was invalidated.
    pub(super) fn is_invalidated(&self, found: &FoundRecord<'_>) -> bool {
        let all = &self.state.head.invalidated;
        !all.is_empty() && all.covers(found, At::from(found.record.key).slot)
    }

    /// Checks that none of these tags of a key was invalidated after a version.
    pub(crate) fn check_tags(
        &self,
        at: At<'_>,
        content: &Content,
        condition: Condition,
    ) -> Result<(), Rejection> {
        let (Condition::TagsSince(since), Some(tags)) = (condition, content.tags()) else { return Ok(()) };
        let last = self.state.head.invalidated.last_of(at.slot, at.key, tags.iter());
        if last >= since && last > 0 { Err(Rejection::VersionMismatch { current: None }) } else { Ok(()) }
    }

    /// Returns whether a transaction holds a key that would disappear, or would write one.
    fn is_held_under(&self, invalidation: &Invalidation) -> bool {
        let has =
            |tags: Option<&Tags>, tag: &[u8]| tags.is_some_and(|tags| tags.iter().any(|own| own == tag));
        self.held_keys().any(|(key, change): (&Key, _)| match invalidation {
            _ if key.namespace() != invalidation.namespace() => false,
            Invalidation::Prefix(_, prefix) => key.user_key().starts_with(prefix),
            Invalidation::Tag(_, tag) => {
                let stored = self.stored(At::of(key));
                has(change.and_then(|entry| entry.content.tags()), tag)
                    || has(stored.as_ref().and_then(|entry| entry.content.tags()), tag)
            }
        })
    }

    /// Looks at the next `look` entries, and returns those of them that were invalidated. Also returns the position from which to
    /// continue, if there are more.
    pub fn invalidated_keys(&self, from: Position, look: usize) -> (Vec<Victim>, Option<Position>) {
        let (mut found, mut left) = (Vec::new(), look);
        let tables = self.state.slots.tables().filter(|(slot, _)| *slot >= from.slot);
        for (slot, table) in tables.filter(|(slot, _)| self.state.head.owned.contains(*slot)) {
            let hash = if slot == from.slot { from.hash } else { 0 };
            let mut last = None;
            for entry in table.iter_from(hash) {
                let position = Position { slot, hash: hash_of(entry.record.key) };
                if left == 0 && last != Some(position) {
                    return (found, Some(position));
                }
                left = left.saturating_sub(1);
                last = Some(position);
                if self.state.head.invalidated.covers(&entry, slot) {
                    found.push(Victim { position, version: entry.record.stamp.version });
                }
            }
        }
        (found, None)
    }
}

/// Appends what was invalidated.
pub(crate) fn put_invalidated(out: &mut Vec<u8>, invalidated: &Invalidated) {
    put_varint(out, invalidated.all().len() as u64);
    for some in invalidated.all() {
        put_keep_invalidated(out, &some.within(&some.slots));
    }
}

/// Reads what [`put_invalidated`] wrote.
pub(crate) fn invalidated(input: &mut Decoder) -> Result<Invalidated, DecodeError> {
    let mut all = Invalidated::default();
    for _ in 0..input.count()? {
        let KeepInvalidated { slots, all: some } = keep_invalidated(input)?;
        all.add(&slots, &some);
    }
    Ok(all)
}

#[cfg(test)]
mod tests;
