//! Leader completeness: "if a log entry is committed in a given term, then that entry will be present in the
//! logs of the leaders for all higher-numbered terms" (Ongaro and Ousterhout 2014, figure 3).
//!
//! A leader is checked once, when it is first observed, and only for the length of its log. Other
//! invariants compare the entries themselves. A *leadership* is a term and a node.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::bail;

use super::{Invariant, InvariantResult, Leadership, LogId, Replica};

#[derive(Default)]
pub(super) struct LeaderCompleteness {
    /// The newest entry known to be committed in each group.
    committed: BTreeMap<u32, LogId>,
    /// The leaderships already checked at their start.
    seen: BTreeSet<(u32, Leadership)>,
}

impl Invariant for LeaderCompleteness {
    fn name(&self) -> &'static str {
        "leader-completeness"
    }

    fn observe(&mut self, replica: &Replica) -> InvariantResult {
        let known = self.committed.get(&replica.group).copied();
        if replica.leads && self.seen.insert((replica.group, replica.vote.0)) {
            let lacks = known.is_some_and(|known| {
                // Entries committed under a later leadership do not constrain this one.
                known.by < replica.vote.0 && replica.last.is_none_or(|last| last.index < known.index)
            });
            if lacks {
                bail!("it became leader with its log at {:?}, but {known:?} is committed", replica.last);
            }
        }
        let newest = known.into_iter().chain(replica.committed).max_by_key(|id| id.index);
        self.committed.extend(newest.map(|newest| (replica.group, newest)));
        Ok(())
    }
}
