//! The cluster's nodes, groups and slots, and the order of the nodes for a key.

use std::sync::Arc;

use crc::{CRC_16_XMODEM, Crc};
use hyper::header::HeaderValue;
use serde::Deserialize;

use crate::parse_endpoint;
use crate::random;

const SLOTS: u16 = 16_384;
/// The CRC16 that maps keys to slots (Redis Cluster specification, "Key distribution model").
const SLOT_HASH: Crc<u16> = Crc::<u16>::new(&CRC_16_XMODEM);

/// The response of `GET /v1/topology`. Without the fields that have a default, the client loses only its
/// preference among the nodes.
#[derive(Debug, Deserialize)]
pub(super) struct ReceivedTopology {
    cluster_id: String,
    nodes: Vec<ReceivedNode>,
    #[serde(default)]
    groups: Vec<Group>,
    #[serde(default)]
    slots: Vec<SlotRange>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ReceivedNode {
    id: u64,
    url: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Group {
    id: u32,
    leader: Option<u64>,
    replicas: Vec<u64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct SlotRange {
    first: u16,
    last: u16,
    group: u32,
}

/// A topology with only those addresses that the client may use.
#[derive(Debug)]
pub(super) struct Topology {
    pub(super) cluster_id: HeaderValue,
    nodes: Vec<(u64, Arc<str>)>,
    groups: Vec<Group>,
    /// The ranges in ascending order.
    slots: Vec<SlotRange>,
    /// Whether every node leads a group. Otherwise, a preference for leaders would leave some nodes idle.
    prefers_leaders: bool,
}

impl Topology {
    /// Leaves out the addresses that are invalid or, with `needs_tls`, do not use `https`. Returns `None`
    /// if the cluster's id cannot be sent in a header.
    pub(super) fn new(received: ReceivedTopology, needs_tls: bool) -> Option<Self> {
        let ReceivedTopology { cluster_id, nodes: all_nodes, groups, mut slots } = received;
        slots.sort_by_key(|range| range.first);
        let prefers_leaders =
            all_nodes.iter().all(|node| groups.iter().any(|group| group.leader == Some(node.id)));

        let mut nodes = Vec::new();
        for node in all_nodes {
            if let Ok(url) = parse_endpoint(&node.url)
                && (!needs_tls || url.starts_with("https:"))
            {
                nodes.push((node.id, url.into()));
            }
        }

        Some(Self { cluster_id: cluster_id.try_into().ok()?, nodes, groups, slots, prefers_leaders })
    }

    pub(super) fn urls(&self) -> impl Iterator<Item = &Arc<str>> {
        self.nodes.iter().map(|(_, url)| url)
    }

    /// Returns the leader of the key's group if leaders are preferred, then its replicas, then the other
    /// nodes. Nodes of the same rank are in random order.
    pub(super) fn urls_in_order(&self, key: Option<&[u8]>) -> impl Iterator<Item = &Arc<str>> {
        let mut nodes: Vec<_> = self.nodes.iter().collect();
        for last in (1..nodes.len()).rev() {
            nodes.swap(last, random::below(last + 1));
        }

        if let Some(group) = key.and_then(|key| self.group_of(key)) {
            let preferred = group.leader.filter(|_| self.prefers_leaders);
            nodes.sort_by_key(|(id, _)| (Some(*id) != preferred, !group.replicas.contains(id)));
        }
        nodes.into_iter().map(|(_, url)| url)
    }

    fn group_of(&self, key: &[u8]) -> Option<&Group> {
        let slot = slot_of(key);
        let range = self.slots.get(self.slots.partition_point(|range| range.last < slot))?;
        self.groups.iter().find(|group| group.id == range.group)
    }
}

/// Returns the slot of a key. Duplicates the server's function, on which the client does not depend.
fn slot_of(key: &[u8]) -> u16 {
    let tag = key.iter().position(|&byte| byte == b'{').and_then(|open| {
        let rest = &key[open + 1..];
        rest.iter().position(|&byte| byte == b'}').filter(|&length| length > 0).map(|length| &rest[..length])
    });
    SLOT_HASH.checksum(tag.unwrap_or(key)) % SLOTS
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::json;

    use super::*;

    /// Returns three nodes, and groups with these leaders. The first group has the slot of `foo`.
    fn topology(leaders: &[u64], needs_tls: bool) -> Topology {
        let group = |(id, leader)| json!({ "id": id, "leader": leader, "replicas": [1, 2] });
        let received = json!({
            "cluster_id": "c",
            "nodes": [
                { "id": 1, "url": "https://a" },
                { "id": 2, "url": "http://b" },
                { "id": 3, "url": "http://c" },
            ],
            "groups": (1..).zip(leaders).map(group).collect::<Vec<_>>(),
            "slots": [{ "first": 8192, "last": 16383, "group": 1 }, { "first": 0, "last": 8191, "group": 2 }],
        });
        Topology::new(serde_json::from_value(received).unwrap(), needs_tls).unwrap()
    }

    #[test]
    fn nodes_are_discovered_although_fields_are_missing() {
        let nodes = json!([{ "id": 1, "url": "http://a:7070" }, { "id": 2 }]);
        for received in [
            json!({ "cluster_id": "c", "nodes": nodes }),
            json!({ "cluster_id": "c", "nodes": nodes, "groups": [{ "id": 1 }], "slots": [{ "last": 16383 }] }),
        ] {
            let topology = Topology::new(serde_json::from_value(received).unwrap(), false).unwrap();
            assert_eq!(topology.urls_in_order(Some(b"foo")).count(), 1);
        }
    }

    /// Returns all URLs that come first for the key `foo`. The order is partly random, so it is sampled
    /// often.
    fn first_choices(topology: &Topology) -> Vec<&str> {
        let choices = (0..200).map(|_| &**topology.urls_in_order(Some(b"foo")).next().unwrap());
        choices.collect::<BTreeSet<_>>().into_iter().collect()
    }

    #[test]
    fn leader_is_preferred_only_if_every_node_leads_a_group() {
        assert_eq!(first_choices(&topology(&[2, 1, 3], false)), ["http://b:80"]);
        assert_eq!(first_choices(&topology(&[2, 1], false)), ["http://b:80", "https://a:443"]);
    }

    #[test]
    fn addresses_with_weaker_tls_are_ignored() {
        assert_eq!(
            topology(&[2, 1, 3], true).urls().map(|url| &**url).collect::<Vec<_>>(),
            ["https://a:443"]
        );
    }

    proptest::proptest! {
        #[test]
        fn slots_match_server(key in "[a{}]{0,6}") {
            proptest::prop_assert_eq!(slot_of(key.as_bytes()), quorate_primitives::slot::slot_of(key.as_bytes()));
        }
    }
}
