//! Expiry of hash fields (`docs/design/time-and-expiry.md`).
//!
//! A field is *due* once its expiry time has passed. Unlike an expired key, a due field is never hidden,
//! because one version of a key must always have the same content. Instead, the field is removed by a write
//! that gives its key a new version. Due fields are removed before every command on their key, and a
//! limited number of them after every log entry. A linearizable read of the key waits until they are
//! removed.
//!
//! Fields do not expire while a transaction has locked their key, or while the group does not own its slot.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use quorate_primitives::key::Key;
use quorate_primitives::limits::{
    EXPIRED_FIELDS_REMOVED_PER_COMMAND, EXPIRED_FIELDS_REMOVED_PER_ENTRY, EXPIRED_HASHES_PER_ENTRY,
    EXPIRED_REMOVED_PER_COMMAND,
};
use quorate_primitives::time::GroupTime;

use super::{EventClass, KeyLocation, KeyRef, KeyView, RecordValue, SlotSet, Slots, Stamp, TtlMap};
use crate::collection::{Collection, CollectionKind};
use crate::command::{Command, Content};

/// An index of the unlocked hashes that have expiring fields, ordered by their earliest field expiry time.
/// It can be rebuilt, and is not part of a snapshot.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct FieldIndex {
    /// The hashes in slots that the group owns, each with its earliest field expiry time.
    owned: BTreeSet<(GroupTime, Key)>,
    /// The hashes in slots that are migrating, whose fields must not expire here. The source of a migration
    /// sends only the changes since a version that it has already copied, so the destination must not
    /// change its copy.
    unowned: BTreeSet<(GroupTime, Key)>,
}

impl FieldIndex {
    pub(super) fn of(slots: &Slots, owned: &SlotSet) -> Self {
        let mut index = Self::default();
        if !slots.usage().has_field_expiry_times() {
            return index;
        }
        for (slot, table) in slots.tables().filter(|(_, table)| table.usage().has_field_expiry_times()) {
            for found in table.iter() {
                index.change(found.record.key, owned.contains(slot), None, found.record.field_expiry_time);
            }
        }
        index
    }

    pub(super) fn change(
        &mut self,
        key: KeyRef<'_>,
        is_owned: bool,
        before: Option<GroupTime>,
        after: Option<GroupTime>,
    ) {
        if before.is_none() && after.is_none() {
            return;
        }
        let hashes = if is_owned { &mut self.owned } else { &mut self.unowned };
        let key = key.to_key();
        if let Some(expiry_time) = before {
            hashes.remove(&(expiry_time, key.clone()));
        }
        hashes.extend(after.map(|expiry_time| (expiry_time, key)));
    }

    /// Moves each hash to `owned` or `unowned`, after the group's slots have changed to `slots`.
    pub(super) fn set_owned(&mut self, slots: &SlotSet) {
        let mut lost = Vec::new();
        self.owned.retain(|item| {
            let is_owned = slots.contains(item.1.slot());
            if !is_owned {
                lost.push(item.clone());
            }
            is_owned
        });
        for item in std::mem::take(&mut self.unowned).into_iter().chain(lost) {
            let hashes = if slots.contains(item.1.slot()) { &mut self.owned } else { &mut self.unowned };
            hashes.insert(item);
        }
    }

    pub(super) fn discard(&mut self, slots: &SlotSet) {
        self.owned.retain(|(_, key)| !slots.contains(key.slot()));
        self.unowned.retain(|(_, key)| !slots.contains(key.slot()));
    }

    pub(super) fn next_expiry_time(&self) -> Option<GroupTime> {
        self.owned.first().map(|(expiry_time, _)| *expiry_time)
    }

    fn first_due(&self, now_ms: GroupTime) -> Option<&Key> {
        self.owned.first().filter(|(expiry_time, _)| *expiry_time <= now_ms).map(|(_, key)| key)
    }
}

impl KeyView<'_> {
    /// Returns the earliest field expiry time of a key, if it has passed at `now_ms` or at group time,
    /// whichever is later. A `now_ms` of 0 thus means group time. Returns `None` if the key's fields cannot
    /// expire now, because it is locked or its slot is not owned.
    pub(crate) fn fields_due_since(&self, key: KeyRef<'_>, now_ms: GroupTime) -> Option<GroupTime> {
        let now_ms = now_ms.max(self.keyspace.time_ms());
        // This saves the lookup unless some field in the group is due.
        self.keyspace.field_index().first_due(now_ms)?;
        let at = KeyLocation::from(key);
        let expiry_time = self.keyspace.find(at)?.record.field_expiry_time?;
        (expiry_time <= now_ms && self.keyspace.owns(at.slot) && self.txns.key_lock(at).is_none())
            .then_some(expiry_time)
    }
}

