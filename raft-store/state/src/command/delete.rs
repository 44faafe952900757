//! `delete`: removes a key. A missing key is not an error.

use quorate_base::codec::{DecodeError, Decoder};
use quorate_base::key::Key;

use super::{Access, CommandKind, Condition, Rejection, Reply, key, put_key};
use crate::map::{KeyLocation, TtlMap};

/// Remove a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delete {
    /// The key.
    pub key: Key,
    /// The precondition.
    pub condition: Condition,
}

impl CommandKind for Delete {
    const TAG: u8 = 2;
    const NAME: &str = "delete";

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.key, Access::Writes)), None]
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let at = KeyLocation::of(&self.key);
        let deleted = map.admit(at, self.condition)?.is_some();
        if deleted {
            map.delete(at);
        } else {
            map.revoke_fill_lease(at);
        }
        Ok(Reply::Deleted { deleted, version: map.version() })
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_key(out, &self.key);
        self.condition.put(out);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self { key: key(input)?, condition: Condition::read(input)? })
    }
}
