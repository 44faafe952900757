//! Authentication and token management over HTTP.

use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::secret_of;
use crate::support::{AuthCluster, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn denial_reports_the_cause_and_not_applied() {
    let secured = AuthCluster::single().await;
    let missing = secured.call(None, "PUT", "/v1/kv/default/a", r#"{"value":1}"#).await;
    missing.not_applied(401, "unauthenticated");
    assert_eq!(missing.header("www-authenticate"), "Bearer realm=\"quorate\"");
    let (_, token) = secured.token("reader", &["%R~* +@all -@admin db=default"]).await;
    let other = secured.call(Some(&token), "PUT", "/v1/kv/default/a", r#"{"value":1}"#).await;
    other.not_applied(403, "forbidden");
    assert!(other.header("www-authenticate").contains("insufficient_scope"));
    secured.call(Some(&token), "GET", "/v1/kv/default/a", "").await.problem(404, "miss");
    secured.call(None, "GET", "/v1/nothing", "").await.problem(401, "unauthenticated");
    secured.call(Some(&token), "GET", "/v1/nothing", "").await.problem(403, "forbidden");
    secured.as_root("GET", "/v1/nothing", "").await.problem(404, "not-found");
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn denial_names_the_namespace() {
    let secured = AuthCluster::single().await;
    secured.as_root("PUT", "/v1/namespaces/sessions", "{}").await.json(200);
    let (_, token) = secured.token("app", &["~* +@all -@admin db=default"]).await;
    for (method, path, body) in [
        ("GET", "/v1/kv/sessions/a", ""),
        ("PUT", "/v1/raw/sessions/a", "1"),
        ("GET", "/v1/kv/sessions", ""),
        ("GET", "/v1/watch/sessions", ""),
        ("PUT", "/v1/locks/sessions/a", r#"{"owner":"o","ttl_ms":1000}"#),
        ("POST", "/v1/invalidate", r#"{"ns":"sessions","prefix":"a"}"#),
        ("POST", "/v1/txn", r#"{"compare":[{"ns":"sessions","key":"a","version":1}]}"#),
        ("POST", "/v1/txn", r#"{"then":[{"op":"delete","ns":"sessions","key":"a"}]}"#),
    ] {
        let problem = secured.call(Some(&token), method, path, body).await.problem(403, "forbidden");
        assert!(problem["detail"].as_str().unwrap().contains(r#"namespace "sessions""#), "{path}: {problem}");
    }
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn right_to_acquire_a_lock_includes_fencing_with_it_and_inspecting_it() {
    let secured = AuthCluster::single().await;
    secured.as_root("PUT", "/v1/namespaces/locks", "{}").await.json(200);
    let rules = ["~* +@all -@admin db=default", "(~lock:shop:* +lock.acquire +lock.release db=locks)"];
    let (_, token) = secured.token("shop", &rules).await;
    let authorization = format!("Bearer {token}");

    for (name, write_status, read_status) in [("shop:a", 201, 200), ("other", 403, 403)] {
        let path = format!("/v1/locks/locks/{name}");
        let lock = secured.as_root("PUT", &path, r#"{"owner":"a","ttl_ms":600000}"#).await.json(200);
        let fence = format!("{name}={}", lock["fence"]);
        let headers = [
            ("Authorization", authorization.as_str()),
            ("X-Quorate-Fence", &fence),
            ("X-Quorate-Fence-Namespace", "locks"),
        ];

        let written =
            secured.cluster.client(0).send("PUT", "/v1/kv/default/a", &headers, r#"{"value":1}"#).await;
        assert_eq!(written.status, write_status, "{name}");
        assert_eq!(secured.call(Some(&token), "GET", &path, "").await.status, read_status, "{name}");
    }
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn denial_does_not_wait_for_the_body() {
    let secured = AuthCluster::single().await;
    let (_, token) = secured.token("reader", &["%R~* +@all -@admin db=default"]).await;
    // The body is announced and never comes.
    for (authorization, status) in [(String::new(), 401), (format!("Authorization: Bearer {token}\r\n"), 403)]
    {
        let head = format!(
            "PUT /v1/kv/default/a HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nExpect: 100-continue\r\n{authorization}\
             Content-Length: 100\r\n\r\n"
        );
        let reply = secured.cluster.client(0).raw(head.as_bytes()).await;
        assert!(reply.starts_with(&format!("HTTP/1.1 {status} ")), "{reply}");
    }
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scan_requires_a_permitted_prefix() {
    let secured = AuthCluster::single().await;
    let (_, token) = secured.token("users", &["~user:* +@all -@admin db=default"]).await;
    secured.call(Some(&token), "PUT", "/v1/kv/default/user:1", r#"{"value":1}"#).await.json(201);
    secured.as_root("PUT", "/v1/kv/default/other", r#"{"value":1}"#).await.json(201);
    for prefix in ["user:", "user:1"] {
        let page = secured.call(Some(&token), "GET", &format!("/v1/kv/default?prefix={prefix}"), "").await;
        assert_eq!(page.json(200)["entries"].as_array().unwrap().len(), 1);
    }
    for query in ["", "?prefix=", "?prefix=user", "?prefix=other", "?prefix=User:"] {
        let path = format!("/v1/kv/default{query}");
        secured.call(Some(&token), "GET", &path, "").await.problem(403, "forbidden");
    }
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn batch_is_authorised_per_operation_and_transaction_as_a_whole() {
    let secured = AuthCluster::single().await;
    let (_, token) =
        secured.token("t", &["%R~* +@all -@admin db=default", "%W~a* +@all -@admin db=default"]).await;
    let operations = json!({"operations": [
        {"op": "set", "key": "a", "value": 1}, {"op": "set", "key": "b", "value": 1}, {"op": "get", "key": "b"},
    ]});
    let results = secured.call(Some(&token), "POST", "/v1/batch", &operations.to_string()).await.json(200);
    let status = |at: usize| results["results"][at]["status"].as_u64();
    assert_eq!((status(0), status(1), status(2)), (Some(201), Some(403), Some(404)), "{results}");
    assert_eq!(results["results"][1]["outcome"], "not_applied");

    // The branch that is not taken counts as well.
    let txn = json!({
        "compare": [{"key": "{a}", "present": false}],
        "then": [{"op": "set", "key": "a{a}", "value": 1}], "else": [{"op": "delete", "key": "b{a}"}],
    });
    secured.call(Some(&token), "POST", "/v1/txn", &txn.to_string()).await.not_applied(403, "forbidden");
    secured.as_root("GET", "/v1/kv/default/a%7Ba%7D", "").await.problem(404, "miss");

    // Comparisons require read permission.
    let (_, writer) = secured.token("w", &["%W~* +@all -@admin db=default"]).await;
    for (compare, status) in [(json!([]), 200), (json!([{"key": "a", "present": true}]), 403)] {
        let txn = json!({"compare": compare, "then": [{"op": "set", "key": "a", "value": 2}]}).to_string();
        assert_eq!(secured.call(Some(&writer), "POST", "/v1/txn", &txn).await.status, status, "{compare}");
    }
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn health_is_public_but_details_require_a_token() {
    let secured = AuthCluster::single().await;
    assert_eq!(secured.call(None, "GET", "/livez", "").await.status, 200);
    assert_eq!(secured.call(None, "GET", "/readyz", "").await.status, 200);
    assert_eq!(secured.call(Some("wrong"), "GET", "/readyz", "").await.status, 200);
    secured.call(None, "GET", "/readyz?verbose", "").await.problem(401, "unauthenticated");
    let (_, token) = secured.token("reader", &["%R~* +@all -@admin db=default"]).await;
    secured.call(Some(&token), "GET", "/readyz?verbose", "").await.problem(403, "forbidden");
    for rule in ["admin", "metrics"] {
        let (_, token) = secured.token(rule, &[rule]).await;
        secured.call(Some(&token), "GET", "/readyz?verbose", "").await.json(200);
    }
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_logins_are_rate_limited_but_valid_tokens_are_not() {
    let secured = AuthCluster::single().await;
    let limited = eventually("failed logins are rate-limited", async || {
        let guess = quorate_runtime::random::bits64().to_string();
        let reply = secured.call(Some(&guess), "GET", "/v1/kv/default/a", "").await;
        (reply.status == 429).then_some(reply)
    })
    .await;
    limited.problem(429, "rate-limited");
    assert!((1..=10).contains(&limited.header("retry-after").parse::<u32>().unwrap()));
    secured.as_root("GET", "/v1/kv/default/a", "").await.problem(404, "miss");
    secured.call(None, "GET", "/v1/kv/default/a", "").await.problem(401, "unauthenticated");
    let metrics = secured.as_root("GET", "/metrics", "").await;
    let text = std::str::from_utf8(&metrics.body).unwrap();
    let value = |result: &str| {
        let name = format!("quorate_auth_decisions_total{{protocol=\"http\",result=\"{result}\"}} ");
        text.lines().find_map(|line| line.strip_prefix(&name)).and_then(|n| n.parse::<u64>().ok()).unwrap()
    };
    assert!(value("invalid") >= quorate_auth::limits::AUTH_FAILURES_MAX && value("limited") >= 1, "{text}");
    assert_eq!((value("missing"), value("allowed") >= 1), (1, true), "{text}");
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_token_requests_are_rejected() {
    let secured = AuthCluster::single().await;
    for body in ["", "{}", r#"{"name":"a"}"#, r#"{"name":"a","allow":["admin"],"secret":"x"}"#] {
        secured.as_root("POST", "/v1/tokens", body).await.not_applied(400, "bad-request");
    }

    // The last request has too many rules: a user may have 1024, including its secret.
    let bad = [
        json!({"name": "a b", "allow": ["admin"]}),
        json!({"name": "a", "allow": ["admin nopass"]}),
        json!({"name": "a", "allow": []}),
        json!({"name": "a", "allow": ["read"]}),
        json!({"name": "a", "allow": ["%R~* +@all -@admin db=nowhere"]}),
        json!({"name": "a", "allow": ["admin"], "expires_in_ms": 0}),
        json!({"name": "a", "allow": (0..1024).map(|number| format!("~{number}")).collect::<Vec<_>>()}),
    ];
    for body in bad {
        secured.as_root("POST", "/v1/tokens", &body.to_string()).await.not_applied(422, "invalid-value");
    }
    secured.token("a", &["admin"]).await;
    let again = json!({"name": "a", "allow": ["admin"]}).to_string();
    secured.as_root("POST", "/v1/tokens", &again).await.not_applied(409, "conflict");
    secured.as_root("DELETE", "/v1/tokens/none", "").await.not_applied(404, "unknown-token");
    secured.as_root("GET", "/v1/tokens/none", "").await.problem(404, "unknown-token");
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secret_is_shown_once() {
    let secured = AuthCluster::single().await;
    let (id, token) = secured.token("app", &["%R~a?b* -@all +get db=default", "metrics"]).await;
    let secret = secret_of(&token);
    let list = secured.as_root("GET", "/v1/tokens", "").await.json(200);
    let one = secured.as_root("GET", &format!("/v1/tokens/{id}"), "").await.json(200);
    assert_eq!(list["tokens"], json!([one]));
    assert_eq!(one["allow"], json!(["%R~a?b* resetchannels db=default -@all +get", "metrics"]));
    assert_eq!((&one["name"], &one["expires_ms"]), (&json!("app"), &json!(null)));
    assert!(one.get("token").is_none() && !list.to_string().contains(secret), "{list}");
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn token_gains_no_access_when_a_namespace_is_deleted() {
    let secured = AuthCluster::single().await;
    secured.as_root("PATCH", "/v1/namespaces/jobs", r#"{"db":3}"#).await.json(200);
    secured.as_root("PATCH", "/v1/namespaces/pages", "{}").await.json(200);

    // The token names `jobs`, which is database 3, and `pages`, which is database 1024. Database 3 would
    // stay usable after a deletion, so that is refused. A new `pages` gets another number.
    let (_, token) = secured.token("app", &["%R~* +get db=jobs,pages,1024"]).await;
    secured.as_root("DELETE", "/v1/namespaces/jobs", "").await.not_applied(409, "conflict");
    secured.as_root("DELETE", "/v1/namespaces/pages", "").await.json(200);
    secured.as_root("PATCH", "/v1/namespaces/pages", "{}").await.json(200);
    secured.call(Some(&token), "GET", "/v1/kv/pages/a", "").await.problem(403, "forbidden");
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_names_a_tag_only_to_a_user_that_may_read_all_keys() {
    let secured = AuthCluster::single().await;
    let (_, narrow) = secured.token("narrow", &["~user:* +@all -@admin db=default"]).await;
    let (_, mixed) = secured.token("mixed", &["~user:* +@all -@admin db=default (~* +ttl)"]).await;
    let (_, wide) = secured.token("wide", &["~* +@all -@admin db=default"]).await;

    // They watch the same keys, so the node could encode an event once for all.
    let mut watches = Vec::new();
    for (token, tag) in [(narrow, r#""tag":"""#), (mixed, r#""tag":"""#), (wide, r#""tag":"secret""#)] {
        let mut stream = TcpStream::connect(secured.cluster.servers[0].http).await.unwrap();
        let request = format!(
            "GET /v1/watch/default?prefix=user:&values=false&for=20s HTTP/1.0\r\nauthorization: Bearer {token}\r\n\r\n"
        );
        stream.write_all(request.as_bytes()).await.unwrap();

        let mut lines = BufReader::new(stream).lines();
        assert!(lines.next_line().await.unwrap().unwrap().contains("200"));
        watches.push((lines, tag));
    }

    secured.as_root("POST", "/v1/invalidate", r#"{"ns":"default","tags":["secret"]}"#).await.json(200);
    for (mut lines, tag) in watches {
        let mut line = String::new();
        while !line.contains(r#""tag":"#) {
            line = lines.next_line().await.unwrap().expect("the invalidation is reported");
        }
        assert!(line.contains(tag), "{line}");
    }
    secured.stop().await;
}
