//! `GET /v1/watch/{ns}`: a namespace's change feed, as server-sent events.
//!
//! Each event id is a cursor (a position in the feed), followed by a dot and the namespace's Redis database
//! number unless that is 0. A client can resume on any node by sending the last id in `Last-Event-ID`. A
//! `reset` event notifies the client that it may have missed changes. The data of an event is always one
//! line.

use std::io::Write;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use axum::response::IntoResponse;
use bytes::Bytes;
use futures_util::stream;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_auth::{Caller, KeyAccess, Now};
use quorate_cluster::ClusterNode;
use quorate_node::limits::WATCH_PROGRESS_DEFAULT;
use quorate_node::metadata::META_GROUP;
use quorate_node::{DeliveredChange, WatchCursor, WatchEvent, WatchSpec, Watcher};
use quorate_primitives::key::{DEFAULT_NAMESPACE, Key, NamespaceId};
use quorate_runtime::clock;
use quorate_state::command::Invalidation;
use quorate_state::map::{ChangeKind, ChangeRecord, RemovalCause, SlotSpan};
use serde::Serialize;
use tokio::time::{Instant, timeout_at};

use crate::AppState;
use crate::extract::{DataRequest, NamespacePath};
use crate::json_line::rewrite_as_line;
use crate::json_object::{field, write_object};
use crate::limits::WATCH_ENDS_WITHIN;
use crate::problem::{ApiResult, Problem, in_namespace};
use crate::query_string::Query;
use crate::response::{add_entry, add_key};
use crate::route::parameters::{AFTER, ONE_KEY, PREFIX, PROGRESS, STREAM_DURATION, VALUES};
use crate::route::{HttpRoute, RouteAccess, Schema, parameters};

/// The header with which a client resumes a stream (HTML standard, "server-sent events").
const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
/// The shortest interval between `progress` events. A shorter requested interval is raised to it.
const PROGRESS_MIN: Duration = Duration::from_millis(100);
const EVENT_STREAM: &str = "text/event-stream";
/// The headers of a stream. They keep proxies from buffering or compressing it, which would delay events.
const HEADERS: [(HeaderName, &str); 3] = [
    (header::CONTENT_TYPE, EVENT_STREAM),
    (header::CACHE_CONTROL, "no-store, no-transform"),
    (HeaderName::from_static("x-accel-buffering"), "no"),
];

/// The data of an `invalidate` event, which covers all keys in some slots, or those with a prefix or tag.
#[derive(Debug, Serialize)]
struct InvalidatedSlots {
    /// The first and the last slot of each range.
    slots: Vec<SlotSpan>,
    #[serde(flatten)]
    name: Option<InvalidatedName>,
    version: u64,
}

/// The prefix or tag of the invalidated keys. Invalid UTF-8 is replaced.
#[derive(Debug, Serialize)]
#[serde(rename_all = "snake_case")]
enum InvalidatedName {
    Prefix(String),
    Tag(String),
}

impl InvalidatedName {
    fn of(invalidation: &Invalidation, shows_tags: bool) -> Self {
        let name = String::from_utf8_lossy(invalidation.name()).into_owned();
        if invalidation.is_prefix() {
            Self::Prefix(name)
        } else {
            Self::Tag(if shows_tags { name } else { String::new() })
        }
    }
}

/// The data of a `progress` event in a watch stream.
#[derive(Debug, Serialize)]
struct ProgressView {
    /// Milliseconds since the instant up to which all changes have been delivered.
    age_ms: u64,
    /// The instant up to which all changes were delivered, in ms relative to the request's arrival.
    at_ms: i64,
}

/// A parsed watch request: what to watch, the cursor to resume from, and the stream's duration.
struct WatchRequest {
    namespace: NamespaceId,
    watch: WatchSpec,
    cursor: Option<WatchCursor>,
    duration: Option<Duration>,
}

