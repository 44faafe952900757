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
    TXN_ABORT_RECORD_TTL_MS, TXN_DECIDED_WITHIN_MS, TXN_PREPARED_BYTES_MAX, TXN_PREPARED_SLACK_BYTES,
    TXNS_DECIDED_MAX,
};
use quorate_base::slot::Slot;
use quorate_base::{GroupId, mutant};

pub(crate) use self::codec::{put_txns, txns};
use super::expiry_index::ExpiryItem;
use super::hash::KeyHash;
use super::migration::IncomingSlots;
use super::{Entry, EventClass, KeyLocation, KeyRef, RecordValue, SlotSet, Stamp, TtlMap};
use crate::command::{Access, Command, Condition, Rejection, Txn, TxnId};

/// A locked key and its lock holders.
type LockEntry = (Key, Vec<LockHolder>);

/// The state of all cross-group transactions that involve a group.
#[derive(Debug, Clone, Default)]
pub(crate) struct GroupTxns {
    pub(super) prepared: BTreeMap<TxnId, PreparedTxn>,
    decided: BTreeMap<TxnId, Decision>,
    /// The incoming slot migration, if any.
    pub(super) incoming: Option<IncomingSlots>,
    /// The lock table, indexed by slot and key hash. It is derived from `prepared`.
    locks: BTreeMap<(Slot, KeyHash), Vec<LockEntry>>,
}

/// A transaction that is prepared here and decided by another group.
#[derive(Debug, Clone)]
pub(super) struct PreparedTxn {
    pub(super) coordinator: GroupId,
    /// The group time at which it was prepared, ms.
    pub(super) since_ms: u64,
    pub(super) keys: Vec<LockedKey>,
    /// The namespaces flushed since the prepare, by slot. A retried flush may omit slots that it already
    /// covered.
    pub(super) flushed: BTreeSet<(NamespaceId, Slot)>,
    /// For a slot migration, the slots that the destination takes. Such a transaction has no keys.
    pub(super) slots: Option<SlotSet>,
}

/// A key of a prepared transaction.
#[derive(Debug, Clone)]
pub(super) struct LockedKey {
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
    /// The transaction was aborted.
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
    /// The group time at which the first holder was prepared, ms.
    since_ms: u64,
}

/// An unfinished transaction that this group's leader must drive to completion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OverdueTxn {
    /// The transaction is prepared here, and the given coordinator group must be queried for its outcome.
    Prepared(TxnId, GroupId),
    /// The transaction committed here. These participants may not have finished yet.
    Committed(TxnId, Vec<GroupId>),
    /// An incoming slot migration was abandoned.
    AbandonedCopy(TxnId),
}

impl PreparedTxn {
    /// Returns about how many bytes the transaction takes in memory and in a snapshot.
    fn bytes(&self) -> usize {
        const KEY_EXTRA_BYTES: usize = 64;
        let value =
            |locked: &LockedKey| locked.change.iter().flatten().map(Entry::stored_bytes).sum::<usize>();
        self.keys.iter().map(|locked| KEY_EXTRA_BYTES + locked.key.as_bytes().len() + value(locked)).sum()
    }

    /// Returns whether the transaction writes any key, or a flush removes one when it finishes.
    fn hides_keys(&self) -> bool {
        !self.flushed.is_empty() || self.keys.iter().any(|locked| locked.change.is_some())
    }

    /// Returns whether a key of the transaction was flushed meanwhile.
    fn has_flushed(&self, key: &Key) -> bool {
        self.flushed.contains(&(key.namespace(), key.slot()))
    }
}

