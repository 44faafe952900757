//! Manual placement: the record that an operator has chosen a group's voters, so that the rebalancer leaves
//! them alone. The record is the number of voters that the group should have.
//!
//! The record is in the cluster metadata and the voters are in the group's own log, so the two cannot
//! change atomically. The record is therefore written first, with the lower of the old and the new number
//! of voters. The rebalancer adds voters only below that number, and removes no working voter of such a
//! group. If the leader fails at any point of the change, the rebalancer thus neither undoes the change nor
//! completes it with another node.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_api::error::Result;
use quorate_group::ChangeError;
use quorate_node::Requesters;
use quorate_node::catalog::store::{MetadataChange, unknown_group};
use quorate_node::metadata::{ClusterMetadata, META_GROUP};
use quorate_primitives::{GroupId, NodeId};
use tokio::time::timeout;

use super::{Membership, change_error};
use crate::admin_requests::{ChangeOrigin, GroupChange};
use quorate_node::limits::METADATA_APPLY_TIMEOUT;

/// An operator's running change of the voters, with the group's [`ClusterMetadata::manual_voters`] at each
/// stage.
#[derive(Debug, Clone, Copy)]
pub(super) struct ManualChange {
    group: GroupId,
    /// The recorded number of voters before the change, or `None` if the group was placed automatically.
    before: Option<usize>,
    during: usize,
    after: usize,
}

impl ManualChange {
    /// Marks the group as manually placed if an operator changes its `voters`. Fails if the rebalancer has
    /// planned the change for another placement.
    pub(super) fn begin(
        metadata: &mut ClusterMetadata,
        group: GroupId,
        voters: &BTreeSet<NodeId>,
        change: GroupChange,
        origin: &ChangeOrigin,
    ) -> Result<Option<Self>> {
        let before = metadata.manual_voters.get(&group).copied();
        let others = voters.iter().filter(|&&voter| voter != change.node()).count();
        let after = match (origin, change) {
            // Adding a node that already votes changes nothing. The exception is the repetition of an
            // interrupted addition, which has left the lower number of voters in the record.
            (ChangeOrigin::Operator, GroupChange::AddVoter(node))
                if voters.contains(&node) && before.is_none_or(|recorded| recorded >= voters.len()) =>
            {
                return Ok(None);
            }
            (ChangeOrigin::Operator, GroupChange::AddVoter(_)) => others + 1,
            (ChangeOrigin::Operator, GroupChange::RemoveVoter(_)) => others,
            (ChangeOrigin::Rebalancer { manual_voters, .. }, _) if *manual_voters != before => {
                return Err(change_error(group, ChangeError::InProgress));
            }
            _ => return Ok(None),
        };
        let during = after.min(voters.len());
        metadata.manual_voters.insert(group, during);
        Ok(Some(Self { group, before, during, after }))
    }

    /// Records the result of the change. Returns whether the metadata has changed.
    pub(super) fn end(self, metadata: &mut ClusterMetadata, result: &Result<(), ChangeError>) -> bool {
        // Do not overwrite the effect of a later request, such as the return to automatic placement.
        if metadata.manual_voters.get(&self.group) != Some(&self.during) {
            return false;
        }
        let count = match result {
            Ok(()) => Some(self.after),
            // The change may still be committed.
            Err(ChangeError::NotLeader(_) | ChangeError::TimedOut(_) | ChangeError::Unknown(_)) => {
                return false;
            }
            Err(_) => self.before,
        };
        match count {
            Some(count) => metadata.manual_voters.insert(self.group, count),
            None => metadata.manual_voters.remove(&self.group),
        };
        count != Some(self.during)
    }
}

impl Membership {
    /// Lets the rebalancer choose the voters of a group again.
    ///
    /// # Errors
    /// Fails if the group is unknown, or if the meta group has no quorum.
    pub async fn place_automatically(&self, group: GroupId) -> Result<()> {
        let release = |metadata: &mut ClusterMetadata| {
            if group != META_GROUP && !metadata.groups.contains_key(&group) {
                return Err(unknown_group(group));
            }
            Ok(MetadataChange::write_if(metadata.manual_voters.remove(&group).is_some(), ()))
        };
        self.metadata.update(Requesters::NONE, release).await?;
        let is_applied = |local: &Option<Arc<ClusterMetadata>>| {
            local.as_ref().is_some_and(|local| !local.manual_voters.contains_key(&group))
        };
        // The caller's next request should see the change. A timeout only means that the local replica lags.
        let _ = timeout(METADATA_APPLY_TIMEOUT, self.metadata.subscribe().wait_for(is_applied)).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quorate_node::metadata::testing::bootstrap;

    use super::*;

    fn begin(metadata: &mut ClusterMetadata, change: GroupChange) -> ManualChange {
        ManualChange::begin(metadata, 1, &[1, 2, 3].into(), change, &ChangeOrigin::Operator).unwrap().unwrap()
    }

    #[test]
    fn recorded_number_never_exceeds_the_voters_that_the_change_may_have_left() {
        let unknown = Err(ChangeError::Unknown(String::new()));
        for (change, result, expected) in [
            (GroupChange::AddVoter(4), Ok(()), Some(4)),
            (GroupChange::AddVoter(4), unknown.clone(), Some(3)),
            (GroupChange::AddVoter(4), Err(ChangeError::Unresponsive(String::new())), None),
            (GroupChange::RemoveVoter(3), Ok(()), Some(2)),
            (GroupChange::RemoveVoter(3), unknown, Some(2)),
        ] {
            let mut metadata = bootstrap(5, 1).initial_metadata();
            begin(&mut metadata, change).end(&mut metadata, &result);
            assert_eq!(metadata.manual_voters.get(&1).copied(), expected, "{change:?} {result:?}");
        }
    }

    #[test]
    fn adding_an_existing_voter_only_completes_an_interrupted_addition() {
        for (before, expected) in [(None, None), (Some(4), Some(4)), (Some(2), Some(3))] {
            let mut metadata = bootstrap(5, 1).initial_metadata();
            metadata.manual_voters.extend(before.map(|count| (1, count)));

            let (voters, change) = ([1, 2, 3].into(), GroupChange::AddVoter(3));
            let manual = ManualChange::begin(&mut metadata, 1, &voters, change, &ChangeOrigin::Operator);
            if let Some(manual) = manual.unwrap() {
                manual.end(&mut metadata, &Ok(()));
            }
            assert_eq!(metadata.manual_voters.get(&1).copied(), expected, "{before:?}");
        }
    }

    #[test]
    fn move_that_was_planned_from_stale_metadata_is_refused() {
        let mut metadata = bootstrap(5, 1).initial_metadata();

        // This change records a manual number of voters, which the rebalancer's plan below has not seen.
        begin(&mut metadata, GroupChange::RemoveVoter(3));
        let voters = BTreeSet::from([1, 2]);
        let stale =
            ChangeOrigin::Rebalancer { reason: String::new(), voters: voters.clone(), manual_voters: None };
        assert!(ManualChange::begin(&mut metadata, 1, &voters, GroupChange::AddVoter(3), &stale).is_err());
    }
}
