//! The user registry: all users of a cluster, as stored in the meta group, and the rules for changing them.
//!
//! Changes are made on behalf of a calling user. The caller can grant only the rights (`admin`, `metrics`,
//! `replicate`) and namespaces that it holds, and cannot alter a user that holds more. Permissions for
//! commands, keys and channels are not compared: as in Redis, a user that may run `ACL SETUSER` may grant
//! any of them. A node also adds the users of its configuration when it starts: see `seed` and
//! `reconfigure`.
//!
//! A token is a user with a generated password. An expired token stays until a new user needs its name or
//! its space in the registry. It grants nothing, so any caller's change may then delete it.

use std::borrow::Cow;
use std::collections::BTreeMap;

use quorate_primitives::time::{GroupTime, UnixTime};
use serde::{Deserialize, Serialize};

use crate::credentials::Credentials;
use crate::limits::USERS_MAX;
use crate::user::{DEFAULT_USER, User};

/// All users, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserRegistry {
    /// The user `default` is stored here only once it has been changed.
    users: BTreeMap<String, User>,
    /// Whether the users of a node's configuration have been added.
    is_seeded: bool,
}

/// The reason why the registry cannot be changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RegistryError {
    /// The user would get more than the caller holds.
    #[error("this user cannot grant {0}, which it does not hold")]
    CannotGrant(String),
    /// The user holds more than the caller.
    #[error("this user cannot alter the user '{0}', who holds {1}")]
    HoldsMore(String, String),
    /// The user `default` always exists.
    #[error("The 'default' user cannot be removed")]
    RemovesDefault,
    /// The user limit has been reached.
    #[error("the limit of {USERS_MAX} users has been reached; delete unused users or tokens")]
    Full,
}

/// The two clocks that must agree before an expired token is deleted.
///
/// The wall clock is enough to refuse a token, but it can jump, and a deletion cannot be undone. The meta
/// group's time ignores such a jump.
#[derive(Debug, Clone, Copy)]
pub struct ExpiryClocks {
    /// This node's wall clock.
    pub wall_ms: UnixTime,
    /// The meta group's time, or `None` if this node does not know it yet. No token is deleted then.
    pub meta_time: Option<GroupTime>,
}

impl ExpiryClocks {
    fn is_past_expiry_of(self, user: &User) -> bool {
        let times = user.expires_meta_time.zip(self.meta_time);
        user.is_expired(self.wall_ms) && times.is_some_and(|(expires_ms, now_ms)| expires_ms <= now_ms)
    }
}

impl UserRegistry {
    /// Returns the stored users, which do not include an unchanged `default`.
    pub fn stored(&self) -> impl Iterator<Item = &User> {
        self.users.values()
    }

    /// Returns the users that belong in an ACL file. Users with an expiry time or a rate limit are left
    /// out: the file cannot express either, so loading it would lift these limits.
    pub fn for_file(&self) -> impl Iterator<Item = &User> {
        self.stored().filter(|user| user.expires_ms.is_none() && user.operations_per_second.is_none())
    }

    /// Returns a stored user.
    pub fn get(&self, name: &str) -> Option<&User> {
        self.users.get(name)
    }

    /// Returns all users, `default` included, in the order of their names.
    pub fn all(&self) -> Vec<User> {
        let mut users = self.users.clone();
        users.entry(DEFAULT_USER.to_owned()).or_insert_with(User::open_default);
        users.into_values().collect()
    }

    /// Returns a copy of the user `name`, to which `caller` can apply rules, or `None` if there is no such
    /// user. An unchanged `default` is returned without its rights, so that setting a password or `+@all`
    /// does not implicitly grant them.
    ///
    /// # Errors
    /// If the user holds more than `caller`. That is checked before any rule is applied, because the error
    /// of a rule such as `<password` would reveal whether the password is right.
    pub fn to_change(&self, caller: &User, name: &str) -> Result<Option<User>, RegistryError> {
        self.check_may_alter(caller, name)?;
        Ok(self.get(name).cloned().or_else(|| (name == DEFAULT_USER).then(User::redis_default)))
    }

    /// Prepares for a new user `name` by deleting an expired token, if necessary: the token with that name
    /// or, if the registry is full, the token that expired first.
    pub fn reclaim_for(&mut self, name: &str, now: ExpiryClocks) {
        match self.get(name) {
            Some(user) if now.is_past_expiry_of(user) => drop(self.users.remove(name)),
            None if self.users.len() >= USERS_MAX => drop(self.remove_first_expired(now)),
            _ => {}
        }
    }

    /// Deletes and returns the token that expired first, or returns `None` if no token has expired.
    pub fn remove_first_expired(&mut self, now: ExpiryClocks) -> Option<User> {
        let expired = self.stored().filter(|user| now.is_past_expiry_of(user));
        let name = expired.min_by_key(|user| user.expires_meta_time)?.name().to_owned();
        self.users.remove(&name)
    }

    /// Adds or replaces a user on behalf of `caller`.
    ///
    /// # Errors
    /// If the caller holds too little, or the registry is full. A full registry has the user nevertheless,
    /// and must be discarded.
    pub fn put(&mut self, caller: &User, user: User) -> Result<(), RegistryError> {
        self.check_may_alter(caller, user.name())?;
        if let Some(lacking) = caller.lacks_of(&user) {
            return Err(RegistryError::CannotGrant(lacking));
        }
        self.users.insert(user.name().to_owned(), user);
        if self.users.len() > USERS_MAX { Err(RegistryError::Full) } else { Ok(()) }
    }