impl GroupTxns {
    /// Adds a prepared transaction and locks its keys. Returns the keys that were not locked before.
    pub(super) fn lock(&mut self, id: TxnId, txn: PreparedTxn) -> Vec<Key> {
        let mut newly_locked = Vec::new();
        for LockedKey { key, is_present, change, .. } in &txn.keys {
            let is_hidden = change.is_some() && !mutant!(SeePrepared) || txn.has_flushed(key);
            let holder = LockHolder {
                id,
                lock: KeyLock { is_hidden, is_present: *is_present, since_ms: txn.since_ms },
            };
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

    /// Returns a copy that contains only the locks on these keys.
    pub(super) fn locks_on<'k>(&self, keys: impl Iterator<Item = &'k Key>) -> Self {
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
        self.prepared.is_empty() && self.decided.is_empty() && self.incoming.is_none()
    }
}

/// The participant's side of two-phase commit.
impl TtlMap {
    /// Locks a transaction's keys until it is decided. `scratch` contains these keys as the transaction would
    /// leave them.
    pub(crate) fn prepare_txn(
        &mut self,
        id: TxnId,
        coordinator: GroupId,
        txn: &Txn,
        scratch: &Self,
    ) -> Result<(), Rejection> {
        let lock_key = |key: &Key| {
            let (before, after) = (self.stored(KeyLocation::of(key)), scratch.stored(KeyLocation::of(key)));
            let version = |entry: &Option<Entry>| entry.as_ref().map(|entry| entry.version);
            let change = (version(&after) != version(&before)).then_some(after);
            let is_lock = change.is_some() && scratch.is_lock(KeyLocation::of(key));
            LockedKey {
                key: key.detached(),
                is_present: self.visible(KeyLocation::of(key)).is_some(),
                change,
                is_lock,
            }
        };
        // Keys that are only read are locked too. Otherwise they could change before the commit, and the
        // transaction would not be serializable.
        let keys = txn.all_keys().collect::<BTreeSet<_>>().into_iter().map(lock_key);
        let keys: Vec<_> = keys.filter(|locked| !mutant!(ForgetReads) || locked.change.is_some()).collect();
        if self.state.txns.as_ref().is_some_and(|txns| txns.prepared.contains_key(&id)) {
            return Err(Rejection::Aborted);
        }
        let (since_ms, flushed) = (self.time_ms(), BTreeSet::new());
        let txn = PreparedTxn { coordinator, since_ms, keys, flushed, slots: None };
        let others = self.state.txns.iter().flat_map(|txns| txns.prepared.values());
        let (bytes, prepared_bytes) = (txn.bytes(), others.map(PreparedTxn::bytes).sum::<usize>());
        // A single collection may be larger than the limit. It must stay writable, so it is prepared alone.
        let changed = txn.keys.iter().filter_map(|locked| locked.change.as_ref()?.as_ref());
        let largest_collection =
            changed.map(|entry| entry.stored_bytes() - entry.value.len()).max().unwrap_or(0);
        if bytes > TXN_PREPARED_BYTES_MAX.max(largest_collection + TXN_PREPARED_SLACK_BYTES) {
            return Err(Rejection::TooLarge);
        }
        if prepared_bytes > 0 && bytes + prepared_bytes > TXN_PREPARED_BYTES_MAX {
            return Err(Rejection::Locked);
        }
        // Reserve the versions that the dry run assigned, because the reply has already reported them.
        self.state.header.version = scratch.version();
        mutant!(SeePrepared => for locked in &txn.keys {
            locked.change.iter().for_each(|change| self.replace(KeyLocation::of(&locked.key), change.clone(), locked.is_lock));
        });
        for key in self.txns_mut().lock(id, txn) {
            self.suspend_expiry(&key);
        }
        Ok(())
    }

