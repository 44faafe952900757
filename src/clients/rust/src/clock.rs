//! The client's clocks, apart from tokio's timers. They are all read in this file, so that a simulator can
//! provide them.

use std::time::{SystemTime, UNIX_EPOCH};

#[cfg(not(target_os = "linux"))]
use self::portable::system_boot_ns;

/// Returns the time in ns on a monotonic clock that continues during a suspend. A bound on staleness must use
/// it instead of `Instant`, or a machine that has slept would take old entries for new ones.
pub(crate) fn boot_ns() -> u64 {
    #[cfg(feature = "simulation")]
    if let Some(sources) = crate::simulation::sources() {
        return (sources.boot_ns)();
    }
    system_boot_ns()
}

/// Returns the wall clock in Unix ms. It may step in both directions.
pub(crate) fn wall_ms() -> u64 {
    #[cfg(feature = "simulation")]
    if let Some(sources) = crate::simulation::sources() {
        return (sources.wall_ms)();
    }
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

#[cfg(target_os = "linux")]
fn system_boot_ns() -> u64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64
}

/// The boot clock of other systems, where `Instant` may stand still during a suspend. The wall clock does
/// not, so each jump of it ahead of `Instant` counts as a suspend. If it was a step of the wall clock
/// instead, the near cache only fetches its entries too early.
#[cfg(any(test, not(target_os = "linux")))]
mod portable {
    use std::sync::LazyLock;
    use std::time::{Duration, Instant};

    use parking_lot::Mutex;

    /// A smaller change of the distance between the clocks is only the imprecision of their readings.
    const JUMP_MS_MIN: i64 = 20;
    /// The clock's first reading. It is not zero, because callers compute times before the present.
    const ORIGIN: Duration = Duration::from_secs(24 * 3600);

    /// Adds up the forward jumps of the wall clock.
    #[derive(Default)]
    struct Suspends {
        /// How far the wall clock was ahead of the monotonic clock after its latest jump.
        distance_ms: Option<i64>,
        total: Duration,
    }

    impl Suspends {
        /// Returns the monotonic time plus all suspends until now.
        fn add_to(&mut self, monotonic: Duration, wall_ms: u64) -> Duration {
            let distance_ms = wall_ms as i64 - monotonic.as_millis() as i64;
            let jump_ms = distance_ms - *self.distance_ms.get_or_insert(distance_ms);

            if jump_ms.abs() >= JUMP_MS_MIN {
                self.distance_ms = Some(distance_ms);
                self.total += Duration::from_millis(jump_ms.max(0) as u64);
            }
            monotonic + self.total
        }
    }

    pub(super) fn system_boot_ns() -> u64 {
        static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);
        static SUSPENDS: LazyLock<Mutex<Suspends>> = LazyLock::new(Mutex::default);

        // The clocks are read under the lock, so that the readings are added in their order.
        let mut suspends = SUSPENDS.lock();
        suspends.add_to(ORIGIN + STARTED.elapsed(), super::wall_ms()).as_nanos() as u64
    }

    #[test]
    fn suspend_counts_also_after_the_wall_clock_has_stepped_back() {
        let mut suspends = Suspends::default();
        let readings = [(0, 90_000), (10, 90_013), (20, 90_019), (30, 50_000), (40, 110_010), (50, 110_020)];

        let times_ms =
            readings.map(|(ms, wall_ms)| suspends.add_to(Duration::from_millis(ms), wall_ms).as_millis());

        assert_eq!(times_ms, [0, 10, 20, 30, 60_040, 60_050]);
        assert!(system_boot_ns() <= system_boot_ns());
    }
}
