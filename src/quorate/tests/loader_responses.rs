//! How the loader treats an origin's failures, its freshness headers and its encodings.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::extract::Path;
use axum::http::{HeaderMap, HeaderName, StatusCode};
use axum::routing::get;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::support::{Cluster, Redis, eventually};

/// A node whose default namespace loads from an origin.
///
/// A key tells the origin how to respond. It has the form `STATUS|HEADER:VALUE|…`, and other parts only make
/// it unique. The value is the request's `Accept-Encoding`.
struct Loading {
    cluster: Cluster,
    redis: Redis,
    /// The number of fetches of each key.
    fetches: Arc<Mutex<BTreeMap<String, usize>>>,
}

impl Loading {
    async fn start(settings: Value) -> Self {
        let fetches = Arc::new(Mutex::new(BTreeMap::new()));
        let counts = fetches.clone();
        let respond = move |Path(key): Path<String>, request: HeaderMap| async move {
            *counts.lock().unwrap().entry(key.clone()).or_default() += 1;

            let mut headers = HeaderMap::new();
            for (name, value) in key.split('|').filter_map(|part| part.split_once(':')) {
                headers.append(name.parse::<HeaderName>().unwrap(), value.parse().unwrap());
            }
            let accepted = request.get("accept-encoding").map_or("none", |value| value.to_str().unwrap());
            (key[..3].parse::<StatusCode>().unwrap(), headers, accepted.to_owned())
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/{{key}}", listener.local_addr().unwrap());
        tokio::spawn(async move { axum::serve(listener, Router::new().route("/{key}", get(respond))).await });

        let cluster = Cluster::single_with(|config| config.groups = 1).await;
        for settings in [json!({"loader": {"url": url}}), settings] {
            cluster.client(0).patch("/v1/namespaces/default", &settings.to_string()).await.json(200);
        }
        let has_loader = async || cluster.servers[0].node.read_through().has_loader(0).then_some(());
        eventually("the loader is active", has_loader).await;

        let redis = Redis::connect(cluster.servers[0].resp).await;
        Self { cluster, redis, fetches }
    }

    async fn get(&mut self, key: &str) -> String {
        self.redis.call_args(&["GET", key]).await
    }

    /// Reads a key, and returns its TTL in seconds, as `TTL` does.
    async fn loaded_ttl(&mut self, key: &str) -> i64 {
        let value = self.get(key).await;
        assert!(value.starts_with('"'), "{key}: {value}");
        self.redis.call_args(&["TTL", key]).await[1..].parse().unwrap()
    }

    fn fetches_of(&self, key: &str) -> usize {
        self.fetches.lock().unwrap().get(key).copied().unwrap_or(0)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_failing_key_does_not_stop_the_others() {
    let mut loading = Loading::start(json!({})).await;

    for key in ["403", "400", "301", "500", "429", "200|content-encoding:gzip"] {
        for _ in 0..40 {
            assert!(loading.get(key).await.starts_with("-ERR"), "{key}");
        }
        assert!(loading.fetches_of(key) < 20, "{key} does not back off");
        assert!(loading.get(&format!("200|after {}", &key[..3])).await.starts_with('"'), "{key}");

        assert_eq!(loading.redis.call_args(&["SET", key, "cached"]).await, "+OK");
        assert_eq!(loading.get(key).await, "\"cached\"");
    }
    loading.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_of_many_keys_do_not_open_the_circuit() {
    let mut loading = Loading::start(json!({})).await;

    for number in 0..20 {
        assert!(loading.get(&format!("403|{number}")).await.contains("403"));
    }

    assert!(loading.get("200").await.starts_with('"'));
    loading.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn freshness_follows_expires_age_and_vary() {
    let mut loading = Loading::start(json!({"default_ttl_ms": 9_000_000})).await;
    let dated = "200|date:Sun, 06 Nov 1994 08:00:00 GMT";

    // `TTL` replies with -2 for a key that was not stored.
    for (key, expected) in [
        (format!("{dated}|expires:Sun, 06 Nov 1994 09:00:00 GMT"), 3_000..=3_600),
        (format!("{dated}|expires:Sun, 06 Nov 1994 07:00:00 GMT"), -2..=-2),
        ("200|expires:0".to_owned(), -2..=-2),
        ("200|cache-control:max-age=6000|age:5000".to_owned(), 500..=1_000),
        ("200|cache-control:max-age=60|age:60".to_owned(), -2..=-2),
        ("200|cache-control:max-age=60|vary:*".to_owned(), -2..=-2),
        ("200|age:5000".to_owned(), 8_000..=9_000),
    ] {
        let ttl = loading.loaded_ttl(&key).await;
        assert!(expected.contains(&ttl), "{key}: {ttl}");
    }
    loading.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_identity_encoding_is_accepted() {
    let mut loading = Loading::start(json!({})).await;

    assert_eq!(loading.get("200|content-encoding:Identity").await, "\"identity\"");
    for encoding in ["gzip", "identity, br"] {
        let reply = loading.get(&format!("200|content-encoding:{encoding}")).await;
        assert!(reply.starts_with("-ERR") && reply.contains(encoding), "{reply}");
    }
    loading.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_value_is_not_refreshed_although_the_refresh_window_is_its_whole_life() {
    let mut loading = Loading::start(json!({"loader": {"refresh_ms": 600_000}})).await;
    let key = "200|cache-control:max-age=600";

    for _ in 0..50 {
        assert!(loading.get(key).await.starts_with('"'));
    }
    assert_eq!(loading.fetches_of(key), 1);
    loading.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn loaded_key_gets_a_ttl_if_it_could_not_be_evicted_without_one() {
    for (settings, expected) in [
        (json!({}), 3_000..=3_600),
        (json!({"eviction": "volatile-ttl", "ttl_max_ms": 9_000_000}), 8_000..=9_000),
        (json!({"eviction": "lru"}), -1..=-1),
        (json!({"eviction": "none"}), 3_000..=3_600),
        (json!({"eviction": "none", "default_ttl_ms": 9_000_000}), 8_000..=9_000),
        (json!({"eviction": "volatile-lru"}), 3_000..=3_600),
    ] {
        let mut loading = Loading::start(settings.clone()).await;
        let ttl = loading.loaded_ttl("200").await;
        assert!(expected.contains(&ttl), "{settings}: {ttl}");
        loading.cluster.stop().await;
    }
}
