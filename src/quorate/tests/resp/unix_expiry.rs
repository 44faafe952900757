//! An expiry that is given as a Unix time is read back exactly, on every node and after a failover.

use quorate_runtime::clock::wall_ms;

use crate::support::{Cluster, Redis, eventually};

/// Commands that make the key `#` expire at the time `@`, in ms, or `$`, in seconds. Their arguments are
/// separated by `|`.
const KEY_WRITES: &[&[&str]] = &[
    &["SET|#|v", "PEXPIREAT|#|@"],
    &["SET|#|v", "EXPIREAT|#|$"],
    &["SET|#|v|PXAT|@"],
    &["SET|#|v|NX|EXAT|$"],
    &["MSETEX|2|other#|v|#|v|PXAT|@"],
    &["SET|#|v", "GETEX|#|PXAT|@"],
    &["MULTI", "SET|#|v|PXAT|@", "SET|other#|v", "EXEC"],
    &["EVAL|redis.call('SET', KEYS[1], 'v', 'PXAT', ARGV[1])|1|#|@"],
    &["EVAL|redis.call('SET', KEYS[1], 'v', 'NX', 'PXAT', ARGV[1])|1|#|@"],
    &["SET|#|v", "EVAL|redis.call('PEXPIREAT', KEYS[1], ARGV[1])|1|#|@"],
    &[
        "SET|#|v",
        "EVAL|redis.call('RESTORE', KEYS[1], ARGV[1], redis.call('DUMP', KEYS[1]), 'REPLACE', 'ABSTTL')|1|#|@",
    ],
];

/// Like `KEY_WRITES`, but the commands make the field `f` of a hash expire.
const FIELD_WRITES: &[&[&str]] = &[
    &["HSET|#|f|v", "HPEXPIREAT|#|@|FIELDS|1|f"],
    &["HSET|#|f|v", "HEXPIREAT|#|$|FIELDS|1|f"],
    &["HSET|#|f|v", "HGETEX|#|PXAT|@|FIELDS|1|f"],
    &["HSETEX|#|PXAT|@|FIELDS|1|f|v"],
    &[
        "HSETEX|other#|PXAT|@|FIELDS|1|f|v",
        "EVAL|redis.call('RESTORE', KEYS[1], 0, redis.call('DUMP', KEYS[2]))|2|#|other#",
    ],
    &["EVAL|redis.call('HSETEX', KEYS[1], 'PXAT', ARGV[1], 'FIELDS', 1, 'f', 'v')|1|#|@"],
];

/// Runs the writes, each list on a key of its own, and returns the keys.
async fn write(redis: &mut Redis, prefix: &str, writes: &[&[&str]], at_ms: u64) -> Vec<String> {
    let mut keys = Vec::new();
    for (number, commands) in writes.iter().enumerate() {
        let key = format!("{prefix}{number}");
        for command in *commands {
            let command = command.replace('#', &key).replace('@', &at_ms.to_string());
            let command = command.replace('$', &(at_ms / 1000).to_string());
            let reply = redis.call_args(&command.split('|').collect::<Vec<_>>()).await;
            assert!(!reply.starts_with('-'), "{command}: {reply}");
        }
        keys.push(key);
    }
    keys
}

/// Returns the reply to a read on its own, in a script, and in a transaction that spans groups.
async fn read(redis: &mut Redis, command: &str) -> [String; 3] {
    let alone = redis.call(command).await;
    let mut script = vec!["EVAL", "return redis.call(unpack(ARGV))", "0"];
    script.extend(command.split(' '));
    let in_script = redis.call_args(&script).await;
    for queued in ["MULTI", "MSET a 1 b 1 c 1", command] {
        redis.call(queued).await;
    }
    let replies = redis.call("EXEC").await;
    let in_transaction =
        replies.strip_prefix("[+OK, ").and_then(|rest| rest.strip_suffix(']')).expect(&replies);
    [alone, in_script, in_transaction.to_owned()]
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn unix_times_are_read_back_exactly() {
    let mut cluster = Cluster::of_with(3, |config| config.groups = 2).await;

    // A whole second, so that the commands that take seconds set the same time.
    let at_ms = (wall_ms().as_ms() / 1000 + 1000) * 1000;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    let mut reads = Vec::new();
    for key in write(&mut redis, "key", KEY_WRITES, at_ms).await {
        reads.push((format!("PEXPIRETIME {key}"), format!(":{at_ms}")));
    }
    for key in write(&mut redis, "hash", FIELD_WRITES, at_ms).await {
        reads.push((format!("HPEXPIRETIME {key} FIELDS 1 f"), format!("[:{at_ms}]")));
    }
    for (index, (command, expected)) in reads.iter().enumerate() {
        let mut redis = Redis::connect(cluster.servers[index % 3].resp).await;
        assert_eq!(read(&mut redis, command).await, [expected.as_str(); 3], "{command}");
    }

    let leader = cluster.servers.iter().position(|server| server.node.storage().leads(1)).unwrap();
    cluster.servers.remove(leader).stop().await;
    for server in &cluster.servers {
        let mut redis = eventually("the new leaders have written", async || {
            let mut redis = Redis::connect(server.resp).await;
            (redis.call("MSET a 2 b 2 c 2").await == "+OK").then_some(redis)
        })
        .await;
        for (command, expected) in &reads {
            assert_eq!(redis.call(command).await, *expected, "{command}");
        }
    }
}
