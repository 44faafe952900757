//! Admin RPCs: infrequent JSON requests to a specific node or to a group's leader.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use quorate_base::{GroupId, NodeId};
use quorate_common::api_types::GroupView;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_group::ChangeError;
use quorate_net::transport::{CallError, Lane};
use quorate_util::outcome::Outcome;
use quorate_util::random;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::limits::{ROUTE_PAUSE, TXNS_PAUSE_MAX};
use crate::metadata::META_GROUP;
use crate::rpc::server::deadline;
use crate::rpc::{AdminRequest, JsonResponse};
use crate::{Cluster, rpc};

impl Cluster {
    /// Sends an admin request to a node and returns its response.
    pub(crate) async fn call_node<T: DeserializeOwned>(
        self: &Arc<Self>,
        node: NodeId,
        request: &AdminRequest,
        timeout: Duration,
    ) -> Result<T> {
        let result: JsonResponse = if node == self.id {
            self.clone().handle_admin(request.clone()).await
        } else {
            let call =
                self.transport.call(node, Lane::Control, rpc::ADMIN, rpc::json(request), timeout).await;
            let response = call.map_err(|error| unreachable_node(node, &error))?;
            rpc::from_json(&response).map_err(|e| Error::unknown(ErrorKind::Internal, e.to_string()))?
        };
        let value = result?;
        serde_json::from_value(value).map_err(|error| Error::unknown(ErrorKind::Internal, error.to_string()))
    }

    /// Sends an admin request to a group's leader, following leader hints until it gets a response or the
    /// deadline passes.
    pub(crate) async fn call_leader<T: DeserializeOwned>(
        self: &Arc<Self>,
        group: GroupId,
        request: &AdminRequest,
        deadline: Instant,
    ) -> Result<T> {
        loop {
            let response = match self.leader_or_any_replica(group) {
                Some(node) => {
                    self.call_node(node, request, deadline.saturating_duration_since(Instant::now())).await
                }
                None => Err(Error::not_applied(ErrorKind::NoLeader, format!("group {group} has no leader"))),
            };
            match response {
                Err(error) if is_retryable(&error) && Instant::now() + ROUTE_PAUSE < deadline => {
                    self.requests.cache_leader(group, error.leader);
                    tokio::time::sleep(ROUTE_PAUSE).await;
                }
                other => return other.map_err(|error| error.group(group)),
            }
        }
    }

    fn leader_or_any_replica(&self, group: GroupId) -> Option<NodeId> {
        self.requests.presumed_leader(group).or_else(|| self.any_replica(group))
    }

    fn last_known_peers(&self) -> Vec<NodeId> {
        let file = self.storage.identity.lock();
        file.identity.cluster.iter().flat_map(|cluster| cluster.peers.keys().copied()).collect()
    }

    fn any_replica(&self, group: GroupId) -> Option<NodeId> {
        let replicas = match (self.metadata(), group) {
            (Some(metadata), META_GROUP) => metadata.nodes.keys().copied().collect::<Vec<_>>(),
            (Some(metadata), _) => metadata.groups.get(&group)?.iter().copied().collect(),
            // A restarted node has no metadata until it learns the commit index from a leader. No leader
            // contacts a removed node, so the node must query its last known peers to find out whether it is
            // still a member.
            (None, META_GROUP) => self.last_known_peers(),
            (None, _) => return None,
        };
        let replicas: Vec<NodeId> =
            replicas.into_iter().filter(|&node| !self.requests.is_unresponsive(node)).collect();
        replicas.get(random::below(replicas.len())).copied()
    }

