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
async fn branch_with_several_writes_applies_all_or_none() {
    let cluster = Cluster::single_with(|config| config.groups = 3).await;
    let client = cluster.client(0);
    let fence = acquire(client).await;
    client.put("/v1/kv/default/a", r#"{"value":100}"#).await.json(201);
    let debit = json!({"op": "incr", "key": "a", "by": -30});
    let mut number = 0;

    // The first key is in the group of `a`, and the others are not.
    for key in ["{a}b", "b", "c"] {
        let put = json!({"op": "set", "key": key, "value": "text"});
        run(client, json!({"then": [put]})).await.json(200);

        for (credit, status, problem) in [
            (json!({"op": "incr", "key": key, "by": 30}), 422, "not-a-number"),
            (json!({"op": "incr", "key": format!("{{{key}}}none")}), 404, "miss"),
            (json!({"op": "set", "key": key, "value": 30, "if_absent": true}), 412, "version-mismatch"),
            (json!({"op": "delete", "key": key, "if_version": u64::MAX}), 412, "version-mismatch"),
        ] {
            for (list, present) in [("then", true), ("else", false)] {
                let body = json!({"compare": [{"key": "a", "present": present}], list: [debit, credit]});
                number += 1;
                let (name, fenced_name) = (number.to_string(), format!("fenced-{number}"));
                let (fenced, keyed) = (("X-Quorate-Fence", fence.as_str()), "Idempotency-Key");

                for headers in
                    [vec![], vec![fenced], vec![(keyed, &name)], vec![fenced, (keyed, &fenced_name)]]
                {
                    let response = client.send("POST", "/v1/txn", &headers, body.to_string()).await;
                    let refusal = response.problem(status, problem);
                    let operation =
                        format!("{list}[1] ({} of {})", credit["op"].as_str().unwrap(), credit["key"]);
                    assert!(refusal["detail"].as_str().unwrap().starts_with(&operation), "{refusal}");
                    assert_eq!(refusal["outcome"], "not_applied");
                }
            }
        }
    }

    assert_eq!(client.get("/v1/kv/default/a").await.json(200)["value"], 100);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn misses_and_the_failure_of_a_lone_write_have_their_own_status() {
    let cluster = Cluster::single_with(|config| config.groups = 3).await;
    let misses = json!({"then": [
        {"op": "get", "key": "a"},
        {"op": "touch", "key": "b", "ttl_ms": 1000},
        {"op": "persist", "key": "b"},
        {"op": "delete", "key": "c"},
        {"op": "set", "key": "a", "value": "x"},
    ]});
    assert_eq!(statuses(&run(cluster.client(0), misses).await.json(200)), [404, 404, 404, 200, 201]);

    let one_write =
        json!({"then": [{"op": "incr", "key": "a"}, {"op": "get", "key": "a"}, {"op": "get", "key": "b"}]});
    assert_eq!(statuses(&run(cluster.client(0), one_write).await.json(200)), [422, 200, 404]);
    cluster.stop().await;
}

/// `a` and `b` are created and deleted atomically, so `b` is absent whenever the comparison holds.
#[tokio::test(flavor = "multi_thread")]
async fn operation_does_not_fail_because_its_branch_was_chosen_before_another_commit() {
    let cluster = Cluster::single_with(|config| config.groups = 3).await;
    let toggle = json!({
        "compare": [{"key": "a", "present": false}],
        "then": [{"op": "set", "key": "b", "value": 1, "if_absent": true}, {"op": "set", "key": "a", "value": 1}],
        "else": [{"op": "delete", "key": "a"}, {"op": "delete", "key": "b"}],
    });

    let send = async |number: usize| {
        let name = number.to_string();
        let keyed = [("Idempotency-Key", name.as_str())];
        let headers = &keyed[..number % 2];
        let response =
            cluster.client(0).send("POST", "/v1/txn?timeout=60s", headers, toggle.to_string()).await;
        response.json(200)["succeeded"] == true
    };
    let created = futures_util::future::join_all((0..16).map(send)).await;

    assert_eq!(created.iter().filter(|has_created| **has_created).count(), 8);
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

    // A transaction may have 1000 operations.
    let many = vec![json!({"op": "get", "key": "a"}); 1001];
    run(client, json!({ "then": many })).await.not_applied(413, "too-large");
    client.get("/v1/kv/default/a").await.problem(404, "miss");
    cluster.stop().await;
}

/// Acquires the lock `job`, and returns the value for `X-Quorate-Fence`.
async fn acquire(client: &Client) -> String {
    let lock = client.put("/v1/locks/default/job", r#"{"owner":"a","ttl_ms":600000}"#).await.json(200);
    format!("job={}", lock["fence"])
}

async fn run_fenced(client: &Client, fence: &str, body: &Value) -> HttpResponse {
    client.send("POST", "/v1/txn?timeout=60s", &[("X-Quorate-Fence", fence)], body.to_string()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_without_writes_is_not_logged() {
    let cluster = Cluster::single_with(|config| config.groups = 3).await;
    let client = cluster.client(0);
    let version = client.put("/v1/kv/default/a", r#"{"value":1}"#).await.json(201)["version"].clone();
    client.put("/v1/kv/default/b", r#"{"value":2}"#).await.json(201);
    let fence = acquire(client).await;

    let txn = |c_is_present: bool| {
        json!({
            "compare": [{"key": "a", "version": version}, {"key": "c", "present": c_is_present}],
            "then": [{"op": "get", "key": "b"}, {"op": "get", "key": "c"}],
            "else": [{"op": "get", "key": "a"}],
        })
    };
    for headers in [&[][..], &[("X-Quorate-Fence", fence.as_str())], &[("Idempotency-Key", "once")]] {
        let both_branches = async || {
            for (c_is_present, value, expected) in [(false, 2, vec![200, 404]), (true, 1, vec![200])] {
                let response =
                    client.send("POST", "/v1/txn", headers, txn(c_is_present).to_string()).await.json(200);
                assert_eq!((&response["succeeded"], statuses(&response)), (&json!(!c_is_present), expected));
                assert_eq!(response["results"][0]["value"], value);
            }
        };
        cluster.assert_unlogged(&format!("a transaction with {headers:?}"), both_branches).await;
    }

    let stale =
        async || drop(run_fenced(client, "job=999999", &txn(false)).await.not_applied(412, "stale-fence"));
    cluster.assert_unlogged("a transaction with a stale fence", stale).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn fence_guards_both_branches() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    let fence = acquire(client).await;

    // The key is written twice, so that the version before its own is not 0.
    client.put("/v1/kv/default/a", r#"{"value":0}"#).await.json(201);
    let version =
        client.put("/v1/kv/default/a", r#"{"value":1}"#).await.json(200)["version"].as_u64().unwrap();

    let set = |value: bool| json!([{"op": "set", "key": "b", "value": value}]);
    for (comparison, expected) in [
        (json!({"key": "a", "version": version}), true),
        (json!({"key": "a", "version": version - 1}), false),
        (json!({"key": "a", "version": version + 1}), false),
        (json!({"key": "a", "present": true}), true),
        (json!({"key": "a", "present": false}), false),
        (json!({"key": "none", "version": version}), false),
        (json!({"key": "none", "present": false}), true),
        (json!({"key": "none", "present": true}), false),
    ] {
        let body = json!({"compare": [comparison], "then": set(true), "else": set(false)});
        assert_eq!(run(client, body.clone()).await.json(200)["succeeded"], expected, "{body}");
        client.delete("/v1/kv/default/b").await.json(200);
        run_fenced(client, "job=999999", &body).await.not_applied(412, "stale-fence");
        assert_eq!(statuses(&run_fenced(client, &fence, &body).await.json(200)), [201], "{body}");
        assert_eq!(client.get("/v1/kv/default/b").await.json(200)["value"], expected, "{body}");
        let only_compare = json!({"compare": body["compare"]});
        assert_eq!(
            run_fenced(client, &fence, &only_compare).await.json(200)["succeeded"],
            expected,
            "{body}"
        );
    }
    client.put("/v1/namespaces/other", "{}").await.json(200);
    let mixed = json!({"then": set(true), "else": [{"op": "delete", "ns": "other", "key": "a"}]});
    run_fenced(client, &fence, &mixed).await.not_applied(400, "bad-request");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn no_fenced_transaction_commits_after_the_release_of_its_lock() {
    let cluster = Cluster::with_groups(3, 3).await;
    let client = cluster.client(0);
    // These keys are in different groups.
    let increments = ["a", "b", "c"].map(|key| json!({"op": "incr", "key": key, "init": 0}));
    let mut committed = 0;
    for round in 0..10 {
        let fence = acquire(client).await;
        let comparison = json!({"key": "none", "present": round % 2 == 0});
        let body = json!({"compare": [comparison], "then": increments, "else": increments});
        let has_written = tokio::sync::Notify::new();
        let write_until_stale = async |writer: usize| {
            let mut count = 0;
            loop {
                let response = run_fenced(cluster.client(writer % 3), &fence, &body).await;
                if response.status == 412 {
                    return count;
                }
                response.json(200);
                count += 1;
                has_written.notify_one();
            }
        };

        // One transaction releases the lock by deleting its key, and reads the counter. Every commit of a
        // writer must already be included in that value.
        let release = async {
            has_written.notified().await;
            let operations = json!([{"op": "delete", "key": "lock:job"}, {"op": "get", "key": "a"}]);
            run(client, json!({"then": operations})).await.json(200)
        };
        let (counts, released) =
            tokio::join!(futures_util::future::join_all((0..4).map(write_until_stale)), release);
        committed += counts.iter().sum::<u64>();
        assert_eq!(released["results"][1]["value"], committed, "round {round}");
    }
    let mut groups = std::collections::BTreeSet::new();
    for key in ["a", "b", "c"] {
        let response = client.get(&format!("/v1/kv/default/{key}")).await;
        assert_eq!(response.json(200)["value"], committed);
        groups.insert(response.header("x-quorate-group").to_owned());
    }
    assert!(groups.len() > 1);
    cluster.stop().await;
}
