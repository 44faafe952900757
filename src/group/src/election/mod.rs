//! Fast failover: elects a new leader as soon as a majority of voters sees that the leader is down, without
//! waiting for openraft's lease and election timeout.
//!
//! When the leader's node appears to be down (connections are refused, it missed several heartbeats, or its
//! quick statuses have lapsed), a voter polls the other voters: do they see the same, and would they vote
//! for it?
//! With a majority it campaigns at once. As with pre-vote, one broken link does not depose a leader, and no
//! term is wasted.
//!
//! Several voters may do this at once. Of two candidates in one term, one wins. But a voter that campaigned
//! after granting its vote would depose the new leader a term later. So openraft starts an election only if
//! the vote has not changed since the poll ([`OwnCampaigns`]).
//!
//! A campaign may fail, because a vote is lost or a voter receives one more message from the leader. The
//! replica's stored vote then names no leader, so each replica remembers the leader it last followed
//! ([`LastLeader`]). A voter polls again when the campaign times out. The timeout doubles with each term,
//! since each new campaign takes votes from the previous one. After [`FAILOVER_TERMS_MAX`] terms without a
//! leader, openraft's timers take over.
//!
//! Safety does not depend on the failure detector: any election is safe in Raft, and no vote is granted
//! while a lease is promised ([`LeasePromises`]). If leases are in use, the new leader is elected when they
//! expire.

pub(crate) mod power_loss;
pub(crate) mod stall;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use openraft::RaftState;
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::Fatal;
use openraft::raft::{TransferLeaderRequest, VoteRequest};
use parking_lot::{Mutex, MutexGuard};
use quorate_primitives::codec::{DecodeError, Decoder, put_option, put_u64};
use quorate_primitives::{GroupId, NodeId};
use quorate_transport::peer::{Health, Lane, Transport};
use raft_store::messages;
use raft_store::types::{LeaderId, LogId, TypeConfig, Vote};
use tokio::time::Instant;

use crate::apply_observer::Progress;
use crate::leadership::is_majority;
use crate::leadership::recovery::Recovery;
use crate::lease::{LeasePromises, VotePermit};
use crate::limits::{
    FAILOVER_RETRY_MAX, FAILOVER_RETRY_MIN, FAILOVER_STAGGER, FAILOVER_TERMS_MAX, VOTER_ACKED_WITHIN,
};
use crate::log_floor::LogFloor;
use crate::{GroupMetrics, Raft, metrics_of, wire};

/// The pre-vote request that a voter sends to the others before it campaigns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Poll {
    /// The id (term and node) of the leader that appears to be down.
    pub(crate) leader: LeaderId,
    /// The last log id of the voter that sends the pre-vote request.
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

/// One replica's role in fast failover.
#[derive(Debug, Clone)]
pub(crate) struct Election {
    pub(crate) group: GroupId,
    pub(crate) node: NodeId,
    pub(crate) raft: Raft,
    pub(crate) transport: Transport,
    pub(crate) promises: Arc<LeasePromises>,
    pub(crate) last_leader: Arc<Mutex<LastLeader>>,
    pub(crate) own_campaigns: Arc<OwnCampaigns>,
    /// Where the log ended when it was last cleared. Until the log reaches that point again, the replica does
    /// not campaign, and rejects candidates whose log ends before it.
    pub(crate) floor: Option<LogFloor>,
    pub(crate) progress: Progress,
    /// Restricts voting and campaigning after a power loss.
    pub(crate) recovery: Arc<Recovery>,
    /// How long to wait for the response to a poll, and for a campaign to begin.
    pub(crate) response_timeout: Duration,
}

impl Election {
    /// Campaigns whenever a majority sees that the leader is down. Runs until the replica stops.
    pub(crate) async fn run(self) {
        let mut changes = self.transport.watch_health();
        while changes.changed().await.is_ok() {
            if let Some(lost_leader) = self.lost_leader() {
                tokio::time::sleep(self.stagger(lost_leader.leader)).await;
                self.fail_over().await;
            }
        }
    }

