//! The failure detector of one peer. Its connections report received data, and each heartbeat interval
//! without any counts as a miss.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, MissedTickBehavior};

use super::Lane;
use super::context::{LastContact, TransportContext};
use super::failure_detector_state::{Health, PeerState};
use super::liveness::is_recent;
use super::shared_state::TransportShared;
use crate::limits::STALL_MAX;

/// The failure detector of one peer. All connections of the peer share it.
#[derive(Debug)]
pub(super) struct FailureDetector {
    last_contact: LastContact,
    last_stall: LastContact,
    /// Whether anything was received in the current heartbeat interval, and since the last refused
    /// connection.
    fresh: AtomicBool,
    /// Whether the peer's state is `Alive`. Lets reads from the connection skip the lock.
    alive: AtomicBool,
    health: Mutex<Health>,
}

impl FailureDetector {
    pub(super) fn new() -> Self {
        let health = Mutex::new(Health::unknown(Instant::now()));
        Self {
            last_contact: LastContact::default(),
            last_stall: LastContact::default(),
            fresh: AtomicBool::new(false),
            alive: AtomicBool::new(false),
            health,
        }
    }

    pub(super) fn health(&self) -> Health {
        *self.health.lock()
    }

    /// Returns the time since anything was received, or `None` if nothing ever was.
    pub(super) fn silent_for(&self, context: &TransportContext) -> Option<Duration> {
        self.last_contact.ago(context)
    }

    pub(super) fn record_contact(&self, context: &TransportContext) {
        self.last_contact.record(context);
        self.fresh.store(true, Ordering::Release);
        if !self.alive.load(Ordering::Acquire) {
            self.change(context, Health::record_contact);
        }
    }

    /// Records a stall notice. Notices count only for [`STALL_MAX`] after the last contact, or a node that
    /// stalls repeatedly could hide that its other connections are broken.
    pub(super) fn record_stall(&self, context: &TransportContext) {
        if self.silent_for(context).is_some_and(|silent| silent < STALL_MAX) {
            self.last_stall.record(context);
            self.health.lock().record_stall();
        }
    }

    pub(super) fn is_stalled(&self, context: &TransportContext) -> bool {
        is_recent(&self.last_stall, context)
    }

    /// Records a refused connection. It outweighs the contact earlier in this interval, which would otherwise
    /// revive the peer when the interval ends.
    pub(super) fn refused(&self, context: &TransportContext) {
        self.change(context, |health, now| {
            self.fresh.store(false, Ordering::Release);
            health.refused(now);
        });
    }

    /// Ends one heartbeat interval. Returns whether to connect to the peer even if no call needs it, because
    /// it is alive or was never tried.
    pub(super) fn tick(&self, context: &TransportContext) -> bool {
        let first = self.last_contact.ago(context).is_none() && self.health.lock().is_new();
        self.change(context, |health, now| {
            if self.fresh.swap(false, Ordering::AcqRel) {
                health.record_contact(now);
            } else {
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

/// Sends heartbeats and advances the failure detectors for as long as the transport lives. Heartbeats go out
/// on every control lane, and on every accepted connection that carries calls, because this node may not know
/// the dialling node as a peer yet.
///
/// The delay of each tick is recorded as event-loop lag; Raft's heartbeats are delayed by as much.
pub(super) async fn run_heartbeats(shared: Arc<TransportShared>) {
    let mut interval = tokio::time::interval(shared.context.heartbeat);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let due = interval.tick().await;
        shared.context.counters.event_loop_lag.lock().record(due.elapsed());
        shared.context.event_loop.record_heartbeat(&shared.context);
        shared.peers.send_heartbeats(&shared.context);
        for peer in shared.inbound.lock().values().filter(|peer| peer.lane != Lane::Liveness) {
            peer.outbox.heartbeat();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::network_backend::Net;
    use super::super::options::{QUIET_HEARTBEATS, SUSPECT_HEARTBEATS, Tuning};
    use super::*;

    #[tokio::test]
    async fn only_consecutive_misses_count() {
        let context = TransportContext::new(1, Net::Tcp, Duration::from_secs(3600), Tuning::default());
        let detector = FailureDetector::new();
        for _ in 0..2 * SUSPECT_HEARTBEATS {
            detector.record_contact(&context);
            detector.tick(&context);
            for _ in 1..QUIET_HEARTBEATS {
                detector.tick(&context);
            }
            assert_eq!(detector.health().state, PeerState::Alive);
            assert!(!detector.health().is_quiet());
        }
        for _ in 0..SUSPECT_HEARTBEATS {
            detector.tick(&context);
        }
        assert!(detector.health().is_gone());
        detector.record_contact(&context);
        assert!(!detector.health().is_quiet(), "any contact resets the count");
    }

    #[tokio::test]
    async fn only_contact_after_a_refusal_revives_a_peer() {
        let context = TransportContext::new(1, Net::Tcp, Duration::from_secs(3600), Tuning::default());
        let detector = FailureDetector::new();
        detector.record_contact(&context);
        detector.refused(&context);
        detector.tick(&context);
        assert_eq!(detector.health().state, PeerState::Down);
        detector.record_contact(&context);
        detector.tick(&context);
        assert_eq!(detector.health().state, PeerState::Alive);
    }

    #[tokio::test(start_paused = true)]
    async fn stall_notices_without_contact_count_for_a_limited_time() {
        let heartbeat = STALL_MAX / 100;
        let context = TransportContext::new(1, Net::Tcp, heartbeat, Tuning::default());
        let detector = FailureDetector::new();
        detector.record_contact(&context);
        for interval in 1..=100 + SUSPECT_HEARTBEATS {
            tokio::time::advance(heartbeat).await;
            detector.tick(&context);
            detector.record_stall(&context);
            assert!(interval > 100 || !detector.health().is_gone(), "gone after {interval} intervals");
        }
        assert!(detector.health().is_gone() && !detector.is_stalled(&context));
    }
}
