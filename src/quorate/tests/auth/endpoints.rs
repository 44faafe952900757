//! Calls every HTTP endpoint with no token, an invalid one, an insufficient one and a sufficient one.

use quorate_http::{RouteAccess, routes};

use super::report;
use crate::support::{AuthCluster, HttpResponse};

/// A well-formed token that does not exist.
const WRONG: &str = "qrt_0000000000000001_AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";
/// The key used in the example requests.
const KEY: &str = "user:1";

/// Returns an example path and body for a route pattern.
fn example(pattern: &str, method: &str) -> (String, &'static str) {
    let filled = pattern.replace("{ns}", "default").replace("{*key}", KEY).replace("{file}", "app.js");
    let filled = filled
        .replace("{name}", "{user:1}")
        .replace("{node}", "9")
        .replace("{group}", "7")
        .replace("{id}", "none");
    let body = match (pattern, method) {
        ("/v1/kv/{ns}", _) => return (filled + "?prefix=user:", ""),
        ("/v1/watch/{ns}", _) => return (filled + "?prefix=user:&for=1ms", ""),
        ("/v1/cluster/rebalance", "PUT") => r#"{"paused":true}"#,
        ("/v1/cluster/nodes/{node}", "PUT") => r#"{"drained":true}"#,
        ("/v1/cluster/slots", _) => r#"{"first":0,"last":0,"to":9}"#,
        ("/v1/cluster/groups", "POST") => r#"{"count":0}"#,
        ("/v1/log", "PUT") => r#"{"filter":"info"}"#,
        ("/v1/kv/{ns}/{*key}", "PUT") => r#"{"value":1}"#,
        ("/v1/locks/{ns}/{name}", "PUT") => r#"{"owner":"a","ttl_ms":1000}"#,
        ("/v1/locks/{ns}/{name}", "DELETE") => return (filled + "?owner=a", ""),
        ("/v1/kv/{ns}/{*key}", "PATCH") => r#"{"op":"incr"}"#,
        ("/v1/batch", _) => {
            r#"{"operations":[{"op":"get","key":"user:1"},{"op":"set","key":"user:1","value":1}]}"#
        }
        ("/v1/fills", _) => r#"{"operations":[{"op":"acquire","key":"user:1","ttl_ms":1}]}"#,
        ("/v1/invalidate", _) => r#"{"prefix":"user:"}"#,
        ("/v1/mirror/{ns}/states", _) => r#"{"keys":[{"key_b64":"YQ=="}]}"#,
        ("/v1/txn", _) => {
            r#"{"compare":[{"key":"user:1","present":true}],"then":[{"op":"get","key":"user:1"}],
                "else":[{"op":"set","key":"user:1","value":1}]}"#
        }
        ("/v1/redis", _) => r#"["GET","user:1"]"#,
        ("/v1/redis/pipeline" | "/v1/redis/multi-exec", _) => r#"[["GET","user:1"],["SET","user:1",1]]"#,
        _ => "",
    };
    (filled, body)
}

/// Returns a set of rules that allows a request, and individual rules that do not.
fn rules(access: RouteAccess, pattern: &str, method: &str) -> (&'static [&'static str], Vec<&'static str>) {
    let reads = matches!(method, "GET" | "HEAD");
    match access {
        RouteAccess::Open | RouteAccess::Health => (&["metrics"], Vec::new()),
        RouteAccess::Authenticated => (&["%R~user:* +get db=default"], Vec::new()),
        RouteAccess::Admin if pattern.ends_with("/functions") => {
            (&["admin ~* +@all"], vec!["~* +@all -@admin", "metrics"])
        }
        RouteAccess::Admin => (&["admin"], vec!["~* +@all -@admin", "metrics"]),
        RouteAccess::Metrics => (&["metrics"], vec!["~* +@all -@admin", "admin"]),
        RouteAccess::Commands => {
            (&["~user:* +@all -@admin db=default"], vec!["~other:* +@all -@admin db=default", "admin"])
        }
        RouteAccess::Keys if matches!(pattern, "/v1/batch" | "/v1/fills" | "/v1/txn") => {
            (&["~user:* +@all -@admin db=default"], vec!["~other:* +@all -@admin db=default", "admin"])
        }
        RouteAccess::Keys if pattern.starts_with("/v1/mirror") && (reads || pattern.ends_with("/states")) => {
            let wrong = vec![
                "%W~* +@all -@admin replicate",
                "~* +@all -@admin",
                "%R~user:* +@all -@admin db=default replicate",
                "admin",
            ];
            (&["%R~* +@all -@admin db=default replicate"], wrong)
        }
        RouteAccess::Keys if pattern.starts_with("/v1/mirror") || pattern.starts_with("/v1/import") => {
            let wrong = vec![
                "%R~* +@all -@admin replicate",
                "~* +@all -@admin",
                "%W~user:* +@all -@admin db=default replicate",
                "admin",
            ];
            (&["%W~* +@all -@admin db=default replicate"], wrong)
        }
        RouteAccess::Keys if pattern.starts_with("/v1/locks") && reads => (
            &["%R~lock:* +@all -@admin db=default"],
            vec!["%W~* +@all -@admin -lock.acquire", "%R~user:* +@all -@admin db=default", "admin"],
        ),
        RouteAccess::Keys if pattern.starts_with("/v1/locks") => (
            &["%W~lock:* +@all -@admin db=default"],
            vec!["%R~* +@all -@admin", "%W~user:* +@all -@admin db=default", "admin"],
        ),
        // No prefix covers the empty key.
        RouteAccess::Keys if pattern.ends_with('/') => (&["~* +@all -@admin"], vec!["admin", "metrics"]),
        RouteAccess::Keys if reads => (
            &["%R~user:* +@all -@admin db=default"],
            vec!["%W~* +@all -@admin", "%R~user:2* +@all -@admin db=default", "admin", "metrics"],
        ),
        // The result of an increment reveals the old value.
        RouteAccess::Keys if method == "PATCH" => {
            (&["~user:* +@all -@admin db=default"], vec!["%R~* +@all -@admin", "%W~* +@all -@admin", "admin"])
        }
        RouteAccess::Keys => (
            &["%W~user:* +@all -@admin db=default"],
            vec!["%R~* +@all -@admin", "%W~user:2* +@all -@admin db=default", "admin", "metrics"],
        ),
    }
}

