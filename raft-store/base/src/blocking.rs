//! Runs work outside the async tasks, if it takes long or waits for the disk.
//!
//! The work goes to tokio's threads for blocking work. A simulated world has no such threads: there the
//! calling thread does the work, so that the outcome depends on no other thread. A caller that waits for the
//! work yields once after it.

use std::panic::resume_unwind;
use std::thread;

use tokio::task::{JoinError, spawn_blocking, yield_now};

/// The number of cores in a simulated world, whatever the machine has.
#[cfg(any(test, feature = "simulation"))]
const SIMULATED_CORES: usize = 2;

/// Returns whether the calling thread does blocking work itself: only in a simulated world.
#[cfg(any(test, feature = "simulation"))]
pub fn in_place() -> bool {
    crate::simulation::world().is_some()
}

/// Returns whether the calling thread does blocking work itself: never in this build.
#[cfg(not(any(test, feature = "simulation")))]
pub const fn in_place() -> bool {
    false
}

/// Does `work` and waits for it. Once this future was polled, the work runs to its end even if the caller
/// goes away.
///
/// # Errors
/// Fails if the work panicked, or if the runtime shut down before it began.
pub async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, JoinError> {
    if in_place() {
        let done = work();
        yield_now().await;
        return Ok(done);
    }
    spawn_blocking(work).await
}

/// Starts `work` without waiting for it. In a simulated world it is a task of its own.
pub fn begin(work: impl FnOnce() + Send + 'static) {
    if in_place() {
        drop(tokio::spawn(async move { work() }));
    } else {
        drop(spawn_blocking(work));
    }
}

/// Frees `value` in the background, because that may take long.
pub fn free(value: impl Send + 'static) {
    begin(move || drop(value));
}

/// Does `work` for all pieces at the same time, and returns the results in order. The calling thread does the
/// first piece, and each other piece gets its own thread. In a simulated world the calling thread does all of
/// them in turn.
pub fn side_by_side<T: Send, R: Send>(pieces: Vec<T>, work: impl Fn(T) -> R + Sync) -> Vec<R> {
    let mut pieces = pieces.into_iter();
    if in_place() || pieces.len() < 2 {
        return pieces.map(work).collect();
    }
    thread::scope(|scope| {
        let (work, first) = (&work, pieces.next());
        let others: Vec<_> = pieces.map(|piece| scope.spawn(move || work(piece))).collect();
        let ended =
            others.into_iter().map(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)));
        first.map(work).into_iter().chain(ended).collect()
    })
}

/// Returns how many pieces of work that keep a core busy should run at once.
pub fn cores() -> usize {
    #[cfg(any(test, feature = "simulation"))]
    if in_place() {
        return SIMULATED_CORES;
    }
    thread::available_parallelism().map_or(1, usize::from)
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::*;
    use crate::simulation::{Fixed, enter};

    #[tokio::test]
    async fn work_leaves_this_thread_but_in_a_world() {
        let here = thread::current().id();
        assert_ne!(run(move || thread::current().id()).await.unwrap(), here);
        let _world = enter(Rc::new(Fixed(0)));
        assert_eq!(run(move || thread::current().id()).await.unwrap(), here);
        assert_eq!(cores(), SIMULATED_CORES);
    }

    #[test]
    fn pieces_are_done_side_by_side_and_stay_in_order() {
        let barrier = std::sync::Barrier::new(3);
        let done = side_by_side(vec![1, 2, 3], |piece| {
            barrier.wait();
            piece * 2
        });
        assert_eq!(done, [2, 4, 6]);
        let _world = enter(Rc::new(Fixed(0)));
        let here = thread::current().id();
        assert_eq!(side_by_side(vec![(); 3], |()| thread::current().id()), [here; 3]);
    }

    #[tokio::test]
    async fn a_panic_of_the_work_is_an_error() {
        assert!(run(|| panic!("a panic that a test asked for")).await.unwrap_err().is_panic());
    }
}
