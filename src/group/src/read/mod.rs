//! Read index: how a leader confirms its leadership before it serves a linearizable read.
//!
//! **Rounds** (Raft dissertation, section 6.4). A round proves that a majority had not voted for a later
//! leader at the time of the read. The leader asks the voters which leader they follow, and each replica
//! reports its state from after the client's request. All therefore query their Raft core, because openraft's
//! metrics may be stale. Once the entries of earlier terms are applied, the leader's commit index then covers
//! every write acknowledged before the read.
//!
//! One round serves every read of a [batch](quorate_common::batching). A read never joins a round in flight,
//! because a write that precedes the read may be newer than that round's index. It starts another one.
//! openraft's own rounds would wait for the heartbeats in flight, so they are used only to renew a lease.
//!
//! **Follower confirmation.** With three voters, the leader and one follower are a majority. So a request for
//! a read index includes the term in which its sender follows that leader, which saves the round.

pub(crate) mod follower;
pub(crate) mod replica_query;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::linearizable_read::LinearizerOption;
use openraft::{RaftState, ServerState};
use quorate_base::codec::{Decoder, put_value};
use quorate_base::{NodeId, mutant, task};
use quorate_common::batching::{Batches, Execution};
use quorate_common::trace;
use quorate_common::trace::TARGET;
use quorate_net::transport::{Lane, Responder};
use quorate_util::clock::boot_ms;
use raft_store::types::{LeaderId, TypeConfig};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};

use crate::latch::ReplicaLatches;
use crate::leadership::{Leadership, NotLeader, is_majority, own_leadership};
use crate::lease::{LeaderLease, SuspendDetector, read_age};
use crate::limits::{QUORUM_ROUND_TRIPS_MAX, READ_ATTEMPT_MAX};
use crate::propose::{Batch, Batcher, ProposeError};
use crate::snapshot::throttle::SnapshotThrottle;
use crate::status::ReplicaStatus;
use crate::{Raft, wire};

/// The reason why no read index could be obtained. Nothing was read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadIndexError {
    /// This node does not lead the group.
    #[error("this node does not lead the group")]
    NotLeader(Option<NodeId>),
    /// No quorum confirmed the leader.
    #[error("no quorum confirmed the leader: {0}")]
    NoQuorum(String),
    /// The read needs a tick, and too many writes are already waiting.
    #[error("too many requests are waiting in the group's proposal queue; retry later")]
    QueueFull,
}

/// How a leader may confirm its leadership. If the lease or the follower is not sufficient, it falls back to
/// a quorum round.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeadershipProof {
    /// Confirm the leadership by asking a quorum.
    Quorum,
    /// The leader's lease, while it is certainly valid.
    Lease,
    /// Count the requesting voter, which follows this leader, towards the quorum.
    Follower(Follower),
}

pub(crate) type ReadIndexResult = Result<u64, ReadIndexError>;

/// Serves the reads of one replica: linearizable, by lease, as a follower, or stale.
pub struct Reads {
    node: NodeId,
    leadership: Leadership,
    batcher: Batcher,
    status: Arc<ReplicaStatus>,
    latches: Arc<ReplicaLatches>,
    /// The reads that wait for a round to begin, by whether a lease is sufficient for them.
    rounds: Batches<bool, ReadIndexResult>,
    leader_lease: LeaderLease,
    snapshot_throttle: Arc<SnapshotThrottle>,
    /// The start of the newest read-index round that this replica has caught up with, in ms of the boot
    /// clock. That clock also counts the time for which the machine is suspended. The value is one more
    /// than that time, or 0 before the first round.
    pub(crate) fresh_at: AtomicU64,
    /// The highest read index that this replica did not apply in time for a follower read.
    missed_read_index: AtomicU64,
    /// Whether a round that renews `fresh_at` for stale reads is in flight.
    refreshing: AtomicBool,
    /// The number of keys and scan pages read from this replica.
    lookups: AtomicU64,
    read_index_requests: AtomicU64,
}

