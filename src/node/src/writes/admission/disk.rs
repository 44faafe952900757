//! The checks of disk space.
//!
//! Every write goes into every voter's log. If most voters' disks were full, continuing would exhaust their
//! reserve, and then no quorum could confirm even a read. So the leader rejects client writes (`disk-full`,
//! not applied) until a majority has free space again. An unreachable voter counts as having space, so that a
//! failed node does not block writes.

use std::collections::BTreeSet;

use quorate_api::error::{Error, ErrorKind, Result};
use quorate_group::{Batch, Group};
use quorate_primitives::NodeId;

use super::{Admission, copied_bytes};
use crate::limits::{DISK_COPIES_COUNTED_BELOW_BYTES, REPORT_INTERVAL};
use crate::rpc::Declined;
use crate::storage::Shortage;

impl Admission {
    /// Rejects `COPY` commands whose copies do not fit on the disk. Such a command is short, and its copy
    /// shares memory with the original, but a snapshot stores both in full.
    pub(super) fn check_copies_fit_disk(&self, replica: &Group, batch: &Batch) -> Result<(), Declined> {
        let disk = &self.router.storage.disk;

        // While the disk has ample space, the batch need not be decoded.
        if disk.admits(DISK_COPIES_COUNTED_BELOW_BYTES) {
            return Ok(());
        }
        let Some(bytes) = copied_bytes(replica, batch, 0) else { return Ok(()) };
        self.router.storage.poll_disk();
        if disk.admits(bytes as usize) {
            return Ok(());
        }
        let detail = format!(
            "copies of {bytes} bytes do not fit on the disk of node {}; delete keys, or enlarge the disk",
            self.router.id
        );
        Err(Declined::Error(Error::not_applied(ErrorKind::DiskFull, detail).group(replica.id())))
    }

    /// Fails with `disk-full` unless a majority of the group's voters has the disk space for a write.
    pub fn check_voter_disks(
        &self,
        replica: &Group,
        adds_data: impl FnOnce() -> bool,
    ) -> Result<(), Declined> {
        let mut shortages = self.full_peers.lock().clone();
        if shortages.is_empty() {
            return Ok(());
        }
        if !adds_data() {
            shortages.retain(|_, shortage| *shortage == Shortage::NoSpace);
        }
        let full: BTreeSet<NodeId> = shortages.into_keys().collect();
        let voters = replica.status().voters();
        if is_majority(voters.difference(&full).count(), &voters) {
            return Ok(());
        }
        let full: Vec<String> = full.intersection(&voters).map(|node| format!("node {node}")).collect();
        let detail = format!(
            "the disks of most voters of group {} are full ({}); delete keys, free space in their data directories or \
             enlarge the disks, and writes resume automatically",
            replica.id(),
            full.join(", "),
        );
        let error = Error::not_applied(ErrorKind::DiskFull, detail).group(replica.id());
        Err(Declined::Error(error.retry_after_ms(REPORT_INTERVAL.as_millis() as u64)))
    }

    /// Returns whether the other voters with free disk space form a majority, so that a leadership transfer
    /// would let writes resume.
    pub fn others_have_free_space(&self, replica: &Group) -> bool {
        let voters = replica.status().voters();
        let full = self.full_peers.lock();
        let others =
            voters.iter().filter(|&node| *node != self.router.id && !full.contains_key(node)).count();
        is_majority(others, &voters)
    }
}

fn is_majority(count: usize, voters: &BTreeSet<NodeId>) -> bool {
    count > voters.len() / 2
}
