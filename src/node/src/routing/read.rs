//! Batched reads: grouped by Raft group and consistency level, sent concurrently, and returned in request
//! order.

use std::convert::identity;
use std::mem::replace;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_base::GroupId;
use quorate_common::client_memory::{current_client_buffer, wait_for_evictions};
use quorate_common::config::read_consistency::Consistency;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_group::limits::READ_RESPONSE_BYTES_MAX;
use quorate_group::{GroupQuery, QueryOutput};
use quorate_state::command::Content;
use quorate_state::map::{DeferredRead, Lookup};
use tokio::time::Instant;

use super::Reader;
use super::heavy_read::decompress_large;
use super::router::{moving, owner_of, should_reroute};
use crate::limits::{NO_LEADER_RETRY_AFTER_MS, READ_BATCH_BYTES_MAX};
use crate::rpc::{GroupRead, GroupResponse};
use crate::{Few, Read, ReadOk};

/// The results in request order. `None` means that the read must still be sent or retried.
type ReadResults = Vec<Option<Result<ReadOk>>>;

/// The reads of a request that go to one group, with one consistency level.
struct GroupReads {
    group: GroupId,
    consistency: Consistency,
    indexes: Few<usize>,
}

impl Reader {
    /// Executes reads. Those that were misrouted or did not fit into a response are retried until the
    /// deadline.
    pub(crate) async fn read_many(&self, reads: &[Read], deadline: Instant) -> Vec<Result<ReadOk>> {
        self.read_at_least(reads, reads.len(), deadline).await
    }

    /// Like [`Self::read_many`] for the first `required` reads. The results end before the first of the others that is not
    /// done once they are as large as one response of a group.
    pub(crate) async fn read_at_least(
        &self,
        reads: &[Read],
        required: usize,
        deadline: Instant,
    ) -> Vec<Result<ReadOk>> {
        let mut results: ReadResults = reads.iter().map(|_| None).collect();
        let (mut missing, mut charge) = (reads.len(), None);
        loop {
            wait_for_evictions().await;
            match &self.sort_reads(reads, &mut results)[..] {
                [only] => {
                    only.settle(self.read_keys(only, reads, deadline).await, reads, &mut results, deadline)
                }
                groups => {
                    let responses =
                        join_all(groups.iter().map(|of| self.read_keys(of, reads, deadline))).await;
                    for (of, response) in groups.iter().zip(responses) {
                        of.settle(response, reads, &mut results, deadline);
                    }
                }
            }
            let left = results.iter().filter(|result| result.is_none()).count();
            if left == 0 {
                break;
            }
            // Retry truncated responses immediately. Without any progress, wait for a newer slot table.
            if left == missing {
                Box::pin(self.router.await_table()).await;
            }
            missing = left;
            // Charge the results so far to the client's buffer: they stay in memory during retries.
            let bytes: usize = results.iter().flatten().flatten().map(|found| self.result_bytes(found)).sum();
            charge = charge.or_else(current_client_buffer);
            if let Some(charge) = &mut charge {
                charge.set(bytes);
            }
            let has_required = results.iter().take(required).all(Option::is_some);
            if bytes >= if has_required { READ_RESPONSE_BYTES_MAX } else { READ_BATCH_BYTES_MAX } {
                for result in results.iter_mut().take(required) {
                    result.get_or_insert_with(|| Err(too_many_bytes()));
                }
                break;
            }
        }
        results.into_iter().map_while(identity).collect()
    }

    pub(super) fn result_bytes(&self, found: &ReadOk) -> usize {
        let Some(entry) = &found.entry else { return 0 };
        // Counts a view handle like a full response, because the reads after it are repeated anyway.
        if matches!(entry.deferred(), Some(DeferredRead::Remote(_))) {
            READ_RESPONSE_BYTES_MAX
        } else if self.router.storage.replicas.get(found.group).is_some() {
            entry.unshared_bytes()
        } else {
            entry.uncompressed_bytes()
        }
    }