    /// Handles an admin request. The future is boxed because handlers may recurse by sending further
    /// requests.
    pub(crate) fn handle_admin(self: Arc<Self>, request: AdminRequest) -> BoxFuture<'static, JsonResponse> {
        self.handle_admin_unboxed(request).boxed()
    }

    async fn handle_admin_unboxed(self: Arc<Self>, request: AdminRequest) -> JsonResponse {
        match request {
            AdminRequest::Node => json_response(&self.own_view()),
            AdminRequest::Addresses(sender) => json_response(&self.handle_address_query(&sender)),
            AdminRequest::Reads { group, report: news } => {
                self.storage.replica(group)?.record_remote_reads(news);
                json_response(&())
            }
            AdminRequest::Frequencies { group, chunk: part } => {
                json_response(&self.storage.replica(group)?.merge_frequencies(&part))
            }
            AdminRequest::AwaitElements { group, keys, waited_ms, tried_ms } => {
                self.await_for_peer(group, keys, [waited_ms, tried_ms]).await;
                json_response(&())
            }
            AdminRequest::PauseTxns { ms } => {
                self.requests.pause_txns(Duration::from_millis(ms).min(TXNS_PAUSE_MAX));
                json_response(&())
            }
            AdminRequest::Checkpoint { group, id, base_versions: known } => {
                json_response(&self.checkpoint_local(group, id, known).await?)
            }
            AdminRequest::SettledSince { group, version } => {
                json_response(&self.is_settled_since(group, version).await?)
            }
            AdminRequest::ReleaseCheckpoint { id } => {
                self.storage.checkpoints.release(id);
                json_response(&())
            }
            AdminRequest::History => json_response(&self.own_history()),
            AdminRequest::Led => json_response(&self.led_groups()),
            AdminRequest::Group { group, digest } => {
                json_response(&self.storage.replica(group)?.view(digest))
            }
            AdminRequest::GroupAtLeader { group } => json_response(&self.group_view(group, false).await?),
            AdminRequest::LedGroup { group, digest } => json_response(&self.leader_view(group, digest)?),
            AdminRequest::Change { group, change, reason } => {
                json_response(&self.change_group_local(group, change, reason).await?)
            }
            AdminRequest::MigrateSlots { group, to, slots } => {
                json_response(&self.migrate_slots_local(group, to, &slots).await?)
            }
            AdminRequest::Rebalance => json_response(&self.rebalance_view().await?),
            AdminRequest::Transfer { group, to, timeout_ms } => {
                self.check_transferee(group, to).await?;
                let moved = self.storage.replica(group)?.transfer_to(to, deadline(timeout_ms)).await;
                json_response(&moved.map_err(|error| crate::membership::change_error(group, error))?)
            }
            AdminRequest::Snapshot { group, timeout_ms } => {
                let replica = self.storage.replica(group)?;
                let (started, map_bytes) = (Instant::now(), replica.map().read().bytes());
                let taken = replica.snapshot(deadline(timeout_ms)).await;
                let last = taken.map_err(|error| crate::membership::change_error(group, error))?;
                self.storage.snapshots.succeeded(group, started.elapsed(), map_bytes);
                json_response(&last)
            }
            AdminRequest::RemoveMember { node } => json_response(&self.remove_member(node).await?),
            AdminRequest::Excludes { group, node } => {
                let excludes = self.storage.replica(group)?.excludes(node).await;
                json_response(&excludes.map_err(|error| crate::membership::change_error(group, error))?)
            }
            AdminRequest::Retire { group } => {
                self.retire(group).await;
                json_response(&())
            }
        }
    }

    /// Returns the state of a group that this node leads.
    fn leader_view(&self, group: GroupId, digest: bool) -> Result<GroupView> {
        let replica = self.storage.replica(group)?;
        if !replica.leads() {
            return Err(crate::membership::change_error(group, ChangeError::NotLeader(replica.leader())));
        }
        Ok(replica.view(digest))
    }
}

/// Returns whether the request can be retried on another node: it certainly had no effect, and the target is
/// not the leader or has no usable replica.
fn is_retryable(error: &Error) -> bool {
    let does_not_lead =
        matches!(error.kind, ErrorKind::NoLeader | ErrorKind::UnknownGroup | ErrorKind::NotReady);
    does_not_lead && error.outcome == Some(Outcome::NotApplied)
}

fn unreachable_node(node: NodeId, error: &CallError) -> Error {
    let detail = format!("node {node}: {error}");
    match error {
        CallError::Lost(_) => Error::unknown(ErrorKind::NoLeader, detail),
        CallError::NotSent(_) | CallError::Refused(_) => Error::not_applied(ErrorKind::NoLeader, detail),
    }
}

pub(crate) fn json_response<T: Serialize>(value: &T) -> JsonResponse {
    serde_json::to_value(value).map_err(|error| Error::unknown(ErrorKind::Internal, error.to_string()))
}
