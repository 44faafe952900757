//! The failure detector's state machine. It does no I/O: events and times are arguments.
//!
//! ```text
//!           SUSPECT_HEARTBEATS missed              DOWN_HEARTBEATS missed
//!   Alive ─────────────────────────────▶ Suspect ────────────────────▶ Down
//!     ▲ ╲                                   │ ╲                         ▲ │
//!     │  ╲──────────── connection refused ──┼──╲────────────────────────┘ │
//!     └──────────────── data received ──────┴─────────────────────────────┘
//! ```
//! Silence is counted in heartbeat intervals, not by the clock, so a pause of this process counts as one
//! miss, however long it is. A *stall notice*, by which the peer says that it runs although its event loop
//! is blocked, restarts the count towards `Suspect`. The detector can be wrong, so safety must never depend
//! on it alone.

use std::time::Duration;

use tokio::time::Instant;

use crate::peer::options::{DOWN_HEARTBEATS, QUIET_HEARTBEATS, SUSPECT_HEARTBEATS};

/// The state of another node, as this one sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerState {
    /// Something was received from the node recently.
    Alive,
    /// Nothing was received from the node for a while, or nothing yet.
    Suspect,
    /// Nothing was received from the node for a long time, or its address refuses connections.
    Down,
}

/// The evidence on which a peer's health state is based.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Evidence {
    /// Nothing was ever received from the node.
    NoContact,
    /// Something was received from the node.
    Contact,
    /// The node stopped sending.
    Silent,
    /// The machine at the node's address refuses connections: the process has ended, or something in between
    /// refuses them.
    Refused,
}

impl Evidence {
    /// Returns the reason that users see.
    pub fn reason(self) -> &'static str {
        match self {
            Self::NoContact => "no contact yet",
            Self::Contact => "in contact",
            Self::Silent => "silent",
            Self::Refused => "refuses connections",
        }
    }
}

/// The health of one node, as this one sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Health {
    /// The state of the node.
    pub state: PeerState,
    /// The evidence for that state.
    pub evidence: Evidence,
    /// The time at which the node entered that state.
    pub since: Instant,
    missed_heartbeats: u32,
    /// The part of `missed_heartbeats` that a stall of the node explains.
    missed_in_stall: u32,
}

impl Health {
    pub(crate) fn unknown(now: Instant) -> Self {
        Self {
            state: PeerState::Suspect,
            evidence: Evidence::NoContact,
            since: now,
            missed_heartbeats: 0,
            missed_in_stall: 0,
        }
    }

    /// Returns whether there is evidence that the node is gone: it fell silent, or it refuses connections. A
    /// node from which nothing was ever received is not gone for that alone.
    pub fn is_gone(&self) -> bool {
        self.state != PeerState::Alive && self.evidence != Evidence::NoContact
    }

    /// Returns whether the node is gone, or has been silent for so long that messages that can wait should
    /// not be sent to it now.
    pub fn is_quiet(&self) -> bool {
        self.is_gone() || (self.state == PeerState::Alive && self.missed_heartbeats >= QUIET_HEARTBEATS)
    }

    /// Returns whether no heartbeat interval has passed since the peer was added.
    pub(crate) fn is_new(&self) -> bool {
        self.missed_heartbeats == 0 && self.evidence == Evidence::NoContact
    }

    pub(crate) fn is_overdue(&self) -> bool {
        self.missed_heartbeats > 0 || self.state != PeerState::Alive
    }

    /// Returns how long the node has been in its state.
    pub fn time_in_state(&self) -> Duration {
        self.since.elapsed()
    }

    pub(crate) fn record_contact(&mut self, now: Instant) {
        self.missed_heartbeats = 0;
        self.missed_in_stall = 0;
        self.enter(PeerState::Alive, Evidence::Contact, now);
    }

    /// Records a stall notice. It keeps an `Alive` node from becoming `Suspect`. But `is_quiet` still
    /// becomes true, and a node that is gone stays gone.
    pub(crate) fn record_stall(&mut self) {
        self.missed_in_stall = self.missed_heartbeats;
    }

