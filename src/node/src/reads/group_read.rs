//! Reads in one group, from the local replica if it can serve them, and otherwise at another node.
//!
//! A leader confirms its leadership and reads its own replica. A follower gets a read index from the
//! leader, and a node without a replica sends its query there (both in `shared_reads.rs`). A `local` read
//! may be stale, and takes any replica that is not older than an earlier `local` read through this node. If
//! this first choice fails, the router tries the group's replicas until the deadline. A result counts only
//! if the group and this node agree on the *epoch* of the namespace's last deletion, so that no read
//! returns the data of a deleted namespace. The epoch is a counter that increases with every change of any
//! namespace.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_api::error::{Error, Result};
use quorate_config::read_consistency::Consistency;
use quorate_group::{Group, GroupQuery, LeadershipProof, ReadEpochs, ReadIndexError};
use quorate_primitives::limits::HEAVY_STRING_BYTES;
use quorate_primitives::{GroupId, NodeId, blocking, mutant};
use quorate_state::map::ValuePart;
use quorate_telemetry::trace;
use quorate_telemetry::trace::TARGET;
use quorate_transport::peer::CallError;
use tokio::time::{Instant, timeout};
use tracing::Instrument as _;

use super::group_times::GroupTimes;
use super::shared_reads::SharedReads;
use super::stale_read::MonotonicReads;
use crate::deadline::{left, millis_until};
use crate::limits::{LEADER_CHECK_INTERVAL, READ_ATTEMPT_MAX};
use crate::metadata::ClusterMetadata;
use crate::reads::consistent_read::KnownRevisions;
use crate::routing::Router;
use crate::routing::namespace_identity::check_identity;
use crate::routing::{Attempt, attempt_of, queue_full, record_forwarded};
use crate::rpc;
use crate::rpc::{Declined, Forwarded, GroupRead, GroupResponse, ToRead};
use crate::{RequestContext, Requesters};

/// Executes reads.
pub struct Reader {
    pub(crate) router: Arc<Router>,
    pub(super) shared: Arc<SharedReads>,
    /// The newest state of each group that local reads have returned, to keep them monotonic.
    pub(super) monotonic: MonotonicReads,
    /// The newest value of each group's change counter that this node has seen, for reads in several
    /// groups.
    pub(crate) revisions: KnownRevisions,
    /// The latest time of each group that this node's transactions have seen.
    pub(crate) group_times: GroupTimes,
}

impl Reader {
    pub(crate) fn new(router: Arc<Router>) -> Self {
        let shared = Arc::new(SharedReads::new(router.clone()));
        Self {
            router,
            shared,
            monotonic: MonotonicReads::default(),
            revisions: KnownRevisions::default(),
            group_times: GroupTimes::default(),
        }
    }

    /// Reads in one group: from the local replica if possible, and otherwise at the leader or, if the read is
    /// local, at any replica.
    ///
    /// # Errors
    /// `no-leader` if no replica serves the read before the deadline, `moving` if the group was removed,
    /// `unknown-namespace` if a namespace was deleted, or a replica's refusal, such as `queue-full`. The
    /// error has no outcome.
    pub async fn read_group(
        &self,
        read: GroupRead<impl ToRead>,
        context: RequestContext<'_>,
    ) -> Result<GroupResponse> {
        loop {
            let own = self.own_epochs(&read.query, context.requesters).map_err(Error::without_outcome)?;
            let response = self.read_any_replica(&read, context.deadline).await?;
            let found = response.reading.epochs;
            if found.latest > own.latest {
                self.router.metadata.report_epoch(found.latest);
            }
            mutant!(AcceptOldNamespace => if own.deleted_at < found.deleted_at { return Ok(response) });
            if found.deleted_at == own.deleted_at {
                return Ok(response);
            }
            drop(response);
            let agreement =
                self.router.await_agreement(read.group, own.deleted_at, found.deleted_at, context.deadline);
            Box::pin(agreement).await.map_err(Error::without_outcome)?;
        }
    }

