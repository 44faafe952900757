//! Consistent multi-key reads across groups.
//!
//! The groups are read at slightly different times. If every key's version predates the start of the read, no
//! key changed in between, so the results are a snapshot as of that start. Otherwise the groups are queried
//! again. If no key has changed, the results are a snapshot as of a time between the two rounds.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use parking_lot::Mutex;
use quorate_base::key::Key;
use quorate_base::limits::{REPLY_BYTES_MAX, TXN_COMMANDS_MAX};
use quorate_base::{GroupId, mutant};
use quorate_common::config::read_consistency::Consistency;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_group::{GroupQuery, QueryOutput};
use quorate_state::command::{Command, Condition, Get, Reply, Txn};
use tokio::time::Instant;

use crate::limits::CONSISTENT_READ_ATTEMPTS_MAX;
use crate::routing::Requests;
use crate::rpc::GroupRead;
use crate::{Read, ReadOk, WriteOk};

/// The highest version seen in a response from each group. Has at most `GROUPS_MAX` entries.
#[derive(Debug, Default)]
pub(crate) struct KnownVersions(Mutex<BTreeMap<GroupId, u64>>);

impl KnownVersions {
    fn learn(&self, found: &[&ReadOk]) {
        let mut known = self.0.lock();
        for found in found {
            let version = known.entry(found.group).or_default();
            *version = found.version.max(*version);
        }
    }
}

/// Returns whether the results certainly form a snapshot. `before` contains versions that the groups had
/// reached when the read began.
///
/// An absent key proves nothing: it may have expired since, which does not create a version.
fn is_snapshot(before: &BTreeMap<GroupId, u64>, found: &[&ReadOk]) -> bool {
    let state = |found: &ReadOk| (found.group, found.version, found.time_ms);
    let was_there = |found: &&ReadOk| {
        let known = before.get(&found.group).copied().unwrap_or(0);
        // A cross-group transaction writes entries whose versions predate its commit.
        found.entry.as_ref().is_some_and(|entry| entry.version.max(found.last_cross_group_commit) <= known)
    };
    found.windows(2).all(|pair| state(pair[0]) == state(pair[1])) || found.iter().all(was_there)
}

impl Requests {
    /// Reads keys as of a single point in time. This guarantee does not apply to `local` reads.
    pub(crate) async fn read_consistent(&self, reads: &[Read], deadline: Instant) -> Vec<Result<ReadOk>> {
        for _ in 0..CONSISTENT_READ_ATTEMPTS_MAX {
            let before = self.versions.0.lock().clone();
            let results = self.read_many(reads, deadline).await;
            let found: Vec<&ReadOk> = results.iter().flatten().collect();
            self.versions.learn(&found);
            let is_local = reads.iter().any(|read| read.consistency == Consistency::Local);
            let all_succeeded = found.len() == reads.len();
            if is_local || !all_succeeded || mutant!(ReadBetweenCommits) || is_snapshot(&before, &found) {
                return results;
            }
            let keys = reads.iter().map(|read| &read.key);
            let found: Vec<_> = keys.cloned().zip(found.iter().map(|found| found.unchanged())).collect();
            if self.are_unchanged(&found, deadline).await.unwrap_or(false) {
                return results;
            }
        }
        self.read_by_transaction(reads, deadline).await
    }

    /// Returns whether all conditions are currently true. If so, they were all true at one time: after the
    /// last of them was observed and before this call returned.
    pub(crate) async fn are_unchanged(
        &self,
        watched: &[(Key, Condition)],
        deadline: Instant,
    ) -> Result<bool> {
        let mut groups: BTreeMap<GroupId, Vec<(&Key, Condition)>> = BTreeMap::new();
        for (key, condition) in watched {
            groups.entry(self.group_of(key.slot())?).or_default().push((key, *condition));
        }
        let checks = groups.into_iter().map(async |(group, keys)| {
            let read = GroupRead::new(group, Consistency::Linearizable, GroupQuery::Compare(keys), deadline);
            let response = self.read_group(read, deadline).await;
            response.map(|response| response.reading.output == QueryOutput::Compared(true))
        });
        let responses: Result<Vec<bool>> = join_all(checks).await.into_iter().collect();
        Ok(responses?.into_iter().all(|is_unchanged| is_unchanged))
    }

