//! Quiescence: idle groups send no heartbeats and run no timers. Instead, the leader's node sends each peer
//! one keepalive for all of them, so idle groups cost almost nothing.
//!
//! [`QuiesceMachine`] decides when a group quiesces. This module connects it to openraft's timers and to the
//! group's requests.
//!
//! Safety does not depend on it. To Raft, a quiesced group is one whose heartbeats are late: elections are
//! always safe, and reads check a quorum. A lease is trusted only on the basis of its acknowledgements, which
//! keep ageing. A quiesced follower has two duties: not to help depose the leader while keepalives arrive,
//! and to notice when they stop.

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

use crate::group_time::ClockReading;
use crate::quiesce::policy::{Observation, QuiesceMachine, QuiescePhase};
use crate::read::quorum_read_index;
use crate::{Group, GroupMetrics, Raft};

/// The quiescence state of one replica.
#[derive(Debug)]
pub(crate) struct Quiescer {
    enabled: bool,
    /// Whether there was a request to the group since the last check.
    used: AtomicBool,
    /// Whether the phase is not [`QuiescePhase::Awake`]. Lets requests to an awake group skip the lock.
    settled: AtomicBool,
    /// Whether this replica has been a quiesced leader since a quorum last confirmed it.
    unconfirmed: AtomicBool,
    /// Whether the replica may campaign while it is awake. Changed only while `state` is locked.
    may_campaign: AtomicBool,
    state: Mutex<QuiesceMachine>,
}

/// A quiesced group that this node leads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct QuiescedGroup {
    pub(crate) term: u64,
    /// The other nodes whose replicas are quiesced too.
    pub(crate) with: Arc<BTreeSet<NodeId>>,
}

impl Quiescer {
    /// Creates the state of an awake replica. Its group quiesces after being idle for `after`, or never if
    /// that is zero.
    pub(crate) fn new(after: Duration) -> Self {
        Self {
            enabled: !after.is_zero(),
            used: AtomicBool::new(false),
            settled: AtomicBool::new(false),
            unconfirmed: AtomicBool::new(false),
            may_campaign: AtomicBool::new(true),
            state: Mutex::new(QuiesceMachine::new(after)),
        }
    }

    /// Records a request to the group, which wakes it unless this replica is a quiesced follower.
    pub(crate) fn record_activity(&self, raft: &Raft) {
        if !self.used.load(Ordering::Relaxed) {
            self.used.store(true, Ordering::SeqCst);
        }
        // `settled` is read after `used` is set, and `check` sets `settled` before it reads `used`, so at
        // least one side sees the other.
        if self.settled.load(Ordering::SeqCst) {
            self.change(raft, |state, now| {
                if !matches!(state.phase(), QuiescePhase::Following { .. }) {
                    state.wake(now);
                }
            });
        }
    }

    /// Confirms a previously quiesced leader with a quorum, because openraft rejects writes at a leader that
    /// has had no acknowledgement for one lease.
    pub(crate) async fn confirm(&self, raft: &Raft) {
        // If there is no quorum, openraft itself refuses the write that follows.
        if self.unconfirmed.load(Ordering::Acquire) && quorum_read_index(raft, Duration::ZERO).await.is_ok() {
            self.unconfirmed.store(false, Ordering::Release);
        }
    }

    /// Wakes a replica that is about to campaign or has voted, since it needs its timers.
    pub(crate) fn wake(&self, raft: &Raft) {
        if self.settled.load(Ordering::SeqCst) {
            self.change(raft, QuiesceMachine::wake);
        }
    }

    /// Runs a periodic check and advances the phase if it is due. Returns the nodes that need keepalives, if
    /// this replica is a quiesced leader.
    pub(crate) fn check(&self, raft: &Raft, observation: Observation) -> Option<QuiescedGroup> {
        let used = self.used.swap(false, Ordering::SeqCst);
        self.change(raft, |state, _| state.check(observation, used));
        if self.used.load(Ordering::SeqCst) {
            self.record_activity(raft);
        }
        self.quiesced_leadership()
    }

    /// Returns the nodes that need keepalives, if this replica is a quiesced leader and there was no request.
    fn quiesced_leadership(&self) -> Option<QuiescedGroup> {
        match self.state.lock().phase() {
            QuiescePhase::Leading { leader, with } if !self.used.load(Ordering::SeqCst) => {
                Some(QuiescedGroup { term: leader.term, with: with.clone() })
            }
            _ => None,
        }
    }

