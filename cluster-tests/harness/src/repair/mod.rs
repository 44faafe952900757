//! The repair test: replaces a node of a full cache under load, as the documentation describes, and
//! measures what that costs.
//!
//! The test fails if a client sees an error, if the new node needs more than one snapshot transfer, or if
//! memory or disk space exceed the limits of `docs/reference/limits.md`.

mod load;
mod redis;
mod usage;

use std::io::Write;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::ensure;
use hyper::Method;
use quorate_api::health::HealthState;
use quorate_api::types::NodeState;
use serde_json::Value;
use tokio::time::sleep;

use self::load::Load;
use self::usage::DiskMonitor;
use crate::cluster::{Cluster, Options, with_cluster};
use crate::memory::{memory_usage, resident_max};
use crate::workload::Protocol;
use crate::{admin, binary, process};

/// The only data group.
const GROUP: u64 = 1;
const POLL: Duration = Duration::from_millis(200);
const TIMEOUT: Duration = Duration::from_secs(3600);
/// The server's defaults, which the harness otherwise replaces.
const REPLACE_AFTER_MS: u64 = 300_000;
const LOG_SEGMENT: u64 = 64 << 20;
/// The disk space that a node needs is this multiple of `--memory-max`, plus [`DISK_OVERHEAD_BYTES`].
const DISK_FACTOR: u64 = 4;
const DISK_OVERHEAD_BYTES: u64 = 512 << 20;

/// The parameters of a repair.
#[derive(Debug, Clone)]
pub struct Plan {
    /// `--memory-max` of each node, in bytes.
    pub memory_max: u64,
    /// The bytes of values that clients write each second.
    pub write_rate: u64,
    /// The size of each value.
    pub value_bytes: usize,
    /// Whether to also measure snapshots, disk writes and a restart.
    pub measures: bool,
    /// The other settings of the nodes.
    pub options: Options,
}

impl Plan {
    /// Returns a plan with the server's default settings, apart from eviction.
    pub fn new(memory_max: u64, write_rate: u64, value_bytes: usize) -> Self {
        let options = Options {
            // Zero lets the server choose the number of groups.
            groups: Some(0),
            memory_max: Some(memory_max),
            log_segment: Some(LOG_SEGMENT),
            replace_after: Some(REPLACE_AFTER_MS),
            runs_alone: true,
            timeout: Some(TIMEOUT),
            ..Options::default()
        };
        Self { memory_max, write_rate, value_bytes, measures: false, options }
    }

    /// Runs the repair, and prints the measurements of each phase.
    ///
    /// # Errors
    /// A phase fails, the new node does not need exactly one transfer, or a node exceeds its documented
    /// memory or disk usage.
    pub async fn run(&self, out: &mut impl Write) -> anyhow::Result<()> {
        with_cluster(3, self.options.clone(), async |cluster| self.run_on(cluster, out).await).await
    }

    /// Runs the same phases with `redis-server` and one replica.
    ///
    /// # Errors
    /// A phase fails, or the run times out.
    pub async fn run_redis(&self, out: &mut impl Write) -> anyhow::Result<()> {
        tokio::time::timeout(TIMEOUT, redis::run(self, out)).await?
    }

