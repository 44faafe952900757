//! The failure detector of one peer. Each heartbeat interval without a sign of life counts as a miss,
//! unless the peer has announced that silence. `failure_detector_state` derives a state from the misses.
//!
//! Any data from the peer's event loop is such a sign. A *status*, the periodic message from the peer's
//! liveness thread, is weaker, because it takes another connection than calls do. It neither revives a
//! suspected peer, nor replaces a response that is due. In those cases this node requests a *pong*, an
//! empty frame on the connection that carries the calls.
//!
//! Idle peers send statuses at a slow rate, and announce the silence in between. A node that needs to
//! detect a failure quickly demands the *full rate*, one status per heartbeat interval.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, MissedTickBehavior};

use super::absence::DownPeers;
use super::failure_detector_state::{Health, PeerState};
use super::lapse::LapseDetector;
use super::liveness::is_recent;
use crate::limits::{MONITORED_FOR, STALL_MAX};
use crate::peer::context::{LastContact, TransportContext};
use crate::peer::options::{SLOW_STATUS_HEARTBEATS, SUSPECT_HEARTBEATS};
use crate::peer::routing::echo::Traffic;
use crate::peer::shared_state::TransportShared;

/// The failure detector of one peer. All connections of the peer share it.
#[derive(Debug)]
pub(crate) struct FailureDetector {
    last_contact: LastContact,
    /// The last stall notice that was accepted; see `record_status`.
    last_stall: LastContact,
    /// The last status that reported no stall.
    last_status: LastContact,
    /// When `monitor` last demanded the full rate.
    last_monitored: LastContact,
    silence: Mutex<Silence>,
    /// Whether anything was received in the current heartbeat interval, and since the last refused
    /// connection.
    fresh: AtomicBool,
    /// Whether the peer's state is `Alive`. Lets reads from the connection skip the lock.
    alive: AtomicBool,
    health: Mutex<Health>,
    pub(crate) traffic: Traffic,
    lapse: Mutex<LapseDetector>,
    /// Whether anything was received in the current tick of `lapse`.
    has_data_in_tick: AtomicBool,
    /// When this node last requested to send its own statuses at the quick rate.
    pub(crate) quick_rate_requested: LastContact,
}

/// What decides whether an interval without data from the peer's event loop counts as a miss.
#[derive(Debug, Default)]
struct Silence {
    /// Whether a status without a stall has arrived in the current interval.
    has_status: bool,
    /// The further intervals for which the peer has announced silence.
    excused: u32,
    /// The consecutive intervals with pending calls and without any data.
    waited: u32,
}

impl FailureDetector {
    pub(crate) fn new() -> Self {
        let health = Mutex::new(Health::unknown(Instant::now()));
        Self {
            last_contact: LastContact::default(),
            last_stall: LastContact::default(),
            last_status: LastContact::default(),
            last_monitored: LastContact::default(),
            silence: Mutex::default(),
            fresh: AtomicBool::new(false),
            alive: AtomicBool::new(false),
            health,
            traffic: Traffic::default(),
            lapse: Mutex::default(),
            has_data_in_tick: AtomicBool::new(false),
            quick_rate_requested: LastContact::default(),
        }
    }

    pub(crate) fn health(&self) -> Health {
        *self.health.lock()
    }

    /// Returns the time since anything was received, or `None` if nothing ever was.
    pub(crate) fn silent_for(&self, context: &TransportContext) -> Option<Duration> {
        self.last_contact.ago(context)
    }

    pub(crate) fn record_contact(&self, context: &TransportContext) {
        self.last_contact.record(context);
        self.fresh.store(true, Ordering::Release);
        self.has_data_in_tick.store(true, Ordering::Release);
        if !self.alive.load(Ordering::Acquire) {
            self.change(context, Health::record_contact);
        }
    }

    /// Records a status, which announces silence for the next `excused` intervals. A status with
    /// `is_stalled` is a stall notice: the peer runs, but its event loop is blocked. Such notices keep the
    /// peer alive only for [`STALL_MAX`] after the last contact. Otherwise a peer whose event loop is stuck
    /// forever would never be suspected.
    pub(crate) fn record_status(&self, context: &TransportContext, is_stalled: bool, excused: u32) {
        let mut silence = self.silence.lock();
        silence.has_status |= !is_stalled;
        silence.excused = excused;
        if !is_stalled {
            self.last_status.record(context);
        }
        if is_stalled && self.silent_for(context).is_some_and(|silent| silent < STALL_MAX) {
            self.last_stall.record(context);
            self.health.lock().record_stall();
        }
    }

