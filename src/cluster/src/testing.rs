//! The in-process cluster of the tests, in this crate and in those above it (feature `testing`).
//!
//! The nodes of a [`TestCluster`] run on the test's runtime, and can be stopped, modified on disk and
//! restarted. A test that needs more for each node, such as listeners, passes its own start to [`form`].
//! Everything here panics if a node does not start, or a condition does not come true in time.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_config::Config;
use quorate_primitives::version::ClusterVersion;
use quorate_primitives::{GroupId, NodeId};
use quorate_runtime::task_supervision::count_panics;
use quorate_snapshots::fault_injection::FaultySnapshots;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::time::Instant;

use crate::{ClusterNode, Starting};

/// A timeout that only a failing test reaches.
pub const LONG: Duration = Duration::from_secs(30);
/// How often a condition is polled.
pub const POLL: Duration = Duration::from_millis(5);
/// The number of attempts to start a cluster, since another process may take one of its ports.
const ATTEMPTS: usize = 5;

/// Starts `count` nodes that form one cluster, and returns them in the order of their ids, which begin at 1.
/// `start` gets each node's [`config`] with the addresses of all. The nodes may not be ready yet.
pub async fn form<N, F: Future<Output = anyhow::Result<N>>>(
    count: usize,
    start: impl Fn(Config) -> F,
) -> Vec<N> {
    // The panic hook belongs to the process, so a test installs it as the binary does.
    count_panics();

    let mut failures = Vec::new();
    while failures.len() < ATTEMPTS {
        let peers = free_addresses(count).await;
        let seeds: Vec<String> = peers.iter().map(SocketAddr::to_string).collect();
        let mut nodes = Vec::new();
        for (id, peer) in (1..).zip(peers) {
            match start(Config { peer, seeds: seeds.clone(), bootstrap_expect: count, ..config(id) }).await {
                Ok(node) => nodes.push(node),
                Err(error) => {
                    failures.push(format!("{error:#}"));
                    break;
                }
            }
        }
        if nodes.len() == count {
            return nodes;
        }
    }
    panic!("the cluster did not start: {failures:#?}");
}

/// Returns the configuration of a node that has no seeds and waits to be bootstrapped.
pub fn config(id: NodeId) -> Config {
    Config {
        id,
        peer: any_local_addr(),
        log_segment: 1 << 20,
        // Leaders stay where a test puts them.
        rebalance: false,
        starts_versions_at_zero: true,
        cluster_version_max: ClusterVersion::NEWEST,
        ..Config::default()
    }
}

/// Breaks the reference cycles of a node that is not shut down, so that its files close when its runtime
/// ends. One process runs hundreds of nodes, and a user's shell allows it 1,024 open files.
pub fn release(node: &ClusterNode) {
    node.release();
}

/// Nodes without listeners for clients, by default three.
pub struct TestCluster {
    /// Node `i` has id `i + 1`; `None` while it is stopped.
    nodes: Vec<Option<ClusterNode>>,
    configs: Vec<Config>,
    disks: Disks,
}

struct Disks {
    dir: TempDir,
    /// The in-memory snapshots of each data directory, or `None` if the nodes store them on disk, in sled.
    snapshots: Option<Mutex<BTreeMap<PathBuf, FaultySnapshots>>>,
}

impl Disks {
    async fn start_node(&self, config: Config) -> anyhow::Result<ClusterNode> {
        let mut starting = Starting::new();
        if let Some(snapshots) = &self.snapshots {
            let mut snapshots = snapshots.lock();
            let disk = snapshots.entry(config.data_dir.clone()).or_default();
            // The tasks of the node's previous run may still use the old handle.
            *disk = disk.crashed();
            starting = starting.with_snapshots(disk.open_store()?);
        }
        starting.start(config, any_local_addr()).await
    }

    /// Returns an unused data directory. The node of a failed attempt may still have the previous one open.
    fn new_data_dir(&self) -> PathBuf {
        tempfile::tempdir_in(&self.dir).expect("there is room for a directory").keep()
    }
}

impl TestCluster {
    /// Starts three ready nodes with three data groups.
    pub async fn start() -> Self {
        Self::with(|_| {}).await
    }

    /// Starts three nodes with custom settings.
    pub async fn with(settings: impl Fn(&mut Config)) -> Self {
        Self::of(3, settings).await
    }

