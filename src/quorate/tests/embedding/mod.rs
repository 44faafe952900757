//! Nodes that run inside this process through `quorate-embed`, and the examples of its guide.

#[expect(dead_code, reason = "`main` needs a fixed port, so the test calls `serve`")]
mod axum_cache;
mod keys;
mod lifecycle;
mod mixed_cluster;
mod runtimes;
mod settings;
mod three_nodes;

use std::path::Path;

use quorate_embed::client::Client as NodeClient;
use quorate_embed::{Builder, Node};
use tokio::net::TcpListener;
use tokio::sync::oneshot;

use crate::support::{Client, ROOT};

const ANY_PORT: &str = "127.0.0.1:0";

/// Returns the settings of a small node that tolerates a busy machine.
fn builder(dir: &Path) -> Builder {
    Builder::new(dir, 128 << 20)
        .set("log-segment", "1MiB")
        .set("request-timeout", "60s")
        .set("shutdown-delay", 0)
}

fn with_listeners(builder: Builder) -> Builder {
    builder.set("http", ANY_PORT).set("resp", ANY_PORT).set("peer", ANY_PORT)
}

async fn ready(builder: Builder) -> Node {
    let node = builder.start().await.unwrap();
    node.ready().await.unwrap();
    node
}

/// Starts a cluster whose only data group needs both of its nodes for a quorum.
async fn two_voters(dir: &Path) -> [Node; 2] {
    let settings = |id: u64| builder(&dir.join(id.to_string())).set("id", id).set("peer", ANY_PORT);
    let one = ready(settings(1).set("groups", 1).set("rebalance", "no").set("drain-timeout", "60s")).await;
    let two = ready(settings(2).set("seeds", one.peer_addr().unwrap())).await;
    one.client().add_voter(1, 2).await.unwrap();
    [one, two]
}

async fn text(client: &NodeClient, key: &str) -> String {
    String::from_utf8(client.get(key).await.unwrap().unwrap().value.bytes().to_vec()).unwrap()
}

#[test]
fn guide_shows_the_examples_that_run() {
    let guide = std::fs::read_to_string(format!("{ROOT}/docs/guides/embedding.md")).unwrap();
    let blocks = guide.split("```rust\n").skip(1).map(|rest| rest.split("```").next().unwrap());

    assert_eq!(blocks.collect::<Vec<_>>(), [include_str!("axum_cache.rs"), include_str!("three_nodes.rs")]);
}

#[tokio::test]
async fn axum_example_keeps_its_drafts_over_a_restart() {
    let dir = quorate_test_dir::tempdir().unwrap();

    for status_before in [404, 200] {
        let listener = TcpListener::bind(ANY_PORT).await.unwrap();
        let client = Client::new(listener.local_addr().unwrap());
        let (stop, stopped) = oneshot::channel::<()>();
        let requests = async move {
            assert_eq!(client.get("/drafts/ann").await.status, status_before);
            assert_eq!(client.put("/drafts/ann", "Dear Bob").await.status, 204);
            assert_eq!(client.get("/drafts/ann").await.body, "Dear Bob");
            drop(stop);
        };

        let application = axum_cache::serve(dir.path(), listener, async { drop(stopped.await) });
        tokio::join!(application, requests).0.unwrap();
    }
}
