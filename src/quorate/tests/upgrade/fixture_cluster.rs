//! Runs the three nodes of a fixture, and compares them with what the old binary has reported.
//! `fixtures/writer/cluster.py` describes their history.
//!
//! The nodes start at addresses of their own, as a cluster that has moved. They still dial their recorded
//! addresses until they have learnt the new ones, so those are [reserved](reserve).

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use quorate_primitives::version::ClusterVersion;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use tokio::net::TcpSocket;

use super::contents::{NAMES, assert_node_contents, assert_token_only_reads, root_client};
use super::{files_in, unpack};
use crate::support::machine::{Machine, Node, PRODUCTION};
use crate::support::{AuthProcess, Client, eventually, own_loopback};

/// The directory of the archive that contains the data directories.
const CLUSTER: &str = "cluster";
/// The size of the value that was staged.
const STAGED_BYTES: usize = 2_200_000;
/// The keys whose entries only the log of node 3 has.
const UNCOMMITTED: [&str; 2] = ["/v1/kv/requests/uncommitted%7Bc%7D", "/v1/kv/requests/uncommitted%7Ba%7D"];

/// The file `expected.json`.
#[derive(Deserialize)]
pub(super) struct Expected {
    /// The peer addresses that the data directories have recorded.
    peers: Vec<SocketAddr>,
    /// The secrets of tokens that may only read.
    tokens: BTreeMap<String, String>,
    /// For each path, some fields of the response to a `GET`, or `None` for 404.
    pub(super) reads: BTreeMap<String, Option<Map<String, Value>>>,
    /// Requests that were executed with an idempotency key and a stated validity.
    pub(super) retries: Vec<Retry>,
}

/// An HTTP request that the old binary has executed.
#[derive(Deserialize)]
pub(super) struct Retry {
    pub(super) method: String,
    pub(super) path: String,
    pub(super) headers: BTreeMap<String, String>,
    pub(super) body: Value,
}

/// The unpacked data directories of a fixture's cluster. It must outlive its nodes.
pub(super) struct FixtureCluster {
    pub(super) machine: Machine,
    pub(super) expected: Expected,
    _reserved: Vec<TcpSocket>,
}

impl FixtureCluster {
    /// Unpacks the cluster of a version's fixtures, and starts no node.
    pub(super) async fn unpack(fixtures: &Path) -> Self {
        let expected: Expected =
            serde_json::from_slice(&fs::read(fixtures.join("expected.json")).unwrap()).unwrap();
        let mut reserved = Vec::new();
        for &address in &expected.peers {
            reserved.push(eventually(&format!("{address} is free"), async || reserve(address)).await);
        }

        let directory = unpack(fixtures, "cluster.tar.gz");
        let root = directory.path().join("root");
        fs::write(&root, AuthProcess::ROOT).unwrap();
        fs::set_permissions(&root, fs::Permissions::from_mode(0o600)).unwrap();

        let flags = vec!["--auth=yes".to_owned(), format!("--root-token-file={}", root.display())];
        Self {
            machine: Machine { directory, ip: own_loopback(), flags, variables: Vec::new() },
            expected,
            _reserved: reserved,
        }
    }

    /// Returns the data directory of node 1, 2 or 3.
    pub(super) fn data(&self, id: usize) -> PathBuf {
        self.machine.data(CLUSTER, id)
    }

    /// Returns the `node.json` of node 1, 2 or 3.
    pub(super) fn identity(&self, id: usize) -> Value {
        serde_json::from_slice(&fs::read(self.data(id).join("node.json")).unwrap()).unwrap()
    }

    /// Starts one node at its port of [`PRODUCTION`], and does not wait for it.
    pub(super) fn spawn(&self, id: usize) -> Node {
        self.machine.spawn(CLUSTER, id, &PRODUCTION)
    }

    /// Starts all nodes, and returns them in the order of their ids once they are ready.
    pub(super) async fn start(&self) -> [Node; 3] {
        // Nodes 1 and 2 could elect a leader that discards the uncommitted entries, as Raft allows. Without
        // node 2, only node 3 can win in their groups.
        let (first, third) = (self.spawn(1), self.spawn(3));
        first.ready().await;
        third.ready().await;
        for path in UNCOMMITTED {
            assert_eq!(root_client(third.http).get(path).await.json(200)["value"], "uncommitted");
        }

        let second = self.spawn(2);
        second.ready().await;
        [first, second, third]
    }

