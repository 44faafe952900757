//! Startup with a corrupt or incomplete data directory.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Mutex;

use quorate_cluster::ClusterNode;
use quorate_cluster::recovery::lost_wal::{examine, set_aside};
use quorate_config::Config;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::support::{Client, configure_process, eventually, fresh_config, own_loopback};

/// The log contains the node's votes, so with an empty log the node could vote twice in one term.
#[tokio::test(flavor = "multi_thread")]
async fn node_with_a_missing_log_does_not_start() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let config = Config { data_dir: dir.path().to_owned(), bootstrap_expect: 1, ..fresh_config(1) };
    let http = config.http;
    let node = ClusterNode::start(config.clone(), http).await.unwrap();
    eventually("the node is ready", async || node.status().ready().ready.then_some(())).await;
    node.shutdown().await;
    drop(node);
    let log = dir.path().join("log");
    let aside = dir.path().join("aside");
    std::fs::rename(&log, &aside).unwrap();
    let refused = ClusterNode::start(config.clone(), http).await.unwrap_err();
    assert!(format!("{refused:#}").contains("it is missing"), "{refused:#}");
    assert!(!log.exists(), "no new log may be created");
    std::fs::rename(&aside, &log).unwrap();
    let node = ClusterNode::start(config, http).await.unwrap();
    eventually("the node is ready again", async || node.status().ready().ready.then_some(())).await;
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_whose_identity_is_missing_does_not_bootstrap_over_its_log() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let config = Config { data_dir: dir.path().to_owned(), bootstrap_expect: 1, ..fresh_config(1) };
    stopped_node(&config).await;

    let identity = dir.path().join("node.json");
    let aside = dir.path().join("aside");
    std::fs::rename(&identity, &aside).unwrap();
    let refused = ClusterNode::start(config.clone(), config.http).await.unwrap_err();
    assert!(format!("{refused:#}").contains("has a log but no node.json"), "{refused:#}");
    assert!(!identity.exists(), "no new identity may be created");

    std::fs::rename(&aside, &identity).unwrap();
    stopped_node(&config).await;
}

/// Starts a node, lets it write a few log batches, and stops it.
async fn stopped_node(config: &Config) {
    let node = ClusterNode::start(config.clone(), config.http).await.unwrap();
    eventually("the node is ready", async || node.status().ready().ready.then_some(())).await;
    node.shutdown().await;
}

/// Corrupts the first batch of the only log segment. Valid batches follow it.
fn corrupt_log(dir: &Path) {
    let segments = std::fs::read_dir(dir.join("log")).unwrap().map(|file| file.unwrap().path());
    let oldest =
        segments.filter(|path| path.extension().is_some_and(|ending| ending == "wal")).min().unwrap();
    let mut bytes = std::fs::read(&oldest).unwrap();

    // `QRBa` begins a batch, and byte 20 is in the checksummed part of its header.
    let first = bytes.windows(4).position(|window| window == b"QRBa").unwrap();
    bytes[first + 20] ^= 1;
    std::fs::write(&oldest, bytes).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_log_prevents_startup_and_can_be_set_aside() {
    let parent = quorate_test_dir::tempdir().unwrap();
    let dir = parent.path().join("data");
    let config = Config { data_dir: dir.clone(), bootstrap_expect: 1, ..fresh_config(1) };
    stopped_node(&config).await;
    assert_eq!(examine(&dir).unwrap(), None, "nothing is wrong yet");
    corrupt_log(&dir);
    let refused = format!("{:#}", ClusterNode::start(config.clone(), config.http).await.unwrap_err());
    assert!(refused.contains(".wal is corrupt at byte ") && refused.contains("under its id"), "{refused}");
    let lost = examine(&dir).unwrap().expect("the log is lost");
    assert_eq!(lost.node, 1);
    assert!(refused.contains(&lost.lost.why), "{refused}: {lost:?}");
    let aside = set_aside(&dir).unwrap();
    assert!(!dir.exists() && aside.join("node.json").exists(), "{}", aside.display());
    assert!(examine(&dir).is_err(), "the data directory is gone");
}

/// Returns the files of a node's log that have this extension.
fn log_files(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir.join("log")).unwrap().map(|file| file.unwrap().path());
    paths.filter(|path| path.extension().is_some_and(|found| found == extension)).collect()
}

/// The end record is an empty file whose name states how far the log reaches.
#[tokio::test(flavor = "multi_thread")]
async fn log_without_its_end_record_is_lost_until_the_record_is_back() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let config = Config { data_dir: dir.path().to_owned(), bootstrap_expect: 1, ..fresh_config(1) };
    stopped_node(&config).await;

    let record = log_files(dir.path(), "end").pop().expect("the log has an end record");
    fs::remove_file(&record).unwrap();
    let refused = format!("{:#}", ClusterNode::start(config.clone(), config.http).await.unwrap_err());
    assert!(refused.contains("end record") && refused.contains("under its id"), "{refused}");
    assert!(examine(dir.path()).unwrap().is_some());

    fs::write(&record, []).unwrap();
    stopped_node(&config).await;
}

/// The directories and the IP address of a cluster of real processes, whose initial nodes are 1, 2 and 3.
struct Machine {
    directory: TempDir,
    ip: Ipv4Addr,
}

