//! A `MULTI` without writes is executed on a snapshot, and appends nothing to the log.

use quorate_primitives::limits::HEAVY_READ_BYTES;

use crate::support::{Cluster, Redis, request};

#[tokio::test(flavor = "multi_thread")]
async fn reads_in_multi_are_not_logged() {
    let cluster = Cluster::with_groups(3, 3).await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    for command in ["SET a 1", "SET b 2", "HSET c f 3"] {
        redis.call(command).await;
    }

    let reads = ["GET a", "MGET b missing", "HGET c f", "TTL a", "LLEN a", "PING"];
    let expected = "[\"1\", [\"2\", nil], \"3\", :-1, -WRONGTYPE Operation against a key holding the wrong kind of \
                    value, +PONG]";
    for server in &cluster.servers {
        let mut redis = Redis::connect(server.resp).await;
        cluster
            .assert_unlogged("a transaction", async || assert_eq!(redis.exec(&reads).await, expected))
            .await;

        let watched = async || {
            assert_eq!(redis.call("WATCH a c missing").await, "+OK");
            assert_eq!(redis.exec(&["GET b"]).await, "[\"2\"]");
        };
        cluster.assert_unlogged("a transaction after WATCH", watched).await;

        let pipeline = async || {
            let commands = ["GET a", "MULTI", "GET a", "GET b", "EXEC"].repeat(3);
            redis.send(&commands.into_iter().flat_map(request).collect::<Vec<u8>>()).await;
            for reply in ["\"1\"", "+OK", "+QUEUED", "+QUEUED", "[\"1\", \"2\"]"].repeat(3) {
                assert_eq!(redis.read_reply().await, reply);
            }
        };
        cluster.assert_unlogged("a pipeline of transactions", pipeline).await;
    }
    cluster.stop().await;
}

/// One of the two nodes has no replica of the watched key.
#[tokio::test(flavor = "multi_thread")]
async fn watch_aborts_a_transaction_that_only_reads() {
    let cluster = Cluster::of_with(2, |config| config.replication_factor = 1).await;
    let mut other = Redis::connect(cluster.servers[0].resp).await;

    // The commands before and after `WATCH`, and whether the transaction should commit.
    let cases: [(&str, &[&str], bool); 6] = [
        ("SET w 1", &["SET {w}other 1"], true),
        ("SET w 1", &["SET w 1"], false),
        ("SET w 1", &["DEL w"], false),
        ("DEL w", &["SET {w}other 1"], true),
        ("DEL w", &["SET w 1"], false),
        ("DEL w", &["SET w 1", "DEL w"], false),
    ];
    for server in &cluster.servers {
        let mut redis = Redis::connect(server.resp).await;
        for (before, between, commits) in cases {
            for (reads, replies) in [(&["GET missing"][..], "[nil]"), (&[], "[]")] {
                other.call(before).await;
                assert_eq!(redis.call("WATCH w").await, "+OK");
                for command in between {
                    other.call(command).await;
                }
                assert_eq!(
                    redis.exec(reads).await,
                    if commits { replies } else { "nil" },
                    "{before}, {between:?}"
                );
            }
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_range_in_multi_is_not_logged_at_any_node() {
    let cluster = Cluster::of_with(2, |config| config.replication_factor = 1).await;
    let elements = ["a", "b", "c", "d", "e"].map(|letter| letter.repeat(HEAVY_READ_BYTES / 2));
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    assert_eq!(redis.call(&format!("RPUSH list {}", elements.join(" "))).await, ":5");

    let expected = format!("[{elements:?}, :5, nil, {:?}]", &elements[1..]);
    for server in &cluster.servers {
        let mut redis = Redis::connect(server.resp).await;
        let reads = ["LRANGE list 0 -1", "LLEN list", "LPOS list x", "LRANGE list 1 -1"];
        cluster.assert_unlogged("large ranges", async || assert!(redis.exec(&reads).await == expected)).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_in_multi_see_a_transfer_whole() {
    let cluster = Cluster::single_with(|config| config.groups = 3).await;
    let mut writer = Redis::connect(cluster.servers[0].resp).await;
    let mut reader = Redis::connect(cluster.servers[0].resp).await;
    writer.call("MSET a 0 b 0 c 0").await;

    let writes = tokio::spawn(async move {
        for number in 1..=50 {
            assert_eq!(writer.call(&format!("MSET a {number} b {number} c {number}")).await, "+OK");
        }
    });
    while !writes.is_finished() {
        let reply = reader.exec(&["GET a", "GET b", "GET c"]).await;
        let values: Vec<&str> = reply.trim_matches(['[', ']']).split(", ").collect();
        assert_eq!(values, [values[0]; 3]);
    }
    writes.await.unwrap();
    cluster.stop().await;
}
