//! Lingering close for connections whose client may still be sending.

use quorate_net::tls::Stream;
use tokio::io::AsyncReadExt;
use tokio::time::timeout;

use crate::limits::{RESP_LINGER_BYTES_MAX, RESP_LINGER_TIMEOUT, RESP_READ_BYTES};

/// Reads and discards remaining input, up to a time and size limit. Closing a socket with unread input resets
/// the connection, which can destroy the last reply.
pub(super) async fn linger(stream: &mut Stream) {
    let mut scratch = vec![0; RESP_READ_BYTES];
    let discard = async {
        let mut remaining = RESP_LINGER_BYTES_MAX;
        while let Ok(read @ 1..) = stream.read(&mut scratch).await {
            remaining = remaining.saturating_sub(read);
            if remaining == 0 {
                return;
            }
        }
    };
    // A disconnect and a timeout are handled alike.
    let _ = timeout(RESP_LINGER_TIMEOUT, discard).await;
}
