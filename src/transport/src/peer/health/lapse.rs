//! Detects a *lapse*: a short silence of a peer that has promised statuses at the *quick rate*
//! (`docs/design/consensus.md#failover`). Only fast elections act on a lapse.
//!
//! The silence is counted in *ticks* of one quick interval, which restart at each status. A pause of this
//! process therefore counts as one tick, however long it is. This module does no I/O: events and times are
//! arguments.

use std::time::Duration;

use tokio::time::Instant;

use crate::peer::options::{FALSE_ALARM_REMEMBERED, LAPSE_TICKS, SUSPECT_HEARTBEATS, quick_interval};

/// The detector of one peer's lapses.
#[derive(Debug, Default)]
pub(crate) struct LapseDetector {
    /// The end of the current tick. It is `None` unless the peer has promised the quick rate.
    next_tick: Option<Instant>,
    ticks_since_status: u32,
    /// The consecutive ticks for which the peer has been overdue and silent.
    silent_ticks: u32,
    /// Until when the peer's silences are no lapses, because one was a false alarm.
    ignored_until: Option<Instant>,
    has_lapsed: bool,
}

impl LapseDetector {
    pub(crate) fn has_lapsed(&self) -> bool {
        self.has_lapsed
    }

    pub(crate) fn next_tick(&self) -> Option<Instant> {
        self.next_tick
    }

    /// Records a status. `is_quick` says whether the next one is due within a tick.
    pub(crate) fn record_status(&mut self, is_quick: bool, heartbeat: Duration, now: Instant) {
        self.end_silence(now);
        self.ticks_since_status = 0;
        self.next_tick = is_quick.then(|| now + quick_interval(heartbeat));
    }

    /// Ends the tick that is due. `has_data` says whether anything else has arrived from the peer during it.
    /// Returns whether a lapse begins.
    pub(crate) fn tick(&mut self, has_data: bool, heartbeat: Duration, now: Instant) -> bool {
        let Some(due) = self.next_tick else { return false };
        let interval = quick_interval(heartbeat);

        // A timer's usual delay must not add up, but a late tick must not shorten the next.
        let is_late = now > due + interval / 5;
        self.next_tick = Some(if is_late { now } else { due } + interval);
        self.ticks_since_status += 1;

        // The peer may have run throughout the first tick, because no status was due before its end.
        if has_data {
            self.end_silence(now);
        } else if self.ticks_since_status > 1 {
            self.silent_ticks += 1;
        }

        // The detector stops once the peer is suspected anyway. It also stops if only the statuses are
        // missing, because nothing else is due in every tick.
        let is_suspected = interval * self.silent_ticks > heartbeat * (SUSPECT_HEARTBEATS + 1);
        if is_suspected || has_data && self.ticks_since_status > LAPSE_TICKS {
            *self = Self { ignored_until: self.ignored_until, ..Self::default() };
        }

        let begins = self.silent_ticks == LAPSE_TICKS && self.ignored_until.is_none_or(|until| until <= now);
        self.has_lapsed |= begins;
        begins
    }

    /// A silence that ends before the peer is suspected is a false alarm. An ignored one counts too, so a
    /// peer that keeps pausing causes no further lapse.
    fn end_silence(&mut self, now: Instant) {
        if std::mem::take(&mut self.silent_ticks) >= LAPSE_TICKS {
            self.ignored_until = Some(now + FALSE_ALARM_REMEMBERED);
        }
        self.has_lapsed = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::HEARTBEAT_DEFAULT;

    const MS: Duration = Duration::from_millis(1);

    /// A detector, and a clock that advances by milliseconds.
    struct Watch {
        detector: LapseDetector,
        now: Instant,
        has_data: bool,
    }

    impl Watch {
        fn new() -> Self {
            let mut watch = Self { detector: LapseDetector::default(), now: Instant::now(), has_data: false };
            watch.status(true);
            watch
        }

        fn status(&mut self, is_quick: bool) {
            self.detector.record_status(is_quick, HEARTBEAT_DEFAULT, self.now);
        }

        /// Lets time pass without a status. Returns after how many ms a lapse has begun, if one has.
        fn pass(&mut self, ms: u32) -> Option<u32> {
            let mut began = None;
            for passed in 1..=ms {
                self.now += MS;
                if self.detector.next_tick().is_some_and(|due| due <= self.now)
                    && self.detector.tick(std::mem::take(&mut self.has_data), HEARTBEAT_DEFAULT, self.now)
                {
                    assert_eq!(began.replace(passed), None);
                }
            }
            began
        }
    }

    #[test]
    fn lapse_begins_100_ms_after_a_status_was_due_and_ends_with_the_next() {
        let mut watch = Watch::new();
        assert_eq!(watch.pass(200), Some(125));
        assert!(watch.detector.has_lapsed());
        watch.status(true);
        assert!(!watch.detector.has_lapsed());
    }

    #[test]
    fn pause_of_under_100_ms_is_no_lapse_whenever_it_begins() {
        let mut watch = Watch::new();
        for since_status in 0..=25 {
            assert_eq!(watch.pass(since_status + 99), None);
            watch.status(true);
        }
        assert_eq!(watch.pass(200), Some(125), "none of them was a false alarm");
    }

    #[test]
    fn peer_without_the_quick_rate_has_no_lapse() {
        let mut watch = Watch::new();
        watch.status(false);
        assert_eq!((watch.pass(1000), watch.detector.next_tick()), (None, None));
    }

    #[test]
    fn data_restarts_the_silence_but_does_not_replace_the_statuses() {
        for (data_after, lapse_after) in [(10, Some(115)), (60, Some(115)), (110, None)] {
            let mut watch = Watch::new();
            assert_eq!(watch.pass(data_after), None);
            watch.has_data = true;
            assert_eq!(watch.pass(1000), lapse_after, "{data_after}");
        }
    }

    #[test]
    fn own_pause_counts_as_one_tick() {
        let mut watch = Watch::new();
        watch.now += 10_000 * MS;
        assert_eq!(watch.pass(200), Some(101));
    }

    #[test]
    fn false_alarm_is_remembered_until_a_minute_has_passed_without_another() {
        let mut watch = Watch::new();
        let mut lapses = Vec::new();
        for gap_s in [0, 1, 59, 59, 60] {
            watch.now += gap_s * 1000 * MS;
            watch.status(true);
            lapses.push(watch.pass(150).is_some());
            watch.status(true);
        }
        assert_eq!(lapses, [true, false, false, false, true]);
    }

    #[test]
    fn silence_that_leads_to_suspicion_is_no_false_alarm() {
        let mut watch = Watch::new();
        for _ in 0..2 {
            assert_eq!(watch.pass(600), Some(125));
            assert_eq!(watch.detector.next_tick(), None);
            watch.status(true);
        }
    }
}
