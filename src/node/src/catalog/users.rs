//! Users and tokens. The user registry is stored in the meta group, and every node's authenticator follows
//! it.
//!
//! Updates reach a node in two ways: from its local meta group replica as soon as they are applied, and from
//! a linearizable read every `USERS_CONFIRM_INTERVAL`. Only that read proves to the authenticator that its
//! registry is current.
//!
//! A *token* is a user with a generated password. It may have an expiry time, both by the wall clock and in
//! the meta group's time.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::slice;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_auth::limits::TOKEN_SECRET_BYTES;
use quorate_auth::{
    Authenticator, AuthenticatorOptions, DEFAULT_USER, ExpiryClocks, RegistryError, RuleContext, RuleError,
    UNBOUND_NAMESPACE, User, UserRegistry, acl_file, new_token, root_token,
};
use quorate_config::{Config, Secret, text_file};
use quorate_primitives::key::{DEFAULT_NAMESPACE, NamespaceId};
use quorate_primitives::{blocking, durable};
use quorate_runtime::{clock, random};
use quorate_state::command::{Condition, Content};
use quorate_state::map::{Entry, Lookup};
use tokio::time::sleep;

use crate::Requesters;
use crate::catalog::lost_credentials::{CredentialFile, LostCredentials};
use crate::catalog::store::{MetadataStore, parse, to_json, users_key};
use crate::errors::{conflict, invalid_value, nothing_written};
use crate::limits::{
    META_CONFLICTS_MAX, NO_USERS_CONFIRM_INTERVAL, USERS_BYTES_MAX, USERS_CONFIRM_INTERVAL, USERS_RETRY,
};

pub use quorate_auth::Credentials;

/// An empty file in the data directory, which says that the user `default` has been changed. After a
/// restart the local replica may show an older registry. Without this file, the node would then conclude
/// that `default` needs no password.
pub(super) const CHANGED_DEFAULT_FILE: &str = "default-user-changed";

/// The properties of a token to create.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenRequest {
    /// The name of the token's user.
    pub name: String,
    /// The permissions, as rules of `ACL SETUSER`. A text may have several rules, separated by spaces.
    pub allow: Vec<String>,
    /// How long the token is valid, or `None` if it never expires.
    pub expires_in: Option<Duration>,
    /// The per-node rate limit, or `None` for unlimited.
    pub operations_per_second: Option<u64>,
}

/// What a node's configuration says about users.
#[derive(Debug)]
pub struct UserSettings {
    options: AuthenticatorOptions,
    /// The users of the configuration, with which the registry is first filled (*seeded*).
    seeds: Vec<User>,
    credentials: CredentialFile,
}

impl UserSettings {
    /// Reads the root token and the users of a configuration.
    ///
    /// # Errors
    /// If a file cannot be read, or a user is invalid.
    pub fn load(config: &Config) -> anyhow::Result<Self> {
        let read = |file: &PathBuf| {
            root_token::read(file).with_context(|| format!("--root-token-file {}", file.display()))
        };
        let root = config.root_token_file.as_ref().map(read).transpose()?;
        anyhow::ensure!(root.is_some() || !config.auth, "--auth yes needs --root-token-file");
        anyhow::ensure!(
            config.acl_file.is_none() || config.acl_users.is_none(),
            "users are defined both in the configuration and in an ACL file; as in Redis, use only one of them"
        );

        // A new cluster has no named namespaces, but the ACL file of an older cluster may mention some.
        // Those names are mapped to a number that clients cannot use, so their rules allow nothing.
        let namespace = |name: &str| Some(assumed_namespace(name));
        let has_all_channels = config.acl_pubsub_default;
        let seeds = configured_users(config, RuleContext { has_all_channels, namespace: &namespace })?;
        let credentials = CredentialFile::read(&config.data_dir, &seeds)?;

        let options = AuthenticatorOptions {
            root,
            requires_passwords: config.auth,
            expects_changed_default: seeds.iter().any(|user| user.name() == DEFAULT_USER)
                || credentials.mentions(DEFAULT_USER)
                || config.data_dir.join(CHANGED_DEFAULT_FILE).exists(),
            protected_mode: config.protected_mode,
            requires_certificates: config.tls_client_auth,
            has_all_channels,
            log_max_len: config.acllog_max_len,
            allows_guessing: !config.auth_lockout,
            disabled_commands: config.disabled_commands.clone(),
        };
        Ok(Self { options, seeds, credentials })
    }
}

