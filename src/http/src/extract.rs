//! The axum extractors that the handlers of several resources share: the caller and deadline, path
//! parameters, and the request body.
//!
//! The router authenticates a request and parses its query first, and stores the results in the request's
//! extensions as `Admitted`. The extractors read them from there. Each extractor also implements `Input`,
//! whose `declare` adds the extractor's parameters and possible errors to the declaration of the route.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::FromRequestParts;
use axum::http::header;
use axum::http::request::Parts;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_api::error::ErrorKind::{
    BadRequest, Internal, MediaType, Moving, NoLeader, NotReady, QueueFull, Timeout, TooLarge, UnknownGroup,
    UnknownNamespace, UnknownNode, UnknownOperation, UnknownToken,
};
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_auth::{Caller, Denied};
use quorate_node::deadline::Deadline;
use quorate_node::metadata::META_GROUP;
use quorate_node::{RequestContext, Requesters};
use quorate_primitives::{GroupId, NodeId};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout_at};

use crate::limits::{JSON_ELEMENTS_MAX, OBJECT_ELEMENTS_MAX};
use crate::problem::ApiError;
use crate::query_string::Query;
use crate::route::parameters::TIMEOUT;
use crate::route::{HttpRoute, Input, JSON, OCTETS, Schema, ToSchema};
use crate::{AppState, key_path, request_body};

/// What the router has established about a request. It is stored in the request's extensions.
#[derive(Clone)]
pub(crate) struct Admitted {
    /// The path pattern that matched, such as `/v1/locks/{ns}/{name}`.
    pub(crate) pattern: &'static str,
    /// `None` if the route is public, and the request has no valid credentials.
    pub(crate) caller: Option<Caller>,
    pub(crate) query: Query,
    pub(crate) deadline: Instant,
    pub(crate) requesters: Requesters,
    /// `None` if the body is empty. It is shared, so that a handler can read it again when the router
    /// repeats the handler with newer namespace metadata.
    pub(crate) body: Option<Arc<Mutex<Body>>>,
}

impl Admitted {
    fn of(parts: &Parts) -> Result<&Self> {
        parts.extensions.get().ok_or_else(|| Error::internal("the request has bypassed the router"))
    }
}

impl FromRequestParts<AppState> for Admitted {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &AppState) -> Result<Self, ApiError> {
        Ok(Self::of(parts)?.clone())
    }
}

impl Input for Admitted {}

/// The caller, query and deadline of a request that reads or writes keys.
#[derive(Debug)]
pub(crate) struct DataRequest {
    pub(crate) caller: Caller,
    pub(crate) query: Query,
    pub(crate) deadline: Instant,
    pub(crate) requesters: Requesters,
}

impl DataRequest {
    pub(crate) fn context(&self) -> RequestContext<'_> {
        self.requesters.until(self.deadline)
    }

    pub(crate) fn of(parts: &Parts) -> Result<Self> {
        let Admitted { caller, query, deadline, requesters, .. } = Admitted::of(parts)?;
        let caller = caller.clone().ok_or(Denied::Missing)?;
        Ok(Self { caller, query: query.clone(), deadline: *deadline, requesters: requesters.clone() })
    }
}

impl FromRequestParts<AppState> for DataRequest {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &AppState) -> Result<Self, ApiError> {
        Ok(Self::of(parts)?)
    }
}

impl Input for DataRequest {
    fn declare(route: HttpRoute) -> HttpRoute {
        AdminRequest::declare(route).errors(&[QueueFull, Moving])
    }
}

/// The caller, query and deadline of an admin request. The deadline does not apply to waiting for a
/// long-running operation.
#[derive(Debug)]
pub(crate) struct AdminRequest {
    pub(crate) caller: Caller,
    pub(crate) query: Query,
    pub(crate) deadline: Instant,
    pub(crate) requesters: Requesters,
}

