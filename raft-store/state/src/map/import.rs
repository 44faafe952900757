//! Takes over entries from a backup or from another store.

use quorate_base::mutant;
use super::builder::BulkLoad;
use super::prefetch::WARMED_AT_ONCE;
use super::{At, CopiedKey, Entry, EventClass, Stamp, TtlMap};
use crate::command::{DEADLINE_MS_MAX, Import, Rejection, Reply};
use quorate_base::limits::IMPORTED_VERSION_MAX;

impl TtlMap {
    /// Carries out an [`Import`]. It changes nothing if the group does not own all slots, or if a transaction holds a key.
    pub(crate) fn import(&mut self, Import { replaces, keys }: &Import) -> Result<Reply, Rejection> {
        let places: Vec<At<'_>> = keys.iter().map(|copied| At::of(&copied.key)).collect();
        let newest = self.may_import(keys, &places)?;
        if !mutant!(VersionsGoBack) {
            self.state.head.version = newest;
        }
        let (mut load, mut written, mut kept) = (BulkLoad::of(&places), 0, 0);
        for (keys, places) in keys.chunks(WARMED_AT_ONCE).zip(places.chunks(WARMED_AT_ONCE)) {
            self.state.slots.warm(&places.iter().copied().map(Some).collect::<Vec<_>>());
            for (copied, &at) in keys.iter().zip(places) {
                let is_there = self.visible(at).is_some();
                if is_there && !replaces {
                    kept += 1;
                } else {
                    written += u64::from(self.import_one(&mut load, at, copied, is_there));
                }
            }
        }
        load.finish(self);
        Ok(Reply::Imported { written, kept })
    }

    /// Checks whether these entries may be stored. Returns the largest version among them and those that are here.
    fn may_import(&self, keys: &[CopiedKey], places: &[At<'_>]) -> Result<u64, Rejection> {
        let mut newest = self.version();
        for (copied, at) in keys.iter().zip(places) {
            let version = copied.entry.as_ref().map_or(0, |entry| entry.version);
            if !self.state.head.owned.contains(at.slot) {
                return Err(Rejection::NotOwner);
            }
            if self.held(*at).is_some() {
                return Err(Rejection::Held);
            }
            if !copied.fits() {
                return Err(Rejection::WrongContent);
            }
            newest = newest.max(version.min(IMPORTED_VERSION_MAX));
        }
        Ok(newest)
    }

    /// Stores one entry, or removes the key if there is none. Returns whether that changed anything but an entry that had expired.
    fn import_one(&mut self, load: &mut BulkLoad, at: At<'_>, copied: &CopiedKey, is_there: bool) -> bool {
        if let Some(entry) = &copied.entry
            && let Some(stamp) = self.stamp_imported(at, entry, copied.is_lock)
        {
            self.end_fill_turn(at);
            if !is_there {
                self.happened(at, EventClass::New, "new");
            }
            load.put(self, at, &stamp, entry, !is_there);
            return true;
        }
        if is_there {
            self.delete(at);
        }
        is_there && copied.entry.is_none()
    }

    /// Gives an entry its version and its times in this group. Returns `None` if its deadline has passed.
    fn stamp_imported(&mut self, at: At<'_>, entry: &Entry, is_lock: bool) -> Option<Stamp> {
        let now_ms = self.time_ms();
        let ahead_ms = now_ms.wrapping_sub(self.wall_ms()) as i64;
        let here = |time_ms: u64| time_ms.saturating_add_signed(ahead_ms);
        let deadline = entry.deadline.map(|deadline| here(deadline).min(DEADLINE_MS_MAX));
        if deadline.is_some_and(|deadline| deadline <= now_ms) {
            return None;
        }
        let (deadline, modified_ms) = (self.bounded(at, deadline), here(entry.modified_ms).min(now_ms));
        let (created_ms, is_lock) = (here(entry.created_ms).min(modified_ms), is_lock && deadline.is_some());
        Some(Stamp { version: self.next_version(), deadline, created_ms, modified_ms, is_lock })
    }
}
