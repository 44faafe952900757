//! The protocol-independent load generator. [`run`] is the entry point.
//!
//! `prefill` first writes the keys that will be read. `measure` then performs one benchmark run for each
//! requested rate: it starts the load `threads`, in which a `worker` drives each connection. A worker
//! learns from `arrivals` when to send and from `generator` what to send, and reports latencies to its
//! thread's `recorder`.

pub(crate) mod arguments;
mod arrivals;
pub(crate) mod cpu_cost;
mod generator;
mod insert_key_allocator;
pub(crate) mod keys;
mod measure;
pub(crate) mod mix;
mod prefill;
mod progress;
pub(crate) mod recorder;
pub(crate) mod series;
#[cfg(test)]
mod tests;
mod threads;
mod timer;
mod window;
mod worker;
pub(crate) mod zipf;

use std::sync::Arc;

use anyhow::ensure;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use self::arguments::LoadArguments;
use self::generator::Workload;
pub(crate) use self::measure::Measured;
use self::mix::Kind;
use self::progress::Progress;
use crate::driver::Driver;

/// Writes every key first if the workload reads, then runs the load and returns the measurements.
pub(crate) fn run<D: Driver>(driver: &D, load: &LoadArguments) -> anyhow::Result<Vec<Measured>> {
    let mix = load.mix();
    ensure!(
        D::SCANS || !mix.has(Kind::Scan),
        "this protocol does not support range scans, which YCSB workload E requires"
    );
    raise_open_files();
    let progress = Progress::new();
    if mix.reads() && !load.no_fill {
        progress.show("writing the keys that will be read");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(prefill::fill(driver, load.keys))?;
    }
    let choice = Arc::new(Workload::new(mix, load.distribution(), load.keys, load.zipf_theta));
    load.rates().into_iter().map(|rate| measure::measure(driver, load, rate, &choice, &progress)).collect()
}

/// Raises the open file limit to its maximum. If that is too low, connecting fails later.
fn raise_open_files() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
}

/// Converts nanoseconds to microseconds.
pub(crate) fn us(ns: u64) -> f64 {
    ns as f64 / 1000.0
}
