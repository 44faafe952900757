//! The storage of this node: its replicas of groups, their disk and snapshots, and the identity of the
//! node.
//!
//! `Storage` is the lowest layer of the node with state, which all other layers share. It also has the
//! state that concerns the whole node: the configuration in effect, the memory usage, and whether the node
//! is stopping or has failed. The submodules add the background tasks that watch the disk and take
//! snapshots.

mod activity;
mod directory_lock;
mod disk_monitor;
mod disk_usage;
pub mod file_modes;
mod frozen_views;
mod generation;
mod heap_gaps;
pub mod identity;
mod memory_release;
mod own_address;
mod replica_registry;
mod saves;
pub mod snapshot_policy;
pub(crate) mod snapshot_repair;
mod snapshot_scheduler;
mod transfer_charge;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

pub use activity::Activity;
use arc_swap::ArcSwap;
pub use directory_lock::DirectoryLock;
pub use disk_monitor::{DiskMonitor, Shortage};
pub use disk_usage::{free_bytes, tmpfs_size, volume_bytes};
pub use frozen_views::{Frozen, FrozenView, FrozenViews, Purpose};
pub use generation::Generation;
pub use heap_gaps::describe_gaps;
pub use identity::{ClusterMembership, Configured, IdentityFile, NodeIdentity, PendingRecovery};
pub use own_address::OwnAddress;
use parking_lot::Mutex;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_config::online::{self, Capacity, Overrides};
use quorate_config::resource_plan::MemoryPlan;
use quorate_config::{Config, units};
use quorate_group::{Group, GroupDeps, SnapshotReceiver};
use quorate_primitives::time::{GroupTime, UnixTime};
use quorate_primitives::version::ClusterVersion;
use quorate_primitives::{GroupId, NodeId, blocking};
use quorate_runtime::clock;
use quorate_transport::peer::{PeerState, Transport};
pub(crate) use replica_registry::Replicas;
use saves::Saves;
pub use saves::{DumpFuture, SaveContent, SaveError, SaveStatus, dump_fingerprint};
use snapshot_scheduler::Snapshots;
use tokio::sync::{Notify, watch};
pub use transfer_charge::TransferCharge;

use crate::limits::{CLOCK_SKEW_MS_MAX, HEAP_WAIT_MAX, HEAP_WAIT_POLL};
use crate::metadata::META_GROUP;
use crate::metrics::LeaderChanges;
use crate::metrics::process::system_memory_bytes;

/// The addresses of nodes.
pub type Addresses = BTreeMap<NodeId, String>;

/// The memory of a node, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct MemoryUsage {
    /// The memory that counts towards the node's limit, as last measured.
    pub used_bytes: u64,
    /// The part of `used_bytes` that the maps (the in-memory data of the replicas) use.
    pub map_bytes: u64,
    /// The highest `used_bytes` since the node started.
    pub peak_bytes: u64,
    /// The resident set size of the process, if it is known.
    pub resident_bytes: Option<u64>,
    /// The part of `resident_bytes` that is free, but cannot be returned to the operating system.
    pub gap_bytes: u64,
    /// The physical memory of the machine, if it is known.
    pub system_bytes: Option<u64>,
}

/// How a client has requested the node to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopRequest {
    /// As after a signal.
    Graceful,
    /// The same, but without the shutdown delay.
    WithoutDelay,
}

