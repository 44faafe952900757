//! The source of [`ClusterTime`]: the meta group's time, plus an offset in the cluster metadata
//! (`docs/design/retries.md#idempotent-writes`).
//!
//! A group refuses every new request that states a time before its
//! [remembered time](quorate_state::map::TtlMap::expired_requests_until_ms). That time normally lies in the
//! past, but a wrong clock can put it far into the future. The offset then grows until the cluster time has
//! reached it. The meta group's own time never moves for that, because tokens and loaded scripts would
//! expire.

use std::sync::Arc;

use quorate_api::error::Result;
use quorate_primitives::task;
use quorate_primitives::time::{ClusterTime, GroupTime};
use tokio::sync::Mutex;

use super::store::{MetadataChange, MetadataStore};
use crate::Requesters;
use crate::limits::CLUSTER_TIME_LAG_MS_MAX;
use crate::metadata::{ClusterMetadata, META_GROUP};
use crate::routing::Router;

/// Reads the cluster time, and advances it when it is behind.
pub struct ClusterClock {
    router: Arc<Router>,
    metadata: Arc<MetadataStore>,
    /// Held while this node raises the offset. All refused requests notice the same lag at once, and one
    /// change of the metadata serves them all.
    raising: Mutex<()>,
}

impl ClusterClock {
    pub(crate) fn new(router: Arc<Router>, metadata: Arc<MetadataStore>) -> Self {
        Self { router, metadata, raising: Mutex::new(()) }
    }

    /// Returns the cluster time, or `None` if this node has not received it since it started.
    pub fn now(&self) -> Option<ClusterTime> {
        let meta_time = self.meta_time()?;
        self.router.metadata.with(|metadata| cluster_time(metadata, meta_time))
    }

    /// Advances the cluster time in the background, if a group that this node leads remembers a later time.
    pub fn keep_up_with_groups(self: &Arc<Self>) {
        let led = self.router.storage.data_groups().filter(|group| group.leads());
        let Some(remembered) = led.map(|group| group.map().read().expired_requests_until_ms()).max() else {
            return;
        };

        if self.is_behind(remembered) && self.raising.try_lock().is_ok() {
            let clock = self.clone();
            task::spawn(async move { clock.advance_to(remembered).await });
        }
    }

    /// Makes the cluster time reach a time that a group remembers, unless it is at most slightly behind. Once
    /// this returns, [`Self::now`] shows the new time. After a failure, the next call tries again.
    pub(crate) async fn advance_to(&self, remembered: ClusterTime) {
        if !self.is_behind(remembered) {
            return;
        }

        let _raising = self.raising.lock().await;
        if self.is_behind(remembered)
            && let Err(error) = self.raise_offset(remembered).await
        {
            tracing::debug!(%error, "failed to advance the cluster time");
        }
    }

    async fn raise_offset(&self, remembered: ClusterTime) -> Result<()> {
        let raise = |metadata: &mut ClusterMetadata| {
            let lag_ms = self.meta_time().map_or(0, |time| remembered.ms_since(cluster_time(metadata, time)));
            if lag_ms <= CLUSTER_TIME_LAG_MS_MAX {
                return Ok(MetadataChange::Keep(None));
            }
            metadata.cluster_time_offset_ms += lag_ms;
            Ok(MetadataChange::Write(Some(lag_ms)))
        };

        if let Some(lag_ms) = self.metadata.update(Requesters::NONE, raise).await? {
            tracing::warn!(
                lag_ms,
                "advanced the cluster time to a time that a group remembers; the clock of a node has been wrong, or \
                 the data directories were just converted"
            );
        }
        self.metadata.refresh().await.map(drop)
    }

    fn is_behind(&self, remembered: ClusterTime) -> bool {
        self.now().is_some_and(|now| remembered.ms_since(now) > CLUSTER_TIME_LAG_MS_MAX)
    }

    /// Returns the meta group's time by its leader's recent messages. The usual estimate would keep a jump of
    /// this machine's boot clock for twenty times its length. This node's clients would state times in the
    /// future for that long, and each of their expired records would raise the offset again.
    fn meta_time(&self) -> Option<GroupTime> {
        self.router.storage.replicas.get(META_GROUP)?.recent_time()
    }
}

fn cluster_time(metadata: &ClusterMetadata, meta_time: GroupTime) -> ClusterTime {
    ClusterTime::from_ms(meta_time.as_ms()).plus_ms(metadata.cluster_time_offset_ms)
}
