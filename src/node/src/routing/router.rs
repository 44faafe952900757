//! Routes a request to the local or remote replica that can serve it.
//!
//! A request is retried here only while it is certain that it was not proposed. One that is not proposed before
//! its deadline fails with `no-leader`, not applied. `proposal` handles the writes whose outcome is unknown.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_base::limits::HEAVY_STRING_BYTES;
use quorate_base::{GroupId, NodeId, blocking};
use quorate_common::config::read_consistency::Consistency;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_common::trace;
use quorate_common::trace::TARGET;
use quorate_group::{Batch, Contended, Group, LeadershipProof, ProposeError, ReadIndexError};
use quorate_net::limits::PROPOSAL_BYTES_MAX;
use quorate_net::transport::CallError;
use quorate_state::command::{Rejection, Replies, Reply, replies};
use tokio::time::{Instant, timeout, timeout_at};
use tracing::Instrument as _;

use super::Requests;
use super::large_command::staged_batch;
use crate::deadline::{left, millis_until};
use crate::limits::{
    KEY_WAIT_MARGIN_MAX, LEADER_CHECK_INTERVAL, NO_LEADER_RETRY_AFTER_MS, READ_ATTEMPT_MAX,
    REQUEST_ROUND_TRIPS, ROUTE_PAUSE,
};
use crate::metadata::META_GROUP;
use crate::rpc;
use crate::rpc::{Declined, Forwarded, GroupRead, GroupResponse, ToRead};
use crate::txn::contention_timeout;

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

impl Requests {
    /// Extends the timeout of one step of a request by the time that the step may spend on the slowest working link.
    pub(crate) fn with_round_trips(&self, timeout: Duration) -> Duration {
        timeout + REQUEST_ROUND_TRIPS * self.storage.transport.longest_round_trip()
    }

    /// Reads in one group: from the local replica if possible, and otherwise at the leader or, if the read is local, at
    /// any replica.
    pub async fn read_group(&self, read: GroupRead<impl ToRead>, deadline: Instant) -> Result<GroupResponse> {
        let group = read.group;
        trace::record(|stats| stats.group = Some(group));
        if let Some(replica) = self.storage.replicas.get(group) {
            let found = if read.consistency == Consistency::Local {
                self.read_monotonic(&replica, &read).await
            } else if self.admit_leading(&replica).is_ok() {
                tracing::debug!(target: TARGET, group, node = self.id, "route");
                let reading = replica.reads().read(&read.query, proof(read.consistency), deadline).await;
                reading.ok().map(|reading| GroupResponse { reading, staleness_ms: None })
            } else if self.is_removed(group) {
                None
            } else {
                self.read_as_follower(&replica, &read, deadline).await
            };
            if let Some(found) = found {
                return Ok(found);
            }
        }
        let has_timed_out = AtomicBool::new(false);
        let attempt = |node| self.try_read(node, &read, &has_timed_out, deadline);
        // Boxing keeps the state of the retries out of the future of every read.
        Box::pin(self.until_done(group, deadline, attempt)).await.map_err(Error::without_outcome)
    }

    /// Executes a local read, unless the replica is older than an earlier read through this node.
    async fn read_monotonic(
        &self,
        replica: &Arc<Group>,
        read: &GroupRead<impl ToRead>,
    ) -> Option<GroupResponse> {
        if self.check_log(read.group).is_err() || !self.knows_its_slots(replica) {
            return None;
        }
        let reached = self.monotonic.reached(read.group);
        let found = self.read_local(replica, &read.query).await;
        let is_admitted =
            !found.reading.output.is_not_owner() && self.monotonic.admit(read.group, reached, &found.reading);
        is_admitted.then_some(found)
    }

    pub(super) fn local_leader(&self, group: GroupId) -> Option<Arc<Group>> {
        self.storage.replicas.get(group).filter(|replica| self.admit_leading(replica).is_ok())
    }

    fn is_removed(&self, group: GroupId) -> bool {
        self.metadata.with(|metadata| metadata.removed_groups.contains(&group)) == Some(true)
    }