    pub(crate) fn missed(&mut self, now: Instant) {
        self.missed_heartbeats = self.missed_heartbeats.saturating_add(1);
        let evidence = if self.evidence == Evidence::Contact { Evidence::Silent } else { self.evidence };
        match self.state {
            PeerState::Alive if self.missed_heartbeats - self.missed_in_stall >= SUSPECT_HEARTBEATS => {
                self.enter(PeerState::Suspect, evidence, now);
            }
            PeerState::Suspect if self.missed_heartbeats >= DOWN_HEARTBEATS => {
                self.enter(PeerState::Down, evidence, now);
            }
            _ => {}
        }
    }

    pub(crate) fn refused(&mut self, now: Instant) {
        self.enter(PeerState::Down, Evidence::Refused, now);
    }

    fn enter(&mut self, state: PeerState, evidence: Evidence, now: Instant) {
        if self.state != state {
            self.since = now;
        }
        self.state = state;
        self.evidence = evidence;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the health of a node from which something was received, and the time at which that was.
    fn alive() -> (Health, Instant) {
        let now = Instant::now();
        let mut health = Health::unknown(now);
        health.record_contact(now);
        (health, now)
    }

    fn miss(health: &mut Health, heartbeats: u32, now: Instant) {
        for _ in 0..heartbeats {
            health.missed(now);
        }
    }

    #[test]
    fn silent_node_becomes_suspect_then_down_until_contact() {
        let (mut health, began) = alive();
        let [later, end] = [1, 2].map(|seconds| began + Duration::from_secs(seconds));
        miss(&mut health, QUIET_HEARTBEATS - 1, later);
        assert!(!health.is_quiet());
        miss(&mut health, SUSPECT_HEARTBEATS - QUIET_HEARTBEATS, later);
        assert!(health.is_quiet());
        assert_eq!((health.state, health.is_gone(), health.since), (PeerState::Alive, false, began));
        miss(&mut health, 1, later);
        assert_eq!((health.state, health.evidence), (PeerState::Suspect, Evidence::Silent));
        assert!(health.is_gone() && health.since == later);
        miss(&mut health, DOWN_HEARTBEATS - SUSPECT_HEARTBEATS, end);
        assert_eq!((health.state, health.evidence), (PeerState::Down, Evidence::Silent));
        health.record_contact(end);
        assert_eq!((health.state, health.since, health.is_gone()), (PeerState::Alive, end, false));
        miss(&mut health, SUSPECT_HEARTBEATS - 1, end);
        assert_eq!(health.state, PeerState::Alive, "silence is counted anew");
    }

    #[test]
    fn stalled_node_is_quiet_and_is_gone_once_its_notices_stop() {
        let (mut health, now) = alive();
        for _ in 0..DOWN_HEARTBEATS {
            miss(&mut health, SUSPECT_HEARTBEATS - 1, now);
            health.record_stall();
        }
        assert!(health.is_quiet() && !health.is_gone());
        miss(&mut health, SUSPECT_HEARTBEATS, now);
        health.record_stall();
        assert!(health.is_gone());
    }

    #[test]
    fn refused_connection_marks_node_down_until_contact() {
        let (mut health, began) = alive();
        health.refused(began);
        assert_eq!((health.state, health.evidence), (PeerState::Down, Evidence::Refused));
        miss(&mut health, 2 * DOWN_HEARTBEATS, began);
        assert_eq!((health.state, health.evidence), (PeerState::Down, Evidence::Refused));
        health.record_contact(began);
        assert_eq!((health.state, health.evidence), (PeerState::Alive, Evidence::Contact));
    }

    #[test]
    fn node_without_any_contact_is_not_gone() {
        let now = Instant::now();
        let mut health = Health::unknown(now);
        miss(&mut health, 2 * DOWN_HEARTBEATS, now);
        assert_eq!((health.state, health.evidence), (PeerState::Down, Evidence::NoContact));
        assert!(!health.is_gone() && !health.is_quiet());
    }
}
