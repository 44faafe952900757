//! The cross-group transactions that this node is coordinating.
//!
//! If a transaction stays prepared for too long, a participant's leader *resolves* it: it queries all
//! participants, and commits or aborts accordingly. That query would abort a transaction that is merely
//! slow, and would keep the coordinator from aborting one whose participant is unavailable. A resolver
//! therefore leaves a transaction alone while any node reports it as active. Correctness does not depend on
//! these reports.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use parking_lot::Mutex;
use quorate_group::wire;
use quorate_primitives::NodeId;
use quorate_primitives::codec::{Decoder, put_value};
use quorate_state::command::TxnId;

use crate::limits::TXN_OVERDUE;
use crate::routing::Router;
use crate::rpc;

/// The ids of this node's active transactions.
#[derive(Debug, Clone, Default)]
pub struct ActiveTxns(Arc<Mutex<BTreeSet<TxnId>>>);

/// Keeps a transaction active until it is dropped.
#[derive(Debug)]
pub struct ActiveTxn {
    all: ActiveTxns,
    pub(super) id: TxnId,
}

impl Drop for ActiveTxn {
    fn drop(&mut self) {
        self.all.0.lock().remove(&self.id);
    }
}

impl ActiveTxns {
    /// Records that this node coordinates a transaction.
    pub fn begin(&self, id: TxnId) -> ActiveTxn {
        self.0.lock().insert(id);
        ActiveTxn { all: self.clone(), id }
    }

    pub(crate) fn contains(&self, id: TxnId) -> bool {
        self.0.lock().contains(&id)
    }

    /// Returns whether any node that responds is coordinating the transaction.
    pub(super) async fn has_coordinator(&self, id: TxnId, router: &Router) -> bool {
        if self.contains(id) {
            return true;
        }
        let Some(metadata) = router.metadata() else { return false };
        let mut queries = Vec::new();
        for &node in metadata.nodes.keys() {
            if node != router.id {
                queries.push(is_active_at(node, id, router));
            }
        }
        join_all(queries).await.contains(&true)
    }
}

async fn is_active_at(node: NodeId, id: TxnId, router: &Router) -> bool {
    let body = wire::encode(|out| put_value(out, &id));
    let timeout = router.with_round_trips(TXN_OVERDUE);
    let response = router.call_unless_failed(node, rpc::TXN_IS_ACTIVE, body, timeout).await;
    response.is_ok_and(|response| wire::decode(response, Decoder::value) == Ok(true))
}
