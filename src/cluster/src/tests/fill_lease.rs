//! Only one of many readers fetches a missing key, and late fills are rejected.
//!
//! That reader has the key's *fill lease*. It fetches the value from the *origin*, the database behind the
//! cache, and stores it with a *fill*. Any other write to the key revokes the lease.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::Duration;

use futures_util::future::join_all;
use quorate_config::read_consistency::Consistency;
use quorate_node::{FillLease, FillOptions, Read, RequestContext};
use quorate_state::command::{Command, Condition, Content, Delete, Expiry, Invalidation, Reply, Set, Tags};
use quorate_state::map::ValuePart;
use tokio::time::{Instant, sleep};

use super::fakes::{key, within};
use super::harness::{LONG, TestCluster};
use super::watch::rotate_slots_and_leaders;
use crate::ClusterNode;

/// A slow origin.
#[derive(Default)]
struct Origin {
    value: AtomicU64,
    fetches: AtomicUsize,
}

impl Origin {
    async fn fetch(&self, takes_ms: u64) -> u64 {
        self.fetches.fetch_add(1, SeqCst);
        let value = self.value.load(SeqCst);
        sleep(Duration::from_millis(takes_ms)).await;
        value
    }
}

fn read(name: &str) -> Read {
    let consistency = Consistency::Linearizable;
    let part = ValuePart::Full;
    Read { key: key(name), consistency, max_staleness: None, part }
}

fn value(name: &str, value: u64, tags: &[&str]) -> Set {
    let key = key(name);
    let value = value.to_string().into();
    let expiry = Expiry::Never;
    let content = Content::Octets.tagged(Tags::of(tags).unwrap());
    Set { key, value, content, expiry, condition: Condition::None }
}

/// Reads a key through the cache. Returns `None` if the read fails.
async fn get(node: &ClusterNode, name: &str, origin: &Origin, takes_ms: u64) -> Option<u64> {
    // A reader whose fill fails keeps the lease until it expires, so the others must wait longer than that.
    let options =
        FillOptions { lease_ttl: LONG / 4, wait_until: Instant::now() + LONG, refresh: Duration::ZERO };
    let (found, lease) = node
        .fill_leases()
        .read_or_fill(read(name), options, RequestContext::internal(within(LONG)))
        .await
        .ok()?;
    if let Some(entry) = found.entry {
        return std::str::from_utf8(&entry.value).unwrap().parse().ok();
    }
    let fetched = origin.fetch(takes_ms).await;
    let FillLease::Granted(token) = lease else { panic!("timed out waiting for the fill lease: {lease:?}") };
    let _ = node
        .fill_leases()
        .write_filled(value(name, fetched, &["red"]), token, RequestContext::internal(within(LONG)))
        .await;
    Some(fetched)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn concurrent_misses_fetch_from_the_origin_once() {
    let cluster = TestCluster::start().await;
    let origin = Origin::default();
    origin.value.store(7, SeqCst);
    let readers = (0..300).map(|reader| get(cluster.at(reader % 3 + 1), "k", &origin, 50));
    assert!(join_all(readers).await.into_iter().all(|value| value == Some(7)));
    assert_eq!(origin.fetches.load(SeqCst), 1);
    // With many keys at once, each key is fetched once.
    let names: Vec<String> = (0..100).map(|number| format!("k:{number}")).collect();
    let readers = names.iter().flat_map(|name| (1..=3).map(|node| get(cluster.at(node), name, &origin, 20)));
    assert!(join_all(readers).await.into_iter().all(|value| value == Some(7)));
    assert_eq!(origin.fetches.load(SeqCst), 101);
}

/// A reader that abandons its fill lease blocks the others only until the lease expires.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn abandoned_fill_lease_expires() {
    let cluster = TestCluster::start().await;
    let origin = Origin::default();
    let started = Instant::now();
    let took = Duration::from_millis(300);
    let refresh = Duration::ZERO;
    let options = FillOptions { lease_ttl: took, wait_until: started, refresh };
    let (_, lease) = cluster
        .at(1)
        .fill_leases()
        .read_or_fill(read("k"), options, RequestContext::internal(within(LONG)))
        .await
        .unwrap();
    let FillLease::Granted(token) = lease else { panic!("{lease:?}") };
    let (_, other) = cluster
        .at(2)
        .fill_leases()
        .read_or_fill(read("k"), options, RequestContext::internal(within(LONG)))
        .await
        .unwrap();
    assert!(other == FillLease::Busy || started.elapsed() > took);
    assert_eq!(get(cluster.at(2), "k", &origin, 0).await, Some(0));
    let late = cluster
        .at(1)
        .fill_leases()
        .write_filled(value("k", 9, &[]), token, RequestContext::internal(within(LONG)))
        .await;
    assert!(late.is_err(), "{late:?}");
    assert_eq!(get(cluster.at(1), "k", &origin, 0).await, Some(0));
}

