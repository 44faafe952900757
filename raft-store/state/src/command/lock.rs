//! `acquire-lock` and `release-lock`: distributed locks with fencing tokens.
//!
//! A lock is an ordinary key with an expiry time, whose value is a [`LockValue`]. The owner is compared when
//! the command is applied, so a client needs no read before it.

use bytes::Bytes;
use quorate_primitives::key::Key;
use quorate_primitives::limits::LOCK_VALUE_BYTES_MAX;
use quorate_primitives::mutant;
use serde::{Deserialize, Serialize};

use super::{
    Access, Command, Condition, Content, Delete, Expiry, Growth, Rejection, ReplicatedCommand, Reply, Set,
    Touch, Written,
};
use crate::map::{FoundRecord, KeyLocation, TtlMap};

/// The value of a lock's key. It is stored as JSON, because clients read it in scripts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockValue {
    /// The current owner.
    pub owner: String,
    /// The fencing token: the version with which this owner created the key.
    pub fence: u64,
}

impl LockValue {
    /// Parses the value of a lock's key.
    ///
    /// # Errors
    /// If a client has written another value to the key.
    pub fn parse(value: &[u8]) -> Result<Self, Rejection> {
        serde_json::from_slice(value).map_err(|_| not_a_lock())
    }

    pub(super) fn encode(&self) -> Bytes {
        serde_json::to_vec(self).expect("a string and a number are valid JSON").into()
    }

    pub(crate) fn of(found: &FoundRecord<'_>) -> Result<Self, Rejection> {
        // No lock's value is this long. Without this check, every replica would parse a client's value of
        // any size as JSON.
        if found.uncompressed_len() > LOCK_VALUE_BYTES_MAX as u64 {
            return Err(not_a_lock());
        }
        Self::parse(&found.uncompressed()?)
    }
}

/// The lock and fencing token that guard a write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    /// The key of the lock.
    pub lock: Key,
    /// The fencing token issued with the lock.
    pub number: u64,
}

impl Fence {
    /// Compares this fencing token with `current`, the token of the lock's present owner. `current` is
    /// `None` if the lock is free.
    ///
    /// # Errors
    /// [`Rejection::StaleFence`] unless the two tokens are equal.
    pub fn check(&self, current: Option<u64>) -> Result<(), Rejection> {
        if current.is_some_and(|current| current == self.number || mutant!(TrustFences)) {
            Ok(())
        } else {
            Err(Rejection::StaleFence { fence: self.number })
        }
    }
}

fn not_a_lock() -> Rejection {
    Rejection::InvalidArgument("the lock's key contains a value that is not a lock".into())
}

fn ttl_above_maximum(ttl_ms: u64, max_ms: u64) -> Rejection {
    let reason = format!(
        "the lock's TTL of {ttl_ms} ms exceeds the namespace's maximum TTL of {max_ms} ms; request a shorter \
         TTL, or raise the namespace's --ttl-max"
    );
    Rejection::InvalidArgument(reason.into())
}

/// Acquire a free lock, or restart its TTL for its current owner. The reply is [`Reply::Written`] with the
/// lock's value. If another owner has the lock, the reply is [`Reply::Found`] with its entry, and if the lock
/// is [reserved](Self::is_reserved), without one.
///
/// The owner relies on the TTL that it has requested, so the lock gets exactly that TTL. A TTL above the
/// namespace's maximum is rejected with [`Rejection::InvalidArgument`], and an existing lock stays as it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcquireLock {
    /// The key of the lock.
    pub key: Key,
    /// The requesting owner.
    pub owner: String,
    /// The time to live from now on, in milliseconds of group time.
    pub ttl_ms: u64,
    /// Whether the client's node waits and tries again if this attempt does not get the lock. That result is
    /// then not stored for an idempotency key. The node clears this flag for its last attempt.
    pub waits: bool,
    /// Whether the lock is reserved for another waiter, so that this command must not acquire it even if it
    /// is free. The leader sets this from the lock's queue, which is in its memory only.
    pub is_reserved: bool,
}

impl AcquireLock {
    /// Creates an attempt that does not wait.
    pub fn new(key: Key, owner: String, ttl_ms: u64) -> Self {
        Self { key, owner, ttl_ms, waits: false, is_reserved: false }
    }

