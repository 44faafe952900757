//! The client of admin RPCs: infrequent JSON requests to a specific node or to a group's leader.
//!
//! The components of the control plane use it to query or instruct other nodes. A request that addresses
//! this node goes directly to the local `AdminHandler`, so callers need not treat their own node specially.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_api::types::{GroupView, NodeState, NodeView};
use quorate_node::deadline::left;
use quorate_node::errors::nothing_written;
use quorate_node::limits::ADMIN_RPC_TIMEOUT;
use quorate_node::metadata::META_GROUP;
use quorate_node::requests::Requests;
use quorate_node::routing::Attempt;
use quorate_node::rpc;
use quorate_node::storage::Storage;
use quorate_primitives::outcome::Outcome;
use quorate_primitives::{GroupId, NodeId};
use quorate_transport::peer::CallError;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::admin_requests::{AdminRequest, JsonResponse, NodeReport};
use crate::limits::{CONGESTION_ROUND_TRIPS, VIEW_TIMEOUT};

/// Executes the admin requests that are addressed to this node.
pub(crate) trait AdminHandler: Send + Sync {
    fn handle_admin(self: Arc<Self>, request: AdminRequest) -> BoxFuture<'static, JsonResponse>;
}

/// Sends admin requests to any node, including this one.
pub(crate) struct AdminClient {
    storage: Arc<Storage>,
    requests: Arc<Requests>,
    /// The local admin handler. Weak, because it owns the components that use this client.
    local: Weak<dyn AdminHandler>,
}

impl AdminClient {
    pub(crate) fn new(storage: Arc<Storage>, requests: Arc<Requests>, local: Weak<dyn AdminHandler>) -> Self {
        Self { storage, requests, local }
    }

    pub(crate) async fn call_node<T: DeserializeOwned>(
        &self,
        node: NodeId,
        request: &AdminRequest,
        timeout: Duration,
    ) -> Result<T> {
        let result: JsonResponse = if node == self.storage.id {
            let stopped = || Error::not_applied(ErrorKind::NotReady, "the node has stopped");
            self.local.upgrade().ok_or_else(stopped)?.handle_admin(request.clone()).await
        } else {
            let transport = &self.storage.transport;
            let timeout = timeout + CONGESTION_ROUND_TRIPS * transport.round_trip(node);
            let call = transport.call(node, request.lane(), rpc::ADMIN, rpc::json(request), timeout).await;
            let response = call.map_err(|error| unreachable_node(node, &error))?;
            rpc::from_json(&response).map_err(|e| Error::unknown(ErrorKind::Internal, e.to_string()))?
        };
        let value = result?;
        serde_json::from_value(value).map_err(|error| Error::unknown(ErrorKind::Internal, error.to_string()))
    }

    /// Sends a request to several nodes at once. Returns the responses of those that succeed in time.
    pub(crate) async fn call_nodes<T: DeserializeOwned>(
        &self,
        nodes: Vec<NodeId>,
        request: &AdminRequest,
        timeout: Duration,
    ) -> BTreeMap<NodeId, T> {
        let responses = join_all(nodes.iter().map(|&node| self.call_node(node, request, timeout))).await;
        nodes.into_iter().zip(responses).filter_map(|(node, response)| Some((node, response.ok()?))).collect()
    }

    /// Omits the nodes that are down or silent. A request to one of them would only wait for its timeout.
    fn responsive(&self, nodes: impl IntoIterator<Item = NodeId>) -> Vec<NodeId> {
        nodes.into_iter().filter(|&node| !self.requests.router.is_unresponsive(node)).collect()
    }