    /// Returns how long this voter waits before it requests pre-votes. A different voter goes first in each
    /// group, so voters do not all campaign at once and no node ends up leading everything. The delay is
    /// deterministic, so the order in which groups detect the failure does not matter.
    fn stagger(&self, leader: LeaderId) -> Duration {
        let metrics = metrics_of(&self.raft);
        let candidates = metrics.membership_config.voter_ids().filter(|voter| *voter != leader.node_id);
        let candidates: BTreeSet<NodeId> = candidates.collect();
        let rank = candidates.iter().take_while(|candidate| **candidate != self.node).count();
        FAILOVER_STAGGER * ((rank as u32 + self.group) % candidates.len().max(1) as u32)
    }

    async fn fail_over(&self) {
        let mut pause = FAILOVER_RETRY_MIN;
        while let Some(lost_leader) = self.lost_leader() {
            if let Some(until) = self.promises.until() {
                tokio::time::sleep_until(until).await;
                continue;
            }
            if !lost_leader.allows_campaign() {
                tokio::time::sleep_until(lost_leader.retry_at + self.stagger(lost_leader.leader)).await;
                pause = FAILOVER_RETRY_MIN;
                continue;
            }
            if self.may_campaign() && self.wins_poll(lost_leader.leader).await {
                self.campaign(lost_leader).await;
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(FAILOVER_RETRY_MAX);
        }
    }

    /// Returns the last leader if it appears to be down and no other has been elected since.
    pub(crate) fn lost_leader(&self) -> Option<LostLeader> {
        let mut lost_leader = self.seen().lost_leader()?;
        if !lost_leader.vote.committed {
            // A campaign is running, and needs a round trip for its votes and one for its first append.
            lost_leader.retry_at += 2 * self.transport.longest_round_trip();
        }
        self.is_gone(lost_leader.leader.node_id).then_some(lost_leader)
    }

    /// Returns this replica's record of its last leader, updated with its current vote.
    pub(crate) fn seen(&self) -> MutexGuard<'_, LastLeader> {
        let mut last_leader = self.last_leader.lock();
        // Read the vote under the lock, so that an older vote is never recorded after a newer one.
        let vote = self.raft.server_metrics().borrow_watched().vote;
        last_leader.record_vote(vote, Instant::now());
        last_leader
    }

    /// Returns whether a leader's node is down, or can be reached only over a narrow link, which passes
    /// only small messages. Such a leader seems alive although it can commit nothing. It is replaced only
    /// if another voter has better links, because elections would not help if all links were narrow.
    fn is_gone(&self, node: NodeId) -> bool {
        if self.transport.health(node).as_ref().is_some_and(Health::is_gone)
            || self.transport.has_lapsed(node)
        {
            return true;
        }

        self.transport.has_only_a_narrow_link_to(node) && {
            let voters = metrics_of(&self.raft).membership_config.voter_ids().collect();
            self.transport.connectivity().is_impaired(node, &voters)
        }
    }

    /// Returns whether this replica could lead. A node that is still loading other groups does not serve its
    /// peers yet, so no request could be forwarded to it.
    fn may_campaign(&self) -> bool {
        let votes = metrics_of(&self.raft).membership_config.voter_ids().any(|voter| voter == self.node);
        votes && self.transport.is_serving() && self.is_log_complete()
    }

    /// Returns whether this replica's log is at least as up to date as it has ever been, so that the replica
    /// may become leader.
    pub(crate) fn is_log_complete(&self) -> bool {
        self.recovery.may_campaign() && self.floor.is_none_or(|floor| self.progress.is_at(floor))
    }

    /// Queries whether another voter's log is complete ([`Self::is_log_complete`]). No response counts as
    /// no.
    pub(crate) async fn may_lead(&self, voter: NodeId) -> bool {
        let body = wire::body(self.group, |_| {});
        let call = self.transport.call(voter, Lane::Control, wire::MAY_LEAD, body, VOTER_ACKED_WITHIN);
        call.await.is_ok_and(|response| response[..] == YES)
    }

