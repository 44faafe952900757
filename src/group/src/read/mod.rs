//! How a leader proves that it leads, before it answers a linearizable read.
//!
//! **Shared rounds** (Raft dissertation, section 6.4): one round asks a quorum, and its answer counts for
//! every read that was waiting when the round began. A read never joins a round that is under way, since its
//! write may be newer than the round's index. The queue makes sure of that: a round takes what waits when it
//! starts, and nothing later.
//!
//! **A follower's confirmation.** A round proves that a majority has not voted for a later leader by the time
//! of the read. With three voters, the leader and one other are a majority. So a node that forwards a read
//! says in which term its own replica follows the leader it asks. That counts as much as the answer to a
//! heartbeat, if both replicas report their state from a moment after the client asked. So both ask their
//! Raft core: openraft's metrics may be a moment old, and meanwhile one of the two may have helped to elect
//! another leader. What the leader knows to be committed then covers every write acknowledged before, once
//! the entries of earlier leaderships are applied. That is when its clock counts.

pub(crate) mod lease;
pub(crate) mod query;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::linearizable_read::LinearizerOption;
use openraft::{RaftState, ServerState};
use raft_store::types::{LeaderId, TypeConfig};
use quorate_base::{NodeId, mutant};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use lease::{Awake, HeldLease, read_age};
use crate::election::leadership::NotLeader;
use crate::{Group, Raft};
use quorate_util::clock::boot_ms;
use quorate_common::limits::READS_QUEUED_MAX;
use quorate_common::trace;
use quorate_common::trace::{Noted, TARGET};

/// The reason why a round gave no read index. Nothing was read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadIndexError {
    /// This node does not lead the group.
    #[error("this node does not lead the group")]
    NotLeader(Option<NodeId>),
    /// No quorum confirmed the leader.
    #[error("no quorum confirmed the leader: {0}")]
    NoQuorum(String),
    /// Too many reads wait.
    #[error("too many reads are waiting")]
    QueueFull,
}

/// How a leader may prove that it leads. If its lease or the follower does not prove it, the leader asks a
/// quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Proof {
    /// The leader asks a quorum.
    Quorum,
    /// The leader relies on its lease while that surely holds.
    Lease,
    /// The voter that sent the request follows the leader.
    Follower(Follower),
}

pub(crate) type ReadIndexResult = Result<u64, ReadIndexError>;

impl Group {
    /// Waits until this leader's map contains every write acknowledged before the call, and until its clock
    /// is the group's.
    pub async fn confirm(&self, proof: Proof) -> Result<(), ReadIndexError> {
        let (lease, asked) = (proof == Proof::Lease, Instant::now());
        if proof != Proof::Quorum {
            // A round does this itself.
            self.batcher.early.await_end().await;
        }
        let proven = match proof {
            Proof::Lease if self.leads_by_lease() => return Ok(()),
            Proof::Follower(follower) => {
                // A group at rest sends nothing to its followers, and the one that asks may be waiting for a
                // message from the leader.
                self.leadership.rest.disturb(&self.raft);
                self.leads_with(follower).await
            }
            Proof::Quorum | Proof::Lease => None,
        };
        let index = match proven {
            Some(index) => {
                // The follower's message may have been on its way for long, so it does not show how fresh
                // this replica is.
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
        trace::note(|Noted { times, .. }| times.round = times.round.max(asked.elapsed()));
        tracing::debug!(target: TARGET, index, lease, "round");
        if !mutant!(AnswerBeforeApplied) {
            let established = self.leadership.established().await;
            established.map_err(|NotLeader(hint)| ReadIndexError::NotLeader(hint))?;
        }
        Ok(())
    }
}

/// Whether a round may rely on the lease.
#[derive(Debug, Clone)]
pub(crate) enum Confirm {
    /// Always ask a quorum.
    ReadIndex,
    /// Rely on the lease while it surely holds, and otherwise ask a quorum.
    Lease(Arc<HeldLease>),
}

/// A handle to rounds. Each round answers the same question for all callers that wait.
#[derive(Debug, Clone)]
pub(crate) struct Rounds<T> {
    queue: mpsc::Sender<oneshot::Sender<T>>,
}

impl<T: Clone + Send + 'static> Rounds<T> {
    /// Starts rounds that each call `ask`.
    pub(crate) fn spawn<F: Future<Output = T> + Send + 'static>(
        ask: impl Fn() -> F + Send + 'static,
    ) -> Self {
        let (queue, waiting) = mpsc::channel(READS_QUEUED_MAX);
        tokio::spawn(run(waiting, ask));
        Self { queue }
    }

