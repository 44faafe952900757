//! What changes in keys, as it happens (`docs/watch.md`). When a connection breaks, the next node goes on where it ended.

use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::Method;
use hyper::header::HeaderName;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};

use crate::entry::{ReceivedEntry, key_of};
use crate::{AnswerBody, ApiRequest, Client, ClientError, FetchedEntry, encode};
use quorate_util::clock;

/// The header that says where to go on (HTML standard, "server-sent events").
const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
/// The end of an event.
const EVENT_END: &[u8] = b"\n\n";
/// The longest event, in bytes: an entry of the largest size.
const EVENT_BYTES_MAX: usize = 256 << 20;
/// Pause before another connection is tried.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How long a connection lasts. Each new one compares the clocks of client and node again.
const CONNECTION_LASTS: Duration = Duration::from_secs(20);
/// Two clocks run alike within one part of so many.
const CLOCK_DRIFT_PARTS: u64 = 100;
/// How late `progress` may be before the connection counts as dead.
const SILENCE_MAX: Duration = Duration::from_secs(2);
const NS_PER_MS: u64 = 1_000_000;

/// Which changes to follow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangesOf {
    /// The keys that begin so. All keys of the namespace begin with nothing.
    pub prefix: String,
    /// Whether entries come with the changes.
    pub values: bool,
    /// How often to confirm that nothing is missing: from 100 ms on.
    pub progress: Duration,
    /// Where to go on: what [`ChangeStream::cursor`] returned. `None`: from now on.
    pub after: Option<String>,
}

impl Default for ChangesOf {
    fn default() -> Self {
        Self { prefix: String::new(), values: true, progress: Duration::from_secs(1), after: None }
    }
}

/// What has changed.
#[derive(Debug, Clone)]
pub enum ChangeEvent {
    /// Changes from now on follow, and some earlier ones may be missing. So read again what you keep of these keys. This is
    /// the first event, unless the stream goes on after another one.
    Reset,
    /// A key has a new value or deadline.
    Put {
        /// The key.
        key: Bytes,
        /// Its new version.
        version: u64,
        /// The entry, if it was asked for. It is missing if the key has changed again, which comes next.
        entry: Option<FetchedEntry>,
    },
    /// A key is gone.
    Gone {
        /// The key.
        key: Bytes,
        /// A key that is put later has a larger version.
        version: u64,
        /// The reason.
        cause: GoneCause,
    },
    /// All keys of the namespace in these slots are gone.
    Flushed {
        /// The first and the last slot of each range.
        slots: Vec<(u16, u16)>,
    },
    /// Some keys are gone that have a prefix or a tag in common. Each also comes as [`Self::Gone`], within a minute.
    Invalidated,
    /// Nothing is missing. See [`ChangeStream::age`].
    Progress,
}

/// Why a key is gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GoneCause {
    /// Somebody deleted it.
    Delete,
    /// Its time was over.
    Expire,
    /// It made room for others.
    Evict,
}

/// An event as it was received.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct ReceivedEvent {
    pub name: String,
    pub(crate) id: String,
    /// JSON.
    pub data: String,
}

/// The data of an event about keys.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ReceivedChange {
    key: Option<String>,
    key_b64: Option<String>,
    slots: Vec<(u16, u16)>,
    /// What the keys that are gone have in common.
    prefix: Option<String>,
    tag: Option<String>,
}

/// The data of `progress`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ReceivedProgress {
    at_ms: Option<i64>,
}

/// The changes of some keys, one after the other.
#[derive(Debug)]
pub struct ChangeStream {
    client: Client,
    of: ChangesOf,
    connection: Option<EventConnection>,
    /// The id of the last event.
    last: Option<String>,
    /// Everything is known that had changed by then, in ns of the boot clock.
    known_ns: Option<u64>,
}

#[derive(Debug)]
struct EventConnection {
    body: AnswerBody,
    received: BytesMut,
    /// Up to where no event ends. A long one comes in many parts.
    searched: usize,
    /// When the request was sent.
    sent_ns: u64,
}

impl ChangeStream {
    pub(crate) fn new(client: Client, of: ChangesOf) -> Self {
        let last = of.after.clone();
        Self { client, of, connection: None, last, known_ns: None }
    }

    /// Returns the next change. Waits for it, also while no node answers, but for the first time. Nothing is lost if the caller
    /// stops waiting.
    ///
    /// # Errors
    /// If the cluster refuses to tell, or if the first connection fails. The next call tries again.
    pub async fn next(&mut self) -> Result<ChangeEvent, ClientError> {
        if self.last.is_none() && self.connection.is_none() {
            self.connect().await?;
            return Ok(ChangeEvent::Reset);
        }
        let event = self.receive().await?;
        Ok(match event.name.as_str() {
            "put" => {
                let received: ReceivedEntry = event.parse()?;
                let version = received.version();
                let entry = received.has_value().then(|| received.entry()).transpose()?;
                ChangeEvent::Put { key: event.key()?, version, entry }
            }
            "delete" => event.gone(GoneCause::Delete)?,
            "expire" => event.gone(GoneCause::Expire)?,
            "evict" => event.gone(GoneCause::Evict)?,
            "invalidate" => {
                let ReceivedChange { slots, prefix, tag, .. } = event.parse()?;
                let is_part = prefix.is_some() || tag.is_some();
                if is_part { ChangeEvent::Invalidated } else { ChangeEvent::Flushed { slots } }
            }
            "progress" => ChangeEvent::Progress,
            // An event of a later version may say anything.
            _ => ChangeEvent::Reset,
        })
    }

    /// Returns where another stream can go on, at any node. `None` before the first event.
    pub fn cursor(&self) -> Option<&str> {
        self.last.as_deref()
    }

