//! A mirror to a Kafka broker that fails. `cluster-tests/python/compat/kafka` tests a real broker.

mod broker;

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::process::{Child, Command};
use std::time::Duration;

use tempfile::NamedTempFile;
use tokio::time::{Instant, sleep};

use self::broker::{Broker, Fault};
use crate::backup::text;
use crate::support::{Cluster, Redis};

const REQUEST_TIMED_OUT: i16 = 7;
const NOT_ENOUGH_REPLICAS: i16 = 19;
const NOT_ENOUGH_REPLICAS_AFTER_APPEND: i16 = 20;
const TOPIC_AUTHORIZATION_FAILED: i16 = 29;
const KAFKA_STORAGE_ERROR: i16 = 56;
/// Longer than every deadline of the mirror.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

/// A `quorate mirror` process, which is killed when it is dropped.
struct Mirror {
    child: Child,
    stderr: NamedTempFile,
}

impl Mirror {
    fn start(cluster: &Cluster, brokers: impl std::fmt::Display) -> Self {
        let stderr = NamedTempFile::new().unwrap();
        let child = Command::new(env!("CARGO_BIN_EXE_quorate"))
            .args(["mirror", "--from", &cluster.servers[0].http.to_string()])
            .args(["--to", &format!("kafka://{brokers}/keys")])
            .stderr(stderr.reopen().unwrap())
            .spawn()
            .unwrap();
        Self { child, stderr }
    }

    fn printed(&self) -> String {
        fs::read_to_string(&self.stderr).unwrap()
    }

    async fn wait_for<T>(&mut self, mut poll: impl FnMut(&mut Self) -> Option<T>) -> T {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            if let Some(found) = poll(self) {
                return found;
            }
            assert!(Instant::now() < deadline, "timed out; the mirror printed: {}", self.printed());
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// Waits until the topic has `count` keys, and returns their last values.
    async fn written(&mut self, broker: &Broker, count: usize) -> BTreeMap<String, Option<String>> {
        self.wait_for(|mirror| {
            assert_eq!(mirror.child.try_wait().unwrap(), None, "{}", mirror.printed());
            let last: BTreeMap<_, _> = broker.topic.lock().records.iter().cloned().collect();
            (last.len() == count).then_some(last)
        })
        .await
    }

    async fn assert_exits(&mut self, code: i32, message: &str) {
        let status = self.wait_for(|mirror| mirror.child.try_wait().unwrap()).await;
        assert!(
            status.code() == Some(code) && self.printed().contains(message),
            "{status}: {}",
            self.printed()
        );
    }
}

impl Drop for Mirror {
    fn drop(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

/// Returns a cluster with the key `first`, and a connection to it.
async fn source() -> (Cluster, Redis) {
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    redis.call("set first 1").await;
    (cluster, redis)
}

#[tokio::test(flavor = "multi_thread")]
async fn retriable_errors_are_retried_and_others_end_the_mirror() {
    let (cluster, mut redis) = source().await;
    let broker = Broker::start(2).await;
    let errors =
        [NOT_ENOUGH_REPLICAS, NOT_ENOUGH_REPLICAS_AFTER_APPEND, REQUEST_TIMED_OUT, KAFKA_STORAGE_ERROR];
    broker.topic.lock().faults.extend(errors.map(Fault::Error));

    let mut mirror = Mirror::start(&cluster, broker.address);
    mirror.written(&broker, 1).await;
    assert!(mirror.printed().contains("NotEnoughReplicas"), "{}", mirror.printed());

    broker.topic.lock().faults.push_back(Fault::Error(TOPIC_AUTHORIZATION_FAILED));
    redis.call("set second 2").await;
    mirror.assert_exits(5, "TopicAuthorizationFailed").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_values_beyond_a_small_limit_are_omitted() {
    let (cluster, mut redis) = source().await;
    let broker = Broker::start(1).await;
    broker.topic.lock().max_message_bytes = Some(1000);
    let fitting = "x".repeat(400);
    for key in 0..20 {
        redis.call(&format!("set key:{key} {fitting}")).await;
    }
    redis.call(&format!("set large {}", "x".repeat(1000))).await;

    let mut mirror = Mirror::start(&cluster, broker.address);
    let values = mirror.written(&broker, 22).await;
    assert_eq!(values["large"].as_deref(), Some(r#"{"large":true}"#));
    assert_eq!(values.values().flatten().filter(|value| value.contains(&fitting)).count(), 20);
    assert!(mirror.printed().contains(r#"Key "large" is written without its value"#), "{}", mirror.printed());

    redis.call(&format!("set {} 1", "k".repeat(950))).await;
    mirror.assert_exits(1, "raise the topic's max.message.bytes").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_number_of_partitions_is_refused_until_the_cursor_is_deleted() {
    let (cluster, mut redis) = source().await;
    let broker = Broker::start(2).await;
    let mut mirror = Mirror::start(&cluster, broker.address);
    mirror.written(&broker, 1).await;

    // The error makes the running mirror connect again.
    broker.topic.lock().partitions = 3;
    broker.topic.lock().faults.push_back(Fault::Error(NOT_ENOUGH_REPLICAS));
    redis.call("set second 2").await;
    mirror.assert_exits(4, "had 2 and now has 3").await;

    let cursor = format!("default/kafka://{}/keys/", broker.address);
    let remedy = format!("quorate del -n mirrors '{cursor}'");
    Mirror::start(&cluster, broker.address).assert_exits(4, &remedy).await;
    assert!(broker.topic.lock().records.iter().all(|(key, _)| key == "first"));

    broker.topic.lock().records.clear();
    text(&cluster, &["del", "-n", "mirrors", &cursor], b"");
    Mirror::start(&cluster, broker.address).written(&broker, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_mirror_resumes_from_its_cursor() {
    let (cluster, mut redis) = source().await;
    let broker = Broker::start(2).await;
    let mirror = Mirror::start(&cluster, broker.address);

    // The mirror saves its cursor only after an event.
    let client = cluster.client(0);
    crate::support::eventually("the mirror saves its cursor", async || {
        client.put("/v1/kv/default/busy", r#"{"value":"1"}"#).await;
        let saved = String::from_utf8(client.get("/v1/kv/mirrors").await.body.to_vec()).unwrap();
        (saved.contains(" partitions=2") && !saved.contains("\" partitions=2")).then_some(())
    })
    .await;
    drop(mirror);

    // A full copy would write no tombstone.
    redis.call("del first").await;
    let has_tombstone =
        |_: &mut Mirror| broker.topic.lock().records.contains(&("first".to_owned(), None)).then_some(());
    Mirror::start(&cluster, broker.address).wait_for(has_tombstone).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits 35 s for a deadline"]
async fn unanswered_write_is_repeated_on_a_new_connection() {
    let (cluster, _) = source().await;
    let broker = Broker::start(1).await;
    broker.topic.lock().faults.push_back(Fault::Silence);

    let mut mirror = Mirror::start(&cluster, broker.address);
    mirror.written(&broker, 1).await;
    assert!(mirror.printed().contains("no response in 35 s"), "{}", mirror.printed());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits 30 s for a deadline"]
async fn silent_broker_fails_the_start_unless_another_responds() {
    let (cluster, _) = source().await;
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let silent = listener.local_addr().unwrap();
    Mirror::start(&cluster, silent).assert_exits(5, "Kafka is unavailable").await;

    let broker = Broker::start(1).await;
    Mirror::start(&cluster, format!("{silent},{}", broker.address)).written(&broker, 1).await;
}
