//! The node-to-node RPC transport: connections, frames, calls and responses. It does not interpret
//! messages.
//!
//! Each node has one connection per [`Lane`] to each peer. It carries the messages of all groups,
//! multiplexed by call id and coalesced into few writes. If a call never left this node, the caller gets
//! [`CallError::NotSent`]; only then is it safe to retry elsewhere.
//!
//! Each pair of nodes also exchanges periodic *status messages* (statuses). They feed the failure detector,
//! measure the link, and carry each node's *report*, which the layer above provides. A status may be a
//! *stall notice*, which says that the sender runs although its event loop is blocked.
//!
//! If the direct link to a peer is broken, slow or [narrow](PeerLink::is_narrow) (it passes probes, but not
//! data), the connections take another [`Route`]. Callers notice that only as a broken connection.
//!
//! Guarantees:
//! - Calls to one node and lane are handled in the order in which they were made, except for large
//!   unordered calls. A broken connection ends that order, and changes the sender's connection number.
//! - Large responses and large [unordered calls](Transport::call_unordered) are sent in fragments, so they
//!   delay other messages by at most one fragment and the contents of the socket buffers.
//! - Every call ends within its timeout plus the measured round trip, or at most a second after its last
//!   fragment.
//! - A connection that this node closes discards its unsent data, except at [shutdown](Transport::shutdown).
//! - Lanes and peers do not block one another.
//! - Every queue is bounded.
//! - Nodes of different clusters never exchange a call once both know their cluster.
//! - A second process of a node is refused while the first responds, unless its accepted move has left the
//!   first behind. If both have been admitted, the node is refused permanently.
//! - Removing a CA closes the connections that depend on it. A new certificate replaces the connections
//!   that use the old one, without losing or reordering a call.

mod calls;
mod context;
mod health;
mod identity;
mod options;
mod peers;
#[cfg(test)]
mod recording;
mod routing;
mod shared_state;
mod stats;
#[cfg(test)]
mod tests;
mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use quorate_primitives::NodeId;
use quorate_primitives::version::ClusterVersion;
use quorate_runtime::task_supervision::TaskMonitor;
use tokio::runtime::Handle;
use tokio::sync::watch;

use self::calls::link::CallOrder;
pub use self::calls::responder::Responder;
use self::calls::{dial, inbound};
pub use self::health::failure_detector_state::{self, Evidence, Health, PeerState};
use self::health::{failure_detector, liveness, quick_rate};
pub use self::identity::duplicate::{Duplicate, Occupant};
use self::identity::handshake::Hello;
pub use self::identity::incompatibility::Incompatibility;
pub use self::identity::moves::{DirectoryMoves, Move, MoveId};
pub use self::identity::newcomer::NewcomerRefusal;
pub use self::identity::quarantine::DuplicatedNodes;
use self::identity::{duplicate, quarantine};
use self::options::Tuning;
pub use self::routing::routes::{Connectivity, LinkReport, PeerLink, Route};
use self::shared_state::TransportShared;
pub use self::stats::{EventLoopLag, PeerStats, TransportStats};
use self::wire::frame::HEADER_BYTES;
#[cfg(feature = "simulation")]
pub use self::wire::memory_net;
pub use self::wire::network_backend::Net;
#[cfg(feature = "simulation")]
pub use self::wire::simulated_net::{SimulatedListener, SimulatedNet, SimulatedStream};
use crate::limits::{FRAME_BYTES_MAX, REQUEST_ROUND_TRIPS, ROUND_TRIP_ADAPTED_MS_MAX};

/// A traffic class, which has its own connection between each pair of nodes. There are several, so that
/// heartbeats never wait for snapshots, and stall notices never wait for the event loop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Lane {
    /// Raft messages, forwarded requests and administrative RPCs.
    Control,
    /// Snapshot chunks, pieces of frozen views (immutable views of a group's keys) and access frequencies,
    /// which must not delay requests.
    Bulk,
    /// Status messages, which the liveness thread sends and receives. This lane carries no calls.
    Liveness,
}

