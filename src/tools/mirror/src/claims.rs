//! Keeps the states of each key in order, for a mirror whose destination cannot recognise an outdated
//! state. A *state* is the key's value, or the fact that it is gone.
//!
//! The mirror's full copy, its batches of changes and its backlog (the keys that are sent one by one) run
//! concurrently. Each claims a key before it reads the key from the source, and releases it after the
//! destination has applied that state. So an older state never overwrites a newer one.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::KeyBatch;

/// The keys whose states are on their way to the destination.
#[derive(Debug, Default)]
pub(crate) struct Claims {
    /// The number of claims on each key, including one that still waits.
    counts: Mutex<BTreeMap<Bytes, usize>>,
    released: Notify,
}

/// Releases its keys when it is dropped.
pub(crate) struct Claim<'a> {
    claims: &'a Claims,
    keys: Vec<Bytes>,
}

impl Claims {
    /// Claims those of `keys` that are free. Removes the others from `keys`, and returns them.
    pub(crate) fn claim_free(&self, keys: &mut KeyBatch) -> (Claim<'_>, KeyBatch) {
        let mut counts = self.counts.lock();
        let (busy, free): (KeyBatch, KeyBatch) =
            std::mem::take(keys).into_iter().partition(|(key, _)| counts.contains_key(key));
        *keys = free;
        counts.extend(keys.keys().map(|key| (key.clone(), 1)));
        (Claim { claims: self, keys: keys.keys().cloned().collect() }, busy)
    }

    /// Claims a key, and waits until an earlier claim is released. Only one caller at a time may wait for a
    /// key.
    pub(crate) async fn claim(&self, key: &Bytes) -> Claim<'_> {
        // Register the claim before waiting. Otherwise the batches could claim a busy key again and again,
        // and starve this caller.
        *self.counts.lock().entry(key.clone()).or_default() += 1;
        let claim = Claim { claims: self, keys: vec![key.clone()] };
        loop {
            let released = self.released.notified();
            if self.counts.lock().get(key) == Some(&1) {
                return claim;
            }
            released.await;
        }
    }

    /// Returns the keys that are claimed.
    pub(crate) fn keys(&self) -> KeyBatch {
        self.counts.lock().keys().map(|key| (key.clone(), None)).collect()
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        let mut counts = self.claims.counts.lock();
        for key in &self.keys {
            match counts.get_mut(key) {
                Some(count) if *count > 1 => *count -= 1,
                _ => drop(counts.remove(key)),
            }
        }
        self.claims.released.notify_waiters();
    }
}
