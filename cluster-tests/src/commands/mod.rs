//! The subcommands of `cluster-tests` that run a cluster: their options, and the calls into the test
//! harness. A *history* is the record of the clients' operations and results, which a checker verifies. The
//! *nemesis* injects random faults of all kinds while clients run.

mod simulated;

use std::io::Write;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{anyhow, bail, ensure};
use clap::ValueEnum;
use quorate_harness::cluster::Storage;
use quorate_harness::crash::plan::{FaultKind, Plan};
use quorate_harness::fault_free_run::WorkloadRun;
use quorate_harness::nemesis::Until;
use quorate_harness::nemesis::verify::Verification;
use quorate_harness::scenario::Scenario;
use quorate_harness::workload::{Mix, Protocol};
use quorate_harness::{crash, disk, failover, memory, nemesis, netns, repair, seed};

#[cfg(feature = "mutants")]
pub(crate) use self::simulated::Mutants;
pub(crate) use self::simulated::Sim;

/// The storage that nodes use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Disk {
    /// Fault-injecting disks. They need root and /dev/fuse.
    Faulty,
    /// Ordinary directories: process crashes only, no power loss.
    Plain,
}

/// Options of the linearizability check.
#[derive(Debug, clap::Args)]
pub(crate) struct Verify {
    /// Read with consistency=local, which may be stale, to see the check fail.
    #[arg(long)]
    local_reads: bool,
    /// How long faults are injected, in seconds.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(15..=600))]
    seconds: u64,
    /// Random seed. Default: a random one.
    #[arg(long)]
    seed: Option<u64>,
    /// Directory for the report, the histories and the logs. Default: a new temporary directory, which is
    /// kept.
    #[arg(long)]
    out: Option<PathBuf>,
}

impl Verify {
    /// Determines which faults are available. This may restart the process in a user namespace.
    pub(crate) fn prepare(self) -> Verification {
        Verification {
            partitions_unavailable: netns::acquire_privileges().err().map(|error| format!("{error:#}")),
            seed: self.seed.unwrap_or_else(|| rand::random::<u32>().into()),
            duration: Duration::from_secs(self.seconds),
            local_reads: self.local_reads,
            out: self.out,
        }
    }
}

/// Workloads without faults.
#[derive(Debug, clap::Args)]
pub(crate) struct Run {
    /// Workloads with optional weights, such as `register,ttl=3`, or `all`. Available: register, cas,
    /// counter, set, append, ttl, lease, field, batch and bursts. Default: all that the protocol supports.
    #[arg(long)]
    workload: Option<Mix>,
    /// The client protocol. The ttl and lease workloads require http.
    #[arg(long, value_enum, default_value_t)]
    protocol: Protocol,
    /// Duration of the run, in seconds.
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// Number of clients.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u64).range(1..))]
    clients: u64,
    /// Operations (or batches) started per second. Default: as fast as responses arrive.
    #[arg(long, value_parser = rate)]
    rate: Option<f64>,
    /// Number of nodes.
    #[arg(long, default_value_t = 3)]
    nodes: u64,
    /// Number of data groups.
    #[arg(long, default_value_t = 3)]
    groups: u32,
    /// Number of keys shared by the register workloads.
    #[arg(long, default_value_t = 24, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    /// Random seed. Default: QUORATE_SEED, or a random one.
    #[arg(long)]
    seed: Option<u64>,
    /// Directory for the history and report. By default they are kept only on failure.
    #[arg(long)]
    out: Option<PathBuf>,
}

fn rate(text: &str) -> anyhow::Result<f64> {
    let rate = text.parse().ok().filter(|rate: &f64| rate.is_finite() && *rate > 0.0);
    rate.ok_or_else(|| anyhow!("the rate must be a number greater than 0"))
}

impl Run {
    /// Runs the workloads.
    pub(crate) async fn run(self, out: &mut impl Write) -> anyhow::Result<()> {
        let drive = WorkloadRun {
            mix: self.workload.unwrap_or_else(|| self.protocol.all()),
            protocol: self.protocol,
            seconds: self.seconds,
            clients: self.clients,
            rate: self.rate,
            nodes: self.nodes,
            groups: self.groups,
            keys: self.keys,
            seed: self.seed.unwrap_or_else(seed::from_env_or_random),
            out: self.out,
        };
        writeln!(out, "{drive}")?;
        drive.run(out).await
    }
}

