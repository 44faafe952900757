//! Test harness: the replicas of one group in one process, with real logs, snapshot stores and connections.
//! Tests can partition nodes, drop messages and restart replicas.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use openraft::raft::VoteRequest;
use quorate_primitives::version::ClusterVersion;
use quorate_primitives::{GroupId, NodeId};
use quorate_snapshots::SnapshotStore;
use quorate_snapshots::fault_injection::FaultySnapshots;
use quorate_state::command::{Command, Replies};
use quorate_state::map::Lookup;
use quorate_transport::peer::{Lane, Net, Transport, TransportConfig};
use quorate_wal::{SharedLog, WalOptions};
use raft_store::types::{LogId, Vote};
use raft_store::{SnapshotPreloads, messages};
use tempfile::TempDir;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::fault_injection::MessageFilter;
use super::helpers::*;
use crate::{
    Group, GroupDeps, LogFloor, QueryOutput, QueryResult, SnapshotThrottle, clear, settings, stored_log_end,
    wire,
};

/// The group that owns every slot.
pub(super) const GROUP: GroupId = 0;
/// The voters every test starts with.
pub(super) const VOTERS: [NodeId; 3] = [1, 2, 3];
/// A small log cache, so that a lagging follower is served from disk.
pub(super) const LOG_CACHE_BYTES: u64 = 64 << 10;
/// An address on which nothing listens.
const NOWHERE: &str = "127.0.0.1:1";

/// openraft's settings as a node has them, with this lease in ms.
pub(super) fn with_lease(lease: u64) -> openraft::Config {
    settings(lease / 10, lease / 2, lease)
}

struct Replica {
    deps: GroupDeps,
    filter: Arc<MessageFilter>,
    dir: PathBuf,
}

/// Some nodes that all know each other.
pub(super) struct TestGroup {
    replicas: BTreeMap<NodeId, Replica>,
    _dir: TempDir,
}

impl Drop for TestGroup {
    /// Shuts down the transports. A group and its transport refer to each other, which would keep their
    /// files open until all tests have ended.
    fn drop(&mut self) {
        for replica in self.replicas.values() {
            // The transport drops its reference before it waits for its tasks.
            replica.deps.transport.shutdown().now_or_never();
        }
    }
}

impl TestGroup {
    /// Three voters that have a leader, and a lease of 400 ms.
    pub(super) async fn three() -> Self {
        Self::start(3, with_lease(400)).await
    }

    /// `nodes` nodes, of which the first three are voters and have a leader.
    pub(super) async fn start(nodes: u64, raft: openraft::Config) -> Self {
        Self::start_with(nodes, |_| raft.clone()).await
    }

    /// Like [`Self::start`], with other settings for each node.
    pub(super) async fn start_with(nodes: u64, settings: impl Fn(NodeId) -> openraft::Config) -> Self {
        let dir = quorate_test_dir::tempdir().unwrap();
        let mut replicas = BTreeMap::new();
        for node in 1..=nodes {
            let node_dir = dir.path().join(node.to_string());
            let raft = Arc::new(settings(node).validate().unwrap());
            replicas.insert(node, Replica::start(node, node_dir, raft).await);
        }

        let rig = Self { replicas, _dir: dir };
        rig.heal();
        rig.at(1).members().initialize(&VOTERS.into()).await.unwrap();
        rig.leader().await;
        rig
    }

    /// A node's replica.
    pub(super) fn at(&self, node: NodeId) -> Arc<Group> {
        self.filter(node).group.read().clone().unwrap()
    }

    /// A node's message filter.
    pub(super) fn filter(&self, node: NodeId) -> &MessageFilter {
        &self.replicas[&node].filter
    }

    /// A node's connections.
    pub(super) fn transport(&self, node: NodeId) -> &Transport {
        &self.replicas[&node].deps.transport
    }

    /// A node's snapshots.
    pub(super) fn snapshots(&self, node: NodeId) -> &SnapshotStore {
        &self.replicas[&node].deps.snapshots
    }

    /// How long a leader's lease is.
    pub(super) fn lease(&self) -> Duration {
        self.replicas[&1].deps.lease()
    }

    /// All nodes but these.
    pub(super) fn others(&self, but: &[NodeId]) -> Vec<NodeId> {
        self.replicas.keys().copied().filter(|node| !but.contains(node)).collect()
    }

    /// Closes the connections of two nodes, in both directions, until [`Self::heal`].
    pub(super) fn cut(&self, one: NodeId, other: NodeId) {
        self.transport(one).set_peer(other, NOWHERE);
        self.transport(other).set_peer(one, NOWHERE);
    }

    /// Cuts a node off from all others.
    pub(super) fn isolate(&self, node: NodeId) {
        for other in self.others(&[node]) {
            self.cut(node, other);
        }
    }

    /// Restores the connections between all nodes.
    pub(super) fn heal(&self) {
        for &node in self.replicas.keys() {
            for other in self.others(&[node]) {
                self.introduce(node, other);
            }
        }
    }

