//! Backup, restore, export and import through the CLI.

use std::fs;
use std::io::Write;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use quorate_config::Config;
use serde_json::{Value, json};

use crate::support::{Cluster, Process, Redis, eventually};

/// Runs `quorate` against a cluster, with `input` on stdin.
pub(crate) fn run(cluster: &Cluster, arguments: &[&str], input: &[u8]) -> Output {
    run_at(cluster.servers[0].http, arguments, input)
}

fn run_at(http: SocketAddr, arguments: &[&str], input: &[u8]) -> Output {
    let endpoint = format!("--endpoint={http}");
    let mut child = Command::new(env!("CARGO_BIN_EXE_quorate"))
        .args([endpoint.as_str(), "--timeout=30s"])
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(input).unwrap();
    child.wait_with_output().unwrap()
}

/// Returns what a command printed. It must succeed.
pub(crate) fn text(cluster: &Cluster, arguments: &[&str], input: &[u8]) -> String {
    text_at(cluster.servers[0].http, arguments, input)
}

/// Like [`text`], for the node with this HTTP address.
pub(crate) fn text_at(http: SocketAddr, arguments: &[&str], input: &[u8]) -> String {
    let output = run_at(http, arguments, input);
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Exports all keys and values, sorted. Expiry times are rounded to seconds, because each group has its own
/// clock and the clocks may differ by a millisecond.
fn exported(cluster: &Cluster) -> Vec<String> {
    let rounded = |line: &str| {
        let Some((before, expiry_time)) = line.split_once("\"expires_at_ms\":") else {
            return line.to_owned();
        };
        let expiry_time: u64 = expiry_time.trim_end_matches('}').parse().unwrap();
        format!("{before}{}", (expiry_time + 500) / 1000)
    };
    let mut lines: Vec<String> = text(cluster, &["export"], b"").lines().map(rounded).collect();
    lines.sort();
    lines
}

/// Returns an expiry time on a whole second, far from the rounding boundary of [`exported`].
fn whole_second_in(seconds: u64) -> u64 {
    quorate_runtime::clock::wall_ms().as_ms() / 1000 + seconds
}

/// Writes 508 keys, which include every type, an expiry time and control characters.
async fn fill(cluster: &Cluster) -> Redis {
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    for command in [
        "set text hello",
        &format!("set later x exat {}", whole_second_in(5000)),
        "hset hash f v g w",
        "rpush list a b a",
        "sadd set x y",
        "zadd zset 1.5 a -inf b",
        "xadd stream 1-1 f v",
        "xgroup create stream readers 0",
    ] {
        let reply = redis.call(command).await;
        assert!(!reply.starts_with('-'), "{command}: {reply}");
    }
    redis.call_args(&["SET", "bytes", "a\r\n\u{1}"]).await;
    for key in 0..500 {
        redis.call(&format!("set key:{key} {key}")).await;
    }
    redis
}

fn groups(groups: u32) -> impl FnOnce(&mut Config) {
    move |config| config.groups = groups
}

async fn version(cluster: &Cluster, key: &str) -> u64 {
    cluster.servers[0].client.get(&format!("/v1/kv/default/{key}")).await.json(200)["version"]
        .as_u64()
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: many keys or requests"]
async fn backup_restores_to_any_group_count_and_versions_increase() {
    let source = Cluster::of(3).await;
    let dir = quorate_test_dir::tempdir().unwrap();
    let location = dir.path().to_str().unwrap();
    let mut redis = fill(&source).await;
    text(&source, &["namespace", "set", "default", "--eviction=none"], b"");
    text(&source, &["backup", "create", location], b"");
    for command in [
        "set text new",
        "del list",
        "hset hash f 2",
        &format!("expireat key:1 {}", whole_second_in(9000)),
        "set added 1",
    ] {
        redis.call(command).await;
    }
    text(&source, &["backup", "create", "--incremental", location], b"");
    let expected = exported(&source);
    let before = version(&source, "text").await;
    redis.call("flushall").await;
    for count in [1, 3, 7] {
        let target = Cluster::single_with(groups(count)).await;
        text(&target, &["backup", "restore", location], b"");
        assert_eq!(exported(&target), expected, "{count} groups");
        assert!(version(&target, "text").await > before);
        assert_eq!(target.client(0).get("/v1/namespaces/default").await.json(200)["eviction"], "none");
        let again = text(&target, &["backup", "restore", location], b"");
        assert!(again.starts_with("0 keys written"), "{again}");
    }
}

/// Hashes in slot 5474. The second is large enough to travel in chunks.
const EXPIRING_HASHES: [(&str, usize); 2] = [("{user}small", 1), ("{user}large", 1_100_000)];

/// Checks that the field `later` expires at this Unix time, and that `kept` never does.
async fn assert_field_expiry_times(cluster: &Cluster, expected: u64, step: &str) {
    for (key, _) in EXPIRING_HASHES {
        let read = async || {
            let mut redis = Redis::connect(cluster.servers[0].resp).await;
            let reply = redis.call(&format!("hexpiretime {key} fields 2 later kept")).await;
            (!reply.starts_with('-')).then_some(reply)
        };
        let reply = eventually("the hash can be read", read).await;
        let seconds = reply.strip_prefix("[:").and_then(|rest| rest.strip_suffix(", :-1]"));
        let expiry_time = seconds.and_then(|seconds| seconds.parse::<u64>().ok());
        // Elections and slow replies move the Unix time that corresponds to a group time.
        assert!(expiry_time.is_some_and(|at| at.abs_diff(expected) < 120), "{key} after {step}: {reply}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn field_expiry_times_survive_slot_migration_failover_and_restore() {
    let mut source = Cluster::of_with(3, |config| config.groups = 2).await;
    let slots = "/v1/cluster/slots?wait=30s";
    source.client(0).post(slots, r#"{"first":0,"last":16383,"to":1}"#).await.json(200);
    let mut redis = Redis::connect(source.servers[0].resp).await;
    let later = whole_second_in(5000);
    for (key, bytes) in EXPIRING_HASHES {
        assert_eq!(redis.call(&format!("hset {key} kept {}", "v".repeat(bytes))).await, ":1");
        assert_eq!(redis.call(&format!("hsetex {key} exat {later} fields 1 later v")).await, ":1");
        assert_eq!(redis.call(&format!("hsetex {key} ex 2 fields 1 soon v")).await, ":1");
    }

    source.client(0).post(slots, r#"{"first":5474,"last":5474,"to":2}"#).await.json(200);
    assert_field_expiry_times(&source, later, "the migration").await;

    // Node 3 becomes the leader of the hashes' new group, and is then killed.
    source.client(0).send("PUT", "/v1/cluster/groups/2/leader", &[], r#"{"node":3}"#).await.json(200);
    source.servers.remove(2).kill();
    assert_field_expiry_times(&source, later, "the failover").await;

    let target = Cluster::single().await;
    let dir = quorate_test_dir::tempdir().unwrap();
    let location = dir.path().to_str().unwrap();
    // The other groups may still be electing their leaders.
    let back_up = async || run(&source, &["backup", "create", location], b"").status.success().then_some(());
    eventually("a backup is taken", back_up).await;
    text(&target, &["backup", "restore", location], b"");
    assert_field_expiry_times(&target, later, "the restore").await;

    for cluster in [&source, &target] {
        for (key, _) in EXPIRING_HASHES {
            let has_expired = async || {
                let mut redis = Redis::connect(cluster.servers[0].resp).await;
                (redis.call(&format!("hlen {key}")).await == ":2").then_some(())
            };
            eventually("the field with the short TTL expires", has_expired).await;
        }
    }
}

/// Returns JSON lines with a list and a string that each span several chunks and backup pages.
fn large_lines() -> String {
    let elements: Vec<String> = (0..1500).map(|number| format!("{number:01000}")).collect();
    let list = json!({ "key": "list", "type": "list", "value": elements });
    format!("{list}\n{}\n", json!({ "key": "string", "value": "s".repeat(1_500_000) }))
}

#[tokio::test(flavor = "multi_thread")]
async fn large_values_survive_import_backup_restore_and_export() {
    let cluster = Cluster::single_with(groups(3)).await;
    let dir = quorate_test_dir::tempdir().unwrap();
    let location = dir.path().to_str().unwrap();
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    let result = text(&cluster, &["import", "-"], large_lines().as_bytes());
    assert!(result.starts_with("2 keys written, in"), "{result}");
    text(&cluster, &["backup", "create", location], b"");
    redis.call("rpush list last").await;
    text(&cluster, &["backup", "create", "--incremental", location], b"");
    let expected = exported(&cluster);
    redis.call("flushall").await;
    for start in ["2 keys written, in", "0 keys written, 2 already existed"] {
        let result = text(&cluster, &["backup", "restore", location], b"");
        assert!(result.starts_with(start), "{result}");
    }
    assert_eq!(redis.call("llen list").await, ":1501");
    assert!(exported(&cluster) == expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_keeps_database_numbers_that_are_free() {
    let source = Cluster::single().await;
    let target = Cluster::single().await;
    let dir = quorate_test_dir::tempdir().unwrap();
    let location = dir.path().to_str().unwrap();
    for (name, db) in [("jobs", 3), ("taken", 1024), ("pages", 1030)] {
        source.client(0).put(&format!("/v1/namespaces/{name}"), &format!(r#"{{"db":{db}}}"#)).await.json(200);
    }
    text(&source, &["backup", "create", location], b"");

    // New namespaces are numbered from 1024, so `own` takes the number that `taken` has in the backup.
    text(&target, &["namespace", "set", "own"], b"");
    text(&target, &["backup", "restore", location], b"");
    for (name, db) in [("jobs", 3), ("own", 1024), ("taken", 1025), ("pages", 1030)] {
        assert_eq!(target.client(0).get(&format!("/v1/namespaces/{name}")).await.json(200)["db"], db);
    }
}

/// Flips a bit near the end of the only file in `dir`, so that its header stays valid. Returns its path.
fn corrupt_only_backup(dir: &Path) -> PathBuf {
    let file = fs::read_dir(dir).unwrap().next().unwrap().unwrap().path();
    let mut bytes = fs::read(&file).unwrap();
    let last = bytes.len() - 40;
    bytes[last] ^= 1;
    fs::write(&file, bytes).unwrap();
    file
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn schedule_replaces_a_corrupt_full_backup() {
    let cluster = Cluster::single().await;
    let dir = quorate_test_dir::tempdir().unwrap();
    let location = dir.path().to_str().unwrap();
    fill(&cluster).await;
    text(&cluster, &["backup", "create", location], b"");
    corrupt_only_backup(dir.path());
    text(&cluster, &["backup", "schedule", location, "--every=1h", "--keep=1d", "--full-every=1d"], b"");
    let last = async || cluster.client(0).get("/v1/backup/schedule").await.json(200)["last_ms"].as_u64();
    eventually("a backup is taken", last).await;
    let output = text(&cluster, &["backup", "verify", location], b"");
    assert!(output.contains("-full-") && output.ends_with("is intact: 508 keys\n"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn corrupt_backup_restores_nothing() {
    let cluster = Cluster::single().await;
    let dir = quorate_test_dir::tempdir().unwrap();
    let location = dir.path().to_str().unwrap();
    let mut redis = fill(&cluster).await;
    text(&cluster, &["backup", "create", location], b"");
    redis.call("flushall").await;
    let file = corrupt_only_backup(dir.path());
    for command in ["verify", "restore"] {
        let refused = run(&cluster, &["backup", command, location], b"");
        let why = String::from_utf8_lossy(&refused.stderr).into_owned();
        let name = file.file_name().unwrap().to_str().unwrap();
        assert!(!refused.status.success() && why.contains(name), "{command}: {why}");
    }
    assert_eq!(redis.call("dbsize").await, ":0");
    redis.call("set newer 1").await;
    assert!(!run(&cluster, &["backup", "restore", location, "--exact", "--yes"], b"").status.success());
    assert_eq!(redis.call("exists newer").await, ":1");
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_header_is_reported_and_does_not_stop_the_schedule() {
    let cluster = Cluster::single().await;
    let dir = quorate_test_dir::tempdir().unwrap();
    let location = dir.path().to_str().unwrap();
    let created = text(&cluster, &["backup", "create", location], b"");
    let (intact, _) = created.split_once(':').unwrap();

    // The date makes this empty file the newest backup. The two other files are not backups.
    let damaged = "2999-01-01T00-00-00Z-full-682d.quorate";
    for name in [damaged, "2999-01-02T00-00-00Z-full-682d.quorate.unfinished", "2999-01-03T00-00-00Z.txt"] {
        fs::write(dir.path().join(name), "").unwrap();
    }
    for (command, succeeds) in [("list", true), ("verify", false), ("restore", false)] {
        let output = run(&cluster, &["backup", command, location], b"");
        let printed = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.success(), succeeds, "{command}: {printed}");
        assert!(printed.contains(damaged), "{command}: {printed}");
        assert!(!printed.contains(".unfinished") && !printed.contains(".txt"), "{command}: {printed}");
    }
    text(&cluster, &["backup", "verify", location, intact], b"");

    text(&cluster, &["backup", "schedule", location, "--every=1h", "--keep=1h"], b"");
    let client = &cluster.servers[0].client;
    let is_ok =
        async || (client.get("/v1/cluster").await.json(200)["backups"]["state"] == "ok").then_some(());
    eventually("a backup is taken", is_ok).await;
    fs::remove_file(dir.path().join(damaged)).unwrap();
    text(&cluster, &["backup", "verify", location], b"");
}

#[tokio::test(flavor = "multi_thread")]
async fn incremental_backup_in_shared_location_uses_base_of_same_cluster() {
    let first = Cluster::single().await;
    let second = Cluster::single().await;
    let dir = quorate_test_dir::tempdir().unwrap();
    let location = dir.path().to_str().unwrap();
    for (cluster, kind) in [(&first, "-full-"), (&second, "-full-"), (&first, "-incremental-")] {
        let created = text(cluster, &["backup", "create", "--incremental", location], b"");
        assert!(created.contains(kind), "expected {kind}: {created}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn rdb_export_has_all_databases_and_refuses_field_ttls_that_its_format_lacks() {
    let cluster = Cluster::single().await;
    let dir = quorate_test_dir::tempdir().unwrap();
    let path = dir.path().join("dump.rdb");
    let dump = path.to_str().unwrap();
    let mut redis = fill(&cluster).await;
    let library = "#!lua name=library\nredis.register_function('answer', function() return 42 end)";
    redis.call_args(&["FUNCTION", "LOAD", library]).await;
    let expected = exported(&cluster);
    let without_field_ttls = run(&cluster, &["export", "--rdb"], b"").stdout;
    assert!(without_field_ttls.starts_with(b"REDIS0010"));
    redis.call("select 3").await;
    assert_eq!(redis.call("hsetex fields ex 5000 fields 1 f v").await, ":1");
    let refused = String::from_utf8(run(&cluster, &["export", "--rdb", dump], b"").stderr).unwrap();
    assert!(refused.contains("\"fields\" in database 3") && !path.exists(), "{refused}");
    for (server, magic) in [("redis-7.4", b"REDIS0012"), ("valkey-9", b"VALKEY080")] {
        text(&cluster, &["export", "--rdb", dump, "--rdb-for", server], b"");
        assert!(fs::read(&path).unwrap().starts_with(magic));
        redis.call("flushall").await;
        redis.call("function flush").await;
        text(&cluster, &["import", dump], b"");
        assert_eq!(exported(&cluster), expected);

        // A few seconds may have passed, so only the number of digits is compared.
        assert!(redis.call("httl fields fields 1 f").await.len() == "[:5000]".len());
        assert_eq!(redis.call("fcall answer 0").await, ":42");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn export_round_trips_as_json_and_as_commands() {
    let cluster = Cluster::single().await;
    let mut redis = fill(&cluster).await;
    let expected = exported(&cluster);
    let lines = text(&cluster, &["export"], b"");
    let commands = run(&cluster, &["export", "--format=redis"], b"").stdout;
    redis.call("flushall").await;
    text(&cluster, &["import", "-"], lines.as_bytes());
    assert_eq!(exported(&cluster), expected);
    redis.call("flushall").await;
    redis.send(&commands).await;
    for _ in &expected {
        assert_eq!(redis.read_reply().await, "+OK");
    }
    assert_eq!(exported(&cluster), expected);
    // The error identifies the invalid line.
    let refused = run(&cluster, &["import", "-"], b"{\"key\":\"a\",\"value\":1}\n{\"key\":\"b\"}\n");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("line 2: `value` is missing"));
}

#[tokio::test(flavor = "multi_thread")]
async fn rdb_file_is_imported() {
    let cluster = Cluster::single().await;
    let dump = Path::new(crate::support::ROOT).join("cluster-tests/data/rdb/redis_8_8.rdb");
    let dump = dump.to_str().unwrap();
    let mut redis = Redis::connect(cluster.servers[0].resp).await;

    // The file has 23 keys that can be imported, a function, and three keys of unsupported types.
    let dry_run = run(&cluster, &["import", dump, "--dry-run"], b"");
    let printed = String::from_utf8_lossy(&dry_run.stderr);
    assert!(printed.contains("array (2 keys)") && printed.contains("vectorset (1 key)"), "{printed}");
    assert!(!run(&cluster, &["import", dump], b"").status.success());
    assert_eq!(redis.call("dbsize").await, ":0");
    text(&cluster, &["import", dump, "--skip-invalid"], b"");
    assert_eq!(redis.call("dbsize").await, ":23");
    assert_eq!(redis.call("fcall answer 0").await, ":42");
    assert_eq!(redis.call("hpersist hash:small-with-deadlines fields 2 a c").await, "[:1, :-1]");
}

#[tokio::test(flavor = "multi_thread")]
async fn scheduled_backups_run() {
    let cluster = Cluster::single().await;
    let dir = quorate_test_dir::tempdir().unwrap();
    fill(&cluster).await;
    let client = &cluster.servers[0].client;
    client.get("/v1/backup/schedule").await.problem(404, "miss");
    let schedule = json!({ "location": dir.path(), "every_ms": 3_600_000, "keep_ms": 3_600_000 });
    client.put("/v1/backup/schedule", &schedule.to_string()).await.json(200);
    let last = async || client.get("/v1/backup/schedule").await.json(200)["last_ms"].as_u64();
    eventually("a backup is taken", last).await;
    let output = text(&cluster, &["backup", "verify", dir.path().to_str().unwrap()], b"");
    assert!(output.ends_with("is intact: 508 keys\n"), "{output}");
    let too_often = json!({ "location": dir.path(), "every_ms": 5, "keep_ms": 5 });
    client.put("/v1/backup/schedule", &too_often.to_string()).await.not_applied(422, "invalid-value");
    let anywhere = json!({ "location": "backups", "every_ms": 3_600_000, "keep_ms": 3_600_000 });
    client.put("/v1/backup/schedule", &anywhere.to_string()).await.not_applied(422, "invalid-value");
    let forever = json!({ "location": dir.path(), "every_ms": 3_600_000, "keep_ms": u64::MAX });
    client.put("/v1/backup/schedule", &forever.to_string()).await.not_applied(422, "invalid-value");
    let never = json!({ "location": dir.path(), "every_ms": 3_600_000, "keep_ms": 1, "last_ms": u64::MAX });
    client.put("/v1/backup/schedule", &never.to_string()).await.not_applied(422, "invalid-value");
    let later = json!({ "location": dir.path(), "every_ms": 7_200_000, "keep_ms": 3_600_000, "last_ms": 1 });
    let known = client.put("/v1/backup/schedule", &later.to_string()).await.json(200);
    assert_eq!(
        known["last_ms"].as_u64(),
        last().await,
        "the cluster keeps its own record of the last backup"
    );
    assert_eq!(client.delete("/v1/backup/schedule").await.status, 204);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: waits for four scheduled backups"]
async fn retention_keeps_manual_backups_with_their_bases_and_logs_each_deletion() {
    let node = Process::start();
    let client = node.ready().await;
    let dir = quorate_test_dir::tempdir().unwrap();
    let location = dir.path().to_str().unwrap();
    let backup = |arguments: &[&str]| text_at(node.http, &[&["backup"], arguments].concat(), b"");
    let listed = |field: &str| -> Vec<Value> {
        let rows: Vec<Value> = serde_json::from_str(&backup(&["list", location, "--output=json"])).unwrap();
        rows.iter().map(|row| row[field].clone()).collect()
    };
    let newest = || listed("name").pop().unwrap();

    // A new schedule takes its first backup at once, and records it after deleting the expired ones.
    let scheduled = async || {
        backup(&["schedule", location, "--every=1h", "--full-every=1ms", "--keep=1ms"]);
        let last = async || client.get("/v1/backup/schedule").await.json(200)["last_ms"].as_u64();
        eventually("a backup is taken", last).await;
        backup(&["schedule", "--off"]);
        newest()
    };

    backup(&["create", location]);
    let manual_full = newest();
    let base = scheduled().await;
    assert!(backup(&["create", location, "--incremental"]).contains("-incremental-"));
    let manual_incremental = newest();
    let expired = scheduled().await;
    let recent = [scheduled().await, scheduled().await];

    assert_eq!(listed("name"), [&[manual_full, base, manual_incremental.clone()][..], &recent].concat());
    assert_eq!(listed("is_manual"), [true, false, true, false, false]);
    backup(&["verify", location, manual_incremental.as_str().unwrap()]);
    assert_eq!(node.wait_for_log("deleted an expired backup").await["fields"]["name"], expired);
}

#[tokio::test(flavor = "multi_thread")]
async fn unusable_location_is_refused_and_files_are_private() {
    let cluster = Cluster::single().await;
    let dir = quorate_test_dir::tempdir().unwrap();
    let client = &cluster.servers[0].client;
    let schedule = |name: &str| {
        json!({ "location": dir.path().join(name), "every_ms": 3_600_000, "keep_ms": 3_600_000 }).to_string()
    };
    fs::write(dir.path().join("file"), "").unwrap();
    client.put("/v1/backup/schedule", &schedule("file/below")).await.not_applied(422, "invalid-value");
    client.get("/v1/backup/schedule").await.problem(404, "miss");

    let location = dir.path().join("backups");
    client.put("/v1/backup/schedule", &schedule("backups")).await.json(200);
    let is_ok =
        async || (client.get("/v1/cluster").await.json(200)["backups"]["state"] == "ok").then_some(());
    eventually("a backup is taken", is_ok).await;
    let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
    let files: Vec<u32> = fs::read_dir(&location).unwrap().map(|file| mode(&file.unwrap().path())).collect();
    assert_eq!((mode(&location), files), (0o700, vec![0o600]), "the test leaves no files");

    let export = dir.path().join("export");
    let file = fs::File::create(&export).unwrap();
    file.set_permissions(fs::Permissions::from_mode(0o644)).unwrap();
    let endpoint = format!("--endpoint={}", cluster.servers[0].http);
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    assert!(
        command.args([endpoint.as_str(), "--timeout=30s", "export"]).stdout(file).status().unwrap().success()
    );
    assert_eq!(mode(&export), 0o600);
}
