//! The authenticator: verifies client tokens locally, for both protocols.
//!
//! The node passes in the token registry whenever it changes, and reports when a quorum has confirmed that it
//! is current. Without a confirmation within `TOKENS_UNCONFIRMED_MAX`, only the root token is accepted;
//! otherwise a partitioned node would accept deleted tokens indefinitely. Only metrics can still be read with
//! tokens from a stale registry.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use quorate_common::rate_limit::RateLimiter;

use super::login_limiter::Limiter;
use super::metrics::AuthMetrics;
use super::{Denied, Digest, Grant, GuardedProtocol, Secret, Token, TokenRegistry, token};
use crate::limits::{TOKEN_BYTES_MAX, TOKENS_UNCONFIRMED_MAX};

/// Sentinel for "the registry has never been confirmed".
const NEVER: u64 = u64::MAX;

/// The time at which an authentication decision is made, by wall clock and monotonic clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// Wall-clock time in ms since the Unix epoch, used for token expiry.
    pub wall_ms: u64,
    /// Monotonic time in ms, used to rate-limit failures and to age the token registry.
    pub boot_ms: u64,
}

/// The tokens that this node knows.
#[derive(Debug, Default)]
struct KnownTokens {
    /// The version of the token registry's key in the meta group.
    version: u64,
    grants: BTreeMap<String, Arc<Grant>>,
}

/// Authenticates clients. Shared by all client listeners.
#[derive(Debug)]
pub struct Authenticator {
    /// The grant of the root token, or `None` if authentication is disabled.
    root: Option<Arc<Grant>>,
    known: ArcSwap<KnownTokens>,
    /// Locked while `known` and `rates` are replaced, so that an older registry never replaces a newer one.
    updating: Mutex<()>,
    confirmed_boot_ms: AtomicU64,
    limiter: Mutex<Limiter>,
    /// Rate limiters (operations per second) of the tokens that have a limit, by token id.
    rates: RateLimiter<String>,
    metrics: AuthMetrics,
}

impl Authenticator {
    /// Creates an authenticator. The `root` token allows everything; without one, authentication is disabled.
    pub fn new(root: Option<&Secret>) -> Self {
        Self {
            root: root.map(|secret| Arc::new(Grant::root(secret.digest()))),
            known: ArcSwap::default(),
            updating: Mutex::default(),
            confirmed_boot_ms: AtomicU64::new(NEVER),
            limiter: Mutex::default(),
            rates: RateLimiter::default(),
            metrics: AuthMetrics::default(),
        }
    }

    /// Returns whether authentication is enabled.
    pub fn is_enabled(&self) -> bool {
        self.root.is_some()
    }

    /// Returns whether this version of the token registry, or a newer one, is installed.
    pub fn has_version(&self, version: u64) -> bool {
        self.known.load().version >= version
    }

    /// Installs this version of the token registry, unless a newer one is installed. Version 0 means that
    /// there is no registry yet.
    pub fn update(&self, version: u64, registry: &TokenRegistry) {
        let _updating = self.updating.lock();
        if version < self.known.load().version {
            return;
        }
        let rate = |token: &Token| Some((token.id.clone(), token.operations_per_second?));
        self.rates.set(registry.tokens().iter().filter_map(rate));
        let grants =
            registry.tokens().iter().map(|token| (token.id.clone(), Arc::new(Grant::from_token(token))));
        self.known.store(Arc::new(KnownTokens { version, grants: grants.collect() }));
    }

    /// Records that a quorum confirmed the installed registry, in response to a request sent at
    /// `requested_boot_ms`.
    pub fn confirm(&self, requested_boot_ms: u64) {
        self.confirmed_boot_ms.store(requested_boot_ms, Relaxed);
    }

    /// Returns whether tokens are rejected only because no quorum has confirmed the registry since the node started.
    pub fn awaits_first_confirmation(&self) -> bool {
        self.is_enabled() && self.confirmed_boot_ms.load(Relaxed) == NEVER
    }

    /// Verifies a token and returns its grant.
    ///
    /// # Errors
    /// The reason why the token is not accepted, or `Denied::Limited` after too many failures of this
    /// address.
    pub fn authenticate(&self, credential: &[u8], from: IpAddr, now: Now) -> Result<Arc<Grant>, Denied> {
        self.find(credential, now, self.is_confirmed(now))
            .map_err(|denied| self.limit_failures(denied, from, now))
    }

