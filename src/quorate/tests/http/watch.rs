//! The change feed at `GET /v1/watch/{ns}`.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::Instant;

use crate::support::{Client, Cluster};

/// An event: its name, its id and its data.
type Event = (String, String, Value);

/// A generous timeout.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Watches for 200 ms and returns the events.
async fn listen(client: &Client, query: &str) -> Vec<Event> {
    let reply = client.get(&format!("/v1/watch/default?for=200ms&progress=100ms&{query}")).await;
    assert_eq!(reply.status, 200, "{reply:?}");
    assert_eq!(reply.headers["content-type"], "text/event-stream");
    let text = std::str::from_utf8(&reply.body).unwrap();
    let event = |text: &str| {
        let field = |name| text.lines().find_map(|line| line.strip_prefix(name)).unwrap().trim().to_owned();
        (field("event:"), field("id:"), serde_json::from_str(&field("data:")).unwrap())
    };
    text.split_terminator("\n\n").map(event).collect()
}

/// Watches repeatedly, resuming after the last event, until `count` changes have arrived and the stream is
/// idle.
async fn events(client: &Client, query: &str, after: &str, count: usize) -> Vec<Event> {
    let mut all = Vec::new();
    let mut last = after.to_owned();
    let ends = Instant::now() + TIMEOUT;
    loop {
        let some = listen(client, &format!("{query}&after={last}")).await;
        if let Some((_, id, _)) = some.last() {
            last = id.clone();
        }
        let is_quiet = !some.is_empty() && changes(&some).is_empty();
        all.extend(some);
        if is_quiet && changes(&all).len() >= count {
            return all;
        }
        assert!(Instant::now() < ends, "timed out waiting for {count} changes: {all:?}");
    }
}

/// Returns the name, key and value of each change event.
fn changes(events: &[Event]) -> Vec<(&str, &Value, &Value)> {
    let changes = events.iter().filter(|(name, ..)| name != "progress");
    changes.map(|(name, _, data)| (name.as_str(), &data["key"], &data["value"])).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_resumes_on_another_node_after_the_last_event() {
    let cluster = Cluster::of(3).await;
    let [client, other] = [cluster.client(0), cluster.client(1)];
    let initial = events(client, "", "", 0).await;
    assert!(changes(&initial).is_empty(), "{initial:?}");
    let last = &initial.last().unwrap().1;
    for (key, value) in [("a", json!(1)), ("b", json!("two")), ("user:1", json!([3]))] {
        client.put(&format!("/v1/kv/default/{key}"), &json!({ "value": value }).to_string()).await.json(201);
    }
    client.delete("/v1/kv/default/a").await.json(200);
    let missed = events(other, "", last, 4).await;
    let missed_changes = changes(&missed);
    assert_eq!(missed_changes.len(), 4, "{missed:?}");
    assert!(missed_changes.contains(&("put", &json!("b"), &json!("two"))));
    assert!(missed_changes.contains(&("put", &json!("a"), &Value::Null)), "it is gone again");
    assert!(missed_changes.contains(&("delete", &json!("a"), &Value::Null)));
    let first = missed.iter().position(|(name, ..)| name == "put").unwrap();
    let rest = events(client, "", &missed[first].1, 3).await;
    assert_eq!(changes(&rest).len(), 3, "no change comes twice");
    let some = events(other, "prefix=user:&values=false", last, 1).await;
    assert_eq!(changes(&some), [("put", &json!("user:1"), &Value::Null)]);
    let one = events(client, "key=b", last, 1).await;
    assert_eq!(changes(&one), [("put", &json!("b"), &json!("two"))]);
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_watch_requests_are_rejected() {
    let cluster = Cluster::of(1).await;
    for (path, status) in [
        ("default?after=nonsense", 400),
        ("default?progress=1h", 400),
        ("default?value=true", 400),
        ("none", 404),
    ] {
        let reply = cluster.client(0).get(&format!("/v1/watch/{path}")).await;
        assert_eq!(reply.status, status, "{path}: {reply:?}");
    }
}
