//! A small thread that makes the next segment ahead of time, and removes old ones.

use std::fmt::Debug;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;

use crate::disk::DiskFile;
use crate::options::PREPARE_RETRY;
use crate::segment::{Pool, Retired, Zeros};
use crate::preallocate::{SegmentSource, Supply, SupplyState};

/// The thread that makes and removes segments.
#[derive(Debug)]
pub(crate) struct Background {
    supply: Arc<Supply>,
    segment_bytes: u64,
    thread: Option<JoinHandle<()>>,
}

impl Background {
    /// Starts the thread. It first makes the segment `next`, unless that is ready. It calls `wake` after each
    /// attempt.
    pub(crate) fn start(
        supply: Arc<Supply>,
        pool: Pool,
        next: u64,
        segment_bytes: u64,
        wake: Box<dyn Fn() + Send>,
    ) -> io::Result<Self> {
        let worker = BackgroundWorker::new(supply.clone(), pool, next, segment_bytes, wake);
        let thread = std::thread::Builder::new().name("wal-segments".into()).spawn(|| worker.run())?;
        Ok(Self { supply, segment_bytes, thread: Some(thread) })
    }
}

impl SegmentSource for Background {
    fn take(&mut self, segment: u64, bytes: u64, zeros: Zeros) -> io::Result<Option<Arc<dyn DiskFile>>> {
        self.supply.take(segment, bytes, zeros, self.segment_bytes)
    }

    fn retire(&mut self, retired: Retired) {
        self.supply.retire(retired);
    }

    fn is_full(&self) -> bool {
        self.supply.full.load(Ordering::Acquire)
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        self.supply.state.lock().closing = true;
        self.supply.work.notify_one();
        if let Some(thread) = self.thread.take() {
            // `join` fails only if the thread panicked, and the panic hook has reported that.
            let _ = thread.join();
        }
    }
}

/// A source of segments without a thread, for tests and simulation. Each call does its work at once.
#[cfg(any(test, feature = "simulation"))]
#[derive(Debug)]
pub(crate) struct Inline {
    worker: BackgroundWorker,
    segment_bytes: u64,
}

#[cfg(any(test, feature = "simulation"))]
impl Inline {
    pub(crate) fn new(supply: Arc<Supply>, pool: Pool, next: u64, segment_bytes: u64) -> Self {
        let mut worker = BackgroundWorker::new(supply, pool, next, segment_bytes, Box::new(|| ()));
        worker.work();
        Self { worker, segment_bytes }
    }
}

#[cfg(any(test, feature = "simulation"))]
impl SegmentSource for Inline {
    fn take(&mut self, segment: u64, bytes: u64, zeros: Zeros) -> io::Result<Option<Arc<dyn DiskFile>>> {
        let supply = self.worker.supply.clone();
        let taken = supply.take(segment, bytes, zeros, self.segment_bytes)?;
        // Here the delay between two attempts always counts as over.
        self.worker.tried = None;
        self.worker.work();
        if taken.is_some() { Ok(taken) } else { supply.take(segment, bytes, zeros, self.segment_bytes) }
    }

    fn retire(&mut self, retired: Retired) {
        self.worker.supply.retire(retired);
        self.worker.work();
    }

    fn retry(&mut self) {
        self.worker.tried = None;
        self.worker.work();
    }

    fn is_full(&self) -> bool {
        self.worker.supply.full.load(Ordering::Acquire)
    }
}

enum Job {
    Retire(Retired),
    Prepare(u64, u64),
}

struct BackgroundWorker {
    supply: Arc<Supply>,
    pool: Pool,
    wake: Box<dyn Fn() + Send>,
    /// The segment that was tried last, and its bytes. There is a delay before it is tried again.
    tried: Option<(u64, u64)>,
    /// Whether segments may still be removed. After a failed removal none is removed until the next start, so
    /// that there is never a gap.
    removing: bool,
}

impl Debug for BackgroundWorker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BackgroundWorker").field("pool", &self.pool).finish_non_exhaustive()
    }
}

impl BackgroundWorker {
    fn new(
        supply: Arc<Supply>,
        pool: Pool,
        next: u64,
        segment_bytes: u64,
        wake: Box<dyn Fn() + Send>,
    ) -> Self {
        if supply.state.lock().made.is_none() {
            supply.want(next, segment_bytes);
        }
        Self { supply, pool, wake, tried: None, removing: true }
    }

    fn run(mut self) {
        while let Some(job) = self.wait() {
            self.perform(job);
        }
    }

    /// Waits for the next job. Returns `None` once the log closes.
    fn wait(&mut self) -> Option<Job> {
        let supply = self.supply.clone();
        let mut state = supply.state.lock();
        loop {
            let job = next_job(&mut state, self.tried);
            if job.is_some() || state.closing {
                return job;
            }
            if state.wanted.is_none() {
                supply.work.wait(&mut state);
            } else if supply.work.wait_for(&mut state, PREPARE_RETRY).timed_out() {
                self.tried = None;
            }
        }
    }

    /// Does all jobs that can be done now.
    #[cfg(any(test, feature = "simulation"))]
    fn work(&mut self) {
        let supply = self.supply.clone();
        let next = |tried| next_job(&mut supply.state.lock(), tried);
        while let Some(job) = next(self.tried) {
            self.perform(job);
        }
    }

    fn perform(&mut self, job: Job) {
        match job {
            Job::Retire(retired) => self.retire(retired),
            Job::Prepare(segment, bytes) => {
                let zeros = self.supply.state.lock().zeros;
                let made = self.pool.prepare(segment, bytes, zeros);
                self.supply.note(&self.pool, (segment, bytes), made);
                self.tried = Some((segment, bytes));
                (self.wake)();
            }
        }
    }

    fn retire(&mut self, retired: Retired) {
        // The removal may have freed room.
        self.tried = None;
        let segment = retired.segment;
        if self.removing
            && let Err(error) = self.pool.retire(retired)
        {
            tracing::warn!(segment, %error, "cannot remove a log segment; the disk fills up");
            self.removing = false;
        }
    }
}

impl Drop for BackgroundWorker {
    fn drop(&mut self) {
        self.supply.state.lock().ended = true;
        (self.wake)();
    }
}

/// Returns the next job. Removals come first, because they free room. No segment is made once the log closes.
fn next_job(state: &mut SupplyState, tried: Option<(u64, u64)>) -> Option<Job> {
    let wanted = state.wanted.filter(|&wanted| tried != Some(wanted) && !state.closing);
    let retired = state.retired.pop_front().map(Job::Retire);
    retired.or(wanted.map(|(segment, bytes)| Job::Prepare(segment, bytes)))
}
