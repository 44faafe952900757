//! Compares the messages of the services in this module with their [recording](quorate_recording).
//!
//! Each case uses the sender's encoder, the receiver's decoder, or the type from which both are derived. The
//! tests with several nodes show that the other side agrees.

use std::fmt::Debug;
use std::time::Duration;

use bytes::Bytes;
use quorate_api::error::{Error, ErrorKind};
use quorate_config::namespace::ReplicationMode;
use quorate_config::read_consistency::Consistency;
use quorate_group::{
    Batch, GroupQuery, LeadershipProof, NoPlace, QueryOutput, QueryResult, ReadEpochs, ReadIndex,
    ReadIndexRequest, WatchedKeys, wire,
};
use quorate_primitives::codec::{DecodeError, Decoder, put_bytes, put_u64, put_value};
use quorate_primitives::key::Key;
use quorate_primitives::outcome::Outcome;
use quorate_primitives::time::GroupTime;
use quorate_recording::{Recording, Value, json, sample, show};
use quorate_state::command::{Condition, Content, Replies, Reply, put_replies, replies};
use quorate_state::map::{
    ChangeKind, DeferredRead, Entry, KeyPage, Lookup, Position, RemovalCause, Revision, ValuePart,
};
use quorate_telemetry::trace::{Protocol, RequestTrace};

use super::{Declined, Forwarded, GroupRead, GroupResponse};
use crate::catalog::store::StoredMetadata;
use crate::features::blocked_keys::WaitRequest;
use crate::features::lock_queues::QueueMessage;
use crate::features::mirror::transfer::TransferStart;
use crate::features::resp_bridge::broadcast::BatchHeader;
use crate::features::resp_bridge::script_frames::ScriptResponse;
use crate::reads::shared_reads;
use crate::reads::view_reader::ViewRequest;
use crate::rpc;

/// The services whose messages are defined in another module or crate, and are recorded there.
const RECORDED_ELSEWHERE: [&str; 12] = [
    // The module `txn`.
    "LATCH",
    "TXN_IS_ACTIVE",
    "JOIN_ROUND",
    "PRECHECK",
    // `quorate-cluster`.
    "PROBE",
    "BOOTSTRAP_PREPARE",
    "BOOTSTRAP_COMMIT",
    "JOIN",
    "ADMIN",
    // `quorate-redis-server`.
    "PUBSUB_QUERY",
    "SCRIPT",
    "DEFERRED_SCRIPT",
];

/// A key in a sample. It begins with the two bytes of its namespace.
const KEY: &str = "\0\x07key";

fn key() -> Key {
    sample(KEY.into())
}

/// Records the response of a service that forwards a request to a leader.
fn forwarded<T: PartialEq + Debug>(
    recording: &mut Recording,
    subject: &str,
    response: Forwarded<T>,
    put: impl FnOnce(&mut Vec<u8>, &T),
    read: impl FnOnce(&mut Decoder) -> Result<T, DecodeError>,
) {
    let body = rpc::put_forwarded(&response, put);
    recording.case(subject, if response.is_ok() { "result" } else { "declined" }, show(&body));
    assert_eq!(rpc::forwarded(body, read), Ok(response), "{subject}");
}

fn errors(recording: &mut Recording) {
    let error = json!({
        "kind": "no-leader", "detail": "why", "outcome": "unknown", "group": 1, "leader": 2,
        "retry_after_ms": 3, "current_version": 4
    });
    recording.binary::<Declined>("Declined", &[json!({"NotLeader": 2}), json!({"Error": error})]);
    recording.json::<Error>("Error", &[error]);
    recording.variants::<ErrorKind>("ErrorKind");
    recording.variants::<Outcome>("Outcome");
}

fn writes(recording: &mut Recording) {
    let plain = Batch::received("commands".into(), 2);
    let mut full = plain.clone().with_latch(Some(5)).with_replication(ReplicationMode::SemiSync);
    full.lock_timeout = Some(Duration::from_millis(1500));
    full.is_round = true;
    full.request_starts = vec![1];
    full.namespaces.insert(7, 8);
    full.tag = sample(json!({
        "id": {"sender": {"node": 3, "incarnation": 99}, "sequence": 12}, "acknowledged_below": 9,
        "acknowledged": [10]
    }));

    let trace = RequestTrace::begin(Protocol::Resp, "set", "resp-1-1".into(), None);
    for (name, batch, trace) in [("plain", plain, None), ("all options", full, Some(&*trace))] {
        let body = rpc::put_write(4, 300, &batch, trace);
        recording.case("WRITE request", name, show(&body));
        assert_eq!(rpc::traced(body, rpc::write).unwrap().1.batch, batch);
    }
    recording.variants::<ReplicationMode>("ReplicationMode");

    let applied = Replies { time_ms: GroupTime::from_ms(6), replies: vec![Reply::Length(300), Reply::Done] };
    for response in [Ok(applied), Err(Declined::NotLeader(Some(2)))] {
        forwarded(recording, "WRITE response", response, put_replies, replies);
    }
}

