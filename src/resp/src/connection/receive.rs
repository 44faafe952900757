//! Reads what a client has sent.

use std::cell::RefCell;
use std::io;
use std::pin::pin;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use tokio::io::AsyncReadExt;

use super::buffer_pool;
use quorate_common::limits::RESP_READ_BYTES;
use quorate_redis::protocol::parse::Parser;
use quorate_net::tls::Stream;

/// The least room to make for an argument that is larger than one read, in bytes.
pub(super) const LARGE_ROOM_MIN: usize = 4 * RESP_READ_BYTES;

thread_local! {
    /// The buffer that every read fills first, so that a waiting connection needs no buffer of its own.
    static SCRATCH: RefCell<Box<[u8]>> = RefCell::new(vec![0; RESP_READ_BYTES].into());
}

/// Reads what has come until `input` holds `bytes_max` bytes, and returns the number of bytes read. 0 means
/// that the client left. Commands that are read together are carried out together, and wait for the disks
/// only once. `poll_read`, unlike `try_read`, knows from a short read that nothing is left. So waiting for
/// the next command costs no needless read.
pub(super) fn poll_receive(
    stream: &mut Stream,
    parser: &Parser,
    input: &mut BytesMut,
    bytes_max: usize,
    cx: &mut Context<'_>,
) -> Poll<io::Result<usize>> {
    let missing = parser.missing_bytes(input);
    if missing > RESP_READ_BYTES {
        // A large argument is read directly into its final buffer, which grows with what has come.
        input.reserve(missing.min(input.len().max(LARGE_ROOM_MIN)));
        return pin!(stream.read_buf(input)).poll(cx);
    }
    SCRATCH.with_borrow_mut(|scratch| {
        let mut all = 0;
        loop {
            let received = match pin!(stream.read(scratch)).poll(cx) {
                // The next read returns the end or the error again.
                Poll::Pending | Poll::Ready(Err(_)) if all > 0 => break,
                received => ready!(received)?,
            };
            buffer_pool::furnish(input);
            input.extend_from_slice(&scratch[..received]);
            all += received;
            if received < scratch.len() || input.len() >= bytes_max {
                break;
            }
        }
        Poll::Ready(Ok(all))
    })
}
