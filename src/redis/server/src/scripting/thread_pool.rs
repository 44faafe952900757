//! The worker thread pool for scripts, which keeps them from blocking the async runtime.
//!
//! Threads are divided among *owners*: a user's scripts are one owner, and its commands on large values are
//! another. Work needs a *share*, the right to use one thread, and each owner has one share per CPU. Its
//! further work waits in the owner's queue.
//!
//! A thread takes the next work from that queue directly, without waiting for an iteration of the event
//! loop. Concurrent batches therefore finish at about the same time, and their commits fit in one log
//! entry.
//!
//! A panic fails only the task that caused it. The thread continues with the next task.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock};
use std::thread::Builder;

use crossbeam_channel::{Receiver, Sender, unbounded};
use parking_lot::Mutex;
use quorate_primitives::blocking::{self, cores};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::limits::SCRIPT_THREADS_PER_CORE;
use crate::session::Session;

/// The stack size of a worker, in bytes. Nested pattern matching needs most of it.
const STACK_BYTES: usize = 8 << 20;

/// Work for a thread. It gets its share as the argument, and may take it to keep the owner's next work from
/// beginning yet.
type Work = Box<dyn FnOnce(&mut Option<ThreadShare>) + Send>;

/// The worker threads. They start on first use, and stop when the pool and its shares are dropped.
#[derive(Default)]
pub(super) struct WorkerPool {
    /// `None` if no thread could be started.
    threads: OnceLock<Option<Sender<(Work, ThreadShare)>>>,
    /// Only the owners that hold a share have an entry.
    owners: Mutex<BTreeMap<Owner, OwnerQueue>>,
}

#[derive(Default)]
struct OwnerQueue {
    /// The number of shares that the owner holds.
    shares: usize,
    /// The work that waits for a share, oldest first, each with its deadline.
    waiting: VecDeque<(Instant, Work)>,
}

/// An owner's right to use one thread. When it is dropped, it passes to the owner's next work.
pub(super) struct ThreadShare {
    pool: Arc<WorkerPool>,
    owner: Owner,
}

/// The unit to which the limit on threads applies: one user, and one kind of work.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Owner {
    /// The [name](quorate_auth::User::share) under which the user's resources are counted.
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
    /// Runs work on a thread. The work may take its share, and pass it to the caller.
    pub(super) async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        owner: Owner,
        deadline: Instant,
        work: impl FnOnce(&mut Option<ThreadShare>) -> T + Send + 'static,
    ) -> Result<T, WorkerError> {
        if !blocking::runs_inline() && self.threads.get_or_init(spawn_workers).is_none() {
            return Err(WorkerError::NoThreads);
        }
        let (done, result) = oneshot::channel();
        let work: Work = Box::new(move |share| {
            if !done.is_closed() {
                drop(done.send(work(share)));
            }
        });
        if let Some(work) = self.admit(&owner, deadline, work) {
            self.start(owner, work);
        }
        let result = timeout_at(deadline, result).await.map_err(|_| WorkerError::TimedOut)?;

        // The sender was dropped without a result: the work panicked, or `admit` removed it from the queue
        // after its deadline.
        result.map_err(
            |_| if Instant::now() < deadline { WorkerError::Panicked } else { WorkerError::TimedOut },
        )
    }

    /// Returns the work if its owner has a free share, so that it can start. Otherwise queues it.
    fn admit(&self, owner: &Owner, deadline: Instant, work: Work) -> Option<Work> {
        let mut owners = self.owners.lock();
        let queue = owners.entry(owner.clone()).or_default();
        if queue.shares < cores() {
            queue.shares += 1;
            return Some(work);
        }
        // Work that has timed out must not pile up behind a slow script.
        let now = Instant::now();
        while queue.waiting.pop_front_if(|(deadline, _)| *deadline < now).is_some() {}
        queue.waiting.push_back((deadline, work));
        None
    }

    fn start(self: &Arc<Self>, owner: Owner, work: Work) {
        let share = ThreadShare { pool: self.clone(), owner };
        match self.threads.get() {
            // The threads end only after this sender is dropped.
            Some(Some(threads)) => drop(threads.send((work, share))),
            // There are no worker threads in a simulation, which runs on one thread. Its scripts therefore
            // cannot block to load a key that they have not declared.
            _ => blocking::spawn(move || work(&mut Some(share))),
        }
    }
}

impl ThreadShare {
    fn next_work(&self) -> Option<Work> {
        Some(self.pool.owners.lock().get_mut(&self.owner)?.waiting.pop_front()?.1)
    }
}

impl Drop for ThreadShare {
    fn drop(&mut self) {
        let mut owners = self.pool.owners.lock();
        let Some(queue) = owners.get_mut(&self.owner) else { return };
        if let Some((_, work)) = queue.waiting.pop_front() {
            drop(owners);
            return self.pool.start(self.owner.clone(), work);
        }
        queue.shares -= 1;
        if queue.shares == 0 {
            owners.remove(&self.owner);
        }
    }
}

fn spawn_workers() -> Option<Sender<(Work, ThreadShare)>> {
    let (sender, receiver) = unbounded();
    let mut is_served = false;
    for _ in 0..SCRIPT_THREADS_PER_CORE * cores() {
        match spawn_worker(receiver.clone()) {
            Ok(()) => is_served = true,
            Err(error) => tracing::error!(%error, "failed to spawn a script worker thread"),
        }
    }
    is_served.then_some(sender)
}

fn spawn_worker(receiver: Receiver<(Work, ThreadShare)>) -> io::Result<()> {
    Builder::new().name("script".to_owned()).stack_size(STACK_BYTES).spawn(move || {
        while let Ok((first, share)) = receiver.recv() {
            let mut share = Some(share);
            let mut next = Some(first);
            while let Some(work) = next {
                // The work owns all the state that it changes, and a panic drops that state. The panic hook
                // has logged and counted the panic.
                drop(catch_unwind(AssertUnwindSafe(|| work(&mut share))));
                // Another owner's work that waits for a thread goes first.
                next = share.as_ref().filter(|_| receiver.is_empty()).and_then(ThreadShare::next_work);
            }
        }
    })?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use futures_util::FutureExt as _;
    use futures_util::future::join_all;

    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    fn owner(user: &str) -> Owner {
        Owner { user: user.to_owned(), is_long: false }
    }

    #[tokio::test]
    async fn queued_work_waits_for_its_owners_share_and_then_needs_no_event_loop() {
        let pool = Arc::new(WorkerPool::default());
        let deadline = Instant::now() + LONG;

        // A *share* is an owner's right to use one thread. `Option::take` returns it to the caller, so
        // `kept` holds all shares of owner `a`.
        let kept = join_all((0..cores()).map(|_| pool.run(owner("a"), deadline, Option::take))).await;
        let (done, finished) = mpsc::channel();
        let mut queued = Vec::new();
        for _ in 0..20 {
            let done = done.clone();
            let run = queued.push_mut(Box::pin(pool.run(owner("a"), deadline, move |_| done.send(()))));
            assert!(run.now_or_never().is_none());
        }

        // Another owner's work still runs, and its panic is reported.
        assert_eq!(
            pool.run(owner("b"), deadline, |_| panic!("seeded")).await,
            Err::<(), _>(WorkerError::Panicked)
        );
        assert!(finished.try_recv().is_err());
        drop(kept);
        // This blocks the only thread of the event loop.
        for _ in &queued {
            finished.recv_timeout(LONG).unwrap();
        }
    }
}
