//! This node's replica of one Raft group, built on openraft. It adds batching, leases, fast failover,
//! snapshot transfer, expiry and eviction.
//!
//! The node creates one [`GroupDeps`] with the resources that all groups share, and opens a [`Group`] for
//! each of its replicas:
//!
//! ```text
//! Group::open       recovers the replica from its snapshot and log
//! Group::propose    replicates a Batch of commands and returns their replies
//! Group::reads      executes a GroupQuery on up-to-date state
//! Group::handle     processes a Raft message from a peer
//! Group::members    changes the voters, the learners and the leader
//! Group::shutdown   stops the replica
//! ```
//!
//! The replica's data is its in-memory *map*. Writes are batched into log entries, and linearizable reads
//! share *read rounds*, in which a quorum confirms the leader. The leader's clock advances *group time*, by
//! which keys expire. Results reflect only what openraft has committed and this replica has applied.
//!
//! A group knows nothing of other groups or of the client protocols, and does not forward writes to its
//! leader. Routing, replica placement and the coordination of cross-group transactions belong to
//! `quorate-node`.

#![forbid(unsafe_code)]

mod apply_observer;
mod catch_up;
mod cluster_version;
mod commit_demand;
mod compaction;
mod digests;
mod election;
mod eviction;
mod group_time;
mod key_stats;
mod latch;
mod leader_progress;
mod leadership;
mod lease;
pub mod limits;
mod log_floor;
mod manual_repair;
mod membership;
mod migration;
#[cfg(feature = "mutants")]
mod mutants;
mod open_replica;
mod propose;
mod quotas;
mod read;
#[cfg(test)]
mod recording;
mod replication;
mod roles;
#[cfg(feature = "simulation")]
pub mod simulation_probe;
mod snapshot;
mod status;
#[cfg(test)]
mod tests;
mod ticker;
mod watch;
pub mod wire;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver as _;
use propose::Batcher;
use quorate_config::resource_plan::MemoryPlan;
use quorate_primitives::codec::DecodeError;
use quorate_primitives::time::GroupTime;
use quorate_primitives::{GroupId, NodeId};
use quorate_runtime::task_supervision::TaskMonitor;
use quorate_snapshots::SnapshotStore;
use quorate_state::command::Replies;
use quorate_telemetry::metrics::Histogram;
use quorate_transport::peer::{Responder, Service, Transport};
use quorate_wal::SharedLog;
use raft_store::types::TypeConfig;
use raft_store::{CommitGuard, CopyGate, GroupStateMachine, SharedMap, SnapshotPreloads};
use replication::inbound::Inbound;
use tokio::sync::Semaphore;
use tokio::task::AbortHandle;

use crate::leadership::Leadership;
use crate::leadership::recovery::Recovery;

pub use cluster_version::KnownVersion;
pub use compaction::ReplicaSnapshots;
pub use digests::ReplicaDigests;
pub use eviction::{
    FrequencyChunk, FullQuota, HotKeys, MemoryShare, PendingInvalidations, QuotaRefusal, ReadReport,
};
pub use key_stats::{KeyAccesses, KeyStats};
pub use latch::{Contended, LatchTicket, ReplicaLatches, wait_id_of};
pub use leader_progress::watch_leader_progress;
pub use leadership::divergence::Divergence;
pub use lease::LeaseTerms;
pub use log_floor::{LogFloor, clear, stored_log_end};
pub use manual_repair::{ManualRepairs, RemovedKey, SkippedCommand};
pub use membership::{ChangeError, Members};
pub use migration::{MigrationSource, ReleasedSlots};
pub use open_replica::settings;
pub use propose::{Batch, LatchId, ProposeError, UsedNamespaces};
pub use quotas::ReplicaQuotas;
pub use raft_store::Defragmentation;
pub use read::follower::{ReadIndex, ReadIndexRequest};
pub use read::replica_query::{GroupQuery, QueryOutput, QueryResult, ReadEpochs};
pub use read::round::{ReadRounds, serve_votes};
pub use read::{Follower, LeadershipProof, ReadIndexError, Reads};
pub use replication::network::AppendTimes;
#[cfg(feature = "simulation")]
pub use simulation_probe::{GroupProbe, MembersProbe, Role, VoteProbe};
pub use snapshot::receive::{Destination, SnapshotReceiver};
pub use snapshot::repair::{NeedsSnapshot, Repair, inspect_snapshot};
pub use snapshot::throttle::SnapshotThrottle;
pub use status::ReplicaStatus;
pub use watch::blocked_keys::WaitingTime;
pub use watch::keyspace_events::{EntryEvents, KeyEventFeed};
pub use watch::lock_queues::{LockQueues, LockRequest, NoPlace, QueuedWait};
pub use watch::ownership::SlotOwnership;
pub use watch::{ChangeNotifier, ChangePosition, ChangesAfter, ChangesPage, PositionedChange, WatchedKeys};

