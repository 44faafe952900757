//! Time and memory limits of Lua scripts, and sandbox restrictions.

use crate::support::{Cluster, Namespace, Redis};

/// The number in these errors is `REPLY_BYTES_MAX`, 65 MiB.
const REPLY_TOO_LARGE: &str = "reply exceeds the limit of 68157440 bytes";
const WRITES_TOO_LARGE: &str = "-ERR writes and messages exceed the limit of 68157440 bytes";
const TOO_SLOW: &str = "execution exceeded the time limit of 3 seconds";
/// Defines `s`, a string of 1 MB.
const MEGABYTE: &str = "local s = ('x'):rep(1e3):rep(1e3)";

async fn start() -> (Cluster, Redis) {
    let cluster = Cluster::single().await;
    let redis = Redis::connect(cluster.servers[0].resp).await;
    (cluster, redis)
}

async fn eval(redis: &mut Redis, script: &str) -> String {
    redis.call_args(&["EVAL", script, "0"]).await
}

#[track_caller]
fn assert_error(reply: &str, expected: &str) {
    assert!(reply.starts_with('-') && reply.contains(expected), "expected {expected:?}, got {reply:.300}");
}

#[tokio::test(flavor = "multi_thread")]
async fn conversions_of_shared_strings_are_limited() {
    let (cluster, mut redis) = start().await;
    for (script, expected) in [
        ("for i = 1, 1e5 do t[i] = s end return t", REPLY_TOO_LARGE),
        ("for i = 1, 1e3 do t[i] = {err = s} end return t", REPLY_TOO_LARGE),
        ("for i = 1, 1e3 do t[i] = s end return {map = t}", REPLY_TOO_LARGE),
        ("for i = 1, 1e3 do t[{ok = s}] = 1 end return {set = t}", REPLY_TOO_LARGE),
        ("for i = 1, 7e3 do t[i] = s end redis.call('RPUSH', 'l', unpack(t))", "command arguments exceed"),
        ("for i = 1, 7e3 do t[i] = s end redis.acl_check_cmd('DEL', unpack(t))", "wrong arguments"),
        ("for i = 1, 7e3 do t[i] = 'k' end redis.call('MGET', unpack(t))", REPLY_TOO_LARGE),
        ("for i = 1, 7e3 do t[i] = s end cmsgpack.pack(t)", "result is longer than"),
        ("for i = 1, 7e3 do t[i] = s end table.concat(t)", "result is longer than"),
    ] {
        let script = format!("{MEGABYTE} local t = {{}} redis.call('SET', 'k', s) {script}");
        assert_error(&eval(&mut redis, &script).await, expected);
        assert_eq!(redis.call("DBSIZE").await, ":0", "{script}");
    }
    let log = format!("{MEGABYTE} local t = {{}} for i = 1, 7e3 do t[i] = s end redis.log(0, unpack(t))");
    assert_eq!(eval(&mut redis, &log).await, "nil");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn buffered_writes_and_messages_are_limited() {
    let (cluster, mut redis) = start().await;
    for command in ["'SET', 'k', s", "'PUBLISH', 'channel', s", "'COPY', 'source', 'copy'"] {
        // Catching the error does not let the script commit.
        let script = format!(
            "{MEGABYTE} redis.call('SET', 'source', s) \
             for i = 1, 80 do redis.pcall({command}) redis.pcall('DEL', 'copy') end"
        );
        assert_error(&eval(&mut redis, &script).await, WRITES_TOO_LARGE);
        assert_eq!(redis.call("DBSIZE").await, ":0", "{command}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_with_scripts_has_one_reply_budget() {
    let (cluster, mut redis) = start().await;
    assert_eq!(redis.call("SETRANGE big 999999 x").await, ":1000000");
    let returns = "return redis.call('GET', 'big')";
    let raises = "error(redis.call('GET', 'big'), 0)";
    for command in [&["GET", "big"][..], &["EVAL", returns, "0"], &["EVAL", raises, "0"]] {
        redis.call("MULTI").await;
        redis.call_args(&["EVAL", "redis.call('SET', 'k', 1)", "0"]).await;
        for _ in 0..70 {
            assert_eq!(redis.call_args(command).await, "+QUEUED");
        }
        let reply = redis.call("EXEC").await;
        assert_error(&reply, &format!("-EXECABORT Transaction discarded: {REPLY_TOO_LARGE}"));
        assert_eq!(redis.call("EXISTS k").await, ":0");
    }
    cluster.stop().await;
}

/// The replies exceed the limit of one batch, so the pipeline is split, also when it is forwarded to the
/// leader.
#[tokio::test(flavor = "multi_thread")]
async fn pipelined_scripts_with_large_replies_each_run_once() {
    let cluster = Cluster::of(2).await;
    let script = "return{redis.call('INCR',KEYS[1]),('x'):rep(1e3):rep(1e3)}";
    let pipeline = crate::support::request(&format!("EVAL {script} 1 counter")).repeat(12);
    let mut count = 0;
    for server in &cluster.servers {
        let mut redis = Redis::connect(server.resp).await;
        redis.send(&pipeline).await;
        for _ in 0..12 {
            count += 1;
            let reply = redis.read_reply().await;
            assert!(reply.starts_with(&format!("[:{count}, \"xxx")), "{reply:.200}");
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_script_text_bypasses_command_checks() {
    let cluster = Cluster::of(2).await;
    let script = "return redis.pcall(unpack(ARGV))";
    for server in &cluster.servers {
        let mut redis = Redis::connect(server.resp).await;
        // With a key, one of the nodes forwards the script to the other.
        for keys in [&["0"][..], &["1", "k"]] {
            for _ in 0..4 {
                let reply = redis.call_args(&[&["EVAL", script], keys, &["PFMERGE"]].concat()).await;
                assert_eq!(reply, "-ERR Wrong number of args calling Redis command from script");
            }
            for command in [&["SET", "k", "v"][..], &["PFMERGE", "k"], &["PUBLISH", "channel", "message"]] {
                let reply = redis.call_args(&[&["EVAL_RO", script], keys, command].concat()).await;
                assert_eq!(reply, "-ERR Write commands are not allowed from read-only scripts.");
            }
        }
        assert_eq!(redis.call("EXISTS k").await, ":0");
        assert_eq!(redis.call("PFMERGE merged").await, "+OK");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn time_limit_covers_the_whole_transaction() {
    // Test clusters raise the time limit of scripts. `None` restores the real one of 3 s.
    let cluster = Cluster::single_with(|config| config.script_timeout = None).await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    redis.call("MULTI").await;
    redis.call("SET k 1").await;
    for _ in 0..100 {
        assert_eq!(eval(&mut redis, "while true do end").await, "+QUEUED");
    }
    assert_error(&redis.call("EXEC").await, &format!("-EXECABORT Transaction discarded: {TOO_SLOW}"));
    assert_eq!(eval(&mut redis, "return redis.call('EXISTS', 'k')").await, ":0");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn time_limit_covers_script_load() {
    let (cluster, mut redis) = start().await;
    let slow_to_compile = format!("local a return {}a", "a or ".repeat(200_000));
    assert_error(&redis.call_args(&["SCRIPT", "LOAD", &slow_to_compile]).await, TOO_SLOW);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rolled_back_script_publishes_nothing() {
    let (cluster, mut redis) = start().await;
    let mut subscriber = Redis::connect(cluster.servers[0].resp).await;
    subscriber.call("SUBSCRIBE channel").await;
    let writes =
        |message: &str| format!("redis.call('SET', 'k', 1) redis.call('PUBLISH', 'channel', '{message}')");
    let too_large = format!("{MEGABYTE} local t = {{}} for i = 1, 100 do t[i] = s end return t");

    assert_error(&eval(&mut redis, &format!("{} error('failed')", writes("raised"))).await, "failed");
    assert_error(&eval(&mut redis, &format!("{} {too_large}", writes("large"))).await, REPLY_TOO_LARGE);

    redis.call("MULTI").await;
    eval(&mut redis, &writes("aborted")).await;
    redis.call("PUBLISH channel aborted").await;
    eval(&mut redis, &too_large).await;
    assert_error(&redis.call("EXEC").await, "EXECABORT");

    redis.call("WATCH watched").await;
    redis.call("SET watched 1").await;
    redis.call("MULTI").await;
    eval(&mut redis, &writes("conflict")).await;
    assert_eq!(redis.call("EXEC").await, "nil");
    assert_eq!(redis.call("EXISTS k").await, ":0");

    redis.call("MULTI").await;
    eval(&mut redis, &writes("first")).await;
    eval(&mut redis, &format!("{} error('failed')", writes("between"))).await;
    eval(&mut redis, &writes("last")).await;
    assert!(redis.call("EXEC").await.starts_with("[nil, -ERR"));
    for message in ["first", "last"] {
        assert_eq!(subscriber.read_reply().await, format!("[\"message\", \"channel\", \"{message}\"]"));
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scripts_handle_more_elements_than_the_lua_stack() {
    let (cluster, mut redis) = start().await;
    let fields: Vec<String> = (0..10_000).map(|number| number.to_string()).collect();
    let pairs: Vec<&str> = fields.iter().flat_map(|field| [field.as_str(), "v"]).collect();
    assert_eq!(redis.call_args(&[&["HSET", "h"], &pairs[..]].concat()).await, ":10000");
    assert_eq!(
        redis.call_args(&["EVAL", "return #redis.call('hgetall', KEYS[1])", "1", "h"]).await,
        ":20000"
    );
    assert_eq!(redis.call_args(&[&["EVAL", "return #ARGV", "0"], &pairs[..]].concat()).await, ":20000");
    let push = "return redis.call('RPUSH', 'l', unpack(ARGV))";

    // Lua's `unpack` is limited by a stack of 8,000 values.
    assert_eq!(redis.call_args(&[&["EVAL", push, "0"], &pairs[..7_999]].concat()).await, ":7999");
    let numbers =
        "redis.call('RPUSH', 'n', 1, 0.1, 1e17, -2.5e-7, 2^53) return redis.call('LRANGE', 'n', 0, -1)";
    let expected = r#"["1", "0.10000000000000001", "1e+17", "-2.4999999999999999e-07", "9007199254740992"]"#;
    assert_eq!(eval(&mut redis, numbers).await, expected);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn error_codes_of_scripts_forge_no_lines_or_fields() {
    let (cluster, mut redis) = start().await;
    for error in [r"A\r\nrole:forged", r"B\nrole:forged", "C:forged=1,x", r"#\vforged"] {
        eval(&mut redis, &format!("return {{err = '{error}'}}")).await;
    }

    let statistics = redis.call("INFO errorstats").await;
    assert!(!statistics.contains("forged"), "{statistics}");
    for line in ["errorstat_A:count=1", "errorstat_B:count=1", "errorstat_ERR:count=2"] {
        assert!(statistics.contains(line), "{statistics}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn error_codes_of_scripts_do_not_grow_the_statistics() {
    let (cluster, mut redis) = start().await;
    eval(&mut redis, "return {err = ('X'):rep(1e5)}").await;
    for number in 0..200 {
        eval(&mut redis, &format!("return {{err = 'CODE{number} text'}}")).await;
    }
    let statistics = redis.call("INFO errorstats").await;

    // At most 128 codes are listed: `ERR` and 127 of the 200. The other 73 and the overlong code count as
    // `ERR`.
    assert_eq!(statistics.matches("errorstat_").count(), 128, "{statistics:.300}");
    assert!(statistics.contains("errorstat_ERR:count=74"), "{statistics:.300}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scripts_read_keys_with_the_largest_ttl() {
    let namespace = Namespace::new().await;
    let mut redis = namespace.redis().await;

    // The TTL is 2^62 ms.
    assert_eq!(redis.call("SET k v PX 4611686018427387904").await, "+OK");
    assert_eq!(redis.call_args(&["EVAL", "return redis.call('get', KEYS[1])", "1", "k"]).await, "\"v\"");
    assert!(redis.call("XREADGROUP GROUP g c STREAMS k >").await.starts_with("-WRONGTYPE"));
}
