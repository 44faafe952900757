//! Detects a node that runs in two processes at once, for example from a copied data directory, and
//! excludes both processes from the cluster (`docs/design/membership.md`).
//!
//! This concerns processes that have both been admitted, because one was silent when the other arrived as a
//! [newcomer](super::newcomer).
//!
//! Each of the processes may have voted or acknowledged entries without the other's knowledge, so Raft can
//! trust neither. A message from another process proves nothing, because it may be a late one from before a
//! restart. So whenever a peer opens a connection, this node sends a *challenge* on all connections of that
//! peer. Two processes have run at once if each responds to a challenge that was sent after the other had
//! connected.
//!
//! The node is then permanently *duplicated*. Every node that knows this refuses its connections, and
//! passes the knowledge on to its own peers, so no quorum is needed. The layer above stores it on disk.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use quorate_primitives::NodeId;
use quorate_primitives::codec::{Decoder, put_value};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::newcomer::NewcomerRefusal;
use crate::peer::context::TransportContext;
use crate::peer::shared_state::{AcceptedPeer, TransportShared};
use crate::peer::wire::frame::{FrameError, FrameKind, PeerFrame};

/// The nodes that have run in two processes at once, each with the peer addresses of those processes.
pub type DuplicatedNodes = BTreeMap<NodeId, [String; 2]>;

/// What this node knows about duplicated nodes.
#[derive(Debug, Default)]
pub(crate) struct Quarantine {
    /// The address by which this process is named if it turns out to be a duplicate.
    pub(crate) own_address: OnceLock<String>,
    pub(crate) nodes: watch::Sender<DuplicatedNodes>,
    /// Set once a member has refused this process as a newcomer.
    pub(crate) own_refusal: watch::Sender<Option<NewcomerRefusal>>,
}

/// A process's proof that it was running after a challenge had been sent.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ChallengeResponse {
    /// The highest connection number that the challenger had assigned when it sent the challenge.
    pub(crate) challenge: u64,
    /// A random number that distinguishes processes with the same node id.
    process: u64,
    pub(crate) address: String,
}

impl Quarantine {
    pub(crate) fn contains(&self, node: NodeId) -> bool {
        self.nodes.borrow().contains_key(&node)
    }

    /// Adds nodes. None is ever removed, because ids are not reused.
    pub(crate) fn add(&self, more: DuplicatedNodes) {
        self.nodes.send_if_modified(|nodes| {
            let before = nodes.len();
            for (node, addresses) in more {
                nodes.entry(node).or_insert(addresses);
            }
            nodes.len() > before
        });
    }

    /// Adds the nodes of a [`FrameKind::DuplicatedNodes`] frame.
    pub(crate) fn receive(&self, frame: PeerFrame) -> Result<(), FrameError> {
        self.add(decode(frame)?);
        Ok(())
    }

    /// Returns the frame that tells a node why it is refused. It names only that node, because a handshake
    /// has little space.
    pub(crate) fn refusal_of(&self, node: NodeId) -> Option<PeerFrame> {
        let addresses = self.nodes.borrow().get(&node)?.clone();
        Some(encode(FrameKind::DuplicatedNodes, &DuplicatedNodes::from([(node, addresses)])))
    }
}

/// Returns whether this node must not communicate with `peer`, because one of the two is duplicated, or
/// because this process has been refused as a newcomer.
pub(crate) fn excludes(context: &TransportContext, peer: NodeId) -> bool {
    let quarantine = &context.quarantine;
    quarantine.contains(peer)
        || quarantine.contains(context.node)
        || quarantine.own_refusal.borrow().is_some()
}

/// Returns the challenge with this number.
pub(crate) fn challenge(number: u64) -> PeerFrame {
    PeerFrame { call: number, ..PeerFrame::control(FrameKind::Challenge, Bytes::new()) }
}

