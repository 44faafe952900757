//! The search for another process with a node's id, and the behaviour of a node that is still starting.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::net::TcpListener;

use super::super::identity::handshake::Hello;
use super::super::identity::moves::tests::{moved, pending, settled};
use super::super::wire::frame::{FrameKind, PeerFrame};
use super::super::{
    CallError, DirectoryMoves, Duplicate, Lane, Move, Net, NewcomerRefusal, Transport, TransportConfig,
};
use super::harness::*;

const CLUSTER: u128 = HELLO.cluster;

/// Returns a node without a cluster, which does not serve yet.
async fn fresh(node: u64) -> Transport {
    let config = TransportConfig { node, listen: any_port(), net: Net::Tcp, heartbeat: LONG };
    let transport = Transport::bind(config).await.unwrap();
    transport.accept();
    transport
}

async fn starting(node: u64, cluster: u128) -> Transport {
    let transport = fresh(node).await;
    transport.set_cluster(cluster);
    transport
}

/// Searches at the address of `other`. Fails if the search waits for its timeout.
async fn find(from: &Transport, other: &Transport) -> Option<Duplicate> {
    let addrs = [other.local_addr().to_string()].into();
    tokio::time::timeout(LONG, from.find_duplicate(&addrs, 2 * LONG)).await.unwrap()
}

#[tokio::test]
async fn original_is_found_while_it_starts_and_while_it_serves() {
    let original = starting(1, CLUSTER).await;
    let copy = starting(1, CLUSTER).await;
    let expected = Some(Duplicate { addr: original.local_addr().to_string(), relay: None });
    assert_eq!(find(&copy, &original).await, expected);
    original.serve(echo());
    assert_eq!(find(&copy, &original).await, expected);
    original.shutdown().await;
    assert_eq!(find(&copy, &original).await, None);
}

#[tokio::test]
async fn own_process_other_nodes_and_other_clusters_are_not_duplicates() {
    let node = starting(1, CLUSTER).await;
    for other in [node.clone(), starting(2, CLUSTER).await, starting(1, CLUSTER + 1).await, fresh(1).await] {
        assert_eq!(find(&node, &other).await, None, "{other:?}");
    }
}

#[tokio::test]
async fn peer_relays_the_query_but_its_memory_proves_nothing() {
    let original = starting(1, CLUSTER).await;
    let copy = starting(1, CLUSTER).await;
    let peer = starting(2, CLUSTER).await;
    peer.serve(echo());
    introduce(&peer, 1, &original);
    let relayed = Duplicate { addr: peer.local_addr().to_string(), relay: Some(2) };
    assert_eq!(find(&copy, &peer).await, Some(relayed));
    assert_eq!(find(&original, &peer).await, None, "the query returns to its sender");
    assert_eq!(peer.last_contact(1), None, "a query is no sign of life");
    original.shutdown().await;
    assert_eq!(find(&copy, &peer).await, None);
}

#[tokio::test]
async fn silent_address_proves_nothing_and_hides_no_duplicate() {
    let silent = TcpListener::bind(any_port()).await.unwrap();
    let silent = silent.local_addr().unwrap().to_string();
    let original = starting(1, CLUSTER).await;
    let copy = starting(1, CLUSTER).await;
    assert_eq!(copy.find_duplicate(&[silent.clone()].into(), Duration::from_millis(20)).await, None);
    let both = [silent, format!("localhost:{}", original.local_addr().port())].into();
    assert!(copy.find_duplicate(&both, LONG).await.is_some());
}

#[tokio::test]
async fn peer_of_a_starting_node_is_welcomed_only_once_it_serves() {
    let node = starting(2, CLUSTER).await;
    let mut peer = Raw::dial(&node).await;
    peer.write(PeerFrame::control(FrameKind::Hello, HELLO.to_bytes())).await;
    // The node has read the hello by the time that it responds on a later connection.
    find(&node, &node).await;
    assert_eq!(node.stats().inbound, 0);
    node.serve(echo());
    assert_eq!(peer.read().await.unwrap().kind, FrameKind::Welcome);
}

