//! Error responses as `application/problem+json` (RFC 9457), and the status, name and title of each error
//! kind.

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use quorate_api::error::{Error, ErrorKind};
use quorate_primitives::outcome::Outcome;
use quorate_primitives::{GroupId, NodeId};
use serde::Serialize;

use crate::etag;

/// The prefix of a problem's `type`. It is a relative reference with a full path, which RFC 9457 allows.
/// The URI only identifies the kind of problem: no page is served there.
const TYPE_PREFIX: &str = "/problems/";
/// The `Retry-After` of a 429 or 503 whose error states no delay, in seconds.
const RETRY_AFTER_DEFAULT_S: u64 = 1;

pub(crate) fn bad_request(detail: impl Into<String>) -> Error {
    Error::not_applied(ErrorKind::BadRequest, detail)
}

/// An error response (RFC 9457 problem details).
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct Problem<'a> {
    /// A URI that identifies the kind of error.
    r#type: String,
    /// A short summary of the kind of error.
    title: &'static str,
    /// The HTTP status code. In a batch, the status of this operation.
    status: u16,
    /// A human-readable explanation.
    detail: &'a str,
    /// Whether the write may have taken effect. Absent for reads.
    #[serde(skip_serializing_if = "Option::is_none")]
    outcome: Option<Outcome>,
    /// The Raft group to which the error relates.
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<GroupId>,
    /// The group's leader, or `null` if none is known. Present only if the error may be related to the
    /// leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(value_type = Option<NodeId>))]
    leader: Option<Option<NodeId>>,
    /// Milliseconds to wait before retrying.
    #[serde(skip_serializing_if = "Option::is_none")]
    retry_after_ms: Option<u64>,
    /// The key's current version, if a version condition failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    current_version: Option<u64>,
    /// The request id. Absent in the results of a batch.
    #[serde(skip_serializing_if = "Option::is_none")]
    request_id: Option<&'a str>,
    /// In the results of a batch with an idempotency key: whether this result was stored, so that every retry
    /// with the same idempotency key gets it again.
    #[serde(skip_serializing_if = "Option::is_none")]
    stored: Option<bool>,
}

impl<'a> Problem<'a> {
    /// Returns the problem for an error. The operations of a batch have no request id of their own.
    pub(crate) fn from_error(error: &'a Error, request_id: Option<&'a str>) -> Self {
        let (status, _, title) = describe(error.kind);
        Self {
            r#type: type_of(error.kind),
            title,
            status: status.as_u16(),
            detail: &error.detail,
            outcome: error.outcome,
            group: error.group,
            leader: error.group.filter(|_| concerns_leader(error.kind)).map(|_| error.leader),
            retry_after_ms: error.retry_after_ms,
            current_version: error.current_version,
            request_id,
            stored: None,
        }
    }

    /// Returns the result of a shared read that the client must send as a `GET`. It is no error.
    pub(crate) fn send_alone(reason: &'a str) -> Self {
        Self {
            r#type: format!("{TYPE_PREFIX}send-alone"),
            title: "Send this read alone",
            status: StatusCode::SEE_OTHER.as_u16(),
            detail: reason,
            outcome: None,
            group: None,
            leader: None,
            retry_after_ms: None,
            current_version: None,
            request_id: None,
            stored: None,
        }
    }

    /// Returns the problem for an operation of a batch that has an idempotency key.
    pub(crate) fn marked(error: &'a Error, is_stored: bool) -> Self {
        Self { stored: Some(is_stored), ..Self::from_error(error, None) }
    }
}

pub(crate) fn type_of(kind: ErrorKind) -> String {
    format!("{TYPE_PREFIX}{}", describe(kind).1)
}

/// Returns whether this kind of error may be caused by the group's leader, so that reporting the leader is
/// useful.
const fn concerns_leader(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::NoLeader | ErrorKind::Timeout | ErrorKind::Moving)
}

