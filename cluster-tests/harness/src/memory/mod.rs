//! Whether nodes keep to their memory: clients write far more than fits, while one node after the other is killed and
//! catches up. The kernel kills a node that takes more than it may.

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
/// What a process may take beside five quarters of `--memory-max`, as `docs/operations.md` promises.
const BESIDE_BYTES: u64 = 256 << 20;
const SAMPLE_EVERY: Duration = Duration::from_secs(1);
/// Samples between two kills.
const KILL_EVERY: usize = 120;
/// Samples until a killed node starts again.
const DOWN_FOR: usize = 20;
/// What the run may take beyond its time.
const BESIDES: Duration = Duration::from_secs(300);

/// One run.
#[derive(Debug, Clone)]
pub struct Plan {
    /// For how long clients write.
    pub lasts: Duration,
    /// Data groups.
    pub groups: u32,
    /// `--memory-max` of each node, bytes.
    pub memory_max: u64,
    /// Where a drawing of what the nodes took goes.
    pub plot: Option<PathBuf>,
}

/// What each running node took at one moment.
struct Sample {
    at_s: f64,
    /// Node and resident bytes.
    resident: Vec<(u64, u64)>,
}

impl Plan {
    /// Returns the most that a node may take, bytes.
    fn limit(&self) -> u64 {
        self.memory_max + self.memory_max / 4 + BESIDE_BYTES
    }

    /// Runs, and prints what the nodes took at most. Fails if that was more than they may take, if a node was killed,
    /// or if a write was refused for want of memory.
    pub async fn run(&self, out: &mut impl Write) -> anyhow::Result<()> {
        let is_limited = memory_limit::available();
        if let Err(why) = &is_limited {
            writeln!(out, "the kernel sets no limit here: {why}")?;
        }
        let options = Options {
            groups: Some(self.groups),
            memory_max: Some(self.memory_max),
            memory_limit: is_limited.is_ok().then(|| self.limit()),
            limit: Some(self.lasts + BESIDES),
            ..Options::default()
        };
        with_cluster(NODES, options, async |cluster| self.on(cluster, out).await).await
    }

    async fn on(&self, cluster: &mut Cluster, out: &mut impl Write) -> anyhow::Result<()> {
        let writers = Writers::start(&cluster.everyone(Protocol::Resp));
        let (began, mut most, mut samples) = (Instant::now(), vec![0; NODES as usize], Vec::new());
        while began.elapsed() < self.lasts {
            sleep(SAMPLE_EVERY).await;
            let mut resident = Vec::new();
            for id in cluster.ids().into_iter().filter(|id| cluster.runs(*id)).collect::<Vec<_>>() {
                if let Some(status) = cluster.try_exited(id)? {
                    bail!("node {id} ended by itself: {status}");
                }
                // The next look finds out why one has ended just now.
                let Ok(took) = taken(cluster.pid(id)?) else { continue };
                let most = &mut most[id as usize - 1];
                *most = took.peak.max(*most);
                resident.push((id, took.now));
            }
            samples.push(Sample { at_s: began.elapsed().as_secs_f64(), resident });
            kill_or_start(cluster, samples.len())?;
        }
        let written = writers.finish().await?;
        write!(out, "{written}")?;
        for (id, most) in (1..).zip(&most) {
            writeln!(out, "node {id}: at most {} of {} MiB", most >> 20, self.limit() >> 20)?;
        }
        if let Some(file) = &self.plot {
            std::fs::write(file, plot::draw(&samples, self.memory_max, self.limit()))
                .with_context(|| format!("write {}", file.display()))?;
        }
        ensure!(most.iter().all(|most| *most <= self.limit()), "a node took more than it may");
        written.are_well()
    }
}

/// Kills one node after the other, and starts it again a little later.
fn kill_or_start(cluster: &mut Cluster, samples: usize) -> anyhow::Result<()> {
    let node = (samples / KILL_EVERY) as u64 % NODES + 1;
    match samples % KILL_EVERY {
        at if at == KILL_EVERY / 2 => cluster.kill(node),
        at if at == KILL_EVERY / 2 + DOWN_FOR => cluster.start(node),
        _ => Ok(()),
    }
}

/// The resident memory of a process, bytes.
struct Taken {
    now: u64,
    /// The most since the process began.
    peak: u64,
}

fn taken(pid: u32) -> anyhow::Result<Taken> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).context("read what a node takes")?;
    let bytes = |name: &str| {
        let line =
            status.lines().find_map(|line| line.strip_prefix(name)).context("a process without memory")?;
        let kib: u64 = line.trim().trim_end_matches("kB").trim().parse()?;
        anyhow::Ok(kib << 10)
    };
    Ok(Taken { now: bytes("VmRSS:")?, peak: bytes("VmHWM:")? })
}
