//! A local three-node Quorate cluster, as processes that can be stopped, killed and restarted.

use std::fs::File;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

use super::network::Network;
use crate::driver::http::Head;
use crate::driver::target::Endpoint;
use crate::store::os_helpers::scratch;

/// How many there are.
pub(super) const NODES: u64 = 3;
/// The only data group, whose leader gets the fault.
const GROUP: u64 = 1;
/// Nodes that are not ready after so long are an error.
const READY_MAX: Duration = Duration::from_secs(60);
/// How often the nodes are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The timeout for a status request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The nodes, which are killed when this is dropped.
pub(super) struct Nodes {
    binary: PathBuf,
    scratch_dir: TempDir,
    /// Ports of each: HTTP, peers, Redis, Redis Cluster.
    ports: Vec<[u16; 4]>,
    speaks_resp: bool,
    children: Vec<Child>,
    /// Declared after the children, so that it is dropped after them.
    network: Option<Network>,
}

impl Nodes {
    /// Starts the nodes on free ports, on `network` if given and otherwise on loopback.
    pub(super) fn start(
        binary: &Path,
        dir: Option<&PathBuf>,
        network: Option<Network>,
    ) -> anyhow::Result<Self> {
        let help = Command::new(binary).args(["serve", "--help"]).output();
        let help = help.with_context(|| format!("start {}", binary.display()))?;
        let speaks_resp = String::from_utf8_lossy(&help.stdout).contains("--resp-cluster");
        let mut nodes = Self {
            binary: binary.into(),
            scratch_dir: scratch(dir)?,
            ports: free_ports()?,
            speaks_resp,
            children: Vec::new(),
            network,
        };
        for node in 0..NODES as usize {
            let child = nodes.spawn(node)?;
            nodes.children.push(child);
        }
        Ok(nodes)
    }

    /// Returns the HTTP endpoints, and the RESP endpoints if the binary supports RESP.
    pub(super) fn endpoints(&self) -> anyhow::Result<(Vec<Endpoint>, Option<Vec<Endpoint>>)> {
        let of = |which: usize| (0..self.ports.len()).map(|node| self.endpoint(node, which)).collect();
        Ok((of(0)?, self.speaks_resp.then(|| of(2)).transpose()?))
    }

    /// Waits until all nodes are ready and agree on the leader, and returns that node.
    pub(super) async fn await_ready(&mut self) -> anyhow::Result<usize> {
        let deadline = Instant::now() + READY_MAX;
        while Instant::now() < deadline {
            if let Some(leader) = self.leader().await {
                return Ok(leader);
            }
            for child in &mut self.children {
                if let Some(status) = child.try_wait()? {
                    bail!("a node exited with {status}; its log is in {}", self.scratch_dir.path().display());
                }
            }
            sleep(POLL_INTERVAL).await;
        }
        bail!("the nodes are not ready after {READY_MAX:?}")
    }

    async fn leader(&self) -> Option<usize> {
        let mut leaders = Vec::new();
        for node in 0..self.ports.len() {
            self.get(node, "/readyz").await.ok()?;
            let group = self.get(node, &format!("/v1/cluster/groups/{GROUP}")).await.ok()?;
            let group: serde_json::Value = serde_json::from_slice(&group).ok()?;
            leaders.push(group["leader"].as_u64()?);
        }
        let first = leaders.first().copied()?;
        leaders.iter().all(|leader| *leader == first).then(|| first as usize - 1)
    }

    async fn get(&self, node: usize, path: &str) -> anyhow::Result<Vec<u8>> {
        let exchange = async {
            let mut stream = self.endpoint(node, 0)?.connect().await?;
            let head = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n");
            stream.write_all(head.as_bytes()).await?;
            let mut response = Vec::new();
            stream.read_to_end(&mut response).await?;
            let head = Head::read(&response)?.context("incomplete response")?;
            ensure!(head.status == 200, "{path}: {}", head.status);
            Ok(response.split_off(head.bytes))
        };
        timeout(REQUEST_TIMEOUT, exchange).await.context("request timed out")?
    }

    /// Sends a signal to a node.
    pub(super) fn signal(&self, node: usize, signal: Signal) -> anyhow::Result<()> {
        let pid = Pid::from_raw(self.children[node].id().cast_signed()).context("a process id")?;
        Ok(kill_process(pid, signal)?)
    }

    /// Cuts a node off from the others and from the clients, or joins it to them again.
    pub(super) fn cut(&self, node: usize, cut: bool) -> anyhow::Result<()> {
        self.network.as_ref().context("the nodes have no network of their own")?.cut(node, cut)
    }

    /// Restarts a node that has exited or is about to.
    pub(super) async fn restart(&mut self, node: usize) -> anyhow::Result<()> {
        let deadline = Instant::now() + READY_MAX;
        while self.children[node].try_wait()?.is_none() {
            ensure!(
                Instant::now() < deadline,
                "a node is still running {READY_MAX:?} after it was signalled to stop"
            );
            sleep(POLL_INTERVAL).await;
        }
        self.children[node] = self.spawn(node)?;
        Ok(())
    }

    fn command(&self, node: usize) -> Command {
        let Some(network) = &self.network else { return Command::new(&self.binary) };
        let mut command = network.command(node);
        command.arg(&self.binary);
        command
    }

    fn address(&self, node: usize, which: usize) -> String {
        let host = self.network.as_ref().map_or("127.0.0.1".into(), |network| network.host(node));
        format!("{host}:{}", self.ports[node][which])
    }

    fn endpoint(&self, node: usize, which: usize) -> anyhow::Result<Endpoint> {
        self.address(node, which).parse().map_err(anyhow::Error::msg)
    }

    fn spawn(&self, node: usize) -> anyhow::Result<Child> {
        let [http, peer, resp, cluster] = [0, 1, 2, 3].map(|which| self.address(node, which));
        let seeds: Vec<String> = (0..self.ports.len()).map(|node| self.address(node, 1)).collect();
        let data_root = self.scratch_dir.path();
        let log = File::options()
            .create(true)
            .append(true)
            .open(data_root.join(format!("node-{}.log", node + 1)))?;
        let mut command = self.command(node);
        command.args(["serve", "--groups", "1", "--bootstrap-expect", "3", "--id", &(node + 1).to_string()]);
        command.args(["--http", &http, "--peer", &peer, "--seeds", &seeds.join(",")]);
        command.arg("--data-dir").arg(data_root.join(format!("node-{}", node + 1)));
        if self.network.is_some() {
            // The addresses are not loopback, but only this benchmark can reach them.
            command.arg("--allow-insecure=yes");
        }
        if self.speaks_resp {
            command.args(["--resp", &resp, "--resp-cluster", &cluster]);
        }
        // Not a flag, which older binaries would reject.
        command.env("QUORATE_SHUTDOWN_DELAY", "0");
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        command.spawn().with_context(|| format!("start {}", self.binary.display()))
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        for child in &mut self.children {
            // `kill` fails if the child has already exited.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Returns ports that are currently free.
fn free_ports() -> anyhow::Result<Vec<[u16; 4]>> {
    let mut listeners = Vec::new();
    let mut free = || {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let port = listener.local_addr()?.port();
        // Keep the listeners open until all ports are found, so that none is returned twice.
        listeners.push(listener);
        std::io::Result::Ok(port)
    };
    (0..NODES).map(|_| Ok([free()?, free()?, free()?, free()?])).collect()
}