/// Returns the number of a namespace without consulting the cluster. An unknown name gets a number that
/// clients cannot use.
fn assumed_namespace(name: &str) -> NamespaceId {
    if name == "default" { DEFAULT_NAMESPACE } else { name.parse().unwrap_or(UNBOUND_NAMESPACE) }
}

/// Returns a hash of each user's rules and passwords, by name.
fn fingerprints(users: &[User]) -> BTreeMap<String, String> {
    users.iter().map(|user| (user.name().to_owned(), user.fingerprint())).collect()
}

/// Returns the fingerprint that a data directory of an older build has for a configured user. That build kept
/// only the last named namespace of each `db=` rule.
fn older_fingerprint(seed: &User) -> String {
    seed.with_namespaces(&|name| assumed_namespace(name).min(UNBOUND_NAMESPACE - 1)).fingerprint()
}

/// Returns the users of `--acl-users`, `--acl-file` and `--requirepass`.
fn configured_users(config: &Config, context: RuleContext<'_>) -> anyhow::Result<Vec<User>> {
    let mut users = Vec::new();
    let mut add = |text: &[u8]| acl_file::parse(text, &mut users, random::bits64, clock::wall_ms(), context);
    if let Some(text) = &config.acl_users {
        add(text.expose().as_bytes()).context("invalid --acl-users")?;
    }
    if let Some(file) = &config.acl_file {
        let text =
            text_file::read(file).with_context(|| format!("cannot read the ACL file {}", file.display()))?;
        add(&text).with_context(|| format!("invalid ACL file {}", file.display()))?;
    }
    if let Some(password) = &config.requirepass {
        acl_file::require_password(&mut users, password.expose().as_bytes());
    }
    Ok(users)
}

/// Lists and changes the users of the cluster.
///
/// This node applies a change at once. Other nodes apply it within `USERS_CONFIRM_INTERVAL` plus a round
/// trip, and a partitioned one stops accepting any user within `USERS_UNCONFIRMED_MAX`.
pub struct Users {
    config: Arc<Config>,
    metadata: Arc<MetadataStore>,
    authenticator: Arc<Authenticator>,
    /// The users of this node's configuration.
    seeds: Vec<User>,
    credentials: LostCredentials,
}

impl Users {
    pub(crate) fn new(config: Arc<Config>, metadata: Arc<MetadataStore>, settings: UserSettings) -> Self {
        let authenticator = Arc::new(Authenticator::new(settings.options));
        let credentials = LostCredentials::new(settings.credentials, authenticator.clone());
        Self { config, metadata, authenticator, seeds: settings.seeds, credentials }
    }

    pub(crate) fn authenticator(&self) -> &Arc<Authenticator> {
        &self.authenticator
    }

    /// Background task that reads the registry periodically, to confirm that the authenticator's copy is
    /// current. No password is accepted before it runs.
    pub async fn confirm_users(self: Arc<Self>) {
        while let Err(error) = self.confirm().await {
            tracing::debug!(%error, "failed to read the user registry");
            sleep(USERS_RETRY).await;
        }
        self.warn_of_lost_credentials().await;
        let mut registry = self.authenticator.subscribe();

        // Whether `CHANGED_DEFAULT_FILE` has been written. The registry stores `default` only once it has
        // been changed.
        let mut is_recorded = false;
        loop {
            let has_default = registry.borrow_and_update().get(DEFAULT_USER).is_some();
            if has_default && !is_recorded {
                let written =
                    write_file(self.config.data_dir.join(CHANGED_DEFAULT_FILE), String::new()).await;
                is_recorded = written.inspect_err(|error| tracing::warn!(%error)).is_ok();
            }
            if let Err(error) = self.confirm().await {
                tracing::debug!(%error, "failed to read the user registry");
            }
            let has_users = self.config.auth || self.authenticator.version() > 0;
            let interval = if has_users { USERS_CONFIRM_INTERVAL } else { NO_USERS_CONFIRM_INTERVAL };
            let _ = tokio::time::timeout(interval, registry.changed()).await;
        }
    }

