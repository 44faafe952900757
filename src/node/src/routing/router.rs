//! Finds the replica that answers for a key: this node's own or, over a peer connection, another node's.
//!
//! A request is sent again as long as it is certain that it was not proposed, and never after that. A request
//! that was not proposed before its deadline fails with `no-leader`, not applied.

use std::time::Duration;

use quorate_state::command::Replies;
use quorate_base::{GroupId, NodeId, mutant};
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout_at};
use tracing::Instrument as _;

use super::Requests;
use crate::txn::held_too_long;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_group::{Batch, Follower, Proof, ProposeError, ReadIndexError};
use quorate_common::limits::{NO_LEADER_RETRY_AFTER_MS, PROPOSAL_BYTES_MAX, READ_ATTEMPT_MAX, ROUTE_PAUSE};
use quorate_common::config::consistency::Consistency;
use crate::cluster::META_GROUP;
use crate::rpc;
use crate::rpc::{Declined, Forwarded, GroupAnswer, GroupRead, ToRead};
use quorate_common::trace;
use quorate_common::trace::TARGET;
use quorate_net::transport::{CallError, Lane};

/// The result of one attempt to carry out a request.
pub(crate) enum Attempt<T> {
    /// The request was carried out, or failed for good.
    Ended(Result<T>),
    /// The request was not proposed, because the node does not lead. Contains the leader, if the node knows
    /// another one.
    Elsewhere(Option<NodeId>),
    /// The request was not proposed: the node could not be asked, or a read got no answer that can be used.
    /// Contains the reason.
    Nobody(String),
}

impl Requests {
    /// Proposes commands of one group at its leader, wherever that is. Commands that are too large for any
    /// leader are refused here: no frame could hold them, which would look like a leader that cannot be
    /// reached.
    pub(crate) async fn write_group(
        &self,
        group: GroupId,
        batch: Batch,
        deadline: Instant,
    ) -> Result<Replies> {
        if batch.commands.len() > PROPOSAL_BYTES_MAX {
            return Err(too_large(group));
        }
        trace::note(|noted| noted.group = Some(group));
        let attempt = |node| self.try_write(node, group, &batch, deadline);
        let replies = self.until_done(group, deadline, attempt).await?;
        replies.plain().map_err(|error| Error::unknown(ErrorKind::Internal, error.to_string()).group(group))
    }

    /// Reads in one group: at its leader or, if the read is local, at any replica.
    pub(crate) async fn read_group(
        &self,
        read: GroupRead<impl ToRead>,
        deadline: Instant,
    ) -> Result<GroupAnswer> {
        let group = read.group;
        trace::note(|noted| noted.group = Some(group));
        if read.consistency == Consistency::Local
            && let Some(replica) = self.storage.replicas.get(group)
            && self.check_log(group).is_ok()
            && self.knows_its_slots(&replica)
        {
            let reached = self.monotonic.reached(group);
            let found = self.read_local(&replica, &read.query).await;
            if !found.answer.findings.lack_slots() && self.monotonic.show(group, reached, &found.answer) {
                return Ok(found);
            }
        }
        let attempt = |node| self.try_read(node, &read, deadline);
        self.until_done(group, deadline, attempt).await.map_err(Error::without_outcome)
    }

