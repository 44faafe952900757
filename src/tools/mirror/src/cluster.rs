//! Another cluster as the destination of a mirror. It receives the *states* of keys (the value, or the fact
//! that the key is gone), and resolves conflicts itself: the last write wins. It also stores the mirror's
//! cursor, the position in the source's change feed from which a restarted mirror resumes.

use bytes::Bytes;
use hyper::Method;
use quorate_client::{ApiRequest, Client, ClientError, encode};
use serde::Deserialize;

use crate::destination::PART_TIMEOUT;
use crate::{KeyStates, KeysPage, MergedStates, MirrorDestination, StateParts, scan};

/// A namespace of another cluster.
#[derive(Debug)]
pub struct ClusterDestination {
    client: Client,
    source_id: String,
    /// A client for the namespace in which the destination stores cursors.
    cursors: Client,
    cursor_key: String,
}

/// A cluster's id, and its namespace for mirror cursors.
#[derive(Deserialize)]
struct MirroredCluster {
    cluster_id: String,
    cursors: String,
}

impl ClusterDestination {
    pub(crate) async fn new(from: &Client, to: Client, prefix: &str) -> Result<Self, ClientError> {
        let source = cluster(from).await?;
        let target = cluster(&to).await?;
        if source.cluster_id == target.cluster_id {
            return Err(ClientError::Invalid(
                "cannot mirror: the source and the destination are the same cluster".into(),
            ));
        }
        let destination = Self {
            cursors: to.namespace(&target.cursors),
            cursor_key: format!("{}/{}/{prefix}", source.cluster_id, from.namespace_name()),
            client: to,
            source_id: source.cluster_id,
        };
        // Merging an empty batch creates the namespaces that the destination needs.
        destination.client.call(&destination.merge_request(Bytes::new())).await?;
        Ok(destination)
    }

    fn merge_request(&self, states: Bytes) -> ApiRequest {
        let path =
            format!("/v1/mirror/{}?from={}", encode(self.client.namespace_name().as_bytes()), self.source_id);
        ApiRequest::new(Method::POST, path).bytes(states).idempotent()
    }
}

impl MirrorDestination for ClusterDestination {
    type Error = ClientError;

    const RESOLVES_CONFLICTS: bool = true;

    async fn saved_cursor(&self) -> Result<Option<String>, ClientError> {
        let entry = self.cursors.get(&self.cursor_key).await?;
        Ok(entry.and_then(|entry| entry.value.text().map(str::to_owned)))
    }

    async fn save_cursor(&self, cursor: String) {
        // If this fails, a restarted mirror only repeats some work.
        let _ = self.cursors.put(&self.cursor_key, cursor).await;
    }

    async fn keys(&self, prefix: &str, cursor: Option<&str>) -> Result<KeysPage, ClientError> {
        scan(&self.client, prefix, cursor).await
    }

    async fn merge(&self, states: &KeyStates) -> Result<MergedStates, ClientError> {
        self.client.call(&self.merge_request(states.encoded.clone())).await?.parse()
    }

    async fn merge_parts(&self, mut parts: StateParts) -> Result<MergedStates, ClientError> {
        while let Some(part) = parts.next_part().await? {
            let request = self.merge_request(part).timeout(PART_TIMEOUT);
            let merged: MergedStates = self.client.call(&request).await?.parse()?;
            // Stop once the destination has applied the state, or has reported that it already has a newer
            // one.
            if merged.applied + merged.stale > 0 {
                return Ok(merged);
            }
        }
        Ok(MergedStates::default())
    }
}

async fn cluster(client: &Client) -> Result<MirroredCluster, ClientError> {
    let path = format!("/v1/mirror/{}", encode(client.namespace_name().as_bytes()));
    client.call(&ApiRequest::new(Method::GET, path)).await?.parse()
}