    /// Records a status, periodic or extra, that has crossed the direct link. `is_quick` says whether its
    /// sender promises the quick rate.
    pub(crate) fn record_direct_status(&self, context: &TransportContext, is_quick: bool) {
        let mut lapse = self.lapse.lock();
        if is_quick && lapse.next_tick().is_none() {
            context.quick_rate.detector.notify_one();
        }
        lapse.record_status(is_quick, context.heartbeat, Instant::now());
    }

    /// Ends a tick of the lapse detector, if one is due. Returns when the next one is.
    pub(crate) fn quick_tick(&self, context: &TransportContext) -> Option<Instant> {
        let mut lapse = self.lapse.lock();
        let now = Instant::now();
        if lapse.next_tick()? <= now
            && lapse.tick(self.has_data_in_tick.swap(false, Ordering::AcqRel), context.heartbeat, now)
        {
            context.health_changed();
        }
        lapse.next_tick()
    }

    pub(crate) fn has_lapsed(&self) -> bool {
        self.lapse.lock().has_lapsed() && !self.has_data_in_tick.load(Ordering::Acquire)
    }

    /// Returns whether statuses without a stall still arrive, at the slow rate at least.
    pub(crate) fn receives_statuses(&self, context: &TransportContext) -> bool {
        let silence_max = context.heartbeat * (SLOW_STATUS_HEARTBEATS + SUSPECT_HEARTBEATS);
        self.last_status.ago(context).is_some_and(|ago| ago < silence_max)
    }

    /// Demands the full rate of statuses for [`MONITORED_FOR`].
    pub(crate) fn monitor(&self, context: &TransportContext) {
        self.last_monitored.record(context);
    }

    pub(crate) fn wants_full_rate(&self, context: &TransportContext) -> bool {
        self.wants_pong() || self.last_monitored.ago(context).is_some_and(|ago| ago < MONITORED_FOR)
    }

    pub(crate) fn wants_pong(&self) -> bool {
        self.health().is_overdue() || self.silence.lock().waited > 0
    }

    /// Shortens an announced silence, because this node has demanded the full rate.
    pub(crate) fn expect_status_in(&self, intervals: u32) {
        let mut silence = self.silence.lock();
        silence.excused = silence.excused.min(intervals);
    }

    pub(crate) fn is_stalled(&self, context: &TransportContext) -> bool {
        is_recent(&self.last_stall, context)
    }

    /// Records a refused connection. Also forgets any contact earlier in this interval, which would
    /// otherwise revive the peer when the interval ends.
    pub(crate) fn refused(&self, context: &TransportContext) {
        self.change(context, |health, now| {
            self.fresh.store(false, Ordering::Release);
            health.refused(now);
        });
    }

    /// Ends one heartbeat interval. If calls are pending, `response_in` is the round trip in intervals.
    /// Returns whether to connect to the peer even if no call needs it, because it is alive or was never
    /// tried.
    pub(crate) fn tick(&self, context: &TransportContext, response_in: Option<u32>) -> bool {
        let first = self.last_contact.ago(context).is_none() && self.health.lock().is_new();
        let mut silence = self.silence.lock();
        self.change(context, |health, now| {
            let has_data = self.fresh.swap(false, Ordering::AcqRel);
            let has_status = std::mem::take(&mut silence.has_status);
            let is_excused = !has_status && silence.excused > 0;
            silence.excused -= u32::from(is_excused);
            silence.waited = if response_in.is_some() && !has_data { silence.waited + 1 } else { 0 };

            // A status does not suffice if the peer is suspected, or if a response is later than the round
            // trip.
            let needs_data = health.state != PeerState::Alive || silence.waited > response_in.unwrap_or(0);
            if has_data {
                health.record_contact(now);
            } else if has_status && !needs_data {
                self.last_contact.record(context);
                health.record_contact(now);
            } else if needs_data || !is_excused {
                health.missed(now);
            }
        });
        first || self.alive.load(Ordering::Acquire)
    }

    fn change(&self, context: &TransportContext, by: impl FnOnce(&mut Health, Instant)) {
        let mut health = self.health.lock();
        let before = health.state;
        by(&mut health, Instant::now());
        let after = health.state;
        self.alive.store(after == PeerState::Alive, Ordering::Release);
        drop(health);
        if before != after {
            context.health_changed();
        }
    }
}

