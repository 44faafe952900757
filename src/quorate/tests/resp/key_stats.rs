//! Hot keys, big keys, `OBJECT FREQ` and `OBJECT IDLETIME`.

use crate::support::{Cluster, Redis};

async fn integer(redis: &mut Redis, command: &str) -> u64 {
    let reply = redis.call(command).await;
    reply.strip_prefix(':').and_then(|number| number.parse().ok()).unwrap_or_else(|| panic!("{reply}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_cover_the_reads_and_writes_of_all_nodes() {
    let cluster = Cluster::of(3).await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    assert_eq!(redis.call("MSET read 1 cold 1").await, "+OK");
    assert_eq!(redis.call(&format!("RPUSH list a b {}", "c".repeat(5_000))).await, ":3");
    for server in &cluster.servers {
        let mut redis = Redis::connect(server.resp).await;
        for _ in 0..16 {
            assert_eq!(redis.call("GET read").await, "\"1\"");
        }
        for _ in 0..4 {
            integer(&mut redis, "INCR written").await;
        }
    }
    // `read` has had 48 reads, and `written` 12 writes. The counts are halved every minute, which may have
    // happened once.
    let frequency = integer(&mut redis, "OBJECT FREQ read").await;
    assert!(frequency >= 21, "{frequency}");
    assert!((5..=12).contains(&integer(&mut redis, "OBJECT FREQ written").await));
    for _ in 0..3 {
        assert!(integer(&mut redis, "OBJECT FREQ cold").await <= 1, "the query is not an access");
    }
    integer(&mut redis, "OBJECT IDLETIME cold").await;
    assert!(redis.call("CLIENT NO-TOUCH ON").await.starts_with("-ERR CLIENT NO-TOUCH ON is not supported"));
    assert_eq!(redis.call("CLIENT NO-TOUCH OFF").await, "+OK");
    let script = "return redis.call('OBJECT', 'FREQ', KEYS[1]) > 0";
    assert_eq!(redis.call_args(&["EVAL", script, "1", "read"]).await, ":1");

    let hot = cluster.client(1).get("/v1/cluster/hot-keys?top=2").await.json(200);
    assert!(hot["keys"][0]["key"] == "read" && hot["keys"][1]["key"] == "written", "{hot}");
    assert_eq!(hot["keys"][1]["reads"], 0, "{hot}");
    let big = cluster.client(2).get("/v1/cluster/big-keys").await.json(200);
    let first = &big["keys"][0];
    assert!(first["key"] == "list" && first["type"] == "list" && first["elements"] == 3, "{big}");
    assert_eq!(big["keys"].as_array().map(Vec::len), Some(4), "{big}");
    assert_eq!(cluster.client(0).get("/v1/cluster/big-keys?top=101").await.status, 400);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn preview_is_not_an_access() {
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    assert_eq!(redis.call(&format!("SET text {}", "a".repeat(5_000))).await, "+OK");
    assert_eq!(redis.call("RPUSH list a b c").await, ":3");
    let reads = r#"{"operations": [{"op": "get", "key": "text"}, {"op": "get", "key": "list"}]}"#;
    for _ in 0..20 {
        let results =
            cluster.client(0).post("/v1/batch?preview=true", reads).await.json(200)["results"].take();
        assert!(results[0]["size"] == 5_000 && results[1]["size"] == 3, "{results}");

        // `YWFh` is `aaa` in Base64.
        assert!(results[0]["preview_b64"].as_str().unwrap().starts_with("YWFh"), "{results}");
    }
    assert!(
        integer(&mut redis, "OBJECT FREQ text").await <= 1
            && integer(&mut redis, "OBJECT FREQ list").await <= 1
    );
    cluster.stop().await;
}
