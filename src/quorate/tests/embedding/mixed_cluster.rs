//! Embedded nodes in one cluster with a `quorate serve` process.

use quorate_embed::NodeError;
use quorate_embed::client::ProblemType;

use super::{ANY_PORT, builder, ready, text};
use crate::support::{Process, Redis, eventually};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a process and changes the members of its cluster"]
async fn embedded_nodes_and_a_process_form_one_cluster() {
    let process = Process::run(&["--groups=1", "--rebalance=no"]);
    let http = process.ready().await;
    let nodes = http.get("/v1/cluster/nodes").await.json(200);
    let seed = nodes["nodes"][0]["peer"].as_str().unwrap();
    let dir = quorate_test_dir::tempdir().unwrap();
    let joining = |name: &str| builder(&dir.path().join(name)).set("peer", ANY_PORT).set("seeds", seed);
    let two = ready(joining("two").set("id", 2)).await;
    let three = ready(joining("three").set("auto-id", "yes")).await;

    two.client().add_voter(1, 2).await.unwrap();
    two.client().add_voter(1, three.id()).await.unwrap();
    assert_eq!(three.client().voters(1).await.unwrap().voters, [1, 2, three.id()]);
    assert_eq!(
        two.client().add_voter(1, 9).await.unwrap_err().problem_type(),
        Some(ProblemType::UnknownNode)
    );
    assert_eq!(
        two.client().add_voter(9, 2).await.unwrap_err().problem_type(),
        Some(ProblemType::UnknownGroup)
    );

    // The process keeps serving the keys when only the embedded nodes store them.
    three.client().remove_voter(1, 1).await.unwrap();
    assert_eq!(two.client().voters(1).await.unwrap().voters, [2, three.id()]);
    two.client().put("count", "1").await.unwrap();
    let mut redis = Redis::connect(process.resp).await;
    redis.call_args(&["EVAL", "return redis.call('INCR', KEYS[1])", "1", "count"]).await;
    assert_eq!(text(&three.client(), "count").await, "2");

    // A removal from the cluster is a fatal error, after which `auto-id` joins as a new node.
    let path = format!("/v1/cluster/nodes/{}?wait=30s", three.id());
    eventually("the node is removed", async || (http.delete(&path).await.status == 200).then_some(())).await;
    let error = three.stopped().await.unwrap_err();
    assert!(matches!(&error, NodeError::Failed(why) if why.contains("was removed")), "{error}");
    assert!(three.client().get("count").await.unwrap_err().to_string().contains("was removed"));
    let successor = ready(joining("three").set("auto-id", "yes")).await;
    assert_ne!(successor.id(), three.id());

    successor.shutdown().await.unwrap();
    two.shutdown().await.unwrap();
}
