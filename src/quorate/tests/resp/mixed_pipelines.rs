//! Pipelines in which reads and transactions share a log entry with writes. A read that goes through the
//! Raft log in this way is called *logged*. A *batch* is a sequence of consecutive commands that a connection
//! passes to the node as one request, which lets them share log entries and syncs.

use std::net::SocketAddr;

use crate::support::{Cluster, Redis, eventually, request};

/// The most log syncs that one pipeline may cause on three nodes.
const SYNCS_MAX: u64 = 60;

/// Commands, each with its expected reply.
type Script = Vec<(String, String)>;

fn script(lines: &[(&str, &str)]) -> Script {
    lines.iter().map(|&(command, reply)| (command.to_owned(), reply.to_owned())).collect()
}

/// Sends all commands at once, and checks their replies.
async fn pipeline(addr: SocketAddr, script: &Script) {
    let mut redis = Redis::connect(addr).await;
    redis.send(&script.iter().flat_map(|(command, _)| request(command)).collect::<Vec<u8>>()).await;
    for (index, (command, expected)) in script.iter().enumerate() {
        assert_eq!(&redis.read_reply().await, expected, "command {index}: {command}");
    }
}

async fn log_syncs(cluster: &Cluster) -> u64 {
    let mut total = 0;
    for server in &cluster.servers {
        let metrics = server.client.get("/metrics").await;
        let text = String::from_utf8_lossy(&metrics.body);
        let count = text.lines().find_map(|line| line.strip_prefix("quorate_log_syncs_total "));
        total += count.unwrap().parse::<u64>().unwrap();
    }
    total
}

/// Checks the cheapest of several attempts. Elections, timers and a pipeline that arrives in pieces only add
/// syncs.
async fn assert_few_syncs(cluster: &Cluster, script: &Script) {
    let mut counts = Vec::new();
    for server in cluster.servers.iter().cycle().take(9) {
        let before = log_syncs(cluster).await;
        pipeline(server.resp, script).await;
        let syncs = log_syncs(cluster).await - before;
        if syncs <= SYNCS_MAX {
            return;
        }
        counts.push(syncs);
    }
    panic!("syncs of a pipeline that starts with {}: {counts:?}", script[0].0);
}

