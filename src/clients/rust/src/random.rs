//! The client's random numbers. They all come from this file, so that a simulator can provide them.

/// Returns 64 random bits.
pub(crate) fn bits64() -> u64 {
    #[cfg(feature = "simulation")]
    if let Some(sources) = crate::simulation::sources() {
        return (sources.random_bits)();
    }
    rand::random()
}

/// Returns 128 random bits.
pub(crate) fn bits128() -> u128 {
    (u128::from(bits64()) << 64) | u128::from(bits64())
}

/// Returns a random number below `limit`, or 0 if `limit` is 0.
pub(crate) fn below(limit: usize) -> usize {
    (bits64() % (limit as u64).max(1)) as usize
}
