//! The size of the chunks in which large data is sent.
//!
//! Only senders use it, and receivers accept any size. No replicated state may depend on it.

use crate::limits::CHUNK_BYTES;

/// Returns the size of the chunks to send, in bytes. A value that is larger counts as large.
///
/// A simulated world may choose a few dozen bytes, so that small values are transferred like large ones.
#[inline]
pub fn chunk_bytes() -> usize {
    #[cfg(any(test, feature = "simulation"))]
    if let Some(world) = crate::simulation::world() {
        return world.chunk_bytes();
    }
    CHUNK_BYTES
}
