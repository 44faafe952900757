//! What every fixture contains, as `fixtures/writer/contents.py` has written it.

use std::net::SocketAddr;

use crate::support::{AuthProcess, Client, Redis, eventually};

/// The names under which the fixtures contain everything, each with the database of its namespace. The first
/// is in the snapshots and the full backup, and the second only in the log and the incremental backup.
pub(super) const NAMES: [(&str, u32); 2] = [("snapshot", 1), ("log", 2)];

/// Commands and their replies. `@` stands for the name.
const CONTENTS: &[(&str, &str)] = &[
    ("GET @:string", r#""hello""#),
    ("TTL @:string", ":-1"),
    ("GET @:counter", r#""42""#),
    ("GET @:expiring", r#""soon""#),
    ("STRLEN @:large", ":1100000"),
    ("GETRANGE @:large -3 -1", r#""end""#),
    ("PFCOUNT @:hyperloglog", ":3"),
    ("HMGET @:hash kept expiring", r#"["1", "2"]"#),
    ("HTTL @:hash FIELDS 1 kept", "[:-1]"),
    ("LRANGE @:list 0 -1", r#"["a", "b", "a"]"#),
    ("LRANGE @:long 998 -1", r#"["998", "999"]"#),
    ("SCARD @:set", ":2"),
    ("SMISMEMBER @:set x y", "[:1, :1]"),
    ("ZRANGE @:zset 0 -1 WITHSCORES", r#"["b", "-inf", "a", "1.5"]"#),
    ("XRANGE @:stream - +", r#"[["1-1", ["f", "v"]], ["2-1", ["g", "w"]]]"#),
    ("XPENDING @:stream readers", r#"[:1, "1-1", "1-1", [["alice", "1"]]]"#),
    ("MGET @:first @:second @:deleted", r#"["1", "2", nil]"#),
    ("FCALL @_function 0", r#""@""#),
];
/// The number of keys that each name has in database 0.
const KEYS_PER_NAME: usize = 13;

/// Commands that return the expiry time of a key and of a hash field.
const EXPIRY_TIMES: [&str; 2] = ["EXPIRETIME @:expiring", "HEXPIRETIME @:hash FIELDS 1 expiring"];
/// The start of the year 3000, as Unix time.
const EXPIRY_TIME_S: u64 = 32_503_680_000;
/// Group time never moves backwards, so expiry times appear earlier on a machine whose clock is behind the
/// time at which the fixtures were written.
const EXPIRY_TIME_TOLERANCE_S: u64 = 100 * 365 * 24 * 3600;

/// Asserts that a node has the keys and functions of these [`NAMES`], and no other key in database 0.
pub(super) async fn assert_contents(redis: &mut Redis, names: &[(&str, u32)]) {
    assert_eq!(redis.call("DBSIZE").await, format!(":{}", KEYS_PER_NAME * names.len()));

    for &(name, database) in names {
        for (command, expected) in CONTENTS {
            let command = command.replace('@', name);
            assert_eq!(redis.call(&command).await, expected.replace('@', name), "{command}");
        }
        for command in EXPIRY_TIMES {
            let reply = redis.call(&command.replace('@', name)).await;
            let expiry_time_s: u64 = reply.trim_matches(['[', ':', ']']).parse().unwrap_or_default();
            assert!(
                expiry_time_s.abs_diff(EXPIRY_TIME_S) < EXPIRY_TIME_TOLERANCE_S,
                "{command} of {name}: {reply}"
            );
        }
        assert_eq!(redis.call(&format!("SELECT {database}")).await, "+OK");
        assert_eq!(redis.call("GET compressed").await, format!("\"{}\"", "ab".repeat(1000)), "{name}");
        assert_eq!(redis.call("SELECT 0").await, "+OK");
    }
}

/// Asserts that the namespaces of these [`NAMES`] have their settings.
pub(super) async fn assert_namespaces(client: &Client, names: &[(&str, u32)]) {
    for (name, _) in names {
        let namespace = client.get(&format!("/v1/namespaces/{name}")).await;
        assert_eq!(namespace.json(200)["eviction"], "none", "{name}");
    }
}

/// Asserts that a token of a fixture may read a key, but not delete it.
pub(super) async fn assert_token_only_reads(client: &Client, token: &str) {
    let (client, path) = (client.clone().with_token(token), "/v1/kv/default/log:string");

    eventually("the node accepts the token", async || (client.get(path).await.status == 200).then_some(()))
        .await;
    assert_eq!(client.delete(path).await.status, 403);
}

/// Asserts that a node with authentication has everything, through both protocols.
pub(super) async fn assert_node_contents(http: SocketAddr, resp: SocketAddr) {
    assert_namespaces(&root_client(http), &NAMES).await;

    // This was the default when the first fixtures were written, and a cluster keeps its policy.
    let default = root_client(http).get("/v1/namespaces/default").await.json(200);
    assert_eq!(default["eviction"], "volatile-s3-fifo");

    let mut redis = Redis::connect(resp).await;
    assert_eq!(redis.call_args(&["AUTH", AuthProcess::ROOT]).await, "+OK");
    assert_contents(&mut redis, &NAMES).await;
}

/// Returns a client with the root token.
pub(super) fn root_client(http: SocketAddr) -> Client {
    Client::new(http).with_token(AuthProcess::ROOT)
}
