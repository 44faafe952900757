//! Pages of other sites, which reach a node through the browser of whoever looks at them.

use quorate_common::config::Config;

use crate::support::{Cluster, Guarded};

const PATH: &str = "/v1/kv/default/b";
/// What a form or a script of any page may have a browser send without asking first.
const SIMPLE: &str = r#"{"operations":[{"op":"set","key":"b","value":1}]}"#;
/// Changes of every kind.
const CHANGES: [(&str, &str); 7] = [
    ("POST", "/v1/batch"),
    ("DELETE", PATH),
    ("POST", "/v1/cluster/members"),
    ("POST", "/v1/cluster/groups/1/snapshot"),
    ("POST", "/v1/tokens"),
    ("PUT", "/v1/log"),
    ("PUT", "/v1/cluster/rebalance"),
];

#[tokio::test(flavor = "multi_thread")]
async fn a_page_of_another_site_changes_nothing() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    for site in ["cross-site", "same-site", "new-word"] {
        let headers = [("sec-fetch-site", site)];
        client.send("PUT", PATH, &headers, r#"{"value":1}"#).await.refused(403, "forbidden");
        client.send("POST", "/v1/cluster/groups/1/snapshot", &headers, "").await.refused(403, "forbidden");
        assert_eq!(client.send("GET", "/livez", &headers, "").await.status, 200);
    }
    for origin in ["http://evil.example", "https://127.0.0.1:1", "http://127.0.0.1", "null", ""] {
        for (method, path) in CHANGES {
            client.send(method, path, &[("origin", origin)], SIMPLE).await.refused(403, "forbidden");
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
async fn a_node_answers_to_its_own_names_only() {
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
        client.send("PUT", PATH, &headers, r#"{"value":1}"#).await.refused(421, "misdirected");
        // A probe may ask by any name.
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

/// A page by another name has no token: there is nothing to keep from it, and nobody has to list names.
#[tokio::test(flavor = "multi_thread")]
async fn where_tokens_are_asked_for_any_name_will_do() {
    let guarded = Guarded::single().await;
    let bearer = format!("Bearer {}", Guarded::root());
    let client = guarded.cluster.client(0);
    let host = ("host", "any.example");
    client.send("GET", PATH, &[host, ("authorization", &bearer)], "").await.problem(404, "miss");
    client.send("GET", PATH, &[host], "").await.problem(401, "unauthenticated");
    guarded.stop().await;
}
