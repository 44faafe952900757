//! The openraft network adapter of one group, over the connections that all groups of a node share.
//!
//! Appends are pipelined: each request is sent as soon as openraft creates it, and responses are returned in
//! order.

use std::collections::BTreeMap;
use std::future::Future;
use std::mem::replace;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt as _, Stream, StreamExt as _, future, stream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::storage::Snapshot;
use openraft::{EmptyNode, RaftNetworkFactory, RaftNetworkV2};
use parking_lot::Mutex;
use quorate_config::resource_plan::MemoryPlan;
use quorate_primitives::codec::{DecodeError, Decoder, put_option, put_u64, put_value};
use quorate_primitives::{GroupId, NodeId, mutant};
use quorate_snapshots::StoredSnapshot;
use quorate_telemetry::metrics::{Histogram, delay_histogram};
use quorate_transport::peer::{CallError, Lane, Service, Transport};
use raft_store::messages;
use raft_store::types::{LeaderId, Membership, TypeConfig, Vote};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::Instant;

use super::backoff::until_back;
use super::commit_piggyback::CommitPiggyback;
use crate::apply_observer::AppliedState;
use crate::election::OwnCampaigns;
use crate::election::stall::PreVoteFilter;
use crate::leadership::QuorumLoss;
use crate::leadership::recovery::Recovery;
use crate::lease::LeaseDemand;
use crate::limits::{APPENDS_IN_FLIGHT_MAX, RAFT_RPC_TIMEOUT, RECONNECT_BACKOFF, SNAPSHOT_RETRY_PAUSE};
use crate::snapshot::send::{SendError, SnapshotSender};
use crate::snapshot::throttle::SnapshotThrottle;
use crate::snapshot::transfer_pin::OutgoingSnapshot;
use crate::wire;
use crate::wire::AppendHeader;

type Rpc<T> = Result<T, RPCError<TypeConfig>>;
type AppendStream<'s> = BoxStream<'s, Rpc<AppendResult<TypeConfig>>>;
type Pinned<'s, T> = std::pin::Pin<Box<dyn Future<Output = T> + Send + 's>>;

/// Append latency per follower, from sending entries until the follower acknowledges them, aggregated over
/// all groups that this node leads.
#[derive(Debug)]
pub struct AppendTimes {
    followers: Mutex<BTreeMap<NodeId, Arc<FollowerAppends>>>,
    bytes_in_flight_max: usize,
}

impl Default for AppendTimes {
    fn default() -> Self {
        Self::new(&MemoryPlan::default())
    }
}

/// The state of the appends to one follower, shared by all groups that this node leads.
#[derive(Debug)]
struct FollowerAppends {
    counts: Mutex<PeerAppends>,
    /// Limits the bytes of entries in flight. A returning node lags in all its groups at once.
    in_flight: Arc<Semaphore>,
    /// The size of that limit. A larger request is sent alone.
    bytes_in_flight_max: usize,
}

impl FollowerAppends {
    fn new(bytes_in_flight_max: usize) -> Self {
        let counts = Mutex::new(PeerAppends { times: delay_histogram(), failed: 0 });
        Self { counts, in_flight: Arc::new(Semaphore::new(bytes_in_flight_max)), bytes_in_flight_max }
    }

    /// The request's bytes count against the in-flight limit until the permit is dropped.
    async fn acquire(&self, request: &AppendEntriesRequest<TypeConfig>) -> Option<OwnedSemaphorePermit> {
        let bytes = messages::payload_bytes(request).min(self.bytes_in_flight_max);
        if bytes == 0 {
            return None;
        }
        // The semaphore is never closed.
        self.in_flight.clone().acquire_many_owned(bytes as u32).await.ok()
    }
}

/// Latency and failure statistics of the appends to one follower.
#[derive(Debug, Clone)]
pub struct PeerAppends {
    /// Latencies of the appends that got a response, in seconds. Empty appends are excluded, since they do
    /// not wait for the disk.
    pub times: Histogram,
    /// The number of appends without a usable response: not sent, lost, refused or malformed.
    pub failed: u64,
}

impl AppendTimes {
    /// Creates the state of a node, with the limit on bytes in flight that `plan` sets.
    pub fn new(plan: &MemoryPlan) -> Self {
        Self { followers: Mutex::default(), bytes_in_flight_max: plan.append_bytes as usize }
    }

    fn of(&self, node: NodeId) -> Arc<FollowerAppends> {
        let new = || Arc::new(FollowerAppends::new(self.bytes_in_flight_max));
        self.followers.lock().entry(node).or_insert_with(new).clone()
    }

    /// Returns the append statistics of every follower.
    pub fn all(&self) -> BTreeMap<NodeId, PeerAppends> {
        self.followers.lock().iter().map(|(node, appends)| (*node, appends.counts.lock().clone())).collect()
    }
}

impl PeerAppends {
    /// Records one append: whether it had entries, whether it got a response, and its latency.
    fn count(&mut self, entries: bool, responded: bool, took: Duration) {
        match (responded, entries) {
            (false, _) => self.failed += 1,
            (true, true) => self.times.observe(took.as_secs_f64()),
            (true, false) => {}
        }
    }
}

