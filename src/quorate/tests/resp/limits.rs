//! Limits on clients: output buffers, connection count, and request size.

use quorate_commands::limits::RESP_ARGUMENTS_MAX;
use quorate_redis_server::limits::RESP_OUTPUT_BYTES_MAX;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::support::{Cluster, Redis, eventually, request};

/// The error for an oversized value.
fn too_long(limit: usize) -> String {
    format!(
        "-ERR string exceeds maximum allowed size (proto-max-bulk-len): the limit is {limit} bytes (--value-max)"
    )
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn client_that_never_reads_gets_backpressure() {
    let cluster = Cluster::single().await;
    let addr = cluster.servers[0].resp;
    let mut other = Redis::connect(addr).await;
    let value = "v".repeat(1 << 20);
    assert_eq!(other.call(&format!("SET large {value}")).await, "+OK");
    let mut greedy = TcpStream::connect(addr).await.unwrap();
    let gets = request("GET large").repeat(1000);
    // The client requests far more than fits in its output buffer, until the server stops reading from it.
    let sending = tokio::spawn(async move {
        loop {
            if greedy.write_all(&gets).await.is_err() {
                return;
            }
        }
    });
    let sent = || async {
        let metrics = String::from_utf8(cluster.client(0).get("/metrics").await.body.to_vec()).unwrap();
        let line =
            metrics.lines().find(|line| line.starts_with("quorate_resp_commands_total{command=\"get\""));
        line.and_then(|line| line.rsplit(' ').next()?.parse::<usize>().ok())
    };
    let limit = RESP_OUTPUT_BYTES_MAX / value.len();
    eventually("the output buffer limit is reached", || async { sent().await.filter(|sent| *sent >= limit) })
        .await;
    for _ in 0..20 {
        // Meanwhile others are served.
        assert_eq!(other.call("PING").await, "+PONG");
        // Allow for the node's own limit on one batch of replies, and for socket buffers.
        let sent = sent().await.unwrap();
        assert!(sent <= 4 * limit, "{sent} replies of 1 MiB are buffered for one client");
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
    sending.abort();
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_over_the_limit_gets_an_error() {
    let cluster = Cluster::single_with(|config| config.resp_connections = 2).await;
    let addr = cluster.servers[0].resp;
    let mut one = Redis::connect(addr).await;
    let mut two = Redis::connect(addr).await;
    assert_eq!((one.call("PING").await, two.call("PING").await), ("+PONG".into(), "+PONG".into()));
    let reply = Redis::connect(addr).await.read_to_end().await;
    assert_eq!(reply, b"-ERR max number of clients reached\r\n");
    drop(one);
    eventually("a connection slot is free", || async {
        let mut next = Redis::connect(addr).await;
        next.send(&request("PING")).await;
        next.try_read_reply().await.filter(|reply| reply == "+PONG").map(drop)
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_value_is_rejected_without_disconnecting() {
    let cluster = Cluster::single_with(|config| config.value_max = 1000).await;
    for addr in [cluster.servers[0].resp, cluster.servers[0].resp_cluster] {
        let mut redis = Redis::connect(addr).await;
        for len in [1001, (2 << 20) + 1, 20 << 20] {
            let value = "v".repeat(len);
            redis
                .send(&[request("SET b 1"), request(&format!("SET a {value}")), request("GET b")].concat())
                .await;
            assert_eq!(redis.read_reply().await, "+OK");
            assert_eq!(redis.read_reply().await, too_long(1000), "{len}");
            assert_eq!(redis.read_reply().await, "\"1\"", "the next pipelined command gets its reply");
        }
        assert_eq!(redis.call("GET a").await, "nil");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_command_is_rejected_without_disconnecting() {
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;

    // A command may have 66 MiB and `RESP_ARGUMENTS_MAX` arguments, including its name. Each of these
    // exceeds one limit.
    let pairs = format!(" {{a}}k {}", "v".repeat(1 << 20)).repeat(67);
    let keys = " k".repeat(RESP_ARGUMENTS_MAX);
    for long in [format!("MSET{pairs}"), format!("DEL{keys}")] {
        let reply = redis.call(&long).await;
        assert!(reply.starts_with("-ERR the command has too many arguments"), "{reply}");
    }
    assert_eq!(redis.call("EXISTS {a}k").await, ":0");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_command_aborts_the_transaction() {
    let cluster = Cluster::single_with(|config| config.value_max = 1 << 20).await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    let long = format!("SET {{a}}1 {}", "v".repeat(3 << 20));
    let refused = too_long(1 << 20);
    let expected = [
        ("MULTI", "+OK"),
        ("SET {a}2 1", "+QUEUED"),
        (long.as_str(), refused.as_str()),
        ("SET {a}3 1", "+QUEUED"),
        ("EXEC", "-EXECABORT Transaction discarded because of previous errors."),
        ("EXISTS {a}1 {a}2 {a}3", ":0"),
    ];
    for (command, reply) in expected {
        assert_eq!(redis.call(command).await, reply);
    }
    cluster.stop().await;
}
