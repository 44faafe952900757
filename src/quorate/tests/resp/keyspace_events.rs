//! Keyspace events: their names, the nodes that report them, and bursts.

use crate::support::{Cluster, Redis, eventually, request};

/// An expected event: its database, its name and its key.
type Event = (u8, &'static str, &'static str);

/// Sets `notify-keyspace-events` on all nodes. Returns a connection to the first.
async fn enable(cluster: &Cluster, flags: &str) -> Redis {
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    assert_eq!(redis.call(&format!("CONFIG SET notify-keyspace-events {flags}")).await, "+OK");
    for server in &cluster.servers {
        let knows = async || server.node.namespaces().has_keyspace_events().then_some(());
        eventually("the node has the keyspace event setting", knows).await;
    }
    redis
}

#[tokio::test(flavor = "multi_thread")]
async fn events_have_the_names_of_the_commands_in_any_group() {
    let cluster = Cluster::single_with(|config| config.groups = 3).await;
    let mut writer = enable(&cluster, "EA").await;
    let mut listener = Redis::connect(cluster.servers[0].resp).await;
    listener.call("PSUBSCRIBE *").await;
    let script = "EVAL redis.call('INCR',KEYS[1]);redis.call('LPUSH',KEYS[2],1) 2 a b";
    let cases: [(&str, &[Event]); 9] = [
        (script, &[(0, "incrby", "a"), (0, "lpush", "b")]),
        ("RENAME a c", &[(0, "rename_from", "a"), (0, "rename_to", "c")]),
        ("RENAME b d", &[(0, "rename_from", "b"), (0, "rename_to", "d")]),
        ("COPY c a", &[(0, "copy_to", "a")]),
        ("COPY d b", &[(0, "copy_to", "b")]),
        ("MOVE a 1", &[(0, "move_from", "a"), (1, "move_to", "a")]),
        ("SORT b STORE e", &[(0, "sortstore", "e")]),
        ("SORT b STORE e", &[(0, "sortstore", "e")]),
        ("DEL b", &[(0, "del", "b")]),
    ];
    for (command, events) in cases {
        assert!(!writer.call(command).await.starts_with('-'), "{command}");
        let mut expected = Vec::new();
        let mut received = Vec::new();
        for (database, name, key) in events {
            expected.push(format!("[\"pmessage\", \"*\", \"__keyevent@{database}__:{name}\", \"{key}\"]"));
            received.push(listener.read_reply().await);
        }
        // Groups report independently of each other.
        expected.sort();
        received.sort();
        assert_eq!(received, expected, "{command}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn subscribers_at_all_masters_get_each_event_once() {
    const KEYS: usize = 20;
    let cluster = Cluster::of(3).await;
    let mut writer = enable(&cluster, "E$").await;
    let mut listeners = Vec::new();
    for address in cluster.servers.iter().flat_map(|server| [server.resp, server.resp_cluster]) {
        let mut listener = Redis::connect(address).await;
        listener.call("SUBSCRIBE __keyevent@0__:set end").await;
        listener.read_reply().await;
        listeners.push(listener);
    }
    for key in 0..KEYS {
        writer.call(&format!("SET {key} v")).await;
    }

    // The listeners alternate between the two ports. Each one on a standalone port gets every event,
    // but each event reaches only one of those on the cluster ports.
    for standalone in listeners.iter_mut().step_by(2) {
        for _ in 0..KEYS {
            standalone.read_reply().await;
        }
    }
    writer.call("PUBLISH end now").await;
    let mut count = 0;
    for listener in listeners.iter_mut().skip(1).step_by(2) {
        while !listener.read_reply().await.contains("now") {
            count += 1;
        }
    }
    assert_eq!(count, KEYS);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn burst_reaches_a_subscriber_that_reads() {
    // Many patterns multiply the messages, so the write itself stays small.
    const KEYS: usize = 4_200;
    const PATTERNS: usize = 16;

    // With the flags `K` and `E`, each write has two events, and each event matches every pattern.
    const MESSAGES: usize = KEYS * PATTERNS * 2;
    const _: () = assert!(MESSAGES > quorate_redis_server::limits::SUBSCRIBER_MESSAGES_MAX);
    let cluster = Cluster::single().await;
    let mut writer = enable(&cluster, "KE$").await;
    let mut listener = Redis::connect(cluster.servers[0].resp).await;
    for prefix in 0..PATTERNS {
        listener.call(&format!("PSUBSCRIBE {}*", "?".repeat(prefix))).await;
    }
    let pairs: Vec<String> = (0..KEYS).map(|key| format!("{{a}}{key} v")).collect();
    writer.send(&request(&format!("MSET {}", pairs.join(" ")))).await;
    assert_eq!(writer.read_reply().await, "+OK");
    for _ in 0..MESSAGES {
        listener.skip_reply().await;
    }
}
