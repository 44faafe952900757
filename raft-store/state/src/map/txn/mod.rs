//! Cross-group transactions: the state and steps of two-phase commit within one group.
//!
//! The protocol is that of Gray, "Notes on Data Base Operating Systems" (1978). The last group is the
//! coordinator group. Its log stores the decision, like the primary lock in Percolator (Peng and Dabek, OSDI
//! 2010).
//!
//! | Step | Group | Command |
//! |---|---|---|
//! | 1 | participants | `prepare`: dry-runs the commands, stores the results as write intents, and locks the keys |
//! | 2 | coordinator | `decide`: atomically applies its own commands and records the commit |
//! | 3 | participants | `finish`: applies the write intents and unlocks the keys |
//! | 4 | coordinator | `forget`: deletes the commit record, which no participant needs any more |
//!
//! From step 1 to step 3, no other command may modify a locked key or read one that has a write intent. A
//! locked key does not expire, and a flush removes it only once it is unlocked. All keys therefore stay as
//! the transaction saw them until it takes effect atomically at step 2.
//!
//! A participant that does not learn the outcome queries it (`resolve`). If there is no decision, the
//! coordinator group records an abort, so a late `decide` is rejected. The abort record is kept for
//! [`TXN_ABORT_RECORD_TTL_MS`]; a `decide` older than [`TXN_DECIDED_WITHIN_MS`] is rejected anyway.

mod codec;
pub(super) mod scratch;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_base::key::{Key, NamespaceId};
use quorate_base::limits::{
    TXN_ABORT_RECORD_TTL_MS, TXN_DECIDED_WITHIN_MS, TXN_PREPARED_BYTES_MAX,
    TXN_PREPARED_COLLECTION_BYTES_MAX, TXNS_DECIDED_MAX,
};
use quorate_base::slot::Slot;
use quorate_base::{GroupId, mutant};

use super::fill_lease::has_fill_leases;
use super::{
    Entry, InvalidationTable, KeyEvent, KeyEvents, KeyLocation, KeyRef, KeyView, Keyspace, SlotSet,
    revoke_fill_lease,
};
use crate::command::{Access, Command, Content, Rejection, Txn, TxnId};
use crate::key_hash::KeyHash;

pub(crate) use self::codec::{put_txns, txns};

/// A locked key and its lock holders.
type LockEntry = (Key, Vec<LockHolder>);

/// The state of all cross-group transactions that involve a group.
#[derive(Debug, Clone, Default)]
struct GroupTxns {
    prepared: BTreeMap<TxnId, PreparedTxn>,
    decided: BTreeMap<TxnId, Decision>,

    /// The lock table, indexed by slot and key hash. It is derived from `prepared`.
    locks: BTreeMap<(Slot, KeyHash), Vec<LockEntry>>,
}

/// A transaction that is prepared here and decided by another group.
#[derive(Debug, Clone)]
struct PreparedTxn {
    coordinator: GroupId,
    since_ms: u64,
    /// The size of its commands. It stands for the elements that they add to large collections.
    command_bytes: u64,
    keys: Vec<LockedKey>,
    /// The namespaces flushed since the prepare, by slot. A retried flush may omit slots that it already
    /// covered.
    flushed: BTreeSet<(NamespaceId, Slot)>,
    /// For a slot migration, the slots that the destination takes. Such a transaction has no keys.
    slots: Option<SlotSet>,
    /// The keyspace events to emit at the commit. They are local to the replica, so snapshots do not store them and
    /// [`Self::bytes`] does not count them. A command has only a few, so the size of the prepare limits them.
    events: Vec<KeyEvent>,
}

/// A key of a prepared transaction.
#[derive(Debug, Clone)]
struct LockedKey {
    key: Key,
    /// Whether the key was present. If so, it does not expire while it is locked.
    is_present: bool,
    /// The write intent, if the transaction changes the key. `Some(None)` deletes the key.
    change: Option<Option<Entry>>,
    /// Whether the new entry is a client's distributed lock, which eviction spares.
    is_lock: bool,
}