/// Crash rounds.
#[derive(Debug, clap::Args)]
pub(crate) struct Crash {
    /// Number of rounds.
    #[arg(long, default_value_t = 100)]
    rounds: u64,
    /// Random seed. Default: QUORATE_SEED, or a random one.
    #[arg(long)]
    seed: Option<u64>,
    /// Number of nodes.
    #[arg(long, default_value_t = 3)]
    nodes: u64,
    /// Use semi-sync replication. Only minorities lose power, until all nodes do at the end.
    #[arg(long, conflicts_with = "disk")]
    semi_sync: bool,
    /// Faults to inject, comma-separated. Default: all that the disk supports.
    #[arg(long, value_delimiter = ',')]
    faults: Vec<FaultKind>,
    /// The storage that nodes use.
    #[arg(long, default_value = "faulty")]
    disk: Disk,
    /// Directory in which to keep logs, data and history on failure. Default: the temporary directory.
    #[arg(long)]
    keep: Option<PathBuf>,
}

impl Crash {
    fn plan(self) -> anyhow::Result<Plan> {
        let seed = self.seed.unwrap_or_else(seed::from_env_or_random);
        let (storage, possible) = match self.disk {
            Disk::Faulty => (Storage::Faulty { seed }, &FaultKind::FAULTY[..]),
            Disk::Plain => (Storage::Plain, &FaultKind::PLAIN[..]),
        };
        let faults = if self.faults.is_empty() { possible.to_vec() } else { self.faults };
        if let Some(fault) = faults.iter().find(|fault| !possible.contains(fault)) {
            bail!("fault {fault:?} requires --disk faulty");
        }
        Ok(Plan {
            rounds: self.rounds,
            seed,
            nodes: self.nodes,
            faults,
            semi_sync: self.semi_sync,
            storage,
            keep: self.keep,
        })
    }

    /// Runs the rounds.
    pub(crate) async fn run(self, out: &mut impl Write) -> anyhow::Result<()> {
        let plan = self.plan()?;
        if plan.storage != Storage::Plain {
            disk::available().map_err(|why| {
                anyhow!("fault-injecting disks are not available ({why:#}); use --disk plain")
            })?;
        }
        writeln!(out, "{}", plan.command())?;
        crash::run(&plan, out).await
    }
}

/// A failover run.
#[derive(Debug, clap::Args)]
pub(crate) struct Failover {
    /// How often a leader is killed with kill -9 and restarted.
    #[arg(long, default_value_t = 100)]
    kills: usize,
    /// How often a leader is paused with SIGSTOP until it has been replaced.
    #[arg(long, default_value_t = 20)]
    pauses: usize,
    /// Number of data groups.
    #[arg(long, default_value_t = 3)]
    groups: u32,
    /// Random seed. Default: QUORATE_SEED, or a random one.
    #[arg(long)]
    seed: Option<u64>,
    /// Directory in which to keep logs and data on failure. Default: the temporary directory.
    #[arg(long)]
    keep: Option<PathBuf>,
}

impl Failover {
    /// Injects the faults and checks the result.
    pub(crate) async fn run(self, out: &mut impl Write) -> anyhow::Result<()> {
        let Self { kills, pauses, groups, seed, keep } = self;
        let seed = seed.unwrap_or_else(seed::from_env_or_random);
        failover::Plan { kills, pauses, groups, seed, keep }.run(out).await
    }
}

/// Options of the memory test, which writes to a full cluster.
#[derive(Debug, clap::Args)]
pub(crate) struct Memory {
    /// How long clients write, in minutes.
    #[arg(long, default_value_t = 2.0)]
    minutes: f64,
    /// Number of data groups.
    #[arg(long, default_value_t = 3)]
    groups: u32,
    /// Memory limit for the maps and log of each node, in MiB.
    #[arg(long, default_value_t = 256)]
    memory_max: u64,
    /// Write a plot of the nodes' memory usage to this SVG file.
    #[arg(long)]
    plot: Option<PathBuf>,
}

impl Memory {
    /// Runs the memory test.
    pub(crate) async fn run(self, out: &mut impl Write) -> anyhow::Result<()> {
        let duration = Duration::try_from_secs_f64(self.minutes * 60.0)?;
        let memory_max = self.memory_max << 20;
        memory::Plan { duration, groups: self.groups, memory_max, plot: self.plot }.run(out).await
    }
}

