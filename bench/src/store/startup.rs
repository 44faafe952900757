//! The `store start` benchmark: how long a node takes to load all its data at startup.
//!
//! For each value size it builds a data directory with several groups, each with a snapshot and a log tail.
//! The tail has the requested size, or with `--tail due` the size at which a node would take its next
//! snapshot. A fresh process then opens the directory with a node's startup code: once with a warm page
//! cache, and, when run as root, once with a cold one.

use std::path::{Path, PathBuf};
use std::time::Instant;

use clap::Args;
use quorate_primitives::GroupId;
use quorate_state::command::{CommandBatch, Expiry};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::os_helpers::{disk_bytes, drop_page_cache, in_child, scratch};
use super::replica::{Replica, open_log, open_snapshots, runtime};
use super::result_table::{Table, print_json};
use super::size::{bytes, mib};
use super::test_data::{FILL_BATCH, KEY_BYTES, mix, packed, set, shuffled};

/// Entries appended with one sync while the log is built.
const APPENDED_AT_ONCE: usize = 64;

/// A node's default `--snapshot-log`, and the number of changes that triggers a snapshot regardless of log
/// size. A test checks both against the node's policy.
const SNAPSHOT_LOG: u64 = 64 << 20;
const SNAPSHOT_CHANGES: u64 = 500_000;

/// Arguments of `store start`.
#[derive(Debug, Args)]
pub(crate) struct StartArguments {
    /// Bytes of keys and values in all snapshots.
    #[arg(long, default_value = "1g", value_parser = bytes)]
    pub(crate) bytes: u64,
    /// Value size in bytes. Several sizes are measured in sequence.
    #[arg(long, value_delimiter = ',', default_value = "100,1000")]
    pub(crate) value_bytes: Vec<usize>,
    /// Total size of the log after the snapshots, or `due` for the size that triggers each group's next
    /// snapshot with default settings.
    #[arg(long, default_value = "512m", value_parser = Tail::read)]
    pub(crate) tail: Tail,
    /// Number of groups.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub(crate) groups: GroupId,
    /// Load the groups in parallel.
    #[arg(long)]
    pub(crate) parallel: bool,
    /// Directory for the data, on a real disk.
    #[arg(long)]
    pub(crate) dir: Option<PathBuf>,
}

/// The size of the log after the snapshots.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Tail {
    /// This many bytes, divided equally among the groups.
    Bytes(u64),
    /// The size at which a node takes its next snapshot, ignoring writes made while that snapshot is queued.
    Due,
}

impl Tail {
    pub(crate) fn read(text: &str) -> anyhow::Result<Self> {
        if text == "due" { Ok(Self::Due) } else { bytes(text).map(Self::Bytes) }
    }

    /// Returns the limits in bytes and commands for the tail of one of `groups` groups, whose snapshot has
    /// `snapshot_bytes` and `keys` entries.
    pub(crate) fn of_group(self, groups: GroupId, snapshot_bytes: u64, keys: u64) -> (u64, u64) {
        match self {
            Self::Bytes(bytes) => (bytes / u64::from(groups), u64::MAX),
            Self::Due => (snapshot_bytes.max(SNAPSHOT_LOG), SNAPSHOT_CHANGES.max(keys)),
        }
    }
}

/// Arguments of one start.
#[derive(Debug, Args)]
pub(crate) struct OneArguments {
    /// The data directory.
    #[arg(long)]
    pub(crate) data_dir: PathBuf,
    /// Load the groups in parallel.
    #[arg(long)]
    pub(crate) parallel: bool,
}

/// The duration of each startup phase in ms, and how much was loaded.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Phases {
    open_log: f64,
    open_snapshots: f64,
    /// Loading the snapshots into the maps.
    load: f64,
    /// Replaying the log entries that follow the snapshots.
    tail: f64,
    pub(crate) keys: u64,
    /// The number of replayed log entries.
    pub(crate) entries: u64,
}

/// Builds the data directories and measures startup.
pub(crate) fn run(arguments: &StartArguments) -> anyhow::Result<Vec<Table>> {
    let columns = [
        "value_bytes",
        "page_cache",
        "open_log_ms",
        "open_snapshots_ms",
        "load_ms",
        "log_tail_ms",
        "total_ms",
        "keys",
        "tail_entries",
        "log_mib",
        "snapshots_mib",
    ];

    let StartArguments { bytes, tail, groups, .. } = arguments;
    let log = match tail {
        Tail::Bytes(tail) => format!("{:.0} MiB of log", mib(*tail)),
        Tail::Due => "the largest log tail that a node leaves after a snapshot".to_owned(),
    };
    let title = format!("start with {:.0} MiB in {groups} groups and {log}", mib(*bytes));
    let mut table = Table::new(title, columns);

    for &value_bytes in &arguments.value_bytes {
        let dir = scratch(arguments.dir.as_ref())?;
        arguments.build(dir.path(), value_bytes)?;
        let disk = [disk_bytes(&dir.path().join("log"))?, disk_bytes(&dir.path().join("snapshots"))?];
        table.row(row(value_bytes, "warm", &arguments.start(dir.path())?, disk));
        if drop_page_cache() {
            table.row(row(value_bytes, "cold", &arguments.start(dir.path())?, disk));
        }
    }

    Ok(vec![table])
}

