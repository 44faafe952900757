//! The authenticator, which verifies the clients of the HTTP and Redis servers without contacting other
//! nodes.
//!
//! It works on a copy of the user registry, the list of users that the meta group replicates. The node
//! passes in the registry whenever it changes, and reports whenever a quorum has confirmed that the copy is
//! current. If the last confirmation is older than `USERS_UNCONFIRMED_MAX`, no user of the registry is
//! accepted; otherwise a partitioned node would accept deleted users indefinitely. Requests for the metrics
//! are exempt, so that a node can still report that it has lost its quorum.
//!
//! The root token, an all-powerful credential in the node's configuration, needs no confirmation. Neither
//! does the user `default` if it has never been changed, so that a cluster without passwords can be
//! examined when it has no quorum. A caller's `Basis` records which of these cases applies.
//!
//! A successful login returns a `Caller`. For later requests of the same client, `refresh` picks up changes
//! to its user, and `recheck` tests that the user has not expired and that the registry is still confirmed.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use quorate_config::{ProtectedMode, Secret};
use quorate_primitives::time::{BootTime, GroupTime, UnixTime};
use quorate_runtime::rate_limit::RateLimiter;
use tokio::sync::watch;

use crate::acl_log::AclLog;
use crate::audit::AuditLog;
use crate::caller::{Basis, Caller, Denied, SignIn, is_among};
use crate::credentials::Credentials;
use crate::limits::USERS_UNCONFIRMED_MAX;
use crate::login_limiter::Limiter;
use crate::metrics::{AuthMetrics, GuardedProtocol};
use crate::password::{Digest, token_id};
use crate::protected_mode::AddressFilter;
use crate::registry::UserRegistry;
use crate::user::{DEFAULT_USER, User};

/// Sentinel for "the registry has never been confirmed".
const NEVER: u64 = u64::MAX;

/// The time at which an authentication decision is made, by wall clock and monotonic clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// Wall-clock time, used for expiry.
    pub wall_ms: UnixTime,
    /// Monotonic time, used to rate-limit failed logins and to measure the time since the registry was last
    /// confirmed.
    pub boot_ms: BootTime,
    /// Whether the registry is accepted however long ago it was last confirmed. This is set for requests
    /// that read the metrics. Otherwise a node that has lost its quorum could not report the loss, and the
    /// alert would stop firing.
    pub accepts_stale_users: bool,
}

impl Now {
    /// Returns these times, for a decision that needs a current registry.
    pub fn at(wall_ms: UnixTime, boot_ms: BootTime) -> Self {
        Self { wall_ms, boot_ms, accepts_stale_users: false }
    }
}

/// The settings of an [`Authenticator`].
#[derive(Debug, Clone, Default)]
pub struct AuthenticatorOptions {
    /// The root token, which allows everything.
    pub root: Option<Secret>,
    /// Whether users with the flag `nopass` are refused (`--auth`).
    pub requires_passwords: bool,
    /// Whether the node's configuration or data directory shows that the user `default` has been changed.
    /// Until the first confirmation, a registry without `default` is then not taken as proof that no
    /// password is needed.
    pub expects_changed_default: bool,
    /// The setting `protected-mode`.
    pub protected_mode: ProtectedMode,
    /// Whether clients must present a certificate (`--tls-client-auth required`).
    pub requires_certificates: bool,
    /// The setting `acl-pubsub-default`.
    pub has_all_channels: bool,
    /// The setting `acllog-max-len`.
    pub log_max_len: usize,
    /// Whether failed attempts never lock an address out (`--auth-lockout no`).
    pub allows_guessing: bool,
    /// The setting `disabled-commands`.
    pub disabled_commands: Vec<String>,
}

/// The users that this node knows.
#[derive(Debug)]
struct KnownUsers {
    /// The version of the registry's key in the meta group.
    version: u64,
    /// Increases whenever this struct is replaced. A caller with an older generation must be refreshed.
    generation: u64,
    /// The users, by id.
    by_id: BTreeMap<u64, Arc<User>>,
    /// The id of each user, by name.
    ids: BTreeMap<String, u64>,
    /// The generation in which each user was last disabled, by id. A caller from before that generation is
    /// invalid, even if the user has been enabled again.
    disabled_in: BTreeMap<u64, u64>,
    /// The basis of a login as `default`, which determines whether that login needs a confirmed registry.
    default_basis: Basis,
    disabled_commands: Arc<[String]>,
}

