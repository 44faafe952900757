//! Runs slow or disk-bound work off the async executor.
//!
//! `run` and `spawn` pass the work to tokio's blocking thread pool. `compute` also limits how many threads
//! work for clients at once, and `free` drops a large value in the background.
//!
//! Under the deterministic simulator (in a *simulated world*), the work runs inline on the calling thread,
//! so that the outcome is reproducible. A caller that awaits the work then yields once afterwards.

mod slices;

use std::any::Any;
use std::panic::resume_unwind;
use std::sync::LazyLock;
use std::thread;

use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::{JoinError, JoinHandle, spawn_blocking, yield_now};

use crate::limits::{BACKGROUND_FREES_MAX, COMPUTE_THREADS_MAX, COMPUTE_THREADS_MIN};
use crate::task;

pub use self::slices::{compute_sliced, count_steps};

/// The number of cores in a simulated world, whatever the machine has.
#[cfg(any(test, feature = "simulation"))]
const SIMULATED_CORES: usize = 2;

/// Returns whether the calling thread does blocking work itself: only in a simulated world.
#[cfg(any(test, feature = "simulation"))]
pub fn runs_inline() -> bool {
    crate::simulation::world().is_some()
}

/// Returns whether the calling thread does blocking work itself: never in this build.
#[cfg(not(any(test, feature = "simulation")))]
pub const fn runs_inline() -> bool {
    false
}

/// Runs `work` and waits for it. Once this future has been polled, the work completes even if the future is
/// dropped.
///
/// # Errors
/// If the work panicked, or if the runtime shut down before it started. In a simulation the work runs on
/// the calling thread, so a panic unwinds into the caller instead.
pub async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, JoinError> {
    if runs_inline() {
        let done = work();
        yield_now().await;
        return Ok(done);
    }
    let done = start(Box::new(move || Box::new(work()))).await?;
    Ok(*done.downcast().expect("the work returns this type"))
}

/// All work has the same type here, so that tokio's task machinery is compiled only once.
fn start(work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>) -> JoinHandle<Box<dyn Any + Send>> {
    spawn_blocking(work)
}

/// Starts `work` without waiting for it. In a simulated world it is a task of its own.
pub fn spawn(work: impl FnOnce() + Send + 'static) {
    if runs_inline() {
        drop(task::spawn(async move { work() }));
    } else {
        drop(start(Box::new(move || {
            work();
            Box::new(())
        })));
    }
}

/// One permit for each thread that may do CPU-bound work for clients at the same time.
static THREADS: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(compute_threads()));

fn compute_threads() -> usize {
    (cores() / 2).clamp(COMPUTE_THREADS_MIN, COMPUTE_THREADS_MAX)
}

/// Runs CPU-bound work of a limited size for a client on a bounded number of threads, in FIFO order. If this
/// future is dropped, the work or its result is freed in the background.
///
/// # Panics
/// If the work panics.
pub async fn compute<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let work = FreeOnDrop(Some(work));
    // Simulations take no permit: several of them share this process, and must not affect each other.
    let permit = if runs_inline() { None } else { THREADS.acquire().await.ok() };
    let done = run(move || {
        let _permit = permit;
        let work = work.into_inner();
        FreeOnDrop(Some(work()))
    });
    outcome(done.await).await
}

async fn outcome<T: Send + 'static>(done: Result<FreeOnDrop<T>, JoinError>) -> T {
    let error = match done {
        Ok(result) => return result.into_inner(),
        Err(error) => error,
    };
    if error.is_panic() {
        resume_unwind(error.into_panic());
    }
    // The runtime is shutting down, and is about to drop the caller.
    std::future::pending().await
}

/// Runs `work` like [`compute`] if it is heavy, and otherwise at once.
pub async fn compute_if<T: Send + 'static>(is_heavy: bool, work: impl FnOnce() -> T + Send + 'static) -> T {
    if is_heavy { compute(work).await } else { work() }
}

/// Passes its value to [`free`] unless the value is taken out.
struct FreeOnDrop<T: Send + 'static>(Option<T>);

impl<T: Send + 'static> FreeOnDrop<T> {
    fn into_inner(mut self) -> T {
        self.0.take().expect("only this method and `drop` take the value")
    }
}

impl<T: Send + 'static> Drop for FreeOnDrop<T> {
    fn drop(&mut self) {
        if let Some(value) = self.0.take() {
            free(value);
        }
    }
}

/// Frees `value` in the background, because that may take long. Frees it at once if too many values are
/// waiting, or if there is no runtime.
pub fn free(value: impl Send + 'static) {
    static QUEUE: Semaphore = Semaphore::const_new(BACKGROUND_FREES_MAX);
    if Handle::try_current().is_err() {
        // Returning drops the value here, as does a full queue below.
        return;
    }
    if runs_inline() {
        spawn(move || drop(value));
    } else if let Ok(permit) = QUEUE.try_acquire() {
        spawn(move || drop((value, permit)));
    }
}

/// Runs `work` on all pieces in parallel, and returns the results in order. The calling thread handles the
/// first piece, and each other piece gets its own thread. In a simulated world, all run sequentially on the
/// calling thread.
pub fn parallel_map<T: Send, R: Send>(pieces: Vec<T>, work: impl Fn(T) -> R + Sync) -> Vec<R> {
    let mut pieces = pieces.into_iter();
    if runs_inline() || pieces.len() < 2 {
        return pieces.map(work).collect();
    }
    thread::scope(|scope| {
        let work = &work;
        let first = pieces.next();
        let others: Vec<_> = pieces.map(|piece| scope.spawn(move || work(piece))).collect();
        let results =
            others.into_iter().map(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)));
        first.map(work).into_iter().chain(results).collect()
    })
}

/// Returns how many CPU-bound jobs should run in parallel. The number is determined at the first call,
/// because that reads the files of the cgroup, which takes about 20 system calls.
pub fn cores() -> usize {
    static CORES: LazyLock<usize> = LazyLock::new(|| thread::available_parallelism().map_or(1, usize::from));

    #[cfg(any(test, feature = "simulation"))]
    if runs_inline() {
        return SIMULATED_CORES;
    }
    *CORES
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::*;
    use crate::simulation::{Fixed, enter};

    #[tokio::test]
    async fn work_runs_inline_only_in_a_simulation() {
        let here = thread::current().id();
        assert_ne!(run(move || thread::current().id()).await.unwrap(), here);
        let _world = enter(Rc::new(Fixed(0)));
        assert_eq!(run(move || thread::current().id()).await.unwrap(), here);
        assert_eq!(cores(), SIMULATED_CORES);
    }

    #[test]
    fn parallel_map_runs_concurrently_and_keeps_order() {
        // The barrier opens only if all three pieces run at the same time.
        let barrier = std::sync::Barrier::new(3);
        let done = parallel_map(vec![1, 2, 3], |piece| {
            barrier.wait();
            piece * 2
        });
        assert_eq!(done, [2, 4, 6]);
        let _world = enter(Rc::new(Fixed(0)));
        let here = thread::current().id();
        assert_eq!(parallel_map(vec![(); 3], |()| thread::current().id()), [here; 3]);
    }

    #[tokio::test]
    async fn a_panic_of_the_work_is_an_error() {
        assert!(run(|| panic!("injected panic")).await.unwrap_err().is_panic());
    }
}
