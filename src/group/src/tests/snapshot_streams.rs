//! Tests of interrupted snapshot streams: they resume where they stopped, and never mix chunks.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate_primitives::NodeId;
use quorate_primitives::codec::{Decoder, put_u32};
use quorate_snapshots::StoredSnapshot;
use quorate_transport::peer::{CallError, Lane, Service};
use raft_store::messages;
use raft_store::types::Vote;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::harness::*;
use super::helpers::*;
use super::snapshots::{CHUNKS, assert_same_state, with_one_left_behind};
use crate::wire::Offer;
use crate::{Destination, SnapshotReceiver, wire};

/// Lets `let_in` more chunks through to a node, and no snapshot message after them. Counts the chunks in
/// `passed`.
fn let_chunks_in(rig: &TestGroup, node: NodeId, let_in: usize, passed: &Arc<AtomicUsize>) {
    let passed = passed.clone();
    let mut left = let_in;
    rig.filter(node).drop_if(move |seen| match seen.service {
        wire::SNAPSHOT_CHUNK if left > 0 => {
            left -= 1;
            passed.fetch_add(1, Ordering::Relaxed);
            false
        }
        wire::SNAPSHOT_CHUNK | wire::SNAPSHOT_END => true,
        // A stream that begins after the last admitted chunk must wait for the next call of this function.
        wire::SNAPSHOT_BEGIN => left == 0,
        _ => false,
    });
}

