//! Admission control: the leader checks disk and memory limits before proposing a write. The limits differ
//! between nodes, so checking them at apply time would make replicas diverge.

mod disk;
mod memory;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_config::online::Capacity;
use quorate_group::{Batch, Group};
use quorate_primitives::key::NamespaceId;
use quorate_primitives::{GroupId, NodeId};
use quorate_runtime::clock;
use quorate_runtime::rate_limit::RateLimiter;
use quorate_state::command::{Command, Copy as CopyKey, Growth, decode_commands};
use quorate_state::map::{Lookup, ValuePart};

pub(crate) use self::memory::check_namespace_quotas;
use crate::metadata::META_GROUP;
use crate::routing::Router;
use crate::rpc::Declined;
use crate::storage::Shortage;

/// Decides whether this node accepts a request.
pub struct Admission {
    router: Arc<Router>,
    /// The peers whose disks were full in their last reports, at most about two [`REPORT_INTERVAL`]s ago.
    pub full_peers: Mutex<BTreeMap<NodeId, Shortage>>,
    /// The capacities (resources such as memory) of the other nodes, from their latest reports.
    pub capacities: Mutex<BTreeMap<NodeId, Capacity>>,
    /// Whether one of those nodes has a lower memory limit than this one.
    has_smaller_peer: AtomicBool,
    /// The memory that the groups on other nodes use, in bytes, from the latest reports of those nodes.
    pub group_bytes: Mutex<BTreeMap<GroupId, u64>>,
    /// The rate limits of the namespaces.
    pub rates: RateLimiter<NamespaceId>,
}

impl Admission {
    pub(super) fn new(router: Arc<Router>) -> Self {
        Self {
            router,
            full_peers: Mutex::default(),
            capacities: Mutex::default(),
            has_smaller_peer: AtomicBool::new(false),
            group_bytes: Mutex::default(),
            rates: RateLimiter::default(),
        }
    }

    /// Rejects a write if this node's disk has failed or is full, most voters' disks are full, or the memory
    /// limit is reached. Metadata writes are exempt from the limits, so that nodes can still be added and
    /// removed, and namespaces deleted.
    pub(crate) fn admit_write(&self, replica: &Group, batch: &Batch) -> Result<(), Declined> {
        self.router.admit_leading(replica)?;
        let group = replica.id();
        if group == META_GROUP || batch.count == 0 || batch.sets_namespaces() {
            return Ok(());
        }

        let adds_data = || adds_data(replica, batch);
        let checked = self.router.storage.disk.check(self.router.id, group, adds_data);
        let checked = checked.and_then(|()| self.check_copies_fit_disk(replica, batch));
        let checked = checked.and_then(|()| self.check_voter_disks(replica, adds_data));
        let checked = checked.and_then(|()| self.check_quota(replica, batch));
        // Transactions must be able to release their locks, and senders to query the outcomes of their
        // writes, even when the memory or the disk is full.
        checked.or_else(|refused| if only_settles_outcomes(batch) { Ok(()) } else { Err(refused) })
    }

    /// Charges operations to the rate limits of their namespaces.
    ///
    /// # Errors
    /// If any of the namespaces is over its limit. Nothing is charged in that case.
    pub(crate) fn check_rate_limits(
        &self,
        operations: impl Iterator<Item = NamespaceId> + Clone,
    ) -> Result<()> {
        if !self.rates.is_enabled() {
            return Ok(());
        }
        let now_ns = clock::boot_ns();
        if let Some(wait_ms) =
            operations.clone().filter_map(|namespace| self.rates.wait_ms(&namespace, now_ns)).max()
        {
            let detail = format!("the namespace's rate limit is exceeded; try again in {wait_ms} ms");
            return Err(Error::not_applied(ErrorKind::RateLimited, detail).retry_after_ms(wait_ms));
        }
        for namespace in operations {
            self.rates.consume(&namespace, 1, now_ns);
        }
        Ok(())
    }

    /// Charges operations that have been executed to their namespace's rate limit, which later requests then
    /// wait for. A transaction is admitted as one operation, even if it serves many clients.
    pub fn charge_executed(&self, namespace: NamespaceId, operations: usize) {
        self.rates.consume(&namespace, operations, clock::boot_ns());
    }
}

/// Returns the size of the values longer than `above_bytes` that the batch copies to other keys, if it has
/// any.
fn copied_bytes(replica: &Group, batch: &Batch, above_bytes: u64) -> Option<u64> {
    if !CopyKey::may_be_in(&batch.commands) {
        return None;
    }
    let commands = decode_commands(batch.commands.clone(), batch.count as usize).ok()?;
    let mut bytes = None;
    for command in commands.iter().flat_map(|command| command.nested().chain([command])) {
        if let Command::Copy(copy) = command
            && let Lookup::Hit(source) = replica.map().read().get_part(&copy.from, &ValuePart::Metadata)
            && source.len > above_bytes
        {
            *bytes.get_or_insert(0) += source.len;
        }
    }
    bytes
}

fn adds_data(replica: &Group, batch: &Batch) -> bool {
    let Ok(commands) = decode_commands(batch.commands.clone(), batch.count as usize) else { return true };
    let map = replica.map().read();
    commands.iter().any(|command| command.growth_on(&map) != Growth::None)
}

fn only_settles_outcomes(batch: &Batch) -> bool {
    let commands = decode_commands(batch.commands.clone(), batch.count as usize);
    commands.is_ok_and(|commands| commands.iter().all(Command::settles_outcome))
}