async fn assert_pipelines_share_syncs(cluster: Cluster) {
    let mut alternating = Vec::new();
    let mut transactions = Vec::new();
    for n in 0..500 {
        let set = format!("SET k{n} {n}");
        let get = format!("GET k{n}");
        let value = format!("\"{n}\"");
        alternating.extend(script(&[(set.as_str(), "+OK"), (get.as_str(), value.as_str())]));
        if n < 250 {
            transactions.extend(script(&[
                ("MULTI", "+OK"),
                (format!("SET other{n} {n}").as_str(), "+QUEUED"),
                (get.as_str(), "+QUEUED"),
                ("EXEC", format!("[+OK, {value}]").as_str()),
            ]));
        }
    }
    assert_few_syncs(&cluster, &alternating).await;
    assert_few_syncs(&cluster, &transactions).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mixed_pipelines_take_few_syncs_with_one_group() {
    assert_pipelines_share_syncs(Cluster::of_with(3, |config| config.groups = 1).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mixed_pipelines_take_few_syncs_with_three_groups() {
    assert_pipelines_share_syncs(Cluster::of_with(3, |config| config.groups = 3).await).await;
}

/// The expected replies are those of Redis 7.0.
#[tokio::test(flavor = "multi_thread")]
async fn mixed_pipeline_replies_match_redis() {
    const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";
    let script = script(&[
        ("GET a", "nil"),
        ("MGET a {a}2", "[nil, nil]"),
        ("SET a 1", "+OK"),
        ("GET a", "\"1\""),
        ("MSET b 2 c 3", "+OK"),
        ("MGET a b c d", "[\"1\", \"2\", \"3\", nil]"),
        ("RPUSH list x y", ":2"),
        ("LRANGE list 0 -1", "[\"x\", \"y\"]"),
        ("GET list", WRONG_TYPE),
        ("HGET a f", WRONG_TYPE),
        ("HGET missing f", "nil"),
        ("INCR list", WRONG_TYPE),
        ("MULTI", "+OK"),
        ("INCR a", "+QUEUED"),
        ("INCR list", "+QUEUED"),
        ("GETSET b 5", "+QUEUED"),
        ("MGET a b", "+QUEUED"),
        ("EXEC", format!("[:2, {WRONG_TYPE}, \"2\", [\"2\", \"5\"]]").as_str()),
        ("DEL b c d", ":2"),
        ("EXISTS a b c a", ":2"),
        ("TTL a", ":-1"),
        // The rest mixes ordinary commands with some that end a batch, such as the expensive read `LPOS` and
        // a `MULTI` block with watched keys.
        ("LPOS list y", ":1"),
        ("LPOP list", "\"x\""),
        ("MULTI", "+OK"),
        ("INCR a", "+QUEUED"),
        ("GET", "-ERR wrong number of arguments for 'get' command"),
        ("EXEC", "-EXECABORT Transaction discarded because of previous errors."),
        ("MULTI", "+OK"),
        ("INCR a", "+QUEUED"),
        ("DISCARD", "+OK"),
        ("MULTI", "+OK"),
        ("EXEC", "[]"),
        ("WATCH a", "+OK"),
        ("INCR a", ":3"),
        ("MULTI", "+OK"),
        ("INCR a", "+QUEUED"),
        ("EXEC", "nil"),
        ("MULTI", "+OK"),
        ("BLPOP list 0", "+QUEUED"),
        ("EXEC", "[[\"list\", \"y\"]]"),
        ("MULTI", "+OK"),
        ("INCR a", "+QUEUED"),
        ("PUBLISH channel text", "+QUEUED"),
        ("SELECT 1", "+QUEUED"),
        ("EXEC", "[:4, :0, +OK]"),
        ("SET b 1", "+OK"),
        ("GET a", "nil"),
    ]);
    for groups in [1, 3] {
        let cluster = Cluster::single_with(|config| config.groups = groups).await;
        pipeline(cluster.servers[0].resp, &script).await;
        cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn logged_reads_count_as_hits_and_misses() {
    let cluster = Cluster::single().await;
    let server = &cluster.servers[0];
    let script = script(&[("GET a", "nil"), ("SET a 1", "+OK"), ("MGET a b a", "[\"1\", nil, \"1\"]")]);
    pipeline(server.resp, &script).await;
    assert_eq!(server.node.hits_and_misses(), [2, 2]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_of_large_values_are_not_logged() {
    let cluster = Cluster::single().await;
    let server = &cluster.servers[0];
    let mut redis = Redis::connect(server.resp).await;

    // A logged read may return values of up to 16 KiB, and 128 KiB in all. `large` exceeds the first limit,
    // and 20 times `medium` the second.
    assert_eq!(redis.call("SETRANGE large 19999 x").await, ":20000");
    assert_eq!(redis.call("SETRANGE medium 9999 x").await, ":10000");
    let many = format!("MGET{}", " medium".repeat(20));
    for read in ["GET large", "GETRANGE large 0 -1", "MGET a large", many.as_str()] {
        redis.send(&[read, "SET a 1", read].map(request).concat()).await;
        redis.skip_reply().await;
        assert_eq!(redis.read_reply().await, "+OK");
        redis.skip_reply().await;
    }
    pipeline(server.resp, &script(&[("SET a 2", "+OK"), ("GET a", "\"2\"")])).await;
    let metrics = server.client.get("/metrics").await;
    let logged: u64 = String::from_utf8_lossy(&metrics.body)
        .lines()
        .filter(|line| line.starts_with("quorate_operations_total{protocol=\"resp\""))
        .filter(|line| line.contains("operation=\"get\"") || line.contains("operation=\"txn\""))
        .map(|line| line.rsplit_once(' ').unwrap().1.parse::<u64>().unwrap())
        .sum();
    assert_eq!(logged, 1, "only the read of the small value is logged");
    cluster.stop().await;
}

/// The replies exceed the budget of a log entry and of a batch, because the pipeline itself creates the
/// value, so that its size cannot be estimated. The length of each value shows when it was read.
#[tokio::test(flavor = "multi_thread")]
async fn large_reads_see_exactly_the_preceding_writes() {
    const ROUNDS: usize = 20;
    const VALUE_BYTES: usize = 1_000_000;
    let cluster = Cluster::single_with(|config| config.groups = 3).await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    let create = request(&format!("SETRANGE a {} x", VALUE_BYTES - 1));
    let round = ["APPEND a x", "GET a", "MULTI", "INCR b", "GET a", "EXEC", "INCR c"].map(request).concat();
    redis.send(&[create, round.repeat(ROUNDS)].concat()).await;
    assert_eq!(redis.read_reply().await, format!(":{VALUE_BYTES}"));
    for count in 1..=ROUNDS {
        let len = VALUE_BYTES + count;
        let bulk_bytes = format!("${len}\r\n\r\n").len() + len;
        assert_eq!(redis.read_reply().await, format!(":{len}"));
        assert_eq!(redis.skip_reply().await, (bulk_bytes, Vec::new()), "GET {count}");
        for expected in ["+OK", "+QUEUED", "+QUEUED"] {
            assert_eq!(redis.read_reply().await, expected);
        }
        let exec_bytes = format!("*2\r\n:{count}\r\n").len() + bulk_bytes;
        assert_eq!(redis.skip_reply().await, (exec_bytes, Vec::new()), "EXEC {count}");
        assert_eq!(redis.read_reply().await, format!(":{count}"));
    }
    assert_eq!(redis.call("GET b").await, format!("\"{ROUNDS}\""));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_and_deletions_succeed_beside_writes_that_exceed_the_memory_limit() {
    let cluster = Cluster::single_with(|config| config.memory_max = 32 << 20).await;
    cluster.client(0).put("/v1/namespaces/default", r#"{"eviction":"none"}"#).await.json(200);
    let addr = cluster.servers[0].resp;
    let mut redis = Redis::connect(addr).await;
    assert_eq!(redis.call("SET a 1").await, "+OK");
    let mut keys = 0;
    eventually("memory is full", || {
        keys += 1;
        let write = format!("SETRANGE {{a}}{keys} 1048575 x");
        async move { Redis::connect(addr).await.call(&write).await.starts_with("-OOM").then_some(()) }
    })
    .await;
    let commands = [("GET a", "\"1\""), ("MGET a c", "[\"1\", nil]"), ("DEL a", ":1"), ("EXISTS a", ":0")];
    let requests = commands.map(|(command, _)| [request("SET {a}new 1"), request(command)].concat());
    redis.send(&requests.concat()).await;
    for (command, expected) in commands {
        // Memory usage includes caches, so it may have fallen just below the limit.
        let reply = redis.read_reply().await;
        assert!(reply.starts_with("-OOM") || reply == "+OK", "{reply}");
        assert_eq!(redis.read_reply().await, expected, "{command}");
    }
    cluster.stop().await;
}
