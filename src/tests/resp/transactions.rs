//! `MULTI`, `EXEC`, `WATCH` between connections.

use crate::support::{Cluster, Redis};

#[track_caller]
fn queued(answer: String) {
    assert_eq!(answer, "+QUEUED");
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_of_every_kind_are_answered_at_their_place() {
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    assert_eq!(redis.ask("MULTI").await, "+OK");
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
        queued(redis.ask(command).await);
    }
    let expected = "[+OK, :2, \"2\", \"2\", :0, +PONG, :1, [\"9\", nil], :2, -ERR value is not an integer or out of range]";
    assert_eq!(redis.ask("EXEC").await, expected);
    assert_eq!(redis.ask("EXEC").await, "-ERR EXEC without MULTI");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watched_key_that_changes_stops_the_transaction_whoever_changed_it() {
    let cluster = Cluster::single().await;
    let addr = cluster.servers[0].resp;
    let (mut one, mut two) = (Redis::connect(addr).await, Redis::connect(addr).await);
    // What happens to the key, and whether the transaction may go on.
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
    for (between, goes_on) in cases {
        assert_eq!(one.ask("SET {w}k 1").await, "+OK");
        assert_eq!(one.ask("WATCH {w}k").await, "+OK");
        two.ask(between).await;
        one.ask("MULTI").await;
        queued(one.ask("SET {w}k mine").await);
        let expected = if goes_on { "[+OK]" } else { "nil" };
        assert_eq!(one.ask("EXEC").await, expected, "{between}");
        assert_eq!(one.ask("GET {w}k").await == "\"mine\"", goes_on, "{between}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watched_absent_key_must_stay_absent_and_a_watch_lasts_for_one_transaction() {
    let cluster = Cluster::single().await;
    let addr = cluster.servers[0].resp;
    let (mut one, mut two) = (Redis::connect(addr).await, Redis::connect(addr).await);
    one.ask("WATCH {w}new").await;
    two.ask("SET {w}new 1").await;
    one.ask("MULTI").await;
    one.ask("SET {w}new 2").await;
    assert_eq!(one.ask("EXEC").await, "nil");
    for ends in ["UNWATCH", "RESET"] {
        one.ask("WATCH {w}new").await;
        two.ask("SET {w}new 3").await;
        one.ask(ends).await;
        one.ask("MULTI").await;
        one.ask("SET {w}new 4").await;
        assert_eq!(one.ask("EXEC").await, "[+OK]", "{ends}");
    }
    cluster.stop().await;
}

/// The key is absent again, and yet somebody had it in between.
#[tokio::test(flavor = "multi_thread")]
async fn a_watched_absent_key_that_came_and_went_stops_the_transaction() {
    let cluster = Cluster::of(3).await;
    let mut one = Redis::connect(cluster.servers[0].resp).await;
    let mut two = Redis::connect(cluster.servers[1].resp).await;
    // What happens in between, and whether the transaction may go on.
    let cases: [(&[&str], bool); 7] = [
        (&["DEL w"], true),
        (&["SET {w}other 1"], true),
        (&["SET w 1", "DEL w"], false),
        (&["SET w 1", "GETDEL w"], false),
        (&["SET w 1", "RENAME w {w}other"], false),
        (&["SET w 1", "PEXPIRE w 0"], false),
        (&["SET w 1", "FLUSHALL"], false),
    ];
    for (between, goes_on) in cases {
        assert_eq!(one.ask("WATCH w").await, "+OK");
        for command in between {
            assert!(!two.ask(command).await.starts_with('-'), "{command}");
        }
        one.ask("MULTI").await;
        queued(one.ask("SET w mine").await);
        let expected = if goes_on { "[+OK]" } else { "nil" };
        assert_eq!(one.ask("EXEC").await, expected, "{between:?}");
        two.ask("DEL w").await;
    }
    cluster.stop().await;
}

/// Two connections add to one counter by read, compute, write: none of the additions may be lost.
#[tokio::test(flavor = "multi_thread")]
async fn optimistic_locks_lose_no_update() {
    const ADDED: usize = 30;
    let cluster = Cluster::of(3).await;
    let adders: Vec<_> = cluster.servers.iter().map(|server| tokio::spawn(add(server.resp, ADDED))).collect();
    for adder in adders {
        adder.await.unwrap();
    }
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    assert_eq!(redis.ask("GET {c}n").await, format!("\"{}\"", 3 * ADDED));
    cluster.stop().await;
}

async fn add(addr: std::net::SocketAddr, times: usize) {
    let mut redis = Redis::connect(addr).await;
    let mut done = 0;
    while done < times {
        redis.ask("WATCH {c}n").await;
        let seen = redis.ask("GET {c}n").await;
        let next = seen.trim_matches('"').parse::<u64>().unwrap_or(0) + 1;
        redis.ask("MULTI").await;
        redis.ask(&format!("SET {{c}}n {next}")).await;
        done += usize::from(redis.ask("EXEC").await == "[+OK]");
    }
}

/// `EXEC` is due one answer that holds one for each command.
#[tokio::test(flavor = "multi_thread")]
async fn no_transaction_turns_answers_off_in_its_midst() {
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    for how in ["OFF", "SKIP", "ON"] {
        redis.ask("MULTI").await;
        let refused = redis.ask(&format!("CLIENT REPLY {how}")).await;
        assert_eq!(refused, "-ERR Command not allowed inside a transaction");
        assert_eq!(redis.ask("GET a").await, "+QUEUED");
        assert!(redis.ask("EXEC").await.starts_with("-EXECABORT"));
        assert_eq!(redis.ask("PING").await, "+PONG");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_command_spoils_the_transaction_and_discard_forgets_it() {
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    for refused in ["NOSUCH", "GET", "FLUSHALL"] {
        redis.ask("MULTI").await;
        queued(redis.ask("SET {t}a 1").await);
        assert!(redis.ask(refused).await.starts_with("-ERR "), "{refused}");
        let aborted = "-EXECABORT Transaction discarded because of previous errors.";
        assert_eq!(redis.ask("EXEC").await, aborted, "{refused}");
    }
    redis.ask("MULTI").await;
    assert_eq!(redis.ask("MULTI").await, "-ERR MULTI calls can not be nested");
    assert_eq!(redis.ask("WATCH a").await, "-ERR WATCH inside MULTI is not allowed");
    queued(redis.ask("SET {t}a 1").await);
    assert_eq!(redis.ask("DISCARD").await, "+OK");
    assert_eq!(redis.ask("GET {t}a").await, "nil");
    assert_eq!(redis.ask("DISCARD").await, "-ERR DISCARD without MULTI");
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
        assert_eq!(redis.ask("MULTI").await, "+OK");
        queued(redis.ask("SET k 1").await);
        assert_eq!(redis.ask(command).await, error);
        assert_eq!(redis.ask("EXEC").await, "-EXECABORT Transaction discarded because of previous errors.");
        assert_eq!(redis.ask("EXISTS k").await, ":0", "{command}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn exec_with_arguments_ends_the_transaction() {
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    assert_eq!(redis.ask("MULTI").await, "+OK");
    queued(redis.ask("SET k 1").await);
    let aborted = "-EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command";
    assert_eq!(redis.ask("EXEC x").await, aborted);
    assert_eq!(redis.ask("EXISTS k").await, ":0");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_do_not_count_towards_the_size_of_a_transaction() {
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    redis.ask("MULTI").await;
    for _ in 0..100 {
        queued(redis.ask("GET missing").await);
    }
    assert_eq!(redis.ask("EXEC").await, format!("[{}]", ["nil"; 100].join(", ")));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn queued_select_applies_to_server_commands() {
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    for command in ["SELECT 1", "SET k 1", "SELECT 0", "SET k 0", "MULTI"] {
        assert_eq!(redis.ask(command).await, "+OK");
    }
    queued(redis.ask("SELECT 1").await);
    queued(redis.ask("CACHE.INVALIDATE PREFIX k").await);
    assert_eq!(redis.ask("EXEC").await, "[+OK, +OK]");
    assert_eq!(redis.ask("GET k").await, "nil");
    assert_eq!(redis.ask("SELECT 0").await, "+OK");
    assert_eq!(redis.ask("GET k").await, "\"0\"");
    cluster.stop().await;
}
