//! The quiescence state machine: decides when an idle group quiesces and when it wakes. Pure: observations
//! and times are arguments.
//!
//! ```text
//! leader     Awake ──idle for a while──▶ Announcing ──all reachable replicas know──▶ Leading
//! followers  Awake ──an append announces keepalives instead of heartbeats──────────▶ Following
//! ```
//! A leader returns to `Awake` on the first request, and whenever the conditions for quiescence change. A
//! follower returns to `Awake` on an append that does not announce keepalives, on a vote change, or when
//! keepalives stop. Missed keepalives are counted in checks, not by the clock, so a process pause of any
//! length counts as one. In `Leading` and `Following`, openraft's timers are stopped.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::NodeId;
use raft_store::types::LeaderId;
use tokio::time::Instant;

use crate::limits::KEEPALIVES_MISSED_MAX;

/// A replica's quiescence phase.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum QuiescePhase {
    /// openraft's timers run.
    Awake,
    /// The replica leads, and its appends announce that keepalives will replace its heartbeats. `informed` are
    /// the nodes that acknowledged such an append.
    Announcing { leader: LeaderId, informed: BTreeSet<NodeId> },
    /// The replica is a quiesced leader. Its timers are stopped, as are those of the replicas on the nodes
    /// `with`, which are all that were reachable. If one of them goes silent, the others stay quiesced. If it
    /// returns with an awake replica, its keepalive response says so.
    Leading { leader: LeaderId, with: Arc<BTreeSet<NodeId>> },
    /// The replica is a quiesced follower. `silent` is the number of checks since the last keepalive from the
    /// leader's node.
    Following { leader: LeaderId, silent: u32 },
}

/// The state of a replica at a quiescence check.
#[derive(Debug, Clone)]
pub(crate) struct Observation {
    pub(crate) now: Instant,
    /// The leadership that the replica's vote is committed to.
    pub(crate) leader: Option<LeaderId>,
    /// The nodes of the other reachable replicas, if this replica is the leader and nothing is in flight.
    pub(crate) quiet_with: Option<BTreeSet<NodeId>>,
}

/// A replica's quiescence phase, and the inputs for its next transition.
#[derive(Debug)]
pub(crate) struct QuiesceMachine {
    after: Duration,
    phase: QuiescePhase,
    /// When the replica last woke, or a quiescence check last found a new request.
    used: Instant,
    /// The last period as a quiesced leader: its start, and its end if it is over.
    quiesced: Option<(Instant, Option<Instant>)>,
}

impl QuiesceMachine {
    pub(crate) fn new(after: Duration) -> Self {
        Self { after, phase: QuiescePhase::Awake, used: Instant::now(), quiesced: None }
    }

    pub(crate) fn phase(&self) -> &QuiescePhase {
        &self.phase
    }

    /// Returns the leadership that the replica follows while quiesced.
    pub(crate) fn followed(&self) -> Option<LeaderId> {
        match &self.phase {
            QuiescePhase::Following { leader, .. } => Some(*leader),
            _ => None,
        }
    }

    /// Returns whether the replica is quiesced, so that openraft's timers must be stopped.
    pub(crate) fn is_quiesced(&self) -> bool {
        matches!(self.phase, QuiescePhase::Leading { .. } | QuiescePhase::Following { .. })
    }

    pub(crate) fn wake(&mut self, now: Instant) {
        self.enter(QuiescePhase::Awake, now);
        self.used = now;
    }

    fn enter(&mut self, phase: QuiescePhase, now: Instant) {
        match (&self.phase, &phase) {
            (QuiescePhase::Leading { .. }, QuiescePhase::Leading { .. }) => {}
            (QuiescePhase::Leading { .. }, _) => {
                self.quiesced = self.quiesced.map(|(from, _)| (from, Some(now)))
            }
            (_, QuiescePhase::Leading { .. }) => self.quiesced = Some((now, None)),
            _ => {}
        }
        self.phase = phase;
    }

