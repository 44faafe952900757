//! Leader leases: voters promise not to elect another leader for a while, and the leader may then serve
//! reads without a *read round*, the exchange in which a quorum confirms that it still leads.
//!
//! In openraft, every voter promises a lease with every append. Six things are missing
//! (`docs/design/consensus.md#reads`):
//!
//! - A restarted voter has forgotten its promises. For one lease after the last moment at which it could have
//!   made one, it grants no ordinary vote and starts no election ([`VoteHoldOff`]).
//! - Nodes can have different timeouts, for example during a rolling restart. Each response to an append
//!   therefore states how long the voter's promise lasts, and the leader trusts no more than that
//!   ([`LeaseDemand::promised_since`]). A voter keeps its promises even if it restarts with a shorter lease
//!   ([`LeaseTerms`]).
//! - Clocks drift, so a leader serves reads only during four fifths of its lease ([`read_age`]).
//! - openraft's clock stops while the machine is suspended, so after a suspend a quorum must confirm the
//!   leader before it trusts a lease again ([`SuspendDetector`]).
//! - Most leaders never use their lease, yet failover waits for it to expire. So each append states whether
//!   the leader requests a lease ([`LeaseDemand`]), and a voter tracks until when it has really promised one
//!   ([`LeasePromises`]). After that time it may grant a vote that openraft would reject.
//! - Querying openraft for the lease wakes its task, which costs more than a read. [`LeaderLease`] uses the
//!   acknowledgement time in openraft's metrics instead.
//!
//! # Why a lease read is linearizable
//! - A majority promised not to follow another leader for one lease from the moment it received an append.
//!   That append was sent less than four fifths of the shortest of those leases ago, so there is no other
//!   leader when the clock is read.
//! - Only a leadership transfer overrides promises. The leader records it before any voter learns of it, and
//!   checks that record after reading the clock. The delayed vote requests of an earlier leader's transfer
//!   override promises too. But this leader serves reads only once a majority has its first entry, and that
//!   majority rejects the transferee, whose log lacks it.
//! - openraft's metrics may be slightly stale, which only makes the lease appear to end earlier. New members
//!   count in elections only once a majority of them has acknowledged the change, and so has promised too.
//! - A write acknowledged before the read was acknowledged either by this leadership, which applies it first,
//!   or by an earlier one, whose entries are all applied before this leader serves reads. So the map contains
//!   it.
//! - A follower may apply an entry before the leader does, and return it to a client. So the leader also
//!   waits until it has applied the last commit index that it has sent.
//!
//! # Why a promise is never broken
//! An acknowledgement proves a promise if its append requested one. That is so if the append was sent after
//! the demand began and the demand has not ended since; both are checked, the second after the
//! acknowledgement. A voter makes the promise before the append reaches openraft, and so before it is
//! acknowledged, and never revokes it. Between checking the promises and openraft's decision on a vote,
//! another append that requests a lease could be acknowledged, so such appends are rejected during that
//! window.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use quorate_primitives::{mutant, task};
use quorate_runtime::clock::suspended_ms;
use raft_store::types::LeaderId;
use tokio::time::Instant;

use crate::Raft;
use crate::apply_observer::Progress;
use crate::leadership::Leadership;
use crate::leadership::recovery::Recovery;
use crate::limits::{LEASE_DEMAND_DURATION, LEASE_DEMAND_PRECISION, SUSPEND_TOLERANCE_MS};
use crate::log_floor::LogFloor;

/// What this node promises to leaders, given the promises of its earlier processes.
#[derive(Debug, Clone, Copy)]
pub struct LeaseTerms {
    /// The duration that this node states in its responses to appends. It is at most the node's own lease,
    /// and the node's next process must honour it.
    pub promised: Duration,
    /// The time by which every promise of an earlier process has ended.
    pub earlier_promises_end: Instant,
}

impl LeaseTerms {
    /// Returns the terms of a node that has never had a longer lease than this one.
    pub fn unchanged(lease: Duration) -> Self {
        Self { promised: lease, earlier_promises_end: Instant::now() }
    }
}

