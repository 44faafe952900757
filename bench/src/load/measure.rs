//! One benchmark run: connect, warm up, measure, and collect the results. An open loop schedules operations
//! at a fixed rate. In a closed loop, a connection sends its next operations when the previous ones have
//! finished.

use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::arguments::LoadArguments;
use super::cpu_cost::Cost;
use super::generator::Workload;
use super::progress::Progress;
use super::recorder::Recorder;
use super::series::{Sample, Sampler};
use super::threads::LoadThreads;
use super::window::Window;
use crate::driver::Driver;

/// What was measured in one run.
#[derive(Debug)]
pub(crate) struct Measured {
    /// The target rate in operations per second, or `None` in a closed loop.
    pub(crate) rate: Option<u64>,
    /// The length of the measurement window, which follows the warm-up.
    pub(crate) elapsed: Duration,
    /// The combined measurements of all connections.
    pub(crate) recorder: Recorder,
    /// In an open loop, the scheduled operations that never started because no connection was free.
    pub(crate) unsent: u64,
    /// The servers' CPU usage within the measurement window, if `--server-pid` was given.
    pub(crate) cost: Option<Cost>,
    /// The time series.
    pub(crate) series: Vec<Sample>,
}

/// Connects, runs the load and measures it. A `rate` makes it an open loop.
pub(crate) fn measure<D: Driver>(
    driver: &D,
    load: &LoadArguments,
    rate: Option<u64>,
    choice: &Arc<Workload>,
    progress: &Progress,
) -> anyhow::Result<Measured> {
    progress.show("connecting");
    let mut load_threads = LoadThreads::connect(driver, load, rate, choice)?;
    let window = Window::from_now(load.warmup, load.duration);
    progress.show("warming up");
    let cost = (!load.server_pids.is_empty()).then(|| Cost::during(window, load.server_pids.clone()));
    let recorders = load_threads.start(window)?;
    let mut sampler = Sampler::new(window.start, load.interval);
    while !load_threads.ended_by(sampler.next_at()) {
        progress.sample(rate, sampler.sample(&recorders, sampler.next_at())?);
    }
    sampler.sample(&recorders, Instant::now())?;
    let unsent = load_threads.finish()?;
    let mut all = Recorder::new(window, rate.is_some())?;
    for recorder in recorders {
        all.add(recorder.lock().clone())?;
    }
    let cost = cost.map(|cost| cost.join().unwrap_or_else(|panic| resume_unwind(panic))).transpose()?;
    Ok(Measured { rate, cost, elapsed: load.duration, recorder: all, unsent, series: sampler.finish() })
}
