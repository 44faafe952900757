//! Per-request statistics, stored in a task-local: what the request accesses and how long each step took.
//!
//! A protocol adapter wraps each request in [`with_context`], or a whole connection in [`scope`]. Lower
//! layers then call [`record`] without needing an extra argument. Statistics recorded from other tasks are
//! dropped, which is harmless.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_primitives::GroupId;
use quorate_primitives::key::Key;
use tracing::Instrument as _;

use super::slow_log::LoggedKey;
use super::span::{RequestTrace, enabled};

/// The protocol between the client and this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// The HTTP API.
    Http,
    /// The Redis protocol.
    Resp,
}

impl Protocol {
    /// All protocols.
    pub const ALL: [Self; 2] = [Self::Http, Self::Resp];

    /// Returns the name for metrics and logs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Resp => "resp",
        }
    }
}

/// The kind of access that a request makes. If it makes several, the last one in this order counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AccessKind {
    /// The request reads keys.
    Read,
    /// The request scans many keys.
    Scan,
    /// The request writes.
    Write,
}

impl AccessKind {
    /// All kinds, in order.
    pub const ALL: [Self; 3] = [Self::Read, Self::Scan, Self::Write];

    /// Returns the name for metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Scan => "scan",
            Self::Write => "write",
        }
    }
}

/// The time that each step of a request took. If steps of one kind ran in parallel, the longest counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RequestTimings {
    /// The time until the commands were batched into a log entry, if this node leads the group.
    pub queued: Duration,
    /// The time from batching the commands until their log entry was applied.
    pub applied: Duration,
    /// The time until leadership was confirmed for a read (read index), if this node leads the group.
    pub read_index: Duration,
    /// The time until another node responded to the forwarded request, including its processing.
    pub forwarded: Duration,
    /// The total time spent waiting for another client's lock or fill lease (the exclusive right to fetch a
    /// missing key from the origin).
    pub blocked: Duration,
}

impl RequestTimings {
    /// Adds the timings of a batch that the request was part of.
    pub fn include(&mut self, batch: &Self) {
        self.queued = self.queued.max(batch.queued);
        self.applied = self.applied.max(batch.applied);
        self.read_index = self.read_index.max(batch.read_index);
        self.forwarded = self.forwarded.max(batch.forwarded);
    }
}

/// The statistics of one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RequestStats {
    /// The kind of access, or `None` if the request accessed no group.
    pub kind: Option<AccessKind>,
    /// The number of keys that the request accessed.
    pub keys: usize,
    /// The length of the first key, in bytes.
    pub key_bytes: usize,
    /// The group that was accessed last.
    pub group: Option<GroupId>,
    /// The time that each step took.
    pub timings: RequestTimings,
}

impl RequestStats {
    /// Records that the request accesses `keys` more keys.
    pub fn record_access(&mut self, kind: AccessKind, keys: usize, first_key_bytes: usize) {
        self.kind = self.kind.max(Some(kind));
        if self.keys == 0 {
            self.key_bytes = first_key_bytes;
        }
        self.keys += keys;
    }
}

/// The task-local context of a request.
#[derive(Debug)]
pub struct TraceContext {
    /// `None` for work that requests of any protocol share.
    protocol: Option<Protocol>,
    trace: Option<Arc<RequestTrace>>,
    stats: RequestStats,
    /// The request's first key. The outer `Option` is `None` unless the protocol adapter has enabled
    /// capturing it.
    key: Option<Option<LoggedKey>>,
    client: Option<SocketAddr>,
}

impl TraceContext {
    /// Creates a context. `trace` is the request's trace, if any. `capture_key` enables recording of the
    /// first key.
    pub fn new(protocol: Option<Protocol>, trace: Option<Arc<RequestTrace>>, capture_key: bool) -> Self {
        Self {
            protocol,
            trace,
            stats: RequestStats::default(),
            key: capture_key.then_some(None),
            client: None,
        }
    }

    /// Sets the address that [`client`] returns.
    pub fn with_client(self, client: Option<SocketAddr>) -> Self {
        Self { client, ..self }
    }
}

tokio::task_local! {
    /// The context of the current request. It is boxed, because tokio moves a task-local value twice for
    /// each poll.
    static REQUEST: Box<RefCell<TraceContext>>;
}

