//! The networks on which the transport can run: TCP, TLS over TCP, or a simulated network (feature
//! `simulation`).

use std::collections::BTreeSet;
use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd as _;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use quorate_config::limits::NODES_MAX;
use rustix::net::sockopt::set_socket_linger;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream, lookup_host};

#[cfg(feature = "simulation")]
use super::simulated_net::{SimulatedListener, SimulatedNet, SimulatedStream};
use crate::tls::{AcceptError, ByteStream, Identity, Port, Session, TlsStream};

/// Separates a name from the one of its addresses that is meant.
const AT: &str = " at ";

/// The network on which the peer transport runs: TCP, TLS or simulated.
#[derive(Debug, Clone, Default)]
pub enum Net {
    /// TCP.
    #[default]
    Tcp,
    /// TLS over TCP. Both ends must show the certificate of a node.
    Tls(Arc<Identity>),
    /// The network of a simulator.
    #[cfg(feature = "simulation")]
    Simulated(Arc<dyn SimulatedNet>),
}

impl Net {
    pub(crate) fn is_simulated(&self) -> bool {
        match self {
            Self::Tcp | Self::Tls(_) => false,
            #[cfg(feature = "simulation")]
            Self::Simulated(_) => true,
        }
    }

    /// Returns a connectable address for each node that `name` stands for.
    ///
    /// These are its addresses of one family, because a node may have one in each. The family of `own` is
    /// preferred. If there are several, each is returned as `NAME:PORT at ADDRESS:PORT`, so that
    /// [`Self::connect`] still verifies the certificate against the name.
    pub(crate) async fn resolve(&self, name: &str, own: SocketAddr) -> io::Result<Vec<String>> {
        let mut found: BTreeSet<SocketAddr> = match self {
            Self::Tcp | Self::Tls(_) => lookup_host(name).await?.collect(),
            #[cfg(feature = "simulation")]
            Self::Simulated(net) => net.resolve(name),
        };
        if found.iter().any(|addr| addr.is_ipv4() == own.is_ipv4()) {
            found.retain(|addr| addr.is_ipv4() == own.is_ipv4());
        }

        match found.len() {
            0 | 1 => Ok(vec![name.to_owned()]),
            2..=NODES_MAX => Ok(found.iter().map(|addr| format!("{name}{AT}{addr}")).collect()),
            count => Err(io::Error::other(format!(
                "the name has {count} addresses, but a cluster has at most {NODES_MAX} nodes"
            ))),
        }
    }

    /// Connects to `HOST:PORT`, or to an address that [`Self::resolve`] has returned.
    pub(crate) async fn connect(&self, addr: &str) -> io::Result<PeerStream> {
        let (name, addr) = addr.split_once(AT).unwrap_or((addr, addr));
        match self {
            Self::Tcp => Ok(PeerStream::Tcp(TcpStream::connect(addr).await?)),
            Self::Tls(identity) => {
                let host = name.rsplit_once(':').map_or(name, |(host, _)| host);
                let tcp = TcpStream::connect(addr).await?;
                tcp.set_nodelay(true)?;
                let (stream, session) = Session::open(identity, identity.dial(tcp, host)).await?;
                Ok(PeerStream::Tls(stream, session))
            }
            #[cfg(feature = "simulation")]
            Self::Simulated(net) => Ok(PeerStream::Simulated(net.connect(addr).await?)),
        }
    }

    pub(crate) async fn listen(&self, addr: SocketAddr) -> io::Result<PeerListener> {
        match self {
            Self::Tcp | Self::Tls(_) => Ok(PeerListener::Tcp(crate::listener::bind(addr)?)),
            #[cfg(feature = "simulation")]
            Self::Simulated(net) => Ok(PeerListener::Simulated(net.listen(addr)?)),
        }
    }

    /// Prepares an accepted connection for its first frame: with TLS, does the handshake. Takes at most
    /// `within`.
    pub(crate) async fn secure(
        &self,
        accepted: PeerStream,
        within: Duration,
    ) -> Result<PeerStream, AcceptError> {
        match (self, accepted) {
            (Self::Tls(identity), PeerStream::Tcp(tcp)) => {
                tcp.set_nodelay(true).map_err(AcceptError::Failed)?;
                let handshake = identity.accept(tcp, Port::Peer, within);
                let (stream, session) = Session::open(identity, handshake).await?;
                Ok(PeerStream::Tls(stream, session))
            }
            (_, as_it_is) => Ok(as_it_is),
        }
    }
}

