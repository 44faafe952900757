//! Checks that the namespaces of a request are still those that its client meant
//! (`docs/design/membership.md#cluster-metadata`).
//!
//! A namespace can be deleted, and its name or number reused, while a request runs. The metadata therefore
//! records the *epoch* (a counter of namespace changes) of each namespace's last deletion. A group serves a
//! request only if its epochs agree with this node's metadata. Otherwise the side that lags catches up, and
//! the request is sent again.
//!
//! This node's metadata may then be newer than the metadata in which the request's names were resolved.
//! `with_names` keeps the older version in a task-local, and `check_identity` compares the two before each
//! read or write.

use std::cell::Cell;
use std::sync::Arc;

use futures_util::FutureExt as _;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_primitives::GroupId;
use quorate_primitives::key::{NUMBERED_NAMESPACES, NamespaceId};
use tokio::time::{Instant, sleep};

use super::{Router, wait_deadline};
use crate::errors::unknown_namespace;
use crate::limits::{NO_LEADER_RETRY_AFTER_MS, ROUTE_PAUSE};
use crate::metadata::ClusterMetadata;

/// The metadata in which one attempt of a request resolves its names.
#[derive(Clone, Default)]
struct Names {
    metadata: Option<Arc<ClusterMetadata>>,
    /// Set once the attempt has used a namespace that was deleted since. All its later reads and writes
    /// then fail too, so that they cannot overtake the failed operation, which will be repeated.
    are_outdated: Cell<bool>,
}

tokio::task_local! {
    static NAMES: Names;
}

/// Runs `work`, which resolves names in `metadata`. Also returns whether one of them was outdated.
pub(crate) fn with_names<F: Future>(
    metadata: Option<Arc<ClusterMetadata>>,
    work: F,
) -> impl Future<Output = (F::Output, bool)> {
    let names = Names { metadata, are_outdated: Cell::new(false) };
    let report = |output| (output, NAMES.with(|names| names.are_outdated.get()));
    NAMES.scope(names, work.map(report))
}

/// Gives `work` the names of the current request, so that another task can complete it.
pub(crate) fn with_current_names<F: Future>(work: F) -> impl Future<Output = F::Output> {
    NAMES.scope(NAMES.try_with(Names::clone).unwrap_or_default(), work)
}

/// Returns whether the current request refers to namespaces by name. Its reads and writes must then be sent
/// by its own task, because the check of the names uses a task-local.
pub(crate) fn uses_names() -> bool {
    NAMES.try_with(|_| ()).is_ok()
}

/// Checks a namespace of the current request against the newest metadata. Returns the epoch of its last
/// deletion, or 0 if it was never deleted.
#[inline]
pub(crate) fn check_identity(metadata: &ClusterMetadata, namespace: NamespaceId) -> Result<u64> {
    let deleted_at = metadata.namespace_epochs.deleted_at(namespace);
    let are_outdated = NAMES.try_with(|names| {
        if names.metadata.as_ref().is_some_and(|resolved| resolved.namespace_epochs.latest() < deleted_at) {
            names.are_outdated.set(true);
        }
        names.are_outdated.get()
    });

    // The ids below `NUMBERED_NAMESPACES` are the numbered Redis databases, which exist again as soon as
    // they are used. A namespace with a higher id stays deleted.
    if are_outdated == Ok(true) || deleted_at > 0 && namespace >= NUMBERED_NAMESPACES {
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
    /// Resolves a name or a database number for the current request.
    pub(crate) fn namespace(&self, name: &str) -> Result<NamespaceId> {
        let look_up = |metadata: &ClusterMetadata| metadata.namespace(name);
        let found = NAMES.try_with(|names| names.metadata.as_deref().map(look_up));
        match found.unwrap_or_else(|_| self.metadata.with(look_up)) {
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
