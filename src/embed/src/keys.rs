//! Reads and writes of single keys, with the limits and the errors of the HTTP API.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_cluster::ClusterNode;
use quorate_node::errors::{check_value_size, checked_ttl_ms, rejection_error};
use quorate_node::{Consistency, NameResolution, Read, ReadOk};
use quorate_primitives::key::Key;
use quorate_state::command::{self, Command, Content, Delete, Expiry, Rejection, Reply, Set};
use quorate_state::map::ValuePart;
use tokio::time::Instant;

use crate::node::Node;

/// The value of a key, with its version and its remaining TTL.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// The bytes that Redis's `GET` and HTTP's `/v1/raw` return.
    pub value: Bytes,
    /// A number that increases with each change of the key, for [`Condition::Version`].
    pub version: u64,
    /// The time until the key expires, or `None` if it never does.
    pub ttl: Option<Duration>,
}

/// The time to live of a written key. As over HTTP, its namespace may cap the TTL, and may shorten it
/// randomly (jitter).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ttl {
    /// The key gets the default TTL of its namespace. If there is none, it never expires.
    Default,
    /// The key never expires.
    Never,
    /// The key expires this long after the write. The time counts in whole ms, and must be at least 1 ms.
    After(Duration),
}

/// The state that a key must have for a write to take effect. The check and the write are atomic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    /// The key does not exist, or has expired.
    Absent,
    /// The key exists.
    Present,
    /// The key exists and has this [version](Entry::version).
    Version(u64),
}

impl Ttl {
    fn expiry(self) -> Result<Expiry> {
        match self {
            Self::Default => Ok(Expiry::Default),
            Self::Never => Ok(Expiry::Never),
            Self::After(ttl) => checked_ttl_ms(ttl.as_millis().try_into().ok()).map(Expiry::JitteredMs),
        }
    }
}

fn command_condition(condition: Option<Condition>) -> command::Condition {
    match condition {
        None => command::Condition::None,
        Some(Condition::Absent) => command::Condition::Absent,
        Some(Condition::Present) => command::Condition::Present,
        Some(Condition::Version(version)) => command::Condition::Version(version),
    }
}

impl Node {
    /// Returns a key's entry, or `None` if the key does not exist or has expired. The read is linearizable:
    /// it sees every write that was acknowledged before it began.
    ///
    /// # Errors
    /// A read changes nothing, so it is always safe to retry.
    /// - `BadKey` if the key is too long, or `UnknownNamespace`.
    /// - `InvalidValue` if the key is a Redis collection, such as a hash.
    /// - `NotReady`, `NoLeader`, `Moving` or `Timeout` if no replica could serve the read in time.
    /// - `RateLimited` or `QueueFull` if a limit was reached.
    /// - `OriginFailed` if the namespace uses read-through, and its origin has failed.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Entry>> {
        let found = self.with_key(key.as_ref(), read).await?;

        let Some(entry) = found.entry else { return Ok(None) };
        if matches!(entry.content, Content::Collection(_)) {
            return Err(rejection_error(&Rejection::WrongType, found.group).without_outcome());
        }

