//! A single node keeps its dump current, and says when the dump lacks anything. A restore from a dump returns
//! the tags and content types.

use std::fs;
use std::path::PathBuf;

use rustix::fs::{CWD, FileType, Mode, mknodat};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::backup::text_at;
use crate::support::{Client, Process, Redis, eventually, request};

async fn start(flags: &[&str]) -> (Process, Redis) {
    let node = Process::start_with(&[&["--dbfilename=dump.rdb"], flags].concat());
    node.ready().await;
    let redis = Redis::connect(node.resp).await;
    (node, redis)
}

fn file(node: &Process, name: &str) -> PathBuf {
    node.data_dir.path().join(name)
}

/// Returns whether there is a dump with this text. A dump stores short strings as they are.
fn dump_has(node: &Process, text: &str) -> bool {
    fs::read(file(node, "dump.rdb")).is_ok_and(|dump| String::from_utf8_lossy(&dump).contains(text))
}

async fn await_in_dump(node: &Process, text: &str) {
    eventually(text, async || dump_has(node, text).then_some(())).await;
}

async fn await_info(node: &Process, line: &str) {
    eventually(line, async || {
        Redis::connect(node.resp).await.call("INFO persistence").await.contains(line).then_some(())
    })
    .await;
}

#[tokio::test]
async fn every_kind_of_change_reaches_the_dump_at_a_save_point() {
    let (node, mut redis) = start(&["--save=1 1"]).await;

    assert_eq!(redis.call("SET key first-value").await, "+OK");
    await_in_dump(&node, "first-value").await;
    await_info(&node, "rdb_changes_since_last_save:0").await;

    let library = "#!lua name=some_library\nredis.register_function('f', function() return 1 end)";
    assert_eq!(redis.call_args(&["FUNCTION", "LOAD", library]).await, r#""some_library""#);
    await_in_dump(&node, "some_library").await;

    assert_eq!(redis.call("FLUSHALL").await, "+OK");
    eventually("the key leaves the dump", async || (!dump_has(&node, "first-value")).then_some(())).await;
}

#[tokio::test]
async fn changes_from_before_a_crash_reach_the_dump_without_further_writes() {
    let (mut node, mut redis) = start(&["--save=1 1000"]).await;

    // The snapshot of the failed save covers the write, so the next start does not apply it again.
    fs::create_dir(file(&node, "dump.rdb.tmp")).unwrap();
    assert_eq!(redis.call("SET key before-crash").await, "+OK");
    assert!(redis.call("SAVE").await.starts_with("-ERR the dump was not written"));
    fs::remove_dir(file(&node, "dump.rdb.tmp")).unwrap();

    node.restart();
    await_in_dump(&node, "before-crash").await;
}

#[tokio::test]
async fn config_set_changes_the_save_points() {
    let (node, mut redis) = start(&[]).await;
    assert_eq!(redis.call("CONFIG GET save").await, r#"["save", "3600 1 300 100 60 10000"]"#);
    assert_eq!(redis.call("SET key some-value").await, "+OK");

    assert!(redis.call("CONFIG SET save 1").await.contains("Invalid save parameters"));
    assert_eq!(redis.call_args(&["CONFIG", "SET", "save", "1 1"]).await, "+OK");
    await_in_dump(&node, "some-value").await;

    assert_eq!(redis.call_args(&["CONFIG", "SET", "save", ""]).await, "+OK");
    assert_eq!(redis.call("CONFIG GET save").await, r#"["save", ""]"#);
}

#[tokio::test]
async fn shutdown_writes_the_dump_whenever_redis_would() {
    // Each stop is a signal or a command.
    for (flag, stop, is_written) in [
        ("--save=3600 1", Ok(Signal::TERM), true),
        ("--save=3600 1", Err("SHUTDOWN"), true),
        ("--save=3600 1", Err("SHUTDOWN NOSAVE"), false),
        ("--save=none", Ok(Signal::TERM), false),
        ("--save=none", Err("SHUTDOWN SAVE"), true),
        ("--shutdown-on-sigterm=nosave", Ok(Signal::TERM), false),
        ("--shutdown-on-sigterm=nosave", Ok(Signal::INT), true),
    ] {
        let (mut node, mut redis) = start(&[flag]).await;
        assert_eq!(redis.call("SET key last-value").await, "+OK");

        match stop {
            Ok(signal) => node.signal(signal),
            Err(command) => redis.send(&request(command)).await,
        }
        assert!(node.exited().await.success(), "{flag} {stop:?}");
        assert_eq!(dump_has(&node, "last-value"), is_written, "{flag} {stop:?}");

        // The node recognises its own dump.
        node.start_again();
        node.ready().await;
    }
}

#[tokio::test]
async fn failed_dump_blocks_neither_writes_nor_sigterm() {
    let (mut node, mut redis) = start(&["--save=1 1"]).await;
    fs::create_dir(file(&node, "dump.rdb.tmp")).unwrap();

    assert_eq!(redis.call("SET key 1").await, "+OK");
    await_info(&node, "rdb_last_bgsave_status:err").await;
    assert_eq!(redis.call("SET key 2").await, "+OK");

    node.terminate();
    assert!(node.exited().await.success());
}

#[tokio::test]
#[ignore = "slow: waits for two timeouts"]
async fn hanging_dump_blocks_neither_writes_nor_sigterm() {
    let (mut node, mut redis) = start(&["--save=1 1", "--drain-timeout=2s"]).await;

    // Opening a pipe without a reader never returns.
    mknodat(CWD, file(&node, "dump.rdb.tmp"), FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).unwrap();
    assert_eq!(redis.call("SET key 1").await, "+OK");
    await_info(&node, "rdb_bgsave_in_progress:1").await;
    assert_eq!(redis.call("SET key 2").await, "+OK");

    node.terminate();
    node.wait_for_log("it makes no progress").await;
    assert!(node.exited().await.success());
}

#[tokio::test]
async fn save_writes_the_dump_and_then_names_the_namespaces_that_it_omits() {
    let (mut node, mut redis) = start(&[]).await;
    let http = node.ready().await;
    for (name, settings) in
        [("carts", "{}"), ("empty", "{}"), ("numbered", r#"{"db":3}"#), ("sessions", "{}")]
    {
        http.put(&format!("/v1/namespaces/{name}"), settings).await.json(200);
    }
    assert_eq!(redis.call("SAVE").await, "+OK");
    for name in ["carts", "numbered", "sessions"] {
        http.put(&format!("/v1/kv/{name}/key"), &format!(r#"{{"value":"in-{name}"}}"#)).await.json(201);
    }

    for command in ["SAVE", "SHUTDOWN SAVE"] {
        let reply = redis.call(command).await;
        assert!(
            reply.starts_with("-ERR") && reply.contains("namespaces carts, sessions, because"),
            "{reply}"
        );
        assert!(dump_has(&node, "in-numbered") && !dump_has(&node, "in-carts"));
    }
    await_info(&node, "rdb_last_bgsave_status:err").await;

    redis.send(&request("SHUTDOWN SAVE FORCE")).await;
    assert!(node.exited().await.success());
}

#[tokio::test]
async fn node_that_is_no_longer_alone_leaves_no_dump_that_would_age() {
    let (node, mut redis) = start(&["--save=1 1"]).await;
    assert_eq!(redis.call("SET key some-value").await, "+OK");
    await_in_dump(&node, "some-value").await;

    let _second = node.join(2, &[]).await;
    node.wait_for_log("added the extension").await;

    assert!(!file(&node, "dump.rdb").exists() && file(&node, "dump.rdb.before-cluster").exists());
    assert_eq!(redis.call("CONFIG GET save").await, r#"["save", ""]"#);
    assert!(redis.call_args(&["CONFIG", "SET", "save", "1 1"]).await.contains("only a single node"));
    assert_eq!(redis.call("SAVE").await, "+OK");
    assert!(dump_has(&node, "some-value"));
}

/// The keys that [`write_typed_values`] writes. The first three have the tag `red`.
const TYPED_KEYS: [&str; 7] = ["json", "image", "large", "text", "json-string", "bytes", "untagged"];

async fn write_typed_values(http: &Client) {
    let most_tags: Vec<String> = (0..32).map(|number| format!("{number:0255}")).collect();
    let bodies = [
        json!({ "value": { "name": "Ann" }, "tags": ["red", "grün, too"], "ttl_ms": 3_600_000 }),
        json!({ "value_b64": "iVBORw==", "content_type": "image/png", "tags": ["red"] }),
        // This value is imported in chunks.
        json!({ "value": ["x".repeat(600_000)], "tags": ["red"] }),
        json!({ "value": "42", "tags": most_tags }),
        json!({ "value_b64": "Ingi", "content_type": "application/json" }),
        json!({ "value_b64": "NDI=" }),
        json!({ "value": 42 }),
    ];
    for (key, body) in TYPED_KEYS.iter().zip(bodies) {
        http.put(&format!("/v1/kv/default/{key}"), &body.to_string()).await.json(201);
    }
}

/// Returns what clients see of each key, except for its version and times.
async fn read_typed_values(http: &Client) -> Vec<Value> {
    let mut values = Vec::new();
    for key in TYPED_KEYS {
        let entry = http.get(&format!("/v1/kv/default/{key}")).await.json(200);
        let raw = http.get(&format!("/v1/raw/default/{key}")).await;
        let expires = entry["expires_in_ms"].is_u64();
        values.push(json!([
            raw.header("content-type"),
            entry["tags"],
            expires,
            entry["value"],
            entry["value_b64"]
        ]));
    }
    values
}

/// Asserts that the keys read as before, and that an invalidation removes exactly those with its tag.
async fn assert_restored(http: &Client, expected: &[Value]) {
    for (found, expected) in read_typed_values(http).await.iter().zip(expected) {
        assert!(found == expected, "{:.200} is not {:.200}", found.to_string(), expected.to_string());
    }

    http.post("/v1/invalidate", r#"{"tags":["red"]}"#).await.json(200);
    for (index, key) in TYPED_KEYS.iter().enumerate() {
        let status = http.get(&format!("/v1/kv/default/{key}")).await.status;
        assert_eq!(status, if index < 3 { 404 } else { 200 }, "{key}");
    }
}

#[tokio::test]
#[ignore = "slow: over a second of CPU time"]
async fn tags_and_content_types_survive_an_automatic_dump_and_a_first_start() {
    let (mut node, mut redis) = start(&["--save=1 1"]).await;
    let http = node.ready().await;
    write_typed_values(&http).await;
    let expected = read_typed_values(&http).await;
    assert_eq!(redis.call("SET key last-value").await, "+OK");
    await_in_dump(&node, "last-value").await;

    let dump = fs::read(file(&node, "dump.rdb")).unwrap();
    node.kill();
    node.exited().await;
    fs::remove_dir_all(node.data_dir.path()).unwrap();
    fs::create_dir(node.data_dir.path()).unwrap();
    fs::write(file(&node, "dump.rdb"), dump).unwrap();
    node.start_again();
    assert_restored(&node.ready().await, &expected).await;

    // Another restore must not revive what was invalidated.
    let lacks_image = async || (dump_has(&node, "last-value") && !dump_has(&node, "image")).then_some(());
    eventually("the invalidated keys leave the dump", lacks_image).await;
}

#[tokio::test]
#[ignore = "slow: over a second of CPU time"]
async fn tags_and_content_types_survive_a_save_or_an_export_and_an_import() {
    let (node, mut redis) = start(&["--save=none"]).await;
    let http = node.ready().await;
    write_typed_values(&http).await;
    let expected = read_typed_values(&http).await;

    assert_eq!(redis.call("SAVE").await, "+OK");
    let mut dumps = vec![file(&node, "dump.rdb")];
    for server in ["redis-7.0", "redis-7.4", "valkey-9"] {
        let dump = file(&node, server);
        text_at(node.http, &["export", "--rdb", dump.to_str().unwrap(), "--rdb-for", server], b"");
        dumps.push(dump);
    }

    for dump in dumps {
        assert_eq!(redis.call("FLUSHALL").await, "+OK");
        text_at(node.http, &["import", dump.to_str().unwrap()], b"");
        assert_restored(&http, &expected).await;
    }
}
