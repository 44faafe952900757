//! Reads and writes through the library, and how they appear over HTTP and Redis.

use std::time::Duration;

use quorate_embed::{Condition, Error, ErrorKind, Outcome, Ttl};
use quorate_primitives::limits::KEY_BYTES_MAX;

use super::{builder, ready, with_listeners};
use crate::support::{Client, Redis, eventually};

const HOUR: Duration = Duration::from_secs(3600);

#[track_caller]
fn assert_not_applied<T: std::fmt::Debug>(result: Result<T, Error>, kind: ErrorKind) {
    let error = result.unwrap_err();
    assert_eq!((error.kind, error.outcome), (kind, Some(Outcome::NotApplied)), "{error}");
}

#[tokio::test]
async fn writes_obey_conditions_ttls_and_limits() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let node = ready(builder(dir.path()).set("value-max", "1KiB")).await;
    assert_eq!((node.peer_addr(), node.http_addr(), node.resp_addr()), (None, None, None));

    assert_not_applied(
        node.set_if("a", "0", Ttl::Never, Condition::Present).await,
        ErrorKind::VersionMismatch,
    );
    let version = node.set_if("a", "1", Ttl::After(HOUR), Condition::Absent).await.unwrap();
    let entry = node.get("a").await.unwrap().unwrap();
    assert_eq!((&entry.value[..], entry.version), (&b"1"[..], version));
    assert!(entry.ttl.is_some_and(|ttl| ttl > HOUR / 2 && ttl <= HOUR), "{entry:?}");

    let mismatch = node.delete_if("a", Condition::Version(version + 1)).await.unwrap_err();
    assert_eq!(mismatch.current_version, Some(version));
    assert_eq!(node.delete_if("a", Condition::Version(version)).await, Ok(true));
    assert_eq!(node.delete("a").await, Ok(false));

    node.set("brief", "", Ttl::After(Duration::from_millis(1))).await.unwrap();
    eventually("the key expires", async || node.get("brief").await.unwrap().is_none().then_some(())).await;

    node.set(vec![0; KEY_BYTES_MAX], [0; 1024], Ttl::Default).await.unwrap();
    assert_not_applied(node.set(vec![0; KEY_BYTES_MAX + 1], "", Ttl::Never).await, ErrorKind::BadKey);
    assert_not_applied(node.set("a", [0; 1025], Ttl::Never).await, ErrorKind::TooLarge);
    for ttl in [Duration::ZERO, Duration::from_micros(999), Duration::MAX] {
        assert_not_applied(node.set("a", "", Ttl::After(ttl)).await, ErrorKind::InvalidValue);
    }

    node.shutdown().await.unwrap();
    assert_not_applied(node.set("a", "", Ttl::Never).await, ErrorKind::NotReady);
    assert_not_applied(node.get("a").await, ErrorKind::NotReady);
    assert_not_applied(node.add_voter(1, 1).await, ErrorKind::NotReady);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn library_and_clients_share_values_and_namespaces() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let node = ready(with_listeners(builder(dir.path()))).await;
    let http = Client::new(node.http_addr().unwrap());
    let mut redis = Redis::connect(node.resp_addr().unwrap()).await;

    tokio::spawn({
        let node = node.clone();
        async move { node.set("count", "41", Ttl::Never).await.unwrap() }
    })
    .await
    .unwrap();
    assert_eq!(http.get("/v1/kv/default/count").await.json(200)["value"], "41");
    redis.call("INCR count").await;
    assert_eq!(node.get("count").await.unwrap().unwrap().value, "42");

    redis.call("HSET hash field 1").await;
    assert_eq!(node.get("hash").await.unwrap_err().kind, ErrorKind::InvalidValue);
    redis.call("SELECT 3").await;
    redis.call("SET count 3").await;
    assert_eq!(node.namespace("3").get("count").await.unwrap().unwrap().value, "3");

    let users = node.namespace("users");
    assert_not_applied(users.set("ann", "", Ttl::Never).await, ErrorKind::UnknownNamespace);
    http.put("/v1/namespaces/users", "{}").await.json(200);
    http.put("/v1/kv/users/ann", r#"{"value": {"age": 7}}"#).await.json(201);
    assert_eq!(users.get("ann").await.unwrap().unwrap().value, r#"{"age":7}"#);
    assert_eq!(node.get("ann").await, Ok(None));

    node.shutdown().await.unwrap();
}