    /// Removes a user on behalf of `caller`. Returns whether it was there.
    ///
    /// # Errors
    /// If the user is `default`, or holds more than the caller.
    pub fn remove(&mut self, caller: &User, name: &str) -> Result<bool, RegistryError> {
        if name == DEFAULT_USER {
            return Err(RegistryError::RemovesDefault);
        }
        self.check_may_alter(caller, name)?;
        Ok(self.users.remove(name).is_some())
    }

    /// Replaces the users [of a file](Self::for_file) with others, on behalf of `caller`. As in Redis, a file
    /// without `default` resets it, but only if that does not open it to everyone.
    ///
    /// # Errors
    /// If the caller may not make one of the changes. The registry must then be discarded.
    pub fn replace_all(
        &mut self,
        caller: &User,
        mut users: Vec<User>,
        now: ExpiryClocks,
    ) -> Result<(), RegistryError> {
        if let Some(stored) = self.get(DEFAULT_USER)
            && !users.iter().any(|user| user.name() == DEFAULT_USER)
        {
            users.push(if stored.is_open() { User::redis_default() } else { stored.clone() });
        }
        let mut dropped: Vec<String> = self.for_file().map(|user| user.name().to_owned()).collect();
        dropped.retain(|name| !users.iter().any(|user| user.name() == name));
        for name in dropped {
            self.remove(caller, &name)?;
        }
        for user in users {
            self.reclaim_for(user.name(), now);
            match self.get(user.name()) {
                // The selectors differ if a name belongs to another namespace now.
                Some(earlier) if self.agrees_with(&user) && earlier.selectors() == user.selectors() => {}
                Some(earlier) => self.put(caller, user.succeeding(earlier))?,
                None => self.put(caller, user)?,
            }
        }
        Ok(())
    }

    /// Adds the users of a node's configuration, unless the registry has been seeded before. No stored user
    /// is replaced. An unchanged `default` is added even after the first seeding, so that a password that
    /// is configured later does not leave the cluster open.
    pub fn seed(&mut self, users: &[User]) {
        let was_seeded = std::mem::replace(&mut self.is_seeded, true);
        for user in users.iter().filter(|user| !was_seeded || user.name() == DEFAULT_USER) {
            self.users.entry(user.name().to_owned()).or_insert_with(|| user.clone());
        }
    }

    /// Applies the edits to a node's `configured` users since its last start. `previous` has the
    /// [fingerprints](User::fingerprint) that they had at that start, and `is_alone` means that the cluster
    /// has only this node. In a larger cluster, a stored user is updated only if it still has its previous
    /// fingerprint, which means that nothing else has changed it since.
    ///
    /// The user `default` never loses its password in this way, because the cause may be a missing
    /// environment variable.
    pub fn reconfigure(&mut self, previous: &BTreeMap<String, String>, configured: &[User], is_alone: bool) {
        self.is_seeded |= !configured.is_empty();
        for user in configured {
            let stored = self.get(user.name());
            let before = previous.get(user.name());
            let is_default = user.name() == DEFAULT_USER;
            let opens = is_default && user.is_open() && stored.is_some_and(|stored| !stored.is_open());
            let closes = is_default && !user.is_open() && stored.is_none_or(User::is_open);
            let has_changed = before != Some(&user.fingerprint());
            let is_untouched = stored.map(User::fingerprint).as_ref() == before;
            let applies = if is_alone { has_changed || closes } else { has_changed && is_untouched };
            if applies && !opens && !self.agrees_with(user) {
                let user = stored.map_or_else(|| user.clone(), |earlier| user.clone().succeeding(earlier));
                self.users.insert(user.name().to_owned(), user);
            }
        }
    }

    /// Replaces the credentials that a node's configuration has `lost` with the passwords that it has now,
    /// also in users that were changed by other means. The node would otherwise accept neither.
    pub fn replace_lost(&mut self, lost: &Credentials, configured: &[User]) {
        for user in configured.iter().filter(|user| user.is_enabled() && !user.passwords().is_empty()) {
            let Some(stored) = self.users.get_mut(user.name()) else { continue };
            let mut replaced = lost.remove_from(stored.clone());
            if replaced.fingerprint() != stored.fingerprint() {
                replaced.add_passwords_of(user);
                *stored = replaced;
            }
        }
    }

    /// Removes the users that a node's configuration has dropped, under the same conditions as
    /// [`Self::reconfigure`]. `dropped` has their previous fingerprints, by name. The user `default` stays.
    pub fn remove_dropped(&mut self, dropped: &BTreeMap<String, String>, is_alone: bool) {
        self.users.retain(|name, user| {
            name == DEFAULT_USER
                || !dropped.get(name).is_some_and(|before| is_alone || *before == user.fingerprint())
        });
    }

    /// Returns whether the registry has a user with the same name and rules. Namespaces are compared by name.
    pub fn agrees_with(&self, user: &User) -> bool {
        self.get(user.name()).is_some_and(|stored| stored.describe(true) == user.describe(true))
    }

    fn check_may_alter(&self, caller: &User, name: &str) -> Result<(), RegistryError> {
        let user = match self.get(name) {
            Some(user) => Cow::Borrowed(user),
            None if name == DEFAULT_USER => Cow::Owned(User::open_default()),
            None => return Ok(()),
        };
        caller
            .lacks_of(&user)
            .map_or(Ok(()), |lacking| Err(RegistryError::HoldsMore(name.to_owned(), lacking)))
    }
}
