//! Tests of reads that share a request. They run in virtual time.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake};

use futures_util::FutureExt;
use futures_util::future::join_all;
use hyper::Method;
use serde_json::json;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::application_tests::{keys, keys_of, problem, results, success};
use super::fake_nodes::{FakeNodes, Reply, Sent, refuse, respond};
use super::shared_reads::IN_FLIGHT_BEFORE_SHARING;
use super::*;
use crate::{Cache, ClientOptions, Consistency, headers};

const MS: Duration = Duration::from_millis(1);
const HOUR: Duration = Duration::from_secs(3600);

/// Nodes at which enough silent reads are in flight that later ones gather.
struct Busy {
    client: Client,
    nodes: Arc<FakeNodes>,
    blockers: Vec<JoinHandle<String>>,
}

impl Busy {
    /// `batch` responds to the shared requests, which it gets with their number. A `GET` has the value
    /// `alone`.
    async fn start(hosts: &[&str], batch: impl Fn(usize, &Sent) -> Reply + Send + Sync + 'static) -> Self {
        let options = ClientOptions { hedge_delay: Some(HOUR), ..ClientOptions::default() };
        let (client, nodes) = FakeNodes::start_with(hosts, &options, move |sent| match sent.method {
            Method::POST => batch(sent.number - IN_FLIGHT_BEFORE_SHARING, sent),
            _ if sent.path.contains("blocker") => Reply::Silence,
            _ if sent.path.contains("forbidden") => refuse(403, "forbidden", "not_applied"),
            _ if sent.path.contains("invalid") => refuse(400, "bad-request", "not_applied"),
            _ if sent.path.contains("fill=") => refuse(404, "miss", "not_applied").with("x-quorate-fill", 7),
            _ => respond(200, r#"{"value":"alone","version":1}"#),
        });

        let block = |_| {
            let client = client.clone().timeout(HOUR);
            tokio::spawn(async move { get(&client, "blocker").await })
        };
        let blockers = (0..IN_FLIGHT_BEFORE_SHARING).map(block).collect();
        while nodes.requests().len() < IN_FLIGHT_BEFORE_SHARING {
            tokio::task::yield_now().await;
        }
        Self { client, nodes, blockers }
    }

    /// Returns the requests after the silent reads.
    fn requests(&self) -> Vec<Sent> {
        self.nodes.requests().split_off(IN_FLIGHT_BEFORE_SHARING)
    }

    /// Returns the host and the time of each of those, with the number of keys of a batch.
    fn timeline(&self) -> String {
        let describe = |sent: &Sent| match sent.method {
            Method::POST => format!("{}@{}x{}", sent.host, sent.at_ms, keys_of(sent).len()),
            _ => format!("{}@{}", sent.host, sent.at_ms),
        };
        self.requests().iter().map(describe).collect::<Vec<_>>().join(" ")
    }
}

/// Returns each key as its value, except for those that are named after another result.
fn echo(_: usize, sent: &Sent) -> Reply {
    results(sent, |_, key| match key {
        "missing" => problem(404, "miss"),
        "large" => problem(303, "send-alone"),
        "forbidden" => problem(403, "forbidden"),
        _ => success(key),
    })
}

/// Returns the value, `miss`, or the kind of the error.
async fn get(client: &Client, key: &str) -> String {
    match client.get(key).await {
        Ok(entry) => entry.map_or("miss".to_owned(), |entry| entry.value.text().unwrap().to_owned()),
        Err(ClientError::Rejected(problem)) => problem.kind().to_owned(),
        Err(ClientError::NoResponse { .. }) => "timeout".to_owned(),
        Err(error) => panic!("{error:?}"),
    }
}

async fn get_all(client: &Client, keys: &[&str]) -> Vec<String> {
    join_all(keys.iter().map(|key| get(client, key))).await
}

#[tokio::test(start_paused = true)]
async fn gathered_reads_share_a_request_and_only_hits_and_misses_count() {
    let busy = Busy::start(&["a"], echo).await;
    let values = get_all(&busy.client, &["k", "missing", "large", "forbidden", "k"]).await;

    assert_eq!(values, ["k", "miss", "alone", "forbidden", "k"]);
    assert_eq!(busy.timeline(), "a@1x5 a@1 a@1");
    let requests = busy.requests();
    assert_eq!(requests[0].path, "/v1/batch?shared=true&timeout=4000ms");
    assert!(!requests[0].headers.contains_key(headers::IDEMPOTENCY_KEY));
}

#[tokio::test(start_paused = true)]
async fn gathered_reads_leave_when_the_batch_is_full_or_a_request_ends() {
    let busy = Busy::start(&["a"], |number, sent| echo(number, sent).after_ms(10)).await;
    let keys = keys(130);
    assert_eq!(join_all(keys.iter().map(|key| get(&busy.client, key))).await, keys);

    let end_blockers = async {
        for blocker in &busy.blockers {
            blocker.abort();
        }
    };
    tokio::join!(biased; get_all(&busy.client, &["x", "y"]), end_blockers);
    assert_eq!(get(&busy.client, "k").await, "alone");
    assert_eq!(busy.timeline(), "a@0x128 a@1x2 a@11x2 a@21");
}

#[tokio::test(start_paused = true)]
async fn read_never_joins_a_request_that_was_sent() {
    let busy = Busy::start(&["a"], |number, sent| echo(number, sent).after_ms(10)).await;
    let late = async {
        sleep(MS * 2).await;
        get(&busy.client, "k").await
    };

    assert_eq!(tokio::join!(get_all(&busy.client, &["k", "k"]), late).1, "alone");
    assert_eq!(busy.timeline(), "a@1x2 a@3");
}

#[tokio::test(start_paused = true)]
async fn reads_with_other_options_do_not_gather() {
    let busy = Busy::start(&["a"], echo).await;
    busy.client.get_with("k", Consistency::Local).await.unwrap();
    get(&busy.client.clone().token(None), "k").await;
    get(&busy.client.clone().on_attempt(|_| ()), "k").await;
    get(&busy.client.clone().share_reads(false), "k").await;
    assert_eq!(busy.timeline(), "a@0 a@0 a@0 a@0");
}

#[tokio::test(start_paused = true)]
async fn reads_of_several_namespaces_keep_their_own() {
    let busy = Busy::start(&["a"], |_, sent| {
        let body: serde_json::Value = serde_json::from_slice(&sent.body).unwrap();
        results(sent, |at, _| json!({ "status": 200, "version": 1, "value": body["operations"][at]["ns"] }))
    })
    .await;
    let other = busy.client.namespace("other");
    assert_eq!(tokio::join!(get(&busy.client, "k"), get(&other, "k")), ("default".into(), "other".into()));
}

#[tokio::test(start_paused = true)]
async fn dropped_caller_does_not_strand_the_others() {
    let busy = Busy::start(&["a"], |number, sent| echo(number, sent).after_ms(10)).await;
    let spawn = |key: &'static str| {
        let client = busy.client.clone();
        tokio::spawn(async move { get(&client, key).await })
    };

