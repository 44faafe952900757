//! Batched reads: grouped by Raft group and consistency level, sent concurrently, and returned in request
//! order.

use std::collections::BTreeMap;
use std::convert::identity;
use std::mem::replace;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_config::read_consistency::Consistency;
use quorate_group::limits::READ_RESPONSE_BYTES_MAX;
use quorate_group::{GroupQuery, QueryOutput};
use quorate_primitives::limits::HEAVY_STRING_BYTES;
use quorate_primitives::{GroupId, blocking};
use quorate_runtime::client_memory::{are_evictions_pending, current_client_buffer, wait_for_evictions};
use quorate_runtime::task_supervision::YieldBudget;
use quorate_state::command::Content;
use quorate_state::map::{DeferredRead, Entry, Lookup, ValuePart, client_namespace};
use quorate_telemetry::trace;
use tokio::time::Instant;

use super::Reader;
use super::group_read::proof;
use crate::limits::{NO_LEADER_RETRY_AFTER_MS, READ_BATCH_BYTES_MAX};
use crate::routing::namespace_identity::check_identity;
use crate::routing::{moving, owner_of, should_reroute};
use crate::rpc::{GroupRead, GroupResponse};
use crate::{Read, ReadOk, RequestContext, Requesters};

/// The results in request order. `None` means that the read must still be sent or retried.
type ReadResults = Vec<Option<Result<ReadOk>>>;

/// For each group and consistency level, the reads of a request that go there, and their positions in the
/// request.
type GroupReads = BTreeMap<(GroupId, u8), (Vec<Read>, Vec<usize>)>;

impl Reader {
    /// Executes reads. Those that were misrouted or did not fit into a response are retried until the
    /// deadline.
    pub(crate) async fn read_many(&self, reads: &[Read], context: RequestContext<'_>) -> Vec<Result<ReadOk>> {
        self.read_at_least(reads, reads.len(), context).await
    }

    /// Like [`Self::read_many`] for the first `required` reads. The other reads are optional. Once the
    /// results have the size of one group's largest response, no more reads are sent, and the returned list
    /// ends before the first optional read without a result.
    pub(crate) async fn read_at_least(
        &self,
        reads: &[Read],
        required: usize,
        context: RequestContext<'_>,
    ) -> Vec<Result<ReadOk>> {
        let mut found = Vec::new();
        if let Some((group, namespace_epoch)) = self.only_group(reads, context.requesters) {
            found = self.read_at_once(group, namespace_epoch, reads, false);
            if found.is_empty() {
                found = self.read_keys(group, reads, context).await;
            } else {
                tracing::debug!(target: trace::TARGET, group, node = self.router.id, "route");
                if found.iter().flatten().any(is_compressed) {
                    Box::pin(complete_strings(&mut found, reads)).await;
                }
            }
        }
        if found.len() == reads.len() {
            return found;
        }
        // Boxing keeps the state of the retries out of the future of every read.
        Box::pin(self.read_remaining(reads, found, required, context)).await
    }

    /// If the reads have one group and one consistency level, and so can be one request, returns that group
    /// and a namespace epoch in which their namespaces are valid. That epoch counts the changes of all
    /// namespaces, and `read_at_once` returns nothing unless the group is at the same one.
    fn only_group(&self, reads: &[Read], requesters: &Requesters) -> Option<(GroupId, u64)> {
        let (first, others) = reads.split_first()?;
        self.router.metadata.with(|metadata| {
            let group = metadata.group_of(first.key.slot());
            let is_alike = |read: &Read| {
                read.consistency == first.consistency && metadata.group_of(read.key.slot()) == group
            };
            for same_namespace in reads.chunk_by(|one, other| one.key.namespace() == other.key.namespace()) {
                if let Some(namespace) = client_namespace(same_namespace[0].key.namespace()) {
                    check_identity(metadata, namespace, requesters).ok()?;
                }
            }
            others.iter().all(is_alike).then_some((group?, metadata.namespace_epochs.latest()))
        })?
    }

