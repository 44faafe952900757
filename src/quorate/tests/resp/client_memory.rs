//! The limit for all client buffers of a node, `--client-memory-max`. Above it, the clients with the
//! largest buffers are *evicted*, which means disconnected. Most tests run a real process to measure its
//! resident memory, and have the default limit of 96 MiB.

use std::net::SocketAddr;

use futures_util::future::join_all;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::support::{Client, Cluster, Process, Redis, eventually, request};

/// The resident memory that `--memory-max 128MiB` promises: 1.25 times that, plus 256 MiB.
const RESIDENT_BYTES_MAX: usize = 416 << 20;
const VALUE_BYTES: usize = 1_000_000;

/// Starts a node with 128 MiB and stores a value of 1 MB under `large`. Also returns a well-behaved client.
async fn node() -> (Process, Redis) {
    let server = Process::start_with(&["--memory-max=128MiB"]);
    server.ready().await;
    let mut redis = Redis::connect(server.resp).await;
    assert_eq!(redis.call(&format!("SET large {}", "v".repeat(VALUE_BYTES))).await, "+OK");
    (server, redis)
}

/// Connects, sends `bytes` and reads nothing. The server may close the connection at any time.
async fn send_only(addr: SocketAddr, bytes: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(addr).await.unwrap();
    let _ = stream.write_all(bytes).await;
    stream
}

async fn metric(http: SocketAddr, name: &str) -> usize {
    let text = String::from_utf8(Client::new(http).get("/metrics").await.body.to_vec()).unwrap();
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.expect(name).parse().unwrap()
}

async fn wait_for_evictions(http: SocketAddr, count: usize) {
    let is_reached = async || (metric(http, "quorate_evicted_clients_total").await >= count).then_some(());
    eventually("clients are evicted", is_reached).await;
}