    /// Returns whether a candidate's log, which ends at `last`, covers the entries that this replica has
    /// lost or cleared. openraft makes the usual comparison with the log that this replica still has.
    pub(crate) fn may_vote_for(&self, last: Option<LogId>) -> bool {
        self.recovery.may_vote_for(last) && last.map(LogFloor::from) >= self.floor
    }

    /// Runs a pre-vote. Returns whether a majority of each configuration would vote for this replica.
    async fn wins_poll(&self, leader: LeaderId) -> bool {
        let Ok(last) = self.last_log().await else { return false };
        let metrics = metrics_of(&self.raft);

        let others = |voter: &NodeId| *voter != self.node && *voter != leader.node_id;
        let body = wire::body(self.group, |out| Poll { leader, last }.put(out));
        let mut polls: FuturesUnordered<_> = metrics
            .membership_config
            .voter_ids()
            .filter(others)
            .map(|voter| {
                let call = self.transport.call(
                    voter,
                    Lane::Control,
                    wire::POLL,
                    body.clone(),
                    self.response_timeout,
                );
                async move { call.await.is_ok_and(|response| response[..] == YES).then_some(voter) }
            })
            .collect();

        let mut agree = BTreeSet::from([self.node]);
        let voters = metrics.membership_config.membership().get_joint_config();
        while !is_majority(&agree, voters) {
            match polls.next().await {
                Some(voter) => agree.extend(voter),
                None => return false,
            }
        }

        true
    }

    #[expect(clippy::result_large_err, reason = "the error is openraft's")]
    pub(crate) async fn last_log(&self) -> Result<Option<LogId>, Fatal<TypeConfig>> {
        self.raft.with_raft_state(|state: &RaftState<TypeConfig>| state.log_ids.last().copied()).await
    }

    /// Starts an election, unless this replica has promised a leader a lease or its vote has changed.
    pub(crate) async fn campaign(&self, lost_leader: LostLeader) {
        let Some(_permit) = self.promises.permit_vote() else { return };
        let LostLeader { leader, vote, .. } = lost_leader;
        if self.lost_leader().is_none_or(|now| (now.leader, now.vote) != (leader, vote)) {
            return;
        }
        let group = self.group;
        let gone = leader.node_id;
        tracing::info!(
            group,
            gone,
            term = vote.leader_id.term,
            "the leader appears to be down; starting an election"
        );
        if let Err(error) = self.campaign_if_unchanged(vote).await {
            tracing::debug!(group, %error, "could not start an election");
        }
        let moved_on = |metrics: &GroupMetrics| metrics.vote != vote;
        // Ignore a failed wait: the vote may never change if openraft is stopping.
        let _ = self.raft.wait(Some(self.response_timeout)).metrics(moved_on, "a vote of its own").await;
    }

    /// Makes openraft start an election if its vote is still `vote`.
    #[expect(clippy::result_large_err, reason = "the error is openraft's")]
    pub(crate) async fn campaign_if_unchanged(&self, vote: Vote) -> Result<(), Fatal<TypeConfig>> {
        self.own_campaigns.record(vote.leader_id.term + 1);
        let if_unchanged = TransferLeaderRequest::new(vote, self.node, None);
        // This response only means that openraft has received the request.
        let _ = self.raft.handle_transfer_leader(if_unchanged).await?;
        // openraft handles messages in order, so it has voted for itself once this second call returns.
        self.raft.with_raft_state(|_| ()).await
    }

    /// Returns whether this voter also sees the leader as down and would grant the pre-vote.
    pub(crate) async fn would_follow(&self, poll: &Poll) -> bool {
        let agrees = self
            .lost_leader()
            .is_some_and(|lost_leader| lost_leader.leader == poll.leader && lost_leader.allows_campaign());
        let may_vote = self.may_vote_for(poll.last) && agrees && self.promises.until().is_none();
        may_vote && self.last_log().await.is_ok_and(|own| poll.last >= own)
    }

