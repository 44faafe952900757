//! The `store snapshot` benchmark: how long taking a snapshot pauses the replica, and its effect on write
//! latency, memory and disk usage.
//!
//! The benchmark uses a node's real map, log (with fsync) and snapshot store. Writes arrive at a fixed rate
//! (open loop), and latency is measured from their scheduled time.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use quorate_snapshots::StoredSnapshot;
use quorate_state::command::{Command, Expiry};
use serde_json::{Value, json};

use super::os_helpers::{MemoryPeak, disk_bytes, resident_bytes, scratch};
use super::replica::{Replica, build, open_log, open_snapshots, runtime};
use super::result_table::{QUANTILES, Table, quantiles};
use super::size::mib;
use super::test_data::{FILL_BATCH, KEY_BYTES, mix, packed, set, shuffled};
use super::write_loop::{Driver, Samples};

/// Arguments of `store snapshot`.
#[derive(Debug, Args)]
pub(crate) struct SnapshotArguments {
    /// Keys in the map.
    #[arg(long, default_value_t = 5_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) keys: u64,
    /// Value size in bytes.
    #[arg(long, default_value_t = 100)]
    pub(crate) value_bytes: usize,
    /// Writes per second. One snapshot is taken at each rate.
    #[arg(long, value_delimiter = ',', default_value = "2000,10000,10000")]
    pub(crate) rate: Vec<u64>,
    /// How long writes are measured before each snapshot.
    #[arg(long, default_value = "5s", value_parser = crate::load::arguments::duration)]
    pub(crate) before: Duration,
    /// Directory for the data, on a real disk.
    #[arg(long)]
    pub(crate) dir: Option<PathBuf>,
}

/// The cost of one snapshot, apart from write latency.
struct SnapshotCost {
    /// How long the replica stood still while it took a copy-on-write view of its map.
    pause: Duration,
    /// How long writing the snapshot took, including the pause.
    build: Duration,
    /// Memory usage at the start and at the peak, in bytes.
    memory: (u64, u64),
    stored: StoredSnapshot,
}

/// Fills a map and takes a snapshot at each rate.
pub(crate) fn run(arguments: &SnapshotArguments) -> anyhow::Result<Vec<Table>> {
    let dir = scratch(arguments.dir.as_ref())?;
    let runtime = runtime()?;
    let log = open_log(dir.path())?;
    let store = open_snapshots(dir.path())?;
    let mut replica = Replica::new(0, &log, &store);
    let snapshot_dir = dir.path().join("snapshots");
    let (mut writes, mut costs) = tables(arguments);

    runtime.block_on(async {
        for entry in packed(shuffled(arguments.keys, 0).map(|n| arguments.set(n)), FILL_BATCH, 0) {
            replica.apply(entry).await?;
        }

        for (nth, &rate) in (1..).zip(&arguments.rate) {
            let zero = Instant::now();
            let mut driver = Driver::new(zero, rate, |k| arguments.set(mix(k ^ mix(nth)) % arguments.keys));
            let disk_before = disk_bytes(&snapshot_dir)?;
            let before = driver.run(&mut replica, arguments.before).await?;
            let (cost, during) = snapshot_under_load(&mut driver, &mut replica).await?;

            add_writes(&mut writes, rate, "before", &before);
            add_writes(&mut writes, rate, "during", &during);
            costs.row(arguments.cost(rate, &cost, &during, disk_before, &snapshot_dir)?);
            replica.purge().await?;
        }
        anyhow::Ok(())
    })?;

    Ok(vec![writes, costs])
}

fn tables(arguments: &SnapshotArguments) -> (Table, Table) {
    let SnapshotArguments { keys, value_bytes, .. } = arguments;
    let columns = ["rate", "when", "writes", "seconds"].into_iter().chain(QUANTILES).chain(["apply_max_us"]);
    let writes =
        Table::new(format!("writes around a snapshot, {keys} keys, {value_bytes} B values"), columns);

    // `raw` is the size before compression, and `ratio` the compression ratio. `written` counts the keys
    // and values that were written meanwhile, and `extra` is the peak growth of memory.
    let columns = [
        "rate",
        "pause_ms",
        "build_s",
        "raw_mib",
        "raw_mib/s",
        "ratio",
        "stored_mib",
        "read_mib/s",
        "written_mib",
        "extra_mib",
        "disk_before_mib",
        "disk_after_mib",
    ];
    (writes, Table::new("snapshots, one after the other in one store", columns))
}

/// Takes a snapshot while writes continue.
async fn snapshot_under_load<F: FnMut(u64) -> Command>(
    driver: &mut Driver<F>,
    replica: &mut Replica,
) -> anyhow::Result<(SnapshotCost, Samples)> {
    let memory_before = resident_bytes()?;
    let peak = MemoryPeak::watch();
    let mut samples = Samples::new()?;
    let (builder, pause) = replica.freeze().await;
    let building = tokio::spawn(build(builder));
    while !building.is_finished() {
        driver.step(replica, &mut samples).await?;
    }
    let build = samples.elapsed();
    let stored = building.await??;
    Ok((SnapshotCost { pause, build, memory: (memory_before, peak.finish()?), stored }, samples))
}

fn add_writes(table: &mut Table, rate: u64, when: &str, samples: &Samples) {
    let mut cells = vec![json!(rate), json!(when), json!(samples.writes.len()), json!(samples.seconds())];
    cells.extend(quantiles(&samples.writes));
    cells.push(json!(samples.applies.max()));
    table.row(cells);
}

impl SnapshotArguments {
    fn set(&self, n: u64) -> Command {
        set(n, self.value_bytes, Expiry::Never)
    }

    fn cost(
        &self,
        rate: u64,
        cost: &SnapshotCost,
        during: &Samples,
        disk_before: u64,
        snapshot_dir: &Path,
    ) -> anyhow::Result<Vec<Value>> {
        let (raw, read) = read_back(&cost.stored)?;
        let (before, peak) = cost.memory;
        let written = during.writes.len() * (KEY_BYTES + self.value_bytes) as u64;
        Ok(vec![
            json!(rate),
            json!(cost.pause.as_secs_f64() * 1000.0),
            json!(cost.build.as_secs_f64()),
            json!(mib(raw)),
            json!(mib(raw) / cost.build.as_secs_f64()),
            json!(raw as f64 / cost.stored.bytes() as f64),
            json!(mib(cost.stored.bytes())),
            json!(mib(raw) / read.as_secs_f64()),
            json!(mib(written)),
            json!(mib(peak.saturating_sub(before))),
            json!(mib(disk_before)),
            json!(mib(disk_bytes(snapshot_dir)?)),
        ])
    }
}

/// Bytes of all chunks before compression, and how long reading them takes.
fn read_back(stored: &StoredSnapshot) -> anyhow::Result<(u64, Duration)> {
    let start = Instant::now();
    let mut raw = 0;
    for chunk in 0..stored.chunks() {
        raw += stored.read_chunk(chunk)?.len() as u64;
    }
    Ok((raw, start.elapsed()))
}
