//! What nodes send each other reads back as it was, and anything else is an error and no panic.

use bytes::Bytes;
use proptest::collection::{btree_map, vec};
use proptest::option;
use proptest::prelude::*;
use quorate_base::codec::Decoder;
use quorate_state::command::{Condition, Content, Rejection, Replies, Reply, Written, put_replies};
use quorate_base::key::Key;
use quorate_state::map::{Count, Ends, Entry, Lookup, Page, Position, RemovalCause, SlotSpan, ValuePart, Walk, WatchedChange, WhatChanged};
use quorate_base::slot::SLOTS;

use quorate_common::config::consistency::Consistency;
use crate::rpc;
use crate::rpc::{Declined, Forwarded, GroupAnswer, GroupRead};
use quorate_common::error::{Error, ErrorKind};
use quorate_group::{Batch, ChangePlace, ChangesAfter, ChangesPage, Findings, Follower, GroupQuery, PlacedChange, Reading, WatchedKeys};
use quorate_common::trace::{Protocol, Traced};

fn bytes() -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..40).prop_map(Bytes::from)
}

fn key() -> impl Strategy<Value = Key> {
    (any::<u16>(), vec(any::<u8>(), 1..40)).prop_map(|(namespace, user)| Key::new(namespace, &user).unwrap())
}

fn consistency() -> impl Strategy<Value = Consistency> {
    prop_oneof![Just(Consistency::Linearizable), Just(Consistency::Lease), Just(Consistency::Local)]
}

fn follower() -> impl Strategy<Value = Follower> {
    any::<(u64, u64)>().prop_map(|(node, term)| Follower { node, term })
}

fn lookup() -> impl Strategy<Value = Lookup> {
    prop_oneof![entry().prop_map(Lookup::Hit), Just(Lookup::Miss), Just(Lookup::NotOwner)]
}