async fn assert_healthy(server: &Process, redis: &mut Redis) {
    assert_eq!(redis.call("STRLEN large").await, format!(":{VALUE_BYTES}"));
    let peak = server.peak_resident_bytes();
    assert!(peak < RESIDENT_BYTES_MAX, "{} MiB resident", peak >> 20);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn clients_that_never_read_are_evicted() {
    let (server, mut redis) = node().await;
    let gets = request("GET large").repeat(100);
    let greedy = join_all((0..20).map(|_| send_only(server.resp, &gets))).await;
    // At most one client with 64 MiB of replies fits.
    wait_for_evictions(server.http, 19).await;
    assert_healthy(&server, &mut redis).await;
    assert!(redis.call("INFO stats").await.contains("evicted_clients:19"));
    drop(greedy);
    let is_released = async || (metric(server.http, "quorate_client_memory_bytes").await == 0).then_some(());
    eventually("all charges are released", is_released).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn large_reads_at_a_follower_stay_within_the_limit() {
    let (leader, _) = node().await;
    let follower = leader.join(2, &["--memory-max=128MiB"]).await;
    let mut redis = Redis::connect(follower.resp).await;
    for reads in [request("GET large").repeat(100), request(&format!("MGET{}", " large".repeat(60)))] {
        let before = metric(follower.http, "quorate_evicted_clients_total").await;
        let _greedy = join_all((0..20).map(|_| send_only(follower.resp, &reads))).await;
        wait_for_evictions(follower.http, before + 5).await;
        assert_healthy(&follower, &mut redis).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn stalled_subscribers_are_disconnected() {
    let (server, mut redis) = node().await;
    let mut subscribers = Vec::new();
    for _ in 0..101 {
        let mut subscriber = Redis::connect(server.resp).await;
        subscriber.call("SUBSCRIBE news").await;
        subscribers.push(subscriber);
    }
    let mut reading = subscribers.pop().unwrap();
    let text = "0123456789".repeat(VALUE_BYTES / 10);
    let publish = format!("PUBLISH news {text}");
    let message = request(&format!("message news {text}"));
    let mut recipients = String::new();
    for _ in 0..50 {
        recipients = redis.call(&publish).await;
        assert!(reading.read_exact(message.len()).await == message);
    }

    // Only the subscriber that reads is left.
    assert_eq!(recipients, ":1");
    assert_healthy(&server, &mut redis).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reply_does_not_interrupt_a_partly_sent_message() {
    let (server, mut redis) = node().await;
    let mut subscriber = Redis::connect(server.resp).await;
    subscriber.call("SUBSCRIBE news").await;
    let text = "0123456789".repeat(VALUE_BYTES / 10);
    for _ in 0..12 {
        assert_eq!(redis.call(&format!("PUBLISH news {text}")).await, ":1");
    }
    subscriber.send(&request("PING end")).await;
    let expected = [request(&format!("message news {text}")).repeat(12), request("pong end")].concat();
    assert!(subscriber.read_exact(expected.len()).await == expected);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn large_open_transactions_are_evicted() {
    let (server, mut redis) = node().await;
    assert_eq!((redis.call("MULTI").await, redis.call("SET a 1").await), ("+OK".into(), "+QUEUED".into()));
    let set = request(&format!("SET k {}", "v".repeat(VALUE_BYTES)));
    let transaction = [request("MULTI"), set.repeat(60)].concat();
    let mut open = Vec::new();
    for _ in 0..12 {
        open.push(send_only(server.resp, &transaction).await);
    }

    // Each transaction queues 60 MB, so only one of the twelve fits.
    wait_for_evictions(server.http, 11).await;
    assert_eq!(redis.call("EXEC").await, "[+OK]");
    assert_healthy(&server, &mut redis).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_kind_of_buffer_counts_towards_the_limit() {
    let cluster = Cluster::single_with(|config| config.client_memory_max = 3 << 20).await;
    let resp = cluster.servers[0].resp;
    let http = cluster.servers[0].http;
    let mut redis = Redis::connect(resp).await;
    let value = "v".repeat(VALUE_BYTES);
    assert_eq!(redis.call(&format!("SET large {value}")).await, "+OK");
    let many = |command: &str| -> Vec<u8> {
        let name = |number| format!("{number:01000}");
        (0..80)
            .flat_map(|first| {
                let names: Vec<String> = (first * 50..first * 50 + 50).map(name).collect();
                request(&format!("{command} {}", names.join(" ")))
            })
            .collect()
    };
    let argument = format!("${VALUE_BYTES}\r\n{value}\r\n");
    let put = format!(
        "PUT /v1/kv/default/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: 5000000\r\n\r\n{}",
        value.repeat(4)
    );
    let get = "GET /v1/raw/default/large HTTP/1.1\r\nHost: localhost\r\n\r\n";

    // Each input has a description, an address, a number of connections, and the bytes that each of them
    // sends.
    let inputs = [
        ("incomplete command", resp, 1, format!("*9\r\n{}", argument.repeat(4)).into_bytes()),
        ("empty arguments", resp, 1, format!("*900000\r\n{}", "$0\r\n\r\n".repeat(100_000)).into_bytes()),
        ("watched keys", resp, 1, many("WATCH")),
        ("subscriptions", resp, 1, many("SUBSCRIBE")),
        (
            "queued messages",
            resp,
            1,
            [
                request("CLIENT REPLY OFF"),
                request("HELLO 3"),
                request("SUBSCRIBE c"),
                request(&format!("PUBLISH c {value}")).repeat(20),
            ]
            .concat(),
        ),
        ("HTTP request body", http, 1, put.into_bytes()),
        (
            "HTTP request heads",
            http,
            70,
            format!("GET /livez HTTP/1.1\r\nA: {}", &value[..60_000]).into_bytes(),
        ),
        ("HTTP responses", http, 8, get.repeat(30).into_bytes()),
    ];
    for (what, addr, connections, bytes) in inputs {
        let before = metric(http, "quorate_evicted_clients_total").await;
        let open = join_all((0..connections).map(|_| send_only(addr, &bytes))).await;
        let is_evicted =
            async || (metric(http, "quorate_evicted_clients_total").await > before).then_some(());
        eventually(what, is_evicted).await;
        assert_eq!(redis.call("PING").await, "+PONG", "{what}");
        drop(open);
        let is_released = async || (metric(http, "quorate_client_memory_bytes").await == 0).then_some(());
        eventually(&format!("{what}: the charges are released"), is_released).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dropped_reply_over_http_has_an_unknown_outcome_only_for_a_write() {
    let cluster = Cluster::single_with(|config| config.client_memory_max = 3 << 20).await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;

    // The value grows to 8 MB in steps that fit into the limit of 3 MiB. A reply with all of it does not
    // fit.
    for _ in 0..8 {
        redis.call(&format!("APPEND large {}", "v".repeat(VALUE_BYTES))).await;
    }
    for (command, status, code) in [("GET", 400, "OOM "), ("GETDEL", 500, "UNKNOWN ")] {
        let response =
            cluster.client(0).send("POST", "/v1/redis", &[], format!(r#"["{command}","large"]"#)).await;
        assert!(response.json(status)["error"].as_str().unwrap().starts_with(code), "{command}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn concurrent_large_reads_wait_for_evicted_clients() {
    let (server, mut redis) = node().await;
    assert_eq!(redis.call(&format!("HSET h f {}", "v".repeat(VALUE_BYTES))).await, ":1");
    let hmget = request(&format!("HMGET h{}", " f".repeat(60)));
    let _greedy = join_all((0..20).map(|_| send_only(server.resp, &hmget))).await;

    // Each reply has 60 MB, so only one of the 20 clients fits.
    wait_for_evictions(server.http, 19).await;
    assert_healthy(&server, &mut redis).await;
}