    /// Returns whether the task that runs the rounds has ended.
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
    pub(crate) fn of(raft: Raft, confirm: Confirm) -> Self {
        Self::spawn(move || {
            let (raft, confirm) = (raft.clone(), confirm.clone());
            async move { confirmed(&raft, &confirm).await }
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
    ask: impl Fn() -> F,
) {
    let mut round = Vec::new();
    while waiting.recv_many(&mut round, READS_QUEUED_MAX).await > 0 {
        let outcome = ask().await;
        mutant!(JoinRunningRound => while let Ok(late) = waiting.try_recv() { round.push(late) });
        round.drain(..).for_each(|reply| drop(reply.send(outcome.clone())));
    }
}

async fn confirmed(raft: &Raft, confirm: &Confirm) -> ReadIndexResult {
    #[cfg(feature = "mutants")]
    if let Some(index) = crate::mutants::unconfirmed(raft, confirm) {
        return Ok(index);
    }
    if let Confirm::Lease(held) = confirm {
        let HeldLease { lease, demand, awake } = &**held;
        let since = demand.want();
        // Appends sent before `since` may not have asked for the lease.
        let age = read_age(*lease).min(since.elapsed());
        let held = LinearizerOption::new(Some(age), false).with_wait_timeout(Duration::ZERO);
        // Both are checked after the lease, so that they cover everything that happened before and during
        // that check.
        if let Ok(index) = read_index(raft, held).await
            && awake.still()
            && demand.is_unbroken(since)
        {
            return Ok(index);
        }
    }
    let began = Awake::since_now();
    let index = ask_quorum(raft).await?;
    if let Confirm::Lease(held) = confirm {
        held.awake.renew(&began);
    }
    Ok(index)
}

/// Asks a quorum to confirm this leader. Returns a read index.
pub(crate) async fn ask_quorum(raft: &Raft) -> ReadIndexResult {
    read_index(raft, LinearizerOption::new(Some(Duration::ZERO), true)).await
}

async fn read_index(raft: &Raft, option: LinearizerOption) -> ReadIndexResult {
    match raft.get_read_linearizer(option).await {
        Ok(linearizer) => Ok(linearizer.read_log_id().index()),
        Err(error) => Err(refused(error)),
    }
}

fn refused(error: RaftError<TypeConfig, LinearizableReadError<TypeConfig>>) -> ReadIndexError {
    match error {
        RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)) => {
            ReadIndexError::NotLeader(forward.leader_id)
        }
        other => ReadIndexError::NoQuorum(other.to_string()),
    }
}

/// A voter, and the term in which it follows the leader it speaks to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Follower {
    pub node: NodeId,
    pub term: u64,
}

/// What a replica's Raft core says about its leader and voters.
#[derive(Debug, Clone)]
pub(crate) struct Allegiance {
    /// The leader this replica follows, or the candidate it voted for last.
    leader: LeaderId,
    leads: bool,
    /// The voters: two sets of them while they change.
    voters: Arc<Vec<BTreeSet<NodeId>>>,
    /// The last index known to be committed. Other replicas may have applied as much, and show it in local
    /// reads.
    committed: Option<u64>,
}

/// Starts rounds that ask the Raft core, each for all callers that wait.
pub(crate) fn allegiances(raft: Raft) -> Rounds<Option<Allegiance>> {
    Rounds::spawn(move || {
        let raft = raft.clone();
        async move { raft.with_raft_state(Allegiance::of).await.ok() }
    })
}

impl Allegiance {
    fn of(state: &RaftState<TypeConfig>) -> Self {
        let voters = state.membership_state.effective().membership().get_joint_config().clone();
        let leads = state.server_state == ServerState::Leader;
        let committed = state.local_committed().map(|id| id.index);
        Self { leader: state.vote_ref().leader_id, leads, voters: Arc::new(voters), committed }
    }
}

impl Group {
    /// Returns this replica as a follower of `leader`, as of a moment after the call. Returns `None` if it
    /// does not follow that node.
    pub async fn follows(&self, leader: NodeId) -> Option<Follower> {
        let own = self.allegiances.next().await.ok()??;
        (own.leader.node_id == leader).then_some(Follower { node: self.node, term: own.leader.term })
    }

