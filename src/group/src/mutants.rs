//! The seeded bugs of a group (`quorate_base::mutants`) that need more than leaving something out.

use openraft::Instant as _;
use quorate_state::command::PackedEntry;
use quorate_state::map::{Lookup, TtlMap};
use quorate_base::mutant;
use raft_store::types::LeaderId;
use raft_store::SharedMap;

use crate::propose::{Waiters, hand_out};
use crate::read::query::deadline_of;
use crate::read::Confirm;
use crate::{Raft, metrics_of};
use quorate_util::clock::wall_ms;

/// The map as it will be if everything this leadership proposed is committed.
#[derive(Debug, Default)]
pub(crate) struct Ahead(Option<(LeaderId, TtlMap)>);

impl Ahead {
    /// Answers all callers that wait for `entry` at once, and returns those that still wait. The answers are
    /// the ones that the entry gets if it is committed: a leadership has nothing under way when it starts,
    /// and it applies entries in the order in which it proposes them.
    pub(crate) fn answer(
        &mut self,
        leader: LeaderId,
        map: &SharedMap,
        entry: &PackedEntry,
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
            Ok(replies) => hand_out(Ok(replies), waiters),
            Err(_) => return waiters,
        }
        Waiters::new()
    }
}

/// Returns a read index that nobody has confirmed, if a seeded bug wants that.
pub(crate) fn unconfirmed(raft: &Raft, confirm: &Confirm) -> Option<u64> {
    let metrics = metrics_of(raft);
    let trusted = match confirm {
        Confirm::ReadIndex => mutant!(SkipReadRound),
        Confirm::Lease(held) => {
            held.demand.want();
            let acked = metrics.last_quorum_acked;
            mutant!(LongLease) && acked.is_some_and(|acked| acked.elapsed() < held.lease * 3 / 2)
        }
    };
    let committed = metrics.local_committed.map_or(0, |id| id.index);
    (trusted && raft.as_leader().is_ok()).then_some(committed)
}

/// Returns a result as this node's wall clock judges it, if a seeded bug wants that: a key that is due by
/// this clock counts as missing.
pub(crate) fn by_own_clock(found: Lookup) -> Lookup {
    let is_due = deadline_of(&found).is_some_and(|deadline| deadline <= wall_ms());
    if mutant!(ExpireByOwnClock) && is_due { Lookup::Miss } else { found }
}
