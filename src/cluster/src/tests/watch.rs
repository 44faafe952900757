//! Watchers receive each change exactly once and in order, despite cluster changes.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use quorate_api::error::Result;
use quorate_api::types::{Operation, OperationState};
use quorate_config::read_consistency::Consistency;
use quorate_node::{RequestContext, Scan, Scope, WatchCursor, WatchEvent, WatchSpec};
use quorate_primitives::codec::put_varint;
use quorate_primitives::slot::SLOTS;
use quorate_state::command::{Command, Condition, Delete, TxnId};
use quorate_state::map::ChangeKind;
use tokio::time::{Instant, sleep, timeout};

use super::fakes::{SingleNode, key, within};
use super::harness::{LONG, TestCluster, set, write};
use super::txn::{one_of_each_group, prepare};
use crate::ClusterNode;

const KEYS: usize = 60;

fn everything() -> WatchSpec {
    let progress_every = Duration::from_millis(100);
    WatchSpec { namespace: Some(0), prefix: b"key:".to_vec(), key: None, values: true, progress_every }
}

fn all_keys() -> Scan {
    let consistency = Consistency::Linearizable;
    Scan { namespace: 0, scope: Scope::All, cursor: 0, limit: 1000, values: true, consistency }
}

/// A watcher's view of the keys, and the last version of each, including deleted ones.
#[derive(Default)]
struct Copy {
    values: BTreeMap<Vec<u8>, Vec<u8>>,
    versions: BTreeMap<Vec<u8>, u64>,
    resets: usize,
}

impl Copy {
    /// Applies an event received from `node`.
    async fn apply(&mut self, node: &ClusterNode, event: &WatchEvent) {
        let delivered = match event {
            WatchEvent::Changed(delivered) => delivered,
            WatchEvent::Progress(_) => return,
            WatchEvent::Reset => {
                self.resets += 1;
                self.values = stored(node).await;
                return;
            }
        };
        let name = delivered.change().key().expect("the test never flushes").user_key().to_vec();
        match &delivered.change().kind {
            ChangeKind::Put(_) => {
                self.record_put(&name, delivered.change().version);
                if let Some(entry) = &delivered.entry {
                    self.values.insert(name, entry.value.to_vec());
                }
            }
            _ => drop(self.values.remove(&name)),
        }
    }

    fn record_put(&mut self, name: &[u8], version: u64) {
        let before = self.versions.insert(name.to_vec(), version);
        assert!(before < Some(version), "{} was delivered twice or out of order", name.escape_ascii());
    }
}

/// Watches briefly on each node in rotation, until `done` is set and all changes have arrived.
async fn watch_around(nodes: Vec<ClusterNode>, done: Arc<AtomicBool>) -> Copy {
    let mut copy = Copy::default();
    let mut cursor = None::<WatchCursor>;
    for round in 0.. {
        let node = &nodes[round % nodes.len()];
        let mut watcher = node.watches().watch(everything(), cursor);
        watcher.begin().await;
        let was_done = done.load(Ordering::SeqCst);
        let started = Instant::now();
        let deadline = started + Duration::from_millis(300);
        loop {
            let event = timeout(LONG, watcher.next()).await.expect("a progress comes all the time");
            copy.apply(node, &event).await;

            // `Progress(known)` means that all changes up to the time `known` have been delivered.
            let is_all = matches!(event, WatchEvent::Progress(known) if was_done && known >= started);
            if Instant::now() >= deadline && (!was_done || is_all) {
                break;
            }
        }
        cursor = Some(watcher.cursor().to_string().parse().unwrap());
        if was_done {
            return copy;
        }
    }
    unreachable!()
}

/// Writes a line with the cursor for each event, behind the key and the version if a key was put.
fn line(out: &mut Vec<u8>, event: &WatchEvent, cursor: &WatchCursor) -> Result<(), Infallible> {
    let put = match event {
        WatchEvent::Changed(delivered) if matches!(delivered.change().kind, ChangeKind::Put(_)) => {
            delivered.change().key()
        }
        WatchEvent::Reset => panic!("nothing is forgotten here"),
        WatchEvent::Progress(_) => {
            out.extend(b"progress");
            None
        }
        WatchEvent::Changed(_) => None,
    };
    if let (Some(key), WatchEvent::Changed(delivered)) = (put, event) {
        out.extend_from_slice(key.user_key());
        out.extend(format!(" {}", delivered.change().version).into_bytes());
    }
    out.extend(format!(" {cursor}\n").into_bytes());
    Ok(())
}

