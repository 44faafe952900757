//! Lists and changes the voters of the Raft groups, as `/v1/cluster/groups` does.

use std::collections::BTreeMap;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_api::types::OperationState;
use quorate_cluster::{ClusterNode, GroupChange};
use quorate_node::errors::{operation_error, partly_applied};
use tokio::time::{Instant, sleep, timeout_at};

use crate::limits::POLL_INTERVAL;
use crate::node::Node;

impl Node {
    /// Returns the ids of the nodes that vote in each group, by the id of the group. Group 0 stores the
    /// cluster's metadata, and the others store keys. The voters of a group without a leader may be outdated.
    ///
    /// # Errors
    /// `NotReady` if the node is not part of a cluster yet or has stopped, or `Timeout`.
    pub async fn voters(&self) -> Result<BTreeMap<u32, Vec<u64>>> {
        let list = |node: ClusterNode| async move { node.status().groups().await };
        let groups = self.request(|node, deadline| by_deadline(deadline, list(node))).await;

        let groups = groups.map_err(Error::without_outcome)?.into_iter().map(|view| view.summary);
        Ok(groups.map(|group| (group.id, group.voters)).collect())
    }

    /// Makes a node of the cluster a voter of a group. A node joins the cluster through the setting `seeds`.
    ///
    /// This waits until the node has copied the group's data and votes, however long that takes. The change
    /// continues if this future is dropped. From then on the group is placed manually, so the rebalancer only
    /// replaces its failed voters.
    ///
    /// # Errors
    /// `UnknownGroup`, `UnknownNode`, or `OperationRunning` if the group is already being changed. None of
    /// these is applied. If the change fails after it has begun, the outcome is `Unknown`.
    pub async fn add_voter(&self, group: u32, node: u64) -> Result<()> {
        self.change_group(group, GroupChange::AddVoter(node)).await
    }

    /// Removes a voter from a group, and waits until that is committed. The node stays in the cluster, and
    /// still serves all keys. From then on the group is placed manually.
    ///
    /// # Errors
    /// `WouldLoseQuorum` if too few healthy voters would be left. Otherwise as for [`Self::add_voter`].
    pub async fn remove_voter(&self, group: u32, node: u64) -> Result<()> {
        self.change_group(group, GroupChange::RemoveVoter(node)).await
    }

    async fn change_group(&self, group: u32, change: GroupChange) -> Result<()> {
        let begin = |node: ClusterNode| async move { node.membership().change_group(group, change).await };
        let mut operation = self.request(|node, deadline| by_deadline(deadline, begin(node))).await?;

        // Each poll is a request of its own, so that a long change does not delay a shutdown.
        while operation.state == OperationState::Running {
            sleep(POLL_INTERVAL).await;
            let id = operation.id;
            let poll = |node: ClusterNode| async move { node.operations().get(&id).await };
            let polled = self.request(|node, deadline| by_deadline(deadline, poll(node))).await;
            operation = polled.map_err(partly_applied)?;
        }

        if operation.state == OperationState::Failed {
            return Err(operation_error(&operation));
        }
        Ok(())
    }
}

/// Limits the duration of an admin request, which has no deadline of its own.
fn by_deadline<T>(
    deadline: Instant,
    request: impl Future<Output = Result<T>> + Send + 'static,
) -> BoxFuture<'static, Result<T>> {
    let late = |_| Error::unknown(ErrorKind::Timeout, "the request timed out; it may still take effect");
    async move { timeout_at(deadline, request).await.map_err(late)? }.boxed()
}
