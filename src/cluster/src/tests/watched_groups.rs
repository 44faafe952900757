//! A watch follows the groups that own its keys: no others, and no fewer.

use std::time::Duration;

use quorate_group::Batch;
use quorate_group::limits::CHANGES_PAGE_MAX;
use quorate_node::{RequestContext, WatchCursor, WatchEvent, WatchSpec, Watcher};
use quorate_primitives::GroupId;
use quorate_primitives::time::GroupTime;
use quorate_state::command::{Command, Prepare, Reply, Txn, TxnId};
use tokio::time::{Instant, timeout};

use super::fakes::{SingleNode, key, within};
use super::harness::{LONG, TestCluster, set};
use super::quorum_loss::name_in;
use super::watch::await_done;
use crate::ClusterNode;

async fn watch(node: &ClusterNode, name: Option<&str>, cursor: Option<WatchCursor>) -> Watcher {
    let progress_every = Duration::from_millis(100);
    let spec = WatchSpec {
        namespace: Some(0),
        prefix: Vec::new(),
        key: name.map(key),
        values: false,
        progress_every,
    };
    let mut watcher = node.watches().watch(spec, cursor);
    timeout(LONG, watcher.begin()).await.expect("the watch starts");
    watcher
}

/// Writes a key `count` times, and returns its versions.
async fn put(node: &ClusterNode, name: &str, count: usize) -> Vec<u64> {
    let results =
        node.write_many(&vec![set(name, "value"); count], RequestContext::internal(within(LONG))).await;
    let version =
        |reply| if let Reply::Written(written) = reply { written.version } else { panic!("{reply:?}") };
    results.into_iter().map(|result| version(result.unwrap().reply)).collect()
}

/// Returns the versions of the changes until the watch reports progress up to the time of the call.
async fn drain(watcher: &mut Watcher) -> Vec<u64> {
    let now = Instant::now();
    let mut versions = Vec::new();
    loop {
        assert!(now.elapsed() < LONG, "the watch makes no progress");
        match timeout(LONG, watcher.next()).await.unwrap() {
            WatchEvent::Changed(delivered) => versions.push(delivered.change().version),
            WatchEvent::Progress(at) if at >= now => return versions,
            WatchEvent::Progress(_) => {}
            WatchEvent::Reset => panic!("the watch is reset after {versions:?}"),
        }
    }
}

async fn migrate(node: &ClusterNode, name: &str, to: GroupId) {
    let slot = key(name).slot();
    await_done(node, node.migration().move_slots((slot, slot), to).await).await;
}

