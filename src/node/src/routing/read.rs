//! Batched reads: grouped by Raft group and consistency level, sent concurrently, and returned in request
//! order.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_base::GroupId;
use quorate_base::key::Key;
use quorate_common::client_memory::{current_client_buffer, wait_for_evictions};
use quorate_common::config::read_consistency::Consistency;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_common::trace;
use quorate_group::limits::READ_RESPONSE_BYTES_MAX;
use quorate_group::{GroupQuery, QueryOutput};
use quorate_state::map::{DeferredRead, Lookup, ValuePart};
use tokio::time::{Instant, timeout_at};

use super::Requests;
use super::heavy_read::decompress_large;
use super::router::{moving, proof, should_reroute};
use crate::limits::{NO_LEADER_RETRY_AFTER_MS, READ_ATTEMPT_MAX, READ_BATCH_BYTES_MAX};
use crate::rpc::{GroupRead, GroupResponse};
use crate::{Read, ReadOk};

/// The results in request order. `None` means that the read must still be sent or retried.
type ReadResults = Vec<Option<Result<ReadOk>>>;

impl Requests {
    /// Executes reads. Those that were misrouted or did not fit into a response are retried until the
    /// deadline.
    pub(crate) async fn read_many(&self, reads: &[Read], deadline: Instant) -> Vec<Result<ReadOk>> {
        self.read_at_least(reads, reads.len(), deadline).await
    }

    /// Like [`Self::read_many`] for the first `required` reads. The others fail with `too-large` once the results are as
    /// large as one response of a group.
    pub(crate) async fn read_at_least(
        &self,
        reads: &[Read],
        required: usize,
        deadline: Instant,
    ) -> Vec<Result<ReadOk>> {
        let (mut results, mut missing): (ReadResults, _) = (vec![None; reads.len()], reads.len());
        let mut charge = None;
        loop {
            wait_for_evictions().await;
            let requests = self.sort_reads(reads, &mut results).into_iter().map(|((group, _), indexes)| {
                let consistency = reads[indexes[0]].consistency;
                let keys =
                    indexes.iter().map(|&index| (&reads[index].key, reads[index].part.clone())).collect();
                async move { (group, indexes, self.read_keys(group, consistency, keys, deadline).await) }
            });
            for (group, indexes, mut response) in join_all(requests).await {
                decompress_large(&mut response, |at| Some(reads[*indexes.get(at)?].part.clone())).await;
                for (at, index) in indexes.into_iter().enumerate() {
                    results[index] = take_result(group, &reads[index], &mut response, at, deadline);
                }
            }
            let left = results.iter().filter(|result| result.is_none()).count();
            if left == 0 {
                return results.into_iter().flatten().collect();
            }
            // Retry truncated responses immediately. Without any progress, wait for a newer slot table.
            if left == missing {
                self.await_table().await;
            }
            missing = left;
            // Charge the results so far to the client's buffer: they stay in memory during retries.
            let bytes: usize = results.iter().flatten().flatten().map(|found| self.result_bytes(found)).sum();
            charge = charge.or_else(current_client_buffer);
            if let Some(charge) = &mut charge {
                charge.set(bytes);
            }
            let has_required = results.iter().take(required).all(Option::is_some);
            let bytes_max = if has_required { READ_RESPONSE_BYTES_MAX } else { READ_BATCH_BYTES_MAX };
            if bytes >= bytes_max {
                refuse_remaining(&mut results, bytes_max);
            }
        }
    }

    pub(super) fn result_bytes(&self, found: &ReadOk) -> usize {
        let Some(entry) = &found.entry else { return 0 };
        // Counts a view handle like a full response, because the reads after it are repeated anyway.
        if matches!(entry.deferred(), Some(DeferredRead::Remote(_))) {
            READ_RESPONSE_BYTES_MAX
        } else if self.storage.replicas.get(found.group).is_some() {
            entry.unshared_bytes()
        } else {
            entry.uncompressed_bytes()
        }
    }

    /// Groups the pending reads into batches. Reads whose slot has no group get an error.
    fn sort_reads(&self, reads: &[Read], results: &mut ReadResults) -> BTreeMap<(GroupId, u8), Vec<usize>> {
        let mut sorted: BTreeMap<_, Vec<usize>> = BTreeMap::new();
        for (index, read) in reads.iter().enumerate() {
            if results[index].is_some() {
                continue;
            }
            match self.group_of(read.key.slot()) {
                Ok(group) => sorted.entry((group, read.consistency as u8)).or_default().push(index),
                Err(error) => results[index] = Some(Err(error.without_outcome())),
            }
        }
        sorted
    }

    async fn read_keys(
        &self,
        group: GroupId,
        consistency: Consistency,
        keys: Vec<(&Key, ValuePart)>,
        deadline: Instant,
    ) -> Result<GroupResponse> {
        let query = GroupQuery::Keys(keys);
        // Fast path on the leader. Failures fall back to the router, as do traced requests, whose steps it
        // logs.
        if consistency != Consistency::Local
            && !trace::enabled()
            && let Some(replica) = self.local_leader(group)
            && let within = deadline.min(Instant::now() + self.with_round_trips(READ_ATTEMPT_MAX))
            && let Ok(Ok(reading)) =
                timeout_at(within, replica.reads().read(&query, proof(consistency))).await
        {
            trace::record(|stats| stats.group = Some(group));
            return Ok(GroupResponse { reading, staleness_ms: None });
        }
        self.read_group(GroupRead::new(group, consistency, query, deadline), deadline).await
    }
}

fn refuse_remaining(results: &mut ReadResults, bytes_max: usize) {
    let detail = format!(
        "key not read: the earlier results of this batch exceed {bytes_max} bytes; request \
        fewer keys at once"
    );
    let full = Error::of_read(ErrorKind::TooLarge, detail);
    results.iter_mut().filter(|result| result.is_none()).for_each(|result| *result = Some(Err(full.clone())));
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
    let entry = match found.get_mut(at).map(|found| std::mem::replace(found, Lookup::Miss)) {
        Some(Lookup::Hit(entry)) => match entry.decompressed() {
            Ok(entry) => Some(entry),
            Err(error) => {
                return Some(Err(Error::of_read(ErrorKind::Internal, error.to_string()).group(group)));
            }
        },
        Some(Lookup::Miss) => None,
        Some(Lookup::NotOwner) => return moving(group, deadline).map(|error| Err(error.without_outcome())),
        // The response was truncated before this key.
        None => return None,
    };
    Some(Ok(ReadOk {
        group,
        entry,
        version: response.reading.version,
        last_cross_group_commit: response.reading.last_txn_version,
        time_ms: response.reading.time_ms,
        consistency: read.consistency,
        staleness_ms: response.staleness_ms,
    }))
}

#[cfg(test)]
mod tests;
