//! The wait for a lock or a fill lease ends with its connection, like that of `BLPOP`.

use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::support::{Cluster, Redis, eventually, request};

const WAIT_FOR_LOCK: &str = "LOCK.ACQUIRE job gone 600000 WAIT 60000";
const WAIT_FOR_LEASE: &str = "CACHE.GET k FILL 60000 WAIT 60000";

/// Starts a node. The returned client has the lock and the fill lease, whose token is returned too.
async fn with_owner() -> (Cluster, Redis, String) {
    let cluster = Cluster::single().await;
    let mut owner = Redis::connect(cluster.servers[0].resp).await;
    owner.call("LOCK.ACQUIRE job a 600000").await;
    let token = owner.call("CACHE.GET k FILL 60000").await.replace(|c: char| !c.is_ascii_digit(), "");
    (cluster, owner, token)
}

/// Waits for a client whose line in `CLIENT LIST` contains `text`, and returns its id. A blocked client has
/// `flags=b`.
async fn await_client(cluster: &Cluster, text: &str) -> String {
    let find = async || {
        let list = Redis::connect(cluster.servers[0].resp).await.call("CLIENT LIST").await;
        let (before, _) = list.split_once(text)?;
        let (before, _) = before.rsplit_once(" addr=")?;
        Some(before.rsplit_once("id=")?.1.to_owned())
    };
    eventually("the client is listed", find).await
}

/// Waits until the server has dropped a client.
async fn await_departure(cluster: &Cluster, id: &str) {
    let is_gone = async || {
        let list = Redis::connect(cluster.servers[0].resp).await.call("CLIENT LIST").await;
        (!list.contains(&format!("id={id} addr="))).then_some(())
    };
    eventually("the client is no longer listed", is_gone).await;
}

/// Releases the lock and the fill lease, and checks that both are free.
async fn assert_nothing_is_taken(owner: &mut Redis, token: &str) {
    assert_eq!(owner.call("LOCK.RELEASE job a").await, ":1");
    owner.call(&format!("CACHE.RELEASE k {token}")).await;

    assert!(owner.call("LOCK.ACQUIRE job next 1000").await.starts_with(':'));
    assert!(owner.call("CACHE.GET k FILL 1000").await.starts_with("[nil, :"));
}

#[derive(Debug, Clone, Copy)]
enum Ending {
    Close,
    Reset,
    Kill,
}