/// Options of the repair of a full cache.
#[derive(Debug, clap::Args)]
pub(crate) struct Repair {
    /// Memory limit for the maps and log of each node, in MiB.
    #[arg(long, default_value_t = 3072)]
    memory_max: u64,
    /// Values that clients write, in MB per second.
    #[arg(long, default_value_t = 12, value_parser = clap::value_parser!(u64).range(1..))]
    write_rate: u64,
    /// Size of each value, in bytes.
    #[arg(long, default_value_t = 16_384, value_parser = clap::value_parser!(u32).range(1..))]
    value_bytes: u32,
    /// Also measure snapshots, disk writes and a restart.
    #[arg(long)]
    measure: bool,
    /// Measure redis-server instead of Quorate.
    #[arg(long)]
    redis: bool,
}

impl Repair {
    /// Runs the repair.
    pub(crate) async fn run(self, out: &mut impl Write) -> anyhow::Result<()> {
        let mut plan =
            repair::Plan::new(self.memory_max << 20, self.write_rate * 1_000_000, self.value_bytes as usize);
        plan.measures = self.measure;
        if self.redis { plan.run_redis(out).await } else { plan.run(out).await }
    }
}

/// Nemesis rounds, which combine all kinds of faults.
#[derive(Debug, clap::Args)]
pub(crate) struct Nemesis {
    /// How long to run, in minutes. The round in progress is completed.
    #[arg(long, default_value_t = 10.0, conflicts_with = "rounds")]
    minutes: f64,
    /// How many rounds to run.
    #[arg(long)]
    rounds: Option<u64>,
    /// Random seed. Default: a random one.
    #[arg(long)]
    seed: Option<u64>,
    /// How long faults are injected in each round, in seconds.
    #[arg(long, default_value_t = 50)]
    seconds: u64,
    /// Faults to inject, comma-separated. Default: all that this machine supports.
    #[arg(long, value_delimiter = ',')]
    faults: Vec<nemesis::plan::Kind>,
    /// The initial number of nodes. Default: three to five, depending on the seed.
    #[arg(long, value_parser = clap::value_parser!(u64).range(3..=7))]
    nodes: Option<u64>,
    /// Directory for the histories and faults of all rounds, including passing ones.
    #[arg(long)]
    out: Option<PathBuf>,
    /// Directory in which to keep logs, disks and histories on failure. Default: the temporary directory.
    #[arg(long)]
    keep: Option<PathBuf>,
    /// Append each finished round to this file, and skip the rounds already in it.
    #[arg(long)]
    resume: Option<PathBuf>,
}

impl Nemesis {
    /// Runs the rounds. Returns an error unless all pass.
    pub(crate) async fn run(self, out: &mut impl Write) -> anyhow::Result<()> {
        nemesis::available().map_err(|why| anyhow!("the nemesis cannot run on this machine: {why:#}"))?;
        let minutes = Duration::try_from_secs_f64(self.minutes * 60.0)?;
        let campaign = nemesis::NemesisOptions {
            seed: self.seed.unwrap_or_else(rand::random),
            until: self.rounds.map_or(Until::Elapsed(minutes), Until::Rounds),
            duration: Duration::from_secs(self.seconds),
            kinds: if self.faults.is_empty() { nemesis::kinds() } else { self.faults },
            nodes: self.nodes,
            out: self.out,
            keep: self.keep,
            resume: self.resume,
            limits_latency: true,
        };
        writeln!(out, "seed {}", campaign.seed)?;
        ensure!(nemesis::run(&campaign, out).await?, "some rounds did not pass");
        Ok(())
    }
}

/// Runs the named disk scenarios, or all if none is named. Continues after a failure.
pub(crate) async fn scenarios(
    named: Vec<Scenario>,
    seed: Option<u64>,
    out: &mut impl Write,
) -> anyhow::Result<()> {
    disk::available().map_err(|why| anyhow!("fault-injecting disks are not available: {why:#}"))?;
    let chosen = if named.is_empty() { Scenario::value_variants().to_vec() } else { named };
    let seed = seed.unwrap_or_else(seed::from_env_or_random);
    let mut failed = Vec::new();
    for scenario in &chosen {
        let started = Instant::now();
        let result = scenario.run(seed).await;
        let verdict = if result.is_ok() { "ok" } else { "FAILED" };
        writeln!(out, "{scenario:?}: {verdict}, {:.1} s", started.elapsed().as_secs_f64())?;
        if let Err(error) = result {
            writeln!(out, "  {error:#}")?;
            failed.push(*scenario);
        }
    }
    ensure!(failed.is_empty(), "failed, with --seed {seed}: {failed:?}");
    Ok(())
}