    /// Returns the namespace epochs that a group reports for this query if it agrees with this node's
    /// metadata.
    fn own_epochs(&self, query: &GroupQuery<impl ToRead>, requesters: &Requesters) -> Result<ReadEpochs> {
        let epochs_in = |metadata: &ClusterMetadata| {
            let mut epochs = ReadEpochs { latest: metadata.namespace_epochs.latest(), deleted_at: 0 };
            let mut failure = None;
            query.for_each_namespace(|namespace| match check_identity(metadata, namespace, requesters) {
                Ok(deleted_at) => epochs.deleted_at = epochs.deleted_at.max(deleted_at),
                Err(error) => failure = Some(error),
            });
            failure.map_or(Ok(epochs), Err)
        };
        // A node without metadata reads only the meta group.
        self.router.metadata.with(epochs_in).unwrap_or(Ok(ReadEpochs::default()))
    }

    async fn read_any_replica(
        &self,
        read: &GroupRead<impl ToRead>,
        deadline: Instant,
    ) -> Result<GroupResponse> {
        let group = read.group;
        trace::record(|stats| stats.group = Some(group));
        let is_local = read.consistency == Consistency::Local;

        let found = match &self.router.storage.replicas.get(group) {
            Some(replica) if is_local => self.read_monotonic(replica, read).await,
            Some(replica) if self.admit_read(replica, read).is_ok() => {
                tracing::debug!(target: TARGET, group, node = self.router.id, "route");
                let reading = replica.reads().read(&read.query, proof(read.consistency), deadline).await;
                reading.ok().map(|reading| GroupResponse { reading, staleness_ms: None })
            }
            _ if is_local || self.router.is_removed(group) || self.router.is_down(group) => None,
            Some(replica) => self.read_as_follower(replica, read, deadline).await,
            None => self.read_at_leader(read, deadline).await,
        };
        if let Some(found) = found {
            return Ok(found);
        }

        // The first choice has not served the read, so let the router try the group's replicas.
        let has_timed_out = &AtomicBool::new(false);
        let attempt = |node| async move {
            let reached = self.monotonic.reached(group);
            let is_older = |found: &GroupResponse| !self.monotonic.admit(group, reached, &found.reading);
            match self.try_read(node, read, has_timed_out, deadline).await {
                Attempt::Finished(Ok(found)) if is_local && is_older(&found) => {
                    Attempt::Unavailable("its replica is older than an earlier read through this node".into())
                }
                other => other,
            }
        };
        // Boxing keeps the state of the retries out of the future of every read.
        Box::pin(self.router.until_done(group, deadline, attempt)).await.map_err(Error::without_outcome)
    }

    /// Waits until a group serves reads of this consistency, as any read of its keys would.
    ///
    /// # Errors
    /// Those of [`Self::read_group`].
    pub async fn await_group(
        &self,
        group: GroupId,
        consistency: Consistency,
        context: RequestContext<'_>,
    ) -> Result<()> {
        let read: GroupRead = GroupRead::new(group, consistency, GroupQuery::Compare(Vec::new()));
        self.read_group(read, context).await.map(drop)
    }

    /// Declines a read unless this replica leads its group. Also refuses it if a key waits for a
    /// transaction that cannot finish until the outage of another group ends.
    fn admit_read(&self, replica: &Group, read: &GroupRead<impl ToRead>) -> Forwarded<()> {
        self.router.admit_leading(replica)?;
        self.router.check_read_locks(replica, &read.query)
    }

    /// Executes a local read, unless the replica is older than an earlier read through this node.
    async fn read_monotonic(
        &self,
        replica: &Arc<Group>,
        read: &GroupRead<impl ToRead>,
    ) -> Option<GroupResponse> {
        if self.router.check_log(read.group).is_err() || !self.knows_its_slots(replica) {
            return None;
        }

        // A replica that is still being added, or was just removed, may be unable to bound its staleness. The
        // node then forwards the read, as it does without a replica.
        let is_unlisted = |metadata: &ClusterMetadata| {
            metadata.groups.get(&read.group).is_some_and(|nodes| !nodes.contains(&self.router.id))
        };
        if replica.reads().staleness().is_none() && self.router.metadata().as_deref().is_some_and(is_unlisted)
        {
            return None;
        }

        // A speculative read is a script's read, which its commit validates. If the replica has yet to
        // apply a transaction that this node has prepared, the script would conflict with the previous
        // script on the same keys. It therefore reads at the leader instead.
        if matches!(&read.query, GroupQuery::Keys(keys) if matches!(keys.first(), Some((_, ValuePart::Speculative))))
            && self.group_times.is_ahead_of(replica)
        {
            return None;
        }

        let reached = self.monotonic.reached(read.group);
        let found = self.read_local(replica, &read.query).await;
        let is_admitted =
            !found.reading.output.is_not_owner() && self.monotonic.admit(read.group, reached, &found.reading);
        is_admitted.then_some(found)
    }

