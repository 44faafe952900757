//! Many connections: idle ones, and connection churn.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::{Cluster, Process, Redis, eventually};

/// Maximum process memory per idle connection, in bytes, excluding kernel socket buffers.
const IDLE_BYTES_MAX: usize = 12 << 10;
/// File descriptors reserved for anything other than connections.
const OTHER_FILES_MAX: usize = 1000;

/// Raises this process's open file limit to the hard limit, which must allow this many connections.
fn allow_connections(count: usize) {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
    let needed = (count + OTHER_FILES_MAX) as u64;
    assert!(maximum.is_none_or(|files| files >= needed), "raise the hard limit on open files to {needed}");
}

/// Connects, sends `PING` and stays idle. Every other connection stops in the middle of a command.
async fn idle(addr: std::net::SocketAddr, number: usize) -> TcpStream {
    let mut stream = TcpStream::connect(addr).await.unwrap();
    stream.write_all(b"PING\r\n").await.unwrap();
    let mut reply = [0; 7];
    stream.read_exact(&mut reply).await.unwrap();
    assert_eq!(&reply, b"+PONG\r\n");
    if number.is_multiple_of(2) {
        stream.write_all(b"*2\r\n$4\r\nECHO\r\n$5\r\nhal").await.unwrap();
    }
    stream
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs more than 1,024 open files"]
async fn ten_thousand_idle_connections_use_little_memory() {
    let first = 100;

    // This stays just below the default limit of 10,000 connections.
    let all = 9_990;
    allow_connections(all);
    let server = Process::start();
    let mut redis = Redis::connect(server.resp).await;
    eventually("it serves", async || (query_once(server.resp, "SET a 1").await == "+OK").then_some(())).await;
    let mut streams = Vec::new();
    for number in 0..first {
        streams.push(idle(server.resp, number).await);
    }
    let before = server.resident_bytes();
    for number in first..all {
        streams.push(idle(server.resp, number).await);
    }
    let each = server.resident_bytes().saturating_sub(before) / (all - first);
    assert!(each <= IDLE_BYTES_MAX, "{each} bytes for each of {all} connections");
    assert_eq!(redis.call("GET a").await, "\"1\"");

    // Connections with an even number have stopped in the middle of `ECHO half!`, and can still complete
    // it.
    for stream in streams.iter_mut().step_by(500) {
        stream.write_all(b"f!\r\n").await.unwrap();
        let mut reply = [0; 11];
        stream.read_exact(&mut reply).await.unwrap();
        assert_eq!(&reply, b"$5\r\nhalf!\r\n");
    }
}

async fn query_once(addr: std::net::SocketAddr, command: &str) -> String {
    Redis::connect(addr).await.call(command).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs more than 1,024 open files"]
async fn closed_connections_leak_nothing() {
    const ROUNDS: usize = 3000;
    let cluster = Cluster::single().await;
    let addr = cluster.servers[0].resp;
    for number in 0..ROUNDS {
        let mut stream = TcpStream::connect(addr).await.unwrap();
        // Clients disconnect immediately, mid-command, with unread replies, inside `MULTI`, or after `QUIT`.
        let sent: &[u8] = match number % 5 {
            0 => b"",
            1 => b"*2\r\n$3\r\nGET\r\n$1000000\r\nabc",
            2 => b"PING\r\nSET a 1\r\n",
            3 => b"MULTI\r\nSET a 1\r\n",
            _ => b"WATCH a\r\nQUIT\r\n",
        };
        stream.write_all(sent).await.unwrap();
    }
    let mut redis = Redis::connect(addr).await;
    // Connections are accepted in order. Until this one is, the count can be 1 while others wait in the
    // backlog.
    redis.call("PING").await;
    eventually("only one is left", async || {
        let metrics = String::from_utf8(cluster.client(0).get("/metrics").await.body.to_vec()).unwrap();
        metrics.contains("quorate_resp_connections 1\n").then_some(())
    })
    .await;
    assert_eq!(redis.call("CLIENT LIST").await.matches("id=").count(), 1);
    cluster.stop().await;
}
