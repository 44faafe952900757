//! Keepalives: one message per peer that covers all quiesced groups that this node leads.
//!
//! A quiesced follower receives nothing else from its leader, so missing keepalives show that the leader's
//! node has restarted or lost the leadership. The response lists the groups whose replicas do not rely on the
//! keepalive; they need heartbeats, so the leader wakes them. A silent node is noticed by the failure
//! detector.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::codec::{DecodeError, Decoder, put_value};
use quorate_base::{GroupId, NodeId};
use quorate_net::transport::{Lane, PeerState, Transport};

use crate::Group;
use crate::limits::keepalive_interval;
use crate::replication::wire;

/// The quiesced groups that a node leads, each with its term and its clock in ms.
type LedGroups = Vec<(GroupId, u64, Option<u64>)>;

/// Decides which groups may quiesce and sends keepalives for them. Never returns. `groups` returns the groups
/// that are open on this node.
pub async fn send_keepalives(transport: Transport, lease_ms: u64, groups: impl Fn() -> Vec<Arc<Group>>) {
    let mut health = transport.watch_health();
    let mut alive = BTreeSet::new();
    loop {
        let before = std::mem::replace(&mut alive, alive_nodes(&transport));
        let groups = groups();
        for (node, led) in quiesced_by_peer(&groups, &alive, alive == before) {
            tokio::spawn(send(transport.clone(), node, led, groups.clone(), lease_ms));
        }
        // A change in a node's health changes which groups may quiesce. An error means that the transport has
        // stopped, and this task is about to stop too.
        let _ = tokio::time::timeout(keepalive_interval(lease_ms), health.changed()).await;
    }
}

/// Handles a keepalive from `node`. The response lists the groups for which no local replica relies on it.
pub fn receive_keepalive(
    node: NodeId,
    body: Bytes,
    group: impl Fn(GroupId) -> Option<Arc<Group>>,
) -> Result<Bytes, DecodeError> {
    let led: LedGroups = wire::decode(body, Decoder::value)?;
    let mut refused = Vec::new();
    for (id, term, time_ms) in led {
        if !group(id).is_some_and(|replica| replica.keepalive(node, term, time_ms)) {
            refused.push(id);
        }
    }
    Ok(wire::encode(|out| put_value(out, &refused)))
}

fn alive_nodes(transport: &Transport) -> BTreeSet<NodeId> {
    let healths = transport.healths().into_iter();
    healths.filter(|(_, health)| health.state == PeerState::Alive).map(|(node, _)| node).collect()
}

/// Returns the quiesced groups that this node leads, by the peer that needs the keepalive.
fn quiesced_by_peer(
    groups: &[Arc<Group>],
    alive: &BTreeSet<NodeId>,
    is_unchanged: bool,
) -> BTreeMap<NodeId, LedGroups> {
    let mut all: BTreeMap<NodeId, LedGroups> = BTreeMap::new();
    for group in groups {
        let Some(quiesced) = group.check_quiescence(alive, is_unchanged) else { continue };
        for &node in quiesced.with.iter() {
            all.entry(node).or_default().push((
                group.id(),
                quiesced.term,
                group.leadership.applied.clock.synchronized_ms(),
            ));
        }
    }
    all
}

async fn send(transport: Transport, node: NodeId, led: LedGroups, groups: Vec<Arc<Group>>, lease_ms: u64) {
    let body = wire::encode(|out| put_value(out, &led));
    let call = transport.call(node, Lane::Control, wire::KEEPALIVE, body, keepalive_interval(lease_ms));
    // A failed keepalive needs no handling: the peer detects the missing keepalive itself.
    let Ok(response) = call.await else { return };
    match wire::decode(response, Decoder::value::<Vec<GroupId>>) {
        Ok(refused) => {
            let refused = |group: &&Arc<Group>| refused.contains(&group.id());
            groups.iter().filter(refused).for_each(|group| group.wake());
        }
        Err(error) => tracing::warn!(peer = node, %error, "malformed keepalive response"),
    }
}