fn row(value_bytes: usize, cache: &str, phases: &Phases, disk: [u64; 2]) -> Vec<serde_json::Value> {
    let Phases { open_log, open_snapshots, load, tail, keys, entries } = phases;
    let times = [*open_log, *open_snapshots, *load, *tail];
    let mut cells = vec![json!(value_bytes), json!(cache)];
    cells.extend(times.iter().map(|ms| json!(ms)));
    cells.extend([json!(times.iter().sum::<f64>()), json!(keys), json!(entries)]);
    cells.extend(disk.map(|bytes| json!(mib(bytes))));
    cells
}

impl StartArguments {
    /// Measures one startup in a child process.
    fn start(&self, dir: &Path) -> anyhow::Result<Phases> {
        let dir = dir.display().to_string();
        let args = ["store", "start-one", "--data-dir", &dir];
        let parallel = self.parallel.then_some("--parallel");
        in_child(&args.into_iter().chain(parallel).map(str::to_owned).collect::<Vec<_>>())
    }

    /// Fills the groups, takes their snapshots, and then appends the tail to the log.
    pub(crate) fn build(&self, dir: &Path, value_bytes: usize) -> anyhow::Result<()> {
        let log = open_log(dir)?;
        let store = open_snapshots(dir)?;
        let keys = self.bytes / u64::from(self.groups) / (KEY_BYTES + value_bytes) as u64;
        runtime()?.block_on(async {
            let mut replicas = Vec::new();
            for group in 1..=self.groups {
                let mut replica = Replica::new(group, &log, &store);
                replica.own_all().await?;
                for entry in
                    packed(shuffled(keys, 0).map(|n| set(n, value_bytes, Expiry::Never)), FILL_BATCH, 1)
                {
                    replica.apply(entry).await?;
                }
                let snapshot = replica.snapshot().await?;
                replicas.push((replica, self.tail.of_group(self.groups, snapshot.bytes(), keys)));
            }
            for ((replica, tail), group) in replicas.iter_mut().zip(1..) {
                let commands = (0..).map(|k| set(mix(k ^ mix(group)) % keys, value_bytes, Expiry::Never));
                append(replica, packed(commands, FILL_BATCH, 2), *tail).await?;
            }
            Ok(log.close()?)
        })
    }
}

/// Appends entries until either the byte limit or the command limit is reached.
async fn append(
    replica: &mut Replica,
    mut entries: impl Iterator<Item = CommandBatch>,
    (bytes, commands): (u64, u64),
) -> anyhow::Result<()> {
    let mut appended = 0;
    let mut written = 0;
    while appended < bytes && written < commands {
        let some: Vec<CommandBatch> = entries.by_ref().take(APPENDED_AT_ONCE).collect();
        appended += some.iter().map(|entry| entry.as_bytes().len() as u64).sum::<u64>();
        written += some.iter().map(|entry| entry.len() as u64).sum::<u64>();
        replica.append(some).await?;
    }
    Ok(())
}

/// Measures one startup in this process, and prints its phases as JSON.
pub(crate) fn run_one(arguments: &OneArguments) -> anyhow::Result<()> {
    let (phases, replicas) = measure(arguments)?;
    print_json(&phases)?;
    // Skip freeing millions of keys: it is not part of startup, and the process exits anyway.
    std::mem::forget(replicas);
    Ok(())
}

/// Opens the log and the snapshot store, loads the snapshots and replays the log tail, timing each phase.
pub(crate) fn measure(arguments: &OneArguments) -> anyhow::Result<(Phases, Vec<Replica>)> {
    let dir = &arguments.data_dir;
    let runtime = runtime()?;
    let mut phases = Phases::default();
    let log = timed(&mut phases.open_log, || open_log(dir))?;
    let store = timed(&mut phases.open_snapshots, || open_snapshots(dir))?;
    let replicas = store.groups().into_iter().map(|group| Replica::new(group, &log, &store)).collect();
    let loading = each(replicas, arguments.parallel, Replica::load_snapshot);
    let replicas = timed(&mut phases.load, || runtime.block_on(loading))?;
    // A node's groups replay their logs concurrently.
    let catching_up = each(replicas, true, Replica::catch_up);
    let replicas = timed(&mut phases.tail, || runtime.block_on(catching_up))?;
    phases.keys = replicas.iter().map(|replica| replica.map().read().stats().keys).sum();
    phases.entries = replicas.iter().map(Replica::replayed_entries).sum();
    Ok((phases, replicas))
}

/// Runs `work` on every replica as a task, concurrently or sequentially.
async fn each<W: Future<Output = anyhow::Result<Replica>> + Send + 'static>(
    replicas: Vec<Replica>,
    parallel: bool,
    work: impl Fn(Replica) -> W,
) -> anyhow::Result<Vec<Replica>> {
    let mut running = Vec::new();
    let mut done = Vec::new();
    for replica in replicas {
        let task = tokio::spawn(work(replica));
        if parallel {
            running.push(task);
        } else {
            done.push(task.await??);
        }
    }
    for task in running {
        done.push(task.await??);
    }
    Ok(done)
}

fn timed<T>(ms: &mut f64, work: impl FnOnce() -> T) -> T {
    let start = Instant::now();
    let result = work();
    *ms = start.elapsed().as_secs_f64() * 1000.0;
    result
}
