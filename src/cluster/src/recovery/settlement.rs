//! Settles transactions and slot ownership in the recovery from a lost quorum, after some groups have lost
//! the ends of their logs.
//!
//! The groups then reflect different moments. A participant may lack a prepare that it had acknowledged,
//! and a slot may have two owners or none. The groups are *settled* once every transaction is decided and
//! every slot has exactly one owner. This module does no I/O: `next_steps` computes the commands that lead
//! there from the states of the groups, and `finish.rs` proposes them.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::num::ParseIntError;

use quorate_group::PendingInvalidations;
use quorate_node::slot_ring::SlotTable;
use quorate_node::storage::PendingRecovery;
use quorate_primitives::GroupId;
use quorate_primitives::time::{ClusterTime, GroupTime};
use quorate_primitives::version::ClusterVersion;
use quorate_state::command::{AcquireSlots, AssignSlots, Command, Finish, Forget, SkipVersions, TxnId};
use quorate_state::map::{NamespaceTable, OverdueTxn, SlotSet, TtlMap};
use serde::{Deserialize, Serialize};

/// A transaction id in JSON, whose numbers are too small for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(crate) struct TxnName(pub(super) TxnId);

impl From<TxnName> for String {
    fn from(TxnName(TxnId(id)): TxnName) -> Self {
        format!("{id:032x}")
    }
}

impl TryFrom<String> for TxnName {
    type Error = ParseIntError;

    fn try_from(text: String) -> Result<Self, ParseIntError> {
        Ok(Self(TxnId(u128::from_str_radix(&text, 16)?)))
    }
}

/// The part of a group's state on which other groups depend.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OpenState {
    /// The group's counter of key versions.
    pub(super) version: u64,
    /// The version of the group's set of slots: 0 before the first assignment, and `AssignSlots::LAST` once
    /// the group is being removed.
    pub(super) epoch: u64,
    pub(super) owned: SlotSet,
    pub(super) namespaces: NamespaceTable,
    /// The prepared transactions and outgoing migrations, with the groups that decide them.
    pub(super) prepared: BTreeMap<TxnName, Vec<GroupId>>,
    /// The slots of the outgoing migrations.
    pub(super) released: BTreeMap<TxnName, SlotSet>,
    /// The commit records, with their participants.
    pub(super) committed: BTreeMap<TxnName, Vec<GroupId>>,
    /// The incoming migration and its slots.
    pub(super) incoming: Option<(TxnName, SlotSet)>,
    #[serde(default, skip_serializing_if = "ClusterVersion::is_default")]
    pub(crate) cluster_version: ClusterVersion,
    /// Only a running leader reports these.
    #[serde(default, skip_serializing_if = "PendingInvalidations::is_default")]
    pub(crate) invalidations: PendingInvalidations,
}

pub(super) type OpenStates = BTreeMap<GroupId, OpenState>;

/// Commands with their groups, to be applied in this order.
type Steps = Vec<(GroupId, Command)>;

impl OpenState {
    pub(super) fn of(map: &TtlMap) -> Self {
        let (epoch, owned) = map.owned();
        let incoming = map.incoming_slots().map(|(id, slots)| (TxnName(id), slots.clone()));
        let mut state = Self {
            version: map.version(),
            epoch,
            owned: owned.clone(),
            namespaces: map.namespaces().clone(),
            incoming,
            cluster_version: map.cluster_version(),
            ..Self::default()
        };

        // With the group's present time as the limit, every unfinished transaction counts as overdue.
        for txn in map.overdue(map.time_ms()) {
            match txn {
                OverdueTxn::Prepared(id, groups) => {
                    state.prepared.insert(TxnName(id), groups);
                    state.released.extend(map.txns().released_slots(id).map(|slots| (TxnName(id), slots)));
                }
                OverdueTxn::Committed(id, groups) => drop(state.committed.insert(TxnName(id), groups)),
                OverdueTxn::AbandonedCopy(_) => {}
            }
        }
        state
    }
}

/// Returns whether a transaction commits: a commit record has survived, or all its prepares have.
pub(super) fn commits(states: &OpenStates, id: TxnName, participants: &[GroupId]) -> bool {
    let is_prepared = |group| states.get(group).is_some_and(|state| state.prepared.contains_key(&id));
    states.values().any(|state| state.committed.contains_key(&id))
        || !participants.is_empty() && participants.iter().all(is_prepared)
}

/// Returns the slots that no group owns or is about to own.
pub(super) fn unowned_slots(states: &OpenStates) -> SlotSet {
    let mut unowned = SlotSet::all();
    for state in states.values() {
        for slots in state.released.values().chain([&state.owned]) {
            unowned = unowned.without(slots);
        }
    }
    unowned
}

