//! A full cache keeps what it has acknowledged, and its victims are cold.

use std::ops::Range;

use serde_json::{Value, json};

use crate::support::{Cluster, Redis, eventually, request};

const MIB: u64 = 1 << 20;
/// The number of commands in a pipeline.
const PIPELINE: usize = 100;
const TTL: &str = " EX 3600";

/// A cluster, with a connection for writes and one for reads. If there are several nodes, a follower of the
/// first group gets the reads.
struct Cache {
    cluster: Cluster,
    writer: Redis,
    reader: Redis,
}

impl Cache {
    /// Starts a cluster that evicts the keys with a TTL.
    async fn start(nodes: u64, groups: u32, memory_max: u64) -> Self {
        let cache = Self::with_default_policy(nodes, groups, memory_max).await;
        cache.configure("default", json!({"eviction": "volatile-s3-fifo"})).await;
        cache
    }

    async fn with_default_policy(nodes: u64, groups: u32, memory_max: u64) -> Self {
        let cluster =
            Cluster::of_with(nodes, |config| (config.groups, config.memory_max) = (groups, memory_max)).await;
        let leader = eventually("the group has a leader", async || {
            cluster.client(0).get("/v1/cluster").await.json(200)["groups"][1]["leader"].as_u64()
        })
        .await;

        let writer = Redis::connect(cluster.servers[leader as usize - 1].resp).await;
        let reader = Redis::connect(cluster.servers[(leader % nodes) as usize].resp).await;
        Self { cluster, writer, reader }
    }

    async fn configure(&self, namespace: &str, settings: Value) {
        let path = format!("/v1/namespaces/{namespace}");
        self.cluster.client(0).patch(&path, &settings.to_string()).await.json(200);
    }

    /// Writes a value of `bytes` to each key `NAME:NUMBER` of a database. `expiry` ends each command.
    async fn write(&mut self, db: u16, name: &str, numbers: Range<usize>, bytes: usize, expiry: &str) {
        let value = "x".repeat(bytes);
        let sets = numbers.map(|number| format!("SET {name}:{number} {value}{expiry}"));
        for reply in pipeline(&mut self.writer, db, sets).await {
            assert_eq!(reply, "+OK");
        }
    }

    /// Writes values of 40 kB without a TTL. The log and the other groups free space for them in the
    /// background.
    async fn write_persistent(&self, prefix: &str, count: usize) {
        for number in 0..count {
            let command = format!("SET {prefix}{number} {}", "x".repeat(40_000));
            let is_accepted =
                async || Redis::connect(self.cluster.servers[0].resp).await.call(&command).await == "+OK";
            eventually("the write is accepted", async || is_accepted().await.then_some(())).await;
        }

        // The memory is measured periodically, so it takes a moment until it includes the last of these keys.
        let is_settled = async || {
            let used = self.gauge("quorate_memory_bytes").await;
            used > (count * 40_000) as f64 && used < self.gauge("quorate_memory_max_bytes").await * 0.99
        };
        eventually("the node is below its limit", async || is_settled().await.then_some(())).await;
    }

    /// Reads the keys that [`Self::write`] has written, and returns the numbers of the missing ones.
    async fn read(&mut self, db: u16, name: &str, numbers: Range<usize>) -> Vec<usize> {
        let gets = numbers.clone().map(|number| format!("GETRANGE {name}:{number} 0 0"));
        let replies = pipeline(&mut self.reader, db, gets).await;
        numbers.zip(replies).filter(|(_, reply)| reply != "\"x\"").map(|(number, _)| number).collect()
    }

    async fn gauge(&self, name: &str) -> f64 {
        let metrics = self.cluster.client(0).get("/metrics").await.body;
        let samples = String::from_utf8_lossy(metrics.as_ref()).into_owned();
        let samples = samples.lines().filter(|line| line.split([' ', '{']).next() == Some(name));
        samples.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum()
    }

    /// Waits until the node has evicted keys, so that it is full.
    async fn await_evictions(&self) {
        eventually("keys are evicted", async || {
            (self.gauge("quorate_evicted_total").await > 0.0).then_some(())
        })
        .await;
    }

    /// Writes sessions, and locks in the way of older libraries. All have a TTL.
    async fn write_state(&mut self) {
        self.write(0, "session", 0..200, 1_000, TTL).await;
        let locks = (0..20).flat_map(|n| [format!("SETNX lock:{n} x"), format!("PEXPIRE lock:{n} 3600000")]);
        assert_eq!(pipeline(&mut self.writer, 0, locks).await, [":1"; 40]);
    }

