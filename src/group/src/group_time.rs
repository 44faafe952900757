//! Group time: the leader's clock of one group, as every replica estimates it. The leader stamps each log
//! entry with it, and it alone determines when keys expire.
//!
//! Group time is this machine's boot clock (which is monotonic, and counts suspends) plus an offset. The
//! leader's appends carry its time, and a replica adjusts its offset to them: forwards at once, and
//! backwards only as fast as clocks drift. So the drift between two boot clocks does not add up, and a
//! message or an entry that arrives late cannot undo the time that has passed. A replica that becomes
//! leader continues from its estimate. If it has none, because no leader has reached it since it started,
//! it adds the wall-clock time since the last entry.
//!
//! An entry also carries the leader's wall clock, with which the state machine converts Unix times, such as
//! that of `EXPIREAT`, to group time and back. That clock is reported as group time plus a constant. Each
//! leader adopts the constant from the log, and changes it only if its own wall clock disagrees. A Unix
//! time is thus read back exactly, although clocks jitter and a failover shifts group time.

use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::{Mutex, RwLock};
use quorate_primitives::mutant;
use quorate_primitives::time::{BootTime, GroupTime, UnixTime};
use quorate_runtime::clock::{boot_ms, wall_ms};
use quorate_state::map::TtlMap;
use raft_store::types::LeaderId;

use crate::limits::{
    CLOCK_RECENT_PERIOD_MS, CLOCK_SLEW_DIVISOR, CLOCK_SLEW_PERIOD_MS_MAX, WALL_CLOCK_TOLERANCE_MS,
};

const UNSET: i64 = i64::MIN;

/// This replica's estimate of the group leader's clock.
#[derive(Debug)]
pub(crate) struct GroupClock {
    /// Group time minus the boot clock, in ms, or [`UNSET`] before any time was received.
    offset: AtomicI64,
    /// When the offset was last adjusted to a leader's clock, which may be this node's. Before that, the
    /// offset comes from old entries and does not include the time since.
    adjusted_at_ms: Mutex<Option<BootTime>>,
    /// The offsets in the latest messages of other leaders. `None` while this node's own clock is the source.
    recent: Mutex<Option<RecentOffsets>>,
    /// This node's latest leader id whose first entry is applied. From then on, this node's clock defines
    /// group time.
    led: RwLock<Option<LeaderId>>,
    /// How far the wall clock in this leader's entries is ahead of group time, in ms.
    unix_offset_ms: AtomicI64,
}

impl GroupClock {
    pub(crate) fn new() -> Self {
        Self {
            offset: AtomicI64::new(UNSET),
            adjusted_at_ms: Mutex::new(None),
            recent: Mutex::new(None),
            led: RwLock::new(None),
            unix_offset_ms: AtomicI64::new(0),
        }
    }

    /// Returns the estimated time on the leader's clock, or 0 before any time was received.
    pub(crate) fn now_ms(&self) -> GroupTime {
        match self.offset.load(Ordering::Acquire) {
            UNSET => GroupTime::ZERO,
            offset => GroupTime::from_ms(boot_ms().as_ms().saturating_add_signed(offset)),
        }
    }

    /// Returns the group time and the wall clock for a new entry of this leader, in ms.
    pub(crate) fn entry_times(&self) -> (GroupTime, UnixTime) {
        let time_ms = self.now_ms();
        let unix_ms = time_ms.to_unix(self.unix_offset_ms.load(Ordering::Relaxed));
        let wall_ms = wall_ms();
        if unix_ms.ms_apart(wall_ms) <= WALL_CLOCK_TOLERANCE_MS {
            return (time_ms, unix_ms);
        }
        // The wall clock seems to have stepped. If this thread was paused between the two clock readings, the
        // difference comes from the pause instead, so the offset is kept.
        if self.now_ms().ms_apart(time_ms) > 1 {
            return (time_ms, unix_ms);
        }
        self.unix_offset_ms.store(wall_ms.offset_from(time_ms), Ordering::Relaxed);
        (time_ms, wall_ms)
    }

