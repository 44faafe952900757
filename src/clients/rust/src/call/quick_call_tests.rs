//! Tests of the early hedge after quick calls. They run in virtual time, and assert the exact schedule of
//! attempts. See `tests` for the notation.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use hyper::Method;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use self::Kind::{Read, Write};
use super::fake_nodes::{FakeNodes, Reply, Sent, refuse, respond};
use crate::{ApiRequest, Client, ClientOptions};

type Script = Box<dyn Fn(&Sent) -> Reply + Send>;

#[derive(Debug, Clone, Copy)]
enum Kind {
    Read,
    Write,
}

/// A client of the nodes `a`, `b` and `c`, whose script can change.
struct Run {
    client: Client,
    nodes: Arc<FakeNodes>,
    script: Arc<Mutex<Script>>,
}

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn one() -> Reply {
    respond(200, r#"{"value":1,"version":1}"#)
}

impl Run {
    fn new() -> Self {
        Self::with(&ClientOptions::default())
    }

    fn with(options: &ClientOptions) -> Self {
        let script = Arc::new(Mutex::new(Box::new(|_: &Sent| one()) as Script));
        let current = script.clone();
        let (client, nodes) =
            FakeNodes::start_with(&["a", "b", "c"], options, move |sent| current.lock()(sent));
        Self { client, nodes, script }
    }

    fn follow(&self, script: impl Fn(&Sent) -> Reply + Send + 'static) {
        *self.script.lock() = Box::new(script);
    }

    async fn call(&self, kind: Kind) {
        match kind {
            Read => assert!(self.client.get("k").await.unwrap().is_some()),
            Write => assert_eq!(self.client.incr("k", 1).await.unwrap(), 1),
        }
    }

    /// Makes one call after another, for each of which every node takes this time.
    async fn make_calls(&self, kind: Kind, count: usize, latency_ms: u64) {
        self.follow(move |_| one().after_ms(latency_ms));
        for _ in 0..count {
            self.call(kind).await;
        }
    }

    /// Returns the attempts of a call while these hosts are paused, with the times since its start.
    async fn attempts_of(&self, call: impl Future, paused: &'static str) -> String {
        self.follow(move |sent| if paused.contains(&sent.host) { Reply::Silence } else { one() });
        let (earlier, started_ms) = (self.nodes.requests().len(), self.nodes.now_ms());
        call.await;

        let describe = |sent: &Sent| format!("{}@{}", sent.host, sent.at_ms - started_ms);
        self.nodes.requests()[earlier..].iter().map(describe).collect::<Vec<_>>().join(" ")
    }
}

#[tokio::test(start_paused = true)]
async fn early_hedge_needs_10_quick_calls_at_first_and_100_after_a_slow_one() {
    for kind in [Read, Write] {
        for (slow, quick, hedge_ms) in [(0, 9, 300), (0, 10, 80), (1, 99, 300), (1, 100, 80)] {
            let run = Run::new();
            run.make_calls(kind, slow, 20).await;
            run.make_calls(kind, quick, 19).await;
            let attempts = run.attempts_of(run.call(kind), "a").await;
            assert_eq!(attempts, format!("a@0 b@{hedge_ms}"), "{kind:?} after {slow} and {quick} calls");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn reads_and_writes_count_separately() {
    for (quick, slow) in [(Read, Write), (Write, Read)] {
        let run = Run::new();
        run.make_calls(quick, 10, 1).await;
        run.make_calls(slow, 1, 50).await;
        assert_eq!(run.attempts_of(run.call(quick), "a").await, "a@0 b@80");
        assert_eq!(run.attempts_of(run.call(slow), "a").await, "a@0 b@300");
    }
}

#[tokio::test(start_paused = true)]
async fn final_refusal_counts_and_a_retried_call_does_not() {
    for (reply, attempts) in [
        (refuse(403, "forbidden", "not_applied"), "a@0 b@300"),
        (refuse(429, "rate-limited", "not_applied"), "a@0 b@80"),
    ] {
        let run = Run::new();
        run.make_calls(Write, 10, 1).await;
        run.follow(move |sent| if sent.host == "a" { reply.clone() } else { one() }.after_ms(50));
        let _ = run.client.incr("k", 1).await;
        assert_eq!(run.attempts_of(run.call(Write), "a").await, attempts);
    }
}

#[tokio::test(start_paused = true)]
async fn second_hedge_follows_the_whole_delay() {
    let run = Run::new();
    run.make_calls(Read, 10, 1).await;
    assert_eq!(run.attempts_of(run.call(Read), "a b").await, "a@0 b@80 c@380");
}

#[tokio::test(start_paused = true)]
async fn calls_keep_hedging_early_until_the_whole_delay_makes_the_endpoint_avoided() {
    let run = Run::new();
    run.make_calls(Read, 10, 1).await;
    for attempts in ["a@0 b@80", "a@0 b@80", "a@0 b@80", "a@0 b@80", "b@0"] {
        assert_eq!(run.attempts_of(run.call(Read), "a").await, attempts);
    }
}

#[tokio::test(start_paused = true)]
async fn delay_that_the_application_has_set_stays_fixed() {
    let run = Run::with(&ClientOptions { hedge_delay: Some(ms(300)), ..ClientOptions::default() });
    run.make_calls(Read, 10, 1).await;
    assert_eq!(run.attempts_of(run.call(Read), "a").await, "a@0 b@300");
}

#[tokio::test(start_paused = true)]
async fn other_rules_for_the_delay_still_apply() {
    let get = || ApiRequest::new(Method::GET, "/v1/x").hedged();
    for (request, is_stream, attempts) in [
        (get().timeout(ms(150)), false, "a@0 b@50"),
        (get().bytes(vec![0; 1 << 20]), false, "a@0 b@1080"),
        (get().waiting(ms(500)), false, "a@0 b@800"),
        (get(), true, "a@0 b@300"),
    ] {
        let run = Run::new();
        run.make_calls(Read, 10, 1).await;
        let call = async {
            match is_stream {
                true => assert!(run.client.open(&request).await.is_ok()),
                false => assert!(run.client.call(&request).await.is_ok()),
            }
        };
        assert_eq!(run.attempts_of(call, "a").await, attempts);
    }
}

#[tokio::test(start_paused = true)]
async fn time_in_the_queue_neither_counts_nor_delays_the_hedge() {
    let mut run = Run::with(&ClientOptions { max_connections: 1, ..ClientOptions::default() });
    run.client.shares_reads = false;
    run.follow(|sent| if sent.number == 10 { Reply::Silence } else { one().after_ms(15) });
    join_all((0..11).map(|_| run.call(Read))).await;
    assert!(run.nodes.timeline().ends_with("a@135 a@150 b@230"), "{}", run.nodes.timeline());
}

#[tokio::test(start_paused = true)]
async fn no_write_of_500_a_second_outlasts_the_election() {
    let run = &Run::new();
    run.make_calls(Write, 10, 1).await;
    let elected_ms = run.nodes.now_ms() + 125;
    run.follow(move |sent| match sent.host.as_str() {
        "a" => Reply::Silence,
        _ => one().after_ms(elected_ms.saturating_sub(sent.at_ms)),
    });

    let writes = (0..250).map(|index| async move {
        sleep(ms(2 * index)).await;
        timeout(ms(126), run.call(Write)).await.is_ok()
    });
    assert_eq!(join_all(writes).await, [true; 250]);
}

#[tokio::test(start_paused = true)]
async fn healthy_cluster_gets_hedges_for_less_than_1_percent_of_the_calls() {
    for (name, steps, repeats, hedges) in [
        ("slow disks", [(Read, 9, 1), (Write, 1, 100)], 101, 0),
        ("long round trips", [(Read, 1, 100), (Write, 1, 101)], 505, 0),
        ("reads that sometimes wait for a sync", [(Read, 19, 1), (Read, 1, 100)], 50, 1),
        ("the worst case", [(Write, 100, 1), (Write, 1, 100)], 10, 10),
    ] {
        let (run, mut calls) = (Run::new(), 0);
        for _ in 0..repeats {
            for (kind, count, latency_ms) in steps {
                run.make_calls(kind, count, latency_ms).await;
                calls += count;
            }
        }
        assert_eq!(run.nodes.requests().len() - calls, hedges, "{name}");
        assert!(100 * hedges < calls, "{name}");
    }
}