    /// Commits or aborts a prepared transaction, and unlocks its keys and slots. An abort also drops the keys
    /// staged for it.
    pub(crate) fn finish_txn(&mut self, id: TxnId, commits: bool) {
        if self.state.txns.is_none() {
            return;
        }
        if !commits {
            self.drop_staged(Some(id));
        }
        let Some((txn, unlocked)) = self.txns_mut().unlock(id) else { return self.tidy_txns() };
        self.tidy_txns();
        if let Some(slots) = &txn.slots {
            self.finish_release(slots, commits);
        }
        // Locked keys were taken out of the expiry index. They may expire again now.
        for key in &unlocked {
            let (at, deadline) =
                (KeyLocation::of(key), self.stored(KeyLocation::of(key)).and_then(|entry| entry.deadline));
            deadline
                .into_iter()
                .for_each(|deadline| self.expiry_index.insert(ExpiryItem::new(deadline, at.slot, at.hash)));
        }
        let flushed: Vec<&Key> = unlocked.iter().filter(|key| txn.has_flushed(key)).collect();
        let changes =
            txn.keys.into_iter().filter_map(|locked| Some((locked.key, locked.change?, locked.is_lock)));
        let mut changes = changes.filter(|_| commits).peekable();
        if changes.peek().is_some() {
            // A local read may have seen the old entries at a group version above the versions reserved for
            // the new ones. A fresh version shows that these keys have changed since.
            let version = self.next_version();
            for (key, entry, is_lock) in changes {
                self.state.slots.record_tombstone(key.slot(), version);
                match &entry {
                    Some(entry) => self.emit_write_event(KeyLocation::of(&key), &entry.content),
                    None => self.emit_event(KeyLocation::of(&key), EventClass::Generic, "del"),
                }
                self.replace(KeyLocation::of(&key), entry, is_lock);
            }
            self.last_cross_group_commit = version;
        }
        flushed.into_iter().for_each(|key| self.remove_unlocked(KeyLocation::of(key)));
        unlocked.iter().filter(|_| commits).for_each(|key| self.revoke_fill_lease(KeyLocation::of(key)));
    }

    /// Records a flush for locked keys. They are hidden from now on, and removed once they are unlocked.
    pub(super) fn flush_locked(&mut self, namespace: Option<NamespaceId>, slots: &SlotSet) {
        let mut prepared = self.state.txns.iter().flat_map(|txns| txns.prepared.values());
        let is_flushed = |key: &Key| {
            slots.contains(key.slot()) && namespace.is_none_or(|namespace| namespace == key.namespace())
        };
        if !prepared.any(|txn| txn.keys.iter().any(|locked| is_flushed(&locked.key))) {
            return;
        }
        let txns = self.txns_mut();
        for txn in txns.prepared.values_mut() {
            let flushed = txn.keys.iter().filter(|locked| is_flushed(&locked.key));
            txn.flushed.extend(flushed.map(|locked| (locked.key.namespace(), locked.key.slot())));
        }
        let locked = txns.locks.values_mut().flatten().filter(|(key, _)| is_flushed(key));
        locked.flat_map(|(_, holders)| holders).for_each(|holder| holder.lock.is_hidden = true);
    }
}

/// The coordinator group's side of two-phase commit.
impl TtlMap {
    /// Checks that a transaction may still commit.
    pub(crate) fn check_can_commit(&self, id: TxnId, start_ms: u64) -> Result<(), Rejection> {
        let decided = self.state.txns.as_ref().map(|txns| &txns.decided);
        // Abort records are eventually purged. Rejecting late commits ensures that an aborted transaction
        // cannot commit after that.
        let is_late = self.time_ms().saturating_sub(start_ms) > TXN_DECIDED_WITHIN_MS;
        if is_late || decided.is_some_and(|decided| decided.contains_key(&id)) {
            return Err(Rejection::Aborted);
        }
        if decided.is_some_and(|decided| decided.len() >= TXNS_DECIDED_MAX) {
            return Err(Rejection::Locked);
        }
        Ok(())
    }

    /// Writes the commit record of a transaction.
    pub(crate) fn record_commit(&mut self, id: TxnId, participants: &[GroupId]) {
        let decision = Decision::Committed(self.time_ms(), participants.to_vec());
        if !mutant!(ForgetDecision) {
            self.txns_mut().decided.insert(id, decision);
        }
        self.last_cross_group_commit = self.version();
    }