impl Reads {
    pub(crate) fn new(
        status: Arc<ReplicaStatus>,
        batcher: Batcher,
        latches: Arc<ReplicaLatches>,
        leader_lease: LeaderLease,
        snapshot_throttle: Arc<SnapshotThrottle>,
    ) -> Self {
        let leadership = status.leadership.clone();
        Self {
            node: status.node,
            rounds: Batches::default(),
            leadership,
            batcher,
            status,
            latches,
            leader_lease,
            snapshot_throttle,
            fresh_at: AtomicU64::new(0),
            missed_read_index: AtomicU64::new(0),
            refreshing: AtomicBool::new(false),
            lookups: AtomicU64::new(0),
            read_index_requests: AtomicU64::new(0),
        }
    }

    pub(crate) fn lookups(&self) -> u64 {
        self.lookups.load(Ordering::Relaxed)
    }

    /// Returns how often [`Self::read_index`] has been called. A call usually takes one round trip.
    pub fn read_index_requests(&self) -> u64 {
        self.read_index_requests.load(Ordering::Relaxed)
    }

    /// Runs a round, and returns a read index that covers every write acknowledged before the call. Leader
    /// only. With `lease`, a valid leader lease replaces the round.
    ///
    /// # Errors
    ///
    /// [`ReadIndexError::NotLeader`] if this replica does not lead the group, and
    /// [`ReadIndexError::NoQuorum`] if no quorum confirms it.
    pub async fn read_index(&self, lease: bool) -> Result<u64, ReadIndexError> {
        self.read_index_requests.fetch_add(1, Ordering::Relaxed);
        self.batcher.async_writes.await_settled().await;
        #[cfg(feature = "mutants")]
        if let Some(index) =
            crate::mutants::unconfirmed(&self.leadership.raft, lease.then_some(&self.leader_lease))
        {
            return Ok(index);
        }
        if lease { self.renew_lease().await } else { self.ask_voters().await }
    }

    async fn ask_voters(&self) -> ReadIndexResult {
        let leader = self.established().await?;
        let own = self.leader_view().await.filter(|own| own.leads && own.leader == leader);
        let own = own.ok_or(ReadIndexError::NotLeader(None))?;
        let transport = &self.leadership.transport;
        let body = wire::body(self.status.id, |out| put_value(out, &self.node));
        let ask = async |node: NodeId| {
            let response =
                transport.call(node, Lane::Control, wire::FOLLOWS, body.clone(), self.leadership.lease());
            wire::decode(response.await.ok()?, Decoder::value::<Option<Follower>>).ok()?
        };
        let others: BTreeSet<NodeId> =
            own.voters.iter().flatten().copied().filter(|node| *node != self.node).collect();
        let mut responses: FuturesUnordered<_> = others.into_iter().map(ask).collect();
        let mut confirmed = BTreeSet::from([self.node]);
        while !is_majority(&confirmed, &own.voters) {
            match responses.next().await {
                Some(Some(follower)) if follower.term == leader.term => drop(confirmed.insert(follower.node)),
                Some(_) => {}
                None => return Err(ReadIndexError::NoQuorum(format!("only nodes {confirmed:?} follow it"))),
            }
        }
        Ok(own.committed.unwrap_or(0))
    }

    /// Tells `leader` whether this replica follows it.
    pub(crate) fn serve_follows(self: &Arc<Self>, leader: NodeId, responder: Responder) {
        let reads = self.clone();
        task::spawn(async move {
            let follower = reads.follows(leader).await;
            responder.send(wire::encode(|out| put_value(out, &follower)));
        });
    }

    async fn renew_lease(&self) -> ReadIndexResult {
        let (raft, LeaderLease { lease, demand, suspend_detector }) =
            (&self.leadership.raft, &self.leader_lease);
        let since = demand.record_read();
        // Appends sent before `since` may not have requested a lease.
        let age = read_age(*lease).min(since.elapsed());
        let within_lease = LinearizerOption::new(Some(age), false).with_wait_timeout(Duration::ZERO);
        // Suspends and gaps in lease requests are checked after the lease, so that these checks cover
        // everything that happened before and during the lease check.
        if let Ok(index) = read_index(raft, within_lease).await
            && suspend_detector.no_suspend_since()
            && demand.is_unbroken(since)
        {
            return Ok(index);
        }
        let began = SuspendDetector::since_now();
        let index = heartbeat_round(raft, self.leadership.transport.longest_round_trip()).await?;
        suspend_detector.renew(&began);
        Ok(index)
    }

