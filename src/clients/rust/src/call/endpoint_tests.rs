//! Tests of short timeouts, avoided endpoints, host names and the connection limit. They run in virtual time,
//! and assert the exact schedule of attempts. See `tests` for the notation.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use hyper::header::AUTHORIZATION;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::fake_nodes::{FakeNodes, Reply, Sent, events, refuse, respond, unreachable};
use crate::{Cache, Client, ClientError, ClientOptions, Outcome, PeerError, WatchOptions};

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn one() -> Reply {
    respond(
        200,
        r#"{"value":1,"version":1,"name":"l","owner":"o","fence":1,"expires_in_ms":1,"released":true}"#,
    )
}

/// Returns a script in which only this host is silent.
fn silent(host: &'static str) -> impl Fn(&Sent) -> Reply + Send + Sync {
    move |sent| if sent.host == host { Reply::Silence } else { one() }
}

/// Returns a client for the nodes `a` and `b`, of which `a` does not even respond to probes.
fn with_paused_node() -> (Client, Arc<FakeNodes>) {
    let (client, nodes) = FakeNodes::start(&["a", "b"], silent("a"));
    nodes.set_probe_reply("a", Some(Reply::Silence));
    (client, nodes)
}

fn with_limit(
    max_connections: usize,
    hosts: &[&str],
    script: impl Fn(&Sent) -> Reply + Send + Sync + 'static,
) -> (Client, Arc<FakeNodes>) {
    FakeNodes::start_with(hosts, &ClientOptions { max_connections, ..ClientOptions::default() }, script)
}

