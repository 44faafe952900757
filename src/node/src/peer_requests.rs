//! Dispatches the requests of other nodes to the component of the data plane that handles them.

use bytes::Bytes;
use futures_util::FutureExt as _;
use quorate_group::{NeedsSnapshot, serve_votes, wire};
use quorate_primitives::codec::{DecodeError, Decoder, put_bytes, put_value};
use quorate_primitives::{GroupId, task};
use quorate_telemetry::trace::RequestTrace;
use quorate_transport::peer::{CallOrigin, Responder, Service};
use tokio::task::coop::unconstrained;
use tracing::{Instrument as _, Span};

use crate::deadline::deadline_in;
use crate::features::lock_queues;
use crate::reads::shared_reads;
use crate::{Node, rpc};

impl Node {
    /// Handles a request that another node of this cluster has sent to the data plane.
    ///
    /// # Errors
    /// If the service is unknown, or the request is malformed.
    pub fn serve_peer(
        &self,
        from: CallOrigin,
        service: Service,
        body: Bytes,
        responder: Responder,
    ) -> Result<(), DecodeError> {
        match service {
            service if wire::is_raft(service) => self.serve_raft(service, body, responder)?,
            wire::QUERY_VOTES => {
                let reads_of = |group| Some(self.inner.storage.replicas.get(group)?.reads().clone());
                responder.send(serve_votes(body, reads_of)?);
            }

            rpc::WRITE => self.serve_write(from, body, responder)?,
            rpc::LATCH => {
                let request = wire::decode(body, Decoder::value)?;
                let requests = self.inner.requests.clone();
                let holder = from.node;
                // Requests to latch keys (to make other writes to them wait) are served in order, because a
                // release that overtook its request would leave the keys latched until the deadline.
                spawn_in_order(
                    async move { requests.coordinator.serve_latch(holder, request, responder).await },
                );
            }
            rpc::TXN_IS_ACTIVE => {
                let id = wire::decode(body, Decoder::value)?;
                let is_active = self.inner.requests.resolver.active.contains(id);
                responder.send(wire::encode(|out| put_value(out, &is_active)));
            }
            rpc::JOIN_ROUND => self.inner.requests.coordinator.serve_forwarded(body, responder)?,
            rpc::PRECHECK => responder.send(self.inner.requests.coordinator.serve_precheck(body)?),

            rpc::METADATA => {
                responder.send(self.inner.metadata_store.serve_copy(wire::decode(body, Decoder::value)?));
            }

            rpc::READ => self.serve_read(from, body, responder)?,
            rpc::FROZEN_VIEW => {
                let (id, request) = wire::decode(body, Decoder::value)?;
                let requests = self.inner.requests.clone();
                task::spawn(async move { responder.send(requests.views.serve_peer_view(id, request).await) });
            }
            rpc::SHARED_READS => {
                let groups = wire::decode(body, shared_reads::group_requests)?;
                let requests = self.inner.requests.clone();
                // A follower's request can usually be served without waiting, and then no task is spawned.
                spawn_in_order(
                    async move { responder.send(requests.reader.serve_shared_reads(&groups).await) },
                );
            }

            rpc::SNAPSHOT_REQUEST => self.inner.storage.serve_snapshot_request(from, body, responder)?,

            rpc::SCRIPT => self.serve_script(body, responder),
            rpc::SCRIPTS => self.resp_bridge().serve_scripts(wire::decode(body, Decoder::value)?, responder),
            rpc::DEFERRED_SCRIPT => {
                self.resp_bridge().scripts.serve_deferred(wire::decode(body, Decoder::value)?, responder);
            }

            rpc::PUBSUB_QUERY => self.serve_pubsub_query(body, responder),
            rpc::BROADCAST => responder.send(self.resp_bridge().receive_broadcast(from.node, body)?),

            rpc::MIRROR_VIEW => {
                let (view_id, start) = wire::decode(body, Decoder::value)?;
                let requests = self.inner.requests.clone();
                task::spawn(async move {
                    let part = requests.start_transfer(view_id, start).await;
                    responder.send(rpc::put_forwarded(&part, |out, part| put_bytes(out, part)));
                });
            }
            rpc::BLOCKED_KEYS => {
                let request = wire::decode(body, Decoder::value)?;
                let node = self.clone();
                task::spawn(async move {
                    node.blocked_keys().serve(request).await;
                    responder.send(Bytes::new());
                });
            }
            rpc::LOCK_QUEUE => {
                let message = wire::decode(body, Decoder::value)?;
                lock_queues::serve(&self.inner.requests.router, message, responder);
            }

            other => return Err(DecodeError::Unknown { what: "service", value: other.into() }),
        }
        Ok(())
    }

