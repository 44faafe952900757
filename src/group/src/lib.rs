//! This node's replica of one Raft group, built on openraft. It adds batching, leases, fast failover,
//! snapshot transfer, expiry and eviction.
//!
//! The node creates one [`GroupDeps`] with the resources that all groups share, and opens a [`Group`] for
//! each of its replicas:
//!
//! ```text
//! Group::open       recovers the replica from its snapshot and log
//! Group::propose    replicates a Batch of commands and returns their replies
//! Group::read       executes a GroupQuery on up-to-date state
//! Group::handle     processes a Raft message from a peer
//! Group::tick       advances group time, which expires keys
//! Group::shutdown   stops the replica
//! ```
//!
//! Writes are batched into log entries, linearizable reads share read-index rounds, and the leader's clock
//! advances group time. Results reflect only what openraft has committed and this replica has applied.
//!
//! A group knows nothing of other groups or of the client protocols, and does not forward writes to its
//! leader. Routing, replica placement and the coordination of cross-group transactions belong to
//! `quorate-node`.

#![forbid(unsafe_code)]

mod apply_observer;
mod election;
mod eviction;
mod group_time;
mod key_stats;
mod latch;
pub mod limits;
mod manual_repair;
mod membership;
mod migration;
#[cfg(feature = "mutants")]
mod mutants;
mod open_replica;
mod propose;
mod read;
pub mod replication;
#[cfg(feature = "simulation")]
pub mod simulation_probe;
mod snapshot;
mod status;
#[cfg(test)]
mod tests;
mod watch;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
pub use election::divergence::Divergence;
use election::leadership::Leadership;
use election::stall::QuorumLoss;
pub use election::stall::watch_leader_progress;
use eviction::SweepStep;
pub use eviction::{FrequencyChunk, GroupNamespaceQuota, GroupQuotas, HotKeys, ReadReport};
pub use key_stats::{KeyAccesses, KeyStats};
pub use latch::{Contended, LatchId, LatchTicket};
pub use manual_repair::{ManualRepairs, RemovedKey, SkippedCommand};
pub use membership::{ChangeError, LogFloor, clear, stored_log_end};
pub use migration::{MigrationSource, ReleasedSlots};
pub use open_replica::settings;
use openraft::async_runtime::WatchReceiver as _;
use propose::Batcher;
pub use propose::{Batch, ProposeError};
use quorate_base::codec::DecodeError;
use quorate_base::key::Key;
use quorate_base::{GroupId, NodeId, mutant};
use quorate_common::task_supervision::TaskMonitor;
use quorate_net::transport::{Responder, Service, Transport};
use quorate_snapshots::SnapshotStore;
use quorate_state::command::Replies;
use quorate_state::snapshot::InvalidSnapshot;
use quorate_util::clock::boot_ms;
use quorate_wal::SharedLog;
use raft_store::types::TypeConfig;
use raft_store::{CommitGuard, GroupStateMachine, SharedMap, SnapshotPreloads};
pub use read::follower::{ReadIndex, ReadIndexRequest};
use read::lease::LeaderLease;
pub use read::replica_query::{GroupQuery, QueryOutput, QueryResult};
pub use read::{Follower, LeadershipProof, ReadIndexError};
use read::{LeaderView, ReadRounds, Rounds};
use replication::inbound::Inbound;
pub use replication::network::AppendTimes;
use replication::wire;
#[cfg(feature = "simulation")]
pub use simulation_probe::{GroupProbe, MembersProbe, Role, VoteProbe};
pub use snapshot::receive::{Destination, SnapshotReceiver};
pub use snapshot::repair::{NeedsSnapshot, Repair, inspect_snapshot};
pub use snapshot::send::SnapshotThrottle;
use snapshot::transfer_pin::OutgoingSnapshot;
pub use status::{ReplicaProgress, ReplicationStatus};
use tokio::sync::Semaphore;
use tokio::task::AbortHandle;
use tokio::time::Instant;
pub use watch::blocked_keys::WaitingTime;
pub use watch::keyspace_events::{EntryEvents, KeyEventFeed};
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
    /// openraft's settings.
    pub raft: Arc<openraft::Config>,
    /// The rate limit for all snapshots that this node sends.
    pub snapshot_throttle: Arc<SnapshotThrottle>,
    /// Append latencies of followers.
    pub appends: Arc<AppendTimes>,
    /// Group commit: proposes the entries of all groups at the same time.
    pub group_commit: Arc<propose::group_commit::GroupCommit>,
    /// Keyspace events, for delivery to subscribers.
    pub key_events: Arc<KeyEventFeed>,
    /// The recent accesses to keys.
    pub key_stats: Arc<KeyStats>,
    /// State shared by the change buffers of all groups.
    pub changes: Arc<ChangeNotifier>,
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
    raft: Raft,
    map: SharedMap,
    log: SharedLog,
    leadership: Leadership,
    batcher: Batcher,
    latches: Arc<latch::LatchTable>,
    read_index: ReadRounds,
    lease: ReadRounds,
    leader_lease: Arc<LeaderLease>,
    leader_views: Rounds<Option<LeaderView>>,
    inbound: Inbound,
    quorum_loss: Arc<QuorumLoss>,
    snapshots: SnapshotReceiver,
    /// Guards the commit of this instance's snapshots. Closed when the replica stops.
    commit_guard: CommitGuard,
    outgoing: Arc<OutgoingSnapshot>,
    /// The start of the newest read-index round that this replica has caught up with, in ms of the boot
    /// clock. That clock also counts the time for which the machine is suspended. The value is one more
    /// than that time, or 0 before the first round.
    fresh_at: AtomicU64,
    /// The highest read index that this replica did not apply in time for a follower read.
    missed_read_index: AtomicU64,
    /// Whether a round that renews `fresh_at` for stale reads is in flight.
    refreshing: AtomicBool,
    resolving: AtomicBool,
    /// The number of keys and scan pages read from this replica.
    lookups: AtomicU64,
    /// The smallest size of the map, in bytes, since [`Self::take_growth`] last returned `true`.
    growth_base: AtomicU64,
    /// Updated whenever a snapshot fails validation while it is written.
    rejected_snapshots: tokio::sync::watch::Receiver<Option<InvalidSnapshot>>,
    keys_to_remove: Vec<Key>,
    tasks: Vec<AbortHandle>,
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

    /// Handles a Raft message from a peer.
    pub fn handle(&self, service: Service, body: Bytes, responder: Responder) -> Result<(), DecodeError> {
        match service {
            wire::RECOVER => self.handle_recovery_poll(responder),
            wire::SNAPSHOT_BEGIN
                if self.leadership.rejects(&wire::decode(body.clone(), wire::Offer::read)?) => {}
            _ if self.leadership.divergence.has_diverged() => {}
            _ if wire::is_snapshot(service) => self.snapshots.handle(service, body, responder)?,
            _ => self.inbound.handle(service, body, responder)?,
        }
        Ok(())
    }

    /// Proposes commands and waits until they are applied on this replica, unless they are acknowledged
    /// asynchronously.
    pub async fn propose(&self, batch: Batch) -> Result<Replies, ProposeError> {
        self.batcher.propose(batch).await
    }

    /// Returns a read index that covers every write acknowledged before the call. Leader only. With `lease`,
    /// a valid leader lease replaces the quorum round.
    pub async fn read_index(&self, lease: bool) -> Result<u64, ReadIndexError> {
        self.batcher.async_writes.await_settled().await;
        if lease { self.lease.read_index().await } else { self.read_index.read_index().await }
    }

    /// Waits until this replica has applied `index`, obtained by a read-index round that started at
    /// `started_ms` (boot clock), then records that the replica was up to date at that time.
    pub async fn caught_up(&self, index: u64, started_ms: u64) -> Result<(), ReadIndexError> {
        self.applied(index).await?;
        // An older leader's entry at that index may have been lost by the group in a power failure.
        let leader = self.leadership.with_metrics(|metrics| metrics.vote.leader_id);
        if self.leadership.progress.last().is_some_and(|last| last.leader_id >= leader) {
            self.fresh_at.fetch_max(started_ms + 1, Ordering::AcqRel);
        }
        Ok(())
    }

    async fn applied(&self, index: u64) -> Result<(), ReadIndexError> {
        if !mutant!(ReadBeforeApplied) && !self.leadership.progress.reached(index).await {
            return Err(ReadIndexError::NoQuorum("the group is stopping".into()));
        }
        Ok(())
    }

    /// Advances group time to the leader's clock. On success, all earlier entries are durable on a majority.
    pub async fn tick(&self) -> Result<(), ReadIndexError> {
        let ticked = self.propose(Batch::tick()).await;
        ticked.map(drop).map_err(|error| match error {
            ProposeError::NotLeader(hint) => ReadIndexError::NotLeader(hint),
            ProposeError::QueueFull => ReadIndexError::QueueFull,
            other => ReadIndexError::NoQuorum(other.to_string()),
        })
    }

    /// Returns an upper bound on how far this replica lags behind. It counts from the start of the last
    /// confirmed round, by the boot clock alone. Returns `None` before the first such round.
    pub fn staleness(&self) -> Option<Duration> {
        let fresh_at = self.fresh_at.load(Ordering::Acquire).checked_sub(1)?;
        // Both times are rounded down to whole milliseconds, so the difference may be one too small.
        Some(Duration::from_millis(boot_ms().saturating_sub(fresh_at) + 1))
    }

    /// Returns whether the caller is the one that must renew [`Self::staleness`]. If so, it calls
    /// [`Self::end_refresh`] afterwards.
    pub fn begin_refresh(&self) -> bool {
        !self.refreshing.swap(true, Ordering::AcqRel)
    }

    /// Claims the resolution of overdue transactions. If this returns `true`, the caller must call
    /// [`Self::end_resolving`] afterwards.
    pub fn begin_resolving(&self) -> bool {
        !self.resolving.swap(true, Ordering::AcqRel)
    }

    /// Releases the claim on resolving overdue transactions.
    pub fn end_resolving(&self) {
        self.resolving.store(false, Ordering::Release);
    }

    /// Lets the next renewal begin.
    pub fn end_refresh(&self) {
        self.refreshing.store(false, Ordering::Release);
    }

    /// Returns the leader's clock as this replica estimates it, in ms. `expires_in_ms` counts from it.
    pub fn now_ms(&self) -> u64 {
        self.leadership.applied.clock.now_ms()
    }

    /// Waits until the map's content may have changed, or the replica has stopped. After a stop, another
    /// instance may have taken its place.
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

    /// Sets the group's quotas, and evicts keys until they are met, even if there are no writes.
    pub async fn enforce_quotas(&self, quotas: GroupQuotas) {
        let evictor = &self.leadership.applied.evictor;
        evictor.set_quotas(quotas, &self.map.read());
        let evicted = || self.map.read().stats().evicted_total;
        let mut before = None;
        // A group that has nothing to evict must not append entries, or its log would grow while it is idle.
        let has_victims = || evictor.is_over() && evictor.has_victims(&self.map.read());
        while self.leadership.current().is_ok() && before != Some(evicted()) && has_victims() {
            before = Some(evicted());
            if self.propose(Batch::tick()).await.is_err() {
                return;
            }
        }
    }

    /// Returns the recently read keys, if this replica tracks them. Tracking starts when the group nears its
    /// quotas.
    pub fn hot_keys(&self) -> Option<HotKeys> {
        self.leadership.applied.evictor.hot_keys(&self.map.read())
    }

    /// On the leader, evicts a batch of idle keys. On a follower, returns the local reads that must be
    /// reported to the leader.
    pub async fn evict_idle(&self) -> ReadReport {
        let (evictor, leads) = (&self.leadership.applied.evictor, self.leads());
        let evict = evictor.evict_idle(&self.map.read(), self.now_ms(), leads);
        if let Some(evict) = evict {
            // If that fails, the keys are found again.
            let _ = self.propose(Batch::new(&[evict])).await;
        }
        let report = evictor.idle.take_report();
        if leads { ReadReport::new() } else { report }
    }

    /// Frees the memory of invalidated keys while this replica is the leader, using at most half of the time.
    pub async fn remove_invalidated(&self) {
        loop {
            let started = Instant::now();
            let step = self.leadership.applied.evictor.sweep(&self.map.read(), self.leads());
            match step {
                SweepStep::Idle => return,
                SweepStep::Next => {}
                SweepStep::Apply(command) => {
                    if self.propose(Batch::new(&[command])).await.is_err() {
                        // The next sweep finds the remaining keys.
                        return;
                    }
                }
            }
            tokio::time::sleep(started.elapsed()).await;
        }
    }

    /// Records that the read report returned by [`Self::evict_idle`] did not reach the leader.
    pub fn record_report_lost(&self, report: &ReadReport) {
        self.leadership.applied.evictor.idle.record_lost(report);
    }

    /// Records the keys that were read on another replica.
    pub fn record_remote_reads(&self, report: ReadReport) {
        self.leadership.applied.evictor.idle.record_remote(report, self.now_ms());
    }

    /// Returns one chunk of this replica's access frequencies. Successive values of `round` cycle through the
    /// chunks.
    pub fn frequency_chunk(&self, round: usize) -> Option<FrequencyChunk> {
        self.leadership.applied.evictor.frequency_chunk(&self.map.read(), round)
    }

    /// Merges a chunk of another replica's access frequencies, and returns the merged chunk.
    pub fn merge_frequencies(&self, chunk: &FrequencyChunk) -> Option<FrequencyChunk> {
        self.leadership.applied.evictor.merge_frequencies(&self.map.read(), chunk, self.leads())
    }

    /// Returns whether the replica has received its group's quotas.
    pub fn has_quotas(&self) -> bool {
        self.leadership.applied.evictor.has_quotas()
    }

    /// Returns whether eviction can free memory, so that writes need not be rejected when memory is full.
    pub fn can_evict(&self) -> bool {
        self.leadership.applied.evictor.can_evict()
    }

    /// Returns the number of reads and writes that this replica has executed since it was opened.
    pub fn operations(&self) -> u64 {
        self.lookups.load(Ordering::Relaxed) + self.entry_sizes().get_sample_sum() as u64
    }

    /// Returns the size of the map and of the access statistics, in bytes.
    pub fn memory_bytes(&self) -> u64 {
        self.map.read().bytes() + self.leadership.applied.evictor.bytes()
    }

    /// Returns whether the map has grown by at least `bytes` since this last returned `true`.
    pub fn take_growth(&self, bytes: u64) -> bool {
        let now = self.map.read().bytes();
        let has_grown = now >= self.growth_base.fetch_min(now, Ordering::Relaxed) + bytes;
        if has_grown {
            self.growth_base.store(now, Ordering::Relaxed);
        }
        has_grown
    }

    /// Returns the map, for reading only.
    pub fn map(&self) -> &SharedMap {
        &self.map
    }

    /// Stops the replica; its log and snapshots stay.
    pub async fn shutdown(&self) {
        self.tasks.iter().for_each(AbortHandle::abort);
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(group = self.id, %error, "group did not stop cleanly");
        }
        self.leadership.applied.content_changed.notify_one();
        // Closing the commit guard blocks on the disk. The panic hook reports any panic.
        let guard = self.commit_guard.clone();
        let _ = quorate_base::blocking::run(move || guard.close()).await;
    }
}

pub(crate) fn metrics_of(raft: &Raft) -> GroupMetrics {
    raft.metrics().borrow_watched().clone()
}
