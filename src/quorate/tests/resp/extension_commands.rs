//! Quorate's extension commands: fill leases, invalidation, idempotency keys and fenced locks. A *fill
//! lease* is the exclusive right to fetch one missing key. `CACHE.GET … FILL` replies `[nil, :token]` if it
//! grants the lease, `[nil, nil]` if another client has it, and `[value, :0]` if no fetch is needed, where
//! a nil value is a key that is known to be absent. `LOCK.ACQUIRE` replies with a fencing token, or with
//! nil if the lock has another owner.

use crate::support::{Cluster, Namespace, Redis, eventually, request};

async fn clients() -> (Cluster, Redis, Redis) {
    let cluster = Cluster::of(3).await;
    let [one, other] = [0, 1].map(|node| Redis::connect(cluster.servers[node].resp));
    let one = one.await;
    let other = other.await;
    (cluster, one, other)
}

#[tokio::test(flavor = "multi_thread")]
async fn one_client_fetches_a_missing_key() {
    let (_cluster, mut one, mut other) = clients().await;
    assert_eq!(one.call("CACHE.GET k").await, "nil");
    let lease = one.call("CACHE.GET k FILL 30000").await;
    let token =
        lease.strip_prefix("[nil, :").and_then(|rest| rest.strip_suffix(']')).expect(&lease).to_owned();
    assert_eq!(other.call("CACHE.GET k FILL 30000").await, "[nil, nil]");
    let set = format!("CACHE.SET k Ann PX 60000 FILL {token}");
    let (waited, set) = tokio::join!(other.call("CACHE.GET k FILL 30000 WAIT 30000"), one.call(&set));
    assert_eq!((waited.as_str(), set.as_str()), ("[\"Ann\", :0]", "+OK"));
    assert_eq!(one.call(&format!("CACHE.SET k old FILL {token}")).await, "nil");
    assert_eq!(one.call("CACHE.GET k").await, other.call("GET k").await);
    for wrong in ["CACHE.GET k WAIT 1", "CACHE.GET k FILL", "CACHE.SET k v PX", "CACHE.SET k v EX 1"] {
        assert_eq!(one.call(wrong).await, "-ERR syntax error", "{wrong}");
    }
    for wrong in ["CACHE.GET k FILL 0", "CACHE.GET k FILL 1 WAIT x", "CACHE.SET k v PX 0"] {
        assert_eq!(one.call(wrong).await, "-ERR value is not an integer or out of range", "{wrong}");
    }
    one.call("RPUSH l a").await;
    assert!(one.call("CACHE.GET l").await.starts_with("-WRONGTYPE "));
}

