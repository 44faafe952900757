//! `/v1/locks` and fenced writes.

use serde_json::json;

use crate::support::{Cluster, Namespace};

const LOCK: &str = "/v1/locks/$ns/nightly%20job";

#[tokio::test(flavor = "multi_thread")]
async fn lock_is_exclusive_and_fences_writes() {
    let cluster = Cluster::of(3).await;
    let [client, other] = [cluster.client(0), cluster.client(1)];
    client.get(LOCK).await.problem(404, "miss");
    let taken = client.put(LOCK, r#"{"owner":"a","ttl_ms":60000}"#).await.json(200);
    assert_eq!((&taken["name"], &taken["owner"]), (&json!("nightly job"), &json!("a")));
    let refused = other.put(LOCK, r#"{"owner":"b","ttl_ms":60000}"#).await;
    let problem = refused.not_applied(423, "locked");
    assert!(problem["detail"].as_str().unwrap().starts_with("locked by \"a\" for "), "{problem}");
    // The owner renews the lock.
    let longer = other.put(LOCK, r#"{"owner":"a","ttl_ms":90000}"#).await.json(200);
    assert_eq!(longer["fence"], taken["fence"]);
    assert!(longer["expires_in_ms"].as_u64() > Some(60_000), "{longer}");

    let fence = format!("nightly%20job={}", taken["fence"]);
    let write = |value: &'static str| {
        let fence = fence.clone();
        async move { client.send("PUT", "/v1/kv/$ns/report", &[("X-Quorate-Fence", &fence)], value).await }
    };
    write(r#"{"value":"by a"}"#).await.json(201);
    // Another client waits until the lock is released.
    let wait = format!("{LOCK}?wait=30s");
    let (next, released) = tokio::join!(other.put(&wait, r#"{"owner":"b","ttl_ms":60000}"#), async {
        client.delete(&format!("{LOCK}?owner=b")).await.json(200)["released"] == false
            && client.delete(&format!("{LOCK}?owner=a")).await.json(200)["released"] == true
    });
    assert!(released);
    assert!(next.json(200)["fence"].as_u64() > taken["fence"].as_u64());
    write(r#"{"value":"too late"}"#).await.not_applied(412, "stale-fence");
    assert_eq!(client.get("/v1/kv/$ns/report").await.json(200)["value"], "by a");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_lock_requests_are_rejected() {
    let namespace = Namespace::new().await;
    let client = &namespace.client;
    for (body, status, name) in [
        ("{}", 400, "bad-request"),
        (r#"{"owner":"","ttl_ms":1}"#, 422, "invalid-value"),
        (r#"{"owner":"a","ttl_ms":0}"#, 422, "invalid-value"),
        (r#"{"owner":"a","ttl_ms":-1}"#, 400, "bad-request"),
        (r#"{"owner":"a","ttl_ms":1,"x":1}"#, 400, "bad-request"),
    ] {
        client.put(LOCK, body).await.not_applied(status, name);
    }
    client.delete(LOCK).await.not_applied(400, "bad-request");
    client.put("/v1/locks/none/a", r#"{"owner":"a","ttl_ms":1}"#).await.not_applied(404, "unknown-namespace");

    // The lock `taken` is stored in the key `lock:taken`, which now has a value that is not a lock.
    client.put("/v1/kv/$ns/lock:taken", r#"{"value":1}"#).await.json(201);
    client.put("/v1/locks/$ns/taken", r#"{"owner":"a","ttl_ms":1}"#).await.not_applied(422, "invalid-value");
    for fence in ["", "a", "a=", "=1", "a=-1", "a=x", "%=1"] {
        let headers = [("X-Quorate-Fence", fence)];
        let refused = client.send("PUT", "/v1/kv/$ns/k", &headers, r#"{"value":1}"#).await;
        assert_eq!(refused.status, 400, "{fence:?}");
    }
    let headers = [("X-Quorate-Fence", "free=1")];
    let refused = client.send("DELETE", "/v1/kv/$ns/lock:taken", &headers, "").await;
    refused.not_applied(412, "stale-fence");
}

#[tokio::test(flavor = "multi_thread")]
async fn fence_names_the_namespace_of_its_lock() {
    let cluster = Cluster::single_with(|config| config.groups = 4).await;
    let client = cluster.client(0);
    client.put("/v1/namespaces/locks", "{}").await.json(200);
    let lock = client.put("/v1/locks/locks/job", r#"{"owner":"a","ttl_ms":600000}"#).await.json(200);
    let fence = format!("job={}", lock["fence"]);
    let headers = [("X-Quorate-Fence", fence.as_str()), ("X-Quorate-Fence-Namespace", "locks")];

    // The first key is in the lock's slot, and some of the others are in other groups.
    let keys = ["%7Block:job%7D", "a", "b", "c", "d"];
    let txn = r#"{"then":[{"op":"set","key":"a","value":2},{"op":"set","ns":"locks","key":"b","value":2}]}"#;
    let write = async |key: &str, headers: &[(&str, &str)]| {
        client.send("PUT", &format!("/v1/kv/default/{key}"), headers, r#"{"value":1}"#).await
    };
    for key in keys {
        write(key, &headers).await.json(201);
    }
    client.send("POST", "/v1/txn", &headers, txn).await.json(200);

    let unnamed = write("a", &headers[..1]).await.not_applied(412, "stale-fence");
    assert!(unnamed["detail"].as_str().unwrap().contains("X-Quorate-Fence-Namespace"), "{unnamed}");
    write("a", &headers[1..]).await.not_applied(400, "bad-request");
    write("a", &[headers[0], ("X-Quorate-Fence-Namespace", "none")])
        .await
        .not_applied(404, "unknown-namespace");

    // The namespace is part of the request that an idempotency key stands for.
    let keyed = ("Idempotency-Key", "once");
    write("a", &[headers[0], headers[1], keyed]).await.json(200);
    assert_eq!(write("a", &[headers[0], keyed]).await.status, 422);

    client.delete("/v1/locks/locks/job?owner=a").await.json(200);
    for key in keys {
        write(key, &headers).await.not_applied(412, "stale-fence");
    }
    client.send("POST", "/v1/txn", &headers, txn).await.not_applied(412, "stale-fence");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn fenced_write_is_charged_to_the_namespace_of_its_key() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    client.put("/v1/namespaces/locks", "{}").await.json(200);
    let lock = client.put("/v1/locks/locks/job", r#"{"owner":"a","ttl_ms":600000}"#).await.json(200);
    client.patch("/v1/namespaces/locks", r#"{"operations_per_second": 1}"#).await.json(200);

    let fence = format!("job={}", lock["fence"]);
    let headers = [("X-Quorate-Fence", fence.as_str()), ("X-Quorate-Fence-Namespace", "locks")];
    for key in 0..20 {
        client.send("PUT", &format!("/v1/kv/default/{key}"), &headers, r#"{"value":1}"#).await.json(201);
    }
    cluster.stop().await;
}
