//! Idle groups rest: they send no heartbeats and run no timers. Instead, their leader's node sends one
//! keepalive to each other node for all of them ([`keepalive`]). So idle groups cost next to nothing.
//!
//! [`Quiescence`] decides when a group rests. This module connects it with openraft, whose timers it stops,
//! and with the requests to the group.
//!
//! No safety depends on this. To Raft, a group at rest is one whose heartbeats are late. Elections are safe
//! at any time, and reads ask a quorum. A lease is trusted by its acknowledgements alone, which grow old at
//! rest. A follower at rest owes its leader two things: it does not help to depose the leader while
//! keepalives arrive, and it notices when they stop.

pub(crate) mod keepalive;
mod policy;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorate_base::NodeId;
use raft_store::types::{LeaderId, LogId};
use tokio::time::Instant;

use crate::quiesce::policy::{Observation, Quiescence, RestPhase};
use crate::read::ask_quorum;
use crate::{Group, GroupMetrics, Raft};

/// The state of one replica that may rest.
#[derive(Debug)]
pub(crate) struct Rest {
    /// Whether groups of this node rest at all.
    wanted: bool,
    /// Whether there was a request to the group since the last check.
    used: AtomicBool,
    /// Whether the phase is not [`RestPhase::Awake`]. With this, a request to an awake group needs no lock.
    settled: AtomicBool,
    /// Whether this replica has led at rest since a quorum last confirmed it.
    unconfirmed: AtomicBool,
    state: Mutex<Quiescence>,
}

/// A group at rest that this node leads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Resting {
    pub(crate) term: u64,
    /// The other nodes whose replicas rest too.
    pub(crate) with: Arc<BTreeSet<NodeId>>,
}

impl Rest {
    /// Creates the state of an awake replica. Its group rests after the time `after` without requests, or
    /// never if `after` is zero.
    pub(crate) fn new(after: Duration) -> Self {
        Self {
            wanted: !after.is_zero(),
            used: AtomicBool::new(false),
            settled: AtomicBool::new(false),
            unconfirmed: AtomicBool::new(false),
            state: Mutex::new(Quiescence::new(after)),
        }
    }

    /// Notes a request to the group. The group wakes, unless this replica follows at rest.
    pub(crate) fn disturb(&self, raft: &Raft) {
        if !self.used.load(Ordering::Relaxed) {
            self.used.store(true, Ordering::SeqCst);
        }
        // `settled` is read after `used` is set, and `look` sets `settled` before it reads `used`. So at
        // least one of the two notices the other.
        if self.settled.load(Ordering::SeqCst) {
            self.change(raft, |state, now| {
                if !matches!(state.phase(), RestPhase::Followed { .. }) {
                    state.wake(now);
                }
            });
        }
    }

    /// Lets a quorum confirm a leader that has rested, because openraft takes no write from a leader that
    /// nobody has acknowledged for a lease.
    pub(crate) async fn confirm(&self, raft: &Raft) {
        // If there is no quorum, openraft itself refuses the write that follows.
        if self.unconfirmed.load(Ordering::Acquire) && ask_quorum(raft).await.is_ok() {
            self.unconfirmed.store(false, Ordering::Release);
        }
    }

    /// Wakes a replica that is about to stand for election or has voted, since it needs its timers.
    pub(crate) fn wake(&self, raft: &Raft) {
        if self.settled.load(Ordering::SeqCst) {
            self.change(raft, Quiescence::wake);
        }
    }

    /// Moves on to the next phase if a check shows that it is time. Returns the nodes that need keepalives,
    /// if this replica leads at rest.
    pub(crate) fn look(&self, raft: &Raft, sight: Observation) -> Option<Resting> {
        let used = self.used.swap(false, Ordering::SeqCst);
        self.change(raft, |state, _| state.look(sight, used));
        if self.used.load(Ordering::SeqCst) {
            self.disturb(raft);
        }
        self.led()
    }

    /// Returns the nodes that need keepalives, if this replica leads at rest and there was no request.
    fn led(&self) -> Option<Resting> {
        match self.state.lock().phase() {
            RestPhase::Led { leader, with } if !self.used.load(Ordering::SeqCst) => {
                Some(Resting { term: leader.term, with: with.clone() })
            }
            _ => None,
        }
    }

    /// Returns whether the phase is not [`RestPhase::Awake`]. An awake replica that does not lead needs no
    /// check.
    pub(crate) fn is_settled(&self) -> bool {
        self.settled.load(Ordering::SeqCst)
    }

    /// Returns whether groups of this node rest at all.
    pub(crate) fn is_wanted(&self) -> bool {
        self.wanted
    }

    /// Returns whether an append of this leadership must announce keepalives in place of heartbeats.
    pub(crate) fn promises(&self, leadership: LeaderId) -> bool {
        self.is_settled()
            && match self.state.lock().phase() {
                RestPhase::Closing { leader, .. } | RestPhase::Led { leader, .. } => *leader == leadership,
                RestPhase::Awake | RestPhase::Followed { .. } => false,
            }
    }

