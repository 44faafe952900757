//! Tests of the Rust client library against a cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_client::{
    Cache, ChangeEvent, Client, HttpPeers, LoadError, LockError, NearCache, NearCacheOptions, Put,
    RemovalCause, WatchOptions,
};

use crate::support::{Cluster, Redis, default_request_timeout, eventually};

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
async fn cache_loads_a_missing_key_once() {
    let cluster = Cluster::of(3).await;
    let minute = Duration::from_secs(60);
    let loads = AtomicUsize::new(0);
    let caches = [(); 5].map(|()| Cache::new(client(&cluster)).ttl(minute).tags(["users"]));
    let load = async |value: Result<Option<u32>, &'static str>| {
        loads.fetch_add(1, SeqCst);
        value
    };
    let readers = (0..50).map(|reader| caches[reader % 5].get_or_load("user:42", || load(Ok(Some(1)))));
    assert!(join_all(readers).await.into_iter().all(|value| value.unwrap() == Some(1)));
    assert_eq!(loads.swap(0, SeqCst), 1);
    // The value is refreshed before it expires, and kept if the refresh fails.
    let cache = &caches[0];
    let refreshing = caches[0].refresh(minute);
    assert_eq!(refreshing.get_or_load("user:42", || load(Ok(Some(2)))).await.unwrap(), Some(2));
    assert_eq!(refreshing.get_or_load("user:42", || load(Err("no database"))).await.unwrap(), Some(2));
    // A key that is missing at the origin is not loaded again until its tag is invalidated.
    assert_eq!(cache.get_or_load("user:44", || load(Ok(None))).await.unwrap(), None);
    assert_eq!(cache.get_or_load("user:44", || load(Ok(Some(3)))).await.unwrap(), None);
    client(&cluster).invalidate_tags(["users"]).await.unwrap();
    assert_eq!(cache.get_or_load("user:44", || load(Ok(Some(3)))).await.unwrap(), Some(3));
    let load_many = async |keys: Vec<String>| {
        assert_eq!(keys.len(), 2);
        Ok::<_, String>(BTreeMap::from([("user:42".to_owned(), 4)]))
    };
    let found =
        cache.get_or_load_many(["user:42", "user:44", "user:45", "user:42"], load_many).await.unwrap();
    assert_eq!(found.into_values().collect::<Vec<u32>>(), [4, 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn full_cache_serves_its_hits_and_returns_loaded_values_unstored() {
    let cluster = Cluster::single_with(|config| config.groups = 1).await;
    let client = client(&cluster);
    client.put("hit", Put::json(&1).unwrap()).await.unwrap();
    cluster.client(0).patch("/v1/namespaces/default", r#"{"keys_max":1}"#).await.json(200);
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    let load = async || Ok::<_, String>(Some(2));

    // The namespace is full in the first round, and the node in the second.
    for fill in ["PING", "CONFIG SET maxmemory 1"] {
        assert!(redis.call(fill).await.starts_with('+'));
        for cache in [Cache::new(client.clone()), Cache::new(client.clone()).fail_open(true)] {
            for _ in 0..5 {
                assert_eq!(cache.get_or_load("miss", load).await.unwrap(), Some(2));
            }
            assert_eq!(cache.get_or_load("hit", load).await.unwrap(), Some(1));
            assert!(client.get("miss").await.unwrap().is_none());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_and_cancelled_loads_release_their_leases() {
    let cluster = Cluster::of(1).await;
    // The wait is shorter than the lease, so a lease that is not released fails the next call.
    let cache = Cache::new(client(&cluster)).lease(Duration::from_secs(60)).wait(Duration::from_secs(30));
    let failed = cache.get_or_load("k", async || Err::<Option<u32>, _>("no database")).await;
    assert!(matches!(failed, Err(LoadError::Load("no database"))), "{failed:?}");
    let (started, has_started) = tokio::sync::oneshot::channel();
    let hang = async || {
        started.send(()).unwrap();
        std::future::pending::<Result<Option<u32>, String>>().await
    };
    tokio::select! {
        loaded = cache.get_or_load("k", hang) => panic!("{loaded:?}"),
        _ = has_started => {}
    }
    assert_eq!(cache.get_or_load("k", async || Ok::<_, String>(Some(1))).await.unwrap(), Some(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_guard_keeps_the_ttl_of_a_key_and_reports_its_loss() {
    let cluster = Cluster::of(1).await;
    let client = client(&cluster);
    let minute = Duration::from_secs(60);

    // Dropping the guard must release the lock, or the next call would time out before the TTL ends.
    drop(client.lock("job", 10 * minute, Duration::ZERO).await.unwrap());
    let guard = client.lock("job", minute, minute).await.unwrap();
    assert!(matches!(client.lock("job", minute, Duration::ZERO).await, Err(LockError::Timeout { .. })));
    guard.put("report", Put::new("1").expires_in(minute)).await.unwrap();
    guard.put("report", "2").await.unwrap();
    assert!(client.get("report").await.unwrap().unwrap().expires_in.is_some());
    assert!(matches!(guard.put("report", Put::new("3").if_absent()).await, Err(LockError::Client(_))));

    // The lock is stored in this key, so deleting it takes the lock from its owner.
    client.delete("lock:job").await.unwrap();
    assert!(matches!(guard.put("report", "4").await, Err(LockError::Lost(_))));
    assert!(matches!(guard.release().await, Err(LockError::Lost(_))));
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_guard_reports_a_ttl_above_the_maximum() {
    let cluster = Cluster::of(1).await;
    let client = client(&cluster);
    let ttl = Duration::from_secs(6);
    let guard = client.lock("job", ttl, Duration::ZERO).await.unwrap();
    cluster.client(0).patch("/v1/namespaces/default", r#"{"ttl_max_ms":1000}"#).await.json(200);

    let refused = client.lock("other", ttl, 10 * ttl).await.unwrap_err();
    assert!(refused.to_string().contains("maximum TTL of 1000 ms"), "{refused}");

    // The first renewal is refused, and the lock stays with its owner while the work stops.
    guard.lost().await;
    assert!(client.acquire_lock("job", "rival", ttl / 6, Duration::ZERO).await.unwrap().is_none());
    let refused = guard.release().await.unwrap_err();
    assert!(refused.to_string().contains("maximum TTL of 1000 ms"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn fenced_write_fails_after_the_lock_changes_owner() {
    let cluster = Cluster::of(3).await;
    let client = client(&cluster);
    let long = Duration::from_secs(60);
    let first = client.acquire_lock("a job", "first", long, Duration::ZERO).await.unwrap().unwrap();
    assert!(client.acquire_lock("a job", "second", long, Duration::ZERO).await.unwrap().is_none());
    client.put("report", Put::new("1").fenced_by(&first)).await.unwrap();
    let (second, released) =
        tokio::join!(client.acquire_lock("a job", "second", long, long), client.release_lock(&first));
    assert!(released.unwrap() && second.unwrap().unwrap().fence > first.fence);
    let late = client.put("report", Put::new("2").fenced_by(&first)).await.unwrap_err();
    assert!(late.is_stale_fence(), "{late}");
}

#[tokio::test(flavor = "multi_thread")]
async fn client_receives_the_change_feed() {
    let cluster = Cluster::of(3).await;
    let client = client(&cluster);
    let mut changes = client.changes(WatchOptions::with_prefix("user:"));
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

    // The stream has an age only once it has caught up, so the test ends only if that happens.
    while changes.age().is_none() {
        changes.next().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn near_cache_sees_writes_of_other_clients() {
    let cluster = Cluster::of(3).await;
    let client = client(&cluster);
    let mut options = NearCacheOptions::default();
    options.max_age = Duration::from_secs(3600);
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
#[ignore = "slow: over a second of CPU time"]
async fn near_cache_respects_max_age_without_a_leader() {
    let mut cluster = Cluster::of_with(3, default_request_timeout).await;
    let only = vec![format!("http://{}", cluster.servers[0].http)];
    let client = Client::from_parts(only, Arc::new(HttpPeers::new(None)));
    client.put("k", "old").await.unwrap();
    let mut options = NearCacheOptions::default();
    options.max_age = Duration::from_secs(2);
    let cache = NearCache::new(client, options);
    let is_cached = async || (cache.get("k").await.unwrap().age > Duration::from_millis(100)).then_some(());
    eventually("the value is served from the near cache", is_cached).await;
    // The remaining node still has the entry, but cannot know whether it is current.
    for server in cluster.servers.drain(1..) {
        server.kill();
    }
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

    // A key may have 65,536 bytes.
    let longest = "%".repeat(65_536);
    let overlong = "%".repeat(65_537);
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

    // An event leaves out a value above 256 KiB. `body` shows the events as the server sends them.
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
