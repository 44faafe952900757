//! Cross-protocol attacks: any web page can make a browser send HTTP to a RESP port.

use std::net::SocketAddr;

use crate::support::{Cluster, Process, Redis};

/// The error sent to a client that uses another protocol.
const WRONG_PROTOCOL: &str = "-ERR Protocol error: this port speaks the Redis protocol\r\n";

async fn reply_to(addr: SocketAddr, sent: &str) -> String {
    let mut redis = Redis::connect(addr).await;
    redis.send(sent.as_bytes()).await;
    String::from_utf8(redis.read_to_end().await).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_inside_an_http_request_are_not_executed() {
    let cluster = Cluster::single().await;
    let host = "Host: 127.0.0.1:7270\r\n";
    let body = "Content-Type: text/plain\r\n\r\nFLUSHALL\r\nSET x 1\r\n";

    // The last input begins like a TLS handshake, which a browser sends for an `https` URL.
    let sent = [
        format!("POST / HTTP/1.1\r\n{host}{body}"),
        format!("PUT / HTTP/1.1\r\n{host}{body}"),
        format!("OPTIONS / HTTP/1.0\r\nuser-agent: a\r\n{host}{body}"),
        format!("GET /\r\nSET x 1\r\n HTTP/1.1\r\n{host}\r\n"),
        format!("*1\r\n$4\r\npost\r\n{body}"),
        "\x16\x03\x01\x02\0\x01\0\nSET x 1\r\n".to_owned(),
    ];
    for addr in [cluster.servers[0].resp, cluster.servers[0].resp_cluster] {
        assert_eq!(Redis::connect(addr).await.call("SET kept 1").await, "+OK");
        for sent in &sent {
            assert_eq!(reply_to(addr, sent).await, WRONG_PROTOCOL, "{sent}");
        }
        let mut redis = Redis::connect(addr).await;
        assert_eq!((redis.call("GET kept").await, redis.call("GET x").await), ("\"1\"".into(), "nil".into()));
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cross_protocol_attack_is_logged_once() {
    let node = Process::start();
    for _ in 0..3 {
        assert_eq!(reply_to(node.resp, "POST / HTTP/1.1\r\n").await, WRONG_PROTOCOL);
    }
    let message = "closed a Redis connection that received HTTP or another protocol";
    node.wait_for_log(message).await;
    let is_match = |line: &serde_json::Value| {
        line["fields"]["message"].as_str().is_some_and(|text| text.starts_with(message))
    };

    // The warning is logged at most once a minute (`RESP_WARNING_INTERVAL`).
    assert_eq!(node.log().iter().filter(|line| is_match(line)).count(), 1);
}
