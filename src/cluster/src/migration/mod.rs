//! Drives slot migrations and keeps the slot table up to date. A migration proceeds in steps. Each step
//! moves some slots from one group to another (see `copy`), and leaves the cluster consistent.
//!
//! The groups' logs decide slot ownership; the slot table is only a routing hint. The source's leader
//! updates the table after each step. If it fails to, the destination's leader does. Each group numbers the
//! versions of its set of slots with an *epoch*, which is 0 until its first assignment.

mod add_remove_groups;
pub(crate) mod copy;
mod large_values;
mod purge_wait;

use std::sync::Arc;
use std::time::Duration;

use copy::SlotCopier;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_api::types::{Operation, OperationKind, Transfer, TransferPhase};
use quorate_group::Group;
use quorate_node::catalog::store::{MetadataChange, MetadataStore, unknown_group};
use quorate_node::errors::{conflict, invalid_value, partly_applied};
use quorate_node::limits::ADMIN_RPC_TIMEOUT;
use quorate_node::metadata::ClusterMetadata;
use quorate_node::requests::Requests;
use quorate_node::slot_ring::{SlotMove, SlotTable};
use quorate_node::storage::Storage;
use quorate_node::{Node, RequestContext, Requesters};
use quorate_primitives::GroupId;
use quorate_primitives::slot::SLOTS;
use quorate_state::command::Condition;
use quorate_state::map::{SlotSet, SlotSpan};
use tokio::time::{Instant, sleep};

use crate::admin::AdminClient;
use crate::admin_requests::AdminRequest;
use crate::health::availability::Availability;
use crate::limits::{MIGRATION_LONG_STEPS_MAX, MIGRATION_RETRY_PAUSE, MIGRATION_TIMEOUT};
use crate::membership::{GroupLocks, Membership};
use crate::migration::copy::MigratedSlots;
use crate::operations::Operations;
use crate::reconcile_failures::Failures;

/// Migrates slots, and adds and removes groups.
pub struct Migration {
    storage: Arc<Storage>,
    requests: Arc<Requests>,
    availability: Arc<Availability>,
    copier: SlotCopier,
    metadata: Arc<MetadataStore>,
    admin: Arc<AdminClient>,
    operations: Arc<Operations>,
    membership: Arc<Membership>,
    /// The groups from which this node is migrating slots. Each runs one step at a time.
    migrating: GroupLocks,
}

impl Migration {
    pub(crate) fn new(
        node: &Node,
        availability: Arc<Availability>,
        admin: Arc<AdminClient>,
        operations: Arc<Operations>,
        membership: Arc<Membership>,
    ) -> Self {
        Self {
            storage: node.storage().clone(),
            copier: SlotCopier::new(node.requests().clone(), admin.clone()),
            requests: node.requests().clone(),
            metadata: node.metadata_store().clone(),
            availability,
            admin,
            operations,
            membership,
            migrating: GroupLocks::default(),
        }
    }

    /// Starts migrating slots to a group.
    ///
    /// # Errors
    /// `unknown-group`, `invalid-value` for an invalid slot range, or `operation-running` if a slot migration
    /// is in progress. None of these is applied. Also fails if the meta group cannot record the operation,
    /// possibly with an unknown outcome. Later failures are recorded in the operation.
    pub async fn move_slots(self: &Arc<Self>, span: SlotSpan, to: GroupId) -> Result<Operation> {
        let (metadata, _) = self.metadata.read().await?;
        if !metadata.groups.contains_key(&to) {
            return Err(unknown_group(to));
        }
        if span.0 > span.1 || span.1 >= SLOTS {
            let detail = format!("invalid slot range: expected first <= last <= {}", SLOTS - 1);
            return Err(invalid_value(detail));
        }
        let slots: SlotSet = (span.0..=span.1).collect();
        let operation = self.operations.create(OperationKind::MoveSlots, Some(to), None);
        self.start_migration(operation, move |metadata| metadata.table().with(&slots, to)).await
    }

    /// Records an operation and migrates slots in the background until the table matches `target`.
    pub(crate) async fn start_migration(
        self: &Arc<Self>,
        operation: Operation,
        target: impl Fn(&ClusterMetadata) -> SlotTable + Send + Sync + 'static,
    ) -> Result<Operation> {
        self.record_migration_start(&operation).await?;
        let migration = self.clone();
        let started = operation.clone();
        self.operations.spawn(&operation, async move { migration.migrate_until(&started, target).await });
        Ok(operation)
    }