    // The first caller creates the request, and is dropped while it gathers. The second has sent it.
    let [first, second, third] = ["0", "1", "2"].map(spawn);
    tokio::task::yield_now().await;
    first.abort();
    sleep(MS * 5).await;
    second.abort();

    assert_eq!(third.await.unwrap(), "2");
    assert_eq!(busy.timeline(), "a@1x2");
}

/// On several threads, the dropped caller may be the only one that would have acted on the latest wake-up.
#[tokio::test(start_paused = true)]
async fn dropped_caller_wakes_the_others() {
    struct Flag(AtomicBool);
    impl Wake for Flag {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    let busy = Busy::start(&["a"], echo).await;
    let is_woken = Arc::new(Flag(AtomicBool::new(false)));
    let mut other = pin!(get(&busy.client, "x"));
    assert!(other.as_mut().poll(&mut Context::from_waker(&is_woken.clone().into())).is_pending());

    assert!(get(&busy.client, "y").now_or_never().is_none());
    assert!(is_woken.0.load(Ordering::Relaxed));
}

#[tokio::test(start_paused = true)]
async fn request_ends_with_its_last_caller() {
    let busy = Busy::start(&["a", "b"], |_, _| Reply::Silence).await;
    assert!(get_all(&busy.client, &["x", "y"]).now_or_never().is_none());
    timeout(MS * 5, get_all(&busy.client, &["x", "y"])).await.unwrap_err();

    // The request would have been hedged by now, and would still count as in flight.
    sleep(MS * 4000).await;
    busy.blockers[0].abort();
    sleep(MS).await;
    get(&busy.client, "k").await;
    assert_eq!(busy.timeline(), "a@1x2 a@4006");
}

#[tokio::test(start_paused = true)]
async fn request_hedges_for_its_shortest_caller_and_lasts_for_its_longest() {
    let script = |number, sent: &Sent| if number < 3 { Reply::Silence } else { echo(number, sent) };
    let busy = Busy::start(&["a", "b"], script).await;
    let short = async { (get(&busy.client.clone().timeout(MS * 90), "x").await, busy.nodes.now_ms()) };

    assert_eq!(tokio::join!(short, get(&busy.client, "y")), (("timeout".into(), 90), "y".into()));
    assert_eq!(busy.timeline(), "a@1x2 b@31x2 a@61x2 b@91x2");
}

#[tokio::test(start_paused = true)]
async fn caller_ends_with_the_latest_refusal() {
    let busy = Busy::start(&["a"], |number, sent| match number {
        0 => refuse(429, "rate-limited", "not_applied").with("retry-after", 2),
        _ => echo(number, sent),
    })
    .await;
    let short = busy.client.clone().timeout(MS * 1000);
    assert_eq!(tokio::join!(get(&short, "x"), get(&busy.client, "y")), ("rate-limited".into(), "y".into()));
}

#[tokio::test(start_paused = true)]
async fn refused_request_gives_each_read_its_own_result_and_sharing_continues() {
    let busy = Busy::start(&["a"], |number, sent| match number {
        0 => refuse(400, "bad-request", "not_applied"),
        _ => echo(number, sent),
    })
    .await;

    assert_eq!(get_all(&busy.client, &["x", "invalid"]).await, ["alone", "bad-request"]);
    assert_eq!(get_all(&busy.client, &["x", "y"]).await, ["x", "y"]);
    assert_eq!(busy.timeline(), "a@1x2 a@1 a@1 a@2x2");
}

#[tokio::test(start_paused = true)]
async fn load_requests_its_lease_where_the_shared_read_was_served() {
    let script = |number, sent: &Sent| if number == 0 { Reply::Silence } else { echo(number, sent) };
    let busy = Busy::start(&["a", "b"], script).await;
    let cache = Cache::new(busy.client.clone()).timeout(MS * 90);

    let load = cache.get_or_load("missing", async || Ok::<_, String>(Some(1)));
    assert_eq!(tokio::join!(load, get(&busy.client, "k")).0.unwrap(), Some(1));
    assert_eq!(busy.timeline(), "a@1x2 b@31x2 b@31 a@31");
}
