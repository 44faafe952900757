//! Watchers are told of each change once and in order, whatever happens to the cluster meanwhile.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_state::command::{Command, Condition, Delete};
use quorate_state::map::WhatChanged;
use quorate_base::slot::SLOTS;
use tokio::time::{Instant, sleep, timeout};

use crate::{Node, Scan, Scope, WatchCursor, WatchEvent, WatchSpec};
use super::fakes::{key, within};
use super::harness::{LONG, Three, set, write};
use quorate_common::error::Result;
use quorate_common::config::consistency::Consistency;
use quorate_common::api_types::{Operation, OperationState};

const KEYS: usize = 60;

fn everything() -> WatchSpec {
    let progress_every = Duration::from_millis(100);
    WatchSpec { namespace: Some(0), prefix: b"key:".to_vec(), key: None, values: true, progress_every }
}

fn all_keys() -> Scan {
    let consistency = Consistency::Linearizable;
    Scan { namespace: 0, scope: Scope::All, cursor: 0, limit: 1000, values: true, consistency }
}

/// What a watcher knows of the keys, and the last version of each, gone ones included.
#[derive(Default)]
struct Copy {
    values: BTreeMap<Vec<u8>, Vec<u8>>,
    versions: BTreeMap<Vec<u8>, u64>,
    resets: usize,
}

impl Copy {
    /// Notes an event that came from `node`.
    async fn hear(&mut self, node: &Node, event: &WatchEvent) {
        let told = match event {
            WatchEvent::Changed(told) => told,
            WatchEvent::Progress(_) => return,
            WatchEvent::Reset => {
                self.resets += 1;
                self.values = stored(node).await;
                return;
            }
        };
        let name = told.change().key().expect("nobody flushes").user_key().to_vec();
        match &told.change().what {
            WhatChanged::Put(_) => {
                self.note_put(&name, told.change().version);
                if let Some(entry) = &told.entry {
                    self.values.insert(name, entry.value.to_vec());
                }
            }
            _ => drop(self.values.remove(&name)),
        }
    }

    fn note_put(&mut self, name: &[u8], version: u64) {
        let before = self.versions.insert(name.to_vec(), version);
        assert!(before < Some(version), "{} was told twice, or too late", name.escape_ascii());
    }
}

