//! Authorization: the identity and permissions of the client that sent a request.

use std::sync::Arc;

use quorate_base::key::{FILL_LEASES, Key, NamespaceId};
use quorate_state::command::{Access, Command};

use super::{Denied, Digest, Rule, Token, Verb};

/// The permissions that a valid token gives.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant {
    /// The id of the token.
    pub id: String,
    /// The name of the user in the Redis protocol.
    pub user: String,
    /// The time at which the token expires, in ms since 1970, or `None` if it never does.
    pub expires_ms: Option<u64>,
    pub(super) digest: Digest,
    /// The rules of the token, or `None` if everything is allowed.
    rules: Option<Vec<Rule>>,
}

impl Grant {
    /// Returns the grant of a stored token.
    pub fn from_token(token: &Token) -> Self {
        let Token { id, user, digest, allow, expires_ms, .. } = token.clone();
        Self { id, user, expires_ms, digest, rules: Some(allow) }
    }

    pub(super) fn root(digest: Digest) -> Self {
        let name = super::root_token::USER.to_owned();
        Self { id: name.clone(), user: name, expires_ms: None, digest, rules: None }
    }

    /// Returns whether this is the grant of the root token.
    pub fn is_root(&self) -> bool {
        self.rules.is_none()
    }

    /// Returns a hash of the token's id, which is the same on all nodes and never 0. The server chooses ids at random, so
    /// a client cannot cause a collision.
    pub fn number(&self) -> u64 {
        self.id.bytes().fold(0, |hash: u64, byte| hash.wrapping_mul(257).wrapping_add(byte.into())).max(1)
    }

    /// Returns whether the token has expired.
    pub fn is_expired(&self, wall_ms: u64) -> bool {
        self.expires_ms.is_some_and(|expires_ms| expires_ms <= wall_ms)
    }

    /// Returns whether `verb` is allowed on every key of a namespace that begins with `prefix`.
    pub fn allows(&self, verb: Verb, namespace: NamespaceId, prefix: &[u8]) -> bool {
        self.any(|rule| rule.covers(verb, namespace, prefix))
    }

    /// Returns whether `verb` is allowed on a key. A fill lease has the permissions of its key.
    pub fn allows_key(&self, verb: Verb, key: &Key) -> bool {
        self.allows(verb, key.namespace() & !FILL_LEASES, key.user_key())
    }

    /// Returns whether a cluster-level verb (`admin` or `metrics`) is allowed.
    pub fn allows_cluster(&self, verb: Verb) -> bool {
        !verb.applies_to_keys() && !verb.applies_to_channels() && self.any(|rule| rule.has_verb(verb))
    }

    /// Returns whether the grant allows reading or writing at least one key.
    pub fn allows_any_key(&self) -> bool {
        self.any(|rule| rule.has_verb(Verb::Read) || rule.has_verb(Verb::Write))
    }

    fn any(&self, allows: impl Fn(&Rule) -> bool) -> bool {
        self.rules.as_ref().is_none_or(|rules| rules.iter().any(allows))
    }
}

/// The sender of a request. Its checks fail with [`Denied::Forbidden`].
#[derive(Debug, Clone)]
pub enum Caller {
    /// Any client, when authentication is disabled.
    Trusted,
    /// A client with a valid token.
    Granted(Arc<Grant>),
}

impl Caller {
    /// Returns the id of the caller's token, or an empty string if authentication is disabled.
    pub fn name(&self) -> &str {
        match self {
            Self::Granted(grant) => &grant.id,
            Self::Trusted => "",
        }
    }

    /// Returns the [number](Grant::number) of the caller's token, or 0 if authentication is disabled.
    pub fn number(&self) -> u64 {
        match self {
            Self::Granted(grant) => grant.number(),
            Self::Trusted => 0,
        }
    }

    /// Checks whether the caller may run a command of the store.
    pub fn check_command(&self, command: &Command) -> Result<(), Denied> {
        self.check(|grant| permits(grant, command), "this token does not allow this command on this key")
    }

