//! Makes a cluster of the data of one node, after a majority of the others was lost for good.
//!
//! The node becomes the only voter of every group that it holds, under a new cluster id. So nodes that come back after all
//! have nothing to do with it. Writes that the lost nodes had acknowledged without this one are gone. A person has to decide that,
//! with the node stopped; `cluster/alone.rs` does the rest when it starts.

use std::path::Path;

use anyhow::{Context as _, bail};
use raft_store::recovery;
pub use raft_store::recovery::ReplicaEnd;
use quorate_base::{GroupId, NodeId};

use crate::storage::identity::{IdentityFile, random_id};
use super::OfflineNode;
use crate::cluster::{META_GROUP, metadata_in};

/// The data of a stopped node.
#[derive(Debug)]
pub struct Survivor {
    disk: OfflineNode,
    /// The groups that the node holds, each with its end.
    pub groups: Vec<(GroupId, ReplicaEnd)>,
}

impl Survivor {
    /// Opens the data folder of a node that is not running.
    ///
    /// # Errors
    /// If the folder belongs to no member of a cluster or is in use, or if its log is damaged.
    pub async fn open(data_dir: &Path) -> anyhow::Result<Self> {
        let disk = OfflineNode::open(data_dir).await?;
        let mut groups = Vec::new();
        for group in disk.groups() {
            groups.extend(recovery::end(&disk.log, &disk.snapshots, group).await?.map(|end| (group, end)));
        }
        if groups.iter().all(|(group, _)| *group == META_GROUP) {
            bail!(
                "node {} has no keys: use the folder of another one, or found a new cluster",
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

    /// Makes the node a cluster of its own. Returns the new cluster id. If this is cut off, it can be done again.
    ///
    /// # Errors
    /// If the disk fails.
    pub async fn stand_alone(self, data_dir: &Path) -> anyhow::Result<String> {
        // Under the new id none of the other nodes can join an election that the entries below allow.
        let cluster_id = random_id();
        IdentityFile::open(data_dir, self.node())?.found_again(cluster_id.clone())?;
        for (group, _) in &self.groups {
            recovery::stand_alone(&self.disk.log, &self.disk.snapshots, *group, self.node()).await?;
        }
        self.disk.close().await?;
        Ok(cluster_id)
    }
}