    /// Retries at the probable leader until an attempt finishes or the deadline passes.
    pub(crate) async fn until_done<T, F: Future<Output = Attempt<T>> + Send>(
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
            match self.target(group, tried) {
                Some(node) => match attempt(node).await {
                    Attempt::Finished(result) => return result,
                    Attempt::Redirect(hint) => {
                        self.cache_leader(group, hint.filter(|&hint| hint != node));
                        last_seen = format!("node {node} is not the leader");
                    }
                    Attempt::Unavailable(why) => {
                        self.cache_leader(group, None);
                        last_seen = format!("node {node}: {why}");
                    }
                },
                None => last_seen = "no leader is known".to_owned(),
            }
            tried += 1;
            if Instant::now() + ROUTE_PAUSE >= deadline {
                return Err(no_leader(group, &last_seen));
            }
            // Follow the first hints immediately, then back off, in case two nodes redirect to each other.
            if tried > 2 || self.living_leader(group).is_none() {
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

    /// Returns the node to try: the probable leader, or else the replicas in rotation. Returns `None` if the
    /// local replica still follows an unresponsive leader, because it will be the first to learn of the next
    /// one.
    fn target(&self, group: GroupId, tried: usize) -> Option<NodeId> {
        let has_leader =
            || self.storage.replicas.get(group).is_some_and(|replica| replica.status().leader().is_some());
        self.presumed_leader(group)
            .or_else(|| if has_leader() { None } else { self.nth_replica(group, tried) })
    }

    /// Returns another node that may hold the group or know its leader, a different one for each attempt.
    fn nth_replica(&self, group: GroupId, tried: usize) -> Option<NodeId> {
        let nodes: Vec<NodeId> = match (self.metadata(), group) {
            (Some(metadata), META_GROUP) => metadata.nodes.keys().copied().collect(),
            (Some(metadata), _) => metadata.groups.get(&group)?.iter().copied().collect(),
            (None, _) => {
                self.storage.identity.lock().identity.cluster.as_ref()?.peers.keys().copied().collect()
            }
        };
        let is_candidate = |node: &NodeId| *node != self.id && !self.is_unresponsive(*node);
        let others: Vec<NodeId> = nodes.into_iter().filter(is_candidate).collect();
        others.get(tried % others.len().max(1)).copied()
    }

    /// Sends a batch to one node. A paused or isolated leader may not respond before the deadline, so the attempt ends
    /// with an unknown outcome as soon as another leader is known. Without a local replica, this node only learns of
    /// one by trying the other replicas, so the attempt also ends when the node fails.
    pub async fn try_write(
        &self,
        node: NodeId,
        group: GroupId,
        batch: &Batch,
        deadline: Instant,
    ) -> Attempt<Replies> {
        let mut attempt = pin!(self.send_write(node, group, batch, deadline));
        loop {
            if let Ok(attempt) = timeout(LEADER_CHECK_INTERVAL, &mut attempt).await {
                return attempt;
            }
            let is_replaced = self.presumed_leader(group).is_some_and(|leader| leader != node);
            if is_replaced || (self.storage.replicas.get(group).is_none() && self.has_failed(node)) {
                return Attempt::Finished(Err(unknown(
                    group,
                    deadline,
                    format!("node {node} failed or lost the leadership"),
                )));
            }
        }
    }

    async fn send_write(
        &self,
        node: NodeId,
        group: GroupId,
        batch: &Batch,
        deadline: Instant,
    ) -> Attempt<Replies> {
        tracing::debug!(target: TARGET, group, node, commands = batch.count, "route");
        if node == self.id {
            let requests = batch.request_starts.len() + 1;
            return attempt_of(self.propose_local(group, batch.clone(), requests, deadline).await);
        }
        let started = Instant::now();
        let body = rpc::put_write(group, millis_until(deadline), batch, trace::current_trace().as_deref());
        let response = self.transport.call_unordered(node, rpc::WRITE, body, left(deadline)).await;
        record_forwarded(started);
        let why = match response.map(|response| rpc::forwarded(response, replies)) {
            Ok(Ok(Ok(Replies { replies, .. }))) if replies.len() != batch.count as usize => {
                format!("the response has {} replies for {} commands", replies.len(), batch.count)
            }
            Ok(Ok(response)) => return attempt_of(response),
            Ok(Err(error)) => format!("malformed response: {error}"),
            Err(CallError::Lost(why)) => why,
            Err(CallError::NotSent(why) | CallError::Refused(why)) => return Attempt::Unavailable(why),
        };
        Attempt::Finished(Err(unknown(group, deadline, format!("node {node}: {why}"))))
    }

    async fn try_read(
        &self,
        node: NodeId,
        read: &GroupRead<impl ToRead>,
        has_timed_out: &AtomicBool,
        deadline: Instant,
    ) -> Attempt<GroupResponse> {
        let reached = self.monotonic.reached(read.group);
        match self.try_any_read(node, read, has_timed_out, deadline).await {
            Attempt::Finished(Ok(found))
                if read.consistency == Consistency::Local
                    && !self.monotonic.admit(read.group, reached, &found.reading) =>
            {
                Attempt::Unavailable("its replica is older than an earlier read through this node".into())
            }
            other => other,
        }
    }

    async fn try_any_read(
        &self,
        node: NodeId,
        read: &GroupRead<impl ToRead>,
        has_timed_out: &AtomicBool,
        deadline: Instant,
    ) -> Attempt<GroupResponse> {
        // Reads are safe to retry, so limit each attempt instead of spending the entire deadline on one.
        let attempt_deadline = deadline.min(Instant::now() + self.with_round_trips(READ_ATTEMPT_MAX));
        tracing::debug!(target: TARGET, group = read.group, node, "route");
        if node == self.id {
            return attempt_of(self.read_from_replica(read, attempt_deadline).await);
        }
        let read = GroupRead { timeout_ms: millis_until(attempt_deadline), ..read.clone() };
        let body = rpc::put_read(&read, trace::current_trace().as_deref());
        let started = Instant::now();
        let mut call = pin!(self.call_unless_failed(node, rpc::READ, body, left(deadline)));
        let mut wait = left(attempt_deadline);
        let response = loop {
            if let Ok(response) = timeout(wait, &mut call).await {
                break response;
            }
            // The first timeout may be a lost response. After that, a responsive leader is probably still executing a
            // heavy read or sending a large value, which another retry would only start again.
            let is_first_timeout = !has_timed_out.swap(true, Ordering::Relaxed);
            let is_replaced = self.presumed_leader(read.group).is_some_and(|leader| leader != node);
            if is_first_timeout || is_replaced || self.is_unresponsive(node) {
                break Err(CallError::Lost("no response in time".into()));
            }
            wait = LEADER_CHECK_INTERVAL;
        };
        record_forwarded(started);
        // Decoding a collection copies it.
        let is_large = response.as_ref().is_ok_and(|response| response.len() > HEAVY_STRING_BYTES);
        let decode = move || response.map(|response| rpc::forwarded(response, rpc::response));
        // Reads have no side effects, so any failure can be retried on another node.
        match blocking::compute_if(is_large, decode).await {
            Ok(Ok(response)) => attempt_of(response),
            Ok(Err(error)) => Attempt::Unavailable(error.to_string()),
            Err(error) => Attempt::Unavailable(error.to_string()),
        }
    }

    /// Proposes a batch to the local replica. The group commit expects `requests` more once it is applied.
    pub(super) async fn propose_local(
        &self,
        group: GroupId,
        batch: Batch,
        requests: usize,
        deadline: Instant,
    ) -> Forwarded<Replies> {
        let Some(replica) = self.storage.replicas.get(group) else { return Err(Declined::NotLeader(None)) };
        self.admit_write(&replica, &batch)?;
        let staged = staged_batch(&replica, &batch);
        let executed = staged.as_ref().unwrap_or(&batch);
        if let Some(detail) = replica.quotas().refusal(executed) {
            return Err(Declined::Error(Error::not_applied(ErrorKind::QuotaExceeded, detail).group(group)));
        }
        let waiting = replica.latches().await_keys(executed);
        let _tickets = match timeout_at(wait_deadline(deadline), waiting).await {
            Ok(Ok(tickets)) => tickets,
            Ok(Err(Contended::WouldDeadlock)) => {
                let replies = vec![Reply::Rejected(Rejection::Locked); batch.count as usize];
                return Ok(Replies { time_ms: replica.now_ms(), replies });
            }
            Ok(Err(Contended::QueueFull)) => return Err(Declined::Error(queue_full(group))),
            // The sender of a joined batch resends its writes separately.
            Ok(Err(Contended::Joined)) | Err(_) => {
                return Err(Declined::Error(contention_timeout().group(group)));
            }
        };
        let span = tracing::debug_span!(target: TARGET, "propose", group, commands = batch.count);
        let bytes = batch.commands.len();
        let _round = self.group_commit.join(requests);
        match timeout_at(deadline, replica.propose(batch).instrument(span)).await {
            Ok(Ok(replies)) => Ok(replies),
            Ok(Err(error)) => {
                self.storage.check_disk.notify_one();
                Err(declined(group, bytes, deadline, error))
            }
            Err(_) => Err(Declined::Error(unknown(
                group,
                deadline,
                "timed out waiting for it to be committed \
                and applied"
                    .into(),
            ))),
        }
    }

    /// Reads from the local replica, which must be the leader unless the consistency is `local`.
    pub(crate) async fn read_from_replica(
        &self,
        read: &GroupRead<impl ToRead>,
        deadline: Instant,
    ) -> Forwarded<GroupResponse> {
        let Some(replica) = self.storage.replicas.get(read.group) else {
            return Err(Declined::NotLeader(None));
        };
        if read.consistency == Consistency::Local {
            self.check_log(read.group)?;
            if !self.knows_its_slots(&replica) {
                return Err(Declined::NotLeader(None));
            }
            return Ok(self.read_local(&replica, &read.query).await);
        }
        self.admit_leading(&replica)?;
        let reading = replica.reads().read(&read.query, proof(read.consistency), deadline);
        let span = tracing::debug_span!(target: TARGET, "read", group = read.group);
        let reading = confirmed(read.group, reading.instrument(span).await)?;
        Ok(GroupResponse { reading, staleness_ms: None })
    }
}

/// Returns how the leader must confirm its leadership for a read that it executes itself.
fn proof(consistency: Consistency) -> LeadershipProof {
    if consistency == Consistency::Lease { LeadershipProof::Lease } else { LeadershipProof::Quorum }
}

pub(crate) fn attempt_of<T>(response: Forwarded<T>) -> Attempt<T> {
    match response {
        Ok(value) => Attempt::Finished(Ok(value)),
        Err(Declined::NotLeader(hint)) => Attempt::Redirect(hint),
        Err(Declined::Error(error)) => Attempt::Finished(Err(error)),
    }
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

fn record_forwarded(started: Instant) {
    trace::record(|stats| stats.timings.forwarded = stats.timings.forwarded.max(started.elapsed()));
}

/// Returns when to stop waiting for a key. This leaves time for the refusal to reach the sender, which would otherwise
/// have to report an unknown outcome.
pub(super) fn wait_deadline(deadline: Instant) -> Instant {
    deadline - (left(deadline) / 4).min(KEY_WAIT_MARGIN_MAX)
}

fn declined(group: GroupId, bytes: usize, deadline: Instant, error: ProposeError) -> Declined {
    match error {
        ProposeError::NotLeader(hint) => Declined::NotLeader(hint),
        ProposeError::QueueFull => Declined::Error(queue_full(group)),
        ProposeError::TooLarge => Declined::Error(too_large(group, bytes)),
        ProposeError::Malformed(error) => {
            Declined::Error(Error::not_applied(ErrorKind::BadRequest, error.to_string()).group(group))
        }
        ProposeError::Unknown(why) => Declined::Error(unknown(group, deadline, why)),
    }
}

pub(super) fn too_large(group: GroupId, bytes: usize) -> Error {
    let detail =
        format!("the write has {bytes} bytes in one group, and the limit is {PROPOSAL_BYTES_MAX}; split it");
    Error::not_applied(ErrorKind::TooLarge, detail).group(group)
}

pub(super) fn queue_full(group: GroupId) -> Error {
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
pub(super) fn unknown(group: GroupId, deadline: Instant, why: String) -> Error {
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

pub(crate) fn should_reroute(error: &Error, deadline: Instant) -> bool {
    error.kind == ErrorKind::Moving && Instant::now() + ROUTE_PAUSE < deadline
}

#[cfg(test)]
mod tests;
