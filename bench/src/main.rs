//! `quorate-bench`: benchmarks a running server (Quorate or another), or the storage layer in process.
//!
//! [`load`] generates load in a closed loop (throughput for a number of clients) or an open loop (latency at
//! a given rate). Each protocol implements [`driver::Driver`], so all share the same load, timing and
//! reports. [`store`] needs no server.

mod driver;
mod http_baseline;
mod load;
mod ratios;
mod report;
mod schedule;
mod store;

use std::io::Write;

use clap::Parser;

use crate::http_baseline::ConstantArguments;
use crate::load::arguments::LoadArguments;
use crate::ratios::RatioArguments;
use crate::store::StoreCommand;

/// Benchmarks a running server, or Quorate's storage layer.
#[derive(Debug, Parser)]
#[command(version)]
enum Arguments {
    /// Generate load against a running server: Quorate, Redis, etcd or memcached.
    Load(Box<LoadArguments>),
    /// Serve a constant response with bare axum, as an HTTP baseline.
    Constant(ConstantArguments),
    /// Compare systems, using the reports of one session.
    Ratios(RatioArguments),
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
        Arguments::Ratios(arguments) => {
            let table = ratios::run(&arguments)?;
            Ok(std::io::stdout().lock().write_all(table.as_bytes())?)
        }
        Arguments::Constant(arguments) => http_baseline::run(&arguments),
        Arguments::Load(load) => report::write(&load, &driver::run(&load)?),
        Arguments::Store { command, json } => store::run(command, json),
    }
}