impl AdminRequest {
    pub(crate) fn context(&self) -> RequestContext<'_> {
        self.requesters.until(self.deadline)
    }

    /// Runs an admin call until the deadline. On timeout its outcome is unknown: it may continue.
    pub(crate) async fn with_deadline<T>(&self, call: impl Future<Output = Result<T>>) -> Result<T> {
        let late = |_| Error::unknown(Timeout, "the admin request timed out; it may still take effect");
        timeout_at(self.deadline, call).await.map_err(late)?
    }
}

impl FromRequestParts<AppState> for AdminRequest {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, app: &AppState) -> Result<Self, ApiError> {
        let DataRequest { caller, query, deadline, requesters } = DataRequest::of(parts)?;
        // `wait` is used only after an operation has started, so an invalid value must be refused here.
        query.wait("wait")?;

        // An operation continues without its client, so the client is confirmed before it starts.
        app.node.requests().router.confirm_for(META_GROUP, requesters.until(deadline)).await?;
        Ok(Self { caller, query, deadline, requesters })
    }
}

impl Input for AdminRequest {
    fn declare(route: HttpRoute) -> HttpRoute {
        route.params(&[&TIMEOUT]).errors(&[BadRequest, Internal, NoLeader, NotReady, Timeout])
    }
}

/// Returns the decoded path segment that a route's pattern calls `name`, or else an error of this kind.
pub(crate) fn segment(parts: &Parts, name: &str, kind: ErrorKind) -> Result<String> {
    let mut segments = Admitted::of(parts)?.pattern.split('/').zip(parts.uri.path().split('/'));
    let text = segments.find(|(pattern, _)| *pattern == name).and_then(|(_, text)| key_path::decode(text));
    let invalid = || Error::not_applied(kind, format!("{name} in the path is not percent-encoded UTF-8"));
    text.and_then(|bytes| String::from_utf8(bytes).ok()).ok_or_else(invalid)
}

/// Parses an id in plain digits. `parse` alone would accept a sign.
fn id<T: std::str::FromStr>(text: String, kind: ErrorKind) -> Result<T> {
    let id = text.parse().ok().filter(|_| text.bytes().all(|byte| byte.is_ascii_digit()));
    id.ok_or_else(|| Error::not_applied(kind, format!("the id in the path must be a number, got {text:?}")))
}

