//! A restore or an import does not succeed if the target evicts its keys. The exit code 4 means that nothing
//! was written, and 6 that a part was.

use std::process::Output;

use quorate_config::namespace::EvictionPolicy;
use serde_json::json;
use tempfile::TempDir;

use crate::backup::{run, text};
use crate::support::{AuthCluster, Cluster, Redis};

/// The memory limit of a small target. It has space for `FEW` keys, but not for twice as many.
const MEMORY_MAX: u64 = 16 << 20;
const FEW: usize = 80;
const VALUE_BYTES: usize = 100_000;

fn lines(prefix: &str, count: usize, value_bytes: usize) -> Vec<u8> {
    let value = "v".repeat(value_bytes);
    let line = |key| format!("{{\"key\":\"{prefix}{key}\",\"value\":\"{value}\"}}\n");
    (0..count).map(line).collect::<String>().into_bytes()
}

async fn small_cache(groups: u32) -> Cluster {
    Cluster::single_with(|config| {
        config.groups = groups;
        config.memory_max = MEMORY_MAX;
        config.maxmemory_policy = EvictionPolicy::Lru;
    })
    .await
}

/// Returns a cluster that does not evict, with these JSON lines, and the directory of its backup.
async fn backed_up(input: &[u8]) -> (Cluster, TempDir) {
    let source = Cluster::single_with(|config| config.maxmemory_policy = EvictionPolicy::None).await;
    let dir = quorate_test_dir::tempdir().unwrap();
    text(&source, &["import", "-"], input);
    text(&source, &["backup", "create", dir.path().to_str().unwrap()], b"");
    (source, dir)
}

async fn keys(cluster: &Cluster, namespace: &str) -> usize {
    let view = cluster.client(0).get(&format!("/v1/namespaces/{namespace}")).await.json(200);
    view["keys"].as_u64().unwrap() as usize
}

