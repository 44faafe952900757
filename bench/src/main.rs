//! `quorate-bench`: benchmarks a running server (Quorate or another), or the storage layer in process.
//!
//! [`load`] generates load in a closed loop (throughput for a number of clients) or an open loop (latency at
//! a given rate). Each protocol implements [`driver::Driver`], so all share the same load, timing and
//! reports. [`replay`] measures the hit ratio of a cache. [`sweep`] compares every feature with
//! Valkey, and [`memory`] the memory for each key. [`store`] needs no server.

mod driver;
mod load;
mod memory;
mod replay;
mod report;
mod result_table;
mod schedule;
mod store;
mod sweep;
mod test_data;
mod valkey;

use clap::Parser;
// Only `benches/` uses them, which `cargo test` does not build, so Cargo would report them as unused.
#[cfg(test)]
use {divan as _, quorate_node as _};

use crate::load::arguments::LoadArguments;
use crate::memory::MemoryArguments;
use crate::replay::ReplayArguments;
use crate::store::StoreCommand;
use crate::sweep::SweepArguments;

/// Benchmarks a running server, or Quorate's storage layer.
#[derive(Debug, Parser)]
#[command(version)]
enum Arguments {
    /// Generate load against a running server: Quorate, Redis or etcd.
    Load(Box<LoadArguments>),
    /// Compare the resident memory for each key with Valkey, on servers that it starts.
    Memory(MemoryArguments),
    /// Measure the hit ratio of a running server: Quorate, Valkey or Redis.
    Replay(ReplayArguments),
    /// Compare the cost of every feature with Valkey, on servers that it starts.
    Sweep(SweepArguments),
    /// Benchmark the storage layer in process, without a cluster.
    Store {
        #[command(subcommand)]
        command: StoreCommand,
        /// Print a JSON array instead of tables.
        #[arg(long, global = true)]
        json: bool,
    },
}

fn main() -> anyhow::Result<()> {
    match Arguments::parse() {
        Arguments::Load(load) => report::write(&load, &driver::run(&load)?),
        Arguments::Memory(arguments) => memory::run(&arguments),
        Arguments::Replay(arguments) => replay::run(&arguments),
        Arguments::Sweep(arguments) => sweep::run(&arguments),
        Arguments::Store { command, json } => store::run(command, json),
    }
}
