//! The headers with which a client retries a write safely.
//!
//! A request has an `Idempotency-Key` (draft-ietf-httpapi-idempotency-key-header), and may state in
//! `X-Quorate-Valid-Until-Ms` how long it is valid. The response says in `X-Quorate-Stored` whether its
//! result is stored, so that every retry gets the same one. It also reports the [`ClusterTime`].

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue};
use axum::response::{IntoResponse, Response};
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_api::idempotency::{IdempotencyKey, RecordScope};
use quorate_auth::Caller;
use quorate_cluster::ClusterNode;
use quorate_node::{Fence, Write};
use quorate_primitives::codec::{put_bytes, put_value};
use quorate_primitives::key::{DEFAULT_NAMESPACE, Key};
use quorate_primitives::limits::IDEMPOTENCY_KEY_BYTES_MAX;
use quorate_primitives::time::ClusterTime;
use quorate_state::command::{
    AcquireLock, Append, Command, Delete, Get, Incr, Persist, ReleaseLock, Set, Touch,
};
use serde::Serialize;

use crate::AppState;
use crate::extract::DataRequest;
use crate::header_map::find;
use crate::problem::{ApiError, ApiResult, bad_request};
use crate::response::NamespacedKey;
use crate::route::{HttpRoute, Input, parameters};

pub(crate) const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
const VALID_UNTIL: HeaderName = HeaderName::from_static("x-quorate-valid-until-ms");
const STORED: HeaderName = HeaderName::from_static("x-quorate-stored");
const CLUSTER_TIME: HeaderName = HeaderName::from_static("x-quorate-cluster-time-ms");

/// The idempotency key of a request, if it has one.
#[derive(Debug)]
pub(crate) struct Idempotency {
    pub(crate) key: Option<IdempotencyKey>,
    /// See [`Write::refusal`].
    pub(crate) refusal: Option<Box<Error>>,
}

/// What a client has sent, as the input of its request's digest.
///
/// It is built from the parsed request, so the spacing and the order of JSON fields do not matter. It leaves
/// out whatever the node has added, because that can differ between two copies of the request.
#[derive(Debug, Default)]
pub(crate) struct Sent(Vec<u8>);

impl Sent {
    pub(crate) fn add(&mut self, value: &impl Serialize) {
        put_value(&mut self.0, value);
    }

    /// Adds a key, with the name of its namespace instead of the number.
    pub(crate) fn add_key(&mut self, target: &NamespacedKey) {
        put_bytes(&mut self.0, target.namespace.as_bytes());
        put_bytes(&mut self.0, target.key.user_key());
    }

    /// Adds a command on the key `target`.
    pub(crate) fn add_command(&mut self, target: &NamespacedKey, command: &Command) {
        self.add_key(target);

        let mut sent = command.clone();
        let key = match &mut sent {
            Command::Set(Set { key, .. })
            | Command::Delete(Delete { key, .. })
            | Command::Incr(Incr { key, .. })
            | Command::Touch(Touch { key, .. })
            | Command::Persist(Persist { key, .. })
            | Command::Get(Get { key, .. })
            | Command::AcquireLock(AcquireLock { key, .. })
            | Command::ReleaseLock(ReleaseLock { key, .. }) => key,
            Command::Append(Append { key, len_max, .. }) => {
                // The limit on the length is a setting of the node.
                *len_max = 0;
                key
            }
            other => unreachable!("the HTTP API builds no {} command", Command::NAMES[other.kind_index()]),
        };
        *key = Key::new(DEFAULT_NAMESPACE, b"").expect("the empty key is valid");
        sent.put(&mut self.0);
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl Idempotency {
    /// Parses the headers. The idempotency key is scoped to the caller.
    pub(crate) fn parse(request: &Parts, caller: &Caller) -> Result<Self> {
        let refusal = request.extensions.get().map(|OverRateLimit(error)| Box::new(error.clone()));
        Ok(Self { key: parse_idempotency_key(request, caller)?, refusal })
    }

    /// Returns the write of a request whose first key is `first`. If the request has an idempotency key,
    /// `describe` adds what the client has sent besides the fence.
    pub(crate) fn write(
        self,
        command: Command,
        fence: Option<Fence>,
        first: &NamespacedKey,
        describe: impl FnOnce(&mut Sent),
    ) -> Write {
        let idempotency = self.key.map(|key| {
            let mut sent = Sent(Vec::with_capacity(128 + command.bytes()));
            sent.add(&fence.as_ref().map(|fence| (fence.lock.user_key(), fence.number)));
            describe(&mut sent);
            if let Some(fence) =
                fence.as_ref().filter(|fence| fence.lock.namespace() != first.key.namespace())
            {
                sent.add(&fence.lock.namespace());
            }
            key.request(first.scope(None), sent.as_bytes())
        });
        Write { command, fence: fence.map(Box::new), idempotency, refusal: self.refusal }
    }
}

impl NamespacedKey {
    /// Returns the scope of a request whose first key this is, or of the operation of a batch at `position`.
    pub(crate) fn scope(&self, position: Option<usize>) -> RecordScope<'_> {
        RecordScope { namespace: &self.namespace, first_key: &self.key, position }
    }
}

/// The refusal of a request whose user is over its rate limit. The router stores it in the extensions of a
/// request with an idempotency key, because that request may still get a stored result.
#[derive(Debug, Clone)]
pub(crate) struct OverRateLimit(pub(crate) Error);

impl FromRequestParts<AppState> for Idempotency {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &AppState) -> Result<Self, ApiError> {
        Ok(Self::parse(parts, &DataRequest::of(parts)?.caller)?)
    }
}

