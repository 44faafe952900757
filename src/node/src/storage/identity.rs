//! The identity of this node. It is a small file in the data folder, written before the node takes part in
//! anything.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use quorate_base::{GroupId, NodeId};
use serde::{Deserialize, Serialize};

use quorate_group::{Floor, ManualRepairs};
use crate::cluster::Founding;
use quorate_util::random;

const FILE: &str = "node.json";
/// Also raised when the commands in the log change their meaning, because replicas would replay them differently.
const FORMAT: u32 = 2;

/// The content of the file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeIdentity {
    format: u32,
    pub(crate) node: NodeId,
    /// The id of this disk, created together with the data folder.
    pub(crate) store: String,
    /// The cluster to which the node belongs, once it has entered one.
    pub(crate) cluster: Option<ClusterMembership>,
    /// The ends that the logs of former groups of this node had when their data was removed from the disk.
    #[serde(default)]
    pub(crate) floors: BTreeMap<GroupId, Floor>,
    /// The repairs that an operator has recorded.
    #[serde(default, skip_serializing_if = "ManualRepairs::is_empty")]
    pub(crate) repairs: ManualRepairs,
}

/// What the node remembers about its cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterMembership {
    pub(crate) cluster_id: String,
    /// For founders: what they agreed on, so that the founding can be completed after a crash.
    pub(crate) founding: Option<Founding>,
    /// The last known addresses at which the other nodes listen for peers.
    pub(crate) peers: BTreeMap<NodeId, String>,
}

/// The identity, and the path of its file.
#[derive(Debug)]
pub(crate) struct IdentityFile {
    path: PathBuf,
    pub(crate) identity: NodeIdentity,
}

impl IdentityFile {
    /// Returns the identity in a data folder, if there is one.
    pub(crate) fn read(data_dir: &Path) -> anyhow::Result<Option<NodeIdentity>> {
        let path = data_dir.join(FILE);
        let read = match fs::read(&path) {
            Ok(bytes) => parse(&bytes).map(Some),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error.into()),
        };
        read.with_context(|| format!("reading {}", path.display()))
    }

    /// Returns whether the identity is missing from a data folder that had one. A data folder has it from the
    /// first moment on, so the folder was removed, or its volume was unmounted.
    pub(crate) fn is_gone(data_dir: &Path) -> bool {
        fs::symlink_metadata(data_dir.join(FILE)).is_err_and(|error| error.kind() == ErrorKind::NotFound)
    }

    /// Reads the identity in a data folder, or creates one for `node`.
    pub(crate) fn open(data_dir: &Path, node: NodeId) -> anyhow::Result<Self> {
        create_durably(data_dir).with_context(|| format!("creating {}", data_dir.display()))?;
        let path = data_dir.join(FILE);
        if let Some(identity) = Self::read(data_dir)? {
            if identity.node != node {
                bail!(
                    "{} belongs to node {}, but this one was started with --id {node}",
                    data_dir.display(),
                    identity.node
                );
            }
            return Ok(Self { path, identity });
        }
        let identity = NodeIdentity {
            format: FORMAT,
            node,
            store: random_id(),
            cluster: None,
            floors: BTreeMap::new(),
            repairs: ManualRepairs::default(),
        };
        let file = Self { path, identity };
        file.save(&file.identity)?;
        Ok(file)
    }

    /// Binds the disk to a cluster, or updates what it remembers about its cluster. The change is durable on
    /// return.
    pub(crate) fn set_cluster(&mut self, mut membership: ClusterMembership) -> anyhow::Result<()> {
        if let Some(known) = &self.identity.cluster {
            ensure!(
                known.cluster_id == membership.cluster_id,
                "this node belongs to cluster {}, not {}",
                known.cluster_id,
                membership.cluster_id
            );
            // What the founders agreed on is never forgotten.
            membership.founding = membership.founding.or_else(|| known.founding.clone());
        }
        // The disk comes first: this node must not claim more than it would find after a restart.
        let identity = NodeIdentity { cluster: Some(membership), ..self.identity.clone() };
        self.save(&identity)?;
        self.identity = identity;
        Ok(())
    }

    /// Binds the disk to a new cluster, whatever it belonged to. No node of the old one is known any more. The change is durable
    /// on return.
    pub(crate) fn found_again(&mut self, cluster_id: String) -> anyhow::Result<()> {
        let cluster = ClusterMembership { cluster_id, founding: None, peers: BTreeMap::new() };
        let identity = NodeIdentity { cluster: Some(cluster), ..self.identity.clone() };
        self.save(&identity)?;
        self.identity = identity;
        Ok(())
    }

    /// Notes the end of a group's log that is about to be cleared. The note is durable on return.
    pub(crate) fn set_floor(&mut self, group: GroupId, floor: Floor) -> anyhow::Result<()> {
        let mut identity = self.identity.clone();
        identity.floors.insert(group, floor);
        self.save(&identity)?;
        self.identity = identity;
        Ok(())
    }

    /// Replaces the operator's repairs. The change is durable on return.
    pub(crate) fn set_repairs(&mut self, repairs: ManualRepairs) -> anyhow::Result<()> {
        let identity = NodeIdentity { repairs, ..self.identity.clone() };
        self.save(&identity)?;
        self.identity = identity;
        Ok(())
    }

    fn save(&self, identity: &NodeIdentity) -> anyhow::Result<()> {
        self.write_aside(identity).with_context(|| format!("writing {}", self.path.display()))
    }

    /// Writes a new file next to the old one and renames it over the old one. After a crash, one of the two
    /// is there.
    fn write_aside(&self, identity: &NodeIdentity) -> anyhow::Result<()> {
        let new = self.path.with_extension("new");
        let mut file = File::create(&new)?;
        file.write_all(&serde_json::to_vec_pretty(identity)?)?;
        file.sync_all()?;
        fs::rename(&new, &self.path)?;
        let folder = self.path.parent().context("the identity file stands in a folder")?;
        File::open(folder)?.sync_all()?;
        Ok(())
    }
}