/// A node's process, which is killed when this is dropped.
struct Node {
    child: Mutex<Child>,
    log: PathBuf,
    http: SocketAddr,
}

impl Machine {
    fn data(&self, id: u16) -> PathBuf {
        self.directory.path().join(id.to_string())
    }

    fn spawn(&self, id: u16) -> Node {
        let peer = |id: u16| format!("{}:{}", self.ip, 7170 + id);
        let http = SocketAddr::from((self.ip, 7070 + id));
        let log = self.data(id).with_extension("log");

        let child = configure_process(&mut Command::new(env!("CARGO_BIN_EXE_quorate")))
            .args(["serve", "--groups=1", "--resp=127.0.0.1:0", "--resp-cluster=none"])
            .args([format!("--id={id}"), format!("--http={http}"), format!("--peer={}", peer(id))])
            .args(["--seeds", &[1, 2, 3].map(peer).join(",")])
            .args((id <= 3).then_some("--bootstrap-expect=3"))
            .arg("--data-dir")
            .arg(self.data(id))
            .env_remove("QUORATE_LOG")
            .stdout(Stdio::null())
            .stderr(fs::File::create(&log).unwrap())
            .spawn();

        Node { child: Mutex::new(child.unwrap()), log, http }
    }
}

impl Node {
    fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    fn exit_status(&self) -> Option<ExitStatus> {
        self.child.lock().unwrap().try_wait().unwrap()
    }

    async fn ready(&self) -> Client {
        let is_ready = async || self.log().contains("ready to accept requests").then_some(());
        eventually("the node is ready", is_ready).await;
        Client::new(self.http)
    }

    async fn stop(self) {
        kill_process(Pid::from_child(&self.child.lock().unwrap()), Signal::TERM).unwrap();
        let status = eventually("the node stops", async || self.exit_status()).await;
        assert!(status.success(), "{}", self.log());
    }

    /// Waits until the node exits without having served, and returns its log.
    async fn refusal(self) -> String {
        let status = eventually("the node exits", async || {
            assert!(!self.log().contains(": serving node="), "the node has started:\n{}", self.log());
            self.exit_status()
        })
        .await;

        assert!(!status.success(), "{}", self.log());
        self.log()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let child = self.child.get_mut().unwrap();
        let _ = child.kill();
        let _ = child.wait();
    }
}

/// Runs the command line tool, and returns its output if it succeeds.
fn run_cli(arguments: &[&str]) -> Option<String> {
    let output = Command::new(env!("CARGO_BIN_EXE_quorate")).args(arguments).output().unwrap();
    output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
}

/// Cuts a stopped node's log before the batch that has `key`, as an interrupted copy could. Each batch
/// begins with the magic number `QRBa`.
fn cut_log_before(dir: &Path, key: &str) {
    let find = |path: PathBuf| {
        let bytes = fs::read(&path).unwrap();
        let key_at = bytes.windows(key.len()).position(|window| window == key.as_bytes())?;
        Some((path, bytes[..key_at].windows(4).rposition(|window| window == b"QRBa")?))
    };
    let (segment, batch_at) = log_files(dir, "wal").into_iter().find_map(find).unwrap();

    fs::OpenOptions::new().write(true).open(segment).unwrap().set_len(batch_at as u64).unwrap();
}

/// Only nodes 1 and 2 have the keys. If node 2 started without them, it could elect node 3, and that leader
/// would discard them.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn node_whose_log_has_lost_its_end_is_refused_and_replaced_without_losing_a_write() {
    let machine = Machine { directory: quorate_test_dir::tempdir().unwrap(), ip: own_loopback() };
    let [first, second, third] = [1, 2, 3].map(|id| machine.spawn(id));
    let client = first.ready().await;
    second.ready().await;
    third.ready().await;
    third.stop().await;

    let paths: Vec<String> = (0..40).map(|number| format!("/v1/kv/default/key-{number}")).collect();
    for path in &paths {
        let is_written = async || (client.put(path, r#"{"value":"kept"}"#).await.status < 300).then_some(());
        eventually("the write is acknowledged", is_written).await;
    }
    first.stop().await;
    second.stop().await;

    cut_log_before(&machine.data(2), "key-20");
    let third = machine.spawn(3);

    // The first refusal must not change the directory so that a second start succeeds.
    for _ in 0..2 {
        let log = machine.spawn(2).refusal().await;
        for expected in [".wal is corrupt at byte ", "has lost its end", "under its id", "quorate repair"] {
            assert!(log.contains(expected), "{expected} is not in {log}");
        }
    }

    let first = machine.spawn(1);
    first.ready().await;
    third.ready().await;

    let steps = run_cli(&["repair", "--yes", "--data-dir", machine.data(2).to_str().unwrap()]).unwrap();
    assert!(steps.contains("node remove 2") && steps.contains("serve --id 4"), "{steps}");
    let endpoint = format!("--endpoint={}", first.http);
    eventually("node 2 is removed", async || run_cli(&[&endpoint, "node", "remove", "2", "--yes"])).await;

    let replacement = machine.spawn(4);
    let client = replacement.ready().await;
    for path in &paths {
        let read = async || Some(client.get(path).await).filter(|response| response.status < 500);
        assert_eq!(eventually("the key is read", read).await.json(200)["value"], "kept", "{path}");
    }
}
