//! Elects a new leader before openraft's timers do: as soon as a majority of the voters sees that the leader
//! is gone.
//!
//! openraft waits for a lease and an election timeout. Here a voter whose node finds the leader's node gone
//! (connections are refused, or it was silent for some pulses: `transport::Health`) asks the other voters
//! whether they see the same and would vote for it. With a majority it becomes a candidate at once. As with
//! pre-votes, one broken cable deposes nobody, and no term is used up without need.
//!
//! Several voters may do so at the same time. Of two candidates in one term one wins. But a voter that became
//! a candidate after it had granted its vote would depose the new leader, one term later. So openraft is
//! asked to start an election only if the vote is still the one that the other voters were asked about
//! ([`OwnCandidacies`]).
//!
//! A candidacy may fail, because a vote got lost or a voter received one more message from the leader. It
//! leaves a vote behind that names no leader. So a replica remembers the leader it followed last
//! ([`LastLeader`]). A voter asks again when the candidacy has had its time: twice as much with each term,
//! since each new candidacy takes votes from the one before. After [`SUCCESSION_TERMS_MAX`] terms without a
//! leader openraft's timers decide.
//!
//! The evidence may be wrong, and safety does not depend on it: any election is safe in Raft, and leases are
//! safe because no vote passes while one is promised ([`Promises`]). Where leases are in use, a new leader
//! comes when they have run out.

pub(crate) mod log_floor;
pub(crate) mod power_loss;
pub(crate) mod leadership;

use futures_util::StreamExt as _;
use openraft::async_runtime::WatchReceiver as _;

use crate::apply_observer::Progress;
use crate::read::lease::{Passing, Promises};
use crate::election::log_floor::Floor;
use crate::election::power_loss::Recovery;
use crate::quiesce::Rest;
use crate::read::is_majority;
use crate::{GroupMetrics, Raft, metrics_of};
use crate::replication::wire;
use quorate_common::limits::{SUCCESSION_RETRY_MAX, SUCCESSION_RETRY_MIN, SUCCESSION_STAGGER, SUCCESSION_TERMS_MAX};
use quorate_net::transport::{Health, Lane, Transport};
use futures_util::stream::FuturesUnordered;
use openraft::RaftState;
use openraft::errors::Fatal;
use openraft::raft::{TransferLeaderRequest, VoteRequest};
use parking_lot::{Mutex, MutexGuard};
use quorate_base::codec::{DecodeError, Decoder, put_option, put_u64};
use raft_store::types::{LeaderId, LogId, TypeConfig, Vote};
use raft_store::messages;
use quorate_base::{GroupId, NodeId};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// The question that a voter asks the others before it stands for election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Poll {
    /// The leadership whose leader seems gone.
    pub(crate) leader: LeaderId,
    /// The last entry in the log of the voter that asks.
    pub(crate) last: Option<LogId>,
}

impl Poll {
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        put_u64(out, self.leader.term);
        put_u64(out, self.leader.node_id);
        put_option(out, self.last.as_ref(), messages::put_log_id);
    }

    pub(crate) fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let leader = LeaderId { term: input.u64()?, node_id: input.u64()? };
        Ok(Self { leader, last: input.option(messages::log_id)? })
    }
}

/// The part that one replica takes in early elections.
#[derive(Debug, Clone)]
pub(crate) struct Election {
    pub(crate) group: GroupId,
    /// This node.
    pub(crate) node: NodeId,
    pub(crate) raft: Raft,
    pub(crate) transport: Transport,
    pub(crate) promises: Arc<Promises>,
    pub(crate) last_leader: Arc<Mutex<LastLeader>>,
    pub(crate) own_candidacies: Arc<OwnCandidacies>,
    pub(crate) rest: Arc<Rest>,
    /// Where the log ended when its disk space was last freed. Until the log has reached that point again,
    /// the replica does not stand, and refuses candidates whose log ends before it.
    pub(crate) floor: Option<Floor>,
    pub(crate) progress: Progress,
    pub(crate) recovery: Arc<Recovery>,
    /// How long a voter may take to answer.
    pub(crate) answer_within: Duration,
}

impl Election {
    /// Stands for election whenever a majority sees that the leader is gone. Runs until the replica stops.
    pub(crate) async fn run(self) {
        let mut changes = self.transport.watch_health();
        while changes.changed().await.is_ok() {
            if let Some(lost_leader) = self.lost_leader() {
                tokio::time::sleep(self.stagger(lost_leader.leader)).await;
                self.succeed().await;
            }
        }
    }

