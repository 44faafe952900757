//! Routes a request to the local or remote replica that can serve it.
//!
//! A request is retried here only while it is certain that it was not proposed. One that is not proposed
//! before its deadline fails with `no-leader`, not applied. The writer handles the writes whose outcome is
//! unknown.

mod interruptions;
mod leader_cache;
mod leader_change;
pub(crate) mod namespace_identity;
mod outages;
mod presence;
mod request_context;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_api::error::{Error, ErrorKind, Result};
use quorate_group::Group;
use quorate_primitives::key::Key;
use quorate_primitives::slot::Slot;
use quorate_primitives::{GroupId, NodeId};
use quorate_telemetry::trace;
use quorate_transport::limits::PROPOSAL_BYTES_MAX;
use tokio::time::{Instant, timeout};

use self::interruptions::Interruptions;
use self::leader_cache::LeaderCache;
pub use self::outages::Outage;
use self::outages::Outages;
pub use self::presence::{Ending, Presence};
pub use self::request_context::{RequestContext, Requesters};
use crate::deadline::left;
use crate::errors::no_key;
use crate::limits::{KEY_WAIT_MARGIN_MAX, NO_LEADER_RETRY_AFTER_MS, OUTAGE_ATTEMPTS, ROUTE_PAUSE};
use crate::metadata::local_copy::LocalMetadata;
use crate::metadata::{ClusterMetadata, META_GROUP};
use crate::rpc::{Declined, Forwarded};
use crate::storage::Storage;

/// The result of one attempt to execute a request.
pub enum Attempt<T> {
    /// The request was executed or failed permanently.
    Finished(Result<T>),
    /// The request was not proposed because the node is not the leader. Contains its leader hint.
    Redirect(Option<NodeId>),
    /// The request is safe to retry: the node was unreachable, or a read got no usable response. Contains the
    /// reason.
    Unavailable(String),
}

impl<T> Attempt<T> {
    /// Continues with the result of an attempt that has succeeded.
    pub(crate) fn and_then<U>(self, next: impl FnOnce(T) -> Result<U>) -> Attempt<U> {
        match self {
            Self::Finished(result) => Attempt::Finished(result.and_then(next)),
            Self::Redirect(leader) => Attempt::Redirect(leader),
            Self::Unavailable(reason) => Attempt::Unavailable(reason),
        }
    }
}

/// Knows which group owns a slot, and which node leads a group. The owners are in the *slot table*, a part
/// of the cluster metadata that the *meta group* replicates.
pub struct Router {
    /// The id of this node.
    pub(crate) id: NodeId,
    /// The replicas of this node.
    pub storage: Arc<Storage>,
    /// This node's copy of the cluster metadata.
    pub(crate) metadata: LocalMetadata,
    leaders: LeaderCache,
    outages: Outages,
    interruptions: Interruptions,
}

impl Router {
    pub(crate) fn new(storage: Arc<Storage>) -> Self {
        Self {
            id: storage.id,
            storage,
            metadata: LocalMetadata::default(),
            leaders: LeaderCache::default(),
            outages: Outages::default(),
            interruptions: Interruptions::default(),
        }
    }

    /// Extends a timeout by the round trips that one step of a request may take on the slowest working
    /// link.
    pub(crate) fn with_round_trips(&self, timeout: Duration) -> Duration {
        self.storage.transport.with_round_trips(timeout)
    }

    /// Returns the local replica of a group, if it is the leader and accepts requests.
    pub(crate) fn local_leader(&self, group: GroupId) -> Option<Arc<Group>> {
        self.storage.replicas.get(group).filter(|replica| self.admit_leading(replica).is_ok())
    }

    pub(crate) fn is_removed(&self, group: GroupId) -> bool {
        self.metadata.with(|metadata| metadata.removed_groups.contains(&group)) == Some(true)
    }