    /// Returns how long ago it was that everything was known which had changed by then. `None`: that is not known yet. It grows
    /// while there is no connection.
    pub fn age(&self) -> Option<Duration> {
        self.known_ns.map(|known| Duration::from_nanos(clock::boot_ns().saturating_sub(known)))
    }

    pub(crate) fn known_ns(&self) -> Option<u64> {
        self.known_ns
    }

    /// Waits until changes from now on are sure to be told.
    pub async fn begin(&mut self) -> Result<(), ClientError> {
        if self.connection.is_none() { self.connect().await } else { Ok(()) }
    }

    /// Returns the next event if it was received already.
    pub fn received(&mut self) -> Option<ReceivedEvent> {
        let event = self.connection.as_mut()?.next_event()?;
        self.note(&event);
        Some(event)
    }

    /// Remembers how far the stream is.
    fn note(&mut self, event: &ReceivedEvent) {
        self.last = Some(event.id.clone());
        if event.name == "progress"
            && let Some(at_ms) = event.parse::<ReceivedProgress>().ok().and_then(|progress| progress.at_ms)
            && let Some(connection) = &self.connection
        {
            self.known_ns = self.known_ns.max(Some(connection.moment_ns(at_ms)));
        }
    }

    /// Returns the next event as it comes.
    pub async fn receive(&mut self) -> Result<ReceivedEvent, ClientError> {
        loop {
            let Some(connection) = &mut self.connection else {
                match self.connect().await {
                    Err(error) if self.last.is_none() || !error.is_temporary() => return Err(error),
                    Err(_) => sleep(RETRY_PAUSE).await,
                    Ok(()) => {}
                }
                continue;
            };
            if let Some(event) = connection.next_event() {
                self.note(&event);
                return Ok(event);
            }
            let silence_max = self.of.progress + SILENCE_MAX;
            match timeout(silence_max, connection.body.frame()).await {
                Ok(Some(Ok(frame))) if connection.received.len() < EVENT_BYTES_MAX => {
                    connection.received.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
                }
                _ => self.connection = None,
            }
        }
    }

    async fn connect(&mut self) -> Result<(), ClientError> {
        let ChangesOf { prefix, values, progress, .. } = &self.of;
        let path = format!(
            "/v1/watch/{}?prefix={}&values={values}&progress={}ms&for={}ms",
            encode(self.client.namespace.as_bytes()),
            encode(prefix.as_bytes()),
            progress.as_millis().max(1),
            CONNECTION_LASTS.as_millis(),
        );
        let request = ApiRequest::new(Method::GET, path);
        let request = match &self.last {
            Some(id) => request.header(LAST_EVENT_ID, id),
            None => request,
        };
        let sent_ns = clock::boot_ns();
        let body = self.client.open(&request).await?;
        self.connection = Some(EventConnection { body, received: BytesMut::new(), searched: 0, sent_ns });
        Ok(())
    }
}

impl EventConnection {
    /// Returns the moment that a node means which counts from the arrival of the request. The request arrived after it was sent,
    /// and the node's clock may be fast, so the true moment is this one or later.
    fn moment_ns(&self, at_ms: i64) -> u64 {
        let (after, before) = (at_ms.max(0) as u64, at_ms.min(0).unsigned_abs());
        let least = (after - after.div_ceil(CLOCK_DRIFT_PARTS)) * NS_PER_MS;
        let most = (before + before.div_ceil(CLOCK_DRIFT_PARTS)) * NS_PER_MS;
        (self.sent_ns + least).saturating_sub(most)
    }

    /// Takes the first whole event out of what was received.
    fn next_event(&mut self) -> Option<ReceivedEvent> {
        let new = &self.received[self.searched..];
        let Some(end) = new.windows(EVENT_END.len()).position(|two| two == EVENT_END) else {
            self.searched = self.received.len().saturating_sub(EVENT_END.len() - 1);
            return None;
        };
        let end = std::mem::take(&mut self.searched) + end;
        let text = String::from_utf8_lossy(&self.received[..end]).into_owned();
        self.received.advance(end + EVENT_END.len());
        let field = |name: &str| {
            let value = text.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
            value.trim().to_owned()
        };
        Some(ReceivedEvent { name: field("event:"), id: field("id:"), data: field("data:") })
    }
}

impl ReceivedEvent {
    /// Reads the data.
    pub(crate) fn parse<T: DeserializeOwned>(&self) -> Result<T, ClientError> {
        serde_json::from_str(&self.data).map_err(|error| {
            ClientError::Invalid(format!("the event `{}` makes no sense: {error}", self.name))
        })
    }

    fn key(&self) -> Result<Bytes, ClientError> {
        let ReceivedChange { key, key_b64, .. } = self.parse()?;
        let missing = || ClientError::Invalid(format!("the event `{}` has no key", self.name));
        key_of(key, key_b64).ok_or_else(missing)
    }

    fn gone(&self, cause: GoneCause) -> Result<ChangeEvent, ClientError> {
        let version = self.parse::<ReceivedEntry>()?.version();
        Ok(ChangeEvent::Gone { key: self.key()?, version, cause })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_may_come_in_any_parts() {
        let body = http_body_util::Empty::new().map_err(|never| match never {}).boxed_unsync();
        let mut connection = EventConnection { body, received: BytesMut::new(), searched: 0, sent_ns: 0 };
        let mut names = Vec::new();
        for byte in *b"event: put\nid: 1\ndata: {}\n\nevent: reset\nid: 2\ndata: {}\n\n" {
            connection.received.extend_from_slice(&[byte]);
            names.extend(connection.next_event().map(|event| event.name));
        }
        assert_eq!(names, ["put", "reset"]);
    }
}
