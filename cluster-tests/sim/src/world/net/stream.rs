//! The sockets of the simulated network: connect, read and write.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::SimNetwork;
use super::pipe::Segment;
use super::state::{Attempt, Close, Side, State};

/// One end of a connection. Dropping it closes the connection.
pub struct Socket {
    network: SimNetwork,
    connection: u64,
    /// 0 for the end that connected, 1 for the end that accepted. A socket writes to the pipe with this
    /// index, and reads from the other.
    side: Side,
}

impl Socket {
    pub(super) fn new(network: SimNetwork, connection: u64, side: Side) -> Self {
        Self { network, connection, side }
    }

    /// The error for a closed or forgotten connection.
    fn gone<T>() -> Poll<io::Result<T>> {
        Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()))
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.network.lock().close(self.connection, self.side, Close::Fin);
    }
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut state = self.network.lock();
        match state.connections.get_mut(&self.connection) {
            Some(pipes) => pipes[1 - self.side].poll_read(cx, to),
            None => Self::gone(),
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut state = self.network.lock();
        let Some(pipes) = state.connections.get_mut(&self.connection) else { return Self::gone() };
        let capacity = match pipes[self.side].poll_capacity(cx) {
            Poll::Ready(Ok(capacity)) => capacity,
            Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
            Poll::Pending => return Poll::Pending,
        };
        let taken = &bytes[..capacity.min(bytes.len())];
        state.send(self.connection, self.side, Segment::Bytes(Bytes::copy_from_slice(taken)));
        Poll::Ready(Ok(taken.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.network.lock().send(self.connection, self.side, Segment::Fin);
        Poll::Ready(Ok(()))
    }
}

/// A connection attempt. Dropping it aborts the attempt.
pub(super) struct Connecting {
    network: SimNetwork,
    /// The attempt's key in the network's `attempts`.
    number: u64,
}

impl Connecting {
    pub(super) fn begin(network: &SimNetwork, from: u64, to: u64) -> Self {
        let mut state = network.lock();
        let state: &mut State = &mut state;
        let there = state.links.get(from, to);
        let back = state.links.get(to, from);
        let delay_ns = there.delay_ns(&mut state.random) + back.delay_ns(&mut state.random);
        let number = state.number();
        let at_ns = state.now_ns + delay_ns;
        state.attempts.insert(number, Attempt { from, to, at_ns, waker: None, result: None });
        Self { network: network.clone(), number }
    }
}

impl Future for Connecting {
    type Output = io::Result<Socket>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut state = self.network.lock();
        let Some(attempt) = state.attempts.get_mut(&self.number) else { return Socket::gone() };
        let Some(result) = attempt.result.take() else {
            attempt.waker = Some(context.waker().clone());
            return Poll::Pending;
        };
        state.attempts.remove(&self.number);
        Poll::Ready(match result {
            Some(connection) => Ok(Socket::new(self.network.clone(), connection, 0)),
            None => Err(io::ErrorKind::ConnectionRefused.into()),
        })
    }
}

impl Drop for Connecting {
    fn drop(&mut self) {
        let mut state = self.network.lock();
        if let Some(Attempt { result: Some(Some(connection)), .. }) = state.attempts.remove(&self.number) {
            state.close(connection, 0, Close::Reset);
        }
    }
}
