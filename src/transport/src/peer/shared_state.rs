//! The state that all clones of a transport share.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_primitives::NodeId;
use tokio::sync::{Semaphore, oneshot, watch};

use super::calls::responder::{Outbox, Responder};
use super::context::TransportContext;
use super::identity::moves::DirectoryMoves;
use super::identity::newcomer::Newcomers;
use super::identity::quarantine::ChallengeResponse;
use super::options::{RELAYED_CONNECTIONS_MAX, Tuning};
use super::peers::Peers;
use super::wire::network_backend::PeerListener;
use super::{CallError, CallOrigin, Handler, Lane, Service, TransportConfig};

/// Returns whether a new connection is served. Otherwise it is closed unread.
pub(crate) type AcceptCondition = Arc<dyn Fn() -> bool + Send + Sync>;

/// The complete state of one transport.
pub(crate) struct TransportShared {
    pub(crate) context: Arc<TransportContext>,
    pub(crate) local_addr: SocketAddr,
    pub(crate) peers: Peers,
    /// The accepted connections by number.
    pub(crate) inbound: Mutex<BTreeMap<u64, AcceptedPeer>>,
    /// The highest connection number so far. Numbers start at 1, and calls to this node itself use 0.
    pub(crate) last_connection: AtomicU64,
    pub(crate) newcomers: Newcomers,
    /// Limits the connections that this node relays between two of its peers.
    pub(crate) relay_permits: Arc<Semaphore>,
    /// The listener, until the accept loop takes it or it is closed.
    pub(crate) listener: Mutex<Option<PeerListener>>,
    pub(crate) accept_condition: Mutex<AcceptCondition>,
    pub(crate) handler: Mutex<Option<Arc<dyn Handler>>>,
    /// Whether the handler has been set.
    pub(crate) is_serving: watch::Sender<bool>,
}

/// The other end of an accepted connection.
pub(crate) struct AcceptedPeer {
    pub(crate) node: NodeId,
    /// The number of the peer's process.
    pub(crate) process: u64,
    /// The moves of the peer's data directory, as of the handshake.
    pub(crate) moves: DirectoryMoves,
    /// The class of traffic that the connection carries.
    pub(crate) lane: Lane,
    /// The frames that wait to be written to the peer.
    pub(crate) outbox: Arc<Outbox>,
    /// The cluster id that the peer announced last.
    pub(crate) cluster: u128,
    /// The peer's response to the newest challenge that it has responded to. A challenge requests proof
    /// that a process still runs, to detect a node that runs in two processes at once.
    pub(crate) response: Option<ChallengeResponse>,
}

impl TransportShared {
    pub(crate) async fn bind(config: TransportConfig, tuning: Tuning) -> io::Result<Self> {
        let taken = |error: io::Error| {
            let text = format!("cannot listen for peers on {}: {error}", config.listen);
            io::Error::new(error.kind(), text)
        };
        let listener = config.net.listen(config.listen).await.map_err(taken)?;
        Ok(Self {
            local_addr: listener.local_addr()?,
            context: Arc::new(TransportContext::new(config.node, config.net, config.heartbeat, tuning)),
            peers: Peers::default(),
            inbound: Mutex::default(),
            last_connection: AtomicU64::new(0),
            newcomers: Newcomers::default(),
            relay_permits: Arc::new(Semaphore::new(RELAYED_CONNECTIONS_MAX)),
            listener: Mutex::new(Some(listener)),
            accept_condition: Mutex::new(Arc::new(|| true)),
            handler: Mutex::new(None),
            is_serving: watch::Sender::new(false),
        })
    }

    /// Waits until the node serves its peers. Returns `None` if it has shut down since.
    pub(crate) async fn await_handler(&self) -> Option<Arc<dyn Handler>> {
        self.is_serving.subscribe().wait_for(|is_serving| *is_serving).await.ok()?;
        self.handler.lock().clone()
    }

    pub(crate) fn record_contact(&self, node: NodeId, lane: Lane, bytes: usize) {
        if let Some(detector) = self.peers.detector(node) {
            detector.traffic.record_calls(lane, bytes);
            detector.record_contact(&self.context);
        }
    }

    /// Returns the connections of one lane that a node has opened to this one.
    pub(crate) fn outboxes(&self, node: NodeId, lane: Lane) -> Vec<Arc<Outbox>> {
        let inbound = self.inbound.lock();
        let accepted = inbound.values().filter(|peer| peer.node == node && peer.lane == lane);
        accepted.map(|peer| Arc::clone(&peer.outbox)).collect()
    }

    pub(crate) async fn call_self(
        &self,
        service: Service,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let handler = self.handler.lock().clone();
        let handler =
            handler.ok_or_else(|| CallError::NotSent("this node is still starting; retry the RPC".into()))?;
        let (result_tx, result) = oneshot::channel();
        let in_cluster = self.context.cluster() != 0;
        let from = CallOrigin { node: self.context.node, in_cluster, connection: 0 };
        handler.handle(from, service, body, Responder::here(result_tx));
        match tokio::time::timeout(timeout, result).await {
            Ok(result) => result
                .unwrap_or_else(|_| Err(CallError::Lost("the local RPC handler did not respond".into()))),
            Err(_) => Err(CallError::Lost("response timed out".into())),
        }
    }
}

impl fmt::Debug for TransportShared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Transport(node {} at {})", self.context.node, self.local_addr)
    }
}