    /// Returns the credentials that this node rejects, although the cluster may store them.
    pub async fn lost_credentials(&self) -> Credentials {
        self.credentials.get().await.lost().clone()
    }

    /// Rejects the [lost credentials](Self::lost_credentials) of another node too, except those that this
    /// node's configuration has.
    pub async fn inherit_lost_credentials(&self, lost: &Credentials) {
        self.credentials.update(|credentials| credentials.remember(lost)).await;
    }

    async fn warn_of_lost_credentials(&self) {
        let users = self.lost_credentials().await.names().collect::<Vec<_>>().join(", ");
        if !users.is_empty() {
            tracing::warn!(
                users,
                "this node rejects the credentials of these users that its configuration has lost, although the \
                 cluster still stores them. Restore the configuration, or revoke them on all nodes with ACL SETUSER \
                 or ACL DELUSER"
            );
        }
    }

    /// Applies the users of the configuration to the registry, and warns of those that differ in the
    /// cluster. Returns a fingerprint (a hash of the rules and passwords) of each configured user, which
    /// the caller passes as `previous` at the node's next start. Without `previous`, the users only seed a
    /// new registry. With it, the edits to the configuration since that start are applied; in a cluster of
    /// several nodes, only to users that nothing else has changed meanwhile.
    ///
    /// # Errors
    /// If the meta group is unavailable. The call may be repeated.
    pub async fn apply_configured(
        &self,
        previous: Option<&BTreeMap<String, String>>,
    ) -> Result<BTreeMap<String, String>> {
        let mut record = previous.cloned().unwrap_or_default();
        if self.seeds.is_empty() && record.is_empty() {
            return Ok(record);
        }

        self.record_credentials(&record).await?;
        let credentials = self.credentials.get().await;
        let metadata = self.metadata.read_for_update().await?;
        let is_alone = metadata.nodes.len() == 1;
        let namespace = |name: &str| metadata.namespace(name).unwrap_or_else(|| assumed_namespace(name));
        let users: Vec<User> = self.seeds.iter().map(|user| user.with_namespaces(&namespace)).collect();

        // An empty list is more likely a missing file or variable than the wish to delete every user. The
        // user `default` alone does not count as a list if it may come from `--requirepass`.
        let has_list = users.iter().any(|user| user.name() != DEFAULT_USER)
            || self.config.requirepass.is_none() && !users.is_empty();
        let is_configured = |name: &str| users.iter().any(|user| user.name() == name);
        let dropped: BTreeMap<String, String> = record
            .extract_if(.., |name, _| has_list && name != DEFAULT_USER && !is_configured(name))
            .collect();

        let apply = |registry: &mut UserRegistry| {
            match previous {
                None => registry.seed(&users),
                Some(previous) => {
                    for (user, seed) in users.iter().zip(&self.seeds) {
                        // An upgrade is no edit, so it must not undo what an administrator has changed.
                        let older = older_fingerprint(seed);
                        let is_upgraded =
                            older != user.fingerprint() && previous.get(user.name()) == Some(&older);
                        registry.reconfigure(previous, slice::from_ref(user), is_alone && !is_upgraded);
                    }
                }
            }
            registry.replace_lost(credentials.lost(), &users);
            registry.remove_dropped(&dropped, is_alone);
            let differing = users.iter().filter(|user| !registry.agrees_with(user)).map(User::name);
            let earlier = previous.into_iter().flat_map(BTreeMap::keys).map(String::as_str);
            let left = earlier.filter(|name| !is_configured(name) && registry.get(name).is_some());
            Ok(differing.chain(left).collect::<Vec<_>>().join(", "))
        };
        let (differing, is_changed) = self.write(Requesters::NONE, apply).await?;

        if is_changed {
            tracing::info!("applied the users of the configuration");
        }
        if !differing.is_empty() {
            tracing::warn!(
                users = differing,
                "these users differ from the configuration, and stay as they are: they were changed by other means, or \
                 the configuration lacks a value. Change them with ACL SETUSER, ACL DELUSER or CONFIG SET requirepass"
            );
        }

        record.extend(fingerprints(&users));
        Ok(record)
    }