    /// Verifies a token for reading metrics. Any registry that was confirmed once is accepted, however old.
    /// Otherwise a node that has lost its quorum could not report that, and the alert would stop firing.
    ///
    /// # Errors
    /// As for [`Self::authenticate`].
    pub fn authenticate_for_metrics(
        &self,
        credential: &[u8],
        from: IpAddr,
        now: Now,
    ) -> Result<Arc<Grant>, Denied> {
        let confirmed_once = self.confirmed_boot_ms.load(Relaxed) != NEVER;
        self.find(credential, now, confirmed_once).map_err(|denied| self.limit_failures(denied, from, now))
    }

    /// Returns the grant of a token by id, for a client that another node has authenticated. Use
    /// [`Self::recheck`] to check that this node accepts it too.
    pub fn grant_by_id(&self, id: &str) -> Option<Arc<Grant>> {
        let root = self.root.as_ref().filter(|root| root.id == id);
        root.cloned().or_else(|| self.known.load().grants.get(id).cloned())
    }

    /// Checks that the grant of an authenticated client is still valid.
    ///
    /// # Errors
    /// The token was deleted (`Denied::Invalid`) or has expired, or the registry is unconfirmed.
    pub fn recheck(&self, grant: &Grant, now: Now) -> Result<(), Denied> {
        if grant.is_root() {
            return Ok(());
        }
        if grant.is_expired(now.wall_ms) {
            return Err(Denied::Expired);
        }
        if !self.is_confirmed(now) {
            return Err(Denied::Unconfirmed);
        }
        let known = self.known.load();
        let known = known.grants.get(&grant.id).is_some_and(|known| known.digest == grant.digest);
        if known { Ok(()) } else { Err(Denied::Invalid) }
    }

    /// Fails with [`Denied::Throttled`] if the token is over its rate limit.
    pub fn check_rate(&self, grant: &Grant, now_ns: u64) -> Result<(), Denied> {
        let wait = self.rates.wait_ms(grant.id.as_str(), now_ns);
        wait.map_or(Ok(()), |retry_after_ms| Err(Denied::Throttled { retry_after_ms }))
    }

    /// Charges operations against the token's rate limit.
    pub fn spend(&self, grant: &Grant, operations: usize, now_ns: u64) {
        self.rates.consume(grant.id.as_str(), operations, now_ns);
    }

    /// Counts an authentication decision in the metrics.
    pub fn count(&self, protocol: GuardedProtocol, denied: Option<&Denied>) {
        self.metrics.count(protocol, denied);
    }

    /// Returns the metrics as Prometheus text.
    pub fn metrics(&self) -> String {
        self.metrics.text()
    }

    fn find(&self, credential: &[u8], now: Now, is_confirmed: bool) -> Result<Arc<Grant>, Denied> {
        let credential = Some(credential)
            .filter(|credential| credential.len() <= TOKEN_BYTES_MAX)
            .ok_or(Denied::Invalid)?;
        if let Some(root) = self.root.as_ref().filter(|root| root.digest == Digest::of(credential)) {
            return Ok(root.clone());
        }
        let (id, digest) = token::parse(credential).ok_or(Denied::Invalid)?;
        if !is_confirmed {
            return Err(Denied::Unconfirmed);
        }
        let known = self.known.load().grants.get(id).cloned();
        let grant = known.filter(|grant| grant.digest == digest).ok_or(Denied::Invalid)?;
        if grant.is_expired(now.wall_ms) { Err(Denied::Expired) } else { Ok(grant) }
    }

    fn limit_failures(&self, denied: Denied, from: IpAddr, now: Now) -> Denied {
        if !matches!(denied, Denied::Invalid | Denied::Expired) {
            return denied;
        }
        let wait = self.limiter.lock().record_failure(from, now.boot_ms);
        wait.map_or(denied, |retry_after_ms| Denied::Limited { retry_after_ms })
    }

    fn is_confirmed(&self, now: Now) -> bool {
        let confirmed = self.confirmed_boot_ms.load(Relaxed);
        confirmed != NEVER
            && now.boot_ms.saturating_sub(confirmed) < TOKENS_UNCONFIRMED_MAX.as_millis() as u64
    }
}