    async fn assert_has_state(&mut self) {
        assert_eq!(self.read(0, "session", 0..200).await, [0; 0]);
        assert_eq!(self.read(0, "lock", 0..20).await, [0; 0]);
    }

    /// Checks that new sessions and counters are kept. All their keys start with `prefix`.
    async fn assert_keeps_new_keys(&mut self, prefix: &str) {
        let session = format!("{prefix}session");
        self.write(0, &session, 0..20, 100, TTL).await;
        for count in 1..=20 {
            assert_eq!(self.writer.call(&format!("INCR {prefix}counter")).await, format!(":{count}"));
            assert_eq!(self.writer.call(&format!("EXPIRE {prefix}counter 3600")).await, ":1");
        }
        assert_eq!(self.read(0, &session, 0..20).await, [0; 0]);
    }

    /// Waits until the first node reports a full quota with little to evict, and returns those reports.
    async fn full_quotas(&self) -> Vec<Value> {
        eventually("a full quota is reported", async || {
            let node = self.cluster.client(0).get("/v1/cluster").await.json(200)["nodes"][0].take();
            node["full_quotas"].as_array().filter(|quotas| !quotas.is_empty()).cloned()
        })
        .await
    }
}

async fn pipeline(redis: &mut Redis, db: u16, commands: impl Iterator<Item = String>) -> Vec<String> {
    assert_eq!(redis.call(&format!("SELECT {db}")).await, "+OK");

    let mut replies = Vec::new();
    for chunk in commands.collect::<Vec<_>>().chunks(PIPELINE) {
        redis.send(&chunk.iter().flat_map(|command| request(command)).collect::<Vec<u8>>()).await;
        for _ in chunk {
            replies.push(redis.read_reply().await);
        }
    }
    replies
}

fn assert_few_are_missing(missing: usize, of: usize) {
    assert!(missing * 20 <= of, "{missing} of {of} are missing");
}

