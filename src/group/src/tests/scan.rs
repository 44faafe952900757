//! Pages of a walk are as linearizable as reads of single keys.

use std::time::Duration;

use quorate_state::command::{Expiry, Reply, Written};
use quorate_state::map::{Position, SlotSpan, Walk};
use quorate_base::slot::SLOTS;
use tokio::time::Instant;

use crate::{Findings, Group, GroupQuery, ReadIndexError, Reading};
use super::harness::*;
use super::helpers::*;

const ALL: SlotSpan = (0, SLOTS - 1);

fn page() -> GroupQuery {
    let (slots, from, bytes) = (vec![ALL], Position::default(), 1 << 20);
    GroupQuery::Page(Walk { namespace: 0, slots, from, prefix: Vec::new(), limit: 10, bytes, values: true })
}

async fn seek(group: &Group, query: &GroupQuery, lease: bool) -> Result<Reading, ReadIndexError> {
    soon(group.read(query, proof(lease))).await
}

/// The values of a page.
fn values(answer: &Reading) -> Vec<String> {
    let Findings::Page(page) = &answer.findings else { panic!("no page: {answer:?}") };
    let text = |entry: &quorate_state::map::Entry| String::from_utf8_lossy(&entry.value).into_owned();
    page.found.iter().map(|(_, entry)| entry.as_ref().map(text).expect("values were asked for")).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_leader_cut_off_shows_no_page_and_no_count() {
    let rig = Rig::three().await;
    let old = rig.leader().await;
    rig.write(&VOTERS, set("key", "old")).await;
    rig.isolate(old);
    let others = rig.others(&[old]);
    let new = rig.leader_of(&others).await;
    rig.write(&others, set("key", "new")).await;
    for query in [page(), GroupQuery::Count(vec![ALL])] {
        for lease in [true, false] {
            let unanswered = seek(&rig.at(old), &query, lease).await;
            assert!(unanswered.is_err(), "lease {lease}: {unanswered:?}");
        }
    }
    assert_eq!(values(&seek(&rig.at(new), &page(), false).await.unwrap()), ["new"]);
    assert_eq!(values(&rig.at(old).answer(&page())), ["old"], "it holds the old value all the while");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_page_waits_until_its_index_is_applied() {
    let rig = Rig::three().await;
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
    if let Ok(answer) = soon(seeking).await.unwrap() {
        assert_eq!(values(&answer), ["new"]);
    }
    soon(write).await.unwrap().ok();
}

/// As for reads of single keys: a page shows a key just as long as the time it carries is before its deadline.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_page_is_true_to_the_time_it_carries() {
    let rig = Rig::three().await;
    let replies = rig.write(&VOTERS, set_for("key", "v", Expiry::AfterMs(200))).await;
    let [Reply::Written(Written { deadline: Some(deadline), .. })] = &replies.replies[..] else {
        panic!("a key was to be written, and this came: {replies:?}")
    };
    let ends = Instant::now() + LONG;
    let (mut alive, mut expired) = (0, 0);
    while expired < 50 {
        assert!(Instant::now() < ends, "it never expired");
        let Ok(answer) = seek(&rig.at(rig.leader().await), &page(), true).await else { continue };
        let shown = values(&answer).len();
        assert_eq!(shown == 1, answer.time_ms < *deadline, "deadline {deadline}: {answer:?}");
        (alive, expired) = (alive + shown, expired + 1 - shown);
        assert!(expired == 0 || shown == 0, "it came back");
    }
    assert!(alive > 0, "it was never seen");
}
