//! Keyspace and server commands in scripts and transactions, and scripts on a node whose memory is full.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use quorate_primitives::key::Key;

use crate::support::{AuthCluster, Cluster, Namespace, Redis, eventually};

async fn eval(redis: &mut Redis, script: &str) -> String {
    redis.call_args(&["EVAL", script, "0"]).await
}

async fn exec(redis: &mut Redis, commands: &[&str]) -> String {
    assert_eq!(redis.call("MULTI").await, "+OK");
    for command in commands {
        assert_eq!(redis.call(command).await, "+QUEUED", "{command}");
    }
    redis.call("EXEC").await
}

#[tokio::test(flavor = "multi_thread")]
async fn listings_reflect_earlier_writes_of_the_transaction() {
    let namespace = Namespace::new().await;
    let mut redis = namespace.redis().await;
    redis.call("MSET old 1 kept 1").await;
    let commands =
        ["DEL old", "SADD new x", "KEYS o*", "KEYS n*", "KEYS k*", "DBSIZE", "DEL kept", "RANDOMKEY"];
    assert_eq!(exec(&mut redis, &commands).await, r#"[:1, :1, [], ["new"], ["kept"], :2, :1, "new"]"#);
    let script = "for i = 1, 20 do redis.call('SET', 'k' .. i, i) end
        local cursor, count = '0', 0
        repeat
            local page = redis.call('SCAN', cursor, 'COUNT', 1, 'TYPE', 'string')
            cursor, count = page[1], count + #page[2]
        until cursor == '0'
        return {count, #redis.call('KEYS', '*')}";
    assert_eq!(eval(&mut redis, script).await, "[:20, :21]");
}

#[tokio::test(flavor = "multi_thread")]
async fn flush_takes_effect_at_its_position_or_not_at_all() {
    // `FLUSHALL` reads the keys of all namespaces, which in a shared cluster include those of other tests.
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    redis.call("SET old 1").await;
    let failed = eval(&mut redis, "redis.call('FLUSHALL') error('no')").await;
    assert!(failed.starts_with("-ERR user_script"), "{failed}");
    redis.call("WATCH old").await;
    redis.call("SET old 2").await;
    assert!(!exec(&mut redis, &["FLUSHDB"]).await.contains("OK"));
    assert_eq!(redis.call("GET old").await, r#""2""#);
    assert_eq!(exec(&mut redis, &["SET a 1", "FLUSHDB", "SET b 1"]).await, "[+OK, +OK, +OK]");
    assert_eq!(redis.call("KEYS *").await, r#"["b"]"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn publish_in_a_script_counts_the_subscribers() {
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    let mut subscriber = Redis::connect(cluster.servers[0].resp).await;
    for command in ["SUBSCRIBE news", "PSUBSCRIBE n*", "SSUBSCRIBE news"] {
        subscriber.call(command).await;
    }

    for (command, channel, count) in
        [("PUBLISH", "news", 2), ("SPUBLISH", "news", 1), ("PUBLISH", "other", 0)]
    {
        let script = format!("return redis.call('{command}', '{channel}', 'text')");
        assert_eq!(eval(&mut redis, &script).await, format!(":{count}"), "{script}");
        for _ in 0..count {
            assert!(subscriber.read_reply().await.ends_with(r#""news", "text"]"#));
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scripts_call_server_commands_without_the_noscript_flag() {
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    assert!(eval(&mut redis, "return redis.call('INFO', 'server')").await.contains("redis_version"));
    assert_eq!(eval(&mut redis, "return redis.call('PUBSUB', 'NUMPAT')").await, ":0");
    assert_eq!(eval(&mut redis, "return redis.call('SPUBLISH', 'c', 'm')").await, ":0");
    let refused = eval(&mut redis, "return redis.call('CONFIG', 'GET', 'port')").await;
    assert!(refused.starts_with("-ERR This Redis command is not allowed from script"), "{refused}");

    // This is the SHA-1 of `return 1`.
    let sha = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    redis.call("MULTI").await;
    redis.call_args(&["SCRIPT", "LOAD", "return 1"]).await;
    redis.call_args(&["EVALSHA", sha, "0"]).await;
    assert_eq!(redis.call("EXEC").await, format!(r#"["{sha}", :1]"#));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "memory: measures or fills the memory of a node"]
async fn full_node_runs_the_scripts_that_redis_runs_up_to_a_ceiling() {
    let cluster = Cluster::single_with(|config| config.memory_max = 64 << 20).await;
    cluster.client(0).put("/v1/namespaces/default", r#"{"eviction":"none"}"#).await.json(200);
    let address = cluster.servers[0].resp;
    let mut redis = Redis::connect(address).await;
    redis.call("RPUSH jobs a b").await;
    let mut count = 0;
    while !redis.call(&format!("SETRANGE {{a}}{count} 262143 x")).await.starts_with("-OOM") {
        count += 1;
        assert!(count < 1_000, "the node never became full");
    }
    let allowed = "#!lua flags=allow-oom\nreturn redis.call('SETRANGE', KEYS[1], 262143, 'x')";
    // Exceeds the limit by a margin, so that the node stays full when it trims its log.
    for key in 0..8 {
        assert_eq!(redis.call_args(&["EVAL", allowed, "1", &format!("{{a}}m{key}")]).await, ":262144");
    }
    eventually("a script with a shebang is refused", async || {
        eval(&mut Redis::connect(address).await, "#!lua\nreturn 1").await.starts_with("-OOM").then_some(())
    })
    .await;
    assert!(eval(&mut redis, "redis.call('SET', 'k', 'v')").await.starts_with("-OOM"));
    assert_eq!(eval(&mut redis, "#!lua flags=no-writes\nreturn 1").await, ":1");
    assert_eq!(
        eval(&mut redis, "return redis.call('RPUSH', 'active', redis.call('LPOP', 'jobs'))").await,
        ":1"
    );
    let cross_group = "#!lua flags=allow-oom\nreturn redis.call('MSET', 'a', 1, 'b', 2, 'c', 3, 'd', 4)";
    assert_eq!(redis.call_args(&["EVAL", cross_group, "4", "a", "b", "c", "d"]).await, "+OK");

    // Even `allow-oom` scripts are refused once the node exceeds its limit by an eighth.
    count = 0;
    while !redis.call_args(&["EVAL", allowed, "1", &format!("{{a}}n{count}")]).await.starts_with("-OOM") {
        count += 1;
        assert!(count < 200, "scripts have no ceiling");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scripts_have_only_the_permissions_of_their_caller() {
    let secured = AuthCluster::single().await;
    let mut root = secured.redis(AuthCluster::root()).await;
    root.call("MSET k:own 1 secret 1").await;
    let (_, token) = secured.token("k", &["~k:* +@all -@admin db=default"]).await;
    let mut redis = secured.redis(&token).await;
    let mut call = async |arguments: &str| {
        redis.call_args(&["EVAL", &format!("return redis.call({arguments})"), "1", "k:own"]).await
    };
    assert_eq!(call("'KEYS', 'k:*'").await, r#"["k:own"]"#);
    for arguments in ["'KEYS', '*'", "'SCAN', 0", "'DBSIZE'", "'RANDOMKEY'", "'FLUSHDB'", "'FLUSHALL'"] {
        let reply = call(arguments).await;
        assert!(reply.starts_with('-') && reply.contains("NOPERM"), "{arguments}: {reply}");
    }
    // Any token may call `INFO`, which omits the sections that it may not see.
    let info = call("'INFO'").await;
    assert!(info.contains("redis_version") && !info.contains("# Stats"), "{info}");
    assert!(eval(&mut root, "return redis.call('INFO')").await.contains("# Stats"));
    assert_eq!(root.call("DBSIZE").await, ":2");
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_set_by_scripts_survive_eviction() {
    let cluster = Cluster::with_groups(1, 3).await;
    let server = &cluster.servers[0];
    let mut redis = Redis::connect(server.resp).await;
    let group_of = |name: &str| server.node.group_of(&Key::new(0, name.as_bytes()).unwrap()).unwrap();
    let mut names = (0..100).map(|number| format!("remote{number}"));
    let remote = names.find(|name| group_of(name) != group_of("local")).unwrap();
    let script = "for _, key in ipairs(KEYS) do redis.call('SET', key, 'owner', 'NX', 'PX', 600000) end
        return #KEYS";
    assert_eq!(redis.call_args(&["EVAL", script, "1", "single"]).await, ":1");
    assert_eq!(redis.call_args(&["EVAL", script, "2", "local", &remote]).await, ":2");

    // The values are large, because locks are exempt only while they use a small part of the memory.
    let value = "x".repeat(4_000);
    for number in 0..40 {
        assert_eq!(redis.call(&format!("SET old{number} {value}")).await, "+OK");
    }
    cluster.client(0).put("/v1/namespaces/default", r#"{"eviction":"lru","keys_max":40}"#).await.json(200);
    let written = AtomicUsize::new(0);
    eventually("keys that are newer than the locks are evicted", async || {
        let mut redis = Redis::connect(server.resp).await;
        for _ in 0..10 {
            redis.call(&format!("SET new{} {value}", written.fetch_add(1, Relaxed))).await;
        }
        (redis.call("KEYS old*").await == "[]").then_some(())
    })
    .await;
    assert_eq!(redis.call(&format!("EXISTS single local {remote}")).await, ":3");
    cluster.stop().await;
}
