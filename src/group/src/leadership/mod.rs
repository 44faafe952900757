//! Leadership state: whether this node is the leader, and whether it has applied all entries from earlier
//! terms.

pub(crate) mod divergence;
pub(crate) mod recovery;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use openraft::async_runtime::WatchReceiver as _;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{Instant as _, ServerState};
use quorate_primitives::NodeId;
use quorate_primitives::time::GroupTime;
use quorate_transport::peer::Transport;
use raft_store::SharedMap;
use raft_store::types::{LeaderId, StoredMembership, TypeConfig, Vote};

use crate::apply_observer::{AppliedState, Progress};
use crate::leadership::divergence::DivergenceCheck;
use crate::leadership::recovery::Recovery;
use crate::limits::LEADERSHIP_POLL;
use crate::{GroupMetrics, Raft};

/// The error for a node that is not the leader. Contains the leader, if known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NotLeader(pub(crate) Option<NodeId>);

/// See [`Leadership::current`].
#[inline]
pub(crate) fn own_leadership(metrics: &GroupMetrics) -> Result<LeaderId, NotLeader> {
    let vote = &metrics.vote;

    // openraft calls a vote committed once its candidate has become the leader.
    match (vote.committed, vote.leader_id.node_id) {
        (true, node) if node == metrics.id && metrics.state == ServerState::Leader => Ok(vote.leader_id),
        (true, node) if node != metrics.id => Err(NotLeader(Some(node))),
        _ => Err(NotLeader(None)),
    }
}

/// One group's leadership as seen from this node.
#[derive(Clone)]
pub(crate) struct Leadership {
    pub(crate) raft: Raft,
    pub(crate) applied: Arc<AppliedState>,
    pub(crate) progress: Progress,
    pub(crate) map: SharedMap,
    /// Restricts voting and campaigning after a power loss.
    pub(crate) recovery: Arc<Recovery>,
    /// Detects committed entries of this replica that its leader lacks.
    pub(crate) divergence: Arc<DivergenceCheck>,
    pub(crate) transport: Transport,
    /// The highest term in which a leader has sent this replica an append.
    newest_term: Arc<AtomicU64>,
    /// openraft's metrics. The receiver is cached to avoid creating one for each access.
    raft_state: WatchReceiverOf<TypeConfig, GroupMetrics>,
}

impl Leadership {
    pub(crate) fn new(
        raft: Raft,
        applied: Arc<AppliedState>,
        progress: Progress,
        map: SharedMap,
        recovery: Arc<Recovery>,
        transport: Transport,
    ) -> Self {
        let raft_state = raft.metrics();
        Self {
            raft,
            applied,
            progress,
            map,
            recovery,
            divergence: Arc::default(),
            transport,
            newest_term: Arc::default(),
            raft_state,
        }
    }

    pub(crate) fn leads(&self) -> bool {
        self.current().is_ok()
    }

    /// Returns the leader's clock as this replica estimates it.
    pub(crate) fn now_ms(&self) -> GroupTime {
        self.applied.clock.now_ms()
    }

    pub(crate) fn has_core_stopped(&self) -> bool {
        // `changed()` fails at once if openraft's core has stopped. Try twice: a change may be pending.
        let mut metrics = self.raft_state.clone();
        (0..2).any(|_| matches!(metrics.changed().now_or_never(), Some(Err(_))))
    }

    pub(crate) fn with_metrics<T>(&self, read: impl FnOnce(&GroupMetrics) -> T) -> T {
        read(&self.raft_state.borrow_watched())
    }

    /// Returns this node's leadership as openraft knows it now. A deposed leader may not know that it is
    /// deposed yet. Unlike `Raft::as_leader`, this does not copy the handle, since every request calls it. It
    /// also does not rely on the vote alone (see [`led_by`]).
    pub(crate) fn current(&self) -> Result<LeaderId, NotLeader> {
        self.with_metrics(|metrics| {
            if self.is_outdated(metrics) { Err(NotLeader(None)) } else { own_leadership(metrics) }
        })
    }

    /// Records that `leader` has sent this replica an append.
    pub(crate) fn record_leader(&self, leader: LeaderId) {
        self.newest_term.fetch_max(leader.term, Ordering::Relaxed);
    }

    /// Returns whether the group has a newer leader than openraft reports. openraft stores a vote before it
    /// does anything else, so it keeps reporting the old one for as long as the disk does not respond.
    pub(crate) fn is_outdated(&self, metrics: &GroupMetrics) -> bool {
        self.newest_term.load(Ordering::Relaxed) > metrics.vote.leader_id.term
    }

