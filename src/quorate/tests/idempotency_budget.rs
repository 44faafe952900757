//! What an operator sees of the budget for idempotency records, and that clients do not see the records.

use serde_json::json;

use crate::support::{Client, Cluster, HttpResponse, Redis, Server, eventually};

const BUDGET_BYTES: u64 = 32 << 10;
const USED_RATIO: &str = r#"quorate_idempotency_used_ratio{group="1"}"#;
const BUDGET: &str = r#"quorate_idempotency_budget_bytes{group="1"}"#;

/// Increments the one counter of these tests, with an idempotency key made from `number`.
async fn increment(client: &Client, number: u32, more_headers: &[(&str, &str)]) -> HttpResponse {
    let key = format!("request-{number}");
    let headers = [&[("content-type", "application/json"), ("idempotency-key", &key)], more_headers].concat();
    client.send("PATCH", "/v1/kv/default/counter", &headers, r#"{"op":"incr","by":1,"init":0}"#).await
}

async fn metric(client: &Client, series: &str) -> f64 {
    let reply = client.get("/metrics").await;
    let text = std::str::from_utf8(&reply.body).unwrap();
    let value = text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    value.unwrap_or_else(|| panic!("{series} is not in\n{text}")).parse().unwrap()
}

/// Runs the command line against a node, and returns all that it has printed.
fn run(server: &Server, arguments: &[&str]) -> String {
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_quorate"));
    let output = command.args(arguments).arg(format!("--endpoint={}", server.http)).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn gauge_and_doctor_warn_before_the_budget_is_full_and_their_remedy_works() {
    let cluster = Cluster::of_with(3, |config| {
        config.groups = 1;
        config.idempotency_memory = Some(BUDGET_BYTES);
    })
    .await;
    let (server, client) = (&cluster.servers[0], cluster.client(0));
    assert_eq!(metric(client, BUDGET).await as u64, BUDGET_BYTES);
    let healthy = run(server, &["doctor"]);
    assert!(healthy.contains("3/3 nodes up") && !healthy.contains("idempotency"), "{healthy}");

    // The metric and `quorate doctor` both warn while writes are still accepted.
    let mut sent = 0;
    while metric(client, USED_RATIO).await < 0.8 {
        for _ in 0..10 {
            sent += 1;
            assert!(increment(client, sent, &[]).await.status < 300);
        }
    }
    let bytes = metric(client, r#"quorate_idempotency_bytes{group="1"}"#).await as u64;
    assert!((BUDGET_BYTES / 2..BUDGET_BYTES).contains(&bytes), "{bytes}");
    let warning = run(server, &["doctor"]);
    assert!(warning.contains("a user's idempotency records take"), "{warning}");
    assert!(warning.contains("quorate config set idempotency-memory"), "{warning}");

    // The refusals begin when the gauge reaches 1.
    let warned_at = sent;
    let refused = loop {
        sent += 1;
        let response = increment(client, sent, &[]).await;
        if response.status >= 300 {
            break response;
        }
    };
    let problem = refused.not_applied(429, "queue-full");
    assert!(problem["detail"].as_str().unwrap().contains("--idempotency-memory"), "{problem}");
    assert!(sent > warned_at + 10, "warned after {warned_at} writes, and refused write {sent}");
    eventually("the gauge is at 1", async || (metric(client, USED_RATIO).await >= 1.0).then_some(())).await;

    // The remedy needs no restart.
    let changed = run(server, &["config", "set", "idempotency-memory", "1MiB"]);
    assert_eq!(metric(client, BUDGET).await as u64, 1 << 20, "{changed}");
    increment(client, sent, &[]).await.json(200);
    let is_quiet = async || (!run(server, &["doctor"]).contains("idempotency")).then_some(());
    eventually("doctor reports the budget no more", is_quiet).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn budget_follows_the_memory_limit_and_cannot_be_set_above_it() {
    let cluster = Cluster::single_with(|config| {
        config.groups = 2;
        config.memory_max = 64 << 20;
    })
    .await;
    let (server, client) = (&cluster.servers[0], cluster.client(0));
    let set = |name, value| run(server, &["config", "set", name, value]);

    // Without `--idempotency-memory`, the two groups divide a sixteenth of the memory limit, and half of the
    // free memory. The cache is empty, so nearly all of its memory is free.
    let assert_follows = async |memory_mib: u64| {
        let (budget, group_bytes) = (metric(client, BUDGET).await as u64, (memory_mib << 20) / 2);
        let expected = group_bytes * 7 / 16..=group_bytes * 9 / 16;
        assert!(expected.contains(&budget), "{budget} is not in {expected:?}");
    };
    assert_follows(64).await;

    for (value, reason) in [
        ("0", "must be from 16KiB"),
        ("256", "did you mean 256MiB?"),
        ("8GiB", "8GiB exceeds the memory limit of node 1, which is 64"),
    ] {
        let refusal = set("idempotency-memory", value);
        assert!(refusal.contains(reason), "{refusal}");
    }

    set("memory-max", "128MiB");
    assert_follows(128).await;

    // Each of the two groups gets half of an explicit budget, which is capped at the memory limit.
    for (name, value, group_mib) in [("idempotency-memory", "100MiB", 50), ("memory-max", "32MiB", 16)] {
        let changed = set(name, value);
        assert_eq!(metric(client, BUDGET).await as u64, group_mib << 20, "{changed}");
    }

    set("idempotency-memory", "auto");
    assert_follows(32).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_do_not_see_records_as_keys() {
    let cluster = Cluster::single_with(|config| config.groups = 1).await;
    let (server, client) = (&cluster.servers[0], cluster.client(0));
    let mut redis = Redis::connect(server.resp).await;
    redis.call("CONFIG SET notify-keyspace-events EA").await;
    let mut subscriber = Redis::connect(server.resp).await;
    subscriber.call("PSUBSCRIBE __keyevent@*").await;
    let mut tracker = Redis::connect(server.resp).await;
    tracker.call("HELLO 3").await;
    tracker.call("CLIENT TRACKING ON BCAST").await;

    // One record stays, and one expires.
    let first = increment(client, 1, &[]).await;
    let now_ms: u64 = first.header("x-quorate-cluster-time-ms").parse().unwrap();
    let bytes = async || metric(client, r#"quorate_idempotency_bytes{group="1"}"#).await as u64;
    let one_record = bytes().await;
    let valid_until = (now_ms + 2_000).to_string();
    increment(client, 2, &[("x-quorate-valid-until-ms", &valid_until)]).await.json(200);
    eventually("the second record expires", async || (bytes().await == one_record).then_some(())).await;

    assert_eq!(metric(client, r#"quorate_group_keys{group="1"}"#).await as u64, 1);
    assert_eq!(metric(client, r#"quorate_expired_total{group="1"}"#).await as u64, 0);
    assert_eq!(client.get("/v1/cluster/groups/1").await.json(200)["keys"], json!(1));
    assert_eq!(redis.call("DBSIZE").await.trim_matches(|c: char| !c.is_ascii_digit()), "1");
    let info = redis.call("INFO").await;
    assert!(info.contains("db0:keys=1,expires=0") && info.contains("expired_keys:0"), "{info}");

    // Events and invalidations arrive in order. Once those of one last write have arrived, no others are
    // pending.
    redis.call("SET last 1").await;
    for listener in [&mut subscriber, &mut tracker] {
        loop {
            let message = listener.read_reply().await;
            assert!(!message.contains(['{', '}']) && !message.contains("expired"), "{message}");
            if message.contains("last") {
                break;
            }
        }
    }
    cluster.stop().await;
}
