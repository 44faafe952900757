//! The answers of data calls: one body for each outcome, and the headers that explain it. Single calls and
//! the operations of a batch use the same bodies.

use crate::problem::ApiResult;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use quorate_base::GroupId;
use quorate_state::command::{Command, Rejection, Reply, Written};
use quorate_base::key::Key;
use quorate_state::map::Entry;
use serde::{Serialize, Serializer};

use crate::etag;
use crate::handlers::read_through::FILL;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_common::config::consistency::Consistency;
use quorate_node::{FillTurn, ReadOk, WriteOk};
use entry::{EntryBody, Name};

pub(crate) use entry::{Details, EntryRow};
pub use entry::{entry_json, write_exported};

const GROUP: HeaderName = HeaderName::from_static("x-quorate-group");
const CONSISTENCY: HeaderName = HeaderName::from_static("x-quorate-consistency");
const STALENESS_MS: HeaderName = HeaderName::from_static("x-quorate-staleness-ms");
const TIME_MS: HeaderName = HeaderName::from_static("x-quorate-time-ms");
const CACHE_STATUS: HeaderName = HeaderName::from_static("cache-status");

const JSON: HeaderValue = HeaderValue::from_static("application/json");
/// The initial capacity of a JSON answer. Most answers fit, so the buffer seldom has to grow.
const JSON_BYTES_USUAL: usize = 512;
/// The initial capacity for headers. It leaves room for those that hyper adds and for the request id.
const HEADERS_USUAL: usize = 12;

/// A key and the name of its namespace.
#[derive(Debug, Clone)]
pub(crate) struct Located {
    /// The name of the namespace.
    pub(crate) namespace: String,
    /// The key.
    pub(crate) key: Key,
}

/// The group that answered, its group time, and the consistency of the answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(crate) struct Meta {
    group: GroupId,
    time_ms: u64,
    #[serde(serialize_with = "named")]
    consistency: Consistency,
    #[serde(skip_serializing_if = "Option::is_none")]
    staleness_ms: Option<u64>,
}

/// The answer to one successful call.
#[derive(Debug)]
pub(crate) struct Answer<'a> {
    pub(crate) status: StatusCode,
    pub(crate) body: Body<'a>,
}

/// The JSON body of an answer.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub(crate) enum Body<'a> {
    /// An entry that was read.
    Entry(EntryBody<'a>),
    /// The state of a key after a write.
    Written(WrittenBody<'a>),
    /// The result of a deletion.
    Deleted {
        /// Whether the key existed.
        deleted: bool,
        /// The group's version.
        version: u64,
    },
}

/// The state of a key after a write.
#[derive(Debug, Serialize)]
pub(crate) struct WrittenBody<'a> {
    #[serde(flatten)]
    name: Name<'a>,
    version: u64,
    expires_in_ms: Option<u64>,
    created: bool,
    /// The sum, for `incr`.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<i64>,
    /// The length of the value in bytes, for `append`.
    #[serde(skip_serializing_if = "Option::is_none")]
    len: Option<u64>,
}

impl Located {
    fn name(&self) -> Name<'_> {
        Name { ns: &self.namespace, key: self.key.user_key() }
    }
}

impl Meta {
    /// Returns the details of a read.
    pub(crate) fn of_read(read: &ReadOk) -> Self {
        let ReadOk { group, time_ms, consistency, staleness_ms, .. } = *read;
        Self { group, time_ms, consistency, staleness_ms }
    }

    /// Returns the details of a write, which is always linearizable.
    pub(crate) fn of_write(write: &WriteOk) -> Self {
        let WriteOk { group, time_ms, .. } = *write;
        Self { group, time_ms, consistency: Consistency::Linearizable, staleness_ms: None }
    }

    /// Returns these details as headers.
    pub(crate) fn headers(&self) -> HeaderMap {
        let mut headers = freshness_headers(self.consistency, self.staleness_ms);
        headers.insert(GROUP, HeaderValue::from(self.group));
        headers.insert(TIME_MS, HeaderValue::from(self.time_ms));
        headers
    }
}