/// A stream of events to one client.
struct WatchStream {
    node: ClusterNode,
    caller: Caller,
    watcher: Watcher,
    /// The watched key, if there is only one.
    key: Option<Key>,
    namespace: NamespaceId,
    /// A namespace epoch (a version of the namespace metadata) in which the name in the request meant
    /// `namespace`. The stream ends if the namespace is deleted in a later epoch.
    namespace_epoch: u64,
    /// When the request arrived. `progress` events state their time relative to it.
    received_at: Instant,
    /// When to close the stream, if the client set a duration.
    ends: Option<Instant>,
}

pub(super) fn routes() -> Vec<HttpRoute> {
    vec![
        HttpRoute::get("/v1/watch/{ns}", RouteAccess::Keys, watch)
            .named("watch", "Watch a namespace for key changes")
            .details(
                "The response is a stream of server-sent events: `put`, `delete`, `expire`, `evict`, \
                 `invalidate`, `progress` and `reset`. Each change is delivered exactly once and in order per \
                 key, even if the client resumes on another node. A node that cannot continue sends `end`, \
                 whose data is a problem.",
            )
            .params(&[&PREFIX, &ONE_KEY, &VALUES, &PROGRESS, &AFTER, &parameters::LAST_EVENT_ID, &STREAM_DURATION])
            .response(200, "The events", &[], &[(EVENT_STREAM, Schema::Named("WatchEvent"))])
            .errors(&[ErrorKind::BadKey]),
    ]
}

async fn watch(
    State(app): State<AppState>,
    request: DataRequest,
    NamespacePath(name): NamespacePath,
    headers: HeaderMap,
) -> ApiResult {
    let received_at = Instant::now();
    let DataRequest { caller, query, deadline, requesters } = request;
    let WatchRequest { namespace, watch, cursor, duration: within } =
        parse(app.node.namespace(&name, &requesters)?, &query, &headers)?;

    match &watch.key {
        Some(key) => caller.check_key("get", KeyAccess::READ, key).map_err(in_namespace(&name))?,
        None => caller
            .check_prefix("get", KeyAccess::READ, namespace, &watch.prefix)
            .map_err(in_namespace(&name))?,
    }

    // Refuse the request if this node cannot serve the watch. Otherwise the stream would end at once, and the
    // client would reconnect to this node instead of trying another.
    check_node(&app.node, watch.key.as_ref())?;

    // Without a watched key, the group of any key can confirm that the namespace still exists.
    let any_key = Key::new(namespace, b"").map_err(Error::internal)?;
    let namespace_epoch = app
        .node
        .namespaces()
        .confirm(watch.key.as_ref().unwrap_or(&any_key), requesters.until(deadline))
        .await?;

    let detail = if watch.key.is_some() {
        "timed out starting the watch: the key's group has no reachable leader, or the key is locked or migrating; retry"
    } else {
        "timed out starting the watch: not every Raft group has a reachable leader; retry"
    };
    let key = watch.key.clone();
    let mut watcher = app.node.watches().watch(watch, cursor);
    let late = || Error::of_read(ErrorKind::NoLeader, detail);
    timeout_at(deadline, watcher.begin()).await.map_err(|_| late())?;

    let ends = within.map(|within| Instant::now() + within);
    let stream = WatchStream {
        node: app.node.clone(),
        caller,
        watcher,
        key,
        namespace,
        namespace_epoch,
        received_at,
        ends,
    };
    let body = Body::from_stream(stream::unfold(stream, |mut stream| async {
        let event = stream.next().await?;
        Some((Ok::<_, Error>(event), stream))
    }));
    Ok((HEADERS, body).into_response())
}

/// Checks that this node still learns of changes. Without a key, a watch needs every data group.
fn check_node(node: &ClusterNode, key: Option<&Key>) -> Result<()> {
    if node.storage().is_draining() {
        return Err(Error::of_read(ErrorKind::NotReady, "the node is stopping; resume at another node"));
    }
    let router = &node.requests().router;
    let groups = match key {
        Some(key) => router.group_of(key.slot()).into_iter().collect(),
        None => router.groups_without_quorum(),
    };
    if node.is_unavailable() || groups.into_iter().any(|group| group != META_GROUP && router.is_down(group)) {
        let detail = "this node reaches no majority for some watched keys; resume at another node, or later";
        return Err(Error::of_read(ErrorKind::NoLeader, detail));
    }
    Ok(())
}

