//! Checks the tokens of clients, for both protocols, without a question to another node.
//!
//! The node passes on the list of tokens whenever it changes, and reports when a quorum has confirmed that
//! the list is the newest. If the list was never confirmed, or not within `TOKENS_UNCONFIRMED_MAX`, the gate
//! accepts only the root token. Otherwise a node that is cut off from the cluster would accept deleted tokens
//! for ever. Only the metrics can still be read with the tokens of an old list.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::{Mutex, RwLock};

use super::login_limiter::Limiter;
use super::metrics::AuthMetrics;
use super::{Denied, Digest, Grant, GuardedProtocol, Secret, Token, TokenBook, token};
use quorate_common::limits::{TOKEN_BYTES_MAX, TOKENS_UNCONFIRMED_MAX};
use quorate_common::rate_limit::Rates;

/// The value that means "no list was confirmed yet".
const NEVER: u64 = u64::MAX;

/// The time at which a decision is made.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// The wall clock, in ms since 1970. Tokens expire by it.
    pub wall_ms: u64,
    /// A clock that never steps, in ms. It limits failures, and the time for which a list of tokens is
    /// trusted.
    pub boot_ms: u64,
}

/// The tokens that this node knows.
#[derive(Debug, Default)]
struct KnownTokens {
    /// The version of the token list's entry in the meta group.
    version: u64,
    grants: BTreeMap<String, Arc<Grant>>,
}

/// Decides which clients are let in. Everything that serves clients shares it.
#[derive(Debug)]
pub struct Gate {
    /// The grant of the root token, or `None` if clients need no token.
    root: Option<Arc<Grant>>,
    known: RwLock<KnownTokens>,
    confirmed_boot_ms: AtomicU64,
    limiter: Mutex<Limiter>,
    /// The operations a second of each token that has a bound, by its id.
    rates: Rates<String>,
    metrics: AuthMetrics,
}

impl Gate {
    /// Returns a gate that requires a token. The token `root` allows everything. Without `root` the gate lets
    /// every client in.
    pub fn new(root: Option<&Secret>) -> Self {
        Self {
            root: root.map(|secret| Arc::new(Grant::root(secret.digest()))),
            known: RwLock::default(),
            confirmed_boot_ms: AtomicU64::new(NEVER),
            limiter: Mutex::default(),
            rates: Rates::default(),
            metrics: AuthMetrics::default(),
        }
    }

    /// Returns whether clients need a token.
    pub fn is_on(&self) -> bool {
        self.root.is_some()
    }

    /// Returns whether the gate knows this version of the token list, or a newer one.
    pub fn knows(&self, version: u64) -> bool {
        self.known.read().version >= version
    }

    /// Takes over this version of the token list, unless the gate knows a newer one. Version 0 means that
    /// there is no list yet.
    pub fn learn(&self, version: u64, book: &TokenBook) {
        let mut known = self.known.write();
        if version < known.version {
            return;
        }
        let rate = |token: &Token| Some((token.id.clone(), token.operations_per_second?));
        self.rates.set(book.tokens().iter().filter_map(rate));
        let grants = book.tokens().iter().map(|token| (token.id.clone(), Arc::new(Grant::of(token))));
        *known = KnownTokens { version, grants: grants.collect() };
    }

    /// Notes that a quorum confirmed the known list, in answer to a question that was sent at
    /// `asked_boot_ms`.
    pub fn confirm(&self, asked_boot_ms: u64) {
        self.confirmed_boot_ms.store(asked_boot_ms, Relaxed);
    }

    /// Returns the grant of a token.
    ///
    /// # Errors
    /// The reason why the token is not accepted, or `Denied::Limited` after too many failures of this
    /// address.
    pub fn enter(&self, credential: &[u8], from: IpAddr, now: Now) -> Result<Arc<Grant>, Denied> {
        self.find(credential, now, self.is_sure(now)).map_err(|denied| self.limited(denied, from, now))
    }

