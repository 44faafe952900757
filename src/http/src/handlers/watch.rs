//! `GET /v1/watch/{ns}`: what changes in the keys of a namespace, as server-sent events.
//!
//! The id of each event is a cursor. A client that comes back with the last one in `Last-Event-ID`, at any node, goes on behind
//! it.

use crate::problem::ApiResult;
use std::io::Write;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, header};
use axum::response::IntoResponse;
use bytes::Bytes;
use futures_util::stream;
use quorate_state::command::Invalidation;
use quorate_base::key::{Key, NamespaceId};
use quorate_state::map::{RemovalCause, SlotSpan, WatchedChange, WhatChanged};
use serde::Serialize;
use tokio::time::{Instant, timeout_at};

use crate::response::{Details, EntryRow};
use super::operations::segment;
use crate::query::Query;
use crate::{App, path};
use crate::middleware::auth;
use quorate_net::auth::{Caller, Now, Verb};
use quorate_util::clock;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_common::limits::{WATCH_ENDS_WITHIN, WATCH_PROGRESS_DEFAULT};
use quorate_node::{DeliveredChange, Node, WatchCursor, WatchEvent, WatchSpec, Watcher};

/// The header with which a client goes on (HTML standard, "server-sent events").
const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
/// The position of the namespace in the path.
const NAMESPACE_SEGMENT: usize = 2;
/// The shortest time between two `progress` events.
const PROGRESS_MIN: Duration = Duration::from_millis(100);
const EVENT_STREAM: HeaderValue = HeaderValue::from_static("text/event-stream");

/// The data of an event about one key.
#[derive(Debug, Serialize)]
struct ChangedKey<'a> {
    #[serde(flatten)]
    row: EntryRow<'a>,
    /// The version, unless it is among the details of the entry.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u64>,
    /// When it happened, by the group's time.
    time_ms: u64,
}

/// The data of an event about all keys in some slots, or about some that have something in common.
#[derive(Debug, Serialize)]
struct InvalidatedSlots {
    /// The first and the last slot of each range.
    slots: Vec<SlotSpan>,
    #[serde(flatten)]
    name: Option<InvalidatedName>,
    version: u64,
}

/// What the invalidated keys have in common. Bytes that are not UTF-8 are replaced.
#[derive(Debug, Serialize)]
#[serde(rename_all = "snake_case")]
enum InvalidatedName {
    Prefix(String),
    Tag(String),
}

impl InvalidatedName {
    fn of(invalidation: &Invalidation) -> Self {
        let name = String::from_utf8_lossy(invalidation.name()).into_owned();
        match invalidation {
            Invalidation::Prefix(..) => Self::Prefix(name),
            Invalidation::Tag(..) => Self::Tag(name),
        }
    }
}

/// The data of `progress`.
#[derive(Debug, Serialize)]
struct ProgressView {
    /// Since when everything is known that had changed by then.
    age_ms: u64,
    /// When that was, counted from the request's arrival.
    at_ms: i64,
}

/// What a client wants to watch, from where on, and for how long. The stream has to begin by the deadline.
struct WatchRequest {
    namespace: NamespaceId,
    watch: WatchSpec,
    cursor: Option<WatchCursor>,
    within: Option<Duration>,
    deadline: Instant,
}

/// A stream of events to one client.
struct WatchStream {
    node: Node,
    caller: Caller,
    watcher: Watcher,
    /// When the request arrived.
    asked: Instant,
    /// When the client wants the stream to end, if ever.
    ends: Option<Instant>,
}