/// Challenges all connections of a peer that has just opened one, and tells it of the duplicated nodes.
pub(crate) fn check_new_connection(shared: &TransportShared, node: NodeId) {
    let inbound = shared.inbound.lock();
    let challenge = challenge(shared.last_connection.load(Ordering::Relaxed));

    for peer in inbound.values().filter(|peer| peer.node == node && is_member(&shared.context, peer)) {
        peer.outbox.send_first(challenge.clone());
        inform_or_close(&shared.context, peer);
    }
}

/// Returns this process's response to a challenge.
pub(crate) fn respond(context: &TransportContext, challenge: &PeerFrame) -> PeerFrame {
    let response = ChallengeResponse {
        challenge: challenge.call,
        process: context.status.process,
        address: context.quarantine.own_address.get().cloned().unwrap_or_default(),
    };
    encode(FrameKind::ChallengeResponse, &response)
}

/// Records the response that has arrived on an accepted connection, and quarantines its node if another
/// connection has a response from another process that was running at the same time.
pub(crate) fn record_response(
    shared: &TransportShared,
    connection: u64,
    frame: PeerFrame,
) -> Result<(), FrameError> {
    let response: ChallengeResponse = decode(frame)?;
    let mut inbound = shared.inbound.lock();
    let Some(peer) = inbound.get_mut(&connection) else { return Ok(()) };
    let node = peer.node;

    // A challenge overtakes the frames that are still queued, so responses can arrive out of order.
    if peer.response.as_ref().is_none_or(|known| known.challenge < response.challenge) {
        peer.response = Some(response.clone());
        shared.newcomers.connections_changed.send_replace(());
    }

    for (&other_connection, other) in inbound.iter().filter(|(_, other)| other.node == node) {
        let Some(other) = &other.response else { continue };

        // Connections are numbered in the order of their acceptance. So this holds if each challenge was
        // sent after the other connection had been accepted.
        let ran_at_once = response.challenge >= other_connection && other.challenge >= connection;
        if ran_at_once && other.process != response.process {
            let mut addresses = [other.address.clone(), response.address.clone()];
            addresses.sort();
            shared.context.quarantine.add(DuplicatedNodes::from([(node, addresses)]));
        }
    }
    Ok(())
}

/// Closes the connections that become [excluded](excludes), and informs the other peers. Never returns.
pub(crate) async fn enforce(shared: Arc<TransportShared>) {
    let context = &shared.context;
    let mut duplicated = context.quarantine.nodes.subscribe();
    let mut own_refusal = context.quarantine.own_refusal.subscribe();

    loop {
        shared.peers.disconnect(|node| excludes(context, node));
        for peer in shared.inbound.lock().values().filter(|peer| is_member(context, peer)) {
            inform_or_close(context, peer);
        }

        // The waits cannot fail, because `context` owns the senders.
        tokio::select! {
            biased;
            _ = duplicated.changed() => {}
            _ = own_refusal.changed() => {}
        }
    }
}

/// Returns whether a peer belongs to this node's cluster. The id of a node outside this cluster means
/// nothing here, so such a node is neither challenged nor refused.
fn is_member(context: &TransportContext, peer: &AcceptedPeer) -> bool {
    context.is_same_cluster(peer.cluster)
}

/// Closes a peer's connection if it is [excluded](excludes). Otherwise sends it the list of
/// duplicated nodes. A duplicated peer learns the reason when it connects again, from
/// [`Quarantine::refusal_of`].
fn inform_or_close(context: &TransportContext, peer: &AcceptedPeer) {
    let nodes = context.quarantine.nodes.borrow().clone();
    if excludes(context, peer.node) {
        peer.outbox.close();
    } else if !nodes.is_empty() {
        peer.outbox.send_first(encode(FrameKind::DuplicatedNodes, &nodes));
    }
}

fn encode(kind: FrameKind, value: &impl Serialize) -> PeerFrame {
    let mut body = Vec::new();
    put_value(&mut body, value);
    PeerFrame::control(kind, body.into())
}

fn decode<T: DeserializeOwned>(frame: PeerFrame) -> Result<T, FrameError> {
    Decoder::new(frame.body).value().map_err(|_| FrameError::BadBody(frame.kind))
}
