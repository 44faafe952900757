//! `Caller`, the authenticated sender of a request, and `Denied`, the reasons for refusing a request.
//!
//! The `check_*` methods authorize requests that are not Redis commands, such as those of the HTTP API.
//! Such a request needs the permissions of the Redis command that has the same effect. As in Redis, a
//! *selector* is one set of a user's permissions for commands and keys. A *right* is a permission for the
//! whole cluster, such as `admin`.

use std::borrow::Cow;
use std::ops::Deref;
use std::sync::Arc;

use quorate_api::error::{Error, ErrorKind};
use quorate_commands::command_info;
use quorate_primitives::key::{Key, NamespaceId};
use quorate_state::command::{Access, Command};

use crate::selector::{KeyAccess, Selector};
use crate::user::{Right, User};

/// The reason why a request is denied. No part of a denied request is executed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// The request has no credentials, and the user `default` needs some.
    #[error(
        "authentication required: send `Authorization: Bearer TOKEN`, or a user and password with `Basic`"
    )]
    Missing,
    /// The password is wrong, or the user is unknown or disabled.
    #[error("invalid token or password: it may be mistyped, or its user disabled or deleted")]
    Invalid,
    /// The user has expired.
    #[error("this token has expired")]
    Expired,
    /// The client's address has had too many failed authentication attempts.
    #[error("too many failed authentication attempts from this address; try again later")]
    Limited {
        /// The time after which to try again, in ms.
        retry_after_ms: u64,
    },
    /// The user has exceeded its rate limit.
    #[error("this user has exceeded its limit of operations per second; try again later")]
    Throttled {
        /// The time after which to try again, in ms.
        retry_after_ms: u64,
    },
    /// No quorum has recently confirmed that this node's users are current.
    #[error("this node cannot verify users until it reaches a quorum of its cluster")]
    Unconfirmed,
    /// The user's rules do not allow this request.
    #[error("{0}")]
    Forbidden(Cow<'static, str>),
}

impl From<Denied> for Error {
    fn from(denied: Denied) -> Self {
        let kind = match &denied {
            Denied::Missing | Denied::Invalid | Denied::Expired => ErrorKind::Unauthenticated,
            Denied::Limited { .. } | Denied::Throttled { .. } => ErrorKind::RateLimited,
            Denied::Unconfirmed => ErrorKind::NotReady,
            Denied::Forbidden(_) => ErrorKind::Forbidden,
        };
        let error = Self::not_applied(kind, denied.to_string());
        match denied {
            Denied::Limited { retry_after_ms } | Denied::Throttled { retry_after_ms } => {
                error.retry_after_ms(retry_after_ms)
            }
            _ => error,
        }
    }
}

/// An authenticated client. It dereferences to a copy of its user, taken at the login or at the last
/// [refresh](crate::Authenticator::refresh).
#[derive(Debug, Clone)]
pub struct Caller(pub(crate) Arc<SignIn>);

/// The state behind a `Caller`. Each connection allocates its own, so that threads that clone their callers
/// do not contend for one reference count.
#[derive(Debug, Clone)]
pub(crate) struct SignIn {
    pub(crate) user: Arc<User>,
    /// The authenticator's generation, a counter of its updates, when `user` was copied. If it has
    /// increased since, the copy may be outdated.
    pub(crate) generation: u64,
    pub(crate) basis: Basis,
    /// Whether the client stays signed in if its user is disabled.
    pub(crate) survives_disabling: bool,
    /// The commands that no user may run on this node.
    pub(crate) disabled_commands: Arc<[String]>,
}

/// The grounds on which a client was accepted. Only `Registry` requires that a quorum has recently
/// confirmed this node's copy of the user registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Basis {
    /// The root token, which is in the node's configuration.
    Root,
    /// The user `default`, which has never been changed and therefore needs no password.
    Open,
    /// Like `Open`, but the node only assumes that `default` is unchanged: no quorum has confirmed its
    /// registry since it started.
    AssumedOpen,
    /// A user in the registry.
    Registry,
}

impl Deref for Caller {
    type Target = User;

    fn deref(&self) -> &User {
        &self.0.user
    }
}

impl Caller {
    /// Returns a caller that stays valid whatever the registry says, for commands that the node itself
    /// issues.
    pub fn unchecked(user: User) -> Self {
        let user = Arc::new(user);
        let disabled_commands = Arc::default();
        Self(Arc::new(SignIn {
            user,
            generation: 0,
            basis: Basis::Root,
            survives_disabling: false,
            disabled_commands,
        }))
    }

    /// Returns a copy of the caller that stays signed in if its user is disabled. A connection has it while
    /// it changes its own user, so that it can undo a mistake.
    pub fn surviving_disabling(&self) -> Self {
        Self(Arc::new(SignIn { survives_disabling: true, ..SignIn::clone(&self.0) }))
    }

