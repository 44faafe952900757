//! End-to-end TLS using only the CLI: `quorate tls` issues the certificates, nodes authenticate each other
//! and clients verify them. The cluster's guarantees must also hold with TLS.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use anyhow::{Context, ensure};
use quorate_harness::cluster::{READY_TIMEOUT, acquire_permit};
use quorate_harness::process::{Launch, Process, RunOutput, run};
use quorate_harness::{binary, ports, wait};
use serde_json::Value;
use tempfile::TempDir;

const NODES: usize = 3;
/// Number of concurrent writers.
const WRITERS: usize = 4;
/// Exit codes of `quorate`.
const DONE: i32 = 0;
const NOT_FOUND: i32 = 3;

/// Three node processes, each with its own certificate.
struct TlsCluster {
    // Declared before the directory so that the processes are dropped first.
    running: Vec<Option<Process>>,
    http: Vec<SocketAddr>,
    launches: Vec<Launch>,
    dir: TempDir,
}

/// The `quorate` CLI, configured as a client of these nodes.
#[derive(Clone)]
struct Cli {
    binary_path: PathBuf,
    endpoints: String,
    ca: String,
}

impl Cli {
    /// Runs a command. Returns its exit code and stdout.
    async fn run(&self, arguments: &[&str]) -> anyhow::Result<(i32, String)> {
        let common = ["--endpoint", &self.endpoints, "--ca-file", &self.ca, "--timeout", "2s"];
        let RunOutput { code, stdout, .. } =
            run(self.binary_path.clone(), &[&common, arguments].concat()).await?;
        Ok((code, stdout.trim_end().to_owned()))
    }
}

impl TlsCluster {
    async fn start() -> anyhow::Result<Self> {
        let dir = quorate_test_dir::tempdir()?;
        let certs = dir.path().join("certs");
        let RunOutput { code, stderr, .. } = run(binary::quorate()?, &["tls", "init", text(&certs)?]).await?;
        ensure!(code == DONE, "tls init: {stderr}");
        let mut cluster = Self { running: Vec::new(), http: Vec::new(), launches: Vec::new(), dir };
        let peers: Vec<SocketAddr> = (0..NODES).map(|_| ports::free()).collect::<anyhow::Result<_>>()?;
        for id in 1..=NODES {
            cluster.add_launch(id, &peers, &certs)?;
        }
        for index in 0..NODES {
            cluster.running.push(None);
            cluster.start_node(index)?;
        }
        cluster.ready().await?;
        Ok(cluster)
    }

    fn add_launch(&mut self, id: usize, peers: &[SocketAddr], certs: &Path) -> anyhow::Result<()> {
        let http = ports::free()?;
        let seeds: Vec<String> = peers.iter().map(SocketAddr::to_string).collect();
        let pairs = [
            ("--id", id.to_string()),
            ("--data-dir", self.dir.path().join(format!("data-{id}")).display().to_string()),
            ("--http", http.to_string()),
            ("--peer", peers[id - 1].to_string()),
            ("--resp", ports::free()?.to_string()),
            ("--resp-cluster", "none".into()),
            ("--seeds", seeds.join(",")),
            ("--bootstrap-expect", NODES.to_string()),
            ("--groups", NODES.to_string()),
            ("--log-segment", "4MiB".into()),
            ("--tls-cert", certs.join(format!("node-{id}.pem")).display().to_string()),
            ("--tls-key", certs.join(format!("node-{id}.key")).display().to_string()),
            ("--tls-ca", certs.join("ca.pem").display().to_string()),
        ];
        let flags = pairs.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]);
        let arguments = ["serve".to_owned()].into_iter().chain(flags).collect();
        self.launches.push(Launch { program: binary::quorate()?, arguments, ..Launch::default() });
        self.http.push(http);
        Ok(())
    }

    fn start_node(&mut self, index: usize) -> anyhow::Result<()> {
        let log = self.dir.path().join(format!("node-{}.log", index + 1));
        self.running[index] = Some(Process::start(&self.launches[index], &log)?);
        Ok(())
    }

    fn kill(&mut self, index: usize) -> anyhow::Result<()> {
        self.running[index].take().context("the node is not running")?.kill()
    }

    /// Waits until every node serves reads, by reading a missing key.
    async fn ready(&self) -> anyhow::Result<()> {
        for index in 0..NODES {
            let cli = self.cli(&[index])?;
            wait::until("a node serves", READY_TIMEOUT, async || {
                let code = cli.run(&["get", "absent"]).await.ok()?.0;
                (code == NOT_FOUND).then_some(())
            })
            .await?;
        }
        Ok(())
    }

    fn cli(&self, nodes: &[usize]) -> anyhow::Result<Cli> {
        let endpoints: Vec<String> =
            nodes.iter().map(|index| format!("https://{}", self.http[*index])).collect();
        let ca = text(&self.dir.path().join("certs/ca.pem"))?.to_owned();
        Ok(Cli { binary_path: binary::quorate()?, endpoints: endpoints.join(","), ca })
    }

    /// Returns the index of the node that leads a group.
    async fn leader(&self, group: u64) -> anyhow::Result<usize> {
        let (_, status) = self.cli(&[0, 1, 2])?.run(&["--output", "json", "status"]).await?;
        let status: Value = serde_json::from_str(&status)?;
        let groups = status["groups"].as_array().context("no groups")?;
        let led = groups.iter().find(|g| g["id"] == group).and_then(|g| g["leader"].as_u64());
        Ok(led.context("no leader")? as usize - 1)
    }
}

