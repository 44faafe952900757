//! The threads on which scripts run, so that none can hold up the node.
//!
//! A panic fails the work that caused it. The thread continues with the next work.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::OnceLock;
use std::thread::{Builder, available_parallelism};

use crossbeam_channel::{Receiver, Sender, unbounded};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

/// The stack of a thread, in bytes. Patterns in patterns need most of it.
const STACK_BYTES: usize = 8 << 20;

type ThreadWork = Box<dyn FnOnce() + Send>;

/// One thread for each processor. They begin with the first work, and end with this value. Each client waits for its
/// work, so there is no more of it than there are clients.
#[derive(Debug, Default)]
pub(super) struct Threads(OnceLock<Sender<ThreadWork>>);

/// The reason why work has no result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WorkerError {
    /// The work panicked.
    Panicked,
    /// The deadline passed. Work that has started still runs to its end, and its result is discarded.
    TimedOut,
    /// No thread is running.
    NoThreads,
}

impl Threads {
    /// Runs `work` on one of the threads and returns its result.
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
        self.0.get_or_init(begin).send(work).map_err(|_| WorkerError::NoThreads)?;
        let result = timeout_at(deadline, result).await.map_err(|_| WorkerError::TimedOut)?;
        result.map_err(|_| WorkerError::Panicked)
    }
}

fn begin() -> Sender<ThreadWork> {
    let (sender, receiver) = unbounded();
    let threads = available_parallelism().map_or(1, usize::from);
    for _ in 0..threads {
        if let Err(error) = begin_one(receiver.clone()) {
            tracing::error!(%error, "a thread for scripts cannot begin");
        }
    }
    sender
}

fn begin_one(receiver: Receiver<ThreadWork>) -> io::Result<()> {
    Builder::new().name("script".to_owned()).stack_size(STACK_BYTES).spawn(move || {
        while let Ok(work) = receiver.recv() {
            // The work owns all the state that it changes, and a panic drops that state. The panic hook has
            // logged and counted the panic.
            drop(catch_unwind(AssertUnwindSafe(work)));
        }
    })?;
    Ok(())
}
