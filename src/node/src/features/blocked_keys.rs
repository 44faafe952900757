//! The waits of blocking commands such as `BLPOP`. A client waits at the leader of each of its keys'
//! groups, until a key has an element to pop.
//!
//! The leader wakes only a few waiters at a time, so a waiter whose client has left would delay the others.
//! A wait at another node is therefore cancelled when it is dropped, and the leader ends the waits of a
//! node that fails.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, select_all};
use parking_lot::Mutex;
use quorate_group::WaitingTime;
use quorate_primitives::key::Key;
use quorate_primitives::{GroupId, NodeId};
use quorate_runtime::random;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::leader_wait;
use crate::limits::{REMOTE_BLOCK_MAX, ROUTE_PAUSE, WAIT_CANCELLATION_KEPT};
use crate::requests::Requests;
use crate::routing::Router;
use crate::rpc;
use crate::storage::Storage;

/// Makes clients wait until a key has an element to pop.
pub struct BlockedKeys {
    storage: Arc<Storage>,
    requests: Arc<Requests>,
    /// The cancellation signal of each wait on behalf of another node.
    peer_waits: Mutex<BTreeMap<WaitId, Arc<Notify>>>,
}

/// A client's node, and that node's number for one wait.
type WaitId = (NodeId, u64);

/// The request of the `BLOCKED_KEYS` RPC. The response is empty.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum WaitRequest {
    /// Waits at the leader, for a limited time, until one of these keys has an element for a blocked
    /// client. The durations are the times since the client blocked and since it last tried.
    AwaitElements { group: GroupId, keys: Vec<Key>, waited_ms: u64, tried_ms: u64, wait: WaitId },
    /// Ends an `AwaitElements` whose client no longer waits.
    CancelWait { group: GroupId, keys: Vec<Key>, wait: WaitId },
}

/// A wait at another node. Dropping it sends the cancellation, unless the wait has ended.
struct RemoteWait<'a> {
    router: &'a Router,
    leader: NodeId,
    cancellation: Option<WaitRequest>,
}

impl Drop for RemoteWait<'_> {
    fn drop(&mut self) {
        if let Some(request) = &self.cancellation {
            leader_wait::end_at(self.router, self.leader, rpc::BLOCKED_KEYS, request);
        }
    }
}

impl BlockedKeys {
    pub(crate) fn new(storage: Arc<Storage>, requests: Arc<Requests>) -> Self {
        Self { storage, requests, peer_waits: Mutex::default() }
    }

    /// Waits until one of the keys probably has an element to pop. The client has been blocked since `since`
    /// and last tried at `last_attempt`. Wakeups can be spurious, so the caller must retry in a loop.
    pub async fn await_elements(&self, keys: &[Key], since: Instant, last_attempt: Instant) {
        let time = WaitingTime { since, last_attempt };
        let mut groups: Vec<(GroupId, Vec<Key>)> = Vec::new();
        for key in keys {
            let Ok(group) = self.requests.router.group_of(key.slot()) else {
                return sleep(ROUTE_PAUSE).await;
            };
            match groups.iter_mut().find(|(other, _)| *other == group) {
                Some((_, keys)) => keys.push(key.clone()),
                None => groups.push((group, vec![key.clone()])),
            }
        }
        let waits: Vec<BoxFuture<'_, ()>> =
            groups.into_iter().map(|(group, keys)| self.await_in_group(group, keys, time).boxed()).collect();
        if !waits.is_empty() {
            select_all(waits).await;
        }
    }

    async fn await_in_group(&self, group: GroupId, keys: Vec<Key>, time: WaitingTime) {
        if let Some(replica) = self.storage.replicas.get(group).filter(|replica| replica.leads()) {
            return replica.await_elements(&keys, time).await;
        }
        let [waited_ms, tried_ms] = [time.since, time.last_attempt].map(|at| at.elapsed().as_millis() as u64);
        let Some(leader) = self.requests.router.presumed_leader(group) else {
            return sleep(ROUTE_PAUSE).await;
        };
        let wait = (self.storage.id, random::bits64());
        let cancellation = Some(WaitRequest::CancelWait { group, keys: keys.clone(), wait });
        let router = &self.requests.router;
        let mut remote = RemoteWait { router, leader, cancellation };
        let request = WaitRequest::AwaitElements { group, keys, waited_ms, tried_ms, wait };

        if leader_wait::wait_at(router, group, leader, rpc::BLOCKED_KEYS, &request, REMOTE_BLOCK_MAX)
            .await
            .is_some()
        {
            remote.cancellation.take();
        } else {
            drop(remote);
            sleep(ROUTE_PAUSE).await;
        }
    }

    /// Executes the request of another node.
    pub(crate) async fn serve(&self, request: WaitRequest) {
        match request {
            WaitRequest::AwaitElements { group, keys, waited_ms, tried_ms, wait } => {
                self.await_for_peer(group, keys, [waited_ms, tried_ms], wait).await
            }
            WaitRequest::CancelWait { group, keys, wait } => self.cancel_for_peer(group, keys, wait).await,
        }
    }

    /// Waits on behalf of another node's client, for a limited time. `ago_ms` has the times since the
    /// client blocked and since it last tried to pop.
    async fn await_for_peer(&self, group: GroupId, keys: Vec<Key>, ago_ms: [u64; 2], wait: WaitId) {
        let Some(replica) = self.storage.replicas.get(group) else { return };
        let now = Instant::now();
        let [since, tried] = ago_ms.map(|ms| now.checked_sub(Duration::from_millis(ms)).unwrap_or(now));
        let cancelled = self.peer_waits.lock().entry(wait).or_default().clone();
        let woken = async {
            tokio::select! {
                biased;
                () = cancelled.notified() => {}
                () = replica.await_elements(&keys, WaitingTime { since, last_attempt: tried }) => {}
            }
        };
        leader_wait::wait_for(&self.requests.router, wait.0, REMOTE_BLOCK_MAX, woken).await;
        self.peer_waits.lock().remove(&wait);
    }

    /// Ends a wait on behalf of another node's client.
    async fn cancel_for_peer(&self, group: GroupId, keys: Vec<Key>, wait: WaitId) {
        let is_waiting = {
            let mut waits = self.peer_waits.lock();
            let is_waiting = waits.contains_key(&wait);
            waits.entry(wait).or_default().notify_one();
            is_waiting
        };
        if is_waiting {
            return;
        }
        // The wait is not running. It may have been woken just as its client left, so pass the wakeup on to
        // the next waiter. Or it has yet to start, so remember the cancellation for a while.
        if let Some(replica) = self.storage.replicas.get(group) {
            replica.pass_on_wakeups(&keys);
        }
        sleep(WAIT_CANCELLATION_KEPT).await;
        self.peer_waits.lock().remove(&wait);
    }
}
