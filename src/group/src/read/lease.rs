//! Leases: how long voters promise to follow nobody else, and when a leader may rely on that promise to
//! answer reads alone.
//!
//! openraft has every voter promise every leader a lease with every append. Five things are missing there
//! (`docs/decisions/leases.md`):
//!
//! - A voter that restarted has forgotten its promises. For one lease after the last moment it can have made
//!   one, it grants no ordinary vote and starts no election ([`Embargo`]).
//! - Clocks drift. So a leader answers reads only during four fifths of its lease ([`read_age`]).
//! - openraft measures leases on a clock that stands still while the machine is suspended. So after a suspend
//!   a quorum has to confirm the leader before it trusts a lease again ([`Awake`]).
//! - Most leaders never use their lease, but after their death the group waits for its end all the same. So
//!   each append says whether its leader asks for a lease ([`Demand`]), and a voter remembers until when it
//!   has really promised one ([`Promises`]). After that it may let a vote pass that openraft would refuse
//!   (`election`).
//! - To ask openraft whether the lease holds wakes its task, which costs more than a read. [`HeldLease`]
//!   knows it from what openraft last published of its acknowledgements.
//!
//! # Why a read by `HeldLease` is linearizable
//! - A majority promised to follow nobody else for one lease from when an append reached it. That append was
//!   sent less than four fifths of a lease ago. So nobody else leads at the moment when the time is read.
//! - Only a hand-over of the leadership overrides promises. The leader notes it before the first voter learns
//!   of it, and checks the note after it has read the time.
//! - openraft's metrics may be a moment old. Then the acknowledgement is older too, and the lease seems to
//!   end earlier. Members that joined meanwhile count for elections only once a majority of them has
//!   acknowledged that, and so has promised as well.
//! - A write acknowledged before the read was acknowledged by this leadership, which applies it first, or by
//!   an earlier one, whose entries are all applied before this leader's clock counts. So the map has it.
//!
//! # Why a promise is never broken
//! A leader's acknowledgement proves a promise if its append asked for one. It did if it was sent since the
//! demand began and the demand has not ended since; both are checked, the second after the acknowledgement. A
//! voter makes the promise before the append reaches openraft, so before it is acknowledged. It never takes a
//! promise back. Between the check of the promises and openraft's answer to a vote, another append that asks
//! could be acknowledged. So none reaches openraft then.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::mutant;
use raft_store::types::LeaderId;
use tokio::time::Instant;

use quorate_util::clock::suspended_ms;
use crate::Raft;
use crate::apply_observer::Progress;
use crate::election::log_floor::Floor;
use crate::election::power_loss::Recovery;
use crate::election::leadership::Leadership;
use quorate_common::limits::{LEASE_WANTED_FOR, SUSPEND_TOLERANCE_MS};

/// The time after a restart in which a voter grants no ordinary vote and starts no election.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Embargo {
    until: Option<Instant>,
}

impl Embargo {
    /// Returns the embargo of a replica that has a vote on disk, so it may have promised a lease before. It
    /// has promised nothing from `since` on.
    pub(crate) fn after_restart(since: Instant, lease: Duration) -> Self {
        Self { until: Some(since + lease) }
    }

    /// Returns no embargo, for a replica that has never taken part in the group.
    pub(crate) fn none() -> Self {
        Self { until: None }
    }

    /// Returns when the embargo ends, or `None` if there is none.
    pub(crate) fn until(&self) -> Option<Instant> {
        self.until
    }

    pub(crate) fn holds(&self) -> bool {
        self.until.is_some_and(|until| Instant::now() < until)
    }

    /// Keeps `raft` from standing for election while the embargo holds, and until the replica has reached its
    /// `floor` and `recovery` lets it. Must be called before `raft.run()`.
    pub(crate) fn enforce(
        self,
        raft: &Raft,
        floor: Option<Floor>,
        progress: &Progress,
        recovery: &Arc<Recovery>,
    ) {
        if self.until.is_none() && floor.is_none() && recovery.may_stand() {
            return;
        }
        raft.runtime_config().elect(false);
        let (raft, progress, recovery) = (raft.clone(), progress.clone(), recovery.clone());
        tokio::spawn(async move {
            if let Some(until) = self.until {
                tokio::time::sleep_until(until).await;
            }
            tokio::select! {
                biased;
                () = recovery.await_candidacy() => {}
                () = progress.stopped() => return,
            }
            let reached = match floor {
                Some(floor) => progress.reached_floor(floor).await,
                None => true,
            };
            if reached {
                raft.runtime_config().elect(true);
            }
        });
    }
}

/// The total time for which the machine had been suspended at some moment. It shows whether there was a
/// suspend since.
#[derive(Debug)]
pub(crate) struct Awake {
    suspended_ms: AtomicU64,
}

