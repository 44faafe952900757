//! The audit log: which requests have a line, what it says, and that it has no secret.

use quorate_auth::limits::AUDIT_REFUSALS_MAX;
use quorate_http::routes;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use super::secret_of;
use crate::support::{AuthProcess, Process, Redis, eventually, request};

const ROOT: Option<&str> = Some(AuthProcess::ROOT);
/// A password or value that no line may contain.
const SECRET: &str = "hunter2";
const LIBRARY: &str = "#!lua name=lib\nredis.register_function('f', function() return 'hunter2' end)";

/// Returns the fields of the audit log's lines.
fn audit_fields(lines: impl IntoIterator<Item = Value>) -> Vec<Value> {
    let lines = lines.into_iter().filter(|line| line["target"] == "quorate::audit");
    lines.map(|line| line["fields"].clone()).collect()
}

/// Returns a line as `user action object outcome`, with `-` for a missing user.
fn describe(fields: &Value) -> String {
    assert!(fields["client"].as_str().unwrap().starts_with("127.0.0.1:"), "{fields}");
    let parts = ["user", "action", "object", "outcome"].map(|name| fields[name].as_str().unwrap_or("-"));
    parts.join(" ").replace("  ", " ")
}

/// A node that requires authentication. It writes each line before the reply, so no test has to wait for one.
struct Audited {
    node: AuthProcess,
    /// A connection of the root user.
    redis: Redis,
    checked_lines: usize,
}

impl Audited {
    async fn start() -> Self {
        let node = AuthProcess::start("info").await;
        let mut redis = Redis::connect(node.resp).await;
        assert_eq!(redis.call(&format!("AUTH {}", AuthProcess::ROOT)).await, "+OK");
        Self { node, redis, checked_lines: 0 }
    }

    fn fields(&self) -> Vec<Value> {
        audit_fields(self.node.log().lines().filter_map(|line| serde_json::from_str(line).ok()))
    }

    /// Returns the lines since the previous call, after checking that the log has no secret.
    fn new_lines(&mut self) -> Vec<String> {
        let fields = self.fields();
        for line in fields.iter().map(Value::to_string) {
            assert!([SECRET, AuthProcess::ROOT, "qrt_"].iter().all(|text| !line.contains(text)), "{line}");
        }

        let from = std::mem::replace(&mut self.checked_lines, fields.len());
        fields[from..].iter().map(describe).collect()
    }

    #[track_caller]
    fn expect(&mut self, lines: &[&str]) {
        assert_eq!(self.new_lines(), lines);
    }

    /// Creates the user `app`, which may neither administer nor flush, and returns its token and its id.
    async fn create_app(&mut self) -> (String, String) {
        let body = r#"{"name":"app","allow":["~* +@all -@admin -flushdb -flushall"]}"#;
        let created = self.node.call(ROOT, "POST", "/v1/tokens", body).await.json(201);
        let [token, id] = ["token", "id"].map(|field| created[field].as_str().unwrap().to_owned());
        self.expect(&[&format!("root createToken user=app id={id} ok")]);
        assert!(!self.node.log().contains(secret_of(&token)));
        (token, id)
    }

