//! Request routing: what is retried, what never is, and which outcome the client sees.

use std::time::Duration;

use bytes::Bytes;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_config::read_consistency::Consistency;
use quorate_group::{Batch, GroupQuery, QueryOutput, QueryResult};
use quorate_node::RequestContext;
use quorate_node::rpc;
use quorate_node::rpc::{Declined, Forwarded, GroupRead, GroupResponse};
use quorate_primitives::outcome::Outcome;
use quorate_primitives::time::GroupTime;
use quorate_state::command::{Command, Rejection, Replies, Reply, Txn, put_replies};
use quorate_state::map::{Lookup, Revision, ValuePart};
use quorate_transport::limits::PROPOSAL_BYTES_MAX;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::Instant;

use super::fakes::*;

const SECOND: Duration = Duration::from_secs(1);

fn written(outcome: &Forwarded<Replies>) -> Option<Bytes> {
    Some(rpc::put_forwarded(outcome, put_replies))
}

fn done() -> Replies {
    Replies { time_ms: GroupTime::from_ms(5), replies: vec![Reply::Done] }
}

async fn write(single: &SingleNode) -> Result<Replies> {
    single
        .control()
        .requests
        .writer
        .write_group(
            REMOTE_GROUP,
            Batch::new(&[append("key", "x")]),
            RequestContext::internal(within(SECOND)),
        )
        .await
}

/// Returns a write's result and the number of calls, given the leader's response to the write, to the query
/// that recovers the write's outcome, and to later calls.
async fn written_to_a_leader_that(first: Option<Bytes>, recovery: Reply) -> (Result<Replies>, usize) {
    let single = SingleNode::start().await;
    let respond = move |call| match call {
        1 => first.clone(),
        2 => written(&Ok(Replies { time_ms: GroupTime::from_ms(6), replies: vec![recovery.clone()] })),
        _ => written(&Ok(done())),
    };
    let leader = FakePeer::start(2, rpc::WRITE, respond).await;
    single.introduce(2, &leader.addr());
    let batch = Batch::new(&[append("key", "x")]);
    (
        single
            .control()
            .requests
            .writer
            .write_group(REMOTE_GROUP, batch, RequestContext::internal(within(30 * SECOND)))
            .await,
        leader.calls(),
    )
}

/// The responses that leave the outcome of a write unknown: none at all, an error that says so, and bytes
/// that cannot be decoded.
fn lost_responses() -> [Option<Bytes>; 3] {
    let unknown = Error::unknown(ErrorKind::NoLeader, "its leadership was lost").group(REMOTE_GROUP);
    [None, written(&Err(Declined::Error(unknown))), Some(Bytes::from_static(b"\x09"))]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn applied_write_gets_its_stored_reply_and_is_not_sent_again() {
    let stored = Replies { time_ms: GroupTime::from_ms(4), replies: vec![Reply::Length(1)] };
    let mut encoded = Vec::new();
    put_replies(&mut encoded, &stored);
    for lost in lost_responses() {
        let recovery = Reply::Recovered(encoded.clone().into());
        assert_eq!(written_to_a_leader_that(lost, recovery).await, (Ok(stored.clone()), 2));
    }
}

/// `Decided(false)` means that the write was not applied, and is *fenced*: the group will refuse it if it
/// still arrives. So it is safe to send it again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fenced_write_is_sent_again() {
    assert_eq!(written_to_a_leader_that(None, Reply::Decided(false)).await, (Ok(done()), 3));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_whose_record_has_expired_is_unknown_and_not_sent_again() {
    let (outcome, calls) = written_to_a_leader_that(None, Reply::Rejected(Rejection::Missing)).await;
    assert_eq!((outcome.unwrap_err().outcome, calls), (Some(Outcome::Unknown), 2));
}

/// If the query for a write's outcome is refused, the write itself may still have been applied.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_that_cannot_be_recovered_is_unknown() {
    let single = SingleNode::start().await;
    let refusal = written(&Err(Declined::Error(Error::not_applied(ErrorKind::QueueFull, "full"))));

    // The write gets no response, and every later call is refused.
    let leader = FakePeer::start(2, rpc::WRITE, move |call| refusal.clone().filter(|_| call > 1)).await;
    single.introduce(2, &leader.addr());
    assert_eq!(write(&single).await.unwrap_err().outcome, Some(Outcome::Unknown));
}

/// Relays connections to `target` until `is_paused` changes. They then stay open, like those of a paused
/// process.
async fn relay(listener: TcpListener, target: String, is_paused: watch::Receiver<bool>) {
    while let Ok((mut inbound, _)) = listener.accept().await {
        let Ok(mut outbound) = TcpStream::connect(&target).await else { return };
        let mut is_paused = is_paused.clone();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = is_paused.changed() => std::future::pending::<()>().await,
                _ = copy_bidirectional(&mut inbound, &mut outbound) => {}
            }
        });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_without_a_replica_stops_waiting_for_a_paused_leader() {
    let single = SingleNode::start().await;
    let leader = FakePeer::start(2, rpc::WRITE, |_| written(&Ok(done()))).await;
    let listener = TcpListener::bind(any_local_addr()).await.unwrap();
    single.introduce(2, &listener.local_addr().unwrap().to_string());
    let (pause, is_paused) = watch::channel(false);
    tokio::spawn(relay(listener, leader.addr(), is_paused));
    let requests = &single.control().requests;
    let batch = Batch::new(&[append("key", "x")]);
    // Only a node that has been in contact can fail.
    let _ = requests
        .writer
        .write_group(REMOTE_GROUP, batch.clone(), RequestContext::internal(within(30 * SECOND)))
        .await;

    pause.send_replace(true);
    let deadline = within(60 * SECOND);
    requests.writer.try_write(2, REMOTE_GROUP, &batch, RequestContext::internal(deadline)).await;
    assert!(Instant::now() < deadline, "no time is left to recover the write");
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
    let txn = Command::Txn(Txn::new(vec![], vec![half.clone(), half]));
    let error = single
        .control()
        .requests
        .writer
        .write_group(REMOTE_GROUP, Batch::new(&[txn]), RequestContext::internal(within(SECOND)))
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
    let one = one.await;
    let other = other.await;
    single.introduce(2, &one.addr());
    single.introduce(3, &other.addr());
    let deadline = within(SECOND);
    let error = write(&single).await.unwrap_err();
    // If the last attempt was in flight at the deadline, the outcome is unknown.
    let expected = if error.kind == ErrorKind::Timeout { Outcome::Unknown } else { Outcome::NotApplied };
    assert_eq!(error.outcome, Some(expected), "{error:?}");
    assert!(Instant::now() < deadline + SECOND);

    // With a pause of 10 ms (`ROUTE_PAUSE`) between them, about 100 attempts fit into the second.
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
        epochs: Default::default(),
        time_ms: GroupTime::from_ms(9),
        revision: Revision(1),
        last_commit: Revision(0),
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
        timeout_ms,
        query: one_key(),
    };
    let pending =
        single.control().requests.reader.read_group(read(5000), RequestContext::internal(within(5 * SECOND)));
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
    let consistency = Consistency::Lease;
    let query = one_key();
    let read = GroupRead { group: REMOTE_GROUP, consistency, timeout_ms: 300, query };
    let error = single
        .control()
        .requests
        .reader
        .read_group(read, RequestContext::internal(within(SECOND / 3)))
        .await
        .unwrap_err();
    assert_eq!((error.kind, error.outcome), (ErrorKind::NoLeader, None));
}