    /// Starts the cluster, and asserts that it reaches `version` with everything in it.
    pub(super) async fn assert_opens_whole(&self, version: ClusterVersion) {
        let nodes = self.start().await;
        eventually(&format!("every node has version {version}"), async || {
            (1..=3).all(|id| self.identity(id)["cluster_version"] == version.0).then_some(())
        })
        .await;

        self.assert_contents(&nodes).await;
        assert_replicas_are_equal(&nodes[0]).await;
        assert!((1..=3).all(|id| self.identity(id)["format_version"] == version.0));
    }

    /// Asserts that node 1 refuses to start for `reason`, and changes none of its files.
    pub(super) async fn assert_refused_unchanged(&self, reason: &str) {
        let before = files_in(&self.data(1));
        let log = self.spawn(1).failure().await;
        assert!(log.contains(reason), "{log}");

        // The only file that a start adds is the empty one that it locks.
        let mut after = files_in(&self.data(1));
        after.retain(|path, contents| before.contains_key(path) || !contents.is_empty());
        assert!(after == before, "{:?} became {:?}", before.keys(), after.keys());
    }

    /// Asserts that each node has everything. A node serves linearizable reads from its own replicas.
    pub(super) async fn assert_contents(&self, nodes: &[Node]) {
        for node in nodes {
            let client = root_client(node.http);
            assert_node_contents(node.http, node.resp().await).await;

            for token in self.expected.tokens.values() {
                assert_token_only_reads(&client, token).await;
            }
            for (path, fields) in &self.expected.reads {
                assert_read(&client, path, fields.as_ref()).await;
            }
            for (name, _) in NAMES {
                let staged = client.get(&format!("/v1/raw/requests/{name}:staged")).await;
                assert!(staged.body == vec![b'x'; STAGED_BYTES], "{name}:staged has another value");
            }
        }
    }
}

/// Binds an address without listening, so that every connection to it is refused, and no server can take it.
/// The tests of one user can share the reservation. Returns `None` while anything else has the address.
fn reserve(address: SocketAddr) -> Option<TcpSocket> {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseport(true).unwrap();

    // `SO_REUSEADDR` skips the closed connections of a fixture that was just written. If it stayed set, a
    // server with the same option could still listen there.
    socket.set_reuseaddr(true).unwrap();
    socket.bind(address).ok()?;
    socket.set_reuseaddr(false).unwrap();
    Some(socket)
}

/// Asserts that the response to a `GET` has these fields, or is 404.
async fn assert_read(client: &Client, path: &str, fields: Option<&Map<String, Value>>) {
    let response = client.get(path).await;
    assert_eq!(response.status, if fields.is_some() { 200 } else { 404 }, "{path}: {response:?}");
    let Some(fields) = fields else { return };

    // The remaining TTL depends on the date, but the expiry time in group time does not.
    let mut actual = response.json(200);
    if fields.contains_key("expiry_time_ms") {
        let time_ms: u64 = response.header("x-quorate-time-ms").parse().unwrap();
        actual["expiry_time_ms"] = json!(actual["expires_in_ms"].as_u64().map(|ttl_ms| time_ms + ttl_ms));
    }

    for (field, expected) in fields {
        assert_eq!(&actual[field], expected, "{field} of {path}");
    }
}

/// Runs a consistency check that compares all replicas, and asserts that it finds no mismatch.
pub(super) async fn assert_replicas_are_equal(node: &Node) {
    let client = root_client(node.http);
    let consistency = async || client.get("/v1/cluster").await.json(200)["consistency"].clone();
    let previous = consistency().await["checked_ms"].clone();

    // A check is incomplete if a replica has not caught up yet.
    eventually("a check compares all replicas", async || {
        let status = client.post("/v1/cluster/verify?wait=30s", "").await.status;
        let found = consistency().await;
        assert_eq!(found["mismatches_total"], 0, "{found}");
        (status == 200 && found["checked_ms"] != previous && found["incomplete"] == json!([])).then_some(())
    })
    .await;
}
