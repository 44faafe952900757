//! The files that `quorate import` reads or refuses: their formats, encodings and fields.

use std::fs;

use crate::backup::{run, text};
use crate::import::failure;
use crate::support::{Cluster, ROOT, Redis};

const LINES: &str = "{\"key\":\"a\",\"value\":\"ü😀\"}\r\n{\"key\":\"b\",\"value\":\"y\"}\r\n";

async fn start() -> (Cluster, Redis) {
    let cluster = Cluster::single().await;
    let redis = Redis::connect(cluster.servers[0].resp).await;
    (cluster, redis)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_field_that_would_not_be_read_is_refused() {
    let (cluster, mut redis) = start().await;
    let cases = [
        (r#""value":"x","ttl":60"#, "unknown field `ttl`; use `ttl_ms`, which is in milliseconds"),
        (r#""value":"x","tag":"t""#, "unknown field `tag`; the fields are key, "),
        (r#""Value":"x""#, "unknown field `Value`"),
        (r#""value":"x","key_b64":"Yg==""#, "`key` and `key_b64` exclude each other"),
        (r#""value":"x","value_b64":"eQ==""#, "`value` and `value_b64` exclude each other"),
        (r#""value":"x","expires_in_ms":9000,"ttl_ms":1"#, "`expires_in_ms` and `ttl_ms` exclude each other"),
        (r#""type":"set","value":["x"],"content_type":"a/b""#, "only strings can have a `content_type`"),
    ];
    let lines = cases.map(|(fields, _)| format!("{{\"key\":\"a\",{fields}}}\n")).concat();

    let (_, message) = failure(&cluster, &["import", "-"], lines.as_bytes());
    for (number, (_, expected)) in (1..).zip(cases) {
        assert!(message.contains(&format!("line {number}: {expected}")), "{message}");
    }
    assert_eq!(redis.call("dbsize").await, ":0");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_entries_of_a_scan_are_imported() {
    let (cluster, mut redis) = start().await;
    redis.call("set a x ex 5000").await;
    redis.call("hset h f v").await;
    let page: serde_json::Value =
        serde_json::from_slice(&cluster.client(0).get("/v1/kv/default").await.body).unwrap();
    let entries: Vec<_> = page["entries"].as_array().unwrap().iter().map(ToString::to_string).collect();

    redis.call("flushall").await;
    text(&cluster, &["import", "-"], entries.join("\n").as_bytes());
    assert_eq!(redis.call("hget h f").await, "\"v\"");
    assert_eq!(redis.call("persist a").await, ":1");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_byte_order_mark_and_utf_16_give_the_same_keys() {
    let (cluster, mut redis) = start().await;
    let directory = quorate_test_dir::tempdir().unwrap();
    let path = directory.path().join("keys.jsonl");
    let marked = format!("\u{feff}{LINES}");
    let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect::<Vec<_>>();

    for content in [marked.as_bytes(), &utf16(u16::to_le_bytes), &utf16(u16::to_be_bytes)] {
        fs::write(&path, content).unwrap();
        for (source, input) in [(path.to_str().unwrap(), &[][..]), ("-", content)] {
            redis.call("flushall").await;
            text(&cluster, &["import", source], input);
            assert_eq!(text(&cluster, &["get", "a"], b"").trim_end(), "ü😀");
            assert_eq!(redis.call("dbsize").await, ":2");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_utf_8_is_never_replaced() {
    let (cluster, mut redis) = start().await;
    let lines = b"\xef\xbb\xbf{\"key\":\"a\",\"value\":\"x\"}\n{\"key\":\"b\",\"value\":\"caf\xe9\"}\n";
    let result = text(&cluster, &["import", "-", "--skip-invalid"], lines);
    assert!(result.starts_with("1 key written, 1 skipped"), "{result}");
    assert_eq!(redis.call("mget a b").await, "[\"x\", nil]");
}

#[tokio::test(flavor = "multi_thread")]
async fn another_format_is_refused_with_the_accepted_ones() {
    let (cluster, mut redis) = start().await;
    let archive = [&b"keys.jsonl\0\0"[..], LINES.as_bytes()].concat();
    let gzip = b"\x1f\x8b\x08\x00\x00\x00\x00\x00\x02\x03\xab\x56\xca\x4e\xad\x54\xb2\x52\x4a\x54\xd2\x51\
        \x2a\x4b\xcc\x29\x4d\x05\xb2\x2b\x94\x6a\xb9\x00\x89\xca\x45\x2a\x18\x00\x00\x00";
    let files: [(&[u8], &str); 9] = [
        (br#"[{"key":"a","value":"x"}]"#, "jq -c '.[]'"),
        (b"[\n{\"key\":\"a\",\"value\":\"x\"},\n{\"key\":\"b\",\"value\":\"y\"}\n]\n", "jq -c '.[]'"),
        (b"{\n  \"key\": \"a\",\n  \"value\": \"x\"\n}\n", "jq -c . "),
        (gzip, "gzip -dc"),
        (&archive, ""),
        (b"key,value\na,x\n", ""),
        // These begin with the same byte as a dump, a backup and a command.
        (b"Value,Key\nx,a\n", ""),
        (b"Quantity;Key\n1;a\n", ""),
        (b"*key*,*value*\na,x\n", ""),
    ];

    for (file, hint) in files {
        let (code, message) = failure(&cluster, &["import", "-", "--skip-invalid"], file);
        assert!(code == 2 && message.contains("RDB dump") && message.contains("JSON lines"), "{message}");
        assert!(message.contains(hint) && !message.contains("--skip-invalid"), "{message}");
    }
    assert_eq!(redis.call("dbsize").await, ":0");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_first_line_can_be_skipped() {
    let (cluster, _) = start().await;
    let result = text(&cluster, &["import", "-", "--skip-invalid"], format!("My keys\n{LINES}").as_bytes());
    assert!(result.starts_with("2 keys written, 1 skipped"), "{result}");
}

#[tokio::test(flavor = "multi_thread")]
async fn dumps_of_redis_8_10_and_valkey_9_2_are_imported() {
    let (cluster, mut redis) = start().await;
    for (name, unsupported) in [("redis_8_10", "templated hash (2 keys)"), ("valkey_9_2", "pathhash (1 key)")]
    {
        redis.call("flushall").await;
        let dump = format!("{ROOT}/cluster-tests/data/rdb/{name}.rdb");
        let output = run(&cluster, &["import", &dump, "--skip-invalid", "--replace"], b"");
        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && printed.contains(unsupported), "{printed}");

        assert_eq!(redis.call("dbsize").await, ":4");
        assert_eq!(redis.call("xlen stream").await, ":2");
        assert_eq!(redis.call("hpersist hash fields 2 a b").await, "[:1, :-1]");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn payloads_of_redis_8_10_and_valkey_9_2_are_restored() {
    let (_cluster, mut redis) = start().await;
    for payload in [
        b"\x00\x01v\x0f\x00\x8a\x8c\xab\xbe\xb7\x94\x77\x36",
        b"\x00\x01v\x51\x00\x37\xfd\xba\x50\x7a\xf5\x04\xb3",
    ] {
        redis
            .send(&[&b"*4\r\n$7\r\nRESTORE\r\n$1\r\nk\r\n$1\r\n0\r\n$13\r\n"[..], payload, b"\r\n"].concat())
            .await;
        assert_eq!(redis.read_reply().await, "+OK");
        assert_eq!(redis.call("getdel k").await, "\"v\"");
    }
}
