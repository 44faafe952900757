//! Imports in the reference model, the simple reimplementation with which tests compare the map. Imported
//! times are Unix times, and are converted to group time. Imported entries get new versions, above all their
//! old ones.

use quorate_primitives::time::GroupTime;

use super::*;

impl Model {
    pub(super) fn import(&mut self, c: &Import) -> Result<Reply, Rejection> {
        for copied in &c.keys {
            if !self.owned.contains(copied.key.slot()) {
                return Err(Rejection::NotOwner);
            }
            if self.is_locked(&copied.key) {
                return Err(Rejection::Locked);
            }
            check_copied(&SlotSet::all(), std::slice::from_ref(copied))?;
        }

        let entries = || c.keys.iter().filter_map(|copied| copied.entry.as_ref());
        self.version = entries().map(|entry| entry.version).fold(self.version, u64::max);

        let mut written = 0;
        let mut skipped = 0;
        for copied in &c.keys {
            let key = &copied.key;
            let exists = self.visible(&copied.key).is_some();
            if exists && !c.replaces {
                skipped += 1;
                continue;
            }

            let to_group_time =
                |time_ms: GroupTime| time_ms.plus_ms(self.time_ms.as_ms()).minus_ms(self.wall_ms.as_ms());
            let entry = copied.entry.clone().map(|entry| {
                let modified_ms = to_group_time(entry.modified_ms).min(self.time_ms);
                let created_ms = to_group_time(entry.created_ms).min(modified_ms);
                Entry { expiry_time: entry.expiry_time.map(to_group_time), created_ms, modified_ms, ..entry }
            });
            match entry.filter(|entry| !self.is_expired(entry)) {
                Some(entry) => {
                    self.store(key, entry, None)?;
                    self.set_probable_lock(key, copied.is_probable_lock);
                    written += 1;
                }
                None if exists => {
                    self.remove(key);

                    // An imported entry that has already expired deletes the key too, but does not count as
                    // written.
                    self.version += 1;
                    written += u64::from(copied.entry.is_none());
                }
                None => {}
            }
        }

        Ok(Reply::Imported { written, skipped })
    }
}