fn read_requests(recording: &mut Recording) {
    let scan = json!({
        "namespace": 7, "slots": [[1, 300]], "from": 4_294_967_301_u64, "prefix": [112], "limit": 10,
        "bytes": 20, "values": true
    });
    let changes =
        json!({"after": {"index": 5, "item": 6}, "keys": {"Prefix": [112]}, "last_migration_until": 8});
    for (name, query) in [
        ("keys", GroupQuery::Keys(vec![(key(), ValuePart::Full), (key(), ValuePart::UpTo(300))])),
        ("page", GroupQuery::Page(sample(scan))),
        ("count", GroupQuery::Count(vec![(1, 300)])),
        ("compare", GroupQuery::Compare(vec![(key(), Condition::Version(5))])),
        ("changes", GroupQuery::Changes(sample(changes))),
    ] {
        let read = GroupRead { group: 4, consistency: Consistency::Lease, timeout_ms: 300, query };
        let body = rpc::put_read(&read, None);
        recording.case("READ request", name, show(&body));
        assert_eq!(rpc::traced(body, rpc::read), Ok((None, read)));
    }

    recording.tags("GroupQuery", rpc::query);
    recording.variants::<Consistency>("Consistency");
    recording.variants::<WatchedKeys>("WatchedKeys");
}

fn read_responses(recording: &mut Recording) {
    let entry = Entry {
        value: "value".into(),
        len: 9,
        content: Content::Text,
        version: 1,
        expiry_time: Some(GroupTime::from_ms(2)),
        created_ms: GroupTime::from_ms(3),
        modified_ms: GroupTime::from_ms(4),
    };
    let found = vec![(key(), Some(entry.clone())), (key(), None)];
    let page =
        KeyPage { found, next: Some(Position::within(1, 5)), expiry_time: Some(GroupTime::from_ms(6)) };
    let usage = json!({"7": {
        "keys": 1, "bytes": 2, "probable_lock_bytes": 3, "expiring": 4, "expiring_bytes": 5, "expiry_time_sum_ms": 6
    }});
    let changes = json!({
        "changes": [{
            "position": {"index": 1, "item": 2},
            "change": {"kind": {"Put": KEY}, "version": 3, "revision": 4, "time_ms": 5}
        }],
        "end": {"index": 6, "item": 7}, "revision": 8,
        "ownership": {"epoch": 9, "owned": [10], "released": [[11, [12]]], "incoming": 13}
    });

    for output in [
        QueryOutput::Keys(vec![Lookup::Hit(entry), Lookup::Miss, Lookup::NotOwner]),
        QueryOutput::Page(page),
        QueryOutput::Count(sample(usage)),
        QueryOutput::Compared(true),
        QueryOutput::Changes(sample(changes)),
        QueryOutput::NotOwner,
    ] {
        // A new variant makes this match incomplete, and then needs a case above.
        let subject = match output {
            QueryOutput::Keys(_) => "READ response Keys",
            QueryOutput::Page(_) => "READ response Page",
            QueryOutput::Count(_) => "READ response Count",
            QueryOutput::Compared(_) => "READ response Compared",
            QueryOutput::Changes(_) => "READ response Changes",
            QueryOutput::NotOwner => "READ response NotOwner",
        };
        let reading = QueryResult {
            time_ms: GroupTime::from_ms(21),
            revision: Revision(22),
            last_commit: Revision(23),
            epochs: ReadEpochs { latest: 24, deleted_at: 25 },
            output,
        };
        let response = Ok(GroupResponse { reading, staleness_ms: Some(26) });
        forwarded(recording, subject, response, rpc::put_response, rpc::response);
    }

    recording.variants::<RemovalCause>("RemovalCause");
    recording.binary::<ChangeKind>(
        "ChangeKind",
        &[
            json!({"Put": KEY}),
            json!({"Removed": [KEY, "Evict"]}),
            json!({"Flushed": [7, [5]]}),
            json!({"Invalidated": [{"Tag": [7, "red"]}, [5]]}),
            json!({"AcquiredSlots": [3, 4, [5]]}),
        ],
    );

    let selection = json!({"indexes": {"start": 1, "end": 5}, "is_reversed": true, "projection": "Pairs"});
    recording.binary::<DeferredRead>(
        "DeferredRead",
        &[
            json!({"Range": [KEY, selection]}),
            json!({"Remote": {"node": 2, "id": 3, "count": 4}}),
            json!({"CallAt": 300}),
        ],
    );
}