    /// Records the configured credentials, before the cluster gets them. A data directory from an older build
    /// has only the `previous` fingerprints, but a stored user that matches one has the configured
    /// credentials.
    async fn record_credentials(&self, previous: &BTreeMap<String, String>) -> Result<()> {
        let mut earlier = Credentials::default();
        if !previous.is_empty() && !self.credentials.is_recorded().await {
            let is_configured =
                |user: &&User| user.is_enabled() && previous.get(user.name()) == Some(&user.fingerprint());
            earlier = Credentials::of(self.list().await?.stored().filter(is_configured));
        }

        self.credentials.update(|credentials| credentials.remember(&earlier)).await;
        Ok(())
    }

    /// Reads the registry linearizably, and reports to the authenticator that it was current when the read
    /// began.
    async fn confirm(&self) -> Result<()> {
        let requested_ms = clock::boot_ms();
        if let Some(entry) = self.metadata.read_entry(users_key()).await? {
            self.learn(&entry)?;
        }
        self.credentials.forget_revoked().await;
        if let Some(meta_time) = self.metadata.meta_time() {
            self.authenticator.set_meta_time(meta_time, clock::boot_ms());
        }
        self.authenticator.confirm(requested_ms);
        Ok(())
    }

    /// Passes the registry in the local replica of the meta group to the authenticator.
    pub fn learn_users(&self, found: Option<Lookup>) {
        if let Some(Lookup::Hit(entry)) = found
            && let Err(error) = self.learn(&entry)
        {
            tracing::error!(%error, "failed to parse the user registry");
        }
    }

    fn learn(&self, entry: &Entry) -> Result<()> {
        if entry.version > self.authenticator.version() {
            self.authenticator.update(entry.version, parse(entry)?);
        }
        Ok(())
    }

    /// Reads the registry, linearizably.
    ///
    /// # Errors
    /// `no-leader` or `queue-full` if the meta group cannot be read in time.
    pub async fn list(&self) -> Result<UserRegistry> {
        Ok(self.read().await.map_err(Error::without_outcome)?.0)
    }

    /// Returns a test of whether no namespace has a number, for [`User::dead_bindings`]. It is valid for the
    /// users that were read before this call.
    ///
    /// # Errors
    /// As for [`Self::list`].
    pub async fn dead_numbers(&self) -> Result<impl Fn(NamespaceId) -> bool + use<>> {
        let metadata = self.metadata.refresh().await.map_err(Error::without_outcome)?;
        Ok(move |number| !metadata.has_database(number))
    }

    /// Applies the rules of `ACL SETUSER` to a user, which is created if necessary. An expired token with
    /// this name is replaced by a new user.
    ///
    /// # Errors
    /// `invalid-value` for an invalid name or rule; `forbidden` if the user has, or would get, a permission
    /// that `caller` lacks; `conflict` if the registry is full. None of these is applied. Otherwise as for
    /// [`MetadataStore::update`].
    pub async fn set<R: AsRef<[u8]>>(
        &self,
        requesters: &Requesters,
        caller: &User,
        name: &[u8],
        rules: &[R],
    ) -> Result<()> {
        let namespace = self.namespace_numbers().await?;
        let has_all_channels = self.authenticator.has_all_channels();
        self.change(requesters, |registry| {
            let context = RuleContext { has_all_channels, namespace: &namespace };
            let new = User::new(name, random::bits64(), clock::wall_ms(), context).map_err(invalid_rule)?;
            registry.reclaim_for(new.name(), self.expiry_clocks());
            let mut user = registry.to_change(caller, new.name()).map_err(refusal)?.unwrap_or(new);
            user.apply(rules, context).map_err(invalid_rule)?;
            registry.put(caller, user).map_err(refusal)
        })
        .await
    }