/// Like `watch_around`, but without values and next to a second watcher. The two share encoded events, so
/// each resumes from the other's cursors.
async fn watch_beside(nodes: Vec<ClusterNode>, done: Arc<AtomicBool>) -> Copy {
    let mut copy = Copy::default();
    let mut cursor = None::<WatchCursor>;
    let watch = WatchSpec { values: false, ..everything() };
    for round in 0.. {
        let node = &nodes[round % nodes.len()];
        let [mut first, mut second] = [(); 2].map(|()| node.watches().watch(watch.clone(), cursor.clone()));
        first.begin().await;
        second.begin().await;
        let other = tokio::spawn(async move { while first.next_text(line).await.is_ok() {} });
        // Use many short rounds, to exercise the switch from catching up to live delivery.
        let deadline = Instant::now() + Duration::from_millis(20);
        let was_done = done.load(Ordering::SeqCst);
        loop {
            // The slower watcher gets the events that the faster one has encoded.
            sleep(Duration::from_millis(1)).await;
            let Ok(text) =
                timeout(LONG, second.next_text(line)).await.expect("a progress comes all the time");
            let text = String::from_utf8(text.to_vec()).unwrap();
            let mut has_progress = false;
            for line in text.lines() {
                let (put, at) = line.rsplit_once(' ').unwrap();
                cursor = Some(at.parse().unwrap());
                match put.split_once(' ') {
                    Some((name, version)) => copy.record_put(name.as_bytes(), version.parse().unwrap()),
                    None => has_progress |= put == "progress",
                }
            }
            if Instant::now() >= deadline && (!was_done || has_progress) {
                break;
            }
        }
        other.abort();
        if was_done {
            return copy;
        }
    }
    unreachable!()
}

async fn stored(node: &ClusterNode) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let page = node.scan_prefix(all_keys(), b"key:", RequestContext::internal(within(LONG))).await.unwrap();
    assert_eq!(page.next, 0);
    page.found
        .into_iter()
        .map(|(key, entry)| (key.user_key().to_vec(), entry.unwrap().value.to_vec()))
        .collect()
}

/// Clients write through all nodes while `disturb` runs. Returns what a watcher knows in the end, and what
/// the store has.
async fn watched_while<W: Future<Output = Copy> + Send + 'static>(
    cluster: &TestCluster,
    watch: fn(Vec<ClusterNode>, Arc<AtomicBool>) -> W,
    disturb: impl Future<Output = ()>,
) -> (Copy, BTreeMap<Vec<u8>, Vec<u8>>) {
    let nodes: Vec<ClusterNode> = (1..=3).map(|id| cluster.at(id).clone()).collect();
    let done = Arc::new(AtomicBool::new(false));
    let stop = Arc::new(AtomicBool::new(false));
    let watching = tokio::spawn(watch(nodes.clone(), done.clone()));
    let writing = nodes.iter().cloned().zip(0..).map(|(node, client)| {
        let stop = stop.clone();
        tokio::spawn(async move {
            for round in 0.. {
                let name = format!("key:{}", (round * 7 + client) % KEYS);
                let command = match round % 5 {
                    4 => Command::Delete(Delete { key: key(&name), condition: Condition::None }),
                    _ => set(&name, format!("{client}:{round}")),
                };
                write(&node, command).await.unwrap();
                if stop.load(Ordering::SeqCst) {
                    return;
                }
            }
        })
    });
    let writing: Vec<_> = writing.collect();
    disturb.await;
    stop.store(true, Ordering::SeqCst);
    for client in writing {
        client.await.unwrap();
    }
    done.store(true, Ordering::SeqCst);
    (watching.await.unwrap(), stored(&nodes[1]).await)
}

/// Waits for the end of an operation.
pub(super) async fn await_done(node: &ClusterNode, started: Result<Operation>) {
    let finished = node.operations().wait(&started.unwrap().id, within(LONG)).await.unwrap();
    assert_eq!(finished.state, OperationState::Done, "{finished:?}");
}