/// A commit or abort record, with the group time of the decision in ms.
#[derive(Debug, Clone)]
enum Decision {
    /// The transaction committed. These participants may not have finished yet.
    Committed(u64, Vec<GroupId>),
    Aborted(u64),
}

/// A transaction that has locked a key.
#[derive(Debug, Clone, Copy)]
struct LockHolder {
    id: TxnId,
    lock: KeyLock,
}

/// A transaction's lock on a key.
#[derive(Debug, Clone, Copy)]
pub(super) struct KeyLock {
    /// Whether readers must wait, because the key has a write intent or was flushed.
    is_hidden: bool,
    /// Whether the key was present when it was locked, which keeps it from expiring.
    pub(super) is_present: bool,
    since_ms: u64,
}

/// An unfinished transaction that this group's leader must drive to completion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OverdueTxn {
    /// The transaction is prepared here, and the given coordinator group must be queried for its outcome.
    Prepared(TxnId, GroupId),
    /// The transaction committed here. These participants may not have finished yet.
    Committed(TxnId, Vec<GroupId>),
    /// An incoming slot migration or a staged value was abandoned.
    AbandonedCopy(TxnId),
}

impl PreparedTxn {
    /// Returns about how many bytes the transaction takes in memory. This must not depend on which pages are shared,
    /// because that differs between replicas.
    fn bytes(&self) -> usize {
        const KEY_EXTRA_BYTES: usize = 64;
        let value = |locked: &LockedKey| match &locked.change {
            Some(Some(Entry { content: Content::Collection(collection), .. })) => {
                collection.encoded_len().min(TXN_PREPARED_COLLECTION_BYTES_MAX)
            }
            Some(Some(entry)) => entry.value.len(),
            _ => 0,
        };
        let keys =
            self.keys.iter().map(|locked| KEY_EXTRA_BYTES + locked.key.as_bytes().len() + value(locked));
        keys.sum::<usize>().max(self.command_bytes as usize)
    }

    /// Returns whether the transaction writes any key, or a flush removes one when it finishes.
    fn hides_keys(&self) -> bool {
        !self.flushed.is_empty() || self.keys.iter().any(|locked| locked.change.is_some())
    }

    fn has_flushed(&self, key: &Key) -> bool {
        self.flushed.contains(&(key.namespace(), key.slot()))
    }
}

impl GroupTxns {
    /// Adds a prepared transaction and locks its keys. Returns the keys that were not locked before.
    fn lock(&mut self, id: TxnId, txn: PreparedTxn) -> Vec<Key> {
        let mut newly_locked = Vec::new();
        for LockedKey { key, is_present, change, .. } in &txn.keys {
            let is_hidden = change.is_some() && !mutant!(SeePrepared) || txn.has_flushed(key);
            let lock = KeyLock { is_hidden, is_present: *is_present, since_ms: txn.since_ms };
            let holder = LockHolder { id, lock };
            let location = KeyLocation::of(key);
            let bucket = self.locks.entry((location.slot, location.hash)).or_default();
            match bucket.iter_mut().find(|(locked, _)| locked == key) {
                Some((_, holders)) => holders.push(holder),
                None => {
                    bucket.push((key.clone(), vec![holder]));
                    newly_locked.push(key.clone());
                }
            }
        }
        self.prepared.insert(id, txn);
        newly_locked
    }

    /// Removes a prepared transaction and its locks. Returns it, and the keys that are now unlocked.
    fn unlock(&mut self, id: TxnId) -> Option<(PreparedTxn, Vec<Key>)> {
        let txn = self.prepared.remove(&id)?;
        let mut unlocked = Vec::new();
        for LockedKey { key, .. } in &txn.keys {
            let location = KeyLocation::of(key);
            let Some(bucket) = self.locks.get_mut(&(location.slot, location.hash)) else { continue };
            let Some(at) = bucket.iter().position(|(locked, _)| locked == key) else { continue };
            bucket[at].1.retain(|holder| holder.id != id);
            if bucket[at].1.is_empty() {
                unlocked.push(bucket.swap_remove(at).0);
            }
            if bucket.is_empty() {
                self.locks.remove(&(location.slot, location.hash));
            }
        }
        Some((txn, unlocked))
    }

