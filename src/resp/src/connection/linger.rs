//! The end of a connection whose client may still be sending.

use tokio::io::AsyncReadExt;
use tokio::time::timeout;

use quorate_common::limits::{RESP_LINGER_BYTES_MAX, RESP_LINGER_TIMEOUT, RESP_READ_BYTES};
use quorate_net::tls::Stream;

/// Reads and discards what the client still sends, within limits of time and size. Closing the connection
/// earlier would destroy the last answer.
pub(super) async fn linger(stream: &mut Stream) {
    let mut thrown = vec![0; RESP_READ_BYTES];
    let throw = async {
        let mut left = RESP_LINGER_BYTES_MAX;
        while let Ok(read @ 1..) = stream.read(&mut thrown).await {
            left = left.saturating_sub(read);
            if left == 0 {
                return;
            }
        }
    };
    // It makes no difference whether the client left or the time is up.
    let _ = timeout(RESP_LINGER_TIMEOUT, throw).await;
}
