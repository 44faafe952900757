//! Tracks the [`Health`] of one peer. Its connections report what they receive, and this node's pulse counts
//! the silence.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, MissedTickBehavior};

use super::context::{LastContact, TransportContext};
use super::health::{Health, PeerState};
use super::shared::TransportShared;

/// The failure detector of one peer. All connections of the peer share it.
#[derive(Debug)]
pub(super) struct Detector {
    last_contact: LastContact,
    /// Whether anything was received since the last pulse.
    fresh: AtomicBool,
    /// Whether the state is `Alive`. With it a read from the connection needs no lock.
    alive: AtomicBool,
    health: Mutex<Health>,
}

impl Detector {
    /// Returns the detector of a peer from which nothing was received yet.
    pub(super) fn new() -> Self {
        let health = Mutex::new(Health::unheard(Instant::now()));
        Self {
            last_contact: LastContact::default(),
            fresh: AtomicBool::new(false),
            alive: AtomicBool::new(false),
            health,
        }
    }

    /// Returns the health of the peer.
    pub(super) fn health(&self) -> Health {
        *self.health.lock()
    }

    /// Returns the time since anything was received, or `None` if nothing ever was.
    pub(super) fn silent_for(&self, context: &TransportContext) -> Option<Duration> {
        self.last_contact.ago(context)
    }

    /// Notes that bytes arrived.
    pub(super) fn hear(&self, context: &TransportContext) {
        self.last_contact.now(context);
        self.fresh.store(true, Ordering::Release);
        if !self.alive.load(Ordering::Acquire) {
            self.change(context, Health::note_contact);
        }
    }

    /// Notes that a connection to the peer was refused.
    pub(super) fn refused(&self, context: &TransportContext) {
        self.change(context, Health::refused);
    }

    /// Counts one pulse. Returns whether to connect to the peer even if no call needs it: the peer is alive,
    /// or was never tried.
    pub(super) fn pulse(&self, context: &TransportContext) -> bool {
        let first = self.last_contact.ago(context).is_none() && self.health.lock().is_new();
        let has_contact = self.fresh.swap(false, Ordering::AcqRel);
        self.change(context, if has_contact { Health::note_contact } else { Health::missed });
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

/// Runs the pulse for as long as the transport lives: sends beats and counts the silence of the peers. The
/// beats go out on every control lane, and on every accepted connection, because this node may not know the
/// dialling node as a peer yet.
///
/// The delay of each pulse is recorded. It shows how long work that was due waited for a thread of this node:
/// Raft's heartbeats wait as long.
pub(super) async fn keep_pulse(shared: Arc<TransportShared>) {
    let mut pulse = tokio::time::interval(shared.context.pulse);
    pulse.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let due = pulse.tick().await;
        shared.context.counters.pulse_late.lock().record(due.elapsed().as_nanos() as u64);
        shared.peers.pulse(&shared.context);
        shared.inbound.lock().values().for_each(|peer| peer.outbox.beat());
    }
}

#[cfg(test)]
mod tests {
    use super::super::net::Net;
    use super::super::options::{QUIET_PULSES, SUSPECT_PULSES, Tuning};
    use super::*;

    #[tokio::test]
    async fn only_silence_in_a_row_counts() {
        let context = TransportContext::new(1, Net::Tcp, Duration::from_secs(3600), Tuning::default());
        let detector = Detector::new();
        for _ in 0..2 * SUSPECT_PULSES {
            detector.hear(&context);
            detector.pulse(&context);
            for _ in 1..QUIET_PULSES {
                detector.pulse(&context);
            }
            assert_eq!(detector.health().state, PeerState::Alive);
            assert!(!detector.health().is_quiet());
        }
        for _ in 0..SUSPECT_PULSES {
            detector.pulse(&context);
        }
        assert!(detector.health().is_gone());
        detector.hear(&context);
        assert!(!detector.health().is_quiet(), "the first word counts at once");
    }
}
