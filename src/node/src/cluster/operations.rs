//! Long operations. They are written into the cluster's document when they begin, while they run and when
//! they end, so that any node can report their state.

use std::collections::BTreeMap;

use quorate_base::{GroupId, NodeId};
use tokio::time::Instant;

use crate::metadata::{ClusterDoc, MOVE_SLOTS};
use crate::metadata::store::DocChange;
use quorate_util::clock::wall_ms;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_common::limits::{OPERATION_ABANDONED, OPERATION_BEAT, OPERATION_POLL, OPERATOR_SILENT_MAX};
use crate::Cluster;
use crate::storage::random_id;
use quorate_common::api_types::{Operation, OperationState};

impl Cluster {
    /// Returns the current state of an operation.
    pub(crate) async fn operation(&self, id: &str) -> Result<Operation> {
        let (doc, _) = self.read_doc().await.map_err(Error::without_outcome)?;
        let found = doc.operations.into_iter().find(|operation| operation.id == id);
        found.ok_or_else(|| {
            Error::of_read(ErrorKind::UnknownOperation, format!("no operation {id} is remembered"))
        })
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
        self.change_doc(|doc| {
            doc.record(operation.clone());
            Ok(DocChange::Write(()))
        })
        .await
    }

    /// Refreshes the record of an operation while `work` runs, so that the operation does not count as
    /// abandoned.
    pub(crate) async fn beat_while<T>(
        &self,
        operation: &Operation,
        work: impl Future<Output = T>,
    ) -> T {
        tokio::select! {
            result = work => result,
            never = self.beat(operation) => match never {},
        }
    }

    async fn beat(&self, operation: &Operation) -> std::convert::Infallible {
        loop {
            tokio::time::sleep(OPERATION_BEAT).await;
            if let Err(error) = self.refresh(&operation.id, None).await {
                tracing::debug!(%error, "operation not refreshed");
            }
        }
    }

    /// Notes that an operation is still under way, and perhaps what it does now. Returns `false` if somebody has ended it.
    pub(crate) async fn refresh(&self, id: &str, detail: Option<&str>) -> Result<bool> {
        self.change_doc(|doc| {
            if !doc.is_running(id) {
                return Ok(DocChange::Keep(false));
            }
            for operation in doc.operations.iter_mut().filter(|operation| operation.id == id) {
                operation.updated_ms = wall_ms();
                detail.into_iter().for_each(|detail| detail.clone_into(&mut operation.detail));
            }
            Ok(DocChange::Write(true))
        })
        .await
    }

    /// Ends an operation that can end between two steps: one that moves slots.
    pub(crate) async fn cancel(&self, id: &str) -> Result<Operation> {
        self.change_doc(|doc| {
            let found = doc.operations.iter_mut().find(|operation| operation.id == id);
            let detail = || format!("no operation {id} is remembered");
            let operation = found.ok_or_else(|| Error::not_applied(ErrorKind::UnknownOperation, detail()))?;
            if operation.state != OperationState::Running || !MOVE_SLOTS.contains(&operation.kind.as_str()) {
                let detail = "only an operation that moves slots can be cancelled, while it is under way";
                return Err(Error::not_applied(ErrorKind::Conflict, detail));
            }
            operation.state = OperationState::Failed;
            "cancelled".clone_into(&mut operation.detail);
            let cancelled = operation.clone();
            doc.slots_stay = true;
            Ok(DocChange::Write(cancelled))
        })
        .await
    }

    /// Ends the operations that nobody carries out any more. This node knows that of its own, and in charge of the
    /// cluster also judges those of others.
    pub(crate) async fn fail_abandoned(&self, doc: &ClusterDoc, in_charge: bool) -> Result<()> {
        let is_silent =
            |node| self.transport.last_contact(node).is_some_and(|for_| for_ > OPERATOR_SILENT_MAX);
        let is_over = |operation: &&Operation| match operation.by {
            Some(node) if node == self.id => !operation.id.starts_with(&self.run),
            node => in_charge && node.is_some_and(is_silent),
        };
        let mut abandoned: Vec<String> =
            doc.running().filter(is_over).map(|known| known.id.clone()).collect();
        if in_charge {
            abandoned.extend(self.not_refreshed(doc));
        }
        if abandoned.is_empty() {
            return Ok(());
        }
        self.change_doc(|doc| {
            Ok(if doc.fail_abandoned(&abandoned) { DocChange::Write(()) } else { DocChange::Keep(()) })
        })
        .await
    }

    /// Returns the running operations that were not refreshed for [`OPERATION_ABANDONED`] while this node
    /// watched them. The time is measured by this node's own clock, because the wall clocks of others may
    /// differ.
    fn not_refreshed(&self, doc: &ClusterDoc) -> Vec<String> {
        let mut seen = self.operations_seen.lock();
        let mut now_running = BTreeMap::new();
        for Operation { id, updated_ms, .. } in doc.running() {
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
            "ended"
        );
        let ended = Operation { state, detail, error: result.err(), updated_ms: wall_ms(), ..operation };
        if let Err(error) = self.record(ended).await {
            tracing::warn!(%error, "the end of an operation was not recorded");
        }
    }

    /// Returns an operation that this process begins now. Its id begins with that of the process, since no clock tells for certain
    /// what was before a start.
    pub(crate) fn new_operation(
        &self,
        kind: &str,
        group: Option<GroupId>,
        node: Option<NodeId>,
    ) -> Operation {
        let operation = new_operation(self.id, kind, group, node);
        Operation { id: format!("{}{}", self.run, &operation.id[self.run.len()..]), ..operation }
    }
}

/// Returns an operation that begins now on the node `by`.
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
        detail: "under way".to_owned(),
        reason: None,
        error: None,
        started_ms: now_ms,
        updated_ms: now_ms,
    }
}