impl TtlMap {
    /// Removes all due fields from the keys of a command.
    pub(crate) fn expire_fields_of(&mut self, command: &Command) {
        let mut unlimited = usize::MAX;
        self.expire_fields_within(command, &mut unlimited);
    }

    /// Removes due fields from the keys of a command, and subtracts their number from `budget`. Returns
    /// `false` if some are left.
    pub(super) fn expire_fields_within(&mut self, command: &Command, budget: &mut usize) -> bool {
        // `keeps_due_fields` is set for the commit of a script that had locked its hashes, which must find
        // them as the script read them.
        if self.keeps_due_fields || self.keyspace.field_index().first_due(self.time_ms()).is_none() {
            return true;
        }
        for key in command.keys() {
            if *budget > 0 && self.view().fields_due_since(key.into(), GroupTime::ZERO).is_some() {
                *budget -= self.expire_fields(key, *budget);
            }
            if *budget == 0 && self.view().fields_due_since(key.into(), GroupTime::ZERO).is_some() {
                return false;
            }
        }
        true
    }

    /// Removes a limited number of due fields after `commands` commands were applied, in the order of each
    /// hash's earliest expiry time and then of the keys.
    pub(super) fn remove_expired_fields(&mut self, commands: usize) {
        let mut budget = EXPIRED_FIELDS_REMOVED_PER_ENTRY + commands * EXPIRED_FIELDS_REMOVED_PER_COMMAND;
        for _ in 0..EXPIRED_HASHES_PER_ENTRY + commands * EXPIRED_REMOVED_PER_COMMAND {
            let first = self.keyspace.field_index().first_due(self.time_ms());
            let Some(key) = first.filter(|_| budget > 0).cloned() else { return };
            budget -= self.expire_fields(&key, budget);
        }
    }

    /// Removes up to `max` due fields of an unlocked key. Returns their number, or 0 if the whole key was
    /// removed.
    fn expire_fields(&mut self, key: &Key, max: usize) -> usize {
        let at = KeyLocation::of(key);
        let now_ms = self.time_ms();
        let Some(found) = self.keyspace.find(at) else { return 0 };
        let stamp = found.record.stamp;
        let is_large = found.record.is_large();

        // An invalidation by prefix or tag hides only older versions, so a new version would make an
        // invalidated key visible again.
        if self.invalidations.is_invalidated(&found) {
            self.keyspace.remove_unlocked(at);
            return 0;
        }
        if stamp.is_expired(now_ms) {
            self.keyspace.expire(at);
            self.events.emit(key, EventClass::Expired, "expired");
            return 0;
        }

        let Some(mut after) = found.collection().map(|collection| collection.into_owned()) else { return 0 };
        self.events.emit(key, EventClass::Collection(CollectionKind::Hash), "hexpired");
        if matches!(&after, Collection::Hash(hash) if hash.count_expired(now_ms) == hash.len()) {
            self.keyspace.expire(at);
            self.events.emit(key, EventClass::Generic, "del");
            return 0;
        }

        let remove = |collection: &mut Collection| match collection {
            Collection::Hash(hash) => hash.remove_expired(now_ms, max),
            _ => 0,
        };
        let stored = if is_large { self.keyspace.large_collection(at) } else { None };
        let count = match stored {
            // A large hash is modified in place, after its copy-on-write clone is dropped. Modifying a
            // clone would copy hundreds of page pointers.
            Some(stored) => {
                drop(after);
                let count = remove(stored);
                after = stored.clone();
                count
            }
            None => remove(&mut after),
        };

        // The modification time is not changed. Otherwise a mirror (a process that copies changes to
        // another cluster) would treat the expiry as a newer write, which would win over the writes of
        // clients.
        let stamp = Stamp { version: self.keyspace.next_version(), ..stamp };
        self.keyspace.put(at, &stamp, &Content::Collection(after), RecordValue::NONE, false);
        count
    }
}
