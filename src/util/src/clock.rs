//! The node's two clocks: boot time and wall time. In a simulation, the simulated world provides both.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

#[cfg(feature = "simulation")]
use quorate_base::simulation::world;
use rustix::time::{ClockId, clock_gettime};

/// Returns the milliseconds since the machine started, including suspended time. This clock never steps.
pub fn boot_ms() -> u64 {
    boot_ns() / 1_000_000
}

/// Returns the nanoseconds since the machine started, for measurements.
pub fn boot_ns() -> u64 {
    #[cfg(feature = "simulation")]
    if let Some(world) = world() {
        return world.boot_ns();
    }
    ns(ClockId::Boottime)
}

/// Returns the time since a reading of [`boot_ns`]. This takes a third of the instructions of `Instant::elapsed`.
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
    boot_ms().saturating_sub(ns(ClockId::Monotonic) / 1_000_000)
}

/// Returns the wall clock, in ms since 1970. It may step in both directions, so keys expire by group time and
/// not by this clock.
pub fn wall_ms() -> u64 {
    #[cfg(feature = "simulation")]
    if let Some(world) = world() {
        return world.wall_ms();
    }
    // This goes through libc, where the tests intercept it to step the clock.
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

#[inline]
fn ns(clock: ClockId) -> u64 {
    let now = clock_gettime(clock);
    now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64
}
