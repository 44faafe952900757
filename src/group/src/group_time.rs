//! Group time: the leader's clock of one group, as every replica estimates it, and the ticks that move it.
//!
//! Leader time is this machine's boot clock plus an offset. Each applied entry carries its leader's time, and a replica sets
//! its offset by the last one. So an entry that arrives late only makes the estimate late, and the drift between two boot
//! clocks does not add up. A replica that becomes leader continues from the last leader time it received plus the time since.
//! So a failover never skips ahead, and group time never goes back.
//!
//! While the group holds deadlines, its leader proposes a tick when the earliest one is due, and at least every
//! [`TICK_INTERVAL`]. An applied entry removes a bounded number of due keys. If some are left, the next tick follows
//! [`TICK_PAUSE_MIN`] after the one before was applied. So `n` expired keys are gone after at most
//! `n / EXPIRED_REMOVED_PER_ENTRY` ticks. Faster ticks would only delay writes, each of which removes due keys as well.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::RwLock;
use quorate_state::map::TtlMap;
use quorate_util::clock::{boot_ms, wall_ms};
use raft_store::types::LeaderId;
use tokio::time::Instant;

use crate::election::leadership::Leadership;
use crate::limits::{TICK_INTERVAL, TICK_PAUSE_MIN, TICK_RETRY};
use crate::propose::{Batch, Batcher};

const UNSET: i64 = i64::MIN;

/// This replica's estimate of the group leader's clock.
#[derive(Debug)]
pub(crate) struct GroupClock {
    offset: AtomicI64,
    /// Whether any leader was alive since this process started, including this node.
    has_seen_leader: AtomicBool,
    /// The largest group time received.
    received_ms: AtomicU64,
    /// This node's latest leader id whose first entry is applied. From then on, this node's clock defines
    /// group time.
    led: RwLock<Option<LeaderId>>,
}

impl GroupClock {
    pub(crate) fn new() -> Self {
        Self {
            offset: AtomicI64::new(UNSET),
            has_seen_leader: AtomicBool::new(false),
            received_ms: AtomicU64::new(0),
            led: RwLock::new(None),
        }
    }

    /// Returns the estimated time on the leader's clock, in ms, or 0 before any time was received.
    pub(crate) fn now_ms(&self) -> u64 {
        match self.offset.load(Ordering::Acquire) {
            UNSET => 0,
            offset => boot_ms().saturating_add_signed(offset),
        }
    }

    /// Returns whether this node, as leader `leader`, may timestamp entries with its own clock. It may once
    /// all entries from earlier terms are applied.
    pub(crate) fn leads(&self, leader: &LeaderId) -> bool {
        *self.led.read() >= Some(*leader)
    }

    /// Records that another node is a live leader. That leader has accounted for any outage of the whole
    /// group.
    pub(crate) fn observe_other_leader(&self) {
        self.has_seen_leader.store(true, Ordering::Release);
    }

    /// Makes this clock the source of group time. Called once `map` has all entries from earlier terms.
    pub(crate) fn lead(&self, leader: &LeaderId, map: &TtlMap) {
        let recorded = Recorded { time_ms: map.time_ms(), wall_ms: map.wall_ms() };
        self.advance_to(recorded.resume_time(self.has_seen_leader.load(Ordering::Acquire), wall_ms()));
        // An outage of the whole group counts only once, and this node has now accounted for it.
        self.has_seen_leader.store(true, Ordering::Release);
        let mut led = self.led.write();
        *led = (*led).max(Some(*leader));
    }

    /// Sets the clock from the timestamp of an applied entry of `leader`. An entry that did not advance group
    /// time is ignored, because it has no timestamp of its own. This node's own entries are ignored too,
    /// since its clock is ahead of them.
    pub(crate) fn observe_entry(&self, leader: &LeaderId, time_ms: u64) {
        if time_ms > self.received_ms.fetch_max(time_ms, Ordering::AcqRel) && !self.leads(leader) {
            self.offset.store(offset_of(time_ms), Ordering::Release);
        }
    }

    fn advance_to(&self, time_ms: u64) {
        if time_ms > 0 {
            self.offset.fetch_max(offset_of(time_ms), Ordering::AcqRel);
        }
    }
}

fn offset_of(time_ms: u64) -> i64 {
    time_ms as i64 - boot_ms() as i64
}

/// Group time and the wall clock that was recorded with it.
#[derive(Debug, Clone, Copy)]
struct Recorded {
    time_ms: u64,
    wall_ms: u64,
}

