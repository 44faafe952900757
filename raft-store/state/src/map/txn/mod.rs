//! Transactions over several groups, as one of these groups sees them.
//!
//! This is two-phase commit (Gray, "Notes on Data Base Operating Systems", 1978). One of the groups decides,
//! and its log holds the decision, as the primary lock does in Percolator (Peng and Dabek, OSDI 2010).
//!
//! | Step | Where | What is applied |
//! |---|---|---|
//! | 1 | all groups but the last | `prepare`: the commands are tried, and the group keeps their results and holds their keys |
//! | 2 | the last group | `decide`: its commands and the decision, in one step |
//! | 3 | all groups but the last | `finish`: the results take effect, and the keys are free |
//! | 4 | the last group | `forget`: nobody will ask for the decision any more |
//!
//! From step 1 to step 3, no other command may change a held key, and none may see a key that the transaction
//! writes. A held key does not expire, and a flush removes it only when it is free. So all keys are as the
//! transaction saw them until it takes effect, at one moment: that of step 2.
//!
//! A group that does not hear of the decision asks for it (`resolve`). If there is none, the last group gives
//! the transaction up and remembers that, so a late `decide` is rejected. It remembers for
//! [`TXN_ABORTED_KEPT_MS`]. A `decide` that is older than [`TXN_DECIDED_WITHIN_MS`] is rejected anyway.

pub(super) mod scratch;
mod codec;

use quorate_base::mutant;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(crate) use self::codec::{put_txns, txns};
use super::expiry_index::Due;
use super::migration::ComingSlots;
use super::hash::KeyHash;
use super::{At, Entry, EventClass, KeyRef, RecordValue, SlotSet, Stamp, TtlMap};
use quorate_base::GroupId;
use crate::command::{Access, Command, Condition, Rejection, Txn, TxnId};
use quorate_base::key::{Key, NamespaceId};
use quorate_base::limits::{TXN_ABORTED_KEPT_MS, TXN_DECIDED_WITHIN_MS, TXN_PREPARED_BYTES_MAX, TXN_PREPARED_SLACK_BYTES, TXNS_DECIDED_MAX};
use quorate_base::slot::Slot;

/// A held key, with those who hold it.
type HeldHere = (Key, Vec<Holder>);

/// The transactions over several groups in which a group takes part.
#[derive(Debug, Clone, Default)]
pub(crate) struct GroupTxns {
    pub(super) prepared: BTreeMap<TxnId, PreparedTxn>,
    decided: BTreeMap<TxnId, Decision>,
    /// The slots whose keys are being copied here.
    pub(super) coming: Option<ComingSlots>,
    /// The held keys by their places, each with those who hold it. They follow from `prepared`.
    held: BTreeMap<(Slot, KeyHash), Vec<HeldHere>>,
}

/// A transaction that is prepared here. Another group decides it.
#[derive(Debug, Clone)]
pub(super) struct PreparedTxn {
    pub(super) decider: GroupId,
    /// The group time at which it was prepared, ms.
    pub(super) since_ms: u64,
    pub(super) keys: Vec<HeldKey>,
    /// The namespaces that were flushed meanwhile, by slot. A flush may leave out slots that were flushed before.
    pub(super) flushed: BTreeSet<(NamespaceId, Slot)>,
    /// The slots that the deciding group takes. Such a transaction has no keys.
    pub(super) slots: Option<SlotSet>,
}

/// A key of a prepared transaction.
#[derive(Debug, Clone)]
pub(super) struct HeldKey {
    key: Key,
    /// Whether the key was present. If so, it does not expire while it is held.
    is_present: bool,
    /// The new entry, if the transaction changes the key. `Some(None)` removes the key.
    change: Option<Option<Entry>>,
    /// Whether the new entry is a lock, which eviction spares.
    is_lock: bool,
}

/// What this group decided, and the group time at that moment, ms.
#[derive(Debug, Clone)]
enum Decision {
    /// The transaction was carried out. These groups may not have finished yet.
    Committed(u64, Vec<GroupId>),
    /// The transaction was given up.
    Aborted(u64),
}

/// A transaction that holds a key.
#[derive(Debug, Clone, Copy)]
struct Holder {
    id: TxnId,
    hold: Hold,
}

/// How a key is held.
#[derive(Debug, Clone, Copy)]
pub(super) struct Hold {
    /// Whether nobody may see the key, because it will change.
    is_hidden: bool,
    /// Whether the key does not expire.
    pub(super) is_present: bool,
    /// The group time at which the first holder was prepared, ms.
    since_ms: u64,
}

