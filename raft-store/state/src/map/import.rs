//! Imports entries from a backup or another store. Their times are Unix times, which are converted to group
//! time. The group's version counter is first raised to the entries' versions, and each entry then gets a new
//! one, so that a client that remembers an old version sees a change.

use std::borrow::Cow;

use quorate_primitives::limits::{EXPIRY_TIME_MS_MAX, RAISED_VERSION_MAX};
use quorate_primitives::mutant;
use quorate_primitives::time::GroupTime;

use super::fill_lease::revoke_fill_lease;
use super::keyspace::BulkLoad;
use super::lookup::PREFETCH_BATCH;
use super::{CopiedKey, Entry, EventClass, KeyLocation, Stamp, TtlMap};
use crate::command::{Import, Rejection, Reply};

impl TtlMap {
    /// Applies an [`Import`]. Nothing changes if the group does not own all slots, or if a key is locked.
    pub(crate) fn import(&mut self, Import { replaces, keys }: &Import) -> Result<Reply, Rejection> {
        let locations: Vec<KeyLocation<'_>> =
            keys.iter().map(|copied| KeyLocation::of(&copied.key)).collect();
        let newest = self.check_import(keys, &locations)?;
        mutant!(VersionsGoBack => let newest = 0);
        self.keyspace.raise_version(newest);
        let mut load = BulkLoad::new(&locations);
        let mut written = 0;
        let mut skipped = 0;
        for (keys, locations) in keys.chunks(PREFETCH_BATCH).zip(locations.chunks(PREFETCH_BATCH)) {
            self.keyspace.slots().prefetch(&locations.iter().copied().map(Some).collect::<Vec<_>>());
            for (copied, &at) in keys.iter().zip(locations) {
                let exists = self.view().visible(at).is_some();
                if exists && !replaces {
                    skipped += 1;
                } else {
                    written += u64::from(self.import_one(&mut load, at, copied, exists));
                }
            }
        }
        load.finish(&mut self.keyspace);
        Ok(Reply::Imported { written, skipped })
    }

    /// Checks that the imported entries can be stored. Returns the highest of their versions and the
    /// group's version. An entry's version counts as at most `RAISED_VERSION_MAX`, so that versions stay
    /// exact in JSON.
    fn check_import(&self, keys: &[CopiedKey], locations: &[KeyLocation<'_>]) -> Result<u64, Rejection> {
        let mut newest = self.keyspace.version();
        for (copied, at) in keys.iter().zip(locations) {
            let version = copied.entry.as_ref().map_or(0, |entry| entry.version);
            if !self.keyspace.owns(at.slot) {
                return Err(Rejection::NotOwner);
            }
            if self.txns.key_lock(*at).is_some() {
                return Err(Rejection::Locked);
            }
            if !copied.is_valid() {
                return Err(Rejection::WrongContent);
            }
            newest = newest.max(version.min(RAISED_VERSION_MAX));
        }
        Ok(newest)
    }

    /// Stores one entry, or deletes the key if there is no entry. Returns whether this counts as a write; an
    /// expired entry does not.
    fn import_one(
        &mut self,
        load: &mut BulkLoad,
        at: KeyLocation<'_>,
        copied: &CopiedKey,
        exists: bool,
    ) -> bool {
        if let Some(entry) = &copied.entry
            && let Some(stamp) = self.stamp_imported(at, entry, copied.is_probable_lock)
        {
            // As after any write, a client that is fetching the key from the cache's origin may no longer
            // store it.
            revoke_fill_lease(&mut self.keyspace, at);
            if !exists {
                self.events.emit(at.key, EventClass::New, "new");
            }
            let mut entry = Cow::Borrowed(entry);
            if entry.content.field_expiry_time().is_some() {
                let ahead_ms = self.keyspace.wall_ms().offset_from(self.keyspace.time_ms()).wrapping_neg();
                entry.to_mut().content.shift_field_expiry_times(ahead_ms);
            }
            load.put(&mut self.keyspace, at, &stamp, &entry, !exists);
            return true;
        }

        // An imported entry that has already expired also deletes the key that it replaces.
        if exists {
            self.keyspace.delete(at);
        }
        exists && copied.entry.is_none()
    }

    /// Assigns an entry its version and converts its times to group time. Returns `None` if it has expired.
    fn stamp_imported(
        &mut self,
        at: KeyLocation<'_>,
        entry: &Entry,
        is_probable_lock: bool,
    ) -> Option<Stamp> {
        let now_ms = self.keyspace.time_ms();
        let ahead_ms = self.keyspace.wall_ms().offset_from(now_ms).wrapping_neg();
        let to_group_time = |time_ms: GroupTime| time_ms.shifted(ahead_ms);
        let expiry_time =
            entry.expiry_time.map(|expiry_time| to_group_time(expiry_time).min(EXPIRY_TIME_MS_MAX));
        if expiry_time.is_some_and(|expiry_time| expiry_time <= now_ms) {
            return None;
        }
        let expiry_time = self.keyspace.cap_expiry_time(at, &entry.value, expiry_time);
        let modified_ms = to_group_time(entry.modified_ms).min(now_ms);
        let created_ms = to_group_time(entry.created_ms).min(modified_ms);
        let is_probable_lock = is_probable_lock && expiry_time.is_some();
        Some(Stamp {
            version: self.keyspace.next_version(),
            expiry_time,
            created_ms,
            modified_ms,
            is_probable_lock,
        })
    }
}