    /// Calls `attempt` with the probable leader of a group, again and again, until an attempt finishes or
    /// the deadline passes. For a group that [is down](Self::is_down), which means that it has had no
    /// quorum for a whole request timeout, it fails after `OUTAGE_ATTEMPTS` attempts.
    ///
    /// # Errors
    /// Those of an attempt. Otherwise `no-leader`, `moving` if the group was removed, or `not-ready` if the
    /// node has stopped. None of these is applied.
    pub async fn until_done<T, F: Future<Output = Attempt<T>> + Send>(
        &self,
        group: GroupId,
        deadline: Instant,
        attempt: impl Fn(NodeId) -> F,
    ) -> Result<T> {
        let mut tried = 0;
        loop {
            if self.is_removed(group) {
                return Err(
                    Error::not_applied(ErrorKind::Moving, format!("group {group} was removed")).group(group)
                );
            }

            let last_seen;
            let led_by = self.storage.replicas.get(group).and_then(|replica| replica.status().last_leader());
            let is_down = self.is_down(group);
            match self.target(group, tried, is_down) {
                Some(node) => match attempt(node).await {
                    Attempt::Finished(result) => return result,
                    Attempt::Redirect(hint) => {
                        self.cache_leader(group, hint.filter(|&hint| hint != node));
                        last_seen = format!("node {node} is not the leader");
                    }
                    Attempt::Unavailable(why) => {
                        self.forget_leader(group, node);
                        last_seen = format!("node {node}: {why}");
                    }
                },
                None => last_seen = "no leader is known".to_owned(),
            }

            tried += 1;
            if tried == OUTAGE_ATTEMPTS {
                // Repeated failures suggest outdated metadata: the data group may have been removed or moved.
                // Even if the meta group is unavailable, a peer may have a change that this node lacks.
                self.metadata.request_fetch();
            }

            if Instant::now() + ROUTE_PAUSE >= deadline {
                return Err(no_leader(group, &last_seen));
            }
            if self.storage.is_released.load(Ordering::Acquire) {
                // Further attempts would keep the data directory locked until the deadline.
                tokio::time::sleep(ROUTE_PAUSE).await;
                return Err(Error::not_applied(ErrorKind::NotReady, "the node has stopped").group(group));
            }
            if is_down && tried >= OUTAGE_ATTEMPTS {
                // Pause before failing, so that a caller that repeats its request at once does not spin.
                tokio::time::sleep(ROUTE_PAUSE).await;
                return Err(self.outage_error(group));
            }

            // Follow the first hints immediately, then back off, in case two nodes redirect to each other.
            if !is_down && (tried > 2 || self.cached_leader_if_responsive(group).is_none()) {
                self.pause_for_leader(group, led_by).await;
            }
        }
    }

    /// Waits briefly, or until the local replica learns of a leader other than `before`.
    async fn pause_for_leader(&self, group: GroupId, before: Option<NodeId>) {
        let pause = tokio::time::sleep(ROUTE_PAUSE);
        match self.storage.replicas.get(group) {
            Some(replica) => tokio::select! {
                () = pause => {}
                () = replica.status().await_other_leader(before) => {}
            },
            None => pause.await,
        }
    }

    /// Returns the node to try: the probable leader, or else the replicas in rotation.
    ///
    /// Returns `None` if the local replica still follows an unresponsive leader, because that replica will
    /// be the first to learn of the next leader. For a group that is down, only nodes that are known to be
    /// alive are tried, since the others could take the whole timeout. That also excludes a cached leader
    /// that has joined the cluster without this node's knowledge.
    pub(crate) fn target(&self, group: GroupId, tried: usize, is_down: bool) -> Option<NodeId> {
        let is_usable = |node: &NodeId| !is_down || self.storage.is_alive(*node);
        let has_leader =
            || self.storage.replicas.get(group).is_some_and(|replica| replica.status().leader().is_some());
        self.presumed_leader(group)
            .filter(is_usable)
            .or_else(|| if has_leader() { None } else { self.nth_replica(group, tried).filter(is_usable) })
    }

