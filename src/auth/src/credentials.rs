//! The credentials that a node's configuration has, and those that it has lost.
//!
//! The cluster keeps a password that is missing from a node's configuration, because the cause may be an
//! unset variable, and removing the password of `default` would open the cluster. The operator may just as
//! well have meant to revoke it, so the node itself rejects it until the configuration has it again.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::password::Digest;
use crate::registry::UserRegistry;
use crate::user::{DEFAULT_USER, User};

/// The hash of a password, or `None` for the flag `nopass`.
type Credential = Option<Digest>;

/// A set of credentials, by the name of their user.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credentials(BTreeMap<String, Vec<Credential>>);

impl Credentials {
    /// Returns the credentials of these users.
    pub fn of<'a>(users: impl IntoIterator<Item = &'a User>) -> Self {
        let mut all = Self::default();
        for user in users {
            for credential in credentials_of(user) {
                all.insert(user.name(), credential);
            }
        }
        all
    }

    /// Returns whether there are none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the names of the users.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// Returns `user` without these credentials.
    pub(crate) fn remove_from(&self, mut user: User) -> User {
        if let Some(credentials) = self.0.get(user.name()) {
            user.remove_credentials(credentials);
        }
        user
    }

    fn contains(&self, name: &str, credential: Credential) -> bool {
        self.0.get(name).is_some_and(|credentials| credentials.contains(&credential))
    }

    fn insert(&mut self, name: &str, credential: Credential) {
        if !self.contains(name, credential) {
            self.0.entry(name.to_owned()).or_default().push(credential);
        }
    }

    fn extend(&mut self, other: &Self) {
        for (name, credentials) in &other.0 {
            for credential in credentials {
                self.insert(name, *credential);
            }
        }
    }

    fn retain(&mut self, keeps: impl Fn(&str, Credential) -> bool) {
        self.0.retain(|name, credentials| {
            credentials.retain(|credential| keeps(name, *credential));
            !credentials.is_empty()
        });
    }
}

fn credentials_of(user: &User) -> impl Iterator<Item = Credential> {
    // The flag `nopass` of `default` cannot be lost, because an empty configuration has it too.
    let nopass = (user.accepts_any_password() && user.name() != DEFAULT_USER).then_some(None);
    user.passwords().iter().copied().map(Some).chain(nopass)
}

/// Tracks the credentials of one node's configuration through its changes.
#[derive(Debug, Clone, Default)]
pub struct ConfiguredCredentials {
    /// The credentials of the configured users that are `on`.
    granted: Credentials,
    /// The credentials of the configured users that are `off`.
    disabled: Credentials,
    /// The credentials that an earlier configuration granted, and the present one does not.
    lost: Credentials,
}

impl ConfiguredCredentials {
    /// Adds credentials that an earlier configuration has granted, such as a stored [`Self::record`].
    pub fn remember(&mut self, earlier: &Credentials) {
        self.lost.extend(earlier);
        self.lost.retain(|name, credential| !self.granted.contains(name, credential));
    }

    /// Replaces the configured users.
    pub fn configure(&mut self, users: &[User]) {
        let granted = Credentials::of(users.iter().filter(|user| user.is_enabled()));
        let earlier = std::mem::replace(&mut self.granted, granted);
        self.disabled = Credentials::of(users.iter().filter(|user| !user.is_enabled()));
        self.remember(&earlier);
    }

    /// Forgets each lost credential whose loss the cluster has applied, so that an administrator can grant
    /// it again. `registry` must be current.
    pub fn forget_revoked(&mut self, registry: &UserRegistry) {
        self.lost.retain(|name, credential| {
            registry.get(name).is_some_and(|stored| {
                let is_off_in_both = !stored.is_enabled() && self.disabled.contains(name, credential);
                !is_off_in_both && credentials_of(stored).any(|other| other == credential)
            })
        });
    }

    /// Returns the credentials that the node must reject.
    pub fn lost(&self) -> &Credentials {
        &self.lost
    }

    /// Returns `user` as `ACL SAVE` writes it, or `None` if all its credentials are lost. A lost credential
    /// would otherwise return to the configuration.
    pub fn for_file(&self, user: User) -> Option<User> {
        let had_credentials = credentials_of(&user).next().is_some();
        let user = self.lost.remove_from(user);
        let has_credentials = credentials_of(&user).next().is_some();
        (has_credentials == had_credentials).then_some(user)
    }

    /// Returns the credentials that the node's next start must [remember](Self::remember).
    pub fn record(&self) -> Credentials {
        let mut record = self.granted.clone();
        record.extend(&self.lost);
        record
    }
}