    /// Permits a vote despite openraft's lease, if the leader appears to be down and no lease is promised.
    /// Returns `None` otherwise, and also if this replica has granted another vote since, because openraft
    /// then has no lease.
    pub(crate) fn bypass_lease(&self, request: &mut VoteRequest<TypeConfig>) -> Option<VotePermit> {
        let lost_leader = self.lost_leader().filter(|lost_leader| lost_leader.vote.committed)?;
        let permit = self.promises.permit_vote()?;
        // openraft ignores the lease of a leader that has authorized the election.
        request.leadership_transfer_from = Some(lost_leader.vote);
        Some(permit)
    }
}

/// Tracks the campaigns that this replica started itself, as opposed to leadership transfers.
///
/// openraft's only way to campaign on the condition of an unchanged vote is a leadership transfer. It flags
/// the resulting vote requests, and voters grant a flagged request regardless of leases. The flag must
/// therefore be removed from all other campaigns.
#[derive(Debug, Default)]
// The number is the highest term in which this replica has campaigned on its own initiative.
pub(crate) struct OwnCampaigns(AtomicU64);

impl OwnCampaigns {
    /// Records that this replica is about to campaign in `term` on its own initiative. A leadership transfer
    /// in that term or an earlier one would be too late anyway.
    fn record(&self, term: u64) {
        self.0.fetch_max(term, Ordering::AcqRel);
    }

    /// Clears the leadership transfer flag of a vote request, unless a leader requested the campaign.
    pub(crate) fn clear_transfer_flag(
        &self,
        mut request: VoteRequest<TypeConfig>,
    ) -> VoteRequest<TypeConfig> {
        if request.vote.leader_id.term <= self.0.load(Ordering::Acquire) {
            request.leadership_transfer_from = None;
        }
        request
    }
}

/// The body of a positive response to a poll or to a `MAY_LEAD` request.
pub(crate) const YES: [u8; 1] = [1];
pub(crate) const NO: [u8; 1] = [0];

/// A replica's record of the leader that it last followed.
#[derive(Debug)]
pub(crate) struct LastLeader {
    node: NodeId,
    /// The timeout of the first campaign after a leader failure.
    campaign_timeout: Duration,
    vote: Vote,
    /// The time at which the current `vote` was first seen.
    since: Instant,
    /// The id of the last leader on another node that this replica followed.
    followed: Option<LeaderId>,
}

/// The last known leader, which needs a successor if it is down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LostLeader {
    pub(crate) leader: LeaderId,
    /// The replica's current vote: for the lost leader itself, or for a later candidate.
    pub(crate) vote: Vote,
    /// When the next campaign may start: at once if none is running, and otherwise when that one times out.
    pub(crate) retry_at: Instant,
}

impl LostLeader {
    /// Returns whether a campaign may start, because no other one that may still succeed is running.
    pub(crate) fn allows_campaign(&self) -> bool {
        self.retry_at <= Instant::now()
    }
}

impl LastLeader {
    pub(crate) fn new(node: NodeId, campaign_timeout: Duration) -> Self {
        Self { node, campaign_timeout, vote: Vote::new(0, node), since: Instant::now(), followed: None }
    }

    /// Records the replica's vote. Votes must be recorded in the order in which they were cast.
    pub(crate) fn record_vote(&mut self, vote: Vote, now: Instant) {
        if vote != self.vote {
            self.vote = vote;
            self.since = now;
        }
        if vote.committed && vote.leader_id.node_id != self.node {
            self.followed = Some(vote.leader_id);
        }
    }

    /// Returns the leadership that needs a successor if its leader is down. Returns `None` if this node is
    /// the leader or has never followed one, and after too many terms without a leader, when openraft's
    /// timers take over.
    pub(crate) fn lost_leader(&self) -> Option<LostLeader> {
        let lost_leader = |leader, retry_at| LostLeader { leader, vote: self.vote, retry_at };
        let candidate = self.vote.leader_id;

        // openraft calls a vote committed once its candidate has become the leader.
        if self.vote.committed {
            return (candidate.node_id != self.node).then(|| lost_leader(candidate, self.since));
        }
        let leader = self.followed?;
        let terms = candidate.term.saturating_sub(leader.term).max(1);
        (terms <= FAILOVER_TERMS_MAX)
            .then(|| lost_leader(leader, self.since + self.campaign_timeout * (1 << (terms - 1))))
    }
}

