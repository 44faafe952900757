//! Votes are durable: `currentTerm` and `votedFor` are "updated on stable storage before responding to RPCs"
//! (Ongaro and Ousterhout 2014, figure 2), so a stored vote never goes backwards, even across restarts.

use std::collections::BTreeMap;

use anyhow::bail;

use super::{Invariant, InvariantResult, Leadership, Replica};

#[derive(Default)]
pub(super) struct VoteDurability {
    /// The newest vote each replica had on disk, by group and node. A vote is a term and a node, and
    /// whether a quorum has confirmed it.
    stored: BTreeMap<(u32, u64), (Leadership, bool)>,
    /// The newest vote that was on disk when each process was first seen.
    at_start: BTreeMap<ReplicaProcess, Option<(Leadership, bool)>>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ReplicaProcess {
    group: u32,
    node: u64,
    process: u64,
}

impl Invariant for VoteDurability {
    fn name(&self) -> &'static str {
        "votes-kept"
    }

    fn observe(&mut self, replica: &Replica) -> InvariantResult {
        // A failed log reports no vote, which would look like a lost one.
        if replica.log_failed {
            return Ok(());
        }
        let group = replica.group;
        let node = replica.node;
        let stored = self.stored.get(&(group, node)).copied();
        if replica.stored_vote < stored {
            bail!("it had the vote {stored:?} on disk and has {:?} now", replica.stored_vote);
        }
        self.stored.extend(replica.stored_vote.map(|vote| ((group, node), vote)));
        let process = ReplicaProcess { group, node, process: replica.process };
        let at_start = *self.at_start.entry(process).or_insert(stored);
        // A replica's reported vote may lag behind its disk, but not behind the vote that its process started
        // with. It reports no vote before the first iteration of its Raft core.
        if replica.vote.0.term > 0 && Some(replica.vote) < at_start {
            bail!("its process started with the vote {at_start:?} but now uses {:?}", replica.vote);
        }
        Ok(())
    }
}