    /// Returns this node's leader id, and the time since it sent the newest append that a quorum has
    /// acknowledged in that term. Both come from openraft's latest metrics.
    pub(crate) fn acknowledged(&self) -> Option<(LeaderId, Duration)> {
        let raft_state = self.raft_state.borrow_watched();
        let Vote { leader_id, committed } = raft_state.vote;
        let leads =
            committed && leader_id.node_id == raft_state.id && raft_state.state == ServerState::Leader;
        // openraft publishes a vote only once it is on disk, so the acknowledgements may be for a later term.
        let leads = leads && leader_id.term == raft_state.current_term;
        Some((leader_id, raft_state.last_quorum_acked.filter(|_| leads)?.elapsed()))
    }

    /// Returns openraft's lease: the age of a quorum's acknowledgement at which a leader refuses proposals.
    pub(crate) fn lease(&self) -> Duration {
        Duration::from_millis(self.raft.config().election_timeout_max)
    }

    pub(crate) fn heartbeat(&self) -> Duration {
        Duration::from_millis(self.raft.config().heartbeat_interval)
    }

    /// Waits for the next acknowledgement of a quorum if the lease has expired only because that
    /// acknowledgement is still in flight. Only one heartbeat is in flight at a time, so this happens
    /// regularly once two round trips plus a heartbeat interval exceed the lease.
    pub(crate) async fn await_lease(&self) {
        let lease = self.lease();
        let round_trip = self.transport.longest_round_trip();
        let age_max = 2 * (round_trip + self.heartbeat());
        if self.acknowledged().is_some_and(|(_, age)| (lease..age_max).contains(&age)) {
            let is_valid =
                |metrics: &GroupMetrics| metrics.last_quorum_acked.is_none_or(|at| at.elapsed() < lease);
            // If the wait fails, openraft refuses the proposal that follows.
            let _ = self.raft.wait(Some(round_trip)).metrics(is_valid, "a valid lease").await;
        }
    }

    /// Returns whether this node is a voter and the last membership change is committed.
    pub(crate) fn has_stable_voters(&self) -> bool {
        self.with_metrics(|metrics| {
            let members = &metrics.membership_config;
            *members.log_id() <= metrics.local_committed
                && voters_of(members).any(|voter| voter == metrics.id)
        })
    }

    /// Returns this node's leader id once all entries from earlier terms are applied. From then on, this
    /// node's clock defines group time, by which keys expire.
    pub(crate) async fn established(&self) -> Result<LeaderId, NotLeader> {
        loop {
            let leader = self.current()?;
            if self.applied.clock.leads(&leader) {
                return Ok(leader);
            }
            let reached = self.progress.reached_leadership(&leader);
            match tokio::time::timeout(LEADERSHIP_POLL, reached).await {
                Ok(true) => self.applied.clock.lead(&leader, &self.map.read()),
                Ok(false) => return Err(NotLeader(None)),
                Err(_still_waiting) => {}
            }
        }
    }
}

/// Returns the leader that a replica's vote names. A removed leader steps down but keeps its vote, which
/// names it until another leader is elected.
pub(crate) fn led_by(metrics: &GroupMetrics) -> Option<NodeId> {
    metrics.current_leader.filter(|&leader| leader != metrics.id || metrics.state == ServerState::Leader)
}

/// Returns the voters of both configurations, each once. openraft's `voter_ids` copies several sets for
/// this, which costs as much as the rest of a read round (the exchange in which a quorum confirms the
/// leader).
pub(crate) fn voters_of(membership: &StoredMembership) -> impl Iterator<Item = NodeId> {
    let configs = membership.membership().get_joint_config();
    let is_voter = |node: &NodeId| configs.iter().any(|voters| voters.contains(node));
    membership.nodes().map(|(&node, _)| node).filter(is_voter)
}

/// Returns whether `nodes` contains a majority of each configuration in `voters`.
pub(crate) fn is_majority(nodes: &BTreeSet<NodeId>, voters: &[BTreeSet<NodeId>]) -> bool {
    voters.iter().all(|voters| voters.intersection(nodes).count() > voters.len() / 2)
}

/// The term in which this replica, as the leader, has been unable to commit for a while, or else 0. Its
/// appends report that to the followers, which would otherwise take its heartbeats for a sign of health.
#[derive(Debug, Default)]
pub(crate) struct QuorumLoss(AtomicU64);

impl QuorumLoss {
    pub(crate) fn set(&self, term: Option<u64>) {
        self.0.store(term.unwrap_or(0), Ordering::Relaxed);
    }

    pub(crate) fn affects(&self, leader: LeaderId) -> bool {
        self.0.load(Ordering::Relaxed) == leader.term
    }
}
