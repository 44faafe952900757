//! Reads, updates and watches the cluster metadata, which is stored in the meta group.
//!
//! `MetadataStore::read` and `update` go to the meta group, and are linearizable. Ordinary requests instead
//! use this node's *local copy*, which may be old. The background task `follow` *publishes* each newer
//! version as that copy. It gets the versions from the local replica of the meta group, or fetches them
//! from other nodes if the copy seems to be outdated.

use std::sync::Arc;

use bytes::Bytes;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_auth::UserRegistry;
use quorate_config::read_consistency::Consistency;
use quorate_group::{Batch, Group, GroupQuery, LeadershipProof, wire};
use quorate_primitives::codec::{Decoder, put_value};
use quorate_primitives::key::{Key, NamespaceId};
use quorate_primitives::time::GroupTime;
use quorate_primitives::{GroupId, NodeId};
use quorate_state::command::{Command, Condition, Content, Expiry, Rejection, Reply, Set};
use quorate_state::map::{Entry, Lookup, TtlMap, ValuePart};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::errors::nothing_written;
use crate::limits::{
    META_CONFLICTS_MAX, META_POLL, META_TIMEOUT, METADATA_APPLY_TIMEOUT, METADATA_FETCH_TIMEOUT, ROUTE_PAUSE,
};
use crate::metadata::local_copy::MetadataReceiver;
use crate::metadata::{ClusterMetadata, META_GROUP};
use crate::requests::Requests;
use crate::rpc;
use crate::rpc::GroupRead;
use crate::storage::Storage;
use crate::{RequestContext, Requesters};

/// The namespace of internal keys, which clients cannot access.
const SYSTEM: NamespaceId = NamespaceId::MAX;

fn key() -> Key {
    Key::new(SYSTEM, b"cluster").expect("the key has a valid length")
}

/// Returns the key of the users. They are stored apart from the cluster metadata because they change
/// independently and must not be displayed.
pub(super) fn users_key() -> Key {
    Key::new(SYSTEM, b"users").expect("the key has a valid length")
}

/// Returns the key of the function libraries.
pub(super) fn functions_key() -> Key {
    Key::new(SYSTEM, b"functions").expect("the key has a valid length")
}

/// Whether a metadata update needs to be written.
pub enum MetadataChange<T> {
    /// Write the modified metadata and return this value.
    Write(T),
    /// Skip the write and return this value.
    Keep(T),
}

impl<T> MetadataChange<T> {
    /// Returns `Write` if the metadata has changed, and otherwise `Keep`.
    pub fn write_if(is_changed: bool, value: T) -> Self {
        if is_changed { Self::Write(value) } else { Self::Keep(value) }
    }
}

/// The cluster metadata and the other keys of the meta group.
pub struct MetadataStore {
    pub(super) storage: Arc<Storage>,
    requests: Arc<Requests>,
    /// The local copy as the meta group stores it: its version and its JSON.
    published: watch::Sender<StoredMetadata>,
    /// The newest version that has arrived from another node, for [`Self::follow`] to publish.
    fetched: watch::Sender<StoredMetadata>,
    /// Makes the local copy stop following the local replica, as if its disk were stuck.
    #[cfg(feature = "testing")]
    pub ignores_replica: std::sync::atomic::AtomicBool,
}

/// A committed version of the metadata. The default has version 0, and stands for none.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct StoredMetadata {
    version: u64,
    json: Bytes,
}

impl MetadataStore {
    pub(crate) fn new(storage: Arc<Storage>, requests: Arc<Requests>) -> Self {
        Self {
            storage,
            requests,
            published: watch::Sender::default(),
            fetched: watch::Sender::default(),
            #[cfg(feature = "testing")]
            ignores_replica: false.into(),
        }
    }

    /// Reads the current metadata and its version, linearizably.
    ///
    /// # Errors
    /// `no-leader` or `queue-full` if the meta group cannot be read in time, `not-ready` if the cluster is
    /// still being formed, or `internal` if the metadata cannot be parsed.
    pub async fn read(&self) -> Result<(ClusterMetadata, u64)> {
        let entry = self.read_entry(key()).await?.ok_or_else(not_formed)?;
        Ok((parse(&entry)?, entry.version))
    }

