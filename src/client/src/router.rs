//! Which nodes are asked, and in which order: first the leader of the key's slot.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crc::{CRC_16_XMODEM, Crc};
use hyper::Method;
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::time::Instant;

use crate::{ApiRequest, Client};

/// How often a client asks who leads, while it is used.
const LEARNS_EVERY: Duration = Duration::from_secs(30);
/// How soon it asks after a failure.
const LEARNS_AFTER_FAILURE: Duration = Duration::from_millis(200);
/// The number of slots of a cluster.
const SLOTS: u16 = 16_384;
/// The hash of keys (Redis Cluster specification, "Key distribution model").
const SLOT_HASH: Crc<u16> = Crc::<u16>::new(&CRC_16_XMODEM);

/// Chooses the nodes that get a request. Implement it to bring a choice of your own. Any node answers any request, so a wrong
/// choice costs time and nothing else.
pub trait Router: fmt::Debug + Send + Sync {
    /// Returns the addresses of nodes in the order in which they are tried, such as `http://10.0.0.1:7070`. `key` is missing if the
    /// request is not about a single one.
    fn endpoints(&self, key: Option<&[u8]>) -> Vec<String>;

    /// Notes that a node did not answer, or had no leader to ask.
    fn failed(&self, _endpoint: &str) {}
}

/// Tries these nodes in this order.
impl Router for Vec<String> {
    fn endpoints(&self, _: Option<&[u8]>) -> Vec<String> {
        self.clone()
    }
}

/// Tries the leader of the key's slot first, and then the other nodes. It asks the cluster who leads now and then.
#[derive(Debug)]
pub struct SlotRouter {
    given: Vec<String>,
    known: Arc<Mutex<KnownCluster>>,
    client: Client,
}

#[derive(Debug)]
struct KnownCluster {
    shape: ClusterShape,
    learns_at: Instant,
}

/// What a router needs of `GET /v1/cluster`.
#[derive(Debug, Default, Deserialize)]
struct ClusterShape {
    nodes: Vec<ShapeNode>,
    groups: Vec<ShapeGroup>,
    slots: Vec<ShapeSlots>,
}

#[derive(Debug, Deserialize)]
struct ShapeNode {
    id: u64,
    http: String,
    state: String,
}

#[derive(Debug, Deserialize)]
struct ShapeGroup {
    id: u32,
    leader: Option<u64>,
}

#[derive(Debug, Deserialize)]
struct ShapeSlots {
    last: u16,
    group: u32,
}

impl ClusterShape {
    /// Returns the node that leads the group of this key.
    fn leader(&self, key: &[u8]) -> Option<u64> {
        let slot = slot_of(key);
        let slots = self.slots.get(self.slots.partition_point(|slots| slots.last < slot))?;
        self.groups.iter().find(|group| group.id == slots.group)?.leader
    }
}

impl SlotRouter {
    /// Creates a router that knows these addresses at first. It asks through `client`, which needs a simpler one.
    pub fn new(given: Vec<String>, client: Client) -> Self {
        let known = KnownCluster { shape: ClusterShape::default(), learns_at: Instant::now() };
        Self { given, known: Arc::new(Mutex::new(known)), client }
    }

    fn learn(&self) {
        let (known, client) = (self.known.clone(), self.client.clone());
        tokio::spawn(async move {
            let answer = client.call(&ApiRequest::new(Method::GET, "/v1/cluster")).await;
            // Without an answer, what is known stays.
            if let Ok(shape) = answer.and_then(|answer| answer.parse()) {
                known.lock().shape = shape;
            }
        });
    }
}

impl Router for SlotRouter {
    fn endpoints(&self, key: Option<&[u8]>) -> Vec<String> {
        let mut known = self.known.lock();
        if known.learns_at <= Instant::now() {
            known.learns_at = Instant::now() + LEARNS_EVERY;
            self.learn();
        }
        let shape = &known.shape;
        let leader = key.and_then(|key| shape.leader(key));
        let scheme =
            self.given.first().and_then(|first| first.split_once("://")).map_or("http", |(scheme, _)| scheme);
        let mut nodes: Vec<&ShapeNode> = shape.nodes.iter().filter(|node| node.state != "down").collect();
        nodes.sort_by_key(|node| Some(node.id) != leader);
        let mut endpoints: Vec<String> =
            nodes.iter().map(|node| format!("{scheme}://{}", node.http)).collect();
        // The cluster may know its nodes by names that mean nothing here.
        let others =
            self.given.iter().filter(|given| !endpoints.contains(given)).cloned().collect::<Vec<_>>();
        endpoints.extend(others);
        endpoints
    }

    fn failed(&self, _: &str) {
        let mut known = self.known.lock();
        known.learns_at = known.learns_at.min(Instant::now() + LEARNS_AFTER_FAILURE);
    }
}

/// Returns the slot of a key, as `quorate_base::slot` does, which is a part of the server.
fn slot_of(key: &[u8]) -> u16 {
    let tag = key.iter().position(|&byte| byte == b'{').and_then(|open| {
        let rest = &key[open + 1..];
        rest.iter().position(|&byte| byte == b'}').filter(|&length| length > 0).map(|length| &rest[..length])
    });
    SLOT_HASH.checksum(tag.unwrap_or(key)) % SLOTS
}

#[cfg(test)]
mod tests {
    use super::*;

    fn router() -> SlotRouter {
        let given = vec!["http://a:1".to_owned(), "http://elsewhere:9".to_owned()];
        let client = Client::connect(["a:1"]).unwrap();
        let router = SlotRouter::new(given, client);
        let shape = r#"{"nodes":[{"id":1,"http":"a:1","state":"active"},{"id":2,"http":"b:1","state":"active"},
            {"id":3,"http":"c:1","state":"down"}],"groups":[{"id":0,"leader":1},{"id":1,"leader":1},{"id":2,"leader":2}],
            "slots":[{"first":0,"last":8191,"group":1},{"first":8192,"last":16383,"group":2}]}"#;
        let known = KnownCluster {
            shape: serde_json::from_str(shape).unwrap(),
            learns_at: Instant::now() + LEARNS_EVERY,
        };
        *router.known.lock() = known;
        router
    }

    #[tokio::test]
    async fn the_leader_of_the_slot_comes_first_and_then_everybody_else() {
        let router = router();
        assert!(slot_of(b"foo") > 8191 && slot_of(b"") == 0);
        let (foo, empty) = (router.endpoints(Some(b"foo")), router.endpoints(Some(b"")));
        assert_eq!(foo, ["http://b:1", "http://a:1", "http://elsewhere:9"]);
        assert_eq!(empty, ["http://a:1", "http://b:1", "http://elsewhere:9"]);
        assert_eq!(router.endpoints(None), empty);
    }

    proptest::proptest! {
        #[test]
        fn slots_are_those_of_the_server(key in "[a{}]{0,6}") {
            proptest::prop_assert_eq!(slot_of(key.as_bytes()), quorate_base::slot::slot_of(key.as_bytes()));
        }
    }
}
