//! The worker thread pool for scripts, which keeps them from blocking the async runtime.
//!
//! A panic fails only the task that caused it. The thread continues with the next task.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::OnceLock;
use std::thread::Builder;

use crossbeam_channel::{Receiver, Sender, unbounded};
use quorate_base::blocking::{self, cores};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::{Instant, timeout_at};

use crate::limits::SCRIPT_THREADS_PER_CORE;
use crate::session::Session;
use crate::shares::PermitShares;

/// The stack size of a worker, in bytes. Nested pattern matching needs most of it.
const STACK_BYTES: usize = 8 << 20;

type ThreadWork = Box<dyn FnOnce() + Send>;

/// The worker threads. They start on first use, and stop when the pool is dropped.
#[derive(Debug)]
pub(super) struct WorkerPool {
    queue: OnceLock<Sender<ThreadWork>>,
    /// One thread per CPU for each owner. Further work waits here, so the queue is short.
    shares: PermitShares<Owner>,
}

impl Default for WorkerPool {
    fn default() -> Self {
        Self { queue: OnceLock::new(), shares: PermitShares::new(cores()) }
    }
}

/// The clients that have one share of the pool in common.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Owner {
    /// The user's [share](quorate_auth::User::share).
    pub(super) user: String,
    /// Whether the work is a command on large values, which may run far longer than a script.
    pub(super) is_long: bool,
}

impl Owner {
    pub(super) fn of(session: &Session) -> Self {
        Self { user: session.share(), is_long: false }
    }
}

/// The reason why a task on the script worker pool returned no result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WorkerError {
    Panicked,
    /// The deadline passed. Work that has started still runs to its end, and its result is discarded.
    TimedOut,
    NoThreads,
}

impl WorkerPool {
    /// Runs work on a thread. Also returns the owner's share of that thread, which the caller may keep for a
    /// while.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        owner: Owner,
        deadline: Instant,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<(T, OwnedSemaphorePermit), WorkerError> {
        let run = async {
            let share = self.shares.acquire(owner).await;
            let (done, result) = oneshot::channel();
            let work = Box::new(move || {
                if !done.is_closed() {
                    drop(done.send((work(), share)));
                }
            });
            if blocking::runs_inline() {
                // A simulation has one thread, so its scripts cannot wait for a key that they have not
                // declared.
                blocking::spawn(work);
            } else {
                self.queue.get_or_init(spawn_workers).send(work).map_err(|_| WorkerError::NoThreads)?;
            }
            result.await.map_err(|_| WorkerError::Panicked)
        };
        timeout_at(deadline, run).await.map_err(|_| WorkerError::TimedOut)?
    }
}

fn spawn_workers() -> Sender<ThreadWork> {
    let (sender, receiver) = unbounded();
    for _ in 0..SCRIPT_THREADS_PER_CORE * cores() {
        if let Err(error) = spawn_worker(receiver.clone()) {
            tracing::error!(%error, "failed to spawn a script worker thread");
        }
    }
    sender
}

fn spawn_worker(receiver: Receiver<ThreadWork>) -> io::Result<()> {
    Builder::new().name("script".to_owned()).stack_size(STACK_BYTES).spawn(move || {
        while let Ok(work) = receiver.recv() {
            // The work owns all the state that it changes, and a panic drops that state. The panic hook has
            // logged and counted the panic.
            drop(catch_unwind(AssertUnwindSafe(work)));
        }
    })?;
    Ok(())
}