    /// Makes attempts at the node that seems to lead, until one ends the request or the deadline passes.
    pub(crate) async fn until_done<T, F: Future<Output = Attempt<T>> + Send>(
        &self,
        group: GroupId,
        deadline: Instant,
        attempt: impl Fn(NodeId) -> F,
    ) -> Result<T> {
        let mut tried = 0;
        loop {
            if self.doc().is_some_and(|doc| doc.removed_groups.contains(&group)) {
                return Err(
                    Error::not_applied(ErrorKind::Moving, format!("group {group} was removed")).group(group)
                );
            }
            let last_seen;
            let led_by = self.storage.replicas.get(group).and_then(|replica| replica.last_leader());
            match self.target(group, tried) {
                Some(node) => match attempt(node).await {
                    Attempt::Ended(result) => return result,
                    Attempt::Elsewhere(hint) => {
                        self.note_leader(group, hint.filter(|&hint| hint != node));
                        last_seen = format!("node {node} does not lead it");
                    }
                    Attempt::Nobody(why) => {
                        self.note_leader(group, None);
                        last_seen = format!("node {node}: {why}");
                    }
                },
                None => last_seen = "no leader is known".to_owned(),
            }
            tried += 1;
            if Instant::now() + ROUTE_PAUSE >= deadline {
                return Err(no_leader(group, &last_seen));
            }
            // The first hints are followed at once. After that there are pauses, so that two nodes that name
            // each other as leader are not asked in a tight loop.
            if tried > 2 || self.living_leader(group).is_none() {
                self.pause_for_leader(group, led_by).await;
            }
        }
    }

    /// Waits a moment, or until this node's replica knows another leader than `before`.
    async fn pause_for_leader(&self, group: GroupId, before: Option<NodeId>) {
        let pause = tokio::time::sleep(ROUTE_PAUSE);
        match self.storage.replicas.get(group) {
            Some(replica) => tokio::select! {
                () = pause => {}
                () = replica.leader_but(before) => {}
            },
            None => pause.await,
        }
    }

    /// Returns the node to ask: the leader if one is known, or else any replica in turn. If this node's own
    /// replica followed a leader until a moment ago, returns `None`, because that replica learns of the next
    /// leader first.
    fn target(&self, group: GroupId, tried: usize) -> Option<NodeId> {
        let hears = || self.storage.replicas.get(group).is_some_and(|replica| replica.leader().is_some());
        self.presumed_leader(group).or_else(|| if hears() { None } else { self.nth_replica(group, tried) })
    }

    /// Returns another node that may hold the group or know its leader, a different one for each attempt.
    fn nth_replica(&self, group: GroupId, tried: usize) -> Option<NodeId> {
        let nodes: Vec<NodeId> = match (self.doc(), group) {
            (Some(doc), META_GROUP) => doc.nodes.keys().copied().collect(),
            (Some(doc), _) => doc.groups.get(&group)?.iter().copied().collect(),
            (None, _) => {
                self.storage.identity.lock().identity.cluster.as_ref()?.peers.keys().copied().collect()
            }
        };
        let may_answer = |node: &NodeId| *node != self.id && !self.is_quiet(*node);
        let others: Vec<NodeId> = nodes.into_iter().filter(may_answer).collect();
        others.get(tried % others.len().max(1)).copied()
    }

    async fn try_write(
        &self,
        node: NodeId,
        group: GroupId,
        batch: &Batch,
        deadline: Instant,
    ) -> Attempt<Replies> {
        tracing::debug!(target: TARGET, group, node, commands = batch.count, "route");
        if node == self.id {
            return attempt_of(self.propose_here(group, batch.clone(), deadline).await);
        }
        let began = Instant::now();
        let result = self.forwarder.write(node, group, batch.clone(), deadline).await;
        note_forwarded(began);
        match result {
            Ok(answer) => attempt_of(answer),
            Err(CallError::Lost(why)) => ended(unknown(group, deadline, format!("node {node}: {why}"))),
            Err(CallError::NotSent(why) | CallError::Refused(why)) => Attempt::Nobody(why),
        }
    }

    async fn try_read(
        &self,
        node: NodeId,
        read: &GroupRead<impl ToRead>,
        deadline: Instant,
    ) -> Attempt<GroupAnswer> {
        let reached = self.monotonic.reached(read.group);
        match self.try_any_read(node, read, deadline).await {
            Attempt::Ended(Ok(found))
                if read.consistency == Consistency::Local
                    && !self.monotonic.show(read.group, reached, &found.answer) =>
            {
                Attempt::Nobody("its replica is behind what this node has shown".into())
            }
            other => other,
        }
    }

