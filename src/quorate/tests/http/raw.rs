//! The `/v1/raw` endpoint: values as bytes with a content type.

use serde_json::json;

use crate::support::Namespace;

const PATH: &str = "/v1/raw/$ns/r";
const JSON: &str = "/v1/kv/$ns/r";

#[tokio::test(flavor = "multi_thread")]
async fn bytes_and_content_type_round_trip() {
    let namespace = Namespace::new().await;
    let client = &namespace.client;
    let cases: [(Option<&str>, &[u8], &str); 9] = [
        (None, b"\x00\xff", "application/octet-stream"),
        (Some("application/octet-stream"), b"", "application/octet-stream"),
        (Some("application/x-www-form-urlencoded"), b"a=b", "application/octet-stream"),
        (Some("application/json"), b" {\"a\" : 1.10}\n", "application/json"),
        (Some("application/json"), b"\"a string\"", "application/json"),
        (Some("text/plain"), b"text", "text/plain; charset=utf-8"),
        (Some("Text/Plain; charset=UTF-8"), b"text", "text/plain; charset=utf-8"),
        (Some("text/plain"), b"\xff", "text/plain"),
        (Some("image/png; x=\"y\""), b"\x89PNG", "image/png; x=\"y\""),
    ];
    for (given, bytes, expected) in cases {
        let headers: Vec<_> = given.iter().map(|name| ("Content-Type", *name)).collect();
        let put = client.send("PUT", PATH, &headers, bytes.to_vec()).await;
        assert!([200, 201].contains(&put.status), "{put:?}");
        let get = client.get(PATH).await;
        assert_eq!((get.status, &get.body[..], get.header("content-type")), (200, bytes, expected));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn json_and_raw_endpoints_share_entries() {
    let namespace = Namespace::new().await;
    let client = &namespace.client;
    client.put(JSON, r#"{"value":"plain \"text\""}"#).await.json(201);
    let raw = client.get(PATH).await;
    assert_eq!(
        (&raw.body[..], raw.header("content-type")),
        (&b"plain \"text\""[..], "text/plain; charset=utf-8")
    );
    client.put(JSON, r#"{"value": {"a": [1, 2]}}"#).await.json(200);
    assert_eq!(client.get(PATH).await.body, r#"{"a":[1,2]}"#);
    client.send("PUT", PATH, &[("Content-Type", "application/json")], "[1.0]").await.json(200);
    assert_eq!(client.get(JSON).await.json(200)["value"].to_string(), "[1.0]");
    client.send("PUT", PATH, &[("Content-Type", "image/png")], "x").await.json(200);
    let typed = client.get(JSON).await.json(200);
    assert_eq!((typed["value"].as_str(), typed["content_type"].as_str()), (Some("x"), Some("image/png")));
    client.put(JSON, r#"{"value":"y","content_type":"image/png"}"#).await.json(200);
    let raw = client.get(PATH).await;
    assert_eq!((&raw.body[..], raw.header("content-type")), (&b"y"[..], "image/png"));
    assert_eq!(client.delete(PATH).await.json(200)["deleted"], true);
    client.get(JSON).await.problem(404, "miss");
}

#[tokio::test(flavor = "multi_thread")]
async fn raw_read_has_http_caching_headers() {
    let namespace = Namespace::new().await;
    let client = &namespace.client;
    let put = client.put(&format!("{PATH}?ttl=30s"), "x").await;
    assert_eq!(put.json(201)["expires_in_ms"], 30_000);
    let get = client.get(PATH).await;
    let left: u64 = get.header("cache-status").strip_prefix("quorate; hit; ttl=").unwrap().parse().unwrap();
    assert!(left <= 30);
    assert_eq!(get.header("etag"), put.header("etag"));
    assert_eq!(get.header("x-content-type-options"), "nosniff");
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_html_and_svg_are_sandboxed() {
    let namespace = Namespace::new().await;
    let client = &namespace.client;
    for (media_type, is_sandboxed) in [("text/html", true), ("image/svg+xml", true), ("text/plain", false)] {
        client.send("PUT", PATH, &[("Content-Type", media_type)], "<script>1</script>").await;
        let policy = client.get(PATH).await.headers.get("content-security-policy").cloned();
        assert_eq!(
            policy.is_some_and(|policy| policy == "sandbox; default-src 'none'"),
            is_sandboxed,
            "{media_type}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bodies_that_contradict_their_type_are_refused() {
    let namespace = Namespace::new().await;
    let client = &namespace.client;
    for body in ["", "{", "{}x"] {
        let reply = client.send("PUT", PATH, &[("Content-Type", "application/json")], body).await;
        reply.not_applied(422, "invalid-value");
    }

    // A content type may have 127 bytes.
    let long = format!("a/{}", "x".repeat(130));
    for media_type in ["nonsense", long.as_str()] {
        client.send("PUT", PATH, &[("Content-Type", media_type)], "x").await.not_applied(415, "media-type");
    }
    client.get(PATH).await.problem(404, "miss");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_response_may_be_shared_or_reused_without_validation() {
    let namespace = Namespace::new().await;
    let client = &namespace.client;
    let put = client.put(&format!("{PATH}?ttl=1h"), "x").await;
    let validated = client.send("GET", PATH, &[("If-None-Match", put.header("etag"))], "").await;
    assert_eq!(validated.status, 304);
    let mut responses = vec![put, validated];
    for path in [PATH, "/v1/kv/$ns/none", "/v1/kv/$ns", "/v1/cluster", "/readyz", "/metrics", "/none"] {
        responses.push(client.get(path).await);
    }
    for response in responses {
        assert!(response.header("cache-control").starts_with("private, no-cache"), "{response:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn json_responses_end_with_one_newline_but_raw_values_do_not() {
    let namespace = Namespace::new().await;
    let client = &namespace.client;
    for (method, path, body) in [
        ("PUT", JSON, r#"{"value":{"a":1}}"#),
        ("GET", JSON, ""),
        ("GET", "/v1/kv/$ns", ""),
        ("GET", "/v1/raw/$ns/missing", ""),
        ("GET", "/v1/nothing", ""),
        ("GET", "/v1/cluster", ""),
        ("GET", "/v1/openapi.json", ""),
        ("POST", "/v1/redis", r#"["PING"]"#),
    ] {
        let response = client.send(method, path, &[], body).await;
        assert!(response.body.ends_with(b"}\n"), "{path}: {response:?}");
        assert_eq!(response.header("content-length"), response.body.len().to_string(), "{path}");
    }
    assert_eq!(client.get(PATH).await.body, r#"{"a":1}"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn json_with_the_charset_utf_8_is_stored_as_json() {
    let namespace = Namespace::new().await;
    let client = &namespace.client;
    let text = r#"{"a": 1}"#;

    for media_type in [
        "application/json; charset=utf-8",
        "application/json;charset=UTF-8",
        "Application/JSON ;\tCharset=\"utf-8\"",
        "application/json; charset=utf8;",
        "application/json;",
    ] {
        let field = json!({"value": text, "content_type": media_type}).to_string();
        for (path, header, body) in [(PATH, media_type, text), (JSON, "application/json", field.as_str())] {
            client.send("PUT", path, &[("Content-Type", header)], body.to_owned()).await.json(201);
            assert_eq!(client.get(JSON).await.json(200)["value"], json!({"a": 1}), "{path} {media_type}");

            let raw = client.get(PATH).await;
            assert_eq!((&raw.body[..], raw.header("content-type")), (text.as_bytes(), "application/json"));
            client.delete(PATH).await.json(200);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn json_type_with_parameters_is_kept_if_json_cannot_stand_for_it() {
    let namespace = Namespace::new().await;
    let client = &namespace.client;
    let utf8 = "application/json; charset=utf-8";
    let cases: [(&str, &[u8]); 6] = [
        (utf8, b""),
        (utf8, b"{"),
        (utf8, b"[\"\xff\"]"),
        (utf8, b"\xef\xbb\xbf{}"),
        ("application/json; charset=iso-8859-1", b"{}"),
        ("application/json; charset=utf-8; version=2", b"{}"),
    ];
    for (media_type, bytes) in cases {
        client.send("PUT", PATH, &[("Content-Type", media_type)], bytes.to_vec()).await.json(201);
        let raw = client.get(PATH).await;
        assert_eq!((&raw.body[..], raw.header("content-type")), (bytes, media_type));
        client.delete(PATH).await.json(200);
    }
}