#[tokio::test(flavor = "multi_thread")]
async fn new_cluster_refuses_writes_instead_of_evicting_sessions_and_locks() {
    for groups in [1, 3] {
        let mut cache = Cache::with_default_policy(1, groups, 2 * MIB).await;
        cache.write_state().await;

        let mut refusal = None;
        for number in 0..500 {
            let reply = cache.writer.call(&format!("SET page:{number} {}{TTL}", "x".repeat(40_000))).await;
            if reply != "+OK" {
                refusal = Some(reply);
                break;
            }
        }

        // More memory is the first remedy, and eviction comes with its consequence.
        let refusal = refusal.expect("a write is refused");
        let remedies = [
            "-OOM",
            "raise --memory-max",
            "delete keys",
            "--eviction",
            "sessions, counters and SET NX locks",
        ];
        assert!(remedies.map(|text| refusal.find(text).expect(text)).is_sorted(), "{refusal}");
        cache.assert_has_state().await;
        assert_eq!(cache.gauge("quorate_evicted_total").await, 0.0);
        cache.cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn full_cache_keeps_its_locks_while_other_strings_are_written_with_nx() {
    let mut cache = Cache::with_default_policy(1, 3, 4 * MIB).await;
    cache.configure("default", json!({"eviction": "allkeys-lru"})).await;
    let acquire = |owner: &'static str| (0..20).map(move |n| format!("LOCK.ACQUIRE {n} {owner} 3600000"));
    let fences = pipeline(&mut cache.writer, 0, acquire("ann")).await;

    cache.write(0, "page", 0..250, 40_000, " NX EX 3600").await;
    cache.await_evictions().await;

    assert_eq!(pipeline(&mut cache.writer, 0, acquire("bob")).await, ["nil"; 20]);
    assert_eq!(pipeline(&mut cache.writer, 0, acquire("ann")).await, fences);
    cache.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_large_bitfield_evicts_nothing_in_a_new_cluster() {
    let mut cache = Cache::with_default_policy(1, 1, 2 * MIB).await;
    cache.write_state().await;

    cache.writer.call(&format!("BITFIELD bits SET u8 {} 1", 8 * 4 * MIB)).await;
    eventually("the node is full", async || {
        let reply = Redis::connect(cache.cluster.servers[0].resp).await.call("SET new 1 EX 60").await;
        reply.starts_with("-OOM").then_some(())
    })
    .await;

    cache.assert_has_state().await;
    cache.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn evicting_namespace_of_a_new_cluster_evicts_only_its_own_keys() {
    let mut cache = Cache::with_default_policy(1, 1, 4 * MIB).await;
    cache.configure("1", json!({"eviction": "allkeys-s3-fifo"})).await;
    cache.write_state().await;
    assert_eq!(cache.gauge("quorate_eviction_enabled").await, 0.0, "an empty cache frees no memory");

    cache.write(1, "page", 0..250, 40_000, TTL).await;
    cache.await_evictions().await;

    cache.assert_has_state().await;
    assert_eq!(cache.gauge("quorate_eviction_enabled").await, 1.0, "full memory is no reason for an alert");
    cache.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_keys_are_kept_beside_keys_that_cannot_be_evicted() {
    let mut cache = Cache::start(1, 1, 4 * MIB).await;
    cache.write_persistent("", 94).await;

    cache.assert_keeps_new_keys("").await;

    let quotas = cache.full_quotas().await;
    assert_eq!(quotas, [json!({"group": 1, "namespace": null, "evictable_percent": 0})]);
    cache.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_keys_are_kept_in_a_group_whose_share_is_taken_by_one_hash_tag() {
    let mut cache = Cache::start(1, 4, 8 * MIB).await;
    cache.write(0, "cached", 0..220, 40_000, TTL).await;
    cache.await_evictions().await;
    cache.write_persistent("{tag}", 60).await;

    cache.assert_keeps_new_keys("{tag}").await;
    cache.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn value_that_exceeds_the_share_of_a_quota_is_refused_and_evicts_nothing() {
    for (groups, quota, bytes) in [(1, 2 * MIB, 2_200_000), (4, 8 * MIB, 2_200_000), (4, MIB, 400_000)] {
        let mut cache = Cache::start(1, groups, 256 * MIB).await;
        cache.configure("default", json!({"memory_max_bytes": quota, "eviction": "s3-fifo"})).await;
        cache.write(0, "hot", 0..200, 100, "").await;

        let value = "x".repeat(bytes);
        let half = &value[bytes / 2..];
        let refusal = cache.cluster.client(0).put("/v1/raw/default/big", &value).await;
        let detail = refusal.not_applied(507, "quota-exceeded")["detail"].take();
        assert!(detail.as_str().unwrap().contains("share"), "{detail}");

        // Only the large values fail, whichever command stores them.
        assert_eq!(pipeline(&mut cache.writer, 1, [format!("SET big {value}")].into_iter()).await, ["+OK"]);
        assert!(cache.writer.call("COPY big big DB 0").await.starts_with("-OOM"));
        assert!(cache.writer.call("MOVE big 0").await.starts_with("-OOM"));
        let commands = [
            ("SET {big}before 1".to_owned(), "+OK"),
            (format!("SET big {value}"), "-OOM"),
            ("SET {big}after 1".to_owned(), "+OK"),
            (format!("MSET a 1 b 2 big {value}"), "-OOM"),
            (format!("HSET big field {value}"), "-OOM"),
            (format!("SETRANGE big {bytes} x"), "-OOM"),
            (format!("SETBIT big {} 1", 8 * bytes), "-OOM"),
            (format!("BITFIELD big SET u8 0 1 SET u8 {} 1", 8 * bytes), "-OOM"),
            (format!("APPEND big {half}"), ":"),
            (format!("APPEND big {half}"), "-OOM"),
        ];
        let replies = pipeline(&mut cache.writer, 0, commands.iter().map(|(sent, _)| sent.clone())).await;
        for ((sent, expected), reply) in commands.iter().zip(replies) {
            assert!(reply.starts_with(expected), "{sent:.20}: {reply}");
        }

        assert_eq!(cache.read(0, "hot", 0..200).await, [0; 0]);
        cache.cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn value_that_does_not_fit_into_the_share_of_memory_is_refused_unless_a_script_allows_oom() {
    let mut cache = Cache::start(1, 1, 4 * MIB).await;
    cache.write_persistent("", 90).await;
    let value = "x".repeat(250_000);

    let refusal = cache.writer.call(&format!("SET k {value}{TTL}")).await;
    assert!(refusal.starts_with("-OOM") && refusal.contains("share of memory"), "{refusal}");

    let script = "#!lua flags=allow-oom\nreturn redis.call('SET', KEYS[1], ARGV[1], 'EX', 99)";
    assert_eq!(cache.writer.call_args(&["EVAL", script, "1", "k", &value]).await, "+OK");
    cache.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn full_namespace_with_little_to_evict_is_reported() {
    let mut cache = Cache::start(1, 1, 256 * MIB).await;
    cache.configure("default", json!({"keys_max": 100})).await;
    cache.configure("1", json!({"keys_max": 100})).await;
    cache.write(0, "volatile", 0..100, 1, TTL).await;
    cache.write(1, "persistent", 0..95, 1, "").await;
    cache.write(1, "volatile", 0..5, 1, TTL).await;

    assert_eq!(cache.full_quotas().await, [json!({"group": 1, "namespace": "1", "evictable_percent": 5})]);
    assert_eq!(cache.gauge("quorate_full_quota_evictable_ratio").await, 0.05);
    cache.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refusal_advises_a_ttl_only_if_that_makes_keys_evictable() {
    for (eviction, advises_ttl) in [("none", false), ("volatile-lru", true)] {
        let mut cache = Cache::start(1, 1, MIB).await;
        cache.configure("default", json!({ "eviction": eviction })).await;

        let mut reply = "+OK".to_owned();
        for number in 0..1_000 {
            if reply == "+OK" {
                reply = cache.writer.call(&format!("SET {number} {}", "x".repeat(100_000))).await;
            }
        }

        assert!(reply.starts_with("-OOM") && reply.contains("TTL") == advises_ttl, "{reply}");
        cache.cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: fills four caches"]
async fn hot_keys_survive_unread_keys_under_another_policy() {
    for (nodes, hot, cold) in
        [(1, "volatile-s3-fifo", "s3-fifo"), (3, "volatile-s3-fifo", "s3-fifo"), (1, "lru", "lfu")]
    {
        let mut cache = Cache::start(nodes, 1, 4 * MIB).await;
        cache.configure("default", json!({ "eviction": hot })).await;
        cache.configure("1", json!({ "eviction": cold })).await;
        cache.write(0, "hot", 0..125, 1_000, TTL).await;

        for round in 0..40 {
            cache.read(0, "hot", 0..125).await;
            cache.write(1, "unread", round * 200..(round + 1) * 200, 1_000, "").await;
        }

        cache.await_evictions().await;
        assert_few_are_missing(cache.read(0, "hot", 0..125).await.len(), 125);
        cache.cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: fills two caches"]
async fn small_hot_keys_survive_large_unread_values() {
    for nodes in [1, 3] {
        let mut cache = Cache::start(nodes, 1, 4 * MIB).await;
        cache.write(0, "hot", 0..1_250, 200, TTL).await;

        // The misses are counted once the cache is full, and an application would fill them.
        let mut misses = 0;
        for round in 0..20 {
            for number in cache.read(0, "hot", 0..1_250).await {
                misses += usize::from(round >= 10);
                cache.write(0, "hot", number..number + 1, 200, TTL).await;
            }
            for number in round * 10..(round + 1) * 10 {
                cache.write(0, "unread", number..number + 1, 50_000, TTL).await;
            }
        }

        cache.await_evictions().await;
        assert_few_are_missing(misses, 10 * 1_250);
        cache.cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: stores 30 MB"]
async fn hot_keys_of_a_small_namespace_survive_beside_large_values() {
    for nodes in [1, 3] {
        let mut cache = Cache::start(nodes, 1, 128 * MIB).await;
        cache.configure("1", json!({"memory_max_bytes": MIB})).await;
        cache.write(0, "large", 0..50, 600_000, TTL).await;
        cache.write(1, "hot", 0..100, 1_000, TTL).await;

        for round in 0..40 {
            cache.read(1, "hot", 0..100).await;
            cache.write(1, "unread", round * 100..(round + 1) * 100, 1_000, TTL).await;
        }

        cache.await_evictions().await;
        assert_few_are_missing(cache.read(1, "hot", 0..100).await.len(), 100);
        cache.cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: fills four caches"]
async fn audit_of_all_keys_does_not_make_them_hot() {
    for (nodes, eviction, is_mixed) in
        [(1, "s3-fifo", false), (1, "lru", false), (3, "lru", false), (1, "lru", true)]
    {
        let mut cache = Cache::start(nodes, 1, 4 * MIB).await;
        cache.configure("default", json!({ "eviction": eviction })).await;
        cache.write(0, "cold", 0..4_000, 1_000, "").await;
        cache.write(0, "hot", 0..400, 1_000, "").await;
        cache.await_evictions().await;
        for _ in 0..3 {
            cache.read(0, "hot", 0..400).await;
        }
        cache.write(0, "later", 0..100, 1_000, "").await;

        // Reads that share a pipeline with writes are executed in the log.
        let mut audit = Vec::new();
        for number in 1_000..4_000 {
            audit.extend(
                ["EXISTS", "TTL", "TYPE", "MEMORY USAGE"].map(|name| format!("{name} cold:{number}")),
            );
            audit.extend(is_mixed.then(|| "INCR audited".to_owned()));
        }
        pipeline(&mut cache.reader, 0, audit.into_iter()).await;
        cache.write(0, "new", 0..1_200, 1_000, "").await;

        assert_few_are_missing(cache.read(0, "hot", 0..400).await.len(), 400);
        cache.cluster.stop().await;
    }
}
