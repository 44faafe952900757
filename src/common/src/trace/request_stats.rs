//! Per-request statistics, stored in a task-local: what the request accesses and how long each step took.
//!
//! A protocol adapter wraps each request in [`with_context`]. Lower layers then call [`record`] without needing an
//! extra argument. Statistics recorded from other tasks are dropped, which is harmless.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::GroupId;
use quorate_base::key::NamespaceId;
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
    /// The total time spent waiting for a lock or a fill lease of another client.
    pub blocked: Duration,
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
pub struct RequestContext {
    protocol: Protocol,
    trace: Option<Arc<RequestTrace>>,
    stats: Cell<RequestStats>,
    /// The request's first key. Recorded only if the protocol adapter asks for it.
    key: Option<RefCell<Option<LoggedKey>>>,
    client: Option<SocketAddr>,
}

impl RequestContext {
    /// Creates a context. `trace` is the request's trace, if any. `capture_key` enables recording of the
    /// first key.
    pub fn new(protocol: Protocol, trace: Option<Arc<RequestTrace>>, capture_key: bool) -> Self {
        Self {
            protocol,
            trace,
            stats: Cell::default(),
            key: capture_key.then(RefCell::default),
            client: None,
        }
    }

    /// Sets the address that [`client`] returns.
    pub fn with_client(self, client: Option<SocketAddr>) -> Self {
        Self { client, ..self }
    }
}

tokio::task_local! {
    static REQUEST: RequestContext;
}

/// Runs `work` in the context of `request`. Returns its output, the recorded statistics, and the first key if
/// it was captured.
pub async fn with_context<F: Future>(
    request: RequestContext,
    work: F,
) -> (F::Output, RequestStats, Option<LoggedKey>) {
    let span = request.trace.as_ref().map_or_else(tracing::Span::none, |trace| trace.span().clone());
    let work = async {
        let output = work.await;
        let (stats, key) =
            REQUEST.with(|request| (request.stats.get(), request.key.as_ref().and_then(RefCell::take)));
        (output, stats, key)
    }
    .instrument(span);
    REQUEST.scope(request, work).await
}

/// Updates the statistics of the current request. Does nothing outside a request.
pub fn record(update: impl FnOnce(&mut RequestStats)) {
    let _ = REQUEST.try_with(|request| {
        let mut stats = request.stats.get();
        update(&mut stats);
        request.stats.set(stats);
    });
}

/// Records the current request's first key, if its context captures keys.
pub fn record_key(namespace: NamespaceId, key: &[u8]) {
    let _ = REQUEST.try_with(|request| {
        if let Some(captured) = &request.key {
            captured.borrow_mut().get_or_insert_with(|| LoggedKey::new(namespace, key));
        }
    });
}

/// Returns whether this task is executing a request. If not, callers need not measure timings.
pub fn is_recording() -> bool {
    REQUEST.try_with(|_| ()).is_ok()
}

/// Returns the protocol of the current request.
pub fn protocol() -> Option<Protocol> {
    REQUEST.try_with(|request| request.protocol).ok()
}

/// Returns the address of the client that sent the current request, if its context has it.
pub fn client() -> Option<SocketAddr> {
    REQUEST.try_with(|request| request.client).ok().flatten()
}

/// Returns the trace of the current request, or `None` if it has none or request tracing is disabled.
pub fn current_trace() -> Option<Arc<RequestTrace>> {
    if enabled() { REQUEST.try_with(|request| request.trace.clone()).ok().flatten() } else { None }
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
            tokio::spawn(async { record(|stats| stats.group = Some(3)) }).await.unwrap();
            (protocol(), is_recording())
        };
        let request = RequestContext::new(Protocol::Resp, None, false);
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
        assert_eq!((key, is_recording()), (None, false));
    }

    #[tokio::test]
    async fn first_key_is_captured_only_when_enabled() {
        for (keeps, expected) in [(false, None), (true, Some(LoggedKey::new(1, b"first")))] {
            let work = async {
                record_key(1, b"first");
                record_key(2, b"second");
            };
            assert_eq!(
                with_context(RequestContext::new(Protocol::Http, None, keeps), work).await.2,
                expected
            );
        }
    }
}