    /// Returns a read index if this replica and `follower` together prove that this replica leads.
    pub(crate) async fn leads_with(&self, follower: Follower) -> Option<u64> {
        let leader = LeaderId { term: follower.term, node_id: self.node };
        let own = self.allegiances.next().await.ok()??;
        let leads = own.leads
            && own.leader == leader
            && is_majority(&BTreeSet::from([self.node, follower.node]), &own.voters)
            && self.leadership.applied.clock.leads(&leader);
        own.committed.filter(|_| leads)
    }
}

/// Returns whether these nodes are a majority of each set of voters.
pub(crate) fn is_majority(nodes: &BTreeSet<NodeId>, voters: &[BTreeSet<NodeId>]) -> bool {
    voters.iter().all(|voters| voters.intersection(nodes).count() > voters.len() / 2)
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::poll;
    use parking_lot::Mutex;
    use std::sync::Arc;
    use tokio::task::yield_now;

    /// The rounds that have begun. The test ends each of them by hand.
    type Begun = mpsc::UnboundedReceiver<oneshot::Sender<ReadIndexResult>>;

    fn by_hand(queued_max: usize) -> (ReadRounds, Begun) {
        let (queue, waiting) = mpsc::channel(queued_max);
        let (begin, begun) = mpsc::unbounded_channel();
        let begin = Arc::new(Mutex::new(begin));
        let round = move || {
            let (end, ended) = oneshot::channel();
            begin.lock().send(end).unwrap();
            async { ended.await.unwrap() }
        };
        tokio::spawn(run(waiting, round));
        (ReadRounds { queue }, begun)
    }

    async fn next(begun: &mut Begun) -> oneshot::Sender<ReadIndexResult> {
        let next = tokio::time::timeout(Duration::from_secs(8), begun.recv()).await;
        next.expect("no round begins, and reads wait").unwrap()
    }

    #[tokio::test]
    async fn a_read_never_joins_a_round_under_way() {
        let (rounds, mut begun) = by_hand(8);
        let mut early = Box::pin(rounds.read_index());
        assert!(poll!(&mut early).is_pending());
        let first = next(&mut begun).await;
        let mut late = Box::pin(rounds.read_index());
        assert!(poll!(&mut late).is_pending());
        first.send(Ok(1)).unwrap();
        assert_eq!(early.await, Ok(1));
        assert!(poll!(&mut late).is_pending(), "the first round answered a read that came after it began");
        let second = next(&mut begun).await;
        second.send(Ok(2)).unwrap();
        assert_eq!(late.await, Ok(2));
    }

    #[tokio::test]
    async fn one_round_serves_all_that_wait() {
        let (rounds, mut begun) = by_hand(8);
        let mut opener = Box::pin(rounds.read_index());
        assert!(poll!(&mut opener).is_pending());
        let first = next(&mut begun).await;
        let mut waiting: Vec<_> = (0..5).map(|_| Box::pin(rounds.read_index())).collect();
        for read in &mut waiting {
            assert!(poll!(read).is_pending());
        }
        first.send(Ok(1)).unwrap();
        next(&mut begun).await.send(Ok(7)).unwrap();
        assert_eq!(futures_util::future::join_all(waiting).await, vec![Ok(7); 5]);
        yield_now().await;
        assert!(begun.try_recv().is_err(), "nobody waits, and a round began");
    }

    #[tokio::test]
    async fn a_failed_round_fails_its_reads_and_no_others() {
        let (rounds, mut begun) = by_hand(8);
        let mut early = Box::pin(rounds.read_index());
        assert!(poll!(&mut early).is_pending());
        let first = next(&mut begun).await;
        let mut late = Box::pin(rounds.read_index());
        assert!(poll!(&mut late).is_pending());
        first.send(Err(ReadIndexError::NotLeader(Some(2)))).unwrap();
        assert_eq!(early.await, Err(ReadIndexError::NotLeader(Some(2))));
        next(&mut begun).await.send(Ok(3)).unwrap();
        assert_eq!(late.await, Ok(3));
    }

    #[tokio::test]
    async fn past_its_bound_the_queue_refuses() {
        let (rounds, mut begun) = by_hand(1);
        let mut under_way = Box::pin(rounds.read_index());
        assert!(poll!(&mut under_way).is_pending());
        let _first = next(&mut begun).await;
        let mut waits = Box::pin(rounds.read_index());
        assert!(poll!(&mut waits).is_pending());
        assert_eq!(rounds.read_index().await, Err(ReadIndexError::QueueFull));
    }
}
