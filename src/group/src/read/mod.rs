//! Read index: how a leader confirms its leadership before it serves a linearizable read.
//!
//! **Read rounds** (Raft dissertation, section 6.4). In a read round, the leader queries the current votes
//! of the voters, until it has a majority that has voted for no later leader. Nothing here wakes openraft
//! or relies on a clock: `docs/design/consensus.md#reads` has the safety argument.
//!
//! One read round serves every read of a [batch](quorate_runtime::batching). A read never joins a read
//! round in flight, because a write that precedes the read may be newer than that round's index. The read
//! starts another round instead. openraft's own way to confirm a leadership sends heartbeats, which would
//! wait for the heartbeats in flight, so it is used only to renew a lease.
//!
//! **Follower confirmation.** With three voters, the leader and one follower are a majority. So a request
//! for a read index includes the term in which its sender follows that leader, which makes a read round
//! unnecessary.

pub(crate) mod follower;
pub(crate) mod replica_query;
pub(crate) mod round;

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::linearizable_read::LinearizerOption;
use parking_lot::Mutex;
use quorate_primitives::time::BootTime;
use quorate_primitives::{NodeId, mutant};
use quorate_runtime::batching::Batches;
use quorate_runtime::clock::boot_ms;
use quorate_telemetry::trace;
use quorate_telemetry::trace::TARGET;
use raft_store::PublishedState;
use raft_store::types::{LeaderId, StoredMembership};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout_at};

use self::round::{ReadRounds, Round, VoteQueries};
use crate::latch::ReplicaLatches;
use crate::leadership::{Leadership, NotLeader, is_majority, own_leadership, voters_of};
use crate::lease::{LeaderLease, SuspendDetector, read_age};
use crate::limits::{HEDGE_DELAY_DIVISOR, READ_ATTEMPT_MAX};
use crate::propose::{Batch, Batcher, ProposeError};
use crate::snapshot::throttle::SnapshotThrottle;
use crate::status::ReplicaStatus;
use crate::{GroupDeps, GroupMetrics, Raft};

/// The reason why no read index could be obtained. Nothing was read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadIndexError {
    /// This node does not lead the group.
    #[error("this node does not lead the group")]
    NotLeader(Option<NodeId>),
    /// No quorum confirmed the leader.
    #[error("no quorum confirmed the leader: {0}")]
    NoQuorum(String),
    /// The read needs a tick (an empty entry that advances group time), and too many writes are already
    /// waiting.
    #[error("too many requests are waiting in the group's proposal queue; retry later")]
    QueueFull,
}