    /// Continues [`Self::read_at_least`] after the leading reads that were `found`, with a request for each
    /// group.
    async fn read_remaining(
        &self,
        reads: &[Read],
        found: Vec<Result<ReadOk>>,
        required: usize,
        context: RequestContext<'_>,
    ) -> Vec<Result<ReadOk>> {
        let mut results: ReadResults = found.into_iter().map(Some).collect();
        results.resize_with(reads.len(), || None);

        // The number of reads that had no result before the previous iteration.
        let mut missing = usize::MAX;
        let mut charge = current_client_buffer();
        let mut time_slice = YieldBudget::default();

        while let left @ 1.. = results.iter().filter(|result| result.is_none()).count() {
            // Retry truncated responses immediately. Without any progress, wait for a newer slot table.
            match replace(&mut missing, left) {
                usize::MAX => {}
                before if before == left => self.router.await_table().await,
                // A local replica may serve one response after another without ever waiting.
                _ => time_slice.yield_if_exhausted().await,
            }

            // Charge the results so far to the client's buffer: they stay in memory during retries.
            let bytes: usize = results.iter().flatten().flatten().map(|found| self.result_bytes(found)).sum();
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

            let sorted = self.sort_reads(reads, &mut results);
            let requests = sorted.iter().map(|((group, _), (own, _))| self.read_keys(*group, own, context));
            for ((_, indexes), found) in sorted.values().zip(join_all(requests).await) {
                for (&index, result) in indexes.iter().zip(found) {
                    results[index] = Some(result);
                }
            }
        }

        results.into_iter().map_while(identity).collect()
    }

    /// Returns the bytes with which a result counts towards the limits of a batch. A large collection from
    /// a local replica shares its memory with that replica, so it counts for less.
    pub(super) fn result_bytes(&self, found: &ReadOk) -> usize {
        let Some(entry) = &found.entry else { return 0 };
        // A large range that is streamed from another node counts as a full response, because the reads
        // after it are repeated anyway.
        if matches!(entry.deferred(), Some(DeferredRead::Remote(_))) {
            READ_RESPONSE_BYTES_MAX
        } else if self.router.storage.replicas.get(found.group).is_some() {
            entry.unshared_bytes()
        } else {
            entry.uncompressed_bytes()
        }
    }

    /// Sorts the pending reads into requests. Reads whose slot has no group get an error.
    fn sort_reads(&self, reads: &[Read], results: &mut ReadResults) -> GroupReads {
        let mut sorted = GroupReads::new();
        let metadata = self.router.require_metadata();
        for (index, read) in reads.iter().enumerate() {
            if results[index].is_some() {
                continue;
            }
            match metadata
                .as_ref()
                .map_err(Error::clone)
                .and_then(|metadata| owner_of(metadata, read.key.slot()))
            {
                Ok(group) => {
                    let (own, indexes) = sorted.entry((group, read.consistency as u8)).or_default();
                    own.push(read.clone());
                    indexes.push(index);
                }
                Err(error) => results[index] = Some(Err(error.without_outcome())),
            }
        }
        sorted
    }

    /// Executes reads of one consistency level in one group. Returns the leading results; the other reads
    /// must be retried.
    async fn read_keys(
        &self,
        group: GroupId,
        reads: &[Read],
        context: RequestContext<'_>,
    ) -> Vec<Result<ReadOk>> {
        // If clients are being disconnected for using too much memory, wait until that memory is free
        // before building more replies.
        wait_for_evictions().await;
        let query = GroupQuery::Keys(reads.iter().map(|read| (&read.key, read.part.clone())).collect());
        let read = GroupRead::new(group, reads[0].consistency, query);
        match &mut self.read_group(read, context).await {
            Ok(response) => {
                let mut found = take_results(group, reads, response, context.deadline);
                complete_strings(&mut found, reads).await;
                found
            }
            Err(error) if should_reroute(error, context.deadline) => Vec::new(),
            // Only the first value of a response can be too large. A later one is left out instead.
            Err(error) if error.kind == ErrorKind::TooLarge => vec![Err(error.clone())],
            Err(error) => vec![Err(error.clone()); reads.len()],
        }
    }

    /// Returns the results of the leading reads that this node's replica can serve without waiting: under a
    /// lease, as the only member of its group, or if they `may_be_stale`. The values may still be compressed.
    #[inline]
    fn read_at_once(
        &self,
        group: GroupId,
        namespace_epoch: u64,
        reads: &[Read],
        may_be_stale: bool,
    ) -> Vec<Result<ReadOk>> {
        let consistency = reads[0].consistency;
        let is_ready = may_be_stale
            || consistency != Consistency::Local
                && self.router.check_log(group).is_ok()
                && !are_evictions_pending();
        let Some(replica) = self.router.storage.replicas.get(group).filter(|_| is_ready) else {
            return Vec::new();
        };
        if may_be_stale && self.group_times.is_ahead_of(&replica) {
            return Vec::new();
        }

        trace::record(|stats| stats.group = Some(group));
        replica.reads().read_at_once(
            reads,
            (!may_be_stale).then(|| proof(consistency)),
            namespace_epoch,
            |entry, map, time_ms| {
                let revision = map.revision();
                let last_cross_group_commit = map.txns().last_commit();
                Ok(ReadOk {
                    group,
                    entry,
                    revision,
                    last_cross_group_commit,
                    time_ms,
                    consistency,
                    staleness_ms: None,
                })
            },
        )
    }

