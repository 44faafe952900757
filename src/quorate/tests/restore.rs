//! Exact restores, which also delete what the backup does not contain, and the selection of a backup by
//! time. The exit codes 2, 3 and 4 mean a usage error, not found, and a conflict.

use serde_json::{Value, json};

use crate::backup::{run, text};
use crate::support::{Cluster, Redis};

async fn call_all(redis: &mut Redis, commands: &[&str]) {
    for command in commands {
        let reply = redis.call(command).await;
        assert!(!reply.starts_with('-'), "{command}: {reply}");
    }
}

async fn load_library(redis: &mut Redis, name: &str, result: u32) {
    let code =
        format!("#!lua name={name}\nredis.register_function('{name}', function() return {result} end)");
    let reply = redis.call_args(&["FUNCTION", "LOAD", "REPLACE", code.as_str()]).await;
    assert!(!reply.starts_with('-'), "{reply}");
}

#[tokio::test(flavor = "multi_thread")]
async fn exact_restore_returns_namespace_to_backup() {
    let cluster = Cluster::single_with(|config| config.groups = 3).await;
    let dir = quorate_test_dir::tempdir().unwrap();
    let location = dir.path().to_str().unwrap();
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    call_all(&mut redis, &["set changed 1", "set removed 1 ex 9000", "cache.set page 1 tags 1 user"]).await;
    load_library(&mut redis, "kept", 1).await;
    text(&cluster, &["backup", "create", location], b"");
    let later = ["set changed 2 ex 9000", "del removed", "cache.invalidate tag user", "set added 1"];
    call_all(&mut redis, &later).await;

    // `lock:hash` only has the name of a lock, so it is deleted like any other key.
    call_all(&mut redis, &["hset lock:hash f v", "select 1", "set other 1", "select 0"]).await;
    load_library(&mut redis, "kept", 2).await;
    load_library(&mut redis, "added", 3).await;
    let before = cluster.client(0).get("/v1/kv/default/changed").await.json(200)["version"].as_u64();
    let arguments = |flag| ["backup", "restore", location, "-n", "default", "--exact", "--output=json", flag];

    assert_eq!(run(&cluster, &arguments("--keep-ttl"), b"").status.code(), Some(2), "not confirmed");
    let plan: Value = serde_json::from_str(&text(&cluster, &arguments("--dry-run"), b"")).unwrap();
    let expected =
        json!([{ "namespace": "default", "backup_keys": 3, "deleted_keys": 2, "discarded_libraries": 2 }]);
    assert_eq!(plan["namespaces"], expected);
    assert_eq!(redis.call("exists added lock:hash").await, ":2");

    let result: Value = serde_json::from_str(&text(&cluster, &arguments("--yes"), b"")).unwrap();
    assert_eq!((result["written"].as_u64(), result["deleted"].as_u64()), (Some(3), Some(2)));
    assert!(cluster.client(0).get("/v1/kv/default/changed").await.json(200)["version"].as_u64() > before);
    assert!(redis.call("fcall added 0").await.contains("Function not found"));
    for (command, expected) in [
        ("exists added lock:hash", ":0"),
        ("ttl changed", ":-1"),
        ("incr changed", ":2"),
        ("persist removed", ":1"),
        ("fcall kept 0", ":1"),
        ("exists page", ":1"),
        ("cache.invalidate tag user", "+OK"),
        ("exists page", ":0"),
        ("select 1", "+OK"),
        ("exists other", ":1"),
    ] {
        assert_eq!(redis.call(command).await, expected, "{command}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn exact_restore_keeps_current_locks_and_newer_namespaces() {
    let cluster = Cluster::single().await;
    let dir = quorate_test_dir::tempdir().unwrap();
    let location = dir.path().to_str().unwrap();
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    call_all(&mut redis, &["lock.acquire moved old 600000", "lock.acquire released old 600000"]).await;
    text(&cluster, &["backup", "create", location], b"");
    call_all(&mut redis, &["lock.release moved old", "lock.release released old"]).await;
    call_all(&mut redis, &["lock.acquire moved new 600000", "lock.acquire added new 600000"]).await;
    cluster.client(0).put("/v1/namespaces/jobs", r#"{"db":3}"#).await.json(200);
    call_all(&mut redis, &["select 2", "set unnamed 1", "select 3", "set job 1"]).await;

    let result = text(&cluster, &["backup", "restore", location, "--exact", "--yes"], b"");
    assert!(result.starts_with("0 keys written, 1 deleted, 2 skipped as locks, in"), "{result}");
    for (command, expected) in [
        ("exists job", ":1"),
        ("select 0", "+OK"),
        ("exists lock:released", ":0"),
        ("lock.release moved new", ":1"),
        ("lock.release added new", ":1"),
    ] {
        assert_eq!(redis.call(command).await, expected, "{command}");
    }

    let too_early = run(&cluster, &["backup", "restore", location, "--at", "2001-01-01T00:00:00Z"], b"");
    assert_eq!(too_early.status.code(), Some(3));
    text(&cluster, &["backup", "verify", location, "--at", "2999-01-01T00:00:00Z"], b"");

    call_all(&mut redis, &["select 4", "set old 1"]).await;
    text(&cluster, &["backup", "create", location], b"");
    call_all(&mut redis, &["del old"]).await;
    cluster.client(0).put("/v1/namespaces/mail", r#"{"db":4}"#).await.json(200);
    call_all(&mut redis, &["select 4", "set letter 1"]).await;
    let refused = run(&cluster, &["backup", "restore", location, "--exact", "--yes"], b"");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("is now the namespace `mail`"));
    assert_eq!(redis.call("exists letter").await, ":1");
}

#[tokio::test(flavor = "multi_thread")]
async fn exact_restore_that_would_evict_is_refused_beforehand() {
    // Groups have equal shares of a quota, so the keys fit exactly only if they are divided evenly.
    let cluster = Cluster::single_with(|config| config.groups = 2).await;
    let dir = quorate_test_dir::tempdir().unwrap();
    let location = dir.path().to_str().unwrap();
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    for key in 0..40 {
        redis.call(&format!("setrange {key} 100000 x")).await;
    }
    text(&cluster, &["backup", "create", location], b"");
    call_all(&mut redis, &["flushall", "set newer 1"]).await;
    let restore = ["backup", "restore", location, "--exact", "--yes"];
    for quotas in [r#"{"keys_max":39,"eviction":"lru"}"#, r#"{"keys_max":40,"memory_max_bytes":2000000}"#] {
        cluster.client(0).patch("/v1/namespaces/default", quotas).await.json(200);
        let refused = run(&cluster, &restore, b"");
        assert!(
            String::from_utf8_lossy(&refused.stderr).contains("needs a quota of"),
            "{quotas}: {refused:?}"
        );
        assert_eq!((refused.status.code(), redis.call("keys *").await.as_str()), (Some(4), r#"["newer"]"#));
    }
    cluster.client(0).patch("/v1/namespaces/default", r#"{"memory_max_bytes":5000000}"#).await.json(200);
    text(&cluster, &restore, b"");
    assert_eq!(redis.call("dbsize").await, ":40");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_etag_of_the_old_cluster_matches_after_a_restore_into_a_new_one() {
    let old = Cluster::single_with(|config| config.groups = 3).await;
    let dir = quorate_test_dir::tempdir().unwrap();
    let location = dir.path().to_str().unwrap();
    // These keys are in different groups, and the backup has only the first.
    let paths = ["a", "b", "c"].map(|key| format!("/v1/kv/default/{key}"));
    old.client(0).put(&paths[0], r#"{"value":"saved"}"#).await.json(201);
    text(&old, &["backup", "create", location], b"");
    let mut newest = 0;
    for path in paths.iter().cycle().take(9) {
        let written = old.client(0).put(path, r#"{"value":"later"}"#).await;
        newest = newest.max(written.json(written.status)["version"].as_u64().unwrap());
    }
    let fence = async |cluster: &Cluster| {
        let lock = cluster.client(0).put("/v1/locks/default/job", r#"{"owner":"a","ttl_ms":60000}"#).await;
        lock.json(200)["fence"].as_u64().unwrap()
    };
    let old_fence = fence(&old).await;

    let new = Cluster::single_with(|config| config.groups = 3).await;
    text(&new, &["backup", "restore", location], b"");
    for path in &paths[1..] {
        new.client(0).put(path, r#"{"value":"new"}"#).await.json(201);
    }
    for path in &paths {
        let version = new.client(0).get(path).await.json(200)["version"].as_u64().unwrap();

        // Versions must exceed those of the old cluster, and stay below 2^53, up to which a double
        // represents every integer.
        assert!((newest + 1..1 << 53).contains(&version), "{path} has the version {version}");
    }
    assert_eq!(Redis::connect(new.servers[0].resp).await.call("dbsize").await, ":3");
    assert!(fence(&new).await > old_fence);
}
