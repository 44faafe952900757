//! The cluster version of a group, and what happens when it rises (`docs/design/storage.md#formats`).
//!
//! A node's copy of the metadata can be old, so a group learns its version from its log, like its time. All
//! replicas thus change their behaviour at the same entry.

use quorate_primitives::key::{Key, has_records};
use quorate_primitives::time::ClusterTime;
use quorate_primitives::version::ClusterVersion;

use super::{KeyLocation, Sessions, TtlMap};
use crate::command::RecordHead;

impl TtlMap {
    /// Returns the highest cluster version of the applied entries. It selects what commands do, and the
    /// format of snapshots and digests.
    #[inline]
    pub fn cluster_version(&self) -> ClusterVersion {
        self.keyspace.header().cluster_version
    }

    /// Adopts the version of the entry that is about to be applied.
    #[inline]
    pub(super) fn follow_cluster_version(&mut self, version: ClusterVersion) {
        if version > self.cluster_version() {
            self.rise_to(version);
        } else if version == ClusterVersion::V1 {
            // An empty map has the default version. Entries of version 1 precede all others in their log.
            self.keyspace.set_cluster_version(version);
        }
    }

    #[cold]
    fn rise_to(&mut self, version: ClusterVersion) {
        // Slots move only between equal versions, so an unfinished copy must start again.
        self.incoming.drop_staged(None, &mut self.keyspace);

        if self.cluster_version() == ClusterVersion::V1 {
            self.expire_records_of_version_1();

            // All senders were stopped for the conversion, and their replies are in the old encoding.
            self.sessions = Sessions::default();
        }
        self.keyspace.set_cluster_version(version);
    }

    /// Removes all idempotency records, which no retry could find, because their keys were derived
    /// differently. The group remembers their stated times, so it refuses such a retry instead of executing
    /// it again.
    fn expire_records_of_version_1(&mut self) {
        let mut remembered = ClusterTime::ZERO;
        for (_, entry) in self.txns.prepared_records() {
            remembered = remembered.max(RecordHead::read(&entry.value).valid_until);
        }
        self.txns.drop_prepared_records(&mut self.keyspace);

        let mut records: Vec<Key> = Vec::new();
        for (_, table) in self.keyspace.slots().tables() {
            if table.usage().iter().any(|(namespace, _)| has_records(namespace)) {
                for found in table.iter().filter(|found| found.record.key.is_record()) {
                    remembered = remembered.max(RecordHead::read(&found.to_entry().value).valid_until);
                    records.push(found.record.key.to_key());
                }
            }
        }
        for key in &records {
            self.keyspace.remove(KeyLocation::of(key));
        }
        self.keyspace.raise_expired_requests(remembered);
    }
}

#[cfg(test)]
mod tests;
