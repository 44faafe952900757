//! Copies of data directories, and nodes that really have moved, on real processes.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::{Child, Command};
use std::sync::Mutex;

use quorate_transport::tls::ca::CertificatePurpose;
use serde_json::Value;
use tempfile::TempDir;

use crate::support::{Certs, Client, configure_process, eventually, own_loopback, today};

const PRODUCTION: [u16; 3] = [7171, 7172, 7173];
const STAGING: [u16; 3] = [7181, 7182, 7183];
const ELSEWHERE: [u16; 3] = [7191, 7192, 7193];

/// The directories and the IP address of one test's nodes.
struct Machine {
    directory: TempDir,
    ip: Ipv4Addr,
    flags: Vec<String>,
}

/// A node's process, which is killed when this is dropped.
struct Node {
    child: Mutex<Child>,
    log: PathBuf,
    http: SocketAddr,
}

fn quorate() -> Command {
    Command::new(env!("CARGO_BIN_EXE_quorate"))
}

impl Machine {
    fn new() -> Self {
        Self { directory: quorate_test_dir::tempdir().unwrap(), ip: own_loopback(), flags: Vec::new() }
    }

    fn data(&self, name: &str, id: usize) -> PathBuf {
        self.directory.path().join(name).join(id.to_string())
    }

    /// Starts one node of the cluster `name`. `ports` has the peer port of each node, and gives the seeds.
    fn spawn(&self, name: &str, id: usize, ports: &[u16]) -> Node {
        let seeds: Vec<String> = ports.iter().map(|port| format!("{}:{port}", self.ip)).collect();
        let http = SocketAddr::from((self.ip, ports[id - 1] - 100));
        let log = self.directory.path().join(format!("{}.log", http.port()));
        let child = configure_process(&mut quorate())
            .args(["serve", "--groups=1", "--resp=127.0.0.1:0", "--resp-cluster=none", "--log-format=json"])
            .args([
                format!("--id={id}"),
                format!("--http={http}"),
                format!("--bootstrap-expect={}", ports.len()),
            ])
            .args(["--peer", &seeds[id - 1], "--seeds", &seeds.join(",")])
            .args(&self.flags)
            .arg("--data-dir")
            .arg(self.data(name, id))
            .env_remove("QUORATE_LOG")
            .stderr(fs::File::create(&log).unwrap())
            .spawn();
        Node { child: Mutex::new(child.unwrap()), log, http }
    }

    fn spawn_all(&self, name: &str, ports: &[u16]) -> Vec<Node> {
        (1..=ports.len()).map(|id| self.spawn(name, id, ports)).collect()
    }

    async fn start_all(&self, name: &str, ports: &[u16]) -> Vec<Node> {
        let nodes = self.spawn_all(name, ports);
        for node in &nodes {
            node.ready().await;
        }
        nodes
    }

    /// Creates the stopped cluster `original`, and copies it to each of `copies`.
    async fn create(&self, ports: &[u16], copies: &[&str]) {
        drop(self.start_all("original", ports).await);
        for copy in copies {
            let copied =
                Command::new("cp").args(["-R", "original", copy]).current_dir(&self.directory).status();
            assert!(copied.unwrap().success());
        }
    }

