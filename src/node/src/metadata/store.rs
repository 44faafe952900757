//! Reads, updates and watches the cluster metadata stored in the meta group.

use std::sync::Arc;

use quorate_base::key::{Key, NamespaceId};
use quorate_common::config::consistency::Consistency;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_group::{Batch, GroupQuery};
use quorate_net::auth::TokenRegistry;
use quorate_state::command::{Command, Condition, Content, Expiry, Rejection, Reply, Set};
use quorate_state::map::{Entry, Lookup, TtlMap, ValuePart};
use quorate_util::outcome::Outcome;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::{ClusterMetadata, META_GROUP};
use crate::Cluster;
use crate::limits::{META_CONFLICTS_MAX, META_POLL, META_TIMEOUT};
use crate::rpc::GroupRead;

/// The namespace of internal keys, which clients cannot access.
const SYSTEM: NamespaceId = NamespaceId::MAX;

fn key() -> Key {
    Key::new(SYSTEM, b"cluster").expect("the key has a valid length")
}

/// Returns the key of the token registry. Tokens are stored apart from the metadata because they change
/// independently and must not be displayed with it.
fn tokens_key() -> Key {
    Key::new(SYSTEM, b"tokens").expect("the key has a valid length")
}

/// Whether a metadata update needs to be written.
pub(crate) enum MetadataChange<T> {
    /// Write the modified metadata and return this value.
    Write(T),
    /// Skip the write and return this value.
    Keep(T),
}

impl Cluster {
    /// Reads the current metadata and its version, linearizably.
    pub(crate) async fn read_metadata(&self) -> Result<(ClusterMetadata, u64)> {
        let entry = self.read_meta_entry(key()).await?;
        let entry =
            entry.ok_or_else(|| Error::not_applied(ErrorKind::NotReady, "the cluster is being formed"))?;
        Ok((parse(&entry)?, entry.version))
    }

    /// Returns the current tokens and the version of their entry, or 0 if there is no entry yet.
    pub(crate) async fn read_tokens(&self) -> Result<(TokenRegistry, u64)> {
        let entry = self.read_meta_entry(tokens_key()).await?;
        entry.map_or_else(|| Ok(Default::default()), |entry| Ok((parse(&entry)?, entry.version)))
    }

    /// Reads a key from the meta group, linearizably.
    pub(crate) async fn read_meta_entry(&self, key: Key) -> Result<Option<Entry>> {
        let read = GroupRead {
            group: META_GROUP,
            consistency: Consistency::Linearizable,
            follower: None,
            timeout_ms: META_TIMEOUT.as_millis() as u64,
            query: query_keys([key]),
        };
        let found = self.requests.read_group(read, Instant::now() + META_TIMEOUT).await?;
        Ok(match found.reading.into_lookups().next() {
            Some(Lookup::Hit(entry)) => Some(entry),
            _ => None,
        })
    }

    /// Updates the metadata by compare-and-set, retrying from the latest version on conflict.
    pub(crate) async fn update_metadata<T>(
        &self,
        change: impl Fn(&mut ClusterMetadata) -> Result<MetadataChange<T>>,
    ) -> Result<T> {
        for _ in 0..META_CONFLICTS_MAX {
            // Nothing has been written if the read fails.
            let read = self.read_metadata().await;
            let (mut metadata, version) =
                read.map_err(|error| Error { outcome: Some(Outcome::NotApplied), ..error })?;
            let value = match change(&mut metadata)? {
                MetadataChange::Keep(value) => return Ok(value),
                MetadataChange::Write(value) => value,
            };
            if self.write_metadata(&metadata, Condition::Version(version)).await? {
                return Ok(value);
            }
        }
        Err(Error::not_applied(
            ErrorKind::OperationRunning,
            "too many concurrent changes to the cluster metadata; try again",
        ))
    }

    /// Writes the metadata if `condition` is met, and returns whether it was.
    pub(crate) async fn write_metadata(
        &self,
        metadata: &ClusterMetadata,
        condition: Condition,
    ) -> Result<bool> {
        self.write_meta_entry(key(), to_json(metadata)?, condition).await
    }