pub(crate) type Raft = openraft::Raft<TypeConfig, GroupStateMachine>;
pub(crate) type GroupMetrics = openraft::RaftMetrics<TypeConfig>;

/// The node-wide resources that all groups share.
#[derive(Clone)]
pub struct GroupDeps {
    /// This node's id.
    pub node: NodeId,
    /// The connections to the peers.
    pub transport: Transport,
    /// The write-ahead log.
    pub log: SharedLog,
    /// The snapshot store.
    pub snapshots: SnapshotStore,
    /// The groups' maps, which are built from their snapshots while the node starts.
    pub loads: Arc<SnapshotPreloads>,
    /// Limits snapshot installation to one replica at a time, because the old map stays in memory until the
    /// new one is complete.
    pub install_permit: Arc<Semaphore>,
    /// The sizes of the buffers.
    pub plan: MemoryPlan,
    /// Limits the memory that writes copy during a snapshot.
    pub copy_gate: Arc<CopyGate>,
    /// openraft's settings.
    pub raft: Arc<openraft::Config>,
    /// The leases that this node promises, and has promised before it restarted.
    pub lease_terms: LeaseTerms,
    /// The rate limit for all snapshots that this node sends.
    pub snapshot_throttle: Arc<SnapshotThrottle>,
    /// Append latencies of followers.
    pub appends: Arc<AppendTimes>,
    /// Lets the read rounds of all groups share their queries.
    pub read_rounds: Arc<ReadRounds>,
    /// Keyspace events, for delivery to subscribers.
    pub key_events: Arc<KeyEventFeed>,
    /// The recent accesses to keys.
    pub key_stats: Arc<KeyStats>,
    /// State shared by the change buffers of all groups.
    pub changes: Arc<ChangeNotifier>,
    /// Signals that the vote, the role or the membership of a replica has changed.
    pub roles: tokio::sync::watch::Sender<()>,
    /// The cluster version that leaders give their entries.
    pub cluster_version: KnownVersion,
    /// The repairs that an operator recorded while the node was stopped.
    pub manual_repairs: Arc<ManualRepairs>,
}

impl fmt::Debug for GroupDeps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "GroupDeps(node {})", self.node)
    }
}

impl GroupDeps {
    fn lease(&self) -> Duration {
        Duration::from_millis(self.raft.election_timeout_max)
    }
}

/// One replica of a group. Everything that serves the group shares it.
pub struct Group {
    id: GroupId,
    node: NodeId,
    log: SharedLog,
    leadership: Leadership,
    batcher: Batcher,
    /// Handles the Raft messages from peers.
    inbound: Arc<Inbound>,
    snapshot_receiver: SnapshotReceiver,
    status: Arc<ReplicaStatus>,
    latches: Arc<ReplicaLatches>,
    reads: Arc<Reads>,
    members: Members,
    quotas: ReplicaQuotas,
    snapshots: ReplicaSnapshots,
    /// Guards the commit of the snapshots that this `Group` takes or receives. It is closed when the
    /// replica stops, so that none is committed afterwards.
    commit_guard: CommitGuard,
    /// The background tasks, which a shutdown aborts.
    tasks: Vec<AbortHandle>,
    /// Records which essential tasks of the node have died.
    task_monitor: TaskMonitor,
}