    /// Runs a periodic check and advances the phase if it is due. `used` is whether the group had a request
    /// since the last check.
    pub(crate) fn check(&mut self, observation: Observation, used: bool) {
        let Observation { now, leader, quiet_with } = observation;
        // Requests to a follower are forwarded to the leader, which wakes the group.
        if used && !matches!(self.phase, QuiescePhase::Following { .. }) {
            return self.wake(now);
        }
        let next = match (&self.phase, quiet_with) {
            (QuiescePhase::Awake, Some(_)) if now - self.used >= self.after => {
                leader.map(|leader| QuiescePhase::Announcing { leader, informed: BTreeSet::new() })
            }
            (QuiescePhase::Awake, _) => None,
            (QuiescePhase::Announcing { leader: as_of, informed }, Some(with)) if Some(*as_of) == leader => {
                with.is_subset(informed).then(|| QuiescePhase::Leading { leader: *as_of, with: with.into() })
            }
            (QuiescePhase::Leading { leader: as_of, with }, Some(now_with))
                if Some(*as_of) == leader && now_with.is_subset(with) =>
            {
                None
            }
            (QuiescePhase::Following { leader: as_of, silent }, _)
                if Some(*as_of) == leader && *silent < KEEPALIVES_MISSED_MAX =>
            {
                Some(QuiescePhase::Following { leader: *as_of, silent: silent + 1 })
            }
            _ => return self.wake(now),
        };
        if let Some(next) = next {
            self.enter(next, now);
        }
    }

    pub(crate) fn record_informed(&mut self, leadership: LeaderId, node: NodeId) {
        if let QuiescePhase::Announcing { leader, informed } = &mut self.phase
            && *leader == leadership
        {
            informed.insert(node);
        }
    }

    /// Records an accepted append from `leader`. `keepalive` is whether it announced keepalives.
    pub(crate) fn appended(&mut self, leader: LeaderId, keepalive: bool, now: Instant) {
        match keepalive {
            true => self.enter(QuiescePhase::Following { leader, silent: 0 }, now),
            false => self.wake(now),
        }
    }

    /// Records a keepalive: `node` is still the leader in `term`. Returns whether this replica relies on it,
    /// as a quiesced follower of that leadership.
    pub(crate) fn keepalive(&mut self, node: NodeId, term: u64) -> bool {
        let QuiescePhase::Following { leader, silent } = &mut self.phase else { return false };
        let is_current = *leader == LeaderId { term, node_id: node };
        if is_current {
            *silent = 0;
        }
        is_current
    }

