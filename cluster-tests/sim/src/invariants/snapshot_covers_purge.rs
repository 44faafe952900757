//! A log purges only entries that a snapshot includes: "once a server completes writing a snapshot, it may
//! delete all log entries up through the last included index" (Ongaro, "Consensus: Bridging Theory and
//! Practice", 2014, section 5.1), and not before.
//!
//! A replica that lost its snapshot stays closed until it receives one from a peer, so it is not observed
//! here.

use anyhow::anyhow;

use super::{Invariant, InvariantResult, Replica};

#[derive(Default)]
pub(super) struct SnapshotCoversPurge;

impl Invariant for SnapshotCoversPurge {
    fn name(&self) -> &'static str {
        "snapshot-covers-purge"
    }

    fn observe(&mut self, replica: &Replica) -> InvariantResult {
        let Some(purged) = replica.purged else { return Ok(()) };
        match replica.snapshot {
            Some(snapshot) if snapshot.index >= purged.index => Ok(()),
            other => Err(anyhow!("its log is purged up to {purged:?}, but its snapshot ends at {other:?}")),
        }
    }
}
