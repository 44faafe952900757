//! Detects a connection that no longer carries its calls, although the peer's status messages still arrive
//! (`docs/design/transport.md`).
//!
//! Status messages are small and have a connection of their own, so they pass a link that drops large
//! packets or has little bandwidth. Only a probe that travels with the calls can detect those faults.
//!
//! Any response is such a probe: it proves that the connection has carried everything that was written
//! before the call, and everything before the response itself. If no response arrives, the link sends an
//! *echo*: a call to which the peer's transport responds at once, queued behind the data in both
//! directions. If the echo is overdue, the connection is reopened. A connection that works sends almost no
//! echoes.

use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Serialize};

use crate::peer::Lane;
use crate::peer::context::{LastContact, TransportContext};
use crate::peer::health::liveness::is_recent;
use crate::peer::options::{BURST_BYTES, BURST_ROUND_TRIPS, ECHO_OVERDUE_AFTER};

/// Decides when one connection sends an echo, and when that echo is overdue. It reads no clock: time is
/// counted in calls of `tick`, one per heartbeat interval.
#[derive(Debug, Default)]
pub(crate) struct EchoTimer {
    /// The highest number of a call that has got a response.
    responded: u64,
    wait: Option<Wait>,
}

/// A wait for the response to one call, or to any later one.
#[derive(Debug)]
struct Wait {
    /// The number of that call.
    call: u64,
    /// Whether an echo has been sent during this wait.
    has_echo: bool,
    /// The intervals since the wait began, the echo was sent, or the delay was last explained.
    intervals: u32,
    /// The value of [`Observation::arrived_bytes`] when `intervals` was last zero.
    arrived_bytes: u64,
}

/// What is known about a connection at the end of a heartbeat interval.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Observation {
    /// The number of the latest call that was queued.
    pub(crate) last_call: u64,
    /// The sum of the bytes that have arrived at both ends.
    pub(crate) arrived_bytes: u64,
    /// The round trip of the route, in whole intervals.
    pub(crate) round_trip: u32,
    /// Whether something other than this connection explains a delay: a stall of either node, or a peer that
    /// is paused or cut off.
    pub(crate) is_excused: bool,
}

/// The state of a connection after a heartbeat interval.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EchoState {
    /// Responses arrive in time, or none is expected.
    NotNeeded,
    /// The caller must now queue an echo.
    Due,
    /// An echo is in flight.
    Awaited,
    /// The echo is late, and nothing explains that.
    Overdue,
}

impl EchoTimer {
    /// Returns the timer of a new connection, which owes no response to the calls up to `last_call`.
    pub(crate) fn after(last_call: u64) -> Self {
        Self { responded: last_call, wait: None }
    }

    /// Records the response to a call or an echo, even if its caller has stopped waiting.
    pub(crate) fn record_response(&mut self, call: u64) {
        self.responded = self.responded.max(call);
    }

    /// Ends one heartbeat interval.
    pub(crate) fn tick(&mut self, seen: Observation) -> EchoState {
        let Observation { last_call, arrived_bytes, round_trip, is_excused } = seen;
        let Some(wait) = self.wait.as_mut().filter(|wait| wait.call > self.responded) else {
            let wait = Wait { call: last_call, has_echo: false, intervals: 0, arrived_bytes };
            self.wait = (last_call > self.responded).then_some(wait);
            return EchoState::NotNeeded;
        };

        wait.intervals += 1;
        if !wait.has_echo {
            if wait.intervals <= round_trip {
                return EchoState::NotNeeded;
            }
            *wait = Wait { call: wait.call, has_echo: true, intervals: 0, arrived_bytes };
            return EchoState::Due;
        }

        // An echo may wait behind a large value for a long time, so restart the wait while data keeps
        // arriving. `abs_diff` is needed because the byte count falls if the peer restarts.
        if is_excused || arrived_bytes.abs_diff(wait.arrived_bytes) >= BURST_BYTES as u64 {
            wait.intervals = 0;
            wait.arrived_bytes = arrived_bytes;
        }

        if wait.intervals < ECHO_OVERDUE_AFTER + BURST_ROUND_TRIPS * round_trip {
            return EchoState::Awaited;
        }
        self.wait = None;
        EchoState::Overdue
    }
}