    /// Creates a user with a generated password, which is returned and cannot be read again later.
    ///
    /// # Errors
    /// `conflict` if the name is in use, or `invalid-value` if the rate limit or the expiry is out of range,
    /// or the rules are missing or set a password. `not-ready` if the token expires, and this node does not
    /// know the meta group's time. Otherwise as for [`Self::set`]. After an unknown outcome, the user may
    /// exist although its password is lost.
    pub async fn create_token(
        &self,
        requesters: &Requesters,
        caller: &User,
        request: TokenRequest,
    ) -> Result<(User, Secret)> {
        let TokenRequest { name, allow, expires_in, operations_per_second } = request;
        if operations_per_second == Some(0) {
            return Err(invalid_value("a token's rate limit must be at least 1 operation per second"));
        }
        let namespace = self.namespace_numbers().await?;
        let (user, token) = {
            let has_all_channels = self.authenticator.has_all_channels();
            let context = RuleContext { has_all_channels, namespace: &namespace };
            let mut user = user_with_permissions(&name, &allow, context)?;
            let token = new_token(user.id(), &secret_bytes());
            user.apply(&["on", &format!(">{}", token.expose())], context).map_err(invalid_rule)?;
            if let Some(lifetime) = expires_in {
                set_expiry(&mut user, lifetime, self.expiry_clocks())?;
            }
            user.operations_per_second = operations_per_second;
            (user, token)
        };

        self.change(requesters, |registry| {
            registry.reclaim_for(&name, self.expiry_clocks());
            if registry.to_change(caller, &name).map_err(refusal)?.is_some() {
                return Err(conflict(format!(
                    "a user named `{name}` already exists; delete it or choose another name"
                )));
            }
            registry.put(caller, user.clone()).map_err(refusal)
        })
        .await?;
        Ok((user, token))
    }

    /// Replaces the permissions of the stored user with this id, and returns the user, or `None` if there is
    /// none. Its passwords, expiry and rate limit stay, and its `db=` rules are bound to today's namespaces.
    ///
    /// # Errors
    /// `invalid-value` if the rules are missing or are not permissions. Otherwise as for [`Self::set`].
    pub async fn update_token(
        &self,
        requesters: &Requesters,
        caller: &User,
        id: u64,
        allow: &[String],
    ) -> Result<Option<User>> {
        let is_state =
            |rule: &&str| ["on", "off", "resetpass"].iter().any(|state| rule.eq_ignore_ascii_case(state));
        if let Some(rule) = split_rules(allow).find(is_state) {
            return Err(invalid_value(format!("`{rule}` is not a permission; set it with ACL SETUSER")));
        }

        let namespace = self.namespace_numbers().await?;
        let has_all_channels = self.authenticator.has_all_channels();
        self.change(requesters, |registry| {
            let Some(mut user) = registry.stored().find(|user| user.id() == id).cloned() else {
                return Ok(None);
            };
            let context = RuleContext { has_all_channels, namespace: &namespace };
            user.set_permissions_of(&user_with_permissions(user.name(), allow, context)?);
            registry.put(caller, user.clone()).map_err(refusal)?;
            Ok(Some(user))
        })
        .await
    }

    /// Deletes the users for which `is_selected` holds, or none of them. Returns their number.
    ///
    /// # Errors
    /// `conflict` if `default` is selected, or `forbidden` if a selected user has a permission that `caller`
    /// lacks. Neither is applied. Otherwise as for [`MetadataStore::update`].
    pub async fn delete(
        &self,
        requesters: &Requesters,
        caller: &User,
        is_selected: impl Fn(&User) -> bool,
    ) -> Result<usize> {
        self.change(requesters, |registry| {
            let mut count = 0;
            for user in registry.all().iter().filter(|user| is_selected(user)) {
                count += usize::from(registry.remove(caller, user.name()).map_err(refusal)?);
            }
            Ok(count)
        })
        .await
    }