#[tokio::test(flavor = "multi_thread")]
async fn invalidation_negative_caching_and_idempotent_writes() {
    let (_cluster, mut one, mut other) = clients().await;
    assert_eq!(one.call("CACHE.SET user:1 Ann TAGS 2 red blue").await, "+OK");
    assert_eq!(one.call("CACHE.SET user:2 Bob TAGS 1 blue PX 60000").await, "+OK");
    assert_eq!(other.call("CACHE.INVALIDATE TAG red green").await, "+OK");
    assert_eq!(one.call("MGET user:1 user:2").await, "[nil, \"Bob\"]");
    assert_eq!(one.call("SETNX user:1 Eve").await, ":1");
    assert_eq!(other.call("CACHE.INVALIDATE PREFIX user:").await, "+OK");
    assert_eq!(one.call("EXISTS user:1 user:2").await, ":0");
    assert_eq!(one.call("CACHE.ABSENT user:3 PX 60000").await, "+OK");
    assert_eq!(other.call("CACHE.GET user:3 FILL 1000").await, "[nil, :0]");
    for _ in 0..2 {
        assert_eq!(one.call("CACHE.ONCE a INCR hits").await, ":1");
        assert_eq!(other.call("CACHE.ONCE b RPUSH queue x y").await, ":2");
    }
    assert!(one.call("CACHE.ONCE a INCRBY hits 5").await.contains("already used for a different request"));
    for wrong in ["CACHE.ONCE c GET hits", "CACHE.ONCE c EVAL return(1) 0"] {
        assert!(one.call(wrong).await.starts_with('-'), "{wrong}");
    }
    for wrong in
        ["CACHE.SET k v TAGS 2 a", "CACHE.INVALIDATE TAG", "CACHE.INVALIDATE ALL x", "CACHE.ABSENT k FILL 1"]
    {
        assert!(one.call(wrong).await.starts_with("-ERR "), "{wrong}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_has_one_owner_at_a_time() {
    let (_cluster, mut one, mut other) = clients().await;
    let fence = one.call("LOCK.ACQUIRE job a 60000").await;
    assert!(fence.starts_with(':'), "{fence}");
    assert_eq!(one.call("LOCK.ACQUIRE job a 60000").await, fence);
    assert_eq!(other.call("LOCK.ACQUIRE job b 60000").await, "nil");
    assert_eq!(other.call("LOCK.RELEASE job b").await, ":0");
    let (next, released) =
        tokio::join!(other.call("LOCK.ACQUIRE job b 60000 WAIT 30000"), one.call("LOCK.RELEASE job a"));
    assert_eq!(released, ":1");
    assert!(next[1..].parse::<u64>().unwrap() > fence[1..].parse().unwrap(), "{next} after {fence}");
    assert_eq!(one.call("LOCK.ACQUIRE job a 0").await, "-ERR value is not an integer or out of range");
}

/// Sends all commands at once, and returns their replies.
async fn pipeline(redis: &mut Redis, commands: &[impl AsRef<str>]) -> Vec<String> {
    redis.send(&commands.iter().flat_map(|command| request(command.as_ref())).collect::<Vec<u8>>()).await;
    let mut replies = Vec::new();
    for _ in commands {
        replies.push(redis.read_reply().await);
    }
    replies
}

fn token_of(reply: &str) -> &str {
    reply.strip_prefix("[nil, :").and_then(|rest| rest.strip_suffix(']')).expect(reply)
}

/// Returns the number of entries in the logs of the data groups.
async fn log_entries(cluster: &Cluster) -> u64 {
    let groups = cluster.servers[0].node.status().groups().await.unwrap();
    groups.iter().filter(|group| group.summary.id != 0).filter_map(|group| group.committed).sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn pipelined_commands_share_log_entries() {
    const COUNT: usize = 100;
    /// This covers a cross-group commit, a pipeline that arrives in pieces, and the groups' own entries.
    const ENTRIES_MAX: u64 = 20;
    for groups in [1, 2] {
        let cluster = Cluster::single_with(|config| config.groups = groups).await;
        let mut redis = Redis::connect(cluster.servers[0].resp).await;
        let numbered = |text: &str| (0..COUNT).map(|n| text.replace('#', &n.to_string())).collect::<Vec<_>>();
        let leases = pipeline(&mut redis, &numbered("CACHE.GET filled# FILL 60000")).await;
        let fill = |(n, lease): (usize, &String)| format!("CACHE.SET filled{n} v FILL {}", token_of(lease));
        let fills: Vec<_> = leases.iter().enumerate().map(fill).collect();
        for (commands, expected) in [
            (numbered("CACHE.SET k# v PX 600000 TAGS 1 red"), "+OK"),
            (fills.clone(), "+OK"),
            (fills, "nil"),
            (numbered("CACHE.GET k#"), "\"v\""),
            (numbered("CACHE.GET filled# FILL 1000 WAIT 1000"), "[\"v\", :0]"),
            (numbered("CACHE.ABSENT k# PX 600000"), "+OK"),
            (numbered("CACHE.GET k# FILL 1000"), "[nil, :0]"),
            (numbered("CACHE.ONCE r# INCR {t}#"), ":1"),
            (numbered("CACHE.ONCE r# INCR {t}#"), ":1"),
            (numbered("LOCK.ACQUIRE job# a 600000"), ":"),
            (numbered("LOCK.ACQUIRE job# b 600000"), "nil"),
            (numbered("LOCK.RELEASE job# a"), ":1"),
        ] {
            let before = log_entries(&cluster).await;
            let replies = pipeline(&mut redis, &commands).await;
            let entries = log_entries(&cluster).await - before;
            assert!(replies.iter().all(|reply| reply.starts_with(expected)), "{}: {replies:?}", commands[0]);
            assert!(entries <= ENTRIES_MAX, "{} with {groups} groups: {entries} entries", commands[0]);
        }
        cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn hits_with_fill_write_nothing() {
    const CALLS: u64 = 40;
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    redis.call("SET k v").await;
    let before = log_entries(&cluster).await;
    for _ in 0..CALLS {
        assert_eq!(redis.call("CACHE.GET k FILL 1000").await, "[\"v\", :0]");
    }
    // The groups append a few entries of their own.
    assert!(log_entries(&cluster).await - before < CALLS / 4);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_after_a_miss_are_counted_once() {
    let cluster = Cluster::single().await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    redis.call("SET hit v").await;
    let pair = |n| [format!("CACHE.GET miss{n} FILL 1000"), "CACHE.GET hit FILL 1000".to_owned()];
    pipeline(&mut redis, &(0..50).flat_map(pair).collect::<Vec<_>>()).await;
    assert_eq!(cluster.servers[0].node.hits_and_misses(), [50, 50]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn later_commands_do_not_overtake_one_that_waits() {
    let (_cluster, mut one, mut other) = clients().await;
    let lease = one.call("CACHE.GET k FILL 60000").await;
    one.call("SET hit 1").await;
    one.call("LOCK.ACQUIRE job a 60000").await;
    let waiting = [
        "CACHE.GET hit FILL 60000",
        "CACHE.GET k FILL 60000 WAIT 60000",
        "GET k",
        "LOCK.ACQUIRE job b 60000 WAIT 60000",
        "GETDEL result",
    ];
    let working = async {
        assert_eq!(one.call(&format!("CACHE.SET k v FILL {}", token_of(&lease))).await, "+OK");
        one.call("SET result done").await;
        assert_eq!(one.call("LOCK.RELEASE job a").await, ":1");
    };
    let (replies, ()) = tokio::join!(pipeline(&mut other, &waiting), working);
    assert_eq!(replies[..3], ["[\"1\", :0]", "[\"v\", :0]", "\"v\""]);
    assert!(replies[3].starts_with(':') && replies[4] == "\"done\"", "{replies:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_include_commands_that_do_not_wait() {
    let (_cluster, mut one, mut other) = clients().await;
    let lease = one.call("CACHE.GET a FILL 60000").await;
    let fill = format!("CACHE.SET a 1 FILL {}", token_of(&lease));
    let queued =
        ["MULTI", &fill, &fill, "CACHE.GET a", "CACHE.ABSENT b PX 60000", "LOCK.ACQUIRE job a 60000", "EXEC"];
    let replies = pipeline(&mut one, &queued).await;
    assert!(replies[6].starts_with("[+OK, nil, \"1\", +OK, :"), "{replies:?}");
    assert_eq!(other.call("CACHE.GET b FILL 1000").await, "[nil, :0]");
    assert_eq!(other.call("LOCK.ACQUIRE job b 60000").await, "nil");

    // Because of `MSETNX`, the transaction is first executed outside the log (a dry run), where no fencing
    // token can be issued.
    let queued = ["MULTI", "MSETNX c 1 d 1", "LOCK.RELEASE job a", "LOCK.ACQUIRE job a 60000", "EXEC"];
    let replies = pipeline(&mut one, &queued).await;
    assert!(replies[4].starts_with("[:1, :1, -ERR a script, or a transaction"), "{replies:?}");
    assert!(other.call("LOCK.ACQUIRE job b 60000").await.starts_with(':'));

    for refused in ["CACHE.GET a FILL 1000", "LOCK.ACQUIRE job a 1000 WAIT 1", "CACHE.ONCE r INCR n"] {
        let replies = pipeline(&mut one, &["MULTI", refused, "EXEC"]).await;
        assert_eq!(replies[1], "-ERR Command not allowed inside a transaction", "{refused}");
        assert!(replies[2].starts_with("-EXECABORT"), "{refused}");
        let script = format!("return redis.call('{}')", refused.replace(' ', "','"));
        assert!(one.call_args(&["EVAL", &script, "0"]).await.starts_with("-ERR"), "{refused}");
    }
    assert_eq!(one.call("EXISTS n").await, ":0");
}

#[tokio::test(flavor = "multi_thread")]
async fn invalidation_must_be_last_in_a_transaction() {
    let namespace = Namespace::new().await;
    let mut redis = namespace.redis().await;
    for later in ["SET k new", "GET k", "EVAL return 0"] {
        let replies = pipeline(&mut redis, &["MULTI", "CACHE.INVALIDATE PREFIX k", later, "EXEC"]).await;
        assert!(replies[2].starts_with("-ERR CACHE.INVALIDATE takes effect after"), "{replies:?}");
        assert!(replies[3].starts_with("-EXECABORT"), "{replies:?}");
    }
    let replies =
        pipeline(&mut redis, &["MULTI", "SET k old", "CACHE.INVALIDATE PREFIX k", "EXEC", "GET k"]).await;
    assert_eq!(replies[3..], ["[+OK, +OK]", "nil"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_clients_can_route_every_command() {
    let cluster = Cluster::of(3).await;
    for command in [
        "CACHE.GET k",
        "CACHE.SET k 1",
        "CACHE.ONCE r INCR k",
        "CACHE.ABSENT k PX 1000",
        "LOCK.ACQUIRE k a 1000",
        "LOCK.RELEASE k a",
        "CACHE.INVALIDATE PREFIX k",
    ] {
        let mut redis = Redis::connect(cluster.servers[0].resp_cluster).await;
        let args: Vec<&str> = command.split(' ').collect();
        let at = args.iter().position(|arg| *arg == "k").unwrap();
        let info = redis.call(&format!("COMMAND INFO {}", args[0])).await;

        // `COMMAND INFO` lists the position of the first key, that of the last key, and the step between
        // keys.
        assert!(info.contains(&format!("], :{at}, :{at}, :1, [")), "{info}");
        if args[0] != "CACHE.INVALIDATE" {
            assert_eq!(redis.call(&format!("COMMAND GETKEYS {command}")).await, "[\"k\"]");
        }
        let mut reply = redis.call(command).await;

        // 7629 is the slot of `k`.
        while let Some(moved) = reply.strip_prefix("-MOVED 7629 ") {
            reply = Redis::connect(moved.parse().unwrap()).await.call(command).await;
        }
        assert!(!reply.starts_with('-'), "{command}: {reply}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn full_node_renews_locks_but_grants_no_new_ones() {
    let cluster = Cluster::single_with(|config| config.memory_max = 32 << 20).await;
    let addr = cluster.servers[0].resp;
    let mut redis = Redis::connect(addr).await;
    assert_eq!(redis.call("CONFIG SET maxmemory-policy noeviction").await, "+OK");
    let fence = redis.call("LOCK.ACQUIRE {t}job a 600000").await;
    let mut count = 0;
    let renewal = eventually("the node refuses a write and a new lock", || {
        count += 1;
        let commands = [
            format!("SETRANGE {{t}}{count} 1048575 x"),
            "LOCK.ACQUIRE {t}job a 600000".to_owned(),
            format!("LOCK.ACQUIRE {{t}}{count} a 600000"),
        ];
        async move {
            let mut replies = pipeline(&mut Redis::connect(addr).await, &commands).await;
            (replies[0].starts_with("-OOM") && replies[2].starts_with("-OOM")).then(|| replies.remove(1))
        }
    })
    .await;
    assert_eq!(renewal, fence);
    assert_eq!(redis.call("LOCK.RELEASE {t}job a").await, ":1");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn idempotent_command_may_span_groups() {
    let cluster = Cluster::of_with(1, |config| config.groups = 3).await;
    let address = cluster.servers[0].resp;
    let mut one = Redis::connect(address).await;
    let mut other = Redis::connect(address).await;
    for _ in 0..2 {
        assert_eq!(one.call("CACHE.ONCE first MSET a 1 b 1 c 1").await, "+OK");
        one.call("INCR b").await;
    }
    assert_eq!(one.call("INCR b").await, ":4", "the retry wrote nothing");
    assert!(one.call("CACHE.ONCE first MSET a 2 b 2 c 2").await.contains("different request"));
    one.call("SADD {a}from 1 2").await;
    let request = "CACHE.ONCE second SMOVE {a}from {b}to 1";
    let (first, second) = tokio::join!(one.call(request), other.call(request));
    assert_eq!([first, second], [":1", ":1"], "a second execution would find no member");
    assert_eq!(one.call("SCARD {b}to").await, ":1");
    cluster.stop().await;
}
