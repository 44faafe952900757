//! An in-process stub of the HTTP API with optional deliberate bugs, for end-to-end tests of the workloads
//! and the checker.

mod store;

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::header::{HeaderMap, IF_MATCH, IF_NONE_MATCH};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::Mutex;

use self::store::Store;

/// A bug that the stub exhibits periodically or, for the two expiry bugs, always.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// No bug.
    None,
    /// Acknowledges a write without applying it.
    LoseWrite,
    /// Returns the previous value for a read.
    StaleRead,
    /// Returns the previous value for a local read, and reports it as fresh.
    StaleLocal,
    /// Applies a write but reports `not_applied`.
    FailButApply,
    /// Reports `not_applied` for a write and applies it shortly afterwards.
    FailThenApply,
    /// Closes the connection after applying a write. This is not a violation, but the outcome is unknown to
    /// the client.
    HangUp,
    /// Applies an increment twice but reports the result of applying it once.
    DoubleIncr,
    /// Acknowledges an append without applying it.
    LoseAppend,
    /// Applies an append twice.
    DoubleAppend,
    /// Expires keys after half their TTL.
    ExpireEarly,
    /// Returns keys past their expiry time.
    ExpireLate,
    /// Gives a lock to a second holder.
    TwoHolders,
    /// Acknowledges a batch but skips one of its writes.
    PartialBatch,
    /// Returns a huge value with one corrupted byte.
    Damage,
}

type Reply = Response<Full<Bytes>>;

/// Starts a stub server with this fault and returns its address.
pub(super) async fn serve(fault: Fault) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let store = Arc::new(Mutex::new(Store::new(fault)));
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let store = store.clone();
            let service = service_fn(move |request| handle(store.clone(), request));
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    });
    address
}

async fn handle(store: Arc<Mutex<Store>>, request: Request<Incoming>) -> Result<Reply, String> {
    let (head, body) = request.into_parts();
    let body = body.collect().await.map_err(|error| error.to_string())?.to_bytes();
    let mut body = serde_json::from_slice::<Value>(&body).unwrap_or_default();
    let is_local = head.uri.query().is_some_and(|query| query.contains("local"));

    let mut store = store.lock().await;
    if head.uri.path() == "/v1/batch" {
        let operations = body["operations"].take();
        let results = store.batch(operations.as_array().unwrap(), is_local)?;
        return Ok(reply(200, &json!({ "results": results })));
    }

    let op = match head.method {
        Method::GET => "get",
        Method::DELETE => "delete",
        Method::PUT => "set",
        _ => "",
    };
    if body.is_null() {
        body = json!({});
    }
    if !op.is_empty() {
        body["op"] = op.into();
    }
    body["key"] = head.uri.path().rsplit('/').next().unwrap().into();
    condition(&head.headers, &mut body);

    let result = store.one(&body, is_local)?;
    Ok(reply(result["status"].as_u64().unwrap() as u16, &result))
}

/// Translates conditional headers into the fields of a batch operation.
fn condition(headers: &HeaderMap, item: &mut Value) {
    if headers.contains_key(IF_NONE_MATCH) {
        item["if_absent"] = true.into();
    }
    match headers.get(IF_MATCH).map(|tag| tag.to_str().unwrap().trim_matches('"')) {
        Some("*") => item["if_present"] = true.into(),
        Some(version) => item["if_version"] = version.parse::<u64>().unwrap().into(),
        None => {}
    }
}

fn reply(status: u16, body: &Value) -> Reply {
    let mut builder = Response::builder().status(status);
    if let Some(version) = body["version"].as_u64() {
        builder = builder.header("etag", format!("\"{version}\""));
    }
    builder.body(Full::new(body.to_string().into())).unwrap()
}
