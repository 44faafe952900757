//! Checks that the namespaces of a request are still those that its client meant
//! (`docs/design/membership.md#cluster-metadata`).
//!
//! A namespace can be deleted, and its name or number reused, while a request runs. The metadata therefore
//! records the *epoch* (a counter of namespace changes) of each namespace's last deletion. A group serves a
//! request only if its epochs agree with this node's metadata. Otherwise the side that lags catches up, and
//! the request is sent again.
//!
//! This node's metadata may then be newer than the metadata in which the request's names were resolved.
//! [`Names`] keeps the older version, and `check_identity` compares the two before each read or write.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use quorate_api::error::{Error, ErrorKind, Result};
use quorate_primitives::GroupId;
use quorate_primitives::key::{NUMBERED_NAMESPACES, NamespaceId};
use tokio::time::{Instant, sleep};

use super::{Requesters, Router, wait_deadline};
use crate::errors::unknown_namespace;
use crate::limits::{NO_LEADER_RETRY_AFTER_MS, ROUTE_PAUSE};
use crate::metadata::ClusterMetadata;

/// The metadata in which one attempt of a request resolves its names.
#[derive(Debug)]
pub(crate) struct Names {
    pub(crate) metadata: Option<Arc<ClusterMetadata>>,
    /// Set once the attempt has used a namespace that was deleted since. All its later reads and writes
    /// then fail too, so that they cannot overtake the failed operation, which will be repeated.
    pub(crate) are_outdated: AtomicBool,
}

impl Names {
    /// Returns the namespace epoch in which the names are resolved.
    pub(crate) fn epoch(&self) -> u64 {
        self.metadata.as_ref().map_or(0, |metadata| metadata.namespace_epochs.latest())
    }
}

/// Checks a namespace of a request against the newest metadata. Returns the epoch of its last deletion, or 0
/// if it was never deleted.
#[inline]
pub(crate) fn check_identity(
    metadata: &ClusterMetadata,
    namespace: NamespaceId,
    requesters: &Requesters,
) -> Result<u64> {
    let deleted_at = metadata.namespace_epochs.deleted_at(namespace);
    let are_outdated = requesters.names.as_ref().is_some_and(|names| {
        if names.metadata.is_some() && names.epoch() < deleted_at {
            names.are_outdated.store(true, Relaxed);
        }
        names.are_outdated.load(Relaxed)
    });

    // The ids below `NUMBERED_NAMESPACES` are the numbered Redis databases, which exist again as soon as
    // they are used. A namespace with a higher id stays deleted.
    if are_outdated || deleted_at > 0 && namespace >= NUMBERED_NAMESPACES {
        return Err(deleted(namespace));
    }
    Ok(deleted_at)
}

#[cold]
fn deleted(namespace: NamespaceId) -> Error {
    let detail = format!("database {namespace} was deleted; SELECT another database");
    Error::not_applied(ErrorKind::UnknownNamespace, detail)
}

impl Router {
    /// Resolves a name or a database number, in the metadata of a request's names if it has any.
    pub(crate) fn namespace(&self, name: &str, requesters: &Requesters) -> Result<NamespaceId> {
        let look_up = |metadata: &ClusterMetadata| metadata.namespace(name);
        let names = requesters.names.as_ref();
        match names
            .map_or_else(|| self.metadata.with(look_up), |names| names.metadata.as_deref().map(look_up))
        {
            Some(Some(id)) => Ok(id),
            Some(None) => Err(unknown_namespace(name)),
            None => Err(self.no_metadata()),
        }
    }

    /// Waits until the local copy of the metadata has reached this namespace epoch.
    pub(crate) async fn await_namespace_epoch(&self, epoch: u64, deadline: Instant) -> Result<()> {
        let wait_until = wait_deadline(deadline);
        while self.metadata.namespace_epoch() < epoch {
            if Instant::now() >= wait_until {
                return Err(not_in_time(format!(
                    "a namespace has changed, and node {} could not fetch the new cluster metadata; try \
                     again, or use another node",
                    self.id
                )));
            }
            self.await_table().await;
        }
        Ok(())
    }

    /// Waits before a request is sent again, after its group has reported a different epoch for one of its
    /// namespaces. If this node lags, it waits for newer metadata. If the group lags, it pauses briefly.
    pub(crate) async fn await_agreement(
        &self,
        group: GroupId,
        request_epoch: u64,
        group_epoch: u64,
        deadline: Instant,
    ) -> Result<()> {
        if request_epoch < group_epoch {
            return self.await_namespace_epoch(group_epoch, deadline).await;
        }
        if Instant::now() + ROUTE_PAUSE >= deadline {
            let detail =
                format!("group {group} has not received the last change of the namespace; try again");
            return Err(not_in_time(detail).group(group));
        }
        sleep(ROUTE_PAUSE).await;
        Ok(())
    }
}

fn not_in_time(detail: String) -> Error {
    Error::not_applied(ErrorKind::Timeout, detail).retry_after_ms(NO_LEADER_RETRY_AFTER_MS)
}