    /// Makes the local copy contain every change that was committed before the call, and returns it. This
    /// works even if the local replica of the meta group is stuck.
    ///
    /// # Errors
    /// As for [`Self::read`].
    pub async fn refresh(&self) -> Result<Arc<ClusterMetadata>> {
        let current = self.read_part(key(), ValuePart::Metadata).await?.ok_or_else(not_formed)?;
        if self.published.borrow().version < current.version {
            let entry = self.read_entry(key()).await?.ok_or_else(not_formed)?;
            self.offer(StoredMetadata { version: entry.version, json: entry.value });
            let mut published = self.published.subscribe();
            let is_current = |published: &StoredMetadata| published.version >= current.version;
            if timeout(METADATA_APPLY_TIMEOUT, published.wait_for(is_current)).await.is_err() {
                return Err(self.requests.router.no_metadata());
            }
        }
        self.requests.router.require_metadata()
    }

    /// Like [`Self::read`], and then confirms that this node leads `group`.
    ///
    /// # Errors
    /// Those of [`Self::read`], or `no-leader` if a quorum does not confirm the leadership.
    pub async fn read_as_leader(&self, group: &Group) -> Result<(ClusterMetadata, u64)> {
        let read = self.read().await?;
        let confirmed = group.reads().confirm(LeadershipProof::Quorum, Instant::now() + META_TIMEOUT).await;
        confirmed.map(|_| read).map_err(|error| Error::not_applied(ErrorKind::NoLeader, error.to_string()))
    }

    pub(super) async fn read_entry(&self, key: Key) -> Result<Option<Entry>> {
        self.read_part(key, ValuePart::Full).await
    }

    pub(super) async fn read_part(&self, key: Key, part: ValuePart) -> Result<Option<Entry>> {
        let read = GroupRead {
            group: META_GROUP,
            consistency: Consistency::Linearizable,
            timeout_ms: META_TIMEOUT.as_millis() as u64,
            query: GroupQuery::Keys([(key, part)].into()),
        };
        let context = RequestContext::internal(Instant::now() + META_TIMEOUT);
        let found = self.requests.reader.read_group(read, context).await?;
        Ok(match found.reading.into_lookups().next() {
            Some(Lookup::Hit(entry)) => Some(entry),
            _ => None,
        })
    }

    /// Updates the metadata by compare-and-set, retrying from the latest version on conflict.
    ///
    /// # Errors
    /// The error of `change` or of [`Self::read`], or `operation-running` after too many conflicts. Nothing
    /// is written in these cases. Otherwise as for [`Self::write`], whose outcome may be unknown.
    pub async fn update<T>(
        &self,
        requesters: &Requesters,
        change: impl Fn(&mut ClusterMetadata) -> Result<MetadataChange<T>>,
    ) -> Result<T> {
        for _ in 0..META_CONFLICTS_MAX {
            let (mut metadata, version) = self.read().await.map_err(nothing_written)?;
            let namespaces_before = metadata.namespace_catalog();
            let value = match change(&mut metadata)? {
                MetadataChange::Keep(value) => return Ok(value),
                MetadataChange::Write(value) => value,
            };

            // This advances the namespace epoch, the counter by which nodes notice changed namespaces.
            metadata.record_namespace_changes(&namespaces_before);
            if self.write(requesters, &metadata, Condition::Version(version)).await? {
                return Ok(value);
            }
        }
        Err(Error::not_applied(
            ErrorKind::OperationRunning,
            "too many concurrent changes to the cluster metadata; try again",
        ))
    }

    /// Like [`Self::update`], for a change that cannot fail and is always written.
    ///
    /// # Errors
    /// As for [`Self::update`].
    pub async fn modify(&self, requesters: &Requesters, change: impl Fn(&mut ClusterMetadata)) -> Result<()> {
        self.update(requesters, move |metadata| {
            change(metadata);
            Ok(MetadataChange::Write(()))
        })
        .await
    }

    /// Replaces the metadata. Returns `false` if the condition is not met. Namespaces must be changed with
    /// [`Self::update`] instead, which advances their epochs.
    ///
    /// # Errors
    /// `no-leader` or `queue-full`, not applied, if no leader of the meta group accepts the write in time.
    /// `timeout` or `no-leader` with an unknown outcome if the write was sent but its result is not known by
    /// then.
    pub async fn write(
        &self,
        requesters: &Requesters,
        metadata: &ClusterMetadata,
        condition: Condition,
    ) -> Result<bool> {
        self.write_value(requesters, key(), to_json(metadata)?, Content::Json, condition).await
    }