    /// Returns whether the phase is not [`QuiescePhase::Awake`]. An awake replica that does not lead needs no
    /// check.
    pub(crate) fn is_settled(&self) -> bool {
        self.settled.load(Ordering::SeqCst)
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// Returns whether an append of this leadership must announce keepalives in place of heartbeats.
    pub(crate) fn announces_keepalives(&self, leadership: LeaderId) -> bool {
        self.is_settled()
            && match self.state.lock().phase() {
                QuiescePhase::Announcing { leader, .. } | QuiescePhase::Leading { leader, .. } => {
                    *leader == leadership
                }
                QuiescePhase::Awake | QuiescePhase::Following { .. } => false,
            }
    }

    pub(crate) fn record_informed(&self, leadership: LeaderId, node: NodeId) {
        self.state.lock().record_informed(leadership, node);
    }

    /// Records an accepted append from `leader`. `keepalive` is whether it announced keepalives.
    pub(crate) fn appended(&self, raft: &Raft, leader: LeaderId, keepalive: bool) {
        if keepalive || self.is_settled() {
            self.change(raft, |state, now| state.appended(leader, keepalive, now));
        }
    }

    /// Records a keepalive: `node` is still the leader in `term`. Returns whether this replica relies on it.
    pub(crate) fn keepalive(&self, node: NodeId, term: u64) -> bool {
        self.state.lock().keepalive(node, term)
    }

    /// Returns whether this replica is quiesced, so that openraft's timers are stopped.
    pub(crate) fn is_quiesced(&self) -> bool {
        self.is_settled() && self.state.lock().is_quiesced()
    }

    /// Returns whether this replica is quiesced and should therefore reject `candidate`, as a lease would
    /// otherwise make it do. Its own leader is not rejected.
    pub(crate) fn rejects_candidate(&self, candidate: NodeId) -> bool {
        self.is_quiesced() && self.state.lock().followed().is_none_or(|leader| leader.node_id != candidate)
    }

    /// Returns the age of an acknowledgement received `ago`, excluding the time as a quiesced leader.
    pub(crate) fn age(&self, ago: Duration) -> Duration {
        let now = Instant::now();
        now.checked_sub(ago).map_or(ago, |then| self.state.lock().awake_since(then, now))
    }

    /// Changes the phase, and stops or starts openraft's timers accordingly.
    fn change(&self, raft: &Raft, change: impl FnOnce(&mut QuiesceMachine, Instant)) {
        let mut state: MutexGuard<'_, QuiesceMachine> = self.state.lock();
        let was_quiesced = state.is_quiesced();
        change(&mut state, Instant::now());
        self.settled.store(*state.phase() != QuiescePhase::Awake, Ordering::SeqCst);
        if matches!(state.phase(), QuiescePhase::Leading { .. }) {
            self.unconfirmed.store(true, Ordering::Release);
        }
        if state.is_quiesced() != was_quiesced {
            self.set_timers(raft, &state);
        }
    }

    /// Allows or forbids campaigns. openraft has one switch for them, which quiescence needs too.
    pub(crate) fn set_may_campaign(&self, raft: &Raft, may_campaign: bool) {
        let state = self.state.lock();
        self.may_campaign.store(may_campaign, Ordering::Relaxed);
        self.set_timers(raft, &state);
    }

    fn set_timers(&self, raft: &Raft, state: &QuiesceMachine) {
        let is_awake = !state.is_quiesced();
        raft.runtime_config().tick(is_awake);
        raft.runtime_config().elect(is_awake && self.may_campaign.load(Ordering::Relaxed));
    }
}

impl Group {
    /// Quiesces or wakes the group as needed. `alive` is the set of live nodes, and `is_unchanged` is whether
    /// it equals that of the last check. If this replica is a quiesced leader, returns the nodes that need
    /// keepalives until the next check.
    pub(crate) fn check_quiescence(
        &self,
        alive: &BTreeSet<NodeId>,
        is_unchanged: bool,
    ) -> Option<QuiescedGroup> {
        let leadership = self.leadership.current().ok();
        let still_quiesced = || {
            leadership.and_then(|leader| {
                self.leadership.quiescence.quiesced_leadership().filter(|led| led.term == leader.term)
            })
        };
        if is_unchanged && let Some(quiesced) = still_quiesced() {
            return Some(quiesced);
        }
        let leads = leadership.is_some();
        if !self.leadership.quiescence.is_enabled() || (!leads && !self.leadership.quiescence.is_settled()) {
            return None;
        }
        let observation = self.leadership.with_metrics(|metrics| Observation {
            now: Instant::now(),
            leader: metrics.vote.committed.then_some(metrics.vote.leader_id),
            quiet_with: if leads { self.quiet_with(metrics, alive) } else { None },
        });
        self.leadership.quiescence.check(&self.raft, observation)
    }

    /// Returns the nodes of the other live replicas if the group may quiesce: with this leader they must be a
    /// majority of the voters, they must have the whole log, and nothing may be in flight.
    fn quiet_with(&self, metrics: &GroupMetrics, alive: &BTreeSet<NodeId>) -> Option<BTreeSet<NodeId>> {
        let last = metrics.last_log_index;
        let is_caught_up = |matched: &Option<LogId>| matched.map(|id| id.index) == last;
        let replicas = metrics.replication.as_ref()?;
        let others = replicas.iter().filter(|(node, _)| **node != self.node && alive.contains(node));
        let members = metrics.membership_config.membership();
        let is_idle = members.get_joint_config().len() == 1
            && is_caught_up(&metrics.last_applied)
            && others.clone().all(|(_, matched)| is_caught_up(matched));
        let with: BTreeSet<NodeId> = others.map(|(&node, _)| node).collect();
        let here = members.voter_ids().filter(|voter| *voter == self.node || with.contains(voter)).count();
        (is_idle && here > members.voter_ids().count() / 2).then_some(with)
    }

    /// Handles a keepalive from the quiesced leader on `node`. Returns whether this replica relies on it.
    pub(crate) fn keepalive(&self, node: NodeId, term: u64, time_ms: Option<u64>) -> bool {
        let is_relied_on = self.inbound.keepalive(node, term);
        if let Some(time_ms) = time_ms.filter(|_| is_relied_on) {
            let leader = LeaderId { term, node_id: node };
            self.leadership.applied.clock.follow(&leader, ClockReading::received_now(time_ms));
        }
        is_relied_on
    }

    /// Returns whether this replica is quiesced.
    pub fn is_quiesced(&self) -> bool {
        self.leadership.quiescence.is_quiesced()
    }

    /// Records a request to the group, which wakes it unless this replica is a quiesced follower.
    pub(crate) fn wake(&self) {
        self.leadership.quiescence.record_activity(&self.raft);
    }
}
