//! A client connection, with or without TLS. Without TLS, every call goes straight to the socket.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::ioctl_fionread;
use rustix::net::sockopt::set_socket_send_buffer_size;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::{TcpStream, UnixStream};

use super::TlsStream;
use crate::limits::CLOSING_SEND_BUFFER_BYTES;

/// The address of both ends of a Unix socket. Its clients are on this machine, so they count as loopback
/// clients.
const UNIX_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// A client connection, with or without TLS.
#[derive(Debug)]
pub enum Stream {
    /// An unencrypted connection.
    Plain(TcpStream),
    /// A TLS connection.
    Tls(Box<TlsStream>),
    /// A connection on a Unix socket, which is never encrypted.
    Unix(UnixStream),
    /// The connection of a simulated client. Its buffer must be unlimited, because it always counts as
    /// writable.
    #[cfg(feature = "simulation")]
    Simulated(tokio::io::DuplexStream),
}

impl From<TcpStream> for Stream {
    fn from(tcp: TcpStream) -> Self {
        Self::Plain(tcp)
    }
}

impl From<UnixStream> for Stream {
    fn from(unix: UnixStream) -> Self {
        Self::Unix(unix)
    }
}

impl AsFd for Stream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Plain(tcp) => tcp.as_fd(),
            Self::Tls(tls) => tls.get_ref().0.as_fd(),
            Self::Unix(unix) => unix.as_fd(),
            #[cfg(feature = "simulation")]
            Self::Simulated(_) => unreachable!("a simulated connection does not come from a listener"),
        }
    }
}

impl Stream {
    fn tcp(&self) -> Option<&TcpStream> {
        match self {
            Self::Plain(tcp) => Some(tcp),
            Self::Tls(tls) => Some(tls.get_ref().0),
            Self::Unix(_) => None,
            #[cfg(feature = "simulation")]
            Self::Simulated(_) => None,
        }
    }

    /// Returns the address of the other end.
    ///
    /// # Errors
    ///
    /// If the TCP socket is no longer connected.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.tcp().map_or(Ok(UNIX_ADDRESS), TcpStream::peer_addr)
    }

    /// Waits until the other end has reset the connection. The end of its input is not such an event.
    pub async fn reset(&self) {
        self.ready(Interest::ERROR).await;
    }

    /// Waits until the other end has closed or reset the connection, even if some of its input is unread.
    pub async fn closed(&self) {
        // Unread input does not satisfy the interest in priority data, but the end of the input does. Only
        // Linux has that interest, so other systems notice only a reset.
        #[cfg(target_os = "linux")]
        let interest = Interest::PRIORITY | Interest::ERROR;
        #[cfg(not(target_os = "linux"))]
        let interest = Interest::ERROR;

        self.ready(interest).await;
    }

    /// Returns whether [`Self::closed`] would complete. It queries the kernel, because the runtime may not
    /// have seen the event yet.
    pub fn has_closed(&mut self) -> bool {
        #[cfg(feature = "simulation")]
        if matches!(self, Self::Simulated(_)) {
            return self.try_write(&[]).is_err_and(|error| error.kind() == io::ErrorKind::BrokenPipe);
        }

        // A reset is reported whatever the flags are.
        #[cfg(target_os = "linux")]
        let flags = PollFlags::RDHUP;
        #[cfg(not(target_os = "linux"))]
        let flags = PollFlags::empty();

        poll(&mut [PollFd::new(self, flags)], Some(&Timespec { tv_sec: 0, tv_nsec: 0 })) == Ok(1)
    }

    /// Returns the amount of input that waits in the kernel.
    pub fn unread_bytes(&self) -> usize {
        #[cfg(feature = "simulation")]
        if matches!(self, Self::Simulated(_)) {
            return 0;
        }

        ioctl_fionread(self).map_or(0, |bytes| bytes as usize)
    }

    async fn ready(&self, interest: Interest) {
        // An error means that the runtime is shutting down.
        let _ = match self {
            Self::Plain(tcp) => tcp.ready(interest).await,
            Self::Tls(tls) => tls.get_ref().0.ready(interest).await,
            Self::Unix(unix) => unix.ready(interest).await,
            #[cfg(feature = "simulation")]
            Self::Simulated(_) => std::future::pending().await,
        };
    }

    /// Returns the address of this end.
    ///
    /// # Errors
    ///
    /// If the operating system cannot report the address of the TCP socket.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.tcp().map_or(Ok(UNIX_ADDRESS), TcpStream::local_addr)
    }

    /// Writes as many of `bytes` as possible without waiting. With TLS, some of the written bytes may still
    /// be in a buffer: see [`Self::try_flush`].
    ///
    /// # Errors
    ///
    /// `WouldBlock` if no byte can be written now. Any other error means that the connection is broken.
    pub fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(tcp) => tcp.try_write(bytes),
            Self::Unix(unix) => unix.try_write(bytes),
            #[cfg(feature = "simulation")]
            Self::Simulated(pipe) => {
                // Like a socket's `try_write`, this must not depend on the task's budget.
                let write = tokio::task::unconstrained(tokio::io::AsyncWriteExt::write(pipe, bytes));
                ready_or_would_block(std::pin::pin!(write).poll(&mut noop_context()))
            }
            Self::Tls(tls) => ready_or_would_block(Pin::new(tls).poll_write(&mut noop_context(), bytes)),
        }
    }

    /// Sends the bytes that are still in the TLS buffer.
    ///
    /// # Errors
    ///
    /// `WouldBlock` if some bytes stay in the buffer. Any other error means that the connection is broken.
    pub fn try_flush(&mut self) -> io::Result<()> {
        match self {
            Self::Plain(_) | Self::Unix(_) => Ok(()),
            #[cfg(feature = "simulation")]
            Self::Simulated(_) => Ok(()),
            Self::Tls(tls) => ready_or_would_block(Pin::new(tls).poll_flush(&mut noop_context())),
        }
    }

    /// Returns whether written bytes are still in the TLS buffer.
    pub fn has_buffered_output(&self) -> bool {
        match self {
            Self::Plain(_) | Self::Unix(_) => false,
            #[cfg(feature = "simulation")]
            Self::Simulated(_) => false,
            Self::Tls(tls) => tls.get_ref().1.wants_write(),
        }
    }

    /// Returns whether the kernel still holds more than [`CLOSING_SEND_BUFFER_BYTES`] or so that the other
    /// end has not acknowledged. Call it only between the last write and `shutdown`: there is no portable way
    /// to read the length of the send queue, so this shrinks the send buffer and checks whether the socket is
    /// still writable.
    pub fn has_unacknowledged_output(&self) -> bool {
        // What is written to a Unix socket is already in the receiver's queue.
        let Some(tcp) = self.tcp() else { return false };
        let mut socket = [PollFd::new(tcp, PollFlags::OUT)];
        set_socket_send_buffer_size(tcp, CLOSING_SEND_BUFFER_BYTES).is_ok()
            && poll(&mut socket, Some(&Timespec { tv_sec: 0, tv_nsec: 0 })) == Ok(0)
    }

    fn inner(&mut self) -> Pin<&mut dyn ByteStream> {
        match self {
            Self::Plain(tcp) => Pin::new(tcp),
            Self::Unix(unix) => Pin::new(unix),
            #[cfg(feature = "simulation")]
            Self::Simulated(pipe) => Pin::new(pipe),
            Self::Tls(tls) => Pin::new(tls),
        }
    }

    /// Resolves when more bytes can be written.
    pub fn poll_writable(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Plain(tcp) => tcp.poll_write_ready(cx),
            Self::Unix(unix) => unix.poll_write_ready(cx),
            #[cfg(feature = "simulation")]
            Self::Simulated(_) => Poll::Ready(Ok(())),
            Self::Tls(tls) => Pin::new(tls).poll_flush(cx),
        }
    }
}

