//! A test cluster of real `quorate` processes on this machine, with fault injection.
//!
//! No process outlives the cluster. Only a few clusters run at a time, so that on a small machine one test
//! does not delay another's elections. When a test fails, the tail of every node's log is printed and the
//! directory with the data is kept.

mod addresses;
pub mod clocks;
mod failure_artifacts;
mod launch;
mod membership;
pub mod memory_limit;
mod options;
mod storage;

use std::collections::BTreeMap;
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use hyper::Method;
use serde_json::Value;
use tempfile::TempDir;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

use self::clocks::Clocks;
use self::memory_limit::MemoryLimit;
pub use self::options::{NetworkMode, Options, Storage};
use crate::client::Client;
use crate::disk::FaultDisk;
use crate::http::request;
use crate::netns::Network;
use crate::process::Process;
use crate::wait;
use crate::workload::Protocol;

/// How long nodes may take to become ready.
pub const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for a whole test, so that a hang fails it.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(300);

/// Maximum number of tests that run processes concurrently. A few tests can share the machine because they
/// mostly wait; with more, elections would fail for lack of CPU time.
const CONCURRENT_TESTS_MAX: u32 = 2;
static PERMITS: Semaphore = Semaphore::const_new(CONCURRENT_TESTS_MAX as usize);

/// Waits for a permit to run processes.
///
/// # Errors
/// Only if the semaphore is closed.
pub async fn acquire_permit() -> anyhow::Result<SemaphorePermit<'static>> {
    acquire_permits(1).await
}

/// Waits until no other test runs processes.
///
/// # Errors
/// Only if the semaphore is closed.
pub async fn acquire_all_permits() -> anyhow::Result<SemaphorePermit<'static>> {
    acquire_permits(CONCURRENT_TESTS_MAX).await
}

async fn acquire_permits(count: u32) -> anyhow::Result<SemaphorePermit<'static>> {
    Ok(PERMITS.acquire_many(count).await?)
}

#[derive(Debug)]
struct ClusterNode {
    http: SocketAddr,
    peer: SocketAddr,
    /// The addresses of the two Redis ports: the one that acts as a standalone server, and the one that
    /// speaks Redis Cluster.
    resp: [SocketAddr; 2],
    // Declared before the disk so that it is dropped first: the disk must not be unmounted under a running
    // process.
    process: Option<Process>,
    /// The memory limit, which is removed after the process has exited.
    limit: Option<MemoryLimit>,
    disk: Option<FaultDisk>,
    /// The clock faults for the next process.
    clocks: Clocks,
}

impl ClusterNode {
    fn addr(&self, protocol: Protocol) -> SocketAddr {
        match protocol {
            Protocol::Http => self.http,
            Protocol::Resp => self.resp[0],
            Protocol::RespCluster => self.resp[1],
        }
    }
}

/// A cluster of local `quorate` processes.
#[derive(Debug)]
pub struct Cluster {
    // Declared first so that it is dropped before the network that the processes use and the directory that
    // the disks are mounted in.
    nodes: BTreeMap<u64, ClusterNode>,
    network: Option<Network>,
    dir: Option<TempDir>,
    options: Options,
    /// The number of initial nodes, which form the cluster. Nodes with higher ids join it later.
    bootstrap_nodes: u64,
    /// The last node id assigned. Ids are never reused.
    last_id: u64,
    _permit: SemaphorePermit<'static>,
}

/// Runs a test on a cluster of `nodes` nodes, numbered from 1. On failure, prints the logs and keeps the
/// data.
///
/// # Errors
/// The cluster does not start, the test fails, or the two exceed the timeout.
pub async fn with_cluster(
    nodes: u64,
    options: Options,
    test: impl AsyncFnOnce(&mut Cluster) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    // Scheduled disk and network faults are timing-sensitive, so such tests run alone.
    let can_share_machine =
        !options.runs_alone && (options.storage, options.network) == (Storage::Plain, NetworkMode::Loopback);
    let permit = acquire_permits(if can_share_machine { 1 } else { CONCURRENT_TESTS_MAX }).await?;
    let limit = options.timeout.unwrap_or(TEST_TIMEOUT);
    let mut cluster = Cluster::prepare(nodes, options, permit)?;
    let run = async {
        cluster.bootstrap().await?;
        test(&mut cluster).await
    };
    let result = timeout(limit, run).await.unwrap_or_else(|_| Err(anyhow!("timed out after {limit:?}")));
    if let Err(error) = &result {
        cluster.save_failure_artifacts();
        // Bypass the test output capture and print next to the logs, so that the error survives truncated
        // output.
        let _ = writeln!(std::io::stderr(), "=== failed: {error:#}");
    }
    result
}