    /// Writes a key that never expires. Returns `false` if the condition does not hold.
    pub(super) async fn write_value(
        &self,
        requesters: &Requesters,
        key: Key,
        value: Vec<u8>,
        content: Content,
        condition: Condition,
    ) -> Result<bool> {
        let set = Set { key, value: value.into(), content, expiry: Expiry::Never, condition };
        match self.execute(requesters, Command::Set(set)).await? {
            Reply::Written(_) => Ok(true),
            Reply::Rejected(Rejection::VersionMismatch { .. }) => Ok(false),
            other => Err(Error::internal(format!("unexpected reply to a metadata write: {other:?}"))),
        }
    }

    pub(super) async fn execute(&self, requesters: &Requesters, command: Command) -> Result<Reply> {
        let batch = Batch::new(&[command]);
        let context = requesters.until(Instant::now() + META_TIMEOUT);
        let replies = self.requests.writer.write_group(META_GROUP, batch, context).await?;
        let reply = replies.replies.into_iter().next();
        reply.ok_or_else(|| Error::internal("the meta group sent no reply"))
    }

    /// Background task that publishes each new version of the metadata, from the local replica of the meta
    /// group or from another node. The stored user registry is passed to `on_users` whenever the replica
    /// changes. `on_metadata` gets each version before anything else can see it.
    pub async fn follow(
        self: Arc<Self>,
        on_users: impl Fn(Option<Lookup>),
        on_metadata: impl Fn(&ClusterMetadata),
    ) {
        let publish_fetched = async {
            let mut fetched = self.fetched.subscribe();
            fetched.mark_changed();
            while fetched.changed().await.is_ok() {
                let stored = fetched.borrow_and_update().clone();
                self.publish(stored, &on_metadata);
            }
        };
        tokio::join!(self.follow_replica(on_users, &on_metadata), self.fetch_on_request(), publish_fetched);
    }

    async fn follow_replica(
        &self,
        on_users: impl Fn(Option<Lookup>),
        on_metadata: impl Fn(&ClusterMetadata),
    ) {
        loop {
            let Some(meta) = self.storage.replicas.get(META_GROUP) else {
                sleep(META_POLL).await;
                continue;
            };
            let mut found = meta.reads().read_stale(&query_keys([key(), users_key()])).into_lookups();
            let metadata = found.next();
            #[cfg(feature = "testing")]
            let metadata =
                metadata.filter(|_| !self.ignores_replica.load(std::sync::atomic::Ordering::Relaxed));
            let users = found.next();
            on_users(users);
            if let Some(Lookup::Hit(entry)) = metadata {
                self.publish(StoredMetadata { version: entry.version, json: entry.value }, &on_metadata);
            }
            meta.content_changed().await;
        }
    }

    /// Replaces the local copy, which never goes back to an older version.
    fn publish(&self, stored: StoredMetadata, on_metadata: impl Fn(&ClusterMetadata)) {
        if stored.version <= self.published.borrow().version {
            return;
        }
        match serde_json::from_slice::<ClusterMetadata>(&stored.json) {
            // Metadata with another cluster id predates a recovery, and is ignored. Without metadata the
            // node serves nothing, so no client can use a slot that still has two owners.
            Ok(metadata) if self.storage.cluster_id().is_some_and(|id| id != metadata.cluster_id) => {}
            Ok(metadata) => {
                on_metadata(&metadata);
                self.storage.replicas.deps().key_events.set_enabled(metadata.has_keyspace_events());
                self.requests.router.metadata.set(metadata);
                self.published.send_replace(stored);
            }
            Err(error) => tracing::error!(%error, "failed to parse the cluster metadata"),
        }
    }

    /// Passes a version to `follow` for publishing, unless a newer one has already arrived.
    fn offer(&self, stored: StoredMetadata) {
        self.fetched.send_if_modified(|newest| {
            let is_newer = stored.version > newest.version;
            if is_newer {
                *newest = stored;
            }
            is_newer
        });
    }

