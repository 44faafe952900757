//! The node's identity: the file `node.json` in the data directory, which is written before the node
//! communicates with any other.
//!
//! It records which node and cluster the directory belongs to. It also has the facts that the node must
//! know before it opens a Raft group, such as the addresses of its peers and the replicas that must stay
//! closed. Every change is durable before it takes effect in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use quorate_config::node_defaults::StoredNode;
use quorate_group::{Divergence, LogFloor, ManualRepairs};
use quorate_primitives::durable::{self, NewFile};
use quorate_primitives::version::ClusterVersion;
use quorate_primitives::{GroupId, NodeId};
use quorate_transport::peer::{DuplicatedNodes, Move, MoveId};
use quorate_wal::SharedLog;
use serde::{Deserialize, Serialize};

use super::file_modes::{DIRECTORY_MODE, FILE_MODE};
use super::own_address::OwnAddress;
use crate::metadata::{BootstrapPlan, random_id};

const FILE: &str = "node.json";
/// A node's data in its directory. The identity is last.
const NODE_DATA: [&str; 3] = ["log", "snapshots", FILE];
/// How the name of the directory with a removed node's data begins.
const SET_ASIDE_PREFIX: &str = "removed-node-";

/// The contents of the node's identity file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeIdentity {
    /// The oldest build that may open the directory or communicate with the node. It is checked before any
    /// other file is opened, and rises in the first step of a rise of the cluster version.
    pub format_version: ClusterVersion,
    /// The highest version that the node knows its cluster to have reached.
    #[serde(default, skip_serializing_if = "ClusterVersion::is_default")]
    pub cluster_version: ClusterVersion,
    /// The commit of the build that has last opened the directory, if that build knew its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// The id of the node.
    pub node: NodeId,
    /// A random id, generated when the data directory is created.
    pub(crate) store: String,
    /// The node's cluster, or `None` before it has joined one.
    pub cluster: Option<ClusterMembership>,
    /// The peer address that the node advertises.
    #[serde(default)]
    pub address: OwnAddress,
    /// The move count of each peer that has moved. This node refuses processes that have a lower one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) peer_moves: BTreeMap<NodeId, u64>,
    /// The ids of those moves, as far as they are known. A process with the same count must have the same id.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) peer_move_ids: BTreeMap<NodeId, MoveId>,
    /// If the data directory is a copy, a description of where its original was found running. The node does
    /// not start while this is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub original: Option<String>,
    /// The nodes that have run in two processes at once, each with the addresses of both. This node refuses
    /// them permanently, and does not start if it is one of them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub duplicated: DuplicatedNodes,
    /// The node whose bootstrap this node has promised to take part in, until it belongs to a cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promised_to: Option<BootstrapCoordinator>,
    /// The duration of the longest leader lease that this node may have promised and that may not have
    /// ended yet, in ms. After a restart, the node does not vote for that long.
    #[serde(default)]
    pub lease_ms: Option<u64>,
    /// Whether the leader of the meta group has confirmed that the node was removed from the cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_removed: bool,
    /// For each group that this node has left, its *log floor*: the position at which its log ended when it
    /// was deleted. If the node rejoins the group, it votes as if it still had that log.
    pub floors: BTreeMap<GroupId, LogFloor>,
    /// The repairs that an operator has recorded.
    #[serde(default, skip_serializing_if = "ManualRepairs::is_empty")]
    pub repairs: ManualRepairs,
    /// The replicas that stay closed because they have committed entries which their groups have lost.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub diverged: BTreeMap<GroupId, Divergence>,
    /// The recovery from a lost quorum that the cluster has not finished yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<PendingRecovery>,
    /// The settings and users in the node's configuration when it last started, or `None` before its first
    /// start in a cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub configured: Option<Configured>,
    /// The [fingerprints](super::dump_fingerprint) of the Redis data files, such as dumps, that the node
    /// has written or has seen before.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub known_dumps: BTreeSet<String>,
}

