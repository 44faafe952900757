//! Heartbeats of cross-group transactions that are large or wait for keys, and so take longer than [`TXN_OVERDUE`](crate::limits::TXN_OVERDUE).
//!
//! While the coordinator works on such a transaction, it notifies all nodes, and leaders do not abort it. The heartbeats
//! are not replicated. Losing them can only cause an abort, which is safe while a participant has not prepared.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use parking_lot::Mutex;
use quorate_base::codec::put_value;
use quorate_base::{NodeId, task};
use quorate_group::wire;
use quorate_net::transport::Lane;
use quorate_state::command::TxnId;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::resolver::Resolver;
use crate::limits::{TXN_HEARTBEAT_INTERVAL, TXN_HEARTBEAT_TIMEOUT};
use crate::rpc;

/// The coordinator of each slow transaction, and the time of its last heartbeat.
#[derive(Debug, Default)]
pub(crate) struct TxnHeartbeats(Mutex<BTreeMap<TxnId, (NodeId, Instant)>>);

impl TxnHeartbeats {
    pub(crate) fn record(&self, id: TxnId, coordinator: NodeId) {
        let mut heartbeats = self.0.lock();
        heartbeats.retain(|_, (_, received_at)| received_at.elapsed() < TXN_HEARTBEAT_TIMEOUT);
        heartbeats.insert(id, (coordinator, Instant::now()));
    }
}

/// Sends the heartbeats of a transaction until it is dropped.
#[derive(Debug)]
pub struct HeartbeatSender(JoinHandle<()>);

impl Drop for HeartbeatSender {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Resolver {
    /// Reports that this node is still coordinating a transaction, until the result is dropped.
    pub fn send_txn_heartbeats(&self, id: TxnId) -> HeartbeatSender {
        let router = self.router.clone();
        HeartbeatSender(task::spawn(async move {
            loop {
                sleep(TXN_HEARTBEAT_INTERVAL).await;
                let nodes: Vec<NodeId> = router
                    .metadata()
                    .map(|metadata| metadata.nodes.keys().copied().collect())
                    .unwrap_or_default();
                let (transport, body) = (&router.storage.transport, wire::encode(|out| put_value(out, &id)));
                let mut calls = Vec::with_capacity(nodes.len());
                for &node in &nodes {
                    let body = body.clone();
                    calls.push(transport.call(
                        node,
                        Lane::Control,
                        rpc::TXN_HEARTBEAT,
                        body,
                        TXN_HEARTBEAT_INTERVAL,
                    ));
                }
                join_all(calls).await;
            }
        }))
    }

    /// Returns whether a node that has not failed is still working on the transaction.
    pub(super) fn has_live_coordinator(&self, id: TxnId) -> bool {
        let last = self.txn_heartbeats.0.lock().get(&id).copied();
        last.is_some_and(|(coordinator, received_at)| {
            received_at.elapsed() < TXN_HEARTBEAT_TIMEOUT && !self.router.has_failed(coordinator)
        })
    }
}