    /// Returns how long this voter waits before it asks the others. In each group another voter is first. So
    /// the voters do not all stand at once, and no node ends up leading everything. The time is not random,
    /// so the order in which groups learn of the loss does not matter.
    fn stagger(&self, leader: LeaderId) -> Duration {
        let metrics = metrics_of(&self.raft);
        let heirs = metrics.membership_config.voter_ids().filter(|voter| *voter != leader.node_id);
        let heirs: BTreeSet<NodeId> = heirs.collect();
        let place = heirs.iter().take_while(|heir| **heir != self.node).count();
        SUCCESSION_STAGGER * ((place as u32 + self.group) % heirs.len().max(1) as u32)
    }

    /// Tries to stand for election for as long as the leader seems gone.
    async fn succeed(&self) {
        let mut pause = SUCCESSION_RETRY_MIN;
        while let Some(lost_leader) = self.lost_leader() {
            if let Some(until) = self.promises.until() {
                tokio::time::sleep_until(until).await;
                continue;
            }
            if !lost_leader.is_open() {
                tokio::time::sleep_until(lost_leader.opens + self.stagger(lost_leader.leader)).await;
                pause = SUCCESSION_RETRY_MIN;
                continue;
            }
            if self.may_stand() && self.is_wanted(lost_leader.leader).await {
                self.stand(lost_leader).await;
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(SUCCESSION_RETRY_MAX);
        }
    }

    /// Returns the leadership that needs a successor: its leader's node seems gone, and nobody was elected
    /// since.
    pub(crate) fn lost_leader(&self) -> Option<LostLeader> {
        let lost_leader = self.seen().lost_leader();
        lost_leader.filter(|lost_leader| self.is_gone(lost_leader.leader.node_id))
    }

    /// Returns what this replica knows of its last leader, updated by its current vote.
    pub(crate) fn seen(&self) -> MutexGuard<'_, LastLeader> {
        let mut last_leader = self.last_leader.lock();
        // The vote is read under the lock, so that no older vote is noted after a newer one.
        let vote = self.raft.server_metrics().borrow_watched().vote;
        last_leader.see(vote, Instant::now());
        last_leader
    }

    fn is_gone(&self, node: NodeId) -> bool {
        self.transport.health(node).as_ref().is_some_and(Health::is_gone)
    }

    fn may_stand(&self) -> bool {
        let votes = metrics_of(&self.raft).membership_config.voter_ids().any(|voter| voter == self.node);
        votes && self.lacks_nothing()
    }

    /// Returns whether this replica's log is as good as any that it has had, so that it may lead.
    pub(crate) fn lacks_nothing(&self) -> bool {
        self.recovery.may_stand() && self.floor.is_none_or(|floor| self.progress.is_at(floor))
    }

    /// Returns whether a log that ends at `last` has what this replica once held and no longer does. openraft compares it
    /// with the rest.
    pub(crate) fn may_vote_for(&self, last: Option<LogId>) -> bool {
        self.recovery.may_vote_for(last) && last.map(Floor::from) >= self.floor
    }

    /// Asks the other voters whether they would vote for this replica. Returns whether a majority of each
    /// configuration would.
    async fn is_wanted(&self, leader: LeaderId) -> bool {
        let Ok(last) = self.last_log().await else { return false };
        let metrics = metrics_of(&self.raft);
        let others = |voter: &NodeId| *voter != self.node && *voter != leader.node_id;
        let body = wire::body(self.group, |out| Poll { leader, last }.put(out));
        let mut asked: FuturesUnordered<_> = metrics
            .membership_config
            .voter_ids()
            .filter(others)
            .map(|voter| {
                let call =
                    self.transport.call(voter, Lane::Control, wire::POLL, body.clone(), self.answer_within);
                async move { call.await.is_ok_and(|answer| answer[..] == YES).then_some(voter) }
            })
            .collect();
        let mut agree = BTreeSet::from([self.node]);
        let voters = metrics.membership_config.membership().get_joint_config();
        while !is_majority(&agree, voters) {
            match asked.next().await {
                Some(voter) => agree.extend(voter),
                None => return false,
            }
        }
        true
    }

    pub(crate) async fn last_log(&self) -> Result<Option<LogId>, Fatal<TypeConfig>> {
        self.raft.with_raft_state(|state: &RaftState<TypeConfig>| state.log_ids.last().copied()).await
    }

