//! Peer messages round-trip, and malformed ones are errors instead of panics.

use crate::rpc;
use crate::rpc::{Declined, Forwarded, GroupRead, GroupResponse};
use bytes::Bytes;
use proptest::collection::{btree_map, vec};
use proptest::option;
use proptest::prelude::*;
use quorate_api::error::{Error, ErrorKind};
use quorate_config::read_consistency::Consistency;
use quorate_group::{
    Batch, ChangePosition, ChangesAfter, ChangesPage, GroupQuery, PositionedChange, QueryOutput, QueryResult,
    WatchedKeys,
};
use quorate_primitives::codec::Decoder;
use quorate_primitives::key::Key;
use quorate_primitives::slot::SLOTS;
use quorate_primitives::time::GroupTime;
use quorate_state::command::{
    Condition, Content, ProposalId, ProposalTag, Rejection, Replies, Reply, Sender, Written, put_replies,
};
use quorate_state::map::{
    ChangeKind, ChangeRecord, Entry, IndexRange, KeyPage, Lookup, Position, RemovalCause, Revision,
    ScanRequest, SlotSet, SlotSpan, Usage, ValuePart,
};
use quorate_telemetry::trace::{Protocol, RequestTrace};

fn bytes() -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..40).prop_map(Bytes::from)
}

fn key() -> impl Strategy<Value = Key> {
    (any::<u16>(), vec(any::<u8>(), 1..40)).prop_map(|(namespace, user)| Key::new(namespace, &user).unwrap())
}

fn consistency() -> impl Strategy<Value = Consistency> {
    prop_oneof![Just(Consistency::Linearizable), Just(Consistency::Lease), Just(Consistency::Local)]
}

fn lookup() -> impl Strategy<Value = Lookup> {
    prop_oneof![entry().prop_map(Lookup::Hit), Just(Lookup::Miss), Just(Lookup::NotOwner)]
}

fn entry() -> impl Strategy<Value = Entry> {
    (bytes(), any::<u64>(), option::of(0..u64::MAX), any::<u64>(), any::<u64>()).prop_map(
        |(value, version, expiry_time, created_ms, modified_ms)| Entry {
            len: value.len() as u64,
            value,
            content: Content::Text,
            version,
            expiry_time: expiry_time.map(GroupTime::from_ms),
            created_ms: GroupTime::from_ms(created_ms),
            modified_ms: GroupTime::from_ms(modified_ms),
        },
    )
}

fn position() -> impl Strategy<Value = Position> {
    (0..SLOTS, any::<u32>()).prop_map(|(slot, hash)| Position::within(slot, hash))
}

fn slots() -> impl Strategy<Value = Vec<SlotSpan>> {
    vec((0..SLOTS, 0..SLOTS), 0..4)
}

fn query() -> impl Strategy<Value = GroupQuery> {
    let between = any::<(i64, i64)>().prop_map(|(start, end)| ValuePart::Range(IndexRange { start, end }));
    let part = prop_oneof![Just(ValuePart::Full), Just(ValuePart::Metadata), between];
    let keys = vec((key(), part), 0..5).prop_map(GroupQuery::Keys);
    let walk = (any::<u16>(), slots(), position(), vec(any::<u8>(), 0..9), any::<(u32, u32, bool)>())
        .prop_map(|(namespace, slots, from, prefix, (limit, bytes, values))| {
            let limit = limit as usize;
            let bytes = bytes as usize;
            GroupQuery::Page(ScanRequest { namespace, slots, from, prefix, limit, bytes, values })
        });
    let count = slots().prop_map(GroupQuery::Count);
    let condition = prop_oneof![Just(Condition::Absent), any::<u64>().prop_map(Condition::Version)];
    let compare = vec((key(), condition), 0..5).prop_map(GroupQuery::Compare);
    let watched = (any::<bool>(), vec(any::<u8>(), 0..9));
    let watched =
        watched.prop_map(|(one, keys)| if one { WatchedKeys::One(keys) } else { WatchedKeys::Prefix(keys) });
    let changes = (option::of(change_position()), watched)
        .prop_map(|(after, keys)| GroupQuery::Changes(ChangesAfter::new(after, keys)));
    prop_oneof![keys, walk, count, compare, changes]
}

