//! Follower reads: linearizable reads from a local replica that does not lead its group.
//!
//! The reads that wait for one peer form a [batch](quorate_common::batching), whose request covers all their
//! groups. A read never joins a request in flight, because a write that precedes the read may be newer than
//! that request's read index.
//!
//! Nothing here fails a read. If there is no usable read index, the router forwards the read to the leader.

use std::sync::Arc;

use futures_util::future::join_all;
use quorate_base::codec::{Decoder, put_value};
use quorate_base::limits::GROUPS_MAX;
use quorate_base::{GroupId, NodeId, mutant, task};
use quorate_common::batching::{Batches, Execution};
use quorate_common::client_memory::wait_for_evictions;
use quorate_common::config::read_consistency::Consistency;
use quorate_common::trace;
use quorate_common::trace::TARGET;
use quorate_group::{Group, ReadIndex, ReadIndexRequest, wire};
use tokio::time::{Instant, timeout_at};

use super::Reader;
use crate::limits::READ_ATTEMPT_MAX;
use crate::routing::Router;
use crate::rpc;
use crate::rpc::{GroupRead, GroupResponse, ToRead};

/// Requests read indexes from the leaders of this node's replicas.
pub(super) struct ReadIndexClient {
    router: Arc<Router>,
    batches: Batches<WaitingReads, Vec<Option<ReadIndex>>>,
}

/// The reads of one request.
#[derive(Debug, Clone, Default)]
struct WaitingReads {
    leader: NodeId,
    /// Each group's replica, and whether a lease is sufficient.
    groups: Vec<(Arc<Group>, bool)>,
}

impl ReadIndexClient {
    pub(super) fn new(router: Arc<Router>) -> Self {
        Self { router, batches: Batches::default() }
    }

    /// Returns a read index from a request that is created after this call.
    pub(super) async fn read_index(
        &self,
        replica: &Arc<Group>,
        leader: NodeId,
        is_lease: bool,
        deadline: Instant,
    ) -> Option<ReadIndex> {
        let add = |reads: &mut WaitingReads| {
            reads.leader = leader;
            let is_same =
                |(other, lease): &(Arc<Group>, bool)| other.id() == replica.id() && *lease == is_lease;
            reads.groups.iter().position(is_same).unwrap_or_else(|| {
                reads.groups.push((replica.clone(), is_lease));
                reads.groups.len() - 1
            })
        };
        let (index, completion, execution) = self.batches.join(deadline, |reads| reads.leader == leader, add);
        if let Some(execution) = execution {
            task::spawn(execute(self.router.clone(), execution));
        }
        *completion.wait().await?.get(index)?
    }
}

async fn execute(router: Arc<Router>, mut execution: Execution<WaitingReads, Vec<Option<ReadIndex>>>) {
    execution.gather().await;
    let (reads, deadline) = if mutant!(JoinReadIndexRequest) {
        (execution.inspect(Clone::clone), Instant::now() + READ_ATTEMPT_MAX)
    } else {
        execution.close()
    };
    let Ok(Some(read_indexes)) = timeout_at(deadline, request_read_indexes(&router, &reads)).await else {
        return;
    };
    for ((replica, _), read_index) in reads.groups.iter().zip(&read_indexes) {
        if let Some(read_index) = read_index {
            replica.reads().learn_commit(read_index);
        }
    }
    execution.complete(read_indexes);
}

async fn request_read_indexes(router: &Router, reads: &WaitingReads) -> Option<Vec<Option<ReadIndex>>> {
    let leader = reads.leader;
    // The router waits for the next leader instead.
    if router.is_unresponsive(leader) {
        return None;
    }
    let mut requests = Vec::with_capacity(reads.groups.len());
    for (replica, is_lease) in &reads.groups {
        requests.push(async { (replica.id(), replica.reads().read_index_request(leader, *is_lease).await) });
    }
    let requests: Vec<(GroupId, ReadIndexRequest)> = join_all(requests).await;
    let body = wire::encode(|out| put_value(out, &requests));
    let timeout = router.with_round_trips(READ_ATTEMPT_MAX);
    let response = router.call_unless_failed(leader, rpc::READ_INDEX, body, timeout).await.ok()?;
    wire::decode(response, Decoder::value).ok()
}

impl Reader {
    /// Responds to a peer's request for read indexes, in the order of its groups.
    pub(crate) async fn serve_read_indexes(
        &self,
        requests: Vec<(GroupId, ReadIndexRequest)>,
    ) -> Vec<Option<ReadIndex>> {
        let mut responses = Vec::new();
        // A valid request names each group at most twice: with and without a lease.
        for (group, request) in requests.into_iter().take(2 * GROUPS_MAX as usize) {
            responses.push(async move {
                let replica = self.router.local_leader(group)?;
                replica.reads().serve_read_index(&request).await
            });
        }
        join_all(responses).await
    }

    /// Executes a linearizable or lease read on the local follower replica. Returns `None` if the leader must
    /// execute it.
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
        let read_index = self.read_indexes.read_index(replica, leader, is_lease, deadline).await?;
        if !reads.has_applied(&read_index) {
            Box::pin(timeout_at(deadline, reads.await_read_index(&read_index))).await.ok()?.then_some(())?;
        }
        trace::record(|stats| stats.timings.read_index = stats.timings.read_index.max(started.elapsed()));
        tracing::debug!(target: TARGET, index = read_index.index, lease = is_lease, "round");
        // All reads that share a read index resume here at the same time.
        wait_for_evictions().await;
        Some(GroupResponse {
            reading: reads.read_as_follower(&read.query, read_index.time_ms)?,
            staleness_ms: None,
        })
    }
}