    async fn established(&self) -> Result<LeaderId, ReadIndexError> {
        let leader = if mutant!(ReadBeforeApplied) {
            self.leadership.current()
        } else {
            self.leadership.established().await
        };
        leader.map_err(|NotLeader(hint)| ReadIndexError::NotLeader(hint))
    }

    /// Waits until this replica has applied `index`, obtained by a read-index round that started at
    /// `started_ms` (boot clock), then records that the replica was up to date at that time.
    ///
    /// # Errors
    ///
    /// [`ReadIndexError::NoQuorum`] if the replica stops before it has applied `index`.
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
            return Err(stopping());
        }
        Ok(())
    }

    /// Advances group time to the leader's clock. On success, all earlier entries are durable on a majority.
    ///
    /// # Errors
    ///
    /// [`ReadIndexError::NotLeader`] if this replica does not lead the group, [`ReadIndexError::QueueFull`]
    /// if the proposal queue is full, and [`ReadIndexError::NoQuorum`] if the outcome of the tick is unknown.
    pub async fn tick(&self) -> Result<(), ReadIndexError> {
        let ticked = self.batcher.propose(Batch::tick()).await;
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

    /// Lets the next renewal begin.
    pub fn end_refresh(&self) {
        self.refreshing.store(false, Ordering::Release);
    }

    /// Waits until this leader's map contains every write acknowledged before the call, and until its clock
    /// is the group's.
    ///
    /// # Errors
    ///
    /// - [`ReadIndexError::NotLeader`] if this replica does not lead the group.
    /// - [`ReadIndexError::NoQuorum`] if no quorum confirms it before the deadline or within
    ///   [`READ_ATTEMPT_MAX`], or if the replica stops.
    /// - [`ReadIndexError::QueueFull`] if a tick is needed and the proposal queue is full.
    pub async fn confirm(
        self: &Arc<Self>,
        proof: LeadershipProof,
        deadline: Instant,
    ) -> Result<(), ReadIndexError> {
        let is_lease = proof == LeadershipProof::Lease;
        if self.needs_no_round(proof) {
            tracing::debug!(target: TARGET, lease = is_lease, "no round");
            return Ok(());
        }
        if is_lease && self.leads_by_lease() {
            let announced = self.leader_lease.demand.announced_commit();
            return Box::pin(self.within(deadline, self.applied(announced))).await;
        }
        if let LeadershipProof::Follower(follower) = proof
            && Box::pin(self.within(deadline, self.confirm_with_follower(follower))).await?
        {
            return Ok(());
        }
        let requested_at = Instant::now();
        let ((), round, execution) =
            self.rounds.join(deadline, |lease| *lease == is_lease, |lease| *lease = is_lease);
        if let Some(execution) = execution {
            task::spawn(self.clone().run_round(execution));
        }
        let index = round.wait().await.cloned().unwrap_or_else(|| Err(stopping()))?;
        trace::record(|stats| {
            stats.timings.read_index = stats.timings.read_index.max(requested_at.elapsed())
        });
        tracing::debug!(target: TARGET, index, lease = is_lease, "round");
        Ok(())
    }

    /// Returns whether this replica leads, and its map contains every write acknowledged before the call.
    fn needs_no_round(&self, proof: LeadershipProof) -> bool {
        proof == LeadershipProof::Lease && self.can_read_by_lease() || self.is_only_member()
    }

    /// Returns whether this leader is a quorum alone, and has applied every acknowledged write. The metrics
    /// may be stale, but a node is promoted only after they have shown it as a learner.
    fn is_only_member(&self) -> bool {
        let is_alone = |metrics: &crate::GroupMetrics| {
            let members = &metrics.membership_config;
            members.nodes().nth(1).is_none()
                && *members.log_id() <= metrics.local_committed
                && own_leadership(metrics).is_ok_and(|leader| self.leadership.applied.clock.leads(&leader))
        };
        self.leadership.with_metrics(is_alone) && self.batcher.async_writes.is_settled()
    }

    async fn run_round(self: Arc<Self>, mut execution: Execution<bool, ReadIndexResult>) {
        execution.gather().await;
        let (is_lease, deadline) = if mutant!(JoinRunningRound) {
            (execution.inspect(|is_lease| *is_lease), Instant::now() + READ_ATTEMPT_MAX)
        } else {
            execution.close()
        };
        let round = async {
            let started = Instant::now();
            let started_ms = boot_ms();
            let index = self.read_index(is_lease).await?;
            self.snapshot_throttle.record_latency(started.elapsed());
            self.caught_up(index, started_ms).await?;
            self.established().await.map(|_| index)
        };
        execution.complete(self.within(deadline, round).await);
    }

    /// Ends an attempt at the deadline or after [`READ_ATTEMPT_MAX`], because the group may have another
    /// leader by then.
    async fn within<T>(
        &self,
        deadline: Instant,
        attempt: impl Future<Output = Result<T, ReadIndexError>>,
    ) -> Result<T, ReadIndexError> {
        let round_trips = QUORUM_ROUND_TRIPS_MAX * self.leadership.transport.longest_round_trip();
        let deadline = deadline.min(Instant::now() + READ_ATTEMPT_MAX + round_trips);
        let result = timeout_at(deadline, attempt).await;
        result.unwrap_or_else(|_| Err(ReadIndexError::NoQuorum("the read timed out".into())))
    }

    /// Returns this replica as a follower of `leader`, as of a moment after the call. Returns `None` if it
    /// does not follow that node.
    pub(crate) async fn follows(&self, leader: NodeId) -> Option<Follower> {
        let own = self.leader_view().await?;
        (own.leader.node_id == leader).then_some(Follower { node: self.node, term: own.leader.term })
    }

    /// Returns whether this replica and `follower` form a majority that confirms this replica's leadership.
    /// If so, waits until the commit index is applied.
    async fn confirm_with_follower(&self, follower: Follower) -> Result<bool, ReadIndexError> {
        self.batcher.async_writes.await_settled().await;
        let leader = LeaderId { term: follower.term, node_id: self.node };
        let Some(own) = self.leader_view().await else { return Ok(false) };
        let leads = own.leads
            && own.leader == leader
            && is_majority(&BTreeSet::from([self.node, follower.node]), &own.voters)
            && self.leadership.applied.clock.leads(&leader);
        let Some(index) = own.committed.filter(|_| leads) else { return Ok(false) };
        // The follower's message may have been delayed, so it says nothing about this replica's staleness.
        self.applied(index).await?;
        self.established().await.map(|_| true)
    }

    async fn leader_view(&self) -> Option<LeaderView> {
        self.leadership.raft.with_raft_state(LeaderView::of).await.ok()
    }
}

