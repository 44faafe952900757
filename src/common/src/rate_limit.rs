//! Bounds how many operations a second come through this node: of a namespace, or with a token. Time comes in as an
//! argument.
//!
//! This is the virtual scheduling of the generic cell rate algorithm (ITU-T I.371): each operation is due some time after
//! the one before, and operations may be ahead of that by a second's worth.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use parking_lot::RwLock;

const NS_PER_S: u64 = 1_000_000_000;
const NS_PER_MS: u64 = 1_000_000;

/// The rates of those that have one.
#[derive(Debug)]
pub struct Rates<K> {
    /// Whether there is any. Otherwise an operation costs one look at this.
    are_there: AtomicBool,
    rates: RwLock<BTreeMap<K, Rate>>,
}

#[derive(Debug)]
struct Rate {
    per_second: u64,
    /// When the next operation is due, ns.
    due_ns: AtomicU64,
}

impl<K> Default for Rates<K> {
    fn default() -> Self {
        Self { are_there: AtomicBool::default(), rates: RwLock::default() }
    }
}

impl<K: Ord> Rates<K> {
    /// Replaces all rates. One that stays the same goes on from where it was.
    pub fn set(&self, wanted: impl Iterator<Item = (K, u64)>) {
        let mut rates = self.rates.write();
        let mut before = std::mem::take(&mut *rates);
        for (whose, per_second) in wanted {
            let same = before.remove(&whose).filter(|rate| rate.per_second == per_second);
            rates.insert(whose, same.unwrap_or(Rate { per_second, due_ns: AtomicU64::new(0) }));
        }
        self.are_there.store(!rates.is_empty(), Relaxed);
    }

    /// Returns whether there is any rate.
    pub fn are_there(&self) -> bool {
        self.are_there.load(Relaxed)
    }

    /// Returns whether there is one for `whose`.
    pub fn has(&self, whose: &K) -> bool {
        self.are_there() && self.rates.read().contains_key(whose)
    }

    /// Returns after how many ms the next operation may come, or `None` if it may come now.
    pub fn wait_ms<Q: Ord + ?Sized>(&self, whose: &Q, now_ns: u64) -> Option<u64>
    where
        K: Borrow<Q>,
    {
        if !self.are_there() {
            return None;
        }
        let due_ns = self.rates.read().get(whose)?.due_ns.load(Relaxed);
        let early_ns = due_ns.saturating_sub(now_ns).saturating_sub(NS_PER_S);
        (early_ns > 0).then(|| early_ns.div_ceil(NS_PER_MS))
    }

    /// Counts operations that came. Many at once may go far ahead of the rate, and then the next has to wait.
    pub fn spend<Q: Ord + ?Sized>(&self, whose: &Q, operations: usize, now_ns: u64)
    where
        K: Borrow<Q>,
    {
        if !self.are_there() {
            return;
        }
        if let Some(Rate { per_second, due_ns }) = self.rates.read().get(whose) {
            let cost_ns = (operations as u64).saturating_mul(NS_PER_S) / (*per_second).max(1);
            let later = |due_ns: u64| Some(due_ns.max(now_ns).saturating_add(cost_ns));
            let _ = due_ns.fetch_update(Relaxed, Relaxed, later);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_are_ahead_of_their_rate_by_a_second_at_most() {
        let rates = Rates::default();
        rates.set([(7, 100)].into_iter());
        let mut now_ns = 5 * NS_PER_S;
        let come = |wanted: usize, now_ns: u64| {
            let come = (0..wanted).take_while(|_| {
                let may = rates.wait_ms(&7, now_ns).is_none();
                rates.spend(&7, usize::from(may), now_ns);
                may
            });
            come.count()
        };
        assert_eq!(come(1_000, now_ns), 101);
        now_ns += NS_PER_S / 2;
        assert_eq!(come(1_000, now_ns), 50);
        assert_eq!((rates.wait_ms(&7, now_ns), rates.wait_ms(&8, now_ns)), (Some(10), None));
        rates.set([(7, 100)].into_iter());
        assert_eq!(rates.wait_ms(&7, now_ns), Some(10), "a rate that stays is not begun anew");
        rates.spend(&7, 1_000, now_ns);
        assert_eq!(rates.wait_ms(&7, now_ns), Some(10_010));
        rates.set(std::iter::empty());
        assert_eq!(rates.wait_ms(&7, now_ns), None);
    }
}
