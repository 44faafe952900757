//! Repairs replicas whose snapshot is damaged or gone ([`quorate_group::NeedsSnapshot`] says why that is safe): asks the other
//! nodes for theirs, one after the other, and opens the group once one of them has sent it.
//!
//! A peer sends its snapshot as a leader does to a follower. The leader does not know of the damage: to the group this replica
//! is merely down.

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::codec::{DecodeError, Decoder, put_u64};
use quorate_base::{GroupId, NodeId};

use crate::storage::Storage;
use quorate_common::error::{Error, ErrorKind};
use quorate_group::{Destination, NeedsSnapshot, Repair, SnapshotReceiver};
use quorate_group::replication::wire;
use quorate_common::limits::{REPAIR_RETRY, REPAIR_TIMEOUT};
use crate::rpc;
use crate::rpc::{Declined, Forwarded};
use quorate_net::transport::{AnswerSender, From, Lane, Service};

impl Storage {
    /// Repairs damaged groups for ever: those found at the start, and those found later.
    pub(crate) async fn repair_groups(self: Arc<Self>) {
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
        let tried = match self.have_snapshot(need).await {
            Ok(()) => match self.replicas.open_repaired(need.group).await {
                Ok(()) => return self.repaired.notify_one(),
                Err(error) => format!("its snapshot is there, but it does not open: {error:#}"),
            },
            Err(tried) => tried,
        };
        if self.replicas.note_repair(need.group, tried.clone()) {
            tracing::warn!(group = need.group, tried, "group not repaired yet");
        }
    }

    /// Makes sure that the group's current snapshot is whole and covers what is needed. Returns why it does not.
    async fn have_snapshot(&self, need: &NeedsSnapshot) -> Result<(), String> {
        if self.has_adopted(need) {
            return Ok(());
        }
        let mut refusals = Vec::new();
        for node in self.peers().into_keys() {
            match self.ask_for_snapshot(node, need).await {
                Ok(covers) => {
                    self.replicas.note_adopted(need.group);
                    tracing::info!(group = need.group, from = node, covers, "group repaired from a peer");
                    return Ok(());
                }
                Err(error) => refusals.push(format!("node {node}: {error:#}")),
            }
        }
        Err(if refusals.is_empty() { "no peer is known".to_owned() } else { refusals.join(", ") })
    }

    /// Returns whether an earlier turn took a snapshot over, and then could not open the group.
    fn has_adopted(&self, need: &NeedsSnapshot) -> bool {
        let current = self.replicas.deps().snapshots.current(need.group);
        let covers = current.and_then(|snapshot| snapshot.covers().last).map(|last| last.index);
        !need.damaged && covers >= Some(need.at_least)
    }

    /// Has a node send its snapshot, and takes it over. Returns the last index in it.
    async fn ask_for_snapshot(&self, node: NodeId, need: &NeedsSnapshot) -> anyhow::Result<u64> {
        let deps = self.replicas.deps();
        let repair = Repair { deps: deps.clone(), need: need.clone(), from: node };
        let receiver =
            SnapshotReceiver::spawn(need.group, deps.snapshots.clone(), Destination::Repair(repair));
        *self.repairing.lock() = Some((need.group, receiver));
        let body = wire::body(need.group, |out| put_u64(out, need.at_least));
        let answer = self.transport.call(node, Lane::Bulk, rpc::SNAPSHOT_WANTED, body, REPAIR_TIMEOUT).await;
        *self.repairing.lock() = None;
        match rpc::forwarded(answer?, Decoder::u64)? {
            Ok(covers) => Ok(covers),
            Err(Declined::Error(error)) => Err(anyhow::anyhow!(error.detail)),
            Err(Declined::NotLeader(_)) => Err(anyhow::anyhow!("it has no replica")),
        }
    }

    /// Takes a message of a snapshot for the group that is being repaired. Ignores all other messages for
    /// closed groups.
    pub(crate) fn receive_repair(
        &self,
        group: GroupId,
        service: Service,
        body: Bytes,
        answer: AnswerSender,
    ) -> Result<(), DecodeError> {
        match &*self.repairing.lock() {
            Some((repaired, receiver)) if *repaired == group && wire::is_snapshot(service) => {
                receiver.handle(service, body, answer)
            }
            _ => Ok(()),
        }
    }

    /// Sends a snapshot to a node that asks for one, and answers once the node has taken it over.
    pub(crate) fn serve_wanted(
        self: &Arc<Self>,
        from: From,
        body: Bytes,
        answer: AnswerSender,
    ) -> Result<(), DecodeError> {
        let (group, at_least) = wire::decode(body, |input| Ok((input.u32()?, input.u64()?)))?;
        let storage = self.clone();
        tokio::spawn(async move {
            let sent: Forwarded<u64> = match storage.replica(group) {
                Ok(replica) => {
                    let sent = replica.send_snapshot(storage.replicas.deps(), from.node, at_least).await;
                    let refused = |error| Error::not_applied(ErrorKind::Conflict, format!("{error:#}"));
                    sent.map_err(|error| Declined::Error(refused(error)))
                }
                Err(error) => Err(Declined::Error(error)),
            };
            answer.send(rpc::put_forwarded(&sent, |out, &covers| put_u64(out, covers)));
        });
        Ok(())
    }
}
