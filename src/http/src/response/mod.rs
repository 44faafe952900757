//! Response bodies and metadata headers of key operations, shared by single requests and batch operations.

use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
pub(crate) use entry::{add_entry, add_key};
pub use entry::{entry_json, write_exported};
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_config::read_consistency::Consistency;
use quorate_node::errors::rejection_error;
use quorate_node::{FillLease, ReadOk, WriteOk};
use quorate_primitives::GroupId;
use quorate_primitives::integer::parse_integer;
use quorate_primitives::key::Key;
use quorate_primitives::limits::HEAVY_READ_BYTES;
use quorate_primitives::time::GroupTime;
use quorate_state::command::{Command, Rejection, Reply, Written};
use quorate_state::map::Entry;
use serde::Serialize;

use crate::etag;
use crate::fill_lease::FILL;
use crate::header_map::numbered;
use crate::json_object::{JsonObject, field, write_object};
use crate::problem::ApiResult;

const GROUP: HeaderName = HeaderName::from_static("x-quorate-group");
const CONSISTENCY: HeaderName = HeaderName::from_static("x-quorate-consistency");
const STALENESS_MS: HeaderName = HeaderName::from_static("x-quorate-staleness-ms");
const TIME_MS: HeaderName = HeaderName::from_static("x-quorate-time-ms");
const CACHE_STATUS: HeaderName = HeaderName::from_static("cache-status");

const JSON: HeaderValue = HeaderValue::from_static("application/json");
/// Initial capacity of a JSON response buffer. Most responses fit without reallocation.
const JSON_INITIAL_CAPACITY: usize = 384;
/// Initial capacity of a header map, including the request id and the headers that hyper adds.
const HEADERS_INITIAL_CAPACITY: usize = 12;

/// A key and the name of its namespace.
#[derive(Debug, Clone)]
pub(crate) struct NamespacedKey {
    pub(crate) namespace: String,
    pub(crate) key: Key,
}

/// Response metadata: the group that served the request, its group time, and the consistency level.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ResponseMeta {
    group: GroupId,
    time_ms: GroupTime,
    consistency: Consistency,
    /// How old the data of a non-linearizable read may be, if that is known.
    staleness_ms: Option<u64>,
}

/// The status and body of a successful key operation.
#[derive(Debug)]
pub(crate) struct KeyResponse<'a> {
    pub(crate) status: StatusCode,
    pub(crate) body: Body<'a>,
}

/// The JSON body of a successful key operation.
#[derive(Debug)]
pub(crate) enum Body<'a> {
    /// An entry, and the time at which it was read.
    Entry(&'a NamespacedKey, &'a Entry, GroupTime),
    Written(&'a NamespacedKey, WrittenBody),
    Deleted {
        /// Whether the key existed.
        deleted: bool,
        /// The version of the Raft group's state after the delete.
        version: u64,
    },
}

/// The state of a key after a write.
#[derive(Debug)]
pub(crate) struct WrittenBody {
    version: u64,
    expires_in_ms: Option<u64>,
    created: bool,
    /// The new value, for `incr`.
    value: Option<i64>,
    /// The length of the value in bytes, for `append`.
    len: Option<u64>,
}

impl Body<'_> {
    pub(crate) fn add_to(&self, object: &mut JsonObject<'_>) {
        match self {
            Self::Entry(target, entry, time_ms) => {
                target.add_to(object);
                add_entry(object, entry, *time_ms);
            }
            Self::Written(target, written) => {
                target.add_to(object);
                written.add_to(object);
            }
            Self::Deleted { deleted, version } => {
                object.flag(field!("deleted"), *deleted);
                object.number(field!("version"), *version);
            }
        }
    }

    /// Returns the size of the value, as an estimate of what the JSON takes beyond that of a small entry.
    pub(crate) fn value_bytes(&self) -> usize {
        if let Self::Entry(_, entry, _) = self { entry.value.len() } else { 0 }
    }
}

impl WrittenBody {
    fn add_to(&self, object: &mut JsonObject<'_>) {
        object.number(field!("version"), self.version);
        object.number_or_null(field!("expires_in_ms"), self.expires_in_ms);
        object.flag(field!("created"), self.created);
        if let Some(value) = &self.value {
            object.value(field!("value"), value);
        }
        if let Some(len) = self.len {
            object.number(field!("len"), len);
        }
    }
}

impl NamespacedKey {
    fn add_to(&self, object: &mut JsonObject<'_>) {
        object.value(field!("ns"), self.namespace.as_str());
        add_key(object, self.key.user_key());
    }
}

impl ResponseMeta {
    pub(crate) fn from_read(read: &ReadOk) -> Self {
        let ReadOk { group, time_ms, consistency, staleness_ms, .. } = *read;
        Self { group, time_ms, consistency, staleness_ms }
    }

