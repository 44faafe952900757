//! `expire`: conditionally sets the TTL of an existing key, like Redis's `PEXPIRE`. The value, creation time
//! and modification time are preserved. The version increases.

use quorate_base::codec::{DecodeError, Decoder, put_varint};
use quorate_base::key::Key;

use super::{Access, CommandKind, Condition, Expiry, Rejection, Reply, key, put_key};
use crate::map::{KeyLocation, TtlMap};

/// Give an existing key a new deadline. The reply is [`Reply::Written`], or [`Reply::Deleted`] if the key
/// expires at once. The command may be rejected with [`Rejection::Missing`] or [`Rejection::ConditionNotMet`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expire {
    /// The key.
    pub key: Key,
    /// The time to live from now on, in milliseconds of group time; 0 deletes the key.
    pub ttl_ms: u64,
    /// The condition on the current deadline.
    pub only: ExpireCondition,
}

impl CommandKind for Expire {
    const TAG: u8 = 10;
    const NAME: &str = "expire";

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.key, Access::Writes)), None]
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let at = KeyLocation::of(&self.key);
        let current = map.admit(at, Condition::None)?.ok_or(Rejection::Missing)?.to_entry();
        let deadline = Expiry::AfterMs(self.ttl_ms).deadline(map.time_ms(), current.deadline);
        if !self.only.allows(current.deadline, deadline) {
            return Err(Rejection::ConditionNotMet);
        }
        if self.ttl_ms == 0 {
            map.delete(at);
            return Ok(Reply::Deleted { deleted: true, version: map.version() });
        }
        map.set_deadline(at, current, deadline).map(Reply::Written)
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_key(out, &self.key);
        put_varint(out, self.ttl_ms);
        out.push(self.only as u8);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self { key: key(input)?, ttl_ms: input.varint()?, only: ExpireCondition::read(input)? })
    }
}

/// The condition under which a new deadline replaces the current one. A key without a deadline counts as
/// expiring later than any other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ExpireCondition {
    /// The deadline is always replaced.
    #[default]
    Always,
    /// The key has no deadline (`NX`).
    WithoutDeadline,
    /// The key has a deadline (`XX`).
    WithDeadline,
    /// The new deadline is later (`GT`).
    Later,
    /// The new deadline is sooner (`LT`).
    Sooner,
    /// The key has a deadline, and the new one is sooner (`XX` with `LT`).
    SoonerThanExisting,
}

impl ExpireCondition {
    fn allows(self, current: Option<u64>, new: Option<u64>) -> bool {
        let never = |deadline: Option<u64>| deadline.unwrap_or(u64::MAX);
        match self {
            Self::Always => true,
            Self::WithoutDeadline => current.is_none(),
            Self::WithDeadline => current.is_some(),
            Self::Later => never(new) > never(current),
            Self::Sooner => never(new) < never(current),
            Self::SoonerThanExisting => current.is_some() && never(new) < never(current),
        }
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(match input.u8()? {
            0 => Self::Always,
            1 => Self::WithoutDeadline,
            2 => Self::WithDeadline,
            3 => Self::Later,
            4 => Self::Sooner,
            5 => Self::SoonerThanExisting,
            value => return Err(DecodeError::Unknown { what: "expire condition", value: value.into() }),
        })
    }
}
