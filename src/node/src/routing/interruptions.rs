//! Tracks the *interruptions* of this node, during which a client may have given up on it and sent its
//! commands again elsewhere (`docs/design/retries.md#redis-clients`).
//!
//! An interruption is a long outage of a group, or a time in which the node was *away*: paused, or cut off
//! from the majority of the meta group. A node stays away until it has learned whether it was replaced as the
//! Sentinel master meanwhile.

use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};

use tokio::time::{Instant, sleep};

use super::Router;
use crate::limits::ROUTE_PAUSE;
use crate::metadata::META_GROUP;

#[derive(Debug, Default)]
pub(super) struct Interruptions {
    /// Increases at the end of each interruption, and from time to time during an outage.
    count: AtomicU64,
    /// How often the node has returned.
    returns: AtomicU64,
    /// The transport's count of absences when the node last returned.
    absences: AtomicU16,
    was_cut_off: AtomicBool,
}

impl Router {
    #[inline]
    pub(super) fn interruption_count(&self) -> u64 {
        self.interruptions.count.load(Ordering::Acquire)
    }

    pub(super) fn record_interruption(&self) {
        self.interruptions.count.fetch_add(1, Ordering::AcqRel);
    }

    /// Returns whether the node has been paused or cut off since [`Self::record_return`].
    #[inline]
    pub fn is_away(&self) -> bool {
        self.interruptions.was_cut_off.load(Ordering::Acquire)
            || self.interruptions.absences.load(Ordering::Acquire) != self.storage.transport.absences()
    }

    /// Returns the *away epoch*, which increases when the node goes away, and again when it returns.
    pub(super) fn away_epoch(&self) -> u64 {
        self.return_epoch() + u64::from(self.is_away())
    }

    /// Returns the away epoch of the node's last return. Unlike [`Self::is_away`], this reads no clock.
    #[inline]
    pub(super) fn return_epoch(&self) -> u64 {
        2 * self.interruptions.returns.load(Ordering::Acquire)
    }

    /// Returns whether half of the meta group's voters are suspected or down. The node is then away.
    pub fn check_cut_off(&self) -> bool {
        let Some(meta) = self.storage.replicas.get(META_GROUP) else { return false };
        let voters = meta.status().voters();
        let failed = voters.iter().filter(|&&node| node != self.id && self.has_failed(node)).count();

        let is_cut_off = failed > 0 && 2 * failed >= voters.len();
        self.interruptions.was_cut_off.fetch_or(is_cut_off, Ordering::AcqRel);
        is_cut_off
    }

    /// Records that the node has acted on metadata that is newer than its first `absences`.
    pub fn record_return(&self, absences: u16) {
        // The counts rise first, so that no client finds the node back and a count unchanged.
        self.record_interruption();
        self.interruptions.returns.fetch_add(1, Ordering::AcqRel);
        self.interruptions.absences.store(absences, Ordering::Release);
        self.interruptions.was_cut_off.store(false, Ordering::Release);
    }

    /// Waits until the node has returned, unless it is cut off: it must then keep serving the groups whose
    /// majority it reaches. Returns `false` at the deadline.
    pub(super) async fn await_return(&self, deadline: Instant) -> bool {
        while self.is_away() && !self.check_cut_off() {
            if Instant::now() + ROUTE_PAUSE >= deadline {
                return false;
            }
            sleep(ROUTE_PAUSE).await;
        }
        true
    }
}