    /// Returns another node that may hold the group or know its leader, a different one for each attempt.
    fn nth_replica(&self, group: GroupId, tried: usize) -> Option<NodeId> {
        let nodes: Vec<NodeId> = match (self.metadata(), group) {
            (Some(metadata), META_GROUP) => metadata.nodes.keys().copied().collect(),
            (Some(metadata), _) => metadata.groups.get(&group)?.iter().copied().collect(),
            // A restarted node has no metadata until a leader contacts it, and no leader does if the node
            // was removed. Use the peers in its identity file.
            (None, _) => {
                self.storage.identity.lock().identity.cluster.as_ref()?.peers.keys().copied().collect()
            }
        };
        let is_candidate = |node: &NodeId| *node != self.id && !self.is_unresponsive(*node);
        let others: Vec<NodeId> = nodes.into_iter().filter(is_candidate).collect();
        others.get(tried % others.len().max(1)).copied()
    }

    /// Redirects a request unless this replica leads a group that is not down. Callers check this first, so
    /// that a follower redirects requests regardless of its own disk and memory.
    pub(crate) fn admit_leading(&self, replica: &Group) -> Result<(), Declined> {
        if !replica.leads() || self.is_down(replica.id()) {
            return Err(Declined::NotLeader(replica.status().leader().filter(|&leader| leader != self.id)));
        }
        self.check_log(replica.id())
    }

    /// Rejects all requests once the log has failed, while the node steps down and stops.
    pub(crate) fn check_log(&self, group: GroupId) -> Result<(), Declined> {
        if !self.storage.log_failed.load(Ordering::Acquire) {
            return Ok(());
        }
        let detail = format!("node {} cannot write its log any more and is stopping", self.id);
        Err(Declined::Error(Error::not_applied(ErrorKind::NotReady, detail).group(group)))
    }

    /// Returns the local copy of the cluster metadata, or `None` before the first one arrives.
    pub fn metadata(&self) -> Option<Arc<ClusterMetadata>> {
        self.metadata.get()
    }

    /// Replaces the local copy of the metadata, so that a test can make the node miss changes that it cannot
    /// fetch either.
    #[cfg(feature = "testing")]
    pub fn replace_metadata(&self, metadata: &ClusterMetadata) {
        self.metadata.set(metadata.clone());
    }

    /// Waits up to [`ROUTE_PAUSE`] for newer metadata, after a group has contradicted the local copy.
    pub(crate) async fn await_table(&self) {
        let mut metadata = self.metadata.subscribe();
        if timeout(ROUTE_PAUSE, metadata.changed()).await.is_err() {
            // The local replica of the meta group may be stuck or cut off.
            self.metadata.request_fetch();
        }
    }

    /// Like [`Self::metadata`], for a request that needs the metadata.
    ///
    /// # Errors
    /// `not-ready`, with what the node is waiting for, if no metadata has arrived yet.
    pub fn require_metadata(&self) -> Result<Arc<ClusterMetadata>> {
        self.metadata().ok_or_else(|| self.no_metadata())
    }

    pub(crate) fn no_metadata(&self) -> Error {
        Error::not_applied(ErrorKind::NotReady, self.storage.describe_wait()).retry_after_ms(500)
    }

    /// Returns the group that owns a slot according to the local slot table.
    ///
    /// # Errors
    /// `not-ready` if the node has no cluster metadata yet, or the slot has no owner.
    pub fn group_of(&self, slot: Slot) -> Result<GroupId> {
        self.with_metadata(|metadata| owner_of(metadata, slot))
    }

    pub(crate) fn with_metadata<T>(&self, look_up: impl FnOnce(&ClusterMetadata) -> Result<T>) -> Result<T> {
        self.metadata.with(look_up).unwrap_or_else(|| Err(self.no_metadata()))
    }

    /// Returns the group of these slots, or `None` if they are in several groups.
    pub(crate) fn group_of_keys(&self, slots: impl Iterator<Item = Slot>) -> Result<Option<GroupId>> {
        self.with_metadata(|metadata| common_group(metadata, slots))
    }

    /// Returns whether all these keys are known to be in one group.
    pub(crate) fn is_one_group<'k>(&self, keys: impl Iterator<Item = &'k Key>) -> bool {
        matches!(self.group_of_keys(keys.map(Key::slot)), Ok(Some(_)))
    }

    /// Waits briefly for a group's slot migration to finish.
    pub(crate) async fn await_move(&self, group: GroupId, deadline: Instant) -> Result<()> {
        if let Some(error) = moving(group, deadline) {
            return Err(error);
        }
        self.await_table().await;
        Ok(())
    }
}

