//! Another cluster as the destination of a mirror. It receives the *states* of keys (the value, or the fact
//! that the key is gone), and resolves conflicts itself: the last write wins. It also stores the mirror's
//! [`records`], from which a restarted mirror resumes.
//!
//! The mirror stops if either cluster changes so that the destination would lose its keys, or stay without
//! them. [`ClusterMirrorError`] lists those changes.

mod flushes;
mod records;

use bytes::Bytes;
use quorate_client::{Client, ClientError};

use self::flushes::FlushDetector;
use self::records::{Pairing, Records};
use crate::destination::PART_TIMEOUT;
use crate::{
    KeyStates, KeysPage, MergedStates, MirrorDestination, MirrorError, MirrorErrorScope, MirrorStats,
    MirroredNamespace, PinnedCluster, Replacement, StateParts, retry_temporary,
};

/// A namespace of another cluster.
#[derive(Debug)]
pub struct ClusterDestination {
    source_cluster: PinnedCluster,
    cluster: PinnedCluster,
    pub(crate) source: MirroredNamespace,
    pub(crate) namespace: MirroredNamespace,
    records: Records,
    flushes: FlushDetector,
    /// The pairing as it was saved at the start.
    pairing: Pairing,
}

/// Why a mirror between two clusters has stopped, or has not started.
#[derive(Debug, thiserror::Error)]
pub enum ClusterMirrorError {
    /// A request has failed.
    #[error(transparent)]
    Request(#[from] ClientError),
    /// Another cluster is at the source's addresses.
    #[error("the source was replaced: {0}")]
    SourceReplaced(Replacement),
    /// Another cluster is at the destination's addresses.
    #[error("the destination was replaced: {0}")]
    DestinationReplaced(Replacement),
    /// The source's namespace is not the one that the last run mirrored.
    #[error("it was deleted and created again since the last run, so the mirror would delete its old keys")]
    SourceNamespaceReplaced {
        /// The destination's namespace with the record of the last run.
        records: String,
        /// The key of that record. Without it, the mirror accepts the new namespace.
        key: String,
    },
    /// The destination has lost the mirrored keys, and would refuse them until they change in the source.
    #[error("it lacks keys that the source still has, and would get them only when they change")]
    DestinationFlushed {
        /// Whether a mirror has also run in the other direction.
        is_two_way: bool,
    },
    /// The destination has returned to an earlier state.
    #[error("it has lost writes that it had acknowledged, as after a return to a copy of its data")]
    DestinationRolledBack,
}

impl MirrorError for ClusterMirrorError {
    fn scope(&self) -> MirrorErrorScope {
        if let Self::Request(error) = self { error.scope() } else { MirrorErrorScope::Mirror }
    }
}

impl ClusterDestination {
    pub(crate) async fn new(from: Client, to: Client, prefix: &str) -> Result<Self, ClusterMirrorError> {
        let (source_cluster, cluster) = (PinnedCluster::new(from).await?, PinnedCluster::new(to).await?);
        if source_cluster.id() == cluster.id() {
            let detail = "cannot mirror: the source and the destination are the same cluster";
            return Err(ClientError::Invalid(detail.into()).into());
        }

        let source = MirroredNamespace::from(source_cluster.client().clone());
        let namespace = MirroredNamespace::from(cluster.client().clone());
        let source_namespace = source.confirm().await?.namespace_id.clone();
        let records = Records::new(&source_cluster, &cluster, &namespace.confirm().await?.cursors, prefix);
        // Merging an empty batch creates the namespaces that the destination needs.
        cluster.client().call(&namespace.merge_request(source_cluster.id(), Bytes::new())).await?;

        let flushes = FlushDetector::new(source.clone(), namespace.clone(), prefix).await?;
        let pairing = Pairing { source_namespace, destination: cluster.id().to_owned(), is_flushed: false };
        let mut destination = Self { source_cluster, cluster, source, namespace, records, flushes, pairing };
        destination.check_changes_since_last_run().await?;
        Ok(destination)
    }

