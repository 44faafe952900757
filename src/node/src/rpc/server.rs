//! Answers the requests of peers. Each one goes to the part of the node that serves it.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use quorate_base::GroupId;
use quorate_base::codec::{DecodeError, Decoder, put_u64};
use tokio::time::Instant;
use tracing::{Instrument as _, Span};

use crate::NodeParts;
use crate::backup::{put_page, wanted};
use crate::cluster::Cluster;
use crate::rpc;
use super::{Applicant, Declined, Forwarded};
use quorate_group::{NeedsSnapshot, ReadIndexError, receive_keepalive};
use quorate_group::replication::wire;
use quorate_common::limits::REQUEST_TIMEOUT_MAX;
use quorate_common::trace::Traced;
use quorate_net::transport::{AnswerSender, From, Handler, Service};

/// Passes the requests of peers to the node, as long as the node exists.
pub(crate) struct PeerHandler(pub(crate) Weak<NodeParts>);

impl Handler for PeerHandler {
    fn handle(&self, from: From, service: Service, body: Bytes, answer: AnswerSender) {
        let Some(parts) = self.0.upgrade() else { return };
        if let Err(error) = parts.serve_peer(from, service, body, answer) {
            tracing::warn!(peer = from.node, service, %error, "malformed message");
        }
    }
}

impl NodeParts {
    fn serve_peer(
        &self,
        from: From,
        service: Service,
        body: Bytes,
        answer: AnswerSender,
    ) -> Result<(), DecodeError> {
        let cluster = &self.cluster;
        match service {
            rpc::PROBE => answer.send(rpc::json(&cluster.probed(&rpc::from_json::<Applicant>(&body)?))),
            rpc::PREPARE => answer.send(rpc::json(&cluster.promise_to(rpc::from_json(&body)?))),
            rpc::FOUND => self.answer_json(answer, rpc::from_json(&body)?, Cluster::founded_by_other),
            rpc::JOIN => self.answer_json(answer, rpc::from_json(&body)?, Cluster::let_in),
            // Everything else is for members of this node's cluster only.
            _ if !from.member => tracing::debug!(peer = from.node, service, "call of a stranger ignored"),
            service if wire::is_raft(service) => self.serve_raft(service, body, answer)?,
            rpc::WRITE => self.serve_write(from, body, answer)?,
            rpc::READ => self.serve_read(from, body, answer)?,
            rpc::READ_INDEX => self.serve_read_index(wire::decode(body, Decoder::u32)?, answer),
            wire::KEEPALIVE => {
                let group = |group| self.storage.replicas.get(group);
                answer.send(receive_keepalive(from.node, body, group)?);
            }
            rpc::SNAPSHOT_WANTED => self.storage.serve_wanted(from, body, answer)?,
            rpc::CUT_PAGE => {
                let (wanted, storage) = (wire::decode(body, wanted)?, self.storage.clone());
                tokio::spawn(async move {
                    let page = storage.cuts.page(wanted).await.map_err(Declined::Error);
                    answer.send(rpc::put_forwarded(&page, put_page));
                });
            }
            rpc::SCRIPT => self.serve_script(body, answer),
            rpc::BROADCAST => {
                answer.send(self.redis.lock().clone().map_or_else(Bytes::new, |redis| redis.hear(body)))
            }
            rpc::ASK => self.answer_json(answer, rpc::from_json(&body)?, Cluster::answer),
            other => return Err(DecodeError::Unknown { what: "service", value: other.into() }),
        }
        Ok(())
    }