    /// Returns the grant of a token that is used only to read metrics. A list that was confirmed once is
    /// enough, however old it is. Otherwise a node without a quorum could no longer report that, and the
    /// alert about it would end.
    ///
    /// # Errors
    /// As for [`Self::enter`].
    pub fn enter_for_metrics(&self, credential: &[u8], from: IpAddr, now: Now) -> Result<Arc<Grant>, Denied> {
        let confirmed_once = self.confirmed_boot_ms.load(Relaxed) != NEVER;
        self.find(credential, now, confirmed_once).map_err(|denied| self.limited(denied, from, now))
    }

    /// Returns the grant of the token with this id. Another node has let its client in, and
    /// [`Self::recheck`] says whether this node would.
    pub fn granted(&self, id: &str) -> Option<Arc<Grant>> {
        let root = self.root.as_ref().filter(|root| root.id == id);
        root.cloned().or_else(|| self.known.read().grants.get(id).cloned())
    }

    /// Checks whether a client that was let in with this grant may continue.
    ///
    /// # Errors
    /// The token was deleted (`Denied::Wrong`) or has expired, or this node cannot tell.
    pub fn recheck(&self, grant: &Grant, now: Now) -> Result<(), Denied> {
        if grant.is_root() {
            return Ok(());
        }
        if grant.is_over(now.wall_ms) {
            return Err(Denied::Expired);
        }
        if !self.is_sure(now) {
            return Err(Denied::Unsure);
        }
        let known = self.known.read();
        let known = known.grants.get(&grant.id).is_some_and(|known| known.digest == grant.digest);
        if known { Ok(()) } else { Err(Denied::Wrong) }
    }

    /// Checks whether another operation with this grant may come now.
    ///
    /// # Errors
    /// `Denied::Throttled`.
    pub fn may_go_on(&self, grant: &Grant, now_ns: u64) -> Result<(), Denied> {
        let wait = self.rates.wait_ms(grant.id.as_str(), now_ns);
        wait.map_or(Ok(()), |retry_after_ms| Err(Denied::Throttled { retry_after_ms }))
    }

    /// Notes operations that came with this grant.
    pub fn spend(&self, grant: &Grant, operations: usize, now_ns: u64) {
        self.rates.spend(grant.id.as_str(), operations, now_ns);
    }

    /// Counts the decision about a request.
    pub fn count(&self, protocol: GuardedProtocol, denied: Option<&Denied>) {
        self.metrics.count(protocol, denied);
    }

    /// Returns the metrics as Prometheus text.
    pub fn metrics(&self) -> String {
        self.metrics.text()
    }

    fn find(&self, credential: &[u8], now: Now, sure: bool) -> Result<Arc<Grant>, Denied> {
        let credential =
            Some(credential).filter(|credential| credential.len() <= TOKEN_BYTES_MAX).ok_or(Denied::Wrong)?;
        if let Some(root) = self.root.as_ref().filter(|root| root.digest == Digest::of(credential)) {
            return Ok(root.clone());
        }
        let (id, digest) = token::read(credential).ok_or(Denied::Wrong)?;
        if !sure {
            return Err(Denied::Unsure);
        }
        let known = self.known.read().grants.get(id).cloned();
        let grant = known.filter(|grant| grant.digest == digest).ok_or(Denied::Wrong)?;
        if grant.is_over(now.wall_ms) { Err(Denied::Expired) } else { Ok(grant) }
    }

    fn limited(&self, denied: Denied, from: IpAddr, now: Now) -> Denied {
        if !matches!(denied, Denied::Wrong | Denied::Expired) {
            return denied;
        }
        let wait = self.limiter.lock().fail(from, now.boot_ms);
        wait.map_or(denied, |retry_after_ms| Denied::Limited { retry_after_ms })
    }

    fn is_sure(&self, now: Now) -> bool {
        let confirmed = self.confirmed_boot_ms.load(Relaxed);
        confirmed != NEVER
            && now.boot_ms.saturating_sub(confirmed) < TOKENS_UNCONFIRMED_MAX.as_millis() as u64
    }
}
