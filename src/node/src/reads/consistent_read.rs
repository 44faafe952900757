//! The checks with which a read of keys in several groups proves that its results form a *snapshot*: that
//! all the values existed at one moment. `requests/consistent_read.rs` and `read_pipeline.rs` use them.
//!
//! The groups are read at slightly different times, even if all their replicas are on this node. If no key
//! has changed since the read began, the results are a snapshot as of that start. `Reader::is_snapshot` can
//! often show this without a message, from what `starts_of` has recorded before the read. Otherwise
//! `are_unchanged` queries the groups again. If no key has changed, the results are a snapshot as of a time
//! between the two passes. If the keys keep changing, the caller reads them in a transaction.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::join_all;
use quorate_api::error::Result;
use quorate_config::read_consistency::Consistency;
use quorate_group::{GroupQuery, QueryOutput};
use quorate_primitives::GroupId;
use quorate_primitives::key::Key;
use quorate_primitives::limits::GROUPS_MAX;
use quorate_state::command::Condition;
use quorate_state::map::Revision;

use crate::metadata::META_GROUP;
use crate::reads::Reader;
use crate::rpc::GroupRead;
use crate::{Read, ReadOk, RequestContext};

/// For each group, the highest revision (the value of the group's change counter) that this node has seen
/// in a response.
#[derive(Debug)]
pub(crate) struct KnownRevisions(Box<[AtomicU64]>);

impl Default for KnownRevisions {
    fn default() -> Self {
        Self((0..GROUPS_MAX).map(|_| AtomicU64::new(0)).collect())
    }
}

impl KnownRevisions {
    fn get(&self, group: GroupId) -> Revision {
        Revision(self.0.get(group as usize).map_or(0, |known| known.load(Ordering::Acquire)))
    }

    pub(crate) fn learn(&self, results: &[Result<ReadOk>]) {
        for found in results.iter().flatten() {
            if let Some(known) = self.0.get(found.group as usize)
                && known.load(Ordering::Acquire) < found.revision.0
            {
                known.fetch_max(found.revision.0, Ordering::AcqRel);
            }
        }
    }
}

/// What this node knows about a key before a read of it begins.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KeyStart {
    group: GroupId,
    /// A revision that the group had reached.
    known_revision: Revision,
    /// A condition that holds while the key stays as the local replica has it. `None` if there is no such
    /// replica, a prepared transaction is about to change the key, or all keys are in one group.
    condition: Option<Condition>,
}

impl KeyStart {
    /// Returns whether a read found an entry that existed before the read began.
    fn has_entry_of(&self, found: &ReadOk) -> bool {
        let Some(entry) = &found.entry else { return false };
        // A cross-group transaction reserves its versions before it commits. An old version therefore
        // proves an old entry only if no such transaction has committed since the known revision.
        let is_old =
            Revision::earliest_with(entry.version).max(found.last_cross_group_commit) <= self.known_revision;
        found.group == self.group && (is_old || self.condition == Some(Condition::Version(entry.version)))
    }
}

impl Reader {
    /// Returns one [`KeyStart`] for each read. Must be called before the reads begin.
    pub(crate) fn starts_of(&self, reads: &[Read]) -> Vec<KeyStart> {
        let metadata = self.router.metadata();
        let start = |read: &Read| {
            // No result comes from the meta group, so a key without a group counts as changed.
            let group = metadata
                .as_ref()
                .and_then(|metadata| metadata.group_of(read.key.slot()))
                .unwrap_or(META_GROUP);
            KeyStart { group, known_revision: self.revisions.get(group), condition: None }
        };
        let mut starts: Vec<KeyStart> = reads.iter().map(start).collect();
        // If all keys are in one group, their local states need not be recorded, because the keys are read
        // from one state of that group.
        if starts.iter().any(|start| start.group != starts[0].group) {
            for (start, read) in starts.iter_mut().zip(reads) {
                let replica = self.router.storage.replicas.get(start.group);
                start.condition =
                    replica.and_then(|replica| replica.map().read().view().unchanged_condition(&read.key));
            }
        }
        starts
    }

