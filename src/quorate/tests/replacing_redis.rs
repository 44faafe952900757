//! The binary as `redis-server`: Redis's flags, the settings that they need, and the import of Redis's files.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;

use quorate_runtime::clock::wall_ms;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::support::{ROOT, Redis, configure_process, eventually, request};

const MANIFEST: &str = "appendonlydir/appendonly.aof.manifest";

/// The binary under the name `redis-server`. It is killed when this is dropped.
struct RedisServer {
    child: Child,
    log: mpsc::Receiver<String>,
    resp: SocketAddr,
    /// `None` if the node has no HTTP listener.
    http: Option<SocketAddr>,
}

fn command(dir: &Path, flags: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    configure_process(&mut command);
    command.arg0("redis-server").args(flags.split_whitespace()).current_dir(dir).env_remove("QUORATE_LOG");
    command.envs(["QUORATE_RESP", "QUORATE_HTTP"].map(|name| (name, "127.0.0.1:0")));
    command.envs([("QUORATE_LOG_FORMAT", "json"), ("QUORATE_LOG_SEGMENT", "4MiB")]);
    command
}

impl RedisServer {
    fn start(mut command: Command) -> Self {
        let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(child.stderr.take().unwrap()).lines().map_while(Result::ok);
        let (sender, log) = mpsc::channel();
        std::thread::spawn(move || {
            for line in lines {
                let _ = sender.send(line);
            }
        });
        let mut server = Self { child, log, resp: ([0, 0, 0, 0], 0).into(), http: None };
        let address = |line: &str, field: &str| {
            serde_json::from_str::<Value>(line).unwrap()["fields"][field].as_str()?.parse().ok()
        };
        loop {
            let line = server.wait_for_log("");
            if line.contains("serving the Redis protocol") {
                server.resp = address(&line, "resp").unwrap();
            } else if line.contains(r#""starting""#) {
                server.http = address(&line, "http");
                return server;
            }
        }
    }

    /// Sends a method and a path, and returns the whole response.
    fn http(&self, request: &str) -> String {
        let mut stream = TcpStream::connect(self.http.unwrap()).unwrap();
        write!(stream, "{request} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").unwrap();
        std::io::read_to_string(stream).unwrap()
    }

    fn wait_for_log(&self, text: &str) -> String {
        let mut skipped = Vec::new();
        for line in &self.log {
            if line.contains(text) {
                return line;
            }
            skipped.push(line);
        }
        panic!("the node exited without logging {text:?}: {skipped:#?}");
    }

    async fn ready(&self) -> Redis {
        self.wait_for_log("ready to accept requests");
        Redis::connect(self.resp).await
    }
}

impl Drop for RedisServer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns the log of a node that must not start.
fn refusal(mut command: Command) -> String {
    let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(child.stderr.take().unwrap()).lines().map_while(Result::ok);
    let mut log = String::new();
    for line in lines {
        if line.contains("ready to accept requests") {
            child.kill().unwrap();
        }
        log += &line;
    }
    assert!(child.wait().unwrap().code().is_some_and(|code| code != 0), "the node has started: {log}");
    log
}

/// Returns an RDB file from the test data. `regular_set` has one key of that name, a set with six members.
fn dump(name: &str) -> Vec<u8> {
    fs::read(format!("{ROOT}/cluster-tests/data/rdb/{name}.rdb")).unwrap()
}

fn write_append_only_dir(dir: &Path, base: &[u8], commands: &[u8]) {
    fs::create_dir(dir.join("appendonlydir")).unwrap();
    fs::write(dir.join("appendonlydir/base.rdb"), base).unwrap();
    fs::write(dir.join("appendonlydir/incr.aof"), commands).unwrap();
    fs::write(dir.join(MANIFEST), "file base.rdb seq 1 type b\nfile incr.aof seq 1 type i\n").unwrap();
}

