//! Linearizable and lease reads in groups that another node leads. The reads that wait for one peer form a
//! [batch](quorate_runtime::batching), and share one request for all their groups.
//!
//! The leader confirms its leadership once for each group, and returns the group's read index. A follower
//! applies the log up to that index, and reads its own replica. A node without a replica attaches its
//! queries, which the leader executes at that index. A read never joins a request that is already in
//! flight, because that request's read index may miss a write that was acknowledged before the read began.
//!
//! This module never fails a read, and no query may delay the others. If a read gets no usable result, for
//! example because its key is locked or its value is large, the caller forwards it in a request of its own.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use quorate_config::read_consistency::Consistency;
use quorate_group::limits::READ_RESPONSE_BYTES_MAX;
use quorate_group::{Group, GroupQuery, QueryOutput, QueryResult, ReadIndex, ReadIndexRequest, wire};
use quorate_primitives::codec::{DecodeError, Decoder, put_bytes, put_value};
use quorate_primitives::limits::{GROUPS_MAX, HEAVY_READ_BYTES};
use quorate_primitives::time::GroupTime;
use quorate_primitives::{Few, GroupId, NodeId, mutant, task};
use quorate_runtime::batching::{Batches, Execution};
use quorate_runtime::client_memory::wait_for_evictions;
use quorate_state::map::Lookup;
use quorate_telemetry::trace;
use quorate_telemetry::trace::TARGET;
use tokio::time::{Instant, timeout_at};

use super::Reader;
use crate::deadline::left;
use crate::limits::{READ_ATTEMPT_MAX, SHARED_QUERY_BYTES_MAX};
use crate::routing::{Router, record_forwarded};
use crate::rpc;
use crate::rpc::{GroupRead, GroupResponse, ToRead};

/// Sends the reads of this node to the leaders of their groups.
pub(super) struct SharedReads {
    router: Arc<Router>,
    batches: Batches<WaitingReads, Vec<Option<Confirmed>>>,
}

/// The reads of one request.
#[derive(Debug, Clone, Default)]
struct WaitingReads {
    leader: NodeId,
    groups: Vec<WaitingGroup>,
    query_bytes: usize,
}

#[derive(Debug, Clone)]
struct WaitingGroup {
    group: GroupId,
    /// Whether a lease is sufficient.
    is_lease: bool,
    query_count: usize,
    /// The encoded queries, concatenated.
    queries: Vec<u8>,
}

/// One group's part of a request, as the leader receives it.
pub(crate) struct GroupRequest {
    group: GroupId,
    read_index: ReadIndexRequest,
    queries: Vec<GroupQuery>,
}

/// One group's part of a response.
#[derive(Debug)]
pub(crate) struct Confirmed {
    read_index: ReadIndex,
    /// The encoded result of each query. It is empty if the query must be sent alone.
    results: Vec<Bytes>,
}

impl WaitingReads {
    /// Adds a read. Returns the position of its group, and that of its query if it has one.
    fn add(&mut self, leader: NodeId, group: GroupId, is_lease: bool, query: &[u8]) -> (usize, usize) {
        self.leader = leader;
        self.query_bytes += query.len();
        let found = self.groups.iter().position(|other| other.group == group && other.is_lease == is_lease);
        let position = found.unwrap_or(self.groups.len());
        if found.is_none() {
            self.groups.push(WaitingGroup { group, is_lease, query_count: 0, queries: Vec::new() });
        }
        let waiting = &mut self.groups[position];
        let earlier_queries = waiting.query_count;
        waiting.query_count += usize::from(!query.is_empty());
        waiting.queries.extend_from_slice(query);
        (position, earlier_queries)
    }
}

impl SharedReads {
    pub(super) fn new(router: Arc<Router>) -> Self {
        Self { router, batches: Batches::default() }
    }