    /// Restores the connections between two nodes.
    pub(super) fn join(&self, one: NodeId, other: NodeId) {
        self.introduce(one, other);
        self.introduce(other, one);
    }

    fn introduce(&self, one: NodeId, to: NodeId) {
        self.transport(one).set_peer(to, &self.transport(to).local_addr().to_string());
    }

    /// Waits until one of all nodes leads.
    pub(super) async fn leader(&self) -> NodeId {
        self.leader_of(&self.others(&[])).await
    }

    /// Waits until one of `nodes` leads.
    pub(super) async fn leader_of(&self, nodes: &[NodeId]) -> NodeId {
        let leading = || nodes.iter().copied().find(|&node| self.at(node).leads());
        until("one of them leads", || leading().is_some()).await;
        leading().unwrap_or(nodes[0])
    }

    /// Stops a node's replica and log, and reopens both from disk. Returns when it was closed.
    pub(super) async fn restart(&mut self, node: NodeId) -> Instant {
        let replica = self.replicas.get_mut(&node).unwrap();
        let group = replica.filter.group.write().take().unwrap();
        group.shutdown().await;
        drop(group);
        let closed = Instant::now();
        replica.deps.log.close().unwrap();
        replica.deps.log = reopened(replica.dir.join("log")).await;
        let group = Group::open(GROUP, &replica.deps, None, closed).await.unwrap();
        *replica.filter.group.write() = Some(group);
        closed
    }

    /// Restarts a node that has other groups to load. It can call its peers, but accepts no call of theirs
    /// until [`Self::serve`].
    pub(super) async fn restart_without_serving(&mut self, node: NodeId) {
        let deps = &mut self.replicas.get_mut(&node).unwrap().deps;
        deps.transport.shutdown().await;
        deps.transport = bind(node, &deps.raft).await;

        self.restart(node).await;
        self.heal();
    }

    /// Lets a node accept calls after [`Self::restart_without_serving`].
    pub(super) fn serve(&self, node: NodeId) {
        self.transport(node).serve(self.replicas[&node].filter.clone());
    }

    /// Stops a node's replica and frees its disk space. Returns where its log ended.
    pub(super) async fn clear(&mut self, node: NodeId) -> LogFloor {
        let replica = &self.replicas[&node];
        let group = replica.filter.group.write().take().unwrap();
        group.shutdown().await;
        drop(group);
        let floor = stored_log_end(GROUP, &replica.deps).unwrap().unwrap();
        clear(GROUP, &replica.deps).await.unwrap();
        floor
    }

    /// Opens a replica that was cleared, after a restart of its log.
    pub(super) async fn reopen_cleared(&mut self, node: NodeId, floor: Option<LogFloor>) {
        let replica = self.replicas.get_mut(&node).unwrap();
        replica.deps.log.close().unwrap();
        replica.deps.log = reopened(replica.dir.join("log")).await;
        let group = Group::open(GROUP, &replica.deps, floor, Instant::now()).await.unwrap();
        *replica.filter.group.write() = Some(group);
    }

    /// The last entry in a node's log, read from the Raft core because metrics may lag.
    pub(super) async fn last_log(&self, node: NodeId) -> Option<LogId> {
        self.at(node).inbound.election.last_log().await.unwrap()
    }

    /// Makes a voter grant its vote to `candidate` in `term`, as for a leadership transfer, which overrides
    /// leases.
    pub(super) async fn grant(&self, voter: NodeId, candidate: NodeId, term: u64) {
        let mut request = VoteRequest::new(Vote::new(term, candidate), self.last_log(voter).await);
        request.leadership_transfer_from = Some(self.at(voter).status().metrics().vote);
        let body = wire::body(GROUP, |out| messages::put_vote_request(out, &request));
        let call = self.transport(candidate).call(voter, Lane::Control, wire::VOTE, body, LONG);
        assert!(wire::decode(call.await.unwrap(), messages::vote_response).unwrap().vote_granted);
    }

    /// A node's log.
    pub(super) fn log(&self, node: NodeId) -> &SharedLog {
        &self.replicas[&node].deps.log
    }

    /// Corrupts one byte in every kilobyte of a node's log files.
    pub(super) fn corrupt_log(&self, node: NodeId) {
        for file in std::fs::read_dir(self.replicas[&node].dir.join("log")).unwrap() {
            // Skip the file that records where the log ends. The log is open, so that file can be renamed
            // at any time.
            let path = file.unwrap().path();
            if path.extension().is_some_and(|extension| extension == "end") {
                continue;
            }

            let bytes = std::fs::read(&path).unwrap();
            let file = std::fs::OpenOptions::new().write(true).open(path).unwrap();
            for at in (0..bytes.len()).step_by(1 << 10) {
                file.write_all_at(&[!bytes[at]], at as u64).unwrap();
            }
        }
    }