async fn member(node: u64) -> Transport {
    let transport = starting(node, CLUSTER).await;
    transport.set_own_address(transport.local_addr().to_string());
    transport.serve(echo());
    transport
}

fn is_duplicated(node: u64, seen_by: &Transport) -> bool {
    seen_by.watch_duplicated().borrow().contains_key(&node)
}

#[tokio::test]
async fn newcomer_is_refused_before_any_call_while_the_incumbent_responds() {
    let (handler, mut calls) = collect();
    let witness = starting(2, CLUSTER).await;
    witness.serve(handler);
    let [incumbent, newcomer] = [member(1).await, member(1).await];
    let mut first_call_of = async |process: &Transport| {
        let respond = async { calls.recv().await.map(|(_, body, responder)| responder.send(body)) };
        tokio::join!(call(process, 2, "hello"), respond).0.unwrap()
    };
    introduce(&incumbent, 2, &witness);
    first_call_of(&incumbent).await;

    introduce(&newcomer, 2, &witness);
    let refusal = call(&newcomer, 2, "from the newcomer").await;

    assert!(matches!(refusal, Err(CallError::Refused(_))), "{refusal:?}");
    let expected = NewcomerRefusal::Incumbent { address: incumbent.local_addr().to_string(), member: 2 };
    assert_eq!(newcomer.refused_as_newcomer().now_or_never(), Some(expected));
    assert_eq!(first_call_of(&incumbent).await, "hello");
    assert!(calls.is_empty() && !is_duplicated(1, &witness));
}

const NEVER: Move = moved(0, 0);
const FIRST: Move = moved(1, 10);
/// An old directory at its recorded address, and at a new one.
const STRAYS: [DirectoryMoves; 2] = [settled(NEVER), pending(NEVER, 11)];
const OUTDATED: NewcomerRefusal = NewcomerRefusal::Outdated { member: 2, moves: 1 };

/// Returns a process of node 1 that knows the address of `witness`, which is node 2.
async fn process_with(moves: DirectoryMoves, witness: &Transport) -> Transport {
    let process = member(1).await;
    process.set_own_moves(moves);
    introduce(&process, 2, witness);
    process
}

#[tokio::test]
async fn process_that_a_move_has_left_behind_is_refused_in_both_directions_without_an_incumbent() {
    for moves in STRAYS {
        let witness = member(2).await;
        witness.learn_move(1, FIRST);
        let stray = process_with(moves, &witness).await;
        let real = process_with(settled(FIRST), &witness).await;

        let called = witness.call_addr(&stray.local_addr().to_string(), 0, "hello".into(), LONG).await;
        assert!(matches!(called, Err(CallError::Refused(_))), "{called:?}");
        assert_eq!(find(&real, &stray).await, None);

        call(&stray, 2, "hello").await.unwrap_err();
        assert_eq!(stray.refused_as_newcomer().now_or_never(), Some(OUTDATED));
        call(&real, 2, "hello").await.unwrap();
    }
}

#[tokio::test]
async fn member_that_has_missed_a_move_drops_and_refuses_its_incumbent() {
    for moves in STRAYS {
        let witness = member(2).await;
        let stray = process_with(moves, &witness).await;
        introduce(&witness, 1, &stray);
        call(&stray, 2, "hello").await.unwrap();
        call(&witness, 1, "hello").await.unwrap();

        let real = process_with(settled(FIRST), &witness).await;
        call(&real, 2, "hello").await.unwrap();

        assert_eq!(tokio::time::timeout(LONG, stray.refused_as_newcomer()).await, Ok(OUTDATED));
        until(|| !witness.reaches(1)).await;
        call(&real, 2, "hello").await.unwrap();
        assert!(!is_duplicated(1, &witness));
    }
}

