//! The size of the chunks in which large data is sent.
//!
//! Only senders use it, and receivers accept any size. No replicated state may depend on it.

use crate::limits::CHUNK_BYTES;

/// Returns the size of the chunks to send, in bytes. A value above this size counts as large.
///
/// The simulator may choose a few dozen bytes, so that its small values exercise the code that transfers
/// large ones.
#[inline]
pub fn chunk_bytes() -> usize {
    #[cfg(any(test, feature = "simulation"))]
    if let Some(world) = crate::simulation::world() {
        return world.chunk_bytes();
    }
    CHUNK_BYTES
}