/// Returns whether a response denies permission, for the whole request or for every operation of a batch or
/// pipeline.
fn is_forbidden(response: &HttpResponse) -> bool {
    let body: serde_json::Value = serde_json::from_slice(&response.body).unwrap_or_default();
    let each = body["results"].as_array().or(body.as_array());
    let refuses = |result: &serde_json::Value| {
        result["status"] == 403 || result["error"].as_str().is_some_and(|error| error.starts_with("NOPERM "))
    };
    response.status == 403 || each.is_some_and(|results| !results.is_empty() && results.iter().all(refuses))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn every_endpoint_requires_its_permission() {
    let secured = AuthCluster::single().await;
    let mut calls = [0; 4];
    let mut made = 0;
    for (route, pattern) in routes().iter().flat_map(|route| route.patterns().map(move |path| (route, path)))
    {
        let access = route.access();
        for method in route.methods() {
            let what = format!("{method} {pattern}");
            let (path, body) = example(pattern, method);
            let open = matches!(access, RouteAccess::Open | RouteAccess::Health);
            for (at, token) in [None, Some(WRONG)].into_iter().enumerate() {
                let status = secured.call(token, method, &path, body).await.status;
                // Repeated authentication failures may be rate-limited.
                let refused = status == 401 || at == 1 && status == 429;
                assert_eq!(refused, !open, "{what} {token:?}: {status}");
                calls[at] += 1;
            }
            let (right, wrong) = rules(access, pattern, method);
            for rule in wrong {
                made += 1;
                let (id, token) = secured.token(&format!("t{made}"), &[rule]).await;
                let response = secured.call(Some(&token), method, &path, body).await;
                assert!(is_forbidden(&response), "{what} with {rule}: {response:?}");
                secured.as_root("DELETE", &format!("/v1/tokens/{id}"), "").await.json(200);
                calls[2] += 1;
            }
            made += 1;
            let (_, token) = secured.token(&format!("t{made}"), right).await;
            for token in [token.as_str(), AuthCluster::root()] {
                let response = secured.call(Some(token), method, &path, body).await;
                assert!(
                    !matches!(response.status, 401 | 429) && !is_forbidden(&response),
                    "{what}: {response:?}"
                );
                calls[3] += 1;
            }
        }
    }
    let [none, wrong, other, right] = calls;
    report(&format!(
        "endpoints: {none} calls without a token, {wrong} with a wrong one, {other} with another scope, {right} allowed"
    ));
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn paths_and_methods_without_a_route_require_admin() {
    let secured = AuthCluster::single().await;
    let (_, token) = secured.token("app", &["~* +@all -@admin"]).await;
    let paths = ["/v1/new", "/livez/", "//livez", "/LIVEZ", "/v1/kv", "/v1/kv/", "/v1/batch/x"];
    for (method, path) in
        paths.map(|path| ("GET", path)).into_iter().chain([("PUT", "/v1/batch"), ("POST", "/livez")])
    {
        assert_eq!(secured.call(None, method, path, "").await.status, 401, "{method} {path}");
        assert_eq!(secured.call(Some(&token), method, path, "").await.status, 403, "{method} {path}");
    }
    secured.stop().await;
}
