//! Disconnects the clients of a master that was replaced without its consent, as Sentinel makes Redis do.
//! They send their commands again to the successor, so the former master must not execute its copies.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_node::RespBridge;
use tokio::time::{Instant, sleep};

use super::Sentinel;
use crate::changes::Changes;
use crate::limits::{RETURN_DELAY, SENTINEL_POLL};

impl Sentinel {
    /// Background task that notices when this node is replaced. It also ends the node's time away, for
    /// which Redis commands wait, once it knows whether that has happened.
    pub(crate) async fn follow_demotions(self: Arc<Self>, resp_bridge: Arc<RespBridge>) {
        let router = &self.requests.router;
        let transport = &self.storage.transport;
        let mut changes = Changes::of(&self.storage, &self.metadata);
        let mut has_caught_up = false;
        let mut epoch_as_master = None;

        loop {
            // After a restart, the log may name this node as the master although it was replaced long ago.
            let absences = transport.absences();
            let is_cut_off = router.check_cut_off();
            let was_away = router.is_away();
            let may_be_outdated = was_away || !has_caught_up && self.is_master();
            let is_current = may_be_outdated && !is_cut_off && self.catch_up().await;
            has_caught_up |= is_current;

            if let Some(metadata) = self.metadata.get().filter(|_| has_caught_up) {
                let id = self.storage.id;
                let is_master = metadata.sentinel_master == Some(id);
                let before =
                    std::mem::replace(&mut epoch_as_master, is_master.then_some(metadata.sentinel_epoch));

                // A node that resigns, is drained or is removed has served its clients all along.
                if let Some(epoch) = before.filter(|&epoch| epoch != metadata.sentinel_epoch)
                    && self.resigned_epoch.load(Ordering::Acquire) != epoch + 1
                    && (metadata.may_be_sentinel_master(id) || was_away)
                    && let Some(redis) = resp_bridge.redis()
                {
                    tracing::warn!(
                        "replaced as the Sentinel master; closing the standalone Redis connections"
                    );
                    redis.disconnect_clients_of_master();
                }
            }

            if was_away && is_current {
                router.record_return(absences);
            }
            tokio::select! {
                () = changes.next() => {}
                () = transport.next_absence() => {}
            }
        }
    }

    /// Brings the metadata up to date. Returns `false` if the node is cut off again first. It stops trying
    /// after the request timeout, so that an outage of the meta group does not stop the data groups.
    async fn catch_up(&self) -> bool {
        let router = &self.requests.router;
        let deadline = Instant::now() + router.request_timeout();
        sleep(RETURN_DELAY).await;

        while self.metadata.refresh().await.is_err() && !router.check_cut_off() && Instant::now() < deadline {
            sleep(SENTINEL_POLL).await;
        }
        !router.check_cut_off()
    }
}
