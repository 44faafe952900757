//! Tests of the Rust client library against a cluster.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_client::{
    ChangeEvent, Client, EntryValue, HttpPeers, NearCache, NearCacheOptions, OriginError, OriginResult, Put,
    RemovalCause, WatchOptions,
};

use crate::support::{Cluster, Server, eventually};

fn client(cluster: &Cluster) -> Client {
    Client::connect([cluster.servers[0].http.to_string()]).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn client_reads_and_writes() {
    let cluster = Cluster::of(3).await;
    let client = client(&cluster);
    assert!(client.get("user/42").await.unwrap().is_none());
    let written = client.put("user/42", Put::new("Ann").expires_in(Duration::from_secs(60))).await.unwrap();
    assert!(written.created);
    let entry = client.get("user/42").await.unwrap().unwrap();
    assert_eq!((entry.value.text(), entry.version), (Some("Ann"), written.version));
    assert!(entry.expires_in.unwrap() <= Duration::from_secs(60));
    let newer = client.put("user/42", Put::new(vec![0xff]).if_version(written.version)).await.unwrap();
    let error = client.put("user/42", Put::new("Bob").if_version(written.version)).await.unwrap_err();
    assert!(error.is_version_mismatch(), "{error}");
    assert!(client.put("user/42", Put::new("Bob").if_absent()).await.unwrap_err().is_version_mismatch());
    let entry = client.get("user/42").await.unwrap().unwrap();
    assert_eq!((entry.value.bytes(), entry.version), (&b"\xff"[..], newer.version));
    assert_eq!((client.incr("hits", 2).await.unwrap(), client.incr("hits", 3).await.unwrap()), (2, 5));
    let elsewhere = client.namespace("1");
    assert!(elsewhere.get("hits").await.unwrap().is_none());
    assert!(client.delete("user/42").await.unwrap() && !client.delete("user/42").await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn read_through_loads_a_missing_key_once() {
    let cluster = Cluster::of(3).await;
    let loads = AtomicUsize::new(0);
    let read = |client: Client| {
        let loads = &loads;
        async move {
            let load = async || {
                loads.fetch_add(1, SeqCst);
                Ok::<_, String>(Put::new("Ann").expires_in(Duration::from_secs(60)))
            };
            client.get_or_load("user:42", load).await.unwrap()
        }
    };
    let readers = (0..50).map(|_| read(client(&cluster)));
    let is_ann = |value: &Option<EntryValue>| value.as_ref().is_some_and(|value| value.text() == Some("Ann"));
    assert!(join_all(readers).await.iter().all(is_ann));
    assert_eq!(loads.load(SeqCst), 1);
    // The value is refreshed before it expires, and kept if the refresh fails.
    let (client_of, minute) = (client(&cluster), Duration::from_secs(60));
    let newer = client_of.get_or_refresh("user:42", minute, async || Ok::<_, String>(Put::new("Bob"))).await;
    assert_eq!(newer.unwrap().unwrap().text(), Some("Bob"));
    client_of.put("user:42", Put::new("Ann").expires_in(minute)).await.unwrap();
    let kept = client_of.get_or_refresh("user:42", minute, async || Err::<Put, _>("no database")).await;
    assert!(is_ann(&kept.unwrap()));
    // Negative caching: a key that is missing at the origin is not loaded again until it is written.
    for _ in 0..2 {
        let load = async || {
            loads.fetch_add(1, SeqCst);
            Ok::<_, String>(OriginResult::Absent(minute))
        };
        assert!(client_of.get_or_load("user:44", load).await.unwrap().is_none());
    }
    assert_eq!(loads.into_inner(), 2);
    let failed = client(&cluster).get_or_load("user:43", async || Err::<Put, _>("no database")).await;
    assert!(matches!(failed, Err(OriginError::Load("no database"))), "{failed:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn fenced_write_fails_after_the_lock_changes_owner() {
    let cluster = Cluster::of(3).await;
    let (client, long) = (client(&cluster), Duration::from_secs(60));
    let first = client.acquire_lock("a job", "first", long, Duration::ZERO).await.unwrap().unwrap();
    assert!(client.acquire_lock("a job", "second", long, Duration::ZERO).await.unwrap().is_none());
    client.put("report", Put::new("1").fenced_by(&first)).await.unwrap();
    let (second, released) =
        tokio::join!(client.acquire_lock("a job", "second", long, long), client.release_lock(&first));
    assert!(released.unwrap() && second.unwrap().unwrap().fence > first.fence);
    let late = client.put("report", Put::new("2").fenced_by(&first)).await.unwrap_err();
    assert!(late.is_version_mismatch(), "{late}");
}

#[tokio::test(flavor = "multi_thread")]
async fn client_receives_the_change_feed() {
    let cluster = Cluster::of(3).await;
    let client = client(&cluster);
    let mut changes = client.changes(WatchOptions { prefix: "user:".into(), ..WatchOptions::default() });
    assert!(matches!(changes.next().await.unwrap(), ChangeEvent::Reset));
    for key in ["other", "user:1"] {
        client.put(key, "Ann").await.unwrap();
    }
    client.delete("user:1").await.unwrap();
    let mut events = Vec::new();
    while events.len() < 2 {
        match changes.next().await.unwrap() {
            ChangeEvent::Progress => {}
            event => events.push(event),
        }
    }
    assert!(matches!(&events[0], ChangeEvent::Put { key, .. } if key == "user:1"), "{events:?}");
    let gone = matches!(&events[1], ChangeEvent::Removed { key, cause: RemovalCause::Delete, .. } if key == "user:1");
    assert!(gone, "{events:?}");
    while changes.age().is_none() {
        changes.next().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn near_cache_sees_writes_of_other_clients() {
    let cluster = Cluster::of(3).await;
    let client = client(&cluster);
    let options = NearCacheOptions { max_age: Duration::from_secs(3600), ..NearCacheOptions::default() };
    let cache = NearCache::new(client.clone(), options);
    let version = async || cache.get("k").await.unwrap().entry.map(|entry| entry.version);
    for value in 0..3 {
        let written = client.put("k", value.to_string()).await.unwrap();
        let is_seen = async || (version().await == Some(written.version)).then_some(());
        eventually("the new value is seen", is_seen).await;
    }
    // The cached value is revalidated periodically.
    let age = async || cache.get("k").await.unwrap().age;
    eventually("the value is served from the near cache", async || {
        (age().await > Duration::from_millis(100)).then_some(())
    })
    .await;
    eventually("the cached value is revalidated", async || {
        (age().await < Duration::from_secs(3)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn near_cache_respects_max_age_without_a_leader() {
    let mut cluster = Cluster::of(3).await;
    let only = vec![format!("http://{}", cluster.servers[0].http)];
    let client = Client::from_parts(Arc::new(only), Arc::new(HttpPeers::new(None)));
    client.put("k", "old").await.unwrap();
    let options = NearCacheOptions { max_age: Duration::from_secs(2), ..NearCacheOptions::default() };
    let cache = NearCache::new(client, options);
    let is_cached = async || (cache.get("k").await.unwrap().age > Duration::from_millis(100)).then_some(());
    eventually("the value is served from the near cache", is_cached).await;
    // The remaining node still has the entry, but cannot know whether it is current.
    cluster.servers.drain(1..).for_each(Server::kill);
    let is_refused = async || cache.get("k").await.is_err().then_some(());
    eventually("a possibly stale value is not served", is_refused).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn near_cache_reads_its_own_writes() {
    let cluster = Cluster::of(3).await;
    let cache = NearCache::new(client(&cluster), NearCacheOptions::default());
    let version = async || cache.get("k").await.unwrap().entry.map(|entry| entry.version);
    for value in 0..20 {
        let written = cache.put("k", value.to_string()).await.unwrap();
        assert_eq!(version().await, Some(written.version));
    }
    cache.delete("k").await.unwrap();
    assert_eq!(version().await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_and_longest_keys_work_over_both_protocols() {
    let cluster = Cluster::of(3).await;
    let client = client(&cluster);
    let mut redis = crate::support::Redis::connect(cluster.servers[1].resp).await;
    let (longest, overlong) = ("%".repeat(65_536), "%".repeat(65_537));
    client.put("", "empty").await.unwrap();
    client.put(&longest, "longest").await.unwrap();
    assert_eq!(redis.call_args(&["MGET", "", &overlong, &longest]).await, r#"["empty", nil, "longest"]"#);
    assert_eq!(redis.call_args(&["RENAME", &longest, ""]).await, "+OK");
    assert_eq!(client.get("").await.unwrap().unwrap().value.text(), Some("longest"));
    assert!(client.get(&longest).await.unwrap().is_none());
    assert_eq!(
        redis.call_args(&["EVAL", "return redis.call('del', unpack(KEYS))", "2", "", &longest]).await,
        ":1"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn event_of_a_large_value_has_no_value_and_the_client_reads_it() {
    use http_body_util::BodyExt;

    let cluster = Cluster::single().await;
    let client = client(&cluster);
    let mut changes = client.changes(WatchOptions::default());
    assert!(matches!(changes.next().await.unwrap(), ChangeEvent::Reset));
    let request = quorate_client::ApiRequest::new(axum::http::Method::GET, "/v1/watch/default");
    let mut body = client.open(&request).await.unwrap();
    let text = "x".repeat(300_000);
    let version = client.put("large", text.as_str()).await.unwrap().version;
    let mut events = String::new();
    while !events.contains(r#""large":true}"#) {
        let data = body.frame().await.unwrap().unwrap().into_data().unwrap();
        events += std::str::from_utf8(&data).unwrap();
        assert!(events.len() < 10_000, "the event has the value");
    }
    assert!(events.contains(&format!(r#"{{"key":"large","version":{version},"#)), "{events}");
    loop {
        if let ChangeEvent::Put { entry, is_too_large, .. } = changes.next().await.unwrap() {
            assert!(!is_too_large && entry.unwrap().value.text() == Some(text.as_str()));
            break;
        }
    }
}
