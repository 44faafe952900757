//! Random numbers. All random numbers of the server come from this file, so that a simulator can provide
//! them.

/// Returns 64 random bits.
#[cfg(not(feature = "simulation"))]
pub fn bits64() -> u64 {
    rand::random()
}

/// Returns 64 random bits. In a simulation, the simulated world provides them.
#[cfg(feature = "simulation")]
pub fn bits64() -> u64 {
    quorate_primitives::simulation::world().map_or_else(rand::random, |world| world.random_u64())
}

/// Returns 128 random bits.
pub fn bits128() -> u128 {
    (u128::from(bits64()) << 64) | u128::from(bits64())
}

/// Returns a random number below `limit`, or 0 if `limit` is 0. For large limits, lower numbers are slightly
/// more likely.
pub fn below(limit: usize) -> usize {
    (bits64() % (limit as u64).max(1)) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_vary_and_stay_below_limit() {
        assert_ne!(bits128(), bits128());
        assert_eq!((below(0), below(1)), (0, 0));
        let samples: std::collections::BTreeSet<usize> = (0..1000).map(|_| below(3)).collect();
        assert_eq!(samples.into_iter().collect::<Vec<_>>(), [0, 1, 2]);
    }
}
