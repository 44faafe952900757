//! Appends whose sync is deferred: they are complete once the kernel has them, and the disk follows within
//! [`WalOptions::sync_within`](crate::WalOptions::sync_within).
//!
//! A killed process loses none of them, but a machine that loses power may. So the log says on disk which groups defer
//! syncs, and during which boot of the machine, before it defers the first one. A mark of another boot means that the
//! group may have forgotten entries. It stays until the group's replica removes it. Marks of this boot go when the log
//! is idle or closed, and with each new segment.
//!
//! After a failed sync the kernel may drop what it had, as a power loss does. So that ends a boot too: each such failure
//! leaves an empty file, and their number is added to the machine's boot id.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use crate::disk::Disk;
use crate::record::Effect;
use quorate_base::GroupId;

const FAILED_SUFFIX: &str = ".failed";

/// A time during which the kernel has forgotten nothing that it was given.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Boot(pub(super) NonZeroU64);

impl Default for Boot {
    fn default() -> Self {
        Self(NonZeroU64::MAX)
    }
}

impl Boot {
    /// Returns the present boot of a log whose directory has these files.
    pub(crate) fn of(boot_id: u64, files: &[String]) -> Self {
        let failures = files.iter().filter(|name| name.ends_with(FAILED_SUFFIX)).count();
        NonZeroU64::new(boot_id.wrapping_add(failures as u64)).map(Self).unwrap_or_default()
    }

    /// Ends this boot, since the log has failed before it synced what it had reported.
    pub(crate) fn end(self, disk: &dyn Disk) {
        // The file needs no sync: what would lose it also changes the boot id.
        if let Err(error) = disk.create(&format!("{:016x}{FAILED_SUFFIX}", self.0)) {
            tracing::error!(%error, "semi-sync writes may be missing from this log: reboot before the node starts again");
        }
    }
}

/// The groups that defer syncs, each with the boot in which it began to.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct DeferringGroups(BTreeMap<GroupId, Boot>);

impl DeferringGroups {
    /// Returns the mark of a group.
    pub(crate) fn get(&self, group: GroupId) -> Option<Boot> {
        self.0.get(&group).copied()
    }

    /// Sets or removes the mark of a group.
    pub(crate) fn set(&mut self, group: GroupId, boot: Option<Boot>) {
        match boot {
            Some(boot) => self.0.insert(group, boot),
            None => self.0.remove(&group),
        };
    }

    /// Returns the records that repeat the marks of other boots, and remove those of this one. They are true once
    /// everything before them is synced.
    pub(crate) fn settled(&self, now: Boot) -> impl ExactSizeIterator<Item = Effect> {
        self.0
            .iter()
            .map(move |(&group, &boot)| Effect::Defers { group, boot: (boot != now).then_some(boot) })
    }
}