/// The bytes that have arrived on the connections which carry one node's calls to another, by lane (class
/// of traffic with its own connection): control first, then bulk. The arrays in `Traffic` have the same
/// order.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct ArrivedBytes([u64; 2]);

/// What one peer's connections have carried. All connections of the peer share it.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    /// The bytes of the peer's calls that have arrived at this node.
    calls_here: [AtomicU64; 2],
    /// The bytes of this node's calls that have arrived at the peer, according to its last status.
    calls_there: [AtomicU64; 2],
    /// The bytes of the peer's responses that have arrived at this node.
    responses_here: [AtomicU64; 2],
    /// When the peer last sent a stall notice, a status message which says that its event loop is blocked.
    /// The failure detector accepts such notices only for a limited time. Here they count for however long
    /// the stall lasts, because a stuck event loop is no fault of the link.
    last_stall: LastContact,
}

impl Traffic {
    pub(crate) fn record_calls(&self, lane: Lane, bytes: usize) {
        self.calls_here[index(lane)].fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn record_responses(&self, lane: Lane, bytes: usize) {
        self.responses_here[index(lane)].fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Returns the counts for the next status to the peer.
    pub(crate) fn report(&self) -> ArrivedBytes {
        ArrivedBytes(self.calls_here.each_ref().map(|bytes| bytes.load(Ordering::Relaxed)))
    }

    pub(crate) fn record_status(&self, context: &TransportContext, arrived: ArrivedBytes, is_stalled: bool) {
        for (bytes, reported) in self.calls_there.iter().zip(arrived.0) {
            bytes.store(reported, Ordering::Relaxed);
        }
        if is_stalled {
            self.last_stall.record(context);
        }
    }

    /// Returns the bytes that have arrived at both ends of this node's connections of one lane.
    pub(crate) fn arrived_bytes(&self, lane: Lane) -> u64 {
        let calls = self.calls_there[index(lane)].load(Ordering::Relaxed);
        calls.wrapping_add(self.responses_here[index(lane)].load(Ordering::Relaxed))
    }

    /// Returns whether the event loop of this node or of the peer is stalled, or has only just resumed.
    pub(crate) fn is_either_end_stalled(&self, context: &TransportContext) -> bool {
        context.event_loop.is_stalled(context) || is_recent(&self.last_stall, context)
    }
}

/// Returns the position of a lane that carries calls.
fn index(lane: Lane) -> usize {
    usize::from(lane == Lane::Bulk)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the interval in which the echo of a call without a response is overdue, if it is within 100.
    fn overdue_in(observe: impl Fn(u64, Observation) -> Observation) -> Option<u64> {
        let mut timer = EchoTimer::default();
        let stuck = Observation { last_call: 1, arrived_bytes: 0, round_trip: 0, is_excused: false };
        (1..100).find(|&interval| timer.tick(observe(interval, stuck)) == EchoState::Overdue)
    }

    #[test]
    fn echo_is_overdue_unless_something_explains_its_delay() {
        // The wait begins in interval 1, the echo is sent in 2, and it is overdue 5 intervals later
        // (`ECHO_OVERDUE_AFTER`). Only the highest rate delivers 64 KiB (`BURST_BYTES`) within that time,
        // which restarts the wait.
        let at_rate =
            |bytes| overdue_in(|interval, seen| Observation { arrived_bytes: interval * bytes, ..seen });
        assert_eq!(
            [at_rate(0), at_rate(500), at_rate(5_000), at_rate(20_000)],
            [Some(7), Some(7), Some(7), None]
        );

        assert_eq!(overdue_in(|interval, seen| Observation { is_excused: interval <= 20, ..seen }), Some(25));

        // The echo is sent one round trip later, and gets five more round trips (`BURST_ROUND_TRIPS`): 7 +
        // 2 + 10.
        assert_eq!(overdue_in(|_, seen| Observation { round_trip: 2, ..seen }), Some(19));
    }

    #[test]
    fn connection_whose_calls_get_responses_sends_no_echo() {
        let mut timer = EchoTimer::default();
        for last_call in 1..100 {
            timer.record_response(last_call - 1);
            let seen = Observation { last_call, arrived_bytes: 0, round_trip: 0, is_excused: false };
            assert_eq!(timer.tick(seen), EchoState::NotNeeded);
        }
    }
}
