//! Raises the cluster version once all members run a newer build (`docs/design/storage.md#formats`).
//!
//! The leader of the meta group does so in two steps. First every member durably stops accepting older
//! builds. Only then does the metadata rise, so no older build can ever receive what the new version writes.
//! A new leader repeats the first step, which is idempotent.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::try_join_all;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_api::types::{NodeState, NodeView, VersionHold};
use quorate_node::catalog::store::{MetadataChange, MetadataStore};
use quorate_node::errors::conflict;
use quorate_node::limits::ADMIN_RPC_TIMEOUT;
use quorate_node::metadata::{ClusterMetadata, META_GROUP};
use quorate_node::storage::Storage;
use quorate_primitives::version::ClusterVersion;
use quorate_primitives::{NodeId, mutant};

use crate::admin::AdminClient;
use crate::admin_requests::AdminRequest;
use crate::limits::{RECONCILE_INTERVAL, VIEW_TIMEOUT};
use crate::reconcile_failures::{FailureStreak, Failures};

/// Follows the cluster version and, at the leader of the meta group, raises it.
pub(crate) struct VersionRise {
    pub(crate) storage: Arc<Storage>,
    pub(crate) metadata: Arc<MetadataStore>,
    pub(crate) admin: Arc<AdminClient>,
}

impl VersionRise {
    /// Startup task, which ends once this node has recorded that the metadata has its build's version.
    pub(crate) async fn run(self) {
        let mut changed = self.metadata.subscribe();
        let mut streak = FailureStreak::default();
        loop {
            let failures = Failures::default();
            if let Some(metadata) = self.metadata.get() {
                match adopt(&self.storage, metadata.cluster_version) {
                    Ok(()) if metadata.cluster_version == ClusterVersion::NEWEST => return,
                    Ok(()) => {}
                    Err(error) => failures.add("recording the cluster version", format!("{error:#}")),
                }

                if metadata.cluster_version < ClusterVersion::NEWEST && self.storage.leads(META_GROUP) {
                    failures.attempt("raising the cluster version".to_owned(), self.raise(&metadata)).await;
                }
            }
            streak.record(failures);

            tokio::select! {
                biased;
                _ = changed.changed() => {}
                () = self.storage.activity.next_iteration(RECONCILE_INTERVAL) => {}
            }
        }
    }

    /// Raises the version to this build's, unless a member holds it back.
    async fn raise(&self, metadata: &ClusterMetadata) -> Result<()> {
        let version = ClusterVersion::NEWEST;

        // After a conversion or a recovery, only the metadata is behind.
        if self.storage.cluster_version() == version {
            return self.metadata.modify(|metadata| metadata.cluster_version = version).await;
        }

        let members = members_of(metadata);
        if !self.are_all_willing(&members).await {
            return Ok(());
        }

        let request = AdminRequest::RefuseBuildsBefore { version };
        let refusals =
            members.iter().map(|&node| self.admin.call_node::<()>(node, &request, ADMIN_RPC_TIMEOUT));
        if !mutant!(RiseInOneStep) {
            try_join_all(refusals).await?;
        }

        // A node that has joined meanwhile must take the first step too. One that joins later gets the new
        // version with its admission.
        let rise = |latest: &mut ClusterMetadata| {
            let may_rise = latest.cluster_version < version && members_of(latest).is_subset(&members);
            latest.cluster_version = latest.cluster_version.max(version);
            Ok(MetadataChange::write_if(may_rise, may_rise))
        };
        if self.metadata.update(rise).await? {
            tracing::info!(%version, "raised the cluster version; older builds are refused from now on");
        }
        Ok(())
    }

    async fn are_all_willing(&self, members: &BTreeSet<NodeId>) -> bool {
        // What this node knows already saves the queries.
        let is_held_here = self.storage.own_config.cluster_version_max < ClusterVersion::NEWEST;
        if is_held_here || !members.iter().all(|&node| self.storage.is_alive(node)) {
            return false;
        }

        let nodes = members.iter().copied().collect();
        let views = self.admin.call_nodes::<NodeView>(nodes, &AdminRequest::Node, VIEW_TIMEOUT).await;
        views.len() == members.len() && views.values().all(|view| hold_of(view).is_none())
    }
}

/// Takes the first step of a rise on this node: from now on, no build before `version` opens its data
/// directory or connects to it.
pub(crate) fn refuse_builds_before(storage: &Storage, version: ClusterVersion) -> Result<()> {
    // The node may have restarted with another setting since the leader queried it.
    let version_max = storage.own_config.cluster_version_max;
    if version > version_max {
        return Err(conflict(format!("node {} runs at no cluster version above {version_max}", storage.id)));
    }

    let recorded = storage.identity.lock().raise_format(version);
    recorded.map_err(|error| Error::not_applied(ErrorKind::Internal, format!("{error:#}")))?;
    storage.transport.refuse_builds_before(version);
    Ok(())
}

/// Puts a version that the cluster has reached into effect on this node, and records it.
pub(crate) fn adopt(storage: &Storage, version: ClusterVersion) -> anyhow::Result<()> {
    storage.transport.refuse_builds_before(version);
    let recorded = storage.identity.lock().raise_cluster_version(version);

    // A full disk must not keep this node's groups at the old version.
    storage.replicas.deps().cluster_version.raise(version);
    recorded
}

/// Returns the members that keep a cluster from rising to this build's version.
pub(crate) fn holds(metadata: &ClusterMetadata, nodes: &[NodeView]) -> Vec<VersionHold> {
    let members = members_of(metadata);
    let of_members = nodes.iter().filter(|view| members.contains(&view.id));
    of_members.filter_map(|view| Some(VersionHold { node: view.id, reason: hold_of(view)? })).collect()
}

fn hold_of(view: &NodeView) -> Option<String> {
    let newest = ClusterVersion::NEWEST.0;
    if view.protocol_version.is_some_and(|version| version < newest) {
        Some("it runs an older build".to_owned())
    } else if view.state == NodeState::Down {
        Some("it is not connected".to_owned())
    } else {
        let version_max = view.cluster_version_max.filter(|version| *version < newest)?;
        Some(format!("its --cluster-version-max is {version_max}"))
    }
}

/// Returns the nodes that have a data directory. One that was only registered gets the version when it joins.
fn members_of(metadata: &ClusterMetadata) -> BTreeSet<NodeId> {
    metadata.nodes.iter().filter(|(_, record)| record.store.is_some()).map(|(&node, _)| node).collect()
}
