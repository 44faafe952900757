//! The worker thread pool for scripts, which keeps them from blocking the async runtime.
//!
//! A panic fails only the task that caused it. The thread continues with the next task.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::OnceLock;
use std::thread::{Builder, available_parallelism};

use crossbeam_channel::{Receiver, Sender, TrySendError, bounded};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::limits::SCRIPT_TASKS_QUEUED_MAX;

/// The stack size of a worker, in bytes. Nested pattern matching needs most of it.
const STACK_BYTES: usize = 8 << 20;

type ThreadWork = Box<dyn FnOnce() + Send>;

/// One thread per CPU. The threads start on first use and stop when the pool is dropped.
#[derive(Debug, Default)]
pub(super) struct WorkerPool(OnceLock<Sender<ThreadWork>>);

/// The reason why a task on the script worker pool returned no result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WorkerError {
    Panicked,
    /// The deadline passed. Work that has started still runs to its end, and its result is discarded.
    TimedOut,
    QueueFull,
    NoThreads,
}

impl WorkerPool {
    pub(super) async fn run<T: Send + 'static>(
        &self,
        deadline: Instant,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, WorkerError> {
        let (done, result) = oneshot::channel();
        let work = Box::new(move || {
            if !done.is_closed() {
                drop(done.send(work()));
            }
        });
        self.0.get_or_init(spawn_workers).try_send(work).map_err(|error| match error {
            TrySendError::Full(_) => WorkerError::QueueFull,
            TrySendError::Disconnected(_) => WorkerError::NoThreads,
        })?;
        let result = timeout_at(deadline, result).await.map_err(|_| WorkerError::TimedOut)?;
        result.map_err(|_| WorkerError::Panicked)
    }
}

fn spawn_workers() -> Sender<ThreadWork> {
    let (sender, receiver) = bounded(SCRIPT_TASKS_QUEUED_MAX);
    let threads = available_parallelism().map_or(1, usize::from);
    for _ in 0..threads {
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