    async fn run_on(&self, cluster: &mut Cluster, out: &mut impl Write) -> anyhow::Result<()> {
        let victim = admin::leader(cluster, GROUP).await?;
        let mut ports = cluster.endpoints_for(Protocol::Resp);
        ports.retain(|(id, _)| *id != victim);
        let survivor = cluster.http(ports[0].0)?;
        let new = cluster.provision()?;
        let disks = DiskMonitor::start(cluster.ids().into_iter().map(|id| cluster.data_dir(id)).collect());
        let load = Load::fill(ports.iter().map(|(_, port)| *port).collect(), self, out).await?;
        if self.measures {
            let victim = cluster.http(victim)?;
            next_snapshot(victim).await?;
            load.cycle(3, next_snapshot(victim), out).await?;
            load.phase("snapshot", take_snapshot(victim), out).await?;
        }

        let mut resident_peak = memory_usage(cluster.pid(victim)?)?.peak;
        cluster.kill(victim)?;
        cluster.wipe(victim)?;
        load.phase("repair", replace(cluster, survivor, victim, new), out).await?;
        let transfers = cluster.log_text(new)?.lines().filter(|line| is_transfer(line)).count();
        writeln!(out, "transfers: {transfers}")?;
        for (id, _) in cluster.endpoints() {
            resident_peak = resident_peak.max(memory_usage(cluster.pid(id)?)?.peak);
        }
        if self.measures {
            cluster.kill(new)?;
            load.phase("restart", restart(cluster, new), out).await?;
        }
        load.finish().await?;

        let resident_max = resident_max(self.memory_max);
        let disk_max = DISK_FACTOR * self.memory_max + DISK_OVERHEAD_BYTES;
        let disk_peak = disks.peak();
        writeln!(out, "resident memory: at most {} of {} MiB", resident_peak >> 20, resident_max >> 20)?;
        writeln!(out, "disk space: at most {} of {} MiB", disk_peak >> 20, disk_max >> 20)?;
        ensure!(transfers == 1, "the new node needed {transfers} transfers");
        ensure!(resident_peak <= resident_max && disk_peak <= disk_max, "a node exceeded a documented limit");
        quorate(survivor, &["doctor", "--verify"]).await
    }
}

/// Follows "Replacing a dead node" in `docs/operations/scaling.md`.
async fn replace(cluster: &mut Cluster, survivor: SocketAddr, dead: u64, new: u64) -> anyhow::Result<()> {
    let state_of = async |id| {
        let nodes = admin::cluster(survivor).await?.nodes;
        anyhow::Ok(nodes.into_iter().find(|node| node.id == id).map(|node| node.state))
    };
    while state_of(dead).await? != Some(NodeState::Down) {
        sleep(POLL).await;
    }
    quorate(survivor, &["node", "remove", &dead.to_string(), "--yes"]).await?;
    cluster.discard(dead)?;
    cluster.start(new)?;
    while state_of(new).await? != Some(NodeState::Active) {
        sleep(POLL).await;
    }
    quorate(survivor, &["rebalance"]).await?;
    let status = admin::cluster(survivor).await?;
    ensure!(status.groups.iter().all(|group| group.voters.contains(&new)), "node {new} is no voter");
    ensure!(status.health.state == HealthState::Available, "after the repair: {:?}", status.health);
    Ok(())
}

async fn restart(cluster: &mut Cluster, id: u64) -> anyhow::Result<()> {
    cluster.start(id)?;
    let node = cluster.http(id)?;
    while !admin::call(node, Method::GET, "/readyz", Value::Null)
        .await
        .is_ok_and(|got| got.status.is_success())
    {
        sleep(POLL).await;
    }
    Ok(())
}

/// Takes a snapshot, and returns once a snapshot includes every entry that is applied now. A snapshot that
/// is already being written may be too old for that, and must finish first.
async fn take_snapshot(node: SocketAddr) -> anyhow::Result<()> {
    let applied = admin::vote(node, GROUP).await?.applied;
    // The request may time out, while the snapshot continues.
    let _ = admin::snapshot(node, GROUP).await;
    while admin::vote(node, GROUP).await?.snapshot < applied {
        sleep(POLL).await;
    }
    Ok(())
}

async fn next_snapshot(node: SocketAddr) -> anyhow::Result<()> {
    let last = admin::vote(node, GROUP).await?.snapshot;
    while admin::vote(node, GROUP).await?.snapshot == last {
        sleep(POLL).await;
    }
    Ok(())
}

fn is_transfer(log_line: &str) -> bool {
    log_line.contains("receiving a snapshot") && log_line.contains(&format!("group={GROUP} "))
}

/// Runs a command of the `quorate` command line tool with its default timeout. If it fails, the error
/// contains its output.
async fn quorate(node: SocketAddr, arguments: &[&str]) -> anyhow::Result<()> {
    let endpoint = format!("--endpoint=http://{node}");
    let process::RunOutput { code, stdout: out, stderr: errors } =
        process::run(binary::quorate()?, &[arguments, &[&endpoint]].concat()).await?;
    ensure!(code == 0, "quorate {arguments:?}: {out}{errors}");
    Ok(())
}
