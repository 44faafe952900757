//! Authentication over RESP, with the error messages of Redis 7.0.

use serde_json::json;

use crate::support::{AuthCluster, Redis, request};

const NO_AUTH: &str = "-NOAUTH Authentication required.";
const NO_KEY: &str = "-NOPERM this user has no permissions to access one of the keys used as arguments";

#[tokio::test(flavor = "multi_thread")]
async fn connection_stays_authenticated_until_reset() {
    let secured = AuthCluster::single().await;
    let (_, token) = secured.create_token(&json!({"name": "web", "allow": ["%R~* +@all -@admin"]})).await;
    let mut redis = Redis::connect(secured.cluster.servers[0].resp).await;
    assert_eq!(redis.call("GET a").await, NO_AUTH);
    assert!(redis.call("HELLO 3").await.starts_with("-NOAUTH HELLO must be called"));
    for wrong in ["AUTH x".to_owned(), format!("AUTH unknown {token}"), format!("HELLO 3 AUTH app {token}")] {
        assert!(redis.call(&wrong).await.starts_with("-WRONGPASS "), "{wrong}");
        assert_eq!(redis.call("GET a").await, NO_AUTH);
    }
    for right in [format!("AUTH {token}"), format!("AUTH web {token}"), format!("AUTH default {token}")] {
        assert_eq!(redis.call(&right).await, "+OK");
        assert_eq!(redis.call("GET a").await, "nil");
        assert_eq!(redis.call("ACL WHOAMI").await, "\"web\"");
        assert!(redis.call("CLIENT INFO").await.contains(" user=web "));
        assert_eq!(redis.call("RESET").await, "+RESET");
        assert_eq!(redis.call("GET a").await, NO_AUTH);
    }
    assert!(redis.call(&format!("HELLO 3 AUTH web {token}")).await.starts_with("{\"server\""));
    assert_eq!(redis.call("SET a 1").await, NO_KEY);
    assert!(redis.call("AUTH wrong").await.starts_with("-WRONGPASS "));
    assert_eq!(redis.call("GET a").await, "nil", "a failed AUTH keeps the current permissions");
    assert_eq!(
        redis.call("CONFIG SET hz 1").await,
        "-NOPERM this user has no permissions to run the 'config|set' command"
    );
    assert_eq!(redis.call("NOSUCH").await, "-ERR unknown command 'NOSUCH', with args beginning with:");
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pipelined_commands_are_authorised_individually() {
    let secured = AuthCluster::single().await;
    let (_, token) = secured.token("t", &["~a* +@all -@admin db=default"]).await;
    let mut redis = Redis::connect(secured.cluster.servers[0].resp).await;
    let auth = format!("AUTH {token}");
    let script = [
        "SET a 1",
        auth.as_str(),
        "SET a 2",
        "SET b 2",
        "GET a",
        "GET b",
        "MGET a b",
        "INCR a",
        "RESET",
        "GET a",
    ];
    redis.send(&script.map(request).concat()).await;
    for expected in [NO_AUTH, "+OK", "+OK", NO_KEY, "\"2\"", NO_KEY, NO_KEY, ":3", "+RESET", NO_AUTH] {
        assert_eq!(redis.read_reply().await, expected);
    }
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unauthenticated_clients_have_small_request_limits() {
    let secured = AuthCluster::single().await;
    let (_, token) = secured.token("t", &["~* +@all -@admin"]).await;

    // Before `AUTH`, a command may have 10 arguments of 16,384 bytes each.
    for large in ["*11\r\n", "*2\r\n$4\r\nECHO\r\n$16385\r\n"] {
        let mut redis = Redis::connect(secured.cluster.servers[0].resp).await;
        redis.send(large.as_bytes()).await;
        assert!(redis.read_reply().await.starts_with("-ERR Protocol error"), "{large}");
    }
    // After `AUTH` the normal limits apply, even within the same pipeline.
    let mut redis = Redis::connect(secured.cluster.servers[0].resp).await;
    let large = format!("SET a {}", "x".repeat(100_000));
    redis.send(&[format!("AUTH {token}"), large, "STRLEN a".into()].map(|c| request(&c)).concat()).await;
    assert_eq!(
        [redis.read_reply().await, redis.read_reply().await, redis.read_reply().await],
        ["+OK", "+OK", ":100000"]
    );
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_commands_are_authorised_when_queued() {
    let secured = AuthCluster::single().await;
    let (_, token) = secured.token("t", &["~a* +@all -@admin db=default"]).await;
    let mut redis = secured.redis(&token).await;
    for refused in ["GET b", "SET b 1", "CONFIG SET hz 1", "INCR b", "RENAME a{1} b{1}"] {
        assert_eq!(redis.call("MULTI").await, "+OK");
        assert_eq!(redis.call("SET a 1").await, "+QUEUED");
        assert!(redis.call(refused).await.starts_with("-NOPERM "), "{refused}");
        assert!(redis.call("EXEC").await.starts_with("-EXECABORT "), "{refused}");
        assert_eq!(redis.call("GET a").await, "nil");
    }
    for command in ["MULTI", "SET a 1", "EXEC"] {
        assert!(!redis.call(command).await.starts_with('-'));
    }
    assert_eq!(redis.call("GET a").await, "\"1\"");
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_port_requires_authentication() {
    let secured = AuthCluster::single().await;
    let (_, token) = secured.token("t", &["%R~a* +@all -@admin db=default"]).await;
    let mut redis = Redis::connect(secured.cluster.servers[0].resp_cluster).await;
    assert_eq!(redis.call("GET a").await, NO_AUTH);
    assert_eq!(redis.call("CLUSTER SLOTS").await, NO_AUTH);
    assert_eq!(redis.call(&format!("AUTH {token}")).await, "+OK");
    assert!(redis.call("CLUSTER SLOTS").await.starts_with('['));
    assert_eq!((redis.call("GET a").await, redis.call("GET b").await), ("nil".into(), NO_KEY.into()));
    secured.stop().await;
}
