//! A cluster of three processes, for tests that must show that the nodes survive an input.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::sync::atomic::{AtomicU8, Ordering};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tempfile::NamedTempFile;

use super::{AuthCluster, Client, HttpResponse, Process, Redis, eventually};

/// Returns a loopback address that nothing else uses, so that its ports are free and stay free during a
/// restart.
pub(crate) fn own_loopback() -> Ipv4Addr {
    static CLUSTERS: AtomicU8 = AtomicU8::new(0);

    // Linux routes all of 127.0.0.0/8 to the loopback device. The process id separates test processes, and
    // the counter separates the clusters of this one.
    let [low, high, ..] = std::process::id().to_le_bytes();
    Ipv4Addr::new(127, high.max(1), low, 1 + CLUSTERS.fetch_add(1, Ordering::Relaxed))
}

/// Three nodes that require tokens.
pub(crate) struct ThreeNodes {
    pub(crate) nodes: Vec<Process>,
    pub(crate) peers: Vec<SocketAddr>,
    _root: NamedTempFile,
}

impl ThreeNodes {
    pub(crate) async fn start(groups: u32, flags: &[&str]) -> Self {
        Self::with_open_files(groups, flags, None).await
    }

    /// Starts the nodes with a hard limit of open files.
    pub(crate) async fn with_open_files(groups: u32, flags: &[&str], open_files: Option<u64>) -> Self {
        // Raise this process's own limit, because a test may open more connections than the default allows.
        let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
        setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
        let root = NamedTempFile::new().unwrap();
        std::fs::write(&root, AuthCluster::root()).unwrap();
        let ip = own_loopback();
        let address = |port: u16, id: u16| SocketAddr::from((ip, port + id));
        let peers: Vec<SocketAddr> = (1..=3).map(|id| address(7170, id)).collect();
        let seeds = peers.iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(",");
        let limit = open_files.map_or_else(String::new, |limit| format!("ulimit -n {limit} && "));
        let mut nodes = Vec::new();
        for id in 1..=3 {
            let mut command = Command::new("/bin/sh");
            command.args([
                "-c",
                &format!("{limit}exec \"$@\""),
                "sh",
                env!("CARGO_BIN_EXE_quorate"),
                "serve",
            ]);
            for (flag, port) in [("http", 7070), ("peer", 7170), ("resp", 7270)] {
                command.arg(format!("--{flag}={}", address(port, id)));
            }
            command.args([format!("--id={id}"), format!("--groups={groups}"), format!("--seeds={seeds}")]);
            command.args(["--bootstrap-expect=3", "--resp-cluster=none", "--auth", "--root-token-file"]);
            command.arg(root.path()).args(flags);
            nodes.push(Process::spawn(command));
        }
        let cluster = Self { nodes, peers, _root: root };
        cluster.ready().await;
        cluster
    }

    async fn ready(&self) {
        for node in &self.nodes {
            node.ready().await;
        }
    }

    /// Connects to the node at `index` with the root token.
    pub(crate) async fn redis(&self, index: usize) -> Redis {
        self.redis_as(index, AuthCluster::root()).await
    }

    /// Connects with a token, as soon as the node knows it.
    pub(crate) async fn redis_as(&self, index: usize, token: &str) -> Redis {
        eventually("the token is accepted", async || {
            let mut redis = Redis::connect(self.nodes[index].resp).await;
            (self.call_unless_demoted(index, &mut redis, &["AUTH", token]).await? == "+OK").then_some(redis)
        })
        .await
    }

    /// Returns the reply of the node at `index`, or `None` if it closed the connection because it was
    /// replaced as the Sentinel master, as it can be while it restarts. Fails if it had another reason.
    async fn call_unless_demoted(&self, index: usize, redis: &mut Redis, args: &[&str]) -> Option<String> {
        let reply = redis.try_call_args(args).await;
        if reply.is_none() {
            self.nodes[index].wait_for_log("replaced as the Sentinel master").await;
        }
        reply
    }

    /// Sends an HTTP request to the first node.
    pub(crate) async fn http(
        &self,
        token: &str,
        method: &str,
        path: &str,
        body: impl Into<Vec<u8>>,
    ) -> HttpResponse {
        let bearer = format!("Bearer {token}");
        Client::new(self.nodes[0].http).send(method, path, &[("authorization", &bearer)], body.into()).await
    }

    /// Creates a token, and returns its secret.
    pub(crate) async fn token(&self, name: &str, allow: &[&str]) -> String {
        let body = serde_json::json!({ "name": name, "allow": allow }).to_string();
        let created = self.http(AuthCluster::root(), "POST", "/v1/tokens", body).await.json(201);
        let secret = created["token"].as_str().unwrap().to_owned();

        // Wait until the first node accepts the token.
        self.redis_as(0, &secret).await;
        secret
    }

    /// Checks that every replica has the leader's reply to each of `reads`, and still has it after all nodes
    /// are killed.
    pub(crate) async fn check_agreement_and_restart(mut self, reads: &[&str]) {
        let mut redis = self.redis(0).await;
        let mut expected = Vec::new();
        for read in reads {
            expected.push(redis.call(read).await);
        }
        self.await_local_replies(reads, &expected).await;

        for node in &mut self.nodes {
            node.kill();
        }
        for node in &mut self.nodes {
            node.start_again();
        }
        self.ready().await;
        self.await_local_replies(reads, &expected).await;
    }

    async fn await_local_replies(&self, reads: &[&str], expected: &[String]) {
        for index in 0..self.nodes.len() {
            for (read, expected) in reads.iter().zip(expected) {
                eventually(&format!("the replica at {index} agrees on {read}"), async || {
                    let mut redis = self.redis(index).await;
                    let local = ["CLIENT", "CONSISTENCY", "local"];
                    assert_eq!(self.call_unless_demoted(index, &mut redis, &local).await?, "+OK");
                    let read: Vec<&str> = read.split(' ').collect();
                    (self.call_unless_demoted(index, &mut redis, &read).await? == *expected).then_some(())
                })
                .await;
            }
        }
    }
}
