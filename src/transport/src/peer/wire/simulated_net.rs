//! The interface to the network that a simulator provides in place of TCP.
//!
//! Like TCP, its streams deliver bytes in order or not at all, and one end may vanish without notice to the
//! other. The simulator decides what is lost, delayed or cut.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

/// The access of one node to a simulated network.
pub trait SimulatedNet: Debug + Send + Sync {
    /// Connects to the listener at `addr`, such as `10.0.0.1:4200`. Waits until the connection is accepted or
    /// refused.
    fn connect(&self, addr: &str) -> BoxFuture<'static, io::Result<Box<dyn SimulatedStream>>>;
    /// Returns the addresses of a name such as `nodes:4200`. A name without any is passed to
    /// [`Self::connect`] as it is.
    fn resolve(&self, _name: &str) -> BTreeSet<SocketAddr> {
        BTreeSet::new()
    }
    /// Listens at `addr`, until the listener is dropped.
    ///
    /// # Errors
    /// The address is taken.
    fn listen(&self, addr: SocketAddr) -> io::Result<Box<dyn SimulatedListener>>;
}

/// A listener for new connections.
pub trait SimulatedListener: Send {
    /// Returns the address to which peers connect.
    fn local_addr(&self) -> SocketAddr;
    /// Waits for the next connection. Dropping the future does not lose a connection.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Box<dyn SimulatedStream>>>;
}

/// One end of a simulated connection. Dropping the stream closes the connection.
pub trait SimulatedStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> SimulatedStream for T {}
