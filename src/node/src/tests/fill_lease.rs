//! Of many readers that miss a key one fetches it, and what it brings late is refused.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use futures_util::future::join_all;
use quorate_state::command::{Command, Condition, Content, Delete, Expiry, Invalidation, Reply, Set, Tags};
use quorate_state::map::ValuePart;
use tokio::time::{Instant, sleep};

use quorate_common::config::consistency::Consistency;
use crate::{FillTurn, Node, Read, WantedFill};
use super::fakes::{key, within};
use super::harness::{LONG, Three};
use super::watch::go_around;

/// Where the values come from, slowly.
#[derive(Default)]
struct Origin {
    value: AtomicU64,
    asked: AtomicUsize,
}

impl Origin {
    async fn fetch(&self, takes_ms: u64) -> u64 {
        self.asked.fetch_add(1, SeqCst);
        let value = self.value.load(SeqCst);
        sleep(Duration::from_millis(takes_ms)).await;
        value
    }
}

fn read(name: &str) -> Read {
    let (consistency, part) = (Consistency::Linearizable, ValuePart::Whole);
    Read { key: key(name), consistency, max_staleness: None, part }
}

fn value(name: &str, value: u64, tags: &[&str]) -> Set {
    let (key, value, expiry) = (key(name), value.to_string().into(), Expiry::Never);
    let content = Content::Octets.tagged(Tags::of(tags).unwrap());
    Set { key, value, content, expiry, condition: Condition::None }
}

/// Reads a key through the cache. Returns `None` if it could not be had.
async fn get(node: &Node, name: &str, origin: &Origin, takes_ms: u64) -> Option<u64> {
    // Whoever could not write what it fetched has the turn until its time is over, and the others wait for longer.
    let wanted = WantedFill { within: LONG / 4, wait_until: Instant::now() + LONG, refresh: Duration::ZERO };
    let (found, turn) = node.read_or_fill(read(name), wanted, within(LONG)).await.ok()?;
    if let Some(entry) = found.entry {
        return std::str::from_utf8(&entry.value).unwrap().parse().ok();
    }
    let fetched = origin.fetch(takes_ms).await;
    let FillTurn::Yours(token) = turn else { panic!("nobody waits so long: {turn:?}") };
    let _ = node.write_filled(value(name, fetched, &["red"]), token, within(LONG)).await;
    Some(fetched)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn many_readers_of_a_missing_key_ask_its_origin_once() {
    let (cluster, origin) = (Three::start().await, Origin::default());
    origin.value.store(7, SeqCst);
    let readers = (0..300).map(|reader| get(cluster.at(reader % 3 + 1), "k", &origin, 50));
    assert!(join_all(readers).await.into_iter().all(|value| value == Some(7)));
    assert_eq!(origin.asked.load(SeqCst), 1);
    // Many keys at once: once for each.
    let names: Vec<String> = (0..100).map(|number| format!("k:{number}")).collect();
    let readers = names.iter().flat_map(|name| (1..=3).map(|node| get(cluster.at(node), name, &origin, 20)));
    assert!(join_all(readers).await.into_iter().all(|value| value == Some(7)));
    assert_eq!(origin.asked.load(SeqCst), 101);
}

/// Who has the turn and does not come back keeps others waiting for its time, and no longer.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn the_turn_of_a_reader_that_died_ends() {
    let (cluster, origin) = (Three::start().await, Origin::default());
    let began = Instant::now();
    let (took, refresh) = (Duration::from_millis(300), Duration::ZERO);
    let wanted = WantedFill { within: took, wait_until: began, refresh };
    let (_, turn) = cluster.at(1).read_or_fill(read("k"), wanted, within(LONG)).await.unwrap();
    let FillTurn::Yours(token) = turn else { panic!("{turn:?}") };
    let (_, other) = cluster.at(2).read_or_fill(read("k"), wanted, within(LONG)).await.unwrap();
    assert!(other == FillTurn::Other || began.elapsed() > took);
    assert_eq!(get(cluster.at(2), "k", &origin, 0).await, Some(0));
    let late = cluster.at(1).write_filled(value("k", 9, &[]), token, within(LONG)).await;
    assert!(late.is_err(), "{late:?}");
    assert_eq!(get(cluster.at(1), "k", &origin, 0).await, Some(0));
}