    /// Notes that the replica on `node` acknowledged such an append.
    pub(crate) fn note_informed(&self, leadership: LeaderId, node: NodeId) {
        self.state.lock().note_informed(leadership, node);
    }

    /// Notes that an append of `leader` was accepted. `keepalive` says whether it announced keepalives.
    pub(crate) fn appended(&self, raft: &Raft, leader: LeaderId, keepalive: bool) {
        if keepalive || self.is_settled() {
            self.change(raft, |state, now| state.appended(leader, keepalive, now));
        }
    }

    /// Notes a keepalive: `node` still leads in `term`. Returns whether this replica relies on it.
    pub(crate) fn keepalive(&self, node: NodeId, term: u64) -> bool {
        self.state.lock().keepalive(node, term)
    }

    /// Returns whether openraft's timers stand still here.
    pub(crate) fn is_still(&self) -> bool {
        self.is_settled() && self.state.lock().is_still()
    }

    /// Returns whether the group is at rest and this replica should therefore refuse its vote to `candidate`,
    /// as it otherwise would because of a lease. It does not refuse the leader that it follows.
    pub(crate) fn stands_against(&self, candidate: NodeId) -> bool {
        self.is_still() && self.state.lock().followed().is_none_or(|leader| leader.node_id != candidate)
    }

    /// Returns the age of an acknowledgement that came `ago`, without the time for which this replica led at
    /// rest and asked for none.
    pub(crate) fn age(&self, ago: Duration) -> Duration {
        let now = Instant::now();
        now.checked_sub(ago).map_or(ago, |then| self.state.lock().awake_since(then, now))
    }

    /// Changes the phase, and stops or starts openraft's timers accordingly.
    fn change(&self, raft: &Raft, change: impl FnOnce(&mut Quiescence, Instant)) {
        let mut state: MutexGuard<'_, Quiescence> = self.state.lock();
        let was_still = state.is_still();
        change(&mut state, Instant::now());
        self.settled.store(*state.phase() != RestPhase::Awake, Ordering::SeqCst);
        if matches!(state.phase(), RestPhase::Led { .. }) {
            self.unconfirmed.store(true, Ordering::Release);
        }
        if state.is_still() != was_still {
            raft.runtime_config().tick(!state.is_still());
        }
    }
}

impl Group {
    /// Checks the group: lets it rest, or wakes it. `living` are the nodes that show signs of life.
    /// `as_before` says whether they were the same at the last check. If this replica leads the group at
    /// rest, returns the nodes that need keepalives for it until the next check.
    pub(crate) fn look(&self, living: &BTreeSet<NodeId>, as_before: bool) -> Option<Resting> {
        let leadership = self.leadership.current().ok();
        let at_rest =
            || leadership.and_then(|leader| self.leadership.rest.led().filter(|led| led.term == leader.term));
        if as_before && let Some(resting) = at_rest() {
            return Some(resting);
        }
        let leads = leadership.is_some();
        if !self.leadership.rest.is_wanted() || (!leads && !self.leadership.rest.is_settled()) {
            return None;
        }
        let sight = self.leadership.seen(|metrics| Observation {
            now: Instant::now(),
            leader: metrics.vote.committed.then_some(metrics.vote.leader_id),
            quiet_with: if leads { self.quiet_with(metrics, living) } else { None },
        });
        self.leadership.rest.look(&self.raft, sight)
    }

    /// Returns the nodes of the other living replicas if the group may rest. For that, they and this leader
    /// must be a majority of the voters, they must have the whole log, and nothing may be under way.
    fn quiet_with(&self, metrics: &GroupMetrics, living: &BTreeSet<NodeId>) -> Option<BTreeSet<NodeId>> {
        let last = metrics.last_log_index;
        let level = |matched: &Option<LogId>| matched.map(|id| id.index) == last;
        let replicas = metrics.replication.as_ref()?;
        let others = replicas.iter().filter(|(node, _)| **node != self.node && living.contains(node));
        let members = metrics.membership_config.membership();
        let is_still = members.get_joint_config().len() == 1
            && level(&metrics.last_applied)
            && others.clone().all(|(_, matched)| level(matched));
        let with: BTreeSet<NodeId> = others.map(|(&node, _)| node).collect();
        let here = members.voter_ids().filter(|voter| *voter == self.node || with.contains(voter)).count();
        (is_still && here > members.voter_ids().count() / 2).then_some(with)
    }

    /// Handles a keepalive: `node` leads the group in `term`, at rest. Returns whether this replica relies on
    /// it.
    pub(crate) fn keepalive(&self, node: NodeId, term: u64) -> bool {
        self.inbound.keepalive(node, term)
    }

    /// Returns whether the group rests, as far as this replica knows.
    pub fn rests(&self) -> bool {
        self.leadership.rest.is_still()
    }

    /// Wakes the group because another replica does not rest with this one and needs heartbeats.
    pub(crate) fn disturb(&self) {
        self.leadership.rest.disturb(&self.raft);
    }
}