impl Cluster {
    fn prepare(nodes: u64, options: Options, permit: SemaphorePermit<'static>) -> anyhow::Result<Self> {
        let parent = options.keep.clone().unwrap_or_else(std::env::temp_dir);
        std::fs::create_dir_all(&parent).with_context(|| format!("create {}", parent.display()))?;
        let dir = Some(TempDir::with_prefix_in("quorate-test-", parent)?);
        let network = match options.network {
            NetworkMode::Loopback => None,
            NetworkMode::Namespaces { seed } => Some(Network::new(seed)?),
        };
        let mut cluster = Self {
            nodes: BTreeMap::new(),
            network,
            dir,
            options,
            bootstrap_nodes: nodes,
            last_id: 0,
            _permit: permit,
        };
        for _ in 1..=nodes {
            cluster.provision()?;
        }
        Ok(cluster)
    }

    async fn bootstrap(&mut self) -> anyhow::Result<()> {
        if self.options.peer_tls {
            self.issue_certificates().await?;
        }
        for id in self.ids() {
            self.start(id)?;
        }
        self.ready().await
    }

    /// Every node's id, running or not.
    pub fn ids(&self) -> Vec<u64> {
        self.nodes.keys().copied().collect()
    }

    /// The running nodes and their HTTP addresses.
    pub fn endpoints(&self) -> Vec<(u64, SocketAddr)> {
        self.endpoints_for(Protocol::Http)
    }

    /// The running nodes and their addresses for this protocol.
    pub fn endpoints_for(&self, protocol: Protocol) -> Vec<(u64, SocketAddr)> {
        let running = self.nodes.iter().filter(|(_, node)| node.process.is_some());
        running.map(|(id, node)| (*id, node.addr(protocol))).collect()
    }

    /// All nodes, running or not, and their addresses for this protocol.
    pub fn all_endpoints_for(&self, protocol: Protocol) -> Vec<(u64, SocketAddr)> {
        self.nodes.iter().map(|(id, node)| (*id, node.addr(protocol))).collect()
    }

    /// Whether a node's process was running when last checked.
    pub fn is_running(&self, id: u64) -> bool {
        self.nodes.get(&id).is_some_and(|node| node.process.is_some())
    }

    /// The process id of a running node.
    ///
    /// # Errors
    /// The node is not running.
    pub fn pid(&mut self, id: u64) -> anyhow::Result<u32> {
        Ok(self.process(id)?.id())
    }

    /// HTTP address of a node.
    ///
    /// # Errors
    /// The node does not exist.
    pub fn http(&self, id: u64) -> anyhow::Result<SocketAddr> {
        Ok(self.node(id)?.http)
    }

    /// Peer address of a node.
    ///
    /// # Errors
    /// The node does not exist.
    pub fn peer(&self, id: u64) -> anyhow::Result<SocketAddr> {
        Ok(self.node(id)?.peer)
    }

    /// Starts a stopped node without waiting for it.
    ///
    /// # Errors
    /// The node is unknown or already running, or its process cannot be started.
    pub fn start(&mut self, id: u64) -> anyhow::Result<()> {
        let launch = self.launch(id)?;
        let log = self.log(id);
        let node = self.node_mut(id)?;
        ensure!(node.process.is_none(), "node {id} is already running");
        node.process = Some(Process::start(&launch, &log)?);
        Ok(())
    }

    /// Starts a stopped node and waits until it is ready.
    ///
    /// # Errors
    /// As for [`Self::start`] and [`Self::ready`].
    pub async fn restart(&mut self, id: u64) -> anyhow::Result<()> {
        self.start(id)?;
        self.node_ready(id).await
    }

    /// Waits until every running node is ready.
    ///
    /// # Errors
    /// A node exits, or is not ready within [`READY_TIMEOUT`].
    pub async fn ready(&mut self) -> anyhow::Result<()> {
        for (id, _) in self.endpoints() {
            self.node_ready(id).await?;
        }
        Ok(())
    }

    async fn node_ready(&mut self, id: u64) -> anyhow::Result<()> {
        let http = self.http(id)?;
        let mut client = Client::default();
        let process = self.process(id)?;
        wait::until(&format!("node {id} is ready"), READY_TIMEOUT, async || {
            if let Ok(Some(status)) = process.try_exited() {
                return Some(Err(anyhow!("node {id} exited while starting: {status}")));
            }
            let response = client.send(http, request(Method::GET, "/readyz", &Value::Null)).await;
            response.is_ok_and(|response| response.status.is_success()).then_some(Ok(()))
        })
        .await?
    }