impl NodeIdentity {
    /// Returns whether this build cannot run at the directory's cluster version, and must convert it first.
    pub fn needs_conversion(&self) -> bool {
        self.cluster_version < ClusterVersion::PREVIOUS
    }

    /// Checks that the other files of the directory may be opened.
    ///
    /// # Errors
    /// If the directory [needs a conversion](Self::needs_conversion).
    pub fn ensure_converted(&self) -> anyhow::Result<()> {
        ensure!(
            !self.needs_conversion(),
            "the data directory has format {}; start `quorate serve` on it once, which converts it",
            self.cluster_version
        );
        Ok(())
    }

    /// Returns the latest known move of each peer that has moved.
    pub fn peer_moves(&self) -> BTreeMap<NodeId, Move> {
        let with_id = |(&node, &count)| (node, Move { count, id: self.peer_move_ids.get(&node).copied() });
        self.peer_moves.iter().map(with_id).collect()
    }

    fn at_least(self, version: ClusterVersion) -> Self {
        Self {
            format_version: self.format_version.max(version),
            cluster_version: self.cluster_version.max(version),
            ..self
        }
    }
}

/// A node that coordinates the bootstrap of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootstrapCoordinator {
    /// The id of the node.
    pub node: NodeId,
    /// The id of its data directory.
    pub store: String,
    /// Its advertised peer address.
    pub peer: String,
}

/// The values of a node's configuration that the cluster stores too, so that the next start can tell which
/// have changed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configured {
    /// The text of each setting, by name.
    pub settings: BTreeMap<String, String>,
    /// A hash of each user's rules, by name.
    pub users: BTreeMap<String, String>,
}

/// What the surviving nodes must know to finish a recovery (`docs/design/recovery.md`).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingRecovery {
    /// Whether `quorate repair` has made all its changes to this data directory.
    pub is_applied: bool,
    /// The ids that the cluster had before this recovery, and during earlier attempts. Each recovery gives
    /// the cluster a new id.
    pub earlier_ids: BTreeSet<String>,
    /// The nodes that remain in the cluster.
    pub survivors: BTreeSet<NodeId>,
    /// The nodes that must never return.
    pub lost_nodes: BTreeSet<NodeId>,
    /// The survivors that had two data directories, either of which may lack what the other has acknowledged.
    #[serde(default)]
    pub duplicated_nodes: BTreeSet<NodeId>,
    /// The groups that had lost their quorum.
    pub recovered_groups: BTreeSet<GroupId>,
    /// For each data group, the highest version (the increasing number of a write to a key) that it had
    /// reached on the survivors.
    pub versions: BTreeMap<GroupId, u64>,
    /// A version above all that the lost entries may have assigned. The recovery advances the groups to it,
    /// so that no version is used twice.
    pub version_floor: u64,
}

/// The node's persisted cluster membership.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterMembership {
    /// The random id of the cluster.
    pub cluster_id: String,
    /// On initial nodes, the bootstrap plan, so that the bootstrap can be completed after a crash.
    pub bootstrap: Option<BootstrapPlan>,
    /// The last known addresses at which the other nodes listen for peers.
    pub peers: BTreeMap<NodeId, String>,
}

impl ClusterMembership {
    /// Returns the cluster id as the transport uses it.
    ///
    /// # Errors
    /// If the id is not a hexadecimal number.
    pub fn numeric_id(&self) -> anyhow::Result<u128> {
        u128::from_str_radix(&self.cluster_id, 16).context("cluster ids are hexadecimal")
    }
}

/// The node's identity, and the path of the file that stores it.
#[derive(Debug)]
pub struct IdentityFile {
    path: PathBuf,
    /// The content of the file.
    pub identity: NodeIdentity,
}

