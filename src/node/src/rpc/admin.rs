//! Sends rare questions to one node, or to the leader of a group.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use quorate_base::{GroupId, NodeId};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::metadata::META_GROUP;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_util::outcome::Outcome;
use quorate_group::ChangeError;
use quorate_common::limits::{ROUTE_PAUSE, TXNS_PAUSE_MAX};
use crate::Cluster;
use crate::rpc;
use crate::rpc::{Ask, JsonAnswer};
use crate::rpc::server::deadline;
use quorate_util::random;
use quorate_net::transport::{CallError, Lane};
use quorate_common::api_types::GroupView;

impl Cluster {
    /// Sends a rare question to a node and returns its answer.
    pub(crate) async fn ask<T: DeserializeOwned>(
        self: &Arc<Self>,
        node: NodeId,
        ask: &Ask,
        timeout: Duration,
    ) -> Result<T> {
        let answered: JsonAnswer = if node == self.id {
            self.clone().answer(ask.clone()).await
        } else {
            let call = self.transport.call(node, Lane::Control, rpc::ASK, rpc::json(ask), timeout).await;
            let answer = call.map_err(|error| unreachable_node(node, &error))?;
            rpc::from_json(&answer).map_err(|e| Error::unknown(ErrorKind::Internal, e.to_string()))?
        };
        let value = answered?;
        serde_json::from_value(value).map_err(|error| Error::unknown(ErrorKind::Internal, error.to_string()))
    }

    /// Sends a rare question to the leader of a group. Follows hints until a node answers or the deadline
    /// passes.
    pub(crate) async fn ask_leader<T: DeserializeOwned>(
        self: &Arc<Self>,
        group: GroupId,
        ask: &Ask,
        deadline: Instant,
    ) -> Result<T> {
        loop {
            let answer = match self.leader_for_ask(group) {
                Some(node) => self.ask(node, ask, deadline.saturating_duration_since(Instant::now())).await,
                None => Err(Error::not_applied(ErrorKind::NoLeader, format!("group {group} has no leader"))),
            };
            match answer {
                Err(error) if may_ask_again(&error) && Instant::now() + ROUTE_PAUSE < deadline => {
                    self.requests.note_leader(group, error.leader);
                    tokio::time::sleep(ROUTE_PAUSE).await;
                }
                other => return other.map_err(|error| error.group(group)),
            }
        }
    }

    fn leader_for_ask(&self, group: GroupId) -> Option<NodeId> {
        self.requests.presumed_leader(group).or_else(|| self.any_replica(group))
    }

    fn last_known_peers(&self) -> Vec<NodeId> {
        let file = self.storage.identity.lock();
        file.identity.cluster.iter().flat_map(|cluster| cluster.peers.keys().copied()).collect()
    }

    fn any_replica(&self, group: GroupId) -> Option<NodeId> {
        let replicas = match (self.doc(), group) {
            (Some(doc), META_GROUP) => doc.nodes.keys().copied().collect::<Vec<_>>(),
            (Some(doc), _) => doc.groups.get(&group)?.iter().copied().collect(),
            // A node that restarts has no document until a leader tells it what is committed. A removed node
            // gets no message from any leader, and has to ask whether it is still a member.
            (None, META_GROUP) => self.last_known_peers(),
            (None, _) => return None,
        };
        let replicas: Vec<NodeId> =
            replicas.into_iter().filter(|&node| !self.requests.is_quiet(node)).collect();
        replicas.get(random::below(replicas.len())).copied()
    }

