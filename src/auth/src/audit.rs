//! The audit log: one line on the log target [`TARGET`] for each administrative or destructive request, and
//! for each failed login. The HTTP and Redis servers each have a table of the requests that they audit.
//!
//! A line has only names, which are escaped and shortened. Any client can cause refusals and failed logins,
//! so above a rate they are only counted. The line of a request that may have had an effect is never
//! omitted, except for the further chunks of a bulk transfer.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_primitives::task;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use crate::Caller;
use crate::limits::{
    AUDIT_NAME_BYTES_MAX, AUDIT_NAMES_MAX, AUDIT_REFUSALS_MAX, AUDIT_SUMMARY_DELAY, AUDIT_TRANSFER_INTERVAL,
    AUDIT_TRANSFERS_MAX, AUDIT_WINDOW, TOKEN_BYTES_MAX,
};
use crate::password::{Digest, TOKEN_PREFIX};

/// The log target of the audit log.
pub const TARGET: &str = "quorate::audit";
/// The text that replaces a name which may be a secret.
pub const REDACTED: &str = "(redacted)";

/// How an audited request has ended. A greater outcome says more about an effect, so it is the one to log
/// for an action that a script or transaction repeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AuditOutcome {
    /// The request was refused for another reason than its permissions, and changed nothing.
    Failed,
    /// The client is not authenticated, or lacks a permission.
    Denied,
    /// The request may have taken effect.
    Unknown,
    /// The request has started an operation or a stream, whose end is not logged.
    Started,
    /// The request has succeeded.
    Ok,
}

impl AuditOutcome {
    fn name(self) -> &'static str {
        match self {
            Self::Failed => "failed",
            Self::Denied => "denied",
            Self::Unknown => "unknown",
            Self::Started => "started",
            Self::Ok => "ok",
        }
    }
}

/// The names of the things on which a request acts, such as `group=1 node=4`.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct AuditObject(Vec<Name>);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Name {
    kind: String,
    shown: String,
    /// The hash of the whole name in hexadecimal, by which the log recognizes the root token.
    digest: Option<String>,
}

impl AuditObject {
    /// Adds a name, unless the object has it already. Names beyond the limit are shown as `...`.
    pub fn add(&mut self, kind: &str, name: impl AsRef<[u8]>) {
        if self.0.len() > AUDIT_NAMES_MAX {
            return;
        }

        let name = name.as_ref();
        let digest = (name.len() <= TOKEN_BYTES_MAX).then(|| Digest::of(name).to_hex());
        let name = Name { kind: kind.to_owned(), shown: escape(name), digest };
        if !self.0.contains(&name) {
            self.0.push(name);
        }
    }

    /// Returns the text of the object. The root token has no prefix, so only its hash identifies it.
    fn text(&self, root: Option<Digest>) -> String {
        let root = root.map(|digest| digest.to_hex());
        let mut words = Vec::new();
        for name in self.0.iter().take(AUDIT_NAMES_MAX) {
            let is_root_token = root.is_some() && name.digest == root;
            words.push(format!("{}={}", name.kind, if is_root_token { REDACTED } else { &name.shown }));
        }

        if self.0.len() > AUDIT_NAMES_MAX {
            words.push("...".to_owned());
        }
        words.join(" ")
    }
}

/// Shortens a name, and escapes it to printable ASCII without spaces, so that it cannot pass for another name
/// or line. A token is redacted, because a client may send it by mistake in place of its id.
fn escape(name: &[u8]) -> String {
    let shown = &name[..name.len().min(AUDIT_NAME_BYTES_MAX)];
    let text = shown.escape_ascii().to_string().replace(' ', r"\x20");

    if text.contains(TOKEN_PREFIX) {
        REDACTED.to_owned()
    } else if shown.len() < name.len() {
        text + "..."
    } else {
        text
    }
}

/// The audit log of one node.
#[derive(Debug, Clone)]
pub struct AuditLog(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// The hash of the root token, which no line may show.
    root: Option<Digest>,
    // The two budgets are separate, so that a client with a stale password hides no refused request.
    logins: Budget,
    refusals: Budget,
    is_summary_scheduled: bool,
    /// When each bulk transfer was last logged.
    transfers: BTreeMap<Transfer, Instant>,
}

