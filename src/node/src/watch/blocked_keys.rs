//! Blocking commands: waits at each group's leader until a key has an element to pop.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, select_all};
use quorate_base::GroupId;
use quorate_base::key::Key;
use quorate_group::WaitingTime;
use tokio::time::{Instant, sleep, timeout};

use crate::limits::{REMOTE_BLOCK_MAX, ROUTE_PAUSE};
use crate::routing::Requests;
use crate::rpc::AdminRequest;
use crate::rpc::admin::AdminClient;
use crate::storage::Storage;

pub(crate) struct BlockedKeys {
    storage: Arc<Storage>,
    requests: Arc<Requests>,
    admin: Arc<AdminClient>,
}

impl BlockedKeys {
    pub(crate) fn new(storage: Arc<Storage>, requests: Arc<Requests>, admin: Arc<AdminClient>) -> Self {
        Self { storage, requests, admin }
    }

    /// Waits until one of the keys probably has an element to pop. May wake spuriously, for example on a
    /// leader change.
    pub(crate) async fn await_elements(&self, keys: &[Key], time: WaitingTime) {
        let mut groups: Vec<(GroupId, Vec<Key>)> = Vec::new();
        for key in keys {
            let Ok(group) = self.requests.group_of(key.slot()) else { return sleep(ROUTE_PAUSE).await };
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
        let keys = keys.iter().map(|key| key.as_bytes().to_vec()).collect();
        let request = AdminRequest::AwaitElements { group, keys, waited_ms, tried_ms };
        let within = REMOTE_BLOCK_MAX + Duration::from_secs(1);
        let is_delivered = match self.requests.presumed_leader(group) {
            Some(leader) => self.admin.call_node::<()>(leader, &request, within).await.is_ok(),
            None => false,
        };
        if !is_delivered {
            sleep(ROUTE_PAUSE).await;
        }
    }

    /// Waits on behalf of another node's client, for a limited time.
    pub(crate) async fn await_for_peer(&self, group: GroupId, keys: Vec<Vec<u8>>, ago_ms: [u64; 2]) {
        let keys: Vec<Key> = keys.into_iter().filter_map(|key| Key::from_stored(key.into()).ok()).collect();
        let now = Instant::now();
        let [since, tried] = ago_ms.map(|ms| now.checked_sub(Duration::from_millis(ms)).unwrap_or(now));
        if let Some(replica) = self.storage.replicas.get(group) {
            let _ = timeout(
                REMOTE_BLOCK_MAX,
                replica.await_elements(&keys, WaitingTime { since, last_attempt: tried }),
            )
            .await;
        }
    }
}
