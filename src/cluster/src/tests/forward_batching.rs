//! Batching of forwarded writes, and the result that each write gets.

use std::time::Duration;

use bytes::Bytes;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_group::Batch;
use quorate_node::RequestContext;
use quorate_node::rpc;
use quorate_node::rpc::{Declined, Forwarded};
use quorate_primitives::time::GroupTime;
use quorate_state::command::{Rejection, Replies, Reply, put_replies};

use super::fakes::*;

const TIMEOUT: Duration = Duration::from_secs(30);
const REFUSED: Reply = Reply::Rejected(Rejection::NotOwner);

fn replied(replies: &[Reply]) -> Replies {
    Replies { time_ms: GroupTime::from_ms(5), replies: replies.to_vec() }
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
        single.control().requests.writer.write_group(
            REMOTE_GROUP,
            Batch::new(&[append(key, "x")]),
            RequestContext::internal(within(TIMEOUT)),
        )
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

    // Call 1 is the batch, and calls 2 and 3 are the two writes on their own.
    let (mut outcomes, calls) = two_at_once(move |call| match call {
        3 => written(&Ok(replied(&[Reply::Done]))),
        _ => written(&Err(Declined::Error(returned.clone()))),
    })
    .await;
    // The two are sent again concurrently, so either may arrive first.
    outcomes.sort_by_key(Result::is_ok);
    assert_eq!(outcomes, [Err(full), Ok(replied(&[Reply::Done]))]);
    assert_eq!(calls, 3);
}

/// To *recover* a write, the node queries the leader for the replies that the group has stored for it.
#[tokio::test]
async fn batch_with_an_unknown_outcome_is_recovered_as_a_whole() {
    let unknown = Error::unknown(ErrorKind::NoLeader, "its leadership was lost").group(REMOTE_GROUP);
    let too_short = written(&Ok(replied(&[Reply::Done])));
    let stored = replied(&[Reply::Length(1), Reply::Length(2)]);
    let mut encoded = Vec::new();
    put_replies(&mut encoded, &stored);
    let recovered = written(&Ok(replied(&[Reply::Recovered(encoded.into())])));

    // The first response is missing, cannot be decoded, lacks a reply, or reports an unknown outcome.
    for first in [None, Some(Bytes::from_static(b"\x09")), too_short, written(&Err(Declined::Error(unknown)))]
    {
        let recovered = recovered.clone();
        let results =
            two_at_once(move |call| if call == 1 { first.clone() } else { recovered.clone() }).await;
        assert_eq!(results, ([Ok(replied(&[Reply::Length(1)])), Ok(replied(&[Reply::Length(2)]))], 2));
    }
}
