//! Two clusters that mirror each other, and mirrors to other destinations.
//! `cluster-tests/python/compat/migration` has a real Redis.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use quorate_client::{Client, ClientError, Put};
use quorate_mirror::{
    ClusterMirrorError, KeyStates, KeysPage, MergedStates, Mirror, MirrorDestination, StateParts,
};
use quorate_node::{MirroredState, PartAssembler, RequestContext, StateRank, decode_states};
use quorate_primitives::outcome::Outcome;
use quorate_primitives::time::GroupTime;
use quorate_runtime::clock;
use quorate_state::command::Content;
use quorate_state::map::Entry;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use crate::support::{Cluster, Redis, eventually};

/// Keys that both clusters write.
const KEYS: u64 = 20;

struct Pair {
    clusters: [Cluster; 2],
    clients: [Client; 2],
}

impl Pair {
    async fn new() -> Self {
        Self::of([Cluster::of(3).await, Cluster::of(1).await])
    }

    fn of(clusters: [Cluster; 2]) -> Self {
        let clients = clusters
            .each_ref()
            .map(|cluster| Client::connect([cluster.servers[0].http.to_string()]).unwrap());
        Self { clusters, clients }
    }

    /// Starts mirroring from cluster `from` to the other one, until the task is aborted.
    async fn mirror(&self, from: usize) -> JoinHandle<()> {
        let [from, to] = [from, 1 - from].map(|index| self.clients[index].clone());
        let mirror = Arc::new(Mirror::new(from, to, "").await.unwrap());
        tokio::spawn(async move { mirror.run().await.unwrap() })
    }

    async fn redis(&self, index: usize) -> Redis {
        Redis::connect(self.clusters[index].servers[0].resp).await
    }

    /// Returns a key's value in both clusters.
    async fn both(&self, key: &str) -> [Option<String>; 2] {
        let mut found = [None, None];
        for (found, client) in found.iter_mut().zip(&self.clients) {
            let entry = client.get(key).await.unwrap();
            *found = entry.map(|entry| String::from_utf8_lossy(entry.value.bytes()).into_owned());
        }
        found
    }

