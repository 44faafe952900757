//! The client side of the change feed (`docs/guides/watches.md#the-change-feed`). If a connection breaks, the
//! stream resumes from its cursor on the next node.
//!
//! The feed arrives as server-sent events, and the id of the latest event is the *cursor*. Periodic
//! *progress events* state up to which time all changes have been sent, from which the stream computes its
//! staleness. The node leaves large values out of their events, so the stream reads those with separate
//! requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::Method;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::entry::{ReceivedEntry, decode_key};
use crate::routing::Endpoint;
use crate::{
    ApiRequest, ApiResponse, Client, ClientError, FetchedEntry, ResponseBody, after, clock, encode, headers,
};

/// The field that marks an event without its large value.
const LARGE_FIELD: &str = r#","large":true"#;
const EVENT_END: &[u8] = b"\n\n";
/// The maximum size of an event, in bytes. It fits the largest entry.
const EVENT_BYTES_MAX: usize = 256 << 20;
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The lifetime of a connection. Reconnecting resynchronises the client's and the node's clocks.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(20);
/// The assumed maximum drift between two clocks: one part in this many.
const CLOCK_DRIFT_PARTS: u64 = 100;
/// How late a progress event may be before the connection counts as dead.
const SILENCE_MAX: Duration = Duration::from_millis(1500);
/// If a node's progress events report a staleness above this limit, and keep doing so for this long, the
/// node counts as cut off from the cluster.
const AGE_MAX: Duration = Duration::from_secs(2);
/// The timeout for reading a value that was too large for its event.
const FETCH_TIMEOUT: Duration = Duration::from_secs(60);
/// How often reading such a value may end without a complete response before its event is delivered without
/// it.
const FETCH_FAILURES_MAX: usize = 3;
/// The maximum number of keys in `ChangeStream::ahead`.
const KEYS_AHEAD_MAX: usize = 1024;
const NS_PER_MS: u64 = 1_000_000;

/// Options for watching keys.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WatchOptions {
    /// Watch only keys with this prefix. The empty prefix matches the entire namespace.
    pub prefix: String,
    /// Whether events include the entry. The stream reads a large value with a separate request.
    pub values: bool,
    /// The interval of progress events, which confirm that no change is missing. At least 100 ms, and 500
    /// ms by default. If a node is silent for 1.5 s longer than this, the stream moves to another node.
    pub progress: Duration,
    /// The position to resume from, as returned by [`Watch::cursor`](crate::Watch::cursor). `None`: start
    /// now.
    pub after: Option<String>,
}

impl WatchOptions {
    /// Returns the default options for the keys with this prefix.
    pub fn with_prefix(prefix: impl Into<String>) -> Self {
        Self { prefix: prefix.into(), ..Self::default() }
    }
}

impl Default for WatchOptions {
    fn default() -> Self {
        Self { prefix: String::new(), values: true, progress: Duration::from_millis(500), after: None }
    }
}

/// An event of the change feed.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum ChangeEvent {
    /// Earlier changes may have been missed, so cached keys must be read again. A [`ChangeStream`] begins
    /// with this event, unless it resumes from a cursor.
    Reset,
    /// A key has a new value or expiry time.
    Put {
        /// The key.
        key: Bytes,
        /// The key's new version.
        version: u64,
        /// The entry, if values were requested. `None` if the key has changed again; that change follows.
        entry: Option<FetchedEntry>,
        /// Whether the entry is missing because its value is too large to read over HTTP.
        is_too_large: bool,
    },
    /// A key was removed.
    Removed {
        /// The key.
        key: Bytes,
        /// The version of the removal. A later write of the key has a larger version.
        version: u64,
        /// Why the key was removed.
        cause: RemovalCause,
    },
    /// The keys of the namespace in these slots were removed. Locks may have stayed.
    Flushed {
        /// The first and the last slot of each range.
        slots: Vec<(u16, u16)>,
    },
    /// Keys were invalidated by prefix or by tag. Each is also reported as [`Self::Removed`] within a minute.
    Invalidated,
    /// Confirms that no change is missing. Only a [`ChangeStream`] has this event. See
    /// [`ChangeStream::age`].
    Progress,
}

/// Why a key was removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum RemovalCause {
    /// A client deleted the key.
    Delete,
    /// The key expired.
    Expire,
    /// The key was evicted.
    Evict,
}

