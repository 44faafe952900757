//! Cross-group transactions on a few busy keys all commit, although other requests for them are cancelled.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_client::{Client, Operation, Transaction};
use serde_json::json;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use crate::support::{Cluster, Server, request};

const CALLERS: usize = 128;
const CALLS_PER_CALLER: usize = 2;
const KEYS: [&str; 6] = ["k0", "k1", "k2", "k3", "k4", "k5"];
/// A call waits for all other callers, which takes seconds in a debug build on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The kinds of request whose sender hangs up.
#[derive(Debug, Clone, Copy)]
enum Abandoned {
    Http,
    HttpWithIdempotencyKey,
    Redis,
}

/// Returns two different keys for the call with this number.
fn keys_of(call: usize) -> [&'static str; 2] {
    let first = call % KEYS.len();
    let distance = 1 + call / KEYS.len() % (KEYS.len() - 1);
    [KEYS[first], KEYS[(first + distance) % KEYS.len()]]
}

/// Sends a transaction, and hangs up after a time that depends on the call. The transaction adds 0 to its
/// keys, because it may or may not commit.
async fn send_and_hang_up(server: &Server, kind: Abandoned, call: usize) {
    let keys = keys_of(call);
    let post = |header: &str| {
        let body = json!({"then": keys.map(|key| json!({"op": "incr", "key": key, "by": 0}))}).to_string();
        let head = format!("POST /v1/txn?timeout=60s HTTP/1.1\r\nHost: localhost\r\n{header}");
        format!("{head}Content-Length: {}\r\n\r\n{body}", body.len()).into_bytes()
    };
    let (addr, bytes) = match kind {
        Abandoned::Http => (server.http, post("")),
        Abandoned::HttpWithIdempotencyKey => (server.http, post(&format!("Idempotency-Key: {call}\r\n"))),
        Abandoned::Redis => {
            let [first, second] = keys.map(|key| format!("INCRBY {key} 0"));
            (server.resp, ["MULTI", &first, &second, "EXEC"].map(request).concat())
        }
    };

    let mut stream = TcpStream::connect(addr).await.unwrap();
    stream.write_all(&bytes).await.unwrap();

    // The delay only varies the step at which the request is cancelled. No assertion depends on it.
    tokio::time::sleep(Duration::from_millis(call as u64 % 40 * 10)).await;
}

/// Runs the callers of one client, which hedges. Beside each call, a request of the kind `abandoned` is sent.
async fn assert_every_call_commits_once(abandoned: Option<Abandoned>) {
    let cluster = Cluster::with_groups(3, 3).await;
    let endpoints: Vec<_> = cluster.servers.iter().map(|server| server.http.to_string()).collect();
    let client = Client::connect(endpoints).unwrap().timeout(TIMEOUT);

    let caller = async |caller: usize| {
        let mut errors = Vec::new();
        for call in (0..CALLS_PER_CALLER).map(|round| round * CALLERS + caller) {
            let transaction = Transaction::new().then(keys_of(call).map(|key| Operation::incr(key, 1)));
            let hang_up = abandoned.map(|kind| send_and_hang_up(&cluster.servers[call % 3], kind, call));
            let (result, _) = tokio::join!(client.transaction(&transaction), join_all(hang_up));
            errors.extend(result.err());
        }
        errors
    };
    let errors: Vec<_> = join_all((0..CALLERS).map(caller)).await.into_iter().flatten().collect();
    assert!(errors.is_empty(), "{} calls failed, the first with: {}", errors.len(), errors[0]);

    let mut sum = 0;
    for key in KEYS {
        sum += client.incr(key, 0).await.unwrap();
    }
    assert_eq!(sum as usize, 2 * CALLERS * CALLS_PER_CALLER);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn hedged_calls_commit_once() {
    assert_every_call_commits_once(None).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn calls_commit_beside_http_callers_that_hang_up() {
    assert_every_call_commits_once(Some(Abandoned::Http)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn calls_commit_beside_idempotent_callers_that_hang_up() {
    assert_every_call_commits_once(Some(Abandoned::HttpWithIdempotencyKey)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn calls_commit_beside_redis_callers_that_hang_up() {
    assert_every_call_commits_once(Some(Abandoned::Redis)).await;
}
