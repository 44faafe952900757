//! The RESP listener during shutdown and startup.

use quorate_common::config::Config;
use quorate_node::Starting;
use quorate_resp::{ListenerKind, Resp};
use tokio::net::TcpListener;

use crate::support::{Cluster, Redis, request};

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_closes_connections_and_the_listener() {
    let mut cluster = Cluster::single().await;
    let server = cluster.servers.remove(0);
    let addr = server.resp;
    let (mut idle, mut busy) = (Redis::connect(addr).await, Redis::connect(addr).await);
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
