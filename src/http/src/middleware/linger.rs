//! Lingering close: drains a request body that the handler dropped early.
//!
//! If a server responds and closes the connection while the client is still sending, the kernel resets the
//! connection and the client may lose the response (RFC 9112 section 9.6). The rest of a dropped body is
//! therefore read in the background, limited by `HTTP_LINGER_BYTES_MAX` and `HTTP_LINGER_TIMEOUT`. Beyond
//! those limits the connection is closed.

use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::http::{HeaderMap, header};
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use tokio::runtime::Handle;

use crate::limits::{HTTP_LINGER_BYTES_MAX, HTTP_LINGER_TIMEOUT};

/// A body that reads and discards its remaining bytes when it is dropped.
pub(crate) struct Linger {
    body: Body,
    /// Whether the client is still waiting for `100 Continue`, which the first read triggers. Until then it
    /// sends no body, so there is nothing to drain.
    awaits_continue: bool,
}

impl Linger {
    pub(crate) fn new(body: Body, headers: &HeaderMap) -> Self {
        Self { body, awaits_continue: headers.contains_key(header::EXPECT) }
    }
}

impl HttpBody for Linger {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        self.awaits_continue = false;
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for Linger {
    fn drop(&mut self) {
        if self.awaits_continue || self.body.is_end_stream() {
            return;
        }
        let body = std::mem::take(&mut self.body);
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(tokio::time::timeout(HTTP_LINGER_TIMEOUT, drain(body)));
        }
    }
}

async fn drain(mut body: Body) {
    let mut left = HTTP_LINGER_BYTES_MAX;
    while let Some(Ok(frame)) = body.frame().await {
        let bytes = frame.data_ref().map_or(0, Bytes::len);
        match left.checked_sub(bytes) {
            Some(rest) => left = rest,
            None => return,
        }
    }
}
