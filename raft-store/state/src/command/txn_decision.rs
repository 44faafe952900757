//! The coordinator group's steps of two-phase commit: `decide`, `resolve` and `forget`.

use quorate_base::GroupId;
use quorate_base::codec::{DecodeError, Decoder, put_value};
use serde::{Deserialize, Serialize};

use super::{CommandCodec, CommandKind, Rejection, Reply, Txn, TxnId};
use crate::map::TtlMap;

/// Commit a cross-group transaction whose other participants are prepared. This group's commands and the
/// commit record are applied atomically. The reply is that of [`Txn`]. A rejection leaves the transaction
/// undecided.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decide {
    /// The transaction ID.
    pub id: TxnId,
    /// This group's time in ms from before the first participant was prepared. An earlier time is safe. The
    /// command is rejected with [`Rejection::Aborted`] if it is too far in the past.
    pub start_ms: u64,
    /// The prepared participant groups.
    pub participants: Vec<GroupId>,
    /// Whether the groups are prepared in ascending order; see [`Prepare`](super::Prepare).
    pub in_order: bool,
    /// The commands on this group's keys.
    pub txn: Txn,
}

impl CommandKind for Decide {
    const TAG: u8 = 21;
    const NAME: &str = "decide";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        map.txns.check_can_commit(self.id, self.start_ms, map.time_ms())?;
        let reply = self.txn.apply(map)?;
        // This is the commit point. The record is written in the same log entry as the commands, so both take
        // effect or neither does.
        map.txns.record_commit(self.id, &self.participants, &map.keyspace);
        Ok(reply)
    }
}

impl CommandCodec for Decide {
    fn put(&self, out: &mut Vec<u8>) {
        put_value(out, &(self.id, self.start_ms, &self.participants, self.in_order));
        self.txn.put(out);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let (id, start_ms, participants, in_order) = input.value()?;
        Ok(Self { id, start_ms, participants, in_order, txn: Txn::read(input)? })
    }
}

/// Query whether a transaction committed. The reply is [`Reply::Decided`]. An undecided transaction is
/// aborted, so a later [`Decide`] is rejected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resolve {
    /// The transaction ID.
    pub id: TxnId,
}

impl CommandKind for Resolve {
    const TAG: u8 = 22;
    const NAME: &str = "resolve";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        map.txns.resolve(self.id, map.time_ms()).map(Reply::Decided)
    }
}

/// Delete the commit records of transactions that all participants have finished.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forget {
    /// The IDs of the transactions whose commit records are deleted.
    pub ids: Vec<TxnId>,
}

impl CommandKind for Forget {
    const TAG: u8 = 23;
    const NAME: &str = "forget";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        map.txns.forget_decisions(&self.ids);
        Ok(Reply::Done)
    }
}