/// Advances the failure detectors once per heartbeat interval, and wakes the liveness thread to send the
/// statuses. Runs for as long as the transport lives.
///
/// The delay of each tick is recorded as event-loop lag; Raft's heartbeats are delayed by as much.
pub(crate) async fn run_heartbeats(shared: Arc<TransportShared>) {
    let mut interval = tokio::time::interval(shared.context.heartbeat);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut down_peers = DownPeers::default();
    loop {
        let due = interval.tick().await;
        shared.context.counters.event_loop_lag.lock().record(due.elapsed());
        shared.peers.count_silence(&shared.context);
        down_peers.disconnect_new(&shared);
        shared.context.event_loop.record_heartbeat(&shared.context);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::options::{QUIET_HEARTBEATS, Tuning};
    use crate::peer::wire::network_backend::Net;

    #[tokio::test]
    async fn only_consecutive_misses_count() {
        let context = TransportContext::new(1, Net::Tcp, Duration::from_secs(3600), Tuning::default());
        let detector = FailureDetector::new();
        for _ in 0..2 * SUSPECT_HEARTBEATS {
            detector.record_contact(&context);
            detector.tick(&context, None);
            for _ in 1..QUIET_HEARTBEATS {
                detector.tick(&context, None);
            }
            assert_eq!(detector.health().state, PeerState::Alive);
            assert!(!detector.health().is_quiet());
        }
        for _ in 0..SUSPECT_HEARTBEATS {
            detector.tick(&context, None);
        }
        assert!(detector.health().is_gone());
        detector.record_contact(&context);
        assert!(!detector.health().is_quiet(), "any contact resets the count");
    }

    /// Returns the number of intervals until a peer that has announced ten silent ones is suspected. `each`
    /// runs in every interval. It returns the round trip in intervals if calls are pending, and otherwise
    /// `None`.
    fn intervals_until_gone(
        each: impl Fn(&FailureDetector, &TransportContext) -> Option<u32>,
    ) -> Option<u32> {
        let context = TransportContext::new(1, Net::Tcp, Duration::from_secs(3600), Tuning::default());
        let detector = FailureDetector::new();
        detector.record_contact(&context);
        detector.record_status(&context, false, 10);
        detector.tick(&context, None);
        (1..100).find(|_| {
            detector.tick(&context, each(&detector, &context));
            detector.health().is_gone()
        })
    }

    #[tokio::test]
    async fn announced_silence_is_not_suspect_until_the_peer_is_needed() {
        assert_eq!(intervals_until_gone(|_, _| None), Some(10 + SUSPECT_HEARTBEATS));
        assert_eq!(intervals_until_gone(|_, _| Some(0)), Some(SUSPECT_HEARTBEATS));
        assert_eq!(intervals_until_gone(|_, _| Some(2)), Some(2 + SUSPECT_HEARTBEATS));
    }

    #[tokio::test]
    async fn statuses_do_not_hide_that_calls_get_no_response() {
        for (response_in, expected) in [(None, None), (Some(0), Some(SUSPECT_HEARTBEATS))] {
            let gone_after = intervals_until_gone(|detector, context| {
                detector.record_status(context, false, 0);
                response_in
            });
            assert_eq!(gone_after, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn statuses_are_received_from_a_peer_that_is_gone_unless_it_is_stalled() {
        let heartbeat = Duration::from_millis(100);
        let context = TransportContext::new(1, Net::Tcp, heartbeat, Tuning::default());
        let detector = FailureDetector::new();
        tokio::time::advance(heartbeat).await;
        detector.refused(&context);
        assert!(!detector.receives_statuses(&context));

        detector.record_status(&context, false, SLOW_STATUS_HEARTBEATS);
        tokio::time::advance(heartbeat * SLOW_STATUS_HEARTBEATS).await;
        assert!(detector.health().is_gone() && detector.receives_statuses(&context));

        tokio::time::advance(heartbeat * (SUSPECT_HEARTBEATS + 1)).await;
        detector.record_status(&context, true, 0);
        assert!(!detector.receives_statuses(&context));
    }

    #[tokio::test]
    async fn only_contact_after_a_refusal_revives_a_peer() {
        let context = TransportContext::new(1, Net::Tcp, Duration::from_secs(3600), Tuning::default());
        let detector = FailureDetector::new();
        detector.record_contact(&context);
        detector.refused(&context);
        detector.tick(&context, None);
        assert_eq!(detector.health().state, PeerState::Down);
        detector.record_contact(&context);
        detector.tick(&context, None);
        assert_eq!(detector.health().state, PeerState::Alive);
    }

    #[tokio::test(start_paused = true)]
    async fn stall_notices_without_contact_count_for_a_limited_time() {
        // Stall notices keep the peer alive for `STALL_MAX`, which is thus 100 intervals.
        let heartbeat = STALL_MAX / 100;
        let context = TransportContext::new(1, Net::Tcp, heartbeat, Tuning::default());
        let detector = FailureDetector::new();
        detector.record_contact(&context);
        for interval in 1..=100 + SUSPECT_HEARTBEATS {
            tokio::time::advance(heartbeat).await;
            detector.tick(&context, None);
            detector.record_status(&context, true, 0);
            assert!(interval > 100 || !detector.health().is_gone(), "gone after {interval} intervals");
        }
        assert!(detector.health().is_gone() && !detector.is_stalled(&context));
    }
}
