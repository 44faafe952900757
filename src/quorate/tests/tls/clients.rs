//! HTTP and RESP clients over TLS.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{dial, exchange, http, metric, single};
use crate::support::{Certs, Cluster, request};

#[tokio::test(flavor = "multi_thread")]
async fn both_protocols_serve_over_tls() {
    let certs = Certs::new();
    let cluster = single(&certs).await;
    let server = &cluster.servers[0];
    let dialer = certs.dialer();
    let put = http(&dialer, server.http, "PUT", "/v1/kv/default/a", r#"{"value":"over TLS"}"#).await.unwrap();
    assert!(put.starts_with("HTTP/1.1 201 "), "{put}");
    for resp in [server.resp, server.resp_cluster] {
        let commands = [request("GET a"), request("QUIT")].concat();
        let reply = exchange(&dialer, resp, &commands).await.unwrap();
        assert_eq!(reply, "$8\r\nover TLS\r\n+OK\r\n");
    }

    // Both Redis ports count as `resp`. The request for the metrics is the second HTTP handshake.
    for (listener, least) in [("http", 2), ("resp", 2)] {
        let name = format!("quorate_tls_handshakes_total{{listener=\"{listener}\"}}");
        assert!(metric(&dialer, server.http, &name).await >= least);
    }
    cluster.stop().await;
}

/// The replies far exceed the TLS session's buffer, which must be flushed once the client reads.
#[tokio::test(flavor = "multi_thread")]
async fn buffered_replies_are_flushed_to_a_slow_reader() {
    const TIMES: usize = 60;
    let certs = Certs::new();
    let cluster = single(&certs).await;
    let mut stream = dial(&certs.dialer(), cluster.servers[0].resp).await.unwrap();
    let value = "v".repeat(1_000_000);
    stream.write_all(&request(&format!("SET big {value}"))).await.unwrap();
    stream.write_all(&request("GET big").repeat(TIMES)).await.unwrap();
    stream.flush().await.unwrap();
    let one = format!("$1000000\r\n{value}\r\n");
    let mut replies = vec![0; "+OK\r\n".len() + one.len() * TIMES];
    // The connection stays open, so closing it cannot be what flushes the last replies.
    let read = tokio::time::timeout(Duration::from_secs(30), stream.read_exact(&mut replies)).await;
    read.expect("timed out waiting for the last replies").unwrap();
    assert!(replies.starts_with(b"+OK\r\n") && replies.ends_with(one.as_bytes()));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn fragmented_requests_each_get_a_reply() {
    let certs = Certs::new();
    let cluster = single(&certs).await;
    let mut stream = dial(&certs.dialer(), cluster.servers[0].resp).await.unwrap();
    for _ in 0..3 {
        for byte in b"*1\r\n$4\r\nPING\r\n" {
            stream.write_all(&[*byte]).await.unwrap();
            stream.flush().await.unwrap();
        }
        let mut reply = [0; 7];
        stream.read_exact(&mut reply).await.unwrap();
        assert_eq!(&reply, b"+PONG\r\n");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn redirects_lead_to_https() {
    let certs = Certs::new();
    let cluster = Cluster::of_with(3, |config| certs.configure(config, "node")).await;
    let mut led_elsewhere = 0;
    for server in &cluster.servers {
        let request = "GET /v1/kv/default/a HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
                       X-Quorate-Route: redirect\r\n\r\n";
        let reply = exchange(&certs.dialer(), server.http, request.as_bytes()).await.unwrap();
        if reply.starts_with("HTTP/1.1 307 ") {
            assert!(reply.to_lowercase().contains("location: https://127.0.0.1:"), "{reply}");
            led_elsewhere += 1;
        }
    }

    // The two followers redirect, and the leader serves the request.
    assert_eq!(led_elsewhere, 2);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stopping_ends_connections_over_tls_too() {
    let certs = Certs::new();
    let mut cluster = single(&certs).await;
    let server = cluster.servers.remove(0);
    let mut idle = dial(&certs.dialer(), server.resp).await.unwrap();
    // A connection that has not started its handshake.
    let mut silent = tokio::net::TcpStream::connect(server.http).await.unwrap();
    server.stop().await;
    assert_eq!(idle.read(&mut [0; 1]).await.unwrap_or(0), 0);
    assert_eq!(silent.read(&mut [0; 1]).await.unwrap_or(0), 0);
}

/// Regression test: the command sent its second request, with the token, to that node without TLS.
#[tokio::test(flavor = "multi_thread")]
async fn command_for_another_node_keeps_using_tls() {
    let certs = Certs::new();
    let cluster = single(&certs).await;

    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.args(["log", "level", "--node", "1", "--ca-file"]).arg(certs.file("ca.pem"));
    command.args(["--endpoint", &format!("https://{}", cluster.servers[0].http)]);
    let output = command.output().unwrap();

    // A node inside a test has no log filter, so only the way in which the request fails is of interest.
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() || error.contains("filter"), "{error}");
    cluster.stop().await;
}