/// Creates openraft's clients for one group.
#[derive(Debug, Clone)]
pub(crate) struct GroupNetwork {
    pub(crate) group: GroupId,
    pub(crate) node: NodeId,
    pub(crate) transport: Transport,
    /// The snapshot that is being sent, which is retained, as is the log after it.
    pub(crate) outgoing: Arc<OutgoingSnapshot>,
    pub(crate) throttle: Arc<SnapshotThrottle>,
    pub(crate) appends: Arc<AppendTimes>,
    /// Tracks whether appends request a lease, and for how long the voters promise one.
    pub(crate) demand: Arc<LeaseDemand>,
    /// Tracks the recovery from a power loss, in which unsynced entries may have been lost.
    pub(crate) recovery: Arc<Recovery>,
    /// The elections that this replica started itself. openraft flags them as leadership transfers, which
    /// would override leases, so the flag is cleared before sending.
    pub(crate) own_campaigns: Arc<OwnCampaigns>,
    /// Suppresses pre-votes while a blocked event loop explains the leader's silence.
    pub(crate) pre_votes: PreVoteFilter,
    pub(crate) applied: Arc<AppliedState>,
    /// Whether this leader has been unable to commit for a while, which its appends report.
    pub(crate) quorum_loss: Arc<QuorumLoss>,
    /// The index of the newest entry in this replica's log.
    pub(crate) submitted: watch::Receiver<u64>,
    pub(crate) heartbeat: Duration,
}

impl RaftNetworkFactory<TypeConfig> for GroupNetwork {
    type Network = GroupClient;

    async fn new_client(&mut self, target: NodeId, _node: &EmptyNode) -> GroupClient {
        let appends = self.appends.of(target);
        let awaits_commits = watch::Sender::new(false);
        GroupClient { network: Arc::new(self.clone()), target, appends, awaits_commits, heartbeats: false }
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, node: &EmptyNode) -> GroupClient {
        GroupClient { heartbeats: true, ..self.new_client(target, node).await }
    }
}

/// Sends openraft's requests to one replica of the group.
#[derive(Debug, Clone)]
pub(crate) struct GroupClient {
    network: Arc<GroupNetwork>,
    target: NodeId,
    appends: Arc<FollowerAppends>,
    /// Whether the follower has reported that it needs to learn of commits promptly, for example for a
    /// watch.
    awaits_commits: watch::Sender<bool>,
    /// Whether this client sends heartbeats, which must not wait for anything.
    heartbeats: bool,
}

impl GroupClient {
    async fn call(&self, service: Service, body: Bytes) -> Rpc<Bytes> {
        let call = self.network.transport.call(self.target, Lane::Control, service, body, RAFT_RPC_TIMEOUT);
        call.await.map_err(rpc_error)
    }

    async fn request<T>(
        &self,
        service: Service,
        put: impl FnOnce(&mut Vec<u8>),
        read: impl FnOnce(&mut Decoder) -> Result<T, DecodeError>,
    ) -> Rpc<T> {
        let body = wire::body(self.network.group, put);
        wire::decode(self.call(service, body).await?, read).map_err(malformed)
    }

    async fn append(&self, request: AppendEntriesRequest<TypeConfig>) -> Rpc<AppendResult<TypeConfig>> {
        // The header is created after openraft has recorded the request's send time. Lease safety depends on
        // that order.
        let leader = request.vote.leader_id;
        let entries = !request.entries.is_empty();
        let header = AppendHeader {
            lease: self.network.demand.requests_lease(),
            lacks_quorum: self.network.quorum_loss.affects(leader),
            time_ms: self.network.applied.clock.synchronized_ms(),
            first_index: self.network.applied.first_index_of(leader),
        };
        if let Some(committed) = request.leader_commit {
            // The follower may serve this commit at once, so the leader's reads must cover it from now on.
            self.network.demand.announce_commit(committed.index);
        }
        let body = wire::body(self.network.group, |out| {
            put_value(out, &header);
            messages::put_append(out, &request);
        });

        let began = Instant::now();
        let result = self.call(wire::APPEND, body).await;
        mutant!(DiscardLateHeartbeats => if self.heartbeats && began.elapsed() > crate::mutants::HEARTBEAT_INTERVAL {
            return Err(rpc_error(CallError::Lost("response timed out".into())));
        });
        self.appends.counts.lock().count(entries, result.is_ok(), began.elapsed());

        let read = |input: &mut Decoder| Ok((messages::append_response(input)?, input.bool()?, input.u64()?));
        let (response, awaits_commits, promised_ms) = wire::decode(result?, read).map_err(malformed)?;
        self.network.demand.record_promise(Duration::from_millis(promised_ms));
        self.awaits_commits.send_if_modified(|known| replace(known, awaits_commits) != awaits_commits);
        Ok(response)
    }

