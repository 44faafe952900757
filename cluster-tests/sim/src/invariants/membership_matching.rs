//! A membership entry has the same content in every log: log matching (Ongaro and Ousterhout 2014, figure 3)
//! covers the content of entries, not only their ids. If some logs omitted the joint configuration, the next
//! leader would use different quorums than its predecessor.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::anyhow;

use super::{Invariant, InvariantResult, LogId, Replica};

#[derive(Default)]
pub(super) struct SameMembers {
    /// The voter sets of each membership entry, by group and entry id.
    set: BTreeMap<(u32, LogId), Vec<BTreeSet<u64>>>,
}

impl Invariant for SameMembers {
    fn name(&self) -> &'static str {
        "same-members"
    }

    fn observe(&mut self, replica: &Replica) -> InvariantResult {
        let Some(at) = replica.members.at else { return Ok(()) };
        let voters = &replica.members.voters;
        let known = self.set.entry((replica.group, at)).or_insert_with(|| voters.clone());
        if known == voters {
            return Ok(());
        }
        Err(anyhow!("{at:?} sets the voters to {voters:?} here, but to {known:?} elsewhere"))
    }
}