/// The kind of a call. The layer above assigns the numbers.
pub type Service = u8;

/// The reason why a call got no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The call never left this node: there was no connection, or the queue was full.
    #[error("not sent: {0}")]
    NotSent(String),
    /// The call may have arrived, but the connection broke or the call timed out.
    #[error("no response: {0}")]
    Lost(String),
    /// The peer belongs to another cluster, has another id, or speaks another protocol version, or one of
    /// the two nodes has run in two processes at once.
    #[error("refused: {0}")]
    Refused(String),
}

/// The sender of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CallOrigin {
    /// The sender's node id.
    pub node: NodeId,
    /// Whether the sender proved that it belongs to the cluster of this node. A fresh node has no cluster
    /// yet.
    pub in_cluster: bool,
    /// The number of the connection that carried the call. Calls keep their order within one connection.
    pub connection: u64,
}

/// Handles the calls of all peers.
pub trait Handler: Send + Sync + 'static {
    /// Handles one call. The calls of each connection come in the order of their arrival. Must not block.
    fn handle(&self, from: CallOrigin, service: Service, body: Bytes, responder: Responder);
}

/// The configuration of a transport.
#[derive(Debug, Clone)]
pub struct TransportConfig {
    /// The id of this node. It is never 0, which means "any node" in a handshake.
    pub node: NodeId,
    /// The address to listen on.
    pub listen: SocketAddr,
    /// The network to use.
    pub net: Net,
    /// The interval of status messages at their full rate; idle nodes send fewer. The timeouts of the
    /// failure detector ([`Health`]) and of the routes derive from it.
    pub heartbeat: Duration,
}

/// The transport of one node. It is cheap to clone. Its tasks run on the runtime on which it was bound, until
/// [`Self::shutdown`].
#[derive(Debug, Clone)]
pub struct Transport {
    shared: Arc<TransportShared>,
}

impl Transport {
    /// Binds the listener. Peers are served only after [`Self::serve`].
    ///
    /// # Errors
    ///
    /// If the address cannot be bound. If the port is taken, the error names it.
    pub async fn bind(config: TransportConfig) -> std::io::Result<Self> {
        let tuning = Tuning::new(config.heartbeat);
        Self::bind_with(config, tuning).await
    }

    async fn bind_with(config: TransportConfig, tuning: Tuning) -> std::io::Result<Self> {
        Ok(Self { shared: Arc::new(TransportShared::bind(config, tuning).await?) })
    }

    /// Closes the listener before any peer is accepted, for a node that has no peers.
    pub fn refuse_peers(&self) {
        *self.shared.listener.lock() = None;
    }

    /// Starts to accept connections, so that [`Self::find_duplicate`] finds this node while it starts. All
    /// other connections wait for [`Self::serve`]. From now on, only [`Self::shutdown`] closes the listener.
    pub fn accept(&self) {
        let shared = &self.shared;
        let Some(listener) = shared.listener.lock().take() else { return };
        shared.context.spawn_essential("peer listener", inbound::accept_all(shared.clone(), listener));
    }

    /// Closes each new connection unread unless `condition` holds at that moment. This replaces an earlier
    /// condition.
    pub fn accept_only_if(&self, condition: impl Fn() -> bool + Send + Sync + 'static) {
        *self.shared.accept_condition.lock() = Arc::new(condition);
    }

    /// Closes the connections on which this node serves calls.
    pub fn close_accepted(&self) {
        for peer in self.shared.inbound.lock().values() {
            peer.outbox.close();
        }
    }

    /// Searches for another process with this node's id and cluster id: at `addrs`, and through each peer
    /// that responds at one of them. Returns `None` as soon as all queries have ended without finding one,
    /// or after `timeout`. It ignores processes that [this node's](Self::set_own_moves) accepted move has
    /// left behind.
    pub async fn find_duplicate(&self, addrs: &BTreeSet<String>, timeout: Duration) -> Option<Duplicate> {
        tokio::time::timeout(timeout, duplicate::find(&self.shared, addrs)).await.ok()?
    }

