//! `next-version`: gives a transaction its position in the commit order. The Redis server adds this command
//! to a transaction that publishes Pub/Sub messages, and uses the returned version to deliver the messages
//! in commit order.

use quorate_primitives::key::Key;
use serde::{Deserialize, Serialize};

use super::{Access, Condition, Rejection, ReplicatedCommand, Reply};
use crate::map::{KeyLocation, TtlMap};

/// Take a new version from the group's counter, and return it as [`Reply::Length`]. No key changes.
///
/// Of two transactions that write a common key, the later one gets the higher version from the key's group,
/// even if it deletes the key or leaves it unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NextVersion {
    /// A key of the transaction, which selects the group.
    pub key: Key,
}

impl ReplicatedCommand for NextVersion {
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