    fn locks_on<'k>(&self, keys: impl Iterator<Item = &'k Key>) -> Self {
        let mut subset = Self::default();
        for key in keys {
            let (at, is_key) = (KeyLocation::of(key), |(locked, _): &&(Key, Vec<LockHolder>)| locked == key);
            let location = (at.slot, at.hash);
            if let Some(locked) = self.locks.get(&location).and_then(|bucket| bucket.iter().find(is_key)) {
                subset.locks.entry(location).or_default().push(locked.clone());
            }
        }
        subset
    }

    fn find(&self, at: KeyLocation<'_>) -> Option<KeyLock> {
        let bucket = self.locks.get(&(at.slot, at.hash))?;
        let (_, holders) = bucket.iter().find(|(key, _)| KeyRef::from(key) == at.key)?;
        holders.iter().map(|holder| holder.lock).reduce(|one, other| KeyLock {
            is_hidden: one.is_hidden || other.is_hidden,
            is_present: one.is_present || other.is_present,
            since_ms: one.since_ms.min(other.since_ms),
        })
    }

    fn is_empty(&self) -> bool {
        self.prepared.is_empty() && self.decided.is_empty()
    }
}

/// The cross-group transactions and outgoing slot migrations that involve a group: their locks, write intents
/// and decisions.
#[derive(Debug, Clone, Default)]
pub struct Transactions {
    /// The transaction state, shared with frozen copies. It is `None` when empty, so that the usual key
    /// command checks only one pointer.
    shared: Option<Arc<GroupTxns>>,
    /// The version that [`Self::last_commit`] returns. Snapshots do not store it.
    last_commit: u64,
}

/// The participant's side of two-phase commit.
impl Transactions {
    /// Locks a transaction's keys until it is decided. `scratch` contains these keys as the transaction would
    /// leave them.
    pub(crate) fn prepare(
        &mut self,
        id: TxnId,
        coordinator: GroupId,
        txn: &Txn,
        scratch: &Keyspace,
        keyspace: &mut Keyspace,
        invalidations: &InvalidationTable,
    ) -> Result<(), Rejection> {
        let view = KeyView::new(keyspace, self, invalidations);
        let uses = txn.commands.iter().flat_map(Command::uses);
        let written: BTreeSet<&Key> =
            uses.filter(|(_, access)| *access != Access::Reads).map(|(key, _)| key).collect();
        let lock_key = |key: &Key| {
            let at = KeyLocation::of(key);
            let (before, after) = (keyspace.stored(at), scratch.stored(at));
            let version = |entry: &Option<Entry>| entry.as_ref().map(|entry| entry.version);
            // A key that was created and removed again needs a write intent too, or a `WATCH` would miss it. It has
            // left a new tombstone version, which may also stem from another key in the slot.
            let was_transient = after.is_none()
                && scratch.slots().tombstone_version(at.slot) > keyspace.version()
                && written.contains(key);
            let change = (was_transient || version(&after) != version(&before)).then_some(after);
            let is_lock = change.is_some() && scratch.is_lock(at);
            LockedKey { key: key.detached(), is_present: view.visible(at).is_some(), change, is_lock }
        };
        // Keys that are only read are locked too. Otherwise they could change before the commit, and the
        // transaction would not be serializable.
        let keys = txn.all_keys().collect::<BTreeSet<_>>().into_iter().map(lock_key);
        let keys: Vec<_> = keys.filter(|locked| !mutant!(ForgetReads) || locked.change.is_some()).collect();
        if self.is_prepared(id) {
            return Err(Rejection::Aborted);
        }
        let (since_ms, flushed) = (keyspace.time_ms(), BTreeSet::new());
        let command_bytes = txn.commands.iter().map(Command::bytes).sum::<usize>() as u64;
        let txn = PreparedTxn {
            coordinator,
            since_ms,
            command_bytes,
            keys,
            flushed,
            slots: None,
            events: Vec::new(),
        };
        let (bytes, prepared_bytes) = (txn.bytes(), self.prepared().map(PreparedTxn::bytes).sum::<usize>());
        // A transaction that exceeds the limit is prepared alone.
        if prepared_bytes > 0 && bytes + prepared_bytes > TXN_PREPARED_BYTES_MAX {
            return Err(Rejection::Locked);
        }
        // Reserve the versions that the dry run assigned, because the reply has already reported them.
        keyspace.skip_to_version(scratch.version());
        mutant!(SeePrepared => for locked in &txn.keys {
            if let Some(change) = &locked.change {
                self.apply_intent(&locked.key, change.clone(), locked.is_lock, keyspace, invalidations);
            }
        });
        for key in self.make_mut().lock(id, txn) {
            keyspace.suspend_expiry(&key);
        }
        Ok(())
    }