#[tokio::test(flavor = "multi_thread")]
async fn wait_ends_with_the_connection() {
    let (cluster, mut owner, token) = with_owner().await;

    for wait in [WAIT_FOR_LOCK, WAIT_FOR_LEASE] {
        for ending in [Ending::Close, Ending::Reset, Ending::Kill] {
            let mut stream = TcpStream::connect(cluster.servers[0].resp).await.unwrap();
            let pipeline = ["INCR before", "GET before", wait, "GET before", "INCR behind"];
            stream.write_all(&pipeline.map(request).concat()).await.unwrap();
            let id = await_client(&cluster, "flags=b").await;

            match ending {
                Ending::Close => stream.shutdown().await.unwrap(),
                // The replies before the wait are unread, so closing the socket resets the connection.
                Ending::Reset => drop(stream),
                Ending::Kill => assert_eq!(owner.call(&format!("CLIENT KILL ID {id}")).await, ":1"),
            }
            await_departure(&cluster, &id).await;
        }
    }

    assert_nothing_is_taken(&mut owner, &token).await;

    // Each of the six connections has executed the commands before its wait, and none after it.
    assert_eq!(owner.call("MGET before behind").await, "[\"6\", nil]");
    cluster.stop().await;
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn wait_ends_with_the_connection_behind_unread_commands() {
    let (cluster, mut owner, token) = with_owner().await;

    for wait in [WAIT_FOR_LOCK, WAIT_FOR_LEASE, "BLPOP queue 0"] {
        let mut stream = TcpStream::connect(cluster.servers[0].resp).await.unwrap();
        stream.write_all(&request(wait)).await.unwrap();
        let id = await_client(&cluster, "flags=b").await;

        // The server stops reading shortly before this size, and the rest fits into its socket.
        let ping = request("PING");
        let count = quorate_primitives::limits::BATCH_BYTES_TARGET / ping.len() + 1;
        stream.write_all(&ping.repeat(count)).await.unwrap();
        drop(stream);
        await_departure(&cluster, &id).await;
    }

    assert_nothing_is_taken(&mut owner, &token).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wait_ends_at_its_timeout_or_with_client_unblock() {
    let (cluster, mut owner, _) = with_owner().await;
    let mut waiter = Redis::connect(cluster.servers[0].resp).await;

    for (wait, busy) in [(WAIT_FOR_LOCK, "nil"), (WAIT_FOR_LEASE, "[nil, nil]")] {
        // Only a lower bound is checked, because that holds on any machine.
        let started = Instant::now();
        assert_eq!(waiter.call(&wait.replace("WAIT 60000", "WAIT 200")).await, busy);
        assert!(started.elapsed() >= Duration::from_millis(150), "{wait}: {:?}", started.elapsed());

        for (reason, expected) in [("TIMEOUT", busy), ("ERROR", "-UNBLOCKED")] {
            waiter.send(&[request(wait), request("PING")].concat()).await;
            let id = await_client(&cluster, "flags=b").await;
            assert_eq!(owner.call(&format!("CLIENT UNBLOCK {id} {reason}")).await, ":1");

            let reply = waiter.read_reply().await;
            assert!(reply.starts_with(expected), "{wait}: {reply}");
            assert_eq!(waiter.read_reply().await, "+PONG");
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiter_gets_a_lock_or_a_lease_that_expires() {
    let (cluster, mut owner, token) = with_owner().await;
    let mut waiter = Redis::connect(cluster.servers[0].resp).await;

    for (wait, shorten, granted) in [
        (WAIT_FOR_LOCK, "LOCK.ACQUIRE job a 50".to_owned(), ":"),
        (WAIT_FOR_LEASE, format!("CACHE.RENEW k {token} 50"), "[nil, :"),
    ] {
        waiter.send(&request(wait)).await;
        await_client(&cluster, "flags=b").await;
        owner.call(&shorten).await;

        let reply = waiter.read_reply().await;
        assert!(reply.starts_with(granted), "{wait}: {reply}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_command_over_http_waits_until_its_client_leaves() {
    let (cluster, mut owner, token) = with_owner().await;
    let body = |wait: &str| serde_json::json!(wait.split(' ').collect::<Vec<_>>()).to_string();

    for wait in [WAIT_FOR_LOCK, WAIT_FOR_LEASE] {
        let body = body(wait);
        let head = "POST /v1/redis HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json";
        let mut stream = TcpStream::connect(cluster.servers[0].http).await.unwrap();
        let request = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        stream.write_all(request.as_bytes()).await.unwrap();

        // A command over HTTP is listed as a client without a local address.
        let id = await_client(&cluster, "laddr=0.0.0.0:0").await;
        drop(stream);
        await_departure(&cluster, &id).await;
    }
    assert_nothing_is_taken(&mut owner, &token).await;

    // The lock of the owner `next` expires during this wait.
    let granted = cluster.client(0).post("/v1/redis", &body(WAIT_FOR_LOCK)).await.json(200);
    assert!(granted["result"].is_u64(), "{granted}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wait_of_the_http_api_ends_with_the_connection() {
    let (cluster, mut owner, token) = with_owner().await;
    let body = r#"{"owner":"gone","ttl_ms":600000}"#;

    for (target, header, body) in [
        ("PUT /v1/locks/default/job?wait=60s", "", body),
        ("PUT /v1/locks/default/job?wait=60s", "Idempotency-Key: gone\r\n", body),
        ("GET /v1/kv/default/k?fill=60s&wait=60s", "", ""),
    ] {
        let mut stream = TcpStream::connect(cluster.servers[0].http).await.unwrap();
        let head = format!("{target} HTTP/1.1\r\nHost: localhost\r\n{header}Content-Length: {}", body.len());
        stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await.unwrap();

        // A later request waits for the lock in vain, and so outlasts the first attempt of the one above.
        let later = r#"{"owner":"later","ttl_ms":1000}"#;
        cluster.client(0).put("/v1/locks/default/job?wait=50ms", later).await.problem(423, "locked");

        // The server closes its side of the connection when it drops the request.
        stream.shutdown().await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert_eq!(response, "", "{target}");
    }

    assert_nothing_is_taken(&mut owner, &token).await;
    cluster.stop().await;
}