    /// Sends what the follower does not have of a snapshot, and waits until the follower has installed it.
    /// After an attempt without any progress it pauses before it returns, since openraft tries again at once.
    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: &StoredSnapshot,
    ) -> Rpc<SnapshotResponse<TypeConfig>> {
        let GroupNetwork { group, node, transport, outgoing, throttle, .. } = (*self.network).clone();
        let sender = SnapshotSender { group, node, target: self.target, transport, outgoing, throttle };
        let mut arrived = 0;
        let error = match sender.send(&vote, snapshot, &mut arrived).await {
            Ok(vote) => {
                // openraft counts this response as an acknowledgement, but the follower has promised no
                // lease.
                self.network.demand.record_promise(Duration::ZERO);
                return Ok(SnapshotResponse::new(vote));
            }
            Err(SendError::Call(error)) => rpc_error(error),
            Err(error) => RPCError::Network(NetworkError::new(&error)),
        };
        if arrived == 0 {
            tokio::time::sleep(SNAPSHOT_RETRY_PAUSE).await;
            until_back(&self.network.transport, self.target).await;
        }
        Err(error)
    }
}

impl RaftNetworkV2<TypeConfig> for GroupClient {
    type SnapshotData = StoredSnapshot;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Rpc<AppendResult<TypeConfig>> {
        self.append(request).await
    }

    fn stream_append<'s, S>(&'s mut self, input: S, _option: RPCOption) -> Pinned<'s, Rpc<AppendStream<'s>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        let client = self.clone();
        let appends = self.appends.clone();
        let GroupNetwork { submitted, heartbeat, .. } = &*self.network;

        let responses = CommitPiggyback::new(submitted.clone(), self.awaits_commits.subscribe(), *heartbeat)
            .pace(input)
            .then(move |request| {
                let appends = appends.clone();
                async move { (appends.acquire(&request).await, request) }
            })
            .map(move |(permit, request)| {
                let client = client.clone();
                async move {
                    let result = client.append(request).await;
                    drop(permit);
                    if matches!(result, Err(RPCError::Unreachable(_))) && !client.heartbeats {
                        until_back(&client.network.transport, client.target).await;
                    }
                    result
                }
            })
            .buffered(APPENDS_IN_FLIGHT_MAX);

        // A failure invalidates the later requests, so the stream ends with it.
        let until_failure = stream::unfold(Some(responses.boxed()), async |responses| {
            let mut responses = responses?;
            let response = responses.next().await?;
            let rest = matches!(response, Ok(Ok(_))).then_some(responses);
            Some((response, rest))
        });
        future::ready(Ok(until_failure.boxed())).boxed()
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        let request = self.network.own_campaigns.clear_transfer_flag(request);
        let put = |out: &mut Vec<u8>| messages::put_vote_request(out, &request);

        // The response has an extra byte only if the voter reports that a majority may have lost entries.
        let read = |input: &mut Decoder| {
            Ok((messages::vote_response(input)?, input.remaining() > 0 && input.bool()?))
        };
        let (response, majority_lost_entries) = self.request(wire::VOTE, put, read).await?;
        if majority_lost_entries {
            self.network.recovery.record_loss(request.vote.leader_id.term);
        }
        Ok(response)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        // A node that is still loading other groups must not lead, because it accepts no forwarded request.
        if !self.network.transport.is_serving() {
            return Err(rpc_error(CallError::NotSent("this node does not serve its peers yet".into())));
        }
        if self.network.pre_votes.suppresses(&request) {
            return Err(rpc_error(CallError::NotSent("a stall has delayed the leader's heartbeats".into())));
        }
        let put = |out: &mut Vec<u8>| messages::put_vote_request(out, &request);
        self.request(wire::PRE_VOTE, put, messages::vote_response).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<LeaderId, Membership, StoredSnapshot>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = self.send_snapshot(vote, &snapshot.snapshot) => Ok(sent?),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Rpc<TransferLeaderResponse<TypeConfig>> {
        // Record the transfer before sending it: a voter that receives the request may elect another leader
        // at once, whatever lease it has promised.
        self.network.demand.record_transfer(request.from_leader().leader_id);
        let put = |out: &mut Vec<u8>| {
            messages::put_vote(out, request.from_leader());
            put_u64(out, *request.to_node_id());
            put_option(out, request.last_log_id(), messages::put_log_id);
        };
        self.request(wire::TRANSFER, put, |_| Ok(())).await.map(Ok)
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(RECONNECT_BACKOFF)))
    }
}

fn rpc_error(error: CallError) -> RPCError<TypeConfig> {
    match error {
        CallError::Lost(_) => RPCError::Network(NetworkError::new(&error)),
        CallError::NotSent(_) | CallError::Refused(_) => RPCError::Unreachable(Unreachable::new(&error)),
    }
}

fn malformed(error: DecodeError) -> RPCError<TypeConfig> {
    RPCError::Network(NetworkError::new(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeats_are_not_timed_and_failures_are_counted() {
        let all = AppendTimes::default();
        let took = Duration::from_millis(3);

        // An append without entries is a heartbeat.
        for (entries, responded) in [(true, true), (false, true), (true, false), (false, false)] {
            all.of(2).counts.lock().count(entries, responded, took);
        }
        let PeerAppends { times, failed } = &all.all()[&2];
        assert_eq!((times.get_sample_count(), times.get_sample_sum(), *failed), (1, 0.003, 2));
    }
}
