//! How far a key's expiry may deviate from real time before the checker reports a violation.
//!
//! Keys expire by group time. That clock drifts with the leader's clock and shifts slightly at a failover, so
//! a test chooses the tolerances that fit the faults which it injects.

/// How far expiry may deviate from real time. A limit of `None` is not checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tolerances {
    /// How early a key may expire, in ms, in addition to clock drift.
    pub early_ms: Option<u64>,
    /// How long after its expiry time a leader read may still return a key, in ms, in addition to clock
    /// drift. Time without a leader counts towards TTLs, so this covers only the delay of the messages that
    /// carry the time.
    pub late_ms: Option<u64>,
    /// Maximum clock drift, as a divisor: 5 means that clocks may run fast or slow by one fifth.
    pub drift_divisor: u64,
}

impl Tolerances {
    /// Checks expiry only against group time, not against real time. For test runs with clock jumps.
    pub const NONE: Self = Self { early_ms: None, late_ms: None, drift_divisor: 5 };

    /// The documented limits for steady clocks: leases assume at most 20% drift, and a failover shifts group
    /// time by less than 100 ms. A TTL may span several failovers.
    pub const DOCUMENTED: Self = Self { early_ms: Some(100), late_ms: Some(300), drift_divisor: 5 };

    /// The limits for slow links and drifting clocks. A failover then shifts group time by the delay of a
    /// message, or after a restart by the difference between two wall clocks.
    pub const WITH_DELAYS: Self = Self { early_ms: Some(1000), late_ms: Some(1000), drift_divisor: 5 };

    /// The maximum drift over a duration, in ms.
    pub(crate) fn drift(&self, ms: u64) -> u64 {
        ms / self.drift_divisor.max(1)
    }
}

impl Default for Tolerances {
    fn default() -> Self {
        Self::NONE
    }
}
