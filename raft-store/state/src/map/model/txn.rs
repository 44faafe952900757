//! Cross-group transactions in the reference model, the simple reimplementation with which tests compare
//! the map. A prepare locks keys and keeps their new entries aside, and a finish applies or drops those.
//! `Model::decided` has `None` for a commit, and the time of an abort.

use quorate_primitives::limits::{TXN_ABORT_RECORD_TTL_MS, TXN_DECIDED_WITHIN_MS};
use quorate_primitives::time::GroupTime;

use super::*;

/// A prepared transaction: its keys, and the new entries of those that change.
#[derive(Debug, Clone, Default)]
pub(super) struct ModelTxn {
    /// Whether each key was present.
    keys: BTreeMap<Key, bool>,
    /// The write intents: the entry that each changed key gets at the commit, or `None` if it is removed.
    writes: BTreeMap<Key, Option<Entry>>,
    /// The keys that the transaction deletes, even if they are absent.
    deleted: BTreeSet<Key>,
    /// The locked keys that a flush has hit. They are removed when they are unlocked, unless all those
    /// flushes spare them.
    flushed: BTreeSet<(Key, LockHandling)>,
    /// If `false`, the transaction is only a lock, and leaves no commit record.
    has_participants: bool,
    /// Whether a `Resolve` has found the transaction prepared. It may then be committed, so `Abort` fails.
    is_queried: bool,
    /// For a slot migration, the slots that the destination takes.
    pub(super) slots: Option<SlotSet>,
}

impl ModelTxn {
    pub(super) fn of_slots(slots: SlotSet) -> Self {
        Self { slots: Some(slots), ..Self::default() }
    }
}

impl Model {
    /// Returns each locked key with its current entry, and again with its write intent.
    pub(super) fn locked_entries(&self) -> Vec<(Key, Option<Entry>)> {
        let of = |txn: &ModelTxn| {
            let present = txn.keys.keys().map(|key| (key.clone(), self.entries.get(key).cloned()));
            present.chain(txn.writes.clone()).collect::<Vec<_>>()
        };
        self.prepared.values().flat_map(of).collect()
    }

    pub(super) fn is_locked(&self, key: &Key) -> bool {
        self.prepared.values().any(|txn| txn.keys.contains_key(key))
    }

    /// Returns whether a transaction keeps this key from expiring.
    pub(super) fn is_pinned(&self, key: &Key) -> bool {
        self.prepared.values().any(|txn| txn.keys.get(key) == Some(&true))
    }

    /// Returns whether a prepared transaction is about to change this key, or a flush waits to remove it.
    /// Even reads are then blocked.
    fn is_hidden(&self, key: &Key) -> bool {
        let hides = |txn: &ModelTxn| {
            txn.writes.contains_key(key)
                || txn.deleted.contains(key)
                || txn.flushed.iter().any(|(flushed, _)| flushed == key)
        };
        self.prepared.values().any(|txn| txn.keys.contains_key(key) && hides(txn))
    }

    /// Returns whether only a lock keeps this key, or one of its fields, from expiring.
    fn is_overdue(&self, key: &Key) -> bool {
        let Some(entry) = self.entries.get(key).filter(|_| self.is_pinned(key)) else { return false };
        self.is_expired(entry)
            || field_expiry::field_expiry_times(entry)
                .iter()
                .any(|(expiry_time, _)| *expiry_time <= self.time_ms)
    }

    pub(super) fn purge_aborts(&mut self) {
        let now_ms = self.time_ms;
        self.decided.retain(|_, since| {
            since.is_none_or(|since| now_ms.minus_ms(since) <= GroupTime::from_ms(TXN_ABORT_RECORD_TTL_MS))
        });
    }

    pub(super) fn blocks(&self, command: &Command) -> bool {
        let mut uses = command.uses();
        uses.any(|(key, access)| {
            self.is_hidden(key) || self.is_overdue(key) || access != Access::Reads && self.is_locked(key)
        })
    }

