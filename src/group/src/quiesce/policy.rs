//! Decides when an idle group may rest, and when it wakes. Pure: observations and times come in as arguments.
//!
//! ```text
//! leader     Awake ──no request for a while──▶ Closing ──all reachable replicas know──▶ Led
//! followers  Awake ──────an append announces keepalives in place of heartbeats──────▶ Followed
//! ```
//! A leader returns to `Awake` with the first request, and whenever the conditions change under which it
//! rests. A follower returns to `Awake` with the next append that announces no keepalives, with another vote,
//! or when no keepalive has come for long. That time is counted in checks and not by the clock: a pause of
//! this process counts as one check, however long it was. In `Led` and `Followed` openraft's timers stand
//! still.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::NodeId;
use raft_store::types::LeaderId;
use tokio::time::Instant;

use quorate_common::limits::KEEPALIVES_MISSED_MAX;

/// The phase of a replica on its way to rest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RestPhase {
    /// openraft's timers run.
    Awake,
    /// The replica leads, and its appends announce that keepalives will replace its heartbeats. `informed` are
    /// the nodes that acknowledged such an append.
    Closing { leader: LeaderId, informed: BTreeSet<NodeId> },
    /// The replica leads, and its timers stand still. So do those of the replicas on the nodes `with`, which
    /// are all that could be reached. If one of these nodes falls silent, the others rest on. If it comes
    /// back and its replica does not rest, its answer to a keepalive says so.
    Led { leader: LeaderId, with: Arc<BTreeSet<NodeId>> },
    /// The replica follows this leader at rest. `silent` is the number of checks since the last keepalive
    /// from the leader's node.
    Followed { leader: LeaderId, silent: u32 },
}

/// What a check finds out about a replica.
#[derive(Debug, Clone)]
pub(crate) struct Observation {
    pub(crate) now: Instant,
    /// The leadership that the replica's vote is committed to.
    pub(crate) leader: Option<LeaderId>,
    /// The nodes of the other replicas that can be reached, if this replica leads and nothing is under way.
    pub(crate) quiet_with: Option<BTreeSet<NodeId>>,
}

/// The phase of a replica, and what decides on the next one.
#[derive(Debug)]
pub(crate) struct Quiescence {
    /// The time without requests after which a group rests.
    after: Duration,
    phase: RestPhase,
    /// The time at which the replica last woke. Each check that finds a new request counts as that too.
    used: Instant,
    /// When the replica last led at rest: the start, and the end if it is over.
    rested: Option<(Instant, Option<Instant>)>,
}

impl Quiescence {
    pub(crate) fn new(after: Duration) -> Self {
        Self { after, phase: RestPhase::Awake, used: Instant::now(), rested: None }
    }

    pub(crate) fn phase(&self) -> &RestPhase {
        &self.phase
    }

    /// Returns the leadership that the replica follows at rest.
    pub(crate) fn followed(&self) -> Option<LeaderId> {
        match &self.phase {
            RestPhase::Followed { leader, .. } => Some(*leader),
            _ => None,
        }
    }

    /// Returns whether openraft's timers must stand still.
    pub(crate) fn is_still(&self) -> bool {
        matches!(self.phase, RestPhase::Led { .. } | RestPhase::Followed { .. })
    }

    /// Wakes the replica.
    pub(crate) fn wake(&mut self, now: Instant) {
        self.enter(RestPhase::Awake, now);
        self.used = now;
    }

    fn enter(&mut self, phase: RestPhase, now: Instant) {
        match (&self.phase, &phase) {
            (RestPhase::Led { .. }, RestPhase::Led { .. }) => {}
            (RestPhase::Led { .. }, _) => self.rested = self.rested.map(|(from, _)| (from, Some(now))),
            (_, RestPhase::Led { .. }) => self.rested = Some((now, None)),
            _ => {}
        }
        self.phase = phase;
    }