/// This node's storage.
pub struct Storage {
    /// The id of this node.
    pub id: NodeId,
    /// The configuration with which this node was started. [`Self::config`] returns the one in effect.
    pub own_config: Arc<Config>,
    config: ArcSwap<Config>,
    /// The memory limit that is set for the cluster, if any.
    cluster_memory_max: Mutex<Option<u64>>,
    /// The connections to the peers.
    pub transport: Transport,
    /// Whether background tasks have anything to examine.
    pub activity: Activity,
    /// The open replicas.
    pub replicas: Replicas,
    /// The identity file of the data directory.
    pub identity: Mutex<IdentityFile>,
    /// The monitor of the free disk space.
    pub disk: DiskMonitor,
    /// The schedule and the statistics of snapshots.
    pub snapshots: Snapshots,
    /// Detects a data directory with files from different moments. `None` if the stores are simulated.
    generation: Option<Generation>,
    /// The state of the dump, and of the snapshots that clients request with `SAVE` and `BGSAVE`.
    saves: Mutex<Saves>,
    /// The frozen views (copy-on-write clones of data) that clients, backups and migrations are reading.
    pub views: FrozenViews,
    /// The group whose corrupt or missing snapshot is being fetched from a peer, and the receiver of it.
    pub(crate) repairing: Mutex<Option<(GroupId, SnapshotReceiver)>>,
    /// Counts the changes of leaders that the replicas have seen.
    pub(crate) leader_changes: LeaderChanges,
    /// The memory used by the maps, the frozen views, transfers and the log, in bytes, as last measured.
    memory: AtomicU64,
    /// The part of `memory` that the maps use.
    map_bytes: AtomicU64,
    /// The highest value of `memory` so far.
    peak_bytes: AtomicU64,
    /// The bytes lost to heap fragmentation, if they lower the memory limit. Otherwise 0.
    gap_bytes: AtomicU64,
    /// Signalled when fragmentation changes the memory limit of this node, or a peer reports another
    /// capacity.
    pub memory_limits_changed: watch::Sender<()>,
    /// The sum of all [`TransferCharge`]s.
    charged_bytes: Arc<AtomicU64>,
    /// Whether the log failed. If so, this node's state and its disk may differ.
    pub log_failed: AtomicBool,
    /// Makes the disk monitor check at once, after a proposal has failed.
    pub(crate) check_disk: Notify,
    /// Notified when a replica has been repaired from a peer's snapshot.
    pub repaired: Notify,
    /// The reason for the node's fatal failure, once there is one.
    pub(crate) failure: watch::Sender<Option<String>>,
    /// The nodes that this node waits for while it has no cluster, as of the last time that it probed them.
    pub bootstrap_wait: Mutex<Option<String>>,
    /// Whether readiness checks fail, because the node is preparing to shut down.
    draining: AtomicBool,
    /// Whether the node has stopped although its process continues to run. Its remaining requests then end
    /// early.
    pub is_released: AtomicBool,
    stop_request: watch::Sender<Option<StopRequest>>,
}

impl Storage {
    /// Creates the storage of a node, without opening any replica.
    pub fn new(
        config: Arc<Config>,
        deps: GroupDeps,
        identity: IdentityFile,
        disk: DiskMonitor,
        generation: Option<Generation>,
    ) -> Self {
        Self {
            id: config.id,
            config: ArcSwap::new(config.clone()),
            saves: Mutex::new(Saves::new(&config)),
            own_config: config,
            cluster_memory_max: Mutex::default(),
            transport: deps.transport.clone(),
            activity: Activity::default(),
            replicas: Replicas::new(deps, &identity.identity),
            identity: Mutex::new(identity),
            disk,
            snapshots: Snapshots::default(),
            generation,
            views: FrozenViews::default(),
            repairing: Mutex::default(),
            leader_changes: LeaderChanges::default(),
            memory: AtomicU64::new(0),
            map_bytes: AtomicU64::new(0),
            peak_bytes: AtomicU64::new(0),
            gap_bytes: AtomicU64::new(0),
            memory_limits_changed: watch::Sender::new(()),
            charged_bytes: Arc::default(),
            log_failed: AtomicBool::new(false),
            check_disk: Notify::new(),
            repaired: Notify::new(),
            failure: watch::Sender::new(None),
            bootstrap_wait: Mutex::default(),
            draining: AtomicBool::new(false),
            is_released: AtomicBool::new(false),
            stop_request: watch::Sender::new(None),
        }
    }

    /// Returns the configuration in effect: this node's own, with the settings of the cluster.
    pub fn config(&self) -> Arc<Config> {
        self.config.load_full()
    }

    /// Puts the settings of the cluster into effect.
    pub fn configure(&self, overrides: &Overrides) {
        let config = online::effective(&self.own_config, overrides);
        self.replicas.deps().log.set_cache_bytes(config.memory_plan().log_cache_bytes);
        let memory_max = overrides.get(online::MEMORY_MAX).and_then(|text| units::size(text).ok());
        *self.cluster_memory_max.lock() = memory_max;
        self.config.store(Arc::new(config));
    }

    /// Returns the memory limit of a node with this capacity. The cluster's setting takes precedence,
    /// because a peer's own report could predate it, for example after a restart. A leader that believed
    /// such a report would evict keys needlessly.
    pub(crate) fn memory_max_of(&self, capacity: &Capacity) -> u64 {
        capacity.memory_max(*self.cluster_memory_max.lock())
    }

