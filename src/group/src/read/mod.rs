//! Read index: how a leader confirms its leadership before it serves a linearizable read.
//!
//! **Shared rounds** (Raft dissertation, section 6.4). One quorum round serves every read that was waiting
//! when it started. A read never joins a round in flight, because a write that precedes the read may be newer
//! than that round's index. The queue enforces this: a round takes only the reads that are queued when it
//! starts.
//!
//! **Follower confirmation.** A round proves that a majority had not voted for a later leader at the time of
//! the read. With three voters, the leader and one follower are a majority. So a request for a read index
//! includes the term in which its sender follows that leader. This is as good as a heartbeat response,
//! provided that both replicas report their state from after the client's request. Both therefore query their
//! Raft core: openraft's metrics may be stale, and either replica may meanwhile have voted for another
//! leader. Once the entries of earlier terms are applied, the leader's commit index then covers every write
//! acknowledged before the read.

pub(crate) mod follower;
pub(crate) mod replica_query;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::linearizable_read::LinearizerOption;
use openraft::{RaftState, ServerState};
use quorate_base::{NodeId, mutant, task};
use quorate_common::trace;
use quorate_common::trace::{RequestStats, TARGET};
use quorate_util::clock::boot_ms;
use raft_store::types::{LeaderId, TypeConfig};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::Raft;
use crate::latch::Latches;
use crate::leadership::{Leadership, NotLeader, is_majority};
use crate::lease::{LeaderLease, SuspendDetector, read_age};
use crate::limits::READS_QUEUED_MAX;
use crate::propose::{Batch, Batcher, ProposeError};
use crate::status::Status;

/// The reason why no read index could be obtained. Nothing was read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadIndexError {
    /// This node does not lead the group.
    #[error("this node does not lead the group")]
    NotLeader(Option<NodeId>),
    /// No quorum confirmed the leader.
    #[error("no quorum confirmed the leader: {0}")]
    NoQuorum(String),
    /// Too many reads are already waiting for a read index.
    #[error("too many reads are waiting in the group's read queue; retry later")]
    QueueFull,
}

/// How a leader may confirm its leadership. If the lease or the follower is not sufficient, it falls back to
/// a quorum round.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeadershipProof {
    /// Confirm the leadership with a round of heartbeats to a quorum.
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
    status: Arc<Status>,
    latches: Arc<Latches>,
    read_index: ReadRounds,
    lease: ReadRounds,
    leader_lease: Arc<LeaderLease>,
    pub(crate) leader_views: Rounds<Option<LeaderView>>,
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
}

impl Reads {
    pub(crate) fn new(
        status: Arc<Status>,
        batcher: Batcher,
        latches: Arc<Latches>,
        leader_lease: LeaderLease,
    ) -> Self {
        let leadership = status.leadership.clone();
        let leader_lease = Arc::new(leader_lease);
        Self {
            node: status.node,
            read_index: ReadRounds::of(leadership.clone(), Confirm::ReadIndex),
            lease: ReadRounds::of(leadership.clone(), Confirm::Lease(leader_lease.clone())),
            leader_views: leader_views(leadership.raft.clone()),
            leadership,
            batcher,
            status,
            latches,
            leader_lease,
            fresh_at: AtomicU64::new(0),
            missed_read_index: AtomicU64::new(0),
            refreshing: AtomicBool::new(false),
            lookups: AtomicU64::new(0),
        }
    }

    pub(crate) fn rounds_have_stopped(&self) -> bool {
        self.read_index.has_stopped() || self.lease.has_stopped()
    }

