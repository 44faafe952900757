//! The consistent cut of a backup: an index in each group's log, and the transactions that had committed
//! there.
//!
//! A backup must contain a cross-group transaction in all its groups or in none, although the groups apply
//! it at different times. Each leader therefore reports its unfinished transactions while its log is paused
//! (`PausedGroup`). From all these reports, the node that takes the backup determines which prepared
//! transactions each group's checkpoint must include (`GroupCut`).

use std::collections::{BTreeMap, BTreeSet};

use quorate_primitives::{GroupId, mutant};
use quorate_state::command::TxnId;
use quorate_state::map::{OverdueTxn, TtlMap};
use serde::{Deserialize, Serialize};

/// A [`TxnId`] in two halves, because the JSON of admin requests has no 128-bit numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct JsonTxnId(u64, u64);

impl From<TxnId> for JsonTxnId {
    fn from(TxnId(id): TxnId) -> Self {
        Self((id >> u64::BITS) as u64, id as u64)
    }
}

/// The state in which a group's log was paused.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct PausedGroup {
    index: u64,
    version: u64,
    /// The prepared transactions in ascending order, each with its participants.
    prepared: Vec<(JsonTxnId, Vec<GroupId>)>,
    /// The transactions that the group has committed, and that other participants may not have finished.
    commit_records: BTreeSet<JsonTxnId>,
}

/// One group's part of the cut.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GroupCut {
    pub(super) index: u64,
    /// The version of the group's map at `index`. It is compared too, because an index may be used again
    /// after a majority has lost power, whereas a version is not.
    pub(super) version: u64,
    /// Those of the group's prepared transactions that have committed.
    committed: BTreeSet<JsonTxnId>,
}

impl PausedGroup {
    pub(super) fn of(index: u64, map: &TtlMap) -> Self {
        let mut paused = Self { index, version: map.version(), ..Self::default() };
        for txn in map.unfinished_txns() {
            match txn {
                OverdueTxn::Prepared(id, participants) => paused.prepared.push((id.into(), participants)),
                OverdueTxn::Committed(id, _) => {
                    paused.commit_records.insert(id.into());
                }
                OverdueTxn::AbandonedCopy(_) => {}
            }
        }
        paused.prepared.sort_unstable();
        paused
    }

    /// Returns whether the group has prepared the transaction, or even committed it. A participant that has
    /// committed keeps its commit record until all other participants have finished too.
    fn has_prepared(&self, id: JsonTxnId) -> bool {
        self.commit_records.contains(&id) || self.prepared.binary_search_by_key(&id, |(id, _)| *id).is_ok()
    }
}

impl GroupCut {
    /// Returns the part of the cut for `group`, which must be in `all`. A transaction counts as committed
    /// if all its participants have prepared; the caller checks the [`unconfirmed_commits`]. A transaction
    /// without participants only locks keys, so it never counts as committed.
    pub(super) fn of(group: GroupId, all: &BTreeMap<GroupId, PausedGroup>) -> Self {
        let own = &all[&group];
        let mut committed = BTreeSet::new();
        for (id, participants) in &own.prepared {
            let has_prepared = |other| all.get(other).is_some_and(|paused| paused.has_prepared(*id));
            if !participants.is_empty() && participants.iter().all(has_prepared) {
                committed.insert(*id);
            }
        }
        Self { index: own.index, version: own.version, committed }
    }

    pub(super) fn has_committed(&self, id: TxnId) -> bool {
        mutant!(BackupIgnoresPrepared => return false);
        self.committed.contains(&JsonTxnId::from(id))
    }
}

/// Returns the transactions that the cut includes although no group has committed them yet, with their
/// participants. The coordinator of such a transaction could still abort it, so the backup must confirm
/// that it commits.
pub(super) fn unconfirmed_commits(all: &BTreeMap<GroupId, PausedGroup>) -> BTreeMap<TxnId, Vec<GroupId>> {
    let mut unconfirmed = BTreeMap::new();
    for (&group, own) in all {
        let cut = GroupCut::of(group, all);
        for (id, participants) in &own.prepared {
            if cut.committed.contains(id) && !all.values().any(|other| other.commit_records.contains(id)) {
                let JsonTxnId(high, low) = *id;
                unconfirmed
                    .insert(TxnId(u128::from(high) << u64::BITS | u128::from(low)), participants.clone());
            }
        }
    }
    unconfirmed
}