    /// Like [`Self::memory_max_of`], for the sizes of that node's buffers.
    pub(crate) fn plan_of(&self, capacity: &Capacity) -> MemoryPlan {
        capacity.plan(*self.cluster_memory_max.lock())
    }

    /// Returns the random id of the data directory.
    pub fn store_id(&self) -> String {
        self.identity.lock().identity.store.clone()
    }

    /// Returns the random cluster id, or `None` if the node has not joined a cluster.
    pub fn cluster_id(&self) -> Option<String> {
        self.identity.lock().identity.cluster.as_ref().map(|cluster| cluster.cluster_id.clone())
    }

    /// Returns the highest version that this node knows its cluster to have reached. Anything that an older
    /// build would not understand must wait for it.
    pub fn cluster_version(&self) -> ClusterVersion {
        self.replicas.deps().cluster_version.get()
    }

    /// Returns the recovery from a lost quorum that has not finished, if there is one.
    pub fn pending_recovery(&self) -> Option<PendingRecovery> {
        self.identity.lock().identity.recovery.clone()
    }

    /// Returns this node's replica of a group.
    ///
    /// # Errors
    /// `not-ready` if the replica is closed until it is repaired, or `unknown-group` if this node has none.
    pub fn replica(&self, group: GroupId) -> Result<Arc<Group>> {
        self.replicas.get(group).ok_or_else(|| {
            if let Some(why) = self.replicas.why_kept_closed(group) {
                let detail =
                    format!("node {} cannot serve this group until its replica is repaired: {why}", self.id);
                return Error::not_applied(ErrorKind::NotReady, detail).group(group);
            }
            let what =
                if group == META_GROUP { "the meta group".to_owned() } else { format!("group {group}") };
            let detail = format!("node {} holds no replica of {what}", self.id);
            Error::not_applied(ErrorKind::UnknownGroup, detail).group(group)
        })
    }

    /// Returns whether this node leads a group, as far as it knows.
    pub fn leads(&self, group: GroupId) -> bool {
        self.replicas.get(group).is_some_and(|replica| replica.leads())
    }

    /// Returns the open replicas, except that of the meta group.
    pub fn data_groups(&self) -> impl Iterator<Item = Arc<Group>> {
        self.replicas.all().into_iter().filter(|group| group.id() != META_GROUP)
    }

    /// Returns the memory that counts towards the node's limit, in bytes, as last measured.
    pub fn memory_bytes(&self) -> u64 {
        self.memory.load(Ordering::Relaxed)
    }

    /// Returns a guard with which a transfer counts its memory towards the node's. It starts at 0 bytes.
    pub(crate) fn transfer_charge(&self) -> TransferCharge {
        TransferCharge::new(self.charged_bytes.clone())
    }

    /// Measures the memory that counts towards the node's limit, and returns it in bytes.
    pub fn measure_memory(&self) -> u64 {
        let maps: u64 = self.replicas.all().iter().map(|group| group.quotas().memory_bytes()).sum();
        let retained = self.views.retained_bytes() + self.charged_bytes.load(Ordering::Relaxed);
        let used = maps + retained + self.replicas.deps().log.stats().memory_bytes();
        self.memory.store(used, Ordering::Relaxed);
        self.map_bytes.store(maps, Ordering::Relaxed);
        self.peak_bytes.fetch_max(used, Ordering::Relaxed);
        used
    }

    /// Returns a breakdown of this node's memory.
    pub fn memory_usage(&self) -> MemoryUsage {
        // A concurrent measurement may have stored only some of its values.
        let used_bytes = self.memory_bytes();
        MemoryUsage {
            used_bytes,
            map_bytes: self.map_bytes.load(Ordering::Relaxed).min(used_bytes),
            peak_bytes: self.peak_bytes.load(Ordering::Relaxed).max(used_bytes),
            resident_bytes: quorate_alloc::resident_bytes(),
            gap_bytes: quorate_alloc::gap_bytes(),
            system_bytes: system_memory_bytes(),
        }
    }

    /// Returns the number of operations that the log has written since it was opened.
    pub fn entries_written(&self) -> u64 {
        self.replicas.deps().log.stats().operations
    }

