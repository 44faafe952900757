//! Simulated nodes on one thread, each in its own runtime with a paused clock, driven round-robin.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_api::error::Result;
use quorate_config::Config;
use quorate_config::read_consistency::Consistency;
use quorate_group::simulation_probe::Role;
use quorate_node::WriteOk;
use quorate_node::metadata::META_GROUP;
use quorate_primitives::NodeId;
use quorate_primitives::simulation::{TestRng, World, enter};
use quorate_snapshots::fault_injection::FaultySnapshots;
use quorate_snapshots::{SnapshotMetadata, SnapshotStore};
use quorate_transport::peer::memory_net::MemoryNet;
use quorate_wal::testing::FaultyDisk;
use quorate_wal::{LogSteps, SharedLog};
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};
use tokio::time::Instant;

use super::harness::{read, set, write};
use crate::ClusterNode;
use crate::simulation::{Parts, wal_options};

/// How long each node runs before the next one.
const TIME_SLICE: Duration = Duration::from_millis(1);
/// The maximum number of time slices per node to wait for a condition.
const TIME_SLICES_MAX: usize = 60_000;

struct Machine {
    now_ns: Rc<Cell<u64>>,
    rng: Cell<u64>,
}

impl World for Machine {
    fn boot_ns(&self) -> u64 {
        self.now_ns.get()
    }

    fn suspended_ms(&self) -> u64 {
        0
    }

    fn wall_ms(&self) -> u64 {
        1_700_000_000_000 + self.now_ns.get() / 1_000_000
    }

    fn random_u64(&self) -> u64 {
        // SplitMix64 (Steele, Lea and Flood, 2014).
        self.rng.set(self.rng.get().wrapping_add(0x9E37_79B9_7F4A_7C15));
        let mut x = self.rng.get();
        x = (x ^ (x >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        x = (x ^ (x >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        x ^ (x >> 31)
    }
}

/// A node and what it runs on.
pub(super) struct Simulated {
    world: Rc<Machine>,
    runtime: Runtime,
    steps: LogSteps,
    disk: FaultyDisk,
    snapshots: FaultySnapshots,
    pub(super) node: ClusterNode,
    /// Whether the log completes no writes.
    pub(super) is_disk_stuck: bool,
}

impl Simulated {
    fn start(cluster: &Cluster, id: NodeId, disk: FaultyDisk, snapshots: FaultySnapshots) -> Self {
        let world =
            Rc::new(Machine { now_ns: cluster.now_ns.clone(), rng: Cell::new(cluster.seed + (id << 32)) });
        let _here = enter(world.clone());
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let config = cluster.config(id);
        let (log, mut steps) =
            SharedLog::open_stepped(Arc::new(disk.clone()), wal_options(&config, 1)).unwrap();
        let parts = Parts {
            net: Arc::new(cluster.wires.clone()),
            log,
            snapshots: SnapshotStore::open_simulated(&snapshots).unwrap(),
            free_bytes: Arc::new(|| Ok(1 << 40)),
        };
        let starting = runtime.spawn(ClusterNode::start_simulated(config, addr(id, 80), parts));
        while !starting.is_finished() {
            runtime.block_on(tokio::task::yield_now());
            steps.step();
        }
        let node = runtime.block_on(starting).unwrap().unwrap();
        Self { world, runtime, steps, disk, snapshots, node, is_disk_stuck: false }
    }

    fn step(&mut self) {
        let _here = enter(self.world.clone());
        self.runtime.block_on(async { tokio::time::sleep(TIME_SLICE).await });
        if !self.is_disk_stuck {
            self.steps.step();
        }
    }

    /// Returns the readiness checks that fail. Enters the node's world and runtime first, because tokio
    /// uses the real clock outside.
    fn failing_checks(&self) -> Vec<String> {
        let _here = enter(self.world.clone());
        let _clock = self.runtime.enter();
        let failing = self.node.status().ready().checks.into_iter().filter(|check| !check.ok);
        failing.map(|check| format!("{}: {}", check.name, check.detail)).collect()
    }

    fn is_ready(&self) -> bool {
        self.failing_checks().is_empty()
    }

    /// Simulates a power loss and returns what is left on disk.
    pub(super) fn crash(self, rng: &mut TestRng) -> (FaultyDisk, FaultySnapshots) {
        let _here = enter(self.world.clone());
        let left = (self.disk.crash(rng), self.snapshots.crashed());
        drop(self.node);
        drop(self.runtime);
        left
    }
}

pub(super) struct Cluster {
    seed: u64,
    size: NodeId,
    configure: fn(&mut Config),
    wires: MemoryNet,
    now_ns: Rc<Cell<u64>>,
    dir: TempDir,
    pub(super) nodes: Vec<Simulated>,
}

fn addr(id: NodeId, port: u16) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, id as u8], port))
}

impl Cluster {
    pub(super) fn start(seed: u64) -> Self {
        Self::start_with(seed, 3, |_| {})
    }

