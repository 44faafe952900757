//! Request routing: what is retried, what never is, and which outcome the client sees.

use std::time::Duration;

use bytes::Bytes;
use quorate_common::config::read_consistency::Consistency;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_group::{Batch, GroupQuery, QueryOutput, QueryResult};
use quorate_net::limits::PROPOSAL_BYTES_MAX;
use quorate_state::command::{Command, Replies, Reply, Txn, put_replies};
use quorate_state::map::{Lookup, ValuePart};
use quorate_util::outcome::Outcome;

use super::fakes::*;
use crate::rpc;
use crate::rpc::{Declined, Forwarded, GroupRead, GroupResponse};

const SECOND: Duration = Duration::from_secs(1);

fn written(outcome: &Forwarded<Replies>) -> Option<Bytes> {
    Some(rpc::put_forwarded(outcome, put_replies))
}

fn done() -> Replies {
    Replies { time_ms: 5, replies: vec![Reply::Done] }
}

async fn write(single: &SingleNode) -> Result<Replies> {
    single.inner().requests.write_group(REMOTE_GROUP, Batch::new(&[append("key", "x")]), within(SECOND)).await
}

/// Returns a write's result and how often it was sent, given the leader's response.
async fn written_to_a_leader_that(
    reply: impl Fn() -> Option<Bytes> + Send + 'static,
) -> (Result<Replies>, usize) {
    let single = SingleNode::start().await;
    let leader = FakePeer::start(2, rpc::WRITE, move |_| reply()).await;
    single.introduce(2, &leader.addr());
    (write(&single).await, leader.calls())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_with_lost_response_is_unknown_and_not_retried() {
    let (outcome, calls) = written_to_a_leader_that(|| None).await;
    assert_eq!((outcome.unwrap_err().outcome, calls), (Some(Outcome::Unknown), 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_with_unknown_outcome_is_not_retried() {
    let unknown = Error::unknown(ErrorKind::NoLeader, "its leadership was lost").group(REMOTE_GROUP);
    let returned = unknown.clone();
    let (outcome, calls) =
        written_to_a_leader_that(move || written(&Err(Declined::Error(returned.clone())))).await;
    assert_eq!((outcome, calls), (Err(unknown), 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_with_malformed_response_is_unknown_and_not_retried() {
    let (outcome, calls) = written_to_a_leader_that(|| Some(Bytes::from_static(b"\x09"))).await;
    assert_eq!((outcome.unwrap_err().outcome, calls), (Some(Outcome::Unknown), 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_follows_the_leader_hint() {
    let single = SingleNode::start().await;
    let former = FakePeer::start(2, rpc::WRITE, |_| written(&Err(Declined::NotLeader(Some(3))))).await;
    let leader = FakePeer::start(3, rpc::WRITE, |_| written(&Ok(done()))).await;
    single.introduce(2, &former.addr());
    single.introduce(3, &leader.addr());
    assert_eq!(write(&single).await, Ok(done()));
    assert_eq!((former.calls(), leader.calls()), (1, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_to_unreachable_leader_is_not_applied() {
    let single = SingleNode::start().await;
    single.introduce(2, DEAD_ADDR);
    let error = write(&single).await.unwrap_err();
    assert_eq!((error.kind, error.outcome), (ErrorKind::NoLeader, Some(Outcome::NotApplied)));
    assert!(error.retry_after_ms.is_some());
}

/// A transaction is never divided, so it can be larger than any message.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_write_is_rejected_without_being_sent() {
    let single = SingleNode::start().await;
    let leader = FakePeer::start(2, rpc::WRITE, |_| written(&Ok(done()))).await;
    single.introduce(2, &leader.addr());
    let half = set("key", "v".repeat(PROPOSAL_BYTES_MAX / 2));
    let txn = Command::Txn(Txn { watched: vec![], commands: vec![half.clone(), half] });
    let error = single
        .inner()
        .requests
        .write_group(REMOTE_GROUP, Batch::new(&[txn]), within(SECOND))
        .await
        .unwrap_err();
    assert_eq!((error.kind, error.outcome), (ErrorKind::TooLarge, Some(Outcome::NotApplied)));
    assert_eq!(leader.calls(), 0);
}

/// Two nodes redirect to each other. The request backs off and ends by its deadline.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn circular_leader_hints_end_at_the_deadline() {
    let single = SingleNode::start().await;
    let [one, other] = [(2, 3), (3, 2)].map(|(node, hint)| {
        FakePeer::start(node, rpc::WRITE, move |_| written(&Err(Declined::NotLeader(Some(hint)))))
    });
    let (one, other) = (one.await, other.await);
    single.introduce(2, &one.addr());
    single.introduce(3, &other.addr());
    let deadline = within(SECOND);
    let error = write(&single).await.unwrap_err();
    // If the last attempt was in flight at the deadline, the outcome is unknown.
    let expected = if error.kind == ErrorKind::Timeout { Outcome::Unknown } else { Outcome::NotApplied };
    assert_eq!(error.outcome, Some(expected), "{error:?}");
    assert!(tokio::time::Instant::now() < deadline + SECOND);
    assert!((2..=110).contains(&(one.calls() + other.calls())), "{} + {}", one.calls(), other.calls());
}

fn one_key() -> GroupQuery {
    GroupQuery::Keys(vec![(key("key"), ValuePart::Full)])
}

/// Reads have no side effects, so a lost response is retried.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_with_lost_response_is_retried() {
    let single = SingleNode::start().await;
    let reading = QueryResult {
        time_ms: 9,
        version: 1,
        last_txn_version: 0,
        output: QueryOutput::Keys(vec![Lookup::Miss]),
    };
    let found = GroupResponse { reading, staleness_ms: None };
    let response = rpc::put_forwarded(&Ok(found.clone()), rpc::put_response);
    let leader = FakePeer::start(2, rpc::READ, move |call| (call > 1).then(|| response.clone())).await;
    single.introduce(2, &leader.addr());
    // The first attempt clears the cached leader, so keep restoring it.
    let read = |timeout_ms| GroupRead {
        group: REMOTE_GROUP,
        consistency: Consistency::Linearizable,
        follower: None,
        timeout_ms,
        query: one_key(),
    };
    let pending = single.inner().requests.read_group(read(5000), within(5 * SECOND));
    let naming = async {
        loop {
            single.introduce(2, &leader.addr());
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    let result =
        tokio::select! { result = pending => result, () = naming => unreachable!("the loop never ends") };
    assert_eq!((result, leader.calls()), (Ok(found), 2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_read_has_no_write_outcome() {
    let single = SingleNode::start().await;
    single.introduce(2, DEAD_ADDR);
    let (consistency, query) = (Consistency::Lease, one_key());
    let read = GroupRead { group: REMOTE_GROUP, consistency, follower: None, timeout_ms: 300, query };
    let error = single.inner().requests.read_group(read, within(SECOND / 3)).await.unwrap_err();
    assert_eq!((error.kind, error.outcome), (ErrorKind::NoLeader, None));
}
