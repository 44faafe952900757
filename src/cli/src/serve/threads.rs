//! Chooses the number of runtime threads of a node.
//!
//! A request passes through many small tasks. Across threads, each step costs a wake-up, which takes 10 µs or
//! more on a virtual machine; within one thread it costs almost nothing. A node therefore uses few threads,
//! and only one if that is enough.

use std::io;
use std::thread::available_parallelism;

use tokio::runtime::{Builder, Runtime};

/// Returns the runtime of a node with this many threads. 0 means half as many threads as there are cores. The
/// other cores are for the threads of the log, which write at the same time, and for the kernel.
pub(super) fn runtime(threads: usize) -> io::Result<Runtime> {
    let threads = match threads {
        0 => default_threads(available_parallelism().map_or(1, usize::from)),
        given => given,
    };
    let mut builder = match threads {
        1 => Builder::new_current_thread(),
        _ => Builder::new_multi_thread(),
    };
    builder.worker_threads(threads).enable_all().build()
}

fn default_threads(cores: usize) -> usize {
    (cores / 2).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_is_half_the_cores_and_at_least_one() {
        assert_eq!([1, 2, 3, 4, 16].map(default_threads), [1, 1, 1, 2, 8]);
    }
}
