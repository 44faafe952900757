//! Locks and fenced writes.

use serde_json::{Value, json};

use super::{Keyed, assert_missing, content, entry};
use crate::support::{Client, Namespace};

/// The lock named `{a}`, whose hash tag puts it into the slot of the key `a`.
const LOCK: &str = "/v1/locks/$ns/%7Ba%7D";
/// With three groups, only the first of these keys is in the group of the lock.
const KEYS: [&str; 2] = ["a", "b"];

fn acquisition(owner: &str) -> Value {
    json!({"owner": owner, "ttl_ms": 600_000})
}

/// Acquires the lock without an idempotency key, and returns its fencing token.
async fn acquire(client: &Client, owner: &str) -> Value {
    client.put(LOCK, &acquisition(owner).to_string()).await.json(200)["fence"].take()
}

async fn release(client: &Client, owner: &str) {
    assert_eq!(client.delete(&format!("{LOCK}?owner={owner}")).await.json(200)["released"], true);
}

/// Returns an increment of each key, and transactions on one key and on both.
fn fenced_writes(namespace: &str, fence: impl std::fmt::Display) -> Vec<Keyed> {
    let mut writes = Vec::from(KEYS.map(|key| Keyed::increment("single", key)));
    for keys in [&KEYS[..1], &KEYS[1..], &KEYS] {
        let increment = |key| json!({"op": "incr", "ns": namespace, "key": key, "init": 0});
        let then: Value = keys.iter().map(increment).collect();
        writes.push(Keyed::new(&keys.concat(), "POST", "/v1/txn", json!({ "then": then })));
    }
    writes.into_iter().map(|write| write.header("X-Quorate-Fence", format!("%7Ba%7D={fence}"))).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn fenced_write_is_replayed_after_the_lock_is_lost() {
    let Namespace { name, client, .. } = &Namespace::new().await;
    let fence = acquire(client, "ann").await;
    let mut applied = Vec::new();
    for write in fenced_writes(name, &fence) {
        let first = write.stored(client).await;
        first.json(200);
        applied.push((write, first));
    }

    release(client, "ann").await;
    for (write, first) in &applied {
        write.assert_replays(client, first).await;
    }

    acquire(client, "bob").await;
    for (write, first) in &applied {
        write.assert_replays(client, first).await;
    }

    // Three of the writes increment each key.
    for key in KEYS {
        assert_eq!(entry(client, key).await["value"], 3);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_fence_is_stored() {
    let Namespace { name, client, .. } = &Namespace::new().await;
    let fence = acquire(client, "ann").await;
    release(client, "ann").await;

    for write in fenced_writes(name, &fence) {
        let first = write.stored(client).await;
        first.not_applied(412, "stale-fence");
        write.assert_replays(client, &first).await;
    }

    // The token is part of the request, so a new one needs a new idempotency key.
    for write in fenced_writes(name, acquire(client, "ann").await) {
        write.unstored(client).await.not_applied(422, "invalid-value");
    }
    for key in KEYS {
        assert_missing(client, key).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn late_copy_of_an_acquisition_takes_no_lock() {
    let client = &Namespace::new().await.client;
    let ann = Keyed::new("ann", "PUT", LOCK, acquisition("ann"));
    let bob = Keyed::new("bob", "PUT", &format!("{LOCK}?wait=50ms"), acquisition("bob"));

    let acquired = ann.stored(client).await;
    assert_eq!(acquired.json(200)["expires_in_ms"], 600_000);
    let refused = bob.stored(client).await;
    refused.not_applied(423, "locked");

    release(client, "ann").await;
    ann.assert_replays(client, &acquired).await;
    bob.assert_replays(client, &refused).await;
    client.get(LOCK).await.problem(404, "miss");
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_copies_acquire_once_and_store_no_attempt_before_that() {
    let client = &Namespace::new().await.client;
    let bob = Keyed::new("bob", "PUT", &format!("{LOCK}?wait=30s"), acquisition("bob"));
    client.put(LOCK, r#"{"owner":"ann","ttl_ms":300}"#).await.json(200);

    let (first, second) = tokio::join!(bob.stored(client), bob.stored(client));
    assert_eq!(content(&first), content(&second));
    assert_eq!(first.json(200)["fence"], client.get(LOCK).await.json(200)["fence"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_copy_takes_no_lock_after_another_copy_has_given_up() {
    let client = &Namespace::new().await.client;
    let bob = |wait| Keyed::new("bob", "PUT", &format!("{LOCK}?wait={wait}"), acquisition("bob"));
    let (patient, impatient) = (bob("30s"), bob("100ms"));
    acquire(client, "ann").await;

    let (waited, refused) = tokio::join!(patient.stored(client), async {
        let refused = impatient.stored(client).await;
        release(client, "ann").await;
        refused
    });
    refused.not_applied(423, "locked");
    assert_eq!(content(&waited), content(&refused));
    client.get(LOCK).await.problem(404, "miss");
}

#[tokio::test(flavor = "multi_thread")]
async fn renewal_that_names_its_fencing_token_never_acquires() {
    let client = &Namespace::new().await.client;
    let fence = acquire(client, "ann").await;
    let body = json!({"owner": "ann", "ttl_ms": 900_000, "fence": fence}).to_string();
    let renewal = Keyed::new("in-time", "PUT", LOCK, &body);
    assert_eq!(client.put(LOCK, &body).await.json(200)["fence"], fence);
    let renewed = renewal.stored(client).await;
    assert_eq!([&renewed.json(200)["fence"], &renewed.json(200)["expires_in_ms"]], [&fence, &json!(900_000)]);

    release(client, "ann").await;
    renewal.assert_replays(client, &renewed).await;
    Keyed::new("late", "PUT", LOCK, &body).stored(client).await.not_applied(412, "stale-fence");
    client.put(LOCK, &body).await.not_applied(412, "stale-fence");
    client.get(LOCK).await.problem(404, "miss");

    // The same owner has the lock again, but the renewal carries the fencing token of its earlier
    // acquisition.
    acquire(client, "ann").await;
    client.put(LOCK, &body).await.not_applied(412, "stale-fence");
}

#[tokio::test(flavor = "multi_thread")]
async fn late_copy_of_a_release_leaves_the_next_acquisition_alone() {
    let client = &Namespace::new().await.client;
    let release = Keyed::new("release", "DELETE", &format!("{LOCK}?owner=ann"), "");
    acquire(client, "ann").await;
    let released = release.stored(client).await;
    assert_eq!(released.json(200)["released"], true);

    let fence = acquire(client, "ann").await;
    release.assert_replays(client, &released).await;
    assert_eq!(client.get(LOCK).await.json(200)["fence"], fence);
}