/// Creates `dir` and its missing parents. The name of `dir` is made durable even if the folder exists: the
/// process that created it may have died before it did so. If a power failure then removed the folder, the
/// node would have forgotten its votes.
fn create_durably(dir: &Path) -> std::io::Result<()> {
    let dir = std::path::absolute(dir)?;
    let absent = dir.ancestors().take_while(|path| !path.exists()).count();
    fs::create_dir_all(&dir)?;
    dir.ancestors().skip(1).take(absent.max(1)).try_for_each(|parent| File::open(parent)?.sync_all())
}

fn parse(bytes: &[u8]) -> anyhow::Result<NodeIdentity> {
    let identity: NodeIdentity = serde_json::from_slice(bytes)?;
    ensure!(
        identity.format == FORMAT,
        "the data directory has format {}, but this version reads only format {FORMAT}; take a backup with the version that \
         wrote it, and restore that into a new cluster",
        identity.format
    );
    Ok(identity)
}

/// Returns 128 random bits in hexadecimal.
pub(crate) fn random_id() -> String {
    format!("{:032x}", random::bits128())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn membership(cluster_id: &str) -> ClusterMembership {
        ClusterMembership { cluster_id: cluster_id.into(), founding: None, peers: BTreeMap::new() }
    }

    #[test]
    fn an_identity_is_kept_and_belongs_to_one_node_and_one_cluster() {
        let folder = tempfile::tempdir().unwrap();
        let mut first = IdentityFile::open(folder.path(), 3).unwrap();
        first.set_cluster(membership("a")).unwrap();
        let mut again = IdentityFile::open(folder.path(), 3).unwrap();
        assert_eq!(again.identity, first.identity);
        assert!(again.set_cluster(membership("b")).is_err());
        assert!(IdentityFile::open(folder.path(), 4).is_err());
    }

    #[test]
    fn data_directory_of_an_older_format_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let older =
            NodeIdentity { format: FORMAT - 1, ..IdentityFile::open(directory.path(), 3).unwrap().identity };
        let error = parse(&serde_json::to_vec(&older).unwrap()).unwrap_err();
        assert!(error.to_string().contains("take a backup"), "{error}");
    }

    #[test]
    fn what_could_not_be_written_is_not_believed() {
        let folder = tempfile::tempdir().unwrap();
        let mut file = IdentityFile::open(folder.path(), 3).unwrap();
        let in_the_way = folder.path().join("node.new");
        fs::create_dir(&in_the_way).unwrap();
        assert!(file.set_cluster(membership("a")).is_err());
        assert_eq!(file.identity.cluster, None, "it is not on disk");
        fs::remove_dir(&in_the_way).unwrap();
        file.set_cluster(membership("b")).unwrap();
        assert_eq!(IdentityFile::read(folder.path()).unwrap(), Some(file.identity));
    }

    #[test]
    fn a_damaged_identity_is_an_error_and_not_a_fresh_start() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join(FILE), b"{").unwrap();
        assert!(IdentityFile::open(folder.path(), 1).is_err());
    }
}