/// Rotates slots among the groups and leaderships among the nodes.
pub(super) async fn rotate_slots_and_leaders(cluster: &TestCluster) {
    let third = SLOTS / 3;
    for round in 0..4u16 {
        let first = round % 3 * third;
        let to = u32::from((round + 1) % 3 + 1);
        await_done(cluster.at(1), cluster.at(1).migration().move_slots((first, first + third - 1), to).await)
            .await;
        let group = u32::from(round % 3) + 1;
        let leader = cluster.leader(group).await;
        let replica = cluster.at(leader).control.storage.replicas.get(group).unwrap();
        // Leadership may already have changed.
        let _ = replica.members().transfer_to(leader % 3 + 1, within(LONG)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: over a second of CPU time"]
async fn watcher_switching_nodes_converges_with_the_store() {
    let cluster = TestCluster::start().await;
    let (copy, stored) = watched_while(&cluster, watch_around, rotate_slots_and_leaders(&cluster)).await;
    assert_eq!((copy.resets, copy.values), (0, stored));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: over a second of CPU time"]
async fn shared_cursors_are_valid_for_all_watchers() {
    let cluster = TestCluster::start().await;
    let (copy, _) = watched_while(&cluster, watch_beside, rotate_slots_and_leaders(&cluster)).await;
    for (key, entry) in cluster
        .at(1)
        .scan_prefix(all_keys(), b"key:", RequestContext::internal(within(LONG)))
        .await
        .unwrap()
        .found
    {
        let name = key.user_key().to_vec();
        let version = entry.unwrap().version;
        assert_eq!(copy.versions.get(&name), Some(&version), "{name:?}");
    }
}

/// A resuming watcher may have missed a removed group's changes, and must then get a reset.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "load: keeps every core busy"]
async fn watcher_is_reset_if_a_removed_group_loses_changes() {
    let cluster = TestCluster::start().await;
    let node = cluster.at(1);
    let disturb = async {
        await_done(node, node.migration().add_groups(1).await).await;
        await_done(node, node.migration().remove_group(1).await).await;
    };
    let (copy, stored) = watched_while(&cluster, watch_around, disturb).await;
    assert_eq!(copy.values, stored, "after {} resets", copy.resets);
}

/// A watcher has such a cursor after the nodes' directories were replaced by older copies.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cursor_beyond_the_log_is_reset_and_misses_no_later_change() {
    let single = SingleNode::start().await;
    let node = &single.node;
    let mut watcher = node.watches().watch(everything(), None);
    watcher.begin().await;

    // A cursor has a header of 5 bytes, and then a group, a log index and an item for each group.
    let mut ahead = BASE64_URL_SAFE_NO_PAD.decode(watcher.cursor().to_string()).unwrap()[..5].to_vec();
    for number in [1, 1 << 62, 0, 2, 1 << 62, 0] {
        put_varint(&mut ahead, number);
    }
    let cursor: WatchCursor = BASE64_URL_SAFE_NO_PAD.encode(&ahead).parse().unwrap();

    for (name, key) in [("key:1", None), ("key:2", Some(key("key:2")))] {
        let spec = WatchSpec { key, progress_every: LONG, ..everything() };
        let mut watcher = node.watches().watch(spec, Some(cursor.clone()));
        assert!(matches!(timeout(LONG, watcher.next()).await, Ok(WatchEvent::Reset)), "{name}");

        write(node, set(name, "new")).await.unwrap();
        let Ok(WatchEvent::Changed(delivered)) = timeout(LONG, watcher.next()).await else {
            panic!("{name}")
        };
        assert_eq!(delivered.change().key().unwrap().user_key(), name.as_bytes());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn progress_waits_for_a_prepared_transaction_but_other_changes_do_not() {
    /// Enough events to span several of the dispatcher's confirmations.
    const PROGRESS_EVENTS: usize = 8;
    let single = SingleNode::start().await;
    let node = &single.node;
    let id = TxnId(1);
    let keys = one_of_each_group(node);
    let mut watcher = node.watches().watch(WatchSpec { prefix: Vec::new(), ..everything() }, None);
    watcher.begin().await;
    let mut next = async || timeout(LONG, watcher.next()).await.unwrap();

    // While this guard lives, the transaction has a coordinator, so its keys stay locked.
    let active = node.control.requests.resolver.active.begin(id);
    prepare(node, id, &keys[0]).await;
    prepare(node, id, &keys[2]).await;

    // A transaction is committed once all its groups have prepared it, although they have not applied it
    // yet.
    let committed = Instant::now();
    for _ in 0..PROGRESS_EVENTS {
        let event = next().await;
        assert!(matches!(event, WatchEvent::Progress(at) if at < committed), "{event:?}");
    }

    write(node, super::txn::set(&keys[1], "unrelated")).await.unwrap();
    let mut active = Some(active);
    let mut changes = 0;
    loop {
        assert!(committed.elapsed() < LONG, "the feed has stalled after {changes} changes");
        match next().await {
            WatchEvent::Changed(_) => {
                changes += 1;
                // The groups now resolve the transaction.
                drop(active.take());
            }
            WatchEvent::Progress(at) if at >= committed => break,
            _ => {}
        }
    }

    // The unrelated write, and the two writes of the transaction.
    assert_eq!(changes, 3);
}