impl Input for Idempotency {
    fn declare(route: HttpRoute) -> HttpRoute {
        route.params(&[&parameters::IDEMPOTENCY_KEY, &parameters::VALID_UNTIL]).errors(&[
            ErrorKind::InvalidValue,
            ErrorKind::RequestExpired,
            ErrorKind::TooLarge,
        ])
    }
}

/// Returns whether a request has an idempotency key that its route accepts.
pub(crate) fn is_idempotent(route: &HttpRoute, request: &Parts) -> bool {
    !request.method.is_safe()
        && find(&request.headers, &IDEMPOTENCY_KEY).is_some()
        && route.accepts_header(IDEMPOTENCY_KEY.as_str())
}

fn parse_idempotency_key(request: &Parts, caller: &Caller) -> Result<Option<IdempotencyKey>> {
    let valid_until = find(&request.headers, &VALID_UNTIL).map(parse_valid_until).transpose()?;
    let Some(value) = find(&request.headers, &IDEMPOTENCY_KEY) else {
        return match valid_until {
            Some(_) => {
                Err(bad_request("X-Quorate-Valid-Until-Ms needs an Idempotency-Key; send both or neither"))
            }
            None => Ok(None),
        };
    };

    let name = value.as_bytes();

    // The draft requires double quotes around the key. A key without them is accepted too.
    let name = name.strip_prefix(b"\"").and_then(|name| name.strip_suffix(b"\"")).unwrap_or(name);
    if name.len() > IDEMPOTENCY_KEY_BYTES_MAX {
        return Err(bad_request(format!(
            "Idempotency-Key is too long: the limit is {IDEMPOTENCY_KEY_BYTES_MAX} bytes"
        )));
    }
    if name.is_empty() {
        return Err(bad_request("Idempotency-Key is empty; send a unique value, or omit the header"));
    }

    Ok(Some(IdempotencyKey { caller: caller.id(), name: name.to_vec(), valid_until }))
}

fn parse_valid_until(value: &HeaderValue) -> Result<ClusterTime> {
    let digits = value.to_str().ok().filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()));
    digits.and_then(|digits| digits.parse().ok()).map(ClusterTime::from_ms).ok_or_else(|| {
        bad_request(format!(
            "X-Quorate-Valid-Until-Ms is {value:?}, but must be a Unix time in milliseconds; add the validity to \
             the X-Quorate-Cluster-Time-Ms of /readyz"
        ))
    })
}

/// Adds `X-Quorate-Stored: true` to a response, which may be an error, if `is_stored`. Every request with
/// the same idempotency key then gets this result.
pub(crate) fn marked(response: ApiResult, is_stored: bool) -> ApiResult {
    if !is_stored {
        return response;
    }

    let mut response = response.into_response();
    response.headers_mut().insert(STORED, HeaderValue::from_static("true"));
    Ok(response)
}

/// Adds the headers that every response to a request with an idempotency key has.
pub(crate) fn add_headers(node: &ClusterNode, response: &mut Response) {
    response.headers_mut().entry(STORED).or_insert(HeaderValue::from_static("false"));
    add_cluster_time(node, response);
}

/// Adds the header with the cluster time, if this node knows that time.
pub(crate) fn add_cluster_time(node: &ClusterNode, response: &mut Response) {
    if let Some(time_ms) = node.cluster_clock().now() {
        response.headers_mut().insert(CLUSTER_TIME, HeaderValue::from(time_ms.as_ms()));
    }
}
