//! Election safety: "at most one leader can be elected in a given term" (Ongaro and Ousterhout, "In Search
//! of an Understandable Consensus Algorithm", 2014, figure 3).
//!
//! Quorate orders the votes of one term by node, so a term alone does not identify a leader. The check
//! therefore applies to a *leadership*: a term and a node. No node may lead under a vote for another node.
//! A restarted process must not resume its earlier leadership, because it may have forgotten what was
//! committed under it.

use std::collections::BTreeMap;

use anyhow::bail;

use super::{Invariant, InvariantResult, Leadership, Replica};

#[derive(Default)]
pub(super) struct ElectionSafety {
    /// The sequence number of the node's process that led each group under each leadership.
    leaders: BTreeMap<(u32, Leadership), u64>,
}

impl Invariant for ElectionSafety {
    fn name(&self) -> &'static str {
        "election-safety"
    }

    fn observe(&mut self, replica: &Replica) -> InvariantResult {
        if !replica.leads {
            return Ok(());
        }
        let (leadership, confirmed) = replica.vote;
        if leadership.node != replica.node || !confirmed {
            bail!("it acts as leader with the vote {:?}", replica.vote);
        }
        let process = *self.leaders.entry((replica.group, leadership)).or_insert(replica.process);
        if process != replica.process {
            bail!("processes {process} and {} both led in {leadership:?}", replica.process);
        }
        Ok(())
    }
}
