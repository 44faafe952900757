//! Whether an endpoint is *avoided*, which makes it the last choice of every call.
//!
//! An endpoint is avoided after a failure, or once a request has been followed by the whole hedge delay
//! without any response from it. Only a response restores it. Silence is evaluated when the state is read, so
//! it needs no timer, and it also covers requests that were cancelled long before.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

/// The shortest time between two background probes of an endpoint, and before the first.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Health {
    /// The time at which the endpoint becomes avoided, unless it responds before.
    due: Option<Instant>,
    /// The number of requests in flight, by the silence that they allow.
    in_flight: BTreeMap<Duration, usize>,
    avoided_since: Option<Instant>,
    /// No background probe may start before this time.
    next_probe_at: Option<Instant>,
    /// Whether the endpoint has become avoided since discovery last asked.
    pub(super) has_new_failure: bool,
}

impl Health {
    pub(super) fn is_avoided(&mut self, now: Instant) -> bool {
        self.note_silence(now);
        self.avoided_since.is_some()
    }

    pub(super) fn due(&self) -> Option<Instant> {
        self.due
    }

    pub(super) fn avoid(&mut self, since: Instant) {
        self.has_new_failure = true;
        self.avoided_since.get_or_insert(since);
    }

    pub(super) fn restore(&mut self) {
        self.avoided_since = None;
    }

    pub(super) fn start_request(&mut self, silence_max: Duration, now: Instant) {
        self.note_silence(now);
        *self.in_flight.entry(silence_max).or_default() += 1;

        let due = now + silence_max;
        self.due = Some(self.due.map_or(due, |earlier| earlier.min(due)));
    }

    /// Records that a request has been answered, has failed or was cancelled. The silence continues.
    pub(super) fn end_request(&mut self, silence_max: Duration) {
        if let Some(count) = self.in_flight.get_mut(&silence_max) {
            *count -= 1;
            if *count == 0 {
                self.in_flight.remove(&silence_max);
            }
        }
    }

    /// Records bytes of a response. The silence starts again for the requests that are still unanswered.
    pub(super) fn record_response(&mut self, now: Instant) {
        self.note_silence(now);
        self.due = self.in_flight.first_key_value().map(|(silence_max, _)| now + *silence_max);
    }

    /// Returns whether a background probe is due. If so, no other is due until this one has timed out.
    pub(super) fn start_probe(&mut self, timeout: Duration, now: Instant) -> bool {
        self.note_silence(now);
        let is_due = self.avoided_since.is_some_and(|since| now >= since + PROBE_INTERVAL)
            && self.next_probe_at.is_none_or(|next| now >= next);
        if is_due {
            self.next_probe_at = Some(now + timeout);
        }
        is_due
    }

    pub(super) fn end_probe(&mut self, started: Instant, timeout: Duration) {
        // After a timeout, the next probe may already have started.
        if self.next_probe_at == Some(started + timeout) {
            self.next_probe_at = Some(started + PROBE_INTERVAL);
        }
    }

    fn note_silence(&mut self, now: Instant) {
        if let Some(due) = self.due.take_if(|due| *due <= now) {
            self.avoid(due);
        }
    }
}