    pub(super) fn prepare(&mut self, c: &Prepare) -> Result<Reply, Rejection> {
        let mut scratch = self.clone();
        scratch.deleted.clear();
        let reply = scratch.txn(&c.txn)?;
        if self.prepared.contains_key(&c.id) {
            return Err(Rejection::Aborted);
        }

        let txn = Command::Txn(c.txn.clone());
        let keys: BTreeMap<Key, bool> =
            txn.keys().map(|key| (key.clone(), self.visible(key).is_some())).collect();
        let version = |model: &Self, key| model.entries.get(key).map(|entry| entry.version);
        let was_removed = |key: &Key| scratch.deleted.get(key) == Some(&true);
        let changed =
            keys.keys().filter(|key| was_removed(key) || version(self, key) != version(&scratch, key));
        let writes = changed.map(|key| (key.clone(), scratch.entries.get(key).cloned())).collect();

        self.version = scratch.version;
        self.probable_locks = scratch.probable_locks;
        self.prepared.insert(
            c.id,
            ModelTxn {
                keys,
                writes,
                deleted: scratch.deleted.keys().cloned().collect(),
                has_participants: !c.participants.is_empty(),
                ..ModelTxn::default()
            },
        );
        Ok(reply)
    }

    pub(super) fn finish(&mut self, c: &Finish) -> Result<Reply, Rejection> {
        if !c.commits {
            self.drop_staged(|id| id == c.id);
        }

        let Some(txn) = self.prepared.remove(&c.id) else { return Ok(Reply::Done) };
        if c.commits && txn.has_participants {
            self.decided.insert(c.id, None);
        }
        self.finish_release(txn.slots, c.commits);

        if c.commits && !(txn.writes.is_empty() && txn.deleted.is_empty()) {
            self.version += 1;
            for (key, entry) in txn.writes {
                self.record_tombstone(key.slot(), self.version);
                let is_created = !txn.keys[&key];
                match entry {
                    Some(entry) => {
                        let replaced = self.entries.insert(key, entry).is_some();
                        self.expired_total += u64::from(replaced && is_created);
                    }
                    None => self.remove(&key),
                }
            }
        }

        let unlocked: Vec<_> = txn.flushed.iter().filter(|(key, _)| !self.is_locked(key)).collect();
        self.version += u64::from(!unlocked.is_empty());
        for (key, locks) in unlocked {
            if !self.spares(*locks, key) {
                self.remove(key);
            }
        }

        Ok(Reply::Done)
    }

    /// Rejects a transaction that is decided, or so old that the record of its abort may have been purged.
    pub(super) fn check_can_commit(&self, id: TxnId, start_ms: GroupTime) -> Result<(), Rejection> {
        let is_late = self.time_ms > start_ms.plus_ms(TXN_DECIDED_WITHIN_MS);
        if is_late || self.decided.contains_key(&id) { Err(Rejection::Aborted) } else { Ok(()) }
    }

    pub(super) fn resolve(&mut self, c: &Resolve) -> Result<Reply, Rejection> {
        if let Some(decision) = self.decided.get(&c.id) {
            return Ok(Reply::Decided(decision.is_none()));
        }
        if let Some(txn) = self.prepared.get_mut(&c.id) {
            txn.is_queried = true;
            return Ok(Reply::Done);
        }
        self.decided.insert(c.id, Some(self.time_ms.as_ms()));
        Ok(Reply::Decided(false))
    }

    pub(super) fn abort(&mut self, id: TxnId) -> Result<Reply, Rejection> {
        if self.prepared.get(&id).is_none_or(|txn| txn.is_queried) {
            return Ok(Reply::Done);
        }
        self.finish(&Finish { id, commits: false })?;
        Ok(Reply::Decided(false))
    }

    pub(super) fn forget(&mut self, c: &Forget) -> Result<Reply, Rejection> {
        for id in &c.ids {
            self.decided.remove(id);
        }
        Ok(Reply::Done)
    }

    pub(super) fn flush_locked(&mut self, namespace: Option<u16>, slots: &SlotSet, locks: LockHandling) {
        for txn in self.prepared.values_mut() {
            let flushed = txn.keys.keys().filter(|key| slots.contains(key.slot()));
            let of = |key: &&Key| namespace.is_none_or(|namespace| key.namespace() == namespace);
            txn.flushed.extend(flushed.filter(of).map(|key| (key.clone(), locks)));
        }
    }

    /// Returns whether this slot has a locked key.
    pub(super) fn has_locks_in(&self, slot: u16) -> bool {
        self.prepared.values().any(|txn| txn.keys.keys().any(|key| key.slot() == slot))
    }
}
