//! Detects that this node can serve no data group, so that health checks which use `PING` fail too.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_base::NodeId;
use quorate_node::metadata::META_GROUP;
use quorate_node::requests::Requests;
use quorate_node::storage::Storage;
use tokio::time::{Instant, sleep};

use crate::admin::AdminClient;
use crate::limits::AVAILABILITY_CHECK_INTERVAL;

pub(crate) struct Availability {
    storage: Arc<Storage>,
    requests: Arc<Requests>,
    admin: Arc<AdminClient>,
    is_unavailable: AtomicBool,
}

impl Availability {
    pub(crate) fn new(storage: Arc<Storage>, requests: Arc<Requests>, admin: Arc<AdminClient>) -> Self {
        Self { storage, requests, admin, is_unavailable: AtomicBool::new(false) }
    }

    /// Returns whether this node has been able to serve none of the data groups for the request timeout. A shorter
    /// outage does not count, because requests wait for its end.
    pub(crate) fn is_unavailable(&self) -> bool {
        // The second condition ends the state as soon as requests succeed again, before the next check.
        self.is_unavailable.load(Ordering::Relaxed) && !self.serves_a_local_group()
    }

    /// Background task that checks the availability. It sends nothing while a local replica has a working leader.
    pub(crate) async fn run(self: Arc<Self>) {
        let request_timeout = Duration::from_millis(self.storage.own_config.request_timeout);
        let mut failing_since = None;
        loop {
            let started = Instant::now();
            let serves = self.serves_a_local_group() || self.reaches_a_leader().await;
            failing_since = (!serves).then(|| failing_since.unwrap_or(started));
            let is_unavailable = failing_since.is_some_and(|since| since.elapsed() >= request_timeout);
            self.is_unavailable.store(is_unavailable, Ordering::Relaxed);
            sleep(AVAILABILITY_CHECK_INTERVAL).await;
        }
    }

    fn serves_a_local_group(&self) -> bool {
        self.requests.router.metadata().is_some()
            && self.storage.data_groups().any(|group| group.status().is_available())
    }

    /// Returns whether another node responds that it leads a data group, and can commit.
    async fn reaches_a_leader(&self) -> bool {
        let Some(metadata) = self.requests.router.metadata() else { return false };
        let is_responsive =
            |node: &&NodeId| **node != self.storage.id && !self.requests.router.is_unresponsive(**node);
        let responses = self.admin.query_led_groups(metadata.nodes.keys().filter(is_responsive)).await;
        responses.values().flatten().any(|led| led.group != META_GROUP && !led.lacks_quorum)
    }
}