    /// Returns whether a transaction committed. An undecided one is aborted.
    pub(crate) fn resolve(&mut self, id: TxnId) -> Result<bool, Rejection> {
        let now_ms = self.time_ms();
        let decided = &mut self.txns_mut().decided;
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

    /// Deletes the commit records of these transactions.
    pub(crate) fn forget_decisions(&mut self, ids: &[TxnId]) {
        if self.state.txns.is_some() {
            let decided = &mut self.txns_mut().decided;
            ids.iter().for_each(|id| drop(decided.remove(id)));
            self.tidy_txns();
        }
    }
}

/// Queries on locks and transactions.
impl TtlMap {
    /// Returns whether any key is locked by a transaction.
    pub fn has_locked_keys(&self) -> bool {
        self.state.txns.as_ref().is_some_and(|txns| !txns.locks.is_empty())
    }

    /// Returns whether a transaction or slot migration is prepared here and awaits another group's decision.
    pub fn has_prepared_txns(&self) -> bool {
        self.state.txns.as_ref().is_some_and(|txns| !txns.prepared.is_empty())
    }

    /// Returns whether the group has any transaction state: prepared transactions, decision records or staged
    /// slots.
    pub fn has_txns(&self) -> bool {
        self.state.txns.is_some()
    }

    /// Returns whether a participant may still query a commit record here, or a transaction is prepared here.
    pub(crate) fn is_needed_by_others(&self) -> bool {
        let is_open = |decision: &Decision| matches!(decision, Decision::Committed(..));
        let txns = self.state.txns.as_ref();
        txns.is_some_and(|txns| !txns.prepared.is_empty() || txns.decided.values().any(is_open))
    }

    /// Returns whether the command conflicts with a transaction's lock.
    pub fn is_blocked_by_lock(&self, command: &Command) -> bool {
        let is_blocked = |(key, access): (&Key, Access)| {
            self.key_lock(KeyLocation::of(key)).is_some_and(|lock| lock.is_hidden || access != Access::Reads)
        };
        self.has_locked_keys() && command.uses().any(is_blocked)
    }

    /// Returns whether any of these slots has a locked key.
    pub(crate) fn has_locks_in_any(&self, slots: &SlotSet) -> bool {
        self.locked_slots().any(|slot| slots.contains(slot))
    }

    /// Returns whether this slot has a locked key.
    pub(super) fn has_locks_in(&self, slot: Slot) -> bool {
        self.locked_slots().any(|locked| locked == slot)
    }

    /// Returns the locked keys, each with the entry of its write intent, if any.
    pub(super) fn locked_keys(&self) -> impl Iterator<Item = (&Key, Option<&Entry>)> {
        let prepared = self.state.txns.iter().flat_map(|txns| txns.prepared.values());
        prepared
            .flat_map(|txn| &txn.keys)
            .map(|locked| (&locked.key, locked.change.as_ref().and_then(Option::as_ref)))
    }

    pub(super) fn locked_slots(&self) -> impl Iterator<Item = Slot> {
        self.state.txns.iter().flat_map(|txns| txns.locks.keys()).map(|(slot, _)| *slot)
    }

    /// Returns whether a key meets a condition now. It does not if the group does not own the slot.
    pub fn meets(&self, key: &Key, condition: Condition) -> bool {
        self.admit(KeyLocation::of(key), condition).is_ok()
    }

    /// If a read of this key at `now_ms` depends on an undecided transaction, returns the group time (ms)
    /// when that was prepared. This is the case if the transaction writes the key or keeps it from expiring.
    pub fn undecided_since(&self, key: &Key, now_ms: u64) -> Option<u64> {
        let lock = self.key_lock(KeyLocation::of(key))?;
        let passed_deadline =
            || self.stored(KeyLocation::of(key))?.deadline.filter(|deadline| *deadline <= now_ms);
        (lock.is_hidden || lock.is_present && passed_deadline().is_some()).then_some(lock.since_ms)
    }