    /// Starts `count` nodes, by default with one data group for each. Their snapshots stay in memory.
    pub async fn of(count: usize, settings: impl Fn(&mut Config)) -> Self {
        Self::start_nodes(count, true, settings).await
    }

    /// Like [`Self::of`], for a test that changes or measures the files of a node.
    pub async fn on_sled(count: usize, settings: impl Fn(&mut Config)) -> Self {
        Self::start_nodes(count, false, settings).await
    }

    async fn start_nodes(count: usize, is_in_memory: bool, settings: impl Fn(&mut Config)) -> Self {
        let dir = quorate_test_dir::tempdir().expect("there is room for a directory");
        let disks = Disks { dir, snapshots: is_in_memory.then(Mutex::default) };
        let start = |config| {
            let mut config = Config { data_dir: disks.new_data_dir(), groups: count as u32, ..config };
            settings(&mut config);
            let node = disks.start_node(config.clone());
            async { Ok((Some(node.await?), config)) }
        };
        let (nodes, configs) = form(count, start).await.into_iter().unzip();
        let cluster = Self { nodes, configs, disks };
        for node in 1..=count {
            cluster.ready(node as NodeId).await;
        }
        cluster
    }

    /// Returns a running node.
    pub fn at(&self, node: NodeId) -> &ClusterNode {
        self.nodes[node as usize - 1].as_ref().expect("the node runs")
    }

    /// Returns a node's data directory.
    pub fn dir(&self, node: NodeId) -> PathBuf {
        assert!(
            self.disks.snapshots.is_none(),
            "the directory lacks the snapshots; use `TestCluster::on_sled`"
        );
        self.configs[node as usize - 1].data_dir.clone()
    }

    /// Returns the configuration for a stopped node's next start.
    pub fn config(&mut self, node: NodeId) -> &mut Config {
        &mut self.configs[node as usize - 1]
    }

    /// Waits until a node is ready.
    pub async fn ready(&self, node: NodeId) {
        until("the node is ready", || self.at(node).status().ready().ready).await;
    }

    /// Stops a node gracefully.
    pub async fn stop(&mut self, node: NodeId) {
        let stopped = self.nodes[node as usize - 1].take().expect("the node runs");
        stopped.shutdown().await;
    }

    /// Starts a stopped node.
    pub async fn restart(&mut self, node: NodeId) {
        let config = self.configs[node as usize - 1].clone();
        let deadline = Instant::now() + LONG;
        // The stopped node's file locks are released only when its last task ends.
        let started = loop {
            match self.disks.start_node(config.clone()).await {
                Ok(node) => break node,
                Err(error) => assert!(Instant::now() < deadline, "{error:#}"),
            }
            tokio::time::sleep(POLL).await;
        };
        self.nodes[node as usize - 1] = Some(started);
    }

    /// Starts another node in this zone, with the settings of the first one. Returns its id once it is ready.
    pub async fn join(&mut self, zone: &str) -> NodeId {
        let id = self.nodes.len() as NodeId + 1;
        let mut config =
            Config { id, peer: any_local_addr(), bootstrap_expect: 0, ..self.configs[0].clone() };
        config.data_dir = self.disks.new_data_dir();
        zone.clone_into(&mut config.zone);
        let node = self.disks.start_node(config.clone()).await.expect("a new node starts");
        self.nodes.push(Some(node));
        self.configs.push(config);
        self.ready(id).await;
        id
    }

    /// Returns the running node that leads a group.
    pub async fn leader(&self, group: GroupId) -> NodeId {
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

impl Drop for TestCluster {
    fn drop(&mut self) {
        for node in self.nodes.iter().flatten() {
            release(node);
        }
    }
}

/// Returns a loopback address for which the system chooses the port.
pub fn any_local_addr() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, 0).into()
}

/// Returns loopback addresses with free ports. They are bound simultaneously, so that they differ, and then
/// released.
pub async fn free_addresses(count: usize) -> Vec<SocketAddr> {
    let mut bound = Vec::new();
    for _ in 0..count {
        bound.push(TcpListener::bind(any_local_addr()).await.expect("a port is free"));
    }
    bound.iter().map(|listener| listener.local_addr().expect("it is bound")).collect()
}

/// Waits until `holds` returns `true`.
pub async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + LONG;
    while !holds() {
        assert!(Instant::now() < deadline, "timed out after {LONG:?} waiting until: {what}");
        tokio::time::sleep(POLL).await;
    }
}
