//! This node's copy of the cluster metadata. Every request reads it, so reading takes no lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use arc_swap::ArcSwapOption;
use tokio::sync::watch;

use super::ClusterMetadata;

/// Receives the local copy of the cluster metadata, which is `None` until the first one arrives.
pub(crate) type MetadataReceiver = watch::Receiver<Option<Arc<ClusterMetadata>>>;

/// The newest cluster metadata that this node has seen. It may be slightly stale.
#[derive(Default)]
pub(crate) struct LocalMetadata {
    current: ArcSwapOption<ClusterMetadata>,
    /// A copy of `namespaces_created`, which every Redis request needs.
    namespaces_created: AtomicU16,
    changes: watch::Sender<Option<Arc<ClusterMetadata>>>,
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
