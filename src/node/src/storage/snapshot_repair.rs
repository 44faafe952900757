//! Repairs replicas whose snapshot is corrupt or missing ([`quorate_group::NeedsSnapshot`]): requests one
//! from each peer in sequence, and opens the group once one arrives. The header of
//! `src/group/src/snapshot/repair.rs` explains why this is safe.
//!
//! The peer sends its snapshot just as a leader would. The leader is not involved, and sees this replica as
//! down.

use std::sync::Arc;

use bytes::Bytes;
use quorate_group::{Destination, NeedsSnapshot, Repair, SnapshotReceiver, wire};
use quorate_primitives::codec::{DecodeError, Decoder, put_u64};
use quorate_primitives::{GroupId, NodeId, task};
use quorate_transport::peer::{CallError, CallOrigin, Lane, Responder, Service};

use crate::errors::conflict;
use crate::limits::{REPAIR_RETRY, REPAIR_STALLED_MAX, REPAIR_TIMEOUT};
use crate::rpc;
use crate::rpc::{Declined, Forwarded};
use crate::storage::Storage;

impl Storage {
    /// Repairs the replicas that need a peer's snapshot. Never returns.
    pub async fn repair_groups(self: Arc<Self>) {
        loop {
            let needs = self.replicas.repairs();
            if needs.is_empty() {
                self.replicas.repair_soon.notified().await;
                continue;
            }
            for need in needs {
                self.repair(&need).await;
            }
            tokio::time::sleep(REPAIR_RETRY).await;
        }
    }

    async fn repair(&self, need: &NeedsSnapshot) {
        let tried = match self.ensure_snapshot(need).await {
            Ok(()) => match self.replicas.open_repaired(need.group).await {
                Ok(()) => return self.repaired.notify_one(),
                Err(error) => format!("its snapshot exists but cannot be opened: {error:#}"),
            },
            Err(error) => error.to_string(),
        };
        if self.replicas.record_repair_attempt(need.group, tried.clone()) {
            tracing::warn!(group = need.group, tried, "group not repaired yet");
        }
    }

    /// Ensures that the group's current snapshot is intact and recent enough, or returns why that failed.
    async fn ensure_snapshot(&self, need: &NeedsSnapshot) -> anyhow::Result<()> {
        if self.has_adopted(need) {
            return Ok(());
        }
        let mut refusals = Vec::new();
        for node in self.peers().into_keys() {
            match self.fetch_snapshot(node, need).await {
                Ok(last_index) => {
                    self.replicas.mark_adopted(need.group);
                    tracing::info!(group = need.group, from = node, last_index, "group repaired from a peer");
                    return Ok(());
                }
                Err(error) => refusals.push(format!("node {node}: {error:#}")),
            }
        }
        anyhow::ensure!(!refusals.is_empty(), "no peer is known to fetch a snapshot from");
        Err(anyhow::Error::msg(refusals.join(", ")))
    }

    /// Returns whether an earlier attempt installed a snapshot but then failed to open the group.
    fn has_adopted(&self, need: &NeedsSnapshot) -> bool {
        let current = self.replicas.deps().snapshots.current(need.group);
        let last_index = current.and_then(|snapshot| snapshot.metadata().last).map(|last| last.index);
        !need.corrupt && last_index >= Some(need.at_least)
    }

    /// Requests and installs a node's snapshot. Returns its last log index.
    async fn fetch_snapshot(&self, node: NodeId, need: &NeedsSnapshot) -> anyhow::Result<u64> {
        let deps = self.replicas.deps();
        let repair = Repair { deps: deps.clone(), need: need.clone(), from: node };
        let receiver = SnapshotReceiver::spawn(
            need.group,
            deps.snapshots.clone(),
            Destination::Repair(Box::new(repair)),
        );
        *self.repairing.lock() = Some((need.group, receiver));
        let body = rpc::put_snapshot_request(need.group, need.at_least);
        let response = tokio::select! {
            biased;
            response = self.transport.call(node, Lane::Bulk, rpc::SNAPSHOT_REQUEST, body, REPAIR_TIMEOUT) => response,
            () = self.repair_stalled() => Err(CallError::Lost("the transfer has stopped".into())),
        };
        *self.repairing.lock() = None;
        match rpc::forwarded(response?, Decoder::u64)? {
            Ok(last_index) => Ok(last_index),
            Err(Declined::Error(error)) => Err(anyhow::anyhow!(error.detail)),
            Err(Declined::NotLeader(_)) => Err(anyhow::anyhow!("the peer has no replica of the group")),
        }
    }

    /// Returns once a whole `REPAIR_STALLED_MAX` has passed without a message of the transfer.
    async fn repair_stalled(&self) {
        let mut before = None;
        loop {
            let messages = self.repairing.lock().as_ref().map(|(_, receiver)| receiver.messages());
            if std::mem::replace(&mut before, messages) == messages {
                return;
            }
            tokio::time::sleep(REPAIR_STALLED_MAX).await;
        }
    }

    /// Handles a snapshot message for the group being repaired. All other messages for closed groups are
    /// ignored.
    pub(crate) fn receive_repair(
        &self,
        group: GroupId,
        service: Service,
        body: Bytes,
        responder: Responder,
    ) -> Result<(), DecodeError> {
        match &*self.repairing.lock() {
            Some((repaired, receiver)) if *repaired == group && wire::is_snapshot(service) => {
                receiver.handle(service, body, responder)
            }
            _ => Ok(()),
        }
    }

    /// Sends a snapshot that covers at least the requested log index to the requesting node, and responds
    /// once it has been installed.
    pub(crate) fn serve_snapshot_request(
        self: &Arc<Self>,
        from: CallOrigin,
        body: Bytes,
        responder: Responder,
    ) -> Result<(), DecodeError> {
        let (group, at_least) = wire::decode(body, |input| Ok((input.u32()?, input.u64()?)))?;
        let storage = self.clone();
        task::spawn(async move {
            let sent: Forwarded<u64> = match storage.replica(group) {
                Ok(replica) => {
                    let sent = replica.snapshots().send(storage.replicas.deps(), from.node, at_least).await;
                    let refused = |error| conflict(format!("{error:#}"));
                    sent.map_err(|error| Declined::Error(refused(error)))
                }
                Err(error) => Err(Declined::Error(error)),
            };
            responder.send(rpc::put_forwarded(&sent, |out, &last_index| put_u64(out, last_index)));
        });
        Ok(())
    }
}