    /// Writes through the leader among `nodes`, retrying until it succeeds. The command must be idempotent.
    pub(super) async fn write(&self, nodes: &[NodeId], command: Command) -> Replies {
        let ends = Instant::now() + LONG;
        loop {
            let leader = self.leader_of(nodes).await;
            let group = self.at(leader);
            let proposed = tokio::time::timeout(self.lease() * 2, propose(&group, command.clone()));
            match proposed.await {
                Ok(Ok(replies)) => return replies,
                error => assert!(Instant::now() < ends, "never written: {error:?}"),
            }
        }
    }

    /// Reads through the leader among `nodes`, retrying until it succeeds.
    pub(super) async fn read(&self, nodes: &[NodeId], name: &str) -> QueryResult {
        let ends = Instant::now() + LONG;
        loop {
            let leader = self.leader_of(nodes).await;
            match read(&self.at(leader), name, false).await {
                Ok(lookups) => return lookups,
                error => assert!(Instant::now() < ends, "never read: {error:?}"),
            }
        }
    }

    /// Waits until all `nodes` have applied everything one of them has.
    pub(super) async fn converged(&self, nodes: &[NodeId]) {
        let index = |node: &NodeId| self.at(*node).leadership.progress.index();
        let newest = nodes.iter().map(index).max().flatten();
        until("all have applied everything", || nodes.iter().all(|node| index(node) >= newest)).await;
    }

    /// Returns the nodes whose log or map contains a key.
    pub(super) fn nodes_with_key(&self, name: &str) -> Vec<NodeId> {
        self.others(&[])
            .into_iter()
            .filter(|&node| self.logged(node, name) || self.mapped(node, name))
            .collect()
    }

    /// Asserts that no log or map contains a key.
    pub(super) fn assert_nowhere(&self, name: &str) {
        let nodes = self.nodes_with_key(name);
        assert!(nodes.is_empty(), "{name} was said not to be applied, and nodes {nodes:?} have it");
    }

    fn logged(&self, node: NodeId, name: &str) -> bool {
        let key = key(name);
        let entries = self.replicas[&node].deps.log.read(GROUP, 0, u64::MAX, u64::MAX).unwrap();
        entries.iter().any(|entry| entry.payload.windows(key.as_bytes().len()).any(|w| w == key.as_bytes()))
    }

    fn mapped(&self, node: NodeId, name: &str) -> bool {
        self.at(node).reads().read_stale(&one_key(name)).output != QueryOutput::Keys(vec![Lookup::Miss])
    }
}

impl Replica {
    async fn start(node: NodeId, dir: PathBuf, raft: Arc<openraft::Config>) -> Self {
        let transport = bind(node, &raft).await;
        let snapshots = FaultySnapshots::default().open_store().unwrap();
        let log = reopened(dir.join("log")).await;
        let throttle = Arc::new(SnapshotThrottle::new(u64::MAX));
        let appends = Arc::default();
        let loads = Arc::new(SnapshotPreloads::begin(&snapshots));
        let install_permit = Arc::new(Semaphore::new(1));
        let deps = GroupDeps {
            cluster_version: crate::KnownVersion::new(ClusterVersion::NEWEST),
            node,
            transport,
            log,
            snapshots,
            loads,
            install_permit,
            lease_terms: crate::LeaseTerms::unchanged(Duration::from_millis(raft.election_timeout_max)),
            raft,
            snapshot_throttle: throttle,
            appends,
            roles: tokio::sync::watch::Sender::default(),
            key_events: Arc::default(),
            read_rounds: Arc::default(),
            key_stats: Arc::default(),
            plan: Default::default(),
            copy_gate: Arc::default(),
            changes: Arc::default(),
            manual_repairs: Arc::default(),
        };
        let group = Group::open(GROUP, &deps, None, Instant::now()).await.unwrap();
        let filter = Arc::new(MessageFilter::new(group));
        deps.transport.serve(filter.clone());
        Self { deps, filter, dir }
    }
}

async fn bind(node: NodeId, raft: &openraft::Config) -> Transport {
    let listen = (Ipv4Addr::LOCALHOST, 0).into();
    // There is no liveness thread, because it would relay around the cut links. So a slow entry looks like a
    // failure, and a long lease keeps the leader only if the failure detector waits longer too.
    let heartbeat = Duration::from_millis(raft.election_timeout_max / 6);
    Transport::bind(TransportConfig { node, listen, net: Net::Tcp, heartbeat }).await.unwrap()
}

/// Opens a log, with retries, because a replica that was just stopped may still hold its lock for a moment.
async fn reopened(dir: PathBuf) -> SharedLog {
    let ends = Instant::now() + LONG;
    let options =
        WalOptions { segment_bytes: 1 << 20, cache_bytes: LOG_CACHE_BYTES, ..WalOptions::default() };
    loop {
        match SharedLog::open(&dir, options) {
            Ok(log) => return log,
            Err(error) => assert!(Instant::now() < ends, "{error}"),
        }
        tokio::time::sleep(POLL).await;
    }
}