    /// Moves on to the next phase if a check shows that it is time. `used` says whether there was a request
    /// to the group since the last check.
    pub(crate) fn look(&mut self, sight: Observation, used: bool) {
        let Observation { now, leader, quiet_with } = sight;
        // Requests to a follower go on to the leader, and it is the leader that wakes the group.
        if used && !matches!(self.phase, RestPhase::Followed { .. }) {
            return self.wake(now);
        }
        let next = match (&self.phase, quiet_with) {
            (RestPhase::Awake, Some(_)) if now - self.used >= self.after => {
                leader.map(|leader| RestPhase::Closing { leader, informed: BTreeSet::new() })
            }
            (RestPhase::Awake, _) => None,
            (RestPhase::Closing { leader: as_of, informed }, Some(with)) if Some(*as_of) == leader => {
                with.is_subset(informed).then(|| RestPhase::Led { leader: *as_of, with: with.into() })
            }
            (RestPhase::Led { leader: as_of, with }, Some(now_with))
                if Some(*as_of) == leader && now_with.is_subset(with) =>
            {
                None
            }
            (RestPhase::Followed { leader: as_of, silent }, _)
                if Some(*as_of) == leader && *silent < KEEPALIVES_MISSED_MAX =>
            {
                Some(RestPhase::Followed { leader: *as_of, silent: silent + 1 })
            }
            _ => return self.wake(now),
        };
        if let Some(next) = next {
            self.enter(next, now);
        }
    }

    /// Notes that the replica on `node` acknowledged an append of this leadership that announced keepalives.
    pub(crate) fn note_informed(&mut self, leadership: LeaderId, node: NodeId) {
        if let RestPhase::Closing { leader, informed } = &mut self.phase
            && *leader == leadership
        {
            informed.insert(node);
        }
    }

    /// Notes that an append of `leader` was accepted. `keepalive` says whether it announced keepalives.
    pub(crate) fn appended(&mut self, leader: LeaderId, keepalive: bool, now: Instant) {
        match keepalive {
            true => self.enter(RestPhase::Followed { leader, silent: 0 }, now),
            false => self.wake(now),
        }
    }

    /// Notes a keepalive: `node` still leads in `term`. Returns whether this replica relies on it, because it
    /// follows that leadership at rest.
    pub(crate) fn keepalive(&mut self, node: NodeId, term: u64) -> bool {
        let RestPhase::Followed { leader, silent } = &mut self.phase else { return false };
        let holds = *leader == LeaderId { term, node_id: node };
        if holds {
            *silent = 0;
        }
        holds
    }

