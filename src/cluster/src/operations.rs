//! Long-running admin operations. Their start, progress and result are recorded in the cluster metadata, so
//! any node can report their state.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_api::types::{Operation, OperationKind, OperationState};
use quorate_node::Requesters;
use quorate_node::catalog::store::{MetadataChange, MetadataStore};
use quorate_node::errors::conflict;
use quorate_node::metadata::{ClusterMetadata, SLOT_MIGRATION_KINDS, new_operation, random_id};
use quorate_node::storage::Storage;
use quorate_primitives::time::UnixTime;
use quorate_primitives::{GroupId, NodeId, task};
use quorate_runtime::clock::wall_ms;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::limits::{OPERATION_ABANDONED, OPERATION_HEARTBEAT, OPERATION_POLL, OPERATOR_SILENT_MAX};

/// Length of the operation id prefix that identifies the process that started the operation.
const RUN_ID_CHARS: usize = 16;

/// The records of admin operations.
pub struct Operations {
    storage: Arc<Storage>,
    metadata: Arc<MetadataStore>,
    /// Prefix of the ids of operations started by this process.
    run_id: String,
    /// For each running operation, by id: its last `updated_ms`, and when this node first saw that value.
    seen: Mutex<BTreeMap<String, (UnixTime, Instant)>>,
    /// The tasks of the operations that this node executes.
    tasks: Mutex<Vec<AbortHandle>>,
}

impl Operations {
    pub(crate) fn new(storage: Arc<Storage>, metadata: Arc<MetadataStore>) -> Self {
        let run_id = random_id()[..RUN_ID_CHARS].to_owned();
        Self { storage, metadata, run_id, seen: Mutex::default(), tasks: Mutex::default() }
    }

    /// Returns the current state of an operation.
    ///
    /// # Errors
    /// `unknown-operation` if the metadata has no operation with this id. Otherwise as for
    /// [`MetadataStore::read`].
    pub async fn get(&self, id: &str) -> Result<Operation> {
        let (metadata, _) = self.metadata.read().await.map_err(Error::without_outcome)?;
        let found = metadata.operations.into_iter().find(|operation| operation.id == id);
        found.ok_or_else(|| unknown_operation(id).without_outcome())
    }

    /// Waits until an operation ends or the deadline passes. Returns the state of the operation at that time.
    ///
    /// # Errors
    /// As for [`Self::get`]. Reaching the deadline is no error, and neither is an operation that has failed.
    pub async fn wait(&self, id: &str, deadline: Instant) -> Result<Operation> {
        loop {
            let operation = self.get(id).await?;
            if operation.state != OperationState::Running || Instant::now() >= deadline {
                return Ok(operation);
            }
            tokio::time::sleep(OPERATION_POLL).await;
        }
    }

    /// Runs the work of a recorded operation in the background, and records its result.
    pub(crate) fn spawn(
        self: &Arc<Self>,
        operation: &Operation,
        work: impl Future<Output = Result<()>> + Send + 'static,
    ) {
        let operations = self.clone();
        let operation = operation.clone();
        let task = task::spawn(async move {
            let result = operations.with_heartbeat(&operation, work).await;
            operations.finish(operation, result).await;
        });

        let mut tasks = self.tasks.lock();
        tasks.retain(|task| !task.is_finished());
        tasks.push(task.abort_handle());
    }

    /// Aborts the operations that this node executes. They are marked as abandoned later, as after a crash.
    pub(crate) fn abort_all(&self) {
        for task in std::mem::take(&mut *self.tasks.lock()) {
            task.abort();
        }
    }

    pub(crate) async fn record(&self, operation: Operation) -> Result<()> {
        self.metadata.modify(Requesters::NONE, |metadata| metadata.record(operation.clone())).await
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
            if let Err(error) = self.refresh(&operation.id, |_| ()).await {
                tracing::debug!(%error, "operation not refreshed");
            }
        }
    }

    /// Refreshes an operation's heartbeat and lets `update` record its progress. Returns `false` if it is no
    /// longer running, for example because it was cancelled.
    pub(crate) async fn refresh(&self, id: &str, update: impl Fn(&mut Operation)) -> Result<bool> {
        self.metadata
            .update(Requesters::NONE, |metadata| {
                if !metadata.is_running(id) {
                    return Ok(MetadataChange::Keep(false));
                }
                for operation in metadata.operations.iter_mut().filter(|operation| operation.id == id) {
                    operation.updated_ms = wall_ms();
                    update(operation);
                }
                Ok(MetadataChange::Write(true))
            })
            .await
    }

    /// Cancels a slot migration, the only kind of operation that can stop between steps.
    ///
    /// # Errors
    /// `unknown-operation`, or `conflict` if the operation is not a running slot migration. Neither is
    /// applied. Otherwise as for [`MetadataStore::update`].
    pub async fn cancel(&self, id: &str) -> Result<Operation> {
        self.metadata
            .update(Requesters::NONE, |metadata| {
                let found = metadata.operations.iter_mut().find(|operation| operation.id == id);
                let operation = found.ok_or_else(|| unknown_operation(id))?;
                if operation.state != OperationState::Running
                    || !SLOT_MIGRATION_KINDS.contains(&operation.kind)
                {
                    let detail = "only a running slot migration can be cancelled";
                    return Err(conflict(detail));
                }
                operation.state = OperationState::Failed;
                "cancelled".clone_into(&mut operation.detail);
                let cancelled = operation.clone();

                // Otherwise the rebalancer could start the next migration at once.
                metadata.slot_migration_paused = true;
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
        let is_silent = |node| {
            self.storage
                .transport
                .last_contact(node)
                .is_some_and(|for_| for_ > self.storage.transport.scaled(OPERATOR_SILENT_MAX))
        };
        let is_over = |operation: &&Operation| match operation.by {
            Some(node) if node == self.storage.id => !operation.id.starts_with(&self.run_id),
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
        self.metadata
            .update(Requesters::NONE, |metadata| {
                Ok(MetadataChange::write_if(metadata.fail_abandoned(&abandoned), ()))
            })
            .await
    }

    /// Returns the running operations that this node has seen unrefreshed for [`OPERATION_ABANDONED`]. Uses
    /// the local clock, because other nodes' wall clocks may be skewed.
    fn not_refreshed(&self, metadata: &ClusterMetadata) -> Vec<String> {
        let mut seen = self.seen.lock();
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
            operation = %operation.kind,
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

    /// Creates an operation that this process executes. Its id begins with the process's `run_id`, because
    /// timestamps cannot reliably show whether an operation predates a restart.
    pub(crate) fn create(
        &self,
        kind: OperationKind,
        group: Option<GroupId>,
        node: Option<NodeId>,
    ) -> Operation {
        let operation = new_operation(self.storage.id, kind, group, node);
        Operation { id: format!("{}{}", self.run_id, &operation.id[self.run_id.len()..]), ..operation }
    }

    /// Returns the recorded admin operations, newest first.
    ///
    /// # Errors
    /// As for [`MetadataStore::read`], above all `no-leader` if the meta group is unavailable.
    pub async fn list(&self) -> Result<Vec<Operation>> {
        let (metadata, _) = self.metadata.read().await.map_err(Error::without_outcome)?;
        Ok(metadata.operations)
    }
}

fn unknown_operation(id: &str) -> Error {
    let detail = format!(
        "admin operation {id} not found in the cluster's history of recent operations (such as slot \
         migrations); check the id"
    );
    Error::not_applied(ErrorKind::UnknownOperation, detail)
}