    /// Returns the time since `then`, excluding the time as a quiesced leader, when no acknowledgements are
    /// requested.
    pub(crate) fn awake_since(&self, then: Instant, now: Instant) -> Duration {
        let quiesced = self.quiesced.map_or(Duration::ZERO, |(from, until)| {
            until.unwrap_or(now).saturating_duration_since(from.max(then))
        });
        now.saturating_duration_since(then).saturating_sub(quiesced)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AFTER: Duration = Duration::from_secs(1);
    const MS: Duration = Duration::from_millis(1);

    fn term(term: u64) -> LeaderId {
        LeaderId { term, node_id: 1 }
    }

    fn new() -> (QuiesceMachine, Instant) {
        let quiescence = QuiesceMachine::new(AFTER);
        let began = quiescence.used;
        (quiescence, began)
    }

    /// Returns what a check of an idle leader finds if these other nodes can be reached.
    fn quiet(now: Instant, with: &[NodeId]) -> Observation {
        Observation { now, leader: Some(term(3)), quiet_with: Some(with.iter().copied().collect()) }
    }

    /// Returns a leader that is quiesced with nodes 2 and 3, and the time at which it quiesced.
    fn quiesced_leader() -> (QuiesceMachine, Instant) {
        let (mut quiescence, began) = new();
        let at = began + AFTER;
        quiescence.check(quiet(at, &[2, 3]), false);
        quiescence.record_informed(term(3), 2);
        quiescence.record_informed(term(3), 3);
        quiescence.check(quiet(at, &[2, 3]), false);
        assert_eq!(
            *quiescence.phase(),
            QuiescePhase::Leading { leader: term(3), with: Arc::new([2, 3].into()) }
        );
        (quiescence, at)
    }

    #[test]
    fn leader_quiesces_when_idle_and_followers_are_informed() {
        let (mut quiescence, began) = new();
        quiescence.check(quiet(began + AFTER - MS, &[2, 3]), false);
        assert_eq!(*quiescence.phase(), QuiescePhase::Awake);
        quiescence.check(quiet(began + AFTER, &[2, 3]), false);
        quiescence.record_informed(term(3), 2);
        quiescence.record_informed(term(2), 3);
        quiescence.check(quiet(began + AFTER, &[2, 3]), false);
        assert!(!quiescence.is_quiesced(), "node 3 acknowledged an earlier leadership only");
        quiescence.record_informed(term(3), 3);
        quiescence.check(quiet(began + AFTER, &[2, 3]), false);
        assert!(quiescence.is_quiesced());
    }

    #[test]
    fn leader_wakes_when_conditions_change() {
        let changes: [fn(&mut Observation); 3] = [
            |observation| observation.quiet_with = None,
            |observation| observation.quiet_with = Some([2, 3, 4].into()),
            |observation| observation.leader = Some(term(4)),
        ];
        for change in changes {
            let (mut quiescence, at) = quiesced_leader();
            let mut observation = quiet(at + MS, &[2, 3]);
            quiescence.check(quiet(at + MS, &[2]), false);
            assert!(quiescence.is_quiesced(), "it stays quiesced when a node goes silent");
            change(&mut observation);
            quiescence.check(observation, false);
            assert_eq!(*quiescence.phase(), QuiescePhase::Awake);
        }
        let (mut quiescence, at) = quiesced_leader();
        quiescence.check(quiet(at + MS, &[2, 3]), true);
        assert_eq!(*quiescence.phase(), QuiescePhase::Awake, "there was a request");
        quiescence.check(quiet(at + AFTER, &[2, 3]), false);
        assert_eq!(*quiescence.phase(), QuiescePhase::Awake, "the idle time restarts");
    }

    #[test]
    fn follower_stays_quiesced_while_keepalives_arrive() {
        let (mut quiescence, began) = new();
        let seen = Observation { now: began, leader: Some(term(3)), quiet_with: None };
        assert!(!quiescence.keepalive(1, 3), "an awake follower does not rely on keepalives");
        quiescence.appended(term(3), true, began);
        for _ in 0..3 {
            (0..KEEPALIVES_MISSED_MAX).for_each(|_| quiescence.check(seen.clone(), true));
            assert!(quiescence.is_quiesced(), "requests are forwarded and wake the leader");
            assert!(!quiescence.keepalive(2, 3) && !quiescence.keepalive(1, 2), "of another leadership");
            assert!(quiescence.keepalive(1, 3));
        }
        (0..=KEEPALIVES_MISSED_MAX).for_each(|_| quiescence.check(seen.clone(), false));
        assert_eq!(*quiescence.phase(), QuiescePhase::Awake, "too many keepalives were missed");
    }

    #[test]
    fn follower_wakes_on_ordinary_append_or_vote_change() {
        let (mut quiescence, began) = new();
        quiescence.appended(term(3), true, began);
        quiescence.appended(term(3), false, began);
        assert_eq!(*quiescence.phase(), QuiescePhase::Awake);
        quiescence.appended(term(3), true, began);
        quiescence.check(Observation { now: began, leader: None, quiet_with: None }, false);
        assert_eq!(*quiescence.phase(), QuiescePhase::Awake);
    }

    #[test]
    fn quiesced_time_does_not_age_acknowledgements() {
        let (mut quiescence, at) = quiesced_leader();
        let acked = at - 30 * MS;
        assert_eq!(quiescence.awake_since(acked, at + 5 * AFTER), 30 * MS);
        quiescence.wake(at + 5 * AFTER);
        assert_eq!(quiescence.awake_since(acked, at + 5 * AFTER + 20 * MS), 50 * MS);
        let since = at + 5 * AFTER + 10 * MS;
        assert_eq!(quiescence.awake_since(since, since + 7 * MS), 7 * MS, "it was awake all the time");
    }
}