/// Authenticates clients. Shared by all client listeners.
#[derive(Debug)]
pub struct Authenticator {
    root: Option<Arc<User>>,
    requires_passwords: bool,
    expects_changed_default: bool,
    allows_guessing: bool,
    addresses: AddressFilter,
    has_all_channels: AtomicBool,
    known: ArcSwap<KnownUsers>,
    /// A copy of `known.generation`. Every batch of commands reads it to find out whether its caller is
    /// current.
    generation: AtomicU64,
    /// The registry from which `known` was built. Its lock is held during updates, so that an older
    /// registry never replaces a newer one.
    registry: watch::Sender<UserRegistry>,
    /// The credentials of the registry that `known` omits.
    rejected: Mutex<Credentials>,
    /// The monotonic time of the request that a quorum last confirmed, in ms, or `NEVER`.
    confirmed_boot_ms: AtomicU64,
    /// The meta group's time minus the boot time, in ms. The initial value makes the meta group's time 0, so
    /// no user expires by it until the real offset is known.
    meta_offset_ms: AtomicI64,
    /// Locks out addresses that have too many failed logins.
    limiter: Mutex<Limiter>,
    /// Rate limiters (operations per second) of the users that have a limit, by id.
    rates: RateLimiter<u64>,
    metrics: AuthMetrics,
    log: AclLog,
    audit: AuditLog,
}

impl Authenticator {
    /// Creates an authenticator that knows no registry yet.
    pub fn new(options: AuthenticatorOptions) -> Self {
        let default_basis = Basis::Registry;
        let disabled_commands = options.disabled_commands.into();
        let known = KnownUsers {
            version: 0,
            generation: 0,
            by_id: BTreeMap::new(),
            ids: BTreeMap::new(),
            disabled_in: BTreeMap::new(),
            default_basis,
            disabled_commands,
        };

        let root = options.root.map(|token| Digest::of(token.expose().as_bytes()));
        let authenticator = Self {
            root: root.map(|digest| Arc::new(User::root(digest))),
            requires_passwords: options.requires_passwords,
            expects_changed_default: options.expects_changed_default,
            allows_guessing: options.allows_guessing,
            addresses: AddressFilter::new(options.protected_mode, options.requires_certificates),
            has_all_channels: options.has_all_channels.into(),
            known: ArcSwap::from_pointee(known),
            generation: AtomicU64::new(0),
            registry: watch::Sender::default(),
            rejected: Mutex::default(),
            confirmed_boot_ms: AtomicU64::new(NEVER),
            meta_offset_ms: AtomicI64::new(i64::MIN),
            limiter: Mutex::default(),
            rates: RateLimiter::default(),
            metrics: AuthMetrics::default(),
            log: AclLog::new(options.log_max_len),
            audit: AuditLog::new(root),
        };

        authenticator.install(0, &UserRegistry::default());
        authenticator
    }

    /// Returns the version of the installed registry. Version 0 means that there is no registry yet.
    pub fn version(&self) -> u64 {
        self.known.load().version
    }

    /// Returns a receiver of the registry, which is notified whenever a caller may have become invalid.
    pub fn subscribe(&self) -> watch::Receiver<UserRegistry> {
        self.registry.subscribe()
    }

    /// Installs this version of the registry, unless it or a newer one is installed.
    pub fn update(&self, version: u64, registry: UserRegistry) {
        self.registry.send_if_modified(|current| {
            let is_newer = version > self.version();
            if is_newer {
                self.install(version, &registry);
                *current = registry;
            }
            is_newer
        });
    }

    /// Makes this node reject these credentials, whatever the registry says, instead of those of the last
    /// call.
    pub fn reject(&self, credentials: &Credentials) {
        self.registry.send_if_modified(|registry| {
            let is_new = *self.rejected.lock() != *credentials;
            if is_new {
                self.rejected.lock().clone_from(credentials);
                self.install(self.version(), registry);
            }
            is_new
        });
    }

    /// Records that a quorum confirmed the installed registry, in response to a request sent at
    /// `requested_boot_ms`.
    pub fn confirm(&self, requested_boot_ms: BootTime) {
        // The first confirmation can change the basis of `default`, so the same registry is installed
        // again.
        if self.confirmed_boot_ms.swap(requested_boot_ms.as_ms(), Relaxed) == NEVER {
            self.registry.send_modify(|registry| self.install(self.version(), registry));
        }
    }

