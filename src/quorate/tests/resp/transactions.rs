//! `MULTI`, `EXEC` and `WATCH` with concurrent connections.

use crate::support::{Cluster, Namespace, Redis};

#[track_caller]
fn queued(reply: String) {
    assert_eq!(reply, "+QUEUED");
}

#[tokio::test(flavor = "multi_thread")]
async fn exec_returns_replies_in_command_order() {
    let namespace = Namespace::new().await;
    let mut redis = namespace.redis().await;
    assert_eq!(redis.call("MULTI").await, "+OK");
    for command in [
        "SET {t}a 1",
        "INCR {t}a",
        "GET {t}a",
        "GETSET {t}a 9",
        "MSETNX {t}a 7 {t}b 7",
        "PING",
        "INCR {t}word",
        "MGET {t}a {t}b",
        "APPEND {t}a x",
        "INCR {t}a",
    ] {
        queued(redis.call(command).await);
    }
    let expected = "[+OK, :2, \"2\", \"2\", :0, +PONG, :1, [\"9\", nil], :2, -ERR value is not an integer or out of range]";
    assert_eq!(redis.call("EXEC").await, expected);
    assert_eq!(redis.call("EXEC").await, "-ERR EXEC without MULTI");
}

#[tokio::test(flavor = "multi_thread")]
async fn change_to_a_watched_key_aborts_the_transaction() {
    let namespace = Namespace::new().await;
    let mut one = namespace.redis().await;
    let mut two = namespace.redis().await;
    // The other client's command, and whether the transaction should commit.
    let cases = [
        ("PING", true),
        ("GET {w}k", true),
        ("SET {w}other 1", true),
        ("SET {w}k 5", false),
        // The same value again is a change too.
        ("SET {w}k 1", false),
        ("DEL {w}k", false),
        ("EXPIRE {w}k 100", false),
        ("APPEND {w}k 2", false),
    ];
    for (between, commits) in cases {
        assert_eq!(one.call("SET {w}k 1").await, "+OK");
        assert_eq!(one.call("WATCH {w}k").await, "+OK");
        two.call(between).await;
        one.call("MULTI").await;
        queued(one.call("SET {w}k mine").await);
        let expected = if commits { "[+OK]" } else { "nil" };
        assert_eq!(one.call("EXEC").await, expected, "{between}");
        assert_eq!(one.call("GET {w}k").await == "\"mine\"", commits, "{between}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_covers_absent_keys_and_ends_with_unwatch_or_reset() {
    let cluster = Cluster::single().await;
    let addr = cluster.servers[0].resp;
    let mut one = Redis::connect(addr).await;
    let mut two = Redis::connect(addr).await;
    one.call("WATCH {w}new").await;
    two.call("SET {w}new 1").await;
    one.call("MULTI").await;
    one.call("SET {w}new 2").await;
    assert_eq!(one.call("EXEC").await, "nil");
    for ends in ["UNWATCH", "RESET"] {
        one.call("WATCH {w}new").await;
        two.call("SET {w}new 3").await;
        one.call(ends).await;
        one.call("MULTI").await;
        one.call("SET {w}new 4").await;
        assert_eq!(one.call("EXEC").await, "[+OK]", "{ends}");
    }
    cluster.stop().await;
}

/// The ABA case: the key is absent again, but existed in between.
#[tokio::test(flavor = "multi_thread")]
async fn watched_key_created_and_deleted_aborts_the_transaction() {
    let cluster = Cluster::of(3).await;
    let mut one = Redis::connect(cluster.servers[0].resp).await;
    let mut two = Redis::connect(cluster.servers[1].resp).await;
    // The other client's commands, and whether the transaction should commit.
    let cases: [(&[&str], bool); 7] = [
        (&["DEL w"], true),
        (&["SET {w}other 1"], true),
        (&["SET w 1", "DEL w"], false),
        (&["SET w 1", "GETDEL w"], false),
        (&["SET w 1", "RENAME w {w}other"], false),
        (&["SET w 1", "PEXPIRE w 0"], false),
        (&["SET w 1", "FLUSHALL"], false),
    ];
    for (between, commits) in cases {
        assert_eq!(one.call("WATCH w").await, "+OK");
        for command in between {
            assert!(!two.call(command).await.starts_with('-'), "{command}");
        }
        one.call("MULTI").await;
        queued(one.call("SET w mine").await);
        let expected = if commits { "[+OK]" } else { "nil" };
        assert_eq!(one.call("EXEC").await, expected, "{between:?}");
        two.call("DEL w").await;
    }
    cluster.stop().await;
}

/// Concurrent read-modify-write increments of one counter must all take effect.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn optimistic_locks_lose_no_update() {
    const ADDED: usize = 30;
    let cluster = Cluster::of(3).await;
    let adders: Vec<_> = cluster.servers.iter().map(|server| tokio::spawn(add(server.resp, ADDED))).collect();
    for adder in adders {
        adder.await.unwrap();
    }
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    assert_eq!(redis.call("GET {c}n").await, format!("\"{}\"", 3 * ADDED));
    cluster.stop().await;
}

async fn add(addr: std::net::SocketAddr, times: usize) {
    let mut redis = Redis::connect(addr).await;
    let mut done = 0;
    while done < times {
        redis.call("WATCH {c}n").await;
        let seen = redis.call("GET {c}n").await;
        let next = seen.trim_matches('"').parse::<u64>().unwrap_or(0) + 1;
        redis.call("MULTI").await;
        redis.call(&format!("SET {{c}}n {next}")).await;
        done += usize::from(redis.call("EXEC").await == "[+OK]");
    }
}

/// `EXEC` must return one reply that contains a reply for each command.
#[tokio::test(flavor = "multi_thread")]
async fn client_reply_is_rejected_inside_a_transaction() {
    let namespace = Namespace::new().await;
    let mut redis = namespace.redis().await;
    for how in ["OFF", "SKIP", "ON"] {
        redis.call("MULTI").await;
        let refused = redis.call(&format!("CLIENT REPLY {how}")).await;
        assert_eq!(refused, "-ERR Command not allowed inside a transaction");
        assert_eq!(redis.call("GET a").await, "+QUEUED");
        assert!(redis.call("EXEC").await.starts_with("-EXECABORT"));
        assert_eq!(redis.call("PING").await, "+PONG");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_command_aborts_and_discard_clears_the_transaction() {
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    for refused in ["NOSUCH", "GET", "SUBSCRIBE c"] {
        redis.call("MULTI").await;
        queued(redis.call("SET {t}a 1").await);
        assert!(redis.call(refused).await.starts_with("-ERR "), "{refused}");
        let aborted = "-EXECABORT Transaction discarded because of previous errors.";
        assert_eq!(redis.call("EXEC").await, aborted, "{refused}");
    }
    redis.call("MULTI").await;
    assert_eq!(redis.call("MULTI").await, "-ERR MULTI calls can not be nested");
    assert_eq!(redis.call("WATCH a").await, "-ERR WATCH inside MULTI is not allowed");
    queued(redis.call("SET {t}a 1").await);
    assert_eq!(redis.call("DISCARD").await, "+OK");
    assert_eq!(redis.call("GET {t}a").await, "nil");
    assert_eq!(redis.call("DISCARD").await, "-ERR DISCARD without MULTI");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_subcommand_aborts_the_transaction() {
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    let arity = |name: &str| format!("-ERR wrong number of arguments for '{name}' command");
    let unknown = |name: &str| format!("-ERR unknown subcommand 'x'. Try {name} HELP.");
    for (command, error) in [
        ("XGROUP SETID x g", arity("xgroup|setid")),
        ("XINFO GROUPS x y", arity("xinfo|groups")),
        ("OBJECT ENCODING", arity("object|encoding")),
        ("MEMORY USAGE", arity("memory|usage")),
        ("CONFIG GET", arity("config|get")),
        ("CLIENT SETNAME", arity("client|setname")),
        ("XGROUP x", unknown("XGROUP")),
        ("SCRIPT x", unknown("SCRIPT")),
    ] {
        assert_eq!(redis.call("MULTI").await, "+OK");
        queued(redis.call("SET k 1").await);
        assert_eq!(redis.call(command).await, error);
        assert_eq!(redis.call("EXEC").await, "-EXECABORT Transaction discarded because of previous errors.");
        assert_eq!(redis.call("EXISTS k").await, ":0", "{command}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn exec_with_arguments_ends_the_transaction() {
    let namespace = Namespace::new().await;
    let mut redis = namespace.redis().await;
    assert_eq!(redis.call("MULTI").await, "+OK");
    queued(redis.call("SET k 1").await);
    let aborted = "-EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command";
    assert_eq!(redis.call("EXEC x").await, aborted);
    assert_eq!(redis.call("EXISTS k").await, ":0");
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_do_not_count_towards_the_size_of_a_transaction() {
    let namespace = Namespace::new().await;
    let mut redis = namespace.redis().await;
    redis.call("MULTI").await;
    for _ in 0..100 {
        queued(redis.call("GET missing").await);
    }
    assert_eq!(redis.call("EXEC").await, format!("[{}]", ["nil"; 100].join(", ")));
}

#[tokio::test(flavor = "multi_thread")]
async fn queued_select_applies_to_server_commands() {
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    for command in ["SELECT 1", "SET k 1", "SELECT 0", "SET k 0", "MULTI"] {
        assert_eq!(redis.call(command).await, "+OK");
    }
    queued(redis.call("SELECT 1").await);
    queued(redis.call("CACHE.INVALIDATE PREFIX k").await);
    assert_eq!(redis.call("EXEC").await, "[+OK, +OK]");
    assert_eq!(redis.call("GET k").await, "nil");
    assert_eq!(redis.call("SELECT 0").await, "+OK");
    assert_eq!(redis.call("GET k").await, "\"0\"");
    cluster.stop().await;
}