    /// Executes reads against this node's replicas, however stale. Returns `None` unless those replicas
    /// have all the keys and have applied the transactions that this node has prepared, and the values are
    /// small.
    pub(crate) async fn read_own_replicas(
        &self,
        reads: &[Read],
        requesters: &Requesters,
    ) -> Option<Vec<Result<ReadOk>>> {
        let mut found = Vec::with_capacity(reads.len());
        let mut bytes = 0;
        for read in reads.chunks(1) {
            let (group, namespace_epoch) =
                self.only_group(read, requesters).filter(|_| bytes < READ_RESPONSE_BYTES_MAX)?;
            let one = self.read_at_once(group, namespace_epoch, read, true).pop()?.ok()?;
            bytes += one.entry.as_ref().map_or(0, Entry::unshared_bytes);
            found.push(Ok(one));
        }
        complete_strings(&mut found, reads).await;
        Some(found)
    }
}

fn is_compressed(found: &ReadOk) -> bool {
    found.entry.as_ref().is_some_and(|entry| matches!(entry.content, Content::Compressed(_)))
}

/// Decompresses the values in the results of `reads`, and executes the deferred bit reads. The work on large
/// values is done off the event loop.
async fn complete_strings(results: &mut [Result<ReadOk>], reads: &[Read]) {
    for (result, read) in results.iter_mut().zip(reads) {
        let Ok(found) = result else { continue };
        let is_incomplete = |entry: &mut Entry| {
            matches!(entry.content, Content::Compressed(_))
                || matches!(read.part, ValuePart::Bits(_)) && entry.has_whole_string()
        };
        let Some(mut entry) = found.entry.take_if(is_incomplete) else { continue };

        let part = read.part.clone();
        let plain = blocking::compute_if(entry.len > HEAVY_STRING_BYTES as u64, move || {
            entry.decompress_part(&part);
            if let ValuePart::Bits(read) = &part {
                entry.execute_bit_read(read);
            }
            // A corrupt value has stayed compressed, and this call returns the error for it.
            entry.decompressed()
        });
        match plain.await {
            Ok(entry) => found.entry = Some(entry),
            Err(error) => {
                *result = Err(Error::of_read(ErrorKind::Internal, error.to_string()).group(found.group))
            }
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

/// Takes the results out of a response, up to the first read that must be retried.
fn take_results(
    group: GroupId,
    reads: &[Read],
    response: &mut GroupResponse,
    deadline: Instant,
) -> Vec<Result<ReadOk>> {
    let GroupResponse { reading, staleness_ms } = response;
    let QueryOutput::Keys(lookups) = &mut reading.output else {
        let error = Error::of_read(ErrorKind::Internal, "internal error: unexpected response to a read");
        return vec![Err(error.group(group)); reads.len()];
    };

    let mut results = Vec::with_capacity(lookups.len());
    for (read, lookup) in reads.iter().zip(lookups) {
        if read.consistency == Consistency::Local
            && let Some(allowed) = read.max_staleness
            && staleness_ms.is_none_or(|staleness_ms| Duration::from_millis(staleness_ms) > allowed)
        {
            results.push(Err(too_stale(*staleness_ms, allowed).group(group)));
            continue;
        }

        let entry = match replace(lookup, Lookup::Miss) {
            Lookup::Hit(entry) => Some(entry),
            Lookup::Miss => None,
            Lookup::NotOwner => {
                let Some(error) = moving(group, deadline) else { break };
                results.push(Err(error.without_outcome()));
                continue;
            }
        };
        results.push(Ok(ReadOk {
            group,
            entry,
            revision: reading.revision,
            last_cross_group_commit: reading.last_commit,
            time_ms: reading.time_ms,
            consistency: read.consistency,
            staleness_ms: *staleness_ms,
        }));
    }
    results
}

fn too_stale(staleness_ms: Option<u64>, allowed: Duration) -> Error {
    let behind =
        staleness_ms.map_or("arbitrarily far".to_owned(), |staleness_ms| format!("{staleness_ms} ms"));
    let detail = format!(
        "this replica may be {behind} behind the leader, but the read allows a staleness of at most {} ms",
        allowed.as_millis()
    );
    Error::of_read(ErrorKind::TooStale, detail).retry_after_ms(NO_LEADER_RETRY_AFTER_MS)
}

#[cfg(test)]
mod tests;