/// A server-sent event whose data has not been parsed yet.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct RawEvent {
    /// The event type, from the `event` field.
    pub name: String,
    pub(crate) id: String,
    /// The event's data, as JSON text.
    pub data: String,
}

/// The data of an event about keys.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ReceivedChange {
    key: Option<String>,
    key_b64: Option<String>,
    slots: Vec<(u16, u16)>,
    /// The prefix or tag of an invalidation.
    prefix: Option<String>,
    tag: Option<String>,
    version: u64,
    time_ms: u64,
    /// Whether the node left out the value because of its size.
    large: bool,
}

/// The data of a `progress` event.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ReceivedProgress {
    /// All changes up to this time have been sent. It is in ms after the arrival of the request, and may be
    /// negative.
    at_ms: Option<i64>,
    /// How long ago that time was when the node sent the event.
    age_ms: u64,
}

/// The change feed with its raw events and its staleness, as mirrors and near caches need it. Most
/// applications use [`Client::watch`] instead.
#[derive(Debug)]
pub struct ChangeStream {
    client: Client,
    options: WatchOptions,
    connection: Option<EventConnection>,
    /// The earliest time for the next connection, in case nodes end their streams at once.
    reconnect_at: Instant,
    last_event_id: Option<String>,
    /// All changes up to this time have been received, in ns on the boot clock (a monotonic clock that also
    /// runs during suspend).
    caught_up_ns: Option<u64>,
    /// The next event, if its large value must still be read. The cursor is before it.
    unfetched: Option<RawEvent>,
    /// For each key whose large value turned out to be newer than its event, the version that was read. The
    /// key's events with lower versions are outdated, so their values are not read.
    ahead: BTreeMap<Bytes, u64>,
}

#[derive(Debug)]
struct EventConnection {
    endpoint: Arc<Endpoint>,
    body: ResponseBody,
    received: BytesMut,
    /// The length of the prefix of `received` that contains no event terminator. A long event arrives in many
    /// chunks.
    searched: usize,
    /// When the request was sent, in ns on the boot clock.
    sent_ns: u64,
    /// When the node may end the stream because its lifetime is over.
    ends_at: Instant,
    /// Since when the progress events have reported more than [`AGE_MAX`].
    lagging_since: Option<Instant>,
}

impl Client {
    /// Returns the change feed of the keys, which connects on first use.
    pub fn changes(&self, options: WatchOptions) -> ChangeStream {
        ChangeStream::new(self.clone(), options)
    }
}

impl ChangeStream {
    fn new(client: Client, options: WatchOptions) -> Self {
        let last = options.after.clone();
        Self {
            client,
            options,
            connection: None,
            reconnect_at: Instant::now(),
            last_event_id: last,
            caught_up_ns: None,
            unfetched: None,
            ahead: BTreeMap::new(),
        }
    }

    /// Waits for the next event. Once the stream has started, it reconnects for as long as no node is
    /// reachable. Cancel safe: no event is lost if the future is dropped.
    ///
    /// # Errors
    /// If the cluster rejects the watch, or the first connection fails. The next call retries.
    pub async fn next(&mut self) -> Result<ChangeEvent, ClientError> {
        if self.last_event_id.is_none() && self.connection.is_none() {
            self.connect().await?;
            return Ok(ChangeEvent::Reset);
        }

        let event = self.receive().await?;
        Ok(match event.name.as_str() {
            "put" => {
                let received: ReceivedEntry = event.parse()?;
                let version = received.version;
                let entry = received.has_value().then(|| received.entry()).transpose()?;
                ChangeEvent::Put {
                    key: event.key()?,
                    version,
                    entry,
                    is_too_large: event.lacks_large_value(),
                }
            }
            "delete" => event.removal(RemovalCause::Delete)?,
            "expire" => event.removal(RemovalCause::Expire)?,
            "evict" => event.removal(RemovalCause::Evict)?,
            "invalidate" => {
                let ReceivedChange { slots, prefix, tag, .. } = event.parse()?;
                let is_selective = prefix.is_some() || tag.is_some();
                if is_selective { ChangeEvent::Invalidated } else { ChangeEvent::Flushed { slots } }
            }
            "progress" => ChangeEvent::Progress,
            // An unknown event from a newer server could mean any change.
            _ => ChangeEvent::Reset,
        })
    }