#[tokio::test]
async fn neither_a_pending_move_nor_a_clone_of_a_moved_directory_displaces_the_incumbent() {
    // The second incumbent has connected before the cluster accepted its move.
    for (first, second) in [(settled(NEVER), pending(NEVER, 10)), (pending(NEVER, 10), settled(FIRST))] {
        let witness = member(2).await;
        let incumbent = process_with(first, &witness).await;
        call(&incumbent, 2, "hello").await.unwrap();

        let newcomer = process_with(second, &witness).await;
        call(&newcomer, 2, "hello").await.unwrap_err();

        let refusal = newcomer.refused_as_newcomer().now_or_never();
        assert!(matches!(refusal, Some(NewcomerRefusal::Incumbent { .. })), "{refusal:?}");
        call(&incumbent, 2, "hello").await.unwrap();
    }
}

#[tokio::test]
async fn refusal_by_a_seed_does_not_stop_the_newcomer() {
    let [incumbent, newcomer, seed] = [member(1).await, member(1).await, member(2).await];
    introduce(&incumbent, 2, &seed);
    call(&incumbent, 2, "hello").await.unwrap();

    let refusal = newcomer.call_addr(&seed.local_addr().to_string(), 0, "hello".into(), LONG).await;

    assert!(matches!(refusal, Err(CallError::Refused(_))), "{refusal:?}");
    assert_eq!(newcomer.refused_as_newcomer().now_or_never(), None);
}

#[tokio::test]
async fn two_admitted_processes_are_refused_by_a_node_that_has_seen_only_one() {
    let [original, copy, witness, other] =
        [member(1).await, member(1).await, member(2).await, member(3).await];
    introduce(&other, 2, &witness);
    introduce(&other, 1, &original);
    introduce(&original, 2, &witness);
    for (from, to) in [(&other, 2), (&other, 1), (&original, 2)] {
        call(from, to, "hello").await.unwrap();
    }

    // The copy is admitted while the original has no connection, as after a long pause.
    original.remove_peer(2);
    until(|| witness.shared.outboxes(1, Lane::Control).is_empty()).await;
    introduce(&copy, 2, &witness);
    call(&copy, 2, "hello").await.unwrap();

    introduce(&original, 2, &witness);
    // The call opens the connection, and may or may not end before the witness closes that.
    let _ = call(&original, 2, "hello").await;
    until(|| [&original, &copy, &witness, &other].into_iter().all(|node| is_duplicated(1, node))).await;
    let mut addresses = [&original, &copy].map(|process| process.local_addr().to_string());
    addresses.sort();
    assert_eq!(other.watch_duplicated().borrow()[&1], addresses);

    copy.shutdown().await;
    until(|| !other.reaches(1) && !original.reaches(2)).await;
    let refusal = other.call_addr(&original.local_addr().to_string(), 0, "hello".into(), LONG).await;
    assert!(matches!(refusal, Err(CallError::Refused(_))), "{refusal:?}");
}

/// Whenever a peer connects, a node sends a numbered *challenge* on all connections of that peer. Two
/// processes are duplicates only if each responds to a challenge that was sent after the other had
/// connected.
#[tokio::test]
async fn late_response_of_a_previous_process_proves_no_duplicate() {
    let witness = member(2).await;
    let (mut previous, _) = Raw::hello(&witness, Hello { node: 1, ..HELLO }).await;
    until(|| witness.stats().inbound == 1).await;

    let restarted = member(1).await;
    introduce(&restarted, 2, &witness);
    call(&restarted, 2, "hello").await.unwrap();
    call(&restarted, 2, "its response to the challenge has arrived").await.unwrap();

    // The previous process had responded to the first challenge, which was sent before the restart.
    let response = |challenge: u64| {
        let mut body = Vec::new();

        // The response names a process (77) and its address.
        quorate_primitives::codec::put_value(&mut body, &(challenge, 77_u64, "previous"));
        PeerFrame::control(FrameKind::ChallengeResponse, body.into())
    };
    previous.write(response(1)).await;

    // The response to this call shows that the witness has processed the frame before it.
    previous.write(PeerFrame::control(FrameKind::Call, "late".into())).await;
    while previous.read().await.unwrap().kind != FrameKind::Response {}
    assert!(!is_duplicated(1, &witness));

    // Only a running process can respond to the challenge that followed the new connection.
    previous.write(response(witness.shared.last_connection.load(Ordering::Relaxed))).await;
    until(|| is_duplicated(1, &witness)).await;
}
