//! Memory accounting for HTTP connections. The read buffer, the request body (until the response is ready)
//! and each response chunk (until hyper has sent it) count towards the node's client memory limit.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use parking_lot::Mutex;
use quorate_runtime::client_memory::{ClientAccount, MemoryCharge};
use quorate_runtime::limits::CLIENT_MEMORY_UNIT_BYTES;
use quorate_transport::tls::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::limits::HTTP_HEAD_BYTES_MAX;

/// Charges a request body as it arrives. The bytes stay charged until the returned guard is dropped, because
/// the handler keeps them after it has dropped the body.
pub(crate) fn charge_request(body: Body, account: &Arc<ClientAccount>) -> (Body, Arc<Mutex<MemoryCharge>>) {
    let guard = Arc::new(Mutex::new(account.buffer()));
    let charge = guard.clone();
    let mut received = 0;
    let on_chunk = move |chunk: Bytes| {
        received += chunk.len();
        charge.lock().set(received);
        chunk
    };
    (Body::new(ChargedBody { body, on_chunk }), guard)
}

/// Charges each chunk of a response body for as long as the chunk exists.
pub(crate) fn charge_response(body: Body, account: Arc<ClientAccount>) -> Body {
    // Charges are rounded down to this unit, so a smaller body would count as 0.
    if body.size_hint().upper().is_some_and(|bytes| bytes < CLIENT_MEMORY_UNIT_BYTES as u64) {
        return body;
    }
    let on_chunk = move |bytes: Bytes| {
        let _charge = account.charge(bytes.len(), 0);
        Bytes::from_owner(ChargedChunk { bytes, _charge })
    };
    Body::new(ChargedBody { body, on_chunk })
}

/// A body that passes its chunks through a function. Unlike `BodyExt::map_frame` it keeps the size hint, from
/// which hyper takes `Content-Length`.
struct ChargedBody<F> {
    body: Body,
    on_chunk: F,
}

impl<F: FnMut(Bytes) -> Bytes + Unpin> HttpBody for ChargedBody<F> {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        Poll::Ready(frame.map(|frame| Ok(frame?.map_data(&mut self.on_chunk))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

struct ChargedChunk {
    bytes: Bytes,
    _charge: MemoryCharge,
}

impl AsRef<[u8]> for ChargedChunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// A connection that charges hyper's read buffer, in which an incomplete request head accumulates.
pub(crate) struct ChargedStream {
    /// Shared with the requests, which check whether the client has closed it.
    stream: Arc<Mutex<Stream>>,
    /// The bytes received since the last write.
    received: usize,
    charge: MemoryCharge,
}

impl ChargedStream {
    pub(crate) fn new(stream: Arc<Mutex<Stream>>, account: &Arc<ClientAccount>) -> Self {
        Self { stream, received: 0, charge: account.buffer() }
    }

    fn begin_response(&mut self) {
        self.received = 0;
        self.charge.set(0);
    }
}

impl AsyncRead for ChargedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut *self.stream.lock()).poll_read(cx, buffer))?;

        // hyper's buffer never exceeds this size. The bytes of a body are charged by `charge_request`.
        let received = (self.received + buffer.filled().len() - before).min(HTTP_HEAD_BYTES_MAX);
        self.received = received;
        self.charge.set(received);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ChargedStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.begin_response();
        Pin::new(&mut *self.stream.lock()).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.begin_response();
        Pin::new(&mut *self.stream.lock()).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.lock().is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream.lock()).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream.lock()).poll_shutdown(cx)
    }
}
