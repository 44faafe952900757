//! Nodes in subprocesses with fixed ports, for tests that choose every address, seed and directory.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::{Child, Command};
use std::sync::Mutex;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use super::{Client, configure_process, eventually, own_loopback};

/// The peer ports of three clusters. A node's HTTP port is 100 lower.
pub(crate) const PRODUCTION: [u16; 3] = [7171, 7172, 7173];
pub(crate) const STAGING: [u16; 3] = [7181, 7182, 7183];
pub(crate) const ELSEWHERE: [u16; 3] = [7191, 7192, 7193];

/// The directories and the IP address of one test's nodes.
pub(crate) struct Machine {
    pub(crate) directory: TempDir,
    pub(crate) ip: Ipv4Addr,
    /// Further flags of the nodes that start from now on.
    pub(crate) flags: Vec<String>,
    /// Further environment variables of the nodes that start from now on.
    pub(crate) variables: Vec<(&'static str, String)>,
}

/// A node's process, which is killed when this is dropped.
pub(crate) struct Node {
    child: Mutex<Child>,
    log: PathBuf,
    pub(crate) http: SocketAddr,
}

pub(crate) fn quorate() -> Command {
    Command::new(env!("CARGO_BIN_EXE_quorate"))
}

impl Machine {
    pub(crate) fn new() -> Self {
        Self {
            directory: quorate_test_dir::tempdir().unwrap(),
            ip: own_loopback(),
            flags: Vec::new(),
            variables: Vec::new(),
        }
    }

    pub(crate) fn data(&self, name: &str, id: usize) -> PathBuf {
        self.directory.path().join(name).join(id.to_string())
    }

    pub(crate) fn address(&self, port: u16) -> String {
        format!("{}:{port}", self.ip)
    }

    /// Starts one node of the cluster `name`. `ports` has the peer port of each node, and gives the seeds.
    pub(crate) fn spawn(&self, name: &str, id: usize, ports: &[u16]) -> Node {
        self.spawn_with(name, id, ports[id - 1], ports, &[&format!("--bootstrap-expect={}", ports.len())])
    }

    /// Starts a node on the peer port `port`. Without `--bootstrap-expect` in `flags`, it only joins.
    pub(crate) fn spawn_with(&self, name: &str, id: usize, port: u16, seeds: &[u16], flags: &[&str]) -> Node {
        let seeds: Vec<String> = seeds.iter().map(|&port| self.address(port)).collect();
        let http = SocketAddr::from((self.ip, port - 100));
        let log = self.directory.path().join(format!("{}.log", http.port()));

        let child = configure_process(&mut quorate())
            .args(["serve", "--groups=1", "--resp=127.0.0.1:0", "--resp-cluster=none", "--log-format=json"])
            .args([format!("--id={id}"), format!("--http={http}")])
            .args(["--peer", &self.address(port), "--seeds", &seeds.join(",")])
            .args(&self.flags)
            .args(flags)
            .arg("--data-dir")
            .arg(self.data(name, id))
            .env_remove("QUORATE_LOG")
            .envs(self.variables.iter().cloned())
            .stderr(fs::File::create(&log).unwrap())
            .spawn();
        Node { child: Mutex::new(child.unwrap()), log, http }
    }

    pub(crate) fn spawn_all(&self, name: &str, ports: &[u16]) -> Vec<Node> {
        (1..=ports.len()).map(|id| self.spawn(name, id, ports)).collect()
    }

    pub(crate) async fn start_all(&self, name: &str, ports: &[u16]) -> Vec<Node> {
        let nodes = self.spawn_all(name, ports);
        for node in &nodes {
            node.ready().await;
        }
        nodes
    }
}

impl Node {
    pub(crate) fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    /// Waits until the node logs `message`, and returns `false` if it exits instead.
    pub(crate) async fn logs(&self, message: &str) -> bool {
        eventually(message, async || {
            let exit = self.child.lock().unwrap().try_wait().unwrap();
            assert!(exit.is_none_or(|status| !status.success()));
            let is_logged = self.log().contains(&format!(r#""message":"{message}""#));
            (is_logged || exit.is_some()).then_some(is_logged)
        })
        .await
    }

    pub(crate) async fn ready(&self) {
        assert!(self.logs("ready to accept requests").await, "{}", self.log());
    }

    /// Waits until the node listens for Redis clients, and returns that address.
    pub(crate) async fn resp(&self) -> SocketAddr {
        eventually("the node serves the Redis protocol", async || {
            let log = self.log();
            let mut lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
            let line = lines.find(|line| line["fields"]["message"] == "serving the Redis protocol")?;
            line["fields"]["resp"].as_str()?.parse().ok()
        })
        .await
    }

    /// Waits until the node gives `reason` for being unready. Fails if it becomes ready.
    pub(crate) async fn waits_because(&self, reason: &str) {
        assert!(self.logs("serving").await, "{}", self.log());
        eventually(reason, async || {
            let response = Client::new(self.http).get("/readyz").await;
            assert_ne!(response.status, 200, "the node is ready");
            response.problem(503, "not-ready").to_string().contains(reason).then_some(())
        })
        .await;
    }

    /// Waits until the process fails, and returns its log.
    pub(crate) async fn failure(&self) -> String {
        let status =
            eventually("the process ends", async || self.child.lock().unwrap().try_wait().unwrap()).await;
        assert!(!status.success());
        self.log()
    }

    pub(crate) fn is_running(&self) -> bool {
        self.child.lock().unwrap().try_wait().unwrap().is_none()
    }

    /// Stops the node gracefully, and waits until its process has ended.
    pub(crate) async fn stop(&self) {
        self.signal(Signal::TERM);
        eventually("the process ends", async || self.child.lock().unwrap().try_wait().unwrap()).await;
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child.lock().unwrap()), signal).unwrap();
    }

    /// Returns the cluster as this node sees it.
    pub(crate) async fn cluster(&self) -> Value {
        Client::new(self.http).get("/v1/cluster").await.json(200)
    }

    /// Runs a command of the command line against this node, and returns whether it succeeded and its output.
    pub(crate) fn run(&self, arguments: &[&str]) -> (bool, String) {
        let output = quorate().args(arguments).arg(format!("--endpoint={}", self.http)).output().unwrap();
        (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }

    /// Waits until `quorate doctor` prints `finding`.
    pub(crate) async fn doctor_reports(&self, finding: &str) {
        eventually(finding, async || self.run(&["doctor"]).1.contains(finding).then_some(())).await;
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
