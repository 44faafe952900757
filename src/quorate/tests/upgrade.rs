//! Upgrade tests: this version must read the data directory and the backups that version 0.1.0 wrote.
//!
//! `src/quorate/tests/fixtures/create` wrote the fixtures, and describes them. The results depend neither on
//! the date nor on the addresses that the node had.

use std::fs;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::backup::text;
use crate::support::{AuthProcess, Cluster, Redis, eventually};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/v1");

/// The names under which the fixtures contain everything, each with the database of its namespace. The first
/// is in the snapshots and the full backup, and the second only in the log and the incremental backup.
const NAMES: [(&str, u32); 2] = [("snapshot", 1), ("log", 2)];

/// Commands and their replies. `@` stands for the name.
const CONTENTS: &[(&str, &str)] = &[
    ("GET @:string", r#""hello""#),
    ("TTL @:string", ":-1"),
    ("GET @:counter", r#""42""#),
    ("GET @:expiring", r#""soon""#),
    ("STRLEN @:large", ":1100000"),
    ("GETRANGE @:large -3 -1", r#""end""#),
    ("PFCOUNT @:hyperloglog", ":3"),
    ("HMGET @:hash kept expiring", r#"["1", "2"]"#),
    ("HTTL @:hash FIELDS 1 kept", "[:-1]"),
    ("LRANGE @:list 0 -1", r#"["a", "b", "a"]"#),
    ("LRANGE @:long 998 -1", r#"["998", "999"]"#),
    ("SCARD @:set", ":2"),
    ("SMISMEMBER @:set x y", "[:1, :1]"),
    ("ZRANGE @:zset 0 -1 WITHSCORES", r#"["b", "-inf", "a", "1.5"]"#),
    ("XRANGE @:stream - +", r#"[["1-1", ["f", "v"]], ["2-1", ["g", "w"]]]"#),
    ("XPENDING @:stream readers", r#"[:1, "1-1", "1-1", [["alice", "1"]]]"#),
    ("MGET @:first @:second @:deleted", r#"["1", "2", nil]"#),
    ("FCALL @_function 0", r#""@""#),
    ("DBSIZE", ":26"),
];

/// Commands that return the expiry time of a key and of a hash field.
const EXPIRY_TIMES: [&str; 2] = ["EXPIRETIME @:expiring", "HEXPIRETIME @:hash FIELDS 1 expiring"];
/// The start of the year 3000, as Unix time.
const EXPIRY_TIME_S: u64 = 32_503_680_000;
/// Group time never moves backwards, so expiry times appear earlier on a machine whose clock is behind the
/// time at which the fixtures were written.
const EXPIRY_TIME_TOLERANCE_S: u64 = 100 * 365 * 24 * 3600;

/// Unpacks one archive of the fixtures into a new directory.
fn unpack(archive: &str) -> TempDir {
    let dir = quorate_test_dir::tempdir().unwrap();
    let archive = Path::new(FIXTURES).join(archive);
    let output = Command::new("tar").arg("-xzmf").arg(archive).arg("-C").arg(dir.path()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    dir
}

async fn assert_contents(redis: &mut Redis) {
    for (name, database) in NAMES {
        for (command, expected) in CONTENTS {
            let command = command.replace('@', name);
            assert_eq!(redis.call(&command).await, expected.replace('@', name), "{command}");
        }
        for command in EXPIRY_TIMES {
            let reply = redis.call(&command.replace('@', name)).await;
            let expiry_time_s: u64 = reply.trim_matches(['[', ':', ']']).parse().unwrap_or_default();
            assert!(
                expiry_time_s.abs_diff(EXPIRY_TIME_S) < EXPIRY_TIME_TOLERANCE_S,
                "{command} of {name}: {reply}"
            );
        }
        assert_eq!(redis.call(&format!("SELECT {database}")).await, "+OK");
        assert_eq!(redis.call("GET compressed").await, format!("\"{}\"", "ab".repeat(1000)), "{name}");
        assert_eq!(redis.call("SELECT 0").await, "+OK");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_starts_on_a_data_directory_of_version_1() {
    let node = AuthProcess::start_in(unpack("data.tar.gz"), "info").await;

    // The old version created this token, which may read the key but not delete it.
    let token = fs::read_to_string(Path::new(FIXTURES).join("token")).unwrap();
    let token = Some(token.trim());
    eventually("the node accepts the token", async || {
        (node.call(token, "GET", "/v1/kv/default/log:string", "").await.status == 200).then_some(())
    })
    .await;
    assert_eq!(node.call(token, "DELETE", "/v1/kv/default/log:string", "").await.status, 403);

    for (name, _) in NAMES {
        let namespace =
            node.call(Some(AuthProcess::ROOT), "GET", &format!("/v1/namespaces/{name}"), "").await;
        assert_eq!(namespace.json(200)["eviction"], "none");
    }
    let mut redis = Redis::connect(node.resp).await;
    assert_eq!(redis.call_args(&["AUTH", AuthProcess::ROOT]).await, "+OK");
    assert_contents(&mut redis).await;
    assert_eq!(redis.call("INCR log:counter").await, ":43");
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_version_1_is_restored() {
    let dir = unpack("backup.tar.gz");
    let location = dir.path().join("backup");
    let cluster = Cluster::single().await;
    text(&cluster, &["backup", "restore", location.to_str().unwrap()], b"");

    for (name, _) in NAMES {
        let namespace = cluster.client(0).get(&format!("/v1/namespaces/{name}")).await;
        assert_eq!(namespace.json(200)["eviction"], "none");
    }
    assert_contents(&mut Redis::connect(cluster.servers[0].resp).await).await;
}
