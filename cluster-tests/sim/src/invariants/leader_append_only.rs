//! Leader append-only: "a leader never overwrites or deletes entries in its log; it only appends new entries"
//! (Ongaro and Ousterhout 2014, figure 3).

use std::collections::BTreeMap;

use anyhow::{anyhow, bail};

use super::{Invariant, InvariantResult, Leadership, LogId, Replica};

#[derive(Default)]
pub(super) struct LeaderAppendOnly {
    /// The last entry of each leader, by group and leadership (term and node).
    last: BTreeMap<(u32, Leadership), LogId>,
}

impl Invariant for LeaderAppendOnly {
    fn name(&self) -> &'static str {
        "leader-append-only"
    }

    fn observe(&mut self, replica: &Replica) -> InvariantResult {
        // A replica may still report itself as leader when its log already has entries of a new leader. It
        // stores the vote for that leader before accepting the entries, so the stored vote shows whether it
        // still leads.
        let leads = replica.leads && replica.stored_vote == Some(replica.vote);
        let (true, Some(last)) = (leads, replica.last) else { return Ok(()) };
        let before = self.last.insert((replica.group, replica.vote.0), last);
        if before.is_some_and(|before| last.index < before.index) {
            bail!("its log went from {before:?} back to {last:?} while it led");
        }
        let foreign = |id: &&LogId| before.is_some_and(|before| id.index <= before.index);
        match replica.new_entries.iter().find(foreign) {
            Some(id) => {
                Err(anyhow!("as leader, with its log at {before:?}, it replaced an entry with {id:?}"))
            }
            None => Ok(()),
        }
    }
}
