//! Tests of the requests that locks send. They run in virtual time.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use hyper::Method;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::fake_nodes::{FakeNodes, Reply, Sent, lost, refuse, respond};
use crate::{Client, ClientError, LockError, LockOptions, Operation, Put, Transaction};

const SECOND: Duration = Duration::from_secs(1);
/// A response that suits every request of these tests.
const SUCCESS: &str = r#"{"name":"l","owner":"o","fence":7,"expires_in_ms":9,"released":true,
    "version":1,"created":true,"succeeded":false,"results":[]}"#;

/// Returns a client whose node does this with acquisitions and with releases.
fn node(acquisition: Reply, release: Reply) -> (Client, Arc<FakeNodes>) {
    FakeNodes::start(&["a"], move |sent| {
        if sent.method == Method::DELETE { release.clone() } else { acquisition.clone() }
    })
}

fn success() -> Reply {
    respond(200, SUCCESS)
}

fn field(sent: &Sent, name: &str) -> Value {
    serde_json::from_slice::<Value>(&sent.body).unwrap_or_default()[name].clone()
}

fn header<'a>(sent: &'a Sent, name: &str) -> Option<&'a str> {
    sent.headers.get(name).map(|value| value.to_str().unwrap())
}

/// Returns whether each release was marked as that of a cancelled wait.
fn releases(nodes: &FakeNodes) -> Vec<bool> {
    let releases = nodes.requests().into_iter().filter(|sent| sent.method == Method::DELETE);
    releases.map(|sent| header(&sent, "quorate-cancelled-wait") == Some("true")).collect()
}

/// Returns the time and the requested TTL of each request, such as `0:3000`. A release has the TTL `null`.
fn ttls(nodes: &FakeNodes) -> String {
    let describe = |sent: &Sent| format!("{}:{}", sent.at_ms, field(sent, "ttl_ms"));
    nodes.requests().iter().map(describe).collect::<Vec<_>>().join(" ")
}