    /// Sends a request that any node but this one can execute. It goes to the first of `nodes` whose response
    /// to a probe shows that it is active, and has a leader for the meta group.
    pub(crate) async fn call_any_other<T: DeserializeOwned>(
        &self,
        nodes: Vec<NodeId>,
        request: &AdminRequest,
    ) -> Result<T> {
        // Probe first, to find a working node. The request cannot be repeated elsewhere after a timeout,
        // because it may have been executed.
        let mut probes = FuturesUnordered::new();
        for node in nodes {
            if node != self.storage.id {
                probes.push(self.call_node::<NodeView>(node, &AdminRequest::Node, ADMIN_RPC_TIMEOUT));
            }
        }
        while let Some(response) = probes.next().await {
            if let Ok(view) = response
                && view.state == NodeState::Active
                && !view.leaderless.contains(&META_GROUP)
            {
                return self.call_node(view.id, request, ADMIN_RPC_TIMEOUT).await;
            }
        }
        let detail = "another node must execute this request, but none is ready; start one and try again";
        Err(Error::not_applied(ErrorKind::NotReady, detail))
    }

    /// Sends an admin request to a group's leader, following leader hints until it gets a response or the
    /// deadline passes.
    pub(crate) async fn call_leader<T: DeserializeOwned>(
        &self,
        group: GroupId,
        request: &AdminRequest,
        deadline: Instant,
    ) -> Result<T> {
        let router = &self.requests.router;
        let attempt = |node| async move {
            match self.call_node(node, request, left(deadline)).await {
                Err(error) if has_missed_leader(&error) => match (error.outcome, error.leader) {
                    (Some(Outcome::NotApplied), Some(leader)) => Attempt::Redirect(Some(leader)),
                    (Some(Outcome::NotApplied), None) => Attempt::Unavailable(error.detail),
                    _ => {
                        // The outcome is unknown, so this request is not retried. Replace the cached
                        // leader, because a slow node could otherwise use up the time of every later
                        // request too.
                        router.cache_leader(group, error.leader);
                        Attempt::Finished(Err(error))
                    }
                },
                other => Attempt::Finished(other),
            }
        };
        router.until_done(group, deadline, attempt).await.map_err(|error| error.group(group))
    }

    pub(crate) async fn query_leader<T: DeserializeOwned>(
        &self,
        group: GroupId,
        request: &AdminRequest,
    ) -> Result<T> {
        self.call_leader(group, request, Instant::now() + ADMIN_RPC_TIMEOUT).await
    }

    pub(crate) async fn view_from_leader(&self, group: GroupId) -> Result<GroupView> {
        let view = self.query_leader(group, &AdminRequest::LedGroup { group, digest: false }).await;
        view.map_err(nothing_written)
    }

    /// Notifies a node that it was removed from a group. Best effort: an unreachable node detects its removal
    /// later.
    pub(crate) async fn notify_removed(&self, node: NodeId, group: GroupId) {
        self.call_nodes::<()>(self.responsive([node]), &AdminRequest::Retire { group }, ADMIN_RPC_TIMEOUT)
            .await;
    }

    /// Returns the other nodes that are reachable, are not shutting down and have free disk space.
    pub(crate) async fn nodes_with_free_space(&self) -> BTreeSet<NodeId> {
        let Some(metadata) = self.requests.router.metadata() else { return BTreeSet::new() };
        let others = metadata.nodes.keys().copied().filter(|&node| node != self.storage.id);
        let reports = self.query_reports(others.collect()).await;
        reports.into_iter().filter_map(|(node, report)| report.has_free_space().then_some(node)).collect()
    }

    /// Returns the current reports of these nodes, omitting nodes that do not respond in time.
    pub(crate) async fn query_reports(&self, nodes: Vec<NodeId>) -> BTreeMap<NodeId, NodeReport> {
        self.call_nodes(nodes, &AdminRequest::Report, VIEW_TIMEOUT).await
    }
}

/// Returns whether the target is not the leader, has no usable replica or has not responded.
fn has_missed_leader(error: &Error) -> bool {
    matches!(error.kind, ErrorKind::NoLeader | ErrorKind::UnknownGroup | ErrorKind::NotReady)
}

/// Converts a transport error. Its kind is `NoLeader`, so that `call_leader` tries another node if the
/// request was not applied.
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
