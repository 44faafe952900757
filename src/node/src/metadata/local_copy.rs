//! This node's copy of the cluster metadata. Every request reads it, so reading takes no lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};

use arc_swap::ArcSwapOption;
use tokio::sync::{Notify, watch};

use super::ClusterMetadata;

/// Receives the local copy of the cluster metadata, which is `None` until the first one arrives.
pub(crate) type MetadataReceiver = watch::Receiver<Option<Arc<ClusterMetadata>>>;

/// The newest cluster metadata that this node has seen. It may be arbitrarily old, so it is only a hint
/// (`docs/design/membership.md#cluster-metadata`).
#[derive(Default)]
pub(crate) struct LocalMetadata {
    current: ArcSwapOption<ClusterMetadata>,
    /// A copy of the metadata's `namespaces_created`, from which the number of databases follows. Every
    /// Redis request needs it.
    namespaces_created: AtomicU16,
    changes: watch::Sender<Option<Arc<ClusterMetadata>>>,
    /// The highest namespace epoch that a group or another node has reported. That epoch is a counter which
    /// increases with every change of any namespace, so a higher one shows that this copy is outdated.
    reported_epoch: AtomicU64,
    fetch_requested: Notify,
}

impl LocalMetadata {
    pub(crate) fn get(&self) -> Option<Arc<ClusterMetadata>> {
        self.current.load_full()
    }

    /// Looks something up. Unlike [`Self::get`], this does not update the reference count that all threads
    /// share.
    pub(crate) fn with<T>(&self, look_up: impl FnOnce(&ClusterMetadata) -> T) -> Option<T> {
        let current = self.current.load();
        current.as_deref().map(look_up)
    }

    #[inline]
    pub(crate) fn namespaces_created(&self) -> u16 {
        self.namespaces_created.load(Ordering::Acquire)
    }

    /// Returns the latest namespace epoch of the copy, or 0 if there is no copy.
    pub(crate) fn namespace_epoch(&self) -> u64 {
        self.with(|metadata| metadata.namespace_epochs.latest()).unwrap_or(0)
    }

    pub(crate) fn reported_epoch(&self) -> u64 {
        self.reported_epoch.load(Ordering::Acquire)
    }

    /// Records that a namespace epoch exists, and requests the metadata if the copy lacks it.
    pub(crate) fn report_epoch(&self, epoch: u64) {
        if epoch > self.namespace_epoch() {
            self.reported_epoch.fetch_max(epoch, Ordering::AcqRel);
            self.request_fetch();
        }
    }

    /// Makes the node query a peer for newer metadata. Concurrent requests share one query.
    pub(crate) fn request_fetch(&self) {
        self.fetch_requested.notify_one();
    }

    pub(crate) async fn fetch_requested(&self) {
        self.fetch_requested.notified().await;
    }

    pub(crate) fn subscribe(&self) -> MetadataReceiver {
        self.changes.subscribe()
    }

    pub(crate) fn set(&self, metadata: ClusterMetadata) {
        // All copies change under the channel's lock, so a task that has seen one never finds another older.
        self.changes.send_modify(|published| {
            let created = metadata.namespaces_created;
            *published = Some(Arc::new(metadata));
            self.current.store(published.clone());
            self.namespaces_created.store(created, Ordering::Release);
        });
    }
}