/// Group 1 has the voters 1, 2 and 3, and group 2 has 2, 3 and 4.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_of_one_key_needs_only_its_group() {
    let mut cluster = TestCluster::of(5, |config| config.groups = 2).await;
    let [name, locked] = ["watched", "locked"].map(|prefix| name_in(cluster.at(5), 2, prefix));
    let before_outage = watch(cluster.at(5), None, None).await.cursor().clone();

    // Group 1 loses its quorum, and group 2 keeps one.
    cluster.stop(1).await;
    cluster.stop(3).await;
    let node = cluster.at(5);
    let mut new = watch(node, Some(&name), None).await;
    let written = put(node, &name, 1).await;
    assert_eq!(drain(&mut new).await, written);
    assert_eq!(drain(&mut watch(cluster.at(2), Some(&name), Some(before_outage)).await).await, written);

    // This transaction on another key of the group stays undecided.
    let lock = Prepare::lock(TxnId(7), Txn::new(Vec::new(), vec![set(&locked, "new")]));
    let prepare = Command::Prepare(Prepare { participants: vec![1, 2], start_ms: GroupTime::MAX, ..lock });
    node.requests()
        .writer
        .write_group(2, Batch::new(&[prepare]), RequestContext::internal(within(LONG)))
        .await
        .unwrap();
    let mut beside_lock = watch(cluster.at(4), Some(&name), None).await;
    put(node, &name, 1).await;
    let change = async { while !matches!(beside_lock.next().await, WatchEvent::Changed(_)) {} };
    timeout(LONG, change).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_of_one_key_follows_migrations_and_resumes_without_a_gap() {
    let single = SingleNode::start().await;
    let node = &single.node;
    let name = &name_in(node, 2, "key");
    // The watch must not deliver this earlier change when the key returns to group 2.
    put(node, name, 1).await;
    migrate(node, name, 1).await;
    let mut live = watch(node, Some(name), None).await;
    let mut slow = watch(node, Some(name), None).await;
    let start = live.cursor().clone();
    let mut all = Vec::new();

    // Each step writes the key `count` times, migrates it to group `to`, and writes it once more. One step
    // has more changes than fit into a page.
    for (to, count) in [(2, 2), (1, CHANGES_PAGE_MAX + 1), (3, 0), (2, 1)] {
        let mut written = put(node, name, count).await;
        migrate(node, name, to).await;
        written.extend(put(node, name, 1).await);
        assert_eq!(drain(&mut live).await, written);
        all.extend(written);
    }
    assert_eq!(drain(&mut slow).await, all);

    let mut resumed = watch(node, Some(name), Some(start)).await;
    for (index, &version) in all.iter().enumerate() {
        let event = timeout(LONG, resumed.next()).await.unwrap();
        assert!(matches!(&event, WatchEvent::Changed(next) if next.change().version == version), "{event:?}");
        // The changes at both ends of the history are next to migrations.
        if index < 4 || index + 6 > all.len() {
            resumed = watch(node, Some(name), Some(resumed.cursor().clone())).await;
        }
    }
    assert!(drain(&mut resumed).await.is_empty());

    await_done(node, node.migration().remove_group(2).await).await;
    let written = put(node, name, 1).await;
    assert_eq!(drain(&mut live).await, written);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: over a second of CPU time"]
async fn watch_of_one_key_gets_every_write_during_migrations() {
    let cluster = TestCluster::start().await;
    let name = &name_in(cluster.at(1), 1, "key");
    let mut watcher = watch(cluster.at(2), Some(name), None).await;
    let mut written = Vec::new();
    let mut received = Vec::new();
    for to in [2, 1, 3, 2, 3, 1] {
        let is_moved = || cluster.at(3).group_of(&key(name)) == Ok(to);
        let write = async {
            while !is_moved() {
                written.extend(put(cluster.at(3), name, 1).await);
            }
        };
        let (versions, (), ()) = tokio::join!(drain(&mut watcher), write, migrate(cluster.at(1), name, to));
        received.extend(versions);
    }
    received.extend(drain(&mut watcher).await);
    assert_eq!(received, written);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn progress_does_not_pass_a_write_in_a_group_that_the_node_does_not_know() {
    /// Enough events to span several of the dispatcher's confirmations.
    const PROGRESS_EVENTS: usize = 8;
    let cluster = TestCluster::of(1, |_| {}).await;
    let node = cluster.at(1);
    let router = &node.requests().router;
    let older = router.metadata().unwrap();
    let mut watcher = watch(node, None, None).await;
    await_done(node, node.migration().add_groups(1).await).await;
    drain(&mut watcher).await;
    let name = name_in(node, 2, "key");
    let current = router.metadata().unwrap();

    // The node forgets group 2, as if its metadata lagged.
    router.replace_metadata(&older);
    node.requests()
        .writer
        .write_group(2, Batch::new(&[set(&name, "new")]), RequestContext::internal(within(LONG)))
        .await
        .unwrap();
    let written_at = Instant::now();
    let mut changes = 0;
    for _ in 0..PROGRESS_EVENTS {
        match timeout(LONG, watcher.next()).await.unwrap() {
            WatchEvent::Changed(_) => changes += 1,
            event => assert!(matches!(event, WatchEvent::Progress(at) if changes > 0 || at < written_at)),
        }
    }
    router.replace_metadata(&current);
    assert_eq!(changes + drain(&mut watcher).await.len(), 1);
}
