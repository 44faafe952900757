//! The runbook's procedures for a key or a command that stops every replica, on three real processes.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command};

use quorate_snapshots::SnapshotStore;
use quorate_wal::{EntryId, SharedLog, WalOptions};
use serde_json::Value;
use tempfile::TempDir;

use crate::support::{Client, Redis, configure_process, eventually};

const NODES: [usize; 3] = [0, 1, 2];
/// The only data group.
const GROUP: u32 = 1;

/// Three nodes that keep their directories and peer ports when they restart.
struct Nodes {
    directory: TempDir,
    peers: Vec<SocketAddr>,
    children: Vec<Child>,
}

impl Nodes {
    async fn start() -> Self {
        let ip = crate::support::own_loopback();
        let peers = NODES.map(|node| SocketAddr::from((ip, 7171 + node as u16))).into();
        let mut nodes = Self { directory: quorate_test_dir::tempdir().unwrap(), peers, children: Vec::new() };
        nodes.spawn_all();
        nodes.ready().await;
        nodes
    }

    fn spawn_all(&mut self) {
        let seeds: Vec<String> = self.peers.iter().map(SocketAddr::to_string).collect();
        for node in NODES {
            let child = configure_process(&mut quorate())
                .args(["serve", "--bootstrap-expect=3", "--groups=1", "--log-format=json"])
                .args([
                    "--http=127.0.0.1:0",
                    "--resp=127.0.0.1:0",
                    "--resp-cluster=none",
                    "--snapshot-interval=1s",
                ])
                .args(["--id", &(node + 1).to_string(), "--peer", &seeds[node], "--seeds", &seeds.join(",")])
                .arg("--data-dir")
                .arg(self.data(node))
                .stderr(fs::File::create(self.data(node).with_extension("log")).unwrap())
                .spawn();
            self.children.push(child.unwrap());
        }
    }