impl IdentityFile {
    /// Reads the identity in a data directory. Returns `None` if it has no identity file.
    ///
    /// # Errors
    /// If the file cannot be read or parsed, or has the format of a newer build.
    pub fn read(data_dir: &Path) -> anyhow::Result<Option<NodeIdentity>> {
        let path = data_dir.join(FILE);
        let read = match fs::read(&path) {
            Ok(bytes) => parse(&bytes).map(Some),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error.into()),
        };
        read.with_context(|| format!("reading {}", path.display()))
    }

    /// Returns whether the identity file is missing, which means that the data directory was removed or
    /// unmounted.
    pub(crate) fn is_gone(data_dir: &Path) -> bool {
        fs::symlink_metadata(data_dir.join(FILE)).is_err_and(|error| error.kind() == ErrorKind::NotFound)
    }

    /// Like [`Self::read`], for a directory in which `node` is about to start.
    ///
    /// # Errors
    /// If the directory belongs to another node, it has a log but no identity, or [`Self::read`] fails.
    pub fn read_as(data_dir: &Path, node: NodeId) -> anyhow::Result<Option<NodeIdentity>> {
        if let Some(identity) = Self::read(data_dir)? {
            if identity.node != node {
                bail!(
                    "{} belongs to node {}, but this one was started with --id {node}; correct --id, or use an empty \
                     data directory for a new node",
                    data_dir.display(),
                    identity.node
                );
            }
            return Ok(Some(identity));
        }

        // The identity is written before the log, so a log without one has lost it. Under a new identity, its
        // votes and entries would be taken for those of another node or cluster.
        ensure!(
            !SharedLog::exists(&data_dir.join("log"))?,
            "{} has a log but no {FILE}, so it is incomplete; put that file back, or start a new node with an \
             empty data directory (docs/operations/runbook.md)",
            data_dir.display()
        );
        Ok(None)
    }

    /// Opens or creates the identity file of a data directory.
    ///
    /// # Errors
    /// If the directory or the file cannot be created, or [`Self::read_as`] fails.
    pub fn open(data_dir: &Path, node: NodeId) -> anyhow::Result<Self> {
        create_durably(data_dir).with_context(|| format!("creating {}", data_dir.display()))?;
        let path = data_dir.join(FILE);
        if let Some(identity) = Self::read_as(data_dir, node)? {
            return Ok(Self { path, identity });
        }

        let identity = NodeIdentity {
            // The node may yet join a cluster of the previous version, and be rolled back.
            format_version: ClusterVersion::PREVIOUS,
            cluster_version: ClusterVersion::PREVIOUS,
            commit: None,
            node,
            store: random_id(),
            cluster: None,
            address: OwnAddress::default(),
            peer_moves: BTreeMap::new(),
            peer_move_ids: BTreeMap::new(),
            original: None,
            duplicated: DuplicatedNodes::new(),
            promised_to: None,
            lease_ms: None,
            is_removed: false,
            floors: BTreeMap::new(),
            repairs: ManualRepairs::default(),
            diverged: BTreeMap::new(),
            recovery: None,
            configured: None,
            known_dumps: BTreeSet::new(),
        };
        let file = Self { path, identity };
        file.save(&file.identity)?;
        Ok(file)
    }

    /// Binds the data directory to a cluster, or updates what it remembers about its cluster. The change is
    /// durable on return.
    ///
    /// # Errors
    /// If the disk belongs to another cluster, or the file cannot be written. The identity in memory is then
    /// unchanged.
    pub fn set_cluster(&mut self, membership: ClusterMembership) -> anyhow::Result<()> {
        self.enter_cluster(membership, self.identity.cluster_version)
    }

    /// Does the same as [`Self::set_cluster`], and records in the same write that the cluster has reached
    /// `version`.
    ///
    /// # Errors
    /// As for [`Self::set_cluster`].
    pub fn enter_cluster(
        &mut self,
        mut membership: ClusterMembership,
        version: ClusterVersion,
    ) -> anyhow::Result<()> {
        if let Some(known) = &self.identity.cluster {
            ensure!(
                known.cluster_id == membership.cluster_id,
                "this node belongs to cluster {}, not {}",
                known.cluster_id,
                membership.cluster_id
            );
            // Never discard the bootstrap plan.
            membership.bootstrap = membership.bootstrap.or_else(|| known.bootstrap.clone());
        }
        self.set(NodeIdentity {
            cluster: Some(membership),
            promised_to: None,
            ..self.identity.clone().at_least(version)
        })
    }

    /// Durably raises [`NodeIdentity::format_version`].
    ///
    /// # Errors
    /// If the file cannot be replaced or synced. The identity in memory is then unchanged.
    pub fn raise_format(&mut self, version: ClusterVersion) -> anyhow::Result<()> {
        let format_version = self.identity.format_version.max(version);
        self.set(NodeIdentity { format_version, ..self.identity.clone() })
    }

    /// Durably raises [`NodeIdentity::cluster_version`], and the format with it.
    ///
    /// # Errors
    /// If the file cannot be replaced or synced. The identity in memory is then unchanged.
    pub fn raise_cluster_version(&mut self, version: ClusterVersion) -> anyhow::Result<()> {
        self.set(self.identity.clone().at_least(version))
    }

    /// Durably replaces [`NodeIdentity::commit`].
    ///
    /// # Errors
    /// If the file cannot be replaced or synced. The identity in memory is then unchanged.
    pub fn set_commit(&mut self, commit: Option<String>) -> anyhow::Result<()> {
        self.set(NodeIdentity { commit, ..self.identity.clone() })
    }

    /// Durably replaces [`NodeIdentity::promised_to`].
    ///
    /// # Errors
    /// If the file cannot be replaced or synced. The identity in memory is then unchanged.
    pub fn set_promised_to(&mut self, promised_to: Option<BootstrapCoordinator>) -> anyhow::Result<()> {
        self.set(NodeIdentity { promised_to, ..self.identity.clone() })
    }

    /// Durably replaces [`NodeIdentity::duplicated`].
    ///
    /// # Errors
    /// If the file cannot be replaced or synced. The identity in memory is then unchanged.
    pub fn set_duplicated(&mut self, duplicated: DuplicatedNodes) -> anyhow::Result<()> {
        self.set(NodeIdentity { duplicated, ..self.identity.clone() })
    }

    /// Durably replaces [`NodeIdentity::lease_ms`].
    ///
    /// # Errors
    /// If the file cannot be replaced or synced. The identity in memory is then unchanged.
    pub fn set_lease_ms(&mut self, lease_ms: u64) -> anyhow::Result<()> {
        self.set(NodeIdentity { lease_ms: Some(lease_ms), ..self.identity.clone() })
    }

    /// Durably replaces [`NodeIdentity::address`].
    ///
    /// # Errors
    /// If the file cannot be replaced or synced. The identity in memory is then unchanged.
    pub fn set_address(&mut self, address: OwnAddress) -> anyhow::Result<()> {
        self.set(NodeIdentity { address, ..self.identity.clone() })
    }

    /// Durably replaces [`NodeIdentity::peer_moves()`].
    ///
    /// # Errors
    /// If the file cannot be replaced or synced. The identity in memory is then unchanged.
    pub fn set_peer_moves(&mut self, moves: &BTreeMap<NodeId, Move>) -> anyhow::Result<()> {
        let peer_moves = moves.iter().map(|(&node, latest)| (node, latest.count)).collect();
        let peer_move_ids = moves.iter().filter_map(|(&node, latest)| Some((node, latest.id?))).collect();
        self.set(NodeIdentity { peer_moves, peer_move_ids, ..self.identity.clone() })
    }

    /// Durably marks the data directory as a copy or, with `None`, removes the mark.
    ///
    /// # Errors
    /// If the file cannot be replaced or synced. The identity in memory is then unchanged.
    pub fn set_original(&mut self, original: Option<String>) -> anyhow::Result<()> {
        self.set(NodeIdentity { original, ..self.identity.clone() })
    }

    /// Durably assigns the disk to the cluster that a recovery creates. That cluster has a new id, which
    /// excludes every other copy of a survivor, so it has no duplicated nodes, and this directory is no copy.
    ///
    /// # Errors
    /// If the file cannot be replaced or synced. The identity in memory is then unchanged.
    pub fn begin_recovery(
        &mut self,
        cluster: ClusterMembership,
        recovery: PendingRecovery,
    ) -> anyhow::Result<()> {
        self.set(NodeIdentity {
            cluster: Some(cluster),
            recovery: Some(recovery),
            duplicated: DuplicatedNodes::new(),
            original: None,
            peer_moves: BTreeMap::new(),
            peer_move_ids: BTreeMap::new(),
            ..self.identity.clone()
        })
    }

    /// Durably records the progress of a recovery or, with `None`, its end.
    ///
    /// # Errors
    /// If the file cannot be replaced or synced. The identity in memory is then unchanged.
    pub fn set_recovery(&mut self, recovery: Option<PendingRecovery>) -> anyhow::Result<()> {
        self.set(NodeIdentity { recovery, ..self.identity.clone() })
    }

    /// Durably records where a group's log ends, before that log is deleted.
    ///
    /// # Errors
    /// If the file cannot be replaced or synced. The identity in memory is then unchanged.
    pub fn set_floor(&mut self, group: GroupId, floor: LogFloor) -> anyhow::Result<()> {
        let mut identity = self.identity.clone();
        identity.floors.insert(group, floor);
        self.set(identity)
    }

    /// Durably removes a group's log floor, because this node's replica defines the group's history from now
    /// on.
    ///
    /// # Errors
    /// If the file cannot be replaced or synced. The identity in memory is then unchanged.
    pub fn remove_floor(&mut self, group: GroupId) -> anyhow::Result<()> {
        let mut identity = self.identity.clone();
        identity.floors.remove(&group);
        self.set(identity)
    }

    /// Durably records that a replica has diverged or, with `None`, that it has been cleared.
    ///
    /// # Errors
    /// If the file cannot be replaced or synced. The identity in memory is then unchanged.
    pub fn set_diverged(&mut self, group: GroupId, divergence: Option<Divergence>) -> anyhow::Result<()> {
        let mut identity = self.identity.clone();
        identity.diverged.remove(&group);
        identity.diverged.extend(divergence.map(|divergence| (group, divergence)));
        self.set(identity)
    }

    /// Durably records the configuration that has been applied.
    ///
    /// # Errors
    /// If the file cannot be replaced or synced. The identity in memory is then unchanged.
    pub fn set_configured(&mut self, configured: Configured) -> anyhow::Result<()> {
        self.set(NodeIdentity { configured: Some(configured), ..self.identity.clone() })
    }

    /// Durably replaces [`NodeIdentity::known_dumps`].
    ///
    /// # Errors
    /// If the file cannot be replaced or synced. The identity in memory is then unchanged.
    pub fn set_known_dumps(&mut self, known_dumps: BTreeSet<String>) -> anyhow::Result<()> {
        self.set(NodeIdentity { known_dumps, ..self.identity.clone() })
    }

    /// Durably sets [`NodeIdentity::is_removed`].
    ///
    /// # Errors
    /// If the file cannot be replaced or synced. The identity in memory is then unchanged.
    pub fn set_removed(&mut self) -> anyhow::Result<()> {
        self.set(NodeIdentity { is_removed: true, ..self.identity.clone() })
    }

    /// Replaces the operator's repairs. The change is durable on return.
    ///
    /// # Errors
    /// If the file cannot be replaced or synced. The identity in memory is then unchanged.
    pub fn set_repairs(&mut self, repairs: ManualRepairs) -> anyhow::Result<()> {
        self.set(NodeIdentity { repairs, ..self.identity.clone() })
    }

    /// Updates the identity, on disk first, so the node never acts on state that a restart loses.
    fn set(&mut self, identity: NodeIdentity) -> anyhow::Result<()> {
        // A node with a full disk must be able to start, which confirms its identity without changing it.
        if identity == self.identity {
            return Ok(());
        }

        self.save(&identity)?;
        self.identity = identity;
        Ok(())
    }

    fn save(&self, identity: &NodeIdentity) -> anyhow::Result<()> {
        self.replace_atomically(identity).with_context(|| format!("writing {}", self.path.display()))
    }

    /// Replaces the identity file atomically, by renaming a new file over it. After a crash, either the old
    /// or the new file exists.
    fn replace_atomically(&self, identity: &NodeIdentity) -> anyhow::Result<()> {
        let mut file = NewFile::create_via(self.path.with_extension("new"), &self.path, FILE_MODE)?;
        file.write_all(&serde_json::to_vec_pretty(identity)?)?;
        Ok(file.commit()?)
    }
}

