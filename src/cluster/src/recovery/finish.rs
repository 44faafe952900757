//! Finishes the recovery from a lost quorum, once the surviving nodes run again under a new cluster id.
//!
//! The survivor with the lowest id *settles* the groups: it decides their unfinished transactions, and
//! gives every slot exactly one owner. Only a leader knows which entries are committed, so this cannot be
//! done while the nodes are stopped. As the last step, that survivor writes the new cluster id to the
//! metadata. A node ignores metadata with an earlier cluster id, so no client uses the groups until then.

use std::sync::Arc;

use quorate_api::error::{Error, Result};
use quorate_group::{Batch, ChangeError, LeadershipProof};
use quorate_node::limits::ADMIN_RPC_TIMEOUT;
use quorate_node::metadata::ClusterMetadata;
use quorate_node::storage::{PendingRecovery, Storage};
use quorate_node::{Node, RequestContext, Requesters};
use quorate_primitives::GroupId;
use quorate_state::command::Condition;
use tokio::time::{Instant, sleep};

use super::settlement::{OpenState, OpenStates, next_steps};
use crate::admin::AdminClient;
use crate::admin_requests::AdminRequest;
use crate::limits::RECONCILE_INTERVAL;
use crate::membership::change_error;

/// Background task that returns once this node has no pending recovery.
pub(crate) async fn finish_recovery(node: Node, admin: Arc<AdminClient>) {
    let storage = node.storage();
    while let Some(recovery) = storage.pending_recovery() {
        if node.metadata_store().get().is_some() {
            match storage.identity.lock().set_recovery(None) {
                Ok(()) => {
                    tracing::warn!(groups = ?recovery.recovered_groups, "the recovery from a lost quorum has finished")
                }
                Err(error) => tracing::error!("failed to record the end of the recovery: {error:#}"),
            }
        } else if recovery.survivors.first() == Some(&storage.id)
            && let Err(error) = settle(&node, &admin, &recovery).await
        {
            tracing::warn!(%error, "the recovery from a lost quorum cannot finish yet; are all survivors running?");
        }
        sleep(RECONCILE_INTERVAL).await;
    }
}

/// Proposes commands until the data groups are settled, and then writes the new cluster id. An `OpenState`
/// is a group's slots and unfinished transactions. `recovery.versions` has an entry for every data group.
async fn settle(node: &Node, admin: &AdminClient, recovery: &PendingRecovery) -> Result<()> {
    let cluster_id = node.storage().cluster_id().unwrap_or_default();
    let mut before = OpenStates::new();
    loop {
        let mut states = OpenStates::new();
        for &group in recovery.versions.keys() {
            states.insert(group, admin.query_leader(group, &AdminRequest::OpenState { group }).await?);
        }

        // An earlier write of the new id may have taken effect meanwhile. Reading the metadata last proves
        // that the states contain no transaction of a new client.
        let (mut metadata, version) = node.metadata_store().read().await?;
        if metadata.cluster_id == cluster_id {
            return Ok(());
        }

        let steps = next_steps(&states, recovery, &metadata.table());
        if steps.is_empty() {
            for &group in states.keys() {
                let members = admin.view_from_leader(group).await?.summary;
                metadata.groups.insert(group, members.voters.into_iter().chain(members.learners).collect());
            }
            // Adopt the groups' namespaces, which may be newer than the recovered metadata. Groups never
            // return to older namespaces, and a new namespace must not get a number that already has keys.
            for state in states.values() {
                metadata.recover_namespaces(&state.namespaces).map_err(Error::internal)?;
            }

            metadata.cluster_id = cluster_id;
            record_recovery(&mut metadata, recovery, &states);
            return node
                .metadata_store()
                .write(Requesters::NONE, &metadata, Condition::Version(version))
                .await
                .map(drop);
        }

        if states == before {
            return Err(Error::internal(format!("these commands have no effect: {steps:?}")));
        }
        for (group, command) in steps {
            let deadline = Instant::now() + ADMIN_RPC_TIMEOUT;
            node.requests()
                .writer
                .write_group(group, Batch::new(&[command]), RequestContext::internal(deadline))
                .await?;
        }
        before = states;
    }
}

/// Removes the lost nodes, whose remaining votes the rebalancer then moves, and records the settled slots.
fn record_recovery(metadata: &mut ClusterMetadata, recovery: &PendingRecovery, states: &OpenStates) {
    let running: Vec<String> = metadata.running().map(|operation| operation.id.clone()).collect();
    metadata.fail_abandoned(&running);
    for &node in &recovery.lost_nodes {
        metadata.remove_node(node);
    }
    // A survivor may run on a directory that a move had left behind. Each node writes its count again.
    for record in metadata.nodes.values_mut() {
        record.moves = None;
        record.move_id = None;
    }
    // The version floor is above every key version that the lost log entries may have assigned. The
    // recovery has advanced its groups to it, so that no version is used twice.
    metadata.version_floor = recovery.version_floor;
    // Forget the recorded slot epochs (the versions of each group's set of slots), because a recovered
    // group may have returned to an earlier epoch.
    metadata.slot_epochs.clear();
    for (&group, state) in states {
        metadata.record_owned_slots(group, state.epoch, &state.owned);
    }
}

/// Handles [`AdminRequest::OpenState`].
pub(crate) async fn open_state_at_leader(storage: &Storage, group: GroupId) -> Result<OpenState> {
    let replica = storage.replica(group)?;
    let confirmed =
        replica.reads().confirm(LeadershipProof::Quorum, Instant::now() + ADMIN_RPC_TIMEOUT).await;
    confirmed.map_err(|_| change_error(group, ChangeError::NotLeader(replica.status().leader())))?;

    let invalidations = replica.quotas().pending_invalidations();
    Ok(OpenState { invalidations, ..OpenState::of(&replica.map().read()) })
}