    /// Returns the time since `then`, without the time for which this replica led at rest. At rest it asks
    /// nobody for acknowledgements.
    pub(crate) fn awake_since(&self, then: Instant, now: Instant) -> Duration {
        let rested = self.rested.map_or(Duration::ZERO, |(from, until)| {
            until.unwrap_or(now).saturating_duration_since(from.max(then))
        });
        now.saturating_duration_since(then).saturating_sub(rested)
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

    fn new() -> (Quiescence, Instant) {
        let quiescence = Quiescence::new(AFTER);
        let began = quiescence.used;
        (quiescence, began)
    }

    /// Returns what a check of an idle leader finds if these other nodes can be reached.
    fn quiet(now: Instant, with: &[NodeId]) -> Observation {
        Observation { now, leader: Some(term(3)), quiet_with: Some(with.iter().copied().collect()) }
    }

    /// Returns a replica that leads at rest with nodes 2 and 3, and the time since which it does.
    fn led() -> (Quiescence, Instant) {
        let (mut quiescence, began) = new();
        let at = began + AFTER;
        quiescence.look(quiet(at, &[2, 3]), false);
        quiescence.note_informed(term(3), 2);
        quiescence.note_informed(term(3), 3);
        quiescence.look(quiet(at, &[2, 3]), false);
        assert_eq!(*quiescence.phase(), RestPhase::Led { leader: term(3), with: Arc::new([2, 3].into()) });
        (quiescence, at)
    }

    #[test]
    fn a_leader_rests_once_nothing_was_asked_for_long_and_all_others_know() {
        let (mut quiescence, began) = new();
        quiescence.look(quiet(began + AFTER - MS, &[2, 3]), false);
        assert_eq!(*quiescence.phase(), RestPhase::Awake);
        quiescence.look(quiet(began + AFTER, &[2, 3]), false);
        quiescence.note_informed(term(3), 2);
        quiescence.note_informed(term(2), 3);
        quiescence.look(quiet(began + AFTER, &[2, 3]), false);
        assert!(!quiescence.is_still(), "node 3 acknowledged an earlier leadership only");
        quiescence.note_informed(term(3), 3);
        quiescence.look(quiet(began + AFTER, &[2, 3]), false);
        assert!(quiescence.is_still());
    }

    #[test]
    fn it_wakes_when_what_it_rested_on_has_changed() {
        let changes: [fn(&mut Observation); 3] = [
            |sight| sight.quiet_with = None,
            |sight| sight.quiet_with = Some([2, 3, 4].into()),
            |sight| sight.leader = Some(term(4)),
        ];
        for change in changes {
            let (mut quiescence, at) = led();
            let mut sight = quiet(at + MS, &[2, 3]);
            quiescence.look(quiet(at + MS, &[2]), false);
            assert!(quiescence.is_still(), "it rests on when a node falls silent");
            change(&mut sight);
            quiescence.look(sight, false);
            assert_eq!(*quiescence.phase(), RestPhase::Awake);
        }
        let (mut quiescence, at) = led();
        quiescence.look(quiet(at + MS, &[2, 3]), true);
        assert_eq!(*quiescence.phase(), RestPhase::Awake, "something was asked of it");
        quiescence.look(quiet(at + AFTER, &[2, 3]), false);
        assert_eq!(*quiescence.phase(), RestPhase::Awake, "and its time begins anew");
    }

    #[test]
    fn a_follower_rests_while_its_leaders_node_vouches_for_it() {
        let (mut quiescence, began) = new();
        let seen = Observation { now: began, leader: Some(term(3)), quiet_with: None };
        assert!(!quiescence.keepalive(1, 3), "it took nobody's word before");
        quiescence.appended(term(3), true, began);
        for _ in 0..3 {
            (0..KEEPALIVES_MISSED_MAX).for_each(|_| quiescence.look(seen.clone(), true));
            assert!(quiescence.is_still(), "requests are sent on, and wake the leader");
            assert!(!quiescence.keepalive(2, 3) && !quiescence.keepalive(1, 2), "of another leadership");
            assert!(quiescence.keepalive(1, 3));
        }
        (0..=KEEPALIVES_MISSED_MAX).for_each(|_| quiescence.look(seen.clone(), false));
        assert_eq!(*quiescence.phase(), RestPhase::Awake, "nobody keepalive for long enough");
    }

    #[test]
    fn a_follower_wakes_with_an_ordinary_append_and_with_another_vote() {
        let (mut quiescence, began) = new();
        quiescence.appended(term(3), true, began);
        quiescence.appended(term(3), false, began);
        assert_eq!(*quiescence.phase(), RestPhase::Awake);
        quiescence.appended(term(3), true, began);
        quiescence.look(Observation { now: began, leader: None, quiet_with: None }, false);
        assert_eq!(*quiescence.phase(), RestPhase::Awake);
    }

    #[test]
    fn time_at_rest_does_not_age_acknowledgements() {
        let (mut quiescence, at) = led();
        let acked = at - 30 * MS;
        assert_eq!(quiescence.awake_since(acked, at + 5 * AFTER), 30 * MS);
        quiescence.wake(at + 5 * AFTER);
        assert_eq!(quiescence.awake_since(acked, at + 5 * AFTER + 20 * MS), 50 * MS);
        let since = at + 5 * AFTER + 10 * MS;
        assert_eq!(quiescence.awake_since(since, since + 7 * MS), 7 * MS, "it was awake all the time");
    }
}