    fn replace_original(&self, name: &str, id: usize) {
        let arguments = ["repair", "--replace-original", "--yes", "--data-dir"];
        let output = quorate().args(arguments).arg(self.data(name, id)).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    async fn await_recorded(&self, name: &str, id: usize, port: u16) {
        eventually("the node records its address", async || {
            let file = fs::read(self.data(name, id).join("node.json")).unwrap();
            let identity: Value = serde_json::from_slice(&file).unwrap();
            (identity["address"]["recorded"] == format!("{}:{port}", self.ip)).then_some(())
        })
        .await;
    }
}

impl Node {
    fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    /// Waits until the node logs `message`, and returns `false` if it exits instead.
    async fn logs(&self, message: &str) -> bool {
        eventually(message, async || {
            let exit = self.child.lock().unwrap().try_wait().unwrap();
            assert!(exit.is_none_or(|status| !status.success()));
            let is_logged = self.log().contains(&format!(r#""message":"{message}""#));
            (is_logged || exit.is_some()).then_some(is_logged)
        })
        .await
    }

    async fn ready(&self) {
        assert!(self.logs("ready to accept requests").await, "{}", self.log());
    }

    async fn assert_refused(&self) {
        assert!(!self.logs("serving").await, "the copy has started");
        let log = self.log();
        for expected in ["is a copy of node", "backup create", "backup restore", "--replace-original"] {
            assert!(log.contains(expected), "{expected} is not in {log}");
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Ok(child) = self.child.get_mut() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

#[tokio::test]
#[ignore = "slow: over a second of CPU time"]
async fn copies_of_a_running_cluster_stop_and_stay_stopped_until_overridden() {
    let machine = Machine::new();
    machine.create(&PRODUCTION, &["concurrent", "sequential"]).await;
    let originals = machine.start_all("original", &PRODUCTION).await;
    assert!(!originals[0].log().contains("not a copy"), "a normal start makes no check");
    for copy in machine.spawn_all("concurrent", &STAGING) {
        copy.assert_refused().await;
    }
    for id in 1..=3 {
        machine.spawn("sequential", id, &STAGING).assert_refused().await;
    }
    let listed = Client::new(originals[0].http).get("/v1/cluster/nodes").await.json(200);
    for (index, port) in PRODUCTION.into_iter().enumerate() {
        assert_eq!(listed["nodes"][index]["peer"], format!("{}:{port}", machine.ip));
    }
    machine.replace_original("concurrent", 1);
    machine.spawn("concurrent", 1, &STAGING).assert_refused().await;

    drop(originals);
    for id in 1..=3 {
        machine.spawn("concurrent", id, &STAGING).assert_refused().await;
        machine.replace_original("concurrent", id);
    }
    machine.start_all("concurrent", &STAGING).await;
}

#[tokio::test]
#[ignore = "slow: over a second of CPU time"]
async fn copy_finds_an_original_that_has_moved_over_tls() {
    let mut machine = Machine::new();
    let certs = Certs::new();
    certs.issue_for("node", &[machine.ip.to_string()], CertificatePurpose::Node, today());
    for (flag, file) in [("cert", "node.pem"), ("key", "node.key"), ("ca", "ca.pem")] {
        machine.flags.push(format!("--tls-{flag}={}", certs.file(file).display()));
    }
    machine.create(&PRODUCTION, &["copy"]).await;
    // Two originals exchange their addresses, and only they learn the address of the third.
    let _originals = machine.start_all("original", &[PRODUCTION[1], PRODUCTION[0], ELSEWHERE[2]]).await;
    machine.await_recorded("original", 3, ELSEWHERE[2]).await;
    for copy in machine.spawn_all("copy", &STAGING) {
        copy.assert_refused().await;
    }
}

#[tokio::test]
async fn copy_is_checked_at_each_start_until_its_cluster_records_the_address() {
    let machine = Machine::new();
    machine.create(&PRODUCTION, &["copy"]).await;
    assert!(machine.spawn("copy", 1, &STAGING).logs("serving").await);
    // This original has no quorum.
    let original = machine.spawn("original", 1, &PRODUCTION);
    assert!(original.logs("serving").await);
    machine.spawn("copy", 1, &STAGING).assert_refused().await;
}

#[tokio::test]
#[ignore = "slow: over a second of CPU time"]
async fn copy_of_a_stopped_node_has_moved_and_neither_stops_at_its_recorded_address() {
    let machine = Machine::new();
    machine.create(&PRODUCTION, &["copy"]).await;
    let others = [1, 2].map(|id| machine.spawn("original", id, &PRODUCTION));
    for (id, original) in (1..).zip(&others) {
        original.ready().await;
        machine.spawn("copy", id, &STAGING).assert_refused().await;
    }
    let moved = machine.spawn("copy", 3, &STAGING);
    moved.ready().await;
    machine.await_recorded("copy", 3, STAGING[2]).await;
    let original = machine.spawn("original", 3, &PRODUCTION);
    assert!(original.logs("serving").await);
    drop(moved);
    assert!(machine.spawn("copy", 3, &STAGING).logs("serving").await);
}

#[tokio::test]
async fn copy_of_a_single_node_stops_and_the_original_is_never_marked() {
    let mut machine = Machine::new();
    machine.create(&PRODUCTION[..1], &["copy"]).await;
    let original = machine.start_all("original", &PRODUCTION[..1]).await;
    machine.spawn("copy", 1, &STAGING[..1]).assert_refused().await;
    let second = machine.spawn("original", 1, &STAGING[..1]);
    assert!(!second.logs("serving").await);
    assert!(second.log().contains("in use by another process"), "{}", second.log());

    drop(original);
    // The node gets a new name, while its recorded address still leads to it.
    machine.flags.push("--advertise-peer=localhost:7171".to_owned());
    machine.start_all("original", &PRODUCTION[..1]).await;
}
