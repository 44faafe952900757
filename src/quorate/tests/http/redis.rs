//! Redis commands over HTTP, in the format of the Upstash REST API.

use serde_json::{Value, json};

use crate::support::{AuthCluster, Cluster, Redis};

#[tokio::test(flavor = "multi_thread")]
async fn replies_use_the_upstash_format() {
    let cluster = Cluster::of(3).await;
    let client = cluster.client(0);
    let one = async |command: Value| client.post("/v1/redis", &command.to_string()).await;
    assert_eq!(one(json!(["SET", "a", 5, "EX", 100])).await.json(200), json!({"result": "OK"}));
    assert_eq!(one(json!(["INCR", "a"])).await.json(200), json!({"result": 6}));
    assert_eq!(one(json!(["MGET", "a", "none"])).await.json(200), json!({"result": ["6", null]}));
    let script = "return redis.call('GET', KEYS[1])";
    assert_eq!(one(json!(["EVAL", script, 1, "a"])).await.json(200), json!({"result": "6"}));
    let flagged = format!("#!lua flags=allow-key-locking\n{script}");
    assert_eq!(one(json!(["EVAL", flagged, 1, "a"])).await.json(200), json!({"result": "6"}));
    let refused = one(json!(["INCR"])).await.json(400);
    assert_eq!(refused, json!({"error": "ERR wrong number of arguments for 'incr' command"}));

    let commands = json!([["SET", "b", "x"], ["INCR", "b"], ["GET", "b"]]).to_string();
    let results = json!([
        {"result": "OK"}, {"error": "ERR value is not an integer or out of range"}, {"result": "x"}
    ]);
    for path in ["/v1/redis/pipeline", "/v1/redis/multi-exec"] {
        assert_eq!(client.post(path, &commands).await.json(200), results, "{path}");
    }
    let unknown = json!([["SET", "b", "y"], ["NOSUCH"]]).to_string();
    let refused = client.post("/v1/redis/multi-exec", &unknown).await.json(400);
    assert!(refused["error"].as_str().unwrap().starts_with("ERR unknown command 'NOSUCH'"), "{refused}");
    assert_eq!(one(json!(["GET", "b"])).await.json(200), json!({"result": "x"}));

    let binary = json!({"value_b64": "/wA="});
    assert_eq!(one(json!(["SET", binary, binary])).await.json(200), json!({"result": "OK"}));
    assert_eq!(one(json!(["GET", binary])).await.json(200), json!({"result": binary}));
    for bad in [json!({"value_b64": "?"}), json!({"other": "YQ=="}), json!({})] {
        one(json!(["GET", bad])).await.not_applied(400, "bad-request");
    }

    for bad in ["", "{}", "[]", "\"GET\"", "[[\"GET\"]]", "[\"GET\", null]"] {
        client.post("/v1/redis", bad).await.not_applied(400, "bad-request");
    }
    let silent = json!([["CLIENT", "REPLY", "OFF"], ["GET", "a"]]).to_string();
    client.post("/v1/redis/pipeline", &silent).await.json(400);
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    assert_eq!(
        redis.call("CLIENT LIST").await.matches("id=").count(),
        1,
        "HTTP requests must not leave clients registered"
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn token_permissions_apply_to_redis_over_http() {
    let cluster = AuthCluster::single().await;
    let (_, token) = cluster.token("reader", &["%R~k:* +@all -@admin db=default"]).await;
    let call =
        async |command: Value| cluster.call(Some(&token), "POST", "/v1/redis", &command.to_string()).await;
    assert_eq!(call(json!(["GET", "k:1"])).await.json(200), json!({"result": null}));
    for refused in [json!(["GET", "other"]), json!(["SET", "k:1", "x"]), json!(["FLUSHALL"])] {
        let response = call(refused.clone()).await.json(403);
        assert!(response["error"].as_str().unwrap().starts_with("NOPERM"), "{refused}: {response}");
    }
    let write = json!(["EVAL", "return redis.call('SET', KEYS[1], 1)", 1, "k:1"]);
    let response = call(write).await.json(403);
    assert!(response["error"].as_str().unwrap().starts_with("NOPERM"), "{response}");
    cluster.call(None, "POST", "/v1/redis", "[\"PING\"]").await.not_applied(401, "unauthenticated");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn numbers_are_passed_on_as_their_text() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    for number in ["0.9452706955539223", "123456789012345678901234567890", "1.50", "1E400", "-0"] {
        let reply = client.post("/v1/redis", &format!(r#"["ECHO", {number} ]"#)).await;
        assert_eq!(reply.json(200), json!({"result": number}));
        let replies =
            client.post("/v1/redis/multi-exec", &format!(r#"[["SET","n",{number}],["GET","n"]]"#)).await;
        assert_eq!(replies.json(200)[1], json!({"result": number}));
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_that_need_a_connection_are_refused_with_an_alternative() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    let set = json!(["SET", "k", 1]);
    for (path, body, alternative) in [
        ("", json!(["BLPOP", "q", 3]), "LPOP"),
        ("", json!(["XREAD", "BLOCK", 0, "STREAMS", "s", "$"]), "Redis port"),
        ("", json!(["WATCH", "k"]), "/v1/txn"),
        ("", json!(["MULTI"]), "/v1/redis/multi-exec"),
        ("", json!(["SELECT", 1]), "/v1/redis/pipeline"),
        ("", json!(["SUBSCRIBE", "c"]), "/v1/watch"),
        ("/pipeline", json!([set, ["multi"], set]), "/v1/redis/multi-exec"),
        ("/pipeline", json!([["WATCH", "k"], set]), "/v1/txn"),
        ("/pipeline", json!([set, ["BRPOP", "q", 0]]), "Redis port"),
        ("/pipeline", json!([["HELLO", 3], set]), "Redis port"),
        ("/pipeline", json!([set, ["MULTI"], ["RESET"], ["BLPOP", "q", 1], ["EXEC"]]), "end the request"),
        ("/multi-exec", json!([set, ["QUIT"], set]), "end the request"),
        ("/multi-exec", json!([set, ["EXEC"], set]), "/v1/redis/pipeline"),
    ] {
        let refusal = client.post(&format!("/v1/redis{path}"), &body.to_string()).await.json(400);
        assert!(refusal["error"].as_str().unwrap().contains(alternative), "{body}: {refusal}");
        client.get("/v1/kv/default/k").await.problem(404, "miss");
    }
    let script = json!(["EVAL", "return redis.error_reply('BUSY try later')", 0]).to_string();
    assert_eq!(client.post("/v1/redis", &script).await.json(400), json!({"error": "BUSY try later"}));

    // `WATCH`, `MULTI` and `BLPOP` are allowed if the same request completes the transaction.
    let closed = json!([["WATCH", "k"], ["MULTI"], set, ["BLPOP", "q", 3], ["EXEC"]]).to_string();
    assert_eq!(
        client.post("/v1/redis/pipeline", &closed).await.json(200)[4],
        json!({"result": ["OK", null]})
    );
    cluster.stop().await;
}