    /// Returns the cursor from which another stream can resume, on any node. `None` before the first event.
    pub fn cursor(&self) -> Option<&str> {
        self.last_event_id.as_deref()
    }

    /// Returns the stream's staleness: all changes older than this have been received. `None` until the first
    /// progress event. It grows while the stream is disconnected.
    pub fn age(&self) -> Option<Duration> {
        self.caught_up_ns.map(|known| Duration::from_nanos(clock::boot_ns().saturating_sub(known)))
    }

    pub(crate) fn caught_up_ns(&self) -> Option<u64> {
        self.caught_up_ns
    }

    /// Connects if necessary, so that every later change is guaranteed to be delivered.
    ///
    /// # Errors
    /// The cluster's rejection of the watch, or the reason why no node could be reached. The next call
    /// connects again.
    pub async fn ensure_connected(&mut self) -> Result<(), ClientError> {
        if self.connection.is_none() { self.connect().await } else { Ok(()) }
    }

    /// Returns the next event if it is already buffered and needs no separate read of its value.
    pub fn try_receive(&mut self) -> Option<RawEvent> {
        if self.unfetched.is_some() {
            return None;
        }
        let event = self.connection.as_mut()?.next_event()?;
        if event.name == "end" {
            self.abandon_connection();
            return None;
        }
        if event.lacks_large_value() {
            self.unfetched = Some(event);
            return None;
        }
        self.advance(&event);
        Some(event)
    }

    /// Reads the large value that the node left out of an event, and puts it into the event's data. Leaves
    /// the event unchanged if the value cannot be read over HTTP.
    async fn fetch_value(&mut self, event: &mut RawEvent) -> Result<(), ClientError> {
        let ReceivedChange { version, time_ms, .. } = event.parse()?;
        let key = event.key()?;

        if self.ahead.get(&key).is_none_or(|ahead| *ahead <= version) {
            self.ahead.remove(&key);
            let response = match read_large_entry(&self.client, &key).await {
                Ok(response) => Some(response),
                Err(error) if error.is_miss() => None,
                Err(ClientError::Rejected(problem)) if matches!(problem.status, 401 | 403) => {
                    return Err(ClientError::Rejected(problem));
                }
                Err(_) => return Ok(()),
            };

            if let Some(response) = response {
                let current = response.parse::<ReceivedChange>()?.version;
                if current == version {
                    // Use the entry's JSON object as the event's data, with the event's time as a further
                    // field.
                    let entry = String::from_utf8_lossy(&response.body);
                    let fields = entry.trim_end().strip_suffix('}').unwrap_or_default();
                    event.data = format!("{fields},\"time_ms\":{time_ms}}}");
                    return Ok(());
                }

                if self.ahead.len() >= KEYS_AHEAD_MAX {
                    self.ahead.clear();
                }
                self.ahead.insert(key, current);
            }
        }

        // The key has changed again, and the event for that change follows. Deliver this one without a
        // value.
        event.data = event.data.replace(LARGE_FIELD, "");
        Ok(())
    }

    /// Moves the cursor past an event. A progress event also updates the staleness, and closes the
    /// connection to a node that keeps lagging.
    fn advance(&mut self, event: &RawEvent) {
        self.last_event_id = Some(event.id.clone());
        if event.name != "progress" {
            return;
        }
        let (Ok(ReceivedProgress { at_ms, age_ms }), Some(connection)) =
            (event.parse(), &mut self.connection)
        else {
            return;
        };

        self.caught_up_ns = self.caught_up_ns.max(at_ms.map(|at_ms| connection.to_boot_ns(at_ms)));
        if Duration::from_millis(age_ms) <= AGE_MAX {
            connection.lagging_since = None;
        } else if connection.lagging_since.get_or_insert_with(Instant::now).elapsed() >= AGE_MAX {
            self.abandon_connection();
        }
    }