    /// Returns whether `found` is certainly the state that the key had when the read began.
    pub(crate) fn is_unchanged(&self, start: &KeyStart, key: &Key, found: &ReadOk) -> bool {
        if found.entry.is_some() {
            return start.has_entry_of(found);
        }
        // An absent key may have been deleted or have expired since.
        let Some(Condition::AbsentSince(since)) = start.condition else { return false };
        found.group == start.group && self.was_absent_since(since, key, found)
    }

    /// Returns whether a key was certainly absent from a revision until it was `found` absent. Only a
    /// replica that has all changes up to that read can show this.
    pub(crate) fn was_absent_since(&self, since: Revision, key: &Key, found: &ReadOk) -> bool {
        let Some(replica) = self.router.storage.replicas.get(found.group) else { return false };
        let map = replica.map().read();
        map.revision() >= found.revision && map.meets(key, Condition::AbsentSince(since))
    }

    /// Returns whether the results of all `reads` certainly form a snapshot.
    pub(crate) fn is_snapshot(&self, reads: &[Read], starts: &[KeyStart], found: &[&ReadOk]) -> bool {
        let state = |found: &ReadOk| (found.group, found.revision, found.time_ms);
        found.windows(2).all(|pair| state(pair[0]) == state(pair[1]))
            || (0..reads.len()).all(|at| self.is_unchanged(&starts[at], &reads[at].key, found[at]))
    }

    /// Returns whether all conditions are currently true. If so, they were all true at one time: after the
    /// last of them was observed and before this call returned.
    pub(crate) async fn are_unchanged(
        &self,
        watched: &[(Key, Condition)],
        context: RequestContext<'_>,
    ) -> Result<bool> {
        let mut groups: BTreeMap<GroupId, Vec<(&Key, Condition)>> = BTreeMap::new();
        for (key, condition) in watched {
            groups.entry(self.router.group_of(key.slot())?).or_default().push((key, *condition));
        }
        let checks = groups.into_iter().map(async |(group, keys)| {
            let read = GroupRead::new(group, Consistency::Linearizable, GroupQuery::Compare(keys));
            let response = self.read_group(read, context).await;
            response.map(|response| response.reading.output == QueryOutput::Compared(true))
        });
        let responses: Result<Vec<bool>> = join_all(checks).await.into_iter().collect();
        Ok(responses?.into_iter().all(|is_unchanged| is_unchanged))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_primitives::time::GroupTime;
    use quorate_state::command::Content;
    use quorate_state::map::Entry;

    use super::*;

    /// A read from `group` at `revision`, of a key whose entry has version `entry`, or of an absent key.
    fn found(group: GroupId, revision: u64, entry: Option<u64>) -> ReadOk {
        let content = Content::Text;
        let created_ms = 1;
        let modified_ms = 1;
        let value = Bytes::new();
        let entry = entry.map(|version| Entry {
            value,
            len: 0,
            content,
            version,
            expiry_time: None,
            created_ms: GroupTime::from_ms(created_ms),
            modified_ms: GroupTime::from_ms(modified_ms),
        });
        let consistency = Consistency::Linearizable;
        ReadOk {
            group,
            entry,
            revision: Revision(revision),
            last_cross_group_commit: Revision(0),
            time_ms: GroupTime::from_ms(9),
            consistency,
            staleness_ms: None,
        }
    }

    #[test]
    fn entry_is_unchanged_only_if_it_predates_the_read() {
        // When the read began, group 2 was known to be at revision 20. In the `local` case, this node's
        // replica also had version 23 of the key.
        let remote = KeyStart { group: 2, known_revision: Revision(20), condition: None };
        let local = KeyStart { condition: Some(Condition::Version(23)), ..remote };
        let of_txn = |entry| ReadOk { last_cross_group_commit: Revision(25), ..found(2, 25, Some(entry)) };
        let cases = [
            ("it was there before", remote, found(2, 25, Some(20)), true),
            ("it was written since", remote, found(2, 25, Some(21)), false),
            ("it is absent, and may have expired since", remote, found(2, 20, None), false),
            ("it was prepared before and took effect since", remote, of_txn(20), false),
            ("it has moved to another group", remote, found(3, 7, Some(1)), false),
            ("the local replica had it", local, of_txn(23), true),
            ("the local replica had an older one", local, found(2, 25, Some(24)), false),
        ];
        for (case, start, found, expected) in cases {
            assert_eq!(start.has_entry_of(&found), expected, "{case}");
        }
    }
}
