//! Acquires latches at the leaders of groups, for read-modify-write transactions that have had a conflict.
//!
//! A *latch* is a claim on keys in a leader's memory, which makes other writes to them wait. The
//! transaction's next attempt can then read and commit without another conflict. Groups are latched in
//! ascending order, the order in which transactions lock them, which rules out deadlock.

use std::collections::BTreeMap;

use quorate_api::error::Result;
use quorate_group::{Group, LatchId, LatchTicket, wait_id_of, wire};
use quorate_primitives::codec::put_value;
use quorate_primitives::key::Key;
use quorate_primitives::{GroupId, NodeId};
use quorate_runtime::random;
use quorate_state::command::TxnId;
use quorate_transport::peer::{Lane, Responder, Transport};
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use super::Coordinator;
use crate::deadline::{deadline_in, left, millis_until};
use crate::errors::contention_timeout;
use crate::limits::{LATCH_CHECK_INTERVAL, REQUEST_TIMEOUT_DEFAULT};
use crate::routing::{Attempt, Router, attempt_of, queue_full, should_reroute, wait_deadline};
use crate::rpc;
use crate::rpc::{Declined, Forwarded};

/// The body of [`rpc::LATCH`]. It is generic so that the sender can borrow its keys.
#[derive(Serialize, Deserialize)]
pub(crate) struct LatchRequest<K = Vec<Key>> {
    group: GroupId,
    id: LatchId,
    /// The time after which the leader ends the latch, or the wait for it.
    timeout_ms: u64,
    /// A request without keys releases the latch.
    keys: K,
}

/// Latched keys. Other writes to them wait until this is dropped, or at most until the request's deadline.
///
/// A leader change or a slot migration silently ends the protection, so a commit must still validate its
/// reads.
#[derive(Debug)]
pub struct Latches {
    /// The id with which the transaction's own writes pass the latches.
    pub(crate) id: LatchId,
    _groups: Vec<GroupLatch>,
}

/// The latch in one group. Dropping it releases the latch.
#[derive(Debug)]
enum GroupLatch {
    Local { _ticket: LatchTicket },
    Remote { transport: Transport, leader: NodeId, group: GroupId, id: LatchId },
}

impl Drop for GroupLatch {
    fn drop(&mut self) {
        if let Self::Remote { transport, leader, group, id } = self {
            send_release(transport.clone(), *leader, *group, *id);
        }
    }
}

/// Releases a latch at another node, in the background. If the message is lost, the latch expires.
fn send_release(transport: Transport, leader: NodeId, group: GroupId, id: LatchId) {
    let Ok(runtime) = Handle::try_current() else { return };

    let request: LatchRequest = LatchRequest { group, id, timeout_ms: 0, keys: Vec::new() };
    let body = wire::encode(|out| put_value(out, &request));
    runtime.spawn(async move {
        let _ = transport.call(leader, Lane::Control, rpc::LATCH, body, REQUEST_TIMEOUT_DEFAULT).await;
    });
}

/// Makes a group's leader refuse a transaction's prepare, if that is waiting for its keys there. This has no
/// effect on a prepare that has not arrived yet, or has been proposed.
pub(super) fn withdraw_prepare(router: &Router, group: GroupId, txn: TxnId) {
    let Some(leader) = router.target(group, 0, router.is_down(group)) else { return };

    if leader != router.id {
        send_release(router.storage.transport.clone(), leader, group, wait_id_of(txn));
    } else if let Some(replica) = router.storage.replicas.get(group) {
        replica.latches().release(wait_id_of(txn));
    }
}

