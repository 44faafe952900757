//! Tests of failover, hedging and outcomes. They run in virtual time, so all times are exact.
//!
//! A *hedge* is a further attempt that the client sends while the earlier ones are silent. The timeline
//! `a@0 b@300` means that node `a` got a request at 0 ms, and node `b` at 300 ms.
//!
//! The times follow from the client's defaults. It hedges after 300 ms of silence, and then avoids the
//! silent node until it responds to a probe. A call times out after 5 s, of which a node gets 4 s. A write
//! stays valid for 2 s beyond that timeout, so for 7 s in all.

use futures_util::future::join_all;
use futures_util::{FutureExt, TryStreamExt};
use hyper::Method;
use hyper::header::AUTHORIZATION;
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::fake_nodes::{FakeNodes, Reply, START_MS, events, lost, refuse, respond, unreachable};
use super::*;
use crate::{
    Cache, ChangeEvent, LoadError, Operation, OperationResult, PeerError, ProblemType, Put, WatchOptions,
    headers,
};

const SECOND: Duration = Duration::from_secs(1);

/// Returns a response that suits both a read and an increment.
fn one() -> Reply {
    respond(200, r#"{"value":1,"version":1}"#)
}

/// Returns a client whose first endpoint always does `first`, and whose second always does `second`.
fn pair(first: Reply, second: Reply) -> (Client, std::sync::Arc<FakeNodes>) {
    FakeNodes::start(&["a", "b"], move |sent| if sent.host == "a" { first.clone() } else { second.clone() })
}

#[tokio::test(start_paused = true)]
async fn silent_node_is_hedged_with_the_same_request_and_then_avoided() {
    let (client, nodes) = pair(Reply::Silence, one());
    assert_eq!(client.incr("k", 1).await.unwrap(), 1);
    client.incr("k", 1).await.unwrap();
    sleep(5 * SECOND).await;
    client.incr("k", 1).await.unwrap();
    assert_eq!(nodes.timeline(), "a@0 b@300 b@300 b@5300");

    let sent = nodes.requests();
    assert_eq!((&sent[0].path, &sent[0].headers), (&sent[1].path, &sent[1].headers));
    assert_eq!(sent[0].path, "/v1/kv/default/k?timeout=4000ms");
    assert_ne!(sent[1].headers[headers::IDEMPOTENCY_KEY], sent[2].headers[headers::IDEMPOTENCY_KEY]);
    assert_eq!(sent[0].valid_until_ms(), Some(START_MS + 7000));
    assert_eq!(sent[3].valid_until_ms(), Some(START_MS + 5300 + 7000));

    let probes = nodes.probes.lock();
    assert!(probes.len() == 1 && !probes[0].headers.contains_key(AUTHORIZATION));
}

#[tokio::test(start_paused = true)]
async fn waits_and_uploads_are_not_silence() {
    let (client, nodes) =
        pair(Reply::Silence, respond(200, r#"{"name":"l","owner":"o","fence":1,"expires_in_ms":1}"#));

    // One request waits at a node for at most 1 s, which is added to the hedge delay and to the validity.
    client.acquire_lock("l", "o", 9 * SECOND, 9 * SECOND).await.unwrap().unwrap();
    assert_eq!(nodes.timeline(), "a@0 b@1300");
    assert_eq!(nodes.requests()[0].valid_until_ms(), Some(START_MS + 8000));

    // Each MiB of the body adds 1 s to the hedge delay, so the hedge would be due at 2,300 ms.
    let (client, nodes) = pair(respond(200, r#"{"version":1,"created":true}"#).after_ms(2200), one());
    client.put("k", "x".repeat(2 << 20)).await.unwrap();
    assert_eq!(nodes.timeline(), "a@0");
}

#[tokio::test(start_paused = true)]
async fn single_endpoint_is_retried_with_backoff_until_the_deadline() {
    let (client, nodes) = FakeNodes::start(&["a"], |_| unreachable());
    let error = client.incr("k", 1).await.unwrap_err();
    assert!(matches!(error, ClientError::Unreachable { .. }), "{error}");

    // The pauses grow from 10-20 ms to 200-400 ms, which gives this range of attempts within 5 s.
    assert!((15..=31).contains(&nodes.requests().len()) && nodes.now_ms() >= 4600, "{}", nodes.timeline());

    let (client, nodes) = pair(unreachable(), unreachable());
    client.fail_fast().get("k").await.unwrap_err();
    assert_eq!(nodes.timeline(), "a@0 b@0");

    let untrusted = Reply::Fail(PeerError::Untrusted("unknown CA".into()));
    let (client, nodes) = pair(untrusted.clone(), untrusted);
    client.get("k").await.unwrap_err();
    assert_eq!((nodes.timeline().as_str(), nodes.now_ms()), ("a@0 b@0", 0));
}

#[tokio::test(start_paused = true)]
async fn slow_cluster_gets_about_a_tenth_more_requests() {
    // Every response takes longer than the hedge delay, so only the hedge budget limits the hedges.
    let (client, nodes) = pair(one().after_ms(400), one().after_ms(400));
    let client = client.share_reads(false);
    let caller = async || {
        for _ in 0..200 {
            client.get("k").await.unwrap();
        }
    };
    join_all((0..5).map(|_| caller())).await;

    let hedges = nodes.requests().len() - 1000;
    assert!((100..=115).contains(&hedges), "{hedges}");
}

/// A hedge that responds before the silent attempt is refunded to the hedge budget. Otherwise the budget
/// would run out, and later calls would take longer than one hedge delay.
#[tokio::test(start_paused = true)]
async fn hedges_that_overtake_a_stopped_node_are_free() {
    let (mut client, nodes) = pair(Reply::Silence, one());
    (client.counts_quick_calls, client.shares_reads) = (false, false);
    for _ in 0..30 {
        let started = nodes.now_ms();
        join_all((0..50).map(|_| async { client.get("k").await.unwrap() })).await;
        assert_eq!(nodes.now_ms() - started, 300);

        // This call starts a probe, which restores the node.
        sleep(SECOND).await;
        client.get("k").await.unwrap();
        sleep(SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn empty_budget_delays_a_hedge_and_fails_no_call() {
    let (client, nodes) = pair(Reply::Silence, one());
    for _ in 0..100 {
        client.shared.budget.try_overdraw(Duration::ZERO);
    }

    // Without a budget, a call may hedge only after half of its timeout. That hedge overtakes the silent
    // node, which restores the budget for the other call.
    join_all((0..2).map(|_| async { client.get("k").await.unwrap() })).await;
    assert_eq!(nodes.timeline(), "a@0 a@0 b@2500 b@2500");
}

#[tokio::test(start_paused = true)]
async fn write_is_not_applied_only_if_every_attempt_is() {
    let full = || refuse(507, "quota-exceeded", "not_applied");

    // A stored response is the result of the one execution of the write, so it covers all attempts.
    let stored = || refuse(422, "not-a-number", "not_applied").with("x-quorate-stored", true);
    for (first, second, outcome) in [
        (unreachable(), full(), Outcome::NotApplied),
        (refuse(503, "no-leader", "not_applied"), full(), Outcome::NotApplied),
        (unreachable(), respond(413, "too large"), Outcome::NotApplied),
        (lost(), stored(), Outcome::NotApplied),
        (Reply::Silence, stored(), Outcome::NotApplied),
        (lost(), full(), Outcome::Unknown),
        (respond(200, "<html>"), full(), Outcome::Unknown),
        (respond(502, "bad gateway"), full(), Outcome::Unknown),
        (refuse(504, "timeout", "unknown"), full(), Outcome::Unknown),
        (Reply::Silence, full(), Outcome::Unknown),
    ] {
        let case = format!("{first:?}, then {second:?}");
        let (client, nodes) = pair(first, second);
        let error = client.incr("k", 1).await.unwrap_err();
        assert!(matches!(error, ClientError::Rejected(_)), "{case}: {error}");
        assert_eq!((error.outcome(), nodes.requests().len()), (outcome, 2), "{case}");
        assert!(nodes.now_ms() <= 600, "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn refused_write_waits_for_the_stored_response_of_another_attempt() {
    let (client, _) = pair(one().after_ms(500), refuse(507, "quota-exceeded", "not_applied"));
    assert_eq!(client.incr("k", 1).await.unwrap(), 1);
}

#[tokio::test(start_paused = true)]
async fn silent_cluster_fails_a_call_at_its_deadline() {
    let (client, nodes) = pair(Reply::Silence, Reply::Silence);
    let error = client.incr("k", 1).await.unwrap_err();
    assert!(matches!(error, ClientError::NoResponse { is_write: true, .. }), "{error}");
    assert_eq!(nodes.now_ms(), 5000);
}

#[tokio::test(start_paused = true)]
async fn retry_after_delays_one_endpoint_after_a_503_and_all_after_a_429() {
    let (client, nodes) = FakeNodes::start(&["a", "b"], |sent| match sent.number {
        0 => respond(503, "").with("retry-after", 2),
        1 => respond(503, r#"{"retry_after_ms":700}"#).with("retry-after", 3),
        2 => respond(429, "")
            .with("date", "Mon, 04 Jan 2027 12:00:00 GMT")
            .with("retry-after", "Mon, 04 Jan 2027 12:00:02 GMT"),
        _ => one(),
    });
    client.get("k").await.unwrap();
    assert_eq!(nodes.timeline(), "a@0 b@0 b@700 a@2700");

    let (client, nodes) = pair(respond(429, "").with("retry-after", 6), one());
    client.get("k").await.unwrap_err();
    assert_eq!((nodes.timeline().as_str(), nodes.now_ms()), ("a@0", 0));
}

#[tokio::test(start_paused = true)]
async fn expired_write_fails_as_unknown_and_replaces_the_cluster_time() {
    let expired = json!({ "status": 410, "type": "/problems/request-expired" });
    for is_batch in [false, true] {
        // The response is so slow that its time would be ignored if it reported anything else.
        let response = match is_batch {
            true => respond(200, &json!({ "results": [expired] }).to_string()),
            false => respond(410, &expired.to_string()),
        };
        let response = response.with("x-quorate-cluster-time-ms", 2 * START_MS).after_ms(1500);
        let (mut client, nodes) =
            FakeNodes::start(&["a"], move |sent| if sent.number == 0 { response.clone() } else { one() });
        client.hedge_delay = 2 * SECOND;

        let error = match is_batch {
            true => client.batch([Operation::incr("k", 1)]).await.unwrap().remove(0).unwrap_err(),
            false => client.incr("k", 1).await.unwrap_err(),
        };
        assert_eq!(error.problem_type(), Some(ProblemType::RequestExpired));
        assert_eq!((error.outcome(), nodes.requests().len()), (Outcome::Unknown, 1));

        client.incr("k", 1).await.unwrap();
        assert_eq!(nodes.requests()[1].valid_until_ms(), Some(2 * START_MS + 1500 + 7000));
    }
}

#[tokio::test(start_paused = true)]
async fn write_reads_the_cluster_time_first_if_the_estimate_is_outdated() {
    for (idle_ms, wall_step_ms, probes) in [
        (60_000, 0, 1),
        (60_001, 0, 2),
        (59_900, 500, 2),
        (0, 999, 1),
        (0, -999, 1),
        (0, 1000, 2),
        (0, -1000, 2),
        (5000, -5000, 2),
    ] {
        let (client, nodes) = FakeNodes::start(&["a"], |_| one());
        client.incr("k", 1).await.unwrap();
        sleep(Duration::from_millis(idle_ms)).await;
        nodes.step_wall_clock(wall_step_ms);

        client.incr("k", 1).await.unwrap();
        client.incr("k", 1).await.unwrap();
        assert_eq!(nodes.probes.lock().len(), probes, "after {idle_ms} ms and a step of {wall_step_ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn slow_response_replaces_only_an_outdated_cluster_time() {
    for (wall_step_ms, base_ms) in [(0, START_MS), (1000, 2 * START_MS)] {
        let slow = one().with("x-quorate-cluster-time-ms", 2 * START_MS).after_ms(1500);
        let (mut client, nodes) =
            FakeNodes::start(&["a"], move |sent| if sent.number == 1 { slow.clone() } else { one() });
        client.hedge_delay = 2 * SECOND;
        client.incr("k", 1).await.unwrap();
        nodes.step_wall_clock(wall_step_ms);

        client.get("k").await.unwrap();
        client.incr("k", 1).await.unwrap();
        assert_eq!(nodes.requests()[2].valid_until_ms(), Some(base_ms + 1500 + 7000));
    }
}

#[tokio::test(start_paused = true)]
async fn batch_keeps_settled_results_and_combines_the_outcomes_of_the_others() {
    let value = |value| json!({ "status": 200, "value": value, "version": 1 });
    let refusal = |status, outcome| json!({ "status": status, "outcome": outcome });

    // The responses to the first and the second attempt. A write keeps its first success, whereas the read,
    // which is the last operation, takes the later value.
    let responses = [
        [value(1), refusal(504, "unknown"), refusal(504, "unknown"), refusal(503, "not_applied"), value(7)],
        [
            refusal(503, "not_applied"),
            value(2),
            refusal(507, "not_applied"),
            refusal(507, "not_applied"),
            value(8),
        ],
    ];
    let (client, nodes) = FakeNodes::start(&["a", "b"], move |sent| {
        respond(200, &json!({ "results": responses[sent.number] }).to_string())
    });

    let writes = ["a", "b", "c", "d"].map(|key| Operation::incr(key, 1));
    let results = client.batch(writes.into_iter().chain([Operation::get("e")])).await.unwrap();
    let describe = |result: &Result<OperationResult, ClientError>| match result {
        Ok(OperationResult::Get(Some(entry))) => entry.value.json::<u8>().unwrap().to_string(),
        Ok(other) => format!("{other:?}"),
        Err(error) => format!("{:?}", error.outcome()),
    };
    assert_eq!(
        results.iter().map(describe).collect::<Vec<_>>(),
        ["Incr(1)", "Incr(2)", "Unknown", "NotApplied", "8"]
    );
    assert_eq!(nodes.timeline(), "a@0 b@0");
}

#[tokio::test(start_paused = true)]
async fn raw_request_tries_each_endpoint_once_and_is_never_hedged() {
    let write = ApiRequest::new(Method::POST, "/v1/cluster/groups");
    for (request, first, timeline) in [
        (write.clone(), unreachable(), "a@0 b@0"),
        (write.clone(), refuse(503, "no-leader", "not_applied"), "a@0 b@0"),
        (write.clone(), refuse(503, "no-leader", "unknown"), "a@0"),
        (write.clone(), refuse(429, "rate-limited", "not_applied"), "a@0"),
        (write.clone(), lost(), "a@0"),
        (write.clone(), Reply::Silence, "a@0"),
        (write.clone().with_idempotency_key(), lost(), "a@0 b@0"),
        // A read divides its timeout of 5 s between the two endpoints.
        (ApiRequest::new(Method::GET, "/v1/slow"), Reply::Silence, "a@0 b@2500"),
    ] {
        let (client, nodes) = pair(first, unreachable());
        client.call(&request).await.unwrap_err();
        assert_eq!(nodes.timeline(), timeline, "{request:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn invalidations_and_changes_of_voters_are_not_hedged() {
    let (client, nodes) = pair(Reply::Silence, one());
    assert_eq!(client.invalidate_prefix("p").await.unwrap_err().outcome(), Outcome::Unknown);
    assert_eq!((nodes.timeline().as_str(), nodes.now_ms()), ("a@0", 5000));

    let (client, nodes) = pair(lost(), one());
    client.invalidate_prefix("p").await.unwrap();
    assert_eq!(nodes.requests().len(), 2);

    let (client, nodes) = pair(lost(), one());
    assert_eq!(client.add_voter(1, 4).await.unwrap_err().outcome(), Outcome::Unknown);
    assert_eq!(nodes.timeline(), "a@0");
}

#[tokio::test(start_paused = true)]
async fn change_of_voters_outlasts_unknown_states_and_missing_fields() {
    let (client, _) = FakeNodes::start(&["a"], |sent| match sent.number {
        0 => respond(202, r#"{"id":"o","state":"queued"}"#),
        1 => respond(200, r#"{"id":"o"}"#),
        2 => respond(200, r#"{"id":"o","state":"failed","error":{"kind":"conflict","outcome":"partial"}}"#),
        _ => respond(200, r#"{"voters":[1]}"#),
    });
    let error = client.add_voter(1, 4).await.unwrap_err();
    assert_eq!(
        (error.problem_type(), error.outcome()),
        (Some(crate::ProblemType::Conflict), Outcome::Unknown)
    );
    assert_eq!(client.voters(1).await.unwrap().voters, [1]);
}

#[tokio::test(start_paused = true)]
async fn fill_lease_is_requested_from_the_node_that_served_the_read() {
    // The requests are the read, its hedge, the request for the fill lease (the right to load the key), and
    // the write of the loaded value. The third is slow, but must not be hedged.
    let (client, nodes) = FakeNodes::start(&["a", "b"], |sent| match sent.number {
        0 => Reply::Silence,
        1 => refuse(404, "miss", "not_applied"),
        2 => refuse(404, "miss", "not_applied").with("x-quorate-fill", 7).after_ms(1000),
        _ => refuse(412, "version-mismatch", "not_applied"),
    });
    let loaded = Cache::new(client).get_or_load("k", async || Ok::<_, String>(Some(1))).await;
    assert_eq!(loaded.unwrap(), Some(1));
    assert_eq!(nodes.timeline(), "a@0 b@300 b@300 b@1300");
}

#[tokio::test(start_paused = true)]
async fn cache_reads_text_as_a_string() {
    let (client, _) = FakeNodes::start(&["a"], |_| respond(200, r#"{"value":"Ann","version":1}"#));
    let cache = Cache::new(client);
    let read = cache.get_or_load("k", async || Err::<Option<String>, _>("it was loaded")).await;
    assert_eq!(read.unwrap().as_deref(), Some("Ann"));
}

#[tokio::test(start_paused = true)]
async fn cached_value_that_cannot_be_deserialized_is_an_error_and_stays() {
    let list = || respond(200, r#"{"value":["a"],"version":1,"expires_in_ms":500}"#);
    let load = async || -> Result<Option<u32>, String> { panic!("the loader must not run") };

    let (client, nodes) = FakeNodes::start(&["a"], move |_| list());
    let read = Cache::new(client).get_or_load("k", load).await;
    assert!(matches!(read, Err(LoadError::Serializer(_))), "{read:?}");
    assert_eq!(nodes.requests().len(), 1);

    // A refresh must not replace the value either.
    let (client, _) = FakeNodes::start(&["a"], move |_| list().with("x-quorate-fill", 7));
    let read = Cache::new(client).refresh(SECOND).get_or_load("k", load).await;
    assert!(matches!(read, Err(LoadError::Serializer(_))), "{read:?}");
}

#[tokio::test(start_paused = true)]
async fn loaded_value_that_cannot_be_deserialized_is_not_stored() {
    #[derive(Debug, serde::Serialize, serde::Deserialize)]
    struct Lossy {
        #[serde(rename(serialize = "other"))]
        field: u8,
    }

    let (client, nodes) =
        FakeNodes::start(&["a"], |_| refuse(404, "miss", "not_applied").with("x-quorate-fill", 7));
    let read = Cache::new(client).get_or_load("k", async || Ok::<_, String>(Some(Lossy { field: 1 }))).await;
    assert!(matches!(read, Err(LoadError::Serializer(_))), "{read:?}");
    assert!(nodes.requests().iter().all(|sent| sent.method != Method::PUT));
}

#[tokio::test(start_paused = true)]
async fn every_error_type_reports_an_outage_as_unavailable() {
    let (client, _) = FakeNodes::start(&["a"], |_| unreachable());
    assert!(client.incr("k", 1).await.unwrap_err().is_unavailable());
    assert!(client.lock("l", SECOND, Duration::ZERO).await.unwrap_err().is_unavailable());

    let load = async || Ok::<_, String>(Some(1));
    assert!(Cache::new(client).get_or_load("k", load).await.unwrap_err().is_unavailable());
}

#[test]
fn floats_keep_their_last_digit() {
    use crate::{Json, Serializer};

    for step in 1..2000_u64 {
        let number = f64::from_bits(step.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 2);
        assert_eq!(Put::json(&number).unwrap().value.json::<f64>().unwrap(), number);
        let loaded: f64 = Json.deserialize(&Json.serialize(&number).unwrap()).unwrap();
        assert_eq!(loaded, number);
    }
}

#[test]
fn number_that_json_cannot_represent_is_refused() {
    use crate::{Json, Serializer};

    for number in [f64::INFINITY, f64::NEG_INFINITY, f64::NAN] {
        let nested = std::collections::BTreeMap::from([("a".to_owned(), vec![(1, Some(number))])]);
        assert!(Put::json(&number).is_err() && Put::json(&(number as f32)).is_err(), "{number}");
        assert!(Put::json(&nested).is_err() && Json.serialize(&nested).is_err(), "{number}");
    }

    let raw = serde_json::value::RawValue::from_string("1.10".to_owned()).unwrap();
    let put = Put::json(&(1.5, None::<f64>, u128::MAX, raw, Ok::<_, ()>('a'), SECOND)).unwrap();
    let expected = format!(r#"[1.5,null,{},1.10,{{"Ok":"a"}},{{"secs":1,"nanos":0}}]"#, u128::MAX);
    assert_eq!(put.value.bytes(), expected.as_bytes());
}

#[tokio::test(start_paused = true)]
async fn every_call_of_a_wait_for_a_lock_but_the_last_keeps_the_place() {
    // In the last case, the first response arrives after the end of the wait.
    for (wait_ms, latency_ms, expected) in [
        (0, 0, &[false][..]),
        (1000, 0, &[false]),
        (2500, 0, &[true, true, false]),
        (1100, 200, &[true, false]),
    ] {
        let wait = Duration::from_millis(wait_ms);
        let (client, nodes) = FakeNodes::start(&["a"], move |sent| {
            let locked = refuse(423, "locked", "not_applied").with("x-quorate-stored", true);
            let Some((_, rest)) = sent.path.split_once("wait=") else { return locked };
            locked.after_ms(rest.split_once("ms").unwrap().0.parse::<u64>().unwrap() + latency_ms)
        });
        assert_eq!(client.acquire_lock("l", "o", 9 * SECOND, wait).await.unwrap(), None);
        assert!(matches!(client.lock("l", 9 * SECOND, wait).await, Err(crate::LockError::Timeout { .. })));

        let kept: Vec<_> =
            nodes.requests().iter().map(|sent| sent.path.contains("keep_place=true")).collect();
        assert_eq!(kept, expected.repeat(2), "a wait of {wait_ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn cancelled_release_still_releases_the_lock() {
    let lock = r#"{"name":"l","owner":"o","fence":1,"expires_in_ms":1}"#;
    let (client, nodes) = FakeNodes::start(&["a"], |_| respond(200, lock));
    let guard = client.lock("l", 30 * SECOND, Duration::ZERO).await.unwrap();
    assert!(guard.release().now_or_never().is_none());

    // Virtual time advances only when no task can run.
    sleep(SECOND).await;
    assert_eq!(nodes.requests().last().unwrap().method, Method::DELETE);
}

#[tokio::test(start_paused = true)]
async fn progress_event_moves_the_cursor_of_a_watch_and_is_not_delivered() {
    let (client, _) = FakeNodes::start(&["a"], |_| events("event: progress\nid: 1\ndata: {}\n\n"));
    let mut watch = client.watch(WatchOptions::default()).await.unwrap();
    assert!(timeout(SECOND, watch.try_next()).await.is_err());
    assert_eq!(watch.cursor(), Some("1"));
}

#[test]
fn client_with_tls_settings_uses_only_https() {
    let tls = std::sync::Arc::new(crate::tls::trusting(rustls::RootCertStore::empty()).with_no_client_auth());
    let client = |endpoint: &str| {
        let (endpoints, tls) = (vec!["https://10.0.0.1".to_owned(), endpoint.to_owned()], Some(tls.clone()));
        Client::new(crate::ClientOptions { endpoints, tls, ..Default::default() })
    };

    assert_eq!(
        &*client("[::1]").unwrap().route(None, Instant::now()).candidates[1].endpoint.url,
        "https://[::1]:7070"
    );
    assert_eq!(
        &*client("[::1]:80").unwrap().route(None, Instant::now()).candidates[1].endpoint.url,
        "https://[::1]:80"
    );
    for endpoint in ["http://a", "HTTP://a:7070"] {
        assert!(client(endpoint).unwrap_err().to_string().contains("https://"), "{endpoint}");
    }
}

#[tokio::test(start_paused = true)]
async fn watch_resumes_from_its_cursor_at_the_next_node() {
    let progress = "event: progress\nid: 1\ndata: {}\n\n";

    // A silent stream is abandoned after 2 s: the progress interval of 500 ms, plus 1.5 s. A stream that
    // has ended is reopened after 200 ms.
    for (first, timeline) in [
        (events(progress), "a@0 b@2000"),
        (events(&format!("{progress}event: end\ndata: {{}}\n\n")), "a@0 b@200"),
        (respond(200, progress), "a@0 b@200"),
    ] {
        let (client, nodes) = pair(first, events("event: reset\nid: 2\ndata: {}\n\n"));
        let mut watch = client.watch(WatchOptions::default()).await.unwrap();
        assert!(matches!(watch.try_next().await, Ok(Some(ChangeEvent::Reset))));
        assert_eq!(watch.cursor(), Some("2"));
        assert_eq!(nodes.timeline(), timeline);
        assert_eq!(nodes.requests()[1].headers[headers::LAST_EVENT_ID], "1");
    }
}

#[tokio::test(start_paused = true)]
async fn address_of_a_foreign_cluster_gets_only_a_probe_without_a_token() {
    let topology = json!({
        "cluster_id": "ours",
        "nodes": [{ "id": 1, "url": "http://foreign" }, { "id": 2, "url": "http://b" }],
        "groups": [{ "id": 1, "leader": 1, "replicas": [1, 2] }],
        "slots": [{ "first": 0, "last": 16383, "group": 1 }],
    });
    let (mut client, nodes) = FakeNodes::start(&["tunnel"], move |sent| match sent.host.as_str() {
        _ if sent.path.starts_with("/v1/topology") => respond(200, &topology.to_string()),
        "b" if sent.at_ms >= 200 => refuse(421, "misdirected", "not_applied"),
        _ => one(),
    });
    client.has_discovery = true;
    for _ in 0..4 {
        client.incr("k", 1).await.unwrap();
        sleep(SECOND / 10).await;
    }

    // Another cluster replaces `b` after 200 ms. The second request reads the topology.
    assert_eq!(nodes.timeline(), "tunnel@0 tunnel@0 b@100 b@200 tunnel@200 tunnel@300");
    assert_eq!(nodes.requests()[2].headers[headers::CLUSTER_ID], "ours");
    let probes = nodes.probes.lock();
    assert_eq!(probes.iter().filter(|probe| probe.host == "foreign").count(), 1);
    assert!(probes.iter().all(|probe| !probe.headers.contains_key(AUTHORIZATION)));
}
