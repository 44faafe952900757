//! Stale reads (consistency `local`): any replica responds without contacting the leader, and reports its
//! maximum staleness.
//!
//! There are two guarantees. The staleness is computed before the replica is read, so the result is at least
//! that fresh. And reads through one node are monotonic: none returns an older state of a group than a local
//! read that completed before it began, from any client. The second needs tracking because a replica may be
//! closed and reopened, and a node without a replica may query a different one each time.

use std::borrow::Borrow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_group::{Group, GroupQuery, LeadershipProof, QueryResult};
use quorate_primitives::key::Key;
use quorate_primitives::limits::GROUPS_MAX;
use quorate_primitives::time::GroupTime;
use quorate_primitives::{GroupId, task};
use quorate_runtime::clock::boot_ms;
use quorate_state::map::Revision;
use tokio::time::{Instant, timeout};

use super::Reader;
use super::shared_reads::SharedReads;
use crate::limits::{FIRST_REFRESH_DIVISOR, READ_ATTEMPT_MAX, STALE_REFRESH};
use crate::rpc::GroupResponse;

/// A group's state at the time of a read. All states are prefixes of one log, so neither field ever
/// decreases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Reached {
    /// The group time.
    time_ms: GroupTime,
    /// The value of the group's change counter.
    revision: Revision,
}

/// The newest time and revision that local reads have returned, indexed by group.
#[derive(Debug)]
pub(super) struct MonotonicReads(Box<[(AtomicU64, AtomicU64)]>);

impl Default for MonotonicReads {
    fn default() -> Self {
        Self((0..GROUPS_MAX).map(|_| Default::default()).collect())
    }
}

impl MonotonicReads {
    /// Returns the newest state that local reads have returned so far. Must be called before a read begins.
    pub(super) fn reached(&self, group: GroupId) -> Reached {
        let Some((time_ms, revision)) = self.0.get(group as usize) else { return Reached::default() };
        Reached {
            time_ms: GroupTime::from_ms(time_ms.load(Ordering::Acquire)),
            revision: Revision(revision.load(Ordering::Acquire)),
        }
    }

    /// Returns whether a result is at least as new as `before`, which [`Self::reached`] returned before the
    /// read. If so, records it as returned.
    pub(super) fn admit(&self, group: GroupId, before: Reached, reading: &QueryResult) -> bool {
        if reading.time_ms < before.time_ms || reading.revision < before.revision {
            return false;
        }
        if let Some((time_ms, revision)) = self.0.get(group as usize) {
            time_ms.fetch_max(reading.time_ms.as_ms(), Ordering::AcqRel);
            revision.fetch_max(reading.revision.0, Ordering::AcqRel);
        }
        true
    }
}

impl Reader {
    /// Returns whether a replica has applied the last change of its group's slots that the metadata
    /// records. If a slot has migrated away and back, an older replica would return the slot's outdated
    /// contents.
    pub(super) fn knows_its_slots(&self, replica: &Group) -> bool {
        let known =
            self.router.metadata().and_then(|metadata| metadata.slot_epochs.get(&replica.id()).copied());

        // Both numbers are slot epochs, which increase whenever the group's set of slots changes.
        known.is_none_or(|known| replica.map().read().owned().0 >= known)
    }

    /// Reads the local replica and reports its maximum staleness. If that is high, it is refreshed in the
    /// background for the next read. If it is unknown, the read first waits briefly for a refresh.
    pub(super) async fn read_local(
        &self,
        replica: &Arc<Group>,
        query: &GroupQuery<impl Borrow<Key>>,
    ) -> GroupResponse {
        if replica.reads().staleness().is_none() && !self.router.is_down(replica.id()) {
            let within =
                Duration::from_millis(self.router.storage.own_config.request_timeout / FIRST_REFRESH_DIVISOR);
            Box::pin(refresh(&self.shared, replica, within)).await;
        }
        let staleness = replica.reads().staleness();
        let undecided_ms = replica.reads().undecided_for_ms(query);
        let reading = replica.reads().read_stale(query);
        if staleness.is_none_or(|staleness| staleness > STALE_REFRESH) && replica.reads().begin_refresh() {
            let shared = self.shared.clone();
            let replica = replica.clone();
            let within = self.router.with_round_trips(READ_ATTEMPT_MAX);
            task::spawn(async move {
                refresh(&shared, &replica, within).await;
                replica.reads().end_refresh();
            });
        }
        // A key that a prepared transaction will write counts as stale from the time of the prepare,
        // because the transaction may have committed since.
        let age_ms = |staleness: Duration| (staleness.as_millis() as u64).max(undecided_ms);
        GroupResponse { reading, staleness_ms: staleness.map(age_ms) }
    }
}

/// Gets a read index from the leader, if it is reachable, and waits until the replica has applied it.
async fn refresh(shared: &SharedReads, replica: &Arc<Group>, within: Duration) {
    let started_ms = boot_ms();
    let refreshed = async {
        let index = if replica.leads() {
            replica.reads().read_index(LeadershipProof::Quorum).await.ok()?
        } else {
            let leader = replica.status().leader()?;
            shared.confirm(leader, replica.id(), false, &[], Instant::now() + within).await?.0.index
        };
        replica.reads().caught_up(index, started_ms).await.ok()
    };
    let _ = timeout(within, refreshed).await;
}