    /// Returns the metadata of a write, which is always linearizable.
    pub(crate) fn from_write(write: &WriteOk) -> Self {
        let WriteOk { group, time_ms, .. } = *write;
        Self { group, time_ms, consistency: Consistency::Linearizable, staleness_ms: None }
    }

    /// Adds the metadata as fields, for a result in a batch.
    pub(crate) fn add_to(&self, object: &mut JsonObject<'_>) {
        object.number(field!("group"), self.group.into());
        object.number(field!("time_ms"), self.time_ms.as_ms());
        object.value(field!("consistency"), self.consistency.name());
        if let Some(staleness_ms) = self.staleness_ms {
            object.number(field!("staleness_ms"), staleness_ms);
        }
    }

    pub(crate) fn headers(&self) -> HeaderMap {
        let mut headers = freshness_headers(self.consistency, self.staleness_ms);
        headers.insert(GROUP, HeaderValue::from(self.group));
        headers.insert(TIME_MS, HeaderValue::from(self.time_ms.as_ms()));
        headers
    }
}

pub(crate) fn freshness_headers(consistency: Consistency, staleness_ms: Option<u64>) -> HeaderMap {
    let mut headers = HeaderMap::with_capacity(HEADERS_INITIAL_CAPACITY);
    headers.insert(CONSISTENCY, HeaderValue::from_static(consistency.name()));
    if let Some(staleness_ms) = staleness_ms {
        headers.insert(STALENESS_MS, HeaderValue::from(staleness_ms));
    }
    headers
}

impl KeyResponse<'_> {
    pub(crate) fn into_response(self, meta: &ResponseMeta) -> ApiResult {
        let mut headers = meta.headers();
        if let Some(version) = self.version() {
            headers.insert(header::ETAG, etag::from_version(version));
        }
        self.with_headers(headers)
    }

    pub(crate) fn with_headers(self, headers: HeaderMap) -> ApiResult {
        let text = object_text(self.body.value_bytes(), |object| self.body.add_to(object))?;
        Ok(json_response(self.status, headers, text))
    }

    /// Returns the version of the entry, or `None` after a deletion.
    fn version(&self) -> Option<u64> {
        match &self.body {
            Body::Entry(_, entry, _) => Some(entry.version),
            Body::Written(_, written) => Some(written.version),
            Body::Deleted { .. } => None,
        }
    }
}

pub(crate) fn remaining_ms(expiry_time: Option<GroupTime>, time_ms: GroupTime) -> Option<u64> {
    expiry_time.map(|expiry_time| expiry_time.ms_since(time_ms))
}

pub(crate) fn from_read<'a>(
    target: &'a NamespacedKey,
    meta: &ResponseMeta,
    entry: Option<&'a Entry>,
) -> Result<KeyResponse<'a>> {
    let entry = entry.ok_or_else(|| miss(meta.group).without_outcome())?;
    let body = Body::Entry(target, entry, meta.time_ms);
    Ok(KeyResponse { status: StatusCode::OK, body })
}

pub(crate) fn from_write<'a>(
    target: &'a NamespacedKey,
    command: &Command,
    write: &WriteOk,
) -> Result<KeyResponse<'a>> {
    match &write.reply {
        Reply::Written(written) => Ok(from_written(target, command, written, write.time_ms)),
        Reply::Deleted { deleted, version } => {
            let body = Body::Deleted { deleted: *deleted, version: *version };
            Ok(KeyResponse { status: StatusCode::OK, body })
        }
        Reply::Rejected(Rejection::Missing) if matches!(command, Command::Incr(_)) => {
            let mut error = rejection_error(&Rejection::Missing, write.group);
            error.detail += "; to create a missing counter, give incr the field `init`, such as 0";
            Err(error)
        }
        Reply::Rejected(rejection) => Err(rejection_error(rejection, write.group)),
        Reply::Done
        | Reply::Many(_)
        | Reply::Branched { .. }
        | Reply::Found(_)
        | Reply::Bit(_)
        | Reply::Length(_)
        | Reply::Collection(_)
        | Reply::Reassigned(_)
        | Reply::Recovered(_)
        | Reply::Stored(_)
        | Reply::Imported { .. }
        | Reply::Decided(_) => Err(Error::internal("the store returned an unexpected reply for the write")),
    }
}