/// Watches at one node after the other until `done` and until nothing is missing, each time for a moment.
async fn watch_around(nodes: Vec<Node>, done: Arc<AtomicBool>) -> Copy {
    let (mut copy, mut cursor) = (Copy::default(), None::<WatchCursor>);
    for turn in 0.. {
        let node = &nodes[turn % nodes.len()];
        let mut watcher = node.watch(everything(), cursor);
        watcher.begin().await;
        let (ends, was_done) = (Instant::now() + Duration::from_millis(300), done.load(Ordering::SeqCst));
        loop {
            let event = timeout(LONG, watcher.next()).await.expect("a progress comes all the time");
            copy.hear(node, &event).await;
            let is_all = matches!(event, WatchEvent::Progress(known) if was_done && known + LONG > ends);
            if Instant::now() >= ends && (!was_done || is_all) {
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
        WatchEvent::Changed(told) if matches!(told.change().what, WhatChanged::Put(_)) => told.change().key(),
        WatchEvent::Reset => panic!("nothing is forgotten here"),
        WatchEvent::Progress(_) => {
            out.extend(b"progress");
            None
        }
        WatchEvent::Changed(_) => None,
    };
    if let (Some(key), WatchEvent::Changed(told)) = (put, event) {
        out.extend_from_slice(key.user_key());
        out.extend(format!(" {}", told.change().version).into_bytes());
    }
    out.extend(format!(" {cursor}\n").into_bytes());
    Ok(())
}

/// Does the same without values, beside another watcher of these keys. Both get the text that one of them makes, so each goes on
/// from the other one's cursors.
async fn watch_beside(nodes: Vec<Node>, done: Arc<AtomicBool>) -> Copy {
    let (mut copy, mut cursor) = (Copy::default(), None::<WatchCursor>);
    let watch = WatchSpec { values: false, ..everything() };
    for turn in 0.. {
        let node = &nodes[turn % nodes.len()];
        let [mut first, mut second] = [(); 2].map(|()| node.watch(watch.clone(), cursor.clone()));
        first.begin().await;
        second.begin().await;
        let other = tokio::spawn(async move { while first.next_text(line).await.is_ok() {} });
        // Many short turns, because what is read and what comes by itself must fit together at the beginning of each.
        let (ends, was_done) = (Instant::now() + Duration::from_millis(20), done.load(Ordering::SeqCst));
        loop {
            // The slower one gets what the other one has made.
            sleep(Duration::from_millis(1)).await;
            let Ok(text) =
                timeout(LONG, second.next_text(line)).await.expect("a progress comes all the time");
            let text = String::from_utf8(text.to_vec()).unwrap();
            let mut has_progress = false;
            for line in text.lines() {
                let (put, at) = line.rsplit_once(' ').unwrap();
                cursor = Some(at.parse().unwrap());
                match put.split_once(' ') {
                    Some((name, version)) => copy.note_put(name.as_bytes(), version.parse().unwrap()),
                    None => has_progress |= put == "progress",
                }
            }
            if Instant::now() >= ends && (!was_done || has_progress) {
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

async fn stored(node: &Node) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let page = node.scan_prefix(all_keys(), b"key:", within(LONG)).await.unwrap();
    assert_eq!(page.next, 0);
    page.found
        .into_iter()
        .map(|(key, entry)| (key.user_key().to_vec(), entry.unwrap().value.to_vec()))
        .collect()
}

/// Clients write through all nodes while `disturb` runs. Returns what a watcher knows in the end, and what the store has.
async fn watched_while<W: Future<Output = Copy> + Send + 'static>(
    cluster: &Three,
    watch: fn(Vec<Node>, Arc<AtomicBool>) -> W,
    disturb: impl Future<Output = ()>,
) -> (Copy, BTreeMap<Vec<u8>, Vec<u8>>) {
    let nodes: Vec<Node> = (1..=3).map(|id| cluster.at(id).clone()).collect();
    let (done, ends) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
    let watching = tokio::spawn(watch(nodes.clone(), done.clone()));
    let writing = nodes.iter().cloned().zip(0..).map(|(node, client)| {
        let ends = ends.clone();
        tokio::spawn(async move {
            for turn in 0.. {
                let name = format!("key:{}", (turn * 7 + client) % KEYS);
                let command = match turn % 5 {
                    4 => Command::Delete(Delete { key: key(&name), condition: Condition::None }),
                    _ => set(&name, format!("{client}:{turn}")),
                };
                write(&node, command).await.unwrap();
                if ends.load(Ordering::SeqCst) {
                    return;
                }
            }
        })
    });
    let writing: Vec<_> = writing.collect();
    disturb.await;
    ends.store(true, Ordering::SeqCst);
    for client in writing {
        client.await.unwrap();
    }
    done.store(true, Ordering::SeqCst);
    (watching.await.unwrap(), stored(&nodes[1]).await)
}

/// Waits for the end of an operation.
async fn ended(node: &Node, begun: Result<Operation>) {
    let ended = node.await_operation(&begun.unwrap().id, within(LONG)).await.unwrap();
    assert_eq!(ended.state, OperationState::Done, "{ended:?}");
}

/// All slots go around among the groups, and leaderships among the nodes.
pub(super) async fn go_around(cluster: &Three) {
    let third = SLOTS / 3;
    for turn in 0..4u16 {
        let (first, to) = (turn % 3 * third, u32::from((turn + 1) % 3 + 1));
        ended(cluster.at(1), cluster.at(1).move_slots((first, first + third - 1), to).await).await;
        let group = u32::from(turn % 3) + 1;
        let leader = cluster.leader(group).await;
        let replica = cluster.at(leader).parts.storage.replicas.get(group).unwrap();
        // Another node may have taken over by itself.
        let _ = replica.transfer_to(leader % 3 + 1, within(LONG)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_watcher_that_goes_from_node_to_node_ends_with_what_the_store_has() {
    let cluster = Three::start().await;
    let (copy, stored) = watched_while(&cluster, watch_around, go_around(&cluster)).await;
    assert_eq!((copy.resets, copy.values), (0, stored));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_cursor_is_good_for_all_who_are_told_the_same() {
    let cluster = Three::start().await;
    let (copy, _) = watched_while(&cluster, watch_beside, go_around(&cluster)).await;
    for (key, entry) in cluster.at(1).scan_prefix(all_keys(), b"key:", within(LONG)).await.unwrap().found {
        let (name, version) = (key.user_key().to_vec(), entry.unwrap().version);
        assert_eq!(copy.versions.get(&name), Some(&version), "{name:?}");
    }
}

/// Whoever comes back may have missed changes of a group that is gone. Then it is told so.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_watcher_misses_nothing_unknowingly_when_groups_come_and_go() {
    let cluster = Three::start().await;
    let node = cluster.at(1);
    let disturb = async {
        ended(node, node.add_groups(1).await).await;
        ended(node, node.remove_group(1).await).await;
    };
    let (copy, stored) = watched_while(&cluster, watch_around, disturb).await;
    assert_eq!(copy.values, stored, "after {} resets", copy.resets);
}