    /// Queries a peer for its copy whenever a request suspects that the local one is old. Any copy is a
    /// committed version, so this needs no quorum. The peers are tried in rotation.
    async fn fetch_on_request(&self) {
        let router = &self.requests.router;

        // Counting from the node's id makes different nodes begin with different peers.
        for attempt in (0..usize::MAX).map(|count| count.wrapping_add(self.storage.id as usize)) {
            router.metadata.fetch_requested().await;
            let Some(metadata) = self.get() else { continue };
            let is_candidate = |node: &NodeId| *node != self.storage.id && !router.is_unresponsive(*node);
            let peers: Vec<NodeId> = metadata.nodes.keys().copied().filter(is_candidate).collect();
            let Some(&peer) = peers.get(attempt % peers.len().max(1)) else { continue };
            let request = wire::encode(|out| put_value(out, &self.published.borrow().version));
            let within = router.with_round_trips(METADATA_FETCH_TIMEOUT);
            if let Ok(response) = router.call_unless_failed(peer, rpc::METADATA, request, within).await
                && let Ok(Some(stored)) = wire::decode(response, Decoder::value)
            {
                self.offer(stored);
            }
            sleep(ROUTE_PAUSE).await;
        }
    }

    /// Responds to [`rpc::METADATA`].
    pub(crate) fn serve_copy(&self, known_version: u64) -> Bytes {
        let newer = Some(self.published.borrow().clone()).filter(|own| own.version > known_version);
        wire::encode(|out| put_value(out, &newer))
    }

    /// Checks that the local copy of the metadata has this group.
    ///
    /// # Errors
    /// `unknown-group` if it does not, or `not-ready` if there is no local copy yet.
    pub fn check_group(&self, group: GroupId) -> Result<()> {
        let known =
            group == META_GROUP || self.requests.router.require_metadata()?.groups.contains_key(&group);
        if known { Ok(()) } else { Err(unknown_group(group)) }
    }

    /// Reads the latest metadata before a change.
    ///
    /// # Errors
    /// Those of [`Self::read`], with the outcome *not applied*.
    pub async fn read_for_update(&self) -> Result<ClusterMetadata> {
        Ok(self.read().await.map_err(nothing_written)?.0)
    }

    /// Returns the local copy of the cluster metadata, which may be arbitrarily old.
    pub fn get(&self) -> Option<Arc<ClusterMetadata>> {
        self.requests.router.metadata()
    }

    /// Returns the meta group's time. Returns `None` if this node has not received it since it started.
    pub(crate) fn meta_time(&self) -> Option<GroupTime> {
        self.storage.replicas.get(META_GROUP)?.synchronized_ms()
    }

    /// Returns a receiver of each new local copy of the metadata.
    pub fn subscribe(&self) -> MetadataReceiver {
        self.requests.router.metadata.subscribe()
    }
}

/// Returns the metadata in a map of the meta group, or `None` if it has not been written yet.
///
/// # Errors
/// `internal` if the stored metadata cannot be parsed.
pub fn metadata_in(map: &TtlMap) -> Result<Option<ClusterMetadata>> {
    if let Lookup::Hit(entry) = map.get(&key()) { parse(&entry).map(Some) } else { Ok(None) }
}

/// Checks that this build can parse the metadata, the users and the functions in a map of the meta group.
///
/// # Errors
/// `internal` if it cannot.
pub fn check_readable(map: &TtlMap) -> Result<()> {
    if let Lookup::Hit(entry) = map.get(&users_key()) {
        parse::<UserRegistry>(&entry)?;
    }
    if let Lookup::Hit(entry) = map.get(&functions_key()) {
        super::functions::decode(entry.value)?;
    }
    metadata_in(map).map(drop)
}

pub(super) fn to_json<T: Serialize>(value: &T) -> Result<Vec<u8>> {
    serde_json::to_vec(value).map_err(|e| Error::not_applied(ErrorKind::Internal, e.to_string()))
}

pub(super) fn parse<T: DeserializeOwned>(entry: &Entry) -> Result<T> {
    serde_json::from_slice(&entry.value).map_err(|error| {
        Error::not_applied(ErrorKind::Internal, format!("failed to parse the cluster metadata: {error}"))
    })
}

fn not_formed() -> Error {
    Error::not_applied(ErrorKind::NotReady, "the cluster is being formed")
}

fn query_keys<const N: usize>(keys: [Key; N]) -> GroupQuery {
    GroupQuery::Keys(keys.map(|key| (key, ValuePart::Full)).into())
}

/// Returns the error for a request that names a group which is not a data group.
pub fn unknown_group(group: GroupId) -> Error {
    let detail = match group {
        META_GROUP => "group 0 stores the cluster metadata: it cannot own slots or be removed".to_owned(),
        _ => format!("no group {group} in this cluster"),
    };
    Error::not_applied(ErrorKind::UnknownGroup, detail)
}
