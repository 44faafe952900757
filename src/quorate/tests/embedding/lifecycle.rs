//! However an embedded node ends, it releases its resources and leaves the process unchanged.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _};
use quorate_embed::client::{ClientError, LockError, Outcome, WatchOptions};
use quorate_embed::{Node, NodeError};
use tokio::runtime::{self, Handle};
use tokio::task::unconstrained;

use super::{ANY_PORT, builder, ready, text, two_voters, with_listeners};
use crate::support::{Client, Redis, eventually, own_loopback};

/// The environment variable that marks the subprocess in which the leak test runs alone.
const ALONE: &str = "EMBEDDING_TEST_ALONE";
/// In the leak test's subprocess, applying a write to this key panics.
const POISON_KEY: &str = "poison";

#[tokio::test]
async fn directory_and_port_are_free_however_a_node_ends() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let address = format!("{}:7170", own_loopback());
    let settings = || builder(dir.path()).set("peer", &address);

    let node = ready(settings()).await;
    node.client().put("a", "1").await.unwrap();
    let in_use = builder(dir.path()).start().await.unwrap_err();
    assert!(matches!(in_use, NodeError::Start(_)), "{in_use}");

    // The last handle is dropped, and then a start is cancelled.
    drop(node);
    ready(settings()).await.shutdown().await.unwrap();
    assert!(settings().start().now_or_never().is_none());
    ready(settings()).await.shutdown().await.unwrap();

    // This start fails after the stores have been opened.
    let failed = settings().set("acl-file", dir.path().join("absent").display()).start().await;
    assert!(matches!(failed, Err(NodeError::Start(_))), "{failed:?}");
    drop(TcpListener::bind(&address).unwrap());

    let node = ready(settings().set("resp", ANY_PORT)).await;
    assert_eq!(text(&node.client(), "a").await, "1");
    Redis::connect(node.resp_addr().unwrap()).await.send(b"SHUTDOWN\r\n").await;
    assert_eq!(node.stopped().await, Ok(()));
    assert_eq!(node.ready().await, Err(NodeError::ShutDown));
    drop(TcpListener::bind(&address).unwrap());
}

#[test]
fn directory_is_free_when_the_runtime_ends_before_the_node() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let new_runtime = || runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let orphan = new_runtime().block_on(ready(with_listeners(builder(dir.path()))));

    new_runtime().block_on(async {
        assert!(matches!(orphan.stopped().await, Err(NodeError::Failed(_))));
        assert!(matches!(orphan.client().get("a").await, Err(ClientError::Closed(_))));
        ready(builder(dir.path())).await.shutdown().await.unwrap();
    });
}

#[tokio::test]
async fn client_keeps_its_node_running_until_it_is_dropped() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let client = ready(builder(dir.path())).await.client();

    client.put("a", "1").await.unwrap();
    drop(client);

    assert_eq!(text(&ready(builder(dir.path())).await.client(), "a").await, "1");
}

#[tokio::test]
async fn shutdown_ends_the_calls_of_a_client_that_is_not_polled() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let node = ready(builder(dir.path()).set("drain-timeout", "60s")).await;
    let (client, hour) = (node.client(), Duration::from_secs(3600));
    let watch = client.watch(WatchOptions::with_prefix("user:")).await.unwrap();
    let _held = client.lock("job", hour, Duration::ZERO).await.unwrap();
    let mut waiting = Box::pin(client.lock("job", hour, hour));
    assert!((&mut waiting).now_or_never().is_none());

    let rest = async {
        assert_eq!(node.shutdown().await, Ok(()));
        (watch.collect::<Vec<_>>().await, waiting.await)
    };
    let (events, waited) = tokio::time::timeout(Duration::from_secs(30), rest).await.unwrap();

    assert!(matches!(events[..], [Err(ClientError::Closed(_))]), "{events:?}");
    assert!(matches!(waited, Err(LockError::Client(_))), "{waited:?}");
    await_files_closed(dir.path()).await;

    // A call that is refused at once needs no second poll. The budget of a task must not interrupt the first.
    let error = unconstrained(client.put("a", "1")).now_or_never().unwrap().unwrap_err();
    assert!(matches!(error, ClientError::Closed(_)), "{error}");
    assert_eq!(error.outcome(), Outcome::NotApplied);
}

#[tokio::test]
#[ignore = "slow: forms a cluster, and stops it without a quorum"]
async fn shutdown_without_a_quorum_ends_a_write_with_an_unknown_outcome() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let [one, two] = two_voters(dir.path()).await;
    let client = one.client();
    client.put("a", "0").await.unwrap();
    two.shutdown().await.unwrap();

    // The write's deadline and the grace period of network clients are both about a minute away.
    let both = async { tokio::join!(biased; client.put("a", "1"), one.shutdown()) };
    let (written, stopped) = tokio::time::timeout(Duration::from_secs(30), both).await.unwrap();

    assert_eq!(written.unwrap_err().outcome(), Outcome::Unknown);
    assert_eq!(stopped, Ok(()));
    assert_eq!(files_open_in(dir.path()), 0);
}

#[tokio::test]
async fn loss_of_the_data_directory_reaches_the_caller() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let node = ready(builder(&dir.path().join("data"))).await;

    fs::rename(dir.path().join("data"), dir.path().join("gone")).unwrap();
    let error = node.stopped().await.unwrap_err();

    assert!(matches!(error, NodeError::Failed(_)), "{error}");
    assert_eq!(node.shutdown().await, Err(error));
    assert_eq!(node.client().delete("a").await.unwrap_err().outcome(), Outcome::NotApplied);
}

