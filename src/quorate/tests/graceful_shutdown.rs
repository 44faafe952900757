//! Graceful shutdown: in-flight requests finish within the drain timeout, and a second signal exits
//! immediately.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::Instant;

use crate::support::{Process, Redis, eventually, request};

/// A generous limit for a shutdown without clients.
const SHUTDOWN_MAX: Duration = Duration::from_secs(8);

/// Starts a request and returns once the node is waiting for its body.
async fn start_request(process: &Process) -> TcpStream {
    let mut busy = TcpStream::connect(process.http).await.unwrap();
    let head = "PUT /v1/raw/default/a HTTP/1.1\r\nHost: localhost\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\n";
    busy.write_all(head.as_bytes()).await.unwrap();
    let mut proceed = [0; 25];
    busy.read_exact(&mut proceed).await.unwrap();
    assert_eq!(&proceed, b"HTTP/1.1 100 Continue\r\n\r\n");
    busy
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_finishes_in_flight_requests_and_closes_idle_connections() {
    let mut process = Process::start();
    process.ready().await;
    let mut busy = start_request(&process).await;
    let mut also_busy = start_request(&process).await;
    let mut idle = TcpStream::connect(process.http).await.unwrap();
    idle.write_all(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
    // Wait until the connection is accepted, because the kernel resets connections that are still in the
    // backlog.
    idle.read_exact(&mut [0; 1]).await.unwrap();
    process.terminate();
    idle.read_to_end(&mut Vec::new()).await.expect("an idle connection is closed");
    assert!(TcpStream::connect(process.http).await.is_err(), "no new connection");
    for connection in [&mut busy, &mut also_busy] {
        connection.write_all(b"ab").await.unwrap();
        let mut reply = String::new();
        connection.read_to_string(&mut reply).await.unwrap();
        assert!(reply.starts_with("HTTP/1.1 20"), "{reply}");
        assert!(reply.contains("connection: close"), "{reply}");
    }
    assert_eq!(process.exited().await.code(), Some(0));
    process.wait_for_log("stopped").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_command_stops_the_process_without_a_reply() {
    let mut process = Process::start();
    process.ready().await;
    let mut redis = Redis::connect(process.resp).await;
    redis.send(&[request("SET a 1"), request("SHUTDOWN SAVE NOW"), request("SET a 2")].concat()).await;
    assert_eq!(redis.read_reply().await, "+OK");
    assert_eq!(redis.try_read_reply().await, None);
    assert_eq!(process.exited().await.code(), Some(0));
    process.wait_for_log("stopped").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_finishes_a_received_pipeline() {
    const COMMANDS: usize = 20_000;
    // A single node has no other node to send its clients to, so it skips the delay.
    let mut process = Process::start_with(&["--shutdown-delay=1h", "--drain-timeout=1m"]);
    process.ready().await;
    let mut redis = Redis::connect(process.resp).await;
    assert_eq!(redis.call("PING").await, "+PONG");
    let pipeline: Vec<u8> = (0..COMMANDS).flat_map(|at| request(&format!("SET key:{at} value"))).collect();

    // This client sends a part of its command before the signal, and the rest after it.
    let mut halting = Redis::connect(process.resp).await;
    let command = request("SET a 1");
    halting.send(&command[..10]).await;
    // The pipeline is now in the kernel's buffers, but not yet executed.
    redis.send(&pipeline).await;
    process.terminate();
    process.wait_for_log("stopping").await;
    halting.send(&command[10..]).await;
    assert_eq!(halting.read_reply().await, "+OK", "shutdown waits for a partly received command");
    for at in 0..COMMANDS {
        assert_eq!(redis.try_read_reply().await.as_deref(), Some("+OK"), "reply {at}");
    }
    assert_eq!(redis.try_read_reply().await, None, "and then it is closed");
    assert_eq!(process.exited().await.code(), Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_timeout_closes_stuck_requests_and_logs_it() {
    let mut process = Process::start_with(&["--drain-timeout=2s"]);
    process.ready().await;
    let mut stuck = start_request(&process).await;
    let began = Instant::now();
    process.terminate();
    assert_eq!(process.exited().await.code(), Some(0));
    assert!(began.elapsed() < SHUTDOWN_MAX, "{:?}", began.elapsed());
    let cut = process.wait_for_log("aborted the requests").await;
    assert_eq!(cut["fields"]["connections"], 1, "{cut}");
    assert!(!matches!(stuck.read(&mut [0; 1]).await, Ok(1..)), "the request gets no response");
    process.wait_for_log("stopped").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_signal_ends_the_process_at_once() {
    let mut process = Process::start_with(&["--drain-timeout=1h"]);
    process.ready().await;
    let _stuck = start_request(&process).await;
    process.terminate();
    process.wait_for_log("a second signal ends the process at once").await;
    process.terminate();
    assert_eq!(process.exited().await.code(), Some(1));
    process.wait_for_log("exiting immediately").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn stopping_node_fails_readiness_and_serves_during_the_shutdown_delay() {
    let mut process = Process::start_with(&["--shutdown-delay=1h"]);
    let client = process.ready().await;
    let _other = process.join(2, &[]).await;
    // The shutdown delay applies only if this node can reach the other node.
    eventually("the other node is active", async || {
        let nodes = client.get("/v1/cluster/nodes").await.json(200);
        (nodes["nodes"][1]["state"] == "active").then_some(())
    })
    .await;
    process.terminate();
    process.wait_for_log("until the shutdown delay has passed").await;
    let readiness = client.get("/readyz").await;
    assert_eq!((readiness.status, readiness.header("connection")), (503, "close"));
    client.get("/v1/watch/default").await.problem(503, "not-ready");
    assert_eq!(Redis::connect(process.resp).await.call("INCR a").await, ":1");
    process.terminate();
    assert_eq!(process.exited().await.code(), Some(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_waits_for_an_open_transaction_and_ends_blocked_commands() {
    let mut process = Process::start_with(&["--drain-timeout=1m"]);
    process.ready().await;
    let mut transaction = Redis::connect(process.resp).await;
    let mut with_timeout = Redis::connect(process.resp).await;
    let mut without_timeout = Redis::connect(process.resp).await;
    assert_eq!(transaction.call("MULTI").await, "+OK");
    with_timeout.send(&[request("BLPOP jobs 3600"), request("PING")].concat()).await;
    without_timeout.send(&request("BLPOP jobs 0")).await;
    eventually("both clients are blocked", async || {
        let info = Redis::connect(process.resp).await.call("INFO clients").await;
        info.contains("blocked_clients:2").then_some(())
    })
    .await;
    process.terminate();
    assert_eq!(with_timeout.read_reply().await, "nil");
    assert_eq!(with_timeout.read_reply().await, "+PONG");
    assert_eq!(with_timeout.try_read_reply().await, None);
    assert_eq!(without_timeout.try_read_reply().await, None);
    assert_eq!(transaction.call("RPUSH jobs a").await, "+QUEUED");
    assert_eq!(transaction.call("EXEC").await, "[:1]");
    assert_eq!(transaction.try_read_reply().await, None);
    drop((transaction, with_timeout, without_timeout));
    assert_eq!(process.exited().await.code(), Some(0));
}