    /// Kills a node with SIGKILL.
    ///
    /// # Errors
    /// The node is not running, or cannot be signalled.
    pub fn kill(&mut self, id: u64) -> anyhow::Result<()> {
        self.process(id)?.kill()?;
        self.node_mut(id)?.process = None;
        Ok(())
    }

    /// Kills all running nodes at the same moment: all are paused before any gets SIGKILL.
    ///
    /// # Errors
    /// A node has already exited, or cannot be signalled.
    pub fn kill_all(&mut self) -> anyhow::Result<()> {
        let running: Vec<u64> = self.endpoints().into_iter().map(|(id, _)| id).collect();
        self.crash(&running, None)
    }

    /// Pauses a node with SIGSTOP.
    ///
    /// # Errors
    /// The node is not running, or cannot be signalled.
    pub fn pause(&mut self, id: u64) -> anyhow::Result<()> {
        self.process(id)?.pause()
    }

    /// Resumes a paused node with SIGCONT.
    ///
    /// # Errors
    /// The node is not running, or cannot be signalled.
    pub fn resume(&mut self, id: u64) -> anyhow::Result<()> {
        self.process(id)?.resume()
    }

    /// SIGTERM; does not wait.
    pub(crate) fn send_sigterm(&mut self, id: u64) -> anyhow::Result<()> {
        self.process(id)?.send_sigterm()
    }

    /// Sends SIGTERM and waits for a clean exit.
    ///
    /// # Errors
    /// The node is not running, does not exit within [`READY_TIMEOUT`], or exits with an error.
    pub async fn terminate(&mut self, id: u64) -> anyhow::Result<()> {
        let status = self.process(id)?.terminate(READY_TIMEOUT).await?;
        self.node_mut(id)?.process = None;
        ensure!(status.success(), "node {id} after SIGTERM: {status}");
        Ok(())
    }

    /// Waits for a node to exit on its own, and returns its exit status and full log.
    ///
    /// # Errors
    /// The node is not running, does not exit within [`READY_TIMEOUT`], or its log cannot be read.
    pub async fn exited(&mut self, id: u64) -> anyhow::Result<(ExitStatus, String)> {
        let status = self.process(id)?.exited(READY_TIMEOUT).await?;
        self.node_mut(id)?.process = None;
        Ok((status, std::fs::read_to_string(self.log(id))?))
    }

    /// If the node has exited on its own, marks it as stopped and returns its exit status.
    pub(crate) fn try_exited(&mut self, id: u64) -> anyhow::Result<Option<ExitStatus>> {
        let node = self.node_mut(id)?;
        let Some(process) = &mut node.process else { return Ok(None) };
        let ended = process.try_exited()?;
        if ended.is_some() {
            node.process = None;
        }
        Ok(ended)
    }

    /// Deletes the data of a stopped node.
    ///
    /// # Errors
    /// The node is unknown or still running, or its data directory cannot be removed.
    pub fn wipe(&mut self, id: u64) -> anyhow::Result<()> {
        ensure!(self.node(id)?.process.is_none(), "node {id} is still running");
        std::fs::remove_dir_all(self.data_dir(id)).with_context(|| format!("wipe node {id}"))
    }

    /// The directory of logs and data. Tests may store their own artifacts in it.
    pub fn dir(&self) -> &Path {
        self.dir.as_ref().map_or(Path::new("."), TempDir::path)
    }

    /// The network of a cluster whose nodes have namespaces.
    ///
    /// # Errors
    /// The cluster uses the loopback device.
    pub fn network(&self) -> anyhow::Result<&Network> {
        self.network.as_ref().context("the cluster uses the loopback device, not network namespaces")
    }

    /// The file a node's log lines go to.
    pub fn log(&self, id: u64) -> PathBuf {
        self.dir().join(format!("node-{id}.log"))
    }

    fn node(&self, id: u64) -> anyhow::Result<&ClusterNode> {
        self.nodes.get(&id).with_context(|| format!("there is no node {id}"))
    }

    fn node_mut(&mut self, id: u64) -> anyhow::Result<&mut ClusterNode> {
        self.nodes.get_mut(&id).with_context(|| format!("there is no node {id}"))
    }

    fn process(&mut self, id: u64) -> anyhow::Result<&mut Process> {
        self.node_mut(id)?.process.as_mut().with_context(|| format!("node {id} is not running"))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.save_failure_artifacts();
        }
        // Kill all processes before unmounting any disk: a process with its own mount namespace also keeps
        // the other nodes' disks mounted.
        for node in self.nodes.values_mut() {
            node.process = None;
        }
    }
}