        let ttl = entry.expiry_time.map(|at_ms| Duration::from_millis(at_ms.ms_since(found.time_ms)));
        Ok(Some(Entry { value: entry.value, version: entry.version, ttl }))
    }

    /// Sets a key to these bytes, as Redis's `SET` does, and returns its new version. When this returns, a
    /// quorum has committed the write.
    ///
    /// # Errors
    /// Check [`Error::outcome`] before retrying. If it is `NotApplied`, the write had no effect and never
    /// will have. If it is `Unknown`, the write may have been applied, or may be applied later.
    /// - `BadKey` if the key is too long, or `UnknownNamespace`.
    /// - `TooLarge` if the value exceeds the setting `value-max`, or `InvalidValue` for a TTL out of range.
    /// - `QuotaExceeded`, `DiskFull`, `RateLimited` or `QueueFull` if a limit was reached.
    /// - `NotReady`, `NoLeader`, `Moving` or `Timeout` if the write was not committed in time.
    pub async fn set(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, ttl: Ttl) -> Result<u64> {
        self.set_key(key.as_ref(), value.as_ref(), ttl, None).await
    }

    /// Like [`Self::set`], but only if the key meets `condition`.
    ///
    /// # Errors
    /// `VersionMismatch` if the condition is not met. [`Error::current_version`] is then the key's version,
    /// if it exists. Otherwise as for [`Self::set`].
    pub async fn set_if(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Ttl,
        condition: Condition,
    ) -> Result<u64> {
        self.set_key(key.as_ref(), value.as_ref(), ttl, Some(condition)).await
    }

    /// Deletes a key, and returns whether it existed.
    ///
    /// # Errors
    /// As for [`Self::set`].
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        self.delete_key(key.as_ref(), None).await
    }

    /// Like [`Self::delete`], but only if the key meets `condition`.
    ///
    /// # Errors
    /// As for [`Self::set_if`].
    pub async fn delete_if(&self, key: impl AsRef<[u8]>, condition: Condition) -> Result<bool> {
        self.delete_key(key.as_ref(), Some(condition)).await
    }

    async fn set_key(&self, key: &[u8], value: &[u8], ttl: Ttl, condition: Option<Condition>) -> Result<u64> {
        let (expiry, condition) = (ttl.expiry()?, command_condition(condition));
        let set = |node: ClusterNode, key, deadline| async move {
            check_value_size(value.len(), node.config().value_max)?;
            let value = Bytes::copy_from_slice(value);
            let set = Set { key, value, content: Content::Octets, expiry, condition };
            write(&node, Command::Set(set), deadline).await
        };

        match self.with_key(key, set).await? {
            Reply::Written(written) => Ok(written.version),
            _ => Err(Error::internal("the store returned an unexpected reply for a set")),
        }
    }

    async fn delete_key(&self, key: &[u8], condition: Option<Condition>) -> Result<bool> {
        let condition = command_condition(condition);
        let delete = |node: ClusterNode, key, deadline| async move {
            write(&node, Command::Delete(Delete { key, condition }), deadline).await
        };

        match self.with_key(key, delete).await? {
            Reply::Deleted { deleted, .. } => Ok(deleted),
            _ => Err(Error::internal("the store returned an unexpected reply for a delete")),
        }
    }

    /// Resolves the namespace, and executes `operation` on the key. The operation is repeated if this node's
    /// metadata was too old, for example because another node has just created the namespace.
    async fn with_key<T: Send, F: Future<Output = Result<T>> + Send>(
        &self,
        user_key: &[u8],
        operation: impl Fn(ClusterNode, Key, Instant) -> F + Send + Sync,
    ) -> Result<T> {
        let request = |node: ClusterNode, deadline| async move {
            let mut resolution = node.namespaces().resolution();
            loop {
                let attempt = pin!(async {
                    let key = Key::new(node.namespace(&self.namespace)?, user_key)
                        .map_err(|error| Error::not_applied(ErrorKind::BadKey, error.to_string()))?;
                    operation(node.clone(), key, deadline).await
                });

                let error = match resolution.attempt(attempt).await {
                    Err(error) if NameResolution::may_cause(&error) => error,
                    result => return result,
                };
                if !resolution.should_retry(&error, deadline).await? {
                    return Err(error);
                }
            }
        };
        self.request(|node, deadline| request(node, deadline).boxed()).await
    }
}

/// Reads a key. In a namespace with read-through, a missing key is first loaded from the origin.
async fn read(node: ClusterNode, key: Key, deadline: Instant) -> Result<ReadOk> {
    let read = Read::new(key, Consistency::Linearizable, ValuePart::Full);
    if !node.read_through().has_loader(read.key.namespace()) {
        return node.read(read, deadline).await;
    }

    let loaded = node.read_through().load(std::slice::from_ref(&read.key), deadline).await.swap_remove(0)?;

    // The cache is bypassed if it is unavailable or full, and the loader has `fail_open`.
    let mut found = match loaded.bypassed() {
        Some(found) => found,
        None => node.read(read, deadline).await?,
    };

    // If the origin's value could not be cached, the read has missed, so put that value into its result.
    loaded.complete(&mut found);
    Ok(found)
}

/// Executes a write, and converts a rejection into an error.
async fn write(node: &ClusterNode, command: Command, deadline: Instant) -> Result<Reply> {
    let written = node.write(command, deadline).await?;
    match written.reply {
        Reply::Rejected(rejection) => Err(rejection_error(&rejection, written.group)),
        reply => Ok(reply),
    }
}