    /// Keeps the keyspace events of a prepared transaction until it commits.
    pub(crate) fn defer_events(&mut self, id: TxnId, events: Vec<KeyEvent>) {
        if let Some(txn) = self.make_mut().prepared.get_mut(&id) {
            txn.events = events;
        }
    }

    /// Locks the slots of an outgoing migration until the destination group `coordinator` has decided.
    pub(super) fn prepare_release(
        &mut self,
        id: TxnId,
        coordinator: GroupId,
        slots: SlotSet,
        now_ms: u64,
    ) -> Result<(), Rejection> {
        if self.is_prepared(id) {
            return Err(Rejection::Aborted);
        }
        let txn = PreparedTxn {
            coordinator,
            command_bytes: 0,
            since_ms: now_ms,
            keys: Vec::new(),
            flushed: BTreeSet::new(),
            slots: Some(slots),
            events: Vec::new(),
        };
        self.make_mut().lock(id, txn);
        Ok(())
    }

    /// Commits or rolls back a prepared transaction. For a migration, returns the released slots.
    pub(super) fn finish(
        &mut self,
        id: TxnId,
        commits: bool,
        keyspace: &mut Keyspace,
        invalidations: &InvalidationTable,
        events: &mut KeyEvents,
    ) -> Option<SlotSet> {
        let (txn, unlocked) = Arc::make_mut(self.shared.as_mut()?).unlock(id)?;
        self.tidy();
        for key in &unlocked {
            keyspace.resume_expiry(key);
        }
        let flushed: Vec<&Key> = unlocked.iter().filter(|key| txn.has_flushed(key)).collect();
        if commits && txn.keys.iter().any(|locked| locked.change.is_some()) {
            // A local read may have seen the old entries at a group version above the versions reserved for
            // the new ones. A fresh version shows that these keys have changed since.
            let version = keyspace.next_version();
            for LockedKey { key, change, is_lock, .. } in txn.keys {
                let Some(entry) = change else { continue };
                keyspace.record_tombstone(key.slot(), version);
                self.apply_intent(&key, entry, is_lock, keyspace, invalidations);
            }
            self.last_commit = version;
        }
        for key in flushed {
            keyspace.remove_unlocked(KeyLocation::of(key));
        }
        if commits {
            events.extend(txn.events);
            if has_fill_leases(keyspace) {
                self.revoke_fill_leases(&unlocked, keyspace);
            }
        }
        txn.slots
    }

