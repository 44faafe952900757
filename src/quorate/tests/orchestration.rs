//! What systemd and Kubernetes rely on. `cluster-tests/python/deployment` tests the same with the real ones.

use std::ffi::OsStr;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::Command;

use serde_json::Value;

use crate::support::{Client, Process, Redis, eventually};

async fn nodes(client: &Client) -> Vec<Value> {
    client.get("/v1/cluster/nodes").await.json(200)["nodes"].as_array().unwrap().clone()
}

/// Starts a node as systemd would, and returns it when it has sent `READY=1`.
async fn start_unit(flags: &[&str]) -> Process {
    let dir = quorate_test_dir::tempdir().unwrap();
    let path = dir.path().join("notify");
    start_notifying(&UnixDatagram::bind(&path).unwrap(), path.as_os_str(), flags).await
}

/// Starts a node with `name` in `NOTIFY_SOCKET`, and returns it when `socket` has received `READY=1`.
async fn start_notifying(socket: &UnixDatagram, name: &OsStr, flags: &[&str]) -> Process {
    socket.set_nonblocking(true).unwrap();
    let any = "127.0.0.1:0";
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.args(["serve", "--resp-cluster=none", "--http", any, "--peer", any, "--resp", any]);
    command.args(flags).env("NOTIFY_SOCKET", name);
    let process = Process::spawn(command);
    let is_started = async || {
        let mut message = [0; 1024];
        let len = socket.recv(&mut message).ok()?;
        message[..len].starts_with(b"READY=1").then_some(())
    };
    eventually("the node notifies the service manager", is_started).await;
    process
}

#[tokio::test(flavor = "multi_thread")]
async fn service_manager_is_notified_once_the_node_is_ready() {
    let process = start_unit(&[]).await;
    assert_eq!(Client::new(process.http).get("/readyz").await.status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn service_manager_is_notified_at_an_abstract_socket() {
    let name = format!("quorate-test/{:016x}", quorate_runtime::random::bits64());
    let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();

    let process = start_notifying(&socket, format!("@{name}").as_ref(), &[]).await;
    assert_eq!(Client::new(process.http).get("/readyz").await.status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn first_node_of_a_new_cluster_does_not_block_the_service_manager() {
    // Nothing listens at the seeds, so the node reports that it has started although it cannot become
    // ready.
    let process = start_unit(&["--id=1", "--bootstrap-expect=3", "--seeds=127.0.0.1:1,127.0.0.1:2"]).await;
    assert_eq!(Client::new(process.http).get("/readyz").await.status, 503);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn sentinel_master_is_succeeded_by_the_node_that_has_run_longest() {
    let first = Process::start_with(&["--shutdown-delay=10s"]);
    first.ready().await;

    // Node 3 joins before node 2, so that choosing the lowest id would give the wrong successor.
    let older = first.join(3, &[]).await;
    let _younger = first.join(2, &[]).await;
    let mut subscriber = Redis::connect(older.resp).await;
    subscriber.call("SUBSCRIBE +switch-master").await;
    first.terminate();
    let switch = subscriber.read_reply().await;
    assert!(switch.contains(&format!("{} 127.0.0.1 {}", first.resp.port(), older.resp.port())), "{switch}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: a removed node needs 10 s to notice"]
async fn node_that_was_scaled_away_returns_under_a_new_id() {
    let first = Process::start();
    let client = first.ready().await;
    let _others = [first.join(2, &[]).await, first.join(3, &[]).await];
    let staying = nodes(&client).await;
    let keep: Vec<&str> = staying.iter().map(|node| node["peer"].as_str().unwrap()).collect();
    let mut fourth = Process::run(&["--auto-id=yes", "--shutdown-delay=0s", "--seeds", keep[0]]);
    fourth.ready().await;
    let old_id = nodes(&client).await[3]["id"].clone();
    let scale_down = |step: &str, timeout: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
        command.args(["node", "scale-down", "--yes", "--step", step, "--keep", &keep.join(",")]);
        command.args(["--timeout", timeout, "--endpoint", &first.http.to_string()]).output().unwrap()
    };

    assert!(scale_down("drain", "30s").status.success());
    assert_eq!(nodes(&client).await[3]["state"], "drained");
    let early = scale_down("remove", "1s");
    assert!(String::from_utf8_lossy(&early.stderr).contains("still running"), "{early:?}");
    fourth.terminate();
    assert!(scale_down("remove", "30s").status.success());
    assert_eq!(nodes(&client).await.len(), 3);

    // The first start learns of the removal and exits. The second sets the old data aside and joins as a
    // new node.
    fourth.start_again();
    assert_eq!(fourth.exited().await.code(), Some(1), "a supervisor must restart a node with --auto-id");
    fourth.start_again();
    fourth.ready().await;
    assert_ne!(nodes(&client).await[3]["id"], old_id);
    let warning = fourth.wait_for_log("joining as a new node").await;
    assert!(std::path::Path::new(warning["fields"]["dir"].as_str().unwrap()).join("log").is_dir());
}
