//! Expiry of hash fields in the reference model, the simple reimplementation with which tests compare the
//! map. The tests have so few fields that the map's limit on removals per log entry is never reached, so
//! the model removes all expired fields at once.

use quorate_primitives::time::GroupTime;

use super::*;
use crate::collection::Collection;

/// Returns the fields of an entry that have an expiry time, the earliest first.
pub(super) fn field_expiry_times(entry: &Entry) -> Vec<(GroupTime, Vec<u8>)> {
    let Content::Collection(Collection::Hash(hash)) = &entry.content else { return Vec::new() };
    let mut all: Vec<_> =
        hash.iter().filter_map(|(field, _)| Some((hash.expiry_time(field)?, field.to_vec()))).collect();
    all.sort();
    all
}

impl Model {
    /// Returns the earliest field expiry time of a key, unless its fields cannot expire now.
    pub(super) fn field_expiry_time(&self, key: &Key) -> Option<GroupTime> {
        let (expiry_time, _) = field_expiry_times(self.entries.get(key)?).into_iter().next()?;
        (self.owned.contains(key.slot()) && !self.is_locked(key)).then_some(expiry_time)
    }

    pub(super) fn expire_all_fields(&mut self) {
        let mut hashes: Vec<(GroupTime, Key)> =
            self.entries.keys().filter_map(|key| Some((self.field_expiry_time(key)?, key.clone()))).collect();
        hashes.sort();
        for (_, key) in hashes {
            self.expire_fields(&key);
        }
    }

    /// Removes a key's expired fields, which gives it a new version. Removes the key instead if it is
    /// invalidated, expired or left empty.
    pub(super) fn expire_fields(&mut self, key: &Key) {
        if self.field_expiry_time(key).is_none_or(|expiry_time| expiry_time > self.time_ms) {
            return;
        }
        let mut entry = self.entries[key].clone();
        if self.is_invalidated(key, &entry) {
            return self.remove(key);
        }
        let expiry_times = field_expiry_times(&entry);
        let is_expired = self.is_expired(&entry);
        let Content::Collection(Collection::Hash(hash)) = &mut entry.content else { return };
        for (_, field) in expiry_times.iter().filter(|(expiry_time, _)| *expiry_time <= self.time_ms) {
            hash.remove(field);
        }
        if is_expired || hash.is_empty() {
            self.expired_total += 1;
            return self.remove(key);
        }
        self.version += 1;
        let len = entry.uncompressed_bytes() as u64;
        self.entries.insert(key.clone(), Entry { version: self.version, len, ..entry });
    }
}
