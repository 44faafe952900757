//! The commands of a cross-group commit that concern its outcome: `resolve`, `abort` and `forget`.
//!
//! A cross-group transaction has committed once all of its *participants* (the groups of its keys) have
//! prepared it. Normally its *coordinator*, the node that drives it, then notifies them. If that
//! notification does not arrive, a *resolver* finds the outcome by sending `resolve` to every participant.
//! A group keeps a record of each commit for such queries, until `forget` deletes it.

use serde::{Deserialize, Serialize};

use super::{Rejection, ReplicatedCommand, Reply, TxnId};
use crate::map::TtlMap;

/// Query the state of a transaction in this group.
///
/// - [`Reply::Done`]: it is prepared here, so its outcome depends on the other participants. [`Abort`] fails
///   from now on.
/// - `Reply::Decided(true)`: it has committed.
/// - `Reply::Decided(false)`: it is not prepared here, and from now on it never will be.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resolve {
    /// The transaction ID.
    pub id: TxnId,
}

impl ReplicatedCommand for Resolve {
    const TAG: u8 = 22;
    const NAME: &str = "resolve";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        Ok(map.txns.resolve(self.id, map.time_ms())?.map_or(Reply::Done, Reply::Decided))
    }
}

/// Abort a transaction although all of its participants may have prepared it. Only its coordinator may send
/// this, and only if it has not reported a commit.
///
/// - `Reply::Decided(false)`: the transaction is aborted. No [`Resolve`] has found it prepared here, so no
///   resolver can commit it.
/// - [`Reply::Done`]: nothing has changed, and the transaction may have committed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Abort {
    /// The transaction ID.
    pub id: TxnId,
}

impl ReplicatedCommand for Abort {
    const TAG: u8 = 124;
    const NAME: &str = "abort";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        if !map.txns.can_abort(self.id) {
            return Ok(Reply::Done);
        }
        map.finish_txn(self.id, false);
        Ok(Reply::Decided(false))
    }
}

/// Delete the commit records of transactions that all participants have finished.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forget {
    /// The IDs of the transactions whose commit records are deleted.
    pub ids: Vec<TxnId>,
}

impl ReplicatedCommand for Forget {
    const TAG: u8 = 23;
    const NAME: &str = "forget";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        map.txns.forget_decisions(&self.ids);
        Ok(Reply::Done)
    }
}
