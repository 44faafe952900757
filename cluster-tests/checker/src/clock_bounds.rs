//! Checker parameters: how far group time may deviate from real time under Quorate's documented guarantees.

/// How far expiry may deviate from real time. A limit of `None` is not checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tolerances {
    /// How early a key may expire, in ms, in addition to clock drift.
    pub early_ms: Option<u64>,
    /// How long after its deadline a leader read may still return a key, in ms, in addition to clock drift.
    /// This covers the time the group had no leader.
    pub late_ms: Option<u64>,
    /// Maximum clock drift, as a divisor: 5 means that clocks may run fast or slow by one fifth.
    pub drift_divisor: u64,
}

impl Tolerances {
    /// Checks group time only. For runs with clock jumps or long periods without a leader.
    pub const NONE: Self = Self { early_ms: None, late_ms: None, drift_divisor: 5 };

    /// The documented limits for steady clocks: leases assume at most 20% drift, a failover shifts group time
    /// by less than 100 ms, and a group has no leader for at most 3 s.
    pub const DOCUMENTED: Self = Self { early_ms: Some(100), late_ms: Some(3000), drift_divisor: 5 };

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
