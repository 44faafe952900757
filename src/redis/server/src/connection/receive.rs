//! Reads client input from the socket, and discards what remains when the connection closes.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use quorate_commands::protocol::parse::Parser;
use quorate_runtime::client_memory::MemoryCharge;
use quorate_transport::tls::Stream;
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, timeout};

use super::buffers;
use crate::limits::{
    RESP_BACKLOG_BYTES_MAX, RESP_BACKLOG_INTERVAL, RESP_BACKLOG_WAIT_MAX, RESP_DELIVERY_POLL,
    RESP_IDLE_LINGER_TIMEOUT, RESP_LINGER_BYTES_MAX, RESP_LINGER_TIMEOUT, RESP_READ_BYTES, RESP_STALL_MAX,
};

/// The minimum capacity reserved for an argument larger than one read, in bytes.
pub(super) const LARGE_RESERVE_MIN: usize = 4 * RESP_READ_BYTES;

thread_local! {
    /// The buffer that every read fills first, so that a waiting connection needs no buffer of its own.
    static SCRATCH: RefCell<Box<[u8]>> = RefCell::new(vec![0; RESP_READ_BYTES].into());
}

/// Reads available input until `input` has `bytes_max` bytes, and returns the number of bytes read. 0 means
/// that the client disconnected.
///
/// Reading ahead lets pipelined commands run as one batch and share a disk sync. Unlike `try_read`,
/// `poll_read` infers from a short read that the socket is empty, which saves a system call before the next
/// wait.
pub(super) fn poll_receive(
    stream: &mut Stream,
    parser: &Parser,
    input: &mut BytesMut,
    bytes_max: usize,
    cx: &mut Context<'_>,
) -> Poll<io::Result<usize>> {
    let missing = parser.missing_bytes(input);
    if missing > RESP_READ_BYTES {
        // A large argument is read directly into its final buffer, which grows as data arrives.
        // Reserve no more than has already arrived, apart from the minimum, so that a client cannot
        // allocate memory by merely announcing a length.
        input.reserve(missing.min(input.len().max(LARGE_RESERVE_MIN)));
        return pin!(stream.read_buf(input)).poll(cx);
    }
    SCRATCH.with_borrow_mut(|scratch| {
        let mut total = 0;
        loop {
            let received = match pin!(stream.read(scratch)).poll(cx) {
                // Return the bytes read so far. The next read reports any EOF or error again.
                Poll::Pending | Poll::Ready(Err(_)) if total > 0 => break,
                received => ready!(received)?,
            };
            buffers::acquire(input);
            input.extend_from_slice(&scratch[..received]);
            total += received;
            if received < scratch.len() || input.len() >= bytes_max {
                break;
            }
        }
        Poll::Ready(Ok(total))
    })
}

/// Returns whether the client has closed the connection.
///
/// The end of its input can wait in the client's kernel, behind commands for which this socket has no room.
/// Such a backlog is therefore received first, for as long as it arrives at a high rate.
pub(super) async fn has_left(
    stream: &mut Stream,
    parser: &Parser,
    input: &mut BytesMut,
    input_charge: &mut MemoryCharge,
) -> bool {
    let deadline = Instant::now() + RESP_BACKLOG_WAIT_MAX;
    let mut arrived = stream.unread_bytes();
    while arrived >= RESP_READ_BYTES && Instant::now() < deadline && !stream.has_closed() {
        let buffered = input.len();
        let receive = async {
            while input.len() < RESP_BACKLOG_BYTES_MAX
                && let Ok(1..) =
                    poll_fn(|cx| poll_receive(stream, parser, input, RESP_BACKLOG_BYTES_MAX, cx)).await
            {
                input_charge.grow_to(input.len());
            }
        };
        let _ = timeout(RESP_BACKLOG_INTERVAL, receive).await;
        arrived = input.len() - buffered;
    }
    stream.has_closed()
}

/// Discards input until the client has received the replies in the kernel's send queue. Input that arrives
/// after the socket is closed resets the connection, which destroys that queue.
pub(super) async fn await_delivery(stream: &mut Stream) {
    let deadline = Instant::now() + RESP_STALL_MAX;
    let mut scratch = vec![0; RESP_READ_BYTES];
    let mut remaining = RESP_LINGER_BYTES_MAX;
    while remaining > 0 && Instant::now() < deadline && stream.has_unacknowledged_output() {
        match timeout(RESP_DELIVERY_POLL, stream.read(&mut scratch)).await {
            Ok(Ok(read @ 1..)) => remaining = remaining.saturating_sub(read),
            // No more input can arrive, so the kernel delivers the rest after the close.
            Ok(_) => return,
            Err(_) => {}
        }
    }
}

/// Discards remaining input before closing. Closing a socket with unread input resets the connection, which
/// can destroy the last reply.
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
    // The connection closes whether the client disconnects or the timeout expires.
    let _ = timeout(RESP_LINGER_TIMEOUT, discard).await;
}

/// Like [`linger`], but returns early if the client sends nothing. Connection pools do not notice that an
/// idle connection was closed, so waiting for them would delay every shutdown.
pub(super) async fn linger_unless_idle(stream: &mut Stream) {
    let mut byte = [0; 1];
    if let Ok(Ok(1..)) = timeout(RESP_IDLE_LINGER_TIMEOUT, stream.read(&mut byte)).await {
        linger(stream).await;
    }
}
