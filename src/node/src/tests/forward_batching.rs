//! Batching of forwarded writes, and the result that each write gets.

use std::time::Duration;

use bytes::Bytes;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_group::Batch;
use quorate_state::command::{Rejection, Replies, Reply, put_replies};
use quorate_util::outcome::Outcome;

use super::fakes::*;
use crate::rpc;
use crate::rpc::{Declined, Forwarded};

const SECOND: Duration = Duration::from_secs(1);
const REFUSED: Reply = Reply::Rejected(Rejection::NotOwner);

fn replied(replies: &[Reply]) -> Replies {
    Replies { time_ms: 5, replies: replies.to_vec() }
}

fn written(outcome: &Forwarded<Replies>) -> Option<Bytes> {
    Some(rpc::put_forwarded(outcome, put_replies))
}

/// Sends two concurrent writes to a leader with scripted responses. Returns their results and the number of
/// messages.
async fn two_at_once(
    reply: impl FnMut(usize) -> Option<Bytes> + Send + 'static,
) -> ([Result<Replies>; 2], usize) {
    let single = SingleNode::start().await;
    let leader = FakePeer::start(2, rpc::WRITE, reply).await;
    single.introduce(2, &leader.addr());
    let write = |key| {
        single.inner().requests.write_group(REMOTE_GROUP, Batch::new(&[append(key, "x")]), within(SECOND))
    };
    let (one, other) = tokio::join!(write("one"), write("other"));
    ([one, other], leader.calls())
}

#[tokio::test]
async fn concurrent_writes_are_batched_and_get_their_own_replies() {
    let (returned, calls) = two_at_once(|_| written(&Ok(replied(&[Reply::Done, REFUSED])))).await;
    assert_eq!(returned, [Ok(replied(&[Reply::Done])), Ok(replied(&[REFUSED]))]);
    assert_eq!(calls, 1);
}

/// A full node accepts writes that free memory, which must not be rejected along with those that need more.
#[tokio::test]
async fn rejected_batch_is_retried_individually() {
    let full = Error::not_applied(ErrorKind::QuotaExceeded, "full").group(REMOTE_GROUP);
    let returned = full.clone();
    let (outcomes, calls) = two_at_once(move |call| match call {
        3 => written(&Ok(replied(&[Reply::Done]))),
        _ => written(&Err(Declined::Error(returned.clone()))),
    })
    .await;
    assert_eq!(outcomes, [Err(full), Ok(replied(&[Reply::Done]))]);
    assert_eq!(calls, 3);
}

#[tokio::test]
async fn lost_or_malformed_response_makes_all_writes_unknown() {
    let lost: [fn(usize) -> Option<Bytes>; 3] =
        [|_| None, |_| Some(Bytes::from_static(b"\x09")), |_| written(&Ok(replied(&[Reply::Done])))];
    for reply in lost {
        let (outcomes, calls) = two_at_once(reply).await;
        assert_eq!(outcomes.map(|returned| returned.unwrap_err().outcome), [Some(Outcome::Unknown); 2]);
        assert_eq!(calls, 1);
    }
}

#[tokio::test]
async fn batch_with_unknown_outcome_is_not_retried() {
    let unknown = Error::unknown(ErrorKind::NoLeader, "its leadership was lost").group(REMOTE_GROUP);
    let returned = unknown.clone();
    let (outcomes, calls) = two_at_once(move |_| written(&Err(Declined::Error(returned.clone())))).await;
    assert_eq!((outcomes, calls), ([Err(unknown.clone()), Err(unknown)], 1));
}