    /// Fails if the mirror must not start, and deletes the cursor if it no longer describes the destination.
    async fn check_changes_since_last_run(&mut self) -> Result<(), ClusterMirrorError> {
        let saved = self.records.pairing().await?;
        let last = saved.as_ref().unwrap_or(&self.pairing);
        if let (Some(last), Some(now)) = (&last.source_namespace, &self.pairing.source_namespace)
            && last != now
        {
            return Err(self.records.source_namespace_replaced());
        }

        // A flush that the mirror has seen counts until no key is refused because of it. A former source also
        // refuses its own writes after a flush, and has no stamps that would show those as removed.
        let sample = self.flushes.sample().await?;
        let is_two_way = self.records.has_reverse_mirror().await?;
        let has_lost_keys =
            if last.is_flushed { self.flushes.has_removed_key().await? } else { sample.suggests_flush() };
        let is_flushed = has_lost_keys || (is_two_way && sample.lacks_every_key());

        // The records can also come from the backup of an earlier destination.
        if last.is_flushed || last.destination != self.pairing.destination || sample.lacks_every_key() {
            self.records.delete_cursor().await?;
        }

        self.pairing.is_flushed = is_flushed;
        if saved.as_ref() != Some(&self.pairing) {
            self.records.save_pairing(&self.pairing).await?;
        }
        if is_flushed && !is_two_way {
            return Err(ClusterMirrorError::DestinationFlushed { is_two_way });
        }
        Ok(())
    }

    /// Fails at a flush of the destination, unless a mirror in the other direction repeats it in the source.
    /// The lag grows until it has.
    async fn stop_at_flush(&self, stats: &MirrorStats) -> Result<(), ClusterMirrorError> {
        stats.confirm_destination(0);
        let mut changes = self.flushes.changes();
        if !self.pairing.is_flushed {
            self.flushes.next_flush(&mut changes, stats).await?;
        }

        let [flushed, intact] =
            [true, false].map(|is_flushed| Pairing { is_flushed, ..self.pairing.clone() });
        loop {
            retry_temporary(|| self.records.save_pairing(&flushed)).await?;
            let is_two_way = retry_temporary(|| self.records.has_reverse_mirror()).await?;
            if !is_two_way || !self.flushes.await_source_flush().await? {
                return Err(ClusterMirrorError::DestinationFlushed { is_two_way });
            }

            retry_temporary(|| self.records.save_pairing(&intact)).await?;
            self.flushes.next_flush(&mut changes, stats).await?;
        }
    }
}

impl MirrorDestination for ClusterDestination {
    type Error = ClusterMirrorError;

    const RESOLVES_CONFLICTS: bool = true;

    async fn watch(&self, stats: &MirrorStats) -> Result<(), Self::Error> {
        tokio::select! {
            replacement = self.source_cluster.replaced() => Err(ClusterMirrorError::SourceReplaced(replacement)),
            replacement = self.cluster.replaced() => Err(ClusterMirrorError::DestinationReplaced(replacement)),
            () = self.records.rolled_back() => Err(ClusterMirrorError::DestinationRolledBack),
            result = self.stop_at_flush(stats) => result,
        }
    }

    async fn saved_cursor(&self) -> Result<Option<String>, Self::Error> {
        Ok(self.records.cursor().await?)
    }

    async fn save_cursor(&self, cursor: String) {
        self.records.save_cursor(cursor).await;
    }

    async fn keys(&self, prefix: &str, cursor: Option<&str>) -> Result<KeysPage, Self::Error> {
        Ok(self.namespace.keys(prefix, cursor).await?)
    }

    async fn merge(&self, states: &KeyStates) -> Result<MergedStates, Self::Error> {
        let request = self.namespace.merge_request(self.source_cluster.id(), states.encoded.clone());
        Ok(self.cluster.client().call(&request).await?.parse()?)
    }

    async fn merge_parts(&self, mut parts: StateParts) -> Result<MergedStates, Self::Error> {
        while let Some(part) = parts.next_part().await? {
            let request = self.namespace.merge_request(self.source_cluster.id(), part).timeout(PART_TIMEOUT);
            let merged: MergedStates = self.cluster.client().call(&request).await?.parse()?;
            // Stop once the destination has applied the state, or has reported that it already has a newer
            // one.
            if merged.applied + merged.stale > 0 {
                return Ok(merged);
            }
        }
        Ok(MergedStates::default())
    }
}
