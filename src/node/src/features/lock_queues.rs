//! The waits for distributed locks. A request waits in its lock's queue at the leader of the lock's group
//! (`docs/design/leases-and-locks.md#lock-queues`).

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use quorate_group::{LockRequest, NoPlace, wire};
use quorate_primitives::codec::Decoder;
use quorate_primitives::key::Key;
use quorate_primitives::{GroupId, task};
use quorate_runtime::random;
use quorate_state::command::AcquireLock;
use quorate_transport::peer::Responder;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::leader_wait::{self, encode};
use crate::routing::{Attempt, Router};
use crate::rpc;

/// The request of the `LOCK_QUEUE` RPC.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum QueueMessage {
    /// Waits in the queue, for at most `limit`. The response is a `Result<(), NoPlace>`.
    Wait { group: GroupId, request: LockRequest, limit: Duration },
    /// Ends the request. The response is empty.
    Leave { group: GroupId, request: LockRequest, keeps_place: bool },
    /// Cancels an owner's wait. The response is a `Result<(), NoPlace>`.
    Cancel { group: GroupId, key: Key, owner: String },
}

/// A client's request for a lock, from its first refusal on. Dropping it tells the leader that the request
/// has ended.
pub struct QueuedRequest {
    router: Weak<Router>,
    pub(super) request: LockRequest,
    /// Whether the owner's place is to outlast the request.
    pub(super) keeps_place: bool,
}

impl fmt::Debug for QueuedRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.request.fmt(f)
    }
}

impl QueuedRequest {
    /// `record_key` is that of the request's idempotency record. It ends with a digest, which all copies of
    /// one call share.
    pub(super) fn new(router: &Arc<Router>, acquire: &AcquireLock, record_key: Option<&Key>) -> Self {
        let digest = record_key.and_then(|key| key.as_bytes().last_chunk().copied());
        let call = digest.map_or_else(|| random::bits64() as u32, u32::from_le_bytes);
        let id = (router.id, LockRequest::number(call, random::bits64() as u32));
        let request = LockRequest { key: acquire.key.clone(), owner: acquire.owner.clone(), id };
        Self { router: Arc::downgrade(router), request, keeps_place: false }
    }

    /// Waits at the leader until the request should make another attempt, but for at most `limit`.
    pub(super) async fn wait(&self, router: &Router, limit: Duration) -> Result<(), NoPlace> {
        let group = router.group_of(self.request.key.slot()).map_err(|_| NoPlace::NotLeader)?;
        let leader = router.presumed_leader(group).ok_or(NoPlace::NotLeader)?;

        if leader == router.id {
            let replica = router.storage.replicas.get(group).ok_or(NoPlace::NotLeader)?;
            let mut wait = replica.join_lock_queue(&self.request)?;
            tokio::select! {
                biased;
                () = wait.woken() => {}
                () = sleep(limit) => {}
            }
            return Ok(());
        }

        let message = QueueMessage::Wait { group, request: self.request.clone(), limit };
        result_of(leader_wait::wait_at(router, group, leader, rpc::LOCK_QUEUE, &message, limit).await)
    }
}

fn result_of(response: Option<Bytes>) -> Result<(), NoPlace> {
    let result = response.and_then(|response| wire::decode(response, Decoder::value).ok());
    result.unwrap_or(Err(NoPlace::NotLeader))
}

impl Drop for QueuedRequest {
    fn drop(&mut self) {
        let Some(router) = self.router.upgrade() else { return };
        let Ok(group) = router.group_of(self.request.key.slot()) else { return };
        let Some(leader) = router.presumed_leader(group) else { return };

        if leader == router.id {
            if let Some(replica) = router.storage.replicas.get(group) {
                replica.lock_queues().leave(&self.request, self.keeps_place);
            }
        } else {
            let message =
                QueueMessage::Leave { group, request: self.request.clone(), keeps_place: self.keeps_place };
            leader_wait::end_at(&router, leader, rpc::LOCK_QUEUE, &message);
        }
    }
}

/// Tells the leader that an owner has cancelled its wait. If that fails, an attempt of the owner may still
/// acquire the lock, which then expires.
pub(super) async fn cancel(router: &Router, key: &Key, owner: &str, deadline: Instant) {
    let Ok(group) = router.group_of(key.slot()) else { return };

    let body = &encode(&QueueMessage::Cancel { group, key: key.clone(), owner: owner.to_owned() });
    let attempt = |node| async move {
        let result = if node == router.id {
            cancel_locally(router, group, key, owner)
        } else {
            let within = deadline.saturating_duration_since(Instant::now());
            match router.call_leader(&[group], node, rpc::LOCK_QUEUE, body.clone(), within).await {
                Ok(response) => result_of(Some(response)),
                Err(error) => return Attempt::Unavailable(error.to_string()),
            }
        };
        result.map_or(Attempt::Redirect(None), |()| Attempt::Finished(Ok(())))
    };
    let _ = router.until_done(group, deadline, attempt).await;
}

fn cancel_locally(router: &Router, group: GroupId, key: &Key, owner: &str) -> Result<(), NoPlace> {
    let leader = router.storage.replicas.get(group).filter(|replica| replica.leads());
    leader.ok_or(NoPlace::NotLeader)?.lock_queues().cancel(key, owner);
    Ok(())
}

/// Executes the message of another node. The queue changes before this returns, so a request's messages take
/// effect in the order in which they were sent.
pub(crate) fn serve(router: &Arc<Router>, message: QueueMessage, responder: Responder) {
    match message {
        QueueMessage::Leave { group, request, keeps_place } => {
            if let Some(replica) = router.storage.replicas.get(group) {
                replica.lock_queues().leave(&request, keeps_place);
            }
            responder.send(Bytes::new());
        }
        QueueMessage::Wait { group, request, limit } => {
            wait_for_peer(router.clone(), group, request, limit, responder);
        }
        QueueMessage::Cancel { group, key, owner } => {
            responder.send(encode(&cancel_locally(router, group, &key, &owner)));
        }
    }
}

fn wait_for_peer(
    router: Arc<Router>,
    group: GroupId,
    request: LockRequest,
    limit: Duration,
    responder: Responder,
) {
    let respond = |result: Result<(), NoPlace>| responder.send(encode(&result));
    let Some(replica) = router.storage.replicas.get(group) else { return respond(Err(NoPlace::NotLeader)) };
    let mut wait = match replica.join_lock_queue(&request) {
        Ok(wait) => wait,
        Err(refusal) => return respond(Err(refusal)),
    };

    task::spawn(async move {
        let (node, _) = request.id;
        if !leader_wait::wait_for(&router, node, limit, wait.woken()).await {
            replica.lock_queues().leave(&request, false);
        }
        drop(wait);
        respond(Ok(()));
    });
}
