//! Tests of a group's cluster version, and of the rules of version 1.

use bytes::Bytes;
use quorate_primitives::codec::{put_u32, put_u64, put_value};

use super::*;
use crate::command::arbitrary::packed_at;
use crate::command::*;
use crate::map::{Lookup, SlotSet};
use crate::snapshot::{ChunkWriter, read_all};

const TIME_MS: u64 = 1000;
const VALID_UNTIL: ClusterTime = ClusterTime::from_ms(5000);

fn key() -> Key {
    Key::new(0, b"k").unwrap()
}

fn apply(map: &mut TtlMap, version: ClusterVersion, commands: &[Command]) -> Vec<Reply> {
    map.apply(&packed_at(version, TIME_MS, TIME_MS, commands)).unwrap().replies
}

fn restored(map: &TtlMap) -> TtlMap {
    let chunks: Vec<_> = ChunkWriter::new(map.freeze()).collect();
    read_all(1, &chunks).unwrap()
}

fn put(valid_until: ClusterTime) -> Guarded {
    let (content, expiry, condition) = (Content::Octets, Expiry::Never, Condition::None);
    let set = Command::Set(Set { key: key(), value: "v".into(), content, expiry, condition });
    let request = IdempotentRequest {
        record_key: key().idempotency_record(0, &[7; 16]),
        digest: [1; 16],
        valid_until: Some(valid_until),
        follows: None,
        terms: RecordTerms { ttl_ms: 60_000, budget_bytes: 1 << 20, free_bytes: 0, group: 1 },
    };
    let branch = Branch { compared: Vec::new(), then: vec![set], otherwise: Vec::new() };
    Guarded { request: Some(Box::new(request)), fence: None, shape: ReplyShape::Branch, branch }
}

/// Applies [`put`] as version 1 has encoded it, and as a conversion has marked it.
fn apply_put_of_version_1(map: &mut TtlMap) {
    let Guarded { request: Some(request), branch, .. } = put(VALID_UNTIL) else { unreachable!() };
    let IdempotentRequest { record_key, digest, valid_until, terms, .. } = *request;

    let mut bytes = vec![1];
    put_u64(&mut bytes, TIME_MS);
    put_u64(&mut bytes, TIME_MS);
    put_u32(&mut bytes, 1);
    bytes.push(37);
    put_value(&mut bytes, &(record_key, digest, valid_until, terms.ttl_ms, terms.budget_bytes, terms.group));
    put_value(&mut bytes, &(None::<Fence>, None::<Key>, false));
    let mut encoded = Vec::new();
    Command::Branch(branch).put(&mut encoded);
    bytes.extend_from_slice(&encoded[1..]);

    CommandBatch::mark_version_1(&mut bytes);
    map.apply(&CommandBatch::from_bytes(Bytes::from(bytes)).unwrap()).unwrap();
}

#[test]
fn version_follows_the_highest_entry_and_is_in_snapshots_and_digests() {
    let mut map = TtlMap::owning_all();
    apply(&mut map, ClusterVersion::V3, &[]);
    assert_eq!(restored(&map).cluster_version(), ClusterVersion::V3);
    let digest = map.digest();

    apply(&mut map, ClusterVersion::NEWEST, &[]);
    apply(&mut map, ClusterVersion::V3, &[]);
    assert_eq!(map.cluster_version(), ClusterVersion::NEWEST);
    assert_eq!(restored(&map).cluster_version(), ClusterVersion::NEWEST);
    assert_ne!(map.digest(), digest);
}

#[test]
fn rise_aborts_an_incoming_copy() {
    let (id, slots): (_, SlotSet) = (TxnId(1), [key().slot()].into_iter().collect());
    let copy = |start| [Command::CopySlots(CopySlots { id, start, keys: Vec::new() })];

    for (version, continues) in [(ClusterVersion::PREVIOUS, true), (ClusterVersion::NEWEST, false)] {
        let mut map = TtlMap::new();
        let assign = Command::AssignSlots(AssignSlots { epoch: 1, slots: SlotSet::none() });
        apply(&mut map, ClusterVersion::PREVIOUS, &[assign]);
        assert_eq!(apply(&mut map, ClusterVersion::PREVIOUS, &copy(Some(slots.clone()))), [Reply::Done]);

        let replies = apply(&mut map, version, &copy(None));
        assert_eq!(!matches!(replies[0], Reply::Rejected(_)), continues, "{replies:?}");
    }
}

#[test]
fn version_1_executes_a_request_again_only_after_a_flush() {
    // A replica may have its snapshot at any of the entries.
    for snapshot_at in 0..4 {
        let mut map = TtlMap::owning_all();
        let mut versions = Vec::new();
        for step in 0..4 {
            if step == 2 {
                apply(&mut map, ClusterVersion::V1, &[Command::Flush(Flush::all_slots(None))]);
            } else {
                apply_put_of_version_1(&mut map);
            }
            if step == snapshot_at {
                map = restored(&map);
            }
            versions.push(if let Lookup::Hit(entry) = map.get(&key()) { Some(entry.version) } else { None });
        }

        let [Some(first), Some(retried), None, Some(again)] = versions[..] else { panic!("{versions:?}") };
        assert!(first == retried && again > first, "{versions:?}");
    }
}

#[test]
fn retry_of_a_request_of_version_1_is_refused_after_the_rise() {
    let mut map = TtlMap::owning_all();
    apply_put_of_version_1(&mut map);
    let before = map.get(&key());

    let replies = apply(&mut map, ClusterVersion::NEWEST, &[Command::Guarded(put(VALID_UNTIL))]);
    assert_eq!(replies, [Reply::Rejected(Rejection::RequestExpired { remembered: VALID_UNTIL })]);
    assert_eq!(map.validate(), Ok(()));
    assert_eq!(restored(&map).get(&key()), before);

    let later = put(ClusterTime::from_ms(VALID_UNTIL.as_ms() + 1));
    let replies = apply(&mut map, ClusterVersion::NEWEST, &[Command::Guarded(later)]);
    assert!(matches!(replies[..], [Reply::Stored(_)]), "{replies:?}");
}