    /// Groups the pending reads into batches. Reads whose slot has no group get an error.
    fn sort_reads(&self, reads: &[Read], results: &mut ReadResults) -> Few<GroupReads> {
        let mut sorted: Few<GroupReads> = Few::new();
        let metadata = self.router.require_metadata();
        for (index, Read { key, consistency, .. }) in reads.iter().enumerate() {
            if results[index].is_some() {
                continue;
            }
            let owner =
                metadata.as_ref().map_err(Error::clone).and_then(|metadata| owner_of(metadata, key.slot()));
            let Ok(group) = owner else {
                results[index] = owner.err().map(|error| Err(error.without_outcome()));
                continue;
            };
            if let Some(of) = sorted.iter_mut().find(|of| (of.group, of.consistency) == (group, *consistency))
            {
                of.indexes.push(index);
            } else {
                // Usually all reads go to the first group.
                let mut indexes = Few::with_capacity(if sorted.is_empty() { reads.len() } else { 1 });
                indexes.push(index);
                sorted.push(GroupReads { group, consistency: *consistency, indexes });
            }
        }
        sorted
    }

    async fn read_keys(&self, of: &GroupReads, reads: &[Read], deadline: Instant) -> Result<GroupResponse> {
        let keys = of.indexes.iter().map(|&index| (&reads[index].key, reads[index].part.clone())).collect();
        let mut response =
            self.read_group(GroupRead::new(of.group, of.consistency, GroupQuery::Keys(keys)), deadline).await;
        decompress_large(&mut response, |at| Some(reads[*of.indexes.get(at)?].part.clone())).await;
        response
    }
}

impl GroupReads {
    fn settle(
        &self,
        mut response: Result<GroupResponse>,
        reads: &[Read],
        results: &mut ReadResults,
        deadline: Instant,
    ) {
        for (at, &index) in self.indexes.iter().enumerate() {
            results[index] = take_result(self.group, &reads[index], &mut response, at, deadline);
        }
    }
}

/// Returns the error for a read that cannot be left for another batch.
pub(super) fn too_many_bytes() -> Error {
    let detail = format!(
        "key not read: the earlier results of this batch exceed {READ_BATCH_BYTES_MAX} bytes; request fewer keys at once"
    );
    Error::of_read(ErrorKind::TooLarge, detail)
}

/// Takes the result at index `at` out of a response. Returns `None` if the read must be retried.
fn take_result(
    group: GroupId,
    read: &Read,
    response: &mut Result<GroupResponse>,
    at: usize,
    deadline: Instant,
) -> Option<Result<ReadOk>> {
    let response = match response {
        Ok(response) => response,
        Err(error) if should_reroute(error, deadline) => return None,
        // Only the first value of a response can be too large. A later one is left out instead.
        Err(error) if error.kind == ErrorKind::TooLarge && at > 0 => return None,
        Err(error) => return Some(Err(error.clone())),
    };
    let staleness = response.staleness_ms.map(Duration::from_millis);
    if read.consistency == Consistency::Local
        && let Some(allowed) = read.max_staleness
        && staleness.is_none_or(|staleness| staleness > allowed)
    {
        let behind = staleness
            .map_or("arbitrarily far".to_owned(), |staleness| format!("{} ms", staleness.as_millis()));
        let detail = format!(
            "this replica may be {behind} behind the leader, but the read allows a staleness \
            of at most {} ms",
            allowed.as_millis()
        );
        let error = Error::of_read(ErrorKind::TooStale, detail).group(group);
        return Some(Err(error.retry_after_ms(NO_LEADER_RETRY_AFTER_MS)));
    }
    let QueryOutput::Keys(found) = &mut response.reading.output else {
        let detail = "internal error: unexpected response to a read";
        return Some(Err(Error::of_read(ErrorKind::Internal, detail).group(group)));
    };
    // Without a lookup, the response was truncated before this key.
    let lookup = found.get_mut(at)?;
    match lookup {
        Lookup::Hit(entry) if matches!(entry.content, Content::Compressed(_)) => {
            match entry.clone().decompressed() {
                Ok(plain) => *entry = plain,
                Err(error) => {
                    return Some(Err(Error::of_read(ErrorKind::Internal, error.to_string()).group(group)));
                }
            }
        }
        Lookup::NotOwner => return moving(group, deadline).map(|error| Err(error.without_outcome())),
        Lookup::Hit(_) | Lookup::Miss => {}
    }
    Some(Ok(ReadOk {
        group,
        entry: if let Lookup::Hit(entry) = replace(lookup, Lookup::Miss) { Some(entry) } else { None },
        version: response.reading.version,
        last_cross_group_commit: response.reading.last_txn_version,
        time_ms: response.reading.time_ms,
        consistency: read.consistency,
        staleness_ms: response.staleness_ms,
    }))
}

#[cfg(test)]
mod tests;
