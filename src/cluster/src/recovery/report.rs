//! The report of one surviving node for the recovery from a lost quorum. It describes the node's replicas.
//! The operator copies it, as a file, to the other survivors, which derive the recovery plan from all
//! reports.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context as _;
use quorate_group::LogFloor;
use quorate_node::catalog::store::metadata_in;
use quorate_node::metadata::META_GROUP;
use quorate_node::storage::OwnAddress;
use quorate_node::storage::{Addresses, PendingRecovery};
use quorate_primitives::time::{GroupTime, UnixTime};
use quorate_primitives::{GroupId, NodeId};
use quorate_runtime::random;
use quorate_state::map::TtlMap;
use raft_store::recovery::{self, ReplicaEnd};
use serde::{Deserialize, Serialize};

use super::OfflineNode;
use super::settlement::{OpenState, TxnName};
use crate::limits::REPORTED_KEY_CHARS_MAX;

/// The replicas of a stopped node. It contains no values and no credentials.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct SurvivorReport {
    /// The reporting node.
    pub node: NodeId,
    /// This report's random part of the recovered cluster's id.
    pub(super) nonce: u128,
    pub(super) cluster_id: String,
    /// The peer address at which this data directory has run last, if it has listened for peers.
    pub(super) address: Option<String>,
    /// The nodes that are known to have two data directories, which may include this one.
    pub(super) duplicated_nodes: BTreeSet<NodeId>,
    /// An earlier attempt at a recovery that has not finished.
    pub(super) recovery: Option<PendingRecovery>,
    /// The highest term that the node has seen in each group, including those that it has left.
    pub(super) terms: BTreeMap<GroupId, u64>,
    pub(super) replicas: BTreeMap<GroupId, ReplicaReport>,
    /// The replicas that do not load, each with the reason.
    pub(super) unreadable: BTreeMap<GroupId, String>,
    /// The cluster according to the node's replica of the meta group.
    pub(super) cluster: Option<ClusterReport>,
}

/// The state of one replica after applying its entire log, including entries that may be uncommitted.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct ReplicaReport {
    /// The id of the replica's last entry.
    pub(super) last: LogFloor,
    /// When the last commands were proposed.
    pub(super) written_ms: Option<UnixTime>,
    /// One set, or two during joint consensus.
    pub(super) voters: Vec<BTreeSet<NodeId>>,
    /// Whether the replica does not vote, because it has diverged from its group, or has yet to regain the
    /// entries of a log that it once deleted.
    pub(super) abstains: bool,
    /// Whether a power loss may have taken acknowledged entries. It then votes only if all voters respond.
    pub(super) has_lost_power: bool,
    /// The replica's slots and unfinished transactions.
    pub(super) state: OpenState,
    /// The keys of each prepared transaction, as `NAMESPACE/KEY`.
    pub(super) locked_keys: BTreeMap<TxnName, Vec<String>>,
}

/// The part of the cluster metadata that a plan needs.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct ClusterReport {
    pub(super) peers: Addresses,
    pub(super) removed_nodes: BTreeSet<NodeId>,
    pub(super) groups: BTreeSet<GroupId>,
    pub(super) removed_groups: BTreeSet<GroupId>,
    /// A key version above all that the entries lost in an earlier recovery may have used.
    pub(super) version_floor: u64,
}

impl OfflineNode {
    /// Describes this node's replicas. It loads one at a time into memory.
    ///
    /// # Errors
    /// If the disk fails, or a replica cannot apply its log.
    pub async fn report(&self) -> anyhow::Result<SurvivorReport> {
        let mut duplicated_nodes: BTreeSet<NodeId> = self.identity.duplicated.keys().copied().collect();
        if self.identity.original.is_some() {
            duplicated_nodes.insert(self.identity.node);
        }

        let OwnAddress { recorded, pending, .. } = self.identity.address.clone();
        let mut report = SurvivorReport {
            address: pending.or(recorded),
            duplicated_nodes,
            node: self.identity.node,
            nonce: random::bits128(),
            cluster_id: self.cluster_id().to_owned(),
            recovery: self.identity.recovery.clone(),
            terms: self.terms().await?,
            unreadable: self.unloadable_groups()?.into_iter().collect(),
            ..SurvivorReport::default()
        };

        for (group, end) in self.replica_ends(&report.unreadable).await? {
            let map = self.replay(group, |_, _| ()).await.with_context(|| {
                format!("group {group} does not load; start the node, which repairs it or names the remedy")
            })?;
            report.replicas.insert(group, self.describe(group, end, &map).await?);
            if group == META_GROUP {
                report.cluster = metadata_in(&map)?.map(|metadata| ClusterReport {
                    peers: metadata.nodes.into_iter().map(|(id, node)| (id, node.peer)).collect(),
                    removed_nodes: metadata.removed,
                    groups: metadata.groups.into_keys().collect(),
                    removed_groups: metadata.removed_groups,
                    version_floor: metadata.version_floor,
                });
            }
        }
        Ok(report)
    }

    /// Returns whether a report of this node still describes its disk.
    pub(super) async fn is_described_by(&self, report: &SurvivorReport) -> anyhow::Result<bool> {
        let ends = self.replica_ends(&report.unreadable).await?;
        let stored = ends.iter().map(|(group, end)| (group, LogFloor::from(end.last)));
        let reported = report.replicas.iter().map(|(group, replica)| (group, replica.last));
        Ok(stored.eq(reported)
            && self.terms().await? == report.terms
            && self.cluster_id() == report.cluster_id)
    }

    pub(super) fn cluster_id(&self) -> &str {
        self.identity.cluster.as_ref().map_or("", |cluster| &cluster.cluster_id)
    }

    async fn terms(&self) -> anyhow::Result<BTreeMap<GroupId, u64>> {
        let mut terms = BTreeMap::new();
        for group in self.groups() {
            terms.insert(group, recovery::stored_term(&self.log, group).await?);
        }
        Ok(terms)
    }

    async fn replica_ends(
        &self,
        unreadable: &BTreeMap<GroupId, String>,
    ) -> anyhow::Result<BTreeMap<GroupId, ReplicaEnd>> {
        let mut ends = BTreeMap::new();
        for group in self.groups().into_iter().filter(|group| !unreadable.contains_key(group)) {
            recovery::reconcile(&self.log, &self.snapshots, group).await?;
            if let Some(end) = recovery::replica_end(&self.log, &self.snapshots, group).await? {
                ends.insert(group, end);
            }
        }
        Ok(ends)
    }

    async fn describe(&self, group: GroupId, end: ReplicaEnd, map: &TtlMap) -> anyhow::Result<ReplicaReport> {
        let last = LogFloor::from(end.last);
        let mut locked_keys = BTreeMap::new();
        for (id, _) in map.txns().prepared_by(GroupTime::MAX) {
            let names = map
                .txns()
                .keys_of(id)
                .map(|key| format!("{key:?}").chars().take(REPORTED_KEY_CHARS_MAX).collect());
            locked_keys.insert(TxnName(id), names.collect());
        }
        Ok(ReplicaReport {
            last,
            written_ms: end.written_ms,
            voters: recovery::stored_voters(&self.log, &self.snapshots, group).await?,
            abstains: self.identity.diverged.contains_key(&group)
                || self.identity.floors.get(&group) > Some(&last),
            has_lost_power: self.log.may_have_lost_entries(group),
            state: OpenState::of(map),
            locked_keys,
        })
    }
}
