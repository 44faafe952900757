//! Tracks whether anything on a follower needs to learn of commits promptly. If not, the leader saves a
//! message, and lets the commit index travel with the next entry or heartbeat. Local reads and watches need
//! prompt commits. A linearizable read does not, because the read index that it fetches is itself a commit
//! index.
//!
//! This file tracks only the reads. A replica also needs prompt commits if it belongs to the meta group, or
//! if keyspace events are enabled (`awaits_commits` in `apply_observer.rs`).

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::limits::COMMIT_DEMAND_DURATION;

/// Records whether a replica has recently served a local read, which may be stale, or a read of its change
/// feed, on which watches and client tracking rely.
#[derive(Debug, Default)]
pub(crate) struct CommitDemand {
    /// Reads only set this flag, so that they need neither the clock nor a lock.
    was_read: AtomicBool,
    /// The time until which the replica wants prompt commits, because of the last read.
    until: Mutex<Option<Instant>>,
}

impl CommitDemand {
    #[inline]
    pub(crate) fn record_read(&self) {
        if !self.was_read.load(Ordering::Relaxed) {
            self.was_read.store(true, Ordering::Relaxed);
        }
    }

    /// Returns whether there was a read recently. A read counts from the first call after it, which comes
    /// soon: the follower calls this for every append, heartbeats included, to notify the leader in its
    /// response whether it needs prompt commits.
    pub(crate) fn is_active(&self) -> bool {
        let mut until = self.until.lock();
        if self.was_read.swap(false, Ordering::Relaxed) {
            *until = Some(Instant::now() + COMMIT_DEMAND_DURATION);
        }
        until.is_some_and(|until| Instant::now() < until)
    }
}