    fn kill_all(&mut self) {
        for mut child in self.children.drain(..) {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    fn data(&self, node: usize) -> PathBuf {
        self.directory.path().join(node.to_string())
    }

    fn log(&self, node: usize) -> String {
        fs::read_to_string(self.data(node).with_extension("log")).unwrap()
    }

    /// Returns the address of a listener, as logged.
    async fn address(&self, node: usize, listener: &str) -> SocketAddr {
        let address =
            |line: &str| serde_json::from_str::<Value>(line).ok()?["fields"][listener].as_str()?.parse().ok();
        eventually("the node listens", async || self.log(node).lines().find_map(address)).await
    }

    async fn http(&self, node: usize) -> Client {
        Client::new(self.address(node, "http").await)
    }

    async fn ready(&self) {
        for node in NODES {
            let http = self.http(node).await;
            eventually("the node is ready", async || (http.get("/readyz").await.status == 200).then_some(()))
                .await;
        }
    }

    /// Sends an idempotent command. It is retried if an election interrupts it.
    async fn query(&self, command: &str) -> String {
        let address = self.address(0, "resp").await;
        let reply = async || {
            Some(Redis::connect(address).await.call(command).await).filter(|reply| !reply.starts_with('-'))
        };
        eventually(command, reply).await
    }

    /// Waits until all replicas have applied the same entries, and asserts that their states are identical.
    async fn assert_replicas_equal(&self) {
        eventually("all replicas have applied the same entries", async || {
            let mut states = Vec::new();
            for node in NODES {
                let path = format!("/v1/cluster/groups/{GROUP}?local=true&digest=true");
                let view = self.http(node).await.get(&path).await.json(200);
                states.push((view["applied"].as_u64().unwrap(), view["digest"].as_str().unwrap().to_owned()));
            }
            let is_settled = states.iter().all(|state| state.0 == states[0].0);
            is_settled.then(|| assert!(states.iter().all(|state| *state == states[0]), "{states:?}"))
        })
        .await;
    }

    /// Waits until every replica's snapshot has all changes.
    async fn snapshots_taken(&self) {
        self.assert_replicas_equal().await;
        let current = format!("quorate_group_snapshot_changes_behind{{group=\"{GROUP}\"}} 0\n");
        let path = format!("/v1/cluster/groups/{GROUP}?local=true");
        let applied = self.http(0).await.get(&path).await.json(200)["applied"].as_u64();
        for node in NODES {
            let http = self.http(node).await;
            // Either check is enough. The metric can count too many changes, and the snapshot's index can
            // stay behind if the later entries change nothing.
            let is_current = async || {
                let covers_all = http.get(&path).await.json(200)["snapshot"].as_u64() >= applied;
                let metrics = http.get("/metrics").await.body;
                (covers_all || String::from_utf8_lossy(&metrics).contains(&current)).then_some(())
            };
            eventually("the snapshot has all changes", is_current).await;
        }
    }

    /// Waits until a node's log suggests a repair with this flag, and returns the flag's value.
    async fn suggested(&self, flag: &str) -> String {
        let value =
            |node| Some(self.log(node).split_once(&format!("{flag} "))?.1.split_once('`')?.0.to_owned());
        eventually(flag, async || NODES.into_iter().find_map(value)).await
    }

    /// Runs `quorate repair`, and returns whether it succeeded and its output.
    fn repair(&self, node: usize, arguments: &[&str]) -> (bool, String) {
        let output = quorate()
            .args(["repair", "--yes", "--data-dir"])
            .arg(self.data(node))
            .args(arguments)
            .output()
            .unwrap();
        (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }

    /// Lowers the last ID of the stream in a stopped node's snapshot below its top entry, 5-1, and purges the
    /// log.
    async fn invalidate_snapshot(&self, node: usize) {
        let store = SnapshotStore::open(self.data(node).join("snapshots")).unwrap();
        let snapshot = store.current(GROUP).unwrap();
        let mut writer = store.begin(GROUP).unwrap();
        let mut chunks: Vec<_> =
            (0..snapshot.chunks()).map(|chunk| snapshot.read_chunk(chunk).unwrap()).collect();
        let keys = chunks.last_mut().unwrap();

        // A stream ID is stored as two big-endian 64-bit numbers. Byte 7 is the lowest of the first, so 5-1
        // becomes 1-1.
        let last_id = keys.windows(16).position(|bytes| bytes == ((5_u128 << 64) | 1).to_be_bytes()).unwrap();
        keys[last_id + 7] = 1;
        for chunk in chunks.iter() {
            writer.put(chunk).unwrap();
        }
        assert!(store.commit(&writer.finish(snapshot.metadata().clone()).unwrap()).unwrap());
        let log = SharedLog::open(&self.data(node).join("log"), WalOptions::default()).unwrap();
        let last = snapshot.metadata().last.unwrap();
        log.purge(GROUP, EntryId { term: last.term, node: last.node, index: last.index }).await.unwrap();
        log.close().unwrap();
    }
}

impl Drop for Nodes {
    #[expect(clippy::print_stdout, reason = "the test harness shows the logs of a failed test")]
    fn drop(&mut self) {
        self.kill_all();
        if std::thread::panicking() {
            for node in NODES {
                println!("node {}:\n{}", node + 1, self.log(node));
            }
        }
    }
}

/// Returns a command for the binary with a deliberate bug: applying a write to the key `poison` panics. The
/// bug is always enabled, because a repair must work with the binary that has the bug.
fn quorate() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.env_remove("QUORATE_LOG").env("SEEDED_PANIC_KEY", "poison");
    command
}

/// Returns stopped nodes whose snapshots have a string and a stream.
async fn stopped_with_a_stream() -> Nodes {
    let mut nodes = Nodes::start().await;
    nodes.query("SET other kept").await;
    // The final entry is the same if the command is retried.
    nodes
        .query("EVAL redis.call('del',KEYS[1])return(redis.call('xadd',KEYS[1],'5-1','f','v')) 1 {st}ream")
        .await;
    nodes.snapshots_taken().await;
    nodes.kill_all();
    nodes
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn a_node_with_an_invalid_snapshot_loads_a_peers_and_keeps_the_key() {
    let mut nodes = stopped_with_a_stream().await;
    nodes.invalidate_snapshot(1).await;
    nodes.spawn_all();
    nodes.ready().await;
    assert!(nodes.log(1).contains("group repaired from a peer"));
    assert_eq!(nodes.query("XLEN {st}ream").await, ":1");
    nodes.assert_replicas_equal().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn a_key_that_stops_every_replica_is_removed_as_the_runbook_describes() {
    let mut nodes = stopped_with_a_stream().await;
    for node in NODES {
        nodes.invalidate_snapshot(node).await;
    }
    nodes.spawn_all();
    let address = nodes.suggested("--remove-key").await;

    // An address is `GROUP:NAMESPACE:KEY`, with the key percent-encoded.
    assert_eq!(address, "1:0:%7Bst%7Dream");
    for node in NODES {
        eventually("no peer can help", async || {
            nodes.log(node).contains("group not repaired yet").then_some(())
        })
        .await;
        assert_eq!(nodes.http(node).await.get("/readyz").await.status, 503);
    }
    nodes.kill_all();

    assert!(nodes.repair(0, &[]).1.contains(&format!("--remove-key {address}")));

    // An internal key of the meta group (group 0, namespace 65535) cannot be removed.
    assert!(!nodes.repair(0, &["--remove-key", "0:65535:cluster"]).0);
    for node in NODES {
        // A valid key is never removed, even if an operator names it.
        for address in [&address, "1:0:other"] {
            let (succeeded, output) = nodes.repair(node, &["--remove-key", address]);
            assert!(succeeded, "{output}");
        }
    }
    nodes.spawn_all();
    nodes.ready().await;
    assert_eq!(nodes.query("EXISTS {st}ream").await, ":0");
    assert_eq!(nodes.query("GET other").await, "\"kept\"");

    nodes.query("SET {st}ream new").await;
    nodes.snapshots_taken().await;
    nodes.kill_all();
    nodes.spawn_all();
    nodes.ready().await;
    assert_eq!(nodes.query("GET {st}ream").await, "\"new\"");
    nodes.assert_replicas_equal().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn a_command_that_stops_every_replica_is_skipped_as_the_runbook_describes() {
    let mut nodes = Nodes::start().await;
    nodes.query("SET other kept").await;
    nodes.snapshots_taken().await;
    let mut redis = Redis::connect(nodes.address(0, "resp").await).await;
    redis
        .send(&["SET before 1", "RPUSH poison x", "SET after 2"].map(crate::support::request).concat())
        .await;
    let address = nodes.suggested("--skip-command").await;
    nodes.kill_all();
    nodes.spawn_all();
    assert_eq!(nodes.suggested("--skip-command").await, address, "a restart does not help");
    nodes.kill_all();

    let replays = NODES.map(|node| nodes.repair(node, &["--replay", "1"]));
    let is_stopped = |(succeeded, output): &&(bool, String)| {
        !succeeded && output.contains(&format!("{address} rpush 0/poison\n"))
    };
    assert!(replays.iter().filter(is_stopped).count() >= 2, "a majority has the entry: {replays:?}");

    // An address is `GROUP:TERM:INDEX:POSITION`. This one lies before the snapshot, so it is too late to
    // skip it.
    let (succeeded, output) = nodes.repair(0, &["--skip-command", "1:0:0:0"]);
    assert!(!succeeded && output.contains("has applied the command"), "{output}");
    for node in NODES {
        for arguments in [["--skip-command", &address], ["--replay", "1"]] {
            let (succeeded, output) = nodes.repair(node, &arguments);
            assert!(succeeded, "{output}");
        }
    }
    nodes.spawn_all();
    nodes.ready().await;
    // The other commands of the same log entry are applied.
    assert_eq!(nodes.query("MGET other before after").await, "[\"kept\", \"1\", \"2\"]");
    assert_eq!(nodes.query("EXISTS poison").await, ":0");
    nodes.assert_replicas_equal().await;
}