    /// Returns an address for each node that the seed `name` stands for: all addresses of that name in one
    /// family. [`Self::call_addr`] and [`Self::occupant`] accept them, and verify certificates against the
    /// name.
    ///
    /// # Errors
    ///
    /// If the name cannot be resolved within `timeout`, or has more addresses than a cluster can have nodes.
    pub async fn resolve(&self, name: &str, timeout: Duration) -> std::io::Result<Vec<String>> {
        let resolved = self.shared.context.net.resolve(name, self.local_addr());
        let late = |_| std::io::Error::new(std::io::ErrorKind::TimedOut, "the name was not resolved in time");
        tokio::time::timeout(timeout, resolved).await.map_err(late)?
    }

    /// Returns which process listens at `addr`, or `None` if no node responds there within `timeout`.
    pub async fn occupant(&self, addr: &str, timeout: Duration) -> Option<Occupant> {
        tokio::time::timeout(timeout, duplicate::occupant(&self.shared.context, addr)).await.ok()?
    }

    /// Sets the address by which peers name this process if they find a second one with its node id.
    pub fn set_own_address(&self, address: String) {
        self.shared.context.quarantine.own_address.get_or_init(|| address);
    }

    /// Sets the moves of this node's data directory, which its handshakes state from now on.
    pub fn set_own_moves(&self, moves: DirectoryMoves) {
        self.shared.context.moves.set_own(moves);
        self.learn_move(self.shared.context.node, moves.latest);
    }

    /// Records a move of a node. The processes that it has left behind are refused from now on, unless they
    /// were admitted before.
    pub fn learn_move(&self, node: NodeId, learned: Move) {
        self.shared.context.moves.learn(node, learned);
    }

    /// Refuses new connections with the builds before `version`, in both directions.
    pub fn refuse_builds_before(&self, version: ClusterVersion) {
        self.shared.context.oldest_version.fetch_max(version.0, Ordering::AcqRel);
    }

    /// Returns the protocol version of the node at `addr`, if it responds within `timeout` and one of the two
    /// refuses the other's build.
    pub async fn incompatible_version_at(&self, addr: &str, timeout: Duration) -> Option<u16> {
        let context = &self.shared.context;
        let refused = dial::incompatible_version(context, addr, Hello::new(context, Lane::Control, 0));
        tokio::time::timeout(timeout, refused).await.ok()?
    }

    /// Refuses these nodes from now on, in addition to those that the transport detects or learns of.
    pub fn quarantine(&self, nodes: DuplicatedNodes) {
        self.shared.context.quarantine.add(nodes);
    }

    /// Returns the nodes that are refused because they have run in two processes at once. If this node is
    /// among them, it has no connections any more.
    pub fn watch_duplicated(&self) -> watch::Receiver<DuplicatedNodes> {
        self.shared.context.quarantine.nodes.subscribe()
    }

    /// Waits until a member has refused this process, because another one has its id. This process then has
    /// no connections any more. Cancel safe.
    pub async fn refused_as_newcomer(&self) -> NewcomerRefusal {
        let mut changes = self.shared.context.quarantine.own_refusal.subscribe();
        loop {
            if let Some(refusal) = changes.borrow_and_update().clone() {
                return refusal;
            }
            // The wait cannot fail, because `self` owns the sender.
            let _ = changes.changed().await;
        }
    }

    /// Returns why a peer that runs cannot communicate with this node, if the latest attempt to connect to it
    /// has revealed that.
    pub fn incompatibility(&self, node: NodeId) -> Option<Incompatibility> {
        self.shared.context.incompatible_peers.get(node)
    }