#[inline(always)]
fn with_request<T>(use_request: impl FnOnce(&mut TraceContext) -> T) -> Option<T> {
    REQUEST.try_with(|request| use_request(&mut request.borrow_mut())).ok()
}

/// Runs `work` in the context of `request`. Returns its output, the recorded statistics, and the first key if
/// it was captured.
pub async fn with_context<F: Future>(
    request: TraceContext,
    work: F,
) -> (F::Output, RequestStats, Option<LoggedKey>) {
    let span = request.trace.as_ref().map_or_else(tracing::Span::none, |trace| trace.span().clone());
    let work = async {
        let output = work.await;
        (output, end_request(), with_request(|request| request.key.take()).flatten().flatten())
    };
    REQUEST.scope(Box::new(RefCell::new(request)), work.instrument(span)).await
}

/// Runs `work` in one context that serves many requests, one after the other, such as those of a
/// connection. `work` must call [`end_request`] after each.
pub fn scope<F: Future>(protocol: Protocol, work: F) -> impl Future<Output = F::Output> {
    REQUEST.scope(Box::new(RefCell::new(TraceContext::new(Some(protocol), None, false))), work)
}

/// Sets the trace of the next request in a [`scope`].
pub fn set_trace(trace: Arc<RequestTrace>) {
    with_request(|request| request.trace = Some(trace));
}

/// Returns the statistics of the current request, and resets them and its trace.
#[inline(always)]
pub fn end_request() -> RequestStats {
    let stats = with_request(|request| {
        request.trace = None;
        std::mem::take(&mut request.stats)
    });
    stats.unwrap_or_default()
}

/// Updates the statistics of the current request. Does nothing outside a request.
pub fn record(update: impl FnOnce(&mut RequestStats)) {
    with_request(|request| update(&mut request.stats));
}

/// Records that the current request accesses `keys` more keys, beginning with `first`.
#[inline]
pub fn record_access(kind: AccessKind, keys: usize, first: Option<&Key>) {
    with_request(|request| {
        request.stats.record_access(kind, keys, first.map_or(0, |key| key.user_key().len()));
        if let (Some(captured @ None), Some(key)) = (&mut request.key, first) {
            *captured = Some(LoggedKey::new(key.namespace(), key.user_key()));
        }
    });
}

/// Returns the protocol of the current request.
#[inline]
pub fn protocol() -> Option<Protocol> {
    with_request(|request| request.protocol).flatten()
}

/// Returns the address of the client that sent the current request, if its context has it.
pub fn client() -> Option<SocketAddr> {
    with_request(|request| request.client).flatten()
}

/// Returns the trace of the current request, or `None` if it has none or request tracing is disabled.
pub fn current_trace() -> Option<Arc<RequestTrace>> {
    if enabled() { with_request(|request| request.trace.clone()).flatten() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[tokio::test]
    async fn stats_belong_to_enclosing_request() {
        let work = async {
            record(|stats| stats.record_access(AccessKind::Read, 2, 7));
            tokio::task::yield_now().await;
            record(|stats| stats.record_access(AccessKind::Write, 1, 9));
            record(|stats| stats.timings.read_index = MS);

            // A spawned task is outside the request, so its record is ignored.
            tokio::spawn(async { record(|stats| stats.group = Some(3)) }).await.unwrap();
            (protocol(), protocol().is_some())
        };
        let request = TraceContext::new(Some(Protocol::Resp), None, false);
        let (done, stats, key) = with_context(request, work).await;
        assert_eq!(done, (Some(Protocol::Resp), true));
        let times = RequestTimings { read_index: MS, ..RequestTimings::default() };
        assert_eq!(
            stats,
            RequestStats {
                kind: Some(AccessKind::Write),
                keys: 3,
                key_bytes: 7,
                group: None,
                timings: times
            }
        );
        assert_eq!((key, protocol()), (None, None));
    }

    #[tokio::test]
    async fn first_key_is_captured_only_when_enabled() {
        for (keeps, expected) in [(false, None), (true, Some(LoggedKey::new(1, b"first")))] {
            let work = async {
                record_access(AccessKind::Read, 1, Some(&Key::new(1, b"first").unwrap()));
                record_access(AccessKind::Read, 1, Some(&Key::new(2, b"second").unwrap()));
            };
            assert_eq!(
                with_context(TraceContext::new(Some(Protocol::Http), None, keeps), work).await.2,
                expected
            );
        }
    }
}
