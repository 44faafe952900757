//! Keepalives: one message to each other node for all groups at rest that this node leads.
//!
//! A follower at rest receives nothing else from its leader. So missing keepalives show it that the leader's
//! node has restarted or no longer leads. A node answers a keepalive with the groups for which its replicas
//! do not rely on it. Those need heartbeats, so the leader wakes them. A node that falls silent is noticed in
//! the usual way (`transport::Health`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::codec::{DecodeError, Decoder, put_u32, put_varint};
use quorate_base::{GroupId, NodeId};

use crate::Group;
use crate::replication::wire;
use quorate_common::limits::keepalive_interval;
use quorate_net::transport::{Lane, PeerState, Transport};

/// The groups that a node leads at rest, each with its term.
type LedGroups = Vec<(GroupId, u64)>;

/// Decides which groups may rest, and sends keepalives for those that do, for ever. `groups` returns those open here.
pub async fn send_keepalives(
    transport: Transport,
    lease_ms: u64,
    groups: impl Fn() -> Vec<Arc<Group>>,
) {
    let mut health = transport.watch_health();
    let mut living = BTreeSet::new();
    loop {
        let before = std::mem::replace(&mut living, living_nodes(&transport));
        let groups = groups();
        for (node, led) in resting(&groups, &living, living == before) {
            tokio::spawn(send(transport.clone(), node, led, groups.clone(), lease_ms));
        }
        // A node that comes or goes changes which groups may rest. After an error the transport has stopped, and so will this
        // task.
        let _ = tokio::time::timeout(keepalive_interval(lease_ms), health.changed()).await;
    }
}

/// Answers a keepalive of `node` with the groups for which no replica here relies on it.
pub fn receive_keepalive(
    node: NodeId,
    body: Bytes,
    group: impl Fn(GroupId) -> Option<Arc<Group>>,
) -> Result<Bytes, DecodeError> {
    let relies = |(id, term)| group(id).is_some_and(|replica| replica.keepalive(node, term));
    let led = wire::decode(body, |input| all(input, |input| Ok((input.u32()?, input.varint()?))))?;
    let refused = led.into_iter().filter(|&led| !relies(led));
    Ok(wire::encode(|out| refused.for_each(|(group, _)| put_u32(out, group))))
}

fn living_nodes(transport: &Transport) -> BTreeSet<NodeId> {
    let healths = transport.healths().into_iter();
    healths.filter(|(_, health)| health.state == PeerState::Alive).map(|(node, _)| node).collect()
}

/// Returns the groups this node leads at rest, by the nodes that need a keepalive.
fn resting(groups: &[Arc<Group>], living: &BTreeSet<NodeId>, as_before: bool) -> BTreeMap<NodeId, LedGroups> {
    let mut all: BTreeMap<NodeId, LedGroups> = BTreeMap::new();
    for group in groups {
        let Some(resting) = group.look(living, as_before) else { continue };
        resting.with.iter().for_each(|&node| all.entry(node).or_default().push((group.id(), resting.term)));
    }
    all
}

async fn send(transport: Transport, node: NodeId, led: LedGroups, groups: Vec<Arc<Group>>, lease_ms: u64) {
    let body = wire::encode(|out| {
        for &(group, term) in &led {
            put_u32(out, group);
            put_varint(out, term);
        }
    });
    let call = transport.call(node, Lane::Control, wire::KEEPALIVE, body, keepalive_interval(lease_ms));
    // Without an answer nobody has objected. A node that did not get the keepalive will miss it.
    let Ok(answer) = call.await else { return };
    match wire::decode(answer, |input| all(input, Decoder::u32)) {
        Ok(refused) => {
            let refused = |group: &&Arc<Group>| refused.contains(&group.id());
            groups.iter().filter(refused).for_each(|group| group.disturb());
        }
        Err(error) => tracing::warn!(peer = node, %error, "malformed answer to a keepalive"),
    }
}

/// Reads items up to the end of a message.
fn all<T>(
    input: &mut Decoder,
    read: impl Fn(&mut Decoder) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let mut items = Vec::new();
    while input.remaining() > 0 {
        items.push(read(input)?);
    }
    Ok(items)
}
