//! The random number generator for openraft, which is deterministic in a simulation.

use std::convert::Infallible;

use quorate_primitives::simulation::world;
use rand_core::TryRng;

/// A generator that uses the simulated world's random numbers, or a real generator outside a simulation.
#[derive(Debug)]
pub struct Random<R>(R);

impl<R> Random<R> {
    /// Creates a generator that falls back to `real` outside a simulated world.
    pub fn or(real: R) -> Self {
        Self(real)
    }
}

impl<R: TryRng<Error = Infallible>> TryRng for Random<R> {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        match world() {
            Some(world) => Ok((world.random_u64() >> 32) as u32),
            None => self.0.try_next_u32(),
        }
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        world().map_or_else(|| self.0.try_next_u64(), |world| Ok(world.random_u64()))
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        let Some(world) = world() else { return self.0.try_fill_bytes(bytes) };
        for chunk in bytes.chunks_mut(8) {
            chunk.copy_from_slice(&world.random_u64().to_le_bytes()[..chunk.len()]);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use quorate_primitives::simulation::{Fixed, enter};
    use rand_core::Rng as _;

    use crate::Runtime;

    #[test]
    fn openraft_uses_the_simulated_random_numbers() {
        let sample = || {
            let mut random = Runtime::random();
            let mut bytes = [0; 3];
            random.fill_bytes(&mut bytes);
            (random.next_u32(), random.next_u64(), bytes)
        };
        assert_ne!(sample().1, sample().1);

        // While this guard lives, the thread is in a simulation whose random number is always the same.
        let _world = enter(Rc::new(Fixed(0x0102_0304_0506_0708)));
        assert_eq!(sample(), (0x0102_0304, 0x0102_0304_0506_0708, [8, 7, 6]));
    }
}
