//! A test filter in front of a replica, which records inbound messages and forwards, drops or delays them.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use quorate_primitives::NodeId;
use quorate_primitives::codec::Decoder;
use quorate_transport::peer::{CallOrigin, Handler, Responder, Service};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::harness::GROUP;
use crate::{Group, SnapshotReceiver, serve_votes, wire};

/// One message that reached a node, as its handler saw it.
#[derive(Debug, Clone, Copy)]
pub(super) struct SeenMessage {
    pub(super) at: Instant,
    pub(super) from: NodeId,
    pub(super) service: Service,
    pub(super) bytes: usize,
}

type Refuse = Box<dyn FnMut(&SeenMessage) -> bool + Send>;

/// Forwards messages to the replica unless a test drops them. As on a real node, a message without a replica
/// gets no response.
pub(super) struct MessageFilter {
    /// The replica; none while it restarts.
    pub(super) group: RwLock<Option<Arc<Group>>>,
    /// A receiver that handles the snapshots instead of the replica's own, if a test has set one.
    pub(super) receiver: Mutex<Option<SnapshotReceiver>>,
    refuse: Mutex<Refuse>,
    /// The node whose responses are delayed.
    delayed_peer: watch::Sender<Option<NodeId>>,
    seen: Mutex<Vec<SeenMessage>>,
}

impl MessageFilter {
    /// Creates a filter that forwards every message.
    pub(super) fn new(group: Arc<Group>) -> Self {
        let refuse: Refuse = Box::new(|_| false);
        let group = RwLock::new(Some(group));
        let receiver = Mutex::default();
        let delayed_peer = watch::Sender::new(None);
        Self { group, receiver, refuse: Mutex::new(refuse), delayed_peer, seen: Mutex::default() }
    }

    /// Delays the responses to the appends of node `to`, which are still executed. `None` releases them.
    pub(super) fn delay_responses(&self, to: Option<NodeId>) {
        self.delayed_peer.send_replace(to);
    }

    /// Wraps a responder so that its response is delayed.
    fn delayed(&self, responder: Responder) -> Responder {
        let (reply, replied) = oneshot::channel();
        let mut delayed_peer = self.delayed_peer.subscribe();
        tokio::spawn(async move {
            if let Ok(Ok(body)) = replied.await
                && delayed_peer.wait_for(Option::is_none).await.is_ok()
            {
                responder.send(body);
            }
        });
        Responder::here(reply)
    }

    /// From now on, drops the messages for which `refuse` returns `true`.
    pub(super) fn drop_if(&self, refuse: impl FnMut(&SeenMessage) -> bool + Send + 'static) {
        *self.refuse.lock() = Box::new(refuse);
    }

    /// Messages seen of one service.
    pub(super) fn seen(&self, service: Service) -> Vec<SeenMessage> {
        self.seen.lock().iter().filter(|seen| seen.service == service).copied().collect()
    }
}

impl Handler for MessageFilter {
    fn handle(&self, from: CallOrigin, service: Service, body: Bytes, responder: Responder) {
        let seen = SeenMessage { at: Instant::now(), from: from.node, service, bytes: body.len() };
        self.seen.lock().push(seen);
        let refused = (self.refuse.lock())(&seen);
        let group = self.group.read().clone().filter(|_| !refused);
        let Some(group) = group else { return };
        if service == wire::QUERY_VOTES {
            let votes = serve_votes(body, |_| Some(group.reads().clone())).unwrap();
            return responder.send(votes);
        }
        let mut input = Decoder::new(body);
        assert_eq!(input.u32().unwrap(), GROUP);
        let body = input.take(input.remaining()).unwrap();
        let is_delayed = service == wire::APPEND && *self.delayed_peer.borrow() == Some(from.node);
        let responder = if is_delayed { self.delayed(responder) } else { responder };
        match &*self.receiver.lock() {
            Some(receiver) if (wire::SNAPSHOT_BEGIN..=wire::SNAPSHOT_END).contains(&service) => {
                receiver.handle(service, body, responder).unwrap();
            }
            _ => group.handle(service, body, responder).unwrap(),
        }
    }
}