#[tokio::test(start_paused = true)]
async fn cancelled_or_unknown_acquisition_is_released_once_and_says_so() {
    for acquisition in [Reply::Silence, lost()] {
        let (client, nodes) = node(acquisition, respond(200, r#"{"released":false}"#));
        let _ = timeout(6 * SECOND, client.lock("l", 30 * SECOND, Duration::ZERO)).await.unwrap();
        let _ = timeout(SECOND / 10, client.lock("l", 30 * SECOND, 30 * SECOND)).await.unwrap_err();

        sleep(10 * SECOND).await;
        assert_eq!(releases(&nodes), [true, true]);
    }
}

#[tokio::test(start_paused = true)]
async fn close_waits_for_every_kind_of_pending_release() {
    for (kind, expected_ms, expected_releases) in [
        ("kept guard", 0, &[][..]),
        ("dropped guard", 200, &[false]),
        ("cancelled release", 200, &[false]),
        ("cancelled wait", 200, &[true]),
    ] {
        let (client, nodes) = node(success().after_ms(100), success().after_ms(200));
        let lock = client.lock("l", 30 * SECOND, Duration::ZERO);
        let mut _kept = None;
        match kind {
            "kept guard" => _kept = Some(lock.await.unwrap()),
            "dropped guard" => drop(lock.await.unwrap()),
            "cancelled release" => assert!(lock.await.unwrap().release().now_or_never().is_none()),
            _ => assert!(timeout(SECOND / 20, lock).await.is_err()),
        }

        let started_ms = nodes.now_ms();
        client.namespace("other").close().await;
        assert_eq!(
            (nodes.now_ms() - started_ms, &*releases(&nodes)),
            (expected_ms, expected_releases),
            "{kind}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn close_ends_a_wait_and_refuses_further_ones() {
    let (client, nodes) = node(Reply::Silence, success().after_ms(200));
    let lock = || client.lock("l", 30 * SECOND, 30 * SECOND);
    let close = async {
        sleep(SECOND / 10).await;
        client.close().await;
    };

    for result in [tokio::join!(lock(), close).0, lock().await] {
        assert!(matches!(result, Err(LockError::Client(ClientError::Closed(_)))), "{result:?}");
    }
    assert_eq!((nodes.now_ms(), nodes.requests().len(), releases(&nodes)), (300, 2, vec![true]));
}

#[tokio::test(start_paused = true)]
async fn close_waits_for_at_most_a_second() {
    let (client, nodes) = node(success(), Reply::Silence);
    drop(client.lock("l", 30 * SECOND, Duration::ZERO).await.unwrap());

    client.close().await;
    assert_eq!(nodes.now_ms(), 1000);
}

#[tokio::test(start_paused = true)]
async fn fence_names_the_namespace_of_its_lock_if_the_write_has_another() {
    let (client, nodes) = node(success(), success());
    let locks = client.namespace("my locks");
    let lock = locks.acquire_lock("l", "o", SECOND, Duration::ZERO).await.unwrap().unwrap();
    let lock = client.renew_lock(&lock, SECOND).await.unwrap();

    for writer in [&client, &locks] {
        writer.put("k", Put::new("v").fenced_by(&lock)).await.unwrap();
        let transaction = Transaction::new().then([Operation::put("k", "v")]).fenced_by(&lock);
        writer.transaction(&transaction).await.unwrap();
    }
    client.release_lock(&lock).await.unwrap();

    let requests = nodes.requests();
    let (writes, of_lock): (Vec<_>, Vec<_>) =
        requests.iter().partition(|sent| header(sent, "x-quorate-fence") == Some("l=7"));
    let namespaces: Vec<_> = writes.iter().map(|sent| header(sent, "x-quorate-fence-namespace")).collect();
    assert_eq!(namespaces, [Some("my%20locks"), Some("my%20locks"), None, None]);
    assert!(of_lock.iter().all(|sent| sent.path.starts_with("/v1/locks/my%20locks/l?")), "{of_lock:?}");
}

#[tokio::test(start_paused = true)]
async fn label_is_the_prefix_of_a_unique_owner() {
    let (client, nodes) = node(success(), success());
    let lock = async |label: &str| {
        client.lock_with("l", &LockOptions::new(SECOND, Duration::ZERO).label(label)).await
    };

    for label in [String::new(), "é".repeat(101)] {
        let error = lock(&label).await.unwrap_err();
        assert!(matches!(error, LockError::Client(ClientError::Invalid(_))), "{error}");
    }
    assert!(nodes.requests().is_empty());

    let label = "é".repeat(100);
    let _guards = [lock(&label).await.unwrap(), lock(&label).await.unwrap()];
    let owners: Vec<_> = nodes.requests().iter().map(|sent| field(sent, "owner")).collect();
    assert_ne!(owners[0], owners[1]);
    assert_eq!(owners[0].as_str().unwrap().rsplit_once(':').unwrap().0, label);
}

#[tokio::test(start_paused = true)]
async fn holder_has_the_text_before_the_last_colon_as_its_label() {
    for (owner, label) in [("host:80:1f", Some("host:80")), ("1f", None)] {
        let body = json!({ "name": "l", "owner": owner, "fence": 7, "expires_in_ms": 1000 });
        let (client, _) = node(respond(200, &body.to_string()), success());

        let holder = client.lock_holder("l").await.unwrap().unwrap();
        assert_eq!((holder.label.as_deref(), &*holder.owner), (label, owner));
        assert_eq!((holder.fence, holder.expires_in), (7, SECOND));
    }

    let (client, _) = node(refuse(404, "miss", "not_applied"), success());
    assert_eq!(client.lock_holder("l").await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn every_request_of_a_lock_covers_its_remaining_hold() {
    let options = LockOptions::new(3 * SECOND, Duration::ZERO).hold_at_least(5 * SECOND);
    for (work_ms, expected) in [
        (500, "0:5000 500:4500"),
        (3500, "0:5000 1000:4000 2000:3000 3000:3000 3500:1500"),
        (5500, "0:5000 1000:4000 2000:3000 3000:3000 4000:3000 5000:3000 5500:null"),
    ] {
        for is_dropped in [false, true] {
            let (client, nodes) = node(success(), success());
            let guard = client.lock_with("l", &options).await.unwrap();
            sleep(Duration::from_millis(work_ms)).await;

            if is_dropped {
                drop(guard);
            } else {
                guard.release().await.unwrap();
            }
            client.close().await;
            assert_eq!(ttls(&nodes), expected);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn lock_that_is_lost_in_an_outage_keeps_its_hold() {
    let (client, nodes) =
        FakeNodes::start(&["a"], |sent| if sent.number == 0 { success() } else { Reply::Silence });
    let options = LockOptions::new(3 * SECOND, Duration::ZERO).hold_at_least(60 * SECOND);
    let guard = client.lock_with("l", &options).await.unwrap();

    guard.lost().await;
    assert_eq!(nodes.now_ms(), 3000);
    assert!(matches!(guard.release().await, Err(LockError::Lost(_))));
    assert!(releases(&nodes).is_empty());
}