/// Returns the node to which a data directory belongs, or `None` if the directory is new.
///
/// # Errors
/// If the identity file exists but cannot be read.
pub fn stored_node(data_dir: &Path) -> anyhow::Result<Option<StoredNode>> {
    let identity = IdentityFile::read(data_dir)?;
    Ok(identity.map(|identity| StoredNode { id: identity.node, in_cluster: identity.cluster.is_some() }))
}

/// If a data directory belongs to a removed node, moves that node's files into a subdirectory and returns its
/// path. The data directory is then that of a new node. An interrupted call can be repeated.
///
/// # Errors
/// If a file cannot be read or moved.
pub fn set_aside_removed_node(data_dir: &Path) -> anyhow::Result<Option<PathBuf>> {
    let Some(identity) = IdentityFile::read(data_dir)?.filter(|identity| identity.is_removed) else {
        return Ok(None);
    };
    let aside = data_dir.join(format!("{SET_ASIDE_PREFIX}{}", identity.node));
    let move_files = || {
        create_durably(&aside)?;
        // The identity moves last, so that a new node never finds the log of the old one.
        for name in NODE_DATA {
            if data_dir.join(name).try_exists()? {
                durable::rename(&data_dir.join(name), &aside.join(name))?;
            }
        }
        anyhow::Ok(())
    };
    move_files().with_context(|| format!("moving the files of a removed node to {}", aside.display()))?;
    Ok(Some(aside))
}

