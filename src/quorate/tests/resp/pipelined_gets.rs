//! Pipelined `GET`s, on every node and with every consistency level.

use crate::support::{Cluster, Namespace, Redis, request};

/// Enough keys to cover every group.
const KEYS: usize = 200;

/// Returns the value of a test key, or `None` if it is absent.
fn value(key: usize) -> Option<String> {
    match key % 4 {
        0 => None,
        1 => Some(String::new()),
        2 => Some(format!("value {key}")),
        // Too large to be stored inline in the map's leaves.
        _ => Some("v".repeat(10_000 + key)),
    }
}

fn expected_reply(value: Option<String>) -> String {
    value.map_or("nil".to_owned(), |value| format!("\"{value}\""))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn pipelined_gets_are_correct_on_every_node_and_consistency_level() {
    let cluster = Cluster::of(3).await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    let filled = (0..KEYS).filter_map(|key| Some((key, value(key)?)));
    for (key, value) in filled {
        let set = format!("*3\r\n$3\r\nSET\r\n$5\r\nk{key:04}\r\n${}\r\n{value}\r\n", value.len());
        redis.send(set.as_bytes()).await;
        assert_eq!(redis.read_reply().await, "+OK");
    }
    let gets: Vec<u8> = (0..KEYS).flat_map(|key| request(&format!("GET k{key:04}"))).collect();
    for server in &cluster.servers {
        let mut redis = Redis::connect(server.resp).await;
        for consistency in ["linearizable", "lease"] {
            assert_eq!(redis.call(&format!("CLIENT CONSISTENCY {consistency}")).await, "+OK");
            redis.send(&gets).await;
            for key in 0..KEYS {
                assert_eq!(redis.read_reply().await, expected_reply(value(key)), "{consistency}, key {key}");
            }
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_between_gets_take_effect() {
    let namespace = Namespace::new().await;
    let mut redis = namespace.redis().await;

    // This key is one byte longer than `KEY_BYTES_MAX`.
    let long = format!("GET {}", "k".repeat(65_537));

    // Each command has the beginning of its reply, or an empty string if it gets none.
    let script = [
        ("GET b", "nil"),
        ("SET b 2", "+OK"),
        ("get b", "\"2\""),
        (&long, "nil"),
        ("GET b", "\"2\""),
        ("CLIENT REPLY SKIP", ""),
        ("GET b", ""),
        ("GET b", "\"2\""),
        ("CLIENT REPLY OFF", ""),
        ("GET b", ""),
        ("CLIENT REPLY ON", "+OK"),
        ("MULTI", "+OK"),
        ("GET b", "+QUEUED"),
        ("GET none", "+QUEUED"),
        ("EXEC", "[\"2\", nil]"),
        ("GET b c", "-ERR wrong number of arguments for 'get' command"),
        ("DEL b", ":1"),
        ("GET b", "nil"),
        ("HELLO 3", "{"),
        ("GET b", "nil"),
    ];
    let bytes: Vec<u8> = script.iter().flat_map(|(command, _)| request(command)).collect();
    redis.send(&bytes).await;
    for (number, (command, expected)) in script.into_iter().enumerate() {
        if !expected.is_empty() {
            let reply = redis.read_reply().await;
            assert!(reply.starts_with(expected), "{number}, {command}: {reply}");
        }
    }
}