/// Returns the HTTP status of an error kind, its name in the problem's `type`, and its title.
pub(crate) const fn describe(kind: ErrorKind) -> (StatusCode, &'static str, &'static str) {
    use StatusCode as S;
    match kind {
        ErrorKind::BadRequest => (S::BAD_REQUEST, "bad-request", "Invalid request"),
        ErrorKind::BadKey => (S::BAD_REQUEST, "bad-key", "The key is too long or badly encoded"),
        ErrorKind::Miss => (S::NOT_FOUND, "miss", "No such key"),
        ErrorKind::UnknownNamespace => (S::NOT_FOUND, "unknown-namespace", "No such namespace"),
        ErrorKind::UnknownNode => (S::NOT_FOUND, "unknown-node", "No such node"),
        ErrorKind::UnknownGroup => (S::NOT_FOUND, "unknown-group", "No such group"),
        ErrorKind::UnknownOperation => (S::NOT_FOUND, "unknown-operation", "No such operation"),
        ErrorKind::UnknownToken => (S::NOT_FOUND, "unknown-token", "No such token"),
        ErrorKind::Unauthenticated => (S::UNAUTHORIZED, "unauthenticated", "Authentication required"),
        ErrorKind::Forbidden => (S::FORBIDDEN, "forbidden", "Permission denied"),
        ErrorKind::Misdirected => (S::MISDIRECTED_REQUEST, "misdirected", "Wrong hostname or cluster"),
        ErrorKind::RateLimited => (S::TOO_MANY_REQUESTS, "rate-limited", "Too many requests"),
        ErrorKind::NotFound => (S::NOT_FOUND, "not-found", "Unknown path"),
        ErrorKind::MethodNotAllowed => (S::METHOD_NOT_ALLOWED, "method-not-allowed", "Method not allowed"),
        ErrorKind::WouldLoseQuorum => {
            (S::CONFLICT, "would-lose-quorum", "Too few healthy voters would remain")
        }
        ErrorKind::OperationRunning => (S::CONFLICT, "operation-running", "Another operation is in progress"),
        ErrorKind::Conflict => (S::CONFLICT, "conflict", "Conflict with the cluster's current state"),
        ErrorKind::Locked => (S::LOCKED, "locked", "The lock is held by another owner"),
        ErrorKind::VersionMismatch => (S::PRECONDITION_FAILED, "version-mismatch", "Precondition failed"),
        ErrorKind::StaleFence => {
            (S::PRECONDITION_FAILED, "stale-fence", "The lock has expired or has a new owner")
        }
        ErrorKind::RequestExpired => (S::GONE, "request-expired", "The request is no longer valid"),
        ErrorKind::TooLarge => (S::PAYLOAD_TOO_LARGE, "too-large", "Too large"),
        ErrorKind::MediaType => (S::UNSUPPORTED_MEDIA_TYPE, "media-type", "Unsupported media type"),
        ErrorKind::InvalidValue => (S::UNPROCESSABLE_ENTITY, "invalid-value", "Invalid value"),
        ErrorKind::NotANumber => (S::UNPROCESSABLE_ENTITY, "not-a-number", "The value is not an integer"),
        ErrorKind::QueueFull => (S::TOO_MANY_REQUESTS, "queue-full", "Too many pending requests"),
        ErrorKind::Internal => (S::INTERNAL_SERVER_ERROR, "internal", "Internal server error"),
        ErrorKind::NoLeader => (S::SERVICE_UNAVAILABLE, "no-leader", "Group has no leader"),
        ErrorKind::NotReady => (S::SERVICE_UNAVAILABLE, "not-ready", "The node is not ready"),
        ErrorKind::TooStale => (S::SERVICE_UNAVAILABLE, "too-stale", "The local replica is too stale"),
        ErrorKind::Moving => (S::SERVICE_UNAVAILABLE, "moving", "The slot is migrating to another group"),
        ErrorKind::Timeout => (S::GATEWAY_TIMEOUT, "timeout", "Request timed out"),
        ErrorKind::QuotaExceeded => {
            (S::INSUFFICIENT_STORAGE, "quota-exceeded", "Memory limit or quota exceeded")
        }
        ErrorKind::DiskFull => (S::INSUFFICIENT_STORAGE, "disk-full", "The disk is full"),
        ErrorKind::OriginFailed => {
            (S::BAD_GATEWAY, "origin-failed", "Failed to fetch the key from its origin")
        }
    }
}

/// The result of a request handler.
pub(crate) type ApiResult = Result<Response, ApiError>;

/// An [`Error`] that a handler returns to the client.
#[derive(Debug)]
pub(crate) struct ApiError(pub(crate) Error);

impl<E: Into<Error>> From<E> for ApiError {
    fn from(error: E) -> Self {
        Self(error.into())
    }
}

impl IntoResponse for ApiError {
    /// Sets the status and headers only. The body is rendered later, where the request id is known.
    fn into_response(self) -> Response {
        let mut response = describe(self.0.kind).0.into_response();
        add_headers(response.headers_mut(), &self.0);
        response.extensions_mut().insert(self.0);
        response
    }
}

pub(crate) fn add_headers(headers: &mut HeaderMap, error: &Error) {
    if let (ErrorKind::VersionMismatch, Some(version)) = (error.kind, error.current_version) {
        headers.insert(header::ETAG, etag::from_version(version));
    }
    if let Some(challenge) = challenge(error.kind) {
        headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
    }
    let status = describe(error.kind).0;
    if matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE) {
        let seconds = error.retry_after_ms.map_or(RETRY_AFTER_DEFAULT_S, |ms| ms.div_ceil(1000).max(1));
        headers.insert(header::RETRY_AFTER, HeaderValue::from(seconds));
    }
}

/// Returns the `WWW-Authenticate` challenge (RFC 6750, section 3).
const fn challenge(kind: ErrorKind) -> Option<&'static str> {
    match kind {
        ErrorKind::Unauthenticated => Some("Bearer realm=\"quorate\""),
        ErrorKind::Forbidden => Some("Bearer realm=\"quorate\", error=\"insufficient_scope\""),
        _ => None,
    }
}

