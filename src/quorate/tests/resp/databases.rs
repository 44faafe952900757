//! Numbered databases (`SELECT`) and cross-group multi-key commands, as frameworks use them. The databases
//! 0 to 1023 always exist, and a new named namespace gets the next number from 1024 on.

use crate::support::{Cluster, Redis};

async fn expect(redis: &mut Redis, script: &[(&str, &str)]) {
    for (command, reply) in script {
        assert_eq!(redis.call(command).await, *reply, "{command}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_database_has_its_own_keys() {
    let cluster = Cluster::of(3).await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    let mut other = Redis::connect(cluster.servers[1].resp).await;
    expect(
        &mut redis,
        &[
            ("SET a zero", "+OK"),
            ("SELECT 1", "+OK"),
            ("GET a", "nil"),
            ("MSET a one b two", "+OK"),
            ("DBSIZE", ":2"),
            ("SELECT 0", "+OK"),
            ("GET a", "\"zero\""),
            ("DBSIZE", ":1"),
            ("SELECT -1", "-ERR DB index is out of range"),
            ("SELECT one", "-ERR value is not an integer or out of range"),
            ("MOVE a 1", ":0"),
            ("COPY a a DB 2", ":1"),
            ("COPY a a", "-ERR source and destination objects are the same"),
            ("MOVE a 3", ":1"),
            ("MOVE a 3", ":0"),
            ("SELECT 3", "+OK"),
            ("GET a", "\"zero\""),
        ],
    )
    .await;
    let info = redis.call("INFO keyspace").await;
    let keys = |database: u16, keys: u8| format!("db{database}:keys={keys},expires=0,avg_ttl=0");
    assert!([keys(1, 2), keys(2, 1), keys(3, 1)].iter().all(|line| info.contains(line)), "{info}");
    assert!(!info.contains("db0:") && redis.call("CLIENT INFO").await.contains(" db=3 "), "{info}");
    expect(&mut other, &[("SELECT 1", "+OK"), ("FLUSHDB", "+OK"), ("DBSIZE", ":0"), ("SELECT 2", "+OK")])
        .await;
    expect(&mut other, &[("GET a", "\"zero\""), ("FLUSHALL", "+OK"), ("GET a", "nil")]).await;
    expect(&mut redis, &[("GET a", "nil"), ("RESET", "+RESET")]).await;
    assert!(redis.call("CLIENT INFO").await.contains(" db=0 "));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn select_works_inside_a_transaction() {
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    let queued = ["SET k zero", "SELECT 5", "SET k five", "GET k", "SELECT 9999", "GET k"];
    redis.call("MULTI").await;
    for command in queued {
        assert_eq!(redis.call(command).await, "+QUEUED");
    }
    let expected = "[+OK, +OK, +OK, \"five\", -ERR DB index is out of range, \"five\"]";
    assert_eq!(redis.call("EXEC").await, expected);
    expect(&mut redis, &[("GET k", "\"five\""), ("SELECT 0", "+OK"), ("GET k", "\"zero\"")]).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cluster_port_has_one_database() {
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp_cluster).await;
    let refused = "-ERR SELECT is not allowed in cluster mode";
    expect(
        &mut redis,
        &[("SELECT 0", "+OK"), ("SELECT 1", refused), ("MOVE a 1", "-ERR DB index is out of range")],
    )
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn multi_key_commands_span_groups() {
    let cluster = Cluster::of(3).await;
    let mut redis = Redis::connect(cluster.servers[2].resp).await;
    let keys: Vec<String> = (0..30).map(|n| format!("key:{n}")).collect();
    let pairs = |value: &str| keys.iter().map(|key| format!(" {key} {value}")).collect::<String>();
    assert_eq!(redis.call(&format!("MSETNX{}", pairs("1"))).await, ":1");
    assert_eq!(redis.call(&format!("MSETNX new x{}", pairs("2"))).await, ":0");
    let all = format!("MGET {} new", keys.join(" "));
    assert_eq!(redis.call(&all).await, format!("[{}nil]", "\"1\", ".repeat(30)));
    assert_eq!(redis.call(&format!("MSET{}", pairs("3"))).await, "+OK");
    assert_eq!(redis.call(&format!("EXISTS {}", keys.join(" "))).await, ":30");
    redis.call("WATCH key:1 key:2 none").await;
    redis.call("MULTI").await;
    for command in ["INCR key:1", "GET key:2", "RENAME key:3 none", "GET none", "EXISTS key:3 key:4"] {
        assert_eq!(redis.call(command).await, "+QUEUED");
    }
    assert_eq!(redis.call("EXEC").await, "[:4, \"3\", +OK, \"3\", :1]");
    assert_eq!(redis.call("RENAMENX key:5 key:6").await, ":0");
    assert_eq!(redis.call("RENAMENX key:5 fresh").await, ":1");
    assert_eq!(redis.call("COPY fresh key:6 REPLACE").await, ":1");
    assert_eq!(redis.call("MGET key:5 fresh key:6").await, "[nil, \"3\", \"3\"]");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pipeline_of_transactions_keeps_their_order() {
    let cluster = Cluster::of(3).await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    let mut sent = Vec::new();
    for n in 0..60 {
        let a = n % 7;
        let b = n % 5 + 10;
        sent.extend(crate::support::request(&format!("MSET key:{a} {n} key:{b} {n}")));
        sent.extend(crate::support::request(&format!("SET key:{a} last:{n}")));
    }
    redis.send(&sent).await;
    for _ in 0..120 {
        assert_eq!(redis.read_reply().await, "+OK");
    }
    let expected: Vec<String> =
        (0..7).map(|a| format!("\"last:{}\"", (0..60).rfind(|n| n % 7 == a).unwrap())).collect();
    let keys: Vec<String> = (0..7).map(|a| format!("key:{a}")).collect();
    assert_eq!(redis.call(&format!("MGET {}", keys.join(" "))).await, format!("[{}]", expected.join(", ")));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn named_namespace_is_selected_by_its_number() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    expect(&mut redis, &[("SELECT 1024", "-ERR DB index is out of range"), ("SET a 1", "+OK")]).await;
    assert_eq!(client.patch("/v1/namespaces/pages", "{}").await.json(200)["db"], 1024);
    expect(&mut redis, &[("MOVE a 1024", ":1"), ("SELECT 1024", "+OK"), ("CONFIG SET maxmemory 1gb", "+OK")])
        .await;
    assert!(redis.call("INFO keyspace").await.contains("db1024:keys=1"));
    assert!(redis.call("CONFIG GET databases").await.contains("1025"));
    assert_eq!(client.get("/v1/kv/pages/a").await.status, 200);
    client.delete("/v1/namespaces/pages").await.json(200);
    client.patch("/v1/namespaces/other", r#"{"db":1024}"#).await.not_applied(409, "conflict");
    assert_eq!(client.patch("/v1/namespaces/other", "{}").await.json(200)["db"], 1025);
    client.get("/v1/kv/other/a").await.problem(404, "miss");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn new_database_can_be_selected_through_every_node_immediately() {
    let cluster = Cluster::of(3).await;
    let client = cluster.client(0);
    for database in 1024..1064_usize {
        // The first node creates each database. The four ways to name it (see the `match`) are tried at
        // the second node, then at the third, and so on.
        let mut redis = Redis::connect(cluster.servers[1 + database / 4 % 2].resp).await;
        expect(&mut redis, &[("SET a 1", "+OK")]).await;
        if database % 4 == 1 {
            expect(&mut redis, &[("MULTI", "+OK")]).await;
        }
        let path = format!("/v1/namespaces/n{database}");
        assert_eq!(client.patch(&path, "{}").await.json(200)["db"], database);
        let select = format!("SELECT {database}");
        match database % 4 {
            0 => expect(&mut redis, &[(&select, "+OK")]).await,
            1 => expect(&mut redis, &[(&select, "+QUEUED"), ("EXEC", "[+OK]")]).await,
            2 => expect(&mut redis, &[(&format!("MOVE a {database}"), ":1")]).await,
            _ => expect(&mut redis, &[(&format!("COPY a b DB {database}"), ":1")]).await,
        }
        expect(&mut redis, &[("SET a 1", "+OK"), ("SELECT 2000", "-ERR DB index is out of range")]).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn number_of_a_deleted_namespace_is_refused() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    let mut queued = Redis::connect(cluster.servers[0].resp).await;
    assert_eq!(client.patch("/v1/namespaces/pages", "{}").await.json(200)["db"], 1024);
    expect(&mut redis, &[("SET a 1", "+OK"), ("SELECT 1024", "+OK")]).await;
    expect(&mut queued, &[("SELECT 1024", "+OK"), ("MULTI", "+OK"), ("SET late 1", "+QUEUED")]).await;
    client.delete("/v1/namespaces/pages").await.json(200);

    let deleted = "-ERR database 1024 was deleted; SELECT another database";
    assert_eq!(queued.call("EXEC").await, deleted);
    for command in ["SET late 1", "GET late", "INCR late", "EVAL return 0"] {
        assert_eq!(redis.call(command).await, deleted, "{command}");
    }
    assert_eq!(redis.call("SELECT 0").await, "+OK");
    for command in ["SELECT 1024", "MOVE a 1024", "COPY a b DB 1024"] {
        assert_eq!(redis.call(command).await, "-ERR DB index is out of range", "{command}");
    }
    for script in ["return redis.call('select', 1024)", "return redis.call('move', 'a', 1024)"] {
        let reply = redis.call_args(&["EVAL", script, "0"]).await;
        assert!(reply.contains("DB index is out of range"), "{script}: {reply}");
    }
    client.get("/v1/kv/1024/late").await.problem(404, "unknown-namespace");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn named_database_keeps_its_keys_and_settings() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    expect(&mut redis, &[("SELECT 3", "+OK"), ("SET a 1", "+OK")]).await;
    client.patch("/v1/namespaces/3", r#"{"eviction":"none"}"#).await.json(200);
    expect(&mut redis, &[("CONFIG SET maxmemory-policy allkeys-lru", "+OK")]).await;
    client.patch("/v1/namespaces/jobs", r#"{"db":3}"#).await.json(200);
    assert_eq!(client.get("/v1/kv/jobs/a").await.status, 200);
    let found = client.get("/v1/namespaces/3").await.json(200);
    assert_eq!((found["name"].as_str(), found["eviction"].as_str()), (Some("jobs"), Some("none")));
    cluster.stop().await;
}
