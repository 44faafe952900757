//! `verify`: marks the log entry after which every replica hashes its state.

use serde::{Deserialize, Serialize};

use super::{Rejection, ReplicatedCommand, Reply};
use crate::map::TtlMap;

/// Start a consistency check. The command does not change the map. Each replica notices it, takes a
/// point-in-time copy of its map after this log entry, and hashes that copy. The reply is [`Reply::Done`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verify {
    /// The random id under which replicas report their digests.
    pub id: u64,
}

impl ReplicatedCommand for Verify {
    const TAG: u8 = 40;
    const NAME: &str = "verify";
    const KEYED: bool = false;

    fn apply(&self, _map: &mut TtlMap) -> Result<Reply, Rejection> {
        Ok(Reply::Done)
    }
}