fn from_written<'a>(
    target: &'a NamespacedKey,
    command: &Command,
    written: &Written,
    time_ms: GroupTime,
) -> KeyResponse<'a> {
    let (status, value, len) = match command {
        Command::Set(_) if written.created => (StatusCode::CREATED, None, None),
        Command::Incr(_) => (StatusCode::OK, written.value.as_deref().and_then(parse_integer), None),
        Command::Append(_) => (StatusCode::OK, None, Some(written.len)),
        _ => (StatusCode::OK, None, None),
    };
    let body = Body::Written(
        target,
        WrittenBody {
            version: written.version,
            expires_in_ms: remaining_ms(written.expiry_time, time_ms),
            created: written.created,
            value,
            len,
        },
    );
    KeyResponse { status, body }
}

fn miss(group: GroupId) -> Error {
    Error::of_read(ErrorKind::Miss, "the key does not exist or has expired").group(group)
}

/// Builds the response to a cache miss, with a fill token if the client was granted the fill lease (the
/// exclusive right to fetch the key from its origin).
pub(crate) fn miss_response(read: &ReadOk, lease: FillLease) -> Response {
    let mut headers = ResponseMeta::from_read(read).headers();

    // `Cache-Status` follows RFC 9211. `NotNeeded` means that the key is cached as absent at the origin,
    // which is a hit.
    let status = match lease {
        FillLease::NotNeeded => "quorate; hit; detail=absent",
        FillLease::Granted(_) | FillLease::Busy => "quorate; fwd=miss",
    };
    headers.insert(CACHE_STATUS, HeaderValue::from_static(status));
    insert_fill_token(&mut headers, lease);
    (headers, crate::problem::ApiError(miss(read.group))).into_response()
}

fn insert_fill_token(headers: &mut HeaderMap, lease: FillLease) {
    if let FillLease::Granted(token) = lease {
        headers.insert(FILL, HeaderValue::from(token));
    }
}

pub(crate) fn not_modified(read: &ReadOk, entry: &Entry, lease: FillLease) -> Response {
    (StatusCode::NOT_MODIFIED, hit_headers(read, entry, lease)).into_response()
}

/// Builds the headers of a cache hit, with a fill token if the client got the lease to refresh a value that
/// expires soon.
pub(crate) fn hit_headers(read: &ReadOk, entry: &Entry, lease: FillLease) -> HeaderMap {
    let mut headers = ResponseMeta::from_read(read).headers();
    headers.insert(header::ETAG, etag::from_version(entry.version));
    insert_fill_token(&mut headers, lease);
    let status = match remaining_ms(entry.expiry_time, read.time_ms) {
        // Only a value that came from the origin and was not stored has no version.
        _ if entry.version == 0 => HeaderValue::from_static("quorate; fwd=miss"),
        Some(left_ms) => numbered("quorate; hit; ttl=", left_ms / 1000, ""),
        None => HeaderValue::from_static("quorate; hit"),
    };
    headers.insert(CACHE_STATUS, status);
    headers
}

/// Returns whether serialising these entries would stall the event loop.
pub(crate) fn is_heavy<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> bool {
    entries.into_iter().map(Entry::work_bytes).sum::<usize>() > HEAVY_READ_BYTES
}

pub(crate) fn json<T: Serialize>(body: &T) -> ApiResult {
    Ok(json_response(StatusCode::OK, HeaderMap::new(), json_text(body)?))
}

/// Builds a response with the status 200 from the fields that `fill` adds.
pub(crate) fn object(headers: HeaderMap, fill: impl FnOnce(&mut JsonObject<'_>)) -> ApiResult {
    Ok(json_response(StatusCode::OK, headers, object_text(0, fill)?))
}

pub(crate) fn json_text<T: Serialize>(body: &T) -> Result<Vec<u8>> {
    let mut text = Vec::with_capacity(JSON_INITIAL_CAPACITY);
    serde_json::to_writer(&mut text, body).map_err(|error| not_serialised(&error))?;
    Ok(text)
}

/// Returns the text of an object, which has a value of about `value_bytes`.
pub(crate) fn object_text(value_bytes: usize, fill: impl FnOnce(&mut JsonObject<'_>)) -> Result<Vec<u8>> {
    let mut text = Vec::with_capacity(JSON_INITIAL_CAPACITY + value_bytes);
    write_object(&mut text, fill).map_err(|error| not_serialised(&error))?;
    Ok(text)
}

fn not_serialised(error: &serde_json::Error) -> Error {
    Error::unknown(ErrorKind::Internal, format!("failed to serialise the response: {error}"))
}

pub(crate) fn json_response(status: StatusCode, mut headers: HeaderMap, mut text: Vec<u8>) -> Response {
    // Without a final newline, a shell prints its prompt on the same line as the output of curl.
    text.push(b'\n');
    headers.insert(header::CONTENT_TYPE, JSON);

    let mut response = Response::new(text.into());
    (*response.status_mut(), *response.headers_mut()) = (status, headers);
    response
}

mod entry;
#[cfg(test)]
mod tests;
