//! Tests that scan pages are linearizable, like single-key reads.

use std::time::Duration;

use quorate_primitives::slot::SLOTS;
use quorate_state::command::{Expiry, Reply, Written};
use quorate_state::map::{Position, ScanRequest, SlotSpan};
use tokio::time::Instant;

use super::harness::*;
use super::helpers::*;
use crate::{Group, GroupQuery, QueryOutput, QueryResult, ReadIndexError};

const ALL: SlotSpan = (0, SLOTS - 1);

fn page() -> GroupQuery {
    let slots = vec![ALL];
    let from = Position::default();
    let bytes = 1 << 20;
    GroupQuery::Page(ScanRequest {
        namespace: 0,
        slots,
        from,
        prefix: Vec::new(),
        limit: 10,
        bytes,
        values: true,
    })
}

async fn seek(group: &Group, query: &GroupQuery, lease: bool) -> Result<QueryResult, ReadIndexError> {
    soon(group.reads().read(query, proof(lease), later())).await
}

/// The values of a page.
fn values(result: &QueryResult) -> Vec<String> {
    let QueryOutput::Page(page) = &result.output else { panic!("no page: {result:?}") };
    let text = |entry: &quorate_state::map::Entry| String::from_utf8_lossy(&entry.value).into_owned();
    page.found.iter().map(|(_, entry)| entry.as_ref().map(text).expect("values were requested")).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn partitioned_leader_serves_no_scan_or_count() {
    let rig = TestGroup::three().await;
    let old = rig.leader().await;
    rig.write(&VOTERS, set("key", "old")).await;
    rig.isolate(old);
    let others = rig.others(&[old]);
    let new = rig.leader_of(&others).await;
    rig.write(&others, set("key", "new")).await;
    for query in [page(), GroupQuery::Count(vec![ALL])] {
        for lease in [true, false] {
            let result = seek(&rig.at(old), &query, lease).await;
            assert!(result.is_err(), "lease {lease}: {result:?}");
        }
    }
    assert_eq!(values(&seek(&rig.at(new), &page(), false).await.unwrap()), ["new"]);
    assert_eq!(
        values(&rig.at(old).reads().read_stale(&page())),
        ["old"],
        "it holds the old value all the while"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_page_waits_until_its_index_is_applied() {
    let rig = TestGroup::three().await;
    let leader = rig.at(rig.leader().await);
    rig.write(&VOTERS, set("key", "old")).await;
    let paused = Paused::at(&leader);
    let writer = leader.clone();
    let write = tokio::spawn(async move { propose(&writer, set("key", "new")).await });
    committed_unapplied(&leader).await;
    let reader = leader.clone();
    let mut seeking = tokio::spawn(async move { seek(&reader, &page(), false).await });
    let early = tokio::time::timeout(Duration::from_millis(250), &mut seeking).await;
    assert!(early.is_err(), "shown before its index was applied: {early:?}");
    drop(paused);
    if let Ok(result) = soon(seeking).await.unwrap() {
        assert_eq!(values(&result), ["new"]);
    }
    soon(write).await.unwrap().ok();
}

/// As with single-key reads, a page contains a key if and only if the page's time is before its expiry time.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn page_is_consistent_with_its_time() {
    let rig = TestGroup::start(3, with_lease(10_000)).await;
    // A short TTL may end before the first page, so a long one shows that pages contain such keys at all.
    rig.write(&VOTERS, set_for("key", "v", Expiry::AfterMs(3_600_000))).await;
    assert_eq!(values(&seek(&rig.at(rig.leader().await), &page(), false).await.unwrap()), ["v"]);
    let replies = rig.write(&VOTERS, set_for("key", "v", Expiry::AfterMs(200))).await;
    let [Reply::Written(Written { expiry_time: Some(expiry_time), .. })] = &replies.replies[..] else {
        panic!("a key was to be written, and this came: {replies:?}")
    };
    let ends = Instant::now() + LONG;
    let mut expired = 0;

    // Read until 50 pages have lacked the key, to see whether it comes back.
    while expired < 50 {
        assert!(Instant::now() < ends, "it never expired");
        let Ok(result) = seek(&rig.at(rig.leader().await), &page(), true).await else { continue };
        let shown = values(&result).len();
        assert_eq!(shown == 1, result.time_ms < *expiry_time, "expiry time {expiry_time}: {result:?}");
        expired = expired + 1 - shown;
        assert!(expired == 0 || shown == 0, "it came back");
    }
}