    /// Replaces all users with those of this node's configuration, whose ACL file is read again.
    ///
    /// # Errors
    /// `invalid-value`, not applied, if the ACL file cannot be read or has an invalid line. Otherwise as for
    /// [`Self::set`].
    pub async fn load_file(&self, requesters: &Requesters, caller: &User) -> Result<()> {
        let config = self.config.clone();
        let namespace = self.namespace_numbers().await?;
        let has_all_channels = self.authenticator.has_all_channels();
        let read = move || configured_users(&config, RuleContext { has_all_channels, namespace: &namespace });
        let users = blocking::run(read).await.map_err(|error| Error::internal(error.to_string()))?;
        let users = users.map_err(|error| invalid_value(format!("{error:#}; no user was changed")))?;

        let now = self.expiry_clocks();
        self.change(requesters, |registry| registry.replace_all(caller, users.clone(), now).map_err(refusal))
            .await?;
        self.reconfigure_credentials(&users).await;
        Ok(())
    }

    /// Writes the users to `file`, which is this node's ACL file. Lost credentials and dead bindings are
    /// left out, because loading the file would revive them.
    ///
    /// # Errors
    /// Those of [`Self::list`], or `conflict` if the file cannot be written. The file is replaced atomically.
    pub async fn save_file(&self, file: &Path) -> Result<()> {
        let registry = self.list().await?;
        let is_dead = self.dead_numbers().await?;
        let credentials = self.credentials.get().await;
        let mut users: Vec<User> = registry
            .for_file()
            .filter_map(|user| credentials.for_file(user.without_dead_bindings(&is_dead)))
            .collect();
        write_file(file.to_owned(), acl_file::format(users.iter())).await?;

        if let Some(password) = &self.config.requirepass {
            acl_file::require_password(&mut users, password.expose().as_bytes());
        }
        self.reconfigure_credentials(&users).await;
        Ok(())
    }

    /// Records that the configuration has these users now, while the node runs.
    async fn reconfigure_credentials(&self, users: &[User]) {
        self.credentials.update(|credentials| credentials.configure(users)).await;
        if let Err(error) = self.confirm().await {
            tracing::debug!(%error, "failed to read the user registry");
        }
    }

    /// Returns a function that maps namespace names to numbers, from the latest metadata. Rules store the
    /// numbers, so an outdated mapping could grant access to another namespace.
    async fn namespace_numbers(&self) -> Result<impl Fn(&str) -> Option<NamespaceId> + use<>> {
        let metadata = self.metadata.read_for_update().await?;
        Ok(move |name: &str| metadata.namespace(name))
    }

    fn expiry_clocks(&self) -> ExpiryClocks {
        ExpiryClocks { wall_ms: clock::wall_ms(), meta_time: self.metadata.meta_time() }
    }

    /// Updates the registry, and applies the result on this node.
    async fn change<T>(
        &self,
        requesters: &Requesters,
        change: impl Fn(&mut UserRegistry) -> Result<T>,
    ) -> Result<T> {
        let (value, is_changed) = self.write(requesters, change).await?;
        if is_changed && let Err(error) = self.confirm().await {
            tracing::debug!(%error, "users updated, but the local copy could not be refreshed yet");
        }
        Ok(value)
    }

    /// Updates the registry by compare-and-set, retrying on conflict. Also returns whether it changed.
    async fn write<T>(
        &self,
        requesters: &Requesters,
        change: impl Fn(&mut UserRegistry) -> Result<T>,
    ) -> Result<(T, bool)> {
        for _ in 0..META_CONFLICTS_MAX {
            let (before, version) = self.read().await.map_err(nothing_written)?;
            let mut registry = before.clone();
            let value = change(&mut registry)?;
            if registry == before {
                return Ok((value, false));
            }
            let json = encode_within_limit(&mut registry, self.expiry_clocks())?;
            let condition = if version == 0 { Condition::Absent } else { Condition::Version(version) };
            if self.metadata.write_value(requesters, users_key(), json, Content::Json, condition).await? {
                return Ok((value, true));
            }
        }
        Err(Error::not_applied(
            ErrorKind::OperationRunning,
            "too many concurrent changes of users; try again",
        ))
    }

