//! Local reads at a node without a replica of its own: it passes on what others hold.

use std::time::Duration;

use quorate_state::map::{Lookup, ValuePart};

use quorate_common::config::consistency::Consistency;
use crate::rpc;
use crate::rpc::{GroupAnswer, GroupRead};
use super::fakes::*;
use quorate_group::{Findings, GroupQuery, Reading};

const SECOND: Duration = Duration::from_secs(1);

fn state(version: u64) -> GroupAnswer {
    let findings = Findings::Keys(vec![Lookup::Miss]);
    GroupAnswer { answer: Reading { time_ms: 9, version, parted: 0, findings }, staleness_ms: None }
}

/// Reads one key of a group that others hold, while somebody always says who that is.
async fn read(alone: &Alone, other: &Fake) -> GroupAnswer {
    let (group, consistency) = (ELSEWHERE, Consistency::Local);
    let query = GroupQuery::Keys(vec![(key("key"), ValuePart::Whole)]);
    let read = GroupRead { group, consistency, follower: None, timeout_ms: 5000, query };
    let naming = async {
        loop {
            alone.introduce(2, &other.addr());
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::select! {
        looked = alone.parts().requests.read_group(read, within(5 * SECOND)) => looked.unwrap(),
        () = naming => unreachable!("it names for ever"),
    }
}

/// As when one replica answers first and another, which is behind it, next.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_answer_older_than_one_that_was_shown_is_not_shown() {
    let alone = Alone::start().await;
    let versions = [130, 124, 130, 131];
    let other = Fake::start(2, rpc::READ, move |call| {
        Some(rpc::put_forwarded(&Ok(state(versions[call - 1])), rpc::put_answer))
    })
    .await;
    assert_eq!(read(&alone, &other).await, state(130));
    assert_eq!(read(&alone, &other).await, state(130), "124 went before it, and was asked again");
    assert_eq!(read(&alone, &other).await, state(131));
    assert_eq!(other.calls(), versions.len());
}
