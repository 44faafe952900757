//! The node's two clocks: boot time and wall time. In a simulation, the simulated world provides both.

use std::sync::LazyLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

#[cfg(feature = "simulation")]
use quorate_primitives::simulation::world;
use quorate_primitives::time::{BootTime, UnixTime};
use rustix::time::{ClockId, clock_gettime};

const NS_PER_MS: u64 = 1_000_000;

/// An offset that makes [`boot_ms`] advance at the same moments as [`wall_ms`]. Otherwise their difference
/// would alternate between two values, and a key that expires at a Unix time 10,000 ms from now could have
/// a TTL of 10,001 ms.
static PHASE_NS: LazyLock<u64> = LazyLock::new(|| {
    let boot_ns = ns(ClockId::Boottime);
    let wall_ns = ns(ClockId::Realtime);
    (wall_ns % NS_PER_MS + NS_PER_MS - boot_ns % NS_PER_MS) % NS_PER_MS
});

/// Returns the milliseconds since the machine started, including suspended time, plus a constant of less than
/// 1 ms. This clock never steps.
pub fn boot_ms() -> BootTime {
    #[cfg(feature = "simulation")]
    if let Some(world) = world() {
        return BootTime::from_ms(world.boot_ns() / NS_PER_MS);
    }
    BootTime::from_ms((ns(ClockId::Boottime) + *PHASE_NS) / NS_PER_MS)
}

/// Returns the nanoseconds since the machine started, for measurements.
pub fn boot_ns() -> u64 {
    #[cfg(feature = "simulation")]
    if let Some(world) = world() {
        return world.boot_ns();
    }
    ns(ClockId::Boottime)
}

/// Returns the time since a reading of [`boot_ns`]. This takes a third of the instructions of
/// `Instant::elapsed`.
#[inline]
pub fn since(started_ns: u64) -> Duration {
    Duration::from_nanos(boot_ns().saturating_sub(started_ns))
}

/// Returns how long the machine has been suspended since it started, in ms. The error is at most the time
/// between two clock readings. The clock that measures leases stops during a suspend, so a leader checks this
/// value before it trusts a lease.
pub fn suspended_ms() -> u64 {
    #[cfg(feature = "simulation")]
    if let Some(world) = world() {
        return world.suspended_ms();
    }
    (ns(ClockId::Boottime) / NS_PER_MS).saturating_sub(ns(ClockId::Monotonic) / NS_PER_MS)
}

/// Returns the wall clock. It may step in both directions, so keys do not expire by it.
pub fn wall_ms() -> UnixTime {
    #[cfg(feature = "simulation")]
    if let Some(world) = world() {
        return UnixTime::from_ms(world.wall_ms());
    }
    // This goes through libc, where the tests intercept it to step the clock.
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(UnixTime::ZERO, |since| UnixTime::from_ms(since.as_millis() as u64))
}

#[inline]
fn ns(clock: ClockId) -> u64 {
    let now = clock_gettime(clock);
    now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn boot_clock_keeps_its_distance_from_wall_clock() {
        let mut distances = BTreeMap::<u64, u32>::new();
        let end_ms = boot_ms().plus_ms(20);
        while boot_ms() < end_ms {
            let before_ms = boot_ms();
            let wall_ms = wall_ms();
            let after_ms = boot_ms();
            if before_ms == after_ms {
                *distances.entry(wall_ms.as_ms() - before_ms.as_ms()).or_default() += 1;
            }
        }
        // The phase is only as exact as the time between two readings, which can show once in each
        // millisecond.
        let others = distances.values().sum::<u32>() - distances.values().max().unwrap_or(&0);
        assert!(others <= 400, "{distances:?}");
    }
}
