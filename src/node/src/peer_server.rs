//! The peer RPC server, which dispatches each request to the component that handles it.

use std::sync::Weak;

use bytes::Bytes;
use futures_util::FutureExt as _;
use quorate_base::GroupId;
use quorate_base::codec::{DecodeError, Decoder, put_value};
use quorate_common::trace::RequestTrace;
use quorate_group::{NeedsSnapshot, ReadIndexRequest, wire};
use quorate_net::transport::{CallOrigin, Handler, Responder, Service};
use tokio::task::coop::unconstrained;
use tracing::{Instrument as _, Span};

use crate::admin::AdminHandler as _;
use crate::deadline::deadline_in;
use crate::membership::bootstrap::Applicant;
use crate::{NodeInner, rpc};

/// Passes the requests of peers to the node, as long as the node exists.
pub(crate) struct PeerHandler(pub(crate) Weak<NodeInner>);

impl Handler for PeerHandler {
    fn handle(&self, from: CallOrigin, service: Service, body: Bytes, responder: Responder) {
        let Some(inner) = self.0.upgrade() else { return };
        if let Err(error) = inner.serve_peer(from, service, body, responder) {
            tracing::warn!(peer = from.node, service, %error, "malformed message");
        }
    }
}

impl NodeInner {
    fn serve_peer(
        &self,
        from: CallOrigin,
        service: Service,
        body: Bytes,
        responder: Responder,
    ) -> Result<(), DecodeError> {
        let cluster = &self.cluster;
        match service {
            rpc::PROBE => responder
                .send(rpc::json(&cluster.bootstrap.handle_probe(&rpc::from_json::<Applicant>(&body)?))),
            rpc::BOOTSTRAP_PREPARE => {
                responder.send(rpc::json(&cluster.bootstrap.promise_to(rpc::from_json(&body)?)))
            }
            rpc::BOOTSTRAP_COMMIT => {
                respond_json(responder, cluster.bootstrap.clone().handle_bootstrap(rpc::from_json(&body)?))
            }
            rpc::JOIN => {
                respond_json(responder, cluster.bootstrap.clone().handle_join(rpc::from_json(&body)?))
            }
            // All other RPC services are restricted to nodes of this node's cluster.
            _ if !from.in_cluster => {
                tracing::debug!(peer = from.node, service, "ignored a call from outside the cluster")
            }
            service if wire::is_raft(service) => self.serve_raft(service, body, responder)?,
            rpc::WRITE => self.serve_write(from, body, responder)?,
            rpc::LATCH => {
                let (request, requests) = (wire::decode(body, Decoder::value)?, self.requests.clone());
                let holder = from.node;
                // A release that overtook its request would leave the keys latched until the deadline.
                spawn_in_order(async move { requests.serve_latch(holder, request, responder).await });
            }
            rpc::TXN_HEARTBEAT => {
                self.requests.txn_heartbeats.record(wire::decode(body, Decoder::value)?, from.node);
                responder.send(Bytes::new());
            }
            rpc::READ => self.serve_read(from, body, responder)?,
            rpc::FROZEN_VIEW => {
                let (request, requests) = (wire::decode(body, Decoder::value)?, self.requests.clone());
                tokio::spawn(async move { responder.send(requests.serve_peer_view(request).await) });
            }
            rpc::READ_INDEX => self.serve_read_indexes(wire::decode(body, Decoder::value)?, responder),
            rpc::SNAPSHOT_REQUEST => self.storage.serve_snapshot_request(from, body, responder)?,
            rpc::SCRIPT => self.serve_script(body, responder),
            rpc::PUBSUB_QUERY => self.serve_pubsub_query(body, responder),
            rpc::BROADCAST => {
                let redis = self.redis.lock().clone();
                responder.send(self.requests.broadcasts.receive(from.node, body, redis.as_deref())?);
            }
            rpc::ADMIN => respond_json(responder, cluster.clone().handle_admin(rpc::from_json(&body)?)),
            other => return Err(DecodeError::Unknown { what: "service", value: other.into() }),
        }
        Ok(())
    }

