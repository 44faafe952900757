//! Lets clients wait until a key holds something to take, wherever its group is led.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, select_all};
use quorate_base::GroupId;
use quorate_base::key::Key;
use tokio::time::{Instant, sleep, timeout};

use quorate_group::WaitingTime;
use quorate_common::limits::{AWAITED_ELSEWHERE_MAX, ROUTE_PAUSE};
use crate::Cluster;
use crate::rpc::Ask;

impl Cluster {
    /// Waits until one of the keys probably has a part for a client. This may return for other reasons too, such as a new leader.
    pub(crate) async fn await_parts(self: &Arc<Self>, keys: &[Key], time: WaitingTime) {
        let mut groups: Vec<(GroupId, Vec<Key>)> = Vec::new();
        for key in keys {
            let Ok(group) = self.requests.group_of(key.slot()) else { return sleep(ROUTE_PAUSE).await };
            match groups.iter_mut().find(|(other, _)| *other == group) {
                Some((_, keys)) => keys.push(key.clone()),
                None => groups.push((group, vec![key.clone()])),
            }
        }
        let waits: Vec<BoxFuture<'_, ()>> =
            groups.into_iter().map(|(group, keys)| self.await_in(group, keys, time).boxed()).collect();
        if !waits.is_empty() {
            select_all(waits).await;
        }
    }

    async fn await_in(self: &Arc<Self>, group: GroupId, keys: Vec<Key>, time: WaitingTime) {
        if let Some(replica) = self.storage.replicas.get(group).filter(|replica| replica.leads()) {
            return replica.await_parts(&keys, time).await;
        }
        let [waited_ms, tried_ms] = [time.since, time.tried].map(|at| at.elapsed().as_millis() as u64);
        let keys = keys.iter().map(|key| key.as_bytes().to_vec()).collect();
        let ask = Ask::Parts { group, keys, waited_ms, tried_ms };
        let within = AWAITED_ELSEWHERE_MAX + Duration::from_secs(1);
        let is_delivered = match self.requests.presumed_leader(group) {
            Some(leader) => self.ask::<()>(leader, &ask, within).await.is_ok(),
            None => false,
        };
        if !is_delivered {
            sleep(ROUTE_PAUSE).await;
        }
    }

    /// Waits for a client of another node, for a while.
    pub(crate) async fn await_for_other(&self, group: GroupId, keys: Vec<Vec<u8>>, ago_ms: [u64; 2]) {
        let keys: Vec<Key> = keys.into_iter().filter_map(|key| Key::from_stored(key.into()).ok()).collect();
        let now = Instant::now();
        let [since, tried] = ago_ms.map(|ms| now.checked_sub(Duration::from_millis(ms)).unwrap_or(now));
        if let Some(replica) = self.storage.replicas.get(group) {
            let _ = timeout(AWAITED_ELSEWHERE_MAX, replica.await_parts(&keys, WaitingTime { since, tried }))
                .await;
        }
    }
}