    /// Revokes the fill leases of the keys that a commit has unlocked. A lease that is part of a transaction is spared,
    /// because it is locked together with its key, and the write intent of that transaction decides its fate.
    fn revoke_fill_leases(&self, unlocked: &[Key], keyspace: &mut Keyspace) {
        let own: BTreeSet<&Key> = unlocked.iter().collect();
        for key in unlocked {
            let lease = key.fill_lease();
            if !own.contains(&lease) && self.key_lock(KeyLocation::of(&lease)).is_none() {
                revoke_fill_lease(keyspace, KeyLocation::of(key));
            }
        }
    }

    /// Gives a key exactly this entry, with its version, or removes it.
    fn apply_intent(
        &self,
        key: &Key,
        entry: Option<Entry>,
        is_lock: bool,
        keyspace: &mut Keyspace,
        invalidations: &InvalidationTable,
    ) {
        let at = KeyLocation::of(key);
        let Some(entry) = entry else { return keyspace.remove_unlocked(at) };
        let created = KeyView::new(keyspace, self, invalidations).visible(at).is_none();
        keyspace.put_entry(at, entry, is_lock, created);
    }

    /// Records a flush for locked keys. They are hidden from now on, and removed once they are unlocked.
    pub(super) fn flush_locked(&mut self, namespace: Option<NamespaceId>, slots: &SlotSet) {
        let is_flushed = |key: &Key| {
            slots.contains(key.slot()) && namespace.is_none_or(|namespace| namespace == key.namespace())
        };
        if !self.prepared().any(|txn| txn.keys.iter().any(|locked| is_flushed(&locked.key))) {
            return;
        }
        let txns = self.make_mut();
        for txn in txns.prepared.values_mut() {
            let flushed = txn.keys.iter().filter(|locked| is_flushed(&locked.key));
            txn.flushed.extend(flushed.map(|locked| (locked.key.namespace(), locked.key.slot())));
        }
        let locked = txns.locks.values_mut().flatten().filter(|(key, _)| is_flushed(key));
        locked.flat_map(|(_, holders)| holders).for_each(|holder| holder.lock.is_hidden = true);
    }

    /// Prepares a keyspace that was just restored with these transactions: its locked keys must not expire.
    pub(super) fn attach(&mut self, keyspace: &mut Keyspace) {
        self.last_commit = keyspace.version();
        let locks = self.shared.iter().flat_map(|txns| txns.locks.values());
        for (key, _) in locks.flatten() {
            keyspace.suspend_expiry(key);
        }
    }

    fn locks_on(&self, keys: &BTreeSet<&Key>) -> Self {
        let locking = self.shared.as_ref().filter(|txns| !txns.locks.is_empty());
        Self { shared: locking.map(|txns| Arc::new(txns.locks_on(keys.iter().copied()))), last_commit: 0 }
    }

    fn make_mut(&mut self) -> &mut GroupTxns {
        Arc::make_mut(self.shared.get_or_insert_default())
    }

    fn tidy(&mut self) {
        self.shared.take_if(|txns| txns.is_empty());
    }
}

/// The coordinator group's side of two-phase commit.
impl Transactions {
    pub(crate) fn check_can_commit(&self, id: TxnId, start_ms: u64, now_ms: u64) -> Result<(), Rejection> {
        let decided = self.shared.as_ref().map(|txns| &txns.decided);
        // Abort records are eventually purged. Rejecting late commits ensures that an aborted transaction
        // cannot commit after that.
        let is_late = now_ms.saturating_sub(start_ms) > TXN_DECIDED_WITHIN_MS;
        if is_late || decided.is_some_and(|decided| decided.contains_key(&id)) {
            return Err(Rejection::Aborted);
        }
        if decided.is_some_and(|decided| decided.len() >= TXNS_DECIDED_MAX) {
            return Err(Rejection::Locked);
        }
        Ok(())
    }

    pub(crate) fn record_commit(&mut self, id: TxnId, participants: &[GroupId], keyspace: &Keyspace) {
        let decision = Decision::Committed(keyspace.time_ms(), participants.to_vec());
        if !mutant!(ForgetDecision) {
            self.make_mut().decided.insert(id, decision);
        }
        self.last_commit = keyspace.version();
    }

