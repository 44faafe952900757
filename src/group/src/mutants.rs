//! Mutants (`quorate_primitives::mutants`) of the group layer that need code of their own.

use std::time::Duration;

use openraft::Instant as _;
use quorate_primitives::mutant;
use quorate_runtime::clock::wall_ms;
use quorate_state::command::{CommandBatch, Reply};
use quorate_state::map::{Lookup, TtlMap};
use raft_store::SharedMap;
use raft_store::types::LeaderId;

use crate::lease::LeaderLease;
use crate::propose::{Waiters, send_results};
use crate::{Raft, metrics_of};

/// The default heartbeat interval, after which a mutant discards the response.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);

/// The map as it will be if everything this leadership proposed is committed.
#[derive(Debug, Default)]
pub(crate) struct Ahead(Option<(LeaderId, TtlMap)>);

impl Ahead {
    /// Mutant: replies at once to all waiters of `entry`, and returns those that still wait. The replies are
    /// those that the entry produces if it is committed, because a leadership starts with nothing in flight
    /// and applies entries in proposal order.
    pub(crate) fn reply_before_commit(
        &mut self,
        leader: LeaderId,
        map: &SharedMap,
        entry: &CommandBatch,
        waiters: Waiters,
    ) -> Waiters {
        if !mutant!(AckBeforeMajority) {
            return waiters;
        }
        let (_, ahead) = match self.0.take() {
            Some(ahead) if ahead.0 == leader => self.0.insert(ahead),
            _ => self.0.insert((leader, TtlMap::from_frozen(map.read().freeze()))),
        };
        match ahead.apply(entry) {
            // Ticks and rejections wait for the commit. A caller that reads the real map and retries would
            // otherwise spin without letting simulated time pass.
            Ok(_) if waiters.iter().any(|waiter| waiter.count == 0) => return waiters,
            Ok(replies) if replies.replies.iter().any(|reply| matches!(reply, Reply::Rejected(_))) => {
                return waiters;
            }
            Ok(replies) => send_results(Ok(replies), waiters),
            Err(_) => return waiters,
        }
        Waiters::new()
    }
}

/// Mutant: returns a read index that no quorum has confirmed.
pub(crate) fn unconfirmed(raft: &Raft, lease: Option<&LeaderLease>) -> Option<u64> {
    let metrics = metrics_of(raft);
    let trusted = match lease {
        None => mutant!(SkipReadRound),
        Some(leader_lease) => {
            leader_lease.demand.record_read();
            let acked = metrics.last_quorum_acked;
            mutant!(LongLease) && acked.is_some_and(|acked| acked.elapsed() < leader_lease.lease * 3 / 2)
        }
    };
    let committed = metrics.local_committed.map_or(0, |id| id.index);
    (trusted && raft.as_leader().is_ok()).then_some(committed)
}

/// Mutant: treats a key as missing if it has expired by this node's wall clock.
pub(crate) fn by_own_clock(found: Lookup) -> Lookup {
    let is_due =
        matches!(&found, Lookup::Hit(entry) if entry.deadline.is_some_and(|at_ms| at_ms <= wall_ms()));
    if mutant!(ExpireByOwnClock) && is_due { Lookup::Miss } else { found }
}