/// Returns the headers that say how fresh an answer is.
pub(crate) fn freshness_headers(consistency: Consistency, staleness_ms: Option<u64>) -> HeaderMap {
    let mut headers = HeaderMap::with_capacity(HEADERS_USUAL);
    headers.insert(CONSISTENCY, HeaderValue::from_static(consistency_name(consistency)));
    if let Some(staleness_ms) = staleness_ms {
        headers.insert(STALENESS_MS, HeaderValue::from(staleness_ms));
    }
    headers
}

impl Answer<'_> {
    /// Converts the answer to the response to a single call.
    pub(crate) fn into_response(self, meta: &Meta) -> ApiResult {
        let mut headers = meta.headers();
        if let Some(version) = self.version() {
            headers.insert(header::ETAG, etag::of(version));
        }
        json_with(self.status, headers, &self.body)
    }

    /// Returns the version of the entry, or `None` after a deletion.
    fn version(&self) -> Option<u64> {
        match &self.body {
            Body::Entry(entry) => Some(entry.details.version),
            Body::Written(written) => Some(written.version),
            Body::Deleted { .. } => None,
        }
    }
}

/// Returns the time from a group time until a deadline, in ms.
pub(crate) fn left_ms(deadline: Option<u64>, time_ms: u64) -> Option<u64> {
    deadline.map(|deadline| deadline.saturating_sub(time_ms))
}

/// Returns the answer to a read. The error is `miss` if there is no entry.
pub(crate) fn of_read<'a>(at: &'a Located, meta: &Meta, entry: Option<&'a Entry>) -> Result<Answer<'a>> {
    let entry = entry.ok_or_else(|| miss(meta.group).without_outcome())?;
    let body = Body::Entry(EntryBody { name: at.name(), details: Details::of(entry, meta.time_ms) });
    Ok(Answer { status: StatusCode::OK, body })
}

/// Returns the answer to a write. A rejection becomes the matching error.
pub(crate) fn of_write<'a>(at: &'a Located, command: &Command, write: &WriteOk) -> Result<Answer<'a>> {
    match &write.reply {
        Reply::Written(written) => Ok(of_written(at, command, written, write.time_ms)),
        Reply::Deleted { deleted, version } => {
            let body = Body::Deleted { deleted: *deleted, version: *version };
            Ok(Answer { status: StatusCode::OK, body })
        }
        Reply::Rejected(rejection) => Err(rejected(rejection, write.group)),
        Reply::Done
        | Reply::Many(_)
        | Reply::Branched { .. }
        | Reply::Found(_)
        | Reply::Bit(_)
        | Reply::Length(_)
        | Reply::Answered(_)
        | Reply::Reassigned(_)
        | Reply::Imported { .. }
        | Reply::Decided(_) => {
            Err(Error::unknown(ErrorKind::Internal, "a key's change was answered like something else"))
        }
    }
}

fn of_written<'a>(at: &'a Located, command: &Command, written: &Written, time_ms: u64) -> Answer<'a> {
    let (status, value, len) = match command {
        Command::Set(_) if written.created => (StatusCode::CREATED, None, None),
        Command::Incr(_) => (StatusCode::OK, written.value.as_deref().and_then(number), None),
        Command::Append(_) => (StatusCode::OK, None, Some(written.len)),
        _ => (StatusCode::OK, None, None),
    };
    let body = Body::Written(WrittenBody {
        name: at.name(),
        version: written.version,
        expires_in_ms: left_ms(written.deadline, time_ms),
        created: written.created,
        value,
        len,
    });
    Answer { status, body }
}

