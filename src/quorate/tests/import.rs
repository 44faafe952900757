//! `quorate import` from files and clusters: validation, `--dry-run`, `--skip-invalid`, and the outcome of a
//! failure.
//!
//! Imports from a running Redis are tested by `cluster-tests/python/compat/migration/test_import.py`.

use serde_json::json;

use crate::backup::{run, text};
use crate::support::{Cluster, Redis};

const VALUE_BYTES_MAX: usize = 64 << 10;

async fn cluster_with_small_values() -> (Cluster, Redis) {
    let cluster = Cluster::single_with(|config| config.value_max = VALUE_BYTES_MAX).await;
    let redis = Redis::connect(cluster.servers[0].resp).await;
    (cluster, redis)
}

/// Returns JSON lines with enough data for several requests.
fn valid_lines() -> String {
    (0..100)
        .map(|key| format!("{}\n", json!({ "key": format!("k{key}"), "value": "v".repeat(30_000) })))
        .collect()
}

/// Runs a command that must fail, and returns its exit code and stderr.
pub(crate) fn failure(cluster: &Cluster, arguments: &[&str], input: &[u8]) -> (i32, String) {
    let output = run(cluster, arguments, input);
    assert!(!output.status.success(), "{arguments:?}");
    (output.status.code().unwrap(), String::from_utf8(output.stderr).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_key_stops_the_import_before_any_write_unless_it_is_skipped() {
    let (cluster, mut redis) = cluster_with_small_values().await;
    let mut lines = valid_lines();
    for invalid in [
        json!({ "key": "large", "value": "x".repeat(VALUE_BYTES_MAX + 1) }),
        json!({ "key": "k".repeat(65_537), "value": 1 }),
        json!({ "key": "empty", "type": "list", "value": [] }),
        json!({ "key": "tagged", "type": "list", "value": ["a"], "tags": ["t"] }),
        json!({ "key": "media", "value_b64": "", "content_type": "" }),
        json!("not an object"),
    ] {
        lines += &format!("{invalid}\n");
    }
    let (code, message) = failure(&cluster, &["import", "-"], lines.as_bytes());
    assert!(
        message.contains("6 keys cannot be imported: key \"large\": the value has 65537 bytes"),
        "{message}"
    );
    assert!(code == 1 && message.contains("nothing was changed"), "{message}");
    assert_eq!(redis.call("dbsize").await, ":0");
    let result = text(&cluster, &["import", "-", "--skip-invalid"], lines.as_bytes());
    assert!(result.starts_with("100 keys written, 6 skipped as invalid"), "{result}");
    assert_eq!(redis.call("dbsize").await, ":100");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_overlong_key_is_skipped_only_on_request() {
    let (cluster, mut redis) = cluster_with_small_values().await;
    let line = |len: usize| json!({ "key": "k".repeat(len), "value": 1 }).to_string();

    // A key may have from 0 to 65,536 bytes.
    let lines = [0, 65_537, 65_536].map(line).join("\n");
    let (code, message) = failure(&cluster, &["import", "-"], lines.as_bytes());
    assert!(code == 1 && message.contains("the key has 65537 bytes"), "{message}");
    assert_eq!(redis.call("dbsize").await, ":0");

    let result = text(&cluster, &["import", "-", "--skip-invalid"], lines.as_bytes());
    assert!(result.starts_with("2 keys written, 1 skipped as invalid"), "{result}");
    assert_eq!(redis.call("dbsize").await, ":2");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dry_run_predicts_the_result_and_changes_nothing() {
    let (cluster, mut redis) = cluster_with_small_values().await;
    redis.call("set a own").await;
    let lines = b"{\"key\":\"a\",\"value\":1}\n{\"key\":\"b\",\"value\":2}\n";
    for (flag, expected) in [
        ("--namespace=default", "dry run: 1 key would be written, 1 already existed,"),
        ("--replace", "dry run: 2 keys would be written, in"),
        ("--namespace=new", "dry run: 2 keys would be written, in"),
    ] {
        let result = text(&cluster, &["import", "-", "--dry-run", flag], lines);
        assert!(result.starts_with(expected), "{flag}: {result}");
    }
    assert_eq!(redis.call("mget a b").await, "[\"own\", nil]");
    assert_eq!(cluster.client(0).get("/v1/namespaces/new").await.status, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_from_a_cluster_is_validated_and_a_failed_restore_reports_its_writes() {
    let (source, (target, mut redis)) = (Cluster::single().await, cluster_with_small_values().await);
    text(&source, &["import", "-"], valid_lines().as_bytes());
    // This namespace is restored after `default`.
    let large = json!({ "key": "large", "value": "x".repeat(VALUE_BYTES_MAX + 1) }).to_string();
    text(&source, &["import", "-", "--namespace=other"], large.as_bytes());
    let url = format!("http://{}", source.servers[0].http);
    let (code, message) = failure(&target, &["import", &url], b"");
    assert!(code == 1 && message.contains("nothing was changed"), "{message}");
    let result = text(&target, &["import", &url, "--dry-run", "--skip-invalid"], b"");
    assert!(result.starts_with("dry run: 100 keys would be written, 1 skipped"), "{result}");
    assert_eq!(redis.call("dbsize").await, ":0");
    let result = text(&target, &["import", &url, "--skip-invalid", "--hot-first"], b"");
    assert!(result.starts_with("100 keys written, 1 skipped"), "{result}");

    let directory = quorate_test_dir::tempdir().unwrap();
    let location = directory.path().to_str().unwrap();
    text(&source, &["backup", "create", location], b"");
    let (code, message) = failure(&target, &["backup", "restore", location, "--replace"], b"");

    // Exit code 6 means that the command was applied in part.
    assert!(code == 6 && message.contains("outcome: partial (at least 100 keys written"), "{message}");
}

#[tokio::test(flavor = "multi_thread")]
async fn exact_restore_deletes_nothing_if_a_value_is_too_large() {
    let source = Cluster::single().await;

    // This creates a value that is one byte too large for the target.
    Redis::connect(source.servers[0].resp).await.call(&format!("SETRANGE large {VALUE_BYTES_MAX} x")).await;
    let directory = quorate_test_dir::tempdir().unwrap();
    let location = directory.path().to_str().unwrap();
    text(&source, &["backup", "create", location], b"");

    let (target, mut redis) = cluster_with_small_values().await;
    let library = "#!lua name=own\nredis.register_function('own', function() return 1 end)";
    redis.call_args(&["FUNCTION", "LOAD", library]).await;
    redis.call("SET extra 1").await;
    let (_, message) = failure(&target, &["backup", "restore", location, "--exact", "--yes"], b"");
    assert_eq!(redis.call("EXISTS extra").await, ":1");
    assert_eq!(redis.call("FCALL own 0").await, ":1");
    assert!(message.contains("65537 bytes") && message.contains("--value-max"), "{message}");
}