    fn serve_raft(&self, service: Service, body: Bytes, responder: Responder) -> Result<(), DecodeError> {
        let mut input = Decoder::new(body);
        let group = input.u32()?;
        let body = input.take(input.remaining())?;
        match self.storage.replicas.get(group) {
            Some(replica) => replica.handle(service, body, responder),
            None if self.storage.replicas.repair_of(group).is_some() => {
                self.storage.receive_repair(group, service, body, responder)
            }
            None if self.storage.replicas.why_kept_closed(group).is_some() => Ok(()),
            // The group was just placed on this node and is not open yet. Drop the request; the leader
            // retries.
            None if matches!(service, wire::APPEND | wire::SNAPSHOT_BEGIN) => {
                self.open_in_background(group);
                Ok(())
            }
            // A voter that was cleared after a power loss must be able to vote if the leader fails before
            // rebuilding it.
            None if self.is_cleared_member(group) => {
                self.open_in_background(group);
                Ok(())
            }
            None => Ok(()),
        }
    }

    fn is_cleared_member(&self, group: GroupId) -> bool {
        let metadata = self.requests.metadata();
        let is_member = metadata.is_some_and(|metadata| {
            metadata.groups.get(&group).is_some_and(|nodes| nodes.contains(&self.storage.id))
        });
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

    fn serve_write(&self, from: CallOrigin, body: Bytes, responder: Responder) -> Result<(), DecodeError> {
        let (trace, (group, timeout_ms, batch)) = rpc::traced(body, rpc::write)?;
        let (requests, span) = (self.requests.clone(), span_of(trace, from)?);
        let work = async move {
            let outcome = requests.propose_local(group, batch, deadline_in(timeout_ms)).await;
            responder.send(rpc::put_forwarded(&outcome, quorate_state::command::put_replies));
        };
        tokio::spawn(work.instrument(span));
        Ok(())
    }

    fn serve_read(&self, from: CallOrigin, body: Bytes, responder: Responder) -> Result<(), DecodeError> {
        let (trace, read) = rpc::traced(body, rpc::read)?;
        let (requests, span) = (self.requests.clone(), span_of(trace, from)?);
        let work = async move {
            let outcome = requests.read_from_replica(&read, deadline_in(read.timeout_ms)).await;
            responder.send(requests.encode_for_peer(read, outcome).await);
        };
        tokio::spawn(work.instrument(span));
        Ok(())
    }

    /// Runs a forwarded script. An empty response makes the sender run the script itself.
    fn serve_script(&self, message: Bytes, responder: Responder) {
        let Some(redis) = self.redis.lock().clone() else { return responder.send(Bytes::new()) };
        tokio::spawn(async move { responder.send(redis.run_script(message).await) });
    }

    fn serve_pubsub_query(&self, request: Bytes, responder: Responder) {
        let Some(redis) = self.redis.lock().clone() else { return responder.send(Bytes::new()) };
        tokio::spawn(async move { responder.send(redis.handle_query(request).await) });
    }

    fn serve_read_indexes(&self, groups: Vec<(GroupId, ReadIndexRequest)>, responder: Responder) {
        let requests = self.requests.clone();
        tokio::spawn(async move {
            let read_indexes = requests.serve_read_indexes(groups).await;
            responder.send(wire::encode(|out| put_value(out, &read_indexes)));
        });
    }
}

/// Runs `work` until it first waits, and spawns the rest. With several threads, tasks do not start in the order in
/// which they were spawned.
fn spawn_in_order(work: impl Future<Output = ()> + Send + 'static) {
    let mut work = Box::pin(work);
    // The caller may have exhausted its cooperative budget, which would suspend `work` before it has begun.
    if unconstrained(work.as_mut()).now_or_never().is_none() {
        tokio::spawn(work);
    }
}

fn respond_json<T: serde::Serialize>(
    responder: Responder,
    response: impl Future<Output = T> + Send + 'static,
) {
    tokio::spawn(async move {
        let body = rpc::json(&response.await);
        responder.send(body);
    });
}

fn span_of(trace: Option<Bytes>, from: CallOrigin) -> Result<Span, DecodeError> {
    trace.map_or(Ok(Span::none()), |trace| Ok(RequestTrace::received(trace, from.node)?.span().clone()))
}

#[cfg(test)]
mod tests {
    use tokio::sync::{mpsc, oneshot};

    use super::*;

    #[tokio::test]
    async fn ordered_task_starts_at_once_and_continues_in_the_background() {
        let (steps, mut seen) = mpsc::channel(2);
        let (resume, resumed) = oneshot::channel();
        spawn_in_order(async move {
            steps.send(1).await.unwrap();
            steps.send(resumed.await.unwrap()).await.unwrap();
        });
        assert_eq!(seen.try_recv(), Ok(1));
        resume.send(2).unwrap();
        assert_eq!(seen.recv().await, Some(2));
    }
}