    /// Waits until both clusters have the same value.
    async fn agree(&self, key: &str, expected: Option<&str>) {
        let expected = [expected, expected].map(|value| value.map(str::to_owned));
        let agree = async || (self.both(key).await == expected).then_some(());
        eventually(&format!("{key} is {expected:?} in both"), agree).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn mirror_copies_existing_keys_and_then_changes() {
    let pair = Pair::new().await;
    let [from, to] = &pair.clients;
    from.put("old", "1").await.unwrap();
    to.put("own", "kept").await.unwrap();
    pair.redis(0).await.call("zadd {z}set 1 a 2.5 b").await;
    let mirror = pair.mirror(0).await;
    pair.agree("old", Some("1")).await;
    pair.agree("{z}set", Some(r#"[["a",1.0],["b",2.5]]"#)).await;
    from.put("new", Put::new(vec![0xff]).expires_in(Duration::from_secs(600))).await.unwrap();
    eventually("a new key", async || to.get("new").await.unwrap()).await;
    assert!(to.get("new").await.unwrap().unwrap().expires_in.unwrap() <= Duration::from_secs(600));
    from.delete("old").await.unwrap();
    pair.agree("old", None).await;
    assert_eq!(pair.both("own").await, [None, Some("kept".to_owned())]);
    // A new mirror resumes where the aborted one stopped.
    mirror.abort();
    from.put("new", "2").await.unwrap();
    from.delete("{z}set").await.unwrap();
    let _mirror = pair.mirror(0).await;
    pair.agree("new", Some("2")).await;
    pair.agree("{z}set", None).await;
    pair.redis(0).await.call("flushall").await;
    pair.agree("new", None).await;
    assert_eq!(pair.both("own").await, [None, Some("kept".to_owned())]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn bidirectional_mirrors_converge_despite_interruptions() {
    let pair = Pair::new().await;
    let mut mirrors = [pair.mirror(0).await, pair.mirror(1).await];
    for round in 0..6_usize {
        // In some iterations one of the mirrors is stopped, or both are.
        for (index, mirror) in mirrors.iter_mut().enumerate() {
            if round >> index & 1 == 1 {
                mirror.abort();
            } else if mirror.is_finished() {
                *mirror = pair.mirror(index).await;
            }
        }
        for step in 0..KEYS {
            for (index, client) in pair.clients.iter().enumerate() {
                let key = format!("k{}", (step * 7 + index as u64 * 3) % KEYS);
                match (step as usize + index + round) % 4 {
                    0 => drop(client.delete(&key).await.unwrap()),
                    _ => drop(client.put(&key, format!("{round} {step} {index}")).await.unwrap()),
                }
            }
        }
    }
    for mirror in &mirrors {
        mirror.abort();
    }
    let _mirrors = [pair.mirror(0).await, pair.mirror(1).await];
    for key in (0..KEYS).map(|key| format!("k{key}")) {
        let agree = async || {
            let [one, other] = pair.both(&key).await;
            (one == other).then_some(())
        };
        eventually(&format!("both have the same {key}"), agree).await;
    }
    // Both mirrors still work, and writes do not loop between the clusters.
    pair.clients[0].put("last", "1").await.unwrap();
    pair.agree("last", Some("1")).await;
    pair.clients[1].put("last", "2").await.unwrap();
    pair.agree("last", Some("2")).await;
    pair.clients[0].delete("last").await.unwrap();
    pair.agree("last", None).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn flush_of_the_standby_stops_the_mirror_until_it_is_refilled() {
    let pair = Pair::new().await;
    let [from, to] = &pair.clients;
    let start = async || Mirror::new(from.clone(), to.clone(), "").await;
    from.put("key", "1").await.unwrap();
    let mirror = start().await.unwrap();
    let running = tokio::spawn(async move { mirror.run().await });
    pair.agree("key", Some("1")).await;

    pair.redis(1).await.call("flushdb").await;
    eventually("the mirror stops", async || running.is_finished().then_some(())).await;
    for error in [running.await.unwrap().unwrap_err(), start().await.unwrap_err()] {
        assert!(matches!(error, ClusterMirrorError::DestinationFlushed { is_two_way: false }), "{error}");
    }

    pair.clusters[1].client(0).send("DELETE", "/v1/namespaces/default.mirror", &[], "").await.json(200);
    let _mirror = pair.mirror(0).await;
    pair.agree("key", Some("1")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_for_a_replaced_namespace_are_refused() {
    let cluster = Cluster::single().await;
    let client = cluster.client(0);

    // A numbered database keeps its number, and a named namespace gets a new one.
    for name in ["5", "sessions"] {
        let (settings, path) = (format!("/v1/namespaces/{name}"), format!("/v1/mirror/{name}"));
        client.put(&settings, "{}").await.json(200);
        let view = client.get(&path).await.json(200);
        let id = [("quorate-namespace-id", view["namespace_id"].as_str().unwrap())];
        client.put(&settings, r#"{"keys_max":1000}"#).await.json(200);
        client.send("GET", &path, &id, "").await.json(200);

        client.send("DELETE", &settings, &[], "").await.json(200);
        client.put(&settings, "{}").await.json(200);
        let states = format!("{path}/states");
        for (method, path, body) in
            [("GET", &path, ""), ("POST", &path, ""), ("POST", &states, r#"{"keys":[]}"#)]
        {
            let problem = client.send(method, path, &id, body).await.problem(404, "unknown-namespace");
            assert!(problem["detail"].as_str().unwrap().contains("created again"), "{problem}");
        }
    }
}

/// Appends 60 elements, about 600 KB, to a list, which then needs several chunks.
async fn grow_list(redis: &mut Redis, key: &str) -> String {
    redis.call(&format!("RPUSH {key}{}", format!(" {}", "x".repeat(10_000)).repeat(60))).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn large_values_and_unusual_keys_are_mirrored_in_both_directions() {
    let pair = Pair::new().await;
    let [from, to] = &pair.clients;
    let mut source = pair.redis(0).await;
    for _ in 0..3 {
        grow_list(&mut source, "list").await;
    }
    assert_eq!(source.call(&format!("HSETEX hash EX 5000 FIELDS 1 f {}", "x".repeat(300_000))).await, ":1");
    let longest = "k".repeat(65_536);
    from.put("", "empty").await.unwrap();
    from.put(&longest, "longest").await.unwrap();
    let _mirrors = [pair.mirror(0).await, pair.mirror(1).await];
    let has_length = async |expected: &str| {
        let length = pair.redis(1).await.call("LLEN list").await;
        assert!([":0", ":180", ":240"].contains(&length.as_str()), "a partial list is visible: {length}");
        (length == expected).then_some(())
    };
    eventually("the initial copy of the list", async || has_length(":180").await).await;
    assert_eq!(grow_list(&mut source, "list").await, ":240");
    eventually("the longer list", async || has_length(":240").await).await;
    let field_ttl = async || {
        let reply = pair.redis(1).await.call("HTTL hash FIELDS 1 f").await;
        reply.strip_prefix("[:")?.strip_suffix(']')?.parse::<u64>().ok()
    };
    let seconds = eventually("the large hash", field_ttl).await;
    assert!((4_800..=5_001).contains(&seconds), "{seconds}");
    pair.agree("", Some("empty")).await;
    pair.agree(&longest, Some("longest")).await;
    let text = "y".repeat(300_000);
    to.put("text", text.as_str()).await.unwrap();
    let entry = eventually("a large string", async || from.get("text").await.unwrap()).await;
    assert!(entry.value.text() == Some(text.as_str()));
    from.delete("list").await.unwrap();
    eventually("the deletion", async || has_length(":0").await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_key_is_reported_and_does_not_stop_the_others() {
    let small = Cluster::single_with(|config| config.memory_max = 1 << 20).await;
    // The list may arrive before the quotas are enforced, and must not keep the node full.
    small.client(0).put("/v1/namespaces/default", r#"{"eviction":"allkeys-s3-fifo"}"#).await.json(200);
    let pair = Pair::of([Cluster::single().await, small]);
    let [from, to] = &pair.clients;
    let mut source = pair.redis(0).await;
    for _ in 0..3 {
        grow_list(&mut source, "list").await;
    }
    let mirror = Arc::new(Mirror::new(from.clone(), to.clone(), "").await.unwrap());
    let running = mirror.clone();
    let task = tokio::spawn(async move { running.run().await.unwrap() });
    let reason = eventually("the key is reported", async || {
        // A node that has just started does not enforce its quotas yet, so keep changing the key.
        pair.redis(0).await.call("RPUSH list x").await;
        mirror.stats().failed_keys().remove(&b"list"[..])
    })
    .await;
    assert!(reason.contains("--memory-max"), "{reason}");
    from.put("other", "1").await.unwrap();
    pair.agree("other", Some("1")).await;
    assert!(!task.is_finished());
}

#[tokio::test(flavor = "multi_thread")]
async fn partial_merge_does_not_report_not_applied() {
    let cluster = Cluster::single_with(|config| config.memory_max = 1 << 20).await;
    cluster.client(0).put("/v1/namespaces/default", r#"{"eviction":"allkeys-s3-fifo"}"#).await.json(200);

    // A rank decides which of two conflicting writes wins. The keys are new, so any rank will do.
    let rank = StateRank { time_ms: GroupTime::from_ms(1), cluster: Bytes::from("other"), version: 1 };
    let state = |key: &'static str, bytes: usize| {
        let entry = Entry {
            value: vec![b'x'; bytes].into(),
            len: bytes as u64,
            content: Content::Octets,
            version: 1,
            expiry_time: None,
            created_ms: GroupTime::from_ms(1),
            modified_ms: GroupTime::from_ms(1),
        };
        (Bytes::from(key), MirroredState::Entry(rank.clone(), entry, GroupTime::from_ms(1)))
    };
    let mirror = cluster.servers[0].node.mirror();
    let deadline = tokio::time::Instant::now() + Duration::from_secs(30);
    let too_large = state("large", 2 << 20);

    let error = mirror
        .merge("default", &rank.cluster, vec![too_large.clone()], RequestContext::internal(deadline))
        .await
        .unwrap_err();
    assert_eq!(error.outcome, Some(Outcome::NotApplied), "{error}");

    let states = vec![state("small", 1), too_large];
    let error =
        mirror.merge("default", &rank.cluster, states, RequestContext::internal(deadline)).await.unwrap_err();
    cluster.client(0).get("/v1/kv/default/small").await.json(200);
    assert_eq!(error.outcome, Some(Outcome::Unknown), "{error}");
}

/// A tombstone is a mirror's record that a key was deleted. Those of the namespace `NAME` are stored in
/// `NAME.mirror`, which shares the quota of `NAME`.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: over a second of CPU time"]
async fn tombstones_count_towards_the_quota_of_their_namespace() {
    const QUOTA_BYTES: usize = 1 << 20;
    const KEY_BYTES: usize = 10_000;
    let cluster = Cluster::single().await;
    let node = &cluster.servers[0].node;

    // Sends the deletions of ten keys, which are numbered from `first` and padded to `KEY_BYTES`.
    let merge = async |namespace: &str, first: usize, cluster_id: &'static [u8]| {
        let rank =
            StateRank { time_ms: GroupTime::from_ms(1), cluster: Bytes::from_static(cluster_id), version: 1 };
        let deletion =
            |number| (format!("{number:KEY_BYTES$}").into(), MirroredState::Deleted(rank.clone(), 1));
        let encoded = quorate_node::encode_states(&(first..first + 10).map(deletion).collect::<Vec<_>>());
        let deadline = tokio::time::Instant::now() + Duration::from_secs(30);
        node.mirror()
            .merge(
                namespace,
                &rank.cluster,
                decode_states(encoded.into())?,
                RequestContext::internal(deadline),
            )
            .await
    };

    // Each namespace is named after its eviction policy. A tombstone contains the id of the source cluster,
    // so the length of that id must be limited too.
    for eviction in ["none", "allkeys-s3-fifo"] {
        let settings = format!(r#"{{"memory_max_bytes":{QUOTA_BYTES},"eviction":"{eviction}"}}"#);
        cluster.client(0).put(&format!("/v1/namespaces/{eviction}"), &settings).await.json(200);
        let too_long = merge(eviction, 0, &[b'x'; 65]).await.unwrap_err();
        assert!(too_long.detail.contains("at most 64 bytes"), "{too_long}");
    }

    // The quotas of a new namespace take effect after a moment, so deletions are sent until they do.
    let sent = Cell::new(0);
    let refusal = eventually("the tombstones are refused", async || {
        merge("none", sent.replace(sent.get() + 10), b"other").await.err()
    })
    .await;
    assert!(refusal.detail.contains("quota"), "{refusal}");

    for first in (0..2 * QUOTA_BYTES / KEY_BYTES).step_by(10) {
        merge("allkeys-s3-fifo", first, b"other").await.unwrap();
    }
    // Eviction follows the write that exceeds the quota, so nothing more is written during this wait.
    eventually("the tombstones are evicted", async || {
        let stamps = cluster.client(0).get("/v1/namespaces/allkeys-s3-fifo.mirror").await.json(200);
        (stamps["keys"].as_u64().unwrap() as usize * KEY_BYTES <= QUOTA_BYTES).then_some(())
    })
    .await;
}

/// A destination without conflict resolution, which keeps the length of each value.
#[derive(Clone)]
struct ExactCopy {
    lengths: Arc<Mutex<BTreeMap<Bytes, u64>>>,
    /// Gets a permit when a large value has been read from the source.
    large_read: Arc<Semaphore>,
    /// Large values are written only after this is closed.
    large_delay: Arc<Semaphore>,
}

impl ExactCopy {
    fn new() -> Self {
        let [large_read, large_delay] = [0, 0].map(|permits| Arc::new(Semaphore::new(permits)));
        Self { lengths: Arc::default(), large_read, large_delay }
    }

    fn set(&self, key: Bytes, length: Option<u64>) {
        let mut lengths = self.lengths.lock().unwrap();
        match length {
            Some(length) => lengths.insert(key, length),
            None => lengths.remove(&key),
        };
    }

    fn length(&self, key: &str) -> Option<u64> {
        self.lengths.lock().unwrap().get(key.as_bytes()).copied()
    }
}

impl MirrorDestination for ExactCopy {
    type Error = ClientError;

    const RESOLVES_CONFLICTS: bool = false;

    async fn keys(&self, _: &str, _: Option<&str>) -> Result<KeysPage, ClientError> {
        Ok(KeysPage { keys: self.lengths.lock().unwrap().keys().cloned().collect(), cursor: None })
    }

    async fn merge(&self, states: &KeyStates) -> Result<MergedStates, ClientError> {
        for key in &states.keys {
            self.set(key.clone(), None);
        }
        for (key, state) in decode_states(states.encoded.clone()).unwrap() {
            self.set(key, if let MirroredState::Entry(_, entry, _) = state { Some(entry.len) } else { None });
        }
        Ok(MergedStates::default())
    }

    async fn merge_parts(&self, mut parts: StateParts) -> Result<MergedStates, ClientError> {
        let mut assembler = PartAssembler::default();
        while let Some(part) = parts.next_part().await? {
            assembler.push(part).unwrap();
        }
        self.large_read.add_permits(1);
        self.large_delay.acquire().await.unwrap_err();
        self.set(parts.key, assembler.finish().unwrap().map(|(entry, _)| entry.len));
        Ok(MergedStates::default())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_transfer_does_not_overwrite_a_newer_state_in_an_exact_copy() {
    let cluster = Cluster::single().await;
    let from = Client::connect([cluster.servers[0].http.to_string()]).unwrap();
    let copy = ExactCopy::new();
    copy.set("outdated".into(), Some(1));
    from.put("key", "x".repeat(300_000).as_str()).await.unwrap();
    let mirror = Mirror::with_destination(from.clone(), copy.clone(), "");
    let stats = mirror.stats().clone();
    tokio::spawn(async move { mirror.run().await.unwrap() });

    // The mirror has now read the large value, and cannot write it until `large_delay` is closed.
    copy.large_read.acquire().await.unwrap().forget();
    from.put("key", "new").await.unwrap();

    // The hash tag puts this key into the group of `key`, so its change follows the one above.
    from.put("{key}later", "1").await.unwrap();
    let written_ns = clock::boot_ns();
    eventually("other keys pass the transfer", async || copy.length("{key}later")).await;
    assert!(!stats.has_mirrored_until(written_ns));
    copy.large_delay.close();
    eventually("the mirror has caught up", async || stats.has_mirrored_until(written_ns).then_some(())).await;
    assert_eq!((copy.length("key"), copy.length("outdated")), (Some(3), None));
}

#[tokio::test(flavor = "multi_thread")]
async fn mirror_refuses_the_redis_port_of_a_node() {
    let cluster = Cluster::single().await;
    let from = cluster.servers[0].http.to_string();
    let to = format!("redis://{}", cluster.servers[0].resp);
    let output = crate::backup::run(&cluster, &["mirror", "--from", &from, "--to", &to, "--replace"], b"");
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(printed.contains("is a Quorate node"), "{printed}");
}