/// Reads a key at each of these times.
async fn read_at(client: &Client, nodes: &FakeNodes, times_ms: impl IntoIterator<Item = u64>) {
    for time_ms in times_ms {
        sleep(ms(time_ms - nodes.now_ms())).await;
        client.get("k").await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn call_hedges_after_the_hedge_delay_or_a_third_of_its_time() {
    for (timeout_ms, hedge_ms) in [(5000, 300), (900, 300), (240, 80), (30, 20)] {
        for (response_ms, timeline) in
            [(hedge_ms - 1, "a@0".into()), (hedge_ms + 1, format!("a@0 b@{hedge_ms}"))]
        {
            let (client, nodes) = FakeNodes::start(&["a", "b"], move |_| one().after_ms(response_ms));
            client.timeout(ms(timeout_ms)).get("k").await.unwrap();
            assert_eq!(nodes.timeline(), timeline, "with a timeout of {timeout_ms} ms");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn endpoint_is_avoided_a_whole_hedge_delay_after_a_cancelled_request() {
    let (client, nodes) = with_paused_node();
    let client = client.timeout(ms(240));
    read_at(&client, &nodes, [0, 299]).await;
    assert_eq!(nodes.timeline(), "a@0 b@80 a@299 b@379");

    let (client, nodes) = with_paused_node();
    read_at(&client.timeout(ms(240)), &nodes, [0, 300]).await;
    assert_eq!(nodes.timeline(), "a@0 b@80 b@300");
}

#[tokio::test(start_paused = true)]
async fn response_restarts_the_silence_of_the_other_requests() {
    for (read_ms, host) in [(399, "a"), (400, "b")] {
        let (client, nodes) = FakeNodes::start(&["a", "b"], |sent| match sent.number {
            0 => Reply::Silence,
            1 => one().after_ms(100),
            _ => one(),
        });
        let reads = async {
            read_at(&client, &nodes, [0]).await;
            read_at(&client, &nodes, [read_ms]).await;
        };
        tokio::join!(biased; async { client.get("k").await.unwrap() }, reads);
        assert_eq!(nodes.timeline(), format!("a@0 a@0 b@300 {host}@{read_ms}"));
    }
}

#[tokio::test(start_paused = true)]
async fn waits_and_idle_watches_make_no_endpoint_avoided() {
    let (client, nodes) = FakeNodes::start(&["a", "b"], |sent| match sent.number {
        0 => events("event: progress\nid: 1\ndata: {}\n\n"),
        1 => one().after_ms(1000),
        _ => one(),
    });
    let _watch = client.watch(WatchOptions::default()).await.unwrap();
    let lock = async { client.acquire_lock("l", "o", ms(9000), ms(1000)).await.unwrap() };
    tokio::join!(biased; lock, read_at(&client, &nodes, [900]));
    assert_eq!(nodes.timeline(), "a@0 a@0 a@900");
}

#[tokio::test(start_paused = true)]
async fn cold_writes_share_one_probe_and_succeed_within_a_short_timeout() {
    let (client, nodes) = with_paused_node();
    let short = client.clone().timeout(ms(240));
    join_all((0..500).map(|_| async { short.incr("k", 1).await.unwrap() })).await;
    assert_eq!((nodes.probe_timeline().as_str(), nodes.now_ms()), ("a@0 b@80", 80));

    // A short call does not depend on the probe of a long one, which hedges too late.
    let (client, _) = with_paused_node();
    let short = client.clone().timeout(ms(240));
    let (long, short) = tokio::join!(biased; client.incr("k", 1), short.invalidate_prefix("p"));
    assert!(long.is_ok() && short.is_ok());
}

#[tokio::test(start_paused = true)]
async fn writes_that_time_out_behind_a_probe_send_none_of_their_own() {
    let (client, nodes) = with_paused_node();
    nodes.set_probe_reply("b", Some(Reply::Silence));
    let client = client.timeout(ms(240));
    let errors = join_all((0..500).map(|_| async { client.incr("k", 1).await.unwrap_err() })).await;
    assert!(errors.iter().all(|error| error.outcome() == Outcome::NotApplied));
    assert_eq!(nodes.probe_timeline(), "a@0 b@80 a@160");
}

#[tokio::test(start_paused = true)]
async fn avoided_endpoint_gets_one_probe_a_second_and_only_a_200_restores_it() {
    let (client, nodes) =
        FakeNodes::start(&["a", "b"], |sent| if sent.number == 0 { Reply::Silence } else { one() });
    nodes.set_probe_reply("a", Some(respond(503, "")));
    read_at(&client, &nodes, [0, 1299, 1300, 2299, 2300]).await;
    sleep(ms(60_000)).await;
    assert_eq!(nodes.probe_timeline(), "a@1300 a@2300");

    nodes.set_probe_reply("a", None);
    read_at(&client, &nodes, [70_000, 70_001]).await;
    assert_eq!(nodes.timeline(), "a@0 b@300 b@1299 b@1300 b@2299 b@2300 b@70000 a@70001");
    assert!(nodes.probes.lock().iter().all(|probe| !probe.headers.contains_key(AUTHORIZATION)));
}

#[tokio::test(start_paused = true)]
async fn silent_probe_ends_after_three_hedge_delays_and_is_not_reported() {
    let (mut client, nodes) = with_paused_node();
    client.hedge_delay = ms(1000);
    let reported = Arc::new(Mutex::new(0));
    let count = reported.clone();
    let client = client.on_attempt(move |_| *count.lock() += 1);
    read_at(&client, &nodes, [0, 2000, 4999, 5000]).await;
    sleep(ms(1)).await;
    assert_eq!(nodes.probe_timeline(), "a@2000 a@5000");
    assert_eq!(*reported.lock(), nodes.requests().len());
}

#[tokio::test(start_paused = true)]
async fn each_address_is_an_endpoint_and_a_hedge_prefers_another_name() {
    let (client, nodes) = FakeNodes::start(&["x.test"], silent("x.test/1"));
    nodes.set_addresses("x.test", 0, &[1, 2, 3]);
    let addresses = Arc::new(Mutex::new(Vec::new()));
    let seen = addresses.clone();
    let client = client.on_attempt(move |report| seen.lock().push(report.address.unwrap().to_string()));
    read_at(&client, &nodes, [0, 400]).await;
    assert_eq!(nodes.timeline(), "x.test/1@0 x.test/2@300 x.test/2@400");
    assert_eq!(*addresses.lock(), ["10.0.0.2", "10.0.0.1", "10.0.0.2"]);

    let (client, nodes) = FakeNodes::start(&["x.test", "y.test"], silent("x.test/1"));
    nodes.set_addresses("x.test", 0, &[1, 2]);
    nodes.set_addresses("y.test", 10, &[3]);
    read_at(&client, &nodes, [0]).await;
    assert_eq!(nodes.timeline(), "x.test/1@0 y.test/3@300");
}

#[tokio::test(start_paused = true)]
async fn lookup_after_a_failure_moves_a_name_and_a_failed_one_keeps_its_addresses() {
    let (client, nodes) = FakeNodes::start(&["x.test"], |sent| match sent.number {
        1 => unreachable(),
        _ if sent.at_ms >= 3000 && sent.host == "x.test/1" => Reply::Silence,
        _ => one(),
    });
    nodes.set_addresses("x.test", 0, &[1]);
    read_at(&client, &nodes, [0]).await;
    nodes.set_addresses("x.test", 0, &[]);
    read_at(&client, &nodes, [1000]).await;

    nodes.set_addresses("x.test", 0, &[2]);
    read_at(&client, &nodes, [3000, 4000]).await;
    assert!(nodes.timeline().ends_with("x.test/1@3000 x.test/1@3300 x.test/2@3600 x.test/2@4000"));
    assert_eq!(*nodes.lookups.lock(), ["x.test@0", "x.test@1000", "x.test@3300"]);
}

#[tokio::test(start_paused = true)]
async fn unknown_name_has_one_lookup_in_flight_and_delays_no_call() {
    for (lookup_ms, lookups) in
        [(0, ["x.test@0", "x.test@1000", "x.test@2000"].as_slice()), (1450, &["x.test@0", "x.test@1500"])]
    {
        let (client, nodes) = FakeNodes::start(&["x.test", "10.0.0.9"], |_| one());
        nodes.set_addresses("x.test", lookup_ms, &[]);
        read_at(&client, &nodes, (0..=2500).step_by(100)).await;
        assert_eq!(nodes.now_ms(), 2500);
        assert_eq!(*nodes.lookups.lock(), lookups);
    }
}

#[tokio::test(start_paused = true)]
async fn call_without_an_address_waits_for_lookups() {
    let (client, nodes) = FakeNodes::start(&["x.test"], |_| one());
    nodes.set_addresses("x.test", 0, &[]);
    let error = client.clone().fail_fast().incr("k", 1).await.unwrap_err();
    assert_eq!((error.to_string().as_str(), nodes.now_ms()), ("http://x.test:80: unknown name", 0));

    let error = client.clone().timeout(ms(2500)).incr("k", 1).await.unwrap_err();
    assert!(error.is_temporary() && error.outcome() == Outcome::NotApplied);

    nodes.set_addresses("x.test", 700, &[1]);
    client.get("k").await.unwrap();
    assert_eq!(nodes.timeline(), "x.test/1@3700");
}

#[tokio::test(start_paused = true)]
async fn rejected_certificates_at_all_addresses_fail_a_call_at_once() {
    let (client, nodes) = FakeNodes::start(&["x.test"], |_| Reply::Fail(PeerError::Untrusted("CA".into())));
    nodes.set_addresses("x.test", 0, &[1, 2]);
    client.get("k").await.unwrap_err();
    assert_eq!((nodes.timeline().as_str(), nodes.now_ms()), ("x.test/1@0 x.test/2@0", 0));
}

#[tokio::test(start_paused = true)]
async fn old_address_is_dialled_after_a_new_lookup_or_one_hedge_delay() {
    for (read_ms, lookup_ms, attempt) in
        [(30_000, 100, "x.test/1@30000"), (30_001, 100, "x.test/2@30101"), (30_001, 1000, "x.test/1@30301")]
    {
        let (client, nodes) = FakeNodes::start(&["x.test"], |_| one());
        nodes.set_addresses("x.test", 0, &[1]);
        read_at(&client, &nodes, [0]).await;

        nodes.set_addresses("x.test", lookup_ms, &[2]);
        read_at(&client, &nodes, [read_ms]).await;
        assert_eq!(nodes.timeline(), format!("x.test/1@0 {attempt}"));
    }
}

#[tokio::test(start_paused = true)]
async fn attempts_queue_in_order_and_the_queue_causes_no_hedge() {
    let (client, nodes) = with_limit(2, &["a", "b"], |_| one().after_ms(200));
    let client = &client.share_reads(false);
    join_all((0..7).map(|key| async move { client.get(key.to_string()).await.unwrap() })).await;
    assert_eq!(nodes.timeline(), "a@0 a@0 a@200 a@200 a@400 a@400 a@600");
    assert!(nodes.requests().is_sorted_by_key(|sent| &sent.path));
}

#[tokio::test(start_paused = true)]
async fn queue_of_a_silent_endpoint_moves_on() {
    let (client, nodes) = with_limit(1, &["a", "b"], silent("a"));
    join_all((0..3).map(|_| async { client.get("k").await.unwrap() })).await;
    assert_eq!(nodes.timeline(), "a@0 b@300 b@300 b@300");
}

#[tokio::test(start_paused = true)]
async fn write_that_times_out_in_the_queue_is_not_applied() {
    let (client, nodes) = with_limit(1, &["a"], |_| one().after_ms(200));
    let short = client.clone().timeout(ms(100));
    let (_, queued) = tokio::join!(biased; client.incr("k", 1), short.incr("k", 1));
    let error = queued.unwrap_err();
    assert!(matches!(error, ClientError::Unreachable { .. }), "{error}");
    assert_eq!((error.outcome(), nodes.timeline().as_str()), (Outcome::NotApplied, "a@0"));
}

#[tokio::test(start_paused = true)]
async fn watches_waits_renewals_and_releases_do_not_queue() {
    let (client, nodes) = with_limit(1, &["a"], |sent| match sent.number {
        0 => one().after_ms(200),
        1 => events("event: progress\nid: 1\ndata: {}\n\n"),
        _ => one(),
    });
    let exempt = async {
        let _watch = client.watch(WatchOptions::default()).await.unwrap();
        let lock = client.acquire_lock("l", "o", ms(9000), ms(1000)).await.unwrap().unwrap();
        client.renew_lock(&lock, ms(9000)).await.unwrap();
        client.release_lock(&lock).await.unwrap();
    };
    tokio::join!(biased; read_at(&client, &nodes, [0]), exempt);
    assert_eq!(nodes.timeline(), "a@0 a@0 a@0 a@0 a@0");
}

#[tokio::test(start_paused = true)]
async fn time_in_the_queue_does_not_restart_a_request_for_a_fill_lease() {
    let miss = |_: &Sent| refuse(404, "miss", "not_applied").with("cache-status", "absent").after_ms(100);
    let (client, nodes) = with_limit(1, &["a"], miss);
    let cache = &Cache::new(client.share_reads(false)).timeout(ms(10_000));
    let load = async || Ok::<_, String>(Some(1));
    join_all((0..40).map(|key| async move { cache.get_or_load(&key.to_string(), load).await.unwrap() }))
        .await;
    assert_eq!((nodes.requests().len(), nodes.now_ms()), (80, 8000));
}

#[test]
fn connection_limit_of_zero_is_refused() {
    let error = Client::new(ClientOptions { max_connections: 0, ..ClientOptions::default() }).unwrap_err();
    assert!(error.to_string().contains("at least 1"), "{error}");
}