    /// Checks the TTL against the namespace's maximum.
    ///
    /// # Errors
    /// [`Rejection::InvalidArgument`] if it is longer.
    pub fn check_ttl(&self, map: &TtlMap) -> Result<(), Rejection> {
        match map.keyspace.ttl_max_ms(KeyLocation::of(&self.key)) {
            Some(max_ms) if self.ttl_ms > max_ms => Err(ttl_above_maximum(self.ttl_ms, max_ms)),
            _ => Ok(()),
        }
    }
}

impl TtlMap {
    /// Returns the owner of the lock with this key, or `None` if it is free.
    ///
    /// # Errors
    /// If the group does not own the key's slot, or the key contains something other than a lock.
    pub fn lock_owner(&self, lock: &Key) -> Result<Option<String>, Rejection> {
        let found = self.admit_string(KeyLocation::of(lock), Condition::None)?;
        found.map(|found| Ok(LockValue::of(&found)?.owner)).transpose()
    }

    /// Returns whether `owner` has the lock with this key.
    pub(super) fn is_lock_owner(&self, lock: &Key, owner: &str) -> bool {
        self.lock_owner(lock).is_ok_and(|current| current.as_deref() == Some(owner))
    }
}

impl ReplicatedCommand for AcquireLock {
    const TAG: u8 = 120;
    const NAME: &str = "acquire-lock";

    /// A renewal stores nothing and a new lock stores data, but only the map shows which of the two this
    /// is. [`Command::growth_on`] has the map, and distinguishes them.
    fn growth(&self) -> Growth {
        Growth::Metadata
    }

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.key, Access::Writes)), None]
    }

    fn bytes(&self) -> usize {
        self.owner.len()
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let found = map.admit_string(KeyLocation::of(&self.key), Condition::None)?;

        // The TTL is checked before the owner, so that no client waits for a lock that it cannot get.
        self.check_ttl(map)?;

        let key = self.key.clone();
        let (command, value) = match found {
            None if self.is_reserved => return Ok(Reply::Found(None)),
            None => {
                // The fencing token is the version that this write gets. The versions of a slot only grow,
                // even if it migrates, so the token is higher than that of every earlier owner.
                let value = LockValue { owner: self.owner.clone(), fence: map.version() + 1 }.encode();
                // The condition marks the key as a lock; see `map/locks.rs`.
                let condition = Condition::Absent;
                let expiry = Expiry::AfterMs(self.ttl_ms);
                let set = Set { key, value: value.clone(), content: Content::Json, expiry, condition };
                (Command::Set(set), value)
            }
            Some(found) => {
                let current = LockValue::of(&found)?;
                if current.owner != self.owner {
                    return Ok(Reply::Found(Some(Box::new(found.to_entry()))));
                }
                (
                    Command::Touch(Touch { key, ttl_ms: self.ttl_ms, condition: Condition::None }),
                    current.encode(),
                )
            }
        };

        Ok(match command.apply(None, map) {
            Reply::Written(written) => Reply::Written(Written { value: Some(value), ..written }),
            rejected => rejected,
        })
    }
}

/// Release a lock if this owner has it. The reply is [`Reply::Deleted`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseLock {
    /// The key of the lock.
    pub key: Key,
    /// The requesting owner.
    pub owner: String,
}

impl ReplicatedCommand for ReleaseLock {
    const TAG: u8 = 121;
    const NAME: &str = "release-lock";

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.key, Access::Writes)), None]
    }

    fn bytes(&self) -> usize {
        self.owner.len()
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let found = map.admit_string(KeyLocation::of(&self.key), Condition::None)?;
        let current = found.as_ref().map(LockValue::of).transpose()?;
        if current.is_none_or(|current| current.owner != self.owner) {
            return Ok(Reply::Deleted { deleted: false, version: map.version() });
        }
        Ok(Command::Delete(Delete { key: self.key.clone(), condition: Condition::None }).apply(None, map))
    }
}

impl Command {
    /// Like [`Self::growth`], but looks at the map to distinguish the renewal of a lock from a new lock.
    /// The leader uses this to admit commands, so an owner can renew its lock when memory is full, but
    /// cannot acquire another.
    pub fn growth_on(&self, map: &TtlMap) -> Growth {
        let own = |command: &Self| match command {
            Self::AcquireLock(lock) if map.meets(&lock.key, Condition::Present) => Growth::None,
            Self::AcquireLock(_) => Growth::Data,
            other => other.own_growth(),
        };
        self.nested().map(own).fold(own(self), Growth::max)
    }
}

#[cfg(test)]
mod tests {
    use quorate_primitives::time::GroupTime;