/// Returns a context that wakes no task. Callers that try without waiting use [`Stream::poll_writable`] to
/// wait.
fn noop_context() -> Context<'static> {
    Context::from_waker(Waker::noop())
}

fn ready_or_would_block<T>(tried: Poll<io::Result<T>>) -> io::Result<T> {
    match tried {
        Poll::Ready(result) => result,
        Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
    }
}

/// What the variants of a stream have in common, so that one `match` serves all of their methods.
pub(crate) trait ByteStream: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> ByteStream for T {}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.get_mut().inner().poll_read(cx, buffer)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().inner().poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().inner().poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Plain(tcp) => tcp.is_write_vectored(),
            Self::Unix(unix) => unix.is_write_vectored(),
            #[cfg(feature = "simulation")]
            Self::Simulated(_) => false,
            Self::Tls(tls) => tls.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().inner().poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().inner().poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use quorate_config::Config;
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;

    use super::*;
    use crate::tls::ca::{CertificateAuthority, CertificatePurpose, Validity};
    use crate::tls::{Dialer, Port, Security};

    /// Returns both ends of a connection: the accepting one and the dialling one.
    async fn pair() -> (Stream, Box<TlsStream>) {
        let dir = tempfile::tempdir().unwrap();
        let valid = Validity { not_before_s: 0, not_after_s: 4_000_000_000 };
        let authority = CertificateAuthority::new("CA", valid).unwrap();
        let issued = authority.issue("n", &["localhost".into()], CertificatePurpose::Node, valid).unwrap();
        let [ca, cert, key] = ["ca", "cert", "key"].map(|name| dir.path().join(name));
        std::fs::write(&ca, authority.certificate()).unwrap();
        std::fs::write(&cert, issued.certificate).unwrap();
        std::fs::write(&key, issued.key).unwrap();
        let dialer = Dialer::from_files(&ca, None).unwrap();
        let tls_cert = Some(cert);
        let tls_key = Some(key);
        let peer_tls_ca = Some(ca);
        let config = Config { tls_cert, tls_key, peer_tls_ca, ..Config::default() };
        let identity = Security::load(&config).unwrap().clients().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let tcp = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        let within = std::time::Duration::from_secs(8);
        let accepting = identity.accept(accepted, Port::Resp, within);
        let (accepted, dialled) = tokio::join!(accepting, dialer.dial(tcp, "localhost"));
        (Stream::Tls(accepted.unwrap()), dialled.unwrap())
    }

    #[tokio::test]
    async fn buffered_output_is_reported_and_flushed() {
        let (mut near, mut far) = pair().await;
        assert!(!near.has_buffered_output());
        let mut taken = 0;
        // The other end does not read, so the buffers fill up and the loop ends.
        while !near.has_buffered_output() {
            taken += near.try_write(&[7; 1000]).unwrap();
        }
        assert_eq!(near.try_flush().unwrap_err().kind(), io::ErrorKind::WouldBlock);
        let mut received = vec![0; taken];
        let (read, left) = tokio::join!(far.read_exact(&mut received), poll_fn(|cx| near.poll_writable(cx)));
        left.unwrap();
        assert!(read.unwrap() == taken && !near.has_buffered_output());
        near.try_flush().unwrap();
    }
}