    /// Records that the meta group's time was `meta_time` at the monotonic time `boot_ms`.
    pub fn set_meta_time(&self, meta_time: GroupTime, boot_ms: BootTime) {
        self.meta_offset_ms.store(meta_time.as_ms().wrapping_sub(boot_ms.as_ms()).cast_signed(), Relaxed);
    }

    /// Rebuilds `known`. A registry without `default` means that this user is unchanged, and so needs no
    /// password. Before the first confirmation that is only assumed, and only if nothing shows otherwise.
    fn install(&self, version: u64, registry: &UserRegistry) {
        let default_basis = if registry.get(DEFAULT_USER).is_some() {
            Basis::Registry
        } else if !self.awaits_first_confirmation() {
            Basis::Open
        } else if self.expects_changed_default {
            Basis::Registry
        } else {
            Basis::AssumedOpen
        };

        let users: Vec<User> =
            registry.all().into_iter().map(|user| self.rejected.lock().remove_from(user)).collect();
        let before = self.known.load();
        let generation = before.generation + 1;
        let disabled_in = users.iter().filter_map(|user| {
            let is_disabled_now = before.by_id.get(&user.id())?.is_enabled() && !user.is_enabled();
            Some((user.id(), if is_disabled_now { generation } else { *before.disabled_in.get(&user.id())? }))
        });
        let disabled_in = disabled_in.collect();

        self.rates.set(users.iter().filter_map(|user| Some((user.id(), user.operations_per_second?))));
        let ids = users.iter().map(|user| (user.name().to_owned(), user.id())).collect();
        let by_id = users.into_iter().map(|user| (user.id(), Arc::new(user))).collect();
        let disabled_commands = before.disabled_commands.clone();
        self.known.store(Arc::new(KnownUsers {
            version,
            generation,
            by_id,
            ids,
            disabled_in,
            default_basis,
            disabled_commands,
        }));
        self.generation.store(generation, Release);
    }

    /// Returns whether no quorum has confirmed the registry since the node started.
    pub fn awaits_first_confirmation(&self) -> bool {
        self.confirmed_boot_ms.load(Relaxed) == NEVER
    }

    /// Returns the caller for a client without credentials: the user `default`, if it needs no password.
    ///
    /// # Errors
    /// `Denied::Missing` if it needs one, or `Denied::Unconfirmed` if this node cannot tell.
    pub fn anonymous(&self, now: Now) -> Result<Caller, Denied> {
        let known = self.known.load();
        let caller = known.caller_named(DEFAULT_USER.as_bytes()).filter(|caller| self.is_open(caller));
        let caller = caller.ok_or(Denied::Missing)?;
        self.check_current(&caller, now).map(|()| caller)
    }

    /// Verifies a password. If `name` is `None` or `default`, the password may be the token of any user,
    /// because a token contains its user's id.
    ///
    /// # Errors
    /// The reason why the client is not accepted, or `Denied::Limited` after too many failures of its
    /// address.
    pub fn authenticate(
        &self,
        name: Option<&[u8]>,
        password: &[u8],
        from: IpAddr,
        now: Now,
    ) -> Result<Caller, Denied> {
        let known = self.known.load();
        let digest = Digest::of(password);
        let name = name.unwrap_or(DEFAULT_USER.as_bytes());
        let has_password = |user: &User| user.is_enabled() && user.passwords().contains(&digest);
        let is_named = |user: &User| name == user.name().as_bytes() || name == DEFAULT_USER.as_bytes();

        if let Some(root) = self.root.as_ref().filter(|root| has_password(root) && is_named(root)) {
            return Ok(known.sign_in(root, Basis::Root));
        }

        // A token cannot be guessed, so a valid one is exempt from the limit on failed logins. Otherwise a
        // client with a stale token would lock out all other clients behind its address.
        let token = token_id(password);
        if let Some(caller) =
            token.and_then(|id| known.caller(id)).filter(|user| has_password(user) && is_named(user))
        {
            return self.check_current(&caller, now).map(|()| caller);
        }

        // A deleted token must not be accepted as the password of the user `default` merely because that user
        // accepts any password. A cluster that has never had users does accept another cluster's token,
        // because a mirror or a restore sends the same token to both clusters.
        let may_be_deleted = token.is_some() && known.version > 0;
        let is_accepted = |user: &Caller| has_password(user) || !may_be_deleted && self.is_open(user);
        let caller = known.caller_named(name).filter(is_accepted);
        if caller.as_ref().is_none_or(|caller| caller.0.basis == Basis::Registry) && !self.is_confirmed(now) {
            return Err(Denied::Unconfirmed);
        }

        let mut limiter = self.limiter.lock();
        if let Some(retry_after_ms) = limiter.lockout_ms(from, now.boot_ms) {
            return Err(Denied::Limited { retry_after_ms });
        }
        let Some(caller) = caller else {
            if !self.allows_guessing {
                // The digest identifies this pair of password and name, so that the limiter can recognize a
                // repetition of the same wrong credentials.
                let credentials = Digest::of(&[digest.to_hex().as_bytes(), name].concat());
                limiter.record_failure(from, credentials, now.boot_ms);
            }
            return Err(Denied::Invalid);
        };

        self.check_current(&caller, now).map(|()| caller)
    }

