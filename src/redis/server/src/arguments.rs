//! Arguments that are stored after their command has been executed, such as queued commands and published
//! messages.

use bytes::Bytes;

use crate::limits::RESP_SHARED_ARGUMENT_BYTES_MIN;

/// The memory overhead of a stored argument: its handle and allocator overhead.
pub(crate) const ARGUMENT_BYTES: usize = size_of::<Bytes>() + 32;

/// Returns an argument for long-term storage. A short one is copied, because it would keep a much larger read
/// buffer alive.
pub(crate) fn detach_argument(argument: &Bytes) -> Bytes {
    if argument.len() < RESP_SHARED_ARGUMENT_BYTES_MIN {
        Bytes::copy_from_slice(argument)
    } else {
        argument.clone()
    }
}