    /// Returns whether a transaction committed. An undecided one is aborted.
    pub(crate) fn resolve(&mut self, id: TxnId, now_ms: u64) -> Result<bool, Rejection> {
        let decided = &mut self.make_mut().decided;
        match decided.get(&id) {
            Some(Decision::Committed(..)) => return Ok(true),
            Some(Decision::Aborted(_)) => return Ok(false),
            None => {}
        }
        let is_retained = |decision: &Decision| match decision {
            Decision::Committed(..) => true,
            Decision::Aborted(since_ms) => now_ms.saturating_sub(*since_ms) <= TXN_ABORT_RECORD_TTL_MS,
        };
        decided.retain(|_, decision| is_retained(decision));
        if decided.len() >= TXNS_DECIDED_MAX {
            return Err(Rejection::Locked);
        }
        // The participant will roll back, so the abort must be recorded to reject a later `decide`.
        decided.insert(id, Decision::Aborted(now_ms));
        Ok(false)
    }

    pub(crate) fn forget_decisions(&mut self, ids: &[TxnId]) {
        if self.shared.is_some() {
            let decided = &mut self.make_mut().decided;
            ids.iter().for_each(|id| drop(decided.remove(id)));
            self.tidy();
        }
    }
}

impl Transactions {
    pub(crate) fn is_empty(&self) -> bool {
        self.shared.is_none()
    }

    fn prepared(&self) -> impl Iterator<Item = &PreparedTxn> {
        self.shared.iter().flat_map(|txns| txns.prepared.values())
    }

    pub(super) fn is_prepared(&self, id: TxnId) -> bool {
        self.shared.as_ref().is_some_and(|txns| txns.prepared.contains_key(&id))
    }

    /// Returns the slots that this transaction has released, while it is undecided.
    pub fn released_slots(&self, id: TxnId) -> Option<SlotSet> {
        self.shared.as_ref()?.prepared.get(&id)?.slots.clone()
    }

    pub(super) fn outgoing_slots(&self) -> impl Iterator<Item = &SlotSet> {
        self.prepared().filter_map(|txn| txn.slots.as_ref())
    }

    /// Returns whether any key is locked by a transaction.
    pub fn has_locked_keys(&self) -> bool {
        self.shared.as_ref().is_some_and(|txns| !txns.locks.is_empty())
    }

    /// Returns whether a transaction or slot migration is prepared here and awaits another group's decision.
    pub fn has_prepared_txns(&self) -> bool {
        self.shared.as_ref().is_some_and(|txns| !txns.prepared.is_empty())
    }

    /// Returns whether a participant may still query a commit record here, or a transaction is prepared here.
    pub(crate) fn is_needed_by_others(&self) -> bool {
        let is_open = |decision: &Decision| matches!(decision, Decision::Committed(..));
        let txns = self.shared.as_ref();
        txns.is_some_and(|txns| !txns.prepared.is_empty() || txns.decided.values().any(is_open))
    }

    /// Returns whether the command conflicts with a transaction's lock.
    pub fn is_blocked_by_lock(&self, command: &Command) -> bool {
        mutant!(ReadLockedSources => if command.nested().chain([command]).any(Command::may_be_too_costly) {
            let mut written = command.uses().filter(|(_, access)| *access != Access::Reads);
            return written.any(|(key, _)| self.key_lock(KeyLocation::of(key)).is_some());
        });
        let is_blocked = |(key, access): (&Key, Access)| {
            self.key_lock(KeyLocation::of(key)).is_some_and(|lock| lock.is_hidden || access != Access::Reads)
        };
        self.has_locked_keys() && command.uses().any(is_blocked)
    }

    pub(crate) fn has_locks_in_any(&self, slots: &SlotSet) -> bool {
        self.locked_slots().any(|slot| slots.contains(slot))
    }

