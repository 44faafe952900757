//! Searches seeds in parallel for the lowest one that catches a bug.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

/// What caught a bug: the kind of violation, such as `history: StaleRead` or `election-safety`.
pub type CaughtBy = String;

/// The result of a seed search.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SeedSearch {
    /// The first seed.
    pub first: u64,
    /// The number of seeds needed, or tried without success.
    pub seeds: u64,
    /// The seed that caught the bug, and the violation it found.
    pub caught: Option<(u64, CaughtBy)>,
}

/// Tries up to `seeds_max` seeds starting at `first`, `jobs` at a time, until `check` finds a violation. The
/// result does not depend on `jobs`.
pub fn search_seeds(
    first: u64,
    seeds_max: u64,
    jobs: usize,
    check: impl Fn(u64) -> Option<CaughtBy> + Sync,
) -> SeedSearch {
    let next = AtomicU64::new(0);

    // Like `next`, this holds an offset from `first`, not a seed.
    let caught: Mutex<Option<(u64, CaughtBy)>> = Mutex::new(None);
    let search = || loop {
        let tried = next.fetch_add(1, Ordering::Relaxed);
        // Seeds below the one that caught the bug may still be running on other threads, but higher ones need
        // not start.
        if tried >= seeds_max || caught.lock().as_ref().is_some_and(|(before, _)| *before < tried) {
            return;
        }
        if let Some(kind) = check(first + tried) {
            let mut caught = caught.lock();
            if caught.as_ref().is_none_or(|(before, _)| tried < *before) {
                *caught = Some((tried, kind));
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(search);
        }
    });
    let caught = caught.into_inner();
    let seeds = caught.as_ref().map_or(seeds_max, |(tried, _)| tried + 1);
    SeedSearch { first, seeds, caught: caught.map(|(tried, kind)| (first + tried, kind)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lowest_seed_wins_regardless_of_parallelism() {
        let check = |seed: u64| (seed % 7 == 5).then(|| format!("at {seed}"));
        for jobs in [1, 2, 8] {
            let found = search_seeds(10, 100, jobs, check);
            assert_eq!(found, SeedSearch { first: 10, seeds: 3, caught: Some((12, "at 12".to_owned())) });
        }
    }

    #[test]
    fn unsuccessful_search_tries_every_seed_once() {
        let tried = Mutex::new(Vec::new());
        let found = search_seeds(3, 20, 4, |seed| {
            tried.lock().push(seed);
            None
        });
        assert_eq!((found.seeds, found.caught), (20, None));
        let mut tried = tried.into_inner();
        tried.sort_unstable();
        assert!(tried.into_iter().eq(3..23));
    }
}
