//! The background thread that preallocates the next WAL segment and removes old ones, so that the writer
//! does not wait for these file operations. The two communicate through the `Preallocator` (`supply`).
//!
//! To *retire* a segment is to remove it, or to keep it as a spare file for recycling. A *restart* discards
//! the unused files when the log shrinks, and begins again with a small segment. To *overdraw* is to use
//! the disk space that is kept free for a snapshot, for an operation that must not wait, such as a vote.

use std::fmt::Debug;
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;

use crate::disk::DiskFile;
use crate::options::{PREPARE_RETRY, next_segment_bytes};
use crate::preallocate::{Preallocator, PreallocatorState, SegmentSource};
use crate::segment::{Retired, SegmentPool, ZeroFill};

/// Handle to the thread that preallocates and removes segments.
#[derive(Debug)]
pub(crate) struct SegmentThread {
    supply: Arc<Preallocator>,
    segment_bytes: u64,
    thread: Option<JoinHandle<()>>,
}

impl SegmentThread {
    /// Starts the thread. It first preallocates segment `next`, unless that already exists, and calls `wake`
    /// after each attempt.
    pub(crate) fn start(
        supply: Arc<Preallocator>,
        pool: SegmentPool,
        next: u64,
        segment_bytes: u64,
        wake: Box<dyn Fn() + Send>,
    ) -> io::Result<Self> {
        let worker = BackgroundWorker::new(supply.clone(), pool, next, segment_bytes, wake);
        let thread = std::thread::Builder::new().name("wal-segments".into()).spawn(|| worker.run())?;
        Ok(Self { supply, segment_bytes, thread: Some(thread) })
    }
}

impl SegmentSource for SegmentThread {
    fn take(&mut self, segment: u64, bytes: u64, zeros: ZeroFill) -> io::Result<Option<Arc<dyn DiskFile>>> {
        self.supply.take(segment, bytes, zeros, self.segment_bytes)
    }

    fn retire(&mut self, retired: Retired) {
        self.supply.retire(retired);
    }

    fn restart(&mut self, segment: u64) {
        self.supply.restart(segment, self.segment_bytes);
    }

    fn is_full(&self) -> bool {
        self.supply.lacks_space()
    }

    fn overdraw(&mut self) {
        self.supply.overdraw();
    }
}

impl Drop for SegmentThread {
    fn drop(&mut self) {
        self.supply.state.lock().closing = true;
        self.supply.work.notify_one();
        if let Some(thread) = self.thread.take() {
            // `join` fails only if the thread panicked, and the panic hook has reported that.
            let _ = thread.join();
        }
    }
}

/// A segment source for tests and simulation that does its work synchronously, without a thread.
#[cfg(any(test, feature = "simulation"))]
#[derive(Debug)]
pub(crate) struct InlineSource {
    worker: BackgroundWorker,
    segment_bytes: u64,
}

#[cfg(any(test, feature = "simulation"))]
impl InlineSource {
    pub(crate) fn new(supply: Arc<Preallocator>, pool: SegmentPool, next: u64, segment_bytes: u64) -> Self {
        let mut worker = BackgroundWorker::new(supply, pool, next, segment_bytes, Box::new(|| ()));
        worker.run_ready_jobs();
        Self { worker, segment_bytes }
    }
}

#[cfg(any(test, feature = "simulation"))]
impl SegmentSource for InlineSource {
    fn take(&mut self, segment: u64, bytes: u64, zeros: ZeroFill) -> io::Result<Option<Arc<dyn DiskFile>>> {
        let supply = self.worker.supply.clone();
        let taken = supply.take(segment, bytes, zeros, self.segment_bytes)?;
        // Skip the retry delay.
        self.worker.last_attempt = None;
        self.worker.run_ready_jobs();
        if taken.is_some() { Ok(taken) } else { supply.take(segment, bytes, zeros, self.segment_bytes) }
    }

    fn retire(&mut self, retired: Retired) {
        self.worker.supply.retire(retired);
        self.worker.run_ready_jobs();
    }

    fn restart(&mut self, segment: u64) {
        self.worker.supply.restart(segment, self.segment_bytes);
        self.worker.run_ready_jobs();
    }