    /// Returns the locked keys in these slots.
    pub fn locked_keys_in(&self, slots: &SlotSet) -> Vec<Key> {
        self.locked_keys().map(|(key, _)| key).filter(|key| slots.contains(key.slot())).cloned().collect()
    }

    pub(super) fn has_locks_in(&self, slot: Slot) -> bool {
        self.locked_slots().any(|locked| locked == slot)
    }

    /// Returns the locked keys, each with the entry of its write intent, if any.
    pub(super) fn locked_keys(&self) -> impl Iterator<Item = (&Key, Option<&Entry>)> {
        self.prepared()
            .flat_map(|txn| &txn.keys)
            .map(|locked| (&locked.key, locked.change.as_ref().and_then(Option::as_ref)))
    }

    pub(super) fn locked_slots(&self) -> impl Iterator<Item = Slot> {
        self.shared.iter().flat_map(|txns| txns.locks.keys()).map(|(slot, _)| *slot)
    }

    /// Returns the group time (ms) when the oldest undecided transaction with pending writes was prepared.
    pub fn undecided_since_any(&self) -> Option<u64> {
        self.prepared().filter(|txn| txn.hides_keys()).map(|txn| txn.since_ms).min()
    }

    /// Like [`Self::undecided_since_any`], for the writes to one slot.
    pub fn undecided_since_in(&self, slot: Slot) -> Option<u64> {
        let buckets = self.shared.as_ref()?.locks.range((slot, 0)..=(slot, KeyHash::MAX));
        let holders = buckets.flat_map(|(_, bucket)| bucket).flat_map(|(_, holders)| holders);
        holders.filter(|holder| holder.lock.is_hidden).map(|holder| holder.lock.since_ms).min()
    }

    /// Returns the version at which a cross-group transaction last committed here. After a restore, it is at
    /// least the map's version at that time.
    pub fn last_commit(&self) -> u64 {
        self.last_commit
    }

    /// Returns the unfinished transactions that were prepared or committed at or before `time_ms`.
    pub(super) fn overdue(&self, time_ms: u64) -> Vec<OverdueTxn> {
        let Some(txns) = &self.shared else { return Vec::new() };
        let prepared =
            txns.prepared.iter().filter(|(_, txn)| txn.since_ms <= time_ms && !mutant!(TxnDeadlock));
        let prepared = prepared.map(|(id, txn)| OverdueTxn::Prepared(*id, txn.coordinator));
        let committed = txns.decided.iter().filter_map(|(id, decision)| match decision {
            Decision::Committed(since_ms, groups) if *since_ms <= time_ms => {
                Some(OverdueTxn::Committed(*id, groups.clone()))
            }
            _ => None,
        });

        prepared.chain(committed).collect()
    }

    pub(super) fn key_lock(&self, at: KeyLocation<'_>) -> Option<KeyLock> {
        self.shared.as_ref().filter(|_| !mutant!(ReleaseEarly))?.find(at)
    }

    /// Returns whether readers of this key must wait for a transaction.
    pub(super) fn has_write_intent(&self, at: KeyLocation<'_>) -> bool {
        self.key_lock(at).is_some_and(|lock| lock.is_hidden)
    }
}

impl KeyView<'_> {
    /// If a read of this key at `now_ms` depends on an undecided transaction, returns the group time (ms)
    /// when that was prepared. This is the case if the transaction writes the key or keeps it from expiring.
    pub fn undecided_since(&self, key: &Key, now_ms: u64) -> Option<u64> {
        let lock = self.txns.key_lock(KeyLocation::of(key))?;
        let passed_deadline = || {
            let record = self.keyspace.find(KeyLocation::of(key))?.record;
            record
                .stamp
                .deadline
                .into_iter()
                .chain(record.field_deadline)
                .find(|deadline| *deadline <= now_ms)
        };
        (lock.is_hidden || lock.is_present && passed_deadline().is_some()).then_some(lock.since_ms)
    }
}