    /// Starts to serve peers. Only the first call has an effect, and none after [`Self::shutdown`].
    pub fn serve(&self, handler: Arc<dyn Handler>) {
        let shared = &self.shared;
        if shared.context.is_stopped() || self.is_serving() {
            return;
        }
        *shared.handler.lock() = Some(Arc::clone(&handler));
        shared.is_serving.send_replace(true);
        let in_reverse = inbound::serve_in_reverse(shared.clone(), handler);
        shared.context.spawn_essential("reverse connections", in_reverse);
        shared.context.spawn_essential("quarantine", quarantine::enforce(shared.clone()));
        self.accept();
        shared.context.spawn_essential("heartbeats", failure_detector::run_heartbeats(shared.clone()));
        let statuses = liveness::send_statuses(shared.clone(), Handle::current().metrics());
        let monitor = &shared.context.task_monitor;
        shared.context.spawn_for(Lane::Liveness, monitor.essential("liveness", statuses));
        let extra_statuses = quick_rate::send_extra_statuses(shared.clone());
        shared.context.spawn_for(Lane::Liveness, monitor.essential("extra statuses", extra_statuses));
        let lapses = quick_rate::detect_lapses(shared.clone());
        shared.context.spawn_for(Lane::Liveness, monitor.essential("lapses", lapses));
    }

    /// Returns whether [`Self::serve`] has been called. Until then, this node can call its peers, but they
    /// cannot call it.
    pub fn is_serving(&self) -> bool {
        *self.shared.is_serving.borrow()
    }

    /// Starts the liveness thread, which probes the links and notifies the peers while this node's event loop
    /// is stalled. Without it, all routes stay direct. Call it once, before [`Self::serve`].
    ///
    /// # Errors
    ///
    /// If the thread or its runtime cannot be created.
    pub async fn start_liveness(&self) -> std::io::Result<()> {
        liveness::start(&self.shared.context).await
    }

    /// Returns whether the event loop of a node, which may be this one, is stalled or has only just resumed.
    /// Messages from it may then be late although nothing has failed.
    pub fn is_stalled(&self, node: NodeId) -> bool {
        let context = &self.shared.context;
        if node == context.node {
            return context.event_loop.is_stalled(context);
        }
        self.shared.peers.detector(node).is_some_and(|detector| detector.is_stalled(context))
    }

    /// Returns the address that was bound. It has the real port if the configured one was 0.
    pub fn local_addr(&self) -> SocketAddr {
        self.shared.local_addr
    }

    /// Sets the cluster id. It can be set only once. From then on this node refuses peers of other clusters,
    /// also on existing connections, and peers of the same cluster see this node as part of it.
    pub fn set_cluster(&self, cluster_id: u128) {
        if !self.shared.context.set_cluster(cluster_id) {
            let ours = self.shared.context.cluster();
            return tracing::error!(
                "cannot change the cluster id from {ours:032x} to {cluster_id:032x}: it can be set only \
                    once, and not to 0"
            );
        }
        self.shared.peers.announce_cluster();
    }

    /// Sets or changes the address of a node. A change closes the connections to the old address, and calls
    /// in flight are lost.
    pub fn set_peer(&self, node: NodeId, addr: &str) {
        self.shared.peers.set(&self.shared.context, node, addr);
    }

    /// Forgets a node and closes its connections in both directions. The node may still connect to this one
    /// again.
    pub fn remove_peer(&self, node: NodeId) {
        self.shared.peers.remove(&self.shared.context, node);
        let inbound = self.shared.inbound.lock();
        for peer in inbound.values().filter(|peer| peer.node == node) {
            peer.outbox.close();
        }
    }

    /// Calls a node and waits for its response, for up to `timeout` plus the measured round trip. The frame
    /// is queued before this future first yields, so calls to one node and lane arrive in the order in which
    /// their futures were first polled.
    ///
    /// The first call to a peer waits for the connection. While a peer cannot be reached, calls fail at once.
    /// A call to this node itself goes directly to its handler. Dropping the future gives up the call.
    ///
    /// # Errors
    ///
    /// - [`CallError::NotSent`] if there is no connection, the queue is full, or the body exceeds the frame
    ///   size limit. The peer has not received the call.
    /// - [`CallError::Refused`] if the handshake found another cluster, node id or protocol version. The peer
    ///   has not received the call.
    /// - [`CallError::Lost`] if the connection broke or the call timed out. The peer may have executed the
    ///   call.
    pub async fn call(
        &self,
        node: NodeId,
        lane: Lane,
        service: Service,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        self.call_with(node, lane, CallOrder::Ordered, service, body, timeout).await
    }

