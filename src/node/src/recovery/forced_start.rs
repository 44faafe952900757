//! What a node does that was made a cluster of its own (`storage/forced.rs`): it corrects the document, which still tells of the
//! old cluster, and lets its groups agree on their slots.
//!
//! The replicas here may be from different moments. So one group may still have a slot that another one took, and a slot
//! may have no owner at all.

use std::collections::{BTreeMap, BTreeSet};

use quorate_base::GroupId;
use quorate_state::command::{AssignSlots, Command, Reply, SkipVersions};
use quorate_state::map::SlotSet;
use tokio::time::timeout;

use crate::metadata::ClusterDoc;
use crate::metadata::store::DocChange;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_group::Batch;
use quorate_common::limits::ASK_TIMEOUT;
use crate::Cluster;
use crate::ring::SlotTable;

impl Cluster {
    /// Corrects the document if it belongs to the cluster from which this node comes, and then the slots.
    pub(crate) async fn stand_alone(&self, doc: &ClusterDoc) -> Result<()> {
        if let Some(cluster_id) = self.storage.cluster_id().filter(|id| *id != doc.cluster_id) {
            let held: BTreeSet<GroupId> = self.storage.data_groups().map(|group| group.id()).collect();
            let leave = |doc: &mut ClusterDoc| {
                let is_done = doc.cluster_id == cluster_id;
                let leave =
                    |doc: &mut ClusterDoc| DocChange::Write(doc.leave_alone(self.id, &cluster_id, &held));
                Ok(if is_done { DocChange::Keep(Vec::new()) } else { leave(doc) })
            };
            let lost = self.change_doc(leave).await?;
            tracing::warn!(
                cluster = cluster_id,
                ?lost,
                "a cluster of its own; the keys of lost groups are gone"
            );
        } else if doc.has_lost_quorum {
            self.settle_slots(doc).await?;
        }
        Ok(())
    }

    /// Gives every slot one owner.
    async fn settle_slots(&self, doc: &ClusterDoc) -> Result<()> {
        let later = || Error::not_applied(ErrorKind::NotReady, "a group is not ready for its slots yet");
        let groups: Vec<_> =
            self.storage.data_groups().filter(|group| doc.groups.contains_key(&group.id())).collect();
        // Transactions that were under way end first: some of them may give slots.
        if groups.len() < doc.groups.len() || groups.iter().any(|group| group.map().read().moves_slots()) {
            return Err(later());
        }
        let owned = groups.iter().map(|group| (group.id(), group.map().read().owned().1.clone())).collect();
        let settled = one_owner_each(&doc.table(), &owned);
        for group in &groups {
            let (epoch, slots) = (group.map().read().owned().0 + 1, settled[&group.id()].clone());
            // A new group stands for a lost one, whose versions clients may still have.
            let skip = (epoch == 1).then_some(Command::SkipVersions(SkipVersions));
            let assign = Command::AssignSlots(AssignSlots { epoch, slots });
            let commands: Vec<_> = skip.into_iter().chain([assign]).collect();
            let assigned =
                timeout(ASK_TIMEOUT, group.propose(Batch::new(&commands))).await.map_err(|_| later())?;
            if assigned.map_err(|_| later())?.replies.iter().any(|reply| *reply != Reply::Done) {
                return Err(later());
            }
        }
        self.change_doc(|doc| {
            doc.has_lost_quorum = false;
            Ok(DocChange::Write(()))
        })
        .await
    }
}

/// Returns the slots that each group should have. A slot stays where it is, if only one group has it. Otherwise the table decides.
fn one_owner_each(table: &SlotTable, owned: &BTreeMap<GroupId, SlotSet>) -> BTreeMap<GroupId, SlotSet> {
    let (mut once, mut twice) = (SlotSet::none(), SlotSet::none());
    for slots in owned.values() {
        twice = twice.with(&once.within(slots));
        once = once.with(slots);
    }
    let unclear = SlotSet::all().without(&once).with(&twice);
    let settled = |(&group, slots): (&GroupId, &SlotSet)| {
        (group, slots.without(&unclear).with(&table.slots_of(group).within(&unclear)))
    };
    owned.iter().map(settled).collect()
}

#[cfg(test)]
mod tests {
    use quorate_base::slot::SLOTS;

    use super::*;

    #[test]
    fn every_slot_gets_one_owner_and_most_keep_theirs() {
        let table = SlotTable::default().shared_among(&BTreeSet::from([1, 2]));
        // Group 1 has not given slot 9,000 yet, which group 2 has taken. Slot 5 is lost on its way.
        let mut first: SlotSet = (0..SLOTS / 2).filter(|slot| *slot != 5).collect();
        first.insert(9_000);
        let owned = BTreeMap::from([(1, first), (2, (SLOTS / 2..SLOTS).collect())]);
        let settled = one_owner_each(&table, &owned);
        assert_eq!((settled[&1].clone(), settled[&2].clone()), (table.slots_of(1), table.slots_of(2)));
        // What the table does not know yet stays where it is.
        let moved = BTreeMap::from([(1, SlotSet::all()), (2, SlotSet::none())]);
        assert_eq!(one_owner_each(&table, &moved), moved);
    }
}
