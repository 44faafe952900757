//! How this node judges the health of another from the traffic between them. Pure: events and times come in
//! as arguments.
//!
//! ```text
//!            silent for SUSPECT_PULSES            ... for DOWN_PULSES
//!   Alive ─────────────────────────────▶ Suspect ────────────────────▶ Down
//!     ▲ ╲                                   │ ╲                         ▲ │
//!     │  ╲──────────── connection refused ──┼──╲────────────────────────┘ │
//!     └──────────────── data received ──────┴─────────────────────────────┘
//! ```
//! Every node sends something to every other node with each pulse, so silence does not just mean that there
//! was nothing to send. Silence is counted in pulses and not by the clock: a pause of this process counts as
//! one missed pulse, however long it was. All this is evidence and not proof, so nothing that must be safe
//! may depend on it alone.

use std::time::Duration;

use tokio::time::Instant;

use super::options::{DOWN_PULSES, QUIET_PULSES, SUSPECT_PULSES};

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

impl PeerState {
    /// Returns the name that users see.
    pub fn name(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Down => "down",
        }
    }
}

/// The evidence for a state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Evidence {
    /// Nothing was ever received from the node.
    Unheard,
    /// Something was received from the node.
    Heard,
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
            Self::Unheard => "not heard from yet",
            Self::Heard => "heard from",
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
    /// The number of pulses since anything was received from the node.
    silent_pulses: u32,
}

impl Health {
    /// Returns the health of a node that this one has just learnt of.
    pub(super) fn unheard(now: Instant) -> Self {
        Self { state: PeerState::Suspect, evidence: Evidence::Unheard, since: now, silent_pulses: 0 }
    }

    /// Returns whether there is evidence that the node is gone: it fell silent, or it refuses connections. A
    /// node from which nothing was ever received is not gone for that alone.
    pub fn is_gone(&self) -> bool {
        self.state != PeerState::Alive && self.evidence != Evidence::Unheard
    }

    /// Returns whether the node is gone, or has been silent for so long that messages that can wait should
    /// not be sent to it now.
    pub fn is_quiet(&self) -> bool {
        self.is_gone() || (self.state == PeerState::Alive && self.silent_pulses >= QUIET_PULSES)
    }

    /// Returns whether no pulse has passed since this node learnt of the other.
    pub(super) fn is_new(&self) -> bool {
        self.silent_pulses == 0 && self.evidence == Evidence::Unheard
    }

    /// Returns how long the node has been in its state.
    pub fn lasts(&self) -> Duration {
        self.since.elapsed()
    }

    /// Notes that something was received from the node.
    pub(super) fn note_contact(&mut self, now: Instant) {
        self.silent_pulses = 0;
        self.enter(PeerState::Alive, Evidence::Heard, now);
    }

    /// Notes a pulse in which nothing was received from the node.
    pub(super) fn missed(&mut self, now: Instant) {
        self.silent_pulses = self.silent_pulses.saturating_add(1);
        let evidence = if self.evidence == Evidence::Heard { Evidence::Silent } else { self.evidence };
        match self.state {
            PeerState::Alive if self.silent_pulses >= SUSPECT_PULSES => {
                self.enter(PeerState::Suspect, evidence, now);
            }
            PeerState::Suspect if self.silent_pulses >= DOWN_PULSES => {
                self.enter(PeerState::Down, evidence, now);
            }
            _ => {}
        }
    }

    /// Notes that a connection to the node was refused.
    pub(super) fn refused(&mut self, now: Instant) {
        self.enter(PeerState::Down, Evidence::Refused, now);
    }

    fn enter(&mut self, state: PeerState, evidence: Evidence, now: Instant) {
        if self.state != state {
            self.since = now;
        }
        (self.state, self.evidence) = (state, evidence);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the health of a node from which something was received, and the time at which that was.
    fn alive() -> (Health, Instant) {
        let now = Instant::now();
        let mut health = Health::unheard(now);
        health.note_contact(now);
        (health, now)
    }

    fn miss(health: &mut Health, pulses: u32, now: Instant) {
        (0..pulses).for_each(|_| health.missed(now));
    }

    #[test]
    fn a_node_that_falls_silent_is_suspect_then_down_and_alive_with_the_first_word() {
        let (mut health, began) = alive();
        let [later, end] = [1, 2].map(|seconds| began + Duration::from_secs(seconds));
        miss(&mut health, QUIET_PULSES - 1, later);
        assert!(!health.is_quiet());
        miss(&mut health, SUSPECT_PULSES - QUIET_PULSES, later);
        assert!(health.is_quiet());
        assert_eq!((health.state, health.is_gone(), health.since), (PeerState::Alive, false, began));
        miss(&mut health, 1, later);
        assert_eq!((health.state, health.evidence), (PeerState::Suspect, Evidence::Silent));
        assert!(health.is_gone() && health.since == later);
        miss(&mut health, DOWN_PULSES - SUSPECT_PULSES, end);
        assert_eq!((health.state, health.evidence), (PeerState::Down, Evidence::Silent));
        health.note_contact(end);
        assert_eq!((health.state, health.since, health.is_gone()), (PeerState::Alive, end, false));
        miss(&mut health, SUSPECT_PULSES - 1, end);
        assert_eq!(health.state, PeerState::Alive, "silence is counted anew");
    }

    #[test]
    fn a_node_that_refuses_is_down_at_once_until_it_is_heard() {
        let (mut health, began) = alive();
        health.refused(began);
        assert_eq!((health.state, health.evidence), (PeerState::Down, Evidence::Refused));
        miss(&mut health, 2 * DOWN_PULSES, began);
        assert_eq!((health.state, health.evidence), (PeerState::Down, Evidence::Refused));
        health.note_contact(began);
        assert_eq!((health.state, health.evidence), (PeerState::Alive, Evidence::Heard));
    }

    #[test]
    fn of_a_node_never_heard_from_nothing_is_said() {
        let now = Instant::now();
        let mut health = Health::unheard(now);
        miss(&mut health, 2 * DOWN_PULSES, now);
        assert_eq!((health.state, health.evidence), (PeerState::Down, Evidence::Unheard));
        assert!(!health.is_gone() && !health.is_quiet());
    }
}
