//! The consistency check, as in etcd and CockroachDB: a log entry makes every replica of a group hash its
//! state, and one node compares the digests (`docs/design/recovery.md`).
//!
//! Groups are checked one after the other, so the cluster hashes one map at a time. The results are in the
//! cluster metadata.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_api::types::{ConsistencyView, Mismatch, Operation, OperationKind, ReplicaView, TransferPhase};
use quorate_group::limits::whole_state_timeout;
use quorate_group::{Batch, ReplicaDigests};
use quorate_node::catalog::store::MetadataChange;
use quorate_node::limits::ADMIN_RPC_TIMEOUT;
use quorate_node::metadata::META_GROUP;
use quorate_node::{Node, RequestContext, Requesters};
use quorate_primitives::slot::SLOTS;
use quorate_primitives::time::UnixTime;
use quorate_primitives::{GroupId, NodeId};
use quorate_runtime::clock::wall_ms;
use quorate_runtime::random;
use quorate_state::command::{Command, Verify};
use quorate_state::snapshot::Digests;
use tokio::time::{Instant, sleep};

use crate::admin::AdminClient;
use crate::admin_requests::AdminRequest;
use crate::changes::Changes;
use crate::limits::{
    MISMATCH_SLOTS_MAX, VERIFY_APPLY_TIMEOUT, VERIFY_DUE_INTERVAL, VERIFY_POLL, VERIFY_RETRY_MAX,
};
use crate::operations::Operations;

/// Compares the replicas of each group.
pub struct ConsistencyChecks {
    pub(crate) node: Node,
    pub(crate) admin: Arc<AdminClient>,
    pub(crate) operations: Arc<Operations>,
}

/// The result of the check of one group.
struct Comparison {
    /// The replicas that were not compared.
    missing: BTreeSet<NodeId>,
    mismatch: Option<Mismatch>,
}

impl ConsistencyChecks {
    /// Starts a check of all groups, or returns the one that is running. The cluster's status has the result
    /// when it is done.
    ///
    /// # Errors
    /// `no-leader` or `timeout` if the meta group cannot record the operation, or `operation-running` if the
    /// metadata keeps changing. The check is not started. If the outcome is unknown, the operation may be
    /// recorded nevertheless.
    pub async fn start(self: &Arc<Self>) -> Result<Operation> {
        let new = self.operations.create(OperationKind::Verify, None, None);
        let recorded = self.node.metadata_store().update(Requesters::NONE, |metadata| {
            if let Some(running) =
                metadata.running().find(|operation| operation.kind == OperationKind::Verify)
            {
                return Ok(MetadataChange::Keep(running.clone()));
            }
            metadata.record(new.clone());
            Ok(MetadataChange::Write(new.clone()))
        });
        let operation = recorded.await?;
        if operation.id == new.id {
            let checks = self.clone();
            let id = new.id;
            self.operations.spawn(&operation, async move { checks.check_all(Some(&id)).await });
        }
        Ok(operation)
    }

    /// Background task that checks all groups every `verify-interval`, while this node leads the meta group.
    pub(crate) async fn run(self: Arc<Self>) {
        let storage = self.node.storage();
        let started_ms = wall_ms();
        let mut changes = Changes::of(storage, self.node.metadata_store());
        loop {
            sleep(VERIFY_DUE_INTERVAL).await;
            let Some(metadata) = self.node.metadata_store().get().filter(|_| storage.leads(META_GROUP))
            else {
                changes.next().await;
                continue;
            };
            let interval_ms = storage.config().verify_interval;
            let waited_ms = wall_ms().ms_apart(metadata.consistency.checked_ms.unwrap_or(started_ms));

            // The interval has passed, and is not 0, which disables the checks.
            if (1..=waited_ms).contains(&interval_ms)
                && let Err(error) = self.check_all(None).await
            {
                tracing::info!(%error, "the consistency check is incomplete");
                sleep(Duration::from_millis(interval_ms).min(VERIFY_RETRY_MAX)).await;
            }
        }
    }

    /// Checks every group and records the results. Fails if a group could not be checked at all.
    async fn check_all(&self, operation: Option<&str>) -> Result<()> {
        let store = self.node.metadata_store();
        let groups: Vec<GroupId> =
            [META_GROUP].into_iter().chain(store.read().await?.0.groups.into_keys()).collect();
        let mut results = BTreeMap::new();
        for &group in &groups {
            if let Some(id) = operation {
                let detail = format!("{} of {} groups checked", results.len(), groups.len());
                self.operations.refresh(id, |operation| operation.detail.clone_from(&detail)).await?;
            }
            let result = self.check(group).await;
            if let Ok(Comparison { mismatch: Some(mismatch), .. }) = &result {
                tracing::error!(group, index = mismatch.index, "{mismatch}");
            }
            results.insert(group, result);
        }
        let now_ms = wall_ms();
        store
            .modify(Requesters::NONE, |metadata| record(&mut metadata.consistency, &results, now_ms))
            .await?;
        results.into_values().find_map(Result::err).map_or(Ok(()), Err)
    }

