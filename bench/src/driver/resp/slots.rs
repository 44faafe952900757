//! The client-side slot map: built from `CLUSTER SLOTS`, and updated by `MOVED` replies.

use anyhow::{bail, ensure};
use quorate_primitives::slot::SLOTS;
use quorate_test_resp::Value;

/// Which node has each slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Slots {
    /// The `host:port` of each known node.
    nodes: Vec<String>,
    /// The node of each slot, as an index into `nodes`. While `read` parses a reply, `usize::MAX` marks a
    /// slot without a node.
    owners: Vec<usize>,
}

impl Slots {
    /// Parses the `CLUSTER SLOTS` reply of the node at `queried`. An empty host means that node's own.
    pub(crate) fn read(reply: &Value, queried: &str) -> anyhow::Result<Self> {
        let mut slots = Self { nodes: Vec::new(), owners: vec![usize::MAX; SLOTS.into()] };
        let Value::Array(ranges) = reply else { bail!("unexpected reply {reply:?} to CLUSTER SLOTS") };
        for range in ranges {
            let (first, last, node) = one_range(range, queried)?;
            let node = slots.number(node);
            slots.owners[first..=last].fill(node);
        }
        ensure!(!slots.owners.contains(&usize::MAX), "some slots have no node: the cluster is not complete");
        Ok(slots)
    }

    /// The node of a slot.
    pub(crate) fn node(&self, slot: u16) -> usize {
        self.owners[usize::from(slot)]
    }

    /// `host:port` of a node.
    pub(crate) fn address(&self, node: usize) -> &str {
        &self.nodes[node]
    }

    /// Records that a slot has moved to `address`, and returns that node.
    pub(crate) fn move_to(&mut self, slot: u16, address: String) -> usize {
        let node = self.number(address);
        self.owners[usize::from(slot)] = node;
        node
    }

    fn number(&mut self, address: String) -> usize {
        self.nodes.iter().position(|known| *known == address).unwrap_or_else(|| {
            self.nodes.push(address);
            self.nodes.len() - 1
        })
    }
}

/// First slot, last slot and master of `[first, last, [host, port, …], …]`.
fn one_range(range: &Value, queried: &str) -> anyhow::Result<(usize, usize, String)> {
    if let Value::Array(range) = range
        && let [Value::Integer(first), Value::Integer(last), Value::Array(master), ..] = &range[..]
        && let [host, Value::Integer(port), ..] = &master[..]
        && (0..=*last).contains(first)
        && *last < i64::from(SLOTS)
    {
        let host = match host {
            Value::Bulk(host) => String::from_utf8(host.clone())?,
            _ => String::new(),
        };
        return Ok((*first as usize, *last as usize, address(&host, *port, queried)));
    }
    bail!("{range:?} is not a slot range")
}

/// Returns `host:port`, using the queried node's host if `host` is empty.
fn address(host: &str, port: impl std::fmt::Display, queried: &str) -> String {
    let own = queried.rsplit_once(':').map_or(queried, |(host, _)| host);
    format!("{}:{port}", if host.is_empty() { own } else { host })
}

/// Parses the slot and address of an error like `MOVED 3999 127.0.0.1:6381` from the node at `queried`.
/// Returns `None` for other errors.
pub(crate) fn moved(text: &str, queried: &str) -> Option<(u16, String)> {
    let (slot, to) = text.strip_prefix("MOVED ")?.split_once(' ')?;
    let (host, port) = to.rsplit_once(':')?;
    let slot = slot.parse().ok().filter(|slot| *slot < SLOTS)?;
    Some((slot, address(host, port, queried)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(first: i64, last: i64, host: &str, port: i64) -> Value {
        let master = Value::Array(vec![
            Value::Bulk(host.into()),
            Value::Integer(port),
            Value::Bulk(b"id".to_vec()),
            Value::Array(vec![]),
        ]);
        Value::Array(vec![Value::Integer(first), Value::Integer(last), master.clone(), master])
    }

    #[test]
    fn slots_belong_to_masters_and_move() {
        let reply = Value::Array(vec![range(0, 99, "a", 1), range(100, 16_383, "", 2)]);
        let mut slots = Slots::read(&reply, "seed:9").unwrap();
        assert_eq!((slots.address(slots.node(99)), slots.address(slots.node(100))), ("a:1", "seed:2"));
        let (slot, to) = moved("MOVED 100 c:3", "a:1").unwrap();
        let node = slots.move_to(slot, to);
        assert_eq!((slots.node(100), slots.address(node)), (node, "c:3"));
        assert_eq!(slots.address(slots.node(101)), "seed:2");
        assert_eq!(slots.move_to(101, "a:1".into()), slots.node(0));
    }

    #[test]
    fn an_incomplete_cluster_is_refused() {
        let gap = Value::Array(vec![range(0, 99, "a", 1)]);
        assert!(Slots::read(&gap, "a:1").unwrap_err().to_string().contains("not complete"));
        for reply in
            [Value::Null, Value::Array(vec![Value::Null]), Value::Array(vec![range(0, 16_384, "a", 1)])]
        {
            assert!(Slots::read(&reply, "a:1").is_err());
        }
    }

    #[test]
    fn only_valid_moved_errors_redirect() {
        assert_eq!(moved("MOVED 5 :7", "own:1"), Some((5, "own:7".into())));
        for text in ["ASK 5 a:7", "MOVED 5", "MOVED 16384 a:1", "MOVED x a:1", "CLUSTERDOWN"] {
            assert_eq!(moved(text, "own:1"), None, "{text}");
        }
    }
}
