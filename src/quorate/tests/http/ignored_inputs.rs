//! No route ignores a part of a request: a false condition or an unknown input changes nothing.

use quorate_http::{HttpRoute, RouteAccess, routes};
use serde_json::{Value, json};

use crate::support::{Client, Cluster, HttpResponse};

/// Conditions that are false for the key `k`, and headers that no route knows. The lock `job` is owned.
const HEADERS: &[&[(&str, &str)]] = &[
    &[("If-Match", "\"999999\"")],
    &[("If-None-Match", "*")],
    &[("If-Unmodified-Since", "Thu, 01 Jan 1970 00:00:00 GMT")],
    &[("If-Modified-Since", "Fri, 01 Jan 2100 00:00:00 GMT")],
    &[("If-Range", "\"999999\"")],
    &[("X-Quorate-Fence", "job=999999")],
    &[("X-Quorate-Fill", "999999")],
    &[("X-Quorate-Route", "unknown")],
    &[("X-Quorate-Key", "?")],
    &[("X-Quorate-Unknown", "1")],
    &[("Content-Range", "bytes 0-0/9")],
    &[("X-Quorate-Valid-Until-Ms", "1")],
    &[("Idempotency-Key", "")],
    &[("Idempotency-Key", "a"), ("Idempotency-Key", "b")],
];

#[derive(Debug, Clone)]
struct Example {
    method: &'static str,
    path: String,
    headers: Vec<(&'static str, &'static str)>,
    body: Value,
}

impl Example {
    /// Returns a request for a route. If the route writes keys, the request changes `k` or the lock `job`.
    fn of(pattern: &str, method: &'static str) -> Self {
        let segments = pattern.split('/').map(|segment| match segment {
            "{ns}" => "default",
            "{*key}" => "k",
            "{name}" => "job",
            other if other.starts_with('{') => "1",
            other => other,
        });
        let mut path = segments.collect::<Vec<_>>().join("/") + "?";
        if pattern.starts_with("/v1/locks") && method == "DELETE" {
            path += "owner=a";
        }
        let set = json!([{"op": "set", "key": "k", "value": 2}]);
        let body = match (pattern, method) {
            (_, "GET" | "HEAD" | "DELETE") => Value::Null,
            ("/v1/kv/{ns}/" | "/v1/kv/{ns}/{*key}", "PUT") => json!({"value": 2}),
            ("/v1/kv/{ns}/" | "/v1/kv/{ns}/{*key}", _) => json!({"op": "incr"}),
            ("/v1/locks/{ns}/{name}", _) => json!({"owner": "a", "ttl_ms": 600_000}),
            ("/v1/invalidate", _) => json!({"prefix": "k"}),
            ("/v1/batch", _) => json!({"operations": set}),
            ("/v1/fills", _) => json!({"operations": [{"op": "acquire", "key": "k", "ttl_ms": 1}]}),
            ("/v1/txn", _) => json!({"then": set, "else": set}),
            ("/v1/redis", _) => json!(["DEL", "k"]),
            ("/v1/redis/pipeline" | "/v1/redis/multi-exec", _) => json!([["DEL", "k"]]),
            _ => Value::Null,
        };

        // These routes take the key from a header. `aw==` is `k` in base64.
        let headers = if pattern.ends_with('/') { vec![("X-Quorate-Key", "aw==")] } else { Vec::new() };
        Self { method, path, headers, body }
    }

    async fn send(&self, client: &Client) -> HttpResponse {
        let body = if self.body.is_null() { String::new() } else { self.body.to_string() };
        client.send(self.method, &self.path, &self.headers, body).await
    }

