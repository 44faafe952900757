//! The `store log` benchmark: durable appends to the write-ahead log.
//!
//! By default it is a closed loop: each appender sends its next entry when the previous one is durable. With
//! `--rate`, entries are scheduled at that total rate and latency is measured from the scheduled time. Groups
//! purge continuously. `--lagging` adds a group that writes once and never purges, which forces compaction.

mod appenders;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use hdrhistogram::Histogram;
use quorate_primitives::GroupId;
use quorate_wal::{SharedLog, WalOptions, WalStats};
use serde_json::json;

use super::os_helpers::{disk_bytes, scratch};
use super::replica::{log_options, runtime};
use super::result_table::{QUANTILES, Table, quantiles};
use super::size::{bytes, mib};
use super::test_data;
use super::timed_disk::{Syncs, TimedDisk};

/// How often disk usage is sampled.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// Arguments of `store log`.
#[derive(Debug, Clone, Args)]
pub(crate) struct LogArguments {
    /// Groups that share the log.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub(crate) groups: GroupId,
    /// Number of appenders, each with one entry in flight.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=4096))]
    pub(crate) appenders: u32,
    /// Entry size in bytes.
    #[arg(long, default_value_t = 116)]
    pub(crate) payload: usize,
    /// How long to measure.
    #[arg(long, default_value = "20s", value_parser = crate::load::arguments::duration)]
    pub(crate) duration: Duration,
    /// Entries each second over all appenders, in an open loop.
    #[arg(long)]
    pub(crate) rate: Option<u64>,
    /// Bytes of entries of one more group, written first and never purged.
    #[arg(long, value_parser = bytes)]
    pub(crate) lagging: Option<u64>,
    /// Segment size in bytes.
    #[arg(long, default_value = "64m", value_parser = bytes)]
    pub(crate) segment_bytes: u64,
    /// Directory for the data, on a real disk.
    #[arg(long)]
    pub(crate) dir: Option<PathBuf>,
}

/// Runs the appenders.
pub(crate) fn run(arguments: &LogArguments) -> anyhow::Result<Vec<Table>> {
    let dir = scratch(arguments.dir.as_ref())?;
    let options = WalOptions { segment_bytes: arguments.segment_bytes, ..log_options() };
    let disk = TimedDisk::lock(dir.path())?;
    let log = SharedLog::open_on(Arc::new(disk.clone()), options)?;
    runtime()?.block_on(async {
        if let Some(lagging) = arguments.lagging {
            fill_lagging(&log, arguments.groups, lagging).await?;
        }
        let before = log.stats();
        // Discard the syncs of the lagging group, so that they are not counted.
        disk.take_syncs()?;
        let mut space = DiskUsage::new(&log, dir.path(), disk_usage_title(&options, arguments.lagging));
        let (latencies, elapsed) = appenders::run(arguments, &log, || space.sample()).await?;
        let after = log.stats();
        let syncs = disk.take_syncs()?;
        log.close()?;
        Ok(vec![summary(arguments, &latencies, elapsed, (&before, &after), &syncs), space.table])
    })
}

/// The log's disk usage, sampled every second.
struct DiskUsage<'a> {
    log: &'a SharedLog,
    dir: &'a Path,
    before: WalStats,
    start: Instant,
    sample_count: u32,
    table: Table,
}

impl<'a> DiskUsage<'a> {
    fn new(log: &'a SharedLog, dir: &'a Path, title: String) -> Self {
        // Live bytes are those of entries that are not purged. Moved bytes are those that compaction copied
        // to free old segments.
        let columns = ["second", "segments", "disk_mib", "live_mib", "moved_mib", "written_mib"];
        let table = Table::new(title, columns);
        Self { log, dir, before: log.stats(), start: Instant::now(), sample_count: 0, table }
    }

    /// Adds a row to the table if it is time for the next sample.
    fn sample(&mut self) -> anyhow::Result<()> {
        if self.start.elapsed() < SAMPLE_INTERVAL * self.sample_count {
            return Ok(());
        }
        let now = self.log.stats();
        let moved = now.relocated_bytes - self.before.relocated_bytes;
        let written = now.written_bytes - self.before.written_bytes;
        let mut cells =
            vec![json!(self.sample_count), json!(now.segments), json!(mib(disk_bytes(self.dir)?))];
        cells.extend([now.live_bytes, moved, written].map(|bytes| json!(mib(bytes))));
        self.table.row(cells);
        self.sample_count += 1;
        Ok(())
    }
}

fn disk_usage_title(options: &WalOptions, lagging: Option<u64>) -> String {
    format!(
        "log disk usage; compaction starts above {} segments of {:.0} MiB; lagging group: {:.0} MiB",
        options.segments_max,
        mib(options.segment_bytes),
        mib(lagging.unwrap_or(0))
    )
}

fn summary(
    arguments: &LogArguments,
    latencies: &Histogram<u64>,
    elapsed: Duration,
    (before, after): (&WalStats, &WalStats),
    syncs: &Syncs,
) -> Table {
    let LogArguments { groups, appenders, payload, rate, .. } = arguments;
    let load = rate.map_or("closed loop".to_owned(), |rate| format!("{rate} entries/s"));
    let title = format!("{appenders} appenders, {groups} groups, {payload} B, {load}");
    let columns = ["what", "count", "per_second"].into_iter().chain(QUANTILES);
    let mut table = Table::new(title, columns.chain(["per_batch", "rotations", "rotation_max_ms"]));
    let per_second = |count: u64| json!(count as f64 / elapsed.as_secs_f64());
    let mut row = |what: &str, times: &Histogram<u64>, rest: [serde_json::Value; 3]| {
        let mut cells = vec![json!(what), json!(times.len()), per_second(times.len())];
        cells.extend(quantiles(times));
        cells.extend(rest);
        table.row(cells);
    };

    // The average number of operations that the log's writer handled in one batch.
    let per_batch =
        (after.operations - before.operations) as f64 / (after.batches - before.batches).max(1) as f64;
    let rotation_ms = syncs.rotation_max.as_secs_f64() * 1000.0;
    row("append", latencies, [json!(per_batch), json!(syncs.rotations), json!(rotation_ms)]);
    row("sync", &syncs.times, [json!(""), json!(""), json!("")]);
    table
}

/// Appends `bytes` of entries to the lagging group, one entry at a time.
async fn fill_lagging(log: &SharedLog, group: GroupId, bytes: u64) -> anyhow::Result<()> {
    let payload = test_data::value(0, 64 << 10);
    for index in 0..bytes.div_ceil(payload.len() as u64) {
        appenders::append(log, group, index, payload.clone(), None).await?.await??;
    }
    Ok(())
}