/// What is left to do for a transaction, for the leader of this group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Overdue {
    /// The transaction is prepared here. That group knows, or has to decide, what becomes of it.
    Prepared(TxnId, GroupId),
    /// The transaction was carried out here. These groups may not have finished yet.
    Committed(TxnId, Vec<GroupId>),
    /// Nobody goes on to copy slots to this group.
    Copied(TxnId),
}

impl PreparedTxn {
    /// Returns about how many bytes the transaction takes in memory and in a snapshot.
    fn bytes(&self) -> usize {
        const KEY_EXTRA_BYTES: usize = 64;
        let value = |held: &HeldKey| held.change.iter().flatten().map(Entry::stored_bytes).sum::<usize>();
        self.keys.iter().map(|held| KEY_EXTRA_BYTES + held.key.as_bytes().len() + value(held)).sum()
    }

    /// Returns whether the transaction changes any key, or a flush does once it has ended.
    fn hides_keys(&self) -> bool {
        !self.flushed.is_empty() || self.keys.iter().any(|held| held.change.is_some())
    }

    /// Returns whether a key of the transaction was flushed meanwhile.
    fn has_flushed(&self, key: &Key) -> bool {
        self.flushed.contains(&(key.namespace(), key.slot()))
    }
}

impl GroupTxns {
    /// Adds a prepared transaction. Returns the keys that nobody held before.
    pub(super) fn hold(&mut self, id: TxnId, txn: PreparedTxn) -> Vec<Key> {
        let mut first = Vec::new();
        for HeldKey { key, is_present, change, .. } in &txn.keys {
            let is_hidden = change.is_some() && !mutant!(SeePrepared) || txn.has_flushed(key);
            let holder =
                Holder { id, hold: Hold { is_hidden, is_present: *is_present, since_ms: txn.since_ms } };
            let place = At::of(key);
            let here = self.held.entry((place.slot, place.hash)).or_default();
            match here.iter_mut().find(|(held, _)| held == key) {
                Some((_, holders)) => holders.push(holder),
                None => {
                    here.push((key.clone(), vec![holder]));
                    first.push(key.clone());
                }
            }
        }
        self.prepared.insert(id, txn);
        first
    }

    /// Takes a prepared transaction out. Returns it, and the keys that nobody holds any more.
    fn release(&mut self, id: TxnId) -> Option<(PreparedTxn, Vec<Key>)> {
        let txn = self.prepared.remove(&id)?;
        let mut free = Vec::new();
        for HeldKey { key, .. } in &txn.keys {
            let place = At::of(key);
            let Some(here) = self.held.get_mut(&(place.slot, place.hash)) else { continue };
            let Some(at) = here.iter().position(|(held, _)| held == key) else { continue };
            here[at].1.retain(|holder| holder.id != id);
            if here[at].1.is_empty() {
                free.push(here.swap_remove(at).0);
            }
            if here.is_empty() {
                self.held.remove(&(place.slot, place.hash));
            }
        }
        Some((txn, free))
    }

    /// Returns which transactions hold these keys, and nothing else.
    pub(super) fn of_keys<'k>(&self, keys: impl Iterator<Item = &'k Key>) -> Self {
        let mut some = Self::default();
        for key in keys {
            let (at, is_key) = (At::of(key), |(held, _): &&(Key, Vec<Holder>)| held == key);
            let place = (at.slot, at.hash);
            if let Some(held) = self.held.get(&place).and_then(|here| here.iter().find(is_key)) {
                some.held.entry(place).or_default().push(held.clone());
            }
        }
        some
    }

    fn find(&self, at: At<'_>) -> Option<Hold> {
        let here = self.held.get(&(at.slot, at.hash))?;
        let (_, holders) = here.iter().find(|(key, _)| KeyRef::from(key) == at.key)?;
        holders.iter().map(|holder| holder.hold).reduce(|one, other| Hold {
            is_hidden: one.is_hidden || other.is_hidden,
            is_present: one.is_present || other.is_present,
            since_ms: one.since_ms.min(other.since_ms),
        })
    }

    fn is_empty(&self) -> bool {
        self.prepared.is_empty() && self.decided.is_empty() && self.coming.is_none()
    }
}

