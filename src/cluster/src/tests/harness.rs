//! An in-process test cluster, of three nodes by default. Nodes can be stopped, modified on disk and
//! restarted.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use quorate_api::error::Result;
use quorate_config::Config;
use quorate_config::read_consistency::Consistency;
use quorate_node::{Read, WriteOk};
use quorate_primitives::{GroupId, NodeId};
use quorate_snapshots::fault_injection::FaultySnapshots;
use quorate_state::command::{Command, Condition, Content, Delete, Expiry, Set};
use quorate_state::map::ValuePart;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::time::Instant;

use super::fakes::{any_local_addr, key, within};
use crate::{ClusterNode, Starting};

/// A timeout that only a failing test reaches.
pub(super) const LONG: Duration = Duration::from_secs(30);
/// How often a condition is polled.
pub(super) const POLL: Duration = Duration::from_millis(5);
/// How often to try starting a cluster, since another process may take one of its ports.
const ATTEMPTS: usize = 5;

pub(super) struct TestCluster {
    /// Node `i` has id `i + 1`; `None` while it is stopped.
    nodes: Vec<Option<ClusterNode>>,
    configs: Vec<Config>,
    /// The snapshots of each node, or `None` if they are in sled.
    snapshots: Option<BTreeMap<NodeId, FaultySnapshots>>,
    _dir: TempDir,
}

impl TestCluster {
    /// Three ready nodes with three data groups.
    pub(super) async fn start() -> Self {
        Self::with(|_| {}).await
    }

    /// Starts three nodes with custom settings.
    pub(super) async fn with(settings: impl Fn(&mut Config)) -> Self {
        Self::of(3, settings).await
    }

    /// Starts `count` nodes, by default with one data group for each. Their snapshots stay in memory.
    pub(super) async fn of(count: usize, settings: impl Fn(&mut Config)) -> Self {
        Self::start_nodes(count, Some(BTreeMap::new()), settings).await
    }

    /// Like [`Self::of`], for a test that changes the files of a node.
    pub(super) async fn on_sled(count: usize, settings: impl Fn(&mut Config)) -> Self {
        Self::start_nodes(count, None, settings).await
    }

    async fn start_nodes(
        count: usize,
        snapshots: Option<BTreeMap<NodeId, FaultySnapshots>>,
        settings: impl Fn(&mut Config),
    ) -> Self {
        for _ in 1..ATTEMPTS {
            if let Ok(cluster) = Self::try_start(count, snapshots.clone(), &settings).await {
                return cluster;
            }
        }
        Self::try_start(count, snapshots, &settings).await.unwrap()
    }

    async fn try_start(
        count: usize,
        snapshots: Option<BTreeMap<NodeId, FaultySnapshots>>,
        settings: &impl Fn(&mut Config),
    ) -> anyhow::Result<Self> {
        let dir = quorate_test_dir::tempdir()?;
        let peers = free_ports(count).await?;
        let seeds: Vec<String> = peers.iter().map(SocketAddr::to_string).collect();
        let configs = (1..).zip(peers).map(|(id, peer)| {
            let mut config = Config {
                id,
                data_dir: dir.path().join(id.to_string()),
                peer,
                seeds: seeds.clone(),
                bootstrap_expect: count,
                groups: count as u32,
                log_segment: 1 << 20,
                rebalance: false,
                ..Config::default()
            };
            settings(&mut config);
            config
        });
        let mut cluster = Self { nodes: Vec::new(), configs: configs.collect(), snapshots, _dir: dir };
        for config in cluster.configs.clone() {
            let node = cluster.start_node(config).await?;
            cluster.nodes.push(Some(node));
        }
        for node in 1..=count {
            cluster.ready(node as NodeId).await;
        }
        Ok(cluster)
    }

    async fn start_node(&mut self, config: Config) -> anyhow::Result<ClusterNode> {
        let mut starting = Starting::new();
        if let Some(snapshots) = &mut self.snapshots {
            let disk = snapshots.entry(config.id).or_default();
            // The tasks of the node's previous run may still use the old handle.
            *disk = disk.crashed();
            starting = starting.with_snapshots(disk.open_store()?);
        }
        starting.start(config, any_local_addr()).await
    }

