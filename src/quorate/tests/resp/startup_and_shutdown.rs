//! The RESP listener during shutdown and startup.

use std::future::pending;
use std::time::Duration;

use quorate_cluster::Starting;
use quorate_config::Config;
use quorate_redis_server::{ListenerKind, Resp};
use tokio::net::TcpListener;

use crate::support::{Client, Cluster, Redis, fresh_config, request};

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_closes_connections_and_the_listener() {
    let mut cluster = Cluster::single().await;
    let server = cluster.servers.remove(0);
    let addr = server.resp;
    let mut idle = Redis::connect(addr).await;
    let mut busy = Redis::connect(addr).await;
    assert_eq!(idle.call("PING").await, "+PONG");
    busy.send(&request("SET a 1")).await;
    assert_eq!(busy.read_reply().await, "+OK");
    let stopped = tokio::spawn(server.stop());
    assert_eq!(idle.try_read_reply().await, None);
    assert_eq!(busy.try_read_reply().await, None);
    stopped.await.unwrap();
    assert!(tokio::net::TcpStream::connect(addr).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn starting_node_replies_loading() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let resp = Resp::new(Config::default(), Starting::new());
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let stopping = async { drop(stopped.await) };
    let serving = tokio::spawn(async move { resp.serve(listener, ListenerKind::Standalone, stopping).await });
    let mut redis = Redis::connect(addr).await;
    for command in ["PING", "GET a", "SET a 1"] {
        assert!(redis.call(command).await.starts_with("-LOADING "), "{command}");
    }
    stop.send(()).unwrap();
    serving.await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn starting_node_holds_requests_until_it_can_serve_them() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let config =
        Config { data_dir: dir.path().to_owned(), bootstrap_expect: 1, groups: 1, ..fresh_config(1) };
    let starting = Starting::new().holding_requests(Duration::from_secs(3600));
    let resp_listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let http_listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let resp_addr = resp_listener.local_addr().unwrap();
    let http_addr = http_listener.local_addr().unwrap();
    let resp = Resp::new(config.clone(), starting.clone());
    tokio::spawn(async move { resp.serve(resp_listener, ListenerKind::Standalone, pending()).await });
    tokio::spawn(quorate_http::serve(http_listener, starting.clone(), pending()));

    let mut redis = Redis::connect(resp_addr).await;
    let client = Client::new(http_addr);
    redis.send(&request("INCR a")).await;
    let start = async {
        // Health checks do not wait.
        assert_eq!(client.get("/readyz").await.status, 503);
        starting.start(config, http_addr).await.unwrap()
    };
    let (written, node) = tokio::join!(client.put("/v1/kv/default/b", r#"{"value":1}"#), start);
    written.json(201);
    assert_eq!(redis.read_reply().await, ":1");
    node.shutdown().await;
}
