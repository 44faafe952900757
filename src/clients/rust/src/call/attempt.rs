//! One attempt of a call: a single HTTP request to one endpoint. The module `attempts` decides when and
//! where to send them.

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::{HeaderMap, Request, StatusCode};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use crate::pool::Dialling;
use crate::routing::Unanswered;
use crate::{PeerClient, PeerError, ResponseBody};

const RESPONSE_BYTES_MAX: usize = 256 << 20;
pub(super) const TIMED_OUT: &str = "timed out waiting for a response";
pub(super) const NOT_CONNECTED: &str = "timed out waiting for a connection";
pub(super) const NOT_RESOLVED: &str = "timed out waiting for the lookup of the name";

/// What a call needs of a successful response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expect {
    /// The entire body.
    Body,
    /// The body as a stream.
    Stream,
    /// The cluster time, from a header. A response that has it counts as a success, whatever its status,
    /// unless it comes from another cluster.
    ClusterTime,
}

/// A response of any status.
pub(super) struct Received {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    /// The body, which is empty if it is in `stream`.
    pub(super) body: Bytes,
    pub(super) stream: Option<ResponseBody>,
}

/// Sends a request and reads its response, at most until `limit`. Tells the call and the endpoint whenever
/// a part of the response arrives, so that neither takes a slow download for a silent node.
pub(super) async fn exchange(
    peers: &dyn PeerClient,
    request: Request<Bytes>,
    expect: Expect,
    limit: Option<Instant>,
    last_activity: &Mutex<Instant>,
    mut unanswered: Unanswered,
    dialling: &Dialling,
) -> Result<Received, PeerError> {
    let mut on_bytes = move || {
        let now = Instant::now();
        *last_activity.lock() = now;
        unanswered.record_response(now);
    };

    let receive = async {
        let (head, body) = peers.send(request).await?.into_parts();
        on_bytes();

        let (body, stream) = if expect == Expect::Stream && head.status.is_success() {
            (Bytes::new(), Some(body))
        } else {
            (read_body(body, on_bytes).await?, None)
        };
        Ok(Received { status: head.status, headers: head.headers, body, stream })
    };

    let Some(limit) = limit else { return receive.await };
    match timeout_at(limit, receive).await {
        Ok(result) => result,
        Err(_) if dialling.get() => Err(PeerError::Unreachable(NOT_CONNECTED.to_owned())),
        Err(_) => Err(PeerError::NoResponse(TIMED_OUT.to_owned())),
    }
}

async fn read_body(mut body: ResponseBody, mut on_bytes: impl FnMut()) -> Result<Bytes, PeerError> {
    let mut bytes = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| PeerError::NoResponse(error.to_string()))?;
        on_bytes();

        bytes.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
        if bytes.len() > RESPONSE_BYTES_MAX {
            return Err(PeerError::NoResponse(format!("the response exceeds {RESPONSE_BYTES_MAX} bytes")));
        }
    }
    Ok(bytes.freeze())
}