    /// Waits for the next raw event, reconnecting as needed.
    ///
    /// # Errors
    /// Any failure to connect before the first event id has arrived, and after that only a failure that is
    /// not [temporary](ClientError::is_temporary). Also fails if the event for a large value is malformed, or
    /// the token may not read that value.
    pub async fn receive(&mut self) -> Result<RawEvent, ClientError> {
        loop {
            if let Some(event) = self.try_receive() {
                return Ok(event);
            }
            // The event stays in `unfetched` meanwhile, in case this future is dropped.
            if let Some(mut event) = self.unfetched.clone() {
                self.fetch_value(&mut event).await?;
                self.unfetched = None;
                self.advance(&event);
                return Ok(event);
            }
            let Some(connection) = &mut self.connection else {
                match self.connect().await {
                    Err(error) if self.last_event_id.is_none() || !error.is_temporary() => return Err(error),
                    Err(error) => self.reconnect_at = after(RETRY_PAUSE.max(error.delay_for_all_endpoints())),
                    Ok(()) => {}
                }
                continue;
            };
            if !connection.read(self.options.progress + SILENCE_MAX).await {
                self.abandon_connection();
            }
        }
    }

    /// Closes the connection. Unless the stream has reached its planned end, the endpoint is *avoided*: it
    /// is the client's last choice until it responds again.
    fn abandon_connection(&mut self) {
        if let Some(connection) = self.connection.take()
            && Instant::now() < connection.ends_at
        {
            connection.endpoint.avoid();
        }
    }

    /// Opens a connection. If the stream has no cursor yet, this also waits for the first event with a
    /// cursor, because a stream that broke before that could not be resumed without a gap.
    async fn connect(&mut self) -> Result<(), ClientError> {
        let deadline = after(self.client.timeout);
        loop {
            let mut connection = self.open().await?;
            if self.last_event_id.is_some()
                || connection.await_cursor(self.options.progress + SILENCE_MAX).await
            {
                self.connection = Some(connection);
                return Ok(());
            }

            connection.endpoint.avoid();
            if Instant::now() >= deadline {
                let endpoint = connection.endpoint.url.to_string();
                let detail = "the watch ended or was silent before its first event".to_owned();
                return Err(ClientError::NoResponse { endpoint, detail, is_write: false });
            }
        }
    }

    async fn open(&mut self) -> Result<EventConnection, ClientError> {
        let WatchOptions { prefix, values, progress, .. } = &self.options;
        let path = format!(
            "/v1/watch/{}?prefix={}&values={values}&progress={}ms&for={}ms",
            encode(self.client.namespace.as_bytes()),
            encode(prefix.as_bytes()),
            progress.as_millis().max(1),
            CONNECTION_LIFETIME.as_millis(),
        );
        let mut request = ApiRequest::new(Method::GET, path).hedged();
        if let Some(id) = &self.last_event_id {
            request = request.header(headers::LAST_EVENT_ID, id);
        }

        if Instant::now() < self.reconnect_at {
            sleep_until(self.reconnect_at).await;
        }
        self.reconnect_at = after(RETRY_PAUSE);

        let (sent_ns, ends_at) = (clock::boot_ns(), after(CONNECTION_LIFETIME));
        let (endpoint, body) = self.client.open_stream(&request).await?;
        Ok(EventConnection::new(endpoint, body, sent_ns, ends_at))
    }
}

/// Reads an entry, and retries for as long as the cluster is unavailable. After `FETCH_FAILURES_MAX` lost
/// responses, the next error is final.
async fn read_large_entry(client: &Client, key: &[u8]) -> Result<ApiResponse, ClientError> {
    // A node needs time to encode a large value, so this read is not hedged (repeated at another node after
    // a short silence).
    let request = ApiRequest::for_key(Method::GET, &client.namespace, key, "").timeout(FETCH_TIMEOUT);
    let mut failures = 0;
    loop {
        match client.call(&request).await {
            Err(error) if error.is_temporary() && failures < FETCH_FAILURES_MAX => {
                failures += usize::from(matches!(error, ClientError::NoResponse { .. }));
                sleep(RETRY_PAUSE).await;
            }
            result => return result,
        }
    }
}

impl EventConnection {
    fn new(endpoint: Arc<Endpoint>, body: ResponseBody, sent_ns: u64, ends_at: Instant) -> Self {
        Self { endpoint, body, received: BytesMut::new(), searched: 0, sent_ns, ends_at, lagging_since: None }
    }

