//! Presents Quorate's topology in the terms of Redis Cluster.
//!
//! A Quorate node leads some groups and follows others, but Redis clients expect each node to be either a
//! master or a replica. If a node appeared as both, redis-py would treat a leader as a replica and omit its
//! keys from `SCAN` and `DBSIZE`. A node that leads any slots therefore appears only as a master. A voter
//! that leads none appears as a replica of the slots that it stores.
//!
//! The master of a slot range is its `contact`: the group's leader or, while there is none, a voter that
//! queues requests until there is one.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use quorate_cluster::{PeerHealth, ServedSlots, Topology};
use quorate_commands::protocol::Value;
use quorate_node::PeerState;
use quorate_primitives::NodeId;
use quorate_primitives::slot::SLOTS;
use quorate_primitives::time::UnixTime;

/// The current topology, as reported to Redis Cluster clients.
pub(super) struct ClusterReport<'a> {
    /// The cluster id, from which the node ids are derived.
    pub(super) cluster: String,
    pub(super) topology: &'a Topology,
}

impl ClusterReport<'_> {
    pub(super) fn id(&self, node: NodeId) -> String {
        redis_node_id(&self.cluster, node)
    }

    /// Returns the host and the port where clients reach a node. If the node has no such address, returns the
    /// address of this node.
    pub(super) fn address(&self, node: NodeId) -> (String, u16) {
        let of = |node: NodeId| self.topology.nodes.get(&node).and_then(|spec| spec.resp_cluster.clone());
        host_and_port(&of(node).or_else(|| of(self.topology.me)).unwrap_or_default())
    }

    fn leads(&self, node: NodeId) -> bool {
        self.topology.slots.iter().any(|range| range.contact == Some(node))
    }

    /// Returns the replicas of a range that are not shown as masters.
    fn replicas(&self, range: &ServedSlots) -> impl Iterator<Item = NodeId> {
        range.replicas.iter().copied().filter(|&node| !self.leads(node))
    }

    /// Returns the master of a replica, or `None` for a master. Only the first of several masters is
    /// reported.
    pub(super) fn master_of(&self, node: NodeId) -> Option<NodeId> {
        let is_replicated_here = |range: &&ServedSlots| self.replicas(range).any(|replica| replica == node);
        self.topology.slots.iter().find(is_replicated_here)?.contact
    }

    /// Returns the state of a node, as this node sees it. This node itself is always alive.
    fn state(&self, node: NodeId) -> PeerState {
        self.topology.health.get(&node).map_or(PeerState::Alive, |sign| sign.state)
    }

    /// Returns the lines of `INFO replication` that describe this node's master or replicas.
    pub(super) fn replication_info(&self) -> Vec<String> {
        let me = self.topology.me;
        let is_up = |node: NodeId| self.state(node) != PeerState::Down;
        if let Some(master) = self.master_of(me) {
            let (host, port) = self.address(master);
            return vec![
                "role:slave".to_owned(),
                format!("master_host:{host}"),
                format!("master_port:{port}"),
                format!("master_link_status:{}", if is_up(master) { "up" } else { "down" }),
                "slave_read_only:1".to_owned(),
                "connected_slaves:0".to_owned(),
            ];
        }
        let nodes = self.topology.nodes.keys().copied();
        let replicas: Vec<NodeId> =
            nodes.filter(|&node| self.master_of(node) == Some(me) && is_up(node)).collect();
        let mut lines = vec!["role:master".to_owned(), format!("connected_slaves:{}", replicas.len())];
        for (index, node) in replicas.into_iter().enumerate() {
            let (host, port) = self.address(node);
            lines.push(format!("slave{index}:ip={host},port={port},state=online"));
        }
        lines
    }

    pub(super) fn slots(&self) -> Value {
        let ranges = self.topology.slots.iter().filter_map(|range| {
            let reachable = self.replicas(range).filter(|&node| self.state(node) != PeerState::Down);
            let nodes = [range.contact?].into_iter().chain(reachable);
            let node = |node| {
                let (host, port) = self.address(node);
                let id = Value::Bulk(self.id(node).into());
                Value::Array(vec![
                    Value::Bulk(host.into()),
                    Value::Int(port.into()),
                    id,
                    Value::Array(Vec::new()),
                ])
            };
            let bounds = [range.from, range.to].map(|slot| Value::Int(slot.into()));
            Some(Value::Array(bounds.into_iter().chain(nodes.map(node)).collect()))
        });
        Value::Array(ranges.collect())
    }

    pub(super) fn shards(&self) -> Value {
        let groups: BTreeSet<_> = self.topology.slots.iter().map(|range| range.group).collect();
        let shard = |group| {
            let ranges = || self.topology.slots.iter().filter(move |range| range.group == group);
            let slots = ranges().flat_map(|range| [range.from, range.to]).map(|slot| Value::Int(slot.into()));
            let first = ranges().next();
            let master = first.and_then(|range| range.contact).map(|node| self.shard_node(node, "master"));
            let replicas = first.into_iter().flat_map(|range| self.replicas(range));
            let replicas = replicas.map(|node| self.shard_node(node, "replica"));
            Value::Map(vec![
                (Value::text("slots"), Value::Array(slots.collect())),
                (Value::text("nodes"), Value::Array(master.into_iter().chain(replicas).collect())),
            ])
        };
        Value::Array(groups.into_iter().map(shard).collect())
    }

    fn shard_node(&self, node: NodeId, role: &'static str) -> Value {
        let (host, port) = self.address(node);
        let host = Value::Bulk(host.into());
        let health = if self.state(node) == PeerState::Down { "fail" } else { "online" };
        Value::Map(vec![
            (Value::text("id"), Value::Bulk(self.id(node).into())),
            (Value::text("port"), Value::Int(port.into())),
            (Value::text("ip"), host.clone()),
            (Value::text("endpoint"), host),
            (Value::text("role"), Value::text(role)),
            (Value::text("health"), Value::text(health)),
        ])
    }

    pub(super) fn nodes(&self) -> String {
        self.topology.nodes.keys().map(|&node| self.line(node) + "\n").collect()
    }

    pub(super) fn replicas_of(&self, id: &[u8]) -> Value {
        let nodes = || self.topology.nodes.keys().copied();
        let Some(master) = nodes().find(|&node| self.id(node).as_bytes() == id) else {
            return Value::err(format_args!("Unknown node {}", crate::reply::quoted(id)));
        };
        if self.master_of(master).is_some() {
            return Value::err("The specified node is not a master");
        }
        let replicas = nodes().filter(|&node| self.master_of(node) == Some(master));
        Value::Array(replicas.map(|node| Value::Bulk(self.line(node).into())).collect())
    }

    /// Returns a node's line in `CLUSTER NODES`: id, addresses, flags, master, ping-sent (always 0),
    /// pong-recv, epoch, link state and slots.
    fn line(&self, node: NodeId) -> String {
        let (id, (host, port)) = (self.id(node), self.address(node));
        let peers = self.topology.nodes.get(&node).map_or(0, |spec| host_and_port(&spec.peer).1);
        let master = self.master_of(node);
        let role = if master.is_some() { "slave" } else { "master" };
        let me = if node == self.topology.me { "myself," } else { "" };

        // `contact_ms` is the Unix time of the last message from the node, or 0 if there has been none.
        let (fails, contact_ms, link) = match self.topology.health.get(&node) {
            None => ("", UnixTime::ZERO, "connected"),
            Some(&PeerHealth { state: PeerState::Alive, contact_ms }) => ("", contact_ms, "connected"),
            Some(&PeerHealth { state: PeerState::Down, contact_ms }) => (",fail", contact_ms, "disconnected"),
            Some(&PeerHealth { state: PeerState::Suspect, contact_ms: UnixTime::ZERO }) => {
                ("", UnixTime::ZERO, "disconnected")
            }
            Some(&PeerHealth { state: PeerState::Suspect, contact_ms }) => {
                (",fail?", contact_ms, "disconnected")
            }
        };
        let master = master.map_or_else(|| "-".to_owned(), |master| self.id(master));
        let epoch = self.topology.epoch;

        let mut line =
            format!("{id} {host}:{port}@{peers} {me}{role}{fails} {master} 0 {contact_ms} {epoch} {link}");
        for range in self.topology.slots.iter().filter(|range| range.contact == Some(node)) {
            // Writing to a string cannot fail.
            let _ = if range.from == range.to {
                write!(line, " {}", range.from)
            } else {
                write!(line, " {}-{}", range.from, range.to)
            };
        }
        line
    }

    pub(super) fn info(&self) -> String {
        let ranges = &self.topology.slots;
        let count = |counts: &dyn Fn(&ServedSlots) -> bool| {
            let counted = ranges.iter().filter(|range| counts(range));
            counted.map(|range| u32::from(range.to - range.from) + 1).sum::<u32>()
        };
        let led_by_one =
            |state| move |range: &ServedSlots| range.leader.is_some_and(|leader| self.state(leader) == state);

        let assigned = count(&|_| true);
        let ok = count(&led_by_one(PeerState::Alive));
        let suspected = count(&led_by_one(PeerState::Suspect));
        let leaders: BTreeSet<_> = ranges.iter().filter_map(|range| range.leader).collect();
        let state = if ok + suspected == u32::from(SLOTS) { "ok" } else { "fail" };

        let lines = BTreeMap::from([
            ("cluster_current_epoch", self.topology.epoch.to_string()),
            ("cluster_enabled", "1".to_owned()),
            ("cluster_known_nodes", self.topology.nodes.len().to_string()),
            ("cluster_my_epoch", self.topology.epoch.to_string()),
            ("cluster_size", leaders.len().to_string()),
            ("cluster_slots_assigned", assigned.to_string()),
            ("cluster_slots_fail", (assigned - ok - suspected).to_string()),
            ("cluster_slots_ok", ok.to_string()),
            ("cluster_slots_pfail", suspected.to_string()),
            ("cluster_state", state.to_owned()),
        ]);
        lines.iter().map(|(key, value)| format!("{key}:{value}\r\n")).collect()
    }
}

/// Returns a node's id for Redis Cluster and Sentinel clients: 40 hex digits derived from the cluster id and
/// the node id.
pub(crate) fn redis_node_id(cluster: &str, node: NodeId) -> String {
    let first = fnv(cluster, 0);
    let second = fnv(cluster, 1) as u32;
    format!("{first:016x}{second:08x}{node:016x}")
}

pub(crate) fn host_and_port(address: &str) -> (String, u16) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, "0"));
    (host.trim_start_matches('[').trim_end_matches(']').to_owned(), port.parse().unwrap_or(0))
}

/// Returns the 64-bit FNV-1a hash of `salt` followed by `text`.
fn fnv(text: &str, salt: u8) -> u64 {
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
    [salt].into_iter().chain(text.bytes()).fold(0xcbf2_9ce4_8422_2325, step)
}

#[cfg(test)]
mod tests;