/// How a leader may confirm its leadership. If the lease or the follower is not sufficient, it falls back to
/// a read round.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeadershipProof {
    /// Confirm the leadership by querying a quorum.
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
    /// The queues for contended keys, in which a read can make new transactions wait so that it does not
    /// starve.
    latches: Arc<ReplicaLatches>,
    /// The reads that wait for a read round to begin, batched by whether a lease is sufficient for them.
    batches: Batches<bool, ReadIndexResult>,
    rounds: Arc<ReadRounds>,
    /// The vote and the membership that this replica has passed to its log. They may be newer than
    /// openraft's metrics.
    pub(crate) published: Arc<PublishedState>,
    /// The majority that confirmed the last read round. The next read round queries these voters first.
    quickest: Mutex<BTreeSet<NodeId>>,
    leader_lease: LeaderLease,
    /// Receives the latency of each read round, so that it can slow snapshot transfers that delay clients.
    snapshot_throttle: Arc<SnapshotThrottle>,
    /// When the newest read round began whose index this replica has applied, in ms of the boot clock,
    /// which also counts the time for which the machine is suspended. The stored value is that time plus
    /// one, or 0 before the first read round.
    pub(crate) fresh_at: AtomicU64,
    /// The highest read index that this replica did not apply in time for a follower read.
    missed_read_index: AtomicU64,
    /// The number of read indexes that this replica has given to other nodes.
    pub(crate) served_read_indexes: AtomicU64,
    /// Whether a read round that renews `fresh_at` for stale reads is in flight.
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
        published: Arc<PublishedState>,
        deps: &GroupDeps,
    ) -> Self {
        let leadership = status.leadership.clone();
        Self {
            node: status.node,
            batches: Batches::default(),
            rounds: deps.read_rounds.clone(),
            published,
            quickest: Mutex::default(),
            leadership,
            batcher,
            status,
            latches,
            leader_lease,
            snapshot_throttle: deps.snapshot_throttle.clone(),
            fresh_at: AtomicU64::new(0),
            missed_read_index: AtomicU64::new(0),
            served_read_indexes: AtomicU64::new(0),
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

    /// Runs a read round on the leader, and returns a read index that covers every write acknowledged before
    /// the call. With [`LeadershipProof::Lease`], a valid leader lease replaces the read round.
    ///
    /// # Errors
    ///
    /// [`ReadIndexError::NotLeader`] if this replica does not lead the group, and
    /// [`ReadIndexError::NoQuorum`] if no quorum confirms it.
    pub async fn read_index(&self, proof: LeadershipProof) -> Result<u64, ReadIndexError> {
        let transport = self.leadership.transport.clone();
        let queries = VoteQueries::new(transport, self.leadership.lease(), vec![self.status.id]);
        self.read_index_by(proof == LeadershipProof::Lease, &queries).await
    }

    async fn read_index_by(&self, lease: bool, queries: &VoteQueries) -> ReadIndexResult {
        self.read_index_requests.fetch_add(1, Ordering::Relaxed);

        // An `async` write is acknowledged before its commit, so the read index covers it only after this
        // wait.
        self.batcher.async_writes.await_settled().await;
        #[cfg(feature = "mutants")]
        if let Some(index) =
            crate::mutants::unconfirmed(&self.leadership.raft, lease.then_some(&self.leader_lease))
        {
            return Ok(index);
        }
        if lease { Box::pin(self.renew_lease()).await } else { self.ask_voters(queries).await }
    }

    /// Confirms the leadership with a majority, and returns the read index. Queries the voters that responded
    /// first last time, and the others only if those fail or are slow.
    async fn ask_voters(&self, queries: &VoteQueries) -> ReadIndexResult {
        let own = self.leader_view().await?;
        let voters = own.membership.membership().get_joint_config();

        let confirm = |node| async move {
            (queries.vote(node, self.status.id).await == Some(own.leader)).then_some(node)
        };
        let mut responses = FuturesUnordered::new();
        let mut unasked = Vec::new();
        for node in voters_of(&own.membership).filter(|&node| node != self.node) {
            if self.quickest.lock().contains(&node) {
                responses.push(confirm(node));
            } else {
                unasked.push(node);
            }
        }

        let mut hedge = pin!(sleep(self.hedge_delay(&unasked)));
        let mut confirmed = BTreeSet::from([self.node]);
        while !is_majority(&confirmed, voters) {
            let response = tokio::select! {
                biased;
                response = responses.next() => response.flatten(),
                () = &mut hedge, if !unasked.is_empty() => None,
            };
            match response {
                Some(node) => drop(confirmed.insert(node)),
                None if unasked.is_empty() && responses.is_empty() => {
                    return Err(ReadIndexError::NoQuorum(format!("only nodes {confirmed:?} follow it")));
                }
                None => responses.extend(unasked.drain(..).map(confirm)),
            }
        }

        *self.quickest.lock() = confirmed;
        Ok(own.index)
    }

    /// Returns how long a read round waits before it also queries the remaining voters (a hedged request;
    /// Dean and Barroso, "The Tail at Scale", 2013). The delay ignores the round-trip times of the voters
    /// that were queried first. Otherwise a slow voter would extend the delay, and would never be replaced.
    fn hedge_delay(&self, unasked: &[NodeId]) -> Duration {
        let round_trips = unasked.iter().map(|&node| self.leadership.transport.round_trip(node));
        self.leadership.heartbeat() / HEDGE_DELAY_DIVISOR + round_trips.min().unwrap_or_default()
    }

    /// Returns the leadership, the voters and the read index, as of a moment after the call.
    async fn leader_view(&self) -> Result<LeaderView, ReadIndexError> {
        loop {
            let leader = self.established().await?;
            let view = self.leadership.with_metrics(|metrics| self.view_from(metrics, leader));
            if self.published.vote() != Some(leader) {
                return Err(ReadIndexError::NotLeader(None));
            }
            if let Some(view) = view {
                return Ok(view);
            }
            let is_settled = |metrics: &GroupMetrics| {
                own_leadership(metrics) != Ok(leader) || self.view_from(metrics, leader).is_some()
            };
            let wait = self.leadership.raft.wait(Some(READ_ATTEMPT_MAX));
            Box::pin(wait.metrics(is_settled, "the newest membership"))
                .await
                .map_err(|error| ReadIndexError::NoQuorum(error.to_string()))?;
        }
    }

    /// Builds the leader's view from openraft's metrics, which may lag. Returns `None` unless they show
    /// `leader` in office, and the last membership entry that it has appended. Membership entries of earlier
    /// leaders need no check, because all metrics that show this leader include them.
    pub(crate) fn view_from(&self, metrics: &GroupMetrics, leader: LeaderId) -> Option<LeaderView> {
        let appended = self.published.membership().filter(|entry| entry.leader_id == leader);
        if own_leadership(metrics) != Ok(leader) || *metrics.membership_config.log_id() < appended {
            return None;
        }
        // The commit index in the metrics may be older than an entry that a client has already seen, here or
        // at a follower. So the applied index and the commit index that was sent to followers count too.
        let known = metrics.local_committed.map(|entry| entry.index).max(self.leadership.progress.index());
        let membership = metrics.membership_config.clone();
        mutant!(IgnoreAnnouncedCommit => return Some(LeaderView { leader, membership, index: known? }));
        let index = known.unwrap_or(0).max(self.leader_lease.demand.announced_commit());
        Some(LeaderView { leader, membership, index })
    }

    /// Returns a read index by the lease if that is still valid, and otherwise renews the lease with
    /// heartbeats. Voters promise leases only if the appends request them, which they do after a lease
    /// read. `promised` is the shortest of the recent promises, and `read_age` reduces it to allow for
    /// clock drift.
    async fn renew_lease(&self) -> ReadIndexResult {
        let (raft, LeaderLease { lease, demand, suspend_detector }) =
            (&self.leadership.raft, &self.leader_lease);
        let since = demand.record_read();
        let now = Instant::now();
        let oldest_sent = now.checked_sub(*lease).unwrap_or(since).max(since);
        let promised = demand.promised_since(oldest_sent);

        // Appends sent before `since` may not have requested a lease.
        let age = read_age(promised).min(now.duration_since(since));
        let within_lease = LinearizerOption::new(Some(age), false).with_wait_timeout(Duration::ZERO);
        // Suspends, gaps in lease requests and shorter promises are checked after the lease, so that these
        // checks cover everything that happened before and during the lease check.
        if let Ok(index) = read_index(raft, within_lease).await
            && suspend_detector.no_suspend_since()
            && demand.is_unbroken(since)
            && demand.promised_since(oldest_sent) == promised
        {
            return Ok(index);
        }

        let began = SuspendDetector::since_now();
        let index = heartbeat_round(raft, self.leadership.transport.longest_round_trip()).await?;
        suspend_detector.renew(&began);
        Ok(index)
    }

    /// Returns this replica's leadership once it has applied all entries of earlier terms.
    async fn established(&self) -> Result<LeaderId, ReadIndexError> {
        let leader = if mutant!(ReadBeforeApplied) {
            self.leadership.current()
        } else {
            self.leadership.established().await
        };
        leader.map_err(|NotLeader(hint)| ReadIndexError::NotLeader(hint))
    }

    /// Waits until this replica has applied `index`, obtained by a read round that started at
    /// `started_ms` (boot clock), then records that the replica was up to date at that time.
    ///
    /// # Errors
    ///
    /// [`ReadIndexError::NoQuorum`] if the replica stops before it has applied `index`.
    pub async fn caught_up(&self, index: u64, started_ms: BootTime) -> Result<(), ReadIndexError> {
        self.applied(index).await?;
        // The replica counts as up to date only if it has applied an entry of the current leader. An older
        // leader's entry at that index may have been lost by the group in a power failure.
        let leader = self.leadership.with_metrics(|metrics| metrics.vote.leader_id);
        if self.leadership.progress.last().is_some_and(|last| last.leader_id >= leader) {
            self.fresh_at.fetch_max(started_ms.as_ms() + 1, Ordering::AcqRel);
        }
        Ok(())
    }

    async fn applied(&self, index: u64) -> Result<(), ReadIndexError> {
        mutant!(ReadBeforeApplied => return Ok(()));
        if !self.leadership.progress.reached(index).await {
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
    /// confirmed read round, by the boot clock alone. Returns `None` before the first one.
    pub fn staleness(&self) -> Option<Duration> {
        let fresh_at = self.fresh_at.load(Ordering::Acquire).checked_sub(1)?;
        // Both times are rounded down to whole milliseconds, so the difference may be one too small.
        Some(Duration::from_millis(boot_ms().ms_since(BootTime::from_ms(fresh_at)) + 1))
    }

    /// Returns whether the caller must run the read round that renews [`Self::staleness`], because no other
    /// caller is doing so. The caller must then call [`Self::end_refresh`] afterwards.
    pub fn begin_refresh(&self) -> bool {
        !self.refreshing.swap(true, Ordering::AcqRel)
    }

    /// Ends the renewal that `begin_refresh` began, so that another one can begin.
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
            // The lease is valid, but a follower may already have served a commit that is not applied here
            // yet.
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
            self.batches.join(deadline, |lease| *lease == is_lease, |lease| *lease = is_lease);
        if let Some(execution) = execution {
            self.rounds.start(Round { reads: self.clone(), execution });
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

    /// Runs a read round that began at `started_ms` (boot clock), and waits until its index is applied.
    async fn run_round(
        &self,
        is_lease: bool,
        queries: &VoteQueries,
        started_ms: BootTime,
        deadline: Instant,
    ) -> ReadIndexResult {
        let round = async {
            let started = Instant::now();
            let index = self.read_index_by(is_lease, queries).await?;
            self.snapshot_throttle.record_latency(started.elapsed());
            self.caught_up(index, started_ms).await?;
            self.established().await.map(|_| index)
        };
        self.within(deadline, round).await
    }

    /// Ends an attempt at the deadline or after [`READ_ATTEMPT_MAX`], because the group may have another
    /// leader by then.
    async fn within<T>(
        &self,
        deadline: Instant,
        attempt: impl Future<Output = Result<T, ReadIndexError>>,
    ) -> Result<T, ReadIndexError> {
        let within = self.leadership.transport.with_round_trips(READ_ATTEMPT_MAX);
        let deadline = deadline.min(Instant::now() + within);
        let result = timeout_at(deadline, attempt).await;
        result.unwrap_or_else(|_| Err(ReadIndexError::NoQuorum("the read timed out".into())))
    }

    /// Returns the leader or candidate of this replica's newest vote, unless the replica is out of service
    /// because it has committed entries that its group has lost.
    fn vote(&self) -> Option<LeaderId> {
        self.published.vote().filter(|_| !self.leadership.divergence.has_diverged())
    }

    /// Returns this replica as a follower of `leader`, or `None` if it does not follow that node.
    pub(crate) fn follows(&self, leader: NodeId) -> Option<Follower> {
        let vote = self.vote().filter(|vote| vote.node_id == leader)?;
        Some(Follower { node: self.node, term: vote.term })
    }

    /// Returns whether this replica and `follower` form a majority that confirms this replica's leadership.
    /// If so, waits until the read index is applied.
    async fn confirm_with_follower(&self, follower: Follower) -> Result<bool, ReadIndexError> {
        self.batcher.async_writes.await_settled().await;
        let own = self.leader_view().await?;
        let voters = own.membership.membership().get_joint_config();
        if own.leader.term != follower.term || !is_majority(&[self.node, follower.node].into(), voters) {
            return Ok(false);
        }
        // Do not update `fresh_at`: the follower's message may have been delayed, so it says nothing about
        // this replica's staleness.
        self.applied(own.index).await?;
        self.established().await.map(|_| true)
    }
}

fn stopping() -> ReadIndexError {
    ReadIndexError::NoQuorum("the group is stopping".into())
}

/// Sends a heartbeat to each follower and waits for a quorum of responses, which renews a lease. The
/// heartbeats may have to wait for those in flight, so this takes up to two round trips.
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

/// What a leader needs to confirm a read.
#[derive(Debug)]
pub(crate) struct LeaderView {
    leader: LeaderId,
    membership: Arc<StoredMembership>,
    /// The read index. It covers every entry that a client may have seen, at any replica.
    pub(crate) index: u64,
}
