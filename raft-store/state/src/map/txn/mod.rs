//! Cross-group transactions: the state and steps of a commit within one group
//! (`docs/design/transactions.md`).
//!
//! The protocol is CockroachDB's parallel commit (Taft et al., SIGMOD 2020, section 3.1.1). The
//! *coordinator* is the node that drives a transaction, and the *participants* are the groups of its keys.
//! A transaction commits when all its participants have prepared, so no log has to store a decision before
//! the client gets its reply.
//!
//! | Step | Command |
//! |---|---|
//! | 1 | `prepare`: computes the results, stores them as invisible write intents, and locks the keys |
//! | 2 | `finish`: applies the write intents, unlocks the keys, and records the commit |
//! | 3 | `forget`: deletes the commit record, once all participants have finished |
//!
//! From step 1 to step 2, no other command may modify a locked key or read one that has a write intent. A
//! locked key does not expire, and a flush removes it only once it is unlocked. All keys therefore stay as
//! the transaction saw them until it takes effect atomically with its last prepare. If the expiry time of a
//! locked key passes, its readers must wait for the outcome.
//!
//! A participant that does not learn the outcome acts as a *resolver*: it queries all participants
//! (`resolve`). A group that has not prepared by then records an abort, so that it rejects a late
//! `prepare`. The abort record is kept for [`TXN_ABORT_RECORD_TTL_MS`]; a `prepare` older than
//! [`TXN_DECIDED_WITHIN_MS`] is rejected anyway.
//!
//! If one participant does not respond, the coordinator can send `abort` to another participant. That
//! succeeds only if no resolver has found the transaction prepared there.
//!
//! A slot migration uses the same records. The source prepares, and the destination records the commit when
//! it takes the slots.
//!
//! Times are in group time. A *revision* is a value of the group's version counter. `mutant!` marks a
//! deliberate bug that tests must detect; normal builds do not contain it.

mod codec;
mod intents;
pub(super) mod scratch;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quorate_primitives::key::{IDEMPOTENCY_RECORDS, Key, NamespaceId, has_records};
use quorate_primitives::limits::{
    SMALL_COLLECTION_BYTES_MAX, TXN_ABORT_RECORD_TTL_MS, TXN_DECIDED_WITHIN_MS, TXN_PREPARED_BYTES_MAX,
    TXN_PREPARED_COLLECTION_BYTES_MAX, TXNS_DECIDED_MAX,
};
use quorate_primitives::slot::Slot;
use quorate_primitives::time::GroupTime;
use quorate_primitives::{GroupId, mutant};

use super::keyspace::KeyWrite;
use super::{
    Entry, FoundRecord, KeyEvent, KeyEvents, KeyLocation, KeyRef, KeyView, Keyspace, LockHandling, Lookup,
    RecordValue, Revision, SlotSet, Stamp, TtlMap,
};
use crate::command::{Access, Command, Content, Prepare, ProposalId, Rejection, TxnId};
use crate::key_hash::KeyHash;

pub(crate) use self::codec::{put_txns, txns};
pub(crate) use self::intents::Intents;

/// A locked key and its lock holders.
type LockEntry = (Key, Vec<LockHolder>);

/// The state of all cross-group transactions that involve a group.
#[derive(Debug, Clone, Default)]
struct GroupTxns {
    prepared: BTreeMap<TxnId, PreparedTxn>,
    decided: BTreeMap<TxnId, Decision>,

    /// The lock table, indexed by slot and key hash. It is derived from `prepared`.
    locks: BTreeMap<(Slot, KeyHash), Vec<LockEntry>>,
    /// The abort records by their time. It is derived from `decided`.
    aborts: BTreeSet<(GroupTime, TxnId)>,
    /// The sum of [`PreparedTxn::bytes`].
    prepared_bytes: usize,
}