    /// Checks whether the caller may use `verb` on every key of a namespace that begins with `prefix`, which
    /// may be a whole key.
    pub fn check_prefix(&self, verb: Verb, namespace: NamespaceId, prefix: &[u8]) -> Result<(), Denied> {
        self.check(|grant| grant.allows(verb, namespace, prefix), forbidden_keys(verb))
    }

    /// Checks whether the caller may use `verb` on a key.
    pub fn check_key(&self, verb: Verb, key: &Key) -> Result<(), Denied> {
        self.check_prefix(verb, key.namespace(), key.user_key())
    }

    /// Checks whether the caller may read or write any key at all.
    pub fn check_any_key(&self) -> Result<(), Denied> {
        self.check(Grant::allows_any_key, "this token does not allow reading or writing any key")
    }

    /// Checks whether the caller may publish or subscribe to any channel at all.
    pub fn check_any_channel(&self) -> Result<(), Denied> {
        let has_channels = |rule: &Rule| rule.has_verb(Verb::Publish) || rule.has_verb(Verb::Subscribe);
        self.check(|grant| grant.any(has_channels), "this token does not allow access to any channel")
    }

    /// Returns whether the caller is unrestricted, or has a rule for which `allows` returns `true`.
    pub fn has_rule(&self, allows: impl Fn(&Rule) -> bool) -> bool {
        self.rules().is_none_or(|rules| rules.iter().any(allows))
    }

    /// Returns the rules of the caller's token, or `None` if the caller is unrestricted.
    pub fn rules(&self) -> Option<&[Rule]> {
        match self {
            Self::Granted(grant) => grant.rules.as_deref(),
            Self::Trusted => None,
        }
    }

    /// Checks whether the caller may use `verb` on the cluster as a whole.
    pub fn check_cluster(&self, verb: Verb) -> Result<(), Denied> {
        let reason = match verb {
            Verb::Metrics => "the `metrics` permission is required",
            Verb::Read | Verb::Write | Verb::Replicate | Verb::Publish | Verb::Subscribe | Verb::Admin => {
                "the `admin` permission is required"
            }
        };
        self.check(|grant| grant.allows_cluster(verb), reason)
    }

    fn check(&self, allows: impl FnOnce(&Grant) -> bool, reason: &'static str) -> Result<(), Denied> {
        match self {
            Self::Granted(grant) if !allows(grant) => Err(Denied::Forbidden(reason)),
            Self::Trusted | Self::Granted(_) => Ok(()),
        }
    }
}

const fn forbidden_keys(verb: Verb) -> &'static str {
    match verb {
        Verb::Read => "this token does not allow reading these keys",
        Verb::Replicate => "imports and mirrors need the `replicate` permission on the namespace, or `admin`",
        Verb::Write | Verb::Publish | Verb::Subscribe | Verb::Admin | Verb::Metrics => {
            "this token does not allow writing this key"
        }
    }
}

/// Returns whether `grant` allows everything that a command does, in every branch that it could take.
///
/// The rules follow Redis ACLs. A write requires the write permission. A command that reveals an existing
/// value also requires the read permission (`INCR`, `SETBIT`, `GETSET`); the length of a value and the
/// existence of a key may be revealed without it.
fn permits(grant: &Grant, command: &Command) -> bool {
    let read = |key: &Key| grant.allows_key(Verb::Read, key);
    let write = |key: &Key| grant.allows_key(Verb::Write, key);
    let has_nested = matches!(command, Command::Txn(_) | Command::Branch(_));
    if command.key().is_none() && !has_nested {
        // A command on the group itself, or one without a key, requires the `admin` permission.
        return grant.allows_cluster(Verb::Admin);
    }
    let own = command.own_keys().all(|(key, access)| match access {
        Access::Reads => read(key),
        Access::Writes => write(key),
        Access::Both => read(key) && write(key),
    });
    let compared = command.compared().iter().all(|(key, _)| match command {
        // Comparing a version reveals almost nothing about the key, so permission to read or to write is
        // enough.
        Command::Txn(_) | Command::Idempotent(_) => read(key) || write(key),
        _ => read(key),
    });
    own && compared && command.nested().all(|nested| permits(grant, nested))
}