    pub(super) fn start_with(seed: u64, size: NodeId, configure: fn(&mut Config)) -> Self {
        let mut cluster = Self::start_unready(seed, size, configure);
        cluster.until(|nodes| nodes.iter().all(Simulated::is_ready));
        cluster
    }

    fn start_unready(seed: u64, size: NodeId, configure: fn(&mut Config)) -> Self {
        let dir = quorate_test_dir::tempdir().unwrap();
        let now_ns = Rc::new(Cell::new(1_000_000_000));
        let mut cluster =
            Self { seed, size, configure, wires: MemoryNet::default(), now_ns, dir, nodes: Vec::new() };
        for id in 1..=size {
            let node = Simulated::start(&cluster, id, FaultyDisk::default(), FaultySnapshots::default());
            cluster.nodes.push(node);
        }
        cluster
    }

    /// Returns the cluster id of each node.
    fn cluster_ids(&self) -> Vec<Option<String>> {
        self.nodes.iter().map(|node| node.node.storage().cluster_id()).collect()
    }

    fn config(&self, id: NodeId) -> Config {
        let mut config = Config {
            data_dir: PathBuf::from(self.dir.path()).join(id.to_string()),
            peer: addr(id, 42),
            seeds: (1..=self.size).map(|id| addr(id, 42).to_string()).collect(),
            bootstrap_expect: self.size as usize,
            groups: 2,
            log_segment: 64 << 10,
            starts_versions_at_zero: false,
            ..crate::testing::config(id)
        };
        (self.configure)(&mut config);
        config
    }

    /// Drives all nodes until `holds` returns `true`.
    pub(super) fn until(&mut self, holds: impl Fn(&[Simulated]) -> bool) {
        for _ in 0..TIME_SLICES_MAX {
            if holds(&self.nodes) {
                return;
            }
            self.step();
        }

        let failing: Vec<_> = self.nodes.iter().map(Simulated::failing_checks).collect();
        panic!("the condition was never met; the nodes fail these readiness checks: {failing:?}");
    }

    fn step(&mut self) {
        self.now_ns.set(self.now_ns.get() + TIME_SLICE.as_nanos() as u64);
        for node in &mut self.nodes {
            node.step();
        }
    }

    /// Drives all nodes for this much simulated time.
    pub(super) fn drive(&mut self, time: Duration) {
        for _ in 0..time.as_nanos() / TIME_SLICE.as_nanos() {
            self.step();
        }
    }

    /// Runs `work` on one node while driving all of them.
    pub(super) fn at<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &mut self,
        at: usize,
        work: impl FnOnce(ClusterNode) -> F,
    ) -> T {
        let work = {
            let node = &self.nodes[at];
            let _here = enter(node.world.clone());
            let _runtime = node.runtime.enter();
            node.runtime.spawn(work(node.node.clone()))
        };
        self.until(|_| work.is_finished());
        self.nodes[at].runtime.block_on(work).unwrap()
    }

    pub(super) fn write(&mut self, at: usize, value: &'static str) -> Result<WriteOk> {
        self.at(at, |node| async move { write(&node, set("key", value)).await })
    }

    pub(super) fn read(&mut self, at: usize) -> Option<Bytes> {
        self.at(at, |node| async move { read(&node, "key", Consistency::Linearizable).await }).unwrap()
    }

    /// Returns the index of the first data group's leader.
    pub(super) fn leader(&self) -> usize {
        let leads =
            |node: &Simulated| node.node.probe(1, false).is_some_and(|probe| probe.role == Role::Leader);
        self.nodes.iter().position(leads).unwrap()
    }

    /// Returns whether all replicas have the same state.
    fn agrees(nodes: &[Simulated]) -> bool {
        (0..=2).all(|group| {
            let state = |node: &Simulated| {
                let probe = node.node.probe(group, true)?;
                assert_eq!(probe.stored_vote.is_some(), probe.last.is_some());
                Some((probe.applied?, probe.digest?, probe.version))
            };
            let first = state(&nodes[0]);
            first.is_some() && nodes.iter().all(|node| state(node) == first)
        })
    }
}

#[test]
fn three_simulated_nodes_form_a_cluster_serve_and_survive_a_power_loss() {
    let mut cluster = Cluster::start(7);
    cluster.write(0, "one").unwrap();
    assert_eq!(cluster.read(2).as_deref(), Some(&b"one"[..]));
    cluster.until(Cluster::agrees);
    let leader = cluster.leader();
    let down = cluster.nodes.remove(leader);
    let (disk, snapshots) = down.crash(&mut TestRng(7));
    cluster.write(0, "two").unwrap();
    let again = Simulated::start(&cluster, leader as NodeId + 1, disk, snapshots);
    cluster.nodes.insert(leader, again);
    cluster.until(|nodes| nodes[leader].is_ready());
    assert_eq!(cluster.read(leader).as_deref(), Some(&b"two"[..]));
    cluster.until(Cluster::agrees);
}

