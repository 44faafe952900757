//! A simulated world with constant clocks and random numbers, for tests.

use super::World;

/// A world in which every clock and random number has this value.
pub struct Fixed(pub u64);

impl World for Fixed {
    fn boot_ns(&self) -> u64 {
        self.0
    }

    fn suspended_ms(&self) -> u64 {
        self.0
    }

    fn wall_ms(&self) -> u64 {
        self.0
    }

    fn random_u64(&self) -> u64 {
        self.0
    }
}
