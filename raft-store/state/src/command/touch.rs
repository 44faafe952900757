//! `touch`: sets a new TTL on an existing key. The value, creation time and modification time are preserved.
//! The version increases, so that one ETag never refers to two different deadlines.

use quorate_base::codec::{DecodeError, Decoder, put_varint};
use quorate_base::key::Key;

use super::{Access, CommandKind, Condition, Expiry, Rejection, Reply, key, put_key};
use crate::map::{KeyLocation, TtlMap};

/// Set a new TTL on an existing key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Touch {
    /// The key.
    pub key: Key,
    /// The time to live from now on, in milliseconds of group time.
    pub ttl_ms: u64,
    /// The precondition.
    pub condition: Condition,
}

impl CommandKind for Touch {
    const TAG: u8 = 3;
    const NAME: &str = "touch";

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.key, Access::Writes)), None]
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let at = KeyLocation::of(&self.key);
        let current = map.admit(at, self.condition)?.ok_or(Rejection::Missing)?.to_entry();
        let deadline = Expiry::AfterMs(self.ttl_ms).deadline(map.time_ms(), current.deadline);
        map.set_deadline(at, current, deadline).map(Reply::Written)
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_key(out, &self.key);
        put_varint(out, self.ttl_ms);
        self.condition.put(out);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self { key: key(input)?, ttl_ms: input.varint()?, condition: Condition::read(input)? })
    }
}