    /// Reads heavily contended keys in a transaction, which locks them briefly.
    pub(crate) async fn read_by_transaction(&self, reads: &[Read], deadline: Instant) -> Vec<Result<ReadOk>> {
        let commands = reads
            .iter()
            .map(|read| Command::Get(Get { key: read.key.clone(), part: read.part.clone() }))
            .collect();
        let result = self.commit(&Txn { watched: Vec::new(), commands }, deadline).await;
        let (group, time_ms, replies) = match result {
            Ok(WriteOk { group, time_ms, reply: Reply::Many(replies) }) => (group, time_ms, replies),
            Ok(_) => return too_large(reads),
            Err(error) => return reads.iter().map(|_| Err(error.clone().without_outcome())).collect(),
        };
        let of = |(read, reply): (&Read, Reply)| {
            let Reply::Found(found) = reply else { return None };
            let entry = found.map(|entry| *entry);
            let (consistency, version) = (read.consistency, entry.as_ref().map_or(0, |entry| entry.version));
            Some(Ok(ReadOk {
                group,
                entry,
                version,
                last_cross_group_commit: 0,
                time_ms,
                consistency,
                staleness_ms: None,
            }))
        };
        let found: Option<Vec<_>> = reads.iter().zip(replies).map(of).collect();
        found.unwrap_or_else(|| too_large(reads))
    }
}

/// Fails reads that do not fit into a transaction. Separate reads could return a part of another transaction.
fn too_large(reads: &[Read]) -> Vec<Result<ReadOk>> {
    let detail = format!(
        "the {} keys kept changing, and are too large to read in one transaction (at most {TXN_COMMANDS_MAX} keys per group, \
         and {REPLY_BYTES_MAX} bytes); retry, or read fewer keys at once",
        reads.len()
    );
    vec![Err(Error::of_read(ErrorKind::TooLarge, detail)); reads.len()]
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_state::command::Content;
    use quorate_state::map::Entry;

    use super::*;

    /// A read from `group` at `version`, of a key whose entry has version `entry`, or of an absent key.
    fn found(group: GroupId, version: u64, entry: Option<u64>) -> ReadOk {
        let (content, created_ms, modified_ms) = (Content::Text, 1, 1);
        let value = Bytes::new();
        let entry = entry.map(|version| Entry {
            value,
            len: 0,
            content,
            version,
            deadline: None,
            created_ms,
            modified_ms,
        });
        let consistency = Consistency::Linearizable;
        ReadOk {
            group,
            entry,
            version,
            last_cross_group_commit: 0,
            time_ms: 9,
            consistency,
            staleness_ms: None,
        }
    }

    #[test]
    fn results_are_a_snapshot_only_if_no_key_may_have_changed() {
        let before = BTreeMap::from([(1, 10), (2, 20)]);
        let old = found(1, 15, Some(10));
        let of_txn = ReadOk { last_cross_group_commit: 21, ..found(2, 21, Some(20)) };
        let cases = [
            ("both were there before", found(2, 25, Some(20)), true),
            ("one was written since", found(2, 25, Some(21)), false),
            ("one is absent, and may have expired since", found(2, 20, None), false),
            ("one was prepared before and took effect since", of_txn, false),
            ("nothing is known of its group", found(3, 7, Some(1)), false),
            ("both are from one state", found(1, 15, None), true),
            ("they are from two states of one group", found(1, 16, None), false),
        ];
        for (case, other, expected) in cases {
            assert_eq!(is_snapshot(&before, &[&old, &other]), expected, "{case}");
        }
    }
}