/// A transaction that is prepared here and has not finished.
#[derive(Debug, Clone, Default)]
struct PreparedTxn {
    /// The groups on which the transaction's outcome depends.
    participants: Vec<GroupId>,
    /// The group time of the prepare.
    since_ms: GroupTime,
    /// Whether a resolver has found the transaction prepared here. The resolver may then commit it, so the
    /// coordinator may no longer abort it.
    is_queried: bool,
    /// The size of the transaction's commands. A write intent on a large collection shares most pages with
    /// the stored one, so this size estimates the memory of the elements that the commands add.
    command_bytes: u64,
    /// The locked keys, in ascending order.
    keys: Vec<LockedKey>,
    /// The results of the [delegated](crate::command::Delegated) proposals (requests that the coordinator
    /// commits on another node's behalf) that commit with the transaction. At the commit, they are stored
    /// in their senders' sessions, from which a sender can recover a lost reply.
    results: Vec<(ProposalId, Bytes)>,
    /// The namespaces and slots that were flushed since the prepare. The locked keys in them are removed
    /// once they are unlocked. The slot is recorded too, because a retried flush may omit slots that it
    /// already covered. The flush follows the transaction, so it spares the keys that are distributed locks
    /// once the transaction has finished.
    flushed: BTreeMap<(NamespaceId, Slot), LockHandling>,
    /// For a slot migration, the slots that the destination takes. Such a transaction has no keys.
    slots: Option<SlotSet>,
    /// The keyspace events to emit at the commit. They are local to the replica, so snapshots do not store
    /// them and [`Self::bytes`] does not count them. A command has only a few, so the size of the prepare
    /// limits them.
    events: Vec<KeyEvent>,
}

/// A key of a prepared transaction.
#[derive(Debug, Clone)]
struct LockedKey {
    key: Key,
    /// Whether the key was present. If so, it does not expire while it is locked.
    is_present: bool,
    /// The write intent, if the transaction writes the key.
    change: Option<Intent>,
    /// Whether the new entry is a client's distributed lock, which eviction spares.
    is_probable_lock: bool,
}

/// A write intent, which is the state that a key gets at the commit: the stored form of a [`KeyWrite`].
/// `DeleteAbsent` only revokes the key's fill lease, a client's right to fetch the missing key.
#[derive(Debug, Clone)]
enum Intent {
    Put(Entry),
    Delete { version: u64 },
    DeleteAbsent,
}

impl LockedKey {
    /// Returns the entry that the key gets at the commit.
    fn new_entry(&self) -> Option<&Entry> {
        if let Some(Intent::Put(entry)) = &self.change { Some(entry) } else { None }
    }

    /// Makes the write intent visible at the keyspace's current revision.
    fn commit(self, keyspace: &mut Keyspace) {
        let Self { key, is_present, change: Some(intent), is_probable_lock } = self else { return };
        let at = KeyLocation::of(&key);
        if !matches!(intent, Intent::DeleteAbsent) {
            // The intent's version was reserved at the prepare, so a later read may have found the key
            // absent at a higher revision. Raising the slot's tombstone version to the current revision
            // ensures that such a reader's `WATCH` fails, even if the key is deleted again.
            keyspace.record_tombstone(at.slot, keyspace.version());
        }
        match intent {
            Intent::Put(Entry { value, content, version, expiry_time, created_ms, modified_ms, .. }) => {
                let stamp = &Stamp { version, expiry_time, created_ms, modified_ms, is_probable_lock };
                let value = RecordValue::Owned(value);
                keyspace.install(at, KeyWrite::Put { stamp, content: &content, value, created: !is_present });
            }
            Intent::Delete { version } => keyspace.install(at, KeyWrite::Delete { version }),
            Intent::DeleteAbsent => keyspace.install(at, KeyWrite::DeleteAbsent),
        }
    }
}

/// A commit or abort record, with the group time of the decision in ms.
#[derive(Debug, Clone)]
enum Decision {
    /// The transaction committed. These participants may not have finished yet.
    Committed(GroupTime, Vec<GroupId>),
    Aborted(GroupTime),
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
    /// The group time at which the transaction was prepared.
    since_ms: GroupTime,
}

/// An unfinished transaction that this group's leader must drive to completion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OverdueTxn {
    /// The transaction is prepared here, and these groups must be queried for its outcome.
    Prepared(TxnId, Vec<GroupId>),
    /// The transaction committed here. These participants may not have finished yet.
    Committed(TxnId, Vec<GroupId>),
    /// An incoming slot migration or a staged value (a large value that arrives in chunks) was abandoned.
    AbandonedCopy(TxnId),
}