/// The vote hold-off: the period after a restart in which a voter grants no ordinary vote and starts no
/// election.
#[derive(Debug, Clone, Copy)]
pub(crate) struct VoteHoldOff {
    until: Option<Instant>,
}

impl VoteHoldOff {
    /// Returns the hold-off of a replica that has a vote on disk, and so may have promised a lease before
    /// `since`, either in this process or in an earlier one with other settings.
    pub(crate) fn after_restart(since: Instant, lease: Duration, terms: LeaseTerms) -> Self {
        mutant!(ForgetLongerLease => return Self { until: Some(since + lease) });
        Self { until: Some(terms.earlier_promises_end.max(since + lease)) }
    }

    /// Returns an empty hold-off, for a replica that has never been part of the group.
    pub(crate) fn none() -> Self {
        Self { until: None }
    }

    pub(crate) fn until(&self) -> Option<Instant> {
        self.until
    }

    pub(crate) fn is_active(&self) -> bool {
        self.until.is_some_and(|until| Instant::now() < until)
    }

    /// Prevents `raft` from campaigning until the hold-off has ended, the replica has regained its log up
    /// to `floor` (where the log ended when it was last cleared), and `recovery` allows it. Must be called
    /// before `raft.run()`.
    pub(crate) fn enforce(
        self,
        raft: &Raft,
        floor: Option<LogFloor>,
        progress: &Progress,
        recovery: &Arc<Recovery>,
    ) {
        if self.until.is_none() && floor.is_none() && recovery.may_campaign() {
            return;
        }
        raft.runtime_config().elect(false);
        let raft = raft.clone();
        let progress = progress.clone();
        let recovery = recovery.clone();
        task::spawn(async move {
            if let Some(until) = self.until {
                tokio::time::sleep_until(until).await;
            }
            tokio::select! {
                biased;
                () = recovery.await_may_campaign() => {}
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

/// Detects a machine suspend, by recording the total suspended time at a reference point.
#[derive(Debug)]
pub(crate) struct SuspendDetector {
    suspended_ms: AtomicU64,
}

impl SuspendDetector {
    pub(crate) fn since_now() -> Self {
        Self { suspended_ms: AtomicU64::new(suspended_ms()) }
    }

    /// Moves the reference point to that of `later`.
    pub(crate) fn renew(&self, later: &Self) {
        self.suspended_ms.store(later.suspended_ms.load(Ordering::Acquire), Ordering::Release);
    }

    /// Returns whether the machine has not been suspended since the reference point. Preemption between the
    /// two clock reads may look like a suspend, which only costs a read round.
    pub(crate) fn no_suspend_since(&self) -> bool {
        suspended_ms() <= self.suspended_ms.load(Ordering::Acquire) + SUSPEND_TOLERANCE_MS
    }
}

/// Returns how old a quorum's acknowledgement may be for a read by lease: four fifths of the lease.
pub(crate) fn read_age(lease: Duration) -> Duration {
    lease * 4 / 5
}

/// The leader's side of a lease.
#[derive(Debug)]
pub(crate) struct LeaderLease {
    pub(crate) lease: Duration,
    pub(crate) demand: Arc<LeaseDemand>,
    /// Detects a machine suspend since the start of the last read round that confirmed this leader.
    pub(crate) suspend_detector: SuspendDetector,
}

impl LeaderLease {
    pub(crate) fn new(lease: Duration, demand: Arc<LeaseDemand>) -> Self {
        Self { lease, demand, suspend_detector: SuspendDetector::since_now() }
    }

    /// Returns whether the lease is valid. If so, the map contains every write acknowledged before this call.
    /// If not, a read round may still find it valid, since openraft may know of newer acknowledgements.
    pub(crate) fn is_valid(&self, leadership: &Leadership) -> bool {
        let since = self.demand.record_read();
        let now = Instant::now();
        let Some((leader, age)) = leadership.acknowledged() else { return false };

        // The age was measured after `now`, so the append was sent at this time or slightly later.
        let Some(sent) = now.checked_sub(age) else { return false };
        // Appends sent before `since` may not have requested a lease.
        let age_max = read_age(self.demand.promised_since(sent)).min(now.duration_since(since));

        // The other conditions are checked after the time was read, so that they cover everything that
        // happened before.
        age < age_max
            && leadership.applied.clock.leads(&leader)
            && self.suspend_detector.no_suspend_since()
            && self.demand.is_unbroken(since)
            && !self.demand.is_transferred(leader)
    }
}

/// The leases that a voter has promised to any leader of its group.
#[derive(Debug)]
pub(crate) struct LeasePromises {
    lease: Duration,
    state: Mutex<PromiseState>,
}

#[derive(Debug)]
struct PromiseState {
    until: Option<Instant>,
    /// The number of permitted votes that openraft has not yet decided on.
    pending_votes: usize,
}

impl LeasePromises {
    /// Creates promises that last for `lease` each. A voter that restarted may have made some before, which
    /// end at `until` at the latest.
    pub(crate) fn new(lease: Duration, until: Option<Instant>) -> Self {
        Self { lease, state: Mutex::new(PromiseState { until, pending_votes: 0 }) }
    }

    /// Promises a lease from now on, for an append that requests one and is about to reach openraft. Returns
    /// `false` while a vote is pending; the append must then be rejected.
    #[must_use]
    pub(crate) fn promise(&self) -> bool {
        let mut state = self.state.lock();
        if state.pending_votes > 0 {
            return false;
        }
        state.until = state.until.max(Some(Instant::now() + self.lease));
        true
    }

    /// Returns when the last promise ends, or `None` if none is in force.
    pub(crate) fn until(&self) -> Option<Instant> {
        self.state.lock().expires_at()
    }

    /// Permits a vote, for this replica or another, even if openraft believes that a lease is promised.
    /// Returns `None` if one really is.
    pub(crate) fn permit_vote(self: &Arc<Self>) -> Option<VotePermit> {
        let mut state = self.state.lock();
        if state.expires_at().is_some() {
            return None;
        }
        state.pending_votes += 1;
        Some(VotePermit(self.clone()))
    }
}

impl PromiseState {
    /// Returns when the last promise ends, unless it has run out.
    fn expires_at(&self) -> Option<Instant> {
        mutant!(BreakPromise => return None);
        self.until.filter(|until| Instant::now() < *until)
    }
}

/// Permission to vote despite openraft's lease. Must be kept until openraft has decided on the vote.
#[derive(Debug)]
pub(crate) struct VotePermit(Arc<LeasePromises>);

impl Drop for VotePermit {
    fn drop(&mut self) {
        self.0.state.lock().pending_votes -= 1;
    }
}

/// Tracks whether a leader requests leases from its voters, and for how long they promise them.
#[derive(Debug)]
pub(crate) struct LeaseDemand {
    /// This node's own lease. The leader never trusts a longer promise, because its own vote counts too.
    lease: Duration,
    state: RwLock<DemandState>,
    /// The highest commit index that any append has contained.
    announced_commit: AtomicU64,
}

#[derive(Debug)]
struct DemandState {
    /// The time since which every append has requested a lease.
    since: Option<Instant>,
    /// The time of the last lease read, to within `LEASE_DEMAND_PRECISION`.
    last: Instant,
    /// The last leadership that was transferred. Its leases must no longer be trusted.
    transferred: Option<LeaderId>,
    /// Each promised duration that is shorter than this node's lease, with the time at which a response last
    /// stated it.
    short_promises: BTreeMap<Duration, Instant>,
}

impl LeaseDemand {
    pub(crate) fn new(lease: Duration) -> Self {
        let state = DemandState {
            since: None,
            last: Instant::now(),
            transferred: None,
            short_promises: BTreeMap::new(),
        };
        Self { lease, state: RwLock::new(state), announced_commit: AtomicU64::new(0) }
    }

    /// Records the duration that a replica has promised in a response. Must be called before openraft sees
    /// that response, because openraft then counts it as an acknowledgement.
    pub(crate) fn record_promise(&self, promised: Duration) {
        mutant!(TrustOwnLease => return);
        if promised < self.lease {
            self.state.write().short_promises.insert(promised, Instant::now());
        }
    }

    /// Returns the duration that every response since `sent` has promised. The acknowledgements of the
    /// requests that were sent from that time on are among those responses.
    pub(crate) fn promised_since(&self, sent: Instant) -> Duration {
        for (&promised, &received) in &self.state.read().short_promises {
            if received >= sent {
                return promised;
            }
        }
        self.lease
    }

    /// Records a commit index. Must be called before any follower learns of it.
    pub(crate) fn announce_commit(&self, index: u64) {
        self.announced_commit.fetch_max(index, Ordering::AcqRel);
    }

    pub(crate) fn announced_commit(&self) -> u64 {
        self.announced_commit.load(Ordering::Acquire)
    }

    /// Records a lease read. Returns the time since which every append has requested a lease.
    pub(crate) fn record_read(&self) -> Instant {
        let DemandState { since, last, .. } = *self.state.read();
        if let Some(since) = since
            && last.elapsed() < LEASE_DEMAND_PRECISION
        {
            return since;
        }
        let mut state = self.state.write();
        state.last = Instant::now();
        let last = state.last;
        *state.since.get_or_insert(last)
    }

    /// Returns whether the next append must request a lease. Ends the demand if there was no lease read
    /// recently.
    pub(crate) fn requests_lease(&self) -> bool {
        let mut state = self.state.write();
        if state.last.elapsed() >= LEASE_DEMAND_DURATION {
            state.since = None;
        }
        state.since.is_some()
    }

    /// Returns whether every append sent from `since` on has requested a lease. `since` comes from
    /// [`Self::record_read`].
    pub(crate) fn is_unbroken(&self, since: Instant) -> bool {
        self.state.read().since == Some(since)
    }

    /// Records a leadership transfer. Must be called before any voter learns of it.
    pub(crate) fn record_transfer(&self, leader: LeaderId) {
        let mut state = self.state.write();
        state.transferred = state.transferred.max(Some(leader));
    }

    /// Returns whether this leadership, or a later one of this node, was transferred.
    pub(crate) fn is_transferred(&self, leader: LeaderId) -> bool {
        mutant!(LeaseDuringTransfer => return false);
        self.state.read().transferred >= Some(leader)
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

    #[cfg(feature = "simulation")]
    #[test]
    fn suspend_is_detected_until_a_later_round_renews_the_detector() {
        use std::rc::Rc;

        use quorate_primitives::simulation::{Fixed, enter};

        // `Fixed` simulates the clocks. Its value is also the time for which the machine has been
        // suspended, in ms.
        let _before = enter(Rc::new(Fixed(0)));
        let detector = SuspendDetector::since_now();
        let earlier_round = SuspendDetector::since_now();
        assert!(detector.no_suspend_since());

        let _after = enter(Rc::new(Fixed(SUSPEND_TOLERANCE_MS + 1)));
        assert!(!detector.no_suspend_since());
        detector.renew(&earlier_round);
        assert!(!detector.no_suspend_since(), "a round that began before the suspend proves nothing");
        detector.renew(&SuspendDetector::since_now());
        assert!(detector.no_suspend_since());
    }

    #[test]
    fn vote_hold_off_lasts_one_lease_after_restart() {
        let now = Instant::now();
        let hour = Duration::from_secs(3600);
        let hold_off = |lease| VoteHoldOff::after_restart(now, lease, LeaseTerms::unchanged(lease));
        assert!(hold_off(hour).is_active());
        assert!(!hold_off(Duration::ZERO).is_active());
        assert_eq!(hold_off(hour).until(), Some(now + hour), "opening may take long");
        assert!(!VoteHoldOff::none().is_active());
    }

    #[test]
    fn vote_hold_off_covers_the_longer_lease_of_an_earlier_process() {
        let now = Instant::now();
        let terms = LeaseTerms { promised: LEASE, earlier_promises_end: now + 2 * LEASE };
        assert_eq!(VoteHoldOff::after_restart(now, LEASE, terms).until(), Some(now + 2 * LEASE));
    }

    #[tokio::test(start_paused = true)]
    async fn leader_trusts_the_shortest_promise_since_an_append_was_sent() {
        let demand = LeaseDemand::new(LEASE);
        let mut sent = Vec::new();
        for promised in [LEASE / 4, LEASE / 2, LEASE * 2] {
            sent.push(Instant::now());
            demand.record_promise(promised);
            advance(LEASE / 10).await;
        }

        // The last promise is longer than the leader's own lease, which caps it.
        let trusted: Vec<Duration> = sent.into_iter().map(|sent| demand.promised_since(sent)).collect();
        assert_eq!(trusted, [LEASE / 4, LEASE / 2, LEASE]);
    }

    const LEASE: Duration = Duration::from_millis(500);

    async fn advance(time: Duration) {
        tokio::time::advance(time).await;
    }

    #[tokio::test(start_paused = true)]
    async fn no_vote_is_permitted_until_all_promises_expire() {
        let promises = Arc::new(LeasePromises::new(LEASE, None));
        assert!(promises.permit_vote().is_some(), "nothing was promised");
        assert!(promises.promise());
        advance(LEASE / 2).await;
        assert!(promises.promise());
        advance(LEASE - Duration::from_millis(1)).await;
        assert!(promises.permit_vote().is_none() && promises.until().is_some());
        advance(Duration::from_millis(1)).await;
        assert!(promises.permit_vote().is_some() && promises.until().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn promises_from_before_a_restart_are_honoured() {
        let promises = Arc::new(LeasePromises::new(LEASE, Some(Instant::now() + LEASE)));
        advance(LEASE - Duration::from_millis(1)).await;
        assert!(promises.permit_vote().is_none());
        advance(Duration::from_millis(1)).await;
        assert!(promises.permit_vote().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn no_lease_is_promised_while_a_vote_is_pending() {
        let promises = Arc::new(LeasePromises::new(LEASE, None));
        let first = promises.permit_vote();
        let second = promises.permit_vote();
        assert!(first.is_some() && !promises.promise());
        drop(first);
        assert!(!promises.promise(), "another vote is still pending");
        drop(second);
        assert!(promises.promise() && promises.permit_vote().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn lease_demand_expires_and_restarts() {
        // Appends request a lease only for `LEASE_DEMAND_DURATION` after a lease read. `requests_lease`
        // stands for an append, and `since` is the time from which every append has requested one.
        let demand = LeaseDemand::new(LEASE);
        assert!(!demand.requests_lease(), "there has been no lease read");
        let since = demand.record_read();
        advance(LEASE_DEMAND_DURATION / 2).await;
        assert!(demand.requests_lease() && demand.record_read() == since && demand.is_unbroken(since));
        advance(LEASE_DEMAND_DURATION).await;
        assert_eq!(demand.record_read(), since, "late, but no append was sent meanwhile");
        advance(LEASE_DEMAND_DURATION).await;
        assert!(!demand.requests_lease() && !demand.is_unbroken(since));
        assert!(demand.record_read() > since && !demand.is_unbroken(since));
    }

    #[tokio::test]
    async fn transfer_invalidates_only_that_leaderships_lease() {
        let demand = LeaseDemand::new(LEASE);
        let [first, second] = [3, 5].map(|term| LeaderId { term, node_id: 1 });
        assert!(!demand.is_transferred(first));
        demand.record_transfer(first);
        assert!(demand.is_transferred(first) && !demand.is_transferred(second));
        demand.record_transfer(second);
        assert!(demand.is_transferred(first) && demand.is_transferred(second));
    }
}