    /// Waits for a fatal failure, such as a disk error or rejection by the cluster, and returns the reason.
    pub async fn failed(&self) -> String {
        let mut failure = self.failure.subscribe();
        let failed = failure.wait_for(Option::is_some).await;
        failed.ok().and_then(|why| why.clone()).unwrap_or_default()
    }

    /// Returns the reason for the node's fatal failure, if there was one.
    pub fn failure(&self) -> Option<String> {
        self.failure.borrow().clone()
    }

    /// Returns the group time now, as this node estimates it, or 0 if it has no replica of the group.
    pub fn time_of(&self, group: GroupId) -> GroupTime {
        self.replicas.get(group).map_or(GroupTime::ZERO, |replica| replica.now_ms())
    }

    /// Returns the wall clock of a group's leader, if this node's own differs too much from it. For a group
    /// that has no replica here, the leader of the meta group stands in, because every node has that group's
    /// log.
    pub fn differing_leader_clock(&self, group: GroupId) -> Option<UnixTime> {
        let replica = self.replicas.get(group).or_else(|| self.replicas.get(META_GROUP));
        let skew_ms = replica.filter(|replica| !replica.leads())?.clock_skew_ms()?;
        (skew_ms.unsigned_abs() > CLOCK_SKEW_MS_MAX).then(|| clock::wall_ms().shifted(-skew_ms))
    }

    /// Returns whether this node has a replica of a group.
    pub fn has_replica(&self, group: GroupId) -> bool {
        self.replicas.get(group).is_some()
    }

    /// Waits briefly while the heap has no space for further large requests. Call this before reading more
    /// of a large request. The limit on client buffers is not enough, because the writes of a disconnected
    /// client stay queued after its buffers are freed.
    pub async fn await_heap(&self) {
        let plan = &self.replicas.deps().plan;
        let deadline = tokio::time::Instant::now() + HEAP_WAIT_MAX;
        while quorate_alloc::allocated_bytes() > plan.heap_bytes_max - plan.client_bytes_max
            && tokio::time::Instant::now() < deadline
        {
            tokio::time::sleep(HEAP_WAIT_POLL).await;
        }
    }

    /// Returns the part of the planned heap that is unused at the moment, in bytes.
    pub fn free_heap_bytes(&self) -> u64 {
        // With another allocator, only the size of the data is known.
        let used = quorate_alloc::allocated_bytes().max(self.memory_bytes());
        self.replicas.deps().plan.heap_bytes_max.saturating_sub(used)
    }

    /// Returns whether this node's disk is too full for client writes.
    pub fn is_disk_full(&self) -> bool {
        self.disk.state().full.is_some()
    }

    /// Returns the number of data groups that have a replica on this node, and how many of them it leads.
    pub fn replicas_and_leaderships(&self) -> [usize; 2] {
        [self.data_groups().count(), self.data_groups().filter(|group| group.leads()).count()]
    }

    /// Returns whether this node is at its memory limit, leads data groups, and can evict from none of them.
    pub fn is_out_of_memory(&self) -> bool {
        if self.memory_bytes() < self.memory_limit() {
            return false;
        }
        let mut led = self.data_groups().filter(|group| group.leads()).peekable();
        led.peek().is_some() && led.all(|group| group.quotas().are_known() && !group.quotas().can_evict())
    }

    /// Returns the total number of keys that have expired in this node's groups since they were created.
    pub fn expired_keys(&self) -> u64 {
        self.data_groups().map(|group| group.map().read().stats().expired_total).sum()
    }

    /// Returns the number of keys in this node's groups, including expired ones that are not removed yet.
    pub fn stored_keys(&self) -> u64 {
        self.data_groups().map(|group| group.map().read().keyspace().client_usage().keys).sum()
    }

    /// Returns the memory that the log takes, in bytes.
    pub fn log_memory_bytes(&self) -> u64 {
        self.replicas.deps().log.stats().memory_bytes()
    }

    /// Returns the total number of keys evicted from this node's groups.
    pub fn evicted_keys(&self) -> u64 {
        self.data_groups().map(|group| group.map().read().stats().evicted_total).sum()
    }

    /// Measures and limits the memory of frozen views in the background.
    pub fn check_views(self: &Arc<Self>) {
        if !self.views.is_in_use() {
            return;
        }
        let storage = self.clone();
        let map_of = {
            let storage = storage.clone();
            move |group| Some(storage.replicas.get(group)?.map().clone())
        };
        blocking::spawn(move || storage.views.enforce_limits(&storage.config(), map_of));
    }