    /// Stands for election, unless a lease is promised or the vote has changed meanwhile.
    pub(crate) async fn stand(&self, lost_leader: LostLeader) {
        let Some(_passing) = self.promises.pass() else { return };
        let LostLeader { leader, vote, .. } = lost_leader;
        if self.lost_leader() != Some(lost_leader) {
            return;
        }
        let (group, gone) = (self.group, leader.node_id);
        tracing::info!(
            group,
            gone,
            term = vote.leader_id.term,
            "the leader seems gone, standing for election"
        );
        if let Err(error) = self.ask_to_stand(vote).await {
            tracing::debug!(group, %error, "not stood");
        }
        let moved_on = |metrics: &GroupMetrics| metrics.vote != vote;
        // The vote may also stay the same, since openraft may be stopping.
        let _ = self.raft.wait(Some(self.answer_within)).metrics(moved_on, "a vote of its own").await;
    }

    /// Makes openraft stand for election if its vote is still `vote`.
    pub(crate) async fn ask_to_stand(&self, vote: Vote) -> Result<(), Fatal<TypeConfig>> {
        self.own_candidacies.stand(vote.leader_id.term + 1);
        self.rest.wake(&self.raft);
        let if_unchanged = TransferLeaderRequest::new(vote, self.node, None);
        // This answer only says that openraft has received the request.
        let _ = self.raft.handle_transfer_leader(if_unchanged).await?;
        // openraft handles messages in order, so it has voted for itself when it answers the second one.
        self.raft.with_raft_state(|_| ()).await
    }

    /// Returns whether this voter sees the same leader gone and would vote for the replica that asks.
    pub(crate) async fn would_follow(&self, poll: &Poll) -> bool {
        let agrees = self
            .lost_leader()
            .is_some_and(|lost_leader| lost_leader.leader == poll.leader && lost_leader.is_open());
        let may_vote = self.may_vote_for(poll.last) && agrees && self.promises.until().is_none();
        may_vote && self.last_log().await.is_ok_and(|own| poll.last >= own)
    }

    /// Lets a vote pass in spite of openraft's lease, if the leader seems gone and nothing is promised.
    /// Otherwise returns `None`, and also if this replica has granted another vote since, because openraft
    /// holds no lease then.
    pub(crate) fn release(&self) -> Option<Passing> {
        self.lost_leader().filter(|lost_leader| lost_leader.vote.committed).and_then(|_| self.promises.pass())
    }
}

/// The candidacies of this replica that no leader asked for.
///
/// openraft stands on the condition that its vote is unchanged in one case only: when a leader hands over its
/// leadership. It marks the vote requests that follow, and voters grant a marked request whatever they have
/// promised. So the requests of other candidacies must not have this mark.
#[derive(Debug, Default)]
pub(crate) struct OwnCandidacies(AtomicU64);

impl OwnCandidacies {
    /// Notes that this replica is about to stand in `term` without being asked by a leader. A hand-over in
    /// that term or an earlier one would come too late anyway.
    fn stand(&self, term: u64) {
        self.0.fetch_max(term, Ordering::AcqRel);
    }

    /// Returns the vote request as the voters may get it: with the mark of a hand-over only if a leader asked
    /// for the candidacy.
    pub(crate) fn plain(&self, mut request: VoteRequest<TypeConfig>) -> VoteRequest<TypeConfig> {
        request.leadership_transfer &= request.vote.leader_id.term > self.0.load(Ordering::Acquire);
        request
    }
}

/// The answers to a poll.
pub(crate) const YES: [u8; 1] = [1];
pub(crate) const NO: [u8; 1] = [0];

/// What a replica knows of the leader that it followed last.
#[derive(Debug)]
pub(crate) struct LastLeader {
    /// This node.
    node: NodeId,
    /// How long the first candidacy after a lost leader has to succeed.
    patience: Duration,
    /// The newest vote of the replica.
    vote: Vote,
    /// The time at which that vote was first seen.
    since: Instant,
    /// The last leadership of another node that the replica followed.
    followed: Option<LeaderId>,
}

/// A leadership that needs a successor if its leader is gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LostLeader {
    /// The leadership that the replica followed last.
    pub(crate) leader: LeaderId,
    /// The replica's vote: for that leadership itself, or for a later candidate.
    pub(crate) vote: Vote,
    /// The time from which another candidate may stand.
    pub(crate) opens: Instant,
}

impl LostLeader {
    /// Returns whether no candidacy is under way that may still succeed.
    pub(crate) fn is_open(&self) -> bool {
        self.opens <= Instant::now()
    }
}

impl LastLeader {
    /// Returns the state of a replica on `node` that has seen no vote yet. `patience` is how long the first
    /// candidacy after a lost leader has to succeed.
    pub(crate) fn new(node: NodeId, patience: Duration) -> Self {
        Self { node, patience, vote: Vote::new(0, node), since: Instant::now(), followed: None }
    }

