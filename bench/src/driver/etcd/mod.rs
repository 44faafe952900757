//! The etcd v3 driver: gRPC over HTTP/2 (`h2`), with hand-written messages. As in etcd's own client, each
//! connection is one HTTP/2 connection and each request is one stream.

mod message;

use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, ensure};
use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use h2::RecvStream;
use h2::client::{Builder, ResponseFuture, SendRequest};
use http::header::{CONTENT_TYPE, TE};
use http::{HeaderMap, Method, Uri};

use self::message::{get, put, range_count, scan, unframe};
use super::target::Endpoints;
use super::{Connection, Driver, Reply, Request, TimedReply};
use crate::load::arguments::Consistency;
use crate::load::keys::Shape;

/// etcd's port for clients.
pub(crate) const ENDPOINT: &str = "127.0.0.1:2379";
/// The HTTP/2 flow control windows of a stream and of a connection, in bytes.
const STREAM_WINDOW: u32 = 4 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;
/// The maximum response size in bytes, enough for a scan of the largest values.
const RESPONSE_BYTES_MAX: usize = 128 << 20;

/// Opens connections.
#[derive(Debug, Clone)]
pub(crate) struct EtcdDriver {
    endpoints: Endpoints,
    /// Maps a key's number to the bytes of the key and of its value.
    shape: Shape,
    /// Whether reads are served locally by the contacted node (etcd's serializable reads).
    serializable: bool,
}

impl EtcdDriver {
    /// A driver for these endpoints.
    pub(crate) fn new(
        endpoints: Endpoints,
        shape: Shape,
        consistency: Option<Consistency>,
    ) -> anyhow::Result<Self> {
        ensure!(consistency != Some(Consistency::Lease), "etcd does not support --consistency lease");
        Ok(Self { endpoints, shape, serializable: consistency == Some(Consistency::Local) })
    }
}

impl Driver for EtcdDriver {
    const SCANS: bool = true;
    type Connection = EtcdConnection;

    async fn connect(&self, index: u64) -> anyhow::Result<EtcdConnection> {
        let endpoint = self.endpoints.of(index);
        let stream = endpoint.connect().await?;
        let mut builder = Builder::new();
        builder.initial_window_size(STREAM_WINDOW).initial_connection_window_size(CONNECTION_WINDOW);
        let (sender, connection) = builder.handshake(stream).await.context("HTTP/2 handshake")?;
        // The task's result is dropped, because connection errors are also reported through the sender.
        tokio::spawn(connection);
        let uri = |method| Uri::try_from(format!("http://{}/etcdserverpb.KV/{method}", endpoint.authority()));
        let uris = Arc::new(Uris { put: uri("Put")?, range: uri("Range")? });
        Ok(EtcdConnection { driver: self.clone(), sender, uris })
    }
}

#[derive(Debug)]
struct Uris {
    put: Uri,
    range: Uri,
}

/// One HTTP/2 connection.
#[derive(Debug)]
pub(crate) struct EtcdConnection {
    driver: EtcdDriver,
    sender: SendRequest<Bytes>,
    uris: Arc<Uris>,
}

impl Connection for EtcdConnection {
    async fn execute(&mut self, requests: &[Request], replies: &mut Vec<TimedReply>) -> anyhow::Result<()> {
        let mut in_flight = FuturesUnordered::new();
        for (index, request) in requests.iter().enumerate() {
            let response = self.send(*request).await?;
            in_flight.push(receive(index, *request, response));
        }
        while let Some(timed_reply) = in_flight.next().await {
            replies.push(timed_reply?);
        }
        Ok(())
    }
}

impl EtcdConnection {
    async fn send(&mut self, request: Request) -> anyhow::Result<ResponseFuture> {
        let EtcdDriver { shape, serializable, .. } = &self.driver;
        let (uri, body) = match request {
            Request::Set(number) => (&self.uris.put, put(&shape.key(number), shape.value(number))),
            Request::Get(number) => (&self.uris.range, get(&shape.key(number), *serializable)),
            Request::Scan(number, keys) => (&self.uris.range, scan(&shape.key(number), keys, *serializable)),
        };
        // Waits while the server's limit on concurrent streams is reached.
        let mut sender = self.sender.clone().ready().await?;
        let mut head = http::Request::new(());
        *head.method_mut() = Method::POST;
        *head.uri_mut() = uri.clone();
        *head.version_mut() = http::Version::HTTP_2;
        head.headers_mut().insert(TE, http::HeaderValue::from_static("trailers"));
        head.headers_mut().insert(CONTENT_TYPE, http::HeaderValue::from_static("application/grpc"));
        let (response, mut stream) = sender.send_request(head, false)?;
        stream.send_data(body, true)?;
        Ok(response)
    }
}

async fn receive(index: usize, request: Request, response: ResponseFuture) -> anyhow::Result<TimedReply> {
    let response = response.await?;
    ensure!(
        response.status().is_success(),
        "expected a gRPC response, got HTTP status {}",
        response.status()
    );
    let (head, mut stream) = response.into_parts();
    let body = read_body(&mut stream).await?;
    // A call that fails immediately has its status in the headers.
    let trailers = stream.trailers().await?.unwrap_or(head.headers);
    let reply = classify(request, &trailers, &body)?;
    Ok(TimedReply { index, reply, at: Instant::now() })
}

async fn read_body(stream: &mut RecvStream) -> anyhow::Result<Vec<u8>> {
    let mut body = Vec::new();
    while let Some(chunk) = stream.data().await {
        let chunk = chunk?;
        stream.flow_control().release_capacity(chunk.len())?;
        body.extend_from_slice(&chunk);
        ensure!(body.len() <= RESPONSE_BYTES_MAX, "response exceeds {RESPONSE_BYTES_MAX} bytes");
    }
    Ok(body)
}

/// Classifies a response by its gRPC status and message.
fn classify(request: Request, trailers: &HeaderMap, body: &[u8]) -> anyhow::Result<Reply> {
    let text = |name| trailers.get(name).map_or("", |value| value.to_str().unwrap_or("?"));
    let status = text("grpc-status");
    if status != "0" {
        return Ok(Reply::Refused(format!("gRPC status {status} {}", text("grpc-message"))));
    }
    let message = unframe(body)?;
    Ok(match request {
        Request::Get(_) | Request::Scan(..) if range_count(message)? == 0 => Reply::Miss,
        _ => Reply::Done,
    })
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn trailers(status: &'static str) -> HeaderMap {
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", HeaderValue::from_static(status));
        trailers.insert("grpc-message", HeaderValue::from_static("etcdserver: no leader"));
        trailers
    }

    #[test]
    fn response_is_classified_by_status_and_count() {
        // The bodies are gRPC frames: a five-byte header and a message. gRPC status 0 means success.
        let empty = [0, 0, 0, 0, 0];
        // A `RangeResponse` whose count (tag 0x20) is 1.
        let found = [0, 0, 0, 0, 2, 0x20, 1];
        let outcome = |request, status, body: &[u8]| classify(request, &trailers(status), body).unwrap();
        assert_eq!(outcome(Request::Set(1), "0", &empty), Reply::Done);
        assert_eq!(outcome(Request::Get(1), "0", &empty), Reply::Miss);
        assert_eq!(outcome(Request::Get(1), "0", &found), Reply::Done);
        let refused = outcome(Request::Set(1), "14", &[]);
        assert_eq!(refused, Reply::Refused("gRPC status 14 etcdserver: no leader".into()));
    }
}
