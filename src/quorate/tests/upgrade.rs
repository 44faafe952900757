//! Upgrade tests: this version must read the data directories and backups of its own and the previous
//! protocol version. It must refuse those of earlier builds, and their peers, and name both versions.
//!
//! `src/quorate/tests/fixtures/create` wrote the fixtures, and describes them. The results depend neither on
//! the date nor on the addresses that the node had.

use std::collections::BTreeMap;
use std::fs;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_primitives::version::PROTOCOL_VERSION;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use crate::backup::{run, text};
use crate::support::machine::{Machine, PRODUCTION, quorate};
use crate::support::{AuthProcess, Cluster, Redis, eventually};

/// The parent of a directory `vN` for each protocol version N that has fixtures.
const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures");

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

/// Returns the fixtures that exist of these protocol versions.
fn fixtures(versions: RangeInclusive<u16>) -> Vec<PathBuf> {
    let last = Path::new(FIXTURES).join(format!("v{PROTOCOL_VERSION}"));
    assert!(last.exists(), "protocol version {PROTOCOL_VERSION} has no fixtures; run .ci/record");

    let mut found = Vec::new();
    for version in versions {
        found.extend(Some(Path::new(FIXTURES).join(format!("v{version}"))).filter(|dir| dir.exists()));
    }
    assert!(!found.is_empty());
    found
}

fn supported_fixtures() -> Vec<PathBuf> {
    fixtures(PROTOCOL_VERSION - 1..=PROTOCOL_VERSION)
}

fn outdated_fixtures() -> Vec<PathBuf> {
    fixtures(1..=PROTOCOL_VERSION - 2)
}

/// Returns whether an error names the format of a file and the format of this version.
fn names_both_formats(error: &str) -> bool {
    error.contains("has format ") && error.contains(", but this version reads only format ")
}

/// Unpacks one archive of the fixtures into a new directory.
fn unpack(fixtures: &Path, archive: &str) -> TempDir {
    let dir = quorate_test_dir::tempdir().unwrap();
    let archive = fixtures.join(archive);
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
async fn node_starts_on_a_supported_data_directory() {
    for fixtures in supported_fixtures() {
        assert_directory_loads(&fixtures).await;
    }
}

async fn assert_directory_loads(fixtures: &Path) {
    let node = AuthProcess::start_in(unpack(fixtures, "data.tar.gz"), "info").await;

    // The old version created this token, which may read the key but not delete it.
    let token = fs::read_to_string(fixtures.join("token")).unwrap();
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
async fn supported_backup_is_restored() {
    for fixtures in supported_fixtures() {
        assert_backup_is_restored(&fixtures).await;
    }
}

async fn assert_backup_is_restored(fixtures: &Path) {
    let dir = unpack(fixtures, "backup.tar.gz");
    let location = dir.path().join("backup");
    let cluster = Cluster::single().await;
    text(&cluster, &["backup", "restore", location.to_str().unwrap()], b"");

    for (name, _) in NAMES {
        let namespace = cluster.client(0).get(&format!("/v1/namespaces/{name}")).await;
        assert_eq!(namespace.json(200)["eviction"], "none");
    }
    assert_contents(&mut Redis::connect(cluster.servers[0].resp).await).await;
}

/// Returns the contents of all files below a directory.
fn files_in(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(files_in(&path));
        } else {
            files.insert(path.clone(), fs::read(path).unwrap());
        }
    }
    files
}

#[test]
fn outdated_data_directory_is_refused_for_its_format_and_left_unchanged() {
    for fixtures in outdated_fixtures() {
        assert_directory_is_refused(&fixtures);
    }
}

fn assert_directory_is_refused(fixtures: &Path) {
    let dir = unpack(fixtures, "data.tar.gz");
    let before = files_in(dir.path());
    let serve = ["serve", "--http=127.0.0.1:0", "--peer=127.0.0.1:0", "--resp=none", "--resp-cluster=none"];

    for arguments in [
        &serve[..],
        &[&serve[..], &["--id=1", "--bootstrap-expect=1"]].concat(),
        &[&serve[..], &["--auto-id=yes"]].concat(),
        &["repair", "--yes"],
        &["repair", "--replay=1"],
    ] {
        let output =
            quorate().args(arguments).arg("--data-dir").arg(dir.path().join("data")).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);

        assert!(!output.status.success(), "{arguments:?}");
        assert!(names_both_formats(&error), "{arguments:?}: {error}");
        assert!(
            !error.contains("cannot be imported") && !error.contains("is lost"),
            "{arguments:?}: {error}"
        );
        assert!(files_in(dir.path()) == before, "{arguments:?} has changed the directory");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn outdated_backup_is_refused_for_its_format() {
    let cluster = Cluster::single().await;
    for fixtures in outdated_fixtures() {
        let dir = unpack(&fixtures, "backup.tar.gz");
        let output = run(&cluster, &["backup", "restore", dir.path().join("backup").to_str().unwrap()], b"");

        let error = String::from_utf8_lossy(&output.stderr);
        assert!(names_both_formats(&error), "{error}");
        assert_eq!(cluster.client(0).get("/v1/namespaces/snapshot").await.status, 404);
    }
}

/// Refuses every peer at `address` with the bytes that a build of protocol version 1 sends.
async fn refuse_as_version_1(address: String) {
    let reason = format!("protocol version {PROTOCOL_VERSION} is not supported; this node supports 0..=2");
    // The length is followed by the frame's kind, its service and its call number.
    let refusal = [&(10 + reason.len() as u32).to_le_bytes()[..], &[2], &[0; 9], reason.as_bytes()].concat();

    let listener = TcpListener::bind(address).await.unwrap();
    while let Ok((mut peer, _)) = listener.accept().await {
        let _ = peer.read(&mut [0; 512]).await;
        let _ = peer.write_all(&refusal).await;
    }
}

#[tokio::test]
#[ignore = "slow: over a second of CPU time"]
async fn doctor_and_readiness_name_the_versions_of_an_incompatible_peer() {
    let machine = Machine::new();
    let mut nodes = machine.start_all("cluster", &PRODUCTION).await;
    let cause = format!("it has protocol version 1, but this node has version {PROTOCOL_VERSION}");

    drop(nodes.pop());
    tokio::spawn(refuse_as_version_1(machine.address(PRODUCTION[2])));
    nodes[0]
        .doctor_reports(&format!("protocol versions: 1 on node 3 and {PROTOCOL_VERSION} on nodes 1,2"))
        .await;
    assert!(!nodes[0].run(&["doctor"]).1.contains("start the node"));

    // A new node has only that peer as its seed.
    machine.spawn_with("cluster", 4, PRODUCTION[2] + 1, &PRODUCTION[2..], &[]).waits_because(&cause).await;

    // A member that restarts needs that peer for its quorum.
    drop(nodes);
    machine.spawn("cluster", 1, &PRODUCTION).waits_because(&cause).await;
}
