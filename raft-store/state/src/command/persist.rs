//! `persist`: remove the deadline of an existing key, so that it never expires. Like `touch`, it increases
//! the version and keeps the modification time, even if the key had no deadline.

use quorate_base::codec::{DecodeError, Decoder};
use quorate_base::key::Key;

use super::{Access, CommandKind, Condition, Rejection, Reply, key, put_key};
use crate::map::{KeyLocation, TtlMap};

/// Remove the deadline of an existing key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Persist {
    /// The key.
    pub key: Key,
    /// The precondition.
    pub condition: Condition,
}

impl CommandKind for Persist {
    const TAG: u8 = 4;
    const NAME: &str = "persist";

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.key, Access::Writes)), None]
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let at = KeyLocation::of(&self.key);
        let current = map.admit(at, self.condition)?.ok_or(Rejection::Missing)?.to_entry();
        map.set_deadline(at, current, None).map(Reply::Written)
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_key(out, &self.key);
        self.condition.put(out);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self { key: key(input)?, condition: Condition::read(input)? })
    }
}
