//! The steps of a cross-group commit that concern its records: `resolve` and `forget`.

use serde::{Deserialize, Serialize};

use super::{CommandKind, Rejection, Reply, TxnId};
use crate::map::TtlMap;

/// Query the state of a transaction in this group.
///
/// | Reply | Meaning |
/// |---|---|
/// | [`Reply::Done`] | It is prepared here, so its outcome depends on the other participants |
/// | `Reply::Decided(true)` | It has committed |
/// | `Reply::Decided(false)` | It is not prepared here, and from now on it never will be |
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
        Ok(map.txns.resolve(self.id, map.time_ms())?.map_or(Reply::Done, Reply::Decided))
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