/// How the group that does not decide takes part.
impl TtlMap {
    /// Holds the keys of a transaction until it is decided. `trial` has these keys as the transaction leaves
    /// them.
    pub(crate) fn hold(
        &mut self,
        id: TxnId,
        decider: GroupId,
        txn: &Txn,
        trial: &Self,
    ) -> Result<(), Rejection> {
        let held = |key: &Key| {
            let (before, after) = (self.stored(At::of(key)), trial.stored(At::of(key)));
            let version = |entry: &Option<Entry>| entry.as_ref().map(|entry| entry.version);
            let change = (version(&after) != version(&before)).then_some(after);
            let is_lock = change.is_some() && trial.is_lock(At::of(key));
            HeldKey { key: key.detached(), is_present: self.visible(At::of(key)).is_some(), change, is_lock }
        };
        let keys = txn.every_key().collect::<BTreeSet<_>>().into_iter().map(held);
        let keys: Vec<_> = keys.filter(|held| !mutant!(ForgetReads) || held.change.is_some()).collect();
        if self.state.txns.as_ref().is_some_and(|txns| txns.prepared.contains_key(&id)) {
            return Err(Rejection::Aborted);
        }
        let (since_ms, flushed) = (self.time_ms(), BTreeSet::new());
        let txn = PreparedTxn { decider, since_ms, keys, flushed, slots: None };
        let others = self.state.txns.iter().flat_map(|txns| txns.prepared.values());
        let (bytes, held) = (txn.bytes(), others.map(PreparedTxn::bytes).sum::<usize>());
        // A single collection may be larger than the limit. It must stay writable, so it is prepared alone.
        let changed = txn.keys.iter().filter_map(|held| held.change.as_ref()?.as_ref());
        let largest_collection =
            changed.map(|entry| entry.stored_bytes() - entry.value.len()).max().unwrap_or(0);
        if bytes > TXN_PREPARED_BYTES_MAX.max(largest_collection + TXN_PREPARED_SLACK_BYTES) {
            return Err(Rejection::TooLarge);
        }
        if held > 0 && bytes + held > TXN_PREPARED_BYTES_MAX {
            return Err(Rejection::Held);
        }
        self.state.head.version = trial.version();
        mutant!(SeePrepared => for held in &txn.keys {
            held.change.iter().for_each(|change| self.replace(At::of(&held.key), change.clone(), held.is_lock));
        });
        for key in self.txns_mut().hold(id, txn) {
            self.hide_deadline(&key);
        }
        Ok(())
    }

    /// Ends a prepared transaction: its results take effect or are dropped, and its keys and slots are free.
    /// A copy of slots that was given up is dropped.
    pub(crate) fn release(&mut self, id: TxnId, commits: bool) {
        if self.state.txns.is_none() {
            return;
        }
        if !commits {
            self.drop_copy(Some(id));
        }
        let Some((txn, free)) = self.txns_mut().release(id) else { return self.tidy_txns() };
        self.tidy_txns();
        if let Some(slots) = &txn.slots {
            self.end_giving(slots, commits);
        }
        for key in &free {
            let (at, deadline) = (At::of(key), self.stored(At::of(key)).and_then(|entry| entry.deadline));
            deadline.into_iter().for_each(|deadline| self.due.insert(Due::new(deadline, at.slot, at.hash)));
        }
        let flushed: Vec<&Key> = free.iter().filter(|key| txn.has_flushed(key)).collect();
        let changes = txn.keys.into_iter().filter_map(|held| Some((held.key, held.change?, held.is_lock)));
        let mut changes = changes.filter(|_| commits).peekable();
        if changes.peek().is_some() {
            // Local reads may have found these keys as they were at a version above those of the new entries.
            // A new version shows that they have changed since.
            let version = self.next_version();
            for (key, entry, is_lock) in changes {
                self.state.slots.note_removed(key.slot(), version);
                match &entry {
                    Some(entry) => self.note_content(At::of(&key), &entry.content),
                    None => self.happened(At::of(&key), EventClass::Generic, "del"),
                }
                self.replace(At::of(&key), entry, is_lock);
            }
            self.parted = version;
        }
        flushed.into_iter().for_each(|key| self.remove_free(At::of(key)));
        free.iter().filter(|_| commits).for_each(|key| self.end_fill_turn(At::of(key)));
    }

    /// Notes that a namespace is flushed. Its held keys go once they are free, and nobody sees them until
    /// then.
    pub(super) fn flush_held(&mut self, namespace: Option<NamespaceId>, slots: &SlotSet) {
        let mut prepared = self.state.txns.iter().flat_map(|txns| txns.prepared.values());
        let is_flushed = |key: &Key| {
            slots.contains(key.slot()) && namespace.is_none_or(|namespace| namespace == key.namespace())
        };
        if !prepared.any(|txn| txn.keys.iter().any(|held| is_flushed(&held.key))) {
            return;
        }
        let txns = self.txns_mut();
        for txn in txns.prepared.values_mut() {
            let flushed = txn.keys.iter().filter(|held| is_flushed(&held.key));
            txn.flushed.extend(flushed.map(|held| (held.key.namespace(), held.key.slot())));
        }
        let held = txns.held.values_mut().flatten().filter(|(key, _)| is_flushed(key));
        held.flat_map(|(_, holders)| holders).for_each(|holder| holder.hold.is_hidden = true);
    }
}

