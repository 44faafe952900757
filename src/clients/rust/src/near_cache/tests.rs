use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use hyper::{Method, Request, Response};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};

use super::*;
use crate::{PeerClient, PeerError, ResponseBody};

const SECOND: u64 = 1_000_000_000;

/// Returns a cache with a maximum age of 2 s, which has followed the changes since second 10.
fn shared() -> NearShared {
    let shared =
        NearShared::new(NearCacheOptions { max_age: Duration::from_secs(2), ..NearCacheOptions::default() });
    shared.followed_from_ns.store(10 * SECOND, Release);
    shared
}

/// Returns a cached miss that was read at this second.
fn read_at(second: u64) -> NearEntry {
    NearEntry { found: None, read_ns: second * SECOND, expires_ns: u64::MAX }
}

#[test]
fn entry_is_served_only_within_max_age() {
    let shared = shared();

    // `known` is the second up to which the watch has confirmed that no change is missing. The age counts
    // from then, or from the read if that was later.
    let age = |cached: &NearEntry, known: u64, now: u64| {
        shared.check(cached, known * SECOND, now * SECOND).map(|age| age.as_secs())
    };
    let cached = read_at(20);
    assert_eq!((age(&cached, 0, 22), age(&cached, 0, 23)), (Some(2), None), "nothing was confirmed");
    assert_eq!((age(&cached, 98, 99), age(&cached, 98, 101)), (Some(1), None));
    assert_eq!(age(&read_at(9), 98, 99), None, "it was read before changes were followed");
    let ends = NearEntry { expires_ns: 99 * SECOND, ..cached };
    assert_eq!((age(&ends, 98, 98), age(&ends, 98, 99)), (Some(0), None), "the entry has expired");
}

/// A fake node with a map of keys. The test decides which events its watchers receive.
#[derive(Debug, Default)]
struct TestNode {
    keys: Mutex<BTreeMap<String, u64>>,
    reads: Mutex<u64>,
    /// Allows the next read to respond.
    release_read: Notify,
    watchers: Mutex<Vec<mpsc::UnboundedSender<Bytes>>>,
    watched: Notify,
}

impl TestNode {
    fn send_event(&self, event: &str, data: &str) {
        let text = Bytes::from(format!("event: {event}\nid: x\ndata: {data}\n\n"));
        for watcher in self.watchers.lock().iter() {
            let _ = watcher.send(text.clone());
        }
    }

    async fn respond(&self, request: Request<Bytes>) -> Response<ResponseBody> {
        let path = request.uri().path().to_owned();
        let response = |status: u16, text: String| {
            let body = http_body_util::Full::new(Bytes::from(text)).map_err(|never| match never {});
            Response::builder().status(status).body(body.boxed_unsync()).unwrap()
        };
        if path == "/readyz" {
            let mut ready = response(200, String::new());
            ready.headers_mut().insert(crate::headers::CLUSTER_TIME, 1.into());
            return ready;
        }
        if path.starts_with("/v1/watch/") {
            let (watcher, events) = mpsc::unbounded_channel();
            self.watchers.lock().push(watcher);
            self.send_event("progress", "{}");
            self.watched.notify_one();
            let frames = stream::unfold(events, |mut events| async {
                Some((Ok(Frame::data(events.recv().await?)), events))
            });
            return Response::new(StreamBody::new(frames.boxed()).boxed_unsync());
        }
        if request.method() == Method::PUT {
            let version =
                self.keys.lock().entry(path).and_modify(|version| *version += 1).or_insert(1).to_owned();
            return response(200, format!(r#"{{"version":{version},"created":false}}"#));
        }
        *self.reads.lock() += 1;
        let found = self.keys.lock().get(&path).copied();
        self.release_read.notified().await;
        match found {
            Some(version) => {
                response(200, format!(r#"{{"value":{version},"version":{version},"created_ms":1}}"#))
            }
            None => response(404, r#"{"type":"/miss"}"#.to_owned()),
        }
    }
}

impl PeerClient for Arc<TestNode> {
    fn send(&self, request: Request<Bytes>) -> BoxFuture<'_, Result<Response<ResponseBody>, PeerError>> {
        Box::pin(async { Ok(self.respond(request).await) })
    }
}

async fn cache() -> (Arc<TestNode>, Arc<NearCache>) {
    let node = Arc::new(TestNode::default());
    let client = Client::from_parts(vec!["http://node".to_owned()], Arc::new(node.clone()));
    let options = NearCacheOptions { max_age: Duration::from_secs(3600), ..NearCacheOptions::default() };
    let cache = Arc::new(NearCache::new(client, options));
    node.watched.notified().await;

    // `u64::MAX` means that the cache does not follow the changes yet, and so would serve no entry.
    while cache.shared.followed_from_ns.load(Acquire) == u64::MAX {
        tokio::task::yield_now().await;
    }
    (node, cache)
}

impl NearCache {
    async fn version(&self) -> Option<u64> {
        self.get("k").await.unwrap().entry.map(|entry| entry.version)
    }
}

#[tokio::test]
async fn key_is_cached_until_it_changes() {
    let (node, cache) = cache().await;
    let both = async { tokio::join!(cache.version(), cache.version()) };
    node.release_read.notify_one();
    assert_eq!(both.await, (None, None), "they share one request");
    assert_eq!((cache.version().await, *node.reads.lock()), (None, 1));
    assert_eq!(cache.put("k", "v").await.unwrap().version, 1);
    node.release_read.notify_one();
    assert_eq!(cache.version().await, Some(1), "a write through the cache is visible without an event");
    // Another client changes the key.
    for version in node.keys.lock().values_mut() {
        *version = 7;
    }
    assert_eq!(cache.version().await, Some(1));
    node.send_event("put", r#"{"key":"k","version":7}"#);
    while cache.shared.read(b"k").is_some() {
        tokio::task::yield_now().await;
    }
    node.release_read.notify_one();
    assert_eq!((cache.version().await, *node.reads.lock()), (Some(7), 3));
}

#[tokio::test]
async fn response_racing_with_change_is_not_cached() {
    let (node, cache) = cache().await;
    let first = tokio::spawn({
        let cache = cache.clone();
        async move { cache.version().await }
    });

    // Wait until the node has looked the key up. It delays its response until `release_read`.
    while *node.reads.lock() == 0 {
        tokio::task::yield_now().await;
    }
    cache.put("k", "v").await.unwrap();
    let second = cache.version();
    node.release_read.notify_one();
    let release_second = async {
        assert_eq!(first.await.unwrap(), None, "the key was absent when the read began");
        node.release_read.notify_one();
    };
    assert_eq!(tokio::join!(second, release_second).0, Some(1));
    assert_eq!((cache.version().await, *node.reads.lock()), (Some(1), 2), "the newer response is cached");
}

#[tokio::test]
async fn reset_invalidates_all_entries() {
    let (node, cache) = cache().await;
    node.release_read.notify_one();
    assert_eq!(cache.version().await, None);
    for event in ["reset", "invalidate"] {
        let before = *node.reads.lock();
        node.send_event(event, r#"{"slots":[[0,16383]],"version":3}"#);
        while cache.shared.read(b"k").is_some() {
            tokio::task::yield_now().await;
        }
        node.release_read.notify_one();
        assert_eq!((cache.version().await, *node.reads.lock()), (None, before + 1), "{event}");
    }
}
