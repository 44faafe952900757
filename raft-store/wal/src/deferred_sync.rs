//! Deferred sync: appends that complete once written to the page cache, and are synced within
//! [`WalOptions::sync_within`](super::WalOptions::sync_within). Semi-sync replication uses them.
//!
//! Such appends survive a process crash, but not necessarily a power loss, and a replica must know whether
//! it may have lost entries that it has acknowledged. Before a group's first deferred append, the log
//! therefore writes a durable marker with the group and the current boot id. A marker from an earlier boot
//! means that the group may have lost entries; it stays until the group's replica removes it. Markers of
//! the current boot are cleared when the log is idle or closed, and with each new segment.
//!
//! After a failed sync the kernel may drop dirty pages, just like a power loss, so that also counts as a
//! new boot: each such failure leaves an empty file, and the number of these files is added to the
//! machine's boot id.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use quorate_primitives::GroupId;

use crate::disk::Disk;
use crate::record::Effect;

/// The suffix of the empty files that record failed syncs.
const FAILED_SUFFIX: &str = ".failed";

/// Identifies a period in which the kernel has lost no written data. It changes after a reboot or a failed
/// sync.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Boot(pub(super) NonZeroU64);

impl Default for Boot {
    // The substitute for a boot id of 0, which `Boot` cannot represent.
    fn default() -> Self {
        Self(NonZeroU64::MAX)
    }
}

impl Boot {
    /// Returns the current boot's identity, from `boot_id` and the log directory's file names.
    pub(crate) fn current(boot_id: u64, files: &[String]) -> Self {
        let failures = files.iter().filter(|name| name.ends_with(FAILED_SUFFIX)).count();
        NonZeroU64::new(boot_id.wrapping_add(failures as u64)).map(Self).unwrap_or_default()
    }

    /// Records a failure so that the next open treats it as a reboot. Called when the log fails while
    /// acknowledged appends are still unsynced.
    pub(crate) fn end(self, disk: &dyn Disk) {
        // The file needs no sync: only a reboot can lose it, and a reboot changes the boot id anyway.
        if let Err(error) = disk.create(&format!("{:016x}{FAILED_SUFFIX}", self.0)) {
            tracing::error!(%error, "cannot record a failed sync, so semi-sync writes may be missing from the log; reboot the \
                 machine before restarting the node");
        }
    }
}

/// The deferred-sync markers: each group that defers syncs, with the boot in which it began deferring.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct DeferringGroups(BTreeMap<GroupId, Boot>);

impl DeferringGroups {
    pub(crate) fn get(&self, group: GroupId) -> Option<Boot> {
        self.0.get(&group).copied()
    }

    pub(crate) fn set(&mut self, group: GroupId, boot: Option<Boot>) {
        match boot {
            Some(boot) => self.0.insert(group, boot),
            None => self.0.remove(&group),
        };
    }

    /// Returns records that keep the markers of earlier boots and clear those of the current boot. They may
    /// be written only after all earlier batches are synced.
    pub(crate) fn records_after_sync(&self, now: Boot) -> impl ExactSizeIterator<Item = Effect> {
        self.0
            .iter()
            .map(move |(&group, &boot)| Effect::Defers { group, boot: (boot != now).then_some(boot) })
    }
}
