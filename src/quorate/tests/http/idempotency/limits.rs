//! A record is replayed even when a rate limit, a quota or the memory limit would refuse the write.

use serde_json::{Value, json};

use super::{INCREMENT, Keyed, SHORT_VALIDITY_MS, cluster_time_ms, each, failures, gauges, is_stored};
use crate::support::{AuthCluster, Client, Cluster, HttpResponse, Namespace, Redis, eventually};

/// One hash tag for each of three groups, as it is written in a path.
const TAGS: [&str; 3] = ["%7Ba%7D", "%7Bb%7D", "%7Bc%7D"];

/// Applies a write of each kind, and returns the requests with their responses.
async fn apply_writes(client: &Client, ns: &str, token: Option<&str>) -> Vec<(Keyed, HttpResponse)> {
    let increments = ["a", "b"].map(|key| json!({"op": "incr", "ns": ns, "key": key, "init": 0}));
    let mut applied = Vec::new();
    for mut request in [
        Keyed::increment("single", "a"),
        Keyed::new("txn", "POST", "/v1/txn", json!({ "then": increments })),
        Keyed::new("batch", "POST", "/v1/batch", json!({ "operations": increments })),
        Keyed::new("lock", "PUT", "/v1/locks/$ns/job", r#"{"owner":"ann","ttl_ms":600000}"#),
    ] {
        request.headers.extend(token.map(|token| ("Authorization", format!("Bearer {token}"))));

        // A token's rate limit applies from the start, so the first copies may be refused.
        let is_admitted = async || Some(request.send(client).await).filter(|copy| copy.status != 429);
        let first = eventually("the rate limit admits the write", is_admitted).await;
        assert!(first.status == 200 && is_stored(&first), "{first:?}");
        applied.push((request, first));
    }
    applied
}

async fn assert_all_replay(client: &Client, applied: &[(Keyed, HttpResponse)]) {
    for (request, first) in applied {
        request.assert_replays(client, first).await;
    }
}

/// Waits until the node has counted the memory, and every group refuses a write.
pub(super) async fn await_full(client: &Client) {
    for tag in TAGS {
        let path = format!("/v1/kv/$ns/{tag}probe");
        let is_refused = async || (client.patch(&path, INCREMENT).await.status == 507).then_some(());
        eventually("a write is refused", is_refused).await;
    }
}

/// Gives the client's namespace a quota, and exceeds the share of each group.
pub(super) async fn fill_quota(client: &Client) {
    for tag in TAGS {
        client.put(&format!("/v1/raw/$ns/{tag}big"), &"x".repeat(600 << 10)).await.json(201);
    }
    client.patch("/v1/namespaces/$ns", r#"{"memory_max_bytes":1048576,"eviction":"none"}"#).await.json(200);
    await_full(client).await;
}

/// Checks that a full namespace or node treats a write with an idempotency key like one without it.
async fn assert_only_growth_is_refused(client: &Client) {
    Keyed::increment("new", "c").unstored(client).await.not_applied(507, "quota-exceeded");

    for request in [
        Keyed::new("touch", "PATCH", "/v1/kv/$ns/a", r#"{"op":"touch","ttl_ms":600000}"#),
        Keyed::new("renew", "PUT", "/v1/locks/$ns/job", r#"{"owner":"ann","ttl_ms":600000}"#),
        Keyed::new("release", "DELETE", "/v1/locks/$ns/job?owner=ann", ""),
        Keyed::new("delete", "DELETE", "/v1/kv/$ns/%7Ba%7Dbig", ""),
    ] {
        request.stored(client).await.json(200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn records_are_replayed_above_the_rate_limit_of_a_token() {
    let secured = AuthCluster::single().await;
    let client = secured.cluster.client(0);
    let body = json!({"name": "app", "allow": ["~* +@all -@admin"], "operations_per_second": 5});
    let (_, token) = secured.create_token(&body).await;
    let applied = apply_writes(client, "default", Some(&token)).await;

    // These are far more requests than the limit admits.
    let mut refusals = 0;
    for number in 0..20 {
        assert_all_replay(client, &applied).await;

        let new =
            Keyed::increment(&number.to_string(), "c").header("Authorization", format!("Bearer {token}"));
        let response = new.send(client).await;
        if !is_stored(&response) {
            response.not_applied(429, "rate-limited");
            refusals += 1;
        }
    }
    assert!(refusals > 0);
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cache_once_is_replayed_above_the_rate_limit_of_a_token() {
    let secured = AuthCluster::single().await;
    let body = json!({"name": "app", "allow": ["~* +@all -@admin"], "operations_per_second": 5});
    let (_, token) = secured.create_token(&body).await;
    let mut redis = secured.redis(&token).await;
    let applied = [("CACHE.ONCE a INCR once", ":1"), ("CACHE.ONCE b MSET a 1 b 1 c 1", "+OK")];
    for (command, reply) in applied {
        assert_eq!(redis.call(command).await, reply);
    }

    // These are far more commands than the limit admits. Only the new ones may be refused.
    let mut executions = 0;
    for number in 0..40 {
        for (command, reply) in applied {
            assert_eq!(redis.call(command).await, reply);
        }

        let reply = redis.call(&format!("CACHE.ONCE new-{number} INCR once")).await;
        if !reply.starts_with("-THROTTLED") {
            executions += 1;
            assert_eq!(reply, format!(":{}", 1 + executions));
        }
    }

    assert!(executions < 40);
    let counter = secured.redis(AuthCluster::root()).await.call("INCRBY once 0").await;
    assert_eq!(counter, format!(":{}", 1 + executions));
    secured.stop().await;
}

/// Returns a batch with 100 sets, followed by a read and a write of the first key.
fn batch_above_the_rate_limit(ns: &str) -> Keyed {
    let set = |number| json!({"op": "set", "ns": ns, "key": format!("k{number}"), "value": number});
    let mut operations: Vec<Value> = (0..100).map(set).collect();
    operations.extend([json!({"op": "get", "ns": ns, "key": "k0"}), set(0)]);
    Keyed::batch("a", &operations.into())
}

#[tokio::test(flavor = "multi_thread")]
async fn batch_that_is_larger_than_the_rate_limit_finishes_in_its_first_attempt() {
    for operations_per_second in [50, 1] {
        let Namespace { name, client, .. } = &Namespace::new().await;
        let limit = json!({ "operations_per_second": operations_per_second });
        client.patch("/v1/namespaces/$ns", &limit.to_string()).await.json(200);
        let request = batch_above_the_rate_limit(name);

        let first = request.send(client).await;
        assert_eq!(failures(&first), 0, "{}", each(&first.json(200), "status"));
        request.assert_replays(client, &first).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_of_a_batch_above_the_rate_limit_write_nothing_to_the_log() {
    let cluster = Cluster::single_with(|config| config.groups = 1).await;
    let client = cluster.client(0);
    let request = batch_above_the_rate_limit("default");
    let first = request.stored(client).await;

    // The first copy is within the new limit, and uses it up for 100 s.
    client.patch("/v1/namespaces/default", r#"{"operations_per_second":1}"#).await.json(200);
    request.assert_replays(client, &first).await;

    // The group may log a few entries of its own meanwhile, but not one for each copy.
    let entries = async || gauges(&client.get("/metrics").await, "quorate_group_applied_index")[0];
    let before = entries().await;
    for _ in 0..20 {
        request.assert_replays(client, &first).await;
    }
    let logged = entries().await - before;
    assert!(logged < 5, "20 copies have logged {logged} entries");

    Keyed::increment("new", "n").unstored(client).await.not_applied(429, "rate-limited");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn records_are_replayed_above_the_rate_limit_of_a_namespace() {
    let namespace = Namespace::new().await;
    let client = &namespace.client;
    let mut redis = namespace.redis().await;
    let applied = apply_writes(client, &namespace.name, None).await;
    assert_eq!(redis.call("CACHE.ONCE a INCR once").await, ":1");

    // A batch may exceed the limit, so this one uses it up for minutes.
    client.patch("/v1/namespaces/$ns", r#"{"operations_per_second":1}"#).await.json(200);
    let reads = Value::from(vec![json!({"op": "get", "ns": namespace.name, "key": "a"}); 200]);
    eventually("the limit is used up", async || {
        let batch = client.post("/v1/batch", &json!({ "operations": reads }).to_string()).await.json(200);
        (batch["results"][0]["retry_after_ms"].as_u64() > Some(60_000)).then_some(())
    })
    .await;

    assert_all_replay(client, &applied).await;
    assert_eq!(redis.call("CACHE.ONCE a INCR once").await, ":1");
    Keyed::increment("new", "c").unstored(client).await.not_applied(429, "rate-limited");
}

#[tokio::test(flavor = "multi_thread")]
async fn full_namespace_replays_records_and_accepts_deletes() {
    let Namespace { name, client, .. } = &Namespace::new().await;
    let applied = apply_writes(client, name, None).await;

    fill_quota(client).await;
    assert_all_replay(client, &applied).await;
    assert_only_growth_is_refused(client).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn full_node_replays_records_and_accepts_deletes() {
    let cluster = Cluster::single_with(|config| config.memory_max = 512 << 10).await;
    let client = cluster.client(0);
    client.put("/v1/namespaces/default", r#"{"eviction":"none"}"#).await.json(200);
    let applied = apply_writes(client, "default", None).await;

    client.put("/v1/raw/default/%7Ba%7Dbig", &"x".repeat(768 << 10)).await.json(201);
    await_full(client).await;
    assert_all_replay(client, &applied).await;
    assert_only_growth_is_refused(client).await;

    // The refusal was not stored, so a copy of that request is executed once memory is free.
    let refused = Keyed::increment("new", "c");
    let is_admitted = async || Some(refused.send(client).await).filter(is_stored);
    assert_eq!(eventually("the write is admitted", is_admitted).await.json(200)["value"], 1);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn full_node_accepts_every_form_of_delete_renewal_and_release_with_a_short_validity() {
    let cluster = Cluster::single_with(|config| config.memory_max = 512 << 10).await;
    let client = cluster.client(0);
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    client.put("/v1/namespaces/default", r#"{"eviction":"none"}"#).await.json(200);
    assert_eq!(redis.call("MSET a 1 b 1 c 1 d 1 e 1 f 1 g 1").await, "+OK");
    let (lock, owner) = ("/v1/locks/default/job", r#"{"owner":"ann","ttl_ms":600000}"#);
    let fence = client.put(lock, owner).await.json(200)["fence"].take();

    client.put("/v1/raw/default/%7Ba%7Dbig", &"x".repeat(768 << 10)).await.json(201);
    await_full(client).await;

    let deletes = |keys: [&str; 2]| json!(keys.map(|key| json!({"op": "delete", "key": key})));
    for request in [
        Keyed::new("txn", "POST", "/v1/txn", json!({"then": deletes(["a", "b"])})),
        Keyed::batch("batch", &deletes(["c", "d"])),
        Keyed::new("delete", "DELETE", "/v1/kv/default/e", ""),
        Keyed::new("fenced", "DELETE", "/v1/kv/default/f", "")
            .header("X-Quorate-Fence", format!("job={fence}")),
        Keyed::new("renew", "PUT", lock, owner),
        Keyed::new("release", "DELETE", &format!("{lock}?owner=ann"), ""),
    ] {
        let request = request.valid_until(cluster_time_ms(client).await + SHORT_VALIDITY_MS);
        request.stored(client).await.json(200);
    }
    assert_eq!(redis.call("CACHE.ONCE a GETDEL g").await, "\"1\"");

    assert_eq!(redis.call("EXISTS a b c d e f g").await, ":0");
    client.get(lock).await.problem(404, "miss");
    cluster.stop().await;
}
