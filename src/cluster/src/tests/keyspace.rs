//! Scans, counts and flushes across all groups, from any node.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_api::error::{ErrorKind, Result};
use quorate_config::read_consistency::Consistency;
use quorate_node::{KeyCount, RequestContext, Scan, ScanPage, Scope};
use quorate_primitives::key::{DEFAULT_NAMESPACE, Key};
use quorate_primitives::slot::slot_of;
use quorate_state::command::{Command, Expiry, Set};
use quorate_state::map::Position;

use super::fakes::{SingleNode, key, within};
use super::harness;
use super::harness::{TestCluster, delete, until};
use crate::ClusterNode;

const TIMEOUT: Duration = Duration::from_secs(10);

fn scan(scope: Scope, cursor: u64, limit: usize) -> Scan {
    let namespace = DEFAULT_NAMESPACE;
    let consistency = Consistency::Linearizable;
    Scan { namespace, scope, cursor, limit, values: false, consistency }
}

/// Returns every page of a scan.
async fn pages(node: &ClusterNode, scope: Scope, limit: usize, prefix: &[u8]) -> Vec<ScanPage> {
    let mut pages = Vec::new();
    let mut cursor = 0;
    loop {
        let page = node
            .scan_prefix(scan(scope, cursor, limit), prefix, RequestContext::internal(within(TIMEOUT)))
            .await
            .unwrap();
        cursor = page.next;
        pages.push(page);
        if cursor == 0 {
            return pages;
        }
    }
}

/// How many keys there are.
async fn counted(node: &ClusterNode, scope: Scope) -> Result<u64> {
    let counts = node.count(scope, RequestContext::internal(within(TIMEOUT))).await?;
    Ok(counts.get(&DEFAULT_NAMESPACE).map_or(0, |counts| counts.keys))
}

async fn names(node: &ClusterNode, scope: Scope, prefix: &[u8]) -> Vec<Key> {
    pages(node, scope, 7, prefix).await.into_iter().flat_map(|page| page.found).map(|(key, _)| key).collect()
}

