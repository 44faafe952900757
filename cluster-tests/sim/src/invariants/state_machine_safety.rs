//! State machine safety: "if a server has applied a log entry at a given index to its state machine, no
//! other server will ever apply a different log entry for the same index" (Ongaro and Ousterhout 2014,
//! figure 3). The same is checked for the entries that a server knows to be committed.

use std::collections::BTreeMap;

use anyhow::{anyhow, bail};

use super::{Invariant, InvariantResult, Leadership, LogId, Replica};

#[derive(Default)]
pub(super) struct StateMachineSafety {
    /// The leadership (term and node) that created the committed entry, by group and index.
    chosen: BTreeMap<(u32, u64), Leadership>,
    /// The applied index of each replica instance, from its opening to its closing.
    applied: BTreeMap<ReplicaInstance, u64>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ReplicaInstance {
    group: u32,
    node: u64,
    /// The sequence number of the node's process.
    process: u64,
    /// How often the replica has been closed. A reopened replica may start at a lower index.
    closings: u64,
}

impl StateMachineSafety {
    fn choose(&mut self, group: u32, id: Option<LogId>, what: &str) -> InvariantResult {
        let Some(id) = id else { return Ok(()) };
        let by = *self.chosen.entry((group, id.index)).or_insert(id.by);
        if by == id.by {
            return Ok(());
        }
        Err(anyhow!("it has {what} {id:?}; elsewhere the entry of {by:?} was chosen there"))
    }
}

impl Invariant for StateMachineSafety {
    fn name(&self) -> &'static str {
        "state-machine-safety"
    }

    fn observe(&mut self, replica: &Replica) -> InvariantResult {
        self.choose(replica.group, replica.applied, "applied")?;
        self.choose(replica.group, replica.committed, "committed")?;
        let Some(now) = replica.applied.map(|id| id.index) else { return Ok(()) };
        let Replica { group, node, process, closings, .. } = *replica;
        let instance = ReplicaInstance { group, node, process, closings };
        let before = self.applied.insert(instance, now);
        if before.is_some_and(|before| now < before) {
            bail!("it had applied {before:?} and has now applied {now}");
        }
        Ok(())
    }
}