impl Awake {
    pub(crate) fn since_now() -> Self {
        Self { suspended_ms: AtomicU64::new(suspended_ms()) }
    }

    /// Moves the moment to that of `later`.
    pub(crate) fn renew(&self, later: &Self) {
        self.suspended_ms.store(later.suspended_ms.load(Ordering::Acquire), Ordering::Release);
    }

    /// Returns whether the machine was not suspended since that moment. Two clocks are read for this, and the
    /// task may be interrupted in between. That may look like a suspend, but it only costs a round.
    pub(crate) fn still(&self) -> bool {
        suspended_ms() <= self.suspended_ms.load(Ordering::Acquire) + SUSPEND_TOLERANCE_MS
    }
}

/// Returns how old a quorum's acknowledgement may be for a read by lease: four fifths of the lease.
pub(crate) fn read_age(lease: Duration) -> Duration {
    lease * 4 / 5
}

/// What a leader needs in order to know whether its lease holds.
#[derive(Debug)]
pub(crate) struct HeldLease {
    pub(crate) lease: Duration,
    pub(crate) demand: Arc<Demand>,
    /// Counts from the start of the last round in which a quorum confirmed this leader.
    pub(crate) awake: Awake,
}

impl HeldLease {
    pub(crate) fn new(lease: Duration, demand: Arc<Demand>) -> Self {
        Self { lease, demand, awake: Awake::since_now() }
    }

    /// Returns whether the lease holds. If it does, the map contains every write acknowledged before this
    /// call. If not, a round may still find that it holds, since openraft may know of newer acknowledgements.
    pub(crate) fn holds(&self, leadership: &Leadership) -> bool {
        let since = self.demand.want();
        // Appends sent before `since` may not have asked for the lease.
        let age_max = read_age(self.lease).min(since.elapsed());
        let Some((leader, age)) = leadership.acknowledged() else { return false };
        // The other conditions are checked after the time was read, so that they cover everything that
        // happened before.
        age < age_max
            && leadership.applied.clock.leads(&leader)
            && self.awake.still()
            && self.demand.is_unbroken(since)
            && !self.demand.is_handed_over(leader)
    }
}

/// The leases that a voter has promised to any leader of its group.
#[derive(Debug)]
pub(crate) struct Promises {
    lease: Duration,
    state: Mutex<Promised>,
}

#[derive(Debug)]
struct Promised {
    until: Option<Instant>,
    /// The number of votes that were let pass and have no answer yet.
    passing: usize,
}

impl Promises {
    /// Creates promises that last for `lease` each. A voter that restarted may have made some before, which
    /// end at `until` at the latest.
    pub(crate) fn new(lease: Duration, until: Option<Instant>) -> Self {
        Self { lease, state: Mutex::new(Promised { until, passing: 0 }) }
    }

    /// Promises a lease from now on, for an append that asks for one and is about to reach openraft. Returns
    /// `false` while a vote passes. Then the append must not reach openraft.
    #[must_use]
    pub(crate) fn promise(&self) -> bool {
        let mut state = self.state.lock();
        if state.passing > 0 {
            return false;
        }
        state.until = state.until.max(Some(Instant::now() + self.lease));
        true
    }

    /// Returns when the last promise ends, or `None` if nothing is promised.
    pub(crate) fn until(&self) -> Option<Instant> {
        self.state.lock().running()
    }

    /// Lets a vote pass, for this replica or for another, even if openraft thinks that a lease is promised.
    /// Returns `None` if one really is.
    pub(crate) fn pass(self: &Arc<Self>) -> Option<Passing> {
        let mut state = self.state.lock();
        if state.running().is_some() {
            return None;
        }
        state.passing += 1;
        Some(Passing(self.clone()))
    }
}

impl Promised {
    /// Returns when the last promise ends, unless it has run out. With the seeded bug `BreakPromise` a voter
    /// knows of no promise.
    fn running(&self) -> Option<Instant> {
        self.until.filter(|until| Instant::now() < *until && !mutant!(BreakPromise))
    }
}

/// A vote that is let pass. It must be held until openraft has decided on the vote.
#[derive(Debug)]
pub(crate) struct Passing(Arc<Promises>);

impl Drop for Passing {
    fn drop(&mut self) {
        self.0.state.lock().passing -= 1;
    }
}

/// Whether a leader asks its voters for leases.
#[derive(Debug)]
pub(crate) struct Demand(Mutex<Wanted>);

#[derive(Debug)]
struct Wanted {
    /// The time since which every append that was sent has asked for a lease.
    since: Option<Instant>,
    last: Instant,
    /// The last leadership that was handed over. None of its leases may be trusted any more.
    handed_over: Option<LeaderId>,
}