fn change_position() -> impl Strategy<Value = ChangePosition> {
    any::<(u64, u32)>().prop_map(|(index, item)| ChangePosition { index, item })
}

fn changes() -> impl Strategy<Value = ChangesPage> {
    let what = prop_oneof![
        key().prop_map(ChangeKind::Put),
        key().prop_map(|key| ChangeKind::Removed(key, RemovalCause::Evict)),
        any::<(u32, u64)>().prop_map(|(from, at)| ChangeKind::AcquiredSlots(
            from,
            Revision(at),
            SlotSet::all()
        )),
    ];
    let change =
        (change_position(), what, any::<u64>()).prop_map(|(index, what, version)| PositionedChange {
            position: index,
            change: ChangeRecord {
                kind: what,
                version,
                revision: Revision(!version),
                time_ms: GroupTime::from_ms(version),
            },
        });
    (vec(change, 0..4), change_position(), any::<u64>()).prop_map(|(changes, end, version)| ChangesPage {
        changes,
        end,
        revision: Revision(version),
        ownership: Box::default(),
    })
}

fn read() -> impl Strategy<Value = GroupRead> {
    (any::<u32>(), consistency(), any::<u64>(), query()).prop_map(
        |(group, consistency, timeout_ms, query)| GroupRead { group, consistency, timeout_ms, query },
    )
}

fn response() -> impl Strategy<Value = GroupResponse> {
    let keys = vec(lookup(), 0..5).prop_map(QueryOutput::Keys);
    let page = (vec((key(), option::of(entry())), 0..5), option::of(position()), option::of(any::<u64>()))
        .prop_map(|(found, next, expiry_time)| {
            QueryOutput::Page(KeyPage { found, next, expiry_time: expiry_time.map(GroupTime::from_ms) })
        });
    let count = any::<([u64; 5], u128)>().prop_map(
        |([keys, bytes, probable_lock_bytes, expiring, expiring_bytes], expiry_time_sum_ms)| Usage {
            keys,
            bytes,
            probable_lock_bytes,
            expiring,
            expiring_bytes,
            expiry_time_sum_ms,
            ..Usage::default()
        },
    );
    let count = btree_map(any::<u16>(), count, 0..3).prop_map(QueryOutput::Count);
    let compared = any::<bool>().prop_map(QueryOutput::Compared);
    let changes = option::of(changes()).prop_map(QueryOutput::Changes);
    let findings = prop_oneof![keys, page, count, compared, changes, Just(QueryOutput::NotOwner)];
    (any::<u64>(), any::<u64>(), findings, option::of(any::<u64>())).prop_map(
        |(time_ms, version, findings, staleness_ms)| GroupResponse {
            reading: QueryResult {
                epochs: Default::default(),
                time_ms: GroupTime::from_ms(time_ms),
                revision: Revision(version),
                last_commit: Revision(version / 2),
                output: findings,
            },
            staleness_ms,
        },
    )
}

fn reply() -> impl Strategy<Value = Reply> {
    prop_oneof![4 => single_reply(), 1 => vec(single_reply(), 0..4).prop_map(Reply::Many)]
}

fn single_reply() -> impl Strategy<Value = Reply> {
    let written = (any::<u64>(), any::<bool>(), option::of(any::<u64>()), option::of(bytes()), any::<u64>());
    prop_oneof![
        written.prop_map(|(version, created, expiry_time, value, len)| {
            Reply::Written(Written {
                version,
                created,
                expiry_time: expiry_time.map(GroupTime::from_ms),
                value,
                len,
            })
        }),
        (any::<bool>(), any::<u64>()).prop_map(|(deleted, version)| Reply::Deleted { deleted, version }),
        Just(Reply::Done),
        option::of(any::<u64>()).prop_map(|current| Reply::Rejected(Rejection::VersionMismatch { current })),
        option::of(entry().prop_map(Box::new)).prop_map(Reply::Found),
        any::<bool>().prop_map(Reply::Bit),
        any::<u64>().prop_map(Reply::Length),
    ]
}

