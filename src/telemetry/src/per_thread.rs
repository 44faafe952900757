//! Values with one copy per thread, for the counters that every request updates.
//!
//! An atomic that all threads update moves its cache line between cores on each request. With a copy per
//! thread, only a scrape reads the lines of other threads. A copy outlives its thread, so totals never
//! decrease.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use thread_local::ThreadLocal;

/// One `T` for each thread that has used it.
#[derive(Debug, Default)]
pub struct PerThread<T: Send>(ThreadLocal<CachePadded<T>>);

/// Keeps the copies on separate cache lines. CPUs prefetch lines of 64 bytes in pairs.
#[derive(Debug, Default)]
#[repr(align(128))]
struct CachePadded<T>(T);

impl<T: Default + Send + Sync> PerThread<T> {
    /// Returns the calling thread's copy.
    pub fn local(&self) -> &T {
        &self.0.get_or_default().0
    }

    /// Returns the copies of all threads.
    pub fn copies(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|padded| &padded.0)
    }

    /// Returns the sum of one counter over all threads.
    pub fn sum(&self, counter: impl Fn(&T) -> &AtomicU64) -> u64 {
        self.copies().map(|copy| counter(copy).load(Relaxed)).sum()
    }
}

/// A counter that many threads increment.
#[derive(Debug, Default)]
pub struct ShardedCounter(PerThread<AtomicU64>);

impl ShardedCounter {
    /// Adds `count` to the counter.
    #[inline]
    pub fn add(&self, count: u64) {
        self.0.local().fetch_add(count, Relaxed);
    }

    /// Returns the sum of all threads' additions.
    pub fn total(&self) -> u64 {
        self.0.sum(|count| count)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::thread;

    use super::*;

    #[test]
    fn threads_count_separately_and_totals_outlive_them() {
        let counter = ShardedCounter::default();
        let barrier = Barrier::new(4);
        thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    counter.add(5);
                    // A thread that starts after another has exited would reuse its copy.
                    barrier.wait();
                });
            }
        });
        assert_eq!(counter.0.copies().count(), 4);
        assert_eq!(counter.total(), 20);
    }
}
