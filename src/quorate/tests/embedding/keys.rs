//! The client of an embedded node: its rights, and how its keys appear over HTTP and Redis.
//! `cluster-tests/python/compat/packages/test_embedded.py` has every operation.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::http::Method;
use quorate_embed::client::{ApiRequest, AttemptKind, AttemptResult, Outcome, ProblemType};
use tokio::runtime::Handle;

use super::{ANY_PORT, builder, ready, text, with_listeners};
use crate::support::{Client, Redis, eventually};

const MINUTE: Duration = Duration::from_secs(60);

#[tokio::test]
async fn client_needs_no_port_and_obeys_the_limits() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let node = ready(builder(dir.path()).set("value-max", "1KiB")).await;
    assert_eq!((node.peer_addr(), node.http_addr(), node.resp_addr()), (None, None, None));

    node.client().put("a", vec![0; 1024]).await.unwrap();
    let error = node.client().put("a", vec![0; 1025]).await.unwrap_err();

    assert_eq!((error.problem_type(), error.outcome()), (Some(ProblemType::TooLarge), Outcome::NotApplied));
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn only_the_embedding_application_needs_no_token() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let token_file = dir.path().join("token");
    std::fs::write(&token_file, "r".repeat(32)).unwrap();
    std::fs::set_permissions(&token_file, Permissions::from_mode(0o600)).unwrap();
    let settings = builder(&dir.path().join("data")).set("http", ANY_PORT).set("auth", "yes");
    let node = ready(settings.set("root-token-file", token_file.display())).await;

    node.client().create_namespace("users").await.unwrap();
    node.client().namespace("users").put("ann", "1").await.unwrap();

    let http = Client::new(node.http_addr().unwrap());
    assert_eq!(http.get("/v1/kv/users/ann").await.status, 401);
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn library_and_clients_share_values_and_namespaces() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let node = ready(with_listeners(builder(dir.path()))).await;
    let (client, http) = (node.client(), Client::new(node.http_addr().unwrap()));
    let mut redis = Redis::connect(node.resp_addr().unwrap()).await;

    client.put("count", "41").await.unwrap();
    assert_eq!(http.get("/v1/kv/default/count").await.json(200)["value"], "41");
    redis.call("INCR count").await;
    assert_eq!(text(&client, "count").await, "42");

    redis.call("SELECT 3").await;
    redis.call("SET count 3").await;
    assert_eq!(text(&client.namespace("3"), "count").await, "3");

    let users = client.namespace("users");
    assert_eq!(users.put("ann", "").await.unwrap_err().problem_type(), Some(ProblemType::UnknownNamespace));
    client.create_namespace("users").await.unwrap();
    http.put("/v1/kv/users/ann", r#"{"value": {"age": 7}}"#).await.json(201);
    assert_eq!(text(&users, "ann").await, r#"{"age":7}"#);
    assert!(client.get("ann").await.unwrap().is_none());

    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn create_namespace_keeps_the_settings_of_an_existing_one() {
    const PATH: &str = "/v1/namespaces/users";
    let dir = quorate_test_dir::tempdir().unwrap();
    let node = ready(with_listeners(builder(dir.path()))).await;
    let addr = node.http_addr().unwrap();
    let keys_max = async || Client::new(addr).get(PATH).await.json(200)["settings"]["keys_max"].clone();

    // The hook runs within the call, so another client creates the namespace just after it was found missing.
    let overtaken = node.client().on_attempt(move |attempt| {
        if attempt.result == AttemptResult::Status(404) {
            let create = async { Client::new(addr).put(PATH, r#"{"keys_max": 7}"#).await.json(200) };

            // This blocks only the test's own thread. The node runs on the workers.
            let runtime = Handle::current();
            std::thread::scope(|scope| scope.spawn(|| runtime.block_on(create)).join().unwrap());
        }
    });
    overtaken.create_namespace("users").await.unwrap();
    assert_eq!(keys_max().await, 7);

    // This call finds the namespace.
    node.client().create_namespace("users").await.unwrap();
    assert_eq!(keys_max().await, 7);
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn dropped_wait_ends_at_the_node_and_gets_no_lock() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let node = ready(builder(dir.path())).await;
    let client = node.client();
    let await_waiters = async |count: usize| {
        eventually("the number of waiters", async || {
            let metrics = client.call(&ApiRequest::new(Method::GET, "/metrics")).await.unwrap().body;
            let metrics = String::from_utf8_lossy(&metrics);
            let gauges = metrics.lines().filter(|line| line.starts_with("quorate_lock_waiters"));
            let waiters: usize =
                gauges.map(|line| line.rsplit(' ').next().unwrap().parse::<usize>().unwrap()).sum();
            (waiters == count).then_some(())
        })
        .await;
    };
    let held = client.lock("job", MINUTE, Duration::ZERO).await.unwrap();

    // Unlike `Client::lock`, this request releases nothing when it is dropped.
    let wait = ApiRequest::new(Method::PUT, "/v1/locks/default/job?wait=50s");
    let wait = wait.json(&r#"{"owner":"abandoned","ttl_ms":60000}"#);
    tokio::select! {
        result = client.call(&wait) => panic!("the wait has ended: {result:?}"),
        () = await_waiters(1) => {}
    }
    held.release().await.unwrap();

    await_waiters(0).await;
    client.lock("job", MINUTE, Duration::ZERO).await.unwrap();
    node.shutdown().await.unwrap();
}

#[tokio::test]
#[ignore = "slow: forms a cluster, and waits for the timeout of a write"]
async fn silent_node_gets_no_hedge() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let [one, two] = super::two_voters(dir.path()).await;
    let hedges = Arc::new(AtomicUsize::new(0));
    let counted = hedges.clone();
    let client = one.client().timeout(Duration::from_secs(1)).on_attempt(move |attempt| {
        counted.fetch_add(usize::from(attempt.kind == AttemptKind::Hedge), Ordering::Relaxed);
    });
    two.shutdown().await.unwrap();

    client.put("a", "1").await.unwrap_err();

    assert_eq!(hedges.load(Ordering::Relaxed), 0);
}