    /// Notes the replica's vote. Votes must be noted in the order in which the replica gave them.
    pub(crate) fn see(&mut self, vote: Vote, now: Instant) {
        if vote != self.vote {
            (self.vote, self.since) = (vote, now);
        }
        if vote.committed && vote.leader_id.node_id != self.node {
            self.followed = Some(vote.leader_id);
        }
    }

    /// Returns the leadership that needs a successor once its leader is gone. Returns `None` if this node
    /// leads or has followed nobody yet. Also returns `None` after too many terms without a leader, since
    /// openraft's timers decide then.
    pub(crate) fn lost_leader(&self) -> Option<LostLeader> {
        let lost_leader = |leader, opens| LostLeader { leader, vote: self.vote, opens };
        let candidate = self.vote.leader_id;
        if self.vote.committed {
            return (candidate.node_id != self.node).then(|| lost_leader(candidate, self.since));
        }
        let leader = self.followed?;
        let terms = candidate.term.saturating_sub(leader.term).max(1);
        (terms <= SUCCESSION_TERMS_MAX)
            .then(|| lost_leader(leader, self.since + self.patience * (1 << (terms - 1))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft_store::types::Vote;

    #[test]
    fn only_a_leader_that_hands_over_overrides_leases() {
        let asked = |own_candidacies: &OwnCandidacies, term| {
            let request =
                VoteRequest { leadership_transfer: true, ..VoteRequest::new(Vote::new(term, 1), None) };
            own_candidacies.plain(request).leadership_transfer
        };
        let own_candidacies = OwnCandidacies::default();
        assert!(asked(&own_candidacies, 1));
        own_candidacies.stand(7);
        own_candidacies.stand(6);
        assert!(!asked(&own_candidacies, 6) && !asked(&own_candidacies, 7) && asked(&own_candidacies, 8));
    }

    const NODE: NodeId = 2;
    const PATIENCE: Duration = Duration::from_millis(60);

    fn vote(term: u64, node_id: NodeId, committed: bool) -> Vote {
        Vote { leader_id: LeaderId { term, node_id }, committed }
    }

    /// Returns a [`LastLeader`] that has seen these votes, one each millisecond, and the time at which it saw
    /// the last one.
    fn seen(votes: &[Vote]) -> (LastLeader, Instant) {
        let (mut last_leader, mut now) = (LastLeader::new(NODE, PATIENCE), Instant::now());
        for vote in votes {
            now += Duration::from_millis(1);
            last_leader.see(*vote, now);
        }
        (last_leader, now)
    }

    #[test]
    fn who_is_followed_may_be_succeeded_at_once() {
        let (mut last_leader, at) = seen(&[vote(4, 1, true)]);
        let leader = LeaderId { term: 4, node_id: 1 };
        let lost_leader = LostLeader { leader, vote: vote(4, 1, true), opens: at };
        assert_eq!(last_leader.lost_leader(), Some(lost_leader));
        last_leader.see(vote(4, 1, true), at + PATIENCE);
        assert_eq!(last_leader.lost_leader(), Some(lost_leader), "the same vote is nothing new");
    }

    #[test]
    fn a_candidacy_has_its_time_and_then_the_leader_before_it_counts() {
        let leader = LeaderId { term: 4, node_id: 1 };
        for (candidacy, waits) in [(vote(5, NODE, false), 1), (vote(5, 3, false), 1), (vote(6, 3, false), 2)]
        {
            let (last_leader, at) = seen(&[vote(4, 1, true), candidacy]);
            let lost_leader = LostLeader { leader, vote: candidacy, opens: at + PATIENCE * waits };
            assert_eq!(last_leader.lost_leader(), Some(lost_leader));
        }
    }

    #[test]
    fn after_many_terms_without_a_leader_it_is_for_the_timers() {
        let (mut last_leader, now) = seen(&[vote(4, 1, true), vote(4 + SUCCESSION_TERMS_MAX, 3, false)]);
        assert!(last_leader.lost_leader().is_some());
        last_leader.see(vote(5 + SUCCESSION_TERMS_MAX, 3, false), now);
        assert_eq!(last_leader.lost_leader(), None);
        last_leader.see(vote(5 + SUCCESSION_TERMS_MAX, 3, true), now);
        assert!(last_leader.lost_leader().is_some(), "there is a leader again");
    }

    #[test]
    fn nobody_succeeds_itself_or_whom_it_never_followed() {
        assert_eq!(seen(&[]).0.lost_leader(), None);
        assert_eq!(seen(&[vote(4, 3, false)]).0.lost_leader(), None);
        assert_eq!(seen(&[vote(3, 1, true), vote(4, NODE, true)]).0.lost_leader(), None);
    }
}