/// Returns the next commands, or none once the groups are settled. They depend only on the present states, so
/// a recovery can be interrupted after any of them.
pub(super) fn next_steps(states: &OpenStates, recovery: &PendingRecovery, table: &SlotTable) -> Steps {
    let mut steps = finish_prepared(states, recovery);
    if steps.is_empty() {
        steps = end_incoming(states, recovery);
    }
    if steps.is_empty() {
        steps = assign_slots(states, recovery, table);
    }
    steps
}

/// Commits or aborts every prepared transaction and outgoing migration. A group is *intact* if it has kept
/// its quorum, and *recovered* otherwise.
fn finish_prepared(states: &OpenStates, recovery: &PendingRecovery) -> Steps {
    let is_intact = |group| states.contains_key(group) && !recovery.recovered_groups.contains(group);
    let mut steps = Steps::new();
    for (&group, state) in states {
        for (&id, participants) in &state.prepared {
            let commits = commits(states, id, participants);
            // The destination of this aborted migration may have served the slots, in entries that are
            // lost. The source takes the slots back, so it must skip the versions that those entries may
            // have used.
            if !commits && state.released.contains_key(&id) && !participants.iter().all(is_intact) {
                skip_versions(group, state, recovery, &mut steps);
            }
            steps.push((group, Command::Finish(Finish { id: id.0, commits })));
        }
    }
    steps
}

/// Ends every incoming migration.
fn end_incoming(states: &OpenStates, recovery: &PendingRecovery) -> Steps {
    let mut steps = Steps::new();
    for (&group, state) in states {
        let Some((TxnName(id), staged)) = state.incoming.clone() else { continue };
        // The source has deleted these slots, so the keys that the migration has copied here are their last
        // copy. Acquire the slots instead of aborting.
        let slots = staged.intersection(&unowned_slots(states));
        if !slots.is_empty() {
            let acquire = AcquireSlots {
                id,
                // This start time is never rejected as too old.
                start_ms: GroupTime::MAX,
                from: group,
                slots,
                version: recovery.version_floor,
                namespace_epoch: state.namespaces.epochs.latest(),
                expired_requests_until_ms: ClusterTime::ZERO,
                removed: Vec::new(),
                keys: Vec::new(),
            };
            steps.push((group, Command::AcquireSlots(acquire)));
        }
        steps.push((group, Command::Finish(Finish { id, commits: false })));
    }
    steps
}

/// Gives each group its final slots.
fn assign_slots(states: &OpenStates, recovery: &PendingRecovery, table: &SlotTable) -> Steps {
    let mut steps = Steps::new();
    for (group, slots) in one_owner_each(states, recovery, table) {
        let state = &states[&group];
        if recovery.recovered_groups.contains(&group) || !slots.without(&state.owned).is_empty() {
            skip_versions(group, state, recovery, &mut steps);
        }
        if slots != state.owned || state.epoch == 0 {
            steps.push((group, Command::AssignSlots(AssignSlots { epoch: state.epoch + 1, slots })));
        }
        // Delete the commit records. The normal cleanup would keep them forever if they name a group that
        // no survivor knows.
        if !state.committed.is_empty() {
            steps.push((
                group,
                Command::Forget(Forget { ids: state.committed.keys().map(|id| id.0).collect() }),
            ));
        }
    }
    steps
}

/// Returns the slots that each group must own.
fn one_owner_each(
    states: &OpenStates,
    recovery: &PendingRecovery,
    table: &SlotTable,
) -> BTreeMap<GroupId, SlotSet> {
    let mut groups: Vec<GroupId> =
        states.keys().copied().filter(|group| states[group].epoch != AssignSlots::LAST).collect();
    // If several groups claim a slot, the first in this order gets it. An intact group comes first, because
    // it is up to date. Among the others, a later owner has a higher version, because the destination of a
    // migration continues above the version of its source.
    groups.sort_by_key(|group| {
        (recovery.recovered_groups.contains(group), Reverse(recovery.versions.get(group)))
    });
    let unowned = unowned_slots(states);
    let mut free = SlotSet::all();
    let mut owners = BTreeMap::new();
    for &group in &groups {
        let claimed = states[&group].owned.union(&table.slots_of(group).intersection(&unowned));

        // The last group also gets the slots that no group claims.
        let slots = if Some(&group) == groups.last() { free.clone() } else { claimed.intersection(&free) };
        free = free.without(&slots);
        owners.insert(group, slots);
    }
    owners
}

/// Raises a group's version to at least `version_floor`, which is above all versions that the lost entries
/// may have used, so that no key version is reused.
fn skip_versions(group: GroupId, state: &OpenState, recovery: &PendingRecovery, steps: &mut Steps) {
    let mut version = state.version;
    while version < recovery.version_floor {
        version = SkipVersions::after(version);
        steps.push((group, Command::SkipVersions(SkipVersions)));
    }
}

#[cfg(test)]
mod tests;