    fn retry(&mut self) {
        self.worker.last_attempt = None;
        self.worker.run_ready_jobs();
    }

    fn is_full(&self) -> bool {
        self.worker.supply.lacks_space()
    }

    fn overdraw(&mut self) {
        self.worker.supply.overdraw();
    }
}

/// A piece of the thread's work. `Prepare` has a segment's number and its size in bytes. `ApplyLimits`
/// removes surplus spare files. `DiscardUnused` removes all of them for a restart, and the segment `next` too
/// if it is prepared.
enum Job {
    Retire(Retired),
    Prepare(u64, u64),
    ApplyLimits,
    DiscardUnused { next: u64, is_prepared: bool },
}

struct BackgroundWorker {
    supply: Arc<Preallocator>,
    pool: SegmentPool,
    wake: Box<dyn Fn() + Send>,
    /// The number and size of the segment that was last attempted. It is retried only after a delay.
    last_attempt: Option<(u64, u64)>,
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
        supply: Arc<Preallocator>,
        pool: SegmentPool,
        next: u64,
        segment_bytes: u64,
        wake: Box<dyn Fn() + Send>,
    ) -> Self {
        let previous_bytes = supply.state.lock().previous_bytes;
        if supply.state.lock().ready.is_none() {
            supply.request(next, next_segment_bytes(previous_bytes, segment_bytes));
        }
        Self { supply, pool, wake, last_attempt: None, removing: true }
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
            let job = next_job(&mut state, self.last_attempt);
            if job.is_some() || state.closing {
                return job;
            }
            if state.requested.is_none() {
                supply.work.wait(&mut state);
            } else if supply.work.wait_for(&mut state, PREPARE_RETRY).timed_out() {
                self.last_attempt = None;
            }
        }
    }

    #[cfg(any(test, feature = "simulation"))]
    fn run_ready_jobs(&mut self) {
        let supply = self.supply.clone();
        let next = |tried| next_job(&mut supply.state.lock(), tried);
        while let Some(job) = next(self.last_attempt) {
            self.perform(job);
        }
    }

    fn perform(&mut self, job: Job) {
        let state = self.supply.state.lock();
        let zeros = state.zeros;
        self.pool.limits = state.limits;
        if state.may_overdraw {
            self.pool.limits.kept_free_bytes = 0;
        }
        drop(state);

        match job {
            Job::Retire(retired) => self.retire(retired),
            Job::DiscardUnused { next, is_prepared } => {
                self.pool.discard_unused(next, is_prepared);
                self.last_attempt = None;
            }
            Job::ApplyLimits => {
                self.pool.remove_surplus_spares();
                if self.supply.is_at_limit() {
                    self.last_attempt = None;
                }
            }
            Job::Prepare(segment, bytes) => {
                let result = self.pool.prepare(segment, bytes, zeros);
                self.supply.record_attempt(&self.pool, (segment, bytes), result);
                self.last_attempt = Some((segment, bytes));
                (self.wake)();
            }
        }
    }

    fn retire(&mut self, retired: Retired) {
        // The removal may free disk space, so retry preallocation without delay.
        self.last_attempt = None;
        let segment = retired.segment;
        if self.removing
            && let Err(error) = self.pool.retire(retired)
        {
            tracing::warn!(segment, %error, "cannot remove a log segment; old segments accumulate until the node restarts");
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

/// Returns the next job, if any. Removals come first because they free space. Nothing is preallocated once
/// the log is closing.
fn next_job(state: &mut PreallocatorState, last_attempt: Option<(u64, u64)>) -> Option<Job> {
    if let Some((next, bytes)) = state.restart.take() {
        state.requested = Some((next, bytes));
        return Some(Job::DiscardUnused { next, is_prepared: state.ready.take().is_some() });
    }
    let requested = state.requested.filter(|&requested| last_attempt != Some(requested) && !state.closing);
    if std::mem::take(&mut state.has_new_limits) {
        return Some(Job::ApplyLimits);
    }
    let removal = state.retired.pop_front().map(Job::Retire);
    removal.or(requested.map(|(segment, bytes)| Job::Prepare(segment, bytes)))
}