    /// Like [`Self::call`] on [`Lane::Control`], but later calls may overtake this one if it is large. Use it
    /// for calls that contain values, which would otherwise delay Raft messages. These are clients'
    /// requests, so the node is then [monitored](Self::monitor).
    ///
    /// # Errors
    ///
    /// As for [`Self::call`].
    pub async fn call_unordered(
        &self,
        node: NodeId,
        service: Service,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        self.call_with(node, Lane::Control, CallOrder::Unordered, service, body, timeout).await
    }

    async fn call_with(
        &self,
        node: NodeId,
        lane: Lane,
        order: CallOrder,
        service: Service,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        check_size(&body)?;
        if node == self.shared.context.node {
            return self.shared.call_self(service, body, timeout).await;
        }
        let waiting = self.shared.peers.link(node, lane)?.call(service, body, order)?;
        waiting.wait(timeout + self.round_trip(node)).await
    }

    /// Returns whether there is a connection to a node on which calls can be made.
    pub fn reaches(&self, node: NodeId) -> bool {
        self.shared.peers.link(node, Lane::Control).is_ok_and(|link| link.is_connected())
    }

    /// Returns this node's view of its links to the peers.
    pub fn links(&self) -> LinkReport {
        self.shared.context.status.routes().own_report()
    }

    /// Returns the direct links between all nodes, as far as this node knows them.
    pub fn connectivity(&self) -> Connectivity {
        self.shared.context.status.routes().connectivity()
    }

    /// Returns for how long no route to a peer has worked. Messages from that peer may still arrive.
    pub fn unreachable_for(&self, node: NodeId) -> Duration {
        self.shared.context.heartbeat * self.shared.context.status.routes().unreachable_for(node)
    }

    /// Returns whether the direct link to a peer is [narrow](PeerLink::is_narrow), and no way around it has
    /// been found. Calls then still use that link, but may wait for a long time behind other data.
    pub fn has_only_a_narrow_link_to(&self, node: NodeId) -> bool {
        self.shared.context.status.routes().has_only_a_narrow_link_to(node)
    }

    /// Returns the measured round trip to a node, for use in timeouts. It is zero if no route works, and at
    /// most [`ROUND_TRIP_ADAPTED_MS_MAX`]. Leases, and the time for which a restarted voter must not vote,
    /// must never depend on it.
    pub fn round_trip(&self, node: NodeId) -> Duration {
        self.shared.context.round_trip(node)
    }

    /// Returns the longest [`Self::round_trip`] to any peer.
    pub fn longest_round_trip(&self) -> Duration {
        let measured_ms = self.shared.context.status.longest_round_trip_ms();
        Duration::from_millis(measured_ms.min(ROUND_TRIP_ADAPTED_MS_MAX).into())
    }

    /// Extends the timeout of one step of a request by the time that the step may spend on the slowest
    /// working link.
    pub fn with_round_trips(&self, timeout: Duration) -> Duration {
        timeout + REQUEST_ROUND_TRIPS * self.longest_round_trip()
    }

    /// Calls the node that listens at `addr`, over a separate connection. This is for seeds, whose ids are
    /// not known yet.
    ///
    /// # Errors
    ///
    /// As for [`Self::call`]. A timeout while connecting is [`CallError::NotSent`].
    pub async fn call_addr(
        &self,
        addr: &str,
        service: Service,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        check_size(&body)?;
        let context = &self.shared.context;
        let hello = Hello::new(context, Lane::Control, 0);
        dial::call_once(context, addr, hello, service, body, timeout).await
    }

    /// Returns the time since this node last received anything from a peer, on a connection in either
    /// direction, or `None` if nothing has arrived since [`Self::set_peer`]. It stays within the interval of
    /// status messages while the peer is up and connected.
    pub fn last_contact(&self, node: NodeId) -> Option<Duration> {
        if node == self.shared.context.node {
            return Some(Duration::ZERO);
        }
        self.shared.peers.detector(node)?.silent_for(&self.shared.context)
    }

