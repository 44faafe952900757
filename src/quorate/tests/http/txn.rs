//! If-then-else transactions.

use serde_json::{Value, json};

use crate::support::{Client, Cluster, HttpResponse};

async fn run(client: &Client, body: Value) -> HttpResponse {
    client.post("/v1/txn", &body.to_string()).await
}

fn statuses(response: &Value) -> Vec<u64> {
    response["results"].as_array().unwrap().iter().map(|result| result["status"].as_u64().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn comparisons_select_the_branch() {
    let cluster = Cluster::of(3).await;
    let acquire = json!({
        "compare": [{"key": "{job:7}lock", "present": false}],
        "then": [
            {"op": "set", "key": "{job:7}lock", "value": "worker-1", "ttl_ms": 30_000},
            {"op": "incr", "key": "{job:7}runs", "init": 0},
        ],
        "else": [{"op": "get", "key": "{job:7}lock"}],
    });
    let acquired = run(cluster.client(0), acquire.clone()).await;
    assert_eq!(acquired.header("x-quorate-consistency"), "linearizable");
    let acquired = acquired.json(200);
    assert_eq!((&acquired["succeeded"], statuses(&acquired)), (&json!(true), vec![201, 200]), "{acquired}");
    assert_eq!(
        (&acquired["results"][0]["expires_in_ms"], &acquired["results"][1]["value"]),
        (&json!(30_000), &json!(1))
    );
    let contended = run(cluster.client(1), acquire).await.json(200);
    assert_eq!(
        (&contended["succeeded"], &contended["results"][0]["value"]),
        (&json!(false), &json!("worker-1"))
    );

    let version = &acquired["results"][0]["version"];
    let release = |version: &Value| {
        json!({
            "compare": [{"key": "{job:7}lock", "version": version}, {"key": "{job:7}runs", "present": true}],
            "then": [{"op": "delete", "key": "{job:7}lock"}, {"op": "get", "key": "{job:7}lock"}],
        })
    };
    let wrong = run(cluster.client(2), release(&json!(1_000_000))).await.json(200);
    assert_eq!((&wrong["succeeded"], &wrong["results"]), (&json!(false), &json!([])));
    let released = run(cluster.client(2), release(version)).await.json(200);
    assert_eq!((&released["succeeded"], statuses(&released)), (&json!(true), vec![200, 404]));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_operation_has_its_own_status() {
    let cluster = Cluster::single().await;
    let body = json!({"then": [
        {"op": "set", "key": "{t}a", "value": "x"},
        {"op": "set", "key": "{t}a", "value": "y", "if_absent": true},
        {"op": "incr", "key": "{t}a"},
        {"op": "append", "key": "{t}a", "value": "z"},
        {"op": "get", "key": "{t}a"},
    ]});
    let response = run(cluster.client(0), body).await.json(200);
    assert_eq!(statuses(&response), [201, 412, 422, 200, 200]);
    assert_eq!(response["results"][4]["value"], "xz");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_spans_groups() {
    let cluster = Cluster::of(3).await;
    let client = cluster.client(0);
    let all =
        |op: &str| -> Vec<Value> { (0..20).map(|key| json!({"op": op, "key": key.to_string()})).collect() };
    let set: Vec<Value> =
        (0..20).map(|key| json!({"op": "set", "key": key.to_string(), "value": key})).collect();
    let absent: Vec<Value> = (0..20).map(|n| json!({"key": n.to_string(), "present": false})).collect();
    let body = json!({ "compare": absent, "then": set, "else": all("get") });
    let first = run(client, body.clone()).await.json(200);
    assert_eq!((&first["succeeded"], statuses(&first)), (&json!(true), vec![201; 20]));
    let second = run(cluster.client(1), body).await.json(200);
    let found: Vec<&Value> =
        second["results"].as_array().unwrap().iter().map(|found| &found["value"]).collect();
    assert_eq!(
        (&second["succeeded"], found),
        (&json!(false), (0..20).map(Value::from).collect::<Vec<_>>().iter().collect())
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_transaction_is_rejected_as_a_whole() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    let set = json!({"op": "set", "key": "a", "value": 1});
    let bad = [
        json!({}),
        json!({"when": []}),
        json!({"then": [set, {"op": "pop", "key": "a"}]}),
        json!({"then": [set], "else": [{"op": "get"}]}),
        json!({"compare": [{"key": "a"}], "then": [set]}),
        json!({"compare": [{"key": "a", "present": true, "version": 1}], "then": [set]}),
        json!({"compare": [{"present": true}], "then": [set]}),
        json!({"compare": [{"key": "a", "value": 1, "present": true}], "then": [set]}),
    ];
    for body in bad {
        run(client, body).await.not_applied(400, "bad-request");
    }
    let many = vec![json!({"op": "get", "key": "a"}); 1001];
    run(client, json!({ "then": many })).await.not_applied(413, "too-large");
    client.get("/v1/kv/default/a").await.problem(404, "miss");
    cluster.stop().await;
}