fn text(path: &Path) -> anyhow::Result<&str> {
    path.to_str().context("the path is not valid UTF-8")
}

/// Keys whose write was acknowledged. The value of each key is its name.
type Acknowledged = Arc<Mutex<Vec<String>>>;

async fn write(cli: Cli, name: String, acknowledged: Acknowledged, stop: Arc<AtomicBool>) {
    for count in 0.. {
        if stop.load(Ordering::Relaxed) {
            return;
        }
        let key = format!("{name}-{count}");
        if cli.run(&["set", &key, &key]).await.is_ok_and(|(code, _)| code == DONE) {
            acknowledged.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).push(key);
        }
    }
}

fn count(acknowledged: &Acknowledged) -> usize {
    acknowledged.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).len()
}

async fn grows_by(acknowledged: &Acknowledged, more: usize) -> anyhow::Result<()> {
    let enough = count(acknowledged) + more;
    let grown = async || (count(acknowledged) >= enough).then_some(());
    wait::until("writes are acknowledged", READY_TIMEOUT, grown).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: over a second of CPU time"]
async fn killed_leader_loses_nothing_with_tls() -> anyhow::Result<()> {
    let _permit = acquire_permit().await?;
    let mut cluster = TlsCluster::start().await?;
    let acknowledged = Acknowledged::default();
    let stop = Arc::new(AtomicBool::new(false));
    let writers: Vec<_> = (0..WRITERS)
        .map(|writer| {
            let cli = cluster.cli(&[writer % NODES, (writer + 1) % NODES, (writer + 2) % NODES])?;
            Ok(tokio::spawn(write(cli, format!("w{writer}"), acknowledged.clone(), stop.clone())))
        })
        .collect::<anyhow::Result<_>>()?;
    grows_by(&acknowledged, 40).await?;
    let leader = cluster.leader(1).await?;
    cluster.kill(leader)?;
    grows_by(&acknowledged, 40).await?;
    cluster.start_node(leader)?;
    cluster.ready().await?;
    grows_by(&acknowledged, 10).await?;
    stop.store(true, Ordering::Relaxed);
    for writer in writers {
        writer.await?;
    }
    let keys = acknowledged.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).clone();
    for (index, key) in keys.iter().enumerate() {
        let read = cluster.cli(&[index % NODES])?.run(&["--output", "raw", "get", key]).await?;
        ensure!(read == (DONE, key.clone()), "{key}: {read:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn insecure_public_listener_is_refused() -> anyhow::Result<()> {
    let dir = quorate_test_dir::tempdir()?;
    let serve = ["serve", "--id", "1", "--http", "0.0.0.0:0", "--data-dir", text(dir.path())?];
    let RunOutput { code, stderr, .. } = run(binary::quorate()?, &serve).await?;
    ensure!(code == 2 && stderr.contains("--allow-insecure") && stderr.contains("--tls-cert"), "{stderr}");
    Ok(())
}
