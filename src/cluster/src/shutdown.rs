//! Graceful shutdown with a deadline: transfers leaderships, stops the groups and connections, and closes the
//! log.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use quorate_node::limits::LEADERSHIP_TRANSFER_TIMEOUT;
use quorate_node::storage::Storage;
use quorate_primitives::blocking;
use quorate_transport::limits::REQUEST_TIMEOUT_MAX;
use tokio::time::{Instant, timeout_at};

use crate::admin::AdminClient;
use crate::cluster_node::ClusterNode;
use crate::control_plane::ControlPlane;

/// Why a shutdown did not complete cleanly. All acknowledged writes are on disk regardless.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StopError {
    /// The groups took too long to stop, so the log was not closed.
    #[error("{0} groups had not stopped in time, and the log was not closed")]
    Groups(usize),
    /// The connections to other nodes took too long to end, so the log was not closed.
    #[error("connections to other nodes had not ended in time, and the log was not closed")]
    Connections,
    /// The log took too long to close: its disk may hang.
    #[error("the log was not closed in time")]
    LogLate,
    /// The log could not be closed.
    #[error("the log was not closed cleanly: {0}")]
    Log(String),
}

/// Transfers every leadership that another node can accept, and stops every replica.
pub(crate) async fn leave_groups(storage: &Storage, admin: &AdminClient) {
    if let Err(error) = leave_groups_by(storage, admin, Instant::now() + REQUEST_TIMEOUT_MAX).await {
        tracing::warn!(%error, "some groups did not stop in time");
    }
}

async fn leave_groups_by(storage: &Storage, admin: &AdminClient, deadline: Instant) -> Result<(), StopError> {
    let groups = storage.replicas.all().len();
    transfer_leaderships(storage, admin, deadline).await;
    let closed = timeout_at(deadline, storage.replicas.close_all()).await;
    closed.map_err(|_| StopError::Groups(groups))
}

async fn transfer_leaderships(storage: &Storage, admin: &AdminClient, deadline: Instant) {
    let groups = storage.replicas.all();
    let leads = groups.iter().any(|group| group.leads());
    let transferees = if leads { admin.nodes_with_free_space().await } else { BTreeSet::new() };
    let transfers = groups
        .iter()
        .map(|group| group.members().transfer_leadership(LEADERSHIP_TRANSFER_TIMEOUT, &transferees));
    // Transfer all groups in parallel, with a timeout so that they cannot stall the shutdown.
    let transfer_deadline = deadline.min(Instant::now() + 2 * LEADERSHIP_TRANSFER_TIMEOUT);
    let _ = timeout_at(transfer_deadline, join_all(transfers)).await;
}

impl ClusterNode {
    /// Transfers the leaderships and the role of Sentinel master (the node to which Redis Sentinel clients
    /// are directed) to other nodes, while this node still serves. Call it after [`Storage::drain`], which
    /// marks the node as stopping. Returns `false`, and does nothing, if no other node is reachable.
    pub async fn transfer_roles(&self, deadline: Instant) -> bool {
        let storage = self.storage();
        let Some(metadata) = self.requests().router.metadata() else { return false };
        if !metadata.nodes.keys().any(|&node| node != storage.id && storage.transport.reaches(node)) {
            return false;
        }
        self.sentinel().resign(deadline).await;
        transfer_leaderships(storage, &self.control.admin, deadline).await;
        true
    }

    /// Ends the node's requests and admin operations, and breaks its reference cycles, so that its files
    /// close. A process that outlives the node calls this last, even if it has not shut it down.
    pub fn release(&self) {
        self.storage().is_released.store(true, Ordering::Release);
        self.control.operations.abort_all();
        self.detach_adapters();

        // One poll suffices: the transport drops its reference to the node before it waits for its tasks.
        self.storage().transport.shutdown().now_or_never();
    }
}

impl ControlPlane {
    pub(crate) async fn stop_by(&self, deadline: Instant) -> Result<(), StopError> {
        self.storage.drain();
        for task in self.tasks.lock().drain(..) {
            task.abort();
        }
        self.node.detach_adapters();
        leave_groups_by(&self.storage, &self.admin, deadline).await?;
        timeout_at(deadline, self.storage.transport.shutdown()).await.map_err(|_| StopError::Connections)?;
        let log = self.storage.replicas.deps().log.clone();
        let closed = timeout_at(deadline, blocking::run(move || log.close())).await;
        let closed = closed.map_err(|_| StopError::LogLate)?;

        *self.directory_lock.lock() = None;
        match closed {
            Ok(Ok(())) => tracing::info!("stopped"),
            Ok(Err(error)) => return Err(StopError::Log(error.to_string())),
            Err(error) => return Err(StopError::Log(error.to_string())),
        }
        Ok(())
    }
}