    /// Returns a read index from a request that is created after this call, and the leader's result of an
    /// encoded query. `query` is empty if the read has none, and the result is empty if the leader has not
    /// executed it.
    pub(super) async fn confirm(
        &self,
        leader: NodeId,
        group: GroupId,
        is_lease: bool,
        query: &[u8],
        deadline: Instant,
    ) -> Option<(ReadIndex, Bytes)> {
        let ((position, query_position), completion, execution) = self.batches.join(
            deadline,
            |reads| reads.leader == leader && reads.query_bytes + query.len() <= SHARED_QUERY_BYTES_MAX,
            |reads| reads.add(leader, group, is_lease, query),
        );
        if let Some(execution) = execution {
            task::spawn_with(|| execute(self.router.clone(), execution));
        }
        let confirmed = completion.wait().await?.get(position)?.as_ref()?;
        let result = confirmed.results.get(query_position).filter(|_| !query.is_empty());
        Some((confirmed.read_index, result.cloned().unwrap_or_default()))
    }
}

/// Sends the request of a batch, and completes the batch with one response for each group. After an early
/// return, all its reads get no result.
async fn execute(router: Arc<Router>, mut execution: Execution<WaitingReads, Vec<Option<Confirmed>>>) {
    execution.gather().await;

    // `mutant!` enables a deliberate bug, to show that the tests find it. It is false in a normal build.
    let (WaitingReads { leader, groups, .. }, deadline) = if mutant!(JoinReadIndexRequest) {
        (execution.inspect(Clone::clone), Instant::now() + READ_ATTEMPT_MAX)
    } else {
        execution.close()
    };

    // Send nothing to an unresponsive leader. The reads fall back to the router, which waits for the next
    // leader.
    if router.is_unresponsive(leader) {
        return;
    }

    let replicas = &router.storage.replicas;
    let body = wire::encode(|out| {
        for WaitingGroup { group, is_lease, query_count, queries } in &groups {
            let replica = replicas.get(*group);
            let reads = replica.as_ref().map(|replica| &**replica.reads());
            put_value(out, &(group, ReadIndexRequest::new(reads, leader, *is_lease), query_count));
            out.extend_from_slice(queries);
        }
    });

    let timeout = router.with_round_trips(READ_ATTEMPT_MAX).min(left(deadline));
    let ids: Few<GroupId> = groups.iter().map(|waiting| waiting.group).collect();
    let Ok(response) = router.call_leader(&ids, leader, rpc::SHARED_READS, body, timeout).await else {
        return;
    };
    let read =
        |input: &mut Decoder| groups.iter().map(|waiting| confirmed(input, waiting.query_count)).collect();
    let Ok::<Vec<_>, _>(responses) = wire::decode(response, read) else { return };

    for (waiting, confirmed) in groups.iter().zip(&responses) {
        match (replicas.get(waiting.group), confirmed) {
            (Some(replica), Some(confirmed)) => replica.reads().learn_commit(&confirmed.read_index),
            // The presumed leader may have lost its quorum without knowing it. Forget it, so that the reads
            // try another replica first.
            (None, None) => router.cache_leader(waiting.group, None),
            _ => {}
        }
    }

    execution.complete(responses);
}

/// Decodes a request.
pub(crate) fn group_requests(input: &mut Decoder) -> Result<Vec<GroupRequest>, DecodeError> {
    let mut requests = Vec::new();
    // A valid request names each group at most twice: with and without a lease.
    while input.remaining() > 0 && requests.len() < 2 * GROUPS_MAX as usize {
        let (group, read_index) = input.value()?;
        let queries = (0..input.count()?).map(|_| rpc::query(input)).collect::<Result<_, _>>()?;
        requests.push(GroupRequest { group, read_index, queries });
    }
    Ok(requests)
}

pub(crate) fn confirmed(input: &mut Decoder, query_count: usize) -> Result<Option<Confirmed>, DecodeError> {
    let Some(read_index) = input.value()? else { return Ok(None) };
    let results = (0..query_count).map(|_| input.bytes()).collect::<Result<_, _>>()?;
    Ok(Some(Confirmed { read_index, results }))
}

