//! Computes the replies and the write intents of a cross-group transaction that prepares, without changing
//! any key. A *write intent* is the new state that a key gets if the transaction commits.
//!
//! In general, the commands run on a *scratch map*, which is a temporary copy of their keys, and the
//! changes there become the intents. The two most frequent commands need no copy: a read of a key that the
//! transaction does not change, and an unconditional `SET` of a small string to a key that it does not use
//! otherwise. Either way, an intent is a complete entry, so applying it cannot fail and does not depend on
//! when that happens.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::swap;

use bytes::Bytes;
use quorate_primitives::key::Key;
use quorate_primitives::limits::DETACHED_BYTES_MAX;
use quorate_primitives::mutant;

use super::{Intent, LockedKey};
use crate::command::{Command, Condition, Content, Get, PfCount, Reply, Set, Txn, Written};
use crate::map::fill_lease::revoke_fill_lease;
use crate::map::keyspace::Deletion;
use crate::map::{Entry, KeyLocation, TtlMap};

/// What a transaction does with a key, which decides whether the key must be copied to the scratch map.
#[derive(Debug)]
enum KeyUse {
    Read,
    /// A single unconditional `SET` is the key's only use. Contains the write intent once the command has
    /// run.
    Overwritten(Option<Entry>),
    Copied,
}

impl KeyUse {
    fn add(&mut self, other: &Self) {
        if !matches!((&*self, other), (Self::Read, Self::Read)) {
            *self = Self::Copied;
        }
    }
}

/// The effects of a transaction's commands so far.
#[derive(Debug)]
pub(crate) struct Intents<'t> {
    uses: BTreeMap<&'t Key, KeyUse>,
    /// Contains the copied keys. It also assigns all versions, and records the keyspace events.
    pub(crate) scratch: TtlMap,
}

impl<'t> Intents<'t> {
    /// Sets up the execution of a transaction, and copies the keys that need it to the scratch map. The
    /// group must own all keys.
    pub(crate) fn new(txn: &'t Txn, map: &mut TtlMap) -> Self {
        let has_events = map.events().is_enabled();
        let mut uses: BTreeMap<&Key, KeyUse> = BTreeMap::new();
        let mut add = |key, own: KeyUse| {
            uses.entry(key).and_modify(|earlier| earlier.add(&own)).or_insert(own);
        };
        for (key, _) in &txn.watched {
            add(key, KeyUse::Copied);
        }
        for command in &txn.commands {
            match command {
                Command::Get(Get { key, .. }) | Command::PfCount(PfCount { key }) => add(key, KeyUse::Read),
                // With keyspace events enabled, a `SET` runs on the scratch map, which records its events.
                Command::Set(set) if is_plain(set) && !has_events => add(&set.key, KeyUse::Overwritten(None)),
                other => {
                    for (key, _) in other.own_keys() {
                        add(key, KeyUse::Copied);
                    }
                }
            }
        }
        let copied = uses.iter().filter(|(_, used)| matches!(used, KeyUse::Copied));
        let mut scratch = map.scratch_copy(&copied.map(|(key, _)| *key).collect::<BTreeSet<_>>());
        scratch.events().enable(has_events);
        scratch.keyspace.track_deletions();
        Self { uses, scratch }
    }

    /// Runs the transaction's next command. Its reply and work are charged to the budget of `map`, even if
    /// it runs on the scratch map.
    pub(crate) fn run(&mut self, command: &Command, map: &mut TtlMap) -> Reply {
        match (command, command.key().and_then(|key| self.uses.get_mut(key))) {
            (Command::Get(_) | Command::PfCount(_), Some(KeyUse::Read)) => command.apply(None, map),
            (Command::Set(set), Some(KeyUse::Overwritten(intent))) => {
                let (entry, written) = overwrite(set, map, &mut self.scratch);
                *intent = Some(entry);
                Reply::Written(written)
            }
            _ => {
                swap(&mut map.budget, &mut self.scratch.budget);
                let reply = command.apply(None, &mut self.scratch);
                swap(&mut map.budget, &mut self.scratch.budget);
                reply
            }
        }
    }

    /// Takes all keys of the transaction in ascending order, with their write intents.
    pub(super) fn take_keys(&mut self, map: &TtlMap) -> Vec<LockedKey> {
        let scratch = &self.scratch.keyspace;
        let mut keys = Vec::with_capacity(self.uses.len());
        for (key, used) in std::mem::take(&mut self.uses) {
            let at = KeyLocation::of(key);
            let before = map.keyspace.find(at);
            let change = match used {
                KeyUse::Read => None,
                KeyUse::Overwritten(entry) => entry.map(Intent::Put),
                KeyUse::Copied => {
                    let old_version = before.as_ref().map(|found| found.record.stamp.version);
                    let written =
                        scratch.find(at).filter(|found| Some(found.record.stamp.version) != old_version);
                    match (written, scratch.deletion(key)) {
                        (Some(found), _) => Some(Intent::Put(found.to_entry())),
                        (None, Some(Deletion::Removed(version))) => Some(Intent::Delete { version }),
                        (None, Some(Deletion::Absent)) if mutant!(DeleteAbsentLeavesNoIntent) => None,
                        (None, Some(Deletion::Absent)) => Some(Intent::DeleteAbsent),
                        (None, _) => None,
                    }
                }
            };

            let is_probable_lock = matches!(change, Some(Intent::Put(_))) && scratch.is_probable_lock(at);
            let is_present = before.is_some_and(|found| map.view().is_alive(&found));
            keys.push(LockedKey { key: key.detached(), is_present, change, is_probable_lock });
        }

        keys
    }
}

fn is_plain(set: &Set) -> bool {
    set.condition == Condition::None
        && matches!(set.content, Content::Octets | Content::Text)
        && set.value.len() < DETACHED_BYTES_MAX
}

/// Returns the entry that a plain `SET` would write, and its reply.
fn overwrite(set: &Set, map: &TtlMap, scratch: &mut TtlMap) -> (Entry, Written) {
    let at = KeyLocation::of(&set.key);
    let now_ms = map.time_ms();
    let keyspace = &mut scratch.keyspace;
    let current = map.view().visible(at).map(|found| found.record.stamp);
    let expiry_time =
        map.keyspace.cap_expiry_time(at, &set.value, keyspace.expiry_time(at, set.expiry, current));
    let version = keyspace.next_version();
    let len = set.value.len() as u64;
    revoke_fill_lease(keyspace, at);
    let entry = Entry {
        // Copy the value. The command's value shares the buffer of its log entry, and would keep that whole
        // buffer in memory.
        value: Bytes::copy_from_slice(&set.value),
        len,
        content: set.content.clone(),
        version,
        expiry_time,
        created_ms: current.map_or(now_ms, |stamp| stamp.created_ms),
        modified_ms: now_ms,
    };
    (entry, Written { version, created: current.is_none(), expiry_time, value: None, len })
}
