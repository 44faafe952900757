//! An HTTP/1.1 client with persistent connections that tracks whether a request may have reached the server.
//!
//! Requests are never resent. A request is [`SendError::NotSent`] only if none of its bytes can have been
//! sent.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::HeaderMap;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

/// An HTTP response.
#[derive(Debug, Clone)]
pub struct HttpResponse {
    /// The status code.
    pub status: StatusCode,
    /// The response headers.
    pub headers: HeaderMap,
    /// The complete body.
    pub body: Bytes,
}

impl HttpResponse {
    /// The body as JSON, or `null` if it is not valid JSON.
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }

    /// The body as a `T`.
    ///
    /// # Errors
    /// The status is not 2xx, or the body is not the JSON of a `T`.
    pub fn parse<T: DeserializeOwned>(&self) -> anyhow::Result<T> {
        anyhow::ensure!(self.status.is_success(), "{}: {}", self.status, String::from_utf8_lossy(&self.body));
        Ok(serde_json::from_slice(&self.body)?)
    }

    /// Parses a numeric header, with or without quotes.
    pub fn number(&self, header: &str) -> Option<u64> {
        self.headers.get(header)?.to_str().ok()?.trim_matches('"').parse().ok()
    }

    /// The last segment of the `type` in an error's problem details (RFC 9457), such as `no-leader`. Empty
    /// if the response is not an error.
    pub fn problem(&self) -> String {
        let body = self.json();
        body["type"].as_str().and_then(|kind| kind.rsplit('/').next()).unwrap_or_default().to_owned()
    }

    /// What an error response says about the request's effect, such as `not_applied`.
    pub fn outcome(&self) -> Option<String> {
        self.json()["outcome"].as_str().map(str::to_owned)
    }
}

/// Why there is no response.
#[derive(Debug, Clone, thiserror::Error)]
pub enum SendError {
    /// Nothing was sent: there was no connection.
    #[error("not sent: {0}")]
    NotSent(String),
    /// The request, or part of it, may have arrived.
    #[error("sent, no response: {0}")]
    NoResponse(String),
}

/// An HTTP client with one connection per node.
#[derive(Debug, Default)]
pub struct HttpClient {
    connections: HashMap<SocketAddr, SendRequest<Full<Bytes>>>,
    opened: HashMap<SocketAddr, u64>,
}

impl HttpClient {
    /// Sends a request and reads the complete response within `limit`. The connection is dropped if it fails.
    ///
    /// # Errors
    /// [`SendError::NotSent`] if the request certainly did not reach the node. [`SendError::NoResponse`] if
    /// the exchange fails or times out, in which case the outcome is unknown.
    pub async fn send(
        &mut self,
        to: SocketAddr,
        mut request: Request<Full<Bytes>>,
        limit: Duration,
    ) -> Result<HttpResponse, SendError> {
        let deadline = Instant::now() + limit;
        let mut connection = self.connection(to, deadline).await?;
        let host = to.to_string().parse().map_err(|_| SendError::NotSent(format!("no host name: {to}")))?;
        request.headers_mut().insert(hyper::header::HOST, host);
        let exchange = async {
            let response = connection.send_request(request).await?;
            let (head, body) = response.into_parts();
            let body = body.collect().await?.to_bytes();
            Ok::<_, hyper::Error>(HttpResponse { status: head.status, headers: head.headers, body })
        };
        let response = match timeout_at(deadline, exchange).await {
            Ok(Ok(response)) => response,
            Ok(Err(error)) => return Err(SendError::NoResponse(error.to_string())),
            Err(_) => return Err(SendError::NoResponse(format!("timeout after {limit:?}"))),
        };
        self.connections.insert(to, connection);
        Ok(response)
    }

    /// Connections opened to a node so far.
    pub fn opened(&self, to: SocketAddr) -> u64 {
        self.opened.get(&to).copied().unwrap_or(0)
    }

    /// Takes the open connection to a node, or opens a new one. The caller puts it back after a complete
    /// response.
    async fn connection(
        &mut self,
        to: SocketAddr,
        deadline: Instant,
    ) -> Result<SendRequest<Full<Bytes>>, SendError> {
        if let Some(mut open) = self.connections.remove(&to)
            && let Ok(Ok(())) = timeout_at(deadline, open.ready()).await
        {
            return Ok(open);
        }
        let connect = async {
            let stream = TcpStream::connect(to).await.map_err(|e| e.to_string())?;
            stream.set_nodelay(true).map_err(|e| e.to_string())?;
            http1::handshake(TokioIo::new(stream)).await.map_err(|e| e.to_string())
        };
        let connected = timeout_at(deadline, connect).await;
        let (sender, connection) =
            connected.unwrap_or_else(|_| Err("timeout".into())).map_err(SendError::NotSent)?;
        *self.opened.entry(to).or_default() += 1;
        // Connection errors are reported through the sender.
        tokio::spawn(connection);
        Ok(sender)
    }
}

/// A request with a JSON body, or none for `null`.
pub fn request(method: Method, path: &str, body: &Value) -> Request<Full<Bytes>> {
    let bytes = if body.is_null() { Bytes::new() } else { body.to_string().into() };
    let mut request = Request::new(Full::new(bytes));
    *request.method_mut() = method;
    *request.uri_mut() = path.parse().unwrap_or_default();
    if !body.is_null() {
        let json = hyper::header::HeaderValue::from_static("application/json");
        request.headers_mut().insert(hyper::header::CONTENT_TYPE, json);
    }
    request
}
