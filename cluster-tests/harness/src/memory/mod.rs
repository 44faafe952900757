//! Checks that nodes stay within their memory limit. Clients write far more than fits, while each node in
//! rotation is killed and catches up. The kernel kills any node that exceeds the limit.

mod plot;
mod writers;

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use tokio::time::{Instant, sleep};

use self::writers::Writers;
use crate::cluster::{Cluster, Options, memory_limit, with_cluster};
use crate::workload::Protocol;

const NODES: u64 = 3;
/// Memory that a process may use in addition to 1.25 times `--memory-max`, as documented in
/// `docs/reference/limits.md`.
const OVERHEAD_BYTES: u64 = 256 << 20;
const SAMPLE_EVERY: Duration = Duration::from_secs(1);
/// Samples between two kills.
const KILL_EVERY: usize = 120;
/// Samples until a killed node starts again.
const DOWN_FOR: usize = 20;
/// Extra time allowed beyond the run's duration.
const OVERHEAD_TIMEOUT: Duration = Duration::from_secs(300);

/// The parameters of a memory test.
#[derive(Debug, Clone)]
pub struct Plan {
    /// How long clients write.
    pub duration: Duration,
    /// Data groups.
    pub groups: u32,
    /// `--memory-max` of each node, bytes.
    pub memory_max: u64,
    /// Where to write a plot of the nodes' memory usage.
    pub plot: Option<PathBuf>,
}

/// The memory usage of each running node at one time.
struct Sample {
    at_s: f64,
    /// Node and resident bytes.
    resident: Vec<(u64, u64)>,
}

impl Plan {
    /// Returns a node's memory limit, in bytes.
    fn limit(&self) -> u64 {
        resident_max(self.memory_max)
    }

    /// Runs the test and prints each node's peak memory usage.
    ///
    /// # Errors
    /// A node exceeded the limit or exited unexpectedly, nothing was written, or a write was rejected with
    /// `OOM`.
    pub async fn run(&self, out: &mut impl Write) -> anyhow::Result<()> {
        let is_limited = memory_limit::available();
        if let Err(why) = &is_limited {
            writeln!(out, "running without a cgroup memory limit: {why:#}")?;
        }
        let options = Options {
            groups: Some(self.groups),
            memory_max: Some(self.memory_max),
            memory_limit: is_limited.is_ok().then(|| self.limit()),
            timeout: Some(self.duration + OVERHEAD_TIMEOUT),
            ..Options::default()
        };
        with_cluster(NODES, options, async |cluster| self.run_on(cluster, out).await).await
    }

    async fn run_on(&self, cluster: &mut Cluster, out: &mut impl Write) -> anyhow::Result<()> {
        let writers = Writers::start(&cluster.all_endpoints_for(Protocol::Resp));
        let started = Instant::now();
        let mut peak = vec![0; NODES as usize];
        let mut samples = Vec::new();
        while started.elapsed() < self.duration {
            sleep(SAMPLE_EVERY).await;

            let mut resident = Vec::new();
            for id in cluster.ids().into_iter().filter(|id| cluster.is_running(*id)).collect::<Vec<_>>() {
                if let Some(status) = cluster.try_exited(id)? {
                    bail!("node {id} exited unexpectedly: {status}");
                }
                // If the node has just exited, the next poll reports why.
                let Ok(usage) = memory_usage(cluster.pid(id)?) else { continue };
                let peak = &mut peak[id as usize - 1];
                *peak = usage.peak.max(*peak);
                resident.push((id, usage.now));
            }

            samples.push(Sample { at_s: started.elapsed().as_secs_f64(), resident });
            kill_or_start(cluster, samples.len())?;
        }

        let written = writers.finish().await?;
        write!(out, "{written}")?;
        for (id, peak) in (1..).zip(&peak) {
            writeln!(out, "node {id}: at most {} of {} MiB", peak >> 20, self.limit() >> 20)?;
        }
        if let Some(file) = &self.plot {
            std::fs::write(file, plot::draw(&samples, self.memory_max, self.limit()))
                .with_context(|| format!("write {}", file.display()))?;
        }

        ensure!(peak.iter().all(|peak| *peak <= self.limit()), "a node exceeded its memory limit");
        written.verify()
    }
}

/// Kills each node in rotation and restarts it shortly afterwards.
fn kill_or_start(cluster: &mut Cluster, samples: usize) -> anyhow::Result<()> {
    let node = (samples / KILL_EVERY) as u64 % NODES + 1;
    match samples % KILL_EVERY {
        at if at == KILL_EVERY / 2 => cluster.kill(node),
        at if at == KILL_EVERY / 2 + DOWN_FOR => cluster.start(node),
        _ => Ok(()),
    }
}

/// Returns the documented limit of the resident memory of a node with this `--memory-max`.
pub(crate) fn resident_max(memory_max: u64) -> u64 {
    memory_max + memory_max / 4 + OVERHEAD_BYTES
}

/// The resident memory of a process, bytes.
pub(crate) struct MemoryUsage {
    now: u64,
    /// The peak since the process started.
    pub(crate) peak: u64,
}

pub(crate) fn memory_usage(pid: u32) -> anyhow::Result<MemoryUsage> {
    let status =
        std::fs::read_to_string(format!("/proc/{pid}/status")).context("read a node's memory usage")?;
    let bytes = |name: &str| {
        let line = status
            .lines()
            .find_map(|line| line.strip_prefix(name))
            .context("the process status has no memory usage")?;
        let kib: u64 = line.trim().trim_end_matches("kB").trim().parse()?;
        anyhow::Ok(kib << 10)
    };
    Ok(MemoryUsage { now: bytes("VmRSS:")?, peak: bytes("VmHWM:")? })
}