/// Returns whether a node has created the entry of this name in its data directory.
pub(super) fn is_own_entry(name: &str) -> bool {
    NODE_DATA.contains(&name) || name.starts_with(SET_ASIDE_PREFIX)
}

/// Creates `dir` and its missing parents. Syncs the directory entry even if it already exists, because its
/// creator may have crashed before doing so. Losing the directory in a power failure would lose the node's
/// votes.
pub(super) fn create_durably(dir: &Path) -> std::io::Result<()> {
    durable::create_dir(dir, DIRECTORY_MODE)?;
    durable::sync_name(dir)
}

fn parse(bytes: &[u8]) -> anyhow::Result<NodeIdentity> {
    /// Read first, because another format may have other fields.
    #[derive(Deserialize)]
    struct Versioned {
        format_version: Option<ClusterVersion>,
    }
    let Versioned { format_version } = serde_json::from_slice(bytes)?;
    // Builds before 0.1.0 numbered their formats from 1 too, but in a field with another name.
    let format = format_version.context(
        "the data directory has no format version, so it predates version 0.1.0; run `quorate export` with the \
         build that wrote it, and `quorate import` with a new cluster",
    )?;
    ensure!(
        format == ClusterVersion::V1 || (ClusterVersion::V3..=ClusterVersion::NEWEST).contains(&format),
        "the data directory has format {format}, but this version reads only formats 1, and 3 to {}; run the \
         version that wrote it, or replace the node with an empty one",
        ClusterVersion::NEWEST
    );

    // Format 1 names no cluster version either, but its version is not the default.
    let identity: NodeIdentity = serde_json::from_slice(bytes)?;
    Ok(NodeIdentity { cluster_version: identity.cluster_version.min(format), ..identity })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn membership(cluster_id: &str) -> ClusterMembership {
        ClusterMembership { cluster_id: cluster_id.into(), bootstrap: None, peers: BTreeMap::new() }
    }

    #[test]
    fn identity_persists_and_is_tied_to_one_node_and_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let mut first = IdentityFile::open(dir.path(), 3).unwrap();
        first.set_cluster(membership("a")).unwrap();
        let mut again = IdentityFile::open(dir.path(), 3).unwrap();
        assert_eq!(again.identity, first.identity);
        assert!(again.set_cluster(membership("b")).is_err());
        assert!(IdentityFile::open(dir.path(), 4).is_err());
    }

    #[test]
    fn data_directory_of_a_newer_format_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let newer = NodeIdentity {
            format_version: ClusterVersion(ClusterVersion::NEWEST.0 + 1),
            ..IdentityFile::open(directory.path(), 3).unwrap().identity
        };
        let error = parse(&serde_json::to_vec(&newer).unwrap()).unwrap_err();
        assert!(error.to_string().contains(&format!("has format {}", newer.format_version)), "{error}");
    }

    #[test]
    fn directory_gets_its_clusters_version_when_it_enters_and_never_lowers_it() {
        let dir = tempfile::tempdir().unwrap();
        let versions = || {
            let identity = IdentityFile::read(dir.path()).unwrap().unwrap();
            [identity.format_version, identity.cluster_version]
        };

        let mut file = IdentityFile::open(dir.path(), 3).unwrap();
        assert_eq!(versions(), [ClusterVersion::PREVIOUS; 2]);
        file.enter_cluster(membership("a"), ClusterVersion::NEWEST).unwrap();
        assert_eq!(versions(), [ClusterVersion::NEWEST; 2]);
        file.enter_cluster(membership("a"), ClusterVersion::PREVIOUS).unwrap();
        assert_eq!(versions(), [ClusterVersion::NEWEST; 2]);
    }

    #[test]
    fn format_1_with_an_unfinished_recovery_is_read() {
        let file = r#"{"format_version":1,"node":1,"store":"a","cluster":null,"floors":{},"recovery":{
            "is_applied":true,"earlier_ids":[],"survivors":[1],"lost_nodes":[2],"recovered_groups":[],
            "versions":{},"version_floor":0}}"#;
        assert!(parse(file.as_bytes()).unwrap().needs_conversion());
    }

    #[test]
    fn data_directory_of_a_prerelease_build_is_refused() {
        for format in [1, 7] {
            // Those builds called the field `format` instead of `format_version`, so its value is
            // irrelevant.
            let file = format!(r#"{{"format":{format},"node":1,"store":"a","cluster":null,"floors":{{}}}}"#);
            let error = parse(file.as_bytes()).unwrap_err();
            assert!(error.to_string().contains("predates version 0.1.0"), "{error}");
        }
    }

    #[test]
    fn failed_write_leaves_the_identity_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = IdentityFile::open(dir.path(), 3).unwrap();

        // The identity is first written to `node.new`, so a directory with that name makes the write fail.
        let in_the_way = dir.path().join("node.new");
        fs::create_dir(&in_the_way).unwrap();
        assert!(file.set_cluster(membership("a")).is_err());
        assert_eq!(file.identity.cluster, None, "it is not on disk");
        fs::remove_dir(&in_the_way).unwrap();
        file.set_cluster(membership("b")).unwrap();
        assert_eq!(IdentityFile::read(dir.path()).unwrap(), Some(file.identity));
    }

    #[test]
    fn unchanged_identity_is_not_written() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = IdentityFile::open(dir.path(), 3).unwrap();
        file.set_cluster(membership("a")).unwrap();

        // A directory with the name of the temporary file makes every write fail.
        fs::create_dir(dir.path().join("node.new")).unwrap();
        file.set_cluster(membership("a")).unwrap();
    }

    #[test]
    fn corrupt_identity_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(FILE), b"{").unwrap();
        assert!(IdentityFile::open(dir.path(), 1).is_err());
    }
}