fn entry() -> impl Strategy<Value = Entry> {
    (bytes(), any::<u64>(), option::of(0..u64::MAX), any::<u64>(), any::<u64>()).prop_map(
        |(value, version, deadline, created_ms, modified_ms)| Entry {
            len: value.len() as u64,
            value,
            content: Content::Text,
            version,
            deadline,
            created_ms,
            modified_ms,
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
    let between = any::<(i64, i64)>().prop_map(|(start, end)| ValuePart::Between(Ends { start, end }));
    let part = prop_oneof![Just(ValuePart::Whole), Just(ValuePart::Head), between];
    let keys = vec((key(), part), 0..5).prop_map(GroupQuery::Keys);
    let walk = (any::<u16>(), slots(), position(), vec(any::<u8>(), 0..9), any::<(u32, u32, bool)>())
        .prop_map(|(namespace, slots, from, prefix, (limit, bytes, values))| {
            let (limit, bytes) = (limit as usize, bytes as usize);
            GroupQuery::Page(Walk { namespace, slots, from, prefix, limit, bytes, values })
        });
    let count = slots().prop_map(GroupQuery::Count);
    let condition = prop_oneof![Just(Condition::Absent), any::<u64>().prop_map(Condition::Version)];
    let compare = vec((key(), condition), 0..5).prop_map(GroupQuery::Compare);
    let watched = (any::<bool>(), vec(any::<u8>(), 0..9));
    let watched =
        watched.prop_map(|(one, keys)| if one { WatchedKeys::One(keys) } else { WatchedKeys::Prefix(keys) });
    let changes = (option::of(place()), watched).prop_map(|(after, keys)| {
        GroupQuery::Changes(ChangesAfter { after, keys, waits_for_txns: after.is_some() })
    });
    prop_oneof![keys, walk, count, compare, changes]
}

fn place() -> impl Strategy<Value = ChangePlace> {
    any::<(u64, u32)>().prop_map(|(index, item)| ChangePlace { index, item })
}

fn changes() -> impl Strategy<Value = ChangesPage> {
    let what = prop_oneof![
        key().prop_map(WhatChanged::Put),
        key().prop_map(|key| WhatChanged::Removed(key, RemovalCause::Evict)),
        any::<u32>().prop_map(WhatChanged::TookSlots),
    ];
    let change = (place(), what, any::<u64>()).prop_map(|(place, what, version)| PlacedChange {
        place,
        change: WatchedChange { what, version, time_ms: version },
    });
    (vec(change, 0..4), place(), any::<u64>()).prop_map(|(changes, end, version)| ChangesPage {
        changes,
        end,
        version,
    })
}

fn read() -> impl Strategy<Value = GroupRead> {
    (any::<u32>(), consistency(), option::of(follower()), any::<u64>(), query()).prop_map(
        |(group, consistency, follower, timeout_ms, query)| GroupRead {
            group,
            consistency,
            follower,
            timeout_ms,
            query,
        },
    )
}

fn answer() -> impl Strategy<Value = GroupAnswer> {
    let keys = vec(lookup(), 0..5).prop_map(Findings::Keys);
    let page = (vec((key(), option::of(entry())), 0..5), option::of(position()), option::of(any::<u64>()))
        .prop_map(|(found, next, deadline)| Findings::Page(Page { found, next, deadline }));
    let count = any::<([u64; 4], u128)>().prop_map(|([keys, bytes, lock_bytes, expiring], deadlines_ms)| {
        Count { keys, bytes, lock_bytes, expiring, deadlines_ms }
    });
    let count = btree_map(any::<u16>(), count, 0..3).prop_map(Findings::Count);
    let compared = any::<bool>().prop_map(Findings::Compared);
    let changes = option::of(changes()).prop_map(Findings::Changes);
    let findings = prop_oneof![keys, page, count, compared, changes, Just(Findings::NotOwner)];
    (any::<u64>(), any::<u64>(), findings, option::of(any::<u64>())).prop_map(
        |(time_ms, version, findings, staleness_ms)| GroupAnswer {
            answer: Reading { time_ms, version, parted: version / 2, findings },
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
        written.prop_map(|(version, created, deadline, value, len)| {
            Reply::Written(Written { version, created, deadline, value, len })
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
    (any::<u64>(), vec(reply(), 0..5)).prop_map(|(time_ms, replies)| Replies { time_ms, replies })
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

proptest! {
    #[test]
    fn a_forwarded_write_arrives_as_it_left(group: u32, timeout_ms: u64, count: u32, commands in bytes()) {
        let batch = Batch::received(commands, count);
        for trace in [None, Some(Traced::begin(Protocol::Resp, "set", "resp-1-1".into(), None))] {
            let body = rpc::put_write(group, timeout_ms, &batch, trace.as_deref());
            let message = trace.map(|trace| trace.message());
            prop_assert_eq!(rpc::traced(body, rpc::write), Ok((message, (group, timeout_ms, batch.clone()))));
        }
    }

    #[test]
    fn a_forwarded_read_arrives_as_it_left(read in read()) {
        prop_assert_eq!(rpc::traced(rpc::put_read(&read, None), rpc::read), Ok((None, read)));
    }

    #[test]
    fn what_was_written_is_told_as_it_was(replies in replies(), declined in declined()) {
        for answer in [Ok(replies), Err(declined)] {
            let body = rpc::put_forwarded(&answer, put_replies);
            prop_assert_eq!(rpc::forwarded(body, quorate_state::command::replies), Ok(answer));
        }
    }

    #[test]
    fn what_was_found_is_told_as_it_was(found in answer(), declined in declined()) {
        for answer in [Ok(found), Err(declined)] {
            let body = rpc::put_forwarded(&answer, rpc::put_answer);
            prop_assert_eq!(rpc::forwarded(body, rpc::answer), Ok(answer));
        }
    }

    #[test]
    fn a_message_cut_short_or_made_up_is_an_error(found in answer(), noise in bytes(), cut: prop::sample::Index) {
        let whole = rpc::put_forwarded(&Ok(found), rpc::put_answer);
        let short = whole.slice(..cut.index(whole.len()));
        prop_assert!(rpc::forwarded(short, rpc::answer).is_err());
        // Noise may happen to say something; it only must not take the node down.
        let _ = rpc::traced(noise.clone(), rpc::write);
        let _ = rpc::traced(noise.clone(), rpc::read);
        let _: Result<Forwarded<u64>, _> = rpc::forwarded(noise.clone(), Decoder::u64);
        let _ = rpc::forwarded(noise.clone(), rpc::answer);
        let _ = rpc::forwarded(noise, quorate_state::command::replies);
    }
}