#[tokio::test]
async fn flags_configure_the_socket_the_timeout_and_the_eviction_policy() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let flags =
        "--unixsocket r.sock --unixsocketperm 660 --timeout 1 --notify-keyspace-events Ex --save 60 1";
    let server = RedisServer::start(command(dir.path(), flags));
    let mut subscriber = server.ready().await;
    assert_eq!(subscriber.call("CONFIG GET maxmemory-policy").await, r#"["maxmemory-policy", "noeviction"]"#);
    assert_eq!(subscriber.call("CONFIG GET notify-*").await, r#"["notify-keyspace-events", "xE"]"#);
    subscriber.call("SUBSCRIBE c").await;

    let socket = dir.path().join("r.sock");
    assert_eq!(fs::metadata(&socket).unwrap().permissions().mode() & 0o777, 0o660);
    let mut idle = UnixStream::connect(&socket).unwrap();
    idle.write_all(&request("CLIENT INFO")).unwrap();
    let mut reply = String::new();
    // Only the timeout ends this read.
    idle.read_to_string(&mut reply).unwrap();

    // A client of the Unix socket counts as a client from 127.0.0.1.
    assert!(reply.contains(" addr=127.0.0.1:0 "), "{reply}");

    // The subscriber has been idle for longer, but is exempt from the timeout.
    assert_eq!(subscriber.call("PING").await, r#"["pong", ""]"#);

    // The killed process leaves its socket behind.
    drop(server);
    let server = RedisServer::start(command(dir.path(), flags));
    server.ready().await;
    UnixStream::connect(&socket).unwrap();
}

/// Uses a second IPv4 address, because a machine may have no IPv6.
#[tokio::test]
async fn node_listens_on_every_address_and_skips_an_optional_one_that_it_lacks() {
    let dir = quorate_test_dir::tempdir().unwrap();
    // Holding the port on a third address keeps other tests from being given it.
    let reserved = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = reserved.local_addr().unwrap().port();
    let mut command = command(dir.path(), &format!("--port {port} --bind 127.0.0.2 127.0.0.3 -2001:db8::1"));
    command.env_remove("QUORATE_RESP");
    let server = RedisServer::start(command);
    assert_eq!(server.ready().await.call("SET k v").await, "+OK");
    assert_eq!(Redis::connect(([127, 0, 0, 3], port).into()).await.call("EXISTS k").await, ":1");
}

#[tokio::test]
async fn node_with_only_a_unix_socket_has_no_network_socket() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let mut command = command(dir.path(), "--port 0 --unixsocket r.sock --unixsocketperm 700");
    command.env_remove("QUORATE_RESP").env_remove("QUORATE_HTTP");
    let server = RedisServer::start(command);
    server.wait_for_log("ready to accept requests");
    let mut client = UnixStream::connect(dir.path().join("r.sock")).unwrap();
    let commands = ["SET k v", "PUBLISH c m", "EVAL return(1) 0", "CONFIG SET maxclients 9", "SAVE", "QUIT"];
    client.write_all(&commands.map(request).concat()).unwrap();
    assert_eq!(std::io::read_to_string(client).unwrap(), "+OK\r\n:0\r\n:1\r\n+OK\r\n+OK\r\n+OK\r\n");

    // The tenth column of these tables is a socket's inode. None of the process's descriptors may refer to
    // one of them.
    let process = Path::new("/proc").join(server.child.id().to_string());
    let tables =
        ["tcp", "tcp6", "udp", "udp6"].map(|name| fs::read_to_string(process.join("net").join(name)));
    let inodes: Vec<&str> = tables
        .iter()
        .flatten()
        .flat_map(|table| table.lines())
        .filter_map(|line| line.split_whitespace().nth(9))
        .collect();
    for target in fs::read_dir(process.join("fd")).unwrap().flatten().flat_map(|fd| fs::read_link(fd.path()))
    {
        assert!(!inodes.iter().any(|inode| target == Path::new(&format!("socket:[{inode}]"))), "{target:?}");
    }
}

#[tokio::test]
async fn restart_applies_what_has_changed_in_the_configuration_and_removes_no_password() {
    let dir = quorate_test_dir::tempdir().unwrap();
    // Each start has its flags, and commands with the beginnings of their replies.
    let starts: [(&str, &[(&str, &str)]); 6] = [
        ("", &[("ACL SETUSER default -keys", "+OK"), ("CONFIG SET maxclients 77", "+OK")]),
        (
            "--requirepass one --user a on >a1 --user b on >b1",
            &[
                ("PING", "-NOAUTH"),
                ("AUTH b b1", "+OK"),
                ("AUTH one", "+OK"),
                ("CONFIG GET maxclients", r#"["maxclients", "77""#),
            ],
        ),
        (
            "--requirepass two --user a on >a2 --maxmemory-policy allkeys-lru --maxclients 88",
            &[
                ("AUTH one", "-WRONGPASS"),
                ("AUTH a a1", "-WRONGPASS"),
                ("AUTH b b1", "-WRONGPASS"),
                ("AUTH a a2", "+OK"),
                ("AUTH two", "+OK"),
                ("CONFIG GET maxmemory-policy", r#"["maxmemory-policy", "allkeys-lru""#),
                ("CONFIG GET maxclients", r#"["maxclients", "88""#),
                ("CONFIG SET requirepass online", "+OK"),
            ],
        ),
        ("--requirepass two --user a on >a2", &[("AUTH two", "-WRONGPASS"), ("AUTH online", "+OK")]),
        ("--user default on nopass", &[("PING", "-NOAUTH"), ("AUTH online", "+OK")]),
        ("", &[("PING", "-NOAUTH"), ("AUTH online", "+OK")]),
    ];
    for (flags, commands) in starts {
        let server = RedisServer::start(command(dir.path(), flags));
        let mut redis = server.ready().await;
        for (command, expected) in commands {
            let reply = redis.call(command).await;
            assert!(reply.starts_with(expected), "{flags}: {command}: {reply}");
        }
    }
}

#[tokio::test]
async fn disabled_commands_are_unknown_everywhere_and_rules_may_name_newer_ones() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let conf = "rename-command KEYS \"\"\nrename-command flushdb ''\nrename-command Append ''\nrename-command DEL ''\n\
        user app on >pw ~* +@all -arcount +@json -JSON.SET -cluster|slot-stats";
    fs::write(dir.path().join("redis.conf"), conf).unwrap();
    let server = RedisServer::start(command(dir.path(), "redis.conf"));
    let mut redis = server.ready().await;
    assert_eq!(redis.call("keys *").await, "-ERR unknown command 'keys', with args beginning with: '*'");
    assert!(redis.call("CACHE.ONCE id APPEND k v").await.starts_with("-ERR unknown command 'APPEND'"));
    assert!(redis.call("EVAL return(redis.call('KEYS','*')) 0").await.contains("Unknown Redis command"));
    assert!(redis.call_args(&["CACHE.INVALIDATE", "PREFIX", ""]).await.starts_with("-NOPERM "));
    assert_eq!(redis.call("SET k v").await, "+OK");
    assert!(server.http("DELETE /v1/kv/default/k").contains("`del` is disabled"));
    assert!(server.http("GET /v1/kv/default/k").contains(" 200 "));
    assert!(redis.call("ACL LIST").await.contains("+@all -arcount +@json -json.set -cluster|slot-stats"));
    assert!(redis.call("ACL SETUSER app -flushal").await.contains("Unknown command"));

    fs::write(dir.path().join("redis.conf"), "rename-command FLUSHAL ''").unwrap();
    assert!(refusal(command(dir.path(), "redis.conf")).contains("`flushal` cannot be disabled"));
}

#[tokio::test]
async fn append_only_directory_is_replayed_without_credentials_or_early_expiry() {
    let dir = quorate_test_dir::tempdir().unwrap();
    let past = wall_ms().minus_ms(60_000);
    let future = wall_ms().plus_ms(3_600_000);
    let commands = format!(
        "SELECT 3; SET kept 1 PXAT {past}; PERSIST kept; SET extended 1 PXAT {past}; PEXPIREAT extended {future}; \
         SET expired 1 PXAT {past}; INCR expired; HSET h a 1 b 2 c 3; HPEXPIREAT h {past} FIELDS 2 a b; \
         HPEXPIREAT h {future} FIELDS 1 b; MULTI; RPUSH l x; EXEC; MULTI; RPUSH l uncommitted"
    );
    write_append_only_dir(
        dir.path(),
        &dump("regular_set"),
        &commands.split("; ").flat_map(request).collect::<Vec<_>>(),
    );
    fs::write(dir.path().join("dump.rdb"), "Redis would not read this file").unwrap();
    fs::write(dir.path().join("token"), "a-root-token-that-is-long-enough-for-the-node").unwrap();
    fs::set_permissions(dir.path().join("token"), fs::Permissions::from_mode(0o600)).unwrap();
    let mut command =
        command(dir.path(), "--appendonly yes --requirepass secret --maxmemory-policy allkeys-lru");
    command.envs([("QUORATE_AUTH", "yes"), ("QUORATE_ROOT_TOKEN_FILE", "token")]);
    let server = RedisServer::start(command);
    let mut redis = server.ready().await;

    assert!(redis.call("DBSIZE").await.starts_with("-NOAUTH"));
    assert_eq!(redis.call("AUTH root a-root-token-that-is-long-enough-for-the-node").await, "+OK");
    assert_eq!(redis.call("CONFIG GET maxmemory-policy").await, r#"["maxmemory-policy", "allkeys-lru"]"#);
    assert_eq!(redis.call("SCARD regular_set").await, ":6");
    redis.call("SELECT 3").await;
    assert_eq!(redis.call("TTL kept").await, ":-1");
    assert_eq!(redis.call("EXISTS expired").await, ":0");
    assert_eq!(redis.call("LRANGE l 0 -1").await, r#"["x"]"#);
    assert_eq!(redis.call("HTTL h FIELDS 2 a c").await, "[:-2, :-1]");
    for command in ["TTL extended", "HTTL h FIELDS 1 b"] {
        let ttl: u64 = redis.call(command).await.trim_matches(['[', ':', ']']).parse().unwrap();
        assert!((3000..=3601).contains(&ttl), "{command}: {ttl}");
    }
}

#[tokio::test]
async fn commands_that_alternate_between_databases_share_their_syncs_and_keep_their_order() {
    const ROUNDS: u64 = 500;
    let dir = quorate_test_dir::tempdir().unwrap();
    let commands = format!(
        "SELECT 1; SET gone 1; SELECT 0; FLUSHALL; {}SELECT 0; MOVE n 2; SELECT 2; INCR n; SELECT 0; INCR n",
        "SELECT 0; INCR n; SELECT 1; INCR n; ".repeat(ROUNDS as usize)
    );
    fs::write(dir.path().join("appendonly.aof"), commands.split("; ").flat_map(request).collect::<Vec<_>>())
        .unwrap();
    let server = RedisServer::start(command(dir.path(), "--appendonly yes"));
    let line: Value = serde_json::from_str(&server.wait_for_log("imported the data of Redis")).unwrap();
    assert!(line["fields"]["log_syncs"].as_u64().unwrap() < ROUNDS / 4, "{line}");
    let mut redis = server.ready().await;
    for (database, expected) in [(0, 1), (1, ROUNDS), (2, ROUNDS + 1)] {
        redis.call(&format!("SELECT {database}")).await;
        assert_eq!(redis.call("INCRBY n 0").await, format!(":{expected}"));
        assert_eq!(redis.call("DBSIZE").await, ":1");
    }
}

#[tokio::test]
async fn interrupted_import_is_repeated_and_a_complete_one_is_not() {
    let dir = quorate_test_dir::tempdir().unwrap();
    write_append_only_dir(dir.path(), &dump("regular_set"), &request("INCR n"));
    // Opening a FIFO without a writer blocks, so this import stops after the commands of the first two files.
    let manifest = fs::read_to_string(dir.path().join(MANIFEST)).unwrap();
    let fifo = "appendonlydir/fifo";
    fs::write(dir.path().join(MANIFEST), format!("{manifest}file fifo seq 2 type i\n")).unwrap();
    assert!(Command::new("mkfifo").arg(dir.path().join(fifo)).status().unwrap().success());
    let server = RedisServer::start(command(dir.path(), "--appendonly yes"));
    // This returns once the import has opened the FIFO. Its read then blocks.
    let writer = fs::File::create(dir.path().join(fifo)).unwrap();
    assert!(!dir.path().join("node.json").exists());
    drop((server, writer));

    fs::write(dir.path().join(MANIFEST), &manifest).unwrap();
    let server = RedisServer::start(command(dir.path(), "--appendonly yes"));
    let increment = async || Some(Redis::connect(server.resp).await.call("INCR n").await);
    let first =
        eventually("a reply", async || increment().await.filter(|reply| !reply.starts_with("-LOADING")))
            .await;
    assert_eq!(first, ":2");
    drop(server);

    // This is the state after a crash in the middle of moving the complete import into place.
    fs::create_dir(dir.path().join("import.complete")).unwrap();
    fs::rename(dir.path().join("node.json"), dir.path().join("import.complete/node.json")).unwrap();
    for expected in [":3", ":4"] {
        let server = RedisServer::start(command(dir.path(), "--appendonly yes"));
        assert_eq!(server.ready().await.call("INCR n").await, expected);
    }
    let kept = dir.path().join("appendonlydir.before-quorate/base.rdb");
    assert_eq!(fs::read(kept).unwrap(), dump("regular_set"));

    // A Redis has used the directory since.
    write_append_only_dir(dir.path(), &dump("regular_set"), b"");
    assert!(refusal(command(dir.path(), "--appendonly yes")).contains("move the file away"));
}

#[tokio::test]
async fn archive_that_is_unpacked_over_the_volume_stops_the_start() {
    let [dir, archive] = [(); 2].map(|()| quorate_test_dir::tempdir().unwrap());
    let copy = |from: &Path, to: &Path| {
        assert!(Command::new("cp").arg("-R").arg(from.join(".")).arg(to).status().unwrap().success());
    };
    // Disable the import of a dump file, so that only the node's own files can reveal that two directories
    // were mixed.
    let command = |dir: &Path| {
        let mut command = command(dir, "");
        command.env("QUORATE_DBFILENAME", "none");
        command
    };
    let run = async |dir: &Path, commands: &[&str]| {
        let server = RedisServer::start(command(dir));
        let mut redis = server.ready().await;
        let mut reply = String::new();
        for command in commands {
            reply = redis.call(command).await;
        }
        reply
    };
    run(dir.path(), &["SET k archived"]).await;
    copy(dir.path(), archive.path());
    assert_eq!(run(dir.path(), &["SET k saved", "SAVE", "SET k latest"]).await, "+OK");
    copy(archive.path(), dir.path());
    assert!(refusal(command(dir.path())).contains("files from different moments"));
    assert_eq!(run(archive.path(), &["GET k"]).await, r#""archived""#);
}

#[tokio::test]
async fn abandoned_append_only_file_is_not_imported() {
    let dir = quorate_test_dir::tempdir().unwrap();
    write_append_only_dir(dir.path(), &dump("regular_set"), b"");
    let server = RedisServer::start(command(dir.path(), "--appendonly no"));
    server.wait_for_log("the node starts empty");
    assert_eq!(server.ready().await.call("DBSIZE").await, ":0");
}

#[tokio::test]
async fn saves_write_the_dump_that_a_backup_job_copies() {
    let [dir, restored] = [(); 2].map(|()| quorate_test_dir::tempdir().unwrap());
    let file = dir.path().join("dump.rdb");
    fs::write(&file, dump("regular_set")).unwrap();
    let server = RedisServer::start(command(dir.path(), ""));
    let mut redis = server.ready().await;
    assert!(!file.exists(), "the imported dump is outdated");
    assert_eq!(fs::read(dir.path().join("dump.rdb.before-quorate")).unwrap(), dump("regular_set"));
    assert_eq!(redis.call("CONFIG GET dbfilename").await, r#"["dbfilename", "dump.rdb"]"#);

    let background_save = async |redis: &mut Redis| {
        assert_eq!(redis.call("BGSAVE").await, "+Background saving started");
        eventually("the save ends", async || {
            let info = Redis::connect(server.resp).await.call("INFO persistence").await;
            info.contains("rdb_bgsave_in_progress:0").then_some(info)
        })
        .await
    };
    redis.call("SET k yesterday").await;
    assert!(background_save(&mut redis).await.contains("rdb_last_bgsave_status:ok"));
    let older = fs::read(&file).unwrap();
    assert!(older.starts_with(b"REDIS0010"));

    // A directory at the path of the temporary file makes every save fail.
    let in_the_way = dir.path().join("dump.rdb.tmp");
    fs::create_dir(&in_the_way).unwrap();
    assert!(background_save(&mut redis).await.contains("rdb_last_bgsave_status:err"));
    assert!(redis.call("SAVE").await.starts_with("-ERR the dump was not written"));
    assert_eq!(redis.call("SET k today").await, "+OK");
    assert_eq!(fs::read(&file).unwrap(), older);
    fs::remove_dir(in_the_way).unwrap();

    for command in ["HSET h a 1", "HEXPIRE h 3600 FIELDS 1 a", "SAVE"] {
        assert!(!redis.call(command).await.starts_with('-'), "{command}");
    }
    drop(server);
    fs::copy(&file, restored.path().join("dump.rdb")).unwrap();
    for dir in [&dir, &restored] {
        let server = RedisServer::start(command(dir.path(), ""));
        let mut redis = server.ready().await;
        assert_eq!(redis.call("GET k").await, r#""today""#);
        assert_eq!(redis.call("DBSIZE").await, ":3");
    }

    // An operator puts an old dump back, as one would to restore Redis. The node must not start and ignore
    // it.
    fs::write(&file, older).unwrap();
    assert!(refusal(command(dir.path(), "")).contains("delete node.json, log and snapshots"));
}

#[tokio::test]
async fn copy_of_the_dump_is_current_without_any_command_of_the_backup_job() {
    let [dir, restored] = [(); 2].map(|()| quorate_test_dir::tempdir().unwrap());
    let file = dir.path().join("dump.rdb");
    fs::write(&file, dump("regular_set")).unwrap();

    // The import renames the dump of Redis, and the first save point replaces it.
    let mut server = RedisServer::start(command(dir.path(), "--save 1 1000"));
    let mut redis = server.ready().await;
    eventually("there is a dump", async || file.exists().then_some(())).await;

    assert_eq!(redis.call("SET k last").await, "+OK");
    kill_process(Pid::from_child(&server.child), Signal::TERM).unwrap();
    assert!(server.child.wait().unwrap().success());

    fs::copy(&file, restored.path().join("dump.rdb")).unwrap();
    let server = RedisServer::start(command(restored.path(), ""));
    let mut redis = server.ready().await;
    assert_eq!(redis.call("GET k").await, r#""last""#);
    assert_eq!(redis.call("SCARD regular_set").await, ":6");
}

#[test]
fn node_does_not_start_without_all_of_the_data() {
    let whole = dump("regular_set");
    for (file, content, reason) in [
        ("dump.rdb", whole[..whole.len() - 5].to_vec(), "truncated"),
        ("dump.rdb", dump("redis_8_8"), "does not support the type"),
        ("appendonly.aof", [whole.clone(), request("JSON.SET k . 1")].concat(), "JSON.SET failed"),
    ] {
        let dir = quorate_test_dir::tempdir().unwrap();
        fs::write(dir.path().join(file), content).unwrap();
        let log = refusal(command(dir.path(), "--appendonly yes"));
        assert!(log.contains(reason) && log.contains("--import-files none"), "{log}");
        assert!(!dir.path().join("node.json").exists());
    }
}
