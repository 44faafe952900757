//! Notes about the request that the present task carries out: what it accesses, and how long each step took.
//!
//! An adapter wraps the work of one request in [`carry_out`]. Code further down calls [`note`] and needs no
//! extra argument for it. Notes from other tasks are lost, which does no harm.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use quorate_base::GroupId;
use tracing::Instrument as _;
use tracing::instrument::Instrumented;

use super::span::Traced;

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
pub enum Kind {
    /// The request reads keys.
    Read,
    /// The request searches through many keys.
    Scan,
    /// The request writes.
    Write,
}

impl Kind {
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
pub struct Times {
    /// The time until the commands were packed into an entry, if this node leads the group.
    pub queued: Duration,
    /// The time from then until the entry was applied.
    pub applied: Duration,
    /// The time until the leader was confirmed, if this node leads the group.
    pub round: Duration,
    /// The time until another node answered, including all its work.
    pub forwarded: Duration,
}

/// The notes about one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Noted {
    /// The kind of access, or `None` if the request asked nothing of a group.
    pub kind: Option<Kind>,
    /// The number of keys.
    pub keys: usize,
    /// The length of the first key, in bytes.
    pub key_bytes: usize,
    /// The group that was asked last.
    pub group: Option<GroupId>,
    /// The time that each step took.
    pub times: Times,
}

impl Noted {
    /// Notes that the request accesses this many keys.
    pub fn asks(&mut self, kind: Kind, keys: usize, first_key_bytes: usize) {
        self.kind = self.kind.max(Some(kind));
        if self.keys == 0 {
            self.key_bytes = first_key_bytes;
        }
        self.keys += keys;
    }
}

/// A request that is about to be carried out.
#[derive(Debug)]
pub struct NotedRequest {
    protocol: Protocol,
    traced: Option<Arc<Traced>>,
    noted: Cell<Noted>,
    /// The first key. It is kept only if keys may be logged.
    key: Option<RefCell<Vec<u8>>>,
}

impl NotedRequest {
    /// Returns a request. `traced` is its trace, if there is one. `keeps_key` says whether to keep its first
    /// key.
    pub fn new(protocol: Protocol, traced: Option<Arc<Traced>>, keeps_key: bool) -> Self {
        Self { protocol, traced, noted: Cell::default(), key: keeps_key.then(RefCell::default) }
    }
}

tokio::task_local! {
    static REQUEST: NotedRequest;
}

/// Does the work of a request. Also returns the notes made meanwhile, and the first key if it was kept.
pub async fn carry_out<F: Future>(request: NotedRequest, work: F) -> (F::Output, Noted, Option<Vec<u8>>) {
    let span = request.traced.as_ref().map_or_else(tracing::Span::none, |traced| traced.span().clone());
    let work: Instrumented<_> = async {
        let done = work.await;
        let (noted, key) =
            REQUEST.with(|request| (request.noted.get(), request.key.as_ref().map(RefCell::take)));
        (done, noted, key)
    }
    .instrument(span);
    REQUEST.scope(request, work).await
}

/// Adds a note to the request that this task carries out. Does nothing outside of a request.
pub fn note(what: impl FnOnce(&mut Noted)) {
    // Outside of a request there is nothing to add the note to.
    let _ = REQUEST.try_with(|request| {
        let mut noted = request.noted.get();
        what(&mut noted);
        request.noted.set(noted);
    });
}

/// Keeps the first key, if keys may be logged.
pub fn note_key(key: &[u8]) {
    let _ = REQUEST.try_with(|request| {
        if let Some(kept) = request.key.as_ref().filter(|kept| kept.borrow().is_empty()) {
            kept.borrow_mut().extend_from_slice(key);
        }
    });
}

/// Returns whether this task carries out a request. If not, callers need not measure times for it.
pub fn noting() -> bool {
    REQUEST.try_with(|_| ()).is_ok()
}

/// Returns the protocol of the request that this task carries out.
pub fn protocol() -> Option<Protocol> {
    REQUEST.try_with(|request| request.protocol).ok()
}

/// Returns the trace of the request that this task carries out, if it has one.
pub(super) fn traced_here() -> Option<Arc<Traced>> {
    REQUEST.try_with(|request| request.traced.clone()).ok().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[tokio::test]
    async fn what_is_noted_belongs_to_the_request_around_it() {
        let work = async {
            note(|noted| noted.asks(Kind::Read, 2, 7));
            tokio::task::yield_now().await;
            note(|noted| noted.asks(Kind::Write, 1, 9));
            note(|noted| noted.times.round = MS);
            tokio::spawn(async { note(|noted| noted.group = Some(3)) }).await.unwrap();
            (protocol(), noting())
        };
        let request = NotedRequest::new(Protocol::Resp, None, false);
        let (done, noted, key) = carry_out(request, work).await;
        assert_eq!(done, (Some(Protocol::Resp), true));
        let times = Times { round: MS, ..Times::default() };
        assert_eq!(noted, Noted { kind: Some(Kind::Write), keys: 3, key_bytes: 7, group: None, times });
        assert_eq!((key, noting()), (None, false));
    }

    #[tokio::test]
    async fn the_first_key_is_kept_only_if_keys_may_be_told() {
        for (keeps, expected) in [(false, None), (true, Some(b"first".to_vec()))] {
            let work = async {
                note_key(b"first");
                note_key(b"second");
            };
            assert_eq!(carry_out(NotedRequest::new(Protocol::Http, None, keeps), work).await.2, expected);
        }
    }
}
