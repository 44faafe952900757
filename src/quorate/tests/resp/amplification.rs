//! Amplification: short requests that would produce huge replies or store a lot of data.

use quorate_commands::planners::commands;
use quorate_primitives::limits::REPLY_BYTES_MAX;

use crate::support::{Cluster, Process, Redis, eventually, request};

const MIB: usize = 1 << 20;
/// This many elements of 1 MiB exceed the reply budget, `REPLY_BYTES_MAX` (65 MiB).
const REPEATS: usize = 80;
const OVER_BUDGET: &str = "exceeds the limit of";

/// The worst known call of every data command. Keys are named after their type and contain one element of 1
/// MiB. `new` is a different absent key each time. Arguments in brackets are repeated.
const WORST_CALLS: &str = "
    append string x; decr new; decrby new 1; get string; getdel string; getex string persist; getrange string 0 -1
    getset string x; incr new; incrby new 1; incrbyfloat new 1e300; lcs string string; mget [string]; mset [new x]
    msetnx [new x]; psetex new 9000 x; set string x nx get; setex new 9 x; setnx new x; setrange new 1048575 x
    msetex 80 [new x] ex 900; delex string ifne x; delifeq string x
    xdelex stream delref ids 80 [1-1]; xackdel stream g acked ids 80 [1-1]
    strlen string; substr string 0 -1; bitcount string 0 9; bitfield new set u8 8388600 1; bitfield_ro string [get u8 0]
    bitop or new [short]; bitpos string 1; getbit string 0; setbit new 8388607 1; copy string new; del [string]
    dump short; exists [string]; expire string 900; expireat string 9000000000; expiretime string; keys *; move string 1
    object encoding list; persist string; pexpire string 900000; pexpireat string 9000000000000; pexpiretime string
    pttl string; randomkey; rename string new; renamenx string new; restore new 0 x; scan 0 count 1000000000
    sort list alpha [get #] store new; sort_ro list alpha [get #]; touch [string]; ttl string; type string; unlink [string]
    dbsize; flushall; flushdb; memory usage string; pfadd new x; pfcount [new]; pfmerge new [new]
    cache.get string; cache.set new x; cache.absent string px 9000; cache.once r getset string x
    lock.acquire job owner 9000; lock.release job owner; cache.renew string 1 9000; cache.release string 1
    geoadd zset 0 0 x; geodist zset x x; geohash zset [x]; geopos zset [x]; georadius zset 0 0 99999 km withcoord
    georadius_ro zset 0 0 99999 km; georadiusbymember zset x 99999 km; georadiusbymember_ro zset x 99999 km
    geosearch zset fromlonlat 0 0 byradius 99999 km; geosearchstore new zset fromlonlat 0 0 byradius 99999 km
    hdel hash x; hexists hash f; hget hash f; hgetall hash; hincrby hash x 1; hincrbyfloat hash x 1e300; hkeys hash
    hlen hash; hmget hash [f]; hmset hash [x x]; hrandfield hash -1000 withvalues; hscan hash 0; hset hash [x x]
    hsetnx hash x x; hstrlen hash f; hvals hash
    hexpire hash 999 fields 1 f; hpexpire hash 999000 fields 1 f; hexpireat hash 9000000000 fields 1 f
    hpexpireat hash 9000000000000 fields 1 f; httl hash fields 1 f; hpttl hash fields 1 f; hexpiretime hash fields 1 f
    hpexpiretime hash fields 1 f; hpersist hash fields 1 f; hgetex hash ex 999 fields 1 f; hgetdel hash fields 1 f
    hsetex hash ex 999 fields 1 x x
    blmove list list left right 1; blmpop 1 1 list left; blpop list 1; brpop list 1; brpoplpush list list 1; lindex list 0
    linsert list before x x; llen list; lmove list list left right; lmpop 1 list left; lpop list 9; lpos list x count 0
    lpush list [x]; lpushx list [x]; lrange list 0 -1; lrem list 0 x; lset list 0 x; ltrim list 0 -1; rpop list 9
    rpoplpush list list; rpush list [x]; rpushx list [x]
    sadd set [x]; scard set; sdiff set [new]; sdiffstore new set; sinter [set]; sintercard 80 [set]; sinterstore new set
    sismember set x; smembers set; smismember set [x]; smove set new x; spop set 9; srandmember set -1000; srem set x
    sscan set 0; sunion [set]; sunionstore new set
    bzmpop 1 1 zset min; bzpopmax zset 1; bzpopmin zset 1; zadd zset [1 x]; zcard zset; zcount zset -inf inf
    zdiff 1 zset; zdiffstore new 1 zset; zincrby zset 1 x; zinter 80 [zset]; zintercard 80 [zset]; zinterstore new 1 zset
    zlexcount zset - +; zmpop 1 zset min; zmscore zset [x]; zpopmax zset 9; zpopmin zset 9; zrandmember zset -1000
    zrange zset 0 -1; zrangebylex zset - +; zrangebyscore zset -inf inf; zrangestore new zset 0 -1; zrank zset x
    zrem zset x; zremrangebylex zset - +; zremrangebyrank zset 0 -1; zremrangebyscore zset -inf inf; zrevrange zset 0 -1
    zrevrangebylex zset + -; zrevrangebyscore zset inf -inf; zrevrank zset x; zscan zset 0; zscore zset x
    zunion 80 [zset]; zunionstore new 1 zset
    xack stream g 1-1; xadd stream * f v; xautoclaim stream g c 0 0; xclaim stream g c 0 [1-1]; xdel stream 1-1
    xgroup createconsumer stream g d; xinfo stream stream full; xlen stream; xpending stream g - + 9; xrange stream - +
    xread streams [stream] [0]; xreadgroup group g c streams [stream] [0]; xrevrange stream + -; xsetid stream 9-9
    xtrim stream maxlen 9";

const FIXTURES: [&str; 7] = ["string", "short", "hash", "list", "set", "zset", "stream"];

/// Expands the brackets and the word `new` of a call. The argument `80` is the count of the repeated
/// arguments, and becomes `repeats`.
fn expand(call: &str, repeats: usize, new_keys: &mut usize) -> Vec<u8> {
    let mut args = Vec::new();
    for (at, group) in call.split(['[', ']']).enumerate() {
        for _ in 0..if at % 2 == 1 { repeats } else { 1 } {
            for arg in group.split_whitespace() {
                *new_keys += 1;
                args.push(match arg {
                    "new" => format!("new{new_keys}"),
                    "80" => repeats.to_string(),
                    arg => arg.to_owned(),
                });
            }
        }
    }
    request(&args.join(" "))
}

/// Creates the keys of `FIXTURES` in database 2.
async fn create_fixtures(redis: &mut Redis) {
    let large = "x".repeat(MIB - 100);
    for command in [
        "SELECT 2".to_owned(),
        format!("SET string {large}"),
        "SET short x".to_owned(),
        format!("HSET hash f {large}"),
        format!("RPUSH list {large}"),
        format!("SADD set {large}"),
        format!("GEOADD zset 0 0 {large}"),
        format!("XADD stream 1-1 f {large}"),
        "XGROUP CREATE stream g 0".to_owned(),
        "XREADGROUP GROUP g c STREAMS stream >".to_owned(),
    ] {
        redis.send(&request(&command)).await;
        assert_eq!(redis.skip_reply().await.1, [""; 0]);
    }
}

/// Resets database 0 to a copy of the fixtures.
async fn reset(redis: &mut Redis) {
    if redis.call("SELECT 2").await == "+OK" && redis.call("EXISTS string").await == ":0" {
        create_fixtures(redis).await;
    }
    let mut commands = ["SELECT 0", "FLUSHDB", "SELECT 2"].map(str::to_owned).to_vec();
    commands.extend(FIXTURES.map(|key| format!("COPY {key} {key} DB 0")));
    commands.push("SELECT 0".to_owned());
    redis.send(&commands.iter().flat_map(|command| request(command)).collect::<Vec<_>>()).await;
    for _ in commands {
        assert_eq!(redis.skip_reply().await.1, [""; 0]);
    }
}

/// Sends `count` requests between `MULTI` and `EXEC`, and leaves the reply of `EXEC` to the caller.
async fn send_transaction(redis: &mut Redis, requests: &[u8], count: usize) {
    redis.send(&[&request("MULTI"), requests, &request("EXEC")].concat()).await;
    for _ in 0..=count {
        redis.skip_reply().await;
    }
}

#[tokio::test]
#[ignore = "load: keeps every core busy"]
async fn no_data_command_exceeds_the_budget_alone_or_in_a_transaction() {
    let calls: Vec<&str> =
        WORST_CALLS.split([';', '\n']).map(str::trim).filter(|call| !call.is_empty()).collect();
    for name in commands().map(|command| command.spec.name) {
        assert!(
            calls.iter().any(|call| call.split(' ').next() == Some(name)),
            "add the worst call of {name}"
        );
    }
    // Each group has a budget of its own for its share of a transaction.
    let server = Process::run(&["--groups=1"]);
    server.ready().await;
    let mut redis = Redis::connect(server.resp).await;
    let mut new_keys = 0;
    let mut failures = Vec::new();
    for call in calls {
        for in_transaction in [false, true] {
            reset(&mut redis).await;
            if in_transaction {
                let mut requests = request("SET written 1");
                for _ in 0..REPEATS {
                    requests.extend(expand(call, 1, &mut new_keys));
                }
                send_transaction(&mut redis, &requests, REPEATS + 1).await;
            } else {
                redis.send(&expand(call, REPEATS, &mut new_keys)).await;
            }
            let (reply_bytes, errors) = redis.skip_reply().await;
            let is_malformed = |error: &&String| {
                ["syntax", "wrong number", "unknown"].iter().any(|text| error.contains(text))
            };
            assert_eq!(errors.iter().find(is_malformed), None, "{call}");
            // Every key that a call creates has at most 1 MiB.
            let mut stored_bytes = 0;
            if call.contains(" new") {
                let keys = redis.call("KEYS new*").await;
                if let Some(key) = keys.split('"').nth(1) {
                    let key_bytes: usize =
                        redis.call(&format!("MEMORY USAGE {key}")).await[1..].parse().unwrap();
                    stored_bytes = key_bytes * keys.split(", ").count();
                }
            }
            if reply_bytes.max(stored_bytes) > REPLY_BYTES_MAX + MIB {
                failures.push(format!("{call}, in a transaction: {in_transaction}: returned {reply_bytes}, stored {stored_bytes}"));
            }
        }
    }
    assert_eq!(failures, [""; 0]);
}

#[tokio::test]
#[ignore = "memory: measures or fills the memory of a node"]
async fn huge_replies_fail_before_they_are_built() {
    let server = Process::start();
    server.ready().await;
    let mut redis = Redis::connect(server.resp).await;
    assert_eq!(redis.call(&format!("SADD s {}", "x".repeat(10_000))).await, ":1");
    assert_eq!(redis.call(&format!("HSET h f {}", "x".repeat(MIB))).await, ":1");
    assert_eq!(
        redis.call(&format!("RPUSH l{}", format!(" {}", "x".repeat(5_000)).repeat(1_000))).await,
        ":1000"
    );

    let hmget = redis.call(&format!("HMGET h{}", " f".repeat(20_000))).await;
    assert!(hmget.starts_with("-ERR") && hmget.contains(OVER_BUDGET), "{hmget}");

    send_transaction(&mut redis, &[request("SADD s y"), request("SRANDMEMBER s -1000000")].concat(), 2).await;
    let exec = redis.read_reply().await;
    assert!(exec.starts_with("[:1, -ERR") && exec.contains(OVER_BUDGET), "{exec}");

    let requests = [request("SET k 1"), request("LRANGE l 0 -1").repeat(1_000)].concat();
    send_transaction(&mut redis, &requests, 1_001).await;
    let (_, errors) = redis.skip_reply().await;

    // The list has 5 MB, so 13 copies fit into the reply budget.
    assert_eq!(errors.iter().filter(|error| error.contains(OVER_BUDGET)).count(), 1_000 - 13);
    assert!(server.peak_resident_bytes() < 8 * REPLY_BYTES_MAX, "{}", server.peak_resident_bytes());
}

/// Creates a stream from which `XCLAIM key g c 0 1-1` returns `value` every time.
async fn create_pending_entry(redis: &mut Redis, key: &str, value: &str) {
    assert_eq!(redis.call(&format!("XADD {key} 1-1 f {value}")).await, "\"1-1\"");
    assert_eq!(redis.call(&format!("XGROUP CREATE {key} g 0")).await, "+OK");
    assert_eq!(redis.call(&format!("XCLAIM {key} g c 0 1-1 FORCE JUSTID")).await, "[\"1-1\"]");
}

/// The replies exceed the budget of a log entry, of a batch and of a frame between nodes.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn pipelined_writes_with_large_replies_each_run_once_and_in_order() {
    let cluster = Cluster::of(3).await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    let keys = ["a", "b", "c"];
    let large = "x".repeat(MIB / 2);
    for key in keys {
        create_pending_entry(&mut redis, key, &large).await;
    }
    let mut pipeline = Vec::new();
    for key in keys.repeat(REPEATS) {
        pipeline.extend(
            [request(&format!("XCLAIM {key} g c 0 1-1")), request(&format!("INCR {{{key}}}n"))].concat(),
        );
    }
    redis.send(&pipeline).await;
    for count in 1..=REPEATS {
        for _ in keys {
            let (bytes, errors) = redis.skip_reply().await;
            assert!(bytes > large.len(), "{errors:?}");
            assert_eq!(redis.read_reply().await, format!(":{count}"));
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn multi_key_delete_after_large_replies_is_not_split() {
    let cluster = Cluster::single_with(|config| config.groups = 3).await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    create_pending_entry(&mut redis, "{a}stream", &"x".repeat(MIB)).await;
    assert_eq!(redis.call("MSET a 1 b 1 c 1").await, "+OK");
    redis.send(&[request("XCLAIM {a}stream g c 0 1-1").repeat(40), request("DEL a b c")].concat()).await;
    for _ in 0..40 {
        assert_eq!(redis.skip_reply().await.1, [""; 0]);
    }
    assert_eq!(redis.read_reply().await, ":3");
    cluster.stop().await;
}

const MEMORY_MAX: u64 = 32 << 20;

async fn small_node_without_eviction() -> (Cluster, Redis) {
    let cluster = Cluster::single_with(|config| config.memory_max = MEMORY_MAX).await;
    cluster.client(0).put("/v1/namespaces/default", r#"{"eviction":"none"}"#).await.json(200);
    let redis = Redis::connect(cluster.servers[0].resp).await;
    (cluster, redis)
}

#[tokio::test(flavor = "multi_thread")]
async fn pipeline_of_short_writes_stops_at_the_memory_limit() {
    let (cluster, mut redis) = small_node_without_eviction().await;
    let pipeline = (0..500).flat_map(|key| request(&format!("SETRANGE {{a}}{key} 1048575 x")));
    redis.send(&pipeline.collect::<Vec<_>>()).await;
    for _ in 0..500 {
        let reply = redis.read_reply().await;
        assert!(reply == ":1048576" || reply.starts_with("-OOM"), "{reply}");
    }
    let stored_mib: u64 = redis.call("DBSIZE").await[1..].parse().unwrap();
    assert!(stored_mib << 20 <= 2 * MEMORY_MAX, "{stored_mib}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn claims_count_towards_the_memory_limit() {
    let (cluster, mut redis) = small_node_without_eviction().await;
    let consumer = "c".repeat(MIB / 4);
    for seq in 1..=200 {
        redis.call(&format!("XADD s 1-{seq} f v")).await;
    }
    assert_eq!(redis.call("XGROUP CREATE s g 0").await, "+OK");
    let mut claimed = 0;
    let refusal = loop {
        let reply = redis.call(&format!("XCLAIM s g {consumer} 0 1-{} FORCE JUSTID", claimed + 1)).await;
        if reply.starts_with('-') || claimed == 200 {
            break reply;
        }
        claimed += 1;
    };
    assert!(refusal.starts_with("-OOM"), "{refusal} after {claimed} claims");
    assert_eq!(redis.call("DEL s").await, ":1");
    eventually("writes resume", async || {
        (Redis::connect(cluster.servers[0].resp).await.call("SET k v").await == "+OK").then_some(())
    })
    .await;
    cluster.stop().await;
}