    /// Applies protected mode to a client that has just been accepted as `caller`, with or without
    /// credentials. `now` is called only for a public address.
    ///
    /// # Errors
    /// [`Denied::Forbidden`] if the caller is a `default` without a password, and its address is refused.
    #[inline]
    pub fn check_address(
        &self,
        caller: &Caller,
        from: IpAddr,
        protocol: GuardedProtocol,
        now: impl FnOnce() -> BootTime,
    ) -> Result<(), Denied> {
        let is_anonymous = caller.accepts_any_password() && caller.name() == DEFAULT_USER;
        if is_anonymous { self.addresses.check(from, protocol, now) } else { Ok(()) }
    }

    /// Returns the caller for the application that embeds this node. It is an administrator, and no
    /// credentials lead to it.
    pub fn embedder(&self) -> Caller {
        self.known.load().sign_in(&Arc::new(User::embedder()), Basis::Root)
    }

    /// Returns the caller for a client that another node has authenticated.
    ///
    /// # Errors
    /// If this node does not accept the user.
    pub fn delegated(&self, id: u64, now: Now) -> Result<Caller, Denied> {
        let known = self.known.load();
        let caller = match self.root.as_ref().filter(|root| root.id() == id) {
            Some(root) => known.sign_in(root, Basis::Root),
            None => known.caller(id).ok_or(Denied::Invalid)?,
        };
        self.check_current(&caller, now).map(|()| caller)
    }

    /// Returns an updated caller if the registry has changed since `caller` signed in, and otherwise
    /// `None`.
    ///
    /// As in Redis, a client stays signed in when its user gets another password.
    ///
    /// # Errors
    /// `Denied::Invalid` if the user was deleted or disabled, or if the client was accepted on the assumption
    /// that `default` needs no password, and the registry now shows otherwise.
    #[inline]
    pub fn refresh(&self, caller: &Caller) -> Result<Option<Caller>, Denied> {
        if caller.0.generation == self.generation.load(Acquire) || caller.0.basis == Basis::Root {
            return Ok(None);
        }
        let known = self.known.load();
        let fresh = known.caller(caller.id());
        let fresh = if caller.0.survives_disabling {
            fresh.map(|fresh| fresh.surviving_disabling())
        } else {
            fresh.filter(|_| known.disabled_in.get(&caller.id()).is_none_or(|at| *at <= caller.0.generation))
        };

        // If the client was accepted only because this node did not yet know that a password is required, it
        // stays authenticated only if its user really needs none.
        let is_justified = |fresh: &Caller| caller.0.basis != Basis::AssumedOpen || self.is_open(fresh);
        fresh.filter(is_justified).map(Some).ok_or(Denied::Invalid)
    }

    /// Completes once `caller` can no longer be [refreshed](Self::refresh).
    pub async fn revocation_of(&self, caller: &Caller) {
        let mut registry = self.subscribe();
        while self.refresh(caller).is_ok() {
            // The sender is a field of `self`, so it cannot have been dropped.
            let _ = registry.changed().await;
        }
    }

    /// Checks that a [refreshed](Self::refresh) caller is still accepted. `now` is called only for a user
    /// of the registry, because the others stay valid regardless of the time.
    ///
    /// # Errors
    /// The user has expired, or the registry is unconfirmed.
    #[inline]
    pub fn recheck(&self, caller: &Caller, now: impl FnOnce() -> Now) -> Result<(), Denied> {
        if caller.0.basis == Basis::Registry { self.check_current(caller, now()) } else { Ok(()) }
    }