    /// Reads more bytes. Returns `false` if the stream has ended, is broken, or stays silent.
    async fn read(&mut self, silence_max: Duration) -> bool {
        match timeout(silence_max, self.body.frame()).await {
            Ok(Some(Ok(frame))) if self.received.len() < EVENT_BYTES_MAX => {
                self.received.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
                true
            }
            Ok(None) => false,
            _ => {
                // Postpone `ends_at`, so that `abandon_connection` avoids the endpoint even if the stream's
                // lifetime was over.
                self.ends_at = after(CONNECTION_LIFETIME);
                false
            }
        }
    }

    /// Waits until the first event is in the buffer, and returns whether it has a cursor.
    async fn await_cursor(&mut self, silence_max: Duration) -> bool {
        loop {
            if let Some((event, _)) = self.peek_event() {
                return !event.id.is_empty();
            }
            if !self.read(silence_max).await {
                return false;
            }
        }
    }

    /// Converts `at_ms`, which the node measures from the arrival of the request, to a lower bound on the
    /// client's boot clock. The request arrived after it was sent, and the node's clock may run fast, so the
    /// true time is this or later.
    fn to_boot_ns(&self, at_ms: i64) -> u64 {
        let after = at_ms.max(0) as u64;
        let before = at_ms.min(0).unsigned_abs();
        let least = (after - after.div_ceil(CLOCK_DRIFT_PARTS)) * NS_PER_MS;
        let most = (before + before.div_ceil(CLOCK_DRIFT_PARTS)) * NS_PER_MS;
        (self.sent_ns + least).saturating_sub(most)
    }

    fn next_event(&mut self) -> Option<RawEvent> {
        let (event, length) = self.peek_event()?;
        self.received.advance(length);
        Some(event)
    }

    /// Returns the first event in the buffer, and its length in bytes.
    fn peek_event(&mut self) -> Option<(RawEvent, usize)> {
        let new = &self.received[self.searched..];
        let Some(end) = new.windows(EVENT_END.len()).position(|two| two == EVENT_END) else {
            self.searched = self.received.len().saturating_sub(EVENT_END.len() - 1);
            return None;
        };
        let end = std::mem::take(&mut self.searched) + end;
        let text = String::from_utf8_lossy(&self.received[..end]).into_owned();
        let field = |name: &str| {
            let value = text.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
            value.trim().to_owned()
        };
        Some((
            RawEvent { name: field("event:"), id: field("id:"), data: field("data:") },
            end + EVENT_END.len(),
        ))
    }
}

impl RawEvent {
    /// Returns whether this is a `put` whose value was left out because of its size.
    pub fn lacks_large_value(&self) -> bool {
        // The text search avoids a second parse for most events. It is not sufficient, because a JSON value
        // may contain the same text.
        self.data.contains(LARGE_FIELD) && self.parse::<ReceivedChange>().is_ok_and(|change| change.large)
    }

    /// Parses the event's data.
    ///
    /// # Errors
    /// If the data is not a valid `T`.
    pub fn parse<T: DeserializeOwned>(&self) -> Result<T, ClientError> {
        serde_json::from_str(&self.data)
            .map_err(|error| ClientError::Invalid(format!("invalid `{}` event: {error}", self.name)))
    }

    fn key(&self) -> Result<Bytes, ClientError> {
        let ReceivedChange { key, key_b64, .. } = self.parse()?;
        let missing = || ClientError::Invalid(format!("the event `{}` has no key", self.name));
        decode_key(key, key_b64).ok_or_else(missing)
    }

    fn removal(&self, cause: RemovalCause) -> Result<ChangeEvent, ClientError> {
        let version = self.parse::<ReceivedEntry>()?.version;
        Ok(ChangeEvent::Removed { key: self.key()?, version, cause })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_parse_across_chunk_boundaries() {
        let body = http_body_util::Empty::new().map_err(|never| match never {}).boxed_unsync();
        let mut connection = EventConnection::new(Endpoint::new("".into(), None, 1), body, 0, Instant::now());
        let mut names = Vec::new();
        for byte in *b"event: put\nid: 1\ndata: {}\n\nevent: reset\nid: 2\ndata: {}\n\n" {
            connection.received.extend_from_slice(&[byte]);
            names.extend(connection.next_event().map(|event| event.name));
        }
        assert_eq!(names, ["put", "reset"]);
    }
}