impl Demand {
    /// Creates a demand that asks for no leases yet.
    pub(crate) fn new() -> Self {
        Self(Mutex::new(Wanted { since: None, last: Instant::now(), handed_over: None }))
    }

    /// Notes that somebody wants to read by lease. Returns the time since which every append that was sent
    /// has asked for one.
    pub(crate) fn want(&self) -> Instant {
        let mut wanted = self.0.lock();
        wanted.last = Instant::now();
        let last = wanted.last;
        *wanted.since.get_or_insert(last)
    }

    /// Returns whether an append that is sent now asks for a lease.
    pub(crate) fn asks(&self) -> bool {
        let mut wanted = self.0.lock();
        if wanted.last.elapsed() >= LEASE_WANTED_FOR {
            wanted.since = None;
        }
        wanted.since.is_some()
    }

    /// Returns whether every append sent from `since` on has asked for a lease. `since` comes from
    /// [`Self::want`].
    pub(crate) fn is_unbroken(&self, since: Instant) -> bool {
        self.0.lock().since == Some(since)
    }

    /// Notes that this node is about to hand over a leadership of its own. Must be called before any voter
    /// learns of it.
    pub(crate) fn hand_over(&self, leader: LeaderId) {
        let mut wanted = self.0.lock();
        wanted.handed_over = wanted.handed_over.max(Some(leader));
    }

    /// Returns whether this leadership of this node was handed over, or a later one.
    pub(crate) fn is_handed_over(&self, leader: LeaderId) -> bool {
        self.0.lock().handed_over >= Some(leader) && !mutant!(LeaseAfterHandOver)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_read_leaves_a_fifth_of_the_lease_for_drift() {
        let lease = Duration::from_millis(500);
        assert!(read_age(lease) * 5 <= lease * 4, "{:?}", read_age(lease));
    }

    #[test]
    fn an_embargo_holds_for_the_lease_and_only_after_a_restart() {
        let (now, hour) = (Instant::now(), Duration::from_secs(3600));
        assert!(Embargo::after_restart(now, hour).holds());
        assert!(!Embargo::after_restart(now, Duration::ZERO).holds());
        assert_eq!(Embargo::after_restart(now, hour).until(), Some(now + hour), "opening may take long");
        assert!(!Embargo::none().holds());
    }

    const LEASE: Duration = Duration::from_millis(500);

    async fn pass(time: Duration) {
        tokio::time::advance(time).await;
    }

    #[tokio::test(start_paused = true)]
    async fn no_vote_passes_until_every_promise_has_run_out() {
        let promises = Arc::new(Promises::new(LEASE, None));
        assert!(promises.pass().is_some(), "nothing was promised");
        assert!(promises.promise());
        pass(LEASE / 2).await;
        assert!(promises.promise());
        pass(LEASE - Duration::from_millis(1)).await;
        assert!(promises.pass().is_none() && promises.until().is_some());
        pass(Duration::from_millis(1)).await;
        assert!(promises.pass().is_some() && promises.until().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn what_a_restarted_voter_may_have_promised_counts() {
        let promises = Arc::new(Promises::new(LEASE, Some(Instant::now() + LEASE)));
        assert!(promises.pass().is_none());
        pass(LEASE).await;
        assert!(promises.pass().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_is_promised_while_a_vote_passes() {
        let promises = Arc::new(Promises::new(LEASE, None));
        let (first, second) = (promises.pass(), promises.pass());
        assert!(first.is_some() && !promises.promise());
        drop(first);
        assert!(!promises.promise(), "another one still passes");
        drop(second);
        assert!(promises.promise() && promises.pass().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_demand_lasts_a_while_and_begins_anew_after_an_append_that_did_not_ask() {
        let demand = Demand::new();
        assert!(!demand.asks(), "nobody wants a lease");
        let since = demand.want();
        pass(LEASE_WANTED_FOR / 2).await;
        assert!(demand.asks() && demand.want() == since && demand.is_unbroken(since));
        pass(LEASE_WANTED_FOR).await;
        assert_eq!(demand.want(), since, "late, but no append was sent meanwhile");
        pass(LEASE_WANTED_FOR).await;
        assert!(!demand.asks() && !demand.is_unbroken(since));
        assert!(demand.want() > since && !demand.is_unbroken(since));
    }

    #[tokio::test]
    async fn a_leadership_that_was_handed_over_is_not_trusted_again_and_the_next_one_is() {
        let demand = Demand::new();
        let [first, second] = [3, 5].map(|term| LeaderId { term, node_id: 1 });
        assert!(!demand.is_handed_over(first));
        demand.hand_over(first);
        assert!(demand.is_handed_over(first) && !demand.is_handed_over(second));
        demand.hand_over(second);
        assert!(demand.is_handed_over(first) && demand.is_handed_over(second));
    }
}