/// The user, address, action and object of a bulk transfer. Its chunks may use several connections.
type Transfer = (Option<u64>, Option<IpAddr>, &'static str, AuditObject);

/// Counts the lines of one kind, and those that were omitted since the last summary.
#[derive(Debug, Default)]
struct Budget {
    window_ends_at: Option<Instant>,
    logged: u64,
    omitted: u64,
}

impl Budget {
    /// Returns whether another line may be written. If not, the line is counted as omitted.
    fn admit(&mut self, now: Instant) -> bool {
        if self.window_ends_at.is_none_or(|end| now >= end) {
            self.window_ends_at = Some(now + AUDIT_WINDOW);
            self.logged = 0;
        }

        if self.logged == AUDIT_REFUSALS_MAX {
            self.omitted += 1;
            return false;
        }
        self.logged += 1;
        true
    }
}

impl State {
    /// Returns whether a chunk begins a transfer, or is its first in a new interval.
    fn admit_chunk(&mut self, transfer: Transfer, now: Instant) -> bool {
        self.transfers.retain(|_, logged_at| now < *logged_at + AUDIT_TRANSFER_INTERVAL);
        if self.transfers.contains_key(&transfer) {
            return false;
        }

        if self.transfers.len() < AUDIT_TRANSFERS_MAX {
            self.transfers.insert(transfer, now);
        }
        true
    }

    fn summarise(&mut self) {
        self.is_summary_scheduled = false;
        for (kind, budget) in [("failed logins", &mut self.logins), ("refused requests", &mut self.refusals)]
        {
            let count = std::mem::take(&mut budget.omitted);
            if count > 0 {
                tracing::info!(target: TARGET, kind, count, "audit lines omitted");
            }
        }
    }
}

/// A node that stops before its timer has fired still reports the count.
impl Drop for State {
    fn drop(&mut self) {
        self.summarise();
    }
}

impl AuditLog {
    pub(crate) fn new(root: Option<Digest>) -> Self {
        let mut state = State::default();
        state.root = root;
        Self(Arc::new(Mutex::new(state)))
    }

    /// Returns the source with which the requests of a client are logged.
    pub fn source(&self, user: Option<Caller>, client: Option<SocketAddr>) -> AuditSource {
        AuditSource { log: self.clone(), user, client }
    }

    /// Charges a line to a budget, and returns whether it may be written. If not, a summary will count it.
    fn admit(&self, budget: fn(&mut State) -> &mut Budget) -> bool {
        let mut state = self.0.lock();
        if budget(&mut state).admit(Instant::now()) {
            return true;
        }

        // A script's worker thread has no runtime. A line that it omits is counted by the next summary.
        let is_first = !state.is_summary_scheduled && Handle::try_current().is_ok();
        state.is_summary_scheduled |= is_first;
        drop(state);

        if is_first {
            let log = self.clone();
            task::spawn(async move {
                sleep(AUDIT_SUMMARY_DELAY).await;
                log.0.lock().summarise();
            });
        }
        false
    }
}

/// The sender of audited requests, and the log to which their lines go.
#[derive(Debug, Clone)]
pub struct AuditSource {
    log: AuditLog,
    /// The user, or `None` if the client is not authenticated.
    pub user: Option<Caller>,
    client: Option<SocketAddr>,
}

impl AuditSource {
    /// Logs a request that has ended.
    pub fn log(&self, action: &'static str, object: &AuditObject, outcome: AuditOutcome) {
        let is_refused = matches!(outcome, AuditOutcome::Failed | AuditOutcome::Denied);
        if !is_refused || self.log.admit(|state| &mut state.refusals) {
            self.write(action, object, outcome);
        }
    }

    /// Like [`Self::log`], for one chunk of a bulk transfer. Only one successful chunk is logged in each
    /// `AUDIT_TRANSFER_INTERVAL`.
    pub fn log_chunk(&self, action: &'static str, object: &AuditObject, outcome: AuditOutcome) {
        let user = self.user.as_ref().map(|user| user.id());
        let transfer = (user, self.client.map(|client| client.ip()), action, object.clone());

        if outcome != AuditOutcome::Ok || self.log.0.lock().admit_chunk(transfer, Instant::now()) {
            self.log(action, object, outcome);
        }
    }

    pub(crate) fn log_failed_login(&self) {
        if self.log.admit(|state| &mut state.logins) {
            self.write("login", &AuditObject::default(), AuditOutcome::Denied);
        }
    }

    fn write(&self, action: &str, object: &AuditObject, outcome: AuditOutcome) {
        let user = self.user.as_ref().map(|user| escape(user.name().as_bytes()));
        let client = self.client.map(|client| client.to_string());
        let root = self.log.0.lock().root;
        let object = object.text(root);
        tracing::info!(target: TARGET, user, client, action, object, outcome = outcome.name(), "audit");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_escaped_shortened_and_limited() {
        assert_eq!(escape(b"a b\n\x1b\xff"), r"a\x20b\n\x1b\xff");
        assert_eq!(escape(&[b'x'; 1000]), "x".repeat(AUDIT_NAME_BYTES_MAX) + "...");
        assert_eq!(escape(b">qrt_0000000000000001_secret"), REDACTED);

        let mut object = AuditObject::default();
        for number in 0..100 {
            object.add("user", (number / 2).to_string());
        }
        let text = object.text(None);
        let words: Vec<&str> = text.split(' ').collect();
        assert_eq!(words[..2], ["user=0", "user=1"]);
        assert_eq!(words[AUDIT_NAMES_MAX..], ["..."]);
    }

    #[test]
    fn budget_counts_omitted_lines_and_is_renewed() {
        let mut budget = Budget::default();
        let now = Instant::now();

        let admitted = (0..AUDIT_REFUSALS_MAX + 7).filter(|_| budget.admit(now)).count();
        assert_eq!((admitted as u64, budget.omitted), (AUDIT_REFUSALS_MAX, 7));
        assert!(budget.admit(now + AUDIT_WINDOW));
    }

    #[test]
    fn transfer_is_logged_once_in_each_interval() {
        let mut state = State::default();
        let now = Instant::now();
        let transfer = |user| (Some(user), None, "import", AuditObject::default());

        assert!(state.admit_chunk(transfer(1), now));
        assert!(!state.admit_chunk(transfer(1), now + AUDIT_TRANSFER_INTERVAL / 2));
        assert!(state.admit_chunk(transfer(2), now + AUDIT_TRANSFER_INTERVAL / 2));
        assert!(state.admit_chunk(transfer(1), now + AUDIT_TRANSFER_INTERVAL));
    }
}
