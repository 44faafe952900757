//! Ensures that a write uses the current settings of its namespaces
//! (`docs/design/membership.md#cluster-metadata`).
//!
//! Each change to a namespace has an increasing number, its *epoch*. A write carries the epoch of each
//! namespace's last change, according to this node's metadata. The leader refuses the write if its group
//! has a different epoch. The node then waits until the side that lags has caught up, and sends the write
//! again.

use quorate_api::error::Result;
use quorate_config::namespace::ReplicationMode;
use quorate_group::Batch;
use quorate_primitives::GroupId;
use quorate_primitives::key::NamespaceId;
use quorate_state::command::{Rejection, Replies, Reply};

use super::Writer;
use crate::routing::namespace_identity::check_identity;
use crate::{RequestContext, Requesters};

/// Returns the namespace for which the leader has refused a batch, and the group's epoch of it.
pub(super) fn mismatch_of(replies: &Replies) -> Option<(NamespaceId, u64)> {
    match replies.replies.first()? {
        Reply::Rejected(Rejection::NamespaceMismatch { namespace, changed_at }) => {
            Some((*namespace, *changed_at))
        }
        _ => None,
    }
}

impl Writer {
    /// Gives a request the epochs of its namespaces, and raises its replication mode to theirs. Both come
    /// from one version of the metadata, so a group that accepts the epochs has the same modes.
    pub(super) fn apply_namespaces(&self, request: &mut Batch, requesters: &Requesters) -> Result<()> {
        if request.namespaces.as_slice().is_empty() {
            request.replication = ReplicationMode::Sync;
            return Ok(());
        }
        self.router.with_metadata(|metadata| {
            request.namespaces.set_epochs(&metadata.namespace_epochs);
            for &(namespace, _) in request.namespaces.as_slice() {
                check_identity(metadata, namespace, requesters)?;

                // The modes are ordered from the strongest to the weakest, so `min` raises the mode.
                request.replication = request.replication.min(metadata.replication_of(namespace));
            }
            Ok(())
        })
    }

    /// Executes one request in a proposal of its own.
    pub(super) async fn write_alone(
        &self,
        group: GroupId,
        mut request: Batch,
        context: RequestContext<'_>,
    ) -> Result<Replies> {
        loop {
            self.apply_namespaces(&mut request, context.requesters)?;
            let replies = self.write_entry(group, request.clone(), context).await?;
            let Some((refused, group_epoch)) = mismatch_of(&replies) else { return Ok(replies) };
            let sent = request.namespaces.as_slice().iter().find(|(namespace, _)| *namespace == refused);
            let request_epoch = sent.map_or(group_epoch, |(_, changed_at)| *changed_at);
            self.router.await_agreement(group, request_epoch, group_epoch, context.deadline).await?;
        }
    }
}