    use super::*;
    use crate::command::arbitrary::packed;
    use crate::map::{DryRun, TtlPolicies};

    fn key() -> Key {
        Key::new(0, b"lock:job").unwrap()
    }

    fn acquire(owner: &str) -> Command {
        Command::AcquireLock(AcquireLock::new(key(), owner.to_owned(), 100))
    }

    fn release(owner: &str) -> Command {
        Command::ReleaseLock(ReleaseLock { key: key(), owner: owner.to_owned() })
    }

    fn apply(map: &mut TtlMap, time_ms: u64, command: Command) -> Reply {
        let reply = map.apply(&packed(time_ms, 0, &[command])).unwrap().replies.remove(0);
        assert_eq!(map.validate(), Ok(()));
        reply
    }

    /// Returns the fencing token, or `None` if another owner has the lock.
    fn fence(map: &mut TtlMap, time_ms: u64, owner: &str) -> Option<u64> {
        match apply(map, time_ms, acquire(owner)) {
            Reply::Written(written) => Some(LockValue::parse(&written.value.unwrap()).unwrap().fence),
            Reply::Found(Some(_)) => None,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn each_owner_gets_a_greater_fencing_token() {
        let mut map = TtlMap::owning_all();
        let first = fence(&mut map, 1, "a\"").unwrap();
        assert_eq!(fence(&mut map, 50, "a\""), Some(first), "a renewal keeps the token");
        assert_eq!(fence(&mut map, 149, "b"), None, "the renewal has restarted the TTL");
        let second = fence(&mut map, 150, "b").unwrap();
        assert!(matches!(apply(&mut map, 151, release("a\"")), Reply::Deleted { deleted: false, .. }));
        assert!(matches!(apply(&mut map, 151, release("b")), Reply::Deleted { deleted: true, .. }));
        let third = fence(&mut map, 151, "b").unwrap();
        assert!(first < second && second < third, "{first}, {second}, {third}");
    }

    #[test]
    fn reserved_lock_is_not_acquired_but_can_be_renewed() {
        let mut map = TtlMap::owning_all();
        let reserved = AcquireLock { is_reserved: true, ..AcquireLock::new(key(), "a".to_owned(), 100) };
        assert_eq!(apply(&mut map, 1, Command::AcquireLock(reserved.clone())), Reply::Found(None));
        assert_eq!(map.lock_owner(&key()), Ok(None));

        fence(&mut map, 1, "a");
        assert!(matches!(apply(&mut map, 2, Command::AcquireLock(reserved)), Reply::Written(_)));
    }

    #[test]
    fn other_values_are_neither_acquired_nor_released() {
        let mut map = TtlMap::owning_all();
        let value = Bytes::from_static(b"{}");
        let set = Set {
            key: key(),
            value,
            content: Content::Json,
            expiry: Expiry::Never,
            condition: Condition::None,
        };
        apply(&mut map, 1, Command::Set(set));
        for command in [acquire("a"), release("a")] {
            assert_eq!(apply(&mut map, 1, command), Reply::Rejected(not_a_lock()));
        }
    }

    #[test]
    fn value_above_the_size_of_any_lock_is_not_parsed() {
        for (bytes, owner) in
            [(LOCK_VALUE_BYTES_MAX, Ok(Some("a".to_owned()))), (LOCK_VALUE_BYTES_MAX + 1, Err(not_a_lock()))]
        {
            // The spaces after the object leave the JSON valid.
            let value = format!("{:bytes$}", r#"{"owner": "a", "fence": 1}"#).into();
            let (content, expiry, condition) = (Content::Json, Expiry::Never, Condition::None);

            let mut map = TtlMap::owning_all();
            apply(&mut map, 1, Command::Set(Set { key: key(), value, content, expiry, condition }));
            assert_eq!(map.lock_owner(&key()), owner);
        }
    }

    #[test]
    fn only_a_new_lock_needs_memory() {
        let mut map = TtlMap::owning_all();
        assert_eq!(acquire("a").growth_on(&map), Growth::Data);
        fence(&mut map, 1, "a");
        assert_eq!(acquire("a").growth_on(&map), Growth::None);
    }

    #[test]
    fn dry_run_issues_no_fencing_token() {
        let mut scratch = DryRun::new(GroupTime::from_ms(1), &TtlPolicies::default());
        scratch.add(&key(), None, GroupTime::from_ms(1));
        assert!(matches!(scratch.run(&acquire("a")), Reply::Rejected(_)));
        assert_eq!(scratch.commands(), []);
    }
}
