//! Forces a new cluster from one node's data after a majority has been permanently lost.
//!
//! The node becomes the only voter of every group that it stores, under a new cluster id, so old nodes that
//! return cannot interfere. Writes acknowledged without this node are lost. An operator must run this while
//! the node is stopped; recovery completes at the next start.

use std::path::Path;

use anyhow::{Context as _, bail};
use quorate_base::{GroupId, NodeId};
use quorate_node::meta_group::store::metadata_in;
use quorate_node::metadata::{META_GROUP, random_id};
use quorate_node::storage::identity::IdentityFile;
use raft_store::recovery;

use super::OfflineNode;

pub use raft_store::recovery::ReplicaEnd;

/// The data of a stopped node from which a new cluster is forced after quorum loss.
#[derive(Debug)]
pub struct Survivor {
    disk: OfflineNode,
    /// The groups that the node stores, each with the position at which its replica ends.
    pub groups: Vec<(GroupId, ReplicaEnd)>,
}

impl Survivor {
    /// Opens the data directory of a stopped node.
    ///
    /// # Errors
    /// If the directory does not belong to a cluster node or is in use, or if its log is corrupt.
    pub async fn open(data_dir: &Path) -> anyhow::Result<Self> {
        let disk = OfflineNode::open(data_dir).await?;
        let mut groups = Vec::new();
        for group in disk.groups() {
            groups.extend(
                recovery::replica_end(&disk.log, &disk.snapshots, group).await?.map(|end| (group, end)),
            );
        }
        if groups.iter().all(|(group, _)| *group == META_GROUP) {
            bail!(
                "node {} has no keys: use another node's data directory, or bootstrap a new cluster",
                disk.identity.node
            );
        }
        Ok(Self { disk, groups })
    }

    /// Returns the groups of the cluster that will restart empty, each with the reason.
    ///
    /// # Errors
    /// If this node cannot read the cluster metadata, or if the disk fails.
    pub async fn lost_groups(&self) -> anyhow::Result<Vec<(GroupId, String)>> {
        let metadata = metadata_in(&self.disk.replay(META_GROUP, |_, _| ()).await?)?;
        let metadata = metadata.context("this node has no replica of the cluster metadata")?;
        let mut lost = self.disk.unloadable_groups()?;
        for &group in metadata.groups.keys() {
            if self.groups.iter().all(|(stored, _)| *stored != group) {
                lost.push((group, "this node has no replica".to_owned()));
            }
        }
        lost.sort();
        Ok(lost)
    }

    /// Returns the node's id.
    pub fn node(&self) -> NodeId {
        self.disk.identity.node
    }

    /// Makes the node a new single-node cluster and returns the new cluster id. Safe to repeat after an
    /// interruption.
    ///
    /// # Errors
    /// If the disk fails.
    pub async fn force_new_cluster(self, data_dir: &Path) -> anyhow::Result<String> {
        // Change the cluster id first, so that no old node can take part in an election under the new
        // membership.
        let cluster_id = random_id();
        IdentityFile::open(data_dir, self.node())?.reset_cluster(cluster_id.clone())?;
        for (group, _) in &self.groups {
            recovery::force_single_voter(&self.disk.log, &self.disk.snapshots, *group, self.node()).await?;
        }
        self.disk.close().await?;
        Ok(cluster_id)
    }
}
