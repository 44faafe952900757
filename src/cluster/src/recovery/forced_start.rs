//! Completes a forced new cluster after quorum loss: rewrites the cluster metadata, which still describes the
//! old cluster, and repairs slot ownership.
//!
//! The surviving replicas may reflect different points in time, so a slot may have two owners or none.

use std::collections::{BTreeMap, BTreeSet};

use quorate_base::GroupId;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_group::Batch;
use quorate_node::limits::ADMIN_RPC_TIMEOUT;
use quorate_node::meta_group::store::{MetadataChange, MetadataStore};
use quorate_node::metadata::ClusterMetadata;
use quorate_node::slot_ring::SlotTable;
use quorate_node::storage::Storage;
use quorate_state::command::{AssignSlots, Command, Reply, SkipVersions};
use quorate_state::map::SlotSet;
use tokio::time::timeout;

/// Rewrites the metadata if it still describes the old cluster. Otherwise repairs slot ownership, if that
/// is pending.
pub(crate) async fn finish_forced_recovery(
    storage: &Storage,
    store: &MetadataStore,
    metadata: &ClusterMetadata,
) -> Result<()> {
    if let Some(cluster_id) = storage.cluster_id().filter(|id| *id != metadata.cluster_id) {
        let local_groups: BTreeSet<GroupId> = storage.data_groups().map(|group| group.id()).collect();
        let leave = |metadata: &mut ClusterMetadata| {
            if metadata.cluster_id == cluster_id {
                return Ok(MetadataChange::Keep(Vec::new()));
            }
            Ok(MetadataChange::Write(metadata.force_single_node(storage.id, &cluster_id, &local_groups)))
        };
        let lost = store.update(leave).await?;
        tracing::warn!(
            cluster = cluster_id,
            ?lost,
            "forced a new single-node cluster; the keys of the lost groups are gone"
        );
    } else if metadata.has_lost_quorum {
        repair_slot_ownership(storage, store, metadata).await?;
    }
    Ok(())
}

async fn repair_slot_ownership(
    storage: &Storage,
    store: &MetadataStore,
    metadata: &ClusterMetadata,
) -> Result<()> {
    let not_ready = || {
        Error::not_applied(
            ErrorKind::NotReady,
            "cannot repair slot ownership after the forced start: a \
            group is not ready yet",
        )
    };
    let groups: Vec<_> =
        storage.data_groups().filter(|group| metadata.groups.contains_key(&group.id())).collect();
    // Wait for in-flight transactions to resolve first, since some may transfer slots.
    if groups.len() < metadata.groups.len() || groups.iter().any(|group| group.map().read().is_migrating()) {
        return Err(not_ready());
    }
    let owned = groups.iter().map(|group| (group.id(), group.map().read().owned().1.clone())).collect();
    let settled = one_owner_each(&metadata.table(), &owned);
    for group in &groups {
        let (epoch, slots) = (group.map().read().owned().0 + 1, settled[&group.id()].clone());
        // A new group replaces a lost one, whose versions clients may still remember.
        let skip = (epoch == 1).then_some(Command::SkipVersions(SkipVersions));
        let assign = Command::AssignSlots(AssignSlots { epoch, slots });
        let commands: Vec<_> = skip.into_iter().chain([assign]).collect();
        let assigned = timeout(ADMIN_RPC_TIMEOUT, group.propose(Batch::new(&commands)))
            .await
            .map_err(|_| not_ready())?;
        if assigned.map_err(|_| not_ready())?.replies.iter().any(|reply| *reply != Reply::Done) {
            return Err(not_ready());
        }
    }
    store.modify(|metadata| metadata.has_lost_quorum = false).await
}

/// Returns the slots that each group should own. A slot with exactly one owner stays there; the slot table
/// decides the rest.
fn one_owner_each(table: &SlotTable, owned: &BTreeMap<GroupId, SlotSet>) -> BTreeMap<GroupId, SlotSet> {
    let (mut once, mut twice) = (SlotSet::none(), SlotSet::none());
    for slots in owned.values() {
        twice = twice.union(&once.intersection(slots));
        once = once.union(slots);
    }
    let unclear = SlotSet::all().without(&once).union(&twice);
    let settled = |(&group, slots): (&GroupId, &SlotSet)| {
        (group, slots.without(&unclear).union(&table.slots_of(group).intersection(&unclear)))
    };
    owned.iter().map(settled).collect()
}

#[cfg(test)]
mod tests {
    use quorate_base::slot::SLOTS;

    use super::*;

    #[test]
    fn every_slot_gets_exactly_one_owner() {
        let table = SlotTable::default().balanced_among(&BTreeSet::from([1, 2]));
        // Slot 9,000 is owned by both groups, and slot 5 was lost in mid-migration.
        let mut first: SlotSet = (0..SLOTS / 2).filter(|slot| *slot != 5).collect();
        first.insert(9_000);
        let owned = BTreeMap::from([(1, first), (2, (SLOTS / 2..SLOTS).collect())]);
        let settled = one_owner_each(&table, &owned);
        assert_eq!((settled[&1].clone(), settled[&2].clone()), (table.slots_of(1), table.slots_of(2)));
        // A slot with one owner stays there even if the table is out of date.
        let moved = BTreeMap::from([(1, SlotSet::all()), (2, SlotSet::none())]);
        assert_eq!(one_owner_each(&table, &moved), moved);
    }
}