fn number(text: &[u8]) -> Option<i64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Converts a rejection to an error. It is certain that nothing was applied.
pub(crate) fn rejected(rejection: &Rejection, group: GroupId) -> Error {
    let kind = match rejection {
        Rejection::Missing => ErrorKind::Miss,
        Rejection::VersionMismatch { .. } | Rejection::Unmet => ErrorKind::VersionMismatch,
        Rejection::NotANumber | Rejection::NotAFloat => ErrorKind::NotANumber,
        Rejection::Overflow
        | Rejection::WrongContent
        | Rejection::WrongType
        | Rejection::Reused
        | Rejection::Refused(_)
        | Rejection::Unfit(_) => ErrorKind::InvalidValue,
        Rejection::TooLarge | Rejection::OverBudget => ErrorKind::TooLarge,
        Rejection::TooMany => ErrorKind::QueueFull,
        Rejection::NotOwner => ErrorKind::Moving,
        Rejection::Held | Rejection::Aborted => ErrorKind::Timeout,
    };
    let mut error = Error::not_applied(kind, rejection.to_string()).group(group);
    if let Rejection::VersionMismatch { current } = rejection {
        error.current_version = *current;
    }
    error
}

fn miss(group: GroupId) -> Error {
    Error::of_read(ErrorKind::Miss, "no such key, or it has expired").group(group)
}

/// Returns the response to a read that found nothing. The reader may have the turn to fetch the value.
pub(crate) fn miss_response(read: &ReadOk, turn: FillTurn) -> Response {
    let mut headers = Meta::of_read(read).headers();
    let status = match turn {
        FillTurn::Nobody => "quorate; hit; detail=absent",
        FillTurn::Yours(_) | FillTurn::Other => "quorate; fwd=miss",
    };
    headers.insert(CACHE_STATUS, HeaderValue::from_static(status));
    put_token(&mut headers, turn);
    (headers, crate::problem::ApiError(miss(read.group))).into_response()
}

fn put_token(headers: &mut HeaderMap, turn: FillTurn) {
    if let FillTurn::Yours(token) = turn {
        headers.insert(FILL, HeaderValue::from(token));
    }
}

/// Returns the response to a reader that already has this version.
pub(crate) fn not_modified(read: &ReadOk, entry: &Entry, turn: FillTurn) -> Response {
    (StatusCode::NOT_MODIFIED, hit_headers(read, entry, turn)).into_response()
}

/// Returns the headers of an entry that was found. Both views use them. The reader may have the turn to fetch it anew.
pub(crate) fn hit_headers(read: &ReadOk, entry: &Entry, turn: FillTurn) -> HeaderMap {
    let mut headers = Meta::of_read(read).headers();
    headers.insert(header::ETAG, etag::of(entry.version));
    put_token(&mut headers, turn);
    let status = match left_ms(entry.deadline, read.time_ms) {
        Some(left_ms) => ascii(format!("quorate; hit; ttl={}", left_ms / 1000)),
        None => HeaderValue::from_static("quorate; hit"),
    };
    headers.insert(CACHE_STATUS, status);
    headers
}

/// Converts a text of this server, which must be ASCII, to a header value.
pub(crate) fn ascii(text: String) -> HeaderValue {
    HeaderValue::try_from(text).expect("the server's own header texts are ASCII")
}

/// Returns a response with a JSON body, its type and these headers.
pub(crate) fn json_with<T: Serialize>(
    status: StatusCode,
    mut headers: HeaderMap,
    body: &T,
) -> ApiResult {
    headers.insert(header::CONTENT_TYPE, JSON);
    let mut response = Response::new(to_json(body)?.into());
    (*response.status_mut(), *response.headers_mut()) = (status, headers);
    Ok(response)
}

/// Returns a JSON body with its type.
pub(crate) fn json<T: Serialize>(body: &T) -> Result<impl IntoResponse + use<T>> {
    Ok(([(header::CONTENT_TYPE, JSON)], to_json(body)?))
}

fn to_json<T: Serialize>(body: &T) -> Result<Vec<u8>> {
    let mut text = Vec::with_capacity(JSON_BYTES_USUAL);
    serde_json::to_writer(&mut text, body)
        .map_err(|error| Error::unknown(ErrorKind::Internal, format!("cannot write the answer: {error}")))?;
    Ok(text)
}

fn named<S: Serializer>(consistency: &Consistency, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(consistency_name(*consistency))
}

const fn consistency_name(consistency: Consistency) -> &'static str {
    match consistency {
        Consistency::Linearizable => "linearizable",
        Consistency::Lease => "lease",
        Consistency::Local => "local",
    }
}

mod entry;
#[cfg(test)]
mod tests;
