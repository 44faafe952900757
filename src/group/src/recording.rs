//! Compares the messages between replicas with their [recording](quorate_recording).
//!
//! Each case uses the sender's encoder or the receiver's decoder. The tests with several replicas show that
//! the other side agrees. Requests are recorded without the group id that precedes them.

use std::collections::BTreeSet;

use openraft::raft::{AppendEntriesRequest, AppendError, ConflictHint, VoteRequest, VoteResponse};
use quorate_primitives::codec::{Decoder, put_u32, put_u64, put_value};
use quorate_primitives::time::{GroupTime, UnixTime};
use quorate_recording::{Recording, json, show};
use quorate_state::command::BatchBuilder;
use raft_store::types::{
    LeaderId, LogId, Membership, Payload, RaftEntry, SnapshotMeta, StoredMembership, Vote,
};
use raft_store::{Leaderships, messages};

use crate::election::power_loss::VoterReport;
use crate::election::{NO, Poll, YES};
use crate::read::round::{Votes, serve_votes};
use crate::replication::inbound::{append_request, encode_append_response, encode_vote, transfer_request};
use crate::snapshot::receive::{self, Message};
use crate::wire::{self, AppendHeader, Offer};

const LEADER: LeaderId = LeaderId { term: 4, node_id: 2 };
const VOTE: Vote = Vote { leader_id: LEADER, committed: true };

fn log_id(index: u64) -> LogId {
    LogId { leader_id: LeaderId { term: 3, node_id: 1 }, index }
}

/// Returns three voters and a learner.
fn membership() -> Membership {
    Membership::new_with_defaults(vec![BTreeSet::from([1, 2, 3])], [5])
}

fn appends(recording: &mut Recording) {
    let tick = BatchBuilder::new().finish(GroupTime::from_ms(6), UnixTime::from_ms(7));
    let time_ms = Some(GroupTime::from_ms(300));
    let header = AppendHeader { lease: true, lacks_quorum: false, time_ms, first_index: Some(8) };
    for (name, payload) in [
        ("blank", Payload::Blank),
        ("commands", Payload::Normal(tick)),
        ("membership", Payload::Membership(membership())),
    ] {
        let entries = vec![RaftEntry { log_id: log_id(11), payload }];
        let request = AppendEntriesRequest {
            vote: VOTE,
            prev_log_id: Some(log_id(10)),
            leader_commit: Some(log_id(9)),
            entries,
        };
        let bytes = wire::encode(|out| {
            put_value(out, &header);
            messages::put_append(out, &request);
        });
        assert_eq!(recording.decoded("APPEND request", name, bytes, append_request).0, header);
    }

    let hint = Some(ConflictHint::new(vec![log_id(5), log_id(7)]));
    for (name, response) in [
        ("matched", Ok(Some(log_id(11)))),
        ("conflict", Err(AppendError::Conflict { log_id: log_id(10), hint })),
        ("higher vote", Err(AppendError::HigherVote(VOTE))),
    ] {
        recording.case("APPEND response", name, show(&encode_append_response(&response, true, 500)));
    }
    recording.tags("APPEND response", messages::append_response);
}

fn elections(recording: &mut Recording) {
    let mut request = VoteRequest::new(Vote { committed: false, ..VOTE }, Some(log_id(10)));
    let response = VoteResponse::new(VOTE, Some(log_id(9)), false);
    let (put, read) = (messages::put_vote_request, messages::vote_request);
    recording.codec("PRE_VOTE request", "campaign", request.clone(), put, read);
    recording.decoded("PRE_VOTE response", "refusal", encode_vote(&response, false), messages::vote_response);

    request.leadership_transfer_from = Some(VOTE);
    recording.codec("VOTE request", "transfer", request, put, read);
    recording.case("VOTE response", "lost entries", show(&encode_vote(&response, true)));

    let bytes = wire::encode(|out| {
        messages::put_vote(out, &VOTE);
        put_u64(out, 5);
        out.push(1);
        messages::put_log_id(out, &log_id(10));
    });
    let transfer = recording.decoded("TRANSFER request", "with a log", bytes, transfer_request);
    assert_eq!((transfer.from_leader(), *transfer.to_node_id()), (&VOTE, 5));

    let poll = Poll { leader: LEADER, last: Some(log_id(10)) };
    recording.codec("POLL request", "with a log", poll, |out, poll| poll.put(out), Poll::read);
    for subject in ["POLL response", "MAY_LEAD response"] {
        recording.case(subject, "yes", show(&YES));
        recording.case(subject, "no", show(&NO));
    }

    let report = VoterReport { has_synced: true, is_recovering: false, last: Some(log_id(10)) };
    recording.codec("RECOVER response", "leader", report, |out, report| report.put(out), VoterReport::read);

    let query = |input: &mut Decoder| serve_votes(input.take(input.remaining())?, |_| None);
    let response = recording.decoded("QUERY_VOTES request", "two groups", vec![2, 1, 0xac, 2], query);
    recording.case("QUERY_VOTES response", "no replicas", show(&response));
    recording.binary::<Votes>("QUERY_VOTES response", &[json!([[4, 300], null])]);
}

fn snapshots(recording: &mut Recording) {
    let last_membership = StoredMembership::new(Some(log_id(5)), membership());
    let meta = SnapshotMeta { last_log_id: Some(log_id(10)), last_membership };
    let leaderships =
        wire::decode(wire::encode(|out| messages::put_log_id(out, &log_id(2))), Leaderships::read);
    let offer =
        Offer { sender: 2, sequence: 6, chunks: 7, bytes: 300, meta, leaderships: leaderships.unwrap() };
    recording.codec("SNAPSHOT_BEGIN request", "offer", offer, |out, offer| offer.put(out), Offer::read);
    recording.case("SNAPSHOT_BEGIN response", "resumed", show(&receive::encode_begin_response(8, 3)));

    let bytes = &b"\x08\0\0\0\x03\0\0\0frame"[..];
    let read = |input: &mut Decoder| receive::message(wire::SNAPSHOT_CHUNK, input);
    let chunk = recording.decoded("SNAPSHOT_CHUNK request", "chunk", bytes, read);
    assert!(matches!(chunk, Message::Chunk { stream: 8, index: 3, frame } if frame == "frame"));

    let bytes = wire::encode(|out| {
        put_u32(out, 8);
        messages::put_vote(out, &VOTE);
    });
    let read = |input: &mut Decoder| receive::message(wire::SNAPSHOT_END, input);
    let end = recording.decoded("SNAPSHOT_END request", "end", bytes, read);
    assert!(matches!(end, Message::End { stream: 8, vote } if vote == VOTE));
    recording.codec("SNAPSHOT_END response", "vote", VOTE, messages::put_vote, messages::vote);
}

#[test]
fn each_raft_message_matches_its_recording() {
    let mut recording = Recording::new(concat!(env!("CARGO_MANIFEST_DIR"), "/recordings/messages.txt"));
    recording.case("group id", "before a request", show(&wire::body(300, |out| out.extend(b"request"))));
    appends(&mut recording);
    elections(&mut recording);
    snapshots(&mut recording);

    for service in recording.constants(include_str!("wire.rs"), "Service") {
        recording.require(service);
    }
    recording.check();
}