    /// Returns the variants that must be refused, each with the words of which its error must contain one.
    /// The words prove that the request did not fail for another reason.
    fn variants(&self) -> Vec<(Self, Vec<&'static str>)> {
        let mut variants = Vec::new();
        for headers in HEADERS {
            let mut variant = self.clone();
            variant.headers.extend_from_slice(headers);
            variants.push((variant, vec![headers[0].0]));
        }
        for name in ["if_version", "dry_run"] {
            variants
                .push((Self { path: format!("{}&{name}=999999", self.path), ..self.clone() }, vec![name]));
            // The body of a raw `PUT` is the value.
            if self.path.starts_with("/v1/raw") && self.method == "PUT" {
                continue;
            }
            let mut body = if self.body.is_object() { self.body.clone() } else { json!({}) };
            body[name] = json!("999999");
            if name == "if_version" && self.body.is_object() {
                body[name] = json!(999_999);
            }
            let words = match self.path.split(['/', '?']).nth(2) {
                Some("redis") => vec!["array"],
                Some("import" | "mirror") => vec![name, "invalid", "format", "no body"],
                Some("backup") => vec![name, "no body", "missing field"],
                _ => vec![name, "no body"],
            };
            variants.push((Self { body, ..self.clone() }, words));
        }
        variants
    }
}

fn routes_and_patterns() -> impl Iterator<Item = (&'static HttpRoute, &'static str)> {
    routes().iter().flat_map(|route| route.patterns().map(move |pattern| (route, pattern)))
}

async fn create_keys(client: &Client) {
    assert!(client.put("/v1/kv/default/k", r#"{"value":1}"#).await.status < 300);
    client.put("/v1/locks/default/job", r#"{"owner":"a","ttl_ms":600000}"#).await.json(200);
}

/// Returns every key with its value and version.
async fn all_keys(client: &Client) -> Vec<Value> {
    let mut keys = Vec::new();
    let mut path = "/v1/kv/default".to_owned();
    loop {
        let page = client.get(&path).await.json(200);
        for entry in page["entries"].as_array().unwrap() {
            keys.push(json!([entry["key"], entry["value"], entry["version"].as_u64().unwrap()]));
        }
        let Some(cursor) = page["cursor"].as_str() else { return keys };
        path = format!("/v1/kv/default?cursor={cursor}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: many keys or requests"]
async fn false_conditions_and_unknown_inputs_change_nothing_on_any_route() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    create_keys(client).await;
    let before = all_keys(client).await;
    assert_eq!(before.len(), 2);
    let mut failures = Vec::new();
    let mut requests = 0;
    for (route, pattern) in routes_and_patterns() {
        for method in route.methods() {
            let is_read = matches!(method, "GET" | "HEAD");
            let mut example = Example::of(pattern, method);
            if pattern.starts_with("/v1/watch") {
                example.path += "for=1ms";
            }
            for (variant, words) in example.variants() {
                let response = variant.send(client).await;
                requests += 1;
                assert_eq!(all_keys(client).await, before, "{variant:?}");
                let text = String::from_utf8_lossy(&response.body).to_lowercase();
                let is_explained = words.iter().any(|word| text.contains(&word.to_lowercase()));
                let is_refused =
                    response.status == 412 || (matches!(response.status, 400 | 422) && is_explained);
                let is_safe = is_read || (is_refused && text.contains("not_applied"));
                if !is_safe {
                    failures.push(format!("{variant:?}: {} {text}", response.status));
                }
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    println!("{requests} requests to {} routes", routes().len());
    cluster.stop().await;
}

/// Also shows that the examples of the test above would change a key if an input were ignored.
#[tokio::test(flavor = "multi_thread")]
async fn headers_of_proxies_do_not_prevent_writes() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    for (route, pattern) in routes_and_patterns() {
        let is_binary = pattern.starts_with("/v1/import") || pattern.starts_with("/v1/mirror");
        let needs_token = pattern == "/v1/fills";
        if !matches!(route.access(), RouteAccess::Keys | RouteAccess::Commands) || is_binary || needs_token {
            continue;
        }
        for method in route.methods().filter(|method| !matches!(*method, "GET" | "HEAD")) {
            create_keys(client).await;
            let before = all_keys(client).await;
            let mut example = Example::of(pattern, method);
            example.headers.extend([("X-Forwarded-For", "192.0.2.1"), ("Via", "1.1 a"), ("Via", "1.1 b")]);
            example.send(client).await.json(200);
            assert_ne!(all_keys(client).await, before, "{example:?}");
        }
    }
    client.post("/v1/cluster/groups/1/snapshot", "{}").await.json(200);
    assert_eq!(client.get("/livez?probe=1").await.status, 200);
    cluster.stop().await;
}