#[track_caller]
fn assert_ends(output: &Output, code: i32, message: &str) {
    let printed = String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned();
    assert!(output.status.code() == Some(code) && printed.contains(message), "{}: {printed}", output.status);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_source_that_cannot_fit_is_refused_unless_eviction_is_allowed() {
    let input = lines("k", 100, 10);
    let (source, dir) = backed_up(&input).await;
    let [json, dump] = ["keys.jsonl", "dump.rdb"].map(|name| dir.path().join(name).display().to_string());
    std::fs::write(&json, input).unwrap();
    text(&source, &["export", "--rdb", &dump], b"");
    let url = format!("http://{}", source.servers[0].http);

    let target = small_cache(1).await;
    text(&target, &["namespace", "set", "default", "--keys-max=60"], b"");
    let restore = ["backup", "restore", dir.path().to_str().unwrap()];
    for command in [&restore[..], &["import", &json], &["import", &dump], &["import", &url]] {
        assert_ends(&run(&target, command, b""), 4, "needs a quota of 100 keys, and has 60");
        assert_eq!(keys(&target, "default").await, 0, "{command:?}");

        assert_ends(&run(&target, &[command, &["--allow-eviction"]].concat(), b""), 0, "has evicted keys");
        assert!(keys(&target, "default").await > 0, "{command:?}");
        assert_eq!(Redis::connect(target.servers[0].resp).await.call("FLUSHALL").await, "+OK");
    }
    assert_ends(&run(&target, &["import", &json, "--dry-run"], b""), 4, "needs a quota");

    // A key that the source repeats counts once.
    text(&target, &["import", "-"], &lines("k", 60, 10).repeat(2));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn memory_is_checked_first_a_rerun_passes_and_an_eviction_fails() {
    let target = small_cache(3).await;
    assert_ends(&run(&target, &["import", "-"], &lines("k", 2 * FEW, VALUE_BYTES)), 4, "node 1 would need");
    assert_eq!(keys(&target, "default").await, 0);

    let (_source, dir) = backed_up(&lines("k", FEW, VALUE_BYTES)).await;
    let restore = ["backup", "restore", dir.path().to_str().unwrap()];
    for flags in [&[][..], &[], &["--replace"], &["--exact", "--yes"]] {
        text(&target, &[&restore, flags].concat(), b"");
        assert_eq!(keys(&target, "default").await, FEW, "with {flags:?}");
    }

    // These keys would fit if they were the ones that the target has, so only the eviction shows that they do
    // not.
    assert_ends(
        &run(&target, &["import", "-"], &lines("other", FEW, VALUE_BYTES)),
        6,
        "The cluster evicts keys",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn eviction_is_noticed_at_other_nodes() {
    let target = Cluster::of_with(3, |config| {
        config.groups = 3;
        config.replication_factor = 1;
        config.maxmemory_policy = EvictionPolicy::Lru;
    })
    .await;
    text(&target, &["namespace", "set", "default", "--keys-max=90"], b"");

    // Each tag selects another group, which has a third of the quota.
    for tag in ["{a}", "{b}", "{c}"] {
        text(&target, &["import", "-"], &lines(tag, 20, 10));
    }
    for tag in ["{a}", "{b}", "{c}"] {
        let output = run(&target, &["import", "-"], &lines(&format!("{tag}more"), 20, 10));
        assert_ends(&output, 6, "The cluster evicts keys");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn token_that_may_not_see_the_capacity_fails_at_the_eviction() {
    let auth = AuthCluster::single_with(|config| config.maxmemory_policy = EvictionPolicy::Lru).await;
    auth.as_root("PATCH", "/v1/namespaces/default", r#"{"keys_max":60}"#).await.json(200);
    let (_, token) = auth.token("importer", &["replicate ~* +@all -@admin"]).await;
    let dir = quorate_test_dir::tempdir().unwrap();
    let file = dir.path().join("token");
    std::fs::write(&file, token).unwrap();

    let import = ["import", "-", "--token-file", file.to_str().unwrap()];
    text(&auth.cluster, &import, &lines("k", 5, 10));
    assert_ends(&run(&auth.cluster, &import, &lines("k", 100, 10)), 6, "The cluster evicts keys");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn keys_that_cannot_be_evicted_may_displace_a_cache() {
    let target = small_cache(1).await;
    text(&target, &["namespace", "set", "sessions", "--eviction=noeviction"], b"");
    text(&target, &["import", "-"], &lines("page", FEW, VALUE_BYTES));

    text(&target, &["import", "-", "-n", "sessions"], &lines("session", FEW, VALUE_BYTES));
    assert_eq!(keys(&target, "sessions").await, FEW);
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_names_each_setting_that_it_has_not_applied() {
    let (source, dir) = backed_up(&lines("k", 3, 10)).await;
    let location = dir.path().to_str().unwrap();
    source.client(0).patch("/v1/namespaces/default", r#"{"ttl_jitter_percent":5}"#).await.json(200);
    source.client(0).put("/v1/namespaces/jobs", r#"{"keys_max":900}"#).await.json(200);
    text(&source, &["backup", "create", location], b"");

    let target = small_cache(1).await;
    target.client(0).put("/v1/kv/default/own", &json!({ "value": 1 }).to_string()).await.json(201);
    let output = run(&target, &["backup", "restore", location], b"");
    let warnings = String::from_utf8(output.stderr).unwrap();
    let named: Vec<&str> = warnings
        .lines()
        .filter_map(|line| line.split_once("setting not applied: ")?.1.split(';').next())
        .collect();

    // The new namespace has got its own setting, but inherits another policy than it did.
    let expected = [
        "eviction of the namespace default is noeviction in the source, and stays lru",
        "ttl_jitter_percent of the namespace default is 5 in the source, and stays unset",
        "eviction of the namespace jobs is noeviction in the source, and stays lru",
    ];
    assert_eq!((output.status.code(), named), (Some(0), expected.to_vec()));

    let again = run(&source, &["backup", "restore", location], b"");
    assert_eq!((again.status.code(), again.stderr), (Some(0), Vec::new()));
}
