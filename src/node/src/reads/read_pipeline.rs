//! Pipelined reads, which appear to execute in order although their groups are read concurrently.
//!
//! Each *pass* reads the remaining keys concurrently, and keeps the longest prefix of the results that is
//! consistent with their order:
//!
//! - A key that has not changed since the pass began counts as read at that moment.
//! - The first key that has changed was read at some later time, and so were the keys of the same group
//!   that directly follow it.
//! - The reads after those may have happened earlier, so the next pass repeats them.
//!
//! Each pass therefore completes at least one read, regardless of concurrent writes.

use std::iter::repeat_with;

use quorate_api::error::Result;
use quorate_group::limits::READ_RESPONSE_BYTES_MAX;
use tokio::time::Instant;

use super::Reader;
use super::read::too_many_bytes;
use crate::limits::{ORDERED_READ_BATCHES_MAX, ORDERED_READS_MAX, PIPELINE_TIME_SLICE, READ_BATCH_BYTES_MAX};
use crate::{Read, ReadOk, RequestContext};

impl Reader {
    /// Like [`Self::read_at_least`], and the reads appear to execute in order. They must not be `local`.
    /// The first `required` reads always get a result. The others are optional, and the returned list may
    /// end early.
    pub(crate) async fn read_pipeline(
        &self,
        reads: &[Read],
        required: usize,
        context: RequestContext<'_>,
    ) -> Vec<Result<ReadOk>> {
        let mut results = Vec::new();
        let mut bytes = 0;

        // The number of completed passes.
        let mut batches = 0;
        let started = Instant::now();

        while results.len() < reads.len() {
            let required = required.saturating_sub(results.len());
            // Stop after a time slice, so that several slow passes do not add up to a timeout.
            let is_late = batches > 0 && started.elapsed() >= PIPELINE_TIME_SLICE;
            let is_full = match required {
                0 => is_late || bytes >= READ_RESPONSE_BYTES_MAX || batches >= ORDERED_READ_BATCHES_MAX,
                _ => bytes >= READ_BATCH_BYTES_MAX,
            };
            if is_full {
                results.extend(repeat_with(|| Err(too_many_bytes())).take(required));
                break;
            }

            let next = self.next_batch(&reads[results.len()..]);
            // The reads of one group are in order anyway, unless they are retried.
            let has_one_group =
                self.router.metadata.with(|metadata| metadata.groups.len() == 1) == Some(true);
            let starts = if has_one_group { Vec::new() } else { self.starts_of(next) };
            let mut found = self.read_at_least(next, required, context).await;
            self.revisions.learn(&found);
            let is_cut = found.len() < next.len();

            let count = count_in_order(&found, |at, found| {
                starts.get(at).is_some_and(|start| self.is_unchanged(start, &next[at].key, found))
            });
            if results.is_empty() && count == reads.len() {
                return found;
            }

            found.truncate(count);
            bytes += found.iter().flatten().map(|found| self.result_bytes(found)).sum::<usize>();
            batches += 1;
            results.append(&mut found);
            if is_cut && count >= required {
                break;
            }
        }
        results
    }

    /// Returns the reads of the next pass. It never ends between two keys of one group, which may belong to
    /// one command.
    fn next_batch<'r>(&self, reads: &'r [Read]) -> &'r [Read] {
        let group_of = |at: usize| self.router.group_of(reads[at].key.slot()).ok();
        let end = (ORDERED_READS_MAX..reads.len()).find(|&at| group_of(at) != group_of(at - 1));
        &reads[..end.unwrap_or(reads.len())]
    }
}

/// Returns the number of leading results that appear to have been read in order. A failed read has observed
/// nothing, so it cannot violate the order.
fn count_in_order(results: &[Result<ReadOk>], is_unchanged: impl Fn(usize, &ReadOk) -> bool) -> usize {
    // The last result, from the first changed key onwards. Each later result must come from the same group,
    // and from a state that is no older.
    let mut latest: Option<&ReadOk> = None;
    for (at, found) in results.iter().enumerate() {
        let Ok(found) = found else { continue };
        if let Some(latest) = latest
            && (latest.group != found.group
                || latest.revision > found.revision
                || latest.time_ms > found.time_ms)
        {
            return at;
        }
        if latest.is_some() || !is_unchanged(at, found) {
            latest = Some(found);
        }
    }
    results.len()
}

#[cfg(test)]
mod tests {
    use quorate_primitives::GroupId;
    use quorate_primitives::time::GroupTime;

    use quorate_state::map::Revision;

    use super::*;
    use crate::Consistency;

    /// Returns how many leading reads count as executed in order; the others must be repeated. A read is
    /// given as its group, that group's revision, and whether the key is unchanged.
    fn count(reads: &[(GroupId, u64, bool)]) -> usize {
        let found = |&(group, revision, _): &(GroupId, u64, bool)| {
            Ok(ReadOk {
                group,
                entry: None,
                revision: Revision(revision),
                last_cross_group_commit: Revision(0),
                time_ms: GroupTime::from_ms(9),
                consistency: Consistency::Linearizable,
                staleness_ms: None,
            })
        };
        let results: Vec<Result<ReadOk>> = reads.iter().map(found).collect();
        count_in_order(&results, |at, _| reads[at].2)
    }

    #[test]
    fn reads_in_other_groups_are_repeated_after_a_changed_key() {
        assert_eq!(count(&[(1, 5, true), (2, 7, true), (1, 5, true)]), 3);
        assert_eq!(count(&[(1, 5, true), (2, 7, false)]), 2);
        assert_eq!(count(&[(2, 7, false), (1, 5, true)]), 1);
        assert_eq!(count(&[(1, 5, true), (2, 7, false), (2, 7, true), (2, 8, false), (1, 5, true)]), 4);
        assert_eq!(count(&[(2, 8, false), (2, 7, true)]), 1, "the first read was retried after the second");
    }
}
