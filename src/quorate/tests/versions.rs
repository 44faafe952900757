//! Versions, and so ETags and fencing tokens, keep rising when one cluster replaces another.

use futures_util::StreamExt as _;
use quorate_client::{ChangeEvent, WatchOptions};
use quorate_config::Config;
use quorate_primitives::version::ClusterVersion;
use quorate_runtime::clock::wall_ms;

use crate::backup::{run, text};
use crate::support::{Client, Cluster, Process, Redis};

/// With three groups, each of these keys is in another.
const KEYS: [&str; 3] = ["a", "b", "c"];
const DAY_US: u64 = 86_400_000_000;

fn now_us() -> u64 {
    wall_ms().as_ms() * 1000
}

/// Writes a key in each group, and returns their versions in ascending order.
async fn next_versions(client: &Client) -> Vec<u64> {
    let mut versions = Vec::new();
    for key in KEYS {
        let written = client.put(&format!("/v1/kv/default/{key}"), r#"{"value":1}"#).await;
        versions.push(written.json(written.status)["version"].as_u64().unwrap());
    }
    versions.sort_unstable();
    versions
}

async fn cluster_at(version: ClusterVersion) -> Cluster {
    Cluster::single_with(|config| (config.groups, config.cluster_version_max) = (3, version)).await
}

fn as_in_production(config: &mut Config) {
    config.starts_versions_at_zero = false;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_cluster_continues_above_the_one_that_it_replaces() {
    let started_us = now_us();
    let mut old = Process::run(&["--groups=3"]);
    let first = next_versions(&old.ready().await).await;
    assert!(started_us < first[0] && first[2] < now_us() + 1000, "{first:?} after {started_us}");

    // The start is no change that a snapshot lacks, and a restart does not repeat it.
    old.restart();
    let second = next_versions(&old.ready().await).await;
    assert_eq!(second, first.iter().map(|version| version + 1).collect::<Vec<_>>());
    let info = Redis::connect(old.resp).await.call("INFO persistence").await;
    assert!(info.contains("rdb_changes_since_last_save:6"), "{info}");

    let new = Process::run(&["--groups=3"]);
    assert!(next_versions(&new.ready().await).await[0] > second[2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn scripts_compare_and_store_fencing_tokens_exactly() {
    let cluster = Cluster::single_with(as_in_production).await;
    let lock = cluster.client(0).put("/v1/locks/default/job", r#"{"owner":"a","ttl_ms":600000}"#).await;
    let fence = lock.json(200)["fence"].as_u64().unwrap();
    assert!(fence > 1 << 50);

    let script = "local fence = cjson.decode(redis.call('GET', KEYS[1])).fence \
                  redis.call('SET', KEYS[2], fence) \
                  return {fence, string.format('%d', fence), redis.call('GET', KEYS[2]), fence - tonumber(ARGV[1])}";
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    let reply = redis.call_args(&["EVAL", script, "2", "lock:job", "copy", &(fence - 1).to_string()]).await;
    assert_eq!(reply, format!(r#"[:{fence}, "{fence}", "{fence}", :1]"#));
}

#[tokio::test(flavor = "multi_thread")]
async fn added_group_starts_like_the_others() {
    for starts_at_zero in [false, true] {
        let started_us = now_us();
        let cluster = Cluster::single_with(|config| {
            (config.groups, config.starts_versions_at_zero) = (1, starts_at_zero);
        })
        .await;
        let before = next_versions(cluster.client(0)).await;

        text(&cluster, &["group", "add"], b"");
        let after = next_versions(cluster.client(0)).await;
        assert!(after[0] > before[2] && after[2] < before[2] + 1000, "{before:?}, then {after:?}");
        assert_eq!(after[0] > started_us, !starts_at_zero, "{after:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_an_added_group_nor_a_raise_resets_a_watch() {
    let cluster = Cluster::single_with(|config| {
        as_in_production(config);
        config.groups = 1;
    })
    .await;
    let client = quorate_client::Client::connect([cluster.servers[0].http.to_string()]).unwrap();
    let mut watch = client.watch(WatchOptions::default()).await.unwrap();

    // The raise is larger than the step by which versions skip after a loss.
    let ahead = (now_us() + 30 * DAY_US).to_string();
    for change in [&["group", "add"][..], &["raise-versions", "--above", &ahead]] {
        text(&cluster, change, b"");
        let written = next_versions(cluster.client(0)).await;

        let mut watched = Vec::new();
        while watched.len() < written.len() {
            match watch.next().await.unwrap().unwrap() {
                ChangeEvent::Put { version, .. } => watched.push(version),
                other => panic!("{other:?} after {change:?}"),
            }
        }
        watched.sort_unstable();
        assert_eq!(watched, written);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_command_raises_the_versions_of_all_groups() {
    for version in [ClusterVersion::PREVIOUS, ClusterVersion::NEWEST] {
        let standby = cluster_at(version).await;
        let started_us = now_us();
        text(&standby, &["raise-versions"], b"");
        let raised = next_versions(standby.client(0)).await;
        assert!(started_us < raised[0] && raised[2] < now_us() + 1000, "{raised:?} after {started_us}");

        let ahead = started_us + DAY_US;
        text(&standby, &["raise-versions", "--above", &ahead.to_string()], b"");
        text(&standby, &["raise-versions"], b"");
        assert!(next_versions(standby.client(0)).await[0] > ahead);

        let too_high = ((1_u64 << 52) + 1).to_string();
        assert_eq!(run(&standby, &["raise-versions", "--above", &too_high], b"").status.code(), Some(2));
        let path = |above: &str| format!("/v1/import/default/versions?above={above}");
        standby.client(0).post(&path(&too_high), "").await.not_applied(422, "invalid-value");
        standby.client(0).post(&path("-1"), "").await.problem(400, "bad-request");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_and_import_go_above_a_cluster_that_is_ahead_of_the_clock() {
    let old = cluster_at(ClusterVersion::NEWEST).await;
    text(&old, &["raise-versions", "--above", &(now_us() + DAY_US).to_string()], b"");

    // The backup has no key whose version could raise the counters.
    let dir = quorate_test_dir::tempdir().unwrap();
    let location = dir.path().to_str().unwrap();
    text(&old, &["backup", "create", location], b"");
    let imported = cluster_at(ClusterVersion::NEWEST).await;
    text(&imported, &["import", &format!("http://{}", old.servers[0].http)], b"");
    let newest = next_versions(old.client(0)).await[2];

    assert!(next_versions(imported.client(0)).await[0] > newest);
    for version in [ClusterVersion::PREVIOUS, ClusterVersion::NEWEST] {
        let restored = cluster_at(version).await;
        text(&restored, &["backup", "restore", location], b"");
        assert!(next_versions(restored.client(0)).await[0] > newest, "at cluster version {version}");
    }
}