/// How the group that decides takes part.
impl TtlMap {
    /// Checks whether a transaction may still be carried out.
    pub(crate) fn may_decide(&self, id: TxnId, begun_ms: u64) -> Result<(), Rejection> {
        let decided = self.state.txns.as_ref().map(|txns| &txns.decided);
        let is_late = self.time_ms().saturating_sub(begun_ms) > TXN_DECIDED_WITHIN_MS;
        if is_late || decided.is_some_and(|decided| decided.contains_key(&id)) {
            return Err(Rejection::Aborted);
        }
        if decided.is_some_and(|decided| decided.len() >= TXNS_DECIDED_MAX) {
            return Err(Rejection::Held);
        }
        Ok(())
    }

    /// Notes that a transaction was carried out.
    pub(crate) fn note_decision(&mut self, id: TxnId, participants: &[GroupId]) {
        let decision = Decision::Committed(self.time_ms(), participants.to_vec());
        if !mutant!(ForgetDecision) {
            self.txns_mut().decided.insert(id, decision);
        }
        self.parted = self.version();
    }

    /// Returns whether a transaction was carried out. If it is not decided yet, gives it up.
    pub(crate) fn resolve(&mut self, id: TxnId) -> Result<bool, Rejection> {
        let now_ms = self.time_ms();
        let decided = &mut self.txns_mut().decided;
        match decided.get(&id) {
            Some(Decision::Committed(..)) => return Ok(true),
            Some(Decision::Aborted(_)) => return Ok(false),
            None => {}
        }
        let is_kept = |decision: &Decision| match decision {
            Decision::Committed(..) => true,
            Decision::Aborted(since_ms) => now_ms.saturating_sub(*since_ms) <= TXN_ABORTED_KEPT_MS,
        };
        decided.retain(|_, decision| is_kept(decision));
        if decided.len() >= TXNS_DECIDED_MAX {
            return Err(Rejection::Held);
        }
        decided.insert(id, Decision::Aborted(now_ms));
        Ok(false)
    }

    /// Forgets that these transactions were carried out.
    pub(crate) fn forget_decisions(&mut self, ids: &[TxnId]) {
        if self.state.txns.is_some() {
            let decided = &mut self.txns_mut().decided;
            ids.iter().for_each(|id| drop(decided.remove(id)));
            self.tidy_txns();
        }
    }
}

/// What others learn of the held keys.
impl TtlMap {
    /// Returns whether transactions hold any keys.
    pub fn holds_keys(&self) -> bool {
        self.state.txns.as_ref().is_some_and(|txns| !txns.held.is_empty())
    }

    /// Returns whether another group has to decide a transaction, or who owns slots.
    pub fn awaits_decisions(&self) -> bool {
        self.state.txns.as_ref().is_some_and(|txns| !txns.prepared.is_empty())
    }

    /// Returns whether the group takes part in a transaction that has not ended everywhere.
    pub fn has_txns(&self) -> bool {
        self.state.txns.is_some()
    }

    /// Returns whether another group may still ask for a decision, or has to decide something that is prepared here.
    pub(crate) fn is_needed_by_others(&self) -> bool {
        let is_open = |decision: &Decision| matches!(decision, Decision::Committed(..));
        let txns = self.state.txns.as_ref();
        txns.is_some_and(|txns| !txns.prepared.is_empty() || txns.decided.values().any(is_open))
    }

    /// Returns whether a transaction holds a key that this command needs.
    pub fn blocks(&self, command: &Command) -> bool {
        let is_blocked = |(key, access): (&Key, Access)| {
            self.held(At::of(key)).is_some_and(|hold| hold.is_hidden || access != Access::Reads)
        };
        self.holds_keys() && command.uses().any(is_blocked)
    }

    /// Returns whether transactions hold keys of any of these slots.
    pub(crate) fn holds_any(&self, slots: &SlotSet) -> bool {
        self.held_slots().any(|slot| slots.contains(slot))
    }

    /// Returns whether transactions hold keys of this slot.
    pub(super) fn holds_in(&self, slot: Slot) -> bool {
        self.held_slots().any(|held| held == slot)
    }