/// Begins a stream that ends when the node stops, or when the token ends.
pub(crate) async fn watch(State(app): State<App>, request: Request) -> ApiResult {
    let asked = Instant::now();
    let (parts, _) = request.into_parts();
    let WatchRequest { namespace, watch, cursor, within, deadline } = parse(&app.node, &parts)?;
    let caller = auth::caller(&app.node, &parts.extensions)?;
    match &watch.key {
        Some(key) => caller.key(Verb::Read, key)?,
        None => caller.keys(Verb::Read, namespace, &watch.prefix)?,
    }
    let mut watcher = app.node.watch(watch, cursor);
    let late = || Error::of_read(ErrorKind::NoLeader, "not every group has a leader; try again");
    timeout_at(deadline, watcher.begin()).await.map_err(|_| late())?;
    let ends = within.map(|within| Instant::now() + within);
    let stream = WatchStream { node: app.node.clone(), caller, watcher, asked, ends };
    let body = Body::from_stream(stream::unfold(stream, |mut stream| async {
        let event = stream.next().await?;
        Some((Ok::<_, Error>(event), stream))
    }));
    let no_store = (header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(([(header::CONTENT_TYPE, EVENT_STREAM), no_store], body).into_response())
}

fn parse(node: &Node, parts: &Parts) -> Result<WatchRequest> {
    let name =
        path::decode(segment(&parts.uri, NAMESPACE_SEGMENT)).and_then(|name| String::from_utf8(name).ok());
    let name = name.ok_or_else(|| refused("the namespace is not percent-encoded UTF-8"))?;
    let namespace = node.namespace(&name)?;
    let query =
        Query::parse(parts.uri.query(), &["prefix", "key", "values", "progress", "after", "for", "timeout"])?;
    let key = query.get("key").map(|key| Key::new(namespace, key.as_bytes())).transpose();
    let key = key.map_err(|error| Error::of_read(ErrorKind::BadKey, error.to_string()))?;
    let header = parts.headers.get(LAST_EVENT_ID).map(HeaderValue::to_str).transpose();
    let header = header.map_err(|_| refused("Last-Event-ID is none that a watch has sent"))?;
    let cursor = header.or(query.get("after")).filter(|text| !text.is_empty()).map(str::parse).transpose()?;
    let watch = WatchSpec {
        namespace: Some(namespace),
        prefix: query.get("prefix").unwrap_or_default().into(),
        key,
        values: query.get("values").is_none() || query.flag("values")?,
        progress_every: query.wait("progress")?.unwrap_or(WATCH_PROGRESS_DEFAULT).max(PROGRESS_MIN),
    };
    Ok(WatchRequest { namespace, watch, cursor, within: query.wait("for")?, deadline: query.deadline()? })
}

fn refused(detail: &str) -> Error {
    Error::of_read(ErrorKind::BadRequest, detail)
}

impl WatchStream {
    /// Returns the text of the next events, or `None` if there will be none.
    async fn next(&mut self) -> Option<Bytes> {
        loop {
            let now = Instant::now();
            if self.ends.is_some_and(|ends| ends <= now) || self.node.is_draining() || !self.is_permitted() {
                return None;
            }
            let look_again = now + WATCH_ENDS_WITHIN;
            let until = self.ends.map_or(look_again, |ends| ends.min(look_again));
            let asked = self.asked;
            let text = self.watcher.next_text(|out, event, cursor| write_event(out, event, cursor, asked));
            if let Ok(text) = timeout_at(until, text).await {
                return text.inspect_err(|error| tracing::error!(%error, "a change has no text")).ok();
            }
        }
    }

    fn is_permitted(&self) -> bool {
        let Caller::Granted(grant) = &self.caller else { return true };
        let now = Now { wall_ms: clock::wall_ms(), boot_ms: clock::boot_ms() };
        self.node.gate().recheck(grant, now).is_ok()
    }
}

/// Writes an event in the form of the HTML standard. The request arrived at `asked`.
fn write_event(
    out: &mut Vec<u8>,
    event: &WatchEvent,
    cursor: &WatchCursor,
    asked: Instant,
) -> serde_json::Result<()> {
    write!(out, "event: {}\nid: {cursor}\ndata: ", name(event)).map_err(serde_json::Error::io)?;
    match event {
        WatchEvent::Changed(delivered) => write_change(out, delivered)?,
        WatchEvent::Progress(known) => {
            let (after, before) = (known.duration_since(asked), asked.duration_since(*known));
            let at_ms = (after.as_micros() as i64 - before.as_micros() as i64).div_euclid(1000);
            serde_json::to_writer(
                &mut *out,
                &ProgressView { age_ms: known.elapsed().as_millis() as u64, at_ms },
            )?;
        }
        WatchEvent::Reset => out.extend(b"{}"),
    }
    out.extend(b"\n\n");
    Ok(())
}

fn name(event: &WatchEvent) -> &'static str {
    let WatchEvent::Changed(delivered) = event else {
        return if matches!(event, WatchEvent::Reset) { "reset" } else { "progress" };
    };
    match delivered.change().what {
        WhatChanged::Put(_) => "put",
        WhatChanged::Removed(_, RemovalCause::Delete) => "delete",
        WhatChanged::Removed(_, RemovalCause::Expire) => "expire",
        WhatChanged::Removed(_, RemovalCause::Evict) => "evict",
        WhatChanged::Flushed(..) | WhatChanged::Invalidated(..) => "invalidate",
        // These are for the node itself.
        WhatChanged::TookSlots(_) => "progress",
    }
}

fn write_change(out: &mut Vec<u8>, delivered: &DeliveredChange) -> serde_json::Result<()> {
    let WatchedChange { what, version, time_ms } = delivered.change();
    let key = match what {
        WhatChanged::Put(key) | WhatChanged::Removed(key, _) => key,
        WhatChanged::Flushed(_, slots) => {
            let (slots, name) = (slots.spans(), None);
            return serde_json::to_writer(out, &InvalidatedSlots { slots, name, version: *version });
        }
        WhatChanged::Invalidated(invalidation, slots) => {
            let (slots, name) = (slots.spans(), Some(InvalidatedName::of(invalidation)));
            return serde_json::to_writer(out, &InvalidatedSlots { slots, name, version: *version });
        }
        WhatChanged::TookSlots(_) => {
            out.extend(b"{}");
            return Ok(());
        }
    };
    let details = delivered.entry.as_ref().map(|entry| Details::of(entry, delivered.time_ms));
    let version = details.is_none().then_some(*version);
    let row = EntryRow { key: key.user_key(), details };
    serde_json::to_writer(out, &ChangedKey { row, version, time_ms: *time_ms })
}
