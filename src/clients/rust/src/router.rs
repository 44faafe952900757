//! Request routing: chooses the nodes to try and their order, starting with the leader of the key's slot.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crc::{CRC_16_XMODEM, Crc};
use hyper::Method;
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::time::Instant;

use crate::{ApiRequest, Client};

const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
const REFRESH_DELAY_AFTER_FAILURE: Duration = Duration::from_millis(200);
const SLOTS: u16 = 16_384;
/// The CRC16 that maps keys to slots (Redis Cluster specification, "Key distribution model").
const SLOT_HASH: Crc<u16> = Crc::<u16>::new(&CRC_16_XMODEM);

/// Chooses the nodes to which a request is sent. Implement it for custom routing. Any node can serve any
/// request, so a poor choice only adds latency.
pub trait Router: fmt::Debug + Send + Sync {
    /// Returns node URLs such as `http://10.0.0.1:7070`, in the order in which to try them. `key` is `None`
    /// unless the request concerns a single key.
    fn endpoints(&self, key: Option<&[u8]>) -> Vec<String>;

    /// Reports that a node did not respond, or knew no leader to forward to.
    fn failed(&self, _endpoint: &str) {}
}

/// A router that always tries the listed nodes in order.
impl Router for Vec<String> {
    fn endpoints(&self, _: Option<&[u8]>) -> Vec<String> {
        self.clone()
    }
}

/// Tries the leader of the key's slot first, then the other nodes. Refreshes the cluster topology
/// periodically.
#[derive(Debug)]
pub struct SlotRouter {
    seeds: Vec<String>,
    cache: Arc<Mutex<TopologyCache>>,
    client: Client,
}

#[derive(Debug)]
struct TopologyCache {
    topology: Topology,
    refresh_at: Instant,
}

/// The subset of `GET /v1/cluster` that routing needs.
#[derive(Debug, Default, Deserialize)]
struct Topology {
    nodes: Vec<TopologyNode>,
    groups: Vec<TopologyGroup>,
    slots: Vec<TopologySlots>,
}

#[derive(Debug, Deserialize)]
struct TopologyNode {
    id: u64,
    http: String,
    state: NodeState,
}

#[derive(Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum NodeState {
    Down,
    #[serde(other)]
    Other,
}

#[derive(Debug, Deserialize)]
struct TopologyGroup {
    id: u32,
    leader: Option<u64>,
}

#[derive(Debug, Deserialize)]
struct TopologySlots {
    last: u16,
    group: u32,
}

impl Topology {
    fn leader(&self, key: &[u8]) -> Option<u64> {
        let slot = slot_of(key);
        let slots = self.slots.get(self.slots.partition_point(|slots| slots.last < slot))?;
        self.groups.iter().find(|group| group.id == slots.group)?.leader
    }
}

impl SlotRouter {
    /// Creates a router with the initial addresses `seeds`. It fetches the topology through `client`, which
    /// must use a simpler router.
    pub fn new(seeds: Vec<String>, client: Client) -> Self {
        let cache = TopologyCache { topology: Topology::default(), refresh_at: Instant::now() };
        Self { seeds, cache: Arc::new(Mutex::new(cache)), client }
    }

    fn spawn_refresh(&self) {
        let cache = self.cache.clone();
        let client = self.client.clone();
        tokio::spawn(async move {
            let response = client.call(&ApiRequest::new(Method::GET, "/v1/cluster")).await;
            // If the request fails, keep the cached topology.
            if let Ok(topology) = response.and_then(|response| response.parse()) {
                cache.lock().topology = topology;
            }
        });
    }
}

impl Router for SlotRouter {
    fn endpoints(&self, key: Option<&[u8]>) -> Vec<String> {
        let mut cache = self.cache.lock();
        if cache.refresh_at <= Instant::now() {
            cache.refresh_at = Instant::now() + REFRESH_INTERVAL;
            self.spawn_refresh();
        }
        let topology = &cache.topology;
        let leader = key.and_then(|key| topology.leader(key));
        let scheme =
            self.seeds.first().and_then(|first| first.split_once("://")).map_or("http", |(scheme, _)| scheme);
        let mut nodes: Vec<&TopologyNode> =
            topology.nodes.iter().filter(|node| node.state != NodeState::Down).collect();
        nodes.sort_by_key(|node| Some(node.id) != leader);
        let mut endpoints: Vec<String> =
            nodes.iter().map(|node| format!("{scheme}://{}", node.http)).collect();
        // The advertised addresses may not be reachable from here, so fall back to the seeds.
        let others =
            self.seeds.iter().filter(|seeds| !endpoints.contains(seeds)).cloned().collect::<Vec<_>>();
        endpoints.extend(others);
        endpoints
    }

    fn failed(&self, _: &str) {
        let mut cache = self.cache.lock();
        cache.refresh_at = cache.refresh_at.min(Instant::now() + REFRESH_DELAY_AFTER_FAILURE);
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
    use super::*;

    fn router() -> SlotRouter {
        let seeds = vec!["http://a:1".to_owned(), "http://elsewhere:9".to_owned()];
        let client = Client::connect(["a:1"]).unwrap();
        let router = SlotRouter::new(seeds, client);
        let topology = r#"{"nodes":[{"id":1,"http":"a:1","state":"active"},{"id":2,"http":"b:1","state":"active"},
            {"id":3,"http":"c:1","state":"down"}],"groups":[{"id":0,"leader":1},{"id":1,"leader":1},{"id":2,"leader":2}],
            "slots":[{"first":0,"last":8191,"group":1},{"first":8192,"last":16383,"group":2}]}"#;
        let cache = TopologyCache {
            topology: serde_json::from_str(topology).unwrap(),
            refresh_at: Instant::now() + REFRESH_INTERVAL,
        };
        *router.cache.lock() = cache;
        router
    }

    #[tokio::test]
    async fn slot_leader_is_tried_first() {
        let router = router();
        assert!(slot_of(b"foo") > 8191 && slot_of(b"") == 0);
        let foo = router.endpoints(Some(b"foo"));
        let empty = router.endpoints(Some(b""));
        assert_eq!(foo, ["http://b:1", "http://a:1", "http://elsewhere:9"]);
        assert_eq!(empty, ["http://a:1", "http://b:1", "http://elsewhere:9"]);
        assert_eq!(router.endpoints(None), empty);
    }

    proptest::proptest! {
        #[test]
        fn slots_match_server(key in "[a{}]{0,6}") {
            proptest::prop_assert_eq!(slot_of(key.as_bytes()), quorate_primitives::slot::slot_of(key.as_bytes()));
        }
    }
}