impl PreparedTxn {
    /// Returns about how many bytes the transaction takes in memory. This must not depend on which pages are
    /// shared, because that differs between replicas.
    fn bytes(&self) -> usize {
        /// The estimated memory of a locked key besides its name and value.
        const KEY_EXTRA_BYTES: usize = 64;
        let value = |locked: &LockedKey| match locked.new_entry() {
            Some(Entry { content: Content::Collection(collection), .. }) => {
                collection.encoded_len().min(TXN_PREPARED_COLLECTION_BYTES_MAX)
            }
            Some(entry) => entry.value.len(),
            None => 0,
        };
        let keys =
            self.keys.iter().map(|locked| KEY_EXTRA_BYTES + locked.key.as_bytes().len() + value(locked));
        let results: usize = self.results.iter().map(|(_, result)| result.len()).sum();
        keys.sum::<usize>().max(self.command_bytes as usize) + results
    }

    /// Returns whether the transaction writes any key, or a flush removes one when it finishes.
    fn hides_keys(&self) -> bool {
        !self.flushed.is_empty() || self.keys.iter().any(|locked| locked.change.is_some())
    }

    fn has_flushed(&self, key: &Key) -> bool {
        self.flushed.contains_key(&(key.namespace(), key.slot()))
    }
}

impl GroupTxns {
    /// Adds a prepared transaction and locks its keys. Returns the keys that were not locked before.
    fn lock(&mut self, id: TxnId, txn: PreparedTxn) -> Vec<Key> {
        let mut newly_locked = Vec::new();
        for LockedKey { key, is_present, change, .. } in &txn.keys {
            let is_hidden = change.is_some() || txn.has_flushed(key);
            mutant!(SeePrepared => let is_hidden = txn.has_flushed(key));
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
        self.prepared_bytes += txn.bytes();
        self.prepared.insert(id, txn);
        newly_locked
    }

    /// Removes a prepared transaction and its locks. Returns it, and the keys that are now unlocked.
    fn unlock(&mut self, id: TxnId) -> Option<(PreparedTxn, Vec<Key>)> {
        let txn = self.prepared.remove(&id)?;
        self.prepared_bytes -= txn.bytes();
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

    fn decide(&mut self, id: TxnId, decision: Decision) {
        self.forget(id);
        if let Decision::Aborted(since_ms) = decision {
            self.aborts.insert((since_ms, id));
        }
        self.decided.insert(id, decision);
    }

    fn forget(&mut self, id: TxnId) {
        if let Some(Decision::Aborted(since_ms)) = self.decided.remove(&id) {
            self.aborts.remove(&(since_ms, id));
        }
    }

    fn locks_on<'k>(&self, keys: impl Iterator<Item = &'k Key>) -> Self {
        let mut subset = Self::default();
        for key in keys {
            let at = KeyLocation::of(key);
            let is_key = |(locked, _): &&(Key, Vec<LockHolder>)| locked == key;
            let location = (at.slot, at.hash);
            if let Some(locked) = self.locks.get(&location).and_then(|bucket| bucket.iter().find(is_key)) {
                subset.locks.entry(location).or_default().push(locked.clone());
            }
        }
        subset
    }

    fn holders(&self, at: KeyLocation<'_>) -> &[LockHolder] {
        let bucket = self.locks.get(&(at.slot, at.hash));
        let locked = bucket.and_then(|bucket| bucket.iter().find(|(key, _)| KeyRef::from(key) == at.key));
        locked.map_or(&[], |(_, holders)| holders)
    }

    /// Returns the locks of all transactions on a key, combined into one.
    fn find(&self, at: KeyLocation<'_>) -> Option<KeyLock> {
        self.holders(at).iter().map(|holder| holder.lock).reduce(|one, other| KeyLock {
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
    /// The revision that [`Self::last_commit`] returns. Snapshots do not store it.
    last_commit: Revision,
}

impl TtlMap {
    /// Locks the keys of a transaction whose commands have run, and stores its write intents.
    pub(crate) fn prepare_txn(
        &mut self,
        prepare: &Prepare,
        mut intents: Intents<'_>,
    ) -> Result<(), Rejection> {
        if self.txns.is_prepared(prepare.id) {
            return Err(Rejection::Aborted);
        }

        // Keys that are only read are locked too. Otherwise they could change before the commit, and the
        // transaction would not be serializable.
        let keys = intents.take_keys(self);
        mutant!(ForgetReads => let keys = keys.into_iter().filter(|key| key.change.is_some()).collect());
        let txn = PreparedTxn {
            participants: prepare.participants.clone(),
            since_ms: self.time_ms(),
            command_bytes: prepare.txn.commands.iter().map(Command::bytes).sum::<usize>() as u64,
            keys,
            events: intents.scratch.events().take(),
            ..PreparedTxn::default()
        };

        let prepared_bytes = self.txns.shared.as_ref().map_or(0, |txns| txns.prepared_bytes);
        // A transaction that alone exceeds the limit is accepted, but only while no other one is prepared.
        if prepared_bytes > 0 && txn.bytes() + prepared_bytes > TXN_PREPARED_BYTES_MAX {
            return Err(Rejection::Locked);
        }

        // Reserve the versions of the intents, because the reply reports them.
        self.keyspace.skip_to_version(intents.scratch.version());
        mutant!(SeePrepared => for locked in &txn.keys {
            locked.clone().commit(&mut self.keyspace);
        });

        for key in self.txns.make_mut().lock(prepare.id, txn) {
            self.keyspace.suspend_expiry(&key);
        }
        self.staged.mark_prepared(prepare.id, &prepare.txn);
        Ok(())
    }
}

/// Prepared transactions.
impl Transactions {
    /// Keeps the results of delegated proposals until a prepared transaction commits.
    pub(crate) fn defer_results(&mut self, id: TxnId, results: impl Iterator<Item = (ProposalId, Bytes)>) {
        let txns = self.make_mut();
        let Some(txn) = txns.prepared.get_mut(&id) else { return };
        for (proposal, result) in results {
            txns.prepared_bytes += result.len();
            txn.results.push((proposal, result));
        }
    }

    pub(super) fn results_of(&self, id: TxnId) -> &[(ProposalId, Bytes)] {
        self.shared.as_ref().and_then(|txns| txns.prepared.get(&id)).map_or(&[], |txn| &txn.results)
    }

    /// Returns whether the outcome of a delegated proposal is that of a transaction that has not finished.
    pub(crate) fn has_result_of(&self, proposal: ProposalId) -> bool {
        self.prepared().any(|txn| txn.results.iter().any(|(own, _)| *own == proposal))
    }

    /// Locks the slots of an outgoing migration until the group `destination` has decided.
    pub(super) fn prepare_release(
        &mut self,
        id: TxnId,
        destination: GroupId,
        slots: SlotSet,
        since_ms: GroupTime,
    ) -> Result<(), Rejection> {
        if self.is_prepared(id) {
            return Err(Rejection::Aborted);
        }
        let participants = vec![destination];
        let slots = Some(slots);
        self.make_mut().lock(id, PreparedTxn { participants, since_ms, slots, ..PreparedTxn::default() });
        Ok(())
    }

    /// Commits or rolls back a prepared transaction. For a migration, returns the released slots.
    pub(super) fn finish(
        &mut self,
        id: TxnId,
        commits: bool,
        keyspace: &mut Keyspace,
        events: &mut KeyEvents,
    ) -> Option<SlotSet> {
        let (txn, unlocked) = Arc::make_mut(self.shared.as_mut()?).unlock(id)?;

        // Record the commit. Without that record, a participant that has yet to finish would conclude that
        // this group never prepared the transaction.
        if commits && txn.slots.is_none() && !txn.participants.is_empty() {
            self.insert_commit(id, txn.participants.clone(), keyspace.time_ms());
        }
        self.tidy();

        for key in &unlocked {
            keyspace.resume_expiry(key);
        }

        let flushed: Vec<&Key> = unlocked.iter().filter(|key| txn.has_flushed(key)).collect();
        if commits && txn.keys.iter().any(|locked| locked.change.is_some()) {
            // Reads may have seen the old entries at the current revision, so the commit needs a new one.
            keyspace.next_version();
            self.last_commit = keyspace.revision();
            // Writing a key revokes its fill lease. The keys are sorted, and a key sorts before its lease,
            // so that cannot remove a marker (a cached absence) which this same transaction writes under
            // the lease's key.
            for locked in txn.keys {
                locked.commit(keyspace);
            }
        }

        if !flushed.is_empty() {
            keyspace.next_version();
        }
        for key in flushed {
            let at = KeyLocation::of(key);
            let locks = txn.flushed[&(key.namespace(), key.slot())];
            if !keyspace.find(at).is_some_and(|found| locks.spares(&found)) {
                keyspace.remove_unlocked(at);
            }
        }

        if commits {
            events.extend(txn.events);
        }
        txn.slots
    }

    /// Records a flush for locked keys. They are hidden from now on, and removed once they are unlocked.
    pub(super) fn flush_locked(
        &mut self,
        namespace: Option<NamespaceId>,
        slots: &SlotSet,
        locks: LockHandling,
        keyspace: &Keyspace,
    ) {
        let is_flushed = |key: &Key| {
            let is_spared = keyspace.header().stores_apart(key.into());
            slots.contains(key.slot())
                && namespace.map_or(!is_spared, |namespace| namespace == key.namespace())
        };
        if !self.prepared().any(|txn| txn.keys.iter().any(|locked| is_flushed(&locked.key))) {
            return;
        }
        let txns = self.make_mut();
        for txn in txns.prepared.values_mut() {
            for LockedKey { key, .. } in txn.keys.iter().filter(|locked| is_flushed(&locked.key)) {
                // A flush that spares locks does not undo an earlier one that removes them.
                let recorded = txn.flushed.entry((key.namespace(), key.slot())).or_insert(locks);
                if locks == LockHandling::Remove {
                    *recorded = locks;
                }
            }
        }
        let locked = txns.locks.values_mut().flatten().filter(|(key, _)| is_flushed(key));
        for holder in locked.flat_map(|(_, holders)| holders) {
            holder.lock.is_hidden = true;
        }
    }

    /// Takes the idempotency records out of all prepared transactions, which then commit without them.
    pub(super) fn drop_prepared_records(&mut self, keyspace: &mut Keyspace) {
        let Some(txns) = self.shared.as_mut().map(Arc::make_mut) else { return };

        for id in txns.prepared.keys().copied().collect::<Vec<_>>() {
            let (mut txn, unlocked) = txns.unlock(id).expect("the transaction is prepared");
            for key in &unlocked {
                keyspace.resume_expiry(key);
            }

            txn.keys.retain(|locked| !has_records(locked.key.namespace()));
            for key in txns.lock(id, txn) {
                keyspace.suspend_expiry(&key);
            }
        }
    }

    /// Connects these transactions to a keyspace that was just restored from a snapshot or a frozen copy:
    /// takes the locked keys out of the expiry indexes, because they must not expire.
    pub(super) fn attach(&mut self, keyspace: &mut Keyspace) {
        self.last_commit = keyspace.revision();
        let locks = self.shared.iter().flat_map(|txns| txns.locks.values());
        for (key, _) in locks.flatten() {
            keyspace.suspend_expiry(key);
        }
    }

    fn locks_on(&self, keys: &BTreeSet<&Key>) -> Self {
        let locking = self.shared.as_ref().filter(|txns| !txns.locks.is_empty());
        Self { shared: locking.map(|txns| Arc::new(txns.locks_on(keys.iter().copied()))), ..Self::default() }
    }

    fn make_mut(&mut self) -> &mut GroupTxns {
        Arc::make_mut(self.shared.get_or_insert_default())
    }

    /// Drops the shared state if it is empty.
    fn tidy(&mut self) {
        self.shared.take_if(|txns| txns.is_empty());
    }
}

/// Commit and abort records.
impl Transactions {
    /// Checks that a transaction that began at `start_ms` is neither decided nor too old, and that there is
    /// space for its record. `Locked` makes the caller retry.
    pub(crate) fn check_can_commit(
        &self,
        id: TxnId,
        start_ms: GroupTime,
        now_ms: GroupTime,
    ) -> Result<(), Rejection> {
        let decided = self.shared.as_ref().map(|txns| &txns.decided);
        // Abort records are eventually purged. Rejecting late commits ensures that an aborted transaction
        // cannot commit after that.
        let is_late = now_ms.ms_since(start_ms) > TXN_DECIDED_WITHIN_MS;
        if is_late || decided.is_some_and(|decided| decided.contains_key(&id)) {
            return Err(Rejection::Aborted);
        }
        if decided.is_some_and(|decided| decided.len() >= TXNS_DECIDED_MAX) {
            return Err(Rejection::Locked);
        }
        Ok(())
    }

    /// Records that the destination of a slot migration has taken the slots of `source`.
    pub(crate) fn record_acquisition(&mut self, id: TxnId, source: GroupId, keyspace: &Keyspace) {
        self.insert_commit(id, vec![source], keyspace.time_ms());
        self.last_commit = keyspace.revision();
    }

    fn insert_commit(&mut self, id: TxnId, participants: Vec<GroupId>, now_ms: GroupTime) {
        mutant!(ForgetDecision => return);
        self.make_mut().decide(id, Decision::Committed(now_ms, participants));
    }

    /// Returns whether a transaction committed, or `None` if it is prepared. A transaction that this group
    /// does not know is recorded as aborted.
    pub(crate) fn resolve(&mut self, id: TxnId, now_ms: GroupTime) -> Result<Option<bool>, Rejection> {
        if let Some(decision) = self.shared.as_ref().and_then(|txns| txns.decided.get(&id)) {
            return Ok(Some(matches!(decision, Decision::Committed(..))));
        }
        let txns = self.make_mut();
        if let Some(txn) = txns.prepared.get_mut(&id) {
            txn.is_queried = true;
            return Ok(None);
        }
        if txns.decided.len() >= TXNS_DECIDED_MAX {
            return Err(Rejection::Locked);
        }
        // The other participants will roll back, so the abort must be recorded to reject a later `prepare`.
        txns.decide(id, Decision::Aborted(now_ms));
        Ok(Some(false))
    }

    /// Returns whether the coordinator may still abort a transaction.
    pub(crate) fn can_abort(&self, id: TxnId) -> bool {
        match self.shared.as_ref().and_then(|txns| txns.prepared.get(&id)) {
            Some(txn) => !txn.is_queried || mutant!(AbortQueried),
            // The transaction is not prepared here, but that does not prove that it aborted. It may have
            // committed, and its commit record may have been deleted.
            None => mutant!(AbortUnknown),
        }
    }

    /// Deletes the abort records that are older than [`TXN_ABORT_RECORD_TTL_MS`].
    pub(super) fn purge_aborts(&mut self, now_ms: GroupTime) {
        while let Some(&(since_ms, id)) = self.shared.as_ref().and_then(|txns| txns.aborts.first())
            && now_ms.ms_since(since_ms) > TXN_ABORT_RECORD_TTL_MS
        {
            self.forget_decisions(&[id]);
        }
    }

    pub(crate) fn forget_decisions(&mut self, ids: &[TxnId]) {
        if self.shared.is_some() {
            let txns = self.make_mut();
            for id in ids {
                txns.forget(*id);
            }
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

    /// Returns the group time (ms) at which an unfinished transaction was prepared.
    pub fn prepared_since(&self, id: TxnId) -> Option<GroupTime> {
        Some(self.shared.as_ref()?.prepared.get(&id)?.since_ms)
    }

    /// Returns the keys that a prepared transaction has locked.
    pub fn keys_of(&self, id: TxnId) -> impl Iterator<Item = &Key> {
        let txn = self.shared.as_ref().and_then(|txns| txns.prepared.get(&id));
        txn.into_iter().flat_map(|txn| &txn.keys).map(|locked| &locked.key)
    }

    /// Returns whether this transaction has locked the key.
    pub fn is_locked_by(&self, key: &Key, id: TxnId) -> bool {
        let holders = self.shared.as_ref().map(|txns| txns.holders(KeyLocation::of(key)));
        holders.unwrap_or_default().iter().any(|holder| holder.id == id)
    }

    /// Returns the undecided transactions that were prepared at or before `time_ms`, each with the groups on
    /// which its outcome depends.
    pub fn prepared_by(&self, time_ms: GroupTime) -> impl Iterator<Item = (TxnId, &[GroupId])> {
        let prepared = self.shared.iter().flat_map(|txns| &txns.prepared);
        prepared.filter(move |(_, txn)| txn.since_ms <= time_ms).map(|(id, txn)| (*id, &txn.participants[..]))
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

    /// Returns whether a transaction or slot migration is prepared here and has not finished. It may have
    /// committed.
    pub fn has_prepared_txns(&self) -> bool {
        self.shared.as_ref().is_some_and(|txns| !txns.prepared.is_empty())
    }

    /// Returns whether a participant may still query a commit record here, or a transaction is prepared here.
    pub(crate) fn is_needed_by_others(&self) -> bool {
        let is_open = |decision: &Decision| matches!(decision, Decision::Committed(..));
        let txns = self.shared.as_ref();
        txns.is_some_and(|txns| !txns.prepared.is_empty() || txns.decided.values().any(is_open))
    }

    pub(crate) fn is_locked(&self, key: &Key) -> bool {
        self.has_locked_keys() && self.key_lock(KeyLocation::of(key)).is_some()
    }

    /// Returns the state that a key will have if the transaction with a write intent on it commits. Returns
    /// `None` if there is no write intent, or if its value is large.
    #[cold]
    pub(super) fn small_intent(&self, key: &Key) -> Option<Lookup> {
        let txns = self.shared.as_ref()?;
        let holder = txns.holders(KeyLocation::of(key)).first()?;
        let keys = &txns.prepared.get(&holder.id)?.keys;
        match keys[keys.binary_search_by(|locked| locked.key.cmp(key)).ok()?].change.as_ref()? {
            Intent::Put(entry) => {
                (entry.len <= SMALL_COLLECTION_BYTES_MAX as u64).then(|| Lookup::Hit(entry.clone()))
            }
            Intent::Delete { .. } | Intent::DeleteAbsent => Some(Lookup::Miss),
        }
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
        self.prepared().flat_map(|txn| &txn.keys).map(|locked| (&locked.key, locked.new_entry()))
    }

    /// Returns the idempotency records that prepared transactions store when they commit.
    pub(super) fn prepared_records(&self) -> impl Iterator<Item = (&Key, &Entry)> {
        self.prepared().filter_map(|txn| {
            // The keys are sorted by namespace, and a transaction has at most one record.
            let at = txn.keys.partition_point(|locked| locked.key.namespace() < IDEMPOTENCY_RECORDS);
            let locked = txn.keys.get(at).filter(|locked| has_records(locked.key.namespace()))?;
            Some((&locked.key, locked.new_entry()?))
        })
    }

    pub(super) fn locked_slots(&self) -> impl Iterator<Item = Slot> {
        self.shared.iter().flat_map(|txns| txns.locks.keys()).map(|(slot, _)| *slot)
    }

    /// Returns the group time (ms) when the oldest undecided transaction with pending writes was prepared.
    pub fn undecided_since_any(&self) -> Option<GroupTime> {
        self.prepared().filter(|txn| txn.hides_keys()).map(|txn| txn.since_ms).min()
    }

    /// Like [`Self::undecided_since_any`], for the writes to one slot.
    pub fn undecided_since_in(&self, slot: Slot) -> Option<GroupTime> {
        let buckets = self.shared.as_ref()?.locks.range((slot, 0)..=(slot, KeyHash::MAX));
        let holders = buckets.flat_map(|(_, bucket)| bucket).flat_map(|(_, holders)| holders);
        holders.filter(|holder| holder.lock.is_hidden).map(|holder| holder.lock.since_ms).min()
    }

    /// Returns the revision at which a cross-group transaction last committed here. After a restore, it is at
    /// least the map's revision at that time.
    pub fn last_commit(&self) -> Revision {
        self.last_commit
    }

    /// Returns the unfinished transactions that were prepared or committed at or before `time_ms`.
    pub(super) fn overdue(&self, time_ms: GroupTime) -> Vec<OverdueTxn> {
        let Some(txns) = &self.shared else { return Vec::new() };
        let prepared = txns.prepared.iter().filter(|(_, txn)| txn.since_ms <= time_ms);
        let prepared = prepared.map(|(id, txn)| OverdueTxn::Prepared(*id, txn.participants.clone()));
        let committed = txns.decided.iter().filter_map(|(id, decision)| match decision {
            Decision::Committed(since_ms, groups) if *since_ms <= time_ms => {
                Some(OverdueTxn::Committed(*id, groups.clone()))
            }
            _ => None,
        });

        mutant!(TxnDeadlock => return committed.collect());
        prepared.chain(committed).collect()
    }

    pub(super) fn key_lock(&self, at: KeyLocation<'_>) -> Option<KeyLock> {
        mutant!(ReleaseEarly => return None);
        self.shared.as_ref()?.find(at)
    }

    /// Returns whether readers of this key must wait for a transaction.
    pub(super) fn has_write_intent(&self, at: KeyLocation<'_>) -> bool {
        self.key_lock(at).is_some_and(|lock| lock.is_hidden)
    }
}

impl KeyView<'_> {
    /// If a read of this key at `now_ms` depends on an undecided transaction, returns the group time (ms)
    /// when that was prepared. This is the case if the transaction writes the key or keeps it from expiring.
    pub fn undecided_since(&self, key: &Key, now_ms: GroupTime) -> Option<GroupTime> {
        let at = KeyLocation::of(key);
        let lock = self.txns.key_lock(at)?;
        self.blocks_reads(lock, at, now_ms).then_some(lock.since_ms)
    }

    /// Like [`Self::undecided_since`], for a scan or a count of all keys.
    pub fn key_set_undecided_since(&self, now_ms: GroupTime) -> Option<GroupTime> {
        let is_overdue = |locked: &LockedKey| {
            let found = self.keyspace.find(KeyLocation::of(&locked.key));
            locked.is_present && found.is_some_and(|found| found.record.stamp.is_expired(now_ms))
        };
        let undecided =
            self.txns.prepared().filter(|txn| txn.hides_keys() || txn.keys.iter().any(is_overdue));
        undecided.map(|txn| txn.since_ms).min()
    }

    /// Returns whether the command conflicts with a transaction's lock.
    #[inline]
    pub fn is_blocked_by_lock(&self, command: &Command) -> bool {
        self.txns.has_locked_keys() && self.stays_blocked(command, self.keyspace.time_ms(), |_| false)
    }

    /// Like [`Self::is_blocked_by_lock`], but at group time `now_ms`, and ignoring the locks of the
    /// transactions for which `is_finishing` is true.
    pub fn stays_blocked(
        &self,
        command: &Command,
        now_ms: GroupTime,
        is_finishing: impl Fn(TxnId) -> bool,
    ) -> bool {
        mutant!(ReleaseEarly => return false);
        let Some(txns) = self.txns.shared.as_ref() else { return false };
        mutant!(ReadLockedSources => if command.nested().chain([command]).any(Command::may_be_too_costly) {
            return command.written_keys().any(|key| self.txns.is_locked(key));
        });
        command.uses().any(|(key, access)| {
            let at = KeyLocation::of(key);
            let mut holders = txns.holders(at).iter().filter(|holder| !is_finishing(holder.id));
            holders.any(|holder| access != Access::Reads || self.blocks_reads(holder.lock, at, now_ms))
        })
    }

    /// Returns whether a lock makes the readers of its key wait, in the log and outside it. It does if the
    /// key is about to change, or if only the lock keeps the key or one of its fields from expiring.
    ///
    /// In the second case, transactions that only read the key must wait too. Their read locks could
    /// otherwise overlap, and keep the key alive forever.
    fn blocks_reads(&self, lock: KeyLock, at: KeyLocation<'_>, now_ms: GroupTime) -> bool {
        let is_due = |found: FoundRecord<'_>| {
            let mut expiry_times =
                found.record.stamp.expiry_time.into_iter().chain(found.record.field_expiry_time);
            expiry_times.any(|expiry_time| expiry_time <= now_ms)
        };
        lock.is_hidden || lock.is_present && self.keyspace.find(at).is_some_and(is_due)
    }
}