/// Executes a query at the leader. Returns `None` if its result and the earlier ones, whose work is summed
/// in `work_bytes`, are too large to be encoded on the event loop.
fn read_if_light(
    replica: &Group,
    query: &GroupQuery,
    time_ms: GroupTime,
    work_bytes: &mut usize,
) -> Option<QueryResult> {
    if *work_bytes > HEAVY_READ_BYTES {
        return None;
    }
    let reading = replica.reads().read_confirmed(query, time_ms)?;
    let mut value_bytes = 0;
    if let QueryOutput::Keys(found) = &reading.output {
        for lookup in found {
            if let Lookup::Hit(entry) = lookup {
                *work_bytes += entry.work_bytes();
                value_bytes += entry.uncompressed_bytes();
            }
        }
    }
    (*work_bytes <= HEAVY_READ_BYTES && value_bytes <= READ_RESPONSE_BYTES_MAX).then_some(reading)
}

impl Reader {
    /// Returns the response to a peer's shared reads.
    pub(crate) async fn serve_shared_reads(&self, requests: &[GroupRequest]) -> Bytes {
        let confirmations = requests.iter().map(|request| async {
            let replica = self.router.local_leader(request.group)?;
            let read_index = replica.reads().serve_read_index(&request.read_index).await?;
            Some((replica, read_index))
        });
        let confirmations = join_all(confirmations).await;
        let mut out = Vec::with_capacity(256);
        let mut result = Vec::with_capacity(256);
        let mut work_bytes = 0;
        for (request, confirmed) in requests.iter().zip(confirmations) {
            put_value(&mut out, &confirmed.as_ref().map(|(_, read_index)| read_index));
            let Some((replica, read_index)) = confirmed else { continue };
            for query in &request.queries {
                result.clear();
                if let Some(reading) = read_if_light(&replica, query, read_index.time_ms, &mut work_bytes) {
                    rpc::put_response(&mut result, &GroupResponse { reading, staleness_ms: None });
                }
                put_bytes(&mut out, &result);
            }
        }
        out.into()
    }

    /// Executes a read of keys at the leader. Returns `None` if it must be forwarded alone.
    pub(super) async fn read_at_leader(
        &self,
        read: &GroupRead<impl ToRead>,
        deadline: Instant,
    ) -> Option<GroupResponse> {
        // These reads are not shared: a scan or a page of changes takes long, and a traced read needs a
        // request of its own.
        if !matches!(read.query, GroupQuery::Keys(_) | GroupQuery::Compare(_))
            || trace::current_trace().is_some()
        {
            return None;
        }
        let leader = self.router.cached_leader(read.group).filter(|&leader| leader != self.router.id)?;
        let is_lease = read.consistency == Consistency::Lease;
        let mut query = Vec::with_capacity(64);
        rpc::put_query(&mut query, &read.query);
        let started = Instant::now();
        let (_, result) = self.shared.confirm(leader, read.group, is_lease, &query, deadline).await?;
        record_forwarded(started);
        wire::decode(result, rpc::response).ok()
    }

    /// Executes a read on the local follower replica. Returns `None` if it must be forwarded alone.
    pub(super) async fn read_as_follower(
        &self,
        replica: &Arc<Group>,
        read: &GroupRead<impl ToRead>,
        deadline: Instant,
    ) -> Option<GroupResponse> {
        let reads = replica.reads();
        let is_lease = read.consistency == Consistency::Lease;
        let leader = replica.status().last_leader().filter(|&leader| leader != self.router.id)?;
        if reads.is_lagging() || self.router.check_log(replica.id()).is_err() {
            return None;
        }
        let started = Instant::now();
        let (read_index, _) = self.shared.confirm(leader, read.group, is_lease, &[], deadline).await?;
        if !reads.has_applied(&read_index) {
            Box::pin(timeout_at(deadline, reads.await_read_index(&read_index))).await.ok()?.then_some(())?;
        }
        trace::record(|stats| stats.timings.read_index = stats.timings.read_index.max(started.elapsed()));
        tracing::debug!(target: TARGET, index = read_index.index, lease = is_lease, "round");
        // All reads that share a read index resume here at the same time. If clients are being disconnected
        // for using too much memory, wait until that memory is free before building more replies.
        wait_for_evictions().await;
        Some(GroupResponse {
            reading: reads.read_confirmed(&read.query, read_index.time_ms)?,
            staleness_ms: None,
        })
    }
}
