//! Accuracy of server introspection: `INFO`, `CONFIG`, `COMMAND` and `ACL`.

use crate::support::{Cluster, Redis, default_request_timeout, eventually};

/// The value of a field of `INFO`.
async fn field(redis: &mut Redis, section: &str, name: &str) -> Option<String> {
    let info = redis.call(&format!("INFO {section}")).await;
    let mut lines = info.trim_matches('"').split("\\r\\n");
    lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':').map(str::to_owned))
}

#[tokio::test(flavor = "multi_thread")]
async fn info_keyspace_matches_dbsize_and_reports_expiry() {
    let cluster = Cluster::of(3).await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    for key in 0..20 {
        assert_eq!(redis.call(&format!("SET forever{key} 1")).await, "+OK");
        assert_eq!(redis.call(&format!("SET {key} 1 EX 1000")).await, "+OK");
    }
    let parse_keyspace = |line: &str| {
        let numbers = line.split(',').filter_map(|part| part.split_once('=')?.1.parse().ok());
        <[u64; 3]>::try_from(numbers.collect::<Vec<_>>()).unwrap()
    };
    for server in &cluster.servers {
        let mut redis = Redis::connect(server.resp).await;
        let [keys, expires, ttl_ms] = parse_keyspace(&field(&mut redis, "keyspace", "db0").await.unwrap());
        assert_eq!((keys, expires), (40, 20));
        assert!((900_000..=1_000_000).contains(&ttl_ms), "{ttl_ms}");
    }
    eventually("the per-node key counts add up to the total", || async {
        let mut all = [0; 2];
        for server in &cluster.servers {
            let mut redis = Redis::connect(server.resp_cluster).await;
            let [keys, expires, _] =
                field(&mut redis, "keyspace", "db0").await.map_or([0; 3], |line| parse_keyspace(&line));
            (redis.call("DBSIZE").await == format!(":{keys}")).then_some(())?;
            all = [all[0] + keys, all[1] + expires];
        }
        (all == [40, 20]).then_some(())
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn info_without_quorum_omits_key_counts() {
    let mut cluster = Cluster::of_with(3, default_request_timeout).await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    assert_eq!(redis.call("SET a 1").await, "+OK");
    for server in cluster.servers.drain(1..) {
        server.kill();
    }
    eventually("the node detects that there is no leader", || async {
        let info = Redis::connect(cluster.servers[0].resp).await.call("INFO").await;
        (info.contains("role:master") && info.contains("# Unavailable: ") && !info.contains("db0:"))
            .then_some(())
    })
    .await;
    for server in cluster.servers.drain(..) {
        server.kill();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_errors_and_hits_are_counted_until_they_are_reset() {
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    let script = ["SET a 1", "GET a", "GET b", "GET b", "SET a", "INCR a", "NOSUCH", "SETEX a 0 1"];
    for command in script {
        redis.call(command).await;
    }
    for command in ["MULTI", "SET a 2", "SETRANGE a -1 x", "EXEC", "MULTI", "SET a 3", "DISCARD"] {
        redis.call(command).await;
    }
    for (command, calls, refused, failed) in
        [("set", 2, 1, 0), ("get", 3, 0, 0), ("setex", 1, 0, 1), ("setrange", 1, 0, 1), ("exec", 1, 0, 0)]
    {
        let stats = field(&mut redis, "commandstats", &format!("cmdstat_{command}")).await.unwrap();
        let ends = format!(",rejected_calls={refused},failed_calls={failed}");
        assert!(
            stats.starts_with(&format!("calls={calls},usec=")) && stats.ends_with(&ends),
            "{command}: {stats}"
        );
    }
    for (section, name, value) in [
        ("errorstats", "errorstat_ERR", "count=4"),
        ("stats", "total_error_replies", "4"),
        ("stats", "keyspace_hits", "1"),
        ("stats", "keyspace_misses", "2"),
    ] {
        assert_eq!(field(&mut redis, section, name).await.as_deref(), Some(value), "{name}");
    }
    assert!(!redis.call("INFO").await.contains("cmdstat_"));
    assert!(redis.call("INFO everything").await.contains("cmdstat_"));
    assert_eq!(redis.call("CONFIG RESETSTAT").await, "+OK");
    assert_eq!(field(&mut redis, "commandstats", "cmdstat_set").await, None);
    assert_eq!(field(&mut redis, "errorstats", "errorstat_ERR").await, None);
    assert_eq!(field(&mut redis, "stats", "keyspace_misses").await.as_deref(), Some("0"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn config_set_takes_effect() {
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    assert_eq!(redis.call("CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 3").await, "+OK");
    let reply = redis.call("CONFIG GET slowlog-*").await;
    assert_eq!(reply, "[\"slowlog-log-slower-than\", \"0\", \"slowlog-max-len\", \"3\"]");
    for _ in 0..5 {
        redis.call("GET a").await;
    }
    assert_eq!(redis.call("SLOWLOG LEN").await, ":3");
    assert_eq!(redis.call("CONFIG SET slowlog-log-slower-than -1").await, "+OK");
    assert_eq!((redis.call("SLOWLOG RESET").await, redis.call("GET a").await), ("+OK".into(), "nil".into()));
    assert_eq!(redis.call("SLOWLOG LEN").await, ":0");
    assert_eq!(redis.call("CONFIG SET maxmemory 10mb maxmemory-policy allkeys-lru").await, "+OK");
    let reply = redis.call("CONFIG GET maxmemory*").await;

    // `maxmemory-clients` keeps its default of 96 MiB.
    assert_eq!(
        reply,
        r#"["maxmemory", "10485760", "maxmemory-clients", "100663296", "maxmemory-policy", "allkeys-lru"]"#
    );
    assert_eq!(redis.call("SELECT 5").await, "+OK");
    assert_eq!(redis.call("CONFIG GET maxmemory*").await, reply, "they apply to every database");
    assert_eq!(
        cluster.client(0).get("/v1/cluster/nodes").await.json(200)["nodes"][0]["memory_max_bytes"],
        10 << 20
    );
    for refused in ["maxmemory x", "appendonly no", "hz 1", "maxmemory-policy random"] {
        assert!(redis.call(&format!("CONFIG SET {refused}")).await.starts_with("-ERR "), "{refused}");
    }
    let port = cluster.servers[0].resp_cluster.port();
    let mut clustered = Redis::connect(cluster.servers[0].resp_cluster).await;
    assert_eq!(clustered.call("CONFIG GET port").await, format!("[\"port\", \"{port}\"]"));
    cluster.stop().await;
}

/// The expected replies are those of Redis 7.0.15.
#[tokio::test(flavor = "multi_thread")]
async fn command_metadata_matches_redis() {
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    let key_spec = "[\"flags\", [+RO, +access], \"begin_search\", [\"type\", \"index\", \"spec\", [\"index\", :1]], \
                 \"find_keys\", [\"type\", \"range\", \"spec\", [\"lastkey\", :0, \"keystep\", :1, \"limit\", :0]]]";
    let get = format!(
        "[[\"get\", :2, [+readonly, +fast], :1, :1, :1, [+@read, +@string, +@fast], [], [{key_spec}], []], nil]"
    );
    for (command, reply) in [
        ("COMMAND INFO get nosuch", get.as_str()),
        ("COMMAND GETKEYS MSET a 1 b 2", "[\"a\", \"b\"]"),
        ("COMMAND GETKEYS EVAL x 1 k v", "[\"k\"]"),
        ("COMMAND GETKEYS EVAL x 0", "[]"),
        ("COMMAND GETKEYS OBJECT ENCODING k", "[\"k\"]"),
        ("COMMAND GETKEYS PING x", "-ERR The command has no key arguments"),
        ("COMMAND GETKEYS NOSUCH x", "-ERR Invalid command specified"),
        ("COMMAND GETKEYS SET k", "-ERR Invalid number of arguments specified for command"),
        ("COMMAND GETKEYSANDFLAGS SET k v", "[[\"k\", [+OW, +update]]]"),
        ("COMMAND GETKEYSANDFLAGS SET k v GET", "[[\"k\", [+RW, +access, +update]]]"),
        ("COMMAND GETKEYSANDFLAGS RENAME a b", "[[\"a\", [+RW, +access, +delete]], [\"b\", [+OW, +update]]]"),
        ("ACL CAT nosuch", "-ERR Unknown category 'nosuch'"),
        (
            "ACL CAT BITMAP",
            "[\"bitcount\", \"bitfield\", \"bitfield_ro\", \"bitop\", \"bitpos\", \"getbit\", \"setbit\"]",
        ),
        ("OBJECT IDLETIME missing", "nil"),
        ("OBJECT FREQ missing", "nil"),
    ] {
        assert_eq!(redis.call(command).await, reply, "{command}");
    }
    assert!(redis.call("ACL CAT").await.starts_with("[\"keyspace\", \"read\", \"write\""));
    assert!(redis.call("ACL CAT string").await.contains("\"get\""));
    cluster.stop().await;
}

/// Every listed subcommand must be recognised, even if its arguments are invalid.
#[tokio::test(flavor = "multi_thread")]
async fn every_subcommand_that_is_listed_is_served() {
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp_cluster).await;
    let listed = redis.call("COMMAND LIST FILTERBY PATTERN *|*").await;
    let names: Vec<&str> =
        listed.trim_matches(['[', ']']).split(", ").map(|name| name.trim_matches('"')).collect();
    assert!(names.len() > 40, "{names:?}");
    for name in names {
        // As in Redis, these reply with "unknown subcommand or wrong number of arguments" to an unknown
        // option.
        let arguments = match name {
            "xgroup|create" | "xgroup|setid" => "a b 0",
            "xinfo|stream" | "acl|cat" | "acl|genpass" | "acl|log" => "a",
            "function|flush" | "function|restore" => "sync",
            _ => "a b c d e",
        };
        let reply = redis.call(&format!("{} {arguments}", name.replace('|', " "))).await;
        assert!(!reply.contains("unknown subcommand") && !reply.contains("not supported"), "{name}: {reply}");
    }
    cluster.stop().await;
}

/// Both sides are times that the server measures for the same commands, so their ratio does not depend on the
/// machine.
#[tokio::test(flavor = "multi_thread")]
async fn commandstats_include_the_time_of_a_plain_set() {
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    for _ in 0..50 {
        assert_eq!(redis.call("SET a 1").await, "+OK");
    }
    let metrics = String::from_utf8(cluster.client(0).get("/metrics").await.body.to_vec()).unwrap();
    let total = metrics.lines().find_map(|line| line.strip_prefix("quorate_resp_command_seconds_sum "));
    let total_us = total.unwrap().parse::<f64>().unwrap() * 1e6;
    let stats = field(&mut redis, "commandstats", "cmdstat_set").await.unwrap();
    let set_us: f64 = stats.split(',').find_map(|part| part.strip_prefix("usec=")).unwrap().parse().unwrap();
    assert!(set_us > total_us / 2.0, "{set_us} of {total_us} µs");
    cluster.stop().await;
}

/// Clients choose their options by the reported version. The expected replies are those of Redis 8.8.
#[tokio::test(flavor = "multi_thread")]
async fn the_version_is_the_same_everywhere_and_its_options_work() {
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    assert_eq!(field(&mut redis, "server", "redis_version").await.as_deref(), Some("7.4.0"));
    assert!(redis.call("HELLO 2").await.contains(r#""version", "7.4.0""#));

    // 459776 is 0x070400, the version as a number.
    for (command, reply) in [
        ("EVAL return{redis.REDIS_VERSION,redis.REDIS_VERSION_NUM} 0", r#"["7.4.0", :459776]"#),
        ("HSET h a 1 b 2", ":2"),
        ("HSCAN h 0 NOVALUES MATCH b", r#"["0", ["b"]]"#),
        ("SADD set a", ":1"),
        ("SSCAN set 0 NOVALUES", "-ERR NOVALUES option can only be used in HSCAN"),
        ("XADD s 1-1 a 1", r#""1-1""#),
        ("XADD s 2-1 b 2", r#""2-1""#),
        ("XREAD COUNT 5 STREAMS s missing + +", r#"[["s", [["2-1", ["b", "2"]]]]]"#),
        ("XDEL s 2-1", ":1"),
        ("XREAD BLOCK 0 STREAMS s +", r#"[["s", [["1-1", ["a", "1"]]]]]"#),
        ("CLIENT KILL MAXAGE 100000 SKIPME no", ":0"),
        ("CLIENT KILL MAXAGE 0", "-ERR maxage should be greater than 0"),
    ] {
        assert_eq!(redis.call(command).await, reply, "{command}");
    }
    // Jedis 4 reads five fields by their positions.
    let docs = redis.call("COMMAND DOCS get").await;
    let rest = r#""complexity", "O(1)", "history", [], "arguments", [["name", "key", "type", "string", "flags", []]]]]"#;
    assert!(docs.ends_with(rest), "{docs}");
    assert!(!redis.call("CONFIG GET *").await.contains("databases"));
    assert!(redis.call("CONFIG GET * databases").await.contains("databases"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn info_reports_resources_subscribers_and_watchers() {
    let cluster = Cluster::single().await;
    let address = cluster.servers[0].resp;
    let mut subscriber = Redis::connect(address).await;
    for command in ["SUBSCRIBE a", "SUBSCRIBE b", "PSUBSCRIBE c*"] {
        subscriber.call(command).await;
    }
    let mut redis = Redis::connect(address).await;
    assert_eq!(redis.call("WATCH a").await, "+OK");
    for (section, name, value) in [
        ("clients", "pubsub_clients", "1"),
        ("clients", "watching_clients", "1"),
        ("stats", "pubsub_channels", "2"),
        ("stats", "pubsub_patterns", "1"),
        ("stats", "pubsubshard_channels", "0"),
        ("persistence", "aof_last_write_status", "ok"),
    ] {
        assert_eq!(field(&mut redis, section, name).await.as_deref(), Some(value), "{name}");
    }
    let mut number =
        async |name: &str| -> f64 { field(&mut redis, "memory cpu", name).await.unwrap().parse().unwrap() };
    let used = number("used_memory").await;
    assert!(used <= number("used_memory_peak").await);
    assert!(number("used_memory_rss").await > 0.0);
    assert!(number("total_system_memory").await > 0.0);
    assert!(number("used_cpu_user").await >= 0.0);
    assert_eq!(field(&mut redis, "server", "run_id").await.unwrap().len(), 40);
    cluster.stop().await;
}