    /// Returns whether the statuses of a peer still arrive and report no stall, so that its
    /// [report](Self::watch_reports) is current. Statuses may arrive although no call to that peer
    /// succeeds.
    pub fn receives_statuses_from(&self, node: NodeId) -> bool {
        let detector = self.shared.peers.detector(node);
        detector.is_some_and(|detector| detector.receives_statuses(&self.shared.context))
    }

    /// Returns the health of a node as this one sees it, or `None` if the node is not a peer.
    pub fn health(&self, node: NodeId) -> Option<Health> {
        Some(self.shared.peers.detector(node)?.health())
    }

    /// Makes this node and a peer notice each other's failure as early as possible, for the next
    /// [`MONITORED_FOR`](crate::limits::MONITORED_FOR). Without this or a pending call, it may take ten more
    /// heartbeats.
    pub fn monitor(&self, node: NodeId) {
        if let Some(detector) = self.shared.peers.detector(node) {
            detector.monitor(&self.shared.context);
        }
    }

    /// Scales a failure-detection `timeout`, which was chosen for the default heartbeat interval, to the
    /// configured interval.
    pub fn scaled(&self, timeout: Duration) -> Duration {
        crate::limits::scaled(timeout, self.shared.context.heartbeat)
    }

    /// Replaces this node's report, which the next status brings to every peer.
    pub fn publish_report(&self, report: Bytes) {
        self.shared.context.status.publish(report);
    }

    /// Returns the latest report of each peer, even if that peer has failed since. A report is empty until
    /// its peer has published one.
    pub fn watch_reports(&self) -> watch::Receiver<BTreeMap<NodeId, Bytes>> {
        self.shared.context.status.reports.subscribe()
    }

    /// Returns the health of every peer, ordered by id.
    pub fn healths(&self) -> Vec<(NodeId, Health)> {
        self.shared.peers.health()
    }

    /// Returns a receiver that changes whenever the state of a peer changes, a [lapse](Self::has_lapsed)
    /// begins, or [`Self::reaches`] becomes false. It also changes periodically while
    /// [`Self::has_only_a_narrow_link_to`] is true of any peer.
    pub fn watch_health(&self) -> watch::Receiver<u64> {
        self.shared.context.watch_health()
    }

    /// Returns the monitor of the node's essential tasks. The transport owns it because it starts first.
    pub fn task_monitor(&self) -> &TaskMonitor {
        &self.shared.context.task_monitor
    }

    /// Returns the counters and the state of every lane.
    pub fn stats(&self) -> TransportStats {
        let counters = &self.shared.context.counters;
        TransportStats {
            frames_in: counters.frames_in.get(),
            frames_out: counters.frames_out.get(),
            bytes_in: counters.bytes_in.get(),
            bytes_out: counters.bytes_out.get(),
            writes: counters.writes.get(),
            connects: counters.connects.get(),
            inbound: self.shared.inbound.lock().len() as u64,
            event_loop_lag: counters.event_loop_lag.lock().clone(),
            peers: self.shared.peers.stats(),
        }
    }

    /// Closes the listener and all connections, and waits for all tasks of this transport to end. Calls in
    /// flight and later calls fail, and unwritten responses are dropped.
    pub async fn shutdown(&self) {
        self.shared.context.stop();
        self.shared.peers.shut_down();
        // The handler often holds this transport. Dropping the handler here breaks the reference cycle.
        *self.shared.handler.lock() = None;
        *self.shared.listener.lock() = None;
        self.shared.context.ended().await;
    }
}

fn too_large(body: &Bytes) -> bool {
    body.len() > FRAME_BYTES_MAX - HEADER_BYTES
}

fn check_size(body: &Bytes) -> Result<(), CallError> {
    if too_large(body) {
        return Err(CallError::NotSent(format!(
            "an RPC of {} bytes exceeds the frame size limit",
            body.len()
        )));
    }
    Ok(())
}
