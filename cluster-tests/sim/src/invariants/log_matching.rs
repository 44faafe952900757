//! Log matching: if two logs contain an entry with the same id, they are identical in all entries up to
//! that one (Ongaro and Ousterhout 2014, figure 3).
//!
//! By induction, it suffices to check that an entry always has the same predecessor, in every log and at
//! all times.

use std::collections::BTreeMap;

use anyhow::bail;

use super::{Invariant, InvariantResult, LogId, Replica};

#[derive(Default)]
pub(super) struct LogMatching {
    /// The predecessor of each entry, by group and entry id.
    before: BTreeMap<(u32, LogId), LogId>,
}

impl Invariant for LogMatching {
    fn name(&self) -> &'static str {
        "log-matching"
    }

    fn observe(&mut self, replica: &Replica) -> InvariantResult {
        let entries: Vec<LogId> = replica.before_new.into_iter().chain(replica.new_entries.clone()).collect();
        for pair in entries.windows(2) {
            let first = pair[0];
            let second = pair[1];
            if second.index != first.index + 1 || second.by < first.by {
                bail!("{second:?} cannot follow {first:?}");
            }
            let known = *self.before.entry((replica.group, second)).or_insert(first);
            if known != first {
                bail!("{second:?} follows {first:?} here, but followed {known:?} elsewhere");
            }
        }
        Ok(())
    }
}