    /// Passes a Raft message to its group's replica. Without an open replica, the message goes to the
    /// repair that waits for a peer's snapshot, if there is one, and is otherwise dropped.
    fn serve_raft(&self, service: Service, body: Bytes, responder: Responder) -> Result<(), DecodeError> {
        let mut input = Decoder::new(body);
        let group = input.u32()?;
        let body = input.take(input.remaining())?;
        match self.inner.storage.replicas.get(group) {
            Some(replica) => replica.handle(service, body, responder),
            None if self.inner.storage.replicas.repair_of(group).is_some() => {
                self.inner.storage.receive_repair(group, service, body, responder)
            }
            None if self.inner.storage.replicas.why_kept_closed(group).is_some() => Ok(()),
            // The group was just placed on this node and is not open yet. Drop the request; the leader
            // retries.
            None if matches!(service, wire::APPEND | wire::SNAPSHOT_BEGIN) => {
                self.open_in_background(group);
                Ok(())
            }
            // A voter whose data was cleared after a power loss must be able to vote if the leader fails
            // before rebuilding it, so open its replica.
            None if self.is_cleared_member(group) => {
                self.open_in_background(group);
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Returns whether the metadata lists this node as a replica of a group of which only the vote is left
    /// on its disk.
    fn is_cleared_member(&self, group: GroupId) -> bool {
        let metadata = self.inner.requests.router.metadata();
        let is_member = metadata.is_some_and(|metadata| {
            metadata.groups.get(&group).is_some_and(|nodes| nodes.contains(&self.inner.storage.id))
        });
        is_member && self.inner.storage.replicas.has_left(group).unwrap_or(false)
    }

    /// Opens a group's replica. `NeedsSnapshot` is not logged as an error: the replica then waits for a
    /// peer's snapshot.
    fn open_in_background(&self, group: GroupId) {
        let storage = self.inner.storage.clone();
        task::spawn(async move {
            let unwanted = group >= quorate_primitives::limits::GROUPS_MAX || storage.cluster_id().is_none();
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
        let (trace, rpc::GroupWrite { group, timeout_ms, batch }) = rpc::traced(body, rpc::write)?;
        let requests = self.inner.requests.clone();
        let span = span_of(trace, from)?;
        let work = async move {
            let outcome = requests.writer.serve_write(group, batch, deadline_in(timeout_ms)).await;
            responder.send(rpc::put_forwarded(&outcome, quorate_state::command::put_replies));
        };
        task::spawn(work.instrument(span));
        Ok(())
    }

    fn serve_read(&self, from: CallOrigin, body: Bytes, responder: Responder) -> Result<(), DecodeError> {
        let (trace, read) = rpc::traced(body, rpc::read)?;
        let requests = self.inner.requests.clone();
        let span = span_of(trace, from)?;
        let work = async move {
            let outcome = requests.reader.read_from_replica(&read, deadline_in(read.timeout_ms)).await;
            responder.send(requests.views.clone().encode_for_peer(read, outcome).await);
        };
        task::spawn(work.instrument(span));
        Ok(())
    }

    /// Runs a forwarded script. An empty response makes the sender run the script itself.
    fn serve_script(&self, message: Bytes, responder: Responder) {
        let Some(redis) = self.resp_bridge().redis() else { return responder.send(Bytes::new()) };
        task::spawn(async move { responder.send(redis.run_script(message).await) });
    }

    fn serve_pubsub_query(&self, request: Bytes, responder: Responder) {
        let Some(redis) = self.resp_bridge().redis() else { return responder.send(Bytes::new()) };
        task::spawn(async move { responder.send(redis.handle_query(request).await) });
    }
}

/// Runs `work` until it first waits, and spawns the rest. With several threads, tasks do not start in the
/// order in which they were spawned.
fn spawn_in_order(work: impl Future<Output = ()> + Send + 'static) {
    let mut work = Box::pin(work);
    // The caller may have exhausted its cooperative budget, which would suspend `work` before it has begun.
    if unconstrained(work.as_mut()).now_or_never().is_none() {
        task::spawn(work);
    }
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
