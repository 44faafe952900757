//! Local reads: any replica answers without asking the leader, and says how old its answer may be.
//!
//! Guarantees two things. First, the age is determined before the replica is read, so the answer is at least
//! that fresh. Second, reads through one node are monotonic: a local read never returns an older state of a
//! group than another local read through this node returned before it began, whichever client sent that one.
//! This needs care in two cases. A replica never goes back while it is open, but it may be closed and opened
//! again. And a node without a replica may ask a different one each time.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::GroupId;
use quorate_base::key::Key;
use tokio::time::{Instant, timeout_at};

use super::Requests;
use super::router::left;
use quorate_util::clock::boot_ms;
use quorate_group::{Group, GroupQuery, Reading};
use quorate_common::limits::{FIRST_REFRESH_MAX, READ_ATTEMPT_MAX, STALE_REFRESH};
use crate::rpc;
use crate::rpc::GroupAnswer;
use quorate_net::transport::{Lane, Transport};

/// The state that a group had reached when it was read. All states of a group are prefixes of one log, along
/// which neither number decreases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Reached {
    time_ms: u64,
    version: u64,
}

/// The newest state of each group that local reads have returned: at most `GROUPS_MAX` entries.
#[derive(Debug, Default)]
pub(super) struct MonotonicReads(Mutex<BTreeMap<GroupId, Reached>>);

impl MonotonicReads {
    /// Returns the newest state that local reads have returned so far. Must be called before a read begins.
    pub(super) fn reached(&self, group: GroupId) -> Reached {
        self.0.lock().get(&group).copied().unwrap_or_default()
    }

    /// Returns whether a read may return `answer`. `before` is the result of [`Self::reached`] from before
    /// the read. If the read may return it, its state counts as returned.
    pub(super) fn show(&self, group: GroupId, before: Reached, answer: &Reading) -> bool {
        if answer.time_ms < before.time_ms || answer.version < before.version {
            return false;
        }
        let mut all = self.0.lock();
        let newest = all.entry(group).or_default();
        newest.time_ms = newest.time_ms.max(answer.time_ms);
        newest.version = newest.version.max(answer.version);
        true
    }
}

impl Requests {
    /// Returns whether a replica has applied that its group got or gave the slots which the slot table shows. If a slot left
    /// and came back meanwhile, an older replica would show how it was before.
    pub(super) fn knows_its_slots(&self, replica: &Group) -> bool {
        let known = self.doc().and_then(|doc| doc.slot_epochs.get(&replica.id()).copied());
        known.is_none_or(|known| replica.map().read().owned().0 >= known)
    }

    /// Reads this node's replica. The answer includes a bound on its age. If the bound is old, it is renewed
    /// in the background for the next read. If there is none yet, the read waits a moment for the first one.
    pub(super) async fn read_local(
        &self,
        replica: &Arc<Group>,
        query: &GroupQuery<impl Borrow<Key>>,
    ) -> GroupAnswer {
        if replica.staleness().is_none() {
            refresh(&self.transport, replica, FIRST_REFRESH_MAX).await;
        }
        let (bound, undecided_ms) = (replica.staleness(), replica.undecided_for_ms(query));
        let answer = replica.answer(query);
        if bound.is_none_or(|bound| bound > STALE_REFRESH) && replica.begin_refresh() {
            let (transport, replica) = (self.transport.clone(), replica.clone());
            tokio::spawn(async move {
                refresh(&transport, &replica, READ_ATTEMPT_MAX).await;
                replica.end_refresh();
            });
        }
        // What a transaction is about to change counts as old from the moment when it was prepared.
        let age_ms = |bound: Duration| (bound.as_millis() as u64).max(undecided_ms);
        GroupAnswer { answer, staleness_ms: bound.map(age_ms) }
    }
}

/// Confirms that a replica has applied everything acknowledged before this call, if its leader can be asked.
async fn refresh(transport: &Transport, replica: &Group, within: Duration) {
    let (started_ms, deadline) = (boot_ms(), Instant::now() + within);
    let index = if replica.leads() {
        timeout_at(deadline, replica.read_index(false)).await.ok().and_then(|index| index.ok())
    } else {
        ask_read_index(transport, replica, deadline).await
    };
    if let Some(index) = index {
        let _ = timeout_at(deadline, replica.caught_up(index, started_ms)).await;
    }
}

async fn ask_read_index(transport: &Transport, replica: &Group, deadline: Instant) -> Option<u64> {
    let leader = replica.leader()?;
    let body = quorate_group::replication::wire::body(replica.id(), |_| ());
    let call = transport.call(leader, Lane::Control, rpc::READ_INDEX, body, left(deadline));
    rpc::forwarded(call.await.ok()?, quorate_base::codec::Decoder::u64).ok()?.ok()
}
