//! Disabling a user ends everything that it has open, except the connection that disables it.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::is_refused;
use crate::support::{AuthCluster, Redis, eventually};

const OFF: &str = "ACL SETUSER app off";

async fn sign_in(addr: SocketAddr, token: &str) -> Redis {
    eventually("the node accepts the token", async || {
        let mut redis = Redis::connect(addr).await;
        (redis.call(&format!("AUTH {token}")).await == "+OK").then_some(redis)
    })
    .await
}

/// Sends the head of a request, and returns the connection once a response with this status has begun.
async fn begin(secured: &AuthCluster, token: &str, request: &str, headers: &str, status: u16) -> TcpStream {
    let mut stream = TcpStream::connect(secured.cluster.servers[0].http).await.unwrap();
    let headers =
        format!("Host: localhost\r\nAuthorization: Bearer {token}\r\nConnection: close\r\n{headers}");
    stream.write_all(format!("{request} HTTP/1.1\r\n{headers}\r\n").as_bytes()).await.unwrap();

    let mut start = [0; "HTTP/1.1 200".len()];
    stream.read_exact(&mut start).await.unwrap();
    assert_eq!(String::from_utf8_lossy(&start), format!("HTTP/1.1 {status}"));
    stream
}

#[tokio::test(flavor = "multi_thread")]
async fn off_closes_the_other_connections_on_every_node_and_port() {
    let secured = AuthCluster::of(2).await;
    let (_, token) = secured.token("app", &["~* &* +@all"]).await;
    let servers = &secured.cluster.servers;
    let mut own = sign_in(servers[0].resp, &token).await;
    let mut others = Vec::new();
    for addr in servers.iter().flat_map(|server| [server.resp, server.resp_cluster]) {
        others.push(sign_in(addr, &token).await);
    }
    let mut subscriber = sign_in(servers[1].resp, &token).await;
    subscriber.call("SUBSCRIBE news").await;

    assert_eq!(own.call(OFF).await, "+OK");
    assert!(is_refused(&mut others.remove(0), "PING").await);
    for redis in others.iter_mut().chain([&mut subscriber]) {
        let reply = timeout(Duration::from_secs(30), redis.try_read_reply()).await;
        assert_eq!(reply, Ok(None), "an idle connection is closed");
    }

    // The connection can undo its change, but has no lasting exemption.
    assert_eq!(own.call("ACL SETUSER app on").await, "+OK");
    assert_eq!(secured.redis(AuthCluster::root()).await.call("ACL SETUSER app reset").await, "+OK");
    assert!(is_refused(&mut own, "PING").await);
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_delivers_nothing_that_is_written_after_off() {
    let secured = AuthCluster::single().await;
    let (_, token) = secured.token("app", &["~* +@all"]).await;
    let mut root = secured.redis(AuthCluster::root()).await;
    let mut watch = begin(&secured, &token, "GET /v1/watch/default?progress=30s", "", 200).await;

    // After this event, the stream waits for the next one.
    assert_eq!(root.call("SET before 1").await, "+OK");
    let mut events = Vec::new();
    while !String::from_utf8_lossy(&events).contains("before") {
        events.push(watch.read_u8().await.unwrap());
    }

    assert_eq!(root.call(OFF).await, "+OK");
    assert_eq!(root.call("SET confidential 1").await, "+OK");
    let mut rest = String::new();
    watch.read_to_string(&mut rest).await.unwrap();
    assert!(rest.contains("event: end") && !rest.contains("confidential"), "{rest}");
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn off_ends_a_wait_for_a_lock() {
    let secured = AuthCluster::single().await;
    let (_, token) = secured.token("app", &["~* +@all"]).await;
    let mut root = secured.redis(AuthCluster::root()).await;
    assert!(root.call("LOCK.ACQUIRE job first 600000").await.starts_with(':'));

    // The node sends `100 Continue` once it has accepted the user, and its handler reads the body.
    let body = r#"{"owner":"second","ttl_ms":1000}"#;
    let headers = format!("Expect: 100-continue\r\nContent-Length: {}\r\n", body.len());
    let mut wait = begin(&secured, &token, "PUT /v1/locks/default/job?wait=20s", &headers, 100).await;
    wait.write_all(body.as_bytes()).await.unwrap();

    assert_eq!(root.call(OFF).await, "+OK");
    let mut rest = String::new();
    wait.read_to_string(&mut rest).await.unwrap();
    assert!(rest.contains("HTTP/1.1 401") && rest.contains(r#""outcome":"unknown""#), "{rest}");
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn off_ends_the_stream_of_a_backup() {
    const VALUES: usize = 64;
    const VALUE_BYTES: usize = 512 << 10;

    // The backup is much larger than the buffers between the node and the test.
    let secured = AuthCluster::single().await;
    let (_, token) = secured.token("app", &["admin"]).await;
    let mut root = secured.redis(AuthCluster::root()).await;
    let words = (0..VALUE_BYTES / 16).map(|_| format!("{:016x}", quorate_runtime::random::bits64()));
    let value: String = words.collect();
    for key in 0..VALUES {
        assert_eq!(root.call(&format!("SET {key} {value}")).await, "+OK");
    }

    let mut backup = begin(&secured, &token, "POST /v1/backup", "", 200).await;
    assert_eq!(root.call(OFF).await, "+OK");
    let mut rest = Vec::new();
    let _ = backup.read_to_end(&mut rest).await;
    assert!(!rest.ends_with(b"\r\n0\r\n\r\n"), "the response is complete, with {} bytes", rest.len());
    secured.stop().await;
}