fn shared_reads(recording: &mut Recording) {
    let proof = json!({"Follower": {"node": 2, "term": 3}});
    let read_index: ReadIndexRequest = sample(json!({"proof": proof, "read_positions": [300]}));
    let request = wire::encode(|out| {
        put_value(out, &(400_u32, read_index, 1_usize));
        rpc::put_query(out, &GroupQuery::Keys(vec![(key(), ValuePart::Full)]));
    });
    let requests =
        recording.decoded("SHARED_READS request", "one query", request, shared_reads::group_requests);
    assert_eq!(requests.len(), 1);
    recording.variants::<LeadershipProof>("LeadershipProof");

    let read_index: ReadIndex = sample(json!({"term": 3, "node_id": 1, "index": 300, "time_ms": 5}));
    let response = wire::encode(|out| {
        put_value(out, &Some(read_index));
        put_bytes(out, b"result");
    });
    let read = |input: &mut Decoder| shared_reads::confirmed(input, 1);
    assert!(recording.decoded("SHARED_READS response", "one result", response, read).is_some());
}

fn views_and_snapshots(recording: &mut Recording) {
    let fetch = json!({"Fetch": {"group": 4, "key": KEY, "base": 300}});
    recording.binary::<ViewRequest>("FROZEN_VIEW request", &[fetch, json!({"Piece": [1, 2]})]);
    let start = json!({
        "id": 3, "group": 4, "key": KEY, "stamp_key": "\0\x08stamp", "deleted": {"time_ms": 5, "version": 6},
        "cluster": [9]
    });
    recording.binary::<TransferStart>("MIRROR_VIEW request", &[start]);
    for subject in ["FROZEN_VIEW response", "MIRROR_VIEW response"] {
        forwarded(
            recording,
            subject,
            Ok(Bytes::from("piece")),
            |out, piece| put_bytes(out, piece),
            Decoder::bytes,
        );
    }

    recording.case("SNAPSHOT_REQUEST request", "index", show(&rpc::put_snapshot_request(4, 300)));
    forwarded(
        recording,
        "SNAPSHOT_REQUEST response",
        Ok(301),
        |out, index| put_u64(out, *index),
        Decoder::u64,
    );
    let stored = [json!({"version": 300, "json": "metadata"}), Value::Null];
    recording.binary::<Option<StoredMetadata>>("METADATA response", &stored);
}

fn waits(recording: &mut Recording) {
    recording.binary::<WaitRequest>(
        "BLOCKED_KEYS request",
        &[
            json!({"AwaitElements": {
                "group": 4, "keys": [KEY], "waited_ms": 5, "tried_ms": 6, "wait": [2, 300]
            }}),
            json!({"CancelWait": {"group": 4, "keys": [KEY], "wait": [2, 300]}}),
        ],
    );

    let request = json!({"key": KEY, "owner": "ann", "id": [2, 300]});
    recording.binary::<QueueMessage>(
        "LOCK_QUEUE request",
        &[
            json!({"Wait": {"group": 4, "request": request, "limit": {"secs": 5, "nanos": 6}}}),
            json!({"Leave": {"group": 4, "request": request, "keeps_place": true}}),
            json!({"Cancel": {"group": 4, "key": KEY, "owner": "ann"}}),
        ],
    );
    recording
        .binary::<Result<(), NoPlace>>("LOCK_QUEUE response", &[json!({"Ok": null}), json!({"Err": "Full"})]);
    recording.variants::<NoPlace>("NoPlace");
}

#[test]
fn each_service_matches_its_recording() {
    let mut recording = Recording::new(concat!(env!("CARGO_MANIFEST_DIR"), "/recordings/services.txt"));
    for record in [errors, writes, read_requests, read_responses, shared_reads, views_and_snapshots, waits] {
        record(&mut recording);
    }

    // These services carry the Redis server's messages.
    recording
        .binary::<ScriptResponse>("SCRIPTS response", &[json!({"Ready": "reply"}), json!({"Deferred": 300})]);
    recording
        .binary::<BatchHeader>("BROADCAST request", &[json!({"stream": 1, "first": 2, "dropped_ms": 3})]);

    for service in recording.constants(include_str!("mod.rs"), "Service") {
        if !RECORDED_ELSEWHERE.contains(&service) {
            recording.require(service);
        }
    }
    recording.check();
}
