//! `next-version`: gives a transaction its position in the commit order.

use quorate_base::codec::{DecodeError, Decoder};
use quorate_base::key::Key;

use super::{Access, CommandCodec, CommandKind, Condition, Rejection, Reply, key, put_key};
use crate::map::{KeyLocation, TtlMap};

/// Take a new version from the group's counter, and return it as [`Reply::Length`]. No key changes.
///
/// Of two transactions that write a common key, the later one gets the higher version from the key's group, even
/// if it deletes the key or leaves it unchanged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NextVersion {
    /// A key of the transaction, which selects the group.
    pub key: Key,
}

impl CommandKind for NextVersion {
    const TAG: u8 = 72;
    const NAME: &str = "next-version";

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.key, Access::Reads)), None]
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        map.admit(KeyLocation::of(&self.key), Condition::None)?;
        let version = map.version() + 1;
        map.keyspace.skip_to_version(version);
        Ok(Reply::Length(version))
    }
}

impl CommandCodec for NextVersion {
    fn put(&self, out: &mut Vec<u8>) {
        put_key(out, &self.key);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self { key: key(input)? })
    }
}