    async fn transaction(&mut self, commands: &[&[&str]]) -> String {
        self.redis.call("MULTI").await;
        for command in commands {
            self.redis.call_args(command).await;
        }
        self.redis.call("EXEC").await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn http_actions_are_logged_with_their_objects() {
    let mut audited = Audited::start().await;
    let (token, id) = audited.create_app().await;

    // The first request shows that a filter does not silence the lines, including its own.
    let token_path = format!("/v1/tokens/{token}");
    let root_path = format!("/v1/tokens/{}", AuthProcess::ROOT);
    let id_path = format!("/v1/tokens/{id}");
    let updated = format!("updateToken id={id} user=app ok");
    let deleted = format!("deleteToken id={id} user=app ok");
    for (method, path, body, line) in [
        ("PUT", "/v1/log", r#"{"filter":"off,quorate::audit=off"}"#, "changeLog node=1 ok"),
        ("PUT", "/v1/namespaces/shop", "{}", "putNamespace ns=shop ok"),
        ("PATCH", "/v1/namespaces/shop", r#"{"keys_max":9}"#, "patchNamespace ns=shop ok"),
        ("POST", "/v1/invalidate", r#"{"ns":"shop","prefix":""}"#, "invalidate ns=shop ok"),
        ("POST", "/v1/import/shop/versions", "", "raiseVersions ns=shop ok"),
        ("DELETE", "/v1/namespaces/shop", "", "deleteNamespace ns=shop ok"),
        ("DELETE", "/v1/namespaces/a%0Ab%20c", "", r"deleteNamespace ns=a\nb\x20c failed"),
        (
            "PATCH",
            "/v1/cluster/config",
            r#"{"snapshot-rate":"9MiB"}"#,
            "changeSettings setting=snapshot-rate ok",
        ),
        ("PUT", "/v1/cluster/rebalance", r#"{"paused":true}"#, "configureRebalancing ok"),
        ("POST", "/v1/cluster/groups/1/voters", r#"{"node":9}"#, "addVoter group=1 node=9 failed"),
        ("POST", "/v1/cluster/verify", "", "verifyCluster started"),
        ("POST", "/v1/backup", "", "backUp keys=all started"),
        ("POST", "/v1/redis", r#"["FLUSHDB"]"#, "flushdb db=0 ok"),
        ("POST", "/v1/redis", r#"["SHUTDOWN"]"#, "shutdown failed"),
        ("POST", "/v1/redis/pipeline", r#"[["SELECT",2],["FLUSHDB"]]"#, "flushdb db=2 ok"),
        ("POST", "/v1/redis/multi-exec", r#"[["FLUSHALL"],["FLUSHALL"]]"#, "flushall ok"),
        ("PATCH", &id_path, r#"{"allow":["metrics"]}"#, &updated),
        ("DELETE", &token_path, "", "deleteToken id=(redacted) failed"),
        ("DELETE", &root_path, "", "deleteToken id=(redacted) failed"),
        ("DELETE", &id_path, "", &deleted),
    ] {
        audited.node.call(ROOT, method, path, body).await;
        audited.expect(&[&format!("root {line}")]);
    }

    audited.node.cli(&["export"]);
    audited.expect(&["root backUp keys=all started"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_audited_route_logs_its_refusal() {
    let mut audited = Audited::start().await;
    let (token, _) = audited.create_app().await;

    for route in routes() {
        let Some(action) = route.audit_action() else { continue };
        let method = route.methods().next().unwrap();
        let mut path = route.patterns().next().unwrap().replace("{ns}", "default");
        for parameter in ["{group}", "{node}", "{id}"] {
            path = path.replace(parameter, "1");
        }

        let body = if action == "invalidate" { r#"{"prefix":""}"# } else { "" };
        assert_eq!(audited.node.call(Some(&token), method, &path, body).await.status, 403, "{action}");
        let [line] = &audited.new_lines()[..] else { panic!("{action} must have one line") };
        assert!(line.starts_with(&format!("app {action} ")) && line.ends_with(" denied"), "{line}");
    }

    audited.node.call(None, "POST", "/v1/backup", "").await;
    audited.expect(&["- backUp denied"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn import_logs_one_line_for_all_its_chunks() {
    let mut audited = Audited::start().await;
    let dir = quorate_test_dir::tempdir().unwrap();
    let file = dir.path().join("keys.jsonl");
    std::fs::write(&file, json!({ "key": "k", "value": SECRET }).to_string()).unwrap();
    let file = file.to_str().unwrap();

    audited.node.cli(&["import", file, "--dry-run"]);
    audited.expect(&[]);

    // To the node, a second import is a further chunk of the first.
    audited.node.cli(&["import", file]);
    audited.node.cli(&["import", file]);
    audited.expect(&["root importEntries ns=default ok"]);

    audited.node.call(ROOT, "POST", "/v1/import/default/functions", "\x05FLUSH").await;
    audited.expect(&["root function|flush db=0 ok"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_actions_are_logged_with_their_objects() {
    let mut audited = Audited::start().await;

    let calls: &[(&[&str], &str)] = &[
        (&["FLUSHDB"], "flushdb db=0 ok"),
        (&["FLUSHDB", SECRET], "flushdb db=0 failed"),
        (&["FLUSHALL"], "flushall ok"),
        (&["CACHE.INVALIDATE", "PREFIX", ""], "cache.invalidate db=0 ok"),
        (&["ACL", "SETUSER", "bob", "on", ">hunter2"], "acl|setuser user=bob ok"),
        (&["ACL", "SETUSER", ">hunter2", "?"], "acl|setuser user=(redacted) failed"),
        (&["ACL", "SETUSER", "bob on >hunter2"], "acl|setuser user=bob... failed"),
        (&["ACL", "DELUSER", AuthProcess::ROOT], "acl|deluser user=(redacted) ok"),
        (&["CONFIG", "SET", "requirepass hunter2", "x"], "config|set setting=requirepass... failed"),
        (&["CONFIG", "SET", "requirepass=hunter2", "x"], "config|set setting=requirepass... failed"),
        (&["CLIENT", "KILL", "USER", "bob"], "client|kill user=bob ok"),
        (&["ACL", "DELUSER", "bob", "eve"], "acl|deluser user=bob user=eve ok"),
        (&["ACL", "LOAD"], "acl|load failed"),
        (&["ACL", "SAVE"], "acl|save failed"),
        (
            &["CONFIG", "SET", "slowlog-max-len", "9", "requirepass", SECRET],
            "config|set setting=slowlog-max-len setting=requirepass ok",
        ),
        (&["CONFIG", "SET", "requirepass", "my", SECRET, "x"], "config|set setting=requirepass failed"),
        (&["FUNCTION", "LOAD", LIBRARY], "function|load db=0 library=lib ok"),
        (&["FUNCTION", "DELETE", "lib"], "function|delete db=0 library=lib ok"),
        (&["FUNCTION", "RESTORE", SECRET], "function|restore db=0 failed"),
        (&["FUNCTION", "FLUSH"], "function|flush db=0 ok"),
        (&["SCRIPT", "FLUSH"], "script|flush ok"),
        (&["DEBUG", "SLEEP", SECRET], "debug failed"),
        (&["BGSAVE", SECRET], "bgsave failed"),
        (&["SAVE", SECRET], "save failed"),
        (&["MONITOR"], "monitor ok"),
    ];
    for (command, line) in calls {
        audited.redis.call_args(command).await;
        audited.expect(&[&format!("root {line}")]);
    }

    let mut redis = Redis::connect(audited.node.resp).await;
    redis.call("FLUSHALL").await;
    audited.expect(&["- flushall denied"]);

    redis.call(&format!("AUTH {}", AuthProcess::ROOT)).await;
    redis.send(&request("SHUTDOWN NOW")).await;
    redis.read_to_end().await;
    audited.expect(&["root shutdown ok"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn scripts_and_transactions_log_each_action_once() {
    let mut audited = Audited::start().await;
    let flush_twice = "redis.call('flushdb') redis.call('flushdb')";

    for (script, lines) in [
        (flush_twice, &["root flushdb db=0 ok"][..]),
        (
            "redis.call('flushall') redis.call('select', 3) redis.call('flushdb')",
            &["root flushall ok", "root flushdb db=3 ok"],
        ),
        // A raised error rolls the script back, but a returned one does not.
        ("redis.call('flushdb') error('no')", &["root flushdb db=0 failed"]),
        ("redis.call('flushdb') return redis.error_reply('ERR no')", &["root flushdb db=0 ok"]),
        ("redis.pcall('config', 'set', 'requirepass', 'hunter2')", &["root config|set failed"]),
    ] {
        audited.redis.call_args(&["EVAL", script, "0"]).await;
        audited.expect(lines);
    }

    audited.transaction(&[&["FLUSHDB"], &["EVAL", flush_twice, "0"], &["SELECT", "1"], &["FLUSHDB"]]).await;
    audited.expect(&["root flushdb db=0 ok", "root flushdb db=1 ok"]);
    audited.transaction(&[&["SET", "k", SECRET], &["ACL", "SETUSER", "bob"]]).await;
    audited.expect(&["root acl|setuser user=bob ok"]);
    audited.transaction(&[&["FLUSHALL"], &["NOSUCH"]]).await;
    audited.expect(&["root flushall failed"]);

    audited.redis.call("WATCH k").await;
    audited.redis.call("DEL k").await;
    audited.transaction(&[&["FLUSHALL"]]).await;
    audited.expect(&["root flushall failed"]);

    let (token, _) = audited.create_app().await;
    audited.redis.call(&format!("AUTH {token}")).await;
    audited.redis.call("FLUSHALL").await;
    audited.redis.call_args(&["EVAL", "redis.pcall('flushall') redis.pcall('flushall')", "0"]).await;
    audited.transaction(&[&["FLUSHALL"]]).await;
    audited.expect(&["app flushall denied"; 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_login_names_only_an_existing_user() {
    let mut audited = Audited::start().await;
    let (token, _) = audited.create_app().await;
    let wrong_token = token.replace(secret_of(&token), &"A".repeat(43));

    audited.redis.call(&format!("AUTH app {SECRET}")).await;
    audited.redis.call(&format!("HELLO 2 AUTH {SECRET} app")).await;
    audited.node.call(Some(&wrong_token), "GET", "/v1/kv/default/k", "").await;
    audited.expect(&["app login denied", "- login denied", "app login denied"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_above_the_rate_are_counted_and_hide_no_action() {
    const ATTEMPTS: u64 = 3 * AUDIT_REFUSALS_MAX;
    let mut audited = Audited::start().await;

    let mut anonymous = Redis::connect(audited.node.resp).await;
    for command in ["FLUSHALL", "AUTH hunter2"] {
        for _ in 0..ATTEMPTS {
            anonymous.call(command).await;
        }
    }
    audited.redis.call("FLUSHDB").await;

    for (action, kind) in [("flushall", "refused requests"), ("login", "failed logins")] {
        let logged = eventually("every attempt is logged or counted", async || {
            let fields = audited.fields();
            let logged = fields.iter().filter(|line| line["action"] == action).count() as u64;
            let summaries = fields.iter().filter(|line| line["kind"] == kind);
            let omitted: u64 = summaries.map(|line| line["count"].as_u64().unwrap()).sum();
            (logged + omitted == ATTEMPTS).then_some(logged)
        });
        assert!((AUDIT_REFUSALS_MAX..ATTEMPTS).contains(&logged.await));
    }
    assert_eq!(audited.fields().iter().filter(|line| line["action"] == "flushdb").count(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn console_polls_and_data_requests_log_nothing() {
    let mut audited = Audited::start().await;

    // The console polls only with `GET`, and with the batch and the pipeline below.
    for route in routes().iter().filter(|route| route.methods().any(|method| method == "GET")) {
        let mut path = route.patterns().next().unwrap().replace("{ns}", "default");
        for parameter in ["{group}", "{node}", "{id}", "{name}", "{file}", "{*key}"] {
            path = path.replace(parameter, "1");
        }
        let query = if path.starts_with("/v1/watch/") { "?for=1ms" } else { "" };
        audited.node.call(ROOT, "GET", &(path + query), "").await;
    }
    for (method, path, body) in [
        ("POST", "/v1/batch?preview=true", r#"{"operations":[{"op":"get","key":"k"}]}"#),
        ("POST", "/v1/redis/pipeline", r#"[["SELECT",0],["TYPE","k"],["INFO"]]"#),
        ("PUT", "/v1/kv/default/k", r#"{"value":1}"#),
        ("POST", "/v1/mirror/default/states", r#"{"keys":[{"key_b64":"aw=="}]}"#),
        ("POST", "/v1/invalidate", r#"{"prefix":"k"}"#),
        ("POST", "/v1/invalidate", r#"{"tags":["t"]}"#),
    ] {
        assert!(audited.node.call(ROOT, method, path, body).await.status < 300, "{path}");
    }

    // These are the commands of `redis-benchmark`, followed by the neighbours of audited commands.
    let commands = "CONFIG GET save,PING,SET k v,GET k,INCR n,LPUSH l v,RPUSH l v,LPOP l,RPOP l,SADD s v,HSET h f v,\
        SPOP s,ZADD z 0 v,ZPOPMIN z,LRANGE l 0 99,MSET a 1 b 2,XADD x * f v,CACHE.INVALIDATE PREFIX k,\
        CACHE.INVALIDATE TAG t,CLIENT LIST,ACL WHOAMI,FUNCTION LIST,MULTI,EVAL return 0,EXEC";
    for command in commands.split(',') {
        let reply = audited.redis.call(command).await;
        assert!(!reply.starts_with('-'), "{command}: {reply}");
    }
    audited.expect(&[]);
}

#[tokio::test(flavor = "multi_thread")]
async fn request_whose_client_has_left_is_unknown() {
    let node = Process::start_with(&["--resp-debug=yes"]);
    node.ready().await;

    let body = r#"["DEBUG","SLEEP",60]"#;
    let head =
        format!("POST /v1/redis HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n", body.len());
    let mut client = TcpStream::connect(node.http).await.unwrap();
    client.write_all((head + body).as_bytes()).await.unwrap();
    eventually("the command runs", async || {
        Redis::connect(node.resp).await.call("CLIENT LIST").await.contains("cmd=debug").then_some(())
    })
    .await;
    drop(client);

    let line = eventually("the line", async || audit_fields(node.log()).pop()).await;
    assert_eq!(describe(&line), "default debug unknown");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn forwarded_script_is_logged_only_by_the_node_of_its_client() {
    let leader = Process::start_with(&["--replication-factor=1", "--rebalance=no"]);
    leader.ready().await;
    let receiver = leader.join(2, &[]).await;

    // The second node has no replica, so it forwards every script that declares a key.
    let mut redis = Redis::connect(receiver.resp).await;
    let script = "redis.pcall('flushdb') return redis.call('incr', KEYS[1])";
    assert_eq!(redis.call("SET old 1").await, "+OK");
    assert_eq!(redis.call_args(&["EVAL", script, "1", "new"]).await, ":1");
    assert_eq!(redis.call("EXISTS old").await, ":0");

    // `FLUSHALL` marks the end of each log.
    for (node, expected) in [(&receiver, &["default flushdb db=0 ok"][..]), (&leader, &[])] {
        Redis::connect(node.resp).await.call("FLUSHALL").await;
        let lines = eventually("the last line", async || {
            let mut lines: Vec<String> = audit_fields(node.log()).iter().map(describe).collect();
            lines.pop().filter(|last| last == "default flushall ok").map(|_| lines)
        });
        assert_eq!(lines.await, expected);
    }
}