/// One reader refreshes a value that is about to expire. A key known to be absent is not fetched.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn refresh_ahead_and_negative_caching() {
    let cluster = TestCluster::start().await;

    // A reader gets the lease for an existing key if less than `refresh` of its TTL remains.
    let read_or_fill = async |node, refresh| {
        let options = FillOptions { lease_ttl: LONG, wait_until: Instant::now(), refresh };
        cluster
            .at(node)
            .fill_leases()
            .read_or_fill(read("k"), options, RequestContext::internal(within(LONG)))
            .await
            .unwrap()
    };
    let Set { key, content, .. } = value("k", 1, &[]);
    let expiry = Expiry::AfterMs(LONG.as_millis() as u64);
    let set = Set { key: key.clone(), value: "1".into(), content, expiry, condition: Condition::None };
    cluster.at(1).write(Command::Set(set), RequestContext::internal(within(LONG))).await.unwrap();
    assert_eq!(read_or_fill(1, Duration::ZERO).await.1, FillLease::NotNeeded);
    assert_eq!(read_or_fill(1, Duration::from_millis(1)).await.1, FillLease::NotNeeded);
    let (found, lease) = read_or_fill(2, LONG).await;
    let FillLease::Granted(token) = lease else { panic!("{lease:?}") };
    let (still, other) = read_or_fill(3, LONG).await;
    assert!(found.entry.is_some() && still.entry.is_some() && other == FillLease::Busy);
    // The origin no longer has the key.
    let ttl_ms = LONG.as_millis() as u64;
    cluster
        .at(2)
        .fill_leases()
        .write_absent(&key, ttl_ms, Tags::default(), Some(token), RequestContext::internal(within(LONG)))
        .await
        .unwrap();
    let (found, lease) = read_or_fill(1, LONG).await;
    assert!(found.entry.is_none() && lease == FillLease::NotNeeded, "{lease:?}");
    assert!(
        cluster
            .at(1)
            .fill_leases()
            .write_absent(&key, ttl_ms, Tags::default(), Some(token), RequestContext::internal(within(LONG)))
            .await
            .is_err()
    );
    cluster
        .at(1)
        .write(
            Command::Delete(Delete { key, condition: Condition::None }),
            RequestContext::internal(within(LONG)),
        )
        .await
        .unwrap();
    assert!(matches!(read_or_fill(1, LONG).await.1, FillLease::Granted(_)));
}

/// How the key is taken out of the cache after a change of its origin.
#[derive(Clone, Copy)]
enum Removal {
    Deleted,
    /// By its tag.
    Tagged,
    /// By its prefix.
    Prefixed,
}

impl Removal {
    async fn apply(self, node: &ClusterNode) -> bool {
        let invalidation = match self {
            Self::Deleted => {
                let delete = Command::Delete(Delete { key: key("k"), condition: Condition::None });
                let done = node.write(delete, RequestContext::internal(within(LONG))).await;
                return done.is_ok_and(|done| matches!(done.reply, Reply::Deleted { .. }));
            }
            Self::Tagged => Invalidation::Tag(0, "red".into()),
            Self::Prefixed => Invalidation::Prefix(0, "".into()),
        };
        node.invalidate(vec![invalidation], RequestContext::internal(within(LONG))).await.is_ok()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: over a second of CPU time"]
async fn no_stale_fill_after_a_delete() {
    check_no_stale_fill(Removal::Deleted).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "load: keeps every core busy"]
async fn no_stale_fill_after_a_tag_invalidation() {
    check_no_stale_fill(Removal::Tagged).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "load: keeps every core busy"]
async fn no_stale_fill_after_a_prefix_invalidation() {
    check_no_stale_fill(Removal::Prefixed).await;
}

/// The origin changes constantly, and the key is removed after each change, whether cached or not. No later
/// read may return an older value.
async fn check_no_stale_fill(gone: Removal) {
    // Each of these tests keeps a core busy in a debug build, and a starved migration is aborted.
    static ONE_AT_A_TIME: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let _running = ONE_AT_A_TIME.lock().await;
    let cluster = Arc::new(TestCluster::start().await);
    let origin = Arc::new(Origin::default());

    // The highest value of the origin after which a removal was acknowledged. No later read may return
    // less.
    let floor = Arc::new(AtomicU64::new(0));
    let is_done = Arc::new(AtomicBool::new(false));
    let hits = Arc::new(AtomicUsize::new(0));
    let reader = |id: u64| {
        let cluster = cluster.clone();
        let origin = origin.clone();
        let floor = floor.clone();
        let is_done = is_done.clone();
        let hits = hits.clone();
        tokio::spawn(async move {
            while !is_done.load(SeqCst) {
                let least = floor.load(SeqCst);
                let fetches = origin.fetches.load(SeqCst);
                let value = get(cluster.at(id % 3 + 1), "k", &origin, id).await;
                assert!(value.is_none_or(|value| value >= least), "{value:?} came after {least} was set");
                hits.fetch_add(usize::from(fetches == origin.fetches.load(SeqCst)), SeqCst);
                // Readers that never pause would leave no CPU time for the migration.
                sleep(Duration::from_millis(10 + id)).await;
            }
        })
    };
    let readers: Vec<_> = (0..8).map(reader).collect();
    let changes = async {
        loop {
            let value = origin.value.fetch_add(1, SeqCst) + 1;
            if gone.apply(cluster.at(value % 3 + 1)).await {
                floor.store(value, SeqCst);
            }
            // Occasionally wait for a cache hit before the next change.
            let before = hits.load(SeqCst);
            while value % 8 == 0 && hits.load(SeqCst) == before {
                sleep(Duration::from_millis(1)).await;
            }
            sleep(Duration::from_millis(value % 16)).await;
        }
    };
    tokio::select! {
        () = rotate_slots_and_leaders(&cluster) => {}
        () = changes => {}
    }
    is_done.store(true, SeqCst);
    for reader in readers {
        reader.await.unwrap();
    }
    assert!(floor.load(SeqCst) > 0);
}
