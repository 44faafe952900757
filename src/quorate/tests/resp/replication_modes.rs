//! The `semi-sync` and `async` replication modes, which acknowledge writes before they are durable.

use crate::support::{Cluster, Redis, eventually};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn acknowledged_writes_are_visible_on_every_node() {
    let cluster = Cluster::of(3).await;
    let client = cluster.client(0);
    client
        .put("/v1/namespaces/default", r#"{"replication_mode":"fast"}"#)
        .await
        .not_applied(400, "bad-request");
    for kind in ["semi-sync", "async"] {
        let set = client.put("/v1/namespaces/default", &format!(r#"{{"replication_mode":"{kind}"}}"#)).await;
        assert_eq!(set.json(200)["settings"]["replication_mode"], kind);
        for (writer, reader) in [(0, 1), (1, 2), (2, 0)] {
            let mut writer = Redis::connect(cluster.servers[writer].resp).await;
            let mut reader = Redis::connect(cluster.servers[reader].resp).await;
            for (value, command) in
                ["SET k", "SETEX k 900", "MSET {k}2 v k", "MSET a v b v c v k"].iter().enumerate()
            {
                assert_eq!(writer.call(&format!("{command} {value}")).await, "+OK");
                assert_eq!(reader.call("GET k").await, format!("\"{value}\""));
            }
            assert_eq!(writer.call("SET k 7 GET").await, "\"3\"");
            assert_ne!(writer.call("SET k 9 NX").await, "+OK");
            assert_eq!(reader.call("INCR k").await, ":8");
        }
        let written = client.put("/v1/kv/default/k", r#"{"value":1}"#).await.json(200);
        assert!(
            written["version"].as_u64() > Some(0),
            "HTTP responses include the version, so they are never acknowledged asynchronously"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn wait_counts_no_replica_for_an_async_acknowledgement() {
    let cluster = Cluster::of(3).await;
    cluster.client(0).put("/v1/namespaces/default", r#"{"replication_mode":"async"}"#).await.json(200);

    // The first write after a pause is never acknowledged asynchronously, so send several.
    let write_and_wait = async |redis: &mut Redis| {
        for _ in 0..5 {
            assert_eq!(redis.call("SET k v").await, "+OK");
        }
        redis.call("WAIT 1 0").await
    };
    let mut redis = eventually("a write is acknowledged asynchronously", || async {
        let mut redis = Redis::connect(cluster.servers[0].resp).await;
        (write_and_wait(&mut redis).await == ":0").then_some(redis)
    })
    .await;
    assert_eq!(redis.call("WAIT 1 0").await, ":0", "the write may still have been lost");
    assert_eq!(redis.call("GET k").await, "\"v\"");
    assert_eq!(redis.call("WAIT 1 0").await, ":0", "a read does not repeat the write");

    // The writes of a connection that has called `WAIT` are no longer acknowledged asynchronously.
    assert!([":1", ":2"].contains(&write_and_wait(&mut redis).await.as_str()));
}

#[tokio::test(flavor = "multi_thread")]
async fn waitaof_counts_disks_only_for_writes_to_sync_namespaces() {
    let cluster = Cluster::of(3).await;
    let connect = || Redis::connect(cluster.servers[0].resp);
    let mut weak = connect().await;
    assert_eq!(weak.call("SET k v").await, "+OK");
    assert_eq!(weak.call("WAITAOF 1 1 0").await, "[:1, :1]");
    assert!(weak.call("WAITAOF 2 1 0").await.contains("between 0 and 1"));

    cluster.client(0).put("/v1/namespaces/default", r#"{"replication_mode":"semi-sync"}"#).await.json(200);
    eventually("the node knows the mode", || async {
        (connect().await.call("WAITAOF 1 1 0").await == "[:0, :0]").then_some(())
    })
    .await;
    let mut strong = connect().await;
    for command in ["SET k v", "SELECT 1"] {
        assert_eq!(weak.call(command).await, "+OK");
        assert_eq!(weak.call("WAITAOF 1 1 0").await, "[:0, :0]");
    }
    for command in ["SELECT 1", "SET k v"] {
        assert_eq!(strong.call(command).await, "+OK");
        assert_eq!(strong.call("WAITAOF 1 1 0").await, "[:1, :1]");
    }
    assert_eq!(strong.call("EVAL return(1) 0").await, ":1");
    assert_eq!(strong.call("WAITAOF 1 1 0").await, "[:0, :0]", "a script can select another database");

    let mut copier = connect().await;
    assert_eq!(copier.call("SELECT 1").await, "+OK");
    assert_eq!(copier.call("COPY k copy DB 0").await, ":1");
    assert_eq!(copier.call("WAITAOF 1 1 0").await, "[:0, :0]");
}