impl Coordinator {
    /// Latches keys at the leaders of their groups, one group after the other.
    pub(crate) async fn latch(&self, keys: &[Key], deadline: Instant) -> Result<Latches> {
        let mut by_group: BTreeMap<GroupId, Vec<Key>> = BTreeMap::new();
        for key in keys {
            by_group.entry(self.router.group_of(key.slot())?).or_default().push(key.clone());
        }
        let id = random::bits64();
        let mut groups = Vec::with_capacity(by_group.len());
        for (group, keys) in by_group {
            let attempt = |node| self.try_latch(node, group, id, &keys, deadline);
            match self.router.until_done(group, deadline, attempt).await {
                Ok(latch) => groups.push(latch),
                // The group was removed. The commit finds the keys' new group.
                Err(error) if should_reroute(&error, deadline) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Latches { id, _groups: groups })
    }

    async fn try_latch(
        &self,
        leader: NodeId,
        group: GroupId,
        id: LatchId,
        keys: &[Key],
        deadline: Instant,
    ) -> Attempt<GroupLatch> {
        if leader == self.router.id {
            let ticket = self.latch_local(leader, group, id, keys, deadline).await;
            return attempt_of(ticket.map(|ticket| GroupLatch::Local { _ticket: ticket }));
        }
        // The latch is created before the call, so that dropping it sends a release even if the call is
        // cancelled.
        let latch =
            GroupLatch::Remote { transport: self.router.storage.transport.clone(), leader, group, id };
        let request = LatchRequest { group, id, timeout_ms: millis_until(deadline), keys };
        let body = wire::encode(|out| put_value(out, &request));
        let response = self.router.call_leader(&[group], leader, rpc::LATCH, body, left(deadline)).await;
        match response.map(|response| rpc::forwarded(response, |_| Ok(()))) {
            Ok(Ok(response)) => attempt_of(response.map(|()| latch)),
            Ok(Err(error)) => Attempt::Unavailable(error.to_string()),
            Err(error) => Attempt::Unavailable(error.to_string()),
        }
    }

    /// Waits for a latch at this node, for a transaction that the node `holder` runs.
    async fn latch_local(
        &self,
        holder: NodeId,
        group: GroupId,
        id: LatchId,
        keys: &[Key],
        deadline: Instant,
    ) -> Forwarded<LatchTicket> {
        let Some(replica) = self.router.storage.replicas.get(group) else {
            return Err(Declined::NotLeader(None));
        };
        self.router.admit_leading(&replica)?;
        self.router.check_latch_locks(&replica, keys)?;
        tokio::select! {
            biased;
            ticket = replica.latches().acquire(id, keys) => ticket.map_err(|_| Declined::Error(queue_full(group))),
            () = self.latch_expired(&replica, holder, wait_deadline(deadline)) => {
                // Report a lost leadership or a stalled transaction, if one of them is the cause, instead
                // of a plain timeout.
                self.router.admit_leading(&replica)?;
                self.router.check_latch_locks(&replica, keys)?;
                Err(Declined::Error(contention_timeout().group(group)))
            }
        }
    }

    /// Acquires a latch for another node and keeps it until it is released or expires.
    pub(crate) async fn serve_latch(&self, holder: NodeId, request: LatchRequest, responder: Responder) {
        let LatchRequest { group, id, timeout_ms, keys } = request;
        let respond = |response: Forwarded<()>| responder.send(rpc::put_forwarded(&response, |_, _| {}));
        let Some(replica) = self.router.storage.replicas.get(group) else {
            return respond(Err(Declined::NotLeader(None)));
        };
        if keys.is_empty() {
            replica.latches().release(id);
            return respond(Ok(()));
        }
        let deadline = deadline_in(timeout_ms);
        let ticket = match self.latch_local(holder, group, id, &keys, deadline).await {
            Ok(ticket) => ticket,
            Err(declined) => return respond(Err(declined)),
        };
        respond(Ok(()));
        tokio::select! {
            biased;
            () = ticket.released() => {}
            () = self.latch_expired(&replica, holder, deadline) => {}
        }
    }

    /// Waits until the deadline passes, the leadership ends, or the holder's node is down.
    async fn latch_expired(&self, replica: &Group, holder: NodeId, deadline: Instant) {
        loop {
            self.router.storage.transport.monitor(holder);
            sleep(left(deadline).min(LATCH_CHECK_INTERVAL)).await;
            let is_holder_down = holder != self.router.id && self.router.is_unresponsive(holder);
            if Instant::now() >= deadline || !replica.leads() || is_holder_down {
                return;
            }
        }
    }
}