    /// Checks a user's rate limit. `now_ns` is called only if the user has one.
    ///
    /// # Errors
    /// [`Denied::Throttled`], with the time to wait, if the user is over its rate limit.
    #[inline]
    pub fn check_rate(&self, user: &User, now_ns: impl FnOnce() -> u64) -> Result<(), Denied> {
        let wait = user.operations_per_second.and_then(|_| self.rates.wait_ms(&user.id(), now_ns()));
        wait.map_or(Ok(()), |retry_after_ms| Err(Denied::Throttled { retry_after_ms }))
    }

    /// Charges operations against the user's rate limit.
    #[inline]
    pub fn spend(&self, user: &User, operations: usize, now_ns: impl FnOnce() -> u64) {
        if user.operations_per_second.is_some() {
            self.rates.consume(&user.id(), operations, now_ns());
        }
    }

    /// Returns whether a new user may use all channels (`acl-pubsub-default`).
    pub fn has_all_channels(&self) -> bool {
        self.has_all_channels.load(Relaxed)
    }

    /// Changes [`Self::has_all_channels`] on this node.
    pub fn set_all_channels(&self, has_all_channels: bool) {
        self.has_all_channels.store(has_all_channels, Relaxed);
    }

    /// Like [`Caller::is_disabled`], for a client that has not signed in.
    pub fn is_disabled(&self, command: &[u8]) -> bool {
        is_among(&self.known.load().disabled_commands, command)
    }

    /// Returns the ACL log.
    pub fn log(&self) -> &AclLog {
        &self.log
    }

    /// Returns the audit log.
    pub fn audit(&self) -> &AuditLog {
        &self.audit
    }

    /// Logs a failed login with these credentials. The line names the user only if it exists, because an
    /// unknown name may be a password in the wrong field.
    pub fn audit_failed_login(&self, name: Option<&[u8]>, password: &[u8], client: Option<SocketAddr>) {
        let known = self.known.load();
        let name = name.unwrap_or(DEFAULT_USER.as_bytes());
        let root = self.root.as_ref().filter(|root| root.name().as_bytes() == name);

        let user = match token_id(password) {
            Some(id) if name == DEFAULT_USER.as_bytes() => known.caller(id),
            _ => known.caller_named(name).or_else(|| Some(known.sign_in(root?, Basis::Root))),
        };
        self.audit.source(user, client).log_failed_login();
    }

    /// Counts an authentication decision in the metrics.
    pub fn count(&self, protocol: GuardedProtocol, denied: Option<&Denied>) {
        self.metrics.count(protocol, denied);
    }

    /// Returns the metrics as Prometheus text.
    pub fn metrics(&self) -> String {
        self.metrics.text()
    }

    /// Returns whether any client may sign in as this user.
    fn is_open(&self, user: &User) -> bool {
        !self.requires_passwords && user.is_open()
    }

    fn check_current(&self, caller: &Caller, now: Now) -> Result<(), Denied> {
        // The wall clock alone would extend the lifetime of a token that was created while a clock was ahead.
        let has_passed = |meta_time| {
            meta_time <= GroupTime::from_ms(now.boot_ms.as_ms()).shifted(self.meta_offset_ms.load(Relaxed))
        };
        if caller.is_expired(now.wall_ms) || caller.expires_meta_time.is_some_and(has_passed) {
            Err(Denied::Expired)
        } else if caller.0.basis == Basis::Registry && !self.is_confirmed(now) {
            Err(Denied::Unconfirmed)
        } else {
            Ok(())
        }
    }

    fn is_confirmed(&self, now: Now) -> bool {
        let confirmed = self.confirmed_boot_ms.load(Relaxed);
        let is_recent =
            now.boot_ms.ms_since(BootTime::from_ms(confirmed)) < USERS_UNCONFIRMED_MAX.as_millis() as u64;
        confirmed != NEVER && (is_recent || now.accepts_stale_users)
    }
}

impl KnownUsers {
    fn caller_named(&self, name: &[u8]) -> Option<Caller> {
        self.caller(*self.ids.get(std::str::from_utf8(name).ok()?)?)
    }

    fn caller(&self, id: u64) -> Option<Caller> {
        let user = self.by_id.get(&id)?;
        Some(
            self.sign_in(
                user,
                if user.name() == DEFAULT_USER { self.default_basis } else { Basis::Registry },
            ),
        )
    }

    fn sign_in(&self, user: &Arc<User>, basis: Basis) -> Caller {
        let disabled_commands = self.disabled_commands.clone();
        Caller(Arc::new(SignIn {
            user: user.clone(),
            generation: self.generation,
            basis,
            survives_disabling: false,
            disabled_commands,
        }))
    }
}