#[test]
#[ignore = "slow: restarts a node with snapshots many times"]
fn restarts_leak_nothing_and_leave_the_process_unchanged() {
    if std::env::var_os(ALONE).is_some() {
        let mut runtime = runtime::Builder::new_multi_thread();
        runtime.worker_threads(2).thread_keep_alive(Duration::from_millis(10)).enable_all();
        return runtime.build().unwrap().block_on(restart_often());
    }

    // Descriptors and threads are counted per process, so the test needs a process of its own. Its node
    // must ignore the invalid setting in the environment.
    let name = "embedding::lifecycle::restarts_leak_nothing_and_leave_the_process_unchanged";
    let output = Command::new(std::env::current_exe().unwrap())
        .args([name, "--exact", "--include-ignored", "--nocapture"])
        .envs([(ALONE, "1"), ("QUORATE_GROUPS", "invalid"), ("PATH", "/nonexistent")])
        .envs([("RAYON_NUM_THREADS", "1"), ("SEEDED_PANIC_KEY", POISON_KEY)])
        // With several arenas or an adaptive threshold, glibc keeps freed memory that looks like a leak.
        .envs([("MALLOC_ARENA_MAX", "1"), ("MALLOC_MMAP_THRESHOLD_", "131072")])
        .output()
        .unwrap();

    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success() && text.contains("1 passed"), "{text}");
}

async fn restart_often() {
    const VALUES_MIB: usize = 8;
    let dir = quorate_test_dir::tempdir().unwrap();

    // `SigCgt` lists the signals for which the process has a handler.
    let ([descriptors, threads, tasks], signals_before) = (usage(), status_line("SigCgt:"));
    let mut stopped_handles = Vec::new();
    let mut resident = Vec::new();

    for round in 0..8 {
        let node = ready(with_listeners(builder(dir.path()))).await;
        if round == 0 {
            // Each value has 256 KiB of random bytes, which do not compress.
            for number in 0..4 * VALUES_MIB {
                let noise = (0..32 << 10).flat_map(|_| quorate_runtime::random::bits64().to_le_bytes());
                node.client().put(number.to_string(), noise.collect::<Vec<_>>()).await.unwrap();
            }
        }
        let _clients = use_features(&node).await;

        node.shutdown().await.unwrap();

        // The application may keep the handle of a stopped node, and that must not retain its resources.
        stopped_handles.push(node);
        quorate_alloc::trim();
        resident.push(quorate_alloc::resident_bytes().unwrap() >> 20);
    }

    await_files_closed(dir.path()).await;
    fail_with_open_groups(dir.path()).await;

    // The remaining thread is rayon's global pool, which sled starts once.
    let is_released = async || (usage() == [descriptors, threads + 1, tasks]).then_some(());
    eventually("the descriptors, threads and tasks are released", is_released).await;

    // If each of the last five restarts leaked the values, the growth would be `5 * VALUES_MIB`.
    assert!(resident[7] < resident[2] + 3 * VALUES_MIB as u64, "resident MiB: {resident:?}");

    assert_eq!(status_line("SigCgt:"), signals_before);
    assert_eq!(quorate_runtime::task_supervision::panics(), 0);
}

/// Makes a group panic while the node runs, and again when it replays its log beside groups that are intact.
async fn fail_with_open_groups(dir: &Path) {
    let node = ready(builder(dir).set("request-timeout", "1s")).await;
    node.client().put(POISON_KEY, "").await.unwrap_err();
    node.stopped().await.unwrap_err();

    // The start itself fails if the log has recorded that the write was committed.
    let restart = async { builder(dir).start().await?.stopped().await };
    restart.await.unwrap_err();
    await_files_closed(dir).await;
}

/// Uses the features that have threads, tasks or files of their own. Returns clients that stay connected.
async fn use_features(node: &Node) -> [Redis; 2] {
    Client::new(node.http_addr().unwrap()).post("/v1/cluster/groups/1/snapshot", "").await.json(200);

    let mut tracking = Redis::connect(node.resp_addr().unwrap()).await;
    for command in [&["EVAL", "return 1", "0"][..], &["HELLO", "3"], &["CLIENT", "TRACKING", "ON"]] {
        tracking.call_args(command).await;
    }

    let mut blocked = Redis::connect(node.resp_addr().unwrap()).await;
    blocked.send(b"BLPOP list 0\r\n").await;
    [tracking, blocked]
}

/// Returns the numbers of descriptors, threads and tasks.
fn usage() -> [usize; 3] {
    let count = |dir| fs::read_dir(dir).unwrap().count();
    [count("/proc/self/fd"), count("/proc/self/task"), Handle::current().metrics().num_alive_tasks()]
}

/// The locks are free when a node has stopped, but another thread may still be closing its last files.
async fn await_files_closed(dir: &Path) {
    eventually("the files are closed", async || (files_open_in(dir) == 0).then_some(())).await;
}

fn files_open_in(dir: &Path) -> usize {
    let paths = fs::read_dir("/proc/self/fd").unwrap().filter_map(|fd| fs::read_link(fd.ok()?.path()).ok());
    paths.filter(|path| path.starts_with(dir)).count()
}

fn status_line(field: &str) -> String {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    status.lines().find(|line| line.starts_with(field)).unwrap().to_owned()
}
