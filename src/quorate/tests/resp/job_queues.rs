//! Features that job queues rely on: pipelined scripts, moving elements between lists, and keyspace events.

use quorate_test_resp::push_command;

use crate::support::{Cluster, Namespace, Redis, eventually, request};

#[tokio::test(flavor = "multi_thread")]
async fn scripts_in_a_pipeline_run_in_order_and_one_that_fails_changes_nothing() {
    const NUMBERS: usize = 200;
    let cluster = Cluster::of(3).await;
    for server in &cluster.servers {
        let mut redis = Redis::connect(server.resp).await;
        redis.call("FLUSHALL").await;
        // Every tenth one writes and fails. The others count at two keys that are mostly in different groups.
        let script = |number: usize| match number % 10 {
            9 => "EVAL return{redis.call('SET',KEYS[1],'lost'),error('no')} 1 a".to_owned(),
            _ => format!(
                "EVAL redis.call('INCR',KEYS[1]);return{{redis.call('INCR',KEYS[2]),ARGV[1]}} 2 a b {number}"
            ),
        };
        let sent: Vec<u8> = (0..NUMBERS).flat_map(|number| request(&script(number))).collect();
        redis.send(&sent).await;
        for number in 0..NUMBERS {
            let reply = redis.read_reply().await;

            // The scripts that have failed so far have not counted.
            let count = number - number / 10 + 1;
            match number % 10 {
                9 => assert!(reply.starts_with("-ERR"), "{reply}"),
                _ => assert_eq!(reply, format!("[:{count}, \"{number}\"]")),
            }
        }
        assert_eq!(redis.call("MGET a b").await, "[\"180\", \"180\"]");
    }
}

/// An optimistic read of the source would almost always be stale, because of the concurrent pushes.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn elements_move_between_groups_while_others_push() {
    const MOVED: usize = 100;
    let cluster = Cluster::of(3).await;
    let address = cluster.servers[0].resp;
    let pushing = tokio::spawn(async move {
        let mut redis = Redis::connect(address).await;
        for number in 0..u32::MAX {
            redis.call(&format!("LPUSH source {number}")).await;
        }
    });
    let mut redis = Redis::connect(cluster.servers[1].resp).await;
    for (target, others) in [("a", "b"), ("b", "c"), ("source", "a")] {
        for _ in 0..MOVED {
            assert!(
                redis.call(&format!("BLMOVE source {target} RIGHT LEFT 5")).await.starts_with('"'),
                "{target}"
            );
        }
        redis.call(&format!("SET {others}:string x")).await;
        // Wait for an element without moving it, because the destination's type is not checked if the source
        // is empty.
        assert!(redis.call("BLMOVE source source RIGHT RIGHT 5").await.starts_with('"'));
        assert!(
            redis.call(&format!("LMOVE source {others}:string RIGHT LEFT")).await.starts_with("-WRONGTYPE")
        );
    }
    pushing.abort();
    let mut numbers: Vec<String> = Vec::new();
    for list in ["a", "b"] {
        let reply = redis.call(&format!("LRANGE {list} 0 -1")).await;
        let mut moved: Vec<_> = reply.trim_matches(['[', ']']).split(", ").map(str::to_owned).collect();
        moved.reverse();
        numbers.append(&mut moved);
    }
    let expected: Vec<_> = (0..2 * MOVED).map(|number| format!("\"{number}\"")).collect();
    assert_eq!(numbers, expected, "each element came once, and in order");
    assert_eq!(redis.call("LMOVE none a LEFT LEFT").await, "nil");
}

#[tokio::test(flavor = "multi_thread")]
async fn keyspace_events_reach_subscribers_on_any_node() {
    let cluster = Cluster::of(3).await;
    let mut writer = Redis::connect(cluster.servers[0].resp).await;
    assert_eq!(writer.call("CONFIG SET notify-keyspace-events Exg$").await, "+OK");
    let mut listener = Redis::connect(cluster.servers[2].resp).await;
    listener.call("PSUBSCRIBE __key*__:*").await;
    for server in &cluster.servers {
        let knows = async || server.node.namespaces().key_events_of(2).is_enabled().then_some(());
        eventually("the node has the keyspace event setting", knows).await;
    }
    writer.call("SELECT 2").await;
    writer.call("SET k v PX 50").await;
    for event in ["set", "expire", "expired"] {
        let expected = format!("[\"pmessage\", \"__key*__:*\", \"__keyevent@2__:{event}\", \"k\"]");
        assert_eq!(listener.read_reply().await, expected);
    }
}

/// Migration tools move keys with `DUMP` and `RESTORE`.
#[tokio::test(flavor = "multi_thread")]
async fn restore_sets_the_value_and_ttl() {
    let namespace = Namespace::new().await;
    let mut redis = namespace.redis().await;
    // `DUMP` of Redis 7 for a sorted set with a 1.5, b -inf and c 3.
    let dump = b"\x05\x03\x01c\0\0\0\0\0\0\x08@\x01a\0\0\0\0\0\0\xf8?\x01b\0\0\0\0\0\0\xf0\xff\n\0\x9a\xa2S%a\x0c\xea\xfb";
    let args: &[&[u8]] = &[b"RESTORE", b"z", b"60000", dump, b"REPLACE"];
    let busy = "-BUSYKEY Target key name already exists.";
    for (reply, args) in [("+OK", &args[..4]), (busy, &args[..4]), ("+OK", args)] {
        let mut sent = Vec::new();
        push_command(args, &mut sent);
        redis.send(&sent).await;
        assert_eq!(redis.read_reply().await, reply);
    }
    assert_eq!(redis.call("ZRANGE z 0 -1").await, "[\"b\", \"a\", \"c\"]");
    let left: u64 = redis.call("PTTL z").await.trim_start_matches(':').parse().unwrap();
    assert!((50_000..=60_000).contains(&left), "{left}");
    assert!(
        redis.call("RESTORE other 0 x").await.starts_with("-ERR DUMP payload version or checksum are wrong")
    );
}
