//! Seeded bugs (*mutants*) of the group layer that are too long to write where they take effect.
//!
//! The simulator enables a mutant to prove that its checks detect that bug. Production builds do not contain
//! this module. See `quorate_primitives::mutants`.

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

/// The default heartbeat interval. The mutant `DiscardLateHeartbeats` treats a heartbeat as lost if its
/// response takes longer than this.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);

/// The state of the mutant `AckBeforeMajority`: a copy of the map to which the leader applies each entry when
/// it proposes it, and the leader id for which the copy was made.
#[derive(Debug, Default)]
pub(crate) struct Ahead(Option<(LeaderId, TtlMap)>);

impl Ahead {
    /// Implements the mutant `AckBeforeMajority`, which acknowledges writes before a majority has stored
    /// them. Returns the waiters that have received no reply, which are all of them if the mutant is
    /// disabled.
    ///
    /// The replies come from applying `entry` to the copy of the map. They equal those that the entry
    /// produces if it is committed, because a new leader starts with no entry in flight, and applies entries
    /// in the order in which it proposes them.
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
            // Entries with a tick (a proposal without commands, which only advances the group's clock) or a
            // rejected command still wait for the commit. Otherwise a caller that reads the real map and
            // retries would loop without letting simulated time pass.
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

/// Returns the commit index as a read index although no quorum has confirmed the leadership, or `None` if the
/// read must take the correct path.
///
/// The mutant `SkipReadRound` does this for every read without a lease. `LongLease` does it for lease reads,
/// by trusting the lease for one and a half times its duration.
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

/// Implements the mutant `ExpireByOwnClock`, which treats a key as missing if it has expired by this node's
/// wall clock. Correct code uses group time, the clock that advances with the log, on which all replicas
/// agree.
pub(crate) fn by_own_clock(found: Lookup) -> Lookup {
    let is_due = matches!(&found, Lookup::Hit(entry) if entry.expiry_time.is_some_and(|at_ms| at_ms.as_unix_time() <= wall_ms()));
    if mutant!(ExpireByOwnClock) && is_due { Lookup::Miss } else { found }
}