/// Writes keys and returns them in order of position.
async fn fill(node: &ClusterNode, count: usize) -> Vec<Key> {
    let names: Vec<String> = (0..count).map(|n| format!("key:{n}")).collect();
    for name in &names {
        harness::write(node, harness::set(name, "v")).await.unwrap();
    }
    let mut keys: Vec<Key> = names.iter().map(|name| key(name)).collect();
    keys.sort_by_key(Position::of);
    keys
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scan_covers_all_groups_in_order_from_any_cursor() {
    let single = SingleNode::start().await;
    let node = &single.node;
    assert_eq!(names(node, Scope::All, b"").await, Vec::<Key>::new());
    assert_eq!(
        node.random_key(DEFAULT_NAMESPACE, Scope::All, RequestContext::internal(within(TIMEOUT))).await,
        Ok(None)
    );
    let keys = fill(node, 60).await;
    for limit in [1, 7, 100] {
        let pages = pages(node, Scope::All, limit, b"").await;
        assert!(
            pages.iter().all(|page| page.found.len() <= limit && page.times_ms.len() == page.found.len())
        );
        let found = pages.into_iter().flat_map(|page| page.found).map(|(key, _)| key);
        assert_eq!(found.collect::<Vec<_>>(), keys, "limit {limit}");
    }
    let middle = Position::of(&keys[30]).to_number();
    let rest =
        node.scan(scan(Scope::All, middle, 100), RequestContext::internal(within(TIMEOUT))).await.unwrap();
    assert_eq!(rest.found.into_iter().map(|(key, _)| key).collect::<Vec<_>>(), keys[30..]);
    let nonsense = node
        .scan(scan(Scope::All, u64::MAX, 10), RequestContext::internal(within(TIMEOUT)))
        .await
        .unwrap_err();
    assert_eq!((nonsense.kind, nonsense.outcome), (ErrorKind::BadRequest, None));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slots_prefixes_values_and_counts() {
    let single = SingleNode::start().await;
    let node = &single.node;
    for name in ["{a}1", "{a}2", "b1", "b2", "b3"] {
        harness::write(node, harness::set(name, name.to_owned())).await.unwrap();
    }
    let slot = Scope::Slot(slot_of(b"a"));
    assert_eq!(names(node, slot, b"").await.len(), 2);
    assert_eq!(names(node, Scope::All, b"{a}").await.len(), 2);
    assert_eq!(names(node, Scope::All, b"b").await.len(), 3);
    assert_eq!(names(node, Scope::All, b"c").await.len(), 0);
    let count = async |scope| counted(node, scope).await;
    assert_eq!((count(Scope::All).await, count(slot).await), (Ok(5), Ok(2)));
    let with_values = Scan { values: true, ..scan(Scope::All, 0, 10) };
    let page = node.scan(with_values, RequestContext::internal(within(TIMEOUT))).await.unwrap();
    assert!(
        page.found.iter().all(|(key, entry)| entry.as_ref().unwrap().value == key.user_key()),
        "{page:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_key_reaches_every_key_in_one_slot() {
    let single = SingleNode::start().await;
    let node = &single.node;
    let tagged: BTreeSet<Key> = (0..5).map(|n| key(&format!("{{t}}{n}"))).collect();
    for name in &tagged {
        let name = String::from_utf8(name.user_key().to_vec()).unwrap();
        harness::write(node, harness::set(&name, "v")).await.unwrap();
    }
    let mut sampled = BTreeSet::new();
    let deadline = within(TIMEOUT);
    while sampled.len() < tagged.len() {
        assert!(tokio::time::Instant::now() < deadline, "only {sampled:?} were sampled");
        sampled.extend(
            node.random_key(DEFAULT_NAMESPACE, Scope::All, RequestContext::internal(deadline)).await.unwrap(),
        );
    }
    assert_eq!(sampled, tagged);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn count_reports_expiring_keys_and_average_ttl() {
    let single = SingleNode::start().await;
    let node = &single.node;
    fill(node, 10).await;
    let ttls_ms = [100_000, 200_000, 300_000];
    for (number, ttl_ms) in ttls_ms.into_iter().enumerate() {
        let Command::Set(set) = harness::set(&format!("key:{number}"), "v") else { panic!("it sets") };
        harness::write(node, Command::Set(Set { expiry: Expiry::AfterMs(ttl_ms), ..set })).await.unwrap();
    }
    let counts = node.count(Scope::All, RequestContext::internal(within(TIMEOUT))).await.unwrap();
    let KeyCount { keys, expiring, ttl_ms, .. } = counts[&DEFAULT_NAMESPACE];
    assert_eq!((keys, expiring), (10, 3));
    let passed_ms = TIMEOUT.as_millis() as u64;
    assert!((200_000 - passed_ms..=200_000).contains(&ttl_ms), "{ttl_ms}");
}

/// `LedHere` scans partition the keys by leader, and an `All` scan on any node returns every key.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn led_here_scope_partitions_keys_by_leader() {
    let cluster = TestCluster::start().await;
    until("each node leads a group", || {
        (1..=3).all(|node| (1..=3).any(|g| cluster.at(node).storage().leads(g)))
    })
    .await;
    let keys = fill(cluster.at(1), 60).await;
    let mut seen = Vec::new();
    for node in 1..=3 {
        let node = cluster.at(node);
        assert_eq!(names(node, Scope::All, b"").await, keys);
        let own = names(node, Scope::LedHere, b"").await;
        assert!(
            own.iter().all(|key| node.storage().leads(node.group_of(key).unwrap())),
            "a key led elsewhere: {own:?}"
        );
        assert_eq!(counted(node, Scope::LedHere).await, Ok(own.len() as u64));
        seen.extend(own);
    }
    seen.sort_by_key(Position::of);
    assert_eq!(seen, keys, "leaders did not change meanwhile");
}

/// Any node shows at once what was acknowledged through another one.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn scan_on_any_node_sees_acknowledged_writes() {
    let cluster = TestCluster::start().await;
    for round in 0..20 {
        let name = format!("key:{round}");
        let writer = cluster.at(round % 3 + 1);
        let reader = cluster.at((round + 1) % 3 + 1);
        harness::write(writer, harness::set(&name, "v")).await.unwrap();
        let count = counted(reader, Scope::All).await;
        let found = names(reader, Scope::All, b"").await;
        assert_eq!((count, found), (Ok(1), vec![key(&name)]));
        harness::write(writer, delete(&name)).await.unwrap();
        assert_eq!(names(reader, Scope::All, b"").await, Vec::<Key>::new());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_flush_drops_the_keys_of_its_scope() {
    let cluster = TestCluster::start().await;
    until("each node leads a group", || {
        (1..=3).all(|node| (1..=3).any(|g| cluster.at(node).storage().leads(g)))
    })
    .await;
    let keys = fill(cluster.at(1), 40).await;
    let node = cluster.at(2);
    node.flush(Some(DEFAULT_NAMESPACE), Scope::LedHere, RequestContext::internal(within(TIMEOUT)))
        .await
        .unwrap();
    let left: Vec<Key> =
        keys.into_iter().filter(|key| !node.storage().leads(node.group_of(key).unwrap())).collect();
    assert_eq!(names(cluster.at(3), Scope::All, b"").await, left);
    let slot = left[0].slot();
    node.flush(Some(DEFAULT_NAMESPACE), Scope::Slot(slot), RequestContext::internal(within(TIMEOUT)))
        .await
        .unwrap();
    let left: Vec<Key> = left.into_iter().filter(|key| key.slot() != slot).collect();
    assert_eq!(names(cluster.at(3), Scope::All, b"").await, left);
    node.flush(Some(DEFAULT_NAMESPACE), Scope::All, RequestContext::internal(within(TIMEOUT))).await.unwrap();
    assert_eq!(counted(cluster.at(1), Scope::All).await, Ok(0));
    assert!(cluster.at(1).status().ready().ready, "a flush must not delete the cluster metadata");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn the_topology_names_a_leader_for_every_slot() {
    let cluster = TestCluster::start().await;
    for node in (1..=3).map(|node| cluster.at(node)) {
        let all_led = || node.status().topology().unwrap().slots.iter().all(|range| range.leader.is_some());
        until("every group has a leader", all_led).await;
        let topology = node.status().topology().unwrap();
        assert_eq!((topology.me, topology.nodes.len()), (node.id(), 3));
        let mut next = 0;
        for range in &topology.slots {
            assert_eq!(u32::from(range.from), next, "slots are in order and none is missing");
            next = u32::from(range.to) + 1;
            let mut voters = range.replicas.clone();
            voters.extend(range.leader);
            voters.sort_unstable();
            assert_eq!(voters, [1, 2, 3]);
        }
        assert_eq!(next, 16_384);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn leaders_of_remote_groups_are_discovered() {
    let cluster = TestCluster::with(|config| config.replication_factor = 1).await;
    for node in (1..=3).map(|node| cluster.at(node)) {
        let all = node.status().topology().unwrap().slots;
        assert!(
            all.iter().any(|range| node.control.storage.replicas.get(range.group).is_none()),
            "it does not hold all"
        );
        let all_led = || node.status().topology().unwrap().slots.iter().all(|range| range.leader.is_some());
        until("every group has a leader", all_led).await;
        for range in node.status().topology().unwrap().slots {
            assert!(
                cluster.at(range.leader.unwrap()).storage().leads(range.group),
                "the reported leader does not lead"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn stale_cached_leader_is_corrected_without_requests() {
    let cluster = TestCluster::with(|config| config.replication_factor = 1).await;
    let node = cluster.at(1);
    let groups = node.control.requests.router.metadata().unwrap().groups.clone();
    let (&group, voters) = groups.iter().find(|(_, voters)| !voters.contains(&1)).unwrap();
    let wrong = (2..=3).find(|node| !voters.contains(node)).unwrap();
    node.control.requests.router.cache_leader(group, Some(wrong));
    let named =
        || node.status().topology().unwrap().slots.iter().find(|range| range.group == group).unwrap().leader;
    until("the real leader is reported", || named().is_some_and(|leader| voters.contains(&leader))).await;
}