    pub(crate) fn lookups(&self) -> u64 {
        self.lookups.load(Ordering::Relaxed)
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
    pub async fn confirm(&self, proof: LeadershipProof) -> Result<(), ReadIndexError> {
        let (lease, requested_at) = (proof == LeadershipProof::Lease, Instant::now());
        if proof != LeadershipProof::Quorum {
            // A quorum round itself waits for asynchronously acknowledged writes to settle.
            self.batcher.async_writes.await_settled().await;
        }
        let proven = match proof {
            LeadershipProof::Lease if self.leads_by_lease() => {
                return self.applied(self.leader_lease.demand.announced_commit()).await;
            }
            LeadershipProof::Follower(follower) => self.confirm_with_follower(follower).await,
            LeadershipProof::Quorum | LeadershipProof::Lease => None,
        };
        let index = match proven {
            Some(index) => {
                // The follower's message may have been delayed, so it says nothing about this replica's
                // staleness.
                self.applied(index).await?;
                index
            }
            None => {
                let started = boot_ms();
                let index = self.read_index(lease).await?;
                self.caught_up(index, started).await?;
                index
            }
        };
        trace::record(|RequestStats { timings: times, .. }| {
            times.read_index = times.read_index.max(requested_at.elapsed())
        });
        tracing::debug!(target: TARGET, index, lease, "round");
        if !mutant!(ReadBeforeApplied) {
            let established = self.leadership.established().await;
            established.map_err(|NotLeader(hint)| ReadIndexError::NotLeader(hint))?;
        }
        Ok(())
    }

    /// Returns this replica as a follower of `leader`, as of a moment after the call. Returns `None` if it
    /// does not follow that node.
    pub(crate) async fn follows(&self, leader: NodeId) -> Option<Follower> {
        let own = self.leader_views.next().await.ok()??;
        (own.leader.node_id == leader).then_some(Follower { node: self.node, term: own.leader.term })
    }

    /// Returns a read index if this replica and `follower` form a majority that confirms this replica's
    /// leadership.
    pub(crate) async fn confirm_with_follower(&self, follower: Follower) -> Option<u64> {
        let leader = LeaderId { term: follower.term, node_id: self.node };
        let own = self.leader_views.next().await.ok()??;
        let leads = own.leads
            && own.leader == leader
            && is_majority(&BTreeSet::from([self.node, follower.node]), &own.voters)
            && self.leadership.applied.clock.leads(&leader);
        own.committed.filter(|_| leads)
    }
}

/// Whether a read index round may rely on the leader lease.
#[derive(Debug, Clone)]
pub(crate) enum Confirm {
    /// Always run a quorum round.
    ReadIndex,
    /// Use the lease while it is certainly valid, and otherwise run a quorum round.
    Lease(Arc<LeaderLease>),
}

/// A handle to shared rounds. Each round produces one result for all callers that were waiting when it
/// started.
#[derive(Debug, Clone)]
pub(crate) struct Rounds<T> {
    queue: mpsc::Sender<oneshot::Sender<T>>,
}

impl<T: Clone + Send + 'static> Rounds<T> {
    pub(crate) fn spawn<F: Future<Output = T> + Send + 'static>(
        run_round: impl Fn() -> F + Send + 'static,
    ) -> Self {
        let (queue, waiting) = mpsc::channel(READS_QUEUED_MAX);
        task::spawn(run(waiting, run_round));
        Self { queue }
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.queue.is_closed()
    }

    /// Returns the result of the next round: one that begins after this call.
    pub(crate) async fn next(&self) -> Result<T, ReadIndexError> {
        let (reply, outcome) = oneshot::channel();
        self.queue.try_send(reply).map_err(|_| ReadIndexError::QueueFull)?;
        outcome.await.map_err(|_| ReadIndexError::NoQuorum("the node is stopping".into()))
    }
}

/// A handle to one group's read rounds.
pub(crate) type ReadRounds = Rounds<ReadIndexResult>;

impl ReadRounds {
    pub(crate) fn of(leadership: Leadership, confirm: Confirm) -> Self {
        Self::spawn(move || {
            let (raft, confirm) = (leadership.raft.clone(), confirm.clone());
            let round_trip = leadership.transport.longest_round_trip();
            async move { confirmed(&raft, &confirm, round_trip).await }
        })
    }

    /// Returns a log index. Any replica that has applied it has every write acknowledged before this call.
    pub(crate) async fn read_index(&self) -> ReadIndexResult {
        self.next().await?
    }
}

/// Runs one round after the other, each for all callers that wait when it starts.
async fn run<T: Clone, F: Future<Output = T>>(
    mut waiting: mpsc::Receiver<oneshot::Sender<T>>,
    run_round: impl Fn() -> F,
) {
    let mut round = Vec::new();
    while waiting.recv_many(&mut round, READS_QUEUED_MAX).await > 0 {
        let outcome = run_round().await;
        mutant!(JoinRunningRound => while let Ok(late) = waiting.try_recv() { round.push(late) });
        round.drain(..).for_each(|reply| drop(reply.send(outcome.clone())));
    }
}

async fn confirmed(raft: &Raft, confirm: &Confirm, round_trip: Duration) -> ReadIndexResult {
    #[cfg(feature = "mutants")]
    if let Some(index) = crate::mutants::unconfirmed(raft, confirm) {
        return Ok(index);
    }
    if let Confirm::Lease(leader_lease) = confirm {
        let LeaderLease { lease, demand, suspend_detector: awake } = &**leader_lease;
        let since = demand.record_read();
        // Appends sent before `since` may not have requested a lease.
        let age = read_age(*lease).min(since.elapsed());
        let within_lease = LinearizerOption::new(Some(age), false).with_wait_timeout(Duration::ZERO);
        // Suspends and gaps in lease requests are checked after the lease, so that these checks cover
        // everything that happened before and during the lease check.
        if let Ok(index) = read_index(raft, within_lease).await
            && awake.no_suspend_since()
            && demand.is_unbroken(since)
        {
            return Ok(index);
        }
    }
    let began = SuspendDetector::since_now();
    let index = quorum_read_index(raft, round_trip).await?;
    if let Confirm::Lease(leader_lease) = confirm {
        leader_lease.suspend_detector.renew(&began);
    }
    Ok(index)
}