/// A write of a received snapshot chunk fails while no task is waiting for a snapshot.
#[test]
fn a_failed_snapshot_store_ends_the_node() {
    let mut cluster = Cluster::start(7);
    cluster.nodes[0].snapshots.fail_write(0, std::io::ErrorKind::Other);
    let written = cluster.at(0, |node| async move {
        let mut writer = node.control.storage.replicas.deps().snapshots.begin(1)?;
        writer.put(b"from elsewhere")?;
        writer.finish(SnapshotMetadata::default())
    });
    assert!(written.is_err());
    cluster.until(|nodes| {
        nodes[0].node.storage().failure().is_some_and(|why| why.contains("snapshots cannot be"))
    });
    cluster.until(|nodes| nodes[0].node.open_groups().is_empty());
    cluster.write(1, "without it").unwrap();
}

/// The corruption is found when the snapshot is read, while the map in memory is intact.
#[test]
fn snapshot_corrupt_at_runtime_is_retaken() {
    let mut cluster = Cluster::start(8);
    let taken = cluster.at(0, |node| async move {
        let replica = node.control.storage.replicas.get(META_GROUP).unwrap();
        replica.snapshots().take(Instant::now() + TIME_SLICE * 10_000).await.unwrap();
        node.control.storage.replicas.deps().snapshots.current(META_GROUP).unwrap()
    });

    // Corrupt one stored value after another, until `corrupt` finds one that is corrupt already.
    assert!((0..100).any(|nth| !cluster.nodes[0].snapshots.corrupt(nth)), "all that is stored is corrupt");
    assert!(taken.read_raw(0).unwrap_err().is_corruption());
    cluster.until(|nodes| {
        let store = &nodes[0].node.control.storage.replicas.deps().snapshots;
        let new = store.current(META_GROUP).filter(|new| new.id() > taken.id());
        new.is_some_and(|new| new.metadata().last >= taken.metadata().last) && !store.is_corrupt(META_GROUP)
    });
}

/// Returns a trace of a run with this seed.
fn trace(seed: u64) -> Vec<String> {
    let mut cluster = Cluster::start(seed);
    let mut trace = Vec::new();
    for value in ["one", "two", "three"] {
        cluster.write(2, value).unwrap();
        cluster.until(Cluster::agrees);
        let counters = |node: &Simulated| (node.world.rng.get(), node.disk.operations());
        let seen = |node: &Simulated| format!("{:?} {:?}", node.node.probe(1, true), counters(node));
        trace.push(format!(
            "{} {:?}",
            cluster.now_ns.get(),
            cluster.nodes.iter().map(seen).collect::<Vec<_>>()
        ));
    }
    // The timing of the next election depends on the random election timeouts.
    let down = cluster.nodes.remove(cluster.leader());
    down.crash(&mut TestRng(seed));
    cluster.write(0, "four").unwrap();
    trace.push(format!("{} {:?}", cluster.now_ns.get(), cluster.nodes[0].node.probe(1, true)));
    trace
}

#[test]
fn simulation_is_deterministic() {
    assert_eq!(trace(1), trace(1));
    assert_ne!(trace(1), trace(2));
}

/// The only seed of the nodes in the tests of names.
const HEADLESS: &str = "nodes:42";

#[test]
fn name_with_all_addresses_forms_one_cluster_even_if_each_node_expects_one() {
    let mut cluster = Cluster::start_unready(7, 3, |config| {
        config.seeds = vec![HEADLESS.to_owned()];
        config.bootstrap_expect = 1;
    });
    for id in 1..=3 {
        cluster.wires.add_to_name(HEADLESS, addr(id, 42));
    }

    cluster.until(|nodes| nodes.iter().all(Simulated::is_ready));
    let ids = cluster.cluster_ids();
    assert!(ids.iter().all(|id| *id == ids[0]), "{ids:?}");

    // A node that took the name for one seed would have bootstrapped alone, and the others would have joined
    // it only because the name's first address is the same for all.
    let membership = cluster.nodes[0].node.storage().identity.lock().identity.cluster.clone().unwrap();
    assert_eq!(membership.bootstrap.unwrap().initial_nodes.len(), 3);
}

#[test]
fn name_whose_addresses_appear_one_by_one_forms_one_cluster_once_it_has_the_expected_majority() {
    let mut cluster = Cluster::start_unready(7, 5, |config| {
        config.seeds = vec![HEADLESS.to_owned()];
        config.bootstrap_expect = 3;
    });

    // The nodes that are not in the name yet see those that are, and so may find three nodes early.
    for (listed, id) in (1..).zip([5, 4, 3, 2, 1]) {
        cluster.wires.add_to_name(HEADLESS, addr(id, 42));
        cluster.drive(Duration::from_secs(1));

        let clusters: BTreeSet<String> = cluster.cluster_ids().into_iter().flatten().collect();
        assert_eq!(clusters.len(), usize::from(listed >= 2), "with {listed} addresses");
    }
    cluster.until(|nodes| nodes.iter().all(Simulated::is_ready));
}