/// The listener that accepts peers.
pub(crate) enum PeerListener {
    Tcp(TcpListener),
    #[cfg(feature = "simulation")]
    Simulated(Box<dyn SimulatedListener>),
}

impl PeerListener {
    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Tcp(tcp) => tcp.local_addr(),
            #[cfg(feature = "simulation")]
            Self::Simulated(listener) => Ok(listener.local_addr()),
        }
    }

    pub(crate) async fn accept(&mut self) -> io::Result<PeerStream> {
        match self {
            Self::Tcp(tcp) => Ok(PeerStream::Tcp(tcp.accept().await?.0)),
            #[cfg(feature = "simulation")]
            Self::Simulated(listener) => Ok(PeerStream::Simulated(listener.accept().await?)),
        }
    }
}

/// One connection. Once it is established, the code that runs it handles each variant separately.
pub(crate) enum PeerStream {
    Tcp(TcpStream),
    Tls(Box<TlsStream>, Arc<Session>),
    #[cfg(feature = "simulation")]
    Simulated(Box<dyn SimulatedStream>),
}

impl PeerStream {
    /// Returns the certificates of the connection, or `None` without TLS.
    pub(crate) fn session(&self) -> Option<Arc<Session>> {
        if let Self::Tls(_, session) = self { Some(Arc::clone(session)) } else { None }
    }

    /// Returns a future that ends when the CA of the other end is removed. Without TLS, it never ends.
    pub(crate) fn distrusted(&self) -> impl Future<Output = ()> + use<> {
        let session = self.session();
        async move {
            match session {
                Some(session) => session.distrusted().await,
                None => pending().await,
            }
        }
    }

    /// Registers the socket with the current runtime, so that it no longer needs the one that accepted it.
    pub(crate) fn move_to_current_runtime(&mut self) -> io::Result<()> {
        let Some(tcp) = self.tcp() else { return Ok(()) };
        // A TLS stream cannot be rebuilt from its parts, so the socket is replaced with a duplicate.
        let duplicate = tcp.as_fd().try_clone_to_owned()?;
        *tcp = TcpStream::from_std(duplicate.into())?;
        Ok(())
    }

    pub(crate) fn set_nodelay(&self) -> io::Result<()> {
        match self {
            Self::Tcp(tcp) => tcp.set_nodelay(true),
            // `TCP_NODELAY` was already set before the TLS handshake, which consists of small writes.
            Self::Tls(..) => Ok(()),
            #[cfg(feature = "simulation")]
            Self::Simulated(_) => Ok(()),
        }
    }

    /// Sets whether closing the socket resets the connection and discards what it has not delivered. The
    /// kernel would otherwise deliver that after a partition, when its calls have long counted as lost.
    pub(crate) fn set_discards_on_close(&mut self, discards: bool) {
        if let Some(tcp) = self.tcp() {
            // Some systems refuse this once the connection has been reset, and then nothing is left to send.
            let _ = set_socket_linger(tcp, discards.then_some(Duration::ZERO));
        }
    }

    fn tcp(&mut self) -> Option<&mut TcpStream> {
        match self {
            Self::Tcp(tcp) => Some(tcp),
            Self::Tls(tls, _) => Some(tls.get_mut().0),
            #[cfg(feature = "simulation")]
            Self::Simulated(_) => None,
        }
    }

    fn inner(&mut self) -> Pin<&mut dyn ByteStream> {
        match self {
            Self::Tcp(tcp) => Pin::new(tcp),
            Self::Tls(tls, _) => Pin::new(tls),
            #[cfg(feature = "simulation")]
            Self::Simulated(stream) => Pin::new(stream),
        }
    }
}

impl AsyncRead for PeerStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.get_mut().inner().poll_read(cx, buffer)
    }
}

impl AsyncWrite for PeerStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().inner().poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().inner().poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().inner().poll_shutdown(cx)
    }
}
