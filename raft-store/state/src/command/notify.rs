//! `notify`: carries the keyspace events of a dry run to the transaction that commits its result.
//!
//! A script runs as a *dry run*, on a copy of its keys on one node, and the commit may then write only the
//! resulting values. Those writes would emit the wrong events, such as `set` for an `INCR`. The commit
//! therefore includes the original events in this command.

use std::borrow::Cow;

use quorate_primitives::key::Key;
use serde::{Deserialize, Serialize};

use super::{Access, Rejection, ReplicatedCommand, Reply};
use crate::map::{EventClass, TtlMap};

/// Names the keyspace events of a key. The enclosing [`Txn`](super::Txn) emits them in place of the events of
/// its other commands on that key. The command changes nothing, and the reply is [`Reply::Done`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notify {
    /// The key that the events are about.
    pub key: Key,
    /// The class and name of each event, in order. It is empty for a change that has no event.
    pub events: Vec<(EventClass, Cow<'static, str>)>,
}

impl ReplicatedCommand for Notify {
    const TAG: u8 = 74;
    const NAME: &str = "notify";

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.key, Access::Reads)), None]
    }

    fn bytes(&self) -> usize {
        self.events.iter().map(|(_, name)| name.len()).sum()
    }

    fn apply(&self, _map: &mut TtlMap) -> Result<Reply, Rejection> {
        Ok(Reply::Done)
    }
}