fn parse(namespace: NamespaceId, query: &Query, headers: &HeaderMap) -> Result<WatchRequest> {
    let key = query.get("key").map(|key| Key::new(namespace, key.as_bytes())).transpose();
    let key = key.map_err(|error| Error::of_read(ErrorKind::BadKey, error.to_string()))?;
    let header = headers.get(LAST_EVENT_ID).map(HeaderValue::to_str).transpose();
    let header = header.map_err(|_| bad_request("Last-Event-ID is not a valid watch cursor"))?;
    let event_id = header.or(query.get("after")).filter(|text| !text.is_empty());
    let cursor = event_id.map(|text| parse_event_id(text, namespace)).transpose()?;
    let watch = WatchSpec {
        namespace: Some(namespace),
        prefix: query.get("prefix").unwrap_or_default().into(),
        key,
        values: query.get("values").is_none() || query.flag("values")?,
        progress_every: query.wait("progress")?.unwrap_or(WATCH_PROGRESS_DEFAULT).max(PROGRESS_MIN),
    };
    Ok(WatchRequest { namespace, watch, cursor, duration: query.wait("for")? })
}

/// Returns the cursor in an event id. If the id has another database number, the name meant another
/// namespace when the id was sent. The result is then the default cursor, which matches no cluster, so the
/// watch begins with a `reset` event.
fn parse_event_id(text: &str, namespace: NamespaceId) -> Result<WatchCursor> {
    let (cursor, number) = text.split_once('.').unwrap_or((text, "0"));
    let cursor = cursor.parse()?;
    Ok(if number.parse() == Ok(namespace) { cursor } else { WatchCursor::default() })
}

fn bad_request(detail: &str) -> Error {
    Error::of_read(ErrorKind::BadRequest, detail)
}

impl WatchStream {
    /// Returns the next events. The last is `end`, with the reason, unless the requested duration has passed.
    async fn next(&mut self) -> Option<Bytes> {
        self.next_changes().await.unwrap_or_else(|error| {
            self.ends = Some(Instant::now());
            let problem = serde_json::to_string(&Problem::from_error(&error.without_outcome(), None)).ok()?;
            Some(format!("event: end\ndata: {problem}\n\n").into())
        })
    }

    async fn next_changes(&mut self) -> Result<Option<Bytes>> {
        loop {
            let now = Instant::now();
            if self.ends.is_some_and(|ends| ends <= now) {
                return Ok(None);
            }
            check_node(&self.node, self.key.as_ref())?;

            let next_check = now + WATCH_ENDS_WITHIN;
            let until = self.ends.map_or(next_check, |ends| ends.min(next_check));
            let received_at = self.received_at;
            let namespace = self.namespace;

            // A tag may belong to any key of the namespace, and often contains a user's id.
            let shows_tags = self.caller.check_prefix("get", KeyAccess::READ, namespace, b"").is_ok();
            let write = |out: &mut _, event: &_, cursor: &_| {
                write_event(out, event, cursor, namespace, received_at, shows_tags)
            };
            let text = timeout_at(until, self.watcher.next_text(write)).await;

            // Check the user after the wait, because the events may be newer than its revocation.
            if !self.is_permitted() {
                let detail =
                    "the user has changed, or its token is no longer valid; resume to be checked again";
                return Err(Error::of_read(ErrorKind::Unauthenticated, detail));
            }

            // Check for a deleted namespace after reading the events, because they may already belong to a
            // new namespace with the same database number.
            let deadline = Instant::now() + self.node.request_timeout();
            if self.node.namespaces().is_deleted_since(namespace, self.namespace_epoch, deadline).await? {
                self.ends = Some(now);
                let mut reset = Vec::new();
                write(&mut reset, &WatchEvent::Reset, &WatchCursor::default()).map_err(Error::internal)?;
                return Ok(Some(reset.into()));
            }

            if let Ok(text) = text {
                return text.map(Some).map_err(Error::internal);
            }
        }
    }