    /// Returns the keys that transactions hold, each with the entry that it may get.
    pub(super) fn held_keys(&self) -> impl Iterator<Item = (&Key, Option<&Entry>)> {
        let prepared = self.state.txns.iter().flat_map(|txns| txns.prepared.values());
        prepared
            .flat_map(|txn| &txn.keys)
            .map(|held| (&held.key, held.change.as_ref().and_then(Option::as_ref)))
    }

    pub(super) fn held_slots(&self) -> impl Iterator<Item = Slot> {
        self.state.txns.iter().flat_map(|txns| txns.held.keys()).map(|(slot, _)| *slot)
    }

    /// Returns whether a key meets a condition now. It does not if the group does not own the slot.
    pub fn meets(&self, key: &Key, condition: Condition) -> bool {
        self.admit(At::of(key), condition).is_ok()
    }

    /// Returns since when (group time, ms) it is undecided what a reader finds under this key at `now_ms`. A
    /// transaction will change the key, or keeps it from expiring.
    pub fn undecided_since(&self, key: &Key, now_ms: u64) -> Option<u64> {
        let hold = self.held(At::of(key))?;
        let is_due = || self.stored(At::of(key))?.deadline.filter(|deadline| *deadline <= now_ms);
        (hold.is_hidden || hold.is_present && is_due().is_some()).then_some(hold.since_ms)
    }

    /// Returns since when (group time, ms) it is undecided which keys there are.
    pub fn undecided_since_any(&self) -> Option<u64> {
        let prepared = self.state.txns.iter().flat_map(|txns| txns.prepared.values());
        prepared.filter(|txn| txn.hides_keys()).map(|txn| txn.since_ms).min()
    }

    /// Returns the version at which a transaction over several groups last took effect here. A map that was
    /// restored returns at least its version at that time.
    pub fn parted(&self) -> u64 {
        self.parted
    }

    /// Returns what is left to do for transactions that were prepared or decided by `time_ms`.
    pub fn overdue(&self, time_ms: u64) -> Vec<Overdue> {
        let Some(txns) = &self.state.txns else { return Vec::new() };
        let prepared =
            txns.prepared.iter().filter(|(_, txn)| txn.since_ms <= time_ms && !mutant!(WaitInRing));
        let prepared = prepared.map(|(id, txn)| Overdue::Prepared(*id, txn.decider));
        let committed = txns.decided.iter().filter_map(|(id, decision)| match decision {
            Decision::Committed(since_ms, groups) if *since_ms <= time_ms => {
                Some(Overdue::Committed(*id, groups.clone()))
            }
            _ => None,
        });
        let copied = self.abandoned_copy().map(Overdue::Copied);
        prepared.chain(committed).chain(copied).collect()
    }

    /// Returns how transactions hold a key.
    pub(super) fn held(&self, at: At<'_>) -> Option<Hold> {
        self.state.txns.as_ref().filter(|_| !mutant!(ReleaseEarly))?.find(at)
    }

    /// Returns whether nobody may see this key.
    pub(super) fn hides(&self, at: At<'_>) -> bool {
        self.held(at).is_some_and(|hold| hold.is_hidden)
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
    pub(super) fn stored(&self, at: At<'_>) -> Option<Entry> {
        self.state.slots.get(at.slot, at.hash, at.key).map(|found| found.to_entry())
    }

    /// Returns whether a key is stored as a lock, even if it has expired.
    pub(super) fn is_lock(&self, at: At<'_>) -> bool {
        self.state.slots.get(at.slot, at.hash, at.key).is_some_and(|found| found.record.stamp.is_lock)
    }

    /// Gives a key exactly this entry, with its version.
    fn replace(&mut self, at: At<'_>, entry: Option<Entry>, is_lock: bool) {
        let Some(Entry { value, content, version, deadline, created_ms, modified_ms, .. }) = entry else {
            return self.remove_free(at);
        };
        let is_created = self.visible(at).is_none();
        let stamp = Stamp { version, deadline, created_ms, modified_ms, is_lock };
        self.put(at, &stamp, &content, RecordValue::Own(value), is_created);
    }

    /// Takes a held key out of the expiry index, so that nothing removes it.
    fn hide_deadline(&mut self, key: &Key) {
        let at = At::of(key);
        if let Some(deadline) = self.stored(at).and_then(|entry| entry.deadline) {
            self.due.remove(Due::new(deadline, at.slot, at.hash));
        }
    }

    /// Takes all held keys of a restored map out of the expiry index.
    pub(super) fn hide_deadlines(&mut self) {
        let held = self.state.txns.iter().flat_map(|txns| txns.held.values());
        let keys: Vec<Key> = held.flatten().map(|(key, _)| key.clone()).collect();
        keys.iter().for_each(|key| self.hide_deadline(key));
    }
}
