//! The waits for distributed locks. A request waits in its lock's queue at the leader of the lock's group
//! (`docs/design/locks.md`). If the leader is another node, the wait is an RPC.

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use quorate_group::{LockRequest, NoPlace, wire};
use quorate_primitives::codec::{Decoder, put_value};
use quorate_primitives::{GroupId, task};
use quorate_runtime::random;
use quorate_state::command::AcquireLock;
use quorate_transport::peer::{Lane, Responder};
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::time::sleep;

use crate::limits::{ADMIN_RPC_TIMEOUT, REMOTE_BLOCK_MAX};
use crate::routing::Router;
use crate::rpc;

/// The request of the `LOCK_QUEUE` RPC.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum QueueMessage {
    /// Waits in the queue, for at most `limit`. The response is a `Result<(), NoPlace>`.
    Wait { group: GroupId, request: LockRequest, limit: Duration },
    /// Ends the request. The response is empty.
    Leave { group: GroupId, request: LockRequest, keeps_place: bool },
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
    pub(super) fn new(router: &Arc<Router>, acquire: &AcquireLock) -> Self {
        let id = (router.id, random::bits64());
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

        // The extra second lets the response arrive when the leader ends the wait at the limit.
        let within = limit + Duration::from_secs(1);
        let body = encode(&QueueMessage::Wait { group, request: self.request.clone(), limit });
        let response = router.call_unless_failed(leader, rpc::LOCK_QUEUE, body, within).await;
        let result = response.ok().and_then(|response| wire::decode(response, Decoder::value).ok());
        result.unwrap_or(Err(NoPlace::NotLeader))
    }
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
        } else if let Ok(runtime) = Handle::try_current() {
            // If the message is lost, the place expires after the wait has ended.
            let request = self.request.clone();
            let body = encode(&QueueMessage::Leave { group, request, keeps_place: self.keeps_place });
            let transport = router.storage.transport.clone();
            runtime.spawn(async move {
                transport.call(leader, Lane::Control, rpc::LOCK_QUEUE, body, ADMIN_RPC_TIMEOUT).await
            });
        }
    }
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
            wait_for_peer(router.clone(), group, request, limit.min(REMOTE_BLOCK_MAX), responder);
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
        tokio::select! {
            biased;
            () = wait.woken() => {}
            () = router.await_disconnect(node) => replica.lock_queues().leave(&request, false),
            () = sleep(limit) => {}
        }
        drop(wait);
        respond(Ok(()));
    });
}

fn encode(message: &impl Serialize) -> Bytes {
    wire::encode(|out| put_value(out, message))
}
