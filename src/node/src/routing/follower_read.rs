//! Follower reads: linearizable reads from a local replica that does not lead its group.
//!
//! Each peer has one queue of reads and at most one request in flight. A request covers all groups of the reads that
//! are queued when it is created. A read never joins a request in flight, because a write that precedes the read may
//! be newer than that request's read index.
//!
//! Nothing here fails a read. If there is no usable read index, the router forwards the read to the leader.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use parking_lot::RwLock;
use quorate_base::codec::{Decoder, put_value};
use quorate_base::limits::GROUPS_MAX;
use quorate_base::{GroupId, NodeId, mutant, task};
use quorate_common::client_memory::wait_for_evictions;
use quorate_common::config::read_consistency::Consistency;
use quorate_common::trace;
use quorate_common::trace::TARGET;
use quorate_group::limits::READS_QUEUED_MAX;
use quorate_group::{Group, ReadIndex, ReadIndexRequest, wire};
use quorate_net::transport::Transport;
use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;
use tokio::time::{Instant, timeout_at};

use super::Requests;
use super::leader_cache::call_unless_failed;
use crate::limits::{READ_ATTEMPT_MAX, REQUEST_ROUND_TRIPS};
use crate::rpc;
use crate::rpc::{GroupRead, GroupResponse, ToRead};

/// Requests read indexes from the leaders of this node's replicas.
#[derive(Debug)]
pub(super) struct ReadIndexClient {
    transport: Transport,
    queues: RwLock<BTreeMap<NodeId, mpsc::Sender<WaitingRead>>>,
}

/// A read that waits for a read index. It is dropped if there is none.
#[derive(Debug)]
struct WaitingRead {
    replica: Arc<Group>,
    is_lease: bool,
    reply: oneshot::Sender<ReadIndex>,
}

/// The reads of one request, by group and by whether a lease is sufficient. No list is empty.
type Round = BTreeMap<(GroupId, bool), Vec<WaitingRead>>;

impl ReadIndexClient {
    pub(super) fn new(transport: Transport) -> Self {
        Self { transport, queues: RwLock::default() }
    }

    /// Returns a read index from a request that is created after this call.
    pub(super) async fn read_index(
        &self,
        replica: &Arc<Group>,
        leader: NodeId,
        is_lease: bool,
    ) -> Option<ReadIndex> {
        let (reply, read_index) = oneshot::channel();
        self.queue_to(leader).try_send(WaitingRead { replica: replica.clone(), is_lease, reply }).ok()?;
        read_index.await.ok()
    }

    fn queue_to(&self, leader: NodeId) -> mpsc::Sender<WaitingRead> {
        if let Some(queue) = self.queues.read().get(&leader) {
            return queue.clone();
        }
        let begin = || {
            let (queue, reads) = mpsc::channel(READS_QUEUED_MAX);
            task::spawn(run_rounds(self.transport.clone(), leader, reads));
            queue
        };
        self.queues.write().entry(leader).or_insert_with(begin).clone()
    }
}

/// Sends one request after the other to a peer, until the client is dropped.
async fn run_rounds(transport: Transport, leader: NodeId, mut queue: mpsc::Receiver<WaitingRead>) {
    while let Some(first) = queue.recv().await {
        // Yield so that other ready tasks can add their reads to the same request.
        yield_now().await;
        let queued = std::iter::from_fn(|| queue.try_recv().ok());
        let mut round = Round::new();
        for read in std::iter::once(first).chain(queued).take(READS_QUEUED_MAX) {
            round.entry((read.replica.id(), read.is_lease)).or_default().push(read);
        }
        let Some(read_indexes) = request_read_indexes(&transport, leader, &round).await else { continue };
        mutant!(JoinReadIndexRequest => while let Ok(late) = queue.try_recv() {
            if let Some(reads) = round.get_mut(&(late.replica.id(), late.is_lease)) {
                reads.push(late);
            }
        });
        for (reads, read_index) in round.into_values().zip(read_indexes) {
            let Some(read_index) = read_index else { continue };
            reads[0].replica.reads().learn_commit(&read_index);
            for read in reads {
                // The receiver is gone if the read was cancelled.
                let _ = read.reply.send(read_index);
            }
        }
    }
}

async fn request_read_indexes(
    transport: &Transport,
    leader: NodeId,
    round: &Round,
) -> Option<Vec<Option<ReadIndex>>> {
    // The router waits for the next leader instead.
    if transport.health(leader).is_some_and(|health| health.is_quiet()) {
        return None;
    }
    let mut requests = Vec::with_capacity(round.len());
    for reads in round.values() {
        requests.push(reads[0].replica.reads().read_index_request(leader, reads[0].is_lease));
    }
    let requests = join_all(requests).await;
    let requests: Vec<(GroupId, ReadIndexRequest)> =
        round.keys().map(|(group, _)| *group).zip(requests).collect();
    let body = wire::encode(|out| put_value(out, &requests));
    let timeout = READ_ATTEMPT_MAX + REQUEST_ROUND_TRIPS * transport.longest_round_trip();
    let response = call_unless_failed(transport, leader, rpc::READ_INDEX, body, timeout).await.ok()?;
    wire::decode(response, Decoder::value).ok()
}

impl Requests {
    /// Responds to a peer's request for read indexes, in the order of its groups.
    pub(crate) async fn serve_read_indexes(
        &self,
        requests: Vec<(GroupId, ReadIndexRequest)>,
    ) -> Vec<Option<ReadIndex>> {
        let mut responses = Vec::new();
        // A valid request names each group at most twice: with and without a lease.
        for (group, request) in requests.into_iter().take(2 * GROUPS_MAX as usize) {
            responses.push(async move {
                let replica = self.local_leader(group)?;
                replica.reads().serve_read_index(&request).await
            });
        }
        join_all(responses).await
    }

    /// Executes a linearizable or lease read on the local follower replica. Returns `None` if the leader must execute
    /// it.
    pub(super) async fn read_as_follower(
        &self,
        read: &GroupRead<impl ToRead>,
        deadline: Instant,
    ) -> Option<GroupResponse> {
        let replica = self.storage.replicas.get(read.group)?;
        let now_ms = self.confirm_follower(&replica, read.consistency, deadline).await?;
        // All reads that share a read index resume here at the same time.
        wait_for_evictions().await;
        Some(GroupResponse {
            reading: replica.reads().read_as_follower(&read.query, now_ms)?,
            staleness_ms: None,
        })
    }

    /// Waits until a follower replica contains every write acknowledged before the call. Returns the time that the
    /// leader has reported, in ms.
    pub(super) async fn confirm_follower(
        &self,
        replica: &Arc<Group>,
        consistency: Consistency,
        deadline: Instant,
    ) -> Option<u64> {
        let leader = replica.status().last_leader().filter(|&leader| leader != self.id)?;
        if replica.reads().is_lagging() || self.check_log(replica.id()).is_err() {
            return None;
        }
        let started = Instant::now();
        let is_lease = consistency == Consistency::Lease;
        let confirmed = async {
            let read_index = self.read_indexes.read_index(replica, leader, is_lease).await?;
            replica.reads().await_read_index(&read_index).await.then_some(read_index)
        };
        let read_index =
            timeout_at(deadline.min(started + self.with_round_trips(READ_ATTEMPT_MAX)), confirmed)
                .await
                .ok()??;
        trace::record(|stats| stats.timings.read_index = stats.timings.read_index.max(started.elapsed()));
        tracing::debug!(target: TARGET, index = read_index.index, lease = is_lease, "round");
        Some(read_index.time_ms)
    }
}
