//! Protection against CSRF and DNS rebinding.

use quorate_config::Config;

use crate::support::{AuthCluster, Cluster};

const PATH: &str = "/v1/kv/default/b";
/// A request body that any page can make a browser send without a CORS preflight.
const SIMPLE: &str = r#"{"operations":[{"op":"set","key":"b","value":1}]}"#;
/// A sample of write endpoints.
const CHANGES: [(&str, &str); 8] = [
    ("POST", "/v1/batch"),
    ("DELETE", PATH),
    ("POST", "/v1/cluster/nodes"),
    ("POST", "/v1/cluster/groups/1/snapshot"),
    ("POST", "/v1/tokens"),
    ("PATCH", "/v1/namespaces/default"),
    ("PUT", "/v1/log"),
    ("PUT", "/v1/cluster/rebalance"),
];

#[tokio::test(flavor = "multi_thread")]
async fn cross_site_writes_are_rejected() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    for site in ["cross-site", "same-site", "new-word"] {
        let headers = [("sec-fetch-site", site)];
        client.send("PUT", PATH, &headers, r#"{"value":1}"#).await.not_applied(403, "forbidden");
        client
            .send("POST", "/v1/cluster/groups/1/snapshot", &headers, "")
            .await
            .not_applied(403, "forbidden");
        assert_eq!(client.send("GET", "/livez", &headers, "").await.status, 200);

        // A read with `fill` takes a lease, so it counts as a write. `%66` is an encoded `f`.
        for query in ["fill=1s", "timeout=1s&%66ill=1s"] {
            client.send("GET", &format!("{PATH}?{query}"), &headers, "").await.problem(403, "forbidden");
        }
    }
    for origin in ["http://evil.example", "https://127.0.0.1:1", "http://127.0.0.1", "null", ""] {
        for (method, path) in CHANGES {
            client.send(method, path, &[("origin", origin)], SIMPLE).await.not_applied(403, "forbidden");
        }
    }
    client.get(PATH).await.problem(404, "miss");
    for site in ["same-origin", "none"] {
        let put = client.send("PUT", PATH, &[("sec-fetch-site", site)], r#"{"value":1}"#).await;
        assert!(matches!(put.status, 200 | 201), "{put:?}");
    }
    let own = format!("http://{}", cluster.servers[0].http);
    client.send("PUT", PATH, &[("origin", &own)], r#"{"value":1}"#).await.json(200);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_hostnames_are_rejected() {
    let configure = |config: &mut Config| {
        config.advertise_http = Some("node-1.example:7070".into());
        config.allowed_hosts = vec!["*.corp.example".into()];
    };
    let cluster = Cluster::single_with(configure).await;
    let client = cluster.client(0);
    for host in ["evil.example", "evil.example:7070", "127.0.0.1.evil.example"] {
        let headers = [("host", host)];
        for path in [PATH, "/v1/cluster", "/metrics", "/console"] {
            client.send("GET", path, &headers, "").await.problem(421, "misdirected");
        }
        client.send("PUT", PATH, &headers, r#"{"value":1}"#).await.not_applied(421, "misdirected");
        // Health probes may use any hostname.
        assert_eq!(client.send("GET", "/livez", &headers, "").await.status, 200);
        assert_eq!(client.send("GET", "/readyz", &headers, "").await.status, 200);
    }
    for host in ["10.1.2.3", "[::1]:7070", "localhost:7070", "node-1.example", "cache.corp.example:7070"] {
        client.send("GET", PATH, &[("host", host)], "").await.problem(404, "miss");
    }
    let bare = client.raw(b"GET /v1/cluster HTTP/1.0\r\n\r\n").await;
    assert!(bare.starts_with("HTTP/1.0 200"), "{bare}");
    cluster.stop().await;
}

/// A DNS rebinding attacker has no token, so hostnames need not be configured.
#[tokio::test(flavor = "multi_thread")]
async fn any_hostname_is_allowed_with_authentication() {
    let secured = AuthCluster::single().await;
    let bearer = format!("Bearer {}", AuthCluster::root());
    let client = secured.cluster.client(0);
    let host = ("host", "any.example");
    client.send("GET", PATH, &[host, ("authorization", &bearer)], "").await.problem(404, "miss");
    client.send("GET", PATH, &[host], "").await.problem(401, "unauthenticated");
    secured.stop().await;
}
