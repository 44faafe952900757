//! Repeats a request that has resolved the name of a namespace with outdated metadata.
//!
//! A node resolves names in its local copy of the cluster metadata, which may be old. A new name may then
//! be unknown, or a name may resolve to a namespace that has been deleted. The HTTP layer therefore begins a
//! request with `NameResolution::attempt`, and calls `should_retry` after an error that an old copy can
//! cause. The *namespace epoch*, which increases with every change of a namespace, shows whether the copy
//! has changed since the attempt.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use quorate_api::error::{Error, ErrorKind, Result};
use tokio::time::{Instant, timeout_at};

use super::store::MetadataStore;
use crate::errors::nothing_written;
use crate::limits::FORBIDDEN_RECHECK_TIMEOUT;
use crate::routing::Requesters;
use crate::routing::namespace_identity::Names;

/// The attempts of one request that refers to namespaces by name. Each attempt must resolve the names, and
/// check the caller's permissions for the result.
pub struct NameResolution<'a> {
    store: &'a MetadataStore,
    /// The names of the last attempt.
    names: Option<Arc<Names>>,
    /// Whether the local copy of the metadata has been current at some time during the request.
    is_confirmed: bool,
}

impl<'a> NameResolution<'a> {
    pub(super) fn new(store: &'a MetadataStore) -> Self {
        Self { store, names: None, is_confirmed: false }
    }

    /// Begins an attempt of these requesters. If one of its namespaces is deleted meanwhile, or has been
    /// deleted without this node's knowledge, its reads and writes fail with `unknown-namespace`.
    pub fn attempt(&mut self, requesters: &mut Requesters) {
        self.names = Some(Arc::new(Names { metadata: self.store.get(), are_outdated: false.into() }));
        requesters.names.clone_from(&self.names);
    }

    /// Returns whether outdated metadata can be the cause of this error.
    pub fn may_cause(error: &Error) -> bool {
        matches!(error.kind, ErrorKind::UnknownNamespace | ErrorKind::Forbidden)
    }

    /// Returns whether to repeat the last attempt, which failed with an error that outdated metadata [may
    /// cause](Self::may_cause). To find out, it may refresh the local copy from the meta group.
    ///
    /// # Errors
    /// If a name is unknown, and the meta group cannot confirm before the deadline that it does not exist.
    pub async fn should_retry(&mut self, error: &Error, mut deadline: Instant) -> Result<bool> {
        // An attempt that used a deleted namespace is always repeated. Otherwise one successful refresh per
        // request is enough.
        let was_outdated = self.names.as_ref().is_some_and(|names| names.are_outdated.load(Relaxed));
        if was_outdated || self.is_confirmed {
            return Ok(was_outdated);
        }

        // In newer metadata, the name may resolve to a namespace that the caller may use. The wait for it
        // is short, and if the refresh fails, the caller keeps its `forbidden`.
        let is_forbidden = error.kind == ErrorKind::Forbidden;
        if is_forbidden {
            deadline = deadline.min(Instant::now() + FORBIDDEN_RECHECK_TIMEOUT);
        }
        let refreshed = timeout_at(deadline, Box::pin(self.store.refresh())).await.unwrap_or_else(|_| {
            let detail =
                "this node does not know the namespace, and the meta group did not respond; try again";
            Err(Error::not_applied(ErrorKind::NoLeader, detail))
        });
        self.is_confirmed = refreshed.is_ok();
        let epoch = self.names.as_deref().map_or(0, Names::epoch);
        if self.store.get().is_some_and(|metadata| metadata.namespace_epochs.latest() > epoch) {
            return Ok(true);
        }
        match refreshed {
            Err(error) if !is_forbidden => Err(nothing_written(error)),
            _ => Ok(false),
        }
    }
}
