//! This node's copy of the cluster metadata. Every request reads it, so reading takes no lock.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use tokio::sync::watch;

use super::ClusterMetadata;

/// Receives the local copy of the cluster metadata, which is `None` until the first one arrives.
pub(crate) type MetadataReceiver = watch::Receiver<Option<Arc<ClusterMetadata>>>;

/// The newest cluster metadata that this node has seen. It may be slightly stale.
#[derive(Default)]
pub(crate) struct LocalMetadata {
    current: ArcSwapOption<ClusterMetadata>,
    changes: watch::Sender<Option<Arc<ClusterMetadata>>>,
}

impl LocalMetadata {
    pub(crate) fn get(&self) -> Option<Arc<ClusterMetadata>> {
        self.current.load_full()
    }

    /// Looks something up. Unlike [`Self::get`], this does not update the reference count that all threads share.
    pub(crate) fn with<T>(&self, look_up: impl FnOnce(&ClusterMetadata) -> T) -> Option<T> {
        let current = self.current.load();
        current.as_deref().map(look_up)
    }

    pub(crate) fn subscribe(&self) -> MetadataReceiver {
        self.changes.subscribe()
    }

    pub(crate) fn set(&self, metadata: ClusterMetadata) {
        // Both copies change under the channel's lock, so a task that has seen one never finds the other older.
        self.changes.send_modify(|published| {
            *published = Some(Arc::new(metadata));
            self.current.store(published.clone());
        });
    }
}
