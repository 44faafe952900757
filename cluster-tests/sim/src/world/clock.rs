//! The clocks and random number generator of one simulated machine.
//!
//! There are three clocks, as on Linux: the monotonic clock, which is that of the node's paused tokio
//! runtime; the boot clock, which also counts suspends; and the wall clock, which can jump. All three run
//! at the machine's own rate, which may drift from *true time*, the simulator's own clock. The boot clock
//! continues across a process restart and resets to near zero after a power loss.

use std::cell::{Cell, RefCell};

use quorate_primitives::limits::CHUNK_BYTES;
use quorate_primitives::simulation::World;
use rand::Rng;
use rand::rngs::StdRng;
use tokio::runtime::Handle;
use tokio::time::Instant;

/// Nanoseconds in a millisecond.
pub const MS: u64 = 1_000_000;
/// Nanoseconds in a second.
pub const SECOND: u64 = 1000 * MS;
/// The wall clock when a simulation begins, ms since 1970: some day in 2026.
const WALL_START_MS: u64 = 1_790_000_000_000;
/// The denominator of drift rates.
const MILLION: u128 = 1_000_000;

/// The clocks of one machine.
#[derive(Debug)]
pub struct Clock {
    /// The boot clock, excluding suspends, when the current process started, in ns. While no process runs,
    /// it is the present reading.
    base_ns: Cell<u64>,
    /// When the present process started, on its runtime's clock.
    started: Cell<Option<Instant>>,
    /// How long the current process has been allowed to run, in ns on this machine's clock.
    ran_ns: Cell<u64>,
    /// The total time spent suspended since boot, in ns.
    suspended_ns: Cell<u64>,
    /// Wall clock minus boot clock, ms.
    wall_offset_ms: Cell<i64>,
    /// How fast this machine's clocks run, in parts per million above true time.
    fast_ppm: Cell<i64>,
    random: RefCell<StdRng>,
    /// The size of the chunks in which the machine sends large values, in bytes.
    pub(crate) chunk_bytes: usize,
}

impl Clock {
    /// Clocks of a machine that has been up for a minute.
    pub fn new(random: StdRng) -> Self {
        let base_ns = 60 * SECOND;
        Self {
            base_ns: Cell::new(base_ns),
            started: Cell::new(None),
            ran_ns: Cell::new(0),
            suspended_ns: Cell::new(0),
            wall_offset_ms: Cell::new((WALL_START_MS - base_ns / MS).cast_signed()),
            fast_ppm: Cell::new(0),
            random: RefCell::new(random),
            chunk_bytes: CHUNK_BYTES,
        }
    }

    /// Records a process start. `now` is the time on its runtime's clock.
    pub fn start(&self, now: Instant) {
        self.started.set(Some(now));
        self.ran_ns.set(0);
    }

    /// Records a process exit, preserving the elapsed time.
    pub fn stop(&self) {
        self.base_ns.set(self.monotonic_ns());
        self.ran_ns.set(0);
        self.started.set(None);
    }

    /// Simulates a power loss: the boot clock resets and the wall clock continues.
    pub fn power_loss(&self) {
        let wall = self.wall();
        let boot = 2 * SECOND;
        self.base_ns.set(boot);
        self.suspended_ns.set(0);
        self.wall_offset_ms.set(wall - (boot / MS).cast_signed());
    }

    /// Advances true time by `true_ns`. If a process is running, returns the instant on its runtime's clock
    /// up to which it may run.
    pub fn advance(&self, true_ns: u64) -> Option<Instant> {
        let rate = MILLION.saturating_add_signed(i128::from(self.fast_ppm.get()));
        let local_ns = (u128::from(true_ns) * rate / MILLION) as u64;
        let Some(started) = self.started.get() else {
            self.base_ns.set(self.base_ns.get() + local_ns);
            return None;
        };
        self.ran_ns.set(self.ran_ns.get() + local_ns);
        Some(started + std::time::Duration::from_nanos(self.ran_ns.get()))
    }

    /// Suspends the machine for `true_ns` of true time, during which the monotonic clock stops.
    pub fn suspend(&self, true_ns: u64) {
        self.suspended_ns.set(self.suspended_ns.get() + true_ns);
    }

    /// Sets the wall clock ahead by `ms`, or back.
    pub fn jump(&self, ms: i64) {
        self.wall_offset_ms.set(self.wall_offset_ms.get() + ms);
    }

    /// Makes the clocks run fast by `ppm` parts per million from now on.
    pub fn drift(&self, ppm: i64) {
        self.fast_ppm.set(ppm);
    }

    fn wall(&self) -> i64 {
        (self.boot_ns() / MS).cast_signed() + self.wall_offset_ms.get()
    }

    /// Inside the process, reads the runtime's clock, which jumps from timer to timer. Outside, returns the
    /// time up to which the process may run.
    fn monotonic_ns(&self) -> u64 {
        let ran = match self.started.get() {
            Some(started) if Handle::try_current().is_ok() => started.elapsed().as_nanos() as u64,
            _ => self.ran_ns.get(),
        };
        self.base_ns.get() + ran
    }
}

impl World for Clock {
    fn boot_ns(&self) -> u64 {
        self.monotonic_ns() + self.suspended_ns.get()
    }

    fn suspended_ms(&self) -> u64 {
        self.suspended_ns.get() / MS
    }

    fn wall_ms(&self) -> u64 {
        self.wall().max(0).cast_unsigned()
    }

    fn random_u64(&self) -> u64 {
        self.random.borrow_mut().next_u64()
    }

    fn chunk_bytes(&self) -> usize {
        self.chunk_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::seed::Seed;

    fn clock() -> Clock {
        Clock::new(Seed(1).stream("clock"))
    }

    #[test]
    fn drift_suspend_and_jump_affect_the_right_clocks() {
        let clock = clock();
        let boot = clock.boot_ns();
        let wall = clock.wall_ms();

        // The drift is in parts per million, so the clocks run 1% fast.
        clock.drift(10_000);
        clock.advance(100 * SECOND);
        assert_eq!((clock.boot_ns() - boot, clock.wall_ms() - wall), (101 * SECOND, 101_000));
        clock.suspend(SECOND);
        assert_eq!((clock.boot_ns() - boot, clock.suspended_ms()), (102 * SECOND, 1000));
        clock.jump(-5000);
        assert_eq!((clock.boot_ns() - boot, clock.wall_ms() - wall), (102 * SECOND, 97_000));
    }

    #[test]
    fn power_loss_resets_only_the_boot_clock() {
        let clock = clock();
        clock.advance(1000 * SECOND);
        let wall = clock.wall_ms();
        clock.power_loss();

        // After a power loss, the boot clock starts at two seconds.
        assert_eq!((clock.boot_ns(), clock.wall_ms()), (2 * SECOND, wall));
    }

    #[test]
    fn clock_follows_the_runtime_inside_a_process() {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let clock = clock();
        let boot = clock.boot_ns();
        runtime.block_on(async { clock.start(Instant::now()) });
        let until = clock.advance(10 * MS).expect("a process runs");
        let halfway = runtime.block_on(async {
            tokio::time::sleep(std::time::Duration::from_millis(4)).await;
            let halfway = clock.boot_ns();
            tokio::time::sleep_until(until).await;
            halfway
        });
        assert_eq!((halfway - boot, clock.boot_ns() - boot), (4 * MS, 10 * MS));
    }
}
