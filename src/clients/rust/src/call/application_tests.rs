//! Tests of calls for many keys, token functions, the attempt hook and the options of one call. They run in
//! virtual time.

use std::collections::BTreeMap;
use std::future::{pending, ready};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use hyper::Method;
use hyper::header::AUTHORIZATION;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::fake_nodes::{FakeNodes, Reply, Sent, lost, refuse, respond, unreachable};
use super::*;
use crate::{AttemptReport, Cache, ClientOptions, Consistency, ProblemType};

const SECOND: Duration = Duration::from_secs(1);

fn one() -> Reply {
    respond(200, r#"{"value":1,"version":1}"#)
}

pub(super) fn keys(count: usize) -> Vec<String> {
    (0..count).map(|number| number.to_string()).collect()
}

pub(super) fn keys_of(sent: &Sent) -> Vec<String> {
    let body: Value = serde_json::from_slice(&sent.body).unwrap();
    body["operations"].as_array().unwrap().iter().map(|each| each["key"].as_str().unwrap().into()).collect()
}

/// Responds to a batch with a result for each position and key.
pub(super) fn results(sent: &Sent, result: impl Fn(usize, &str) -> Value) -> Reply {
    let results: Vec<_> = keys_of(sent).iter().enumerate().map(|(at, key)| result(at, key)).collect();
    respond(200, &json!({ "results": results }).to_string())
}

/// Returns a result that suits a read, a write and a deletion.
pub(super) fn success(key: &str) -> Value {
    json!({ "status": 200, "value": key, "version": 1, "created": true, "deleted": true })
}

pub(super) fn problem(status: u16, name: &str) -> Value {
    json!({ "status": status, "type": format!("/problems/{name}"), "outcome": "not_applied" })
}

fn batch_sizes(nodes: &FakeNodes) -> Vec<usize> {
    nodes.requests().iter().map(|sent| keys_of(sent).len()).collect()
}

#[tokio::test(start_paused = true)]
async fn many_keys_are_divided_by_count_and_by_bytes() {
    let (client, nodes) = FakeNodes::start(&["a"], |sent| results(sent, |_, key| success(key)));
    assert!(client.get_many(keys(0)).await.unwrap().is_empty());
    assert_eq!(client.get_many(keys(1001)).await.unwrap()[1000].as_ref().unwrap().value.text(), Some("1000"));
    assert_eq!(client.delete_many(keys(1002)).await.unwrap(), 1002);

    let values = [400 << 10, 400 << 10, 400 << 10, 2 << 20].map(|bytes| "x".repeat(bytes));
    assert_eq!(client.set_many(keys(4).into_iter().zip(values)).await.unwrap().len(), 4);
    assert_eq!(batch_sizes(&nodes), [1000, 1, 1000, 2, 2, 1, 1]);
}

#[tokio::test(start_paused = true)]
async fn batch_that_exceeds_a_lower_body_limit_is_divided() {
    let (client, nodes) = FakeNodes::start(&["a"], |sent| match keys_of(sent).len() {
        ..=2 => results(sent, |_, key| success(key)),
        _ => refuse(413, "too-large", "not_applied"),
    });
    assert_eq!(client.delete_many(keys(4)).await.unwrap(), 4);
    client.get_many(keys(4)).await.unwrap();
    assert_eq!(batch_sizes(&nodes), [4, 2, 2, 4, 2, 2]);

    // The lost attempt may have been applied, and smaller batches would have other idempotency keys.
    let (client, nodes) = FakeNodes::start(&["a"], |sent| match sent.number {
        0 => lost(),
        _ => refuse(413, "too-large", "not_applied"),
    });
    assert_eq!(client.delete_many(keys(4)).await.unwrap_err().outcome(), Outcome::Unknown);
    assert_eq!(batch_sizes(&nodes), [4, 4]);
}

#[tokio::test(start_paused = true)]
async fn reads_beyond_the_response_limit_are_sent_again() {
    let (client, nodes) = FakeNodes::start(&["a"], |sent| {
        results(sent, |at, key| match key {
            "1" => problem(404, "miss"),
            _ if at >= 2 || key == "huge" => problem(413, "too-large"),
            _ => success(key),
        })
    });
    let entries = client.get_many(keys(5)).await.unwrap();
    let texts: Vec<_> = entries.iter().map(|entry| entry.as_ref()?.value.text()).collect();
    assert_eq!(texts, [Some("0"), None, Some("2"), Some("3"), Some("4")]);
    assert_eq!(batch_sizes(&nodes), [5, 3, 1]);

    let error = client.get_many(["0", "huge"]).await.unwrap_err();
    assert_eq!(error.problem_type(), Some(ProblemType::TooLarge));
}

#[tokio::test(start_paused = true)]
async fn many_writes_are_not_applied_only_if_none_was() {
    let (client, _) = FakeNodes::start(&["a"], |sent| match keys_of(sent)[0].as_str() {
        "1000" => refuse(403, "forbidden", "not_applied"),
        _ => results(sent, |_, key| if key == "no" { problem(403, "forbidden") } else { success(key) }),
    });
    assert_eq!(client.delete_many(["no", "no"]).await.unwrap_err().outcome(), Outcome::NotApplied);
    assert_eq!(client.delete_many(["no", "yes"]).await.unwrap_err().outcome(), Outcome::Unknown);
    assert_eq!(client.delete_many(keys(1001)).await.unwrap_err().outcome(), Outcome::Unknown);
    assert_eq!(client.get_many(keys(1001)).await.unwrap_err().outcome(), Outcome::NotApplied);
}

#[tokio::test(start_paused = true)]
async fn cache_that_fails_open_waits_for_one_timeout() {
    let (client, nodes) = FakeNodes::start(&["a"], |_| Reply::Silence);
    let load = async |keys: Vec<String>| Ok::<_, String>(keys.into_iter().zip(0..).collect());
    let cache = Cache::new(client).fail_open(true);
    let found: BTreeMap<String, u32> = cache.get_or_load_many(keys(600), load).await.unwrap();
    assert_eq!((found.len(), nodes.now_ms()), (600, 5000));
}

#[tokio::test(start_paused = true)]
async fn token_that_is_rotated_between_attempts_is_used_by_the_next_call() {
    // Each request rotates the token.
    let version = Arc::new(AtomicUsize::new(0));
    let rotated = version.clone();
    let (client, nodes) = FakeNodes::start(&["a", "b"], move |sent| {
        rotated.fetch_add(1, Ordering::Relaxed);
        match sent.number {
            0 | 3 => lost(),
            1 => Reply::Silence,
            5 => refuse(401, "unauthorized", "not_applied"),
            _ => one(),
        }
    });
    let client =
        client.token_from(move || ready(Ok::<_, String>(version.load(Ordering::Relaxed).to_string())));

    client.incr("k", 1).await.unwrap();
    client.invalidate_tags(["t"]).await.unwrap();
    client.incr("k", 1).await.unwrap_err();

    let sent = nodes.requests();
    let tokens: Vec<_> = sent.iter().map(|sent| sent.headers[AUTHORIZATION].to_str().unwrap()).collect();
    assert_eq!(tokens, ["Bearer 0", "Bearer 0", "Bearer 0", "Bearer 3", "Bearer 3", "Bearer 5"]);
    assert!(sent[0].headers[AUTHORIZATION].is_sensitive());
}

#[tokio::test(start_paused = true)]
async fn token_function_that_fails_or_hangs_sends_nothing() {
    let (client, nodes) = FakeNodes::start(&["a"], |_| one());
    let failing = client.clone().token_from(|| ready(Err::<String, _>("no vault")));
    let hanging = client.token_from(pending::<Result<String, String>>);

    for client in [failing, hanging] {
        let error = client.incr("k", 1).await.unwrap_err();
        assert!(error.outcome() == Outcome::NotApplied && error.is_temporary(), "{error:?}");
    }
    assert_eq!((nodes.requests().len(), nodes.now_ms()), (0, 5000));
}

#[tokio::test(start_paused = true)]
async fn hook_reports_every_attempt_and_its_panic_is_ignored() {
    let (client, _) = FakeNodes::start(&["a", "b", "c"], |sent| match sent.number {
        0 => unreachable().after_ms(10),
        1 => Reply::Silence,
        3 => lost(),
        _ => one().after_ms(20),
    });
    let reports = Arc::new(Mutex::new(Vec::new()));
    let seen = reports.clone();
    let client = client.on_attempt(move |report| {
        let AttemptReport { endpoint, duration, result, kind, is_probe, .. } = report;
        seen.lock().push(format!("{endpoint} {duration:?} {result:?} {kind:?} {is_probe}"));
        panic!("the hook is broken");
    });

    assert_eq!(client.incr("k", 1).await.unwrap(), 1);
    let expected = [
        "http://a:80 0ns Status(200) First true",
        "http://a:80 10ms Unreachable First false",
        "http://c:80 20ms Status(200) Hedge false",
        "http://b:80 320ms Cancelled Retry false",
    ];
    assert_eq!(*reports.lock(), expected);

    client.invalidate_tags(["t"]).await.unwrap();
    assert!(reports.lock()[5].ends_with("NoResponse First false"));
    assert!(reports.lock()[7].ends_with("Status(200) Retry false"));
}

/// Returns a client whose hook records the result and the duration of each attempt.
fn recording(client: Client) -> (Client, Arc<Mutex<Vec<String>>>) {
    let reports = Arc::new(Mutex::new(Vec::new()));
    let seen = reports.clone();
    (client.on_attempt(move |it| seen.lock().push(format!("{:?} {:?}", it.result, it.duration))), reports)
}

#[tokio::test(start_paused = true)]
async fn hook_reports_a_malformed_response_as_a_failure_and_a_timeout_as_cancelled() {
    let (client, _) = FakeNodes::start(&["a"], |sent| match sent.number {
        0 => respond(200, "<html>"),
        1 => one(),
        _ => Reply::Silence,
    });
    let (client, reports) = recording(client);

    client.get("k").await.unwrap();
    client.call(&ApiRequest::new(Method::GET, "/v1/x")).await.unwrap_err();
    assert_eq!(*reports.lock(), ["NoResponse 0ns", "Status(200) 0ns", "Cancelled 5s"]);
}

#[tokio::test(start_paused = true)]
async fn hook_includes_the_time_in_the_queue() {
    let options = ClientOptions { max_connections: 1, ..ClientOptions::default() };
    let (client, _) = FakeNodes::start_with(&["a"], &options, |_| one().after_ms(50));
    let (client, reports) = recording(client.share_reads(false));

    let short = client.clone().timeout(Duration::from_millis(70));
    let (first, second, third) = tokio::join!(biased; client.get("k"), client.get("k"), short.get("k"));
    assert!(first.is_ok() && second.is_ok() && third.is_err());
    assert_eq!(*reports.lock(), ["Status(200) 50ms", "Cancelled 70ms", "Status(200) 100ms"]);
}

#[tokio::test(start_paused = true)]
async fn one_call_has_its_own_timeout_and_consistency() {
    let (client, nodes) = FakeNodes::start(&["a"], |sent| match sent.method {
        Method::POST => results(sent, |_, key| success(key)),
        _ => one(),
    });
    client.clone().timeout(SECOND).get_with("k", Consistency::Local).await.unwrap();
    client.get_many_with(["k"], Consistency::Lease).await.unwrap();
    client.get("k").await.unwrap();

    let paths: Vec<_> = nodes.requests().into_iter().map(|sent| sent.path).collect();
    let expected = [
        "/v1/kv/default/k?consistency=local&timeout=800ms",
        "/v1/batch?consistency=lease&timeout=4000ms",
        "/v1/kv/default/k?timeout=4000ms",
    ];
    assert_eq!(paths, expected);
}