    /// Returns the group time (ms) when the oldest undecided transaction with pending writes was prepared.
    pub fn undecided_since_any(&self) -> Option<u64> {
        let prepared = self.state.txns.iter().flat_map(|txns| txns.prepared.values());
        prepared.filter(|txn| txn.hides_keys()).map(|txn| txn.since_ms).min()
    }

    /// Returns the version at which a cross-group transaction last committed here. After a restore, it is at
    /// least the map's version at that time.
    pub fn last_cross_group_commit(&self) -> u64 {
        self.last_cross_group_commit
    }

    /// Returns the unfinished transactions that were prepared or committed at or before `time_ms`.
    pub fn overdue(&self, time_ms: u64) -> Vec<OverdueTxn> {
        let Some(txns) = &self.state.txns else { return Vec::new() };
        let prepared =
            txns.prepared.iter().filter(|(_, txn)| txn.since_ms <= time_ms && !mutant!(TxnDeadlock));
        let prepared = prepared.map(|(id, txn)| OverdueTxn::Prepared(*id, txn.coordinator));
        let committed = txns.decided.iter().filter_map(|(id, decision)| match decision {
            Decision::Committed(since_ms, groups) if *since_ms <= time_ms => {
                Some(OverdueTxn::Committed(*id, groups.clone()))
            }
            _ => None,
        });
        let copied = self.abandoned_copy().map(OverdueTxn::AbandonedCopy);
        prepared.chain(committed).chain(copied).collect()
    }

    /// Returns the combined lock on a key, if it is locked.
    pub(super) fn key_lock(&self, at: KeyLocation<'_>) -> Option<KeyLock> {
        self.state.txns.as_ref().filter(|_| !mutant!(ReleaseEarly))?.find(at)
    }

    /// Returns whether readers of this key must wait for a transaction.
    pub(super) fn has_write_intent(&self, at: KeyLocation<'_>) -> bool {
        self.key_lock(at).is_some_and(|lock| lock.is_hidden)
    }
}

impl TtlMap {
    pub(super) fn txns_mut(&mut self) -> &mut GroupTxns {
        Arc::make_mut(self.state.txns.get_or_insert_default())
    }

    fn tidy_txns(&mut self) {
        self.state.txns.take_if(|txns| txns.is_empty());
    }

    /// Returns the entry of a key, even if it has expired.
    pub(super) fn stored(&self, at: KeyLocation<'_>) -> Option<Entry> {
        self.state.slots.get(at.slot, at.hash, at.key).map(|found| found.to_entry())
    }

    /// Returns whether a key is stored as a client's distributed lock, even if it has expired.
    pub(super) fn is_lock(&self, at: KeyLocation<'_>) -> bool {
        self.state.slots.get(at.slot, at.hash, at.key).is_some_and(|found| found.record.stamp.is_lock)
    }

    /// Gives a key exactly this entry, with its version.
    fn replace(&mut self, at: KeyLocation<'_>, entry: Option<Entry>, is_lock: bool) {
        let Some(Entry { value, content, version, deadline, created_ms, modified_ms, .. }) = entry else {
            return self.remove_unlocked(at);
        };
        let is_created = self.visible(at).is_none();
        let stamp = Stamp { version, deadline, created_ms, modified_ms, is_lock };
        self.put(at, &stamp, &content, RecordValue::Owned(value), is_created);
    }

    /// Removes a locked key from the expiry index, so that it cannot expire.
    fn suspend_expiry(&mut self, key: &Key) {
        let at = KeyLocation::of(key);
        if let Some(deadline) = self.stored(at).and_then(|entry| entry.deadline) {
            self.expiry_index.remove(ExpiryItem::new(deadline, at.slot, at.hash));
        }
    }

    /// Removes all locked keys of a restored map from the expiry index.
    pub(super) fn suspend_expiry_of_locked_keys(&mut self) {
        let locked = self.state.txns.iter().flat_map(|txns| txns.locks.values());
        let keys: Vec<Key> = locked.flatten().map(|(key, _)| key.clone()).collect();
        keys.iter().for_each(|key| self.suspend_expiry(key));
    }
}