/// Runs a quorum round. Its heartbeats may have to wait for those in flight, so it takes up to two round trips.
pub(crate) async fn quorum_read_index(raft: &Raft, round_trip: Duration) -> ReadIndexResult {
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
#[derive(Debug, Clone)]
pub(crate) struct LeaderView {
    /// The leader this replica follows, or the candidate it voted for last.
    leader: LeaderId,
    leads: bool,
    /// The voters: one set, or two during joint consensus.
    voters: Arc<Vec<BTreeSet<NodeId>>>,
    /// The last index known to be committed. Other replicas may have applied as much, and show it in
    /// their reads.
    committed: Option<u64>,
}

pub(crate) fn leader_views(raft: Raft) -> Rounds<Option<LeaderView>> {
    Rounds::spawn(move || {
        let raft = raft.clone();
        async move { raft.with_raft_state(LeaderView::of).await.ok() }
    })
}

impl LeaderView {
    fn of(state: &RaftState<TypeConfig>) -> Self {
        let voters = state.membership_state.effective().membership().get_joint_config().clone();
        let leads = state.server_state == ServerState::Leader;
        let committed = state.local_committed().map(|id| id.index);
        Self { leader: state.vote_ref().leader_id, leads, voters: Arc::new(voters), committed }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_util::poll;
    use parking_lot::Mutex;
    use tokio::task::yield_now;

    use super::*;

    /// The rounds that have started. The test completes each one manually.
    type StartedRounds = mpsc::UnboundedReceiver<oneshot::Sender<ReadIndexResult>>;

    fn manual_rounds(queued_max: usize) -> (ReadRounds, StartedRounds) {
        let (queue, waiting) = mpsc::channel(queued_max);
        let (begin, started) = mpsc::unbounded_channel();
        let begin = Arc::new(Mutex::new(begin));
        let round = move || {
            let (end, ended) = oneshot::channel();
            begin.lock().send(end).unwrap();
            async { ended.await.unwrap() }
        };
        tokio::spawn(run(waiting, round));
        (ReadRounds { queue }, started)
    }

    async fn next(started: &mut StartedRounds) -> oneshot::Sender<ReadIndexResult> {
        let next = tokio::time::timeout(Duration::from_secs(8), started.recv()).await;
        next.expect("no round begins, and reads wait").unwrap()
    }

    #[tokio::test]
    async fn read_never_joins_a_round_in_flight() {
        let (rounds, mut started) = manual_rounds(8);
        let mut early = Box::pin(rounds.read_index());
        assert!(poll!(&mut early).is_pending());
        let first = next(&mut started).await;
        let mut late = Box::pin(rounds.read_index());
        assert!(poll!(&mut late).is_pending());
        first.send(Ok(1)).unwrap();
        assert_eq!(early.await, Ok(1));
        assert!(poll!(&mut late).is_pending(), "the first round served a read that arrived after it started");
        let second = next(&mut started).await;
        second.send(Ok(2)).unwrap();
        assert_eq!(late.await, Ok(2));
    }

    #[tokio::test]
    async fn one_round_serves_all_waiting_reads() {
        let (rounds, mut started) = manual_rounds(8);
        let mut opener = Box::pin(rounds.read_index());
        assert!(poll!(&mut opener).is_pending());
        let first = next(&mut started).await;
        let mut waiting: Vec<_> = (0..5).map(|_| Box::pin(rounds.read_index())).collect();
        for read in &mut waiting {
            assert!(poll!(read).is_pending());
        }
        first.send(Ok(1)).unwrap();
        next(&mut started).await.send(Ok(7)).unwrap();
        assert_eq!(futures_util::future::join_all(waiting).await, vec![Ok(7); 5]);
        yield_now().await;
        assert!(started.try_recv().is_err(), "a round started although no read was waiting");
    }

    #[tokio::test]
    async fn failed_round_fails_only_its_reads() {
        let (rounds, mut started) = manual_rounds(8);
        let mut early = Box::pin(rounds.read_index());
        assert!(poll!(&mut early).is_pending());
        let first = next(&mut started).await;
        let mut late = Box::pin(rounds.read_index());
        assert!(poll!(&mut late).is_pending());
        first.send(Err(ReadIndexError::NotLeader(Some(2)))).unwrap();
        assert_eq!(early.await, Err(ReadIndexError::NotLeader(Some(2))));
        next(&mut started).await.send(Ok(3)).unwrap();
        assert_eq!(late.await, Ok(3));
    }

    #[tokio::test]
    async fn full_queue_rejects_reads() {
        let (rounds, mut started) = manual_rounds(1);
        let mut in_flight = Box::pin(rounds.read_index());
        assert!(poll!(&mut in_flight).is_pending());
        let _first = next(&mut started).await;
        let mut waits = Box::pin(rounds.read_index());
        assert!(poll!(&mut waits).is_pending());
        assert_eq!(rounds.read_index().await, Err(ReadIndexError::QueueFull));
    }
}
