//! The `store map` benchmark: nanoseconds of thread CPU time per map operation, which is little affected by
//! other load on the machine. Writes go through [`TtlMap::apply`], in pre-encoded entries of one or many
//! commands, and reads through [`TtlMap::get`].

use std::time::Duration;

use clap::Args;
use quorate_state::command::{Command, CommandBatch, Expiry};
use quorate_state::map::{Lookup, TtlMap};
use rustix::time::{ClockId, clock_gettime};
use serde_json::json;

use super::result_table::Table;
use super::test_data::{FILL_BATCH, apply, delete, key, mix, packed, set, shuffled};

/// Commands in the larger entries.
const LARGE_BATCH: u64 = 64;
/// How many times each measurement is repeated. The median and the best time are reported.
const ROUNDS: usize = 5;

/// Arguments of `store map`.
#[derive(Debug, Args)]
pub(crate) struct MapArguments {
    /// Keys in the map.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) keys: u64,
    /// Value size in bytes.
    #[arg(long, default_value_t = 100)]
    pub(crate) value_bytes: usize,
    /// Operations in each repetition of a measurement.
    #[arg(long, default_value_t = 200_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) operations: u64,
    /// Give every key a long TTL.
    #[arg(long)]
    pub(crate) ttl: bool,
}

/// Measures all operations.
pub(crate) fn run(arguments: &MapArguments) -> anyhow::Result<Vec<Table>> {
    let MapArguments { keys, value_bytes, .. } = arguments;
    let mut map = TtlMap::owning_all();
    apply(&mut map, packed(shuffled(*keys, 0).map(|n| arguments.set(n)), FILL_BATCH, 1))?;
    let title = format!("ns of CPU for one operation, {keys} keys, {value_bytes} B values");
    let mut table = Table::new(title, ["operation", "batch", "median_ns", "best_ns"]);
    table.row(row("get", 1, arguments.rounds(|round| arguments.get(&map, round))?));
    for batch in [1, LARGE_BATCH] {
        let mut inserts = Vec::new();
        let mut overwrites = Vec::new();
        let mut deletes = Vec::new();
        for round in 0..ROUNDS as u64 {
            let new = *keys..*keys + arguments.operations;
            inserts.push(arguments.change(&mut map, batch, new.clone().map(|n| arguments.set(n)))?);
            let old = new.clone().map(|n| arguments.set(mix(n ^ round) % keys));
            overwrites.push(arguments.change(&mut map, batch, old)?);
            deletes.push(arguments.change(&mut map, batch, new.map(delete))?);
        }
        for (name, times) in [("insert", inserts), ("overwrite", overwrites), ("delete", deletes)] {
            table.row(row(name, batch, times));
        }
    }
    Ok(vec![table])
}

impl MapArguments {
    fn set(&self, n: u64) -> Command {
        // One to two hours, so that no key expires.
        let expiry = if self.ttl { Expiry::AfterMs(3_600_000 + mix(n) % 3_600_000) } else { Expiry::Never };
        set(n, self.value_bytes, expiry)
    }

    fn rounds(&self, one: impl Fn(u64) -> anyhow::Result<f64>) -> anyhow::Result<Vec<f64>> {
        (0..ROUNDS as u64).map(one).collect()
    }

    fn get(&self, map: &TtlMap, round: u64) -> anyhow::Result<f64> {
        let keys: Vec<_> = (0..self.operations).map(|n| key(mix(n ^ mix(round)) % self.keys)).collect();
        let start = cpu_time();
        let found = keys.iter().filter(|key| matches!(map.get(key), Lookup::Hit(_))).count();
        let elapsed = cpu_time() - start;
        anyhow::ensure!(found == keys.len(), "{} of {} keys are missing", keys.len() - found, keys.len());
        Ok(elapsed.as_nanos() as f64 / self.operations as f64)
    }

    /// Applies the commands in entries of `batch` commands, and returns the CPU time per command in ns.
    fn change(
        &self,
        map: &mut TtlMap,
        batch: u64,
        commands: impl Iterator<Item = Command>,
    ) -> anyhow::Result<f64> {
        let entries: Vec<CommandBatch> = packed(commands, batch, 1).collect();
        let start = cpu_time();
        for entry in &entries {
            map.apply(entry)?;
        }
        Ok((cpu_time() - start).as_nanos() as f64 / self.operations as f64)
    }
}

/// CPU time this thread has used.
pub(super) fn cpu_time() -> Duration {
    let used = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(used.tv_sec as u64, used.tv_nsec as u32)
}

fn row(name: &str, batch: u64, mut times: Vec<f64>) -> Vec<serde_json::Value> {
    times.sort_by(f64::total_cmp);
    vec![json!(name), json!(batch), json!(times[times.len() / 2]), json!(times[0])]
}