#[cfg(test)]
mod tests {
    use raft_store::types::Vote;

    use super::*;

    #[test]
    fn only_leadership_transfer_overrides_leases() {
        let is_transfer = |own_campaigns: &OwnCampaigns, term| {
            let mut request = VoteRequest::new(Vote::new(term, 1), None);
            request.leadership_transfer_from = Some(Vote::new_committed(term - 1, 2));
            own_campaigns.clear_transfer_flag(request).leadership_transfer_from.is_some()
        };
        let own_campaigns = OwnCampaigns::default();
        assert!(is_transfer(&own_campaigns, 1));

        // Up to the highest term in which the node has campaigned on its own initiative, its vote requests
        // lose the transfer flag, which would make voters ignore their leases.
        own_campaigns.record(7);
        own_campaigns.record(6);
        assert!(
            !is_transfer(&own_campaigns, 6)
                && !is_transfer(&own_campaigns, 7)
                && is_transfer(&own_campaigns, 8)
        );
    }

    const NODE: NodeId = 2;
    const CAMPAIGN_TIMEOUT: Duration = Duration::from_millis(60);

    fn vote(term: u64, node_id: NodeId, committed: bool) -> Vote {
        Vote { leader_id: LeaderId { term, node_id }, committed }
    }

    /// Returns a [`LastLeader`] that has seen these votes, one each millisecond, and the time at which it saw
    /// the last one.
    fn seen(votes: &[Vote]) -> (LastLeader, Instant) {
        let mut last_leader = LastLeader::new(NODE, CAMPAIGN_TIMEOUT);
        let mut now = Instant::now();
        for vote in votes {
            now += Duration::from_millis(1);
            last_leader.record_vote(*vote, now);
        }
        (last_leader, now)
    }

    #[test]
    fn followed_leader_can_be_replaced_at_once() {
        let (mut last_leader, at) = seen(&[vote(4, 1, true)]);
        let leader = LeaderId { term: 4, node_id: 1 };
        let lost_leader = LostLeader { leader, vote: vote(4, 1, true), retry_at: at };
        assert_eq!(last_leader.lost_leader(), Some(lost_leader));
        last_leader.record_vote(vote(4, 1, true), at + CAMPAIGN_TIMEOUT);
        assert_eq!(last_leader.lost_leader(), Some(lost_leader), "the same vote is nothing new");
    }

    #[test]
    fn campaign_timeout_doubles_each_term() {
        let leader = LeaderId { term: 4, node_id: 1 };
        for (campaign, waits) in [(vote(5, NODE, false), 1), (vote(5, 3, false), 1), (vote(6, 3, false), 2)] {
            let (last_leader, at) = seen(&[vote(4, 1, true), campaign]);
            let lost_leader = LostLeader { leader, vote: campaign, retry_at: at + CAMPAIGN_TIMEOUT * waits };
            assert_eq!(last_leader.lost_leader(), Some(lost_leader));
        }
    }

    #[test]
    fn fast_failover_stops_after_too_many_terms() {
        let (mut last_leader, now) = seen(&[vote(4, 1, true), vote(4 + FAILOVER_TERMS_MAX, 3, false)]);
        assert!(last_leader.lost_leader().is_some());
        last_leader.record_vote(vote(5 + FAILOVER_TERMS_MAX, 3, false), now);
        assert_eq!(last_leader.lost_leader(), None);
        last_leader.record_vote(vote(5 + FAILOVER_TERMS_MAX, 3, true), now);
        assert!(last_leader.lost_leader().is_some(), "there is a leader again");
    }

    #[test]
    fn no_failover_without_a_followed_leader() {
        assert_eq!(seen(&[]).0.lost_leader(), None);
        assert_eq!(seen(&[vote(4, 3, false)]).0.lost_leader(), None);
        assert_eq!(seen(&[vote(3, 1, true), vote(4, NODE, true)]).0.lost_leader(), None);
    }
}