    /// Answers a JSON question in the background.
    fn answer_json<Q: Send + 'static, A: serde::Serialize + Send, F: Future<Output = A> + Send>(
        &self,
        answer: AnswerSender,
        question: Q,
        reply: impl FnOnce(Arc<Cluster>, Q) -> F + Send + 'static,
    ) {
        let cluster = self.cluster.clone();
        tokio::spawn(async move { answer.send(rpc::json(&reply(cluster, question).await)) });
    }

    fn serve_raft(&self, service: Service, body: Bytes, answer: AnswerSender) -> Result<(), DecodeError> {
        let mut input = Decoder::new(body);
        let group = input.u32()?;
        let body = input.take(input.remaining())?;
        match self.storage.replicas.get(group) {
            Some(replica) => replica.handle(service, body, answer),
            None if self.storage.replicas.repair_of(group).is_some() => {
                self.storage.receive_repair(group, service, body, answer)
            }
            // The leader sends to a replica that is not open here, because the group was just placed on this
            // node. The request stays unanswered, and the leader tries again.
            None if matches!(service, wire::APPEND | wire::SNAPSHOT_BEGIN) => {
                self.open_in_background(group);
                Ok(())
            }
            // A voter that was cleared after a power loss is needed if its leader dies before it has filled it again.
            None if self.is_cleared_member(group) => {
                self.open_in_background(group);
                Ok(())
            }
            None => Ok(()),
        }
    }

    fn is_cleared_member(&self, group: GroupId) -> bool {
        let doc = self.requests.doc();
        let is_member = doc
            .is_some_and(|doc| doc.groups.get(&group).is_some_and(|nodes| nodes.contains(&self.storage.id)));
        is_member && self.storage.replicas.has_left(group).unwrap_or(false)
    }

    fn open_in_background(&self, group: GroupId) {
        let storage = self.storage.clone();
        tokio::spawn(async move {
            let unwanted = group >= quorate_base::limits::GROUPS_MAX || storage.cluster_id().is_none();
            if unwanted || storage.replicas.is_stopping() {
                return;
            }
            if let Err(error) = storage.replicas.open(group).await
                && !error.is::<NeedsSnapshot>()
            {
                tracing::error!(group, "group not opened: {error:#}");
            }
        });
    }

    /// Carries out a write that a client sent to another node.
    fn serve_write(&self, from: From, body: Bytes, answer: AnswerSender) -> Result<(), DecodeError> {
        let (trace, (group, timeout_ms, batch)) = rpc::traced(body, rpc::write)?;
        let (requests, span) = (self.requests.clone(), span_of(trace, from)?);
        let work = async move {
            let outcome = requests.propose_here(group, batch, deadline(timeout_ms)).await;
            answer.send(rpc::put_forwarded(&outcome, quorate_state::command::put_replies));
        };
        tokio::spawn(work.instrument(span));
        Ok(())
    }

    /// Carries out a read that a client sent to another node.
    fn serve_read(&self, from: From, body: Bytes, answer: AnswerSender) -> Result<(), DecodeError> {
        let (trace, read) = rpc::traced(body, rpc::read)?;
        let (requests, span) = (self.requests.clone(), span_of(trace, from)?);
        let work = async move {
            let outcome = requests.read_here(&read, deadline(read.timeout_ms)).await;
            answer.send(rpc::put_forwarded(&outcome, rpc::put_answer));
        };
        tokio::spawn(work.instrument(span));
        Ok(())
    }

    /// Lets the Redis protocol run a script. Without an answer, the other node runs it.
    fn serve_script(&self, message: Bytes, answer: AnswerSender) {
        let Some(redis) = self.redis.lock().clone() else { return answer.send(Bytes::new()) };
        tokio::spawn(async move { answer.send(redis.run_script(message).await) });
    }

    fn serve_read_index(&self, group: GroupId, answer: AnswerSender) {
        let replica = self.storage.replicas.get(group);
        tokio::spawn(async move {
            let index: Forwarded<u64> = match replica {
                None => Err(Declined::NotLeader(None)),
                Some(replica) => replica.read_index(false).await.map_err(|error| match error {
                    ReadIndexError::NotLeader(hint) => Declined::NotLeader(hint),
                    _ => Declined::NotLeader(None),
                }),
            };
            answer.send(rpc::put_forwarded(&index, |out, &index| put_u64(out, index)));
        });
    }
}

/// Returns the span under which a forwarded request is logged here, if the request is traced.
fn span_of(trace: Option<Bytes>, from: From) -> Result<Span, DecodeError> {
    trace.map_or(Ok(Span::none()), |trace| Ok(Traced::received(trace, from.node)?.span().clone()))
}

/// Returns the deadline of a request that came from another node with this timeout.
pub(crate) fn deadline(timeout_ms: u64) -> Instant {
    Instant::now() + Duration::from_millis(timeout_ms).min(REQUEST_TIMEOUT_MAX)
}
