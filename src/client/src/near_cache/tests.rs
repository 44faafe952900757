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
use crate::{AnswerBody, PeerClient, PeerError};

const SECOND: u64 = 1_000_000_000;

fn shared() -> NearShared {
    let shared = NearShared::new(NearOptions { max_age: Duration::from_secs(2), ..NearOptions::default() });
    shared.followed_from_ns.store(10 * SECOND, Release);
    shared
}

/// Returns an absence that was read at this second.
fn read_at(second: u64) -> NearEntry {
    NearEntry { found: None, read_ns: second * SECOND, ends_ns: u64::MAX }
}

#[test]
fn an_entry_lives_as_long_as_its_age_is_known_to_be_within_the_bound() {
    let shared = shared();
    let age = |kept: &NearEntry, known: u64, now: u64| {
        shared.check(kept, known * SECOND, now * SECOND).map(|age| age.as_secs())
    };
    let kept = read_at(20);
    assert_eq!((age(&kept, 0, 22), age(&kept, 0, 23)), (Some(2), None), "nothing was confirmed");
    assert_eq!((age(&kept, 98, 99), age(&kept, 98, 101)), (Some(1), None));
    assert_eq!(age(&read_at(9), 98, 99), None, "it was read before changes were followed");
    let ends = NearEntry { ends_ns: 99 * SECOND, ..kept };
    assert_eq!((age(&ends, 98, 98), age(&ends, 98, 99)), (Some(0), None), "its time is over");
}

/// A node with a map, whose watchers hear what the test says.
#[derive(Debug, Default)]
struct TestNode {
    keys: Mutex<BTreeMap<String, u64>>,
    reads: Mutex<u64>,
    /// Lets the next read answer.
    answers: Notify,
    watchers: Mutex<Vec<mpsc::UnboundedSender<Bytes>>>,
    watched: Notify,
}

impl TestNode {
    fn tell(&self, event: &str, data: &str) {
        let text = Bytes::from(format!("event: {event}\nid: x\ndata: {data}\n\n"));
        self.watchers.lock().iter().for_each(|watcher| drop(watcher.send(text.clone())));
    }

    async fn answer(&self, request: Request<Bytes>) -> Response<AnswerBody> {
        let path = request.uri().path().to_owned();
        let answer = |status: u16, text: String| {
            let body = http_body_util::Full::new(Bytes::from(text)).map_err(|never| match never {});
            Response::builder().status(status).body(body.boxed_unsync()).unwrap()
        };
        if path.starts_with("/v1/watch/") {
            let (watcher, events) = mpsc::unbounded_channel();
            self.watchers.lock().push(watcher);
            self.watched.notify_one();
            let frames = stream::unfold(events, |mut events| async {
                Some((Ok(Frame::data(events.recv().await?)), events))
            });
            return Response::new(StreamBody::new(frames.boxed()).boxed_unsync());
        }
        if request.method() == Method::PUT {
            let version =
                self.keys.lock().entry(path).and_modify(|version| *version += 1).or_insert(1).to_owned();
            return answer(200, format!(r#"{{"version":{version},"created":false}}"#));
        }
        *self.reads.lock() += 1;
        let found = self.keys.lock().get(&path).copied();
        self.answers.notified().await;
        match found {
            Some(version) => {
                answer(200, format!(r#"{{"value":{version},"version":{version},"created_ms":1}}"#))
            }
            None => answer(404, r#"{"type":"/miss"}"#.to_owned()),
        }
    }
}

impl PeerClient for Arc<TestNode> {
    fn send(&self, request: Request<Bytes>) -> BoxFuture<'_, Result<Response<AnswerBody>, PeerError>> {
        Box::pin(async { Ok(self.answer(request).await) })
    }
}

async fn cache() -> (Arc<TestNode>, Arc<NearCache>) {
    let node = Arc::new(TestNode::default());
    let client = Client::with(Arc::new(vec!["http://node".to_owned()]), Arc::new(node.clone()));
    let options = NearOptions { max_age: Duration::from_secs(3600), ..NearOptions::default() };
    let cache = Arc::new(NearCache::new(client, options));
    node.watched.notified().await;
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
async fn a_key_is_read_once_until_it_changes() {
    let (node, cache) = cache().await;
    let both = async { tokio::join!(cache.version(), cache.version()) };
    node.answers.notify_one();
    assert_eq!(both.await, (None, None), "they share one request");
    assert_eq!((cache.version().await, *node.reads.lock()), (None, 1));
    assert_eq!(cache.put("k", "v").await.unwrap().version, 1);
    node.answers.notify_one();
    assert_eq!(cache.version().await, Some(1), "the own write is seen without an event");
    // Somebody else changes it.
    node.keys.lock().values_mut().for_each(|version| *version = 7);
    assert_eq!(cache.version().await, Some(1));
    node.tell("put", r#"{"key":"k","version":7}"#);
    while cache.shared.read(b"k").is_some() {
        tokio::task::yield_now().await;
    }
    node.answers.notify_one();
    assert_eq!((cache.version().await, *node.reads.lock()), (Some(7), 3));
}

#[tokio::test]
async fn an_answer_that_a_change_has_overtaken_is_not_kept() {
    let (node, cache) = cache().await;
    let first = tokio::spawn({
        let cache = cache.clone();
        async move { cache.version().await }
    });
    while *node.reads.lock() == 0 {
        tokio::task::yield_now().await;
    }
    cache.put("k", "v").await.unwrap();
    let second = cache.version();
    node.answers.notify_one();
    let answers = async {
        assert_eq!(first.await.unwrap(), None, "it was so when the read began");
        node.answers.notify_one();
    };
    assert_eq!(tokio::join!(second, answers).0, Some(1));
    assert_eq!((cache.version().await, *node.reads.lock()), (Some(1), 2), "the newer answer is kept");
}

#[tokio::test]
async fn after_missed_changes_everything_is_read_again() {
    let (node, cache) = cache().await;
    node.answers.notify_one();
    assert_eq!(cache.version().await, None);
    for event in ["reset", "invalidate"] {
        let before = *node.reads.lock();
        node.tell(event, r#"{"slots":[[0,16383]],"version":3}"#);
        while cache.shared.read(b"k").is_some() {
            tokio::task::yield_now().await;
        }
        node.answers.notify_one();
        assert_eq!((cache.version().await, *node.reads.lock()), (None, before + 1), "{event}");
    }
}
