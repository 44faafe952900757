//! Invalid input gets the documented error and changes nothing.

use crate::support::{Cluster, Namespace};

const PATH: &str = "/v1/kv/$ns/b";

#[tokio::test(flavor = "multi_thread")]
async fn bad_bodies() {
    let namespace = Namespace::new().await;
    let client = &namespace.client;
    let bodies = [
        "",
        "x",
        "{",
        "[]",
        "{}",
        r#"{"value":1"#,
        r#"{"value":1}}"#,
        r#"{"value":1,"value_b64":"eA=="}"#,
        r#"{"value":1,"value_b64":null}"#,
        r#"{"value":1,"tll_ms":5}"#,
        r#"{"value":1,"value":2}"#,
        r#"{"value":01}"#,
        r#"{"value_b64":7}"#,
    ];
    for body in bodies {
        client.put(PATH, body).await.not_applied(400, "bad-request");
    }
    client.send("PUT", PATH, &[], b"{\"value\":\"\xff\"}".to_vec()).await.not_applied(400, "bad-request");
    client.put(PATH, r#"{"value_b64":"?"}"#).await.not_applied(422, "invalid-value");
    client.put(PATH, r#"{"value":"\ud800"}"#).await.not_applied(422, "invalid-value");
    for body in [
        r#"{"op":"pop"}"#,
        r#"{"op":"persist","key":null}"#,
        r#"{"op":"set","value":1}"#,
        r#"{"op":"touch"}"#,
        r#"{"by":1}"#,
        "[]",
        "x",
    ] {
        client.patch(PATH, body).await.not_applied(400, "bad-request");
    }
    for body in [r#"{"op":"incr","by":1.5}"#, r#"{"op":"incr","by":"1"}"#, r#"{"op":"append","value":{}}"#] {
        client.patch(PATH, body).await.not_applied(422, "invalid-value");
    }
    let typed = client.send("PUT", PATH, &[("Content-Type", "text/xml")], r#"{"value":1}"#).await;
    typed.not_applied(415, "media-type");
    client.get(PATH).await.problem(404, "miss");
}

#[tokio::test(flavor = "multi_thread")]
async fn curl_default_content_type_is_treated_as_json() {
    let namespace = Namespace::new().await;
    let curl = [("Content-Type", "application/x-www-form-urlencoded")];
    namespace.client.send("PUT", PATH, &curl, r#"{"value":1}"#).await.json(201);
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_keys() {
    let namespace = Namespace::new().await;
    let client = &namespace.client;
    for key in ["%", "%4", "a%zz"] {
        for view in ["kv", "raw"] {
            let path = format!("/v1/{view}/$ns/{key}");
            client.put(&path, r#"{"value":1}"#).await.not_applied(400, "bad-key");
            client.get(&path).await.problem(400, "bad-key");
            client.delete(&path).await.not_applied(400, "bad-key");
        }
    }

    // This is base64 for 66,000 bytes, and a key may have 65,536. The other cases are invalid base64, and a
    // key in both the path and the header.
    let long = "a2tr".repeat(22_000);
    for (path, key) in [("/v1/kv/$ns/", "?"), ("/v1/kv/$ns/", &long), ("/v1/kv/$ns/a", "YQ==")] {
        let header = [("X-Quorate-Key", key)];
        client.send("PUT", path, &header, r#"{"value":1}"#).await.not_applied(400, "bad-key");
    }
    client.put(&format!("/v1/kv/$ns/{}", "k".repeat(60_000)), r#"{"value":1}"#).await.json(201);
    client.put(&format!("/v1/kv/$ns/{}", "%ff".repeat(1024)), r#"{"value":1}"#).await.json(201);
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_queries() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    let queries = [
        "x=1",
        "consistency=strong",
        "consistency=local&consistency=local",
        "max_staleness=1s",
        "consistency=local&max_staleness=200",
        "timeout=0s",
        "timeout=5",
        "timeout=61s",
        "timeout=%zz",
        "ttl=1s",
    ];
    for query in queries {
        client.get(&format!("{PATH}?{query}")).await.problem(400, "bad-request");
    }
    client.put(&format!("{PATH}?consistency=local"), r#"{"value":1}"#).await.not_applied(400, "bad-request");
    client.get("/v1/cluster?x").await.problem(400, "bad-request");
    client.get("/readyz?verbose=perhaps").await.problem(400, "bad-request");
    client.send("GET", PATH, &[("X-Quorate-Route", "scenic")], "").await.problem(400, "bad-request");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_paths_and_methods_are_rejected() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    for path in ["/v1", "/v1/kv", "/v1/kv/", "/v1/raw/$ns", "/v1/openapi", "/v2/kv/a/b", "//livez"] {
        client.get(path).await.problem(404, "not-found");
    }
    let cases = [
        ("PUT", "/v1/kv/$ns", "GET,HEAD"),
        ("POST", PATH, "DELETE,GET,HEAD,PATCH,PUT"),
        ("PATCH", "/v1/raw/$ns/a", "DELETE,GET,HEAD,PUT"),
        ("GET", "/v1/batch", "POST"),
        ("GET", "/v1/txn", "POST"),
        ("DELETE", "/v1/cluster", "GET,HEAD"),
        ("OPTIONS", "/v1/cluster/groups/1/leader", "PUT"),
        ("BREW", "/livez", "GET,HEAD"),
    ];
    for (method, path, expected) in cases {
        let reply = client.send(method, path, &[], "").await;
        reply.problem(405, "method-not-allowed");
        let mut allowed: Vec<_> = reply.header("allow").split(',').map(str::trim).collect();
        allowed.sort_unstable();
        assert_eq!(allowed.join(","), expected, "{method} {path}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn request_id_is_echoed_or_generated() {
    let namespace = Namespace::new().await;
    let client = &namespace.client;
    let kept = client.send("GET", PATH, &[("X-Request-Id", "trace-7")], "").await;
    assert_eq!(kept.problem(404, "miss")["request_id"], "trace-7");
    let odd = client.send("GET", PATH, &[("X-Request-Id", "<script>")], "").await;

    // An id with unsafe characters is replaced by a generated one.
    assert_eq!(odd.header("x-request-id").len(), 16);
    assert_ne!(
        client.get("/livez").await.header("x-request-id"),
        client.get("/livez").await.header("x-request-id")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn common_mistakes_are_explained() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    let value = r#"{"value":1}"#;
    for (method, path, body, status, remedy) in [
        ("PUT", "/v1/kv/$ns/", value, 400, "X-Quorate-Key"),
        ("DELETE", "/v1/raw/$ns/", "", 400, "X-Quorate-Key"),
        ("PUT", "/v1/kv/foo", value, 405, "try /v1/kv/default/foo"),
        ("GET", "/v1/kv/foo", "", 404, "try /v1/kv/default/foo"),
        ("PUT", "/v1/raw/foo", value, 404, "try /v1/raw/default/foo"),
        ("PUT", PATH, r#"{"name":"Ann"}"#, 400, "`value` is missing"),
        ("PUT", PATH, r#"{"value":1,"ttl":1}"#, 400, "unknown field `ttl`; use `ttl_ms`"),
        ("PUT", "/v1/locks/$ns/l", r#"{"owner":"o","ttl":1}"#, 400, "`ttl_ms`"),
        ("PATCH", "/v1/kv/$ns/missing", r#"{"op":"incr"}"#, 404, "`init`"),
        ("POST", "/v1/batch", r#"{"operations":[{"op":"incr","key":"missing"}]}"#, 200, "`init`"),
        ("GET", "/v1/kv/typo/k", "", 404, "`quorate namespace set NAME`"),
        ("GET", "/v1/namespaces/typo", "", 404, "`quorate namespace set NAME`"),
        ("PUT", PATH, r#"{"value":1,"if_version":3}"#, 400, "If-Match"),
        ("DELETE", PATH, r#"{"if_version":3}"#, 400, "If-Match"),
        ("PATCH", PATH, r#"{"op":"incr","ttl_ms":1}"#, 400, "requires init"),
        ("PATCH", "/v1/namespaces/n", r#"{"keys_max":1,"keys_max":5}"#, 400, "duplicate field `keys_max`"),
        ("PATCH", "/v1/cluster/config", r#"{"memory-max":"1GiB","memory-max":null}"#, 400, "duplicate field"),
        ("PATCH", "/v1/namespaces/n", r#"{"bogus":null}"#, 400, "/v1/openapi.json lists the fields"),
        ("DELETE", "/v1/cluster/groups/1/voters/1", "", 409, "the last voter"),
    ] {
        let response = client.send(method, path, &[], body).await;
        assert_eq!(response.status, status, "{response:?}");
        assert!(String::from_utf8_lossy(&response.body).contains(remedy), "{response:?}");
    }
    let written = client.send("PUT", "/v1/kv/$ns/", &[("X-Quorate-Key", "")], value).await.json(201);
    assert_eq!(written["key"], "");
    cluster.stop().await;
}
