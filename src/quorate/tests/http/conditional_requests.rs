//! Conditional requests with `If-Match` and `If-None-Match`.

use serde_json::json;

use crate::support::{Client, Cluster, Namespace};

const PATH: &str = "/v1/kv/$ns/c";

async fn put(client: &Client, name: &str, value: &str) -> crate::support::HttpResponse {
    client.send("PUT", PATH, &[(name, value)], r#"{"value":"x"}"#).await
}

#[tokio::test(flavor = "multi_thread")]
async fn create_only() {
    let namespace = Namespace::new().await;
    let client = &namespace.client;
    let created = put(client, "If-None-Match", "*").await;
    created.json(201);
    let refused = put(client, "If-None-Match", "*").await;
    let problem = refused.not_applied(412, "version-mismatch");
    assert_eq!(refused.header("etag"), created.header("etag"));
    assert_eq!(problem["current_version"], created.json(201)["version"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn put_with_if_match_requires_that_version() {
    let namespace = Namespace::new().await;
    let client = &namespace.client;
    put(client, "If-Match", "\"1\"").await.not_applied(412, "version-mismatch");
    put(client, "If-Match", "*").await.not_applied(412, "version-mismatch");
    client.get(PATH).await.problem(404, "miss");

    let first = client.put(PATH, r#"{"value":1}"#).await;
    put(client, "If-Match", first.header("etag")).await.json(200);
    let stale = put(client, "If-Match", first.header("etag")).await;
    stale.not_applied(412, "version-mismatch");
    assert_eq!(stale.header("etag"), client.get(PATH).await.header("etag"));
    put(client, "If-Match", "*").await.json(200);
}

#[tokio::test(flavor = "multi_thread")]
async fn patch_and_delete_with_if_match_require_that_version() {
    let namespace = Namespace::new().await;
    let client = &namespace.client;
    let tag = client.put(PATH, r#"{"value":1}"#).await.header("etag").to_owned();
    let wrong = [("If-Match", "\"9223372036854775807\"")];
    client.send("PATCH", PATH, &wrong, r#"{"op":"incr"}"#).await.not_applied(412, "version-mismatch");
    client.send("DELETE", PATH, &wrong, "").await.not_applied(412, "version-mismatch");
    let next = client.send("PATCH", PATH, &[("If-Match", tag.as_str())], r#"{"op":"incr"}"#).await;
    assert_eq!(next.json(200)["value"], 2);
    let right = [("If-Match", next.header("etag"))];
    assert_eq!(client.send("DELETE", PATH, &right, "").await.json(200)["deleted"], true);
    client.send("DELETE", "/v1/raw/$ns/c", &right, "").await.not_applied(412, "version-mismatch");
}

#[tokio::test(flavor = "multi_thread")]
async fn get_with_current_etag_is_304() {
    let namespace = Namespace::new().await;
    let client = &namespace.client;
    let tag = client.put(PATH, r#"{"value":1}"#).await.header("etag").to_owned();
    for path in [PATH, "/v1/raw/$ns/c"] {
        let same = client.send("GET", path, &[("If-None-Match", &format!("\"0\", {tag}"))], "").await;
        assert_eq!((same.status, same.header("etag"), same.body.len()), (304, tag.as_str(), 0));
        assert_eq!(client.send("GET", path, &[("If-None-Match", "\"0\"")], "").await.status, 200);
        // A proxy that compresses marks the tag as weak, or changes it.
        let weak = format!("W/{tag}");
        assert_eq!(client.send("GET", path, &[("If-None-Match", &weak)], "").await.status, 304);
        assert_eq!(client.send("GET", path, &[("If-None-Match", "\"1-gzip\"")], "").await.status, 200);
    }
    client.send("GET", "/v1/kv/$ns/none", &[("If-None-Match", "*")], "").await.problem(404, "miss");
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_conditions_change_nothing() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    for (name, value) in [("If-Match", "1"), ("If-None-Match", "\"1\"")] {
        put(client, name, value).await.not_applied(400, "bad-request");
    }
    // Well-formed tags that this server did not generate never match (RFC 9110, section 13.1.1: strong
    // comparison).
    for foreign in ["W/\"1\"", "\"a\""] {
        put(client, "If-Match", foreign).await.not_applied(412, "version-mismatch");
    }
    let both = [("If-Match", "\"1\""), ("If-None-Match", "*")];
    client.send("PUT", PATH, &both, r#"{"value":1}"#).await.not_applied(400, "bad-request");
    client.send("DELETE", PATH, &[("If-None-Match", "*")], "").await.not_applied(400, "bad-request");
    let read = client.send("GET", PATH, &[("If-None-Match", "1")], "").await;
    assert_eq!(read.problem(400, "bad-request").get("outcome"), None);
    client.get(PATH).await.problem(404, "miss");
    assert_eq!(client.get("/v1/cluster/groups/1").await.json(200)["keys"], json!(0));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_responses_with_an_etag_forbid_compression_by_proxies() {
    let namespace = Namespace::new().await;
    let client = &namespace.client;

    let created = client.put(PATH, r#"{"value":1}"#).await;
    let tagged = [
        client.send("GET", PATH, &[("If-None-Match", created.header("etag"))], "").await,
        created,
        client.get(PATH).await,
        client.get("/v1/raw/$ns/c").await,
        client.send("HEAD", PATH, &[], "").await,
        client.send("PATCH", PATH, &[], r#"{"op":"incr"}"#).await,
        put(client, "If-None-Match", "*").await,
        client.get("/console").await,
    ];
    for response in tagged {
        assert!(response.header("etag").starts_with('"'), "{response:?}");
        assert!(response.header("cache-control").ends_with(", no-transform"), "{response:?}");
    }

    assert_eq!(client.get("/v1/kv/$ns").await.header("cache-control"), "private, no-cache");
}

#[tokio::test(flavor = "multi_thread")]
async fn refusal_of_a_rewritten_etag_says_so() {
    let namespace = Namespace::new().await;
    let client = &namespace.client;
    let version = client.put(PATH, r#"{"value":1}"#).await.json(201)["version"].clone();

    let writes = [
        ("PUT", PATH, r#"{"value":2}"#),
        ("PUT", "/v1/raw/$ns/c?keep_tags=true", "2"),
        ("PATCH", PATH, r#"{"op":"incr"}"#),
        ("DELETE", PATH, ""),
    ];
    let tags = [
        (format!(r#"W/"{version}""#), true),
        (format!(r#""{version}-gzip""#), true),
        (format!(r#"W/"{version}-br", "{version}-zstd""#), true),
        (r#""999999999999""#.to_owned(), false),
        (format!(r#"W/"{version}", "999999999999""#), false),
    ];

    for (method, path, body) in writes {
        for (tag, is_rewritten) in &tags {
            let refused = client.send(method, path, &[("If-Match", tag)], body).await;
            let problem = refused.problem(412, "version-mismatch");

            let blames_proxy = problem["detail"].as_str().unwrap().contains("a proxy may have rewritten");
            assert_eq!(blames_proxy, *is_rewritten, "{method} {path} with {tag}: {problem}");
            assert_eq!(problem["current_version"], version);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn version_0_is_refused_with_the_condition_for_absence() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    let path = "/v1/kv/default/c";
    let assert_names = |problem: &serde_json::Value, condition: &str| {
        assert_eq!(problem["status"], 400, "{problem}");
        assert!(problem["detail"].as_str().unwrap().contains(condition), "{problem}");
    };

    for (method, path, body) in [
        ("PUT", path, r#"{"value":1}"#),
        ("PUT", "/v1/raw/default/c", "x"),
        ("PATCH", path, r#"{"op":"persist"}"#),
        ("DELETE", path, ""),
    ] {
        let refused = client.send(method, path, &[("If-Match", "\"0\"")], body).await;
        assert_names(&refused.not_applied(400, "bad-request"), "If-None-Match: *");

        let weak = client.send(method, path, &[("If-Match", "W/\"0\"")], body).await;
        weak.not_applied(412, "version-mismatch");
    }

    let set = json!({"op": "set", "key": "c", "value": 1, "if_version": 0});
    let batch = client.post("/v1/batch", &json!({"operations": [set]}).to_string()).await;
    assert_names(&batch.json(200)["results"][0], r#""if_absent":true"#);

    for (txn, condition) in [
        (json!({"then": [set]}), r#""if_absent":true"#),
        (json!({"compare": [{"key": "c", "version": 0}]}), r#""present":false"#),
    ] {
        let refused = client.post("/v1/txn", &txn.to_string()).await;
        assert_names(&refused.not_applied(400, "bad-request"), condition);
    }

    for command in [&["set", "c", "1"][..], &["del", "c"]] {
        let endpoint = format!("--endpoint=http://{}", cluster.servers[0].http);
        let mut cli = std::process::Command::new(env!("CARGO_BIN_EXE_quorate"));
        let output = cli.arg(endpoint).args(command).arg("--if-version=0").output().unwrap();
        assert_eq!(output.status.code(), Some(2), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("--if-absent"), "{output:?}");
    }

    client.get(path).await.problem(404, "miss");
    cluster.stop().await;
}