    /// Returns whether this node, as leader `leader`, may timestamp entries with its own clock. It may once
    /// all entries from earlier terms are applied.
    pub(crate) fn leads(&self, leader: &LeaderId) -> bool {
        *self.led.read() >= Some(*leader)
    }

    /// Returns the time that this leader sends to its followers. Returns `None` until the clock has been
    /// adjusted to a leader's, because it may not include the time for which the node was down.
    pub(crate) fn synchronized_ms(&self) -> Option<GroupTime> {
        self.adjusted_at_ms.lock().map(|_| self.now_ms())
    }

    /// Like [`Self::synchronized_ms`], but on a follower only the messages of the last few seconds count. The
    /// result can therefore go back, so it must not decide when anything expires.
    pub(crate) fn recent_time(&self) -> Option<GroupTime> {
        let Some(recent) = *self.recent.lock() else { return self.synchronized_ms() };
        let offset = recent.current.max(recent.previous);
        Some(GroupTime::from_ms(boot_ms().as_ms().saturating_add_signed(offset)))
    }

    /// Adjusts the clock to the time in a message of `leader`, which this replica has accepted.
    pub(crate) fn follow(&self, leader: &LeaderId, reading: ClockReading) {
        let mut adjusted_at_ms = self.adjusted_at_ms.lock();
        if self.leads(leader) {
            return;
        }

        let mut recent = self.recent.lock();
        *recent = Some(RecentOffsets::after(*recent, reading));

        // The first reading replaces the offset. Later ones may lower it only by `slew_ms`, which grows
        // with the time since the last adjustment.
        let Some(last_ms) = *adjusted_at_ms else {
            *adjusted_at_ms = Some(reading.received_at_ms);
            return self.offset.store(reading.offset(), Ordering::Release);
        };
        let elapsed_ms = reading.received_at_ms.ms_since(last_ms).min(CLOCK_SLEW_PERIOD_MS_MAX);
        let slew_ms = elapsed_ms / CLOCK_SLEW_DIVISOR;
        if slew_ms > 0 {
            *adjusted_at_ms = Some(reading.received_at_ms);
        }
        let adjust = |offset: i64| Some(reading.offset().max(offset.saturating_sub_unsigned(slew_ms)));
        // The update cannot fail, because `adjust` always returns a value.
        let _ = self.offset.try_update(Ordering::AcqRel, Ordering::Acquire, adjust);
    }

    /// Makes this clock the source of group time. Called once `map` has all entries from earlier terms.
    pub(crate) fn lead(&self, leader: &LeaderId, map: &TtlMap) {
        let mut adjusted_at_ms = self.adjusted_at_ms.lock();
        let recorded = Recorded { time_ms: map.time_ms(), wall_ms: map.wall_ms() };
        self.advance_to(recorded.resume_time(adjusted_at_ms.is_some(), wall_ms()));
        self.unix_offset_ms.store(recorded.wall_ms.offset_from(recorded.time_ms), Ordering::Relaxed);
        *adjusted_at_ms = Some(boot_ms());
        *self.recent.lock() = None;
        let mut led = self.led.write();
        *led = (*led).max(Some(*leader));
    }

    /// Keeps the clock from falling behind the timestamp of an applied entry of `leader`. The entry may be
    /// old, so it never sets the clock back.
    pub(crate) fn observe_entry(&self, leader: &LeaderId, time_ms: GroupTime) {
        // `mutant!` marks a deliberate bug, which only the tests of the fault checkers enable.
        if mutant!(OldEntrySetsClockBack) && time_ms > GroupTime::ZERO && !self.leads(leader) {
            self.offset.store(ClockReading::received_now(time_ms).offset(), Ordering::Release);
        }
        self.advance_to(time_ms);
    }

    fn advance_to(&self, time_ms: GroupTime) {
        if time_ms > GroupTime::ZERO {
            self.offset.fetch_max(ClockReading::received_now(time_ms).offset(), Ordering::AcqRel);
        }
    }
}

/// The time in a leader's message, and when that arrived.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClockReading {
    time_ms: GroupTime,
    /// When the message arrived.
    received_at_ms: BootTime,
}

impl ClockReading {
    pub(crate) fn received_now(time_ms: GroupTime) -> Self {
        Self { time_ms, received_at_ms: boot_ms() }
    }

