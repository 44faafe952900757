//! Raises the cluster version once all members allow a newer one (`docs/design/storage.md#formats`).
//!
//! The leader of the meta group does so in two steps. First every member durably stops accepting older
//! builds. Only then does the metadata rise, so no older build can ever receive what the new version writes.
//! A new leader repeats the first step, which is idempotent.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::try_join_all;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_api::types::{NodeState, NodeView, VersionHold};
use quorate_node::Requesters;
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
        let mut has_warned = false;
        loop {
            let failures = Failures::default();
            let metadata = self.metadata.get();
            let is_pending = match &metadata {
                Some(metadata) => self.follow(metadata, &failures).await,
                None => true,
            };
            streak.record(failures);

            let target = self.target();
            if target > ClusterVersion::RELEASED && !std::mem::replace(&mut has_warned, true) {
                warn_unreleased(target);
            }
            if !is_pending && target == ClusterVersion::NEWEST {
                return;
            }

            // With nothing to retry, only new metadata can give this task work.
            tokio::select! {
                biased;
                _ = changed.changed() => {}
                () = self.storage.activity.next_iteration(RECONCILE_INTERVAL), if is_pending => {}
            }
        }
    }

    /// Returns the version at which this node runs, or to which it lets its cluster rise.
    fn target(&self) -> ClusterVersion {
        self.storage.own_config.cluster_version_max.max(self.storage.cluster_version())
    }

    /// Adopts the metadata's version and, at the leader of the meta group, tries to raise it. Returns whether
    /// anything is left to do.
    async fn follow(&self, metadata: &ClusterMetadata, failures: &Failures) -> bool {
        let adopted = adopt(&self.storage, metadata.cluster_version);
        if let Err(error) = &adopted {
            failures.add("recording the cluster version", format!("{error:#}"));
        }

        let is_behind = metadata.cluster_version < self.target();
        if is_behind && self.storage.leads(META_GROUP) {
            failures.attempt("raising the cluster version".to_owned(), self.raise(metadata)).await;
        }
        is_behind || adopted.is_err()
    }

    /// Raises the metadata's version towards [`Self::target`], unless a member holds it back.
    async fn raise(&self, metadata: &ClusterMetadata) -> Result<()> {
        // After a conversion or a recovery, only the metadata is behind.
        let reached = self.storage.cluster_version();
        if metadata.cluster_version < reached {
            let catch_up = |latest: &mut ClusterMetadata| {
                latest.cluster_version = latest.cluster_version.max(reached);
            };
            return self.metadata.modify(Requesters::NONE, catch_up).await;
        }

        let version = self.storage.own_config.cluster_version_max;
        let members = members_of(metadata);
        if !self.are_all_willing(&members, version).await {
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
        if self.metadata.update(Requesters::NONE, rise).await? {
            tracing::info!(%version, "raised the cluster version; older builds are refused from now on");
        }
        Ok(())
    }

    async fn are_all_willing(&self, members: &BTreeSet<NodeId>, version: ClusterVersion) -> bool {
        // What this node knows already saves the queries.
        if !members.iter().all(|&node| self.storage.is_alive(node)) {
            return false;
        }

        let nodes = members.iter().copied().collect();
        let views = self.admin.call_nodes::<NodeView>(nodes, &AdminRequest::Node, VIEW_TIMEOUT).await;
        views.len() == members.len() && views.values().all(|view| hold_of(view, version).is_none())
    }
}

fn warn_unreleased(version: ClusterVersion) {
    tracing::warn!(
        "cluster version {version} is not released, so no promise covers this node's data: another build may \
         refuse it, or lose acknowledged writes. Keep data that matters in a cluster that has never run with \
         --cluster-version-max {version}"
    );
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

/// Returns the members that keep a cluster at `version` from rising to the latest release, or to a newer
/// version to which one of its nodes has opted in.
pub(crate) fn holds(
    version: ClusterVersion,
    metadata: &ClusterMetadata,
    nodes: &[NodeView],
) -> Vec<VersionHold> {
    let running = nodes.iter().filter(|view| view.is_up());
    let allowed = running.filter_map(|view| view.cluster_version_max.or(view.protocol_version));
    let target = allowed.map(ClusterVersion).fold(ClusterVersion::RELEASED, Ord::max);
    let target = target.min(ClusterVersion::NEWEST);
    if version >= target {
        return Vec::new();
    }

    let members = members_of(metadata);
    let hold = |view: &NodeView| Some(VersionHold { node: view.id, reason: hold_of(view, target)? });
    nodes.iter().filter(|view| members.contains(&view.id)).filter_map(hold).collect()
}

fn hold_of(view: &NodeView, target: ClusterVersion) -> Option<String> {
    if view.protocol_version.is_some_and(|version| version < target.0) {
        Some("it runs an older build".to_owned())
    } else if view.state == NodeState::Down {
        Some("it is not connected".to_owned())
    } else {
        let version_max = view.cluster_version_max.filter(|version| *version < target.0)?;
        Some(format!("its --cluster-version-max is {version_max}"))
    }
}

/// Returns the nodes that have a data directory. One that was only registered gets the version when it joins.
fn members_of(metadata: &ClusterMetadata) -> BTreeSet<NodeId> {
    metadata.nodes.iter().filter(|(_, record)| record.store.is_some()).map(|(&node, _)| node).collect()
}
