//! Value compression.

use serde_json::json;

use crate::support::{Cluster, Redis};

#[tokio::test(flavor = "multi_thread")]
async fn compression_is_transparent_to_commands() {
    let cluster = Cluster::of(3).await;
    let client = cluster.client(0);
    client.put("/v1/namespaces/default", r#"{"compress_min_bytes":100}"#).await.json(200);
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    let long = "abcdefghij".repeat(1_000);
    for key in ["{t}a", "{t}b", "c"] {
        assert_eq!(redis.call(&format!("SET {key} {long}")).await, "+OK");
    }
    assert_eq!(redis.call(&format!("MSET d {long} e {long}")).await, "+OK");
    let usage = client.get("/v1/namespaces/default").await.json(200);
    assert!(usage["bytes"].as_u64() < Some(2_000), "{usage}");

    let count = "return #redis.call('GET', KEYS[1])";
    for server in &cluster.servers {
        let mut redis = Redis::connect(server.resp).await;
        assert_eq!(redis.call("GET c").await, format!("\"{long}\""));
        assert_eq!(redis.call("MGET {t}a c").await, format!("[\"{long}\", \"{long}\"]"));
        assert_eq!(redis.call("STRLEN {t}a").await, ":10000");
        assert_eq!(redis.call("GETRANGE d 9 11").await, "\"jab\"");
        assert_eq!(redis.call("EXISTS {t}a c d e").await, ":4");
        assert_eq!(redis.call_args(&["EVAL", count, "1", "{t}a"]).await, ":10000");
    }
    let shown = cluster.client(2).get("/v1/kv/default?values=true&limit=10").await.json(200);
    let shown =
        shown["entries"].as_array().unwrap().iter().map(|entry| entry["value"].as_str().unwrap().len());
    assert_eq!(shown.collect::<Vec<_>>(), [10_000; 5], "the uncompressed text");

    assert_eq!(redis.call("MULTI").await, "+OK");
    for command in ["GET {t}a", "APPEND {t}a xyz", "GETRANGE {t}a -5 -1"] {
        assert_eq!(redis.call(command).await, "+QUEUED");
    }
    assert_eq!(redis.call("EXEC").await, format!("[\"{long}\", :10003, \"ijxyz\"]"));
    assert_eq!(redis.call("RENAME c f").await, "+OK");
    assert_eq!(redis.call("SETRANGE f 0 X").await, ":10000");
    assert_eq!(redis.call("GETSET f 1").await, format!("\"X{}\"", &long[1..]));
    assert_eq!(redis.call("INCR d").await, "-ERR value is not an integer or out of range");
    let body = json!({ "value": long }).to_string();
    client.put("/v1/kv/default/g", &body).await.json(201);
    assert_eq!(cluster.client(1).get("/v1/kv/default/g").await.json(200)["value"], long.as_str());
    cluster.stop().await;
}