fn replies() -> impl Strategy<Value = Replies> {
    (any::<u64>(), vec(reply(), 0..5))
        .prop_map(|(time_ms, replies)| Replies { time_ms: GroupTime::from_ms(time_ms), replies })
}

fn declined() -> impl Strategy<Value = Declined> {
    let error = ("[ -~]{0,20}", any::<bool>(), option::of(any::<u32>()), option::of(any::<u64>())).prop_map(
        |(detail, certain, group, retry_after_ms)| {
            let new = if certain { Error::not_applied } else { Error::unknown };
            Error { group, retry_after_ms, ..new(ErrorKind::QueueFull, detail) }
        },
    );
    prop_oneof![option::of(any::<u64>()).prop_map(Declined::NotLeader), error.prop_map(Declined::Error)]
}

#[test]
fn read_of_a_slot_out_of_range_is_rejected() {
    let slots = vec![(0, SLOTS)];
    let scan = ScanRequest {
        namespace: 0,
        slots: slots.clone(),
        from: Position::default(),
        prefix: Vec::new(),
        limit: 1,
        bytes: 1,
        values: false,
    };
    for query in [GroupQuery::Page(scan), GroupQuery::Count(slots)] {
        let read: GroupRead = GroupRead { group: 1, consistency: Consistency::Local, timeout_ms: 1, query };
        assert!(rpc::traced(rpc::put_read(&read, None), rpc::read).is_err());
    }
}

proptest! {
    #[test]
    fn forwarded_write_round_trips(group: u32, timeout_ms: u64, count: u32, sequence: u64, commands in bytes()) {
        let id = ProposalId { sender: Sender { node: 3, incarnation: timeout_ms }, sequence };
        let tag = ProposalTag { id, acknowledged_below: sequence / 2, acknowledged: vec![sequence / 3] };
        let mut batch = Batch::received(commands, count);
        batch.namespaces.insert(1024, sequence);
        batch.tag = Some(tag);
        batch.request_starts = vec![count / 2];
        for trace in [None, Some(RequestTrace::begin(Protocol::Resp, "set", "resp-1-1".into(), None))] {
            let body = rpc::put_write(group, timeout_ms, &batch, trace.as_deref());
            let message = trace.map(|trace| trace.message());
            let write = rpc::GroupWrite { group, timeout_ms, batch: batch.clone() };
            prop_assert_eq!(rpc::traced(body, rpc::write), Ok((message, write)));
        }
    }

    #[test]
    fn forwarded_read_round_trips(read in read()) {
        prop_assert_eq!(rpc::traced(rpc::put_read(&read, None), rpc::read), Ok((None, read)));
    }

    #[test]
    fn write_response_round_trips(replies in replies(), declined in declined()) {
        for response in [Ok(replies), Err(declined)] {
            let body = rpc::put_forwarded(&response, put_replies);
            prop_assert_eq!(rpc::forwarded(body, quorate_state::command::replies), Ok(response));
        }
    }

    #[test]
    fn read_response_round_trips(found in response(), declined in declined()) {
        for response in [Ok(found), Err(declined)] {
            let body = rpc::put_forwarded(&response, rpc::put_response);
            prop_assert_eq!(rpc::forwarded(body, rpc::response), Ok(response));
        }
    }

    #[test]
    fn truncated_or_random_message_is_an_error(found in response(), noise in bytes(), cut: prop::sample::Index) {
        let whole = rpc::put_forwarded(&Ok(found), rpc::put_response);
        let short = whole.slice(..cut.index(whole.len()));
        prop_assert!(rpc::forwarded(short, rpc::response).is_err());
        // Random bytes may happen to be valid; they just must not cause a panic.
        let _ = rpc::traced(noise.clone(), rpc::write);
        let _ = rpc::traced(noise.clone(), rpc::read);
        let _: Result<Forwarded<u64>, _> = rpc::forwarded(noise.clone(), Decoder::u64);
        let _ = rpc::forwarded(noise.clone(), rpc::response);
        let _ = rpc::forwarded(noise, quorate_state::command::replies);
    }
}