/// Returns a conversion that names the namespace in a `forbidden` error. A user's rules apply to certain
/// namespaces, so the wrong namespace is a common cause.
pub(crate) fn in_namespace<E: Into<Error>>(name: &str) -> impl FnOnce(E) -> Error {
    move |error| {
        let mut error = error.into();
        if error.kind == ErrorKind::Forbidden {
            error.detail = format!("in the namespace {name:?}, {}", error.detail);
        }
        error
    }
}

pub(crate) fn render(response: &mut Response, error: &Error, request_id: &str) {
    let mut text = serde_json::to_vec(&Problem::from_error(error, Some(request_id))).unwrap_or_default();
    text.push(b'\n');

    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
    headers.remove(header::CONTENT_LENGTH);
    *response.body_mut() = Body::from(text);
}

#[cfg(test)]
mod tests {
    use super::*;

    const KINDS: [(ErrorKind, u16); 35] = [
        (ErrorKind::BadRequest, 400),
        (ErrorKind::BadKey, 400),
        (ErrorKind::Miss, 404),
        (ErrorKind::UnknownNamespace, 404),
        (ErrorKind::UnknownNode, 404),
        (ErrorKind::UnknownGroup, 404),
        (ErrorKind::UnknownOperation, 404),
        (ErrorKind::UnknownToken, 404),
        (ErrorKind::Unauthenticated, 401),
        (ErrorKind::Forbidden, 403),
        (ErrorKind::Misdirected, 421),
        (ErrorKind::RateLimited, 429),
        (ErrorKind::NotFound, 404),
        (ErrorKind::MethodNotAllowed, 405),
        (ErrorKind::WouldLoseQuorum, 409),
        (ErrorKind::OperationRunning, 409),
        (ErrorKind::Conflict, 409),
        (ErrorKind::RequestExpired, 410),
        (ErrorKind::VersionMismatch, 412),
        (ErrorKind::StaleFence, 412),
        (ErrorKind::TooLarge, 413),
        (ErrorKind::MediaType, 415),
        (ErrorKind::InvalidValue, 422),
        (ErrorKind::NotANumber, 422),
        (ErrorKind::QueueFull, 429),
        (ErrorKind::Internal, 500),
        (ErrorKind::OriginFailed, 502),
        (ErrorKind::NoLeader, 503),
        (ErrorKind::NotReady, 503),
        (ErrorKind::TooStale, 503),
        (ErrorKind::Moving, 503),
        (ErrorKind::Timeout, 504),
        (ErrorKind::QuotaExceeded, 507),
        (ErrorKind::DiskFull, 507),
        (ErrorKind::Locked, 423),
    ];

    #[test]
    fn names_and_statuses_match_the_documentation() {
        for (kind, status) in KINDS {
            let (described, name, _) = describe(kind);
            assert_eq!((described.as_u16(), serde_json::to_value(kind).unwrap()), (status, name.into()));
        }
    }

    #[test]
    fn no_leader_problem_has_a_null_leader() {
        let error = Error::unknown(ErrorKind::NoLeader, "group 5 is electing").group(5).retry_after_ms(150);
        let body = serde_json::to_value(Problem::from_error(&error, Some("r1"))).unwrap();
        assert_eq!(
            body,
            serde_json::json!({
                "type": "/problems/no-leader", "title": "Group has no leader", "status": 503,
                "detail": "group 5 is electing", "outcome": "unknown", "group": 5, "leader": null,
                "retry_after_ms": 150, "request_id": "r1",
            })
        );
    }

    #[test]
    fn only_leader_related_problems_include_the_leader() {
        for (kind, _) in KINDS {
            let error = Error::unknown(kind, "").group(5);
            let body = serde_json::to_value(Problem::from_error(&error, None)).unwrap();
            let expected = matches!(kind, ErrorKind::NoLeader | ErrorKind::Timeout | ErrorKind::Moving);
            assert_eq!(body.get("leader"), expected.then_some(&serde_json::Value::Null), "{kind:?}");
        }
    }

    #[test]
    fn unset_fields_are_omitted() {
        let error = Error::of_read(ErrorKind::Miss, "no such key");
        let body = serde_json::to_value(Problem::from_error(&error, None)).unwrap();

        // Only `type`, `title`, `status` and `detail` remain.
        assert_eq!(body.as_object().unwrap().keys().count(), 4, "{body}");
    }

    #[test]
    fn retry_after_and_etag_headers_are_set() {
        let busy =
            ApiError(Error::not_applied(ErrorKind::QueueFull, "full").retry_after_ms(1_200)).into_response();

        // `Retry-After` is in seconds, rounded up.
        assert_eq!(busy.headers()[header::RETRY_AFTER], "2");
        let quiet = ApiError(Error::of_read(ErrorKind::NotReady, "starting")).into_response();
        assert_eq!(quiet.headers()[header::RETRY_AFTER], "1");
        let mut error = Error::not_applied(ErrorKind::VersionMismatch, "changed");
        error.current_version = Some(7);
        assert_eq!(ApiError(error).into_response().headers()[header::ETAG], "\"7\"");
    }
}
