//! Limits how much of a resource each owner may use at a time, so that one user cannot exhaust it for all.
//! Each owner gets a semaphore of its own. The heavy reads of collections and the uncommitted writes of
//! scripts are limited in this way.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// An equal number of permits for each owner, such as a user.
#[derive(Debug)]
pub(crate) struct PermitShares<K> {
    permits: usize,
    /// Only the owners that have or await a permit keep their semaphore alive.
    owners: Mutex<BTreeMap<K, Weak<Semaphore>>>,
}

impl<K: Ord> PermitShares<K> {
    pub(crate) fn new(permits: usize) -> Self {
        Self { permits, owners: Mutex::default() }
    }

    /// Waits for one of the owner's permits, in FIFO order.
    pub(crate) async fn acquire(&self, owner: K) -> OwnedSemaphorePermit {
        self.acquire_many(owner, 1).await
    }

    /// Waits for `count` of the owner's permits, or for all if it has fewer.
    pub(crate) async fn acquire_many(&self, owner: K, count: usize) -> OwnedSemaphorePermit {
        let count = u32::try_from(count.min(self.permits)).unwrap_or(u32::MAX);
        self.semaphore(owner).acquire_many_owned(count).await.expect("nothing closes the semaphore")
    }

    fn semaphore(&self, owner: K) -> Arc<Semaphore> {
        let mut owners = self.owners.lock();
        if let Some(semaphore) = owners.get(&owner).and_then(Weak::upgrade) {
            return semaphore;
        }
        owners.retain(|_, semaphore| semaphore.strong_count() > 0);
        let semaphore = Arc::new(Semaphore::new(self.permits));
        owners.insert(owner, Arc::downgrade(&semaphore));
        semaphore
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn an_owner_that_has_used_its_share_delays_only_itself() {
        let shares = PermitShares::new(2);
        let mut permits = vec![shares.acquire("a").now_or_never(), shares.acquire("a").now_or_never()];
        assert!(permits.iter().all(Option::is_some));
        assert!(shares.acquire("a").now_or_never().is_none());
        assert!(shares.acquire("b").now_or_never().is_some());
        permits.pop();
        assert!(shares.acquire("a").now_or_never().is_some());
    }
}