    /// Answers a rare question. The future is boxed, because an answer may need further questions.
    pub(crate) fn answer(self: Arc<Self>, ask: Ask) -> BoxFuture<'static, JsonAnswer> {
        self.answer_unboxed(ask).boxed()
    }

    async fn answer_unboxed(self: Arc<Self>, ask: Ask) -> JsonAnswer {
        match ask {
            Ask::Node => json_answer(&self.own_view()),
            Ask::Whereabouts(of_asker) => json_answer(&self.answer_whereabouts(&of_asker)),
            Ask::Reads { group, news } => {
                self.storage.replica(group)?.hear_reads(news);
                json_answer(&())
            }
            Ask::Heat { group, part } => json_answer(&self.storage.replica(group)?.join_heat(&part)),
            Ask::Parts { group, keys, waited_ms, tried_ms } => {
                self.await_for_other(group, keys, [waited_ms, tried_ms]).await;
                json_answer(&())
            }
            Ask::PauseTxns { ms } => {
                self.requests.pause_txns(Duration::from_millis(ms).min(TXNS_PAUSE_MAX));
                json_answer(&())
            }
            Ask::Cut { group, id, known } => json_answer(&self.cut_here(group, id, known).await?),
            Ask::AloneSince { group, version } => json_answer(&self.is_alone_since(group, version).await?),
            Ask::ForgetCut { id } => {
                self.storage.cuts.forget(id);
                json_answer(&())
            }
            Ask::History => json_answer(&self.own_history()),
            Ask::Led => json_answer(&self.led_groups()),
            Ask::Group { group, digest } => json_answer(&self.storage.replica(group)?.view(digest)),
            Ask::GroupAtLeader { group } => json_answer(&self.group_view(group, false).await?),
            Ask::LedGroup { group, digest } => json_answer(&self.led_view(group, digest)?),
            Ask::Change { group, change, reason } => {
                json_answer(&self.change_here(group, change, reason).await?)
            }
            Ask::GiveSlots { group, to, slots } => json_answer(&self.give_slots(group, to, &slots).await?),
            Ask::Rebalance => json_answer(&self.rebalance_view().await?),
            Ask::Transfer { group, to, timeout_ms } => {
                self.check_heir(group, to).await?;
                let moved = self.storage.replica(group)?.transfer_to(to, deadline(timeout_ms)).await;
                json_answer(&moved.map_err(|error| crate::membership::change_error(group, error))?)
            }
            Ask::Snapshot { group, timeout_ms } => {
                let replica = self.storage.replica(group)?;
                let (began, map_bytes) = (Instant::now(), replica.map().read().bytes());
                let taken = replica.snapshot(deadline(timeout_ms)).await;
                let last = taken.map_err(|error| crate::membership::change_error(group, error))?;
                self.storage.snapshots.succeeded(group, began.elapsed(), map_bytes);
                json_answer(&last)
            }
            Ask::RemoveMember { node } => json_answer(&self.remove_member(node).await?),
            Ask::Excludes { group, node } => {
                let excludes = self.storage.replica(group)?.excludes(node).await;
                json_answer(&excludes.map_err(|error| crate::membership::change_error(group, error))?)
            }
            Ask::Retire { group } => {
                self.retire(group).await;
                json_answer(&())
            }
        }
    }

    /// Returns the state of a group that this node leads.
    fn led_view(&self, group: GroupId, digest: bool) -> Result<GroupView> {
        let replica = self.storage.replica(group)?;
        if !replica.leads() {
            return Err(crate::membership::change_error(group, ChangeError::NotLeader(replica.leader())));
        }
        Ok(replica.view(digest))
    }
}

/// Returns whether the question may be sent again, to another node. It may if the node that was asked does not lead, or has no
/// replica or a damaged one, and the question certainly had no effect.
fn may_ask_again(error: &Error) -> bool {
    let does_not_lead =
        matches!(error.kind, ErrorKind::NoLeader | ErrorKind::UnknownGroup | ErrorKind::NotReady);
    does_not_lead && error.outcome == Some(Outcome::NotApplied)
}

fn unreachable_node(node: NodeId, error: &CallError) -> Error {
    let detail = format!("node {node}: {error}");
    match error {
        CallError::Lost(_) => Error::unknown(ErrorKind::NoLeader, detail),
        CallError::NotSent(_) | CallError::Refused(_) => Error::not_applied(ErrorKind::NoLeader, detail),
    }
}

pub(crate) fn json_answer<T: Serialize>(value: &T) -> JsonAnswer {
    serde_json::to_value(value).map_err(|error| Error::unknown(ErrorKind::Internal, error.to_string()))
}