pub(crate) fn attempt_of<T>(response: Forwarded<T>) -> Attempt<T> {
    match response {
        Ok(value) => Attempt::Finished(Ok(value)),
        Err(Declined::NotLeader(hint)) => Attempt::Redirect(hint),
        Err(Declined::Error(error)) => Attempt::Finished(Err(error)),
    }
}

/// Records in the request's trace how long a call to another node took. Only the longest call counts.
pub(crate) fn record_forwarded(started: Instant) {
    trace::record(|stats| stats.timings.forwarded = stats.timings.forwarded.max(started.elapsed()));
}

/// Returns when to stop waiting for a key that a transaction has locked, or for another precondition of a
/// request. This leaves time for the refusal to reach the sender, which would otherwise have to report an
/// unknown outcome.
pub(crate) fn wait_deadline(deadline: Instant) -> Instant {
    deadline - (left(deadline) / 4).min(KEY_WAIT_MARGIN_MAX)
}

pub(crate) fn too_large(group: GroupId, bytes: usize) -> Error {
    let detail =
        format!("the write has {bytes} bytes in one group, and the limit is {PROPOSAL_BYTES_MAX}; split it");
    Error::not_applied(ErrorKind::TooLarge, detail).group(group)
}

pub(crate) fn queue_full(group: GroupId) -> Error {
    Error::not_applied(ErrorKind::QueueFull, format!("too many requests are queued for group {group}"))
        .group(group)
        .retry_after_ms(NO_LEADER_RETRY_AFTER_MS)
}

fn no_leader(group: GroupId, last_seen: &str) -> Error {
    Error::not_applied(ErrorKind::NoLeader, format!("group {group} has no reachable leader: {last_seen}"))
        .group(group)
        .retry_after_ms(NO_LEADER_RETRY_AFTER_MS)
}

/// Returns the error for commands that were proposed but timed out or lost their leader.
pub(crate) fn unknown(group: GroupId, deadline: Instant, why: String) -> Error {
    let kind = if Instant::now() >= deadline { ErrorKind::Timeout } else { ErrorKind::NoLeader };
    Error::unknown(kind, format!("group {group} may or may not have applied this write: {why}"))
        .group(group)
        .retry_after_ms(NO_LEADER_RETRY_AFTER_MS)
}

/// Returns a `moving` error if there is no time left to retry a misrouted request, or else `None`.
pub(crate) fn moving(group: GroupId, deadline: Instant) -> Option<Error> {
    let detail = format!("the key's slot is migrating to or from group {group}; try again");
    let error = Error::not_applied(ErrorKind::Moving, detail).group(group);
    (Instant::now() + ROUTE_PAUSE >= deadline).then(|| error.retry_after_ms(NO_LEADER_RETRY_AFTER_MS))
}

/// Returns whether a request has met a slot migration or a removed group, and has time to be routed again.
pub(crate) fn should_reroute(error: &Error, deadline: Instant) -> bool {
    error.kind == ErrorKind::Moving && Instant::now() + ROUTE_PAUSE < deadline
}

pub(crate) fn owner_of(metadata: &ClusterMetadata, slot: Slot) -> Result<GroupId> {
    metadata
        .group_of(slot)
        .ok_or_else(|| Error::not_applied(ErrorKind::NotReady, format!("slot {slot} belongs to no group")))
}

/// Returns the group that owns all these slots, or `None` if they are in several groups.
pub(crate) fn common_group(
    metadata: &ClusterMetadata,
    slots: impl Iterator<Item = Slot>,
) -> Result<Option<GroupId>> {
    let mut groups = slots.map(|slot| owner_of(metadata, slot));
    let group = groups.next().ok_or_else(no_key)??;
    for other in groups {
        if other? != group {
            return Ok(None);
        }
    }
    Ok(Some(group))
}
