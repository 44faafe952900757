//! Replicas have identical state at equal log ids: they are one deterministic state machine (Schneider,
//! "Implementing Fault-Tolerant Services Using the State Machine Approach", 1990), whatever snapshots they
//! took or installed.

use std::collections::BTreeMap;

use anyhow::anyhow;

use super::{Invariant, InvariantResult, LogId, Replica};

/// The number of digests (hashes of a replica's state) remembered per group. It exceeds the lag between
/// replicas that matters here.
const DIGESTS_MAX: usize = 4096;

#[derive(Default)]
pub(super) struct SameState {
    /// By group and applied entry: the first digest observed, and the node that had it.
    digests: BTreeMap<u32, BTreeMap<LogId, (u64, u64)>>,
}

impl Invariant for SameState {
    fn name(&self) -> &'static str {
        "same-state"
    }

    fn observe(&mut self, replica: &Replica) -> InvariantResult {
        let (Some(applied), Some(digest)) = (replica.applied, replica.digest) else { return Ok(()) };
        let digests = self.digests.entry(replica.group).or_default();
        let (known, node) = *digests.entry(applied).or_insert((digest, replica.node));
        if digests.len() > DIGESTS_MAX {
            digests.pop_first();
        }
        if known == digest {
            return Ok(());
        }
        Err(anyhow!("at {applied:?} its state is {digest:016x}, that of node {node} was {known:016x}"))
    }
}
