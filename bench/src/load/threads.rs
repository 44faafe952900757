//! The load threads of one benchmark run, each with its own runtime, connections and recorder of latencies.
//! All threads connect first, and then start at once, so that connecting is not measured.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Instant;

use anyhow::{Context, anyhow};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use super::arguments::LoadArguments;
use super::arrivals::Arrivals;
use super::generator::{Chooser, Workload};
use super::recorder::Recorder;
use super::window::Window;
use super::worker::Worker;
use crate::driver::Driver;

/// The maximum number of connections that each thread opens concurrently.
const CONNECTING_MAX: usize = 128;

/// The start signal that a thread receives once all threads are connected.
#[derive(Debug)]
struct Start {
    /// The times of the warm-up and of the measurement.
    window: Window,
    recorder: Arc<Mutex<Recorder>>,
}

/// The threads of a run.
#[derive(Debug)]
pub(crate) struct LoadThreads {
    /// Each thread returns the number of its scheduled operations that never started.
    threads: Vec<JoinHandle<anyhow::Result<u64>>>,
    starts: Vec<oneshot::Sender<Start>>,
    /// Whether the load is an open loop, which schedules operations at a fixed rate regardless of replies.
    open: bool,
    /// Closed when all threads have ended.
    running: Receiver<()>,
}

impl LoadThreads {
    /// Starts the threads and waits until all their connections are open.
    pub(crate) fn connect<D: Driver>(
        driver: &D,
        load: &LoadArguments,
        rate: Option<u64>,
        choice: &Arc<Workload>,
    ) -> anyhow::Result<Self> {
        let (ready, connected) = channel();
        let (run, running) = channel();
        let mut load_threads =
            Self { threads: Vec::new(), starts: Vec::new(), open: rate.is_some(), running };
        for thread in 0..load.threads {
            let (start, started) = oneshot::channel();
            let member = LoadThread {
                driver: driver.clone(),
                choice: choice.clone(),
                connections: (thread..load.connections).step_by(load.threads as usize).collect(),
                pipeline: load.pipeline,
                seed: load.seed,
                rate: rate.map(|rate| share(rate, load.threads, thread)),
            };
            load_threads.threads.push(std::thread::spawn(member.thread(ready.clone(), run.clone(), started)));
            load_threads.starts.push(start);
        }
        drop((ready, run));
        // A thread that cannot connect exits without signalling.
        let all = load_threads.threads.len();
        if connected.iter().count() == all { Ok(load_threads) } else { Err(load_threads.failure()) }
    }

    /// Starts all threads, and returns their recorders.
    pub(crate) fn start(&mut self, window: Window) -> anyhow::Result<Vec<Arc<Mutex<Recorder>>>> {
        let mut recorders = Vec::new();
        for start in self.starts.drain(..) {
            let recorder = Arc::new(Mutex::new(Recorder::new(window, self.open)?));
            recorders.push(recorder.clone());
            // A thread that has exited reports its error in `finish`.
            let _ = start.send(Start { window, recorder });
        }
        Ok(recorders)
    }

    /// Waits until `at` or until all threads have exited. Returns whether they have.
    pub(crate) fn ended_by(&self, at: Instant) -> bool {
        let wait = at.saturating_duration_since(Instant::now());
        matches!(self.running.recv_timeout(wait), Err(RecvTimeoutError::Disconnected))
    }

    /// Joins the threads. Returns the number of scheduled operations that never started.
    pub(crate) fn finish(self) -> anyhow::Result<u64> {
        self.threads.into_iter().map(joined).sum()
    }

    /// Stops all threads after one of them could not connect, and returns that thread's error.
    fn failure(self) -> anyhow::Error {
        drop(self.starts);
        let ends = self.threads.into_iter().map(joined);
        ends.filter_map(Result::err).next().unwrap_or_else(|| anyhow!("a thread ended early"))
    }
}

fn joined(thread: JoinHandle<anyhow::Result<u64>>) -> anyhow::Result<u64> {
    thread.join().map_err(|_| anyhow!("a thread of the load ended early"))?
}

/// Returns share `number` of `total`, divided into `parts` shares that differ by at most one.
fn share(total: u64, parts: u64, number: u64) -> u64 {
    total / parts + u64::from(number < total % parts)
}

/// One thread's share of the load.
struct LoadThread<D> {
    driver: D,
    /// The operation mix and the key distribution.
    choice: Arc<Workload>,
    /// The numbers of this thread's connections.
    connections: Vec<u64>,
    pipeline: u64,
    seed: u64,
    /// This thread's operations per second, or `None` to send as fast as the replies allow.
    rate: Option<u64>,
}

impl<D: Driver> LoadThread<D> {
    /// Returns the thread's body. It signals `ready` once connected, and drops `run` when it exits.
    fn thread(
        self,
        ready: Sender<()>,
        run: Sender<()>,
        started: oneshot::Receiver<Start>,
    ) -> impl FnOnce() -> anyhow::Result<u64> {
        move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let ended = runtime.block_on(self.run(ready, started));
            drop(run);
            ended
        }
    }

    async fn run(self, ready: Sender<()>, started: oneshot::Receiver<Start>) -> anyhow::Result<u64> {
        let connect = |index| {
            let driver = self.driver.clone();
            async move { anyhow::Ok((index, driver.connect(index).await?)) }
        };
        let connecting = stream::iter(self.connections.clone()).map(connect).buffer_unordered(CONNECTING_MAX);
        let connections: Vec<_> = connecting.try_collect().await.context("open the connections")?;

        ready.send(())?;
        drop(ready);
        // The start signal never comes if another thread could not connect.
        let Ok(Start { window, recorder }) = started.await else { return Ok(0) };

        let arrivals = Arc::new(Arrivals::new(window, self.rate)?);
        let mut workers = JoinSet::new();
        for (index, connection) in connections {
            let worker = Worker {
                driver: self.driver.clone(),
                index,
                connection: Some(connection),
                chooser: Chooser::new(self.choice.clone(), self.seed.wrapping_add(index)),
                pipeline: self.pipeline,
                arrivals: arrivals.clone(),
                recorder: recorder.clone(),
            };
            workers.spawn(worker.run());
        }

        while let Some(ended) = workers.join_next().await {
            ended.context("a connection's task ended early")??;
        }
        Ok(arrivals.unstarted().await)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_add_up() {
        for (total, parts) in [(10, 3), (2, 2), (100, 7)] {
            assert_eq!((0..parts).map(|number| share(total, parts, number)).sum::<u64>(), total);
        }
    }
}
