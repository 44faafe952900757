//! `quorate-bench memory`: measures the resident memory of one node and of one Valkey with the same keys.
//!
//! Both run with default settings and get the same commands. Their memory is measured after a pause, in which
//! they can return what they have freed, and without that of the empty server.

mod cache;
mod values;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::{Args, value_parser};
use quorate_config::units::{size, strict_duration};
use quorate_harness::cluster::{Options, with_cluster};
use quorate_harness::workload::Protocol;
use quorate_harness::{binary, process};
use serde_json::{Value, json};

use self::cache::{Cache, KEY_BYTES, Reading};
use self::values::Values;
use crate::result_table::{self, Table};
use crate::valkey;

const MIB: f64 = (1 << 20) as f64;
/// One key in this many is not deleted.
const KEPT_ONE_IN: u64 = 5;

/// Arguments of `memory`.
#[derive(Debug, Args)]
pub(crate) struct MemoryArguments {
    /// The number of keys. Each has a TTL.
    #[arg(long, default_value_t = 300_000, value_parser = value_parser!(u64).range(100..=1_000_000_000))]
    keys: u64,
    /// The bytes of each generated value.
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u32).range(1..=1 << 20))]
    value_size: u32,
    /// A text file with one value on each line, such as JSON Lines. The keys take the values in turn.
    #[arg(long, value_name = "FILE", conflicts_with = "value_size")]
    values: Option<PathBuf>,
    /// The memory limit of the full cache, which gets twice as much data.
    #[arg(long, value_name = "SIZE", default_value = "64MiB", value_parser = size)]
    memory_max: u64,
    /// The pause before each measurement. A node returns the last of its unused memory when it is idle.
    #[arg(long, value_name = "TIME", default_value = "20s", value_parser = strict_duration)]
    pause: Duration,
    /// The server to measure. `QUORATE_BIN` takes precedence.
    #[arg(long, value_name = "BINARY", default_value = "target/release/quorate")]
    quorate: PathBuf,
    /// The server to compare with.
    #[arg(long, value_name = "BINARY", default_value = "valkey-server")]
    valkey: PathBuf,
    /// Where the servers keep their data. It must be on a real disk.
    #[arg(long, default_value = "/var/tmp")]
    dir: PathBuf,
    /// Print a JSON array instead of tables.
    #[arg(long)]
    json: bool,
}

/// Runs the measurements and prints the tables.
pub(crate) fn run(arguments: &MemoryArguments) -> anyhow::Result<()> {
    let values = match &arguments.values {
        Some(file) => Values::read(file)?,
        None => Values::Generated(arguments.value_size as usize),
    };
    binary::set_default(arguments.quorate.clone());

    let title =
        format!("Resident memory of {}, with values of {} bytes", binary::version()?, values.mean_bytes());
    let columns =
        ["state", "keys", "valkey_keys", "mib", "valkey_mib", "key_bytes", "valkey_key_bytes", "ratio"];
    let mut comparison = Comparison {
        arguments,
        values,
        states: Table::new(title, columns),
        plan: Table::new(
            "The whole process, and the estimate of `quorate plan`",
            ["mib", "planned_mib", "ratio"],
        ),
    };

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(comparison.run(None))?;
    runtime.block_on(comparison.run(Some(arguments.memory_max)))?;
    result_table::print(&[comparison.states, comparison.plan], arguments.json)
}

struct Comparison<'a> {
    arguments: &'a MemoryArguments,
    values: Values,
    states: Table,
    plan: Table,
}

impl Comparison<'_> {
    /// Starts both servers, and measures them with this memory limit or without one.
    async fn run(&mut self, memory_max: Option<u64>) -> anyhow::Result<()> {
        let dir = tempfile::tempdir_in(&self.arguments.dir)?;
        let limit = memory_max.map(|bytes| format!("maxmemory {bytes}\nmaxmemory-policy volatile-lru\n"));
        let (address, valkey) =
            valkey::start(&self.arguments.valkey, dir.path(), &limit.unwrap_or_default()).await?;

        let options = Options {
            groups: Some(1),
            server_defaults: true,
            memory_max,
            timeout: Some(Duration::MAX),
            keep: Some(self.arguments.dir.clone()),
            ..Options::default()
        };
        with_cluster(1, options, async |cluster| {
            let (id, node) = *cluster.endpoints_for(Protocol::Resp).first().context("no node is running")?;
            let quorate = Cache::connect(node, cluster.pid(id)?).await?;
            let mut caches = [quorate, Cache::connect(address, valkey.id()).await?];
            match memory_max {
                Some(bytes) => self.overfill(&mut caches, bytes).await,
                None => self.fill_and_delete(&mut caches).await,
            }
        })
        .await
    }

    async fn fill_and_delete(&mut self, caches: &mut [Cache; 2]) -> anyhow::Result<()> {
        let keys = self.arguments.keys;
        for cache in caches.iter_mut() {
            cache.write(0..keys, &self.values).await?;
        }
        let filled = self.measure("filled", caches).await?;
        self.compare_with_plan(filled).await?;

        for cache in caches.iter_mut() {
            cache.snapshot_under_writes(keys, &self.values).await?;
        }
        self.measure("after a snapshot under writes", caches).await?;

        for cache in caches.iter_mut() {
            cache.delete((0..keys).filter(|number| number % KEPT_ONE_IN != 0)).await?;
        }
        self.measure("after deleting 80 %", caches).await.map(drop)
    }

    async fn overfill(&mut self, caches: &mut [Cache; 2], memory_max: u64) -> anyhow::Result<()> {
        let keys = 2 * memory_max / (KEY_BYTES + self.values.mean_bytes()) as u64;
        for cache in caches.iter_mut() {
            cache.write(0..keys, &self.values).await?;
        }
        self.measure("full cache", caches).await.map(drop)
    }

    /// Adds a row for the present state, and returns Quorate's reading.
    async fn measure(&mut self, state: &str, [quorate, valkey]: &mut [Cache; 2]) -> anyhow::Result<Reading> {
        tokio::time::sleep(self.arguments.pause).await;
        let both = [quorate.measure().await?, valkey.measure().await?];

        let key_bytes = both.map(|reading| reading.grown_bytes as f64 / reading.keys as f64);
        let mut row = vec![json!(state)];
        row.extend(both.map(|reading| json!(reading.keys)));
        row.extend(both.map(|reading| json!(reading.grown_bytes as f64 / MIB)));
        row.extend(key_bytes.map(|bytes| json!(bytes.round() as u64)));
        row.push(json!(key_bytes[0] / key_bytes[1]));
        self.states.row(row);
        Ok(both[0])
    }

    async fn compare_with_plan(&mut self, measured: Reading) -> anyhow::Result<()> {
        let (keys, value_bytes) = (measured.keys, self.values.mean_bytes());
        let command =
            format!("plan --keys {keys} --key-bytes {KEY_BYTES} --value-bytes {value_bytes} --ttl -o json");
        let output = process::run(binary::quorate()?, &command.split(' ').collect::<Vec<_>>()).await?;
        ensure!(output.code == 0, "`quorate {command}` failed: {}", output.stderr);

        let plan: Value = serde_json::from_str(&output.stdout)?;
        let planned = plan["memory_bytes"].as_f64().context("the plan has no memory_bytes")?;
        let resident = measured.resident_bytes as f64;
        self.plan.row(vec![json!(resident / MIB), json!(planned / MIB), json!(planned / resident)]);
        Ok(())
    }
}
