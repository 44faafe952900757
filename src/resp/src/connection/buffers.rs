//! Keeps the memory of a connection's buffers close to what is charged for them.

use bytes::BytesMut;
use quorate_common::client_memory::MemoryCharge;

/// A buffer is copied into a smaller allocation when its data has fallen to its peak size divided by this number.
const SHRINK_DIVISOR: usize = 4;

/// Reallocates a buffer that grew beyond `retained_bytes_max` and is now mostly consumed. Otherwise one
/// remaining byte would keep the whole allocation alive. `charge` is the peak size of the buffer.
pub(super) fn shrink(buffer: &mut BytesMut, charge: &mut MemoryCharge, retained_bytes_max: usize) {
    if charge.bytes() > retained_bytes_max && buffer.len() <= charge.bytes() / SHRINK_DIVISOR {
        *buffer = BytesMut::from(&buffer[..]);
        charge.set(buffer.len());
    }
}