    async fn try_any_read(
        &self,
        node: NodeId,
        read: &GroupRead<impl ToRead>,
        deadline: Instant,
    ) -> Attempt<GroupAnswer> {
        // A read without an answer may be sent again, so no single attempt takes all the time that is left.
        let deadline = deadline.min(Instant::now() + READ_ATTEMPT_MAX);
        tracing::debug!(target: TARGET, group = read.group, node, "route");
        if node == self.id {
            return attempt_of(self.read_here(read, deadline).await);
        }
        let follower = self.follows(node, read.group, read.consistency).await;
        let read = GroupRead { follower, timeout_ms: millis_until(deadline), ..read.clone() };
        let body = rpc::put_read(&read, trace::traced().as_deref());
        let began = Instant::now();
        let answer = self.transport.call(node, Lane::Control, rpc::READ, body, left(deadline)).await;
        note_forwarded(began);
        // A read changes nothing, so another node may be asked if there is no answer.
        match answer.map(|answer| rpc::forwarded(answer, rpc::answer)) {
            Ok(Ok(answer)) => attempt_of(answer),
            Ok(Err(error)) => Attempt::Nobody(error.to_string()),
            Err(error) => Attempt::Nobody(error.to_string()),
        }
    }

    /// Proposes commands at this node's own replica.
    pub(crate) async fn propose_here(
        &self,
        group: GroupId,
        batch: Batch,
        deadline: Instant,
    ) -> Forwarded<Replies> {
        let Some(replica) = self.storage.replicas.get(group) else { return Err(Declined::NotLeader(None)) };
        self.admit_write(&replica, &batch)?;
        if timeout_at(deadline, replica.await_held_keys(&batch)).await.is_err() {
            return Err(Declined::Error(held_too_long().group(group)));
        }
        let span = tracing::debug_span!(target: TARGET, "propose", group, commands = batch.count);
        match timeout_at(deadline, replica.propose(batch).instrument(span)).await {
            Ok(Ok(replies)) => Ok(replies),
            Ok(Err(error)) => {
                self.storage.check_disk.notify_one();
                Err(declined(group, deadline, error))
            }
            Err(_) => Err(Declined::Error(unknown(group, deadline, "not applied in time".into()))),
        }
    }

    /// Returns this node's replica as a follower, if it follows the leader to which a linearizable read goes.
    /// The leader may then answer without asking other voters.
    async fn follows(&self, leader: NodeId, group: GroupId, consistency: Consistency) -> Option<Follower> {
        let replica =
            self.storage.replicas.get(group).filter(|_| consistency == Consistency::Linearizable)?;
        replica.follows(leader).await
    }

    /// Reads at this node's own replica. It must lead, unless the read is local.
    pub(crate) async fn read_here(
        &self,
        read: &GroupRead<impl ToRead>,
        deadline: Instant,
    ) -> Forwarded<GroupAnswer> {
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
        let reading = replica.read(&read.query, proof(read.consistency, read.follower));
        let span = tracing::debug_span!(target: TARGET, "read", group = read.group);
        let answer = confirmed(read.group, timeout_at(deadline, reading.instrument(span)).await)?;
        Ok(GroupAnswer { answer, staleness_ms: None })
    }
}

/// Returns how a leader has to prove that it leads. `follower` is the node that forwarded the read, if one
/// did.
pub(super) fn proof(consistency: Consistency, follower: Option<Follower>) -> Proof {
    if consistency == Consistency::Lease {
        return Proof::Lease;
    }
    follower.map_or(Proof::Quorum, Proof::Follower)
}

pub(crate) fn attempt_of<T>(answer: Forwarded<T>) -> Attempt<T> {
    match answer {
        Ok(value) => Attempt::Ended(Ok(value)),
        Err(Declined::NotLeader(hint)) => Attempt::Elsewhere(hint),
        Err(Declined::Error(error)) => ended(error),
    }
}

