//! Long-running admin operations. Their start, progress and result are recorded in the cluster metadata, so
//! any node can report their state.

use std::collections::BTreeMap;

use quorate_base::{GroupId, NodeId};
use quorate_common::api_types::{Operation, OperationState};
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_util::clock::wall_ms;
use tokio::time::Instant;

use crate::Cluster;
use crate::limits::{OPERATION_ABANDONED, OPERATION_HEARTBEAT, OPERATION_POLL, OPERATOR_SILENT_MAX};
use crate::metadata::store::MetadataChange;
use crate::metadata::{ClusterMetadata, SLOT_MIGRATION_KINDS};
use crate::storage::random_id;

impl Cluster {
    /// Returns the current state of an operation.
    pub(crate) async fn operation(&self, id: &str) -> Result<Operation> {
        let (metadata, _) = self.read_metadata().await.map_err(Error::without_outcome)?;
        let found = metadata.operations.into_iter().find(|operation| operation.id == id);
        found.ok_or_else(|| Error::of_read(ErrorKind::UnknownOperation, format!("operation {id} not found")))
    }

    /// Waits until an operation ends or the deadline passes. Returns the state of the operation at that time.
    pub(crate) async fn await_operation(&self, id: &str, deadline: Instant) -> Result<Operation> {
        loop {
            let operation = self.operation(id).await?;
            if operation.state != OperationState::Running || Instant::now() >= deadline {
                return Ok(operation);
            }
            tokio::time::sleep(OPERATION_POLL).await;
        }
    }

    pub(crate) async fn record(&self, operation: Operation) -> Result<()> {
        self.update_metadata(|metadata| {
            metadata.record(operation.clone());
            Ok(MetadataChange::Write(()))
        })
        .await
    }

    /// Runs `work` while periodically refreshing the operation's record, so that it is not considered
    /// abandoned.
    pub(crate) async fn with_heartbeat<T>(&self, operation: &Operation, work: impl Future<Output = T>) -> T {
        tokio::select! {
            result = work => result,
            never = self.heartbeat(operation) => match never {},
        }
    }

    async fn heartbeat(&self, operation: &Operation) -> std::convert::Infallible {
        loop {
            tokio::time::sleep(OPERATION_HEARTBEAT).await;
            if let Err(error) = self.refresh(&operation.id, None).await {
                tracing::debug!(%error, "operation not refreshed");
            }
        }
    }

    /// Refreshes an operation's heartbeat and optionally its progress text. Returns `false` if it is no
    /// longer running, for example because it was cancelled.
    pub(crate) async fn refresh(&self, id: &str, detail: Option<&str>) -> Result<bool> {
        self.update_metadata(|metadata| {
            if !metadata.is_running(id) {
                return Ok(MetadataChange::Keep(false));
            }
            for operation in metadata.operations.iter_mut().filter(|operation| operation.id == id) {
                operation.updated_ms = wall_ms();
                detail.into_iter().for_each(|detail| detail.clone_into(&mut operation.detail));
            }
            Ok(MetadataChange::Write(true))
        })
        .await
    }

    /// Cancels a slot migration, the only kind of operation that can stop between steps.
    pub(crate) async fn cancel(&self, id: &str) -> Result<Operation> {
        self.update_metadata(|metadata| {
            let found = metadata.operations.iter_mut().find(|operation| operation.id == id);
            let detail = || format!("operation {id} not found");
            let operation = found.ok_or_else(|| Error::not_applied(ErrorKind::UnknownOperation, detail()))?;
            if operation.state != OperationState::Running
                || !SLOT_MIGRATION_KINDS.contains(&operation.kind.as_str())
            {
                let detail = "only a running slot migration can be cancelled";
                return Err(Error::not_applied(ErrorKind::Conflict, detail));
            }
            operation.state = OperationState::Failed;
            "cancelled".clone_into(&mut operation.detail);
            let cancelled = operation.clone();
            metadata.slots_stay = true;
            Ok(MetadataChange::Write(cancelled))
        })
        .await
    }

    /// Marks operations that are no longer being executed as failed. Every node checks its own; the meta
    /// leader also checks those of other nodes.
    pub(crate) async fn fail_abandoned(
        &self,
        metadata: &ClusterMetadata,
        is_meta_leader: bool,
    ) -> Result<()> {
        let is_silent =
            |node| self.transport.last_contact(node).is_some_and(|for_| for_ > OPERATOR_SILENT_MAX);
        let is_over = |operation: &&Operation| match operation.by {
            Some(node) if node == self.id => !operation.id.starts_with(&self.run_id),
            node => is_meta_leader && node.is_some_and(is_silent),
        };
        let mut abandoned: Vec<String> =
            metadata.running().filter(is_over).map(|known| known.id.clone()).collect();
        if is_meta_leader {
            abandoned.extend(self.not_refreshed(metadata));
        }
        if abandoned.is_empty() {
            return Ok(());
        }
        self.update_metadata(|metadata| {
            Ok(if metadata.fail_abandoned(&abandoned) {
                MetadataChange::Write(())
            } else {
                MetadataChange::Keep(())
            })
        })
        .await
    }

    /// Returns the running operations that this node has seen unrefreshed for [`OPERATION_ABANDONED`]. Uses
    /// the local clock, because other nodes' wall clocks may be skewed.
    fn not_refreshed(&self, metadata: &ClusterMetadata) -> Vec<String> {
        let mut seen = self.operations_seen.lock();
        let mut now_running = BTreeMap::new();
        for Operation { id, updated_ms, .. } in metadata.running() {
            let known = seen.remove(id).filter(|(at, _)| at == updated_ms);
            now_running.insert(id.clone(), known.unwrap_or((*updated_ms, Instant::now())));
        }
        *seen = now_running;
        let old = seen.iter().filter(|(_, (_, since))| since.elapsed() > OPERATION_ABANDONED);
        old.map(|(id, _)| id.clone()).collect()
    }

    pub(crate) async fn finish(&self, operation: Operation, result: Result<()>) {
        let (state, detail) = match &result {
            Ok(()) => (OperationState::Done, "done".to_owned()),
            Err(error) => (OperationState::Failed, error.detail.clone()),
        };
        tracing::info!(
            operation = operation.kind,
            group = operation.group,
            node = operation.node,
            reason = operation.reason,
            detail,
            "operation finished"
        );
        let finished = Operation { state, detail, error: result.err(), updated_ms: wall_ms(), ..operation };
        if let Err(error) = self.record(finished).await {
            tracing::warn!(%error, "failed to record the result of an operation");
        }
    }

    /// Creates an operation run by this process. Its id is prefixed with the run id, because timestamps
    /// cannot reliably show whether an operation predates a restart.
    pub(crate) fn new_operation(
        &self,
        kind: &str,
        group: Option<GroupId>,
        node: Option<NodeId>,
    ) -> Operation {
        let operation = new_operation(self.id, kind, group, node);
        Operation { id: format!("{}{}", self.run_id, &operation.id[self.run_id.len()..]), ..operation }
    }
}

/// Creates an operation that starts now on node `by`.
pub(crate) fn new_operation(
    by: NodeId,
    kind: &str,
    group: Option<GroupId>,
    node: Option<NodeId>,
) -> Operation {
    let now_ms = wall_ms();
    Operation {
        id: random_id(),
        kind: kind.to_owned(),
        group,
        node,
        by: Some(by),
        state: OperationState::Running,
        detail: "in progress".to_owned(),
        reason: None,
        error: None,
        started_ms: now_ms,
        updated_ms: now_ms,
    }
}