    /// Returns whether the caller's credentials are still valid and its user is unchanged. Any change of
    /// the user ends the stream, so that the client's permissions are checked again when it resumes.
    fn is_permitted(&mut self) -> bool {
        let authenticator = self.node.authenticator();
        let Ok(fresh) = authenticator.refresh(&self.caller) else { return false };
        let caller = fresh.as_ref().unwrap_or(&self.caller);
        let now = || Now::at(clock::wall_ms(), clock::boot_ms());
        let is_permitted = fresh.as_ref().is_none_or(|fresh| **fresh == *self.caller)
            && authenticator.recheck(caller, now).is_ok();
        self.caller = caller.clone();
        is_permitted
    }
}

fn write_event(
    out: &mut Vec<u8>,
    event: &WatchEvent,
    cursor: &WatchCursor,
    namespace: NamespaceId,
    received_at: Instant,
    shows_tags: bool,
) -> serde_json::Result<()> {
    write!(out, "event: {}\nid: {cursor}", name(event)).map_err(serde_json::Error::io)?;
    if namespace != DEFAULT_NAMESPACE {
        write!(out, ".{namespace}").map_err(serde_json::Error::io)?;
    }
    out.extend(b"\ndata: ");

    let data_start = out.len();
    match event {
        WatchEvent::Changed(delivered) => write_change(out, delivered, shows_tags)?,
        WatchEvent::Progress(known) => {
            let after = known.duration_since(received_at);
            let before = received_at.duration_since(*known);
            let at_ms = (after.as_micros() as i64 - before.as_micros() as i64).div_euclid(1000);
            serde_json::to_writer(
                &mut *out,
                &ProgressView { age_ms: known.elapsed().as_millis() as u64, at_ms },
            )?;
        }
        WatchEvent::Reset => out.extend(b"{}"),
    }
    rewrite_as_line(out, data_start);

    out.extend(b"\n\n");
    Ok(())
}

fn name(event: &WatchEvent) -> &'static str {
    let WatchEvent::Changed(delivered) = event else {
        return if matches!(event, WatchEvent::Reset) { "reset" } else { "progress" };
    };
    match delivered.change().kind {
        ChangeKind::Put(_) => "put",
        ChangeKind::Removed(_, RemovalCause::Delete) => "delete",
        ChangeKind::Removed(_, RemovalCause::Expire) => "expire",
        ChangeKind::Removed(_, RemovalCause::Evict) => "evict",
        ChangeKind::Flushed(..) | ChangeKind::Invalidated(..) => "invalidate",
        // Slot ownership changes are internal to the node.
        ChangeKind::AcquiredSlots(..) => "progress",
    }
}

fn write_change(out: &mut Vec<u8>, delivered: &DeliveredChange, shows_tags: bool) -> serde_json::Result<()> {
    let ChangeRecord { kind: what, version, time_ms, .. } = delivered.change();
    let key = match what {
        ChangeKind::Put(key) | ChangeKind::Removed(key, _) => key,
        ChangeKind::Flushed(_, slots) => {
            let slots = slots.spans();
            let name = None;
            return serde_json::to_writer(out, &InvalidatedSlots { slots, name, version: *version });
        }
        ChangeKind::Invalidated(invalidation, slots) => {
            let slots = slots.spans();
            let name = Some(InvalidatedName::of(invalidation, shows_tags));
            return serde_json::to_writer(out, &InvalidatedSlots { slots, name, version: *version });
        }
        ChangeKind::AcquiredSlots(..) => {
            out.extend(b"{}");
            return Ok(());
        }
    };
    write_object(out, |object| {
        add_key(object, key.user_key());
        match &delivered.entry {
            Some(entry) => add_entry(object, entry, delivered.time_ms),
            None => object.number(field!("version"), *version),
        }
        object.number(field!("time_ms"), time_ms.as_ms());
        // The value was left out because of its size.
        if delivered.is_large {
            object.flag(field!("large"), true);
        }
    })
}