    /// Reverses [`Self::surviving_disabling`].
    pub fn subject_to_disabling(&self) -> Self {
        Self(Arc::new(SignIn { survives_disabling: false, ..SignIn::clone(&self.0) }))
    }

    /// Returns whether the caller's commands need no check, because its user is unrestricted and no command
    /// is disabled on this node.
    #[inline]
    pub fn may_run_anything(&self) -> bool {
        self.is_unrestricted() && self.0.disabled_commands.is_empty()
    }

    /// Returns whether `--disabled-commands` names a command.
    pub fn is_disabled(&self, command: &[u8]) -> bool {
        is_among(&self.0.disabled_commands, command)
    }

    /// Checks that the caller has a right.
    ///
    /// # Errors
    /// [`Denied::Forbidden`], with the name of the missing right.
    pub fn check_right(&self, right: Right) -> Result<(), Denied> {
        require(self.has_right(right), || format!("the `{}` right is required", right.name()))
    }

    /// Checks that the caller may read or write any key at all.
    ///
    /// # Errors
    /// [`Denied::Forbidden`] if none of the caller's selectors gives access to a key.
    pub fn check_any_key(&self) -> Result<(), Denied> {
        require(self.any_selector(|selector| selector.has_keys(KeyAccess::ANY)), || {
            "this user may not read or write any key".to_owned()
        })
    }

    /// Checks that the caller may use the Redis command `command` on a key.
    ///
    /// # Errors
    /// [`Denied::Forbidden`] if the command is disabled on this node, or no single selector allows both the
    /// command and this access to the key.
    pub fn check_key(&self, command: &str, access: KeyAccess, key: &Key) -> Result<(), Denied> {
        self.check(command, "this key", |selector| selector.allows_stored_key(access, key))
    }

    /// Checks that the caller may use the Redis command `command` on every key that begins with `prefix`.
    ///
    /// # Errors
    /// [`Denied::Forbidden`] if the command is disabled on this node, or no single selector allows both the
    /// command and this access to the whole prefix.
    pub fn check_prefix(
        &self,
        command: &str,
        access: KeyAccess,
        namespace: NamespaceId,
        prefix: &[u8],
    ) -> Result<(), Denied> {
        self.check(command, "all of these keys", |selector| selector.allows_prefix(access, namespace, prefix))
    }

    /// Checks every key access of a state machine command. For a conditional command (`Branch`), this
    /// includes the compared keys and the commands of both branches.
    ///
    /// As in Redis, a write that reveals the old value also needs permission to read the key.
    ///
    /// # Errors
    /// [`Denied::Forbidden`] if [`Self::check_key`] fails for one of the keys. A command other than a
    /// branch, get, set, delete, increment, append, touch or persist is forbidden unless the user is
    /// unrestricted.
    pub fn check_command(&self, command: &Command) -> Result<(), Denied> {
        let name = match command {
            _ if self.may_run_anything() => return Ok(()),
            Command::Branch(_) => {
                for (key, _) in command.compared() {
                    self.check_key("get", KeyAccess::READ, key)?;
                }
                return command.nested().try_for_each(|nested| self.check_command(nested));
            }
            Command::Get(_) => "get",
            Command::Set(_) => "set",
            Command::Delete(_) => "del",
            Command::Incr(_) => "incrby",
            Command::Append(_) => "append",
            Command::Touch(_) => "expire",
            Command::Persist(_) => "persist",
            _ if self.is_unrestricted() => return Ok(()),
            _ => return Err(Denied::Forbidden("this operation needs a user without restrictions".into())),
        };

        for (key, access) in command.own_keys() {
            let access = match access {
                Access::Reads => KeyAccess::READ,
                Access::Writes => KeyAccess::WRITE,
                Access::Both => KeyAccess::BOTH,
            };
            self.check_key(name, access, key)?;
        }

        Ok(())
    }

    fn check(&self, name: &str, keys: &str, allows_keys: impl Fn(&Selector) -> bool) -> Result<(), Denied> {
        require(!self.is_disabled(name.as_bytes()), || {
            format!("`{name}` is disabled on this node (--disabled-commands)")
        })?;
        let is_allowed = self.is_unrestricted()
            || command_info::by_name(name).is_some_and(|command| {
                self.any_selector(|selector| selector.allows_command(command, None) && allows_keys(selector))
            });
        require(is_allowed, || format!("this user may not run `{name}` on {keys}"))
    }
}

pub(crate) fn is_among(names: &[String], command: &[u8]) -> bool {
    names.iter().any(|name| name.as_bytes().eq_ignore_ascii_case(command))
}

fn require(is_allowed: bool, reason: impl FnOnce() -> String) -> Result<(), Denied> {
    if is_allowed { Ok(()) } else { Err(Denied::Forbidden(reason().into())) }
}
