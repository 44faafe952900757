//! What clients of other protocols send, HTTP's above all: a web page can have any browser send it here.

use std::net::SocketAddr;

use crate::support::{Cluster, Process, Redis};

/// Told to who speaks something else.
const BROADCAST: &str = "-ERR Protocol error: this port speaks the Redis protocol\r\n";

async fn answer_to(addr: SocketAddr, sent: &str) -> String {
    let mut redis = Redis::connect(addr).await;
    redis.send(sent.as_bytes()).await;
    String::from_utf8(redis.rest().await).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_that_comes_with_an_http_request_is_carried_out() {
    let cluster = Cluster::single().await;
    let host = "Host: 127.0.0.1:7270\r\n";
    let body = "Content-Type: text/plain\r\n\r\nFLUSHALL\r\nSET x 1\r\n";
    let sent = [
        format!("POST / HTTP/1.1\r\n{host}{body}"),
        format!("PUT / HTTP/1.1\r\n{host}{body}"),
        format!("OPTIONS / HTTP/1.0\r\nuser-agent: a\r\n{host}{body}"),
        format!("GET /\r\nSET x 1\r\n HTTP/1.1\r\n{host}\r\n"),
        format!("*1\r\n$4\r\npost\r\n{body}"),
        "\x16\x03\x01\x02\0\x01\0\nSET x 1\r\n".to_owned(),
    ];
    for addr in [cluster.servers[0].resp, cluster.servers[0].resp_cluster] {
        assert_eq!(Redis::connect(addr).await.ask("SET kept 1").await, "+OK");
        for sent in &sent {
            assert_eq!(answer_to(addr, sent).await, BROADCAST, "{sent}");
        }
        let mut redis = Redis::connect(addr).await;
        assert_eq!((redis.ask("GET kept").await, redis.ask("GET x").await), ("\"1\"".into(), "nil".into()));
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_attack_by_way_of_a_browser_is_logged_once() {
    let node = Process::start();
    for _ in 0..3 {
        assert_eq!(answer_to(node.resp, "POST / HTTP/1.1\r\n").await, BROADCAST);
    }
    let message = "closed a connection on which HTTP or another protocol came";
    node.says(message).await;
    let said = |line: &serde_json::Value| {
        line["fields"]["message"].as_str().is_some_and(|text| text.starts_with(message))
    };
    assert_eq!(node.log().iter().filter(|line| said(line)).count(), 1);
}