impl Recorded {
    /// Returns the minimum group time for a new leader. A new group starts at the wall clock. If all leaders
    /// were down, time advances by the wall-clock gap since the last entry, only once and never backwards;
    /// this is the only place where a wall clock moves group time. If any leader was alive meanwhile, it has
    /// already accounted for the gap.
    fn resume_time(self, has_seen_leader: bool, wall_ms: u64) -> u64 {
        match (self.time_ms, has_seen_leader) {
            (0, _) => wall_ms,
            (time_ms, true) => time_ms,
            (time_ms, false) => time_ms.saturating_add(wall_ms.saturating_sub(self.wall_ms)),
        }
    }
}

/// Proposes ticks, which expire keys, while this replica leads and any key has a TTL. Never returns.
pub(crate) async fn tick(leadership: Leadership, batcher: Batcher) {
    let applied = leadership.applied.clone();
    let mut earliest = Instant::now();
    loop {
        let Some(deadline) = applied.deadline() else {
            applied.deadline_closer.notified().await;
            continue;
        };
        if leadership.current().is_err() {
            tokio::time::sleep(TICK_INTERVAL).await;
            continue;
        }
        let due_in = Duration::from_millis(deadline.saturating_sub(applied.clock.now_ms()));
        let due_at = (Instant::now() + due_in.min(TICK_INTERVAL)).max(earliest);
        tokio::select! {
            () = tokio::time::sleep_until(due_at) => {
                leadership.quiescence.record_activity(&leadership.raft);
                let pause = if batcher.propose(Batch::tick()).await.is_ok() { TICK_PAUSE_MIN } else { TICK_RETRY };
                earliest = Instant::now() + pause;
            }
            () = applied.deadline_closer.notified() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft::vote::RaftLeaderId as _;
    use quorate_state::command::BatchBuilder;

    use super::*;

    const HOUR: u64 = 3_600_000;

    fn map_at(time_ms: u64, wall_ms: u64) -> TtlMap {
        let mut map = TtlMap::new();
        map.apply(&BatchBuilder::new().finish(time_ms, wall_ms)).unwrap();
        map
    }

    #[test]
    fn wall_clock_step_does_not_move_time_at_failover() {
        let recorded = Recorded { time_ms: 1000, wall_ms: 5000 };
        assert_eq!(recorded.resume_time(true, 5000 + 1000 * HOUR), 1000);
        assert_eq!(recorded.resume_time(true, 0), 1000);
    }

    #[test]
    fn full_outage_counts_once_and_never_backwards() {
        let recorded = Recorded { time_ms: 1000, wall_ms: 5000 };
        assert_eq!(recorded.resume_time(false, 5000 + HOUR), 1000 + HOUR);
        assert_eq!(recorded.resume_time(false, 4000), 1000);
    }

    #[test]
    fn follower_tracks_leader_time_and_leader_keeps_its_own() {
        let (clock, other, own) = (GroupClock::new(), LeaderId::new(1, 2), LeaderId::new(2, 1));
        assert_eq!(clock.now_ms(), 0);
        clock.observe_entry(&other, 10 * HOUR);
        // The other leader's clock runs slower than this one, so this one is set back.
        clock.offset.store(offset_of(20 * HOUR), Ordering::Release);
        clock.observe_entry(&other, 10 * HOUR);
        assert!(clock.now_ms() >= 20 * HOUR, "an entry without a stamp of its own says nothing new");
        clock.observe_entry(&other, 10 * HOUR + 1);
        let follows = clock.now_ms();
        assert!((10 * HOUR..10 * HOUR + 60_000).contains(&follows), "{follows}");
        clock.lead(&own, &map_at(11 * HOUR, wall_ms()));
        clock.observe_entry(&own, 10 * HOUR);
        let leads = clock.now_ms();
        assert!((11 * HOUR..11 * HOUR + 60_000).contains(&leads), "{leads}");
    }

    #[test]
    fn clock_is_authoritative_only_from_its_own_leadership() {
        let clock = GroupClock::new();
        clock.observe_other_leader();
        let (old, new) = (LeaderId::new(4, 1), LeaderId::new(5, 1));
        clock.lead(&old, &map_at(HOUR, wall_ms() - 10 * HOUR));
        assert!(clock.leads(&old) && !clock.leads(&new));
        let now = clock.now_ms();
        assert!((HOUR..HOUR + 60_000).contains(&now), "the other leader has accounted for the gap: {now}");
    }
}