    async fn record_migration_start(&self, operation: &Operation) -> Result<()> {
        self.metadata
            .update(Requesters::NONE, |metadata| {
                let detail = "a slot migration is already in progress; wait for it or cancel it";
                let is_free = metadata.begin_migration(operation);
                let running = || Error::not_applied(ErrorKind::OperationRunning, detail);
                is_free.then_some(MetadataChange::Write(())).ok_or_else(running)
            })
            .await
    }

    /// Runs steps until the slot table matches `target`, which is evaluated anew before each step. Fails if
    /// the operation is cancelled or makes no progress.
    async fn migrate_until(
        &self,
        operation: &Operation,
        target: impl Fn(&ClusterMetadata) -> SlotTable,
    ) -> Result<()> {
        let started = Instant::now();
        let mut moved = 0;

        // When the migration last made progress. Its timeout counts from here.
        let mut since = started;

        // The steps that have outlasted their timeout since a slot last moved.
        let mut long_steps = 0;
        let mut moved_bytes = 0;
        let mut left_before = u32::MAX;

        loop {
            let (metadata, _) = self.metadata.read().await?;
            let table = metadata.table();
            let target = target(&metadata);
            let Some(SlotMove { from, to, slots }) = table.next_move(&target) else { return Ok(()) };

            let left = table.distance(&target) as u32;
            // Fewer slots are left, so a long step has succeeded, even if its call timed out.
            if left < left_before {
                long_steps = 0;
            }
            left_before = left;

            let transfer = progress(moved, moved_bytes, left, started.elapsed());
            let bytes = if moved > 0 { format!(", {transfer}") } else { String::new() };
            let detail = format!(
                "{moved} of {} slots moved{bytes}; now from group {from} to group {to}",
                moved + left
            );
            let record_progress = |operation: &mut Operation| {
                operation.detail.clone_from(&detail);
                operation.transfer = Some(transfer);
                operation.slots_moved = Some(moved);
                operation.slots_total = Some(moved + left);
            };
            if !self.operations.refresh(&operation.id, record_progress).await? {
                return Err(conflict(format!("cancelled; {moved} slots moved")));
            }

            let prepared = self.prepare_step(&metadata, from, to).await;
            let request = AdminRequest::MigrateSlots { group: from, to, slots: slots.spans() };
            let deadline = Instant::now() + MIGRATION_TIMEOUT;
            let result = match prepared {
                Ok(()) => self.admin.call_leader::<(u32, u64)>(from, &request, deadline).await,
                Err(error) => Err(error),
            };

            // A step that copies a large value continues for as long as it makes progress, even after the
            // call has timed out. So restart the migration's timeout.
            let is_running = result.as_ref().is_err_and(|error| error.kind == ErrorKind::OperationRunning);
            let is_long = Instant::now() >= deadline;
            long_steps += usize::from(is_long);
            if is_running || is_long && long_steps <= MIGRATION_LONG_STEPS_MAX {
                since = Instant::now();
            }

            match result {
                Ok((given @ 1.., bytes)) => {
                    moved += given;
                    moved_bytes += bytes;
                    since = Instant::now();
                }
                Err(error) if since.elapsed() > MIGRATION_TIMEOUT => return Err(error),
                Ok(_) if since.elapsed() > MIGRATION_TIMEOUT => {
                    let detail = format!("group {to} has not accepted the slots from group {from}");
                    return Err(Error::not_applied(ErrorKind::Timeout, detail));
                }
                // Retry: a leader may have changed, the slots may be too contended, or the transfer may be
                // undecided.
                given => {
                    tracing::debug!(?given, "slots not moved this time");
                    sleep(MIGRATION_RETRY_PAUSE).await;
                }
            }
        }
    }

    async fn prepare_step(&self, metadata: &ClusterMetadata, from: GroupId, to: GroupId) -> Result<()> {
        purge_wait::await_purges(&self.admin, from, to).await?;

        // Slots move only between groups that have the same namespaces.
        self.requests
            .send_namespaces(
                metadata,
                &[from, to],
                RequestContext::internal(Instant::now() + ADMIN_RPC_TIMEOUT),
            )
            .await
    }

