//! Time slices for computations of any length, such as a read of a huge collection, so that they share the
//! CPUs and can be cancelled.
//!
//! Each computation (a *job*) has its own thread, but runs only while it has one of the CPU permits of
//! [`compute`]. The code of the collections reports its progress to `count_steps`, where a *step* is about
//! one lookup. After a fixed number of steps the slice ends, and the job queues for a permit again, which
//! gives round-robin scheduling.

use std::cell::{Cell, RefCell};
use std::panic::resume_unwind;
use std::sync::LazyLock;

use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};
use tokio::task::spawn_blocking;

use super::{FreeOnDrop, THREADS, compute, compute_threads, outcome, runs_inline};
use crate::limits::{SHORT_JOB_SLICES, SLICE_STEPS, SLICED_JOBS_MAX};

/// One permit for each job in progress, which limits the number of their threads.
static JOBS: Semaphore = Semaphore::const_new(SLICED_JOBS_MAX);
/// One permit for each job that continues beyond `SHORT_JOB_SLICES` slices. This limits the memory of long
/// jobs.
static LONG_JOBS: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(2 * compute_threads()));

thread_local! {
    /// The steps that remain of the current slice, or 0 if the thread runs no job.
    static STEPS_LEFT: Cell<u32> = const { Cell::new(0) };
    static JOB: RefCell<Option<Job>> = const { RefCell::new(None) };
}

struct Job {
    runtime: Handle,
    /// Closes when the caller no longer waits for the result.
    caller: oneshot::Sender<()>,
    /// The number of slices that the job has completed.
    slices: u32,
    /// The CPU permit, which the job gives up between slices.
    thread_permit: Option<SemaphorePermit<'static>>,
    /// The permit of `LONG_JOBS`, which a long job keeps until it ends.
    long_permit: Option<SemaphorePermit<'static>>,
}

/// Ends the job of this thread when dropped, even by a panic.
struct JobGuard;

impl Drop for JobGuard {
    fn drop(&mut self) {
        STEPS_LEFT.set(0);
        JOB.take();
    }
}

/// Like [`compute`], for work on collections that may take long. If this future is dropped, the work unwinds
/// at the end of its slice, so it must change nothing that it does not own.
///
/// # Panics
/// If the work panics.
pub async fn compute_sliced<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    if runs_inline() {
        // A simulation runs the work on the calling thread, without slices.
        return compute(work).await;
    }
    let work = FreeOnDrop(Some(work));
    let job_permit = JOBS.acquire().await.ok();
    let (caller, _waiting) = oneshot::channel();
    let thread_permit = THREADS.acquire().await.ok();
    let job = Job { runtime: Handle::current(), caller, slices: 0, thread_permit, long_permit: None };
    let done = spawn_blocking(move || {
        let _guards = (job_permit, JobGuard);
        JOB.set(Some(job));
        STEPS_LEFT.set(SLICE_STEPS);
        FreeOnDrop(Some(work.into_inner()()))
    });
    outcome(done.await).await
}

/// Counts work towards the slice of this thread's job. It has no effect outside [`compute_sliced`].
#[inline]
pub fn count_steps(steps: u32) {
    match STEPS_LEFT.get() {
        0 => {}
        left if left > steps => STEPS_LEFT.set(left - steps),
        _ => end_slice(),
    }
}

#[cold]
fn end_slice() {
    if JOB.with_borrow_mut(|job| job.as_mut().is_some_and(Job::await_next_slice)) {
        STEPS_LEFT.set(SLICE_STEPS);
    } else {
        STEPS_LEFT.set(0);
        // Unwind to cancel the job. `resume_unwind` skips the panic hook, so the cancellation is not logged
        // or counted as a panic.
        resume_unwind(Box::new("the job was cancelled"));
    }
}

impl Job {
    /// Blocks until the job may continue. Returns `false` if it is cancelled.
    fn await_next_slice(&mut self) -> bool {
        self.thread_permit = None;
        self.slices += 1;
        let permits = async {
            if self.slices == SHORT_JOB_SLICES {
                self.long_permit = LONG_JOBS.acquire().await.ok();
            }
            self.thread_permit = THREADS.acquire().await.ok();
        };
        self.runtime.block_on(async {
            tokio::select! {
                biased;
                () = self.caller.closed() => false,
                () = permits => true,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn endless_jobs_delay_no_short_one_and_end_when_they_are_cancelled() {
        let mut endless = Vec::new();
        let mut ends = Vec::new();

        // Start more jobs than there are CPU permits. Each job owns the sender of a channel, so the channel
        // closes when the job ends.
        for _ in 0..3 * compute_threads() {
            let ((started_tx, started), (running, end)) = (oneshot::channel(), oneshot::channel::<()>());
            endless.push(tokio::spawn(compute_sliced(move || {
                let _running = running;
                started_tx.send(()).unwrap();
                loop {
                    count_steps(1);
                }
            })));
            started.await.unwrap();
            ends.push(end);
        }
        assert_eq!(compute(|| 1).await, 1);
        compute_sliced(|| count_steps(2 * SLICE_STEPS)).await;
        for task in &endless {
            task.abort();
        }
        for end in ends {
            assert!(end.await.is_err());
        }
    }
}
