//! The permissions of the sender of a request.

use std::sync::Arc;

use quorate_state::command::Command;
use quorate_base::key::{Key, NamespaceId};

use super::permissions::permits;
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
    pub fn of(token: &Token) -> Self {
        let Token { id, user, digest, allow, expires_ms, .. } = token.clone();
        Self { id, user, expires_ms, digest, rules: Some(allow) }
    }

    /// Returns the grant of the root token: everything is allowed, for ever.
    pub(super) fn root(digest: Digest) -> Self {
        let name = super::root_token::USER.to_owned();
        Self { id: name.clone(), user: name, expires_ms: None, digest, rules: None }
    }

    /// Returns whether this is the grant of the root token.
    pub fn is_root(&self) -> bool {
        self.rules.is_none()
    }

    /// Returns whether the token has expired.
    pub fn is_over(&self, wall_ms: u64) -> bool {
        self.expires_ms.is_some_and(|expires_ms| expires_ms <= wall_ms)
    }

    /// Returns whether `verb` is allowed on every key of a namespace that begins with `prefix`.
    pub fn allows(&self, verb: Verb, namespace: NamespaceId, prefix: &[u8]) -> bool {
        self.any(|rule| rule.covers(verb, namespace, prefix))
    }

    /// Returns whether `verb` is allowed on a key.
    pub fn allows_key(&self, verb: Verb, key: &Key) -> bool {
        self.allows(verb, key.namespace(), key.user_key())
    }

    /// Returns whether a verb about the cluster as a whole is allowed.
    pub fn allows_cluster(&self, verb: Verb) -> bool {
        !verb.is_about_keys() && !verb.is_about_channels() && self.any(|rule| rule.names(verb))
    }

    /// Returns whether the grant allows to read or write any key at all.
    pub fn allows_some_keys(&self) -> bool {
        self.any(|rule| rule.names(Verb::Read) || rule.names(Verb::Write))
    }

    fn any(&self, allows: impl Fn(&Rule) -> bool) -> bool {
        self.rules.as_ref().is_none_or(|rules| rules.iter().any(allows))
    }
}

/// The sender of a request.
#[derive(Debug, Clone)]
pub enum Caller {
    /// A client that needs no token, because this node does not require any.
    Trusted,
    /// A client with a valid token.
    Granted(Arc<Grant>),
}

impl Caller {
    /// Returns the id of the caller's token, or nothing if it needs none.
    pub fn name(&self) -> &str {
        match self {
            Self::Granted(grant) => &grant.id,
            Self::Trusted => "",
        }
    }

    /// Checks whether the caller may run a command of the store.
    ///
    /// # Errors
    /// `Denied::Forbidden`.
    pub fn command(&self, command: &Command) -> Result<(), Denied> {
        self.check(|grant| permits(grant, command), "this token does not allow that of this key")
    }

    /// Checks whether the caller may use `verb` on every key of a namespace that begins with `prefix`, which
    /// may be a whole key.
    ///
    /// # Errors
    /// `Denied::Forbidden`.
    pub fn keys(&self, verb: Verb, namespace: NamespaceId, prefix: &[u8]) -> Result<(), Denied> {
        self.check(|grant| grant.allows(verb, namespace, prefix), forbidden_keys(verb))
    }

    /// Checks whether the caller may use `verb` on a key.
    ///
    /// # Errors
    /// `Denied::Forbidden`.
    pub fn key(&self, verb: Verb, key: &Key) -> Result<(), Denied> {
        self.keys(verb, key.namespace(), key.user_key())
    }

    /// Checks whether the caller may read or write any key at all.
    ///
    /// # Errors
    /// `Denied::Forbidden`.
    pub fn some_keys(&self) -> Result<(), Denied> {
        self.check(Grant::allows_some_keys, "this token allows neither to read nor to write any key")
    }

    /// Checks whether the caller may publish or subscribe to any channel at all.
    ///
    /// # Errors
    /// `Denied::Forbidden`.
    pub fn some_channels(&self) -> Result<(), Denied> {
        let is_allowed = self.has_rule(|rule| rule.names(Verb::Publish) || rule.names(Verb::Subscribe));
        if is_allowed { Ok(()) } else { Err(Denied::Forbidden("this token allows no channel")) }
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
    ///
    /// # Errors
    /// `Denied::Forbidden`.
    pub fn cluster(&self, verb: Verb) -> Result<(), Denied> {
        let why = match verb {
            Verb::Metrics => "this needs a token that allows `metrics`",
            Verb::Read | Verb::Write | Verb::Publish | Verb::Subscribe | Verb::Admin => {
                "this needs a token that allows `admin`"
            }
        };
        self.check(|grant| grant.allows_cluster(verb), why)
    }

    fn check(&self, allows: impl FnOnce(&Grant) -> bool, why: &'static str) -> Result<(), Denied> {
        match self {
            Self::Granted(grant) if !allows(grant) => Err(Denied::Forbidden(why)),
            Self::Trusted | Self::Granted(_) => Ok(()),
        }
    }
}

const fn forbidden_keys(verb: Verb) -> &'static str {
    match verb {
        Verb::Read => "this token does not allow to read these keys",
        Verb::Write | Verb::Publish | Verb::Subscribe | Verb::Admin | Verb::Metrics => {
            "this token does not allow to write this key"
        }
    }
}
