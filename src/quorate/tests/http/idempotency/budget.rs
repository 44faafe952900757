//! The memory that idempotency records may use.

use serde_json::json;

use super::{CLUSTER_TIME, Keyed, cluster_time_ms, entry, gauges, is_stored};
use crate::support::{AuthCluster, Client, Cluster, HttpResponse, data_groups, eventually};

async fn cluster_with_budget(groups: u32, bytes: u64) -> Cluster {
    Cluster::single_with(|config| (config.groups, config.idempotency_memory) = (groups, Some(bytes))).await
}

/// Fills a small budget with records that are kept for `kept_ms`. Returns the response to the next request.
pub(super) async fn fill_budget(client: &Client, kept_ms: u64) -> HttpResponse {
    let increments = vec![json!({"op": "incr", "key": "n", "init": 0}); 300];
    let batch = Keyed::new("fill", "POST", "/v1/batch", json!({ "operations": increments }));
    batch.valid_until(cluster_time_ms(client).await + kept_ms).unstored(client).await.json(200);

    Keyed::increment("next", "n").unstored(client).await
}

/// A part of the budget is reserved for deletes, and for renewals and releases of locks.
#[tokio::test(flavor = "multi_thread")]
async fn full_budget_refuses_only_new_requests_that_have_no_reserve() {
    let cluster = cluster_with_budget(1, 16 << 10).await;
    let client = cluster.client(0);
    let lock = "/v1/locks/default/job";
    let owner = r#"{"owner":"ann","ttl_ms":600000}"#;
    let fence = client.put(lock, owner).await.json(200)["fence"].take();
    let early = Keyed::increment("early", "n");
    let first = early.stored(client).await;

    let refused = fill_budget(client, 600_000).await;
    let problem = refused.not_applied(429, "queue-full");
    assert!(problem["detail"].as_str().unwrap().contains("--idempotency-memory"), "{problem}");
    let other_lock = Keyed::new("acquire", "PUT", "/v1/locks/default/other", owner);
    other_lock.unstored(client).await.not_applied(429, "queue-full");

    early.assert_replays(client, &first).await;
    client.patch("/v1/kv/default/n", super::INCREMENT).await.json(200);
    for request in [
        Keyed::new("renew", "PUT", lock, owner),
        Keyed::new("fenced", "PUT", lock, json!({"owner": "ann", "ttl_ms": 600_000, "fence": fence})),
        Keyed::new("release", "DELETE", &format!("{lock}?owner=ann"), ""),
        Keyed::new("delete", "DELETE", "/v1/kv/default/n", ""),
    ] {
        request.stored(client).await.json(200);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: waits for records to expire"]
async fn full_budget_accepts_a_request_after_the_time_in_retry_after() {
    let cluster = cluster_with_budget(1, 16 << 10).await;
    let client = cluster.client(0);
    let refused = fill_budget(client, 5_000).await;
    let wait_ms = refused.not_applied(429, "queue-full")["retry_after_ms"].as_u64().unwrap();
    let wait_s: u64 = refused.header("retry-after").parse().unwrap();
    assert!(wait_s == wait_ms.div_ceil(1_000) && wait_s <= 6, "{refused:?}");

    let due_ms = refused.header(CLUSTER_TIME).parse::<u64>().unwrap() + 1_000 * wait_s;
    eventually("the time has passed", async || (cluster_time_ms(client).await >= due_ms).then_some(())).await;
    Keyed::increment("next", "n").stored(client).await.json(200);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_after_is_the_time_at_which_the_next_records_expire() {
    let cluster = cluster_with_budget(1, 16 << 10).await;
    let client = cluster.client(0);
    let until_ms = cluster_time_ms(client).await + 100_000;
    let increments = json!(vec![json!({"op": "incr", "key": "n", "init": 0}); 10]);
    Keyed::batch("early", &increments).valid_until(until_ms).stored(client).await.json(200);

    // All other records are kept for ten minutes.
    let refused = fill_budget(client, 600_000).await;
    let wait_ms = refused.not_applied(429, "queue-full")["retry_after_ms"].as_u64().unwrap();
    let due_ms = refused.header(CLUSTER_TIME).parse::<u64>().unwrap() + wait_ms;
    assert!((until_ms - 1_000..until_ms + 10_000).contains(&due_ms), "until {until_ms}: {refused:?}");
    cluster.stop().await;
}

/// Starts a node with a budget of 256 KiB for each group, whose key `a` has a value of almost a quarter of
/// that. Returns the node and twenty tokens with these rules.
async fn cluster_with_large_value(rules: &str) -> (AuthCluster, Vec<String>) {
    let budget_bytes = u64::from(data_groups()) * (256 << 10);
    let secured = AuthCluster::single_with(|config| config.idempotency_memory = Some(budget_bytes)).await;
    secured.as_root("PUT", "/v1/raw/default/a", &"x".repeat(60 << 10)).await.json(201);

    let mut tokens = Vec::new();
    for number in 0..20 {
        tokens.push(secured.token(&format!("user-{number}"), &[rules]).await.1);
    }
    (secured, tokens)
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_without_a_write_stores_nothing() {
    let (secured, tokens) = cluster_with_large_value("~* +@read").await;
    let client = secured.cluster.client(0);
    let [a, b] = ["a", "b"].map(|key| json!({"op": "get", "key": key}));
    let bodies = [
        json!({"then": [a]}),
        json!({"then": [a, b]}),
        json!({"compare": [{"key": "a", "present": false}], "then": [b], "else": [a]}),
    ];

    for token in &tokens {
        for (number, body) in bodies.iter().enumerate() {
            let response =
                Keyed::new(&number.to_string(), "POST", "/v1/txn", body).token(token).send(client).await;
            assert_eq!((response.status, is_stored(&response)), (200, false), "{body}");
        }
    }

    let bytes = gauges(&secured.as_root("GET", "/metrics", "").await, "quorate_idempotency_bytes");
    assert_eq!(bytes.iter().sum::<u64>(), 0);
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_results_of_many_users_stay_within_the_budget_and_shut_out_no_user() {
    let (secured, tokens) = cluster_with_large_value("~* +@all -@admin").await;
    let client = secured.cluster.client(0);

    // The first counter is in the group of the value, and the second in another one.
    let mut executions = [0, 0];
    for (user, token) in tokens.iter().enumerate() {
        for attempt in 0..2 {
            let counter = (user + attempt) % 2;
            let key = ["{a}n", "b"][counter];
            let body = json!({"then": [{"op": "get", "key": "a"}, {"op": "incr", "key": key, "init": 0}]});
            let request = Keyed::new(&attempt.to_string(), "POST", "/v1/txn", body).token(token);

            // A user's own records may fill its share, but the records of other users must not.
            let first = request.send(client).await;
            if attempt > 0 && first.status == 429 {
                continue;
            }
            executions[counter] += 1;
            assert_eq!(first.json(200)["results"][1]["value"], executions[counter]);

            if is_stored(&first) {
                request.assert_replays(client, &first).await;
            } else {
                assert_eq!(request.send(client).await.problem(413, "too-large")["outcome"], "unknown");
            }
        }
    }

    let metrics = secured.as_root("GET", "/metrics", "").await;
    let budgets = gauges(&metrics, "quorate_idempotency_budget_bytes");
    for (bytes, budget) in gauges(&metrics, "quorate_idempotency_bytes").into_iter().zip(budgets) {
        assert!(2 * bytes <= 3 * budget, "the records take {bytes} bytes of a budget of {budget}");
    }

    let (_, newcomer) = secured.token("newcomer", &["~* +@all -@admin"]).await;
    let increment = Keyed::increment("a", "%7Ba%7Dn").token(&newcomer);
    assert_eq!(increment.stored(client).await.json(200)["value"], executions[0] + 1);
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn result_that_is_too_large_to_store_is_still_executed_only_once() {
    // A record may take a quarter of its group's 32 KiB, so a result with this value is too large.
    let cluster = cluster_with_budget(3, 96 << 10).await;
    let client = cluster.client(0);
    let value = "x".repeat(64 << 10);

    // A record does not contain the value that was written.
    let put = Keyed::new("put", "PUT", "/v1/kv/default/a", json!({ "value": value }));
    put.stored(client).await.json(201);

    // The first counter is in the group of the value, and the second in another one.
    for counter in ["{a}n", "b"] {
        let (get, increment) =
            (json!({"op": "get", "key": "a"}), json!({"op": "incr", "key": counter, "init": 0}));
        for (name, then) in [("get-first", [&get, &increment]), ("get-last", [&increment, &get])] {
            let request =
                Keyed::new(&format!("{name}-{counter}"), "POST", "/v1/txn", json!({ "then": then }));
            let values = super::each(&request.unstored(client).await.json(200), "value");
            assert!(values.as_array().unwrap().contains(&json!(value)));

            assert_eq!(request.send(client).await.problem(413, "too-large")["outcome"], "unknown");
        }
        assert_eq!(entry(client, &counter.replace('{', "%7B").replace('}', "%7D")).await["value"], 2);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn value_that_is_too_large_to_store_is_not_changed_by_the_request_that_reads_it() {
    let cluster = cluster_with_budget(3, 96 << 10).await;
    let client = cluster.client(0);
    let value = "x".repeat(64 << 10);
    client.put("/v1/kv/default/a", &json!({ "value": value }).to_string()).await.json(201);

    // The first key selects the group of the record: that of the value, or another one.
    let [get, delete] = ["get", "delete"].map(|op| json!({"op": op, "key": "a"}));
    let increment = json!({"op": "incr", "key": "b", "init": 0});
    for (number, body) in [
        json!({"then": [get, delete]}),
        json!({"then": [get, delete, increment]}),
        json!({"then": [increment, get, delete]}),
        json!({"compare": [{"key": "b", "present": true}], "else": [get, delete]}),
    ]
    .into_iter()
    .enumerate()
    {
        let request = Keyed::new(&number.to_string(), "POST", "/v1/txn", body);
        let first = request.stored(client).await;
        first.not_applied(413, "too-large");
        request.assert_replays(client, &first).await;
    }

    let mut redis = crate::support::Redis::connect(cluster.servers[0].resp).await;
    assert_eq!(redis.call(&format!("RPUSH c {}", &value[..16 << 10])).await, ":1");
    for (number, command) in ["GETDEL a", "GETSET a new", "LPOP c"].into_iter().enumerate() {
        let reply = redis.call(&format!("CACHE.ONCE redis-{number} {command}")).await;
        assert!(reply.starts_with("-ERR") && reply.contains("not executed"), "{command}: {reply:.200}");
    }

    assert!(entry(client, "a").await["value"] == value);
    assert_eq!(redis.call("LLEN c").await, ":1");
    super::assert_missing(client, "b").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: many keys or requests"]
async fn default_budget_takes_100_000_records_of_one_token_in_one_group() {
    let secured = AuthCluster::single().await;
    let (_, token) = secured.token("app", &["~* +@all -@admin"]).await;

    // Merge all data groups into one.
    secured.as_root("POST", "/v1/cluster/merge?wait=60s", "").await.json(200);
    let increment = json!({"op": "incr", "key": "rate:ann", "init": 0, "ttl_ms": 60_000});
    let body = json!({ "operations": vec![increment; 1_000] });

    for number in 0..100 {
        let batch = Keyed::new(&number.to_string(), "POST", "/v1/batch", &body);
        let batch = batch.header("Authorization", format!("Bearer {token}"));
        assert!(is_stored(&batch.send(secured.cluster.client(0)).await), "batch {number}");
    }
    secured.stop().await;
}