    /// Writes the token registry if it is still at `version`, and returns whether it was.
    pub(crate) async fn write_tokens(&self, json: Vec<u8>, version: u64) -> Result<bool> {
        let condition = if version == 0 { Condition::Absent } else { Condition::Version(version) };
        self.write_meta_entry(tokens_key(), json, condition).await
    }

    async fn write_meta_entry(&self, key: Key, json: Vec<u8>, condition: Condition) -> Result<bool> {
        let (value, content, expiry) = (json.into(), Content::Json, Expiry::Never);
        let set = Set { key, value, content, expiry, condition };
        match self.write_meta(Command::Set(set)).await? {
            Reply::Written(_) => Ok(true),
            Reply::Rejected(Rejection::VersionMismatch { .. }) => Ok(false),
            other => Err(Error::unknown(ErrorKind::Internal, format!("unexpected reply {other:?}"))),
        }
    }

    /// Executes one command in the meta group.
    pub(crate) async fn write_meta(&self, command: Command) -> Result<Reply> {
        let batch = Batch::new(&[command]);
        let replies = self.requests.write_group(META_GROUP, batch, Instant::now() + META_TIMEOUT).await?;
        let reply = replies.replies.into_iter().next();
        reply.ok_or_else(|| Error::unknown(ErrorKind::Internal, "the meta group sent no reply"))
    }

    /// Background task that watches the local meta group replica and publishes each new version of the
    /// metadata.
    pub(crate) async fn watch_metadata(self: Arc<Self>) {
        let mut seen = 0;
        loop {
            let Some(meta) = self.storage.replicas.get(META_GROUP) else {
                tokio::time::sleep(META_POLL).await;
                continue;
            };
            let mut found = meta.read_stale(&query_keys([key(), tokens_key()])).into_lookups();
            let (metadata, tokens) = (found.next(), found.next());
            self.learn_tokens(tokens);
            if let Some(Lookup::Hit(entry)) = metadata
                && entry.version != seen
            {
                seen = entry.version;
                match parse::<ClusterMetadata>(&entry) {
                    Ok(metadata) => {
                        self.storage.replicas.deps().key_events.set_enabled(metadata.has_keyspace_events());
                        self.metadata.send_replace(Some(Arc::new(metadata)));
                    }
                    Err(error) => tracing::error!(%error, "failed to parse the cluster metadata"),
                }
            }
            meta.content_changed().await;
        }
    }

    /// Passes the local replica's token registry to the authenticator.
    fn learn_tokens(&self, found: Option<Lookup>) {
        let Some(Lookup::Hit(entry)) = found else { return };
        if !self.authenticator.is_enabled() || self.authenticator.has_version(entry.version) {
            return;
        }
        match parse(&entry) {
            Ok(registry) => self.authenticator.update(entry.version, &registry),
            Err(error) => tracing::error!(%error, "failed to parse the token registry"),
        }
    }
}

/// Returns the cluster metadata in a map of the meta group, if it has been written.
pub(crate) fn metadata_in(map: &TtlMap) -> Result<Option<ClusterMetadata>> {
    if let Lookup::Hit(entry) = map.get(&key()) { parse(&entry).map(Some) } else { Ok(None) }
}

/// Encodes a value for the meta group as JSON.
pub(crate) fn to_json<T: Serialize>(value: &T) -> Result<Vec<u8>> {
    serde_json::to_vec(value).map_err(|e| Error::not_applied(ErrorKind::Internal, e.to_string()))
}

fn parse<T: DeserializeOwned>(entry: &Entry) -> Result<T> {
    serde_json::from_slice(&entry.value).map_err(|error| {
        Error::not_applied(ErrorKind::Internal, format!("failed to parse the cluster metadata: {error}"))
    })
}

/// Returns a query for the full values of these keys.
fn query_keys<const N: usize>(keys: [Key; N]) -> GroupQuery {
    GroupQuery::Keys(keys.map(|key| (key, ValuePart::Full)).into())
}
