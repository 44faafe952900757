//! Per-connection commands: `HELLO`, `CLIENT`, `SELECT` and `INFO`.

use crate::support::{Cluster, Namespace, Redis, request};

#[tokio::test(flavor = "multi_thread")]
async fn hello_selects_the_protocol_version() {
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    assert!(redis.call("HELLO").await.starts_with("[\"server\", \"redis\", \"version\", \"7."));
    assert_eq!(redis.call("GET none").await, "nil");
    let greeted = redis.call("HELLO 3 AUTH default any SETNAME me").await;
    assert!(greeted.starts_with("{\"server\" \"redis\"") && greeted.contains("\"proto\" :3"), "{greeted}");
    assert_eq!(redis.call("CLIENT GETNAME").await, "\"me\"");
    redis.send(&request("GET none")).await;
    redis.send(&request("CONFIG GET maxclients")).await;
    assert_eq!(
        (redis.read_reply().await, redis.read_reply().await),
        ("nil".into(), "{\"maxclients\" \"10000\"}".into())
    );
    assert_eq!(redis.call("HELLO 4").await, "-NOPROTO unsupported protocol version");
    assert!(redis.call("HELLO 2 AUTH unknown x").await.starts_with("-WRONGPASS "));
    assert!(redis.call("HELLO 2").await.starts_with("[\"server\""));
    assert!(!greeted.contains("availability_zone"), "the node has no zone");
    assert_eq!(redis.call("SELECT 0").await, "+OK");
    assert_eq!(redis.call("SELECT 1024").await, "-ERR DB index is out of range");
    assert!(redis.call("AUTH secret").await.starts_with("-ERR AUTH <password> called without any password"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn hello_and_info_report_the_zone() {
    let cluster = Cluster::single_with(|config| config.zone = "east-1a".to_owned()).await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    assert!(redis.call("HELLO").await.ends_with("\"availability_zone\", \"east-1a\"]"));
    assert!(redis.call("INFO server").await.contains("availability_zone:east-1a"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_reply_off_and_skip_suppress_replies() {
    let namespace = Namespace::new().await;
    let mut redis = namespace.redis().await;
    let script = ["CLIENT REPLY OFF", "SET a 1", "CLIENT REPLY SKIP", "INCR a", "CLIENT REPLY ON", "GET a"];
    redis.send(&script.map(request).concat()).await;
    assert_eq!((redis.read_reply().await, redis.read_reply().await), ("+OK".into(), "\"2\"".into()));
    redis.send(&["CLIENT REPLY SKIP", "INCR a", "INCR a"].map(request).concat()).await;
    assert_eq!(redis.read_reply().await, ":4");
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_can_be_listed_and_killed() {
    let cluster = Cluster::single().await;
    let addr = cluster.servers[0].resp;
    let mut one = Redis::connect(addr).await;
    let mut two = Redis::connect(addr).await;
    two.call("CLIENT SETNAME victim").await;
    two.call("CLIENT SETINFO LIB-NAME lib").await;
    let id = two.call("CLIENT ID").await;
    let list = one.call("CLIENT LIST").await;
    assert!(
        list.contains("name=victim") && list.contains("lib-name=lib") && list.contains("cmd=client"),
        "{list}"
    );
    assert_eq!(one.call(&format!("CLIENT KILL ID {}", &id[1..])).await, ":1");
    assert_eq!(two.try_read_reply().await, None);
    assert!(!one.call("CLIENT LIST").await.contains("victim"));
    assert_eq!(one.call("CLIENT KILL 1.2.3.4:5").await, "-ERR No such client");
    assert_eq!(one.call("QUIT").await, "+OK");
    assert_eq!(one.try_read_reply().await, None);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn consistency_level_is_per_connection() {
    let namespace = Namespace::new().await;
    let mut redis = namespace.redis().await;
    redis.call("SET a 1").await;
    assert_eq!(redis.call("CLIENT CONSISTENCY").await, "\"linearizable\"");
    for consistency in ["lease", "local", "linearizable"] {
        assert_eq!(redis.call(&format!("CLIENT CONSISTENCY {consistency}")).await, "+OK");
        assert_eq!(redis.call("GET a").await, "\"1\"", "{consistency}");
    }
    assert_eq!(redis.call("CLIENT CONSISTENCY stale").await, "-ERR expected linearizable, lease or local");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_server_describes_itself() {
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    redis.call("SET a 1").await;
    let info = redis.call("INFO").await;
    for part in
        ["redis_version:7.4.0", "redis_mode:standalone", "# Quorate", "cluster_enabled:0", "db0:keys=1"]
    {
        assert!(info.contains(part), "{part} is not in {info}");
    }
    assert!(!redis.call("INFO server").await.contains("# Keyspace"));
    let mut clustered = Redis::connect(cluster.servers[0].resp_cluster).await;
    assert!(clustered.call("INFO").await.contains("redis_mode:cluster"));
    assert!(redis.call("COMMAND DOCS set").await.contains("\"summary\""));
    assert!(redis.call("DEBUG SLEEP 0").await.starts_with("-ERR DEBUG command not allowed"));
    assert_eq!(redis.call("WAIT 1 1").await, ":0");
    assert_eq!(redis.call("FUNCTION FLUSH").await, "+OK");
    assert_eq!(redis.call("OBJECT ENCODING a").await, "\"int\"");
    cluster.stop().await;
}