/// Returns the answer to a read at a leader. If the leadership could not be confirmed, another node may be
/// asked.
fn confirmed<T>(group: GroupId, read: Result<Result<T, ReadIndexError>, Elapsed>) -> Forwarded<T> {
    match read {
        Ok(Ok(found)) => Ok(found),
        Ok(Err(ReadIndexError::NotLeader(hint))) => Err(Declined::NotLeader(hint)),
        Ok(Err(ReadIndexError::QueueFull)) => Err(Declined::Error(queue_full(group))),
        Ok(Err(ReadIndexError::NoQuorum(_))) | Err(_) => Err(Declined::NotLeader(None)),
    }
}

fn ended<T>(error: Error) -> Attempt<T> {
    if mutant!(RetryProposed) && error.outcome == Some(quorate_util::outcome::Outcome::Unknown) {
        return Attempt::Nobody(error.detail);
    }
    Attempt::Ended(Err(error))
}

/// Notes how long another node took to answer.
fn note_forwarded(began: Instant) {
    trace::note(|noted| noted.times.forwarded = noted.times.forwarded.max(began.elapsed()));
}

pub(crate) fn left(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

pub(crate) fn millis_until(deadline: Instant) -> u64 {
    left(deadline).as_millis() as u64
}

fn declined(group: GroupId, deadline: Instant, error: ProposeError) -> Declined {
    match error {
        ProposeError::NotLeader(hint) => Declined::NotLeader(hint),
        ProposeError::QueueFull => Declined::Error(queue_full(group)),
        ProposeError::TooLarge => Declined::Error(too_large(group)),
        ProposeError::Malformed(error) => {
            Declined::Error(Error::not_applied(ErrorKind::BadRequest, error.to_string()).group(group))
        }
        ProposeError::Unknown(why) => Declined::Error(unknown(group, deadline, why)),
    }
}

fn too_large(group: GroupId) -> Error {
    Error::not_applied(ErrorKind::TooLarge, "the writes of one group are too large together").group(group)
}

fn queue_full(group: GroupId) -> Error {
    Error::not_applied(ErrorKind::QueueFull, format!("too much waits for group {group}"))
        .group(group)
        .retry_after_ms(NO_LEADER_RETRY_AFTER_MS)
}

fn no_leader(group: GroupId, last_seen: &str) -> Error {
    Error::not_applied(
        ErrorKind::NoLeader,
        format!("group {group} has no leader that could be asked: {last_seen}"),
    )
    .group(group)
    .retry_after_ms(NO_LEADER_RETRY_AFTER_MS)
}

/// Returns the error for commands that were proposed and got no answer: the time was over, or their leader
/// was lost.
fn unknown(group: GroupId, deadline: Instant, why: String) -> Error {
    let kind = if Instant::now() >= deadline { ErrorKind::Timeout } else { ErrorKind::NoLeader };
    Error::unknown(kind, format!("group {group} may or may not have applied this: {why}"))
        .group(group)
        .retry_after_ms(NO_LEADER_RETRY_AFTER_MS)
}

/// Returns `moving` if there is no time left to ask another group for a slot that this one does not own; `None` if there is.
pub(crate) fn moving(group: GroupId, deadline: Instant) -> Option<Error> {
    let detail = format!("group {group} does not own the key's slot yet or any more");
    let error = Error::not_applied(ErrorKind::Moving, detail).group(group);
    (Instant::now() + ROUTE_PAUSE >= deadline).then(|| error.retry_after_ms(NO_LEADER_RETRY_AFTER_MS))
}

/// Returns whether a request met an outdated slot table, and there is time to try it again.
pub(crate) fn is_again(error: &Error, deadline: Instant) -> bool {
    error.kind == ErrorKind::Moving && Instant::now() + ROUTE_PAUSE < deadline
}

#[cfg(test)]
mod tests;
