//! Reads and changes the cluster's document through the meta group, and follows its changes.

use std::sync::Arc;

use quorate_state::command::{Command, Condition, Content, Expiry, Rejection, Reply, Set};
use quorate_base::key::{Key, NamespaceId};
use quorate_state::map::{Entry, Lookup, TtlMap, ValuePart};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::{ClusterDoc, META_GROUP};
use quorate_net::auth::TokenBook;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_util::outcome::Outcome;
use quorate_group::{Batch, GroupQuery};
use quorate_common::limits::{META_CONFLICTS_MAX, META_POLL, META_TIMEOUT};
use crate::rpc::GroupRead;
use crate::Cluster;
use quorate_common::config::consistency::Consistency;

/// The namespace of the cluster's own keys. The adapters cannot reach it.
const SYSTEM: NamespaceId = NamespaceId::MAX;

fn key() -> Key {
    Key::new(SYSTEM, b"cluster").expect("the key is neither empty nor long")
}

/// Returns the key of the cluster's tokens. They are not part of the document, because they change for other
/// reasons and are not shown with it.
fn tokens_key() -> Key {
    Key::new(SYSTEM, b"tokens").expect("the key is neither empty nor long")
}

/// What to do with the document after a change.
pub(crate) enum DocChange<T> {
    /// Write the changed document, and return this value.
    Write(T),
    /// Leave the stored document as it is, and return this value.
    Keep(T),
}

impl Cluster {
    /// Returns the current document and its version.
    pub(crate) async fn read_doc(&self) -> Result<(ClusterDoc, u64)> {
        let entry = self.read_meta_entry(key()).await?;
        let entry =
            entry.ok_or_else(|| Error::not_applied(ErrorKind::NotReady, "the cluster is being formed"))?;
        Ok((parse(&entry)?, entry.version))
    }

    /// Returns the current tokens and the version of their entry, or 0 if there is no entry yet.
    pub(crate) async fn read_tokens(&self) -> Result<(TokenBook, u64)> {
        let entry = self.read_meta_entry(tokens_key()).await?;
        entry.map_or_else(|| Ok(Default::default()), |entry| Ok((parse(&entry)?, entry.version)))
    }

    /// Returns what the meta group holds under a key.
    pub(crate) async fn read_meta_entry(&self, key: Key) -> Result<Option<Entry>> {
        let read = GroupRead {
            group: META_GROUP,
            consistency: Consistency::Linearizable,
            follower: None,
            timeout_ms: META_TIMEOUT.as_millis() as u64,
            query: whole([key]),
        };
        let found = self.requests.read_group(read, Instant::now() + META_TIMEOUT).await?;
        Ok(match found.answer.into_lookups().next() {
            Some(Lookup::Hit(entry)) => Some(entry),
            _ => None,
        })
    }

    /// Changes the document by compare-and-set. Starts again from the newest document if somebody else
    /// changed it meanwhile.
    pub(crate) async fn change_doc<T>(
        &self,
        change: impl Fn(&mut ClusterDoc) -> Result<DocChange<T>>,
    ) -> Result<T> {
        for _ in 0..META_CONFLICTS_MAX {
            // Nothing has been written if the read fails.
            let read = self.read_doc().await;
            let (mut doc, version) =
                read.map_err(|error| Error { outcome: Some(Outcome::NotApplied), ..error })?;
            let value = match change(&mut doc)? {
                DocChange::Keep(value) => return Ok(value),
                DocChange::Write(value) => value,
            };
            if self.write_doc(&doc, Condition::Version(version)).await? {
                return Ok(value);
            }
        }
        Err(Error::not_applied(
            ErrorKind::OperationRunning,
            "the cluster's state changes too fast; try again",
        ))
    }

    /// Writes the document if `condition` holds. Returns whether it did.
    pub(crate) async fn write_doc(&self, doc: &ClusterDoc, condition: Condition) -> Result<bool> {
        self.write_meta_entry(key(), to_json(doc)?, condition).await
    }

    /// Writes the tokens if their entry still has this version. Returns whether it had.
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

    /// Lets the meta group apply one command.
    pub(crate) async fn write_meta(&self, command: Command) -> Result<Reply> {
        let batch = Batch::new(&[command]);
        let replies = self.requests.write_group(META_GROUP, batch, Instant::now() + META_TIMEOUT).await?;
        let reply = replies.replies.into_iter().next();
        reply.ok_or_else(|| Error::unknown(ErrorKind::Internal, "the meta group sent no reply"))
    }

    /// Follows this node's replica of the meta group and publishes every new document, for ever.
    pub(crate) async fn follow_doc(self: Arc<Self>) {
        let mut seen = 0;
        loop {
            let Some(meta) = self.storage.replicas.get(META_GROUP) else {
                tokio::time::sleep(META_POLL).await;
                continue;
            };
            let mut found = meta.answer(&whole([key(), tokens_key()])).into_lookups();
            let (doc, tokens) = (found.next(), found.next());
            self.learn_tokens(tokens);
            if let Some(Lookup::Hit(entry)) = doc
                && entry.version != seen
            {
                seen = entry.version;
                match parse::<ClusterDoc>(&entry) {
                    Ok(doc) => {
                        self.storage.replicas.deps().key_events.want(doc.tells_of_events());
                        self.doc.send_replace(Some(Arc::new(doc)));
                    }
                    Err(error) => tracing::error!(%error, "the cluster's state does not parse"),
                }
            }
            meta.content_changed().await;
        }
    }

    /// Passes the tokens that this node's replica holds on to the gate.
    fn learn_tokens(&self, found: Option<Lookup>) {
        let Some(Lookup::Hit(entry)) = found else { return };
        if !self.gate.is_on() || self.gate.knows(entry.version) {
            return;
        }
        match parse(&entry) {
            Ok(book) => self.gate.learn(entry.version, &book),
            Err(error) => tracing::error!(%error, "the cluster's tokens do not parse"),
        }
    }
}

/// Returns the cluster metadata in a map of the meta group, if it has been written.
pub(crate) fn metadata_in(map: &TtlMap) -> Result<Option<ClusterDoc>> {
    if let Lookup::Hit(entry) = map.get(&key()) { parse(&entry).map(Some) } else { Ok(None) }
}

/// Encodes a value for the meta group as JSON.
pub(crate) fn to_json<T: Serialize>(value: &T) -> Result<Vec<u8>> {
    serde_json::to_vec(value).map_err(|e| Error::not_applied(ErrorKind::Internal, e.to_string()))
}

fn parse<T: DeserializeOwned>(entry: &Entry) -> Result<T> {
    serde_json::from_slice(&entry.value).map_err(|error| {
        Error::not_applied(ErrorKind::Internal, format!("the cluster's state does not parse: {error}"))
    })
}

/// Returns a query for these whole entries.
fn whole<const N: usize>(keys: [Key; N]) -> GroupQuery {
    GroupQuery::Keys(keys.map(|key| (key, ValuePart::Whole)).into())
}