macro_rules! path_extractor {
    ($(#[$doc:meta])* $extractor:ident($value:ty), $name:literal, $kind:ident, $parse:expr) => {
        $(#[$doc])*
        pub(crate) struct $extractor(pub(crate) $value);

        impl FromRequestParts<AppState> for $extractor {
            type Rejection = ApiError;

            async fn from_request_parts(parts: &mut Parts, _: &AppState) -> Result<Self, ApiError> {
                Ok(Self(segment(parts, $name, $kind).and_then(|text| $parse(text, $kind))?))
            }
        }

        impl Input for $extractor {
            fn declare(route: HttpRoute) -> HttpRoute {
                route.errors(&[$kind])
            }
        }
    };
}

path_extractor! {
    /// The group in a path. It may not exist.
    GroupPath(GroupId), "{group}", UnknownGroup, id
}
path_extractor! {
    /// The node in a path. It may not exist.
    NodePath(NodeId), "{node}", UnknownNode, id
}
path_extractor! {
    /// The name of the namespace in a path. It is not resolved yet.
    NamespacePath(String), "{ns}", UnknownNamespace, |name, _| Ok(name)
}
path_extractor! {
    /// The id of a long-running operation in a path.
    OperationPath(String), "{id}", UnknownOperation, |id, _| Ok(id)
}
path_extractor! {
    /// The id of a token in a path.
    TokenPath(String), "{id}", UnknownToken, |id, _| Ok(id)
}

/// A body that has not been read yet, so that a handler can refuse a request without receiving it.
pub(crate) struct RequestBody {
    body: Option<Arc<Mutex<Body>>>,
    deadline: Deadline,
    /// Whether the `Content-Type` is JSON or missing.
    is_json: bool,
}

impl RequestBody {
    /// Reads the body. A body whose declared length exceeds `bytes_max` is rejected without being read.
    pub(crate) async fn bytes(self, bytes_max: usize) -> Result<Bytes> {
        let Some(shared) = self.body else { return Ok(Bytes::new()) };
        let body = std::mem::take(&mut *shared.lock());
        let bytes = request_body::read(body, bytes_max, self.deadline).await?;

        // Put the bytes back, in case the router repeats the handler.
        *shared.lock() = Body::from(bytes.clone());
        Ok(bytes)
    }

    /// Reads a JSON body without parsing it. The caller must limit each list that it decodes.
    pub(crate) fn json_text(self, bytes_max: usize) -> impl Future<Output = Result<Bytes>> {
        self.json_text_within(bytes_max, JSON_ELEMENTS_MAX)
    }

    async fn json_text_within(self, bytes_max: usize, elements_max: usize) -> Result<Bytes> {
        if !self.is_json {
            return Err(Error::not_applied(MediaType, "unsupported content type: expected application/json"));
        }
        let text = self.bytes(bytes_max).await?;
        request_body::check_element_count(&text, elements_max)?;
        Ok(text)
    }

    /// Reads and parses a JSON object, within the limits for bodies that carry no cached values.
    pub(crate) async fn object<T: DeserializeOwned>(self, app: &AppState) -> Result<T> {
        request_body::object(&self.json_text_within(app.body_bytes_max(), OBJECT_ELEMENTS_MAX).await?)
    }
}

impl FromRequestParts<AppState> for RequestBody {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, app: &AppState) -> Result<Self, ApiError> {
        let Admitted { body, deadline, .. } = Admitted::of(parts)?;
        let is_json = parts.headers.get(header::CONTENT_TYPE).is_none_or(request_body::is_json);
        let deadline = Deadline::new(*deadline, app.node.request_timeout());
        Ok(Self { body: body.clone(), deadline, is_json })
    }
}

impl Input for RequestBody {
    fn declare(mut route: HttpRoute) -> HttpRoute {
        route.has_body = true;
        route.description.body = Some(OCTETS);
        route.errors(&[TooLarge, MediaType])
    }
}

/// A body that is a JSON object. Unlike `axum::Json`, it has our limits and errors.
pub(crate) struct JsonBody<T>(pub(crate) T);

impl<T: DeserializeOwned> FromRequestParts<AppState> for JsonBody<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, app: &AppState) -> Result<Self, ApiError> {
        Ok(Self(RequestBody::from_request_parts(parts, app).await?.object(app).await?))
    }
}

impl<T: DeserializeOwned + ToSchema + Send + 'static> Input for JsonBody<T> {
    fn declare(route: HttpRoute) -> HttpRoute {
        let mut route = OptionalJsonBody::<T>::declare(route);
        route.description.requires_body = true;
        route
    }
}

/// A body that is a JSON object, or empty.
pub(crate) struct OptionalJsonBody<T, const ELEMENTS_MAX: usize = OBJECT_ELEMENTS_MAX>(pub(crate) Option<T>);

impl<T: DeserializeOwned, const ELEMENTS_MAX: usize> FromRequestParts<AppState>
    for OptionalJsonBody<T, ELEMENTS_MAX>
{
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, app: &AppState) -> Result<Self, ApiError> {
        let body = RequestBody::from_request_parts(parts, app).await?;
        let text = body.json_text_within(app.body_bytes_max(), ELEMENTS_MAX).await?;
        Ok(Self(if text.is_empty() { None } else { Some(request_body::object(&text)?) }))
    }
}

impl<T: DeserializeOwned + ToSchema + Send + 'static, const ELEMENTS_MAX: usize> Input
    for OptionalJsonBody<T, ELEMENTS_MAX>
{
    fn declare(route: HttpRoute) -> HttpRoute {
        let mut route = RequestBody::declare(route);
        route.description.body = Some((JSON, Schema::of::<T>()));
        route
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_plain_digits() {
        assert_eq!(id::<GroupId>("5".into(), UnknownGroup), Ok(5));
        for bad in ["x", "+1", "-1", "4294967296"] {
            assert_eq!(id::<GroupId>(bad.into(), UnknownGroup).unwrap_err().kind, UnknownGroup, "{bad}");
        }
    }
}
