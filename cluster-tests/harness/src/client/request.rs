//! Translates the operations that a test client records in its history into requests of the HTTP API.

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{HeaderName, HeaderValue, IF_MATCH, IF_NONE_MATCH};
use hyper::{Method, Request};
use quorate_checker::history::{Consistency, Expect, Input};
use serde_json::{Value, json};

use crate::http::request;

/// A `max_staleness` so large that any staleness bound satisfies it.
const STALENESS_ANY: &str = "24h";

/// The request for one operation. With `limit_staleness`, a local read (one from the node's own replica) is
/// rejected if the node does not know how stale that replica is.
pub(super) fn one(key: &str, input: &Input, limit_staleness: bool) -> Request<Full<Bytes>> {
    let path = format!("/v1/kv/default/{key}");
    let patch = |body: Value| request(Method::PATCH, &path, &body);
    match input {
        Input::Get(level) => {
            request(Method::GET, &format!("{path}?{}", consistency(*level, limit_staleness)), &Value::Null)
        }
        Input::Set { value, ttl_ms } => {
            request(Method::PUT, &path, &json!({"value": value, "ttl_ms": ttl_ms}))
        }
        Input::Delete => request(Method::DELETE, &path, &Value::Null),
        Input::Cas { expect, value, ttl_ms } => {
            conditional(request(Method::PUT, &path, &json!({"value": value, "ttl_ms": ttl_ms})), expect)
        }
        Input::Incr { by } => patch(json!({"op": "incr", "by": by, "init": 0})),
        Input::Append { value } => patch(json!({"op": "append", "value": value})),
        Input::Touch { ttl_ms } => patch(json!({"op": "touch", "ttl_ms": ttl_ms})),
        Input::Persist => patch(json!({"op": "persist"})),
    }
}

/// The request for a batch of operations. `limit_staleness` is as in [`one`].
pub(super) fn batch(operations: &[(String, Input)], limit_staleness: bool) -> Request<Full<Bytes>> {
    let reads = operations.iter().find_map(|(_, input)| match input {
        Input::Get(level) => Some(*level),
        _ => None,
    });
    let list: Vec<Value> = operations.iter().map(|(key, input)| item(key, input)).collect();
    let path = format!("/v1/batch?{}", consistency(reads.unwrap_or_default(), limit_staleness));
    request(Method::POST, &path, &json!({ "operations": list }))
}

fn consistency(level: Consistency, limit_staleness: bool) -> String {
    match level {
        Consistency::Linearizable => "consistency=linearizable".into(),
        Consistency::Lease => "consistency=lease".into(),
        Consistency::Local if limit_staleness => format!("consistency=local&max_staleness={STALENESS_ANY}"),
        Consistency::Local => "consistency=local".into(),
    }
}

fn conditional(mut request: Request<Full<Bytes>>, expect: &Expect) -> Request<Full<Bytes>> {
    let (name, value): (HeaderName, String) = match expect {
        Expect::Absent => (IF_NONE_MATCH, "*".into()),
        Expect::Present => (IF_MATCH, "*".into()),
        Expect::Version(version) => (IF_MATCH, format!("\"{version}\"")),
        // HTTP supports neither condition. No key has this version, so the operation fails cleanly.
        Expect::AbsentSince(_) | Expect::Value(_) => (IF_MATCH, format!("\"{}\"", u64::MAX)),
    };
    if let Ok(value) = HeaderValue::try_from(value) {
        request.headers_mut().insert(name, value);
    }
    request
}

fn item(key: &str, input: &Input) -> Value {
    match input {
        Input::Get(_) => json!({"op": "get", "key": key}),
        Input::Set { value, ttl_ms } => json!({"op": "set", "key": key, "value": value, "ttl_ms": ttl_ms}),
        Input::Delete => json!({"op": "delete", "key": key}),
        Input::Cas { expect: Expect::Version(version), value, ttl_ms } => {
            json!({"op": "set", "key": key, "value": value, "ttl_ms": ttl_ms, "if_version": version})
        }
        Input::Cas { expect: Expect::Absent, value, ttl_ms } => {
            json!({"op": "set", "key": key, "value": value, "ttl_ms": ttl_ms, "if_absent": true})
        }
        // Batches have no such condition. The unknown field is rejected, so the operation is certainly not
        // applied.
        Input::Cas { expect: Expect::Present | Expect::AbsentSince(_) | Expect::Value(_), value, ttl_ms } => {
            json!({"op": "set", "key": key, "value": value, "ttl_ms": ttl_ms, "if_present": true})
        }
        Input::Incr { by } => json!({"op": "incr", "key": key, "by": by, "init": 0}),
        Input::Append { value } => json!({"op": "append", "key": key, "value": value}),
        Input::Touch { ttl_ms } => json!({"op": "touch", "key": key, "ttl_ms": ttl_ms}),
        Input::Persist => json!({"op": "persist", "key": key}),
    }
}
