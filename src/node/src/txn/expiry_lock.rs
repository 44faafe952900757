//! Keeps the fields of hashes from expiring while a script runs on them (`docs/design/transactions.md`).
//!
//! After a conflict, a script *latches* its keys at their leaders, which makes other writes to them wait. A
//! latch cannot stop a field from expiring, because every replica expires fields when it applies the log.
//! The hashes therefore also get the read lock of a prepared transaction, which is replicated. Readers that
//! would see a field expire wait meanwhile.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_api::error::Result;
use quorate_group::Batch;
use quorate_primitives::GroupId;
use quorate_primitives::key::Key;
use quorate_runtime::random;
use quorate_state::command::{Command, Get, Prepare, Reply, Txn, TxnId};
use quorate_state::map::ValuePart;

use super::Coordinator;
use super::active::ActiveTxn;
use super::resolver::Resolver;
use crate::writes::DecidedTxn;
use crate::{Consistency, Latches, ReadOk, RequestContext};

/// A lock on hashes with expiring fields. It ends with the commit that names it in [`Txn::unlocks`], or when
/// it is dropped.
pub struct ExpiryLock {
    resolver: Arc<Resolver>,
    /// The id of the prepared transaction that has the lock.
    id: TxnId,
    groups: Vec<GroupId>,
    /// Marks that transaction as still coordinated, so that no leader aborts it as overdue.
    _active: ActiveTxn,
}

impl ExpiryLock {
    /// Returns the value for [`Txn::unlocks`].
    pub fn id(&self) -> TxnId {
        self.id
    }
}

impl Drop for ExpiryLock {
    fn drop(&mut self) {
        // The transaction writes nothing, so an abort only releases the lock.
        let groups = std::mem::take(&mut self.groups);
        let abort = DecidedTxn { id: self.id, commits: false, groups };
        self.resolver.resolve_later(abort);
    }
}

impl Coordinator {
    /// Locks keys that the caller has latched. Also returns their entries, without the elements of large
    /// collections, because a later read would have to wait for this lock. The keys of a group that refuses
    /// the lock are left out.
    ///
    /// # Errors
    /// If a key cannot be routed.
    pub async fn lock_expiry(
        &self,
        keys: &[Key],
        latches: &Latches,
        context: RequestContext<'_>,
    ) -> Result<(ExpiryLock, Vec<(Key, ReadOk)>)> {
        let mut by_group: BTreeMap<GroupId, Vec<Key>> = BTreeMap::new();
        for key in keys {
            by_group.entry(self.router.group_of(key.slot())?).or_default().push(key.clone());
        }

        let id = TxnId(random::bits128());
        let lock = ExpiryLock {
            resolver: self.resolver.clone(),
            id,
            groups: by_group.keys().copied().collect(),
            _active: self.resolver.active.begin(id),
        };

        let mut entries = Vec::with_capacity(keys.len());
        for (group, keys) in by_group {
            let get = |key: &Key| Command::Get(Get { key: key.clone(), part: ValuePart::UnlessLarge });
            let txn = Txn::new(Vec::new(), keys.iter().map(get).collect());
            let lock = Batch::new(&[Command::Prepare(Prepare::lock(id, txn))]).with_latch(Some(latches.id));
            let Ok(mut prepared) = self.writer.write_group(group, lock, context).await else { continue };
            let Some(Reply::Many(replies)) = prepared.replies.pop() else { continue };

            for (key, reply) in keys.into_iter().zip(replies) {
                let Reply::Found(Some(entry)) = reply else { continue };
                let Ok(entry) = entry.decompressed() else { continue };
                let found = ReadOk::of_txn(group, Some(entry), prepared.time_ms, Consistency::Linearizable);
                entries.push((key, found));
            }
        }
        Ok((lock, entries))
    }
}