/// Returns the snapshot that a follower received. It becomes current a moment after its state is in use.
async fn received(rig: &TestGroup, follower: NodeId) -> StoredSnapshot {
    until("its snapshot is current", || rig.snapshots(follower).current(GROUP).is_some()).await;
    rig.snapshots(follower).current(GROUP).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn stream_resumes_after_each_partition_despite_new_snapshots() {
    let (rig, behind, ahead) = with_one_left_behind().await;
    let passed = Arc::new(AtomicUsize::new(0));
    for round in 1..=3 {
        let_chunks_in(&rig, behind, 2, &passed);
        rig.heal();
        until("two more chunks came", || passed.load(Ordering::Relaxed) == 2 * round).await;
        rig.isolate(behind);
        rig.write(&ahead, set("key", format!("new {round}"))).await;
        for &node in &ahead {
            rig.at(node).snapshots().take(Instant::now() + LONG).await.unwrap();
            rig.at(node).snapshots().purge_up_to_snapshot(0).await;
        }
    }
    let counted = passed.clone();
    rig.filter(behind).drop_if(move |seen| {
        counted.fetch_add(usize::from(seen.service == wire::SNAPSHOT_CHUNK), Ordering::Relaxed);
        false
    });
    rig.heal();
    assert_same_state(&rig).await;
    let received = received(&rig, behind).await;
    assert!(received.chunks() as usize > CHUNKS);
    assert_eq!(passed.load(Ordering::Relaxed), received.chunks() as usize, "each chunk travelled once");
    let newest = rig.snapshots(ahead[0]).current(GROUP).unwrap();
    assert!(received.metadata().last < newest.metadata().last, "the first one was sent to its end");
    until("the snapshot is released", || {
        ahead.iter().all(|&node| rig.at(node).snapshots().pinned_snapshot_index(0).is_none())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn offline_follower_pins_neither_snapshot_nor_log() {
    let (rig, behind, ahead) = with_one_left_behind().await;
    // By now the leader has tried and failed to offer it a snapshot.
    for number in 0..3 {
        rig.write(&ahead, set("key", format!("newer {number}"))).await;
    }
    rig.converged(&ahead).await;
    let leader = rig.at(rig.leader_of(&ahead).await);
    let covered = leader.snapshots().take(Instant::now() + LONG).await.unwrap();
    leader.snapshots().purge_up_to_snapshot(0).await;
    until("the log behind the newest snapshot goes", || {
        leader.status().view(false).log_first.is_none_or(|first| Some(first) > covered)
    })
    .await;
    assert_eq!(leader.snapshots().pinned_snapshot_index(0), None);
    rig.heal();
    assert_same_state(&rig).await;
    let received = received(&rig, behind).await;
    assert!(received.metadata().last.map(|last| last.index) >= covered, "it got the newest");
}

/// A follower that got its snapshot, and has yet to catch up with what was written meanwhile, needs no second
/// one.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn log_after_a_snapshot_is_retained_for_its_receiver() {
    let (rig, behind, ahead) = with_one_left_behind().await;
    let installed = Arc::new(AtomicBool::new(false));
    let ended = installed.clone();
    let mut ending = false;

    // Drop everything after the end of the snapshot, so that the follower gets no later entries.
    rig.filter(behind).drop_if(move |seen| {
        ending |= seen.service == wire::SNAPSHOT_END;
        ended.store(ending, Ordering::Relaxed);
        ending && seen.service != wire::SNAPSHOT_END
    });
    rig.heal();
    until("it has the snapshot", || {
        installed.load(Ordering::Relaxed) && rig.at(behind).status().metrics().snapshot.is_some()
    })
    .await;
    let leader = rig.at(rig.leader_of(&ahead).await);
    let covered = rig.at(behind).status().metrics().snapshot.map(|last| last.index);
    until("its leader knows", || {
        let replicas = leader.status().view(false).replicas;
        replicas.iter().any(|replica| replica.node == behind && replica.matched >= covered)
    })
    .await;
    for number in 0..5 {
        rig.write(&ahead, set("key", format!("newer {number}"))).await;
    }
    leader.snapshots().take(Instant::now() + LONG).await.unwrap();
    leader.snapshots().purge_up_to_snapshot(0).await;
    assert_eq!(leader.snapshots().pinned_snapshot_index(0), covered, "the log behind it stays");
    let offered = rig.filter(behind).seen(wire::SNAPSHOT_BEGIN).len();
    rig.filter(behind).drop_if(|_| false);
    assert_same_state(&rig).await;
    assert_eq!(rig.filter(behind).seen(wire::SNAPSHOT_BEGIN).len(), offered, "it caught up from the log");
    until("the snapshot is released", || leader.snapshots().pinned_snapshot_index(0).is_none()).await;
}

/// Sends messages to a node's snapshot receiver, as a sender would.
struct Peer<'r> {
    rig: &'r TestGroup,
    from: NodeId,
    to: NodeId,
    snapshot: StoredSnapshot,
}

impl<'r> Peer<'r> {
    /// Returns a peer that sends from the leader, which gets a snapshot of more than two chunks, to a
    /// follower.
    async fn of(rig: &'r TestGroup) -> Self {
        let from = rig.leader().await;
        let to = rig.others(&[from])[0];
        for number in 0..4 {
            rig.write(&VOTERS, set(&format!("bulk-{number}"), super::snapshots::bulk(number))).await;
        }
        rig.at(from).snapshots().take(Instant::now() + LONG).await.unwrap();
        let snapshot = rig.snapshots(from).current(GROUP).unwrap();
        assert!(snapshot.chunks() > 2);
        Self { rig, from, to, snapshot }
    }

    fn offer(&self) -> Offer {
        Offer::of(self.from, &self.snapshot).unwrap()
    }

    async fn call(&self, service: Service, put: impl FnOnce(&mut Vec<u8>)) -> Result<Bytes, CallError> {
        let body = wire::body(GROUP, put);
        self.rig.transport(self.from).call(self.to, Lane::Bulk, service, body, LONG).await
    }

    /// Offers a snapshot. Returns the stream's number and the next chunk that the receiver expects.
    async fn begin(&self, offer: &Offer) -> (u32, u32) {
        let response = self.call(wire::SNAPSHOT_BEGIN, |out| offer.put(out)).await.unwrap();
        wire::decode(response, |input: &mut Decoder| Ok((input.u32()?, input.u32()?))).unwrap()
    }

    async fn chunk(&self, stream: u32, index: u32) -> Result<(), CallError> {
        let frame = self.snapshot.read_raw(index).unwrap();
        self.frame(stream, index, &frame).await
    }

    async fn frame(&self, stream: u32, index: u32, frame: &[u8]) -> Result<(), CallError> {
        let put = |out: &mut Vec<u8>| {
            put_u32(out, stream);
            put_u32(out, index);
            out.extend_from_slice(frame);
        };
        self.call(wire::SNAPSHOT_CHUNK, put).await.map(drop)
    }

    async fn end(&self, stream: u32) -> Result<Vote, CallError> {
        let vote = self.rig.at(self.from).status().metrics().vote;
        let put = |out: &mut Vec<u8>| {
            put_u32(out, stream);
            messages::put_vote(out, &vote);
        };
        let response = self.call(wire::SNAPSHOT_END, put).await?;
        Ok(wire::decode(response, messages::vote).unwrap())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn only_an_identical_offer_resumes_a_stream() {
    let rig = TestGroup::three().await;
    let peer = Peer::of(&rig).await;
    let same = peer.offer();
    let mut meta = same.meta.clone();
    meta.last_log_id.as_mut().unwrap().index += 1;
    let others = [
        Offer { sender: same.sender + 1, ..same.clone() },
        Offer { sequence: same.sequence + 1, ..same.clone() },
        Offer { chunks: same.chunks + 1, ..same.clone() },
        Offer { bytes: same.bytes + 1, ..same.clone() },
        Offer { meta, ..same.clone() },
    ];
    for other in others {
        let (stream, next) = peer.begin(&same).await;
        assert_eq!(next, 0, "what was there before {other:?} is gone");
        peer.chunk(stream, 0).await.unwrap();
        assert_eq!(peer.begin(&same).await.1, 1);
        assert_eq!(peer.begin(&other).await.1, 0, "{other:?}");
    }
    assert_same_state(&rig).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn stray_messages_are_rejected_and_corrupt_chunks_end_the_stream() {
    let rig = TestGroup::three().await;
    let peer = Peer::of(&rig).await;
    let (old, _) = peer.begin(&peer.offer()).await;
    peer.chunk(old, 0).await.unwrap();
    let (stream, next) = peer.begin(&peer.offer()).await;
    assert_eq!(next, 1);
    assert!(peer.chunk(old, 1).await.is_err(), "it is of an earlier attempt");
    assert!(peer.chunk(stream, 0).await.is_err(), "it is there already");
    assert!(peer.chunk(stream, 2).await.is_err(), "one before it is missing");
    assert!(peer.end(stream).await.is_err(), "it is not whole");
    peer.chunk(stream, 1).await.unwrap();
    let mut frame = peer.snapshot.read_raw(2).unwrap().to_vec();

    // Flip one bit, so that the chunk fails its checksum.
    *frame.last_mut().unwrap() ^= 1;
    assert!(peer.frame(stream, 2, &frame).await.is_err());
    assert!(peer.chunk(stream, 2).await.is_err(), "the stream is gone");
    assert_eq!(peer.begin(&peer.offer()).await.1, 0);
    assert_same_state(&rig).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn stream_is_not_resent_after_a_lost_final_response() {
    let rig = TestGroup::three().await;
    let peer = Peer::of(&rig).await;
    let (stream, _) = peer.begin(&peer.offer()).await;
    for index in 0..peer.snapshot.chunks() {
        peer.chunk(stream, index).await.unwrap();
    }
    let vote = peer.end(stream).await.unwrap();
    assert_eq!(peer.end(stream).await.unwrap(), vote);
    let (again, next) = peer.begin(&peer.offer()).await;
    assert_eq!(next, peer.snapshot.chunks());
    assert_eq!(peer.end(again).await.unwrap(), vote);
    assert_same_state(&rig).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn stalled_stream_is_dropped() {
    let rig = TestGroup::three().await;
    let peer = Peer::of(&rig).await;
    let raft = rig.at(peer.to).leadership.raft.clone();
    let store = rig.snapshots(peer.to).clone();
    let kept_for = Duration::from_millis(500);
    let receiver = SnapshotReceiver::spawn_with(
        GROUP,
        store,
        Destination::Replica { raft, install_permit: Arc::new(Semaphore::new(1)) },
        kept_for,
    );
    *rig.filter(peer.to).receiver.lock() = Some(receiver);
    let (stream, _) = peer.begin(&peer.offer()).await;
    peer.chunk(stream, 0).await.unwrap();
    pass(3 * kept_for).await;
    assert!(peer.chunk(stream, 1).await.is_err());
    assert_eq!(peer.begin(&peer.offer()).await.1, 0);
}

/// The snapshot's chunks disappear during the transfer, as if a disk had lost them.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn unreadable_snapshot_is_replaced_by_a_new_one() {
    let (rig, behind, ahead) = with_one_left_behind().await;
    let led_by = rig.leader_of(&ahead).await;
    let leader = rig.at(led_by);
    let streams_started = move |rig: &TestGroup| rig.filter(behind).seen(wire::SNAPSHOT_BEGIN).len();
    rig.filter(behind).drop_if(|seen| seen.service == wire::SNAPSHOT_CHUNK);
    rig.heal();
    until("the stream has begun", || {
        leader.snapshots().pinned_snapshot_index(0).is_some() && streams_started(&rig) > 0
    })
    .await;
    // The next attempt gets no response, so nothing is read while the snapshot is replaced.
    let before = streams_started(&rig);
    rig.filter(behind).drop_if(|seen| [wire::SNAPSHOT_BEGIN, wire::SNAPSHOT_CHUNK].contains(&seen.service));
    until("the stream begins again", || streams_started(&rig) > before).await;
    let store = rig.snapshots(led_by).clone();
    assert!(store.remove(GROUP).unwrap());
    soon(leader.snapshots().take(Instant::now() + LONG)).await.unwrap();
    until("there is another", || store.current(GROUP).is_some()).await;
    rig.filter(behind).drop_if(|_| false);
    let replica = rig.at(behind);
    until("it holds the new state", || {
        value(&replica.reads().read_stale(&one_key("key"))).as_deref() == Some("new")
    })
    .await;
    assert_same_state(&rig).await;
}