impl fmt::Debug for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Group({} on node {})", self.id, self.node)
    }
}

impl Group {
    /// Returns the group's number.
    pub fn id(&self) -> GroupId {
        self.id
    }

    /// Returns the component that reports the state of the replica and of its group.
    pub fn status(&self) -> &ReplicaStatus {
        &self.status
    }

    /// Returns the component that serves reads.
    pub fn reads(&self) -> &Arc<Reads> {
        &self.reads
    }

    /// Returns the component that makes writes wait for their keys.
    pub fn latches(&self) -> &ReplicaLatches {
        &self.latches
    }

    /// Returns the component that changes the members and the leader.
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// Returns the component that measures and frees memory.
    pub fn quotas(&self) -> &ReplicaQuotas {
        &self.quotas
    }

    /// Returns the component that takes snapshots and purges the log.
    pub fn snapshots(&self) -> &ReplicaSnapshots {
        &self.snapshots
    }

    /// Returns whether this replica leads, as far as it knows.
    pub fn leads(&self) -> bool {
        self.leadership.leads()
    }

    /// Returns a histogram of the number of commands per log entry that this replica proposed.
    pub fn entry_sizes(&self) -> &Histogram {
        self.batcher.sizes()
    }

    /// Returns the name of a task of this replica that is no longer running. openraft does not report a panic
    /// in its tasks, but each task closes its channel when it ends.
    pub fn dead_task(&self) -> Option<&'static str> {
        let tasks = [
            ("state machine", self.leadership.progress.has_stopped()),
            ("Raft core", self.status.failure().is_some() || self.leadership.has_core_stopped()),
            ("write batcher", self.batcher.has_stopped()),
            ("log replication", self.inbound.has_stopped()),
            ("snapshot receiver", self.snapshot_receiver.has_stopped()),
        ];
        tasks.into_iter().find(|(_, has_stopped)| *has_stopped).map(|(name, _)| name)
    }

    /// Returns this replica's power-loss recovery state.
    pub fn recovery(&self) -> &Recovery {
        &self.leadership.recovery
    }

    /// Handles a Raft message from a peer.
    ///
    /// # Errors
    ///
    /// If the message does not decode. No response is sent.
    pub fn handle(&self, service: Service, body: Bytes, responder: Responder) -> Result<(), DecodeError> {
        match service {
            wire::RECOVER => {
                self.inbound.election.handle_recovery_poll(self.batcher.clone(), self.leads(), responder)
            }
            // The next two cases drop the message without a response, because the sender's history
            // contradicts entries that this replica has committed (see `leadership::divergence`).
            wire::SNAPSHOT_BEGIN
                if self.leadership.rejects(&wire::decode(body.clone(), wire::Offer::read)?) => {}
            _ if self.leadership.divergence.has_diverged() => {}
            _ if wire::is_snapshot(service) => self.snapshot_receiver.handle(service, body, responder)?,
            _ => self.inbound.handle(service, body, responder)?,
        }
        Ok(())
    }

    /// Proposes commands and waits until they are applied on this replica, unless they are acknowledged
    /// asynchronously.
    ///
    /// # Errors
    ///
    /// After [`ProposeError::Unknown`] the outcome is unknown: the batch may have been appended, and may
    /// still be applied. After any other error the batch is not applied:
    ///
    /// - [`ProposeError::NotLeader`] if this replica does not lead the group.
    /// - [`ProposeError::QueueFull`] if too many commands are waiting.
    /// - [`ProposeError::TooLarge`] if the batch exceeds the size limit.
    /// - [`ProposeError::Malformed`] if commands from a peer do not decode.
    ///
    /// A rejected command is not an error: the rejection is its reply.
    pub async fn propose(&self, batch: Batch) -> Result<Replies, ProposeError> {
        self.batcher.propose(batch).await
    }

    /// Returns the leader's clock as this replica estimates it. `expires_in_ms` counts from it.
    pub fn now_ms(&self) -> GroupTime {
        self.leadership.now_ms()
    }

    /// Like [`Self::now_ms`], but `None` until this replica has led the group or received a leader's time.
    /// Before that, its clock may lack the time for which the node was down.
    pub fn synchronized_ms(&self) -> Option<GroupTime> {
        self.leadership.applied.clock.synchronized_ms()
    }

    /// Like [`Self::synchronized_ms`], but follows the leader's clock backwards too, within two seconds.
    pub fn recent_time(&self) -> Option<GroupTime> {
        self.leadership.applied.clock.recent_time()
    }

    /// Returns how far this node's wall clock is ahead of the one in the group's log, in ms. That is the
    /// leader's wall clock at its last entry, plus the time since. Returns `None` as long as
    /// [`Self::synchronized_ms`] does.
    pub fn clock_skew_ms(&self) -> Option<i64> {
        let unix_offset_ms = {
            let map = self.map().read();
            map.wall_ms().offset_from(map.time_ms())
        };
        let logged_ms = self.synchronized_ms()?.to_unix(unix_offset_ms);
        Some(quorate_runtime::clock::wall_ms().ms_ahead_of(logged_ms))
    }

    /// Waits until the map's content may have changed, or the replica has stopped. After a stop, the replica
    /// may have been reopened as another `Group`. The node uses this on the meta group, to notice new
    /// cluster metadata.
    pub async fn content_changed(&self) {
        self.leadership.applied.content_changed.notified().await;
    }

    /// Returns the number of `async` writes that this replica acknowledged and then failed to commit.
    pub fn async_writes_failed(&self) -> u64 {
        self.batcher.async_writes.failed()
    }

    /// Returns the number of commands that wait for the batcher.
    pub fn proposals_queued(&self) -> usize {
        self.batcher.queued()
    }

    /// Returns whether any proposal is queued or in flight. If so, and the leader has lost its quorum, the
    /// node refuses further writes instead of proposing them with an unknown outcome.
    pub fn is_proposing(&self) -> bool {
        self.batcher.is_proposing()
    }

    /// Returns the number of reads and writes that this replica has executed since it was opened. The node
    /// derives the group's load from it.
    pub fn operations(&self) -> u64 {
        self.reads.lookups() + self.entry_sizes().get_sample_sum() as u64
    }

    /// Returns a number that grows whenever this replica serves a client, also through a follower.
    pub fn client_activity(&self) -> u64 {
        self.operations() + self.reads.served_read_indexes.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Measures the replicas that are catching up, and slows the writes if one needs that. Must be called
    /// every [`limits::PACE_INTERVAL`]. The log may still grow by `headroom_bytes`.
    pub fn pace_catch_ups(&self, headroom_bytes: u64) {
        self.status.catch_ups.pace(&self.status.view(false), &self.log.group_stats(self.id), headroom_bytes);
    }

    /// Returns this replica's result of the consistency check `id`. Returns `None` if it has not applied that
    /// entry, for example because a snapshot covered it.
    pub fn digests(&self, id: u64) -> Option<ReplicaDigests> {
        self.leadership.applied.checks.get(id)
    }

    /// Returns the map, for reading only.
    pub fn map(&self) -> &SharedMap {
        &self.leadership.map
    }

    /// Stops the replica; its log and snapshots stay.
    pub async fn shutdown(&self) {
        // Stop publishing this instance's vote, which would become stale if the replica is opened again.
        self.reads.published.withdraw();
        for task in &self.tasks {
            task.abort();
        }
        if let Err(error) = self.leadership.raft.shutdown().await {
            tracing::warn!(group = self.id, %error, "group did not stop cleanly");
        }
        self.leadership.applied.content_changed.notify_one();
        self.lock_queues().table.clear();
        self.leadership.applied.blocked_keys.table.clear();
        // Closing the commit guard blocks on the disk. The panic hook reports any panic.
        let guard = self.commit_guard.clone();
        let _ = quorate_primitives::blocking::run(move || guard.close()).await;
    }
}

pub(crate) fn metrics_of(raft: &Raft) -> GroupMetrics {
    raft.metrics().borrow_watched().clone()
}
