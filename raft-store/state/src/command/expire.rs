//! The commands that change TTLs: `expire` and `expire-at` (like Redis's `PEXPIRE` and `PEXPIREAT`), `touch`
//! and `persist`.
//!
//! Changing a key's expiry time preserves its value, creation time and modification time. The version always
//! increases, so that one ETag never refers to two different expiry times.

use quorate_primitives::key::Key;
use quorate_primitives::time::{GroupTime, UnixTime};
use serde::{Deserialize, Serialize};

use super::{Access, Condition, Expiry, Rejection, ReplicatedCommand, Reply};
use crate::map::{KeyLocation, TtlMap};

/// Give an existing key a new expiry time. The reply is [`Reply::Written`], or [`Reply::Deleted`] if the key
/// expires at once. The command may be rejected with [`Rejection::Missing`] or
/// [`Rejection::ConditionNotMet`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expire {
    /// The key.
    pub key: Key,
    /// The time to live from now on, in milliseconds of group time; 0 deletes the key.
    pub ttl_ms: u64,
    /// The condition on the current expiry time.
    pub only: ExpireCondition,
}

impl ReplicatedCommand for Expire {
    const TAG: u8 = 10;
    const NAME: &str = "expire";

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.key, Access::Writes)), None]
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let at = KeyLocation::of(&self.key);
        let current = map.admit(at, Condition::None)?.ok_or(Rejection::Missing)?.to_entry();
        let expiry_time = Expiry::AfterMs(self.ttl_ms).expiry_time(map.time_ms(), current.expiry_time);
        if !self.only.allows(current.expiry_time, expiry_time) {
            return Err(Rejection::ConditionNotMet);
        }
        if self.ttl_ms == 0 {
            map.keyspace.delete(at);
            return Ok(Reply::Deleted { deleted: true, version: map.version() });
        }
        map.set_expiry_time(at, current, expiry_time).map(Reply::Written)
    }
}

/// Like [`Expire`], for a Unix time. The wall clock in the log converts it to group time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpireAt {
    /// The key.
    pub key: Key,
    /// The Unix time at which the key expires. A time that has passed deletes the key.
    pub at_ms: UnixTime,
    /// The condition on the current expiry time.
    pub only: ExpireCondition,
}

impl ReplicatedCommand for ExpireAt {
    const TAG: u8 = 41;
    const NAME: &str = "expire-at";

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.key, Access::Writes)), None]
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let ttl_ms = self.at_ms.ms_since(map.wall_ms());
        Expire { key: self.key.clone(), ttl_ms, only: self.only }.apply(map)
    }
}

/// The condition under which a new expiry time replaces the current one. A key without an expiry time counts
/// as expiring later than any other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum ExpireCondition {
    /// The expiry time is always replaced.
    #[default]
    Always,
    /// The key has no expiry time (`NX`).
    WithoutExpiryTime,
    /// The key has an expiry time (`XX`).
    WithExpiryTime,
    /// The new expiry time is later (`GT`).
    Later,
    /// The new expiry time is sooner (`LT`).
    Sooner,
    /// The key has an expiry time, and the new one is sooner (`XX` with `LT`).
    SoonerThanExisting,
}

impl ExpireCondition {
    fn allows(self, current: Option<GroupTime>, new: Option<GroupTime>) -> bool {
        let never = |expiry_time: Option<GroupTime>| expiry_time.unwrap_or(GroupTime::MAX);
        match self {
            Self::Always => true,
            Self::WithoutExpiryTime => current.is_none(),
            Self::WithExpiryTime => current.is_some(),
            Self::Later => never(new) > never(current),
            Self::Sooner => never(new) < never(current),
            Self::SoonerThanExisting => current.is_some() && never(new) < never(current),
        }
    }
}

/// Remove the expiry time of an existing key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Persist {
    /// The key.
    pub key: Key,
    /// The precondition.
    pub condition: Condition,
}

impl ReplicatedCommand for Persist {
    const TAG: u8 = 4;
    const NAME: &str = "persist";

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.key, Access::Writes)), None]
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let at = KeyLocation::of(&self.key);
        let current = map.admit(at, self.condition)?.ok_or(Rejection::Missing)?.to_entry();
        map.set_expiry_time(at, current, None).map(Reply::Written)
    }
}

/// Set a new TTL on an existing key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Touch {
    /// The key.
    pub key: Key,
    /// The time to live from now on, in milliseconds of group time.
    pub ttl_ms: u64,
    /// The precondition.
    pub condition: Condition,
}

impl ReplicatedCommand for Touch {
    const TAG: u8 = 3;
    const NAME: &str = "touch";

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.key, Access::Writes)), None]
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let at = KeyLocation::of(&self.key);
        let current = map.admit(at, self.condition)?.ok_or(Rejection::Missing)?.to_entry();
        let expiry_time = Expiry::AfterMs(self.ttl_ms).expiry_time(map.time_ms(), current.expiry_time);
        map.set_expiry_time(at, current, expiry_time).map(Reply::Written)
    }
}