    async fn check(&self, group: GroupId) -> Result<Comparison> {
        let view = self.admin.view_from_leader(group).await?;
        // Every replica computes its digests when it applies this command, so they describe the same log
        // index.
        let id = random::bits64();
        let batch = Batch::new(&[Command::Verify(Verify { id })]);
        self.node
            .requests()
            .writer
            .write_group(group, batch, RequestContext::internal(Instant::now() + ADMIN_RPC_TIMEOUT))
            .await?;

        let replicas: Vec<NodeId> = view.replicas.iter().map(|replica| replica.node).collect();
        let deadline = Instant::now() + whole_state_timeout(view.bytes.unwrap_or(0));
        // A replica that receives a snapshot applies no entries.
        let is_waiting =
            |own: &ReplicaView| own.transfer.is_some_and(|transfer| transfer.phase != TransferPhase::Log);
        let reports = join_all(view.replicas.iter().map(async |replica| {
            if is_waiting(replica) { None } else { self.digests_of(replica.node, group, id, deadline).await }
        }))
        .await;
        let mut reports: BTreeMap<NodeId, (u64, Digests)> =
            replicas.iter().zip(reports).filter_map(|(&node, report)| Some((node, report?))).collect();

        // Compare only digests of the same index. If the command is in the log twice, a replica may have
        // skipped the first copy.
        let index = reports.values().map(|(index, _)| *index).min();
        let index = index.ok_or_else(|| {
            Error::of_read(ErrorKind::Timeout, "no replica reported its digests").group(group)
        })?;
        reports.retain(|_, (own, _)| *own == index);

        let digests: BTreeMap<NodeId, Digests> =
            reports.into_iter().map(|(node, (_, digests))| (node, digests)).collect();
        let missing = replicas.into_iter().filter(|node| !digests.contains_key(node)).collect();
        Ok(Comparison { missing, mismatch: compare(group, index, &digests) })
    }

    /// Waits for the digests of one replica, and the index at which it took them.
    async fn digests_of(
        &self,
        node: NodeId,
        group: GroupId,
        id: u64,
        deadline: Instant,
    ) -> Option<(u64, Digests)> {
        let mut until = Instant::now() + VERIFY_APPLY_TIMEOUT;
        while self.node.storage().is_alive(node) && Instant::now() < until.min(deadline) {
            match self.admin.call_node(node, &AdminRequest::Digests { group, id }, ADMIN_RPC_TIMEOUT).await {
                Ok(Some(ReplicaDigests { index, digests: Some(digests) })) => return Some((index, digests)),
                // The replica has applied the entry and is still hashing, so keep waiting.
                Ok(Some(_)) => until = Instant::now() + VERIFY_APPLY_TIMEOUT,
                Ok(None) | Err(_) => {}
            }
            sleep(VERIFY_POLL).await;
        }
        None
    }
}

/// Returns the replicas whose digests differ from those of the majority, which are all of them if no
/// majority agrees. Returns `None` if all agree.
fn compare(group: GroupId, index: u64, digests: &BTreeMap<NodeId, Digests>) -> Option<Mismatch> {
    let is_majority =
        |own: &Digests| 2 * digests.values().filter(|other| *other == own).count() > digests.len();
    let nodes: Vec<NodeId> =
        digests.iter().filter(|(_, own)| !is_majority(own)).map(|(&node, _)| node).collect();
    let first = &digests[nodes.first()?];
    let differs = |slot: &u16| {
        digests
            .values()
            .any(|other| other.slots.get(usize::from(*slot)) != first.slots.get(usize::from(*slot)))
    };
    let mut slots: Vec<u16> = (0..SLOTS).filter(differs).collect();
    let slot_count = slots.len();
    slots.truncate(MISMATCH_SLOTS_MAX);
    Some(Mismatch { group, index, nodes, slot_count, slots })
}

/// Records the results of a check. A mismatch stays until its replicas have been compared again, or have left
/// the group.
fn record(view: &mut ConsistencyView, results: &BTreeMap<GroupId, Result<Comparison>>, now_ms: UnixTime) {
    view.incomplete.clear();
    for (&group, result) in results {
        if !result.as_ref().is_ok_and(|comparison| comparison.missing.is_empty()) {
            view.incomplete.push(group);
        }
        let Ok(Comparison { missing, mismatch }) = result else { continue };
        let is_open =
            |old: &Mismatch| mismatch.is_none() && old.nodes.iter().any(|node| missing.contains(node));
        view.mismatches.retain(|old| old.group != group || is_open(old));
        view.mismatches.extend(mismatch.clone());
        view.mismatches_total += u64::from(mismatch.is_some());
    }
    if results.values().all(Result::is_ok) {
        view.checked_ms = Some(now_ms);
    }
}
