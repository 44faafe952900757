//! The two keys in which a mirror keeps its state between runs. Both are in the destination, so a rebuilt
//! destination has neither, and gets a full copy.
//!
//! - The *cursor* is the position in the source's change feed from which the mirror resumes.
//! - The *pairing* names what the mirror has run between. It also shows the mirror in the other direction
//!   that it is one of two.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use quorate_client::{Client, ClientError, Put};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::ClusterMirrorError;
use crate::{MirroredNamespace, PinnedCluster, retry_temporary};

/// The prefix of the keys of pairings.
const PAIRINGS: &str = "pairings/";

/// The records of one mirror.
#[derive(Debug)]
pub(super) struct Records {
    /// A client for the destination's namespace of records.
    client: Client,
    cursor_key: String,
    pairing_key: String,
    /// The source's namespace of records, and the prefix of the pairings of mirrors in the other direction.
    reverse: (MirroredNamespace, String),
    /// The version of the cursor's key at the last save.
    saved_version: AtomicU64,
    rollback: Notify,
}

/// What a mirror has run between.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Pairing {
    /// The id of the source's namespace. The id of its cluster is part of the key.
    pub(super) source_namespace: Option<String>,
    /// The cluster id of the destination.
    pub(super) destination: String,
    /// Whether the destination was flushed, and the source was not.
    pub(super) is_flushed: bool,
}

impl Records {
    pub(super) fn new(source: &PinnedCluster, target: &PinnedCluster, namespace: &str, prefix: &str) -> Self {
        let mirrored = source.client().namespace_name();
        let cursor_key = format!("{}/{mirrored}/{prefix}", source.id());
        let reverse_prefix = format!("{PAIRINGS}{}/{mirrored}/", target.id());
        Self {
            client: target.client().namespace(namespace),
            pairing_key: format!("{PAIRINGS}{cursor_key}"),
            cursor_key,
            reverse: (source.client().namespace(namespace).into(), reverse_prefix),
            saved_version: AtomicU64::new(0),
            rollback: Notify::new(),
        }
    }

    pub(super) async fn cursor(&self) -> Result<Option<String>, ClientError> {
        let entry = self.client.get(&self.cursor_key).await?;
        Ok(entry.and_then(|entry| entry.value.text().map(str::to_owned)))
    }

    pub(super) async fn save_cursor(&self, cursor: String) {
        // If this fails, a restarted mirror only repeats some work.
        let Ok(saved) = self.client.put(&self.cursor_key, cursor).await else { return };

        // The versions of a key rise, unless the destination has lost writes. It then also lacks changes
        // from before the cursor that was just saved.
        if self.saved_version.fetch_max(saved.version, Relaxed) >= saved.version {
            let _ = retry_temporary(|| self.delete_cursor()).await;
            self.rollback.notify_one();

            // Never return, because the caller could save the cursor again before the mirror has stopped.
            std::future::pending::<()>().await;
        }
    }

    pub(super) async fn delete_cursor(&self) -> Result<(), ClientError> {
        self.client.delete(&self.cursor_key).await.map(drop)
    }

    /// Waits until a save of the cursor has shown that the destination has lost an earlier one.
    pub(super) async fn rolled_back(&self) {
        self.rollback.notified().await;
    }

    pub(super) async fn pairing(&self) -> Result<Option<Pairing>, ClientError> {
        let entry = self.client.get(&self.pairing_key).await?;
        Ok(entry.and_then(|entry| entry.value.json().ok()))
    }

    /// Fails only temporarily. A destination that refuses the record, because it is full, still needs the
    /// mirror's deletions.
    pub(super) async fn save_pairing(&self, pairing: &Pairing) -> Result<(), ClientError> {
        let put = Put::json(pairing).map_err(|error| ClientError::Invalid(error.to_string()))?;
        match self.client.put(&self.pairing_key, put).await {
            Err(error) if error.is_temporary() => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns whether a mirror of this namespace has ever run from the destination to the source.
    pub(super) async fn has_reverse_mirror(&self) -> Result<bool, ClientError> {
        let (records, prefix) = &self.reverse;
        match records.has_keys(prefix).await {
            // The source of a one-way mirror need not have the namespace, nor let the token read it.
            Err(error) if !error.is_temporary() => Ok(false),
            result => result,
        }
    }

    pub(super) fn source_namespace_replaced(&self) -> ClusterMirrorError {
        let records = self.client.namespace_name().to_owned();
        ClusterMirrorError::SourceNamespaceReplaced { records, key: self.pairing_key.clone() }
    }
}