/// A value is fetched anew in the last part of its life, by one reader. What is known to be absent is fetched by nobody.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_value_is_refreshed_and_an_absent_one_is_left_alone() {
    let cluster = Three::start().await;
    let ask = async |node, refresh| {
        let wanted = WantedFill { within: LONG, wait_until: Instant::now(), refresh };
        cluster.at(node).read_or_fill(read("k"), wanted, within(LONG)).await.unwrap()
    };
    let Set { key, content, .. } = value("k", 1, &[]);
    let expiry = Expiry::AfterMs(LONG.as_millis() as u64);
    let set = Set { key: key.clone(), value: "1".into(), content, expiry, condition: Condition::None };
    cluster.at(1).write(Command::Set(set), within(LONG)).await.unwrap();
    assert_eq!(ask(1, Duration::ZERO).await.1, FillTurn::Nobody);
    assert_eq!(ask(1, Duration::from_millis(1)).await.1, FillTurn::Nobody);
    let (found, turn) = ask(2, LONG).await;
    let FillTurn::Yours(token) = turn else { panic!("{turn:?}") };
    let (still, other) = ask(3, LONG).await;
    assert!(found.entry.is_some() && still.entry.is_some() && other == FillTurn::Other);
    // Its origin has nothing any more.
    let ttl_ms = LONG.as_millis() as u64;
    cluster.at(2).write_absent(&key, ttl_ms, Some(token), within(LONG)).await.unwrap();
    let (found, turn) = ask(1, LONG).await;
    assert!(found.entry.is_none() && turn == FillTurn::Nobody, "{turn:?}");
    assert!(cluster.at(1).write_absent(&key, ttl_ms, Some(token), within(LONG)).await.is_err());
    cluster
        .at(1)
        .write(Command::Delete(Delete { key, condition: Condition::None }), within(LONG))
        .await
        .unwrap();
    assert!(matches!(ask(1, LONG).await.1, FillTurn::Yours(_)));
}

/// How the key is taken out of the cache after a change of its origin.
#[derive(Clone, Copy)]
enum Gone {
    Deleted,
    /// By its tag.
    Tagged,
    /// By its prefix.
    Prefixed,
}

impl Gone {
    async fn happen(self, node: &Node) -> bool {
        let invalidation = match self {
            Self::Deleted => {
                let delete = Command::Delete(Delete { key: key("k"), condition: Condition::None });
                let done = node.write(delete, within(LONG)).await;
                return done.is_ok_and(|done| matches!(done.reply, Reply::Deleted { .. }));
            }
            Self::Tagged => Invalidation::Tag(0, "red".into()),
            Self::Prefixed => Invalidation::Prefix(0, "".into()),
        };
        node.invalidate(vec![invalidation], within(LONG)).await.is_ok()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn nobody_reads_what_was_there_before_a_delete() {
    nobody_reads_older(Gone::Deleted).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn nor_before_its_tag_was_invalidated() {
    nobody_reads_older(Gone::Tagged).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn nor_before_its_prefix_was_invalidated() {
    nobody_reads_older(Gone::Prefixed).await;
}

/// The origin changes all the time. After each change the key is taken out, whether it is there or not. From then on nobody may read
/// what was there before.
async fn nobody_reads_older(gone: Gone) {
    let cluster = Arc::new(Three::start().await);
    let (origin, floor) = (Arc::new(Origin::default()), Arc::new(AtomicU64::new(0)));
    let (is_done, hits) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
    let reader = |id: u64| {
        let (cluster, origin, floor) = (cluster.clone(), origin.clone(), floor.clone());
        let (is_done, hits) = (is_done.clone(), hits.clone());
        tokio::spawn(async move {
            while !is_done.load(SeqCst) {
                let (least, asked) = (floor.load(SeqCst), origin.asked.load(SeqCst));
                let value = get(cluster.at(id % 3 + 1), "k", &origin, id).await;
                assert!(value.is_none_or(|value| value >= least), "{value:?} came after {least} was set");
                hits.fetch_add(usize::from(asked == origin.asked.load(SeqCst)), SeqCst);
            }
        })
    };
    let readers: Vec<_> = (0..8).map(reader).collect();
    let changes = async {
        loop {
            let value = origin.value.fetch_add(1, SeqCst) + 1;
            if gone.happen(cluster.at(value % 3 + 1)).await {
                floor.store(value, SeqCst);
            }
            // Now and then the value stays until somebody has read it from the cache.
            let before = hits.load(SeqCst);
            while value % 8 == 0 && hits.load(SeqCst) == before {
                sleep(Duration::from_millis(1)).await;
            }
            sleep(Duration::from_millis(value % 16)).await;
        }
    };
    tokio::select! {
        () = go_around(&cluster) => {}
        () = changes => {}
    }
    is_done.store(true, SeqCst);
    for reader in readers {
        reader.await.unwrap();
    }
    assert!(floor.load(SeqCst) > 0);
}