    pub(super) fn at(&self, node: NodeId) -> &ClusterNode {
        self.nodes[node as usize - 1].as_ref().expect("the node runs")
    }

    pub(super) fn dir(&self, node: NodeId) -> PathBuf {
        assert!(self.snapshots.is_none(), "the directory lacks the snapshots; use `TestCluster::on_sled`");
        self.configs[node as usize - 1].data_dir.clone()
    }

    /// Returns the configuration for a stopped node's next start.
    pub(super) fn config(&mut self, node: NodeId) -> &mut Config {
        &mut self.configs[node as usize - 1]
    }

    pub(super) async fn ready(&self, node: NodeId) {
        until("the node is ready", || self.at(node).status().ready().ready).await;
    }

    /// Stops a node gracefully.
    pub(super) async fn stop(&mut self, node: NodeId) {
        let stopped = self.nodes[node as usize - 1].take().expect("the node runs");
        stopped.shutdown().await;
    }

    /// Starts a stopped node.
    pub(super) async fn restart(&mut self, node: NodeId) {
        let config = self.configs[node as usize - 1].clone();
        let deadline = Instant::now() + LONG;
        // The stopped node's file locks are released only when its last task ends.
        let started = loop {
            match self.start_node(config.clone()).await {
                Ok(node) => break node,
                Err(error) => assert!(Instant::now() < deadline, "{error:#}"),
            }
            tokio::time::sleep(POLL).await;
        };
        self.nodes[node as usize - 1] = Some(started);
    }

    /// Starts another node in this zone, with the settings of the first one. Returns its id once it is ready.
    pub(super) async fn join(&mut self, zone: &str) -> NodeId {
        let id = self.nodes.len() as NodeId + 1;
        let mut config =
            Config { id, peer: any_local_addr(), bootstrap_expect: 0, ..self.configs[0].clone() };
        config.data_dir.set_file_name(id.to_string());
        zone.clone_into(&mut config.zone);
        let node = self.start_node(config.clone()).await.unwrap();
        self.nodes.push(Some(node));
        self.configs.push(config);
        self.ready(id).await;
        id
    }

    /// The running node that leads a group.
    pub(super) async fn leader(&self, group: GroupId) -> NodeId {
        let leading = || {
            let running = self.nodes.iter().flatten();
            running
                .filter(|node| node.control.storage.replicas.get(group).is_some_and(|g| g.leads()))
                .map(|node| node.id())
                .next()
        };
        until("the group has a leader", || leading().is_some()).await;
        leading().expect("it had one just now")
    }
}

/// Returns free ports. They are bound simultaneously, so that they differ, and then released.
async fn free_ports(count: usize) -> std::io::Result<Vec<SocketAddr>> {
    let mut bound = Vec::new();
    for _ in 0..count {
        bound.push(TcpListener::bind(any_local_addr()).await?);
    }
    bound.iter().map(TcpListener::local_addr).collect()
}

/// Returns three unused addresses.
pub(super) async fn new_addresses() -> Vec<String> {
    free_ports(3).await.unwrap().iter().map(SocketAddr::to_string).collect()
}

/// Waits until `holds`.
pub(super) async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + LONG;
    while !holds() {
        assert!(Instant::now() < deadline, "timed out after {LONG:?} waiting until: {what}");
        tokio::time::sleep(POLL).await;
    }
}

pub(super) fn set(name: &str, value: impl Into<bytes::Bytes>) -> Command {
    Command::Set(Set {
        key: key(name),
        value: value.into(),
        content: Content::Octets,
        expiry: Expiry::Never,
        condition: Condition::None,
    })
}

pub(super) fn delete(name: &str) -> Command {
    Command::Delete(Delete { key: key(name), condition: Condition::None })
}

pub(super) async fn write(node: &ClusterNode, command: Command) -> Result<WriteOk> {
    node.write(command, within(Duration::from_secs(5))).await
}

/// Reads a key's value through a node.
pub(super) async fn read(
    node: &ClusterNode,
    name: &str,
    consistency: Consistency,
) -> Result<Option<bytes::Bytes>> {
    let read = Read { key: key(name), consistency, max_staleness: None, part: ValuePart::Full };
    let found = node.read(read, within(Duration::from_secs(5))).await?;
    Ok(found.entry.map(|entry| entry.value))
}