fn stopping() -> ReadIndexError {
    ReadIndexError::NoQuorum("the group is stopping".into())
}

/// Runs a round of heartbeats, which renews a lease. They may have to wait for those in flight, so it takes
/// up to two round trips.
pub(crate) async fn heartbeat_round(raft: &Raft, round_trip: Duration) -> ReadIndexResult {
    let timeout = Duration::from_millis(raft.config().election_timeout_max) + 2 * round_trip;
    read_index(raft, LinearizerOption::new(Some(Duration::ZERO), true).with_wait_timeout(timeout)).await
}

async fn read_index(raft: &Raft, option: LinearizerOption) -> ReadIndexResult {
    match raft.get_read_linearizer(option).await {
        Ok(linearizer) => Ok(linearizer.read_log_id().index()),
        Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
            Err(ReadIndexError::NotLeader(forward.leader_id))
        }
        Err(other) => Err(ReadIndexError::NoQuorum(other.to_string())),
    }
}

/// A voter, and the term in which it follows the leader that receives its request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Follower {
    /// The voter's id.
    pub node: NodeId,
    /// The voter's current term.
    pub term: u64,
}

/// A replica's view of its leader and voters, read from its Raft core.
#[derive(Debug)]
struct LeaderView {
    /// The leader this replica follows, or the candidate it voted for last.
    leader: LeaderId,
    leads: bool,
    /// The voters: one set, or two during joint consensus.
    voters: Vec<BTreeSet<NodeId>>,
    /// The last index known to be committed. Other replicas may have applied as much, and show it in
    /// their reads.
    committed: Option<u64>,
}

impl LeaderView {
    fn of(state: &RaftState<TypeConfig>) -> Self {
        let voters = state.membership_state.effective().membership().get_joint_config().clone();
        let leads = state.server_state == ServerState::Leader;
        let committed = state.local_committed().map(|id| id.index);
        Self { leader: state.vote_ref().leader_id, leads, voters, committed }
    }
}