    /// Makes one attempt to read at `node`. All attempts of a read share `has_timed_out`.
    async fn try_read(
        &self,
        node: NodeId,
        read: &GroupRead<impl ToRead>,
        has_timed_out: &AtomicBool,
        deadline: Instant,
    ) -> Attempt<GroupResponse> {
        // Reads are safe to retry, so limit each attempt instead of spending the entire deadline on one.
        let attempt_deadline = deadline.min(Instant::now() + self.router.with_round_trips(READ_ATTEMPT_MAX));
        tracing::debug!(target: TARGET, group = read.group, node, "route");
        if node == self.router.id {
            return attempt_of(self.read_from_replica(read, attempt_deadline).await);
        }

        let read = GroupRead { timeout_ms: millis_until(attempt_deadline), ..read.clone() };
        let body = rpc::put_read(&read, trace::current_trace().as_deref());
        let started = Instant::now();

        let groups = [read.group];
        let mut call = pin!(self.router.call_leader(&groups, node, rpc::READ, body, left(deadline)));
        let mut wait = left(attempt_deadline);
        let response = loop {
            if let Ok(response) = timeout(wait, &mut call).await {
                break response;
            }
            // The first timeout may be a lost response. After that, a responsive leader is probably still
            // executing a heavy read or sending a large value, which another retry would only start again.
            let is_first_timeout = !has_timed_out.swap(true, Ordering::Relaxed);
            if is_first_timeout || self.router.is_unresponsive(node) {
                break Err(CallError::Lost("no response in time".into()));
            }
            wait = LEADER_CHECK_INTERVAL;
        };
        record_forwarded(started);

        // Decoding a collection copies it, so a large response is decoded off the event loop.
        let is_large = response.as_ref().is_ok_and(|response| response.len() > HEAVY_STRING_BYTES);
        let decode = move || response.map(|response| rpc::forwarded(response, rpc::response));
        // Reads have no side effects, so any failure can be retried on another node.
        match blocking::compute_if(is_large, decode).await {
            Ok(Ok(response)) => attempt_of(response),
            Ok(Err(error)) => Attempt::Unavailable(error.to_string()),
            Err(error) => Attempt::Unavailable(error.to_string()),
        }
    }

    /// Reads from the local replica, which must be the leader unless the consistency is `local`.
    pub(crate) async fn read_from_replica(
        &self,
        read: &GroupRead<impl ToRead>,
        deadline: Instant,
    ) -> Forwarded<GroupResponse> {
        let Some(replica) = self.router.storage.replicas.get(read.group) else {
            return Err(Declined::NotLeader(None));
        };
        if read.consistency == Consistency::Local {
            self.router.check_log(read.group)?;
            if !self.knows_its_slots(&replica) {
                return Err(Declined::NotLeader(None));
            }
            return Ok(self.read_local(&replica, &read.query).await);
        }
        self.admit_read(&replica, read)?;
        let reading = replica.reads().read(&read.query, proof(read.consistency), deadline);
        let span = tracing::debug_span!(target: TARGET, "read", group = read.group);
        let reading = confirmed(read.group, reading.instrument(span).await)?;
        Ok(GroupResponse { reading, staleness_ms: None })
    }
}

/// Returns how the leader must confirm its leadership for a read that it executes itself.
pub(super) fn proof(consistency: Consistency) -> LeadershipProof {
    if consistency == Consistency::Lease { LeadershipProof::Lease } else { LeadershipProof::Quorum }
}

/// Converts the result of a leader read. If leadership could not be confirmed, the read may be retried
/// elsewhere.
fn confirmed<T>(group: GroupId, read: Result<T, ReadIndexError>) -> Forwarded<T> {
    read.map_err(|error| match error {
        ReadIndexError::NotLeader(hint) => Declined::NotLeader(hint),
        ReadIndexError::QueueFull => Declined::Error(queue_full(group)),
        ReadIndexError::NoQuorum(_) => Declined::NotLeader(None),
    })
}
