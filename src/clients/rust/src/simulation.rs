//! Lets a deterministic simulator provide the client's clocks and random numbers. Timers remain tokio's.

use std::sync::OnceLock;

static SOURCES: OnceLock<Sources> = OnceLock::new();

/// The functions that replace the system's.
#[derive(Debug, Clone, Copy)]
pub struct Sources {
    /// Reads a monotonic clock that continues during a suspend, in ns.
    pub boot_ns: fn() -> u64,
    /// Reads the wall clock, in Unix ms.
    pub wall_ms: fn() -> u64,
    /// Returns 64 random bits.
    pub random_bits: fn() -> u64,
}

/// Makes all clients of this process use these sources. Only the first call has an effect.
pub fn install(sources: Sources) {
    SOURCES.get_or_init(|| sources);
}

pub(crate) fn sources() -> Option<&'static Sources> {
    SOURCES.get()
}