    /// Migrates some of these slots from a group that this node leads. Returns how many were moved, and about
    /// how many bytes they had.
    pub(crate) async fn migrate_slots_local(
        &self,
        from: GroupId,
        to: GroupId,
        spans: &[SlotSpan],
    ) -> Result<(u32, u64)> {
        let no_leader =
            || Error::not_applied(ErrorKind::NoLeader, format!("node {} is not the leader", self.storage.id));
        let replica =
            self.storage.replicas.get(from).filter(|replica| replica.leads()).ok_or_else(no_leader)?;
        let Some(_guard) = self.migrating.try_lock(from) else {
            return Err(Error::not_applied(
                ErrorKind::OperationRunning,
                "the group is already migrating slots",
            ));
        };

        let requested: SlotSet = spans.iter().map(|&(first, last)| (first, last.min(SLOTS - 1))).collect();
        // Some slots may have moved already without the table showing it.
        let slots = requested.intersection(replica.map().read().owned().1);
        if slots.is_empty() {
            self.record_slots(&replica).await?;
            return Ok((0, 0));
        }

        let bytes_of = |slots: &SlotSet| {
            let usage = replica.map().read().count(&slots.spans()).unwrap_or_default();
            usage.values().map(|usage| usage.bytes).sum::<u64>()
        };
        let before = slots.clone();
        let bytes_before = bytes_of(&slots);
        let MigratedSlots { slots, epochs } = self.copier.migrate_slots(&replica, to, &slots).await?;

        self.metadata
            .update(Requesters::NONE, |metadata| {
                let is_new = metadata.record_migration([from, to], epochs, &slots);
                Ok(MetadataChange::write_if(is_new, ()))
            })
            .await
            .map_err(partly_applied)?;
        Ok((slots.len() as u32, bytes_before.saturating_sub(bytes_of(&before.without(&slots)))))
    }

    /// Corrects the slot table if a group that this node leads owns other slots than the table says.
    pub(crate) async fn correct_table(&self, metadata: &ClusterMetadata, failures: &Failures) {
        let table = metadata.table();
        let differs = |group: &Arc<Group>| {
            let map = group.map().read();
            let (epoch, owned) = map.owned();
            let known = metadata.slot_epochs.get(&group.id()).copied().unwrap_or(0);
            epoch > known || !owned.without(&table.slots_of(group.id())).is_empty()
        };
        let led = self
            .storage
            .data_groups()
            .filter(|group| group.leads() && metadata.groups.contains_key(&group.id()));
        for group in led.filter(differs).collect::<Vec<_>>() {
            let what = format!("recording the slots of group {}", group.id());
            failures.attempt(what, self.record_slots(&group)).await;
        }
    }

    async fn record_slots(&self, group: &Arc<Group>) -> Result<()> {
        // Read the metadata before confirming leadership, so that the ownership is at least as new. Otherwise
        // a slot that has since moved could be recorded for the wrong group.
        let (mut metadata, version) = self.metadata.read_as_leader(group).await?;
        let (epoch, owned) = {
            let map = group.map().read();
            (map.owned().0, map.owned().1.clone())
        };
        if epoch > 0 && metadata.record_owned_slots(group.id(), epoch, &owned) {
            self.metadata.write(Requesters::NONE, &metadata, Condition::Version(version)).await?;
        }
        Ok(())
    }
}

/// Estimates the rest of a migration from the slots that have moved.
fn progress(moved: u32, moved_bytes: u64, left: u32, took: Duration) -> Transfer {
    let left_bytes = (u128::from(moved_bytes) * u128::from(left)).checked_div(moved.into()).unwrap_or(0);
    Transfer {
        phase: TransferPhase::Slots,
        done_bytes: moved_bytes,
        total_bytes: moved_bytes + left_bytes as u64,
        bytes_per_second: (moved_bytes as f64 / took.as_secs_f64()) as u64,
        remaining_seconds: (took * left).checked_div(moved).map(|rest| rest.as_secs_f64().ceil() as u64),
        write_limit: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_estimates_the_rest() {
        assert_eq!(progress(0, 0, 100, Duration::ZERO).remaining_seconds, None);

        // 25 slots with 10 MiB have moved in 2 s, and 75 slots are left.
        let transfer = progress(25, 10 << 20, 75, Duration::from_secs(2));
        assert_eq!(transfer.to_string(), "10.0M of 40.0M at 5.0M/s, about 6 s left");
    }
}
