//! The events for which the control plane's background tasks wait.

use std::sync::Arc;
use std::time::Duration;

use quorate_node::catalog::store::MetadataStore;
use quorate_node::metadata::ClusterMetadata;
use quorate_node::storage::Storage;
use tokio::sync::watch;

/// Changes of the cluster metadata, of a peer's health, and of a local replica's vote, role or membership.
pub(crate) struct Changes {
    metadata: watch::Receiver<Option<Arc<ClusterMetadata>>>,
    health: watch::Receiver<u64>,
    roles: watch::Receiver<()>,
}

impl Changes {
    pub(crate) fn of(storage: &Storage, metadata: &MetadataStore) -> Self {
        Self {
            metadata: metadata.subscribe(),
            health: storage.transport.watch_health(),
            roles: storage.replicas.deps().roles.subscribe(),
        }
    }

    /// Waits for a change that no earlier call has reported.
    pub(crate) async fn next(&mut self) {
        tokio::select! {
            Ok(()) = self.metadata.changed() => {}
            Ok(()) = self.health.changed() => {}
            Ok(()) = self.roles.changed() => {}
            else => std::future::pending().await,
        }
    }

    /// Like [`Self::next`], but returns `false` after `timeout`.
    pub(crate) async fn within(&mut self, timeout: Duration) -> bool {
        tokio::time::timeout(timeout, self.next()).await.is_ok()
    }
}