    /// Returns the current registry and the version of its entry, or 0 if there is no entry yet.
    async fn read(&self) -> Result<(UserRegistry, u64)> {
        let entry = self.metadata.read_entry(users_key()).await?;
        entry.map_or_else(|| Ok(Default::default()), |entry| Ok((parse(&entry)?, entry.version)))
    }
}

/// Returns the stored form of the registry. If that is too large, deletes as few expired tokens as necessary.
fn encode_within_limit(registry: &mut UserRegistry, now: ExpiryClocks) -> Result<Vec<u8>> {
    let json = to_json(registry)?;
    if json.len() <= USERS_BYTES_MAX {
        return Ok(json);
    }

    let mut bytes = json.len();
    while bytes > USERS_BYTES_MAX {
        let Some(token) = registry.remove_first_expired(now) else {
            return Err(conflict(format!("the users would exceed {USERS_BYTES_MAX} bytes; delete some")));
        };
        // The token was stored as `"name":{…},`.
        bytes -= to_json(&token.name())?.len() + to_json(&token)?.len() + ":,".len();
    }
    to_json(registry)
}

fn split_rules(allow: &[String]) -> impl Iterator<Item = &str> {
    allow.iter().flat_map(|rules| rules.split_ascii_whitespace())
}

/// Returns a new user without a password, which has the permissions of a token.
fn user_with_permissions(name: &str, allow: &[String], context: RuleContext<'_>) -> Result<User> {
    let rules: Vec<&str> = split_rules(allow).collect();
    let mut user =
        User::new(name.as_bytes(), random::bits64(), clock::wall_ms(), context).map_err(invalid_rule)?;
    user.apply(&rules, context).map_err(invalid_rule)?;

    if rules.is_empty() || user.accepts_any_password() || !user.passwords().is_empty() {
        return Err(invalid_value("a token needs rules such as `~* &* +@all`, and none for passwords"));
    }
    Ok(user)
}

fn invalid_rule(error: RuleError) -> Error {
    invalid_value(error.to_string())
}

fn refusal(error: RegistryError) -> Error {
    let kind = match error {
        RegistryError::CannotGrant(_) | RegistryError::HoldsMore(..) => ErrorKind::Forbidden,
        RegistryError::RemovesDefault | RegistryError::Full => ErrorKind::Conflict,
    };
    Error::not_applied(kind, error.to_string())
}

/// Replaces a file atomically and durably. Only its owner may read it.
pub(super) async fn write_file(path: PathBuf, text: String) -> Result<()> {
    let write = move || {
        durable::write(&path, text.as_bytes(), 0o600)
            .map_err(|error| conflict(format!("cannot write {}: {error}", path.display())))
    };
    blocking::run(write).await.map_err(|error| Error::internal(error.to_string()))?
}

/// Makes a token that is created now expire after `lifetime`, both by the wall clock and in the meta group's
/// time.
fn set_expiry(token: &mut User, lifetime: Duration, now: ExpiryClocks) -> Result<()> {
    let lifetime_ms = u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX);
    let valid = 1..=quorate_primitives::limits::TTL_MS_MAX;
    if !valid.contains(&lifetime_ms) {
        return Err(invalid_value("a token's lifetime must be between 1 ms and 100 years"));
    }
    let Some(meta_time) = now.meta_time else {
        let detail = "this node does not know the meta group's time yet; try again, or at another node";
        return Err(Error::not_applied(ErrorKind::NotReady, detail));
    };

    token.expires_ms = Some(now.wall_ms.plus_ms(lifetime_ms));
    token.expires_meta_time = Some(meta_time.plus_ms(lifetime_ms));
    Ok(())
}

/// Returns cryptographically secure random bytes: `rand`'s default generator is ChaCha, seeded by the OS.
fn secret_bytes() -> [u8; TOKEN_SECRET_BYTES] {
    let mut bytes = [0; TOKEN_SECRET_BYTES];
    for chunk in bytes.chunks_mut(8) {
        chunk.copy_from_slice(&random::bits64().to_be_bytes());
    }
    bytes
}