    /// Counts leader changes, and fails the node if a replica has stopped unexpectedly.
    pub fn watch_replicas(&self) {
        for group in self.replicas.all() {
            if let Some((term, leader)) = group.status().leadership_seen() {
                self.leader_changes.see(group.id(), term, leader);
            }
            // `watch_disk` reports a failed log with more detail.
            if let Some(why) = group.status().failure().filter(|_| self.replicas.deps().log.health().is_ok())
            {
                self.fail(format!("group {} stopped: {why}", group.id()));
            }
        }
    }

    /// Closes the replicas that have committed entries which their groups have lost
    /// (`docs/design/recovery.md`).
    pub async fn close_diverged(&self) {
        for replica in self.replicas.all() {
            let (group, Some(divergence)) = (replica.id(), replica.status().divergence().await) else {
                continue;
            };
            if let Err(error) = self.identity.lock().set_diverged(group, Some(divergence)) {
                tracing::error!(group, "failed to record that the replica has diverged: {error:#}");
            }
            self.replicas.close_diverged(group, divergence).await;
            tracing::error!(
                group,
                why = self.replicas.why_kept_closed(group),
                "closed a replica that has diverged"
            );
        }
    }

    /// Makes readiness checks fail from now on, so that load balancers stop routing to this node.
    pub fn drain(&self) {
        self.draining.store(true, Ordering::Release);
    }

    /// Returns whether the node is preparing to shut down.
    pub fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Acquire)
    }

    /// Requests the owner of the node to shut it down.
    pub fn request_stop(&self, request: StopRequest) {
        self.stop_request.send_replace(Some(request));
    }

    /// Waits until a client has requested a shutdown, and returns the latest request.
    pub async fn stop_requested(&self) -> StopRequest {
        let mut requests = self.stop_request.subscribe();
        let request = requests.wait_for(Option::is_some).await;
        request.ok().and_then(|request| *request).unwrap_or(StopRequest::Graceful)
    }

    /// Records a fatal failure. Only the first reason is kept.
    pub fn fail(&self, why: String) {
        self.failure.send_if_modified(|failure| {
            let first = failure.is_none();
            failure.get_or_insert(why);
            first
        });
    }

    /// Returns the last known addresses of the other nodes.
    pub fn peers(&self) -> Addresses {
        let file = self.identity.lock();
        let known = file.identity.cluster.iter().flat_map(|cluster| &cluster.peers);
        known.filter(|(node, _)| **node != self.id).map(|(&node, addr)| (node, addr.clone())).collect()
    }

    /// Returns whether a node is this one, or a peer that is known to be alive.
    pub fn is_alive(&self, node: NodeId) -> bool {
        node == self.id || self.transport.health(node).is_some_and(|health| health.state == PeerState::Alive)
    }

    /// Returns the peers to which this node has no working connection.
    pub fn unreachable_peers(&self) -> Addresses {
        self.peers().into_iter().filter(|(node, _)| !self.transport.reaches(*node)).collect()
    }

    /// Explains why this node does not serve yet, naming the nodes that it waits for.
    pub fn describe_wait(&self) -> String {
        if self.cluster_id().is_none() {
            let wait = self.bootstrap_wait.lock().clone();
            let wait = wait.unwrap_or_else(|| "contacting its seeds".to_owned());
            return format!("this node is not part of a cluster yet: {wait}");
        }

        let describe = |(node, addr): (NodeId, String)| match self.transport.health(node) {
            _ if let Some(cause) = self.transport.incompatibility(node) => {
                format!("node {node} at {addr} ({cause})")
            }
            Some(health) if health.state == PeerState::Alive => {
                format!("node {node} at {addr} (it is up, but the connection to it is not established)")
            }
            Some(health) => format!("node {node} at {addr} ({})", health.evidence.reason()),
            None => format!("node {node} at {addr}"),
        };
        let named: Vec<String> = self.unreachable_peers().into_iter().map(describe).collect();
        let unreachable = if named.is_empty() {
            String::new()
        } else {
            format!("; it does not reach {}", named.join(", "))
        };

        if let Some(first) = self.pending_recovery().and_then(|recovery| recovery.survivors.first().copied())
        {
            return format!(
                "this node waits for node {first} to finish the recovery, which needs all survivors{unreachable}"
            );
        }
        format!("this node waits for a quorum of its cluster{unreachable}")
    }
}