    fn offset(self) -> i64 {
        self.time_ms.as_ms() as i64 - self.received_at_ms.as_ms() as i64
    }
}

/// The highest offsets among a leader's messages in two consecutive periods. The highest offset belongs to
/// the message with the shortest delay. A period ends only when a message arrives, so the backlog of old
/// messages after a pause is still outweighed by those from before it.
#[derive(Debug, Clone, Copy)]
struct RecentOffsets {
    current: i64,
    previous: i64,
    /// When the current period began.
    since: BootTime,
}

impl RecentOffsets {
    fn after(before: Option<Self>, reading: ClockReading) -> Self {
        let offset = reading.offset();
        match before {
            Some(before) if reading.received_at_ms.ms_since(before.since) < CLOCK_RECENT_PERIOD_MS => {
                Self { current: before.current.max(offset), ..before }
            }
            _ => {
                let previous = before.map_or(offset, |before| before.current);
                Self { current: offset, previous, since: reading.received_at_ms }
            }
        }
    }
}

/// Group time and the wall clock that was recorded with it.
#[derive(Debug, Clone, Copy)]
struct Recorded {
    time_ms: GroupTime,
    wall_ms: UnixTime,
}

impl Recorded {
    /// Returns the minimum group time for a new leader. A new group starts at the wall clock. A synchronized
    /// clock has kept running during any outage. Otherwise time advances by the wall-clock gap since the last
    /// entry, and never backwards; this is the only place where a wall clock moves group time.
    fn resume_time(self, is_synchronized: bool, wall_ms: UnixTime) -> GroupTime {
        match (self.time_ms, is_synchronized) {
            (GroupTime::ZERO, _) => wall_ms.as_group_time(),
            (time_ms, true) => time_ms,
            (time_ms, false) => time_ms.plus_ms(wall_ms.ms_since(self.wall_ms)),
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
        map.apply(&BatchBuilder::new().finish(GroupTime::from_ms(time_ms), UnixTime::from_ms(wall_ms)))
            .unwrap();
        map
    }

    #[test]
    fn wall_clock_step_does_not_move_time_at_failover() {
        let recorded = Recorded { time_ms: GroupTime::from_ms(1000), wall_ms: UnixTime::from_ms(5000) };

        // The first argument says whether the replica's clock is synchronized with an earlier leader's. The
        // second is the wall clock.
        assert_eq!(
            recorded.resume_time(true, UnixTime::from_ms(5000 + 1000 * HOUR)),
            GroupTime::from_ms(1000)
        );
        assert_eq!(recorded.resume_time(true, UnixTime::ZERO), GroupTime::from_ms(1000));
    }

    #[test]
    fn full_outage_counts_once_and_never_backwards() {
        let recorded = Recorded { time_ms: GroupTime::from_ms(1000), wall_ms: UnixTime::from_ms(5000) };
        assert_eq!(
            recorded.resume_time(false, UnixTime::from_ms(5000 + HOUR)),
            GroupTime::from_ms(1000 + HOUR)
        );
        assert_eq!(recorded.resume_time(false, UnixTime::from_ms(4000)), GroupTime::from_ms(1000));
    }

    fn assert_about(clock: &GroupClock, expected_ms: u64) {
        let now_ms = clock.now_ms();
        assert!(
            now_ms.ms_apart(GroupTime::from_ms(expected_ms)) < 60_000,
            "{now_ms} instead of {expected_ms}"
        );
    }

    const OTHER: LeaderId = LeaderId { term: 1, node_id: 2 };
    const OWN: LeaderId = LeaderId { term: 2, node_id: 1 };

    #[test]
    fn survivor_of_an_outage_keeps_its_time_despite_old_entries_and_messages() {
        let clock = GroupClock::new();

        // The clock is at 11 h. Neither a message nor an entry from 10 h may set it back, and the 5 h of
        // wall time since the last entry must not be added.
        clock.follow(&OTHER, ClockReading::received_now(GroupTime::from_ms(11 * HOUR)));
        clock.follow(
            &OTHER,
            ClockReading { time_ms: GroupTime::from_ms(10 * HOUR), received_at_ms: boot_ms().plus_ms(HOUR) },
        );
        clock.observe_entry(&OTHER, GroupTime::from_ms(10 * HOUR));
        clock.lead(&OWN, &map_at(10 * HOUR, wall_ms().minus_ms(5 * HOUR).as_ms()));
        assert_about(&clock, 11 * HOUR);
    }

    #[test]
    fn restarted_replica_counts_the_outage_unless_a_leader_has_sent_its_time() {
        let clock = GroupClock::new();
        clock.observe_entry(&OTHER, GroupTime::from_ms(HOUR));
        assert_eq!(clock.synchronized_ms(), None);
        clock.lead(&OWN, &map_at(HOUR, wall_ms().minus_ms(10 * HOUR).as_ms()));
        assert_about(&clock, 11 * HOUR);
        assert!(clock.synchronized_ms().is_some() && clock.leads(&OWN) && !clock.leads(&LeaderId::new(3, 1)));

        // A former leader's message no longer moves the clock of a replica that has led since.
        clock.follow(&OTHER, ClockReading::received_now(GroupTime::from_ms(20 * HOUR)));
        assert_about(&clock, 11 * HOUR);
    }

    #[test]
    fn leader_keeps_the_unix_offset_of_the_log_unless_its_wall_clock_disagrees() {
        let offset_after_failover = |logged_wall_ms: u64| {
            let clock = GroupClock::new();
            clock.follow(&OTHER, ClockReading::received_now(GroupTime::from_ms(HOUR)));
            clock.lead(&OWN, &map_at(HOUR, logged_wall_ms));
            let (time_ms, wall_ms) = clock.entry_times();
            wall_ms.offset_from(time_ms).cast_unsigned().abs_diff(logged_wall_ms - HOUR)
        };
        // An attempt during which the thread was paused says nothing.
        assert!(
            (0..100)
                .any(|_| offset_after_failover(wall_ms().minus_ms(WALL_CLOCK_TOLERANCE_MS / 2).as_ms()) == 0)
        );
        assert!((0..100).any(|_| offset_after_failover(wall_ms().minus_ms(HOUR).as_ms()) >= HOUR - 1));
    }

    #[test]
    fn recent_time_ignores_a_late_message_and_forgets_a_jump_of_the_boot_clock() {
        let mut recent = None;
        let mut offset_after = |time_ms: u64, received_at_ms: u64| {
            let (time_ms, received_at_ms) = (GroupTime::from_ms(time_ms), BootTime::from_ms(received_at_ms));
            let after = RecentOffsets::after(recent, ClockReading { time_ms, received_at_ms });
            recent = Some(after);
            after.current.max(after.previous)
        };
        assert_eq!(offset_after(5_000, 0), 5_000);

        // The process pauses for a minute, and then finds an old message before a current one.
        assert_eq!(offset_after(5_100, 60_000), 5_000);
        assert_eq!(offset_after(65_000, 60_000), 5_000);

        // The boot clock jumps an hour ahead.
        assert_eq!(offset_after(65_100, 60_100 + HOUR), 5_000);
        let later_ms = 60_100 + CLOCK_RECENT_PERIOD_MS;
        assert_eq!(offset_after(5_000 + later_ms, later_ms + HOUR), 5_000 - HOUR as i64);
    }

    #[test]
    fn drift_is_corrected_however_often_messages_arrive() {
        for interval_ms in [1, 50, 200] {
            let clock = GroupClock::new();
            let start_ms = boot_ms();
            let mut last = ClockReading { time_ms: GroupTime::from_ms(HOUR), received_at_ms: start_ms };
            for elapsed_ms in (0..100_000).step_by(interval_ms) {
                // The leader's clock is 4 % slower.
                last = ClockReading {
                    time_ms: GroupTime::from_ms(HOUR + elapsed_ms * 24 / 25),
                    received_at_ms: start_ms.plus_ms(elapsed_ms),
                };
                clock.follow(&OTHER, last);
            }
            assert!(clock.offset.load(Ordering::Acquire) - last.offset() <= 1, "every {interval_ms} ms");
        }
    }
}
