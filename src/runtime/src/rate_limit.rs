//! Per-node rate limiting, by namespace or by access token. The caller supplies the current time.
//!
//! This is the virtual scheduling form of the generic cell rate algorithm (GCRA, ITU-T I.371): each operation
//! has a theoretical arrival time, a fixed interval after the previous one, and may arrive up to one second
//! early.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use arc_swap::ArcSwap;

const NS_PER_S: u64 = 1_000_000_000;
const NS_PER_MS: u64 = 1_000_000;

/// A set of rate limits, one for each key `K` (a namespace or a token).
#[derive(Debug)]
pub struct RateLimiter<K> {
    /// Whether any limit is configured. If not, an operation costs only this atomic load.
    enabled: AtomicBool,
    rates: ArcSwap<BTreeMap<K, Arc<RateLimit>>>,
}

#[derive(Debug)]
struct RateLimit {
    per_second: u64,
    /// The theoretical arrival time of the next operation, in ns.
    next_arrival_ns: AtomicU64,
}

impl<K> Default for RateLimiter<K> {
    fn default() -> Self {
        Self { enabled: AtomicBool::default(), rates: ArcSwap::default() }
    }
}

impl<K: Ord> RateLimiter<K> {
    /// Replaces all limits, which are in operations per second. An unchanged limit keeps its state. Calls
    /// must not overlap.
    pub fn set(&self, limits: impl Iterator<Item = (K, u64)>) {
        let before = self.rates.load_full();
        let mut rates = BTreeMap::new();
        for (key, per_second) in limits {
            let same = before.get(&key).filter(|rate| rate.per_second == per_second).cloned();
            let new = || Arc::new(RateLimit { per_second, next_arrival_ns: AtomicU64::new(0) });
            rates.insert(key, same.unwrap_or_else(new));
        }
        self.enabled.store(!rates.is_empty(), Relaxed);
        self.rates.store(Arc::new(rates));
    }

    /// Returns whether any limit is configured.
    pub fn is_enabled(&self) -> bool {
        self.enabled.load(Relaxed)
    }

    /// Returns how many ms the next operation must wait, or `None` if it is allowed now.
    pub fn wait_ms<Q: Ord + ?Sized>(&self, key: &Q, now_ns: u64) -> Option<u64>
    where
        K: Borrow<Q>,
    {
        if !self.is_enabled() {
            return None;
        }
        let due_ns = self.rates.load().get(key)?.next_arrival_ns.load(Relaxed);
        let early_ns = due_ns.saturating_sub(now_ns).saturating_sub(NS_PER_S);
        (early_ns > 0).then(|| early_ns.div_ceil(NS_PER_MS))
    }

    /// Records executed operations. A large batch may exceed the limit; later operations then have to wait.
    pub fn consume<Q: Ord + ?Sized>(&self, key: &Q, operations: usize, now_ns: u64)
    where
        K: Borrow<Q>,
    {
        if !self.is_enabled() {
            return;
        }
        let rates = self.rates.load();
        if let Some(rate) = rates.get(key) {
            let cost_ns = (operations as u64).saturating_mul(NS_PER_S) / rate.per_second.max(1);
            let later = |due_ns: u64| Some(due_ns.max(now_ns).saturating_add(cost_ns));
            let _ = rate.next_arrival_ns.try_update(Relaxed, Relaxed, later);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn burst_is_limited_to_one_second() {
        let rates = RateLimiter::default();

        // Key 7 may make 100 operations per second, so each takes 10 ms of its allowance. Key 8 has no
        // limit.
        rates.set([(7, 100)].into_iter());
        let mut now_ns = 5 * NS_PER_S;
        let count_allowed = |attempts: usize, now_ns: u64| {
            let allowed = (0..attempts).take_while(|_| {
                let is_allowed = rates.wait_ms(&7, now_ns).is_none();
                rates.consume(&7, usize::from(is_allowed), now_ns);
                is_allowed
            });
            allowed.count()
        };

        // One operation is due now, and those of the next second may come early.
        assert_eq!(count_allowed(1_000, now_ns), 101);
        now_ns += NS_PER_S / 2;
        assert_eq!(count_allowed(1_000, now_ns), 50);
        assert_eq!((rates.wait_ms(&7, now_ns), rates.wait_ms(&8, now_ns)), (Some(10), None));
        rates.set([(7, 100)].into_iter());
        assert_eq!(rates.wait_ms(&7, now_ns), Some(10), "an unchanged limit keeps its state");
        rates.consume(&7, 1_000, now_ns);
        assert_eq!(rates.wait_ms(&7, now_ns), Some(10_010));
        rates.set(std::iter::empty());
        assert_eq!(rates.wait_ms(&7, now_ns), None);
    }
}
