//! Tests of the WAL's read view and entry cache, without a disk.
//!
//! The arguments of `append` are the group, the entries, the number of the operation, and the time in ns.
//! The second argument of `evict` is the number of the last operation that is durable.

use super::*;
use crate::record::LogPosition;

fn entries(indexes: std::ops::Range<u64>) -> Vec<LogEntry> {
    let id = |index| EntryId { term: 1, node: 1, index };
    indexes.map(|index| LogEntry { id: id(index), kind: 0, payload: vec![7; 10].into() }).collect()
}

/// Cache limits that fit this many test entries.
fn limits_for(entries: u64) -> CacheLimits {
    CacheLimits { bytes_max: entries * (CACHED_OVERHEAD_BYTES + 10), since_ns: 0 }
}

fn cached(view: &View) -> Vec<u64> {
    view.groups[&1].cached(0, 9999).map(|cached| cached.entry.id.index).collect()
}

/// The same entries on disk.
fn on_disk(indexes: std::ops::Range<u64>) -> Entries {
    let mut on_disk = Entries::default();
    for LogEntry { id, payload, .. } in entries(indexes) {
        // 38 is `ENTRY_OVERHEAD`, so each entry takes 48 bytes on disk.
        let at = LogPosition { segment: 1, offset: 100 * id.index, len: 38 + payload.len() as u32 };
        on_disk.insert(id, at);
    }
    on_disk
}

#[test]
fn append_with_gap_is_rejected_without_effect() {
    let mut view = View::default();
    view.append(1, &entries(5..7), 1, 0).unwrap();
    assert!(view.append(1, &entries(8..9), 2, 0).is_err());
    assert!(view.append(1, &entries(6..8), 2, 0).is_err());
    assert_eq!(cached(&view), [5, 6]);
    view.purge(1, EntryId { term: 1, node: 1, index: 20 }, None);
    assert!(view.append(1, &entries(22..23), 3, 0).is_err());
    view.append(1, &entries(21..22), 4, 0).unwrap();
}

#[test]
fn only_durable_payloads_are_evicted_oldest_first() {
    let mut view = View::default();
    view.append(1, &entries(0..4), 1, 0).unwrap();
    view.append(1, &entries(4..8), 2, 0).unwrap();
    assert_eq!(
        view.evict(limits_for(0), 1).len(),
        4,
        "evicted entries are returned to be freed outside the lock"
    );
    assert_eq!((cached(&view), view.cached_bytes()), (vec![4, 5, 6, 7], limits_for(4).bytes_max));
    view.evict(limits_for(2), 2);
    assert_eq!((cached(&view), view.cached_bytes()), (vec![6, 7], limits_for(2).bytes_max));
    assert_eq!(view.groups[&1].stored(3, 99), 3..6);
}

#[test]
fn cached_entries_expire_below_the_size_limit() {
    let mut view = View::default();
    for operation in 0..4000 {
        view.append(1, &entries(operation..operation + 1), operation, 10 * operation).unwrap();
    }

    // Entry n was appended at 10 * n ns, so only the last two are recent enough to stay.
    view.evict(CacheLimits { since_ns: 39_980, ..limits_for(9999) }, 3998);
    assert_eq!(cached(&view), [3998, 3999]);
    view.evict(CacheLimits { since_ns: u64::MAX, ..limits_for(9999) }, 3999);
    assert_eq!((cached(&view), view.cached_bytes()), (vec![], 0));
    let queues = (view.groups[&1].cached.capacity(), view.eviction.capacity());
    assert!(queues.0.max(queues.1) <= EVICTION_SLACK, "{queues:?}: the queues must shrink too");
}

#[test]
fn the_eviction_queue_does_not_grow_behind_an_old_payload() {
    let mut view = View::default();

    // This payload stays cached, so its append stays at the front of the eviction queue.
    view.append(2, &entries(0..1), 1, 0).unwrap();
    for round in 0..1000 {
        view.append(1, &entries(round..round + 1), round + 2, 0).unwrap();
        view.purge(1, EntryId { term: 1, node: 1, index: round }, None);
        view.evict(limits_for(9999), round + 2);
    }
    assert!(view.eviction.len() <= 2 + EVICTION_SLACK + 1, "{}", view.eviction.len());
    assert_eq!(view.cached_bytes(), limits_for(1).bytes_max);
}

#[test]
fn a_truncated_payload_is_not_mistaken_for_its_successor() {
    let mut view = View::default();
    view.append(1, &entries(0..2), 1, 0).unwrap();
    view.truncate(1, 1, None);
    view.append(1, &entries(1..2), 2, 0).unwrap();
    view.evict(limits_for(0), 1);
    assert_eq!((view.groups[&1].stored(0, 9), cached(&view)), (0..1, vec![1]));
}

/// Purges and truncates at every index around the boundary between cached and on-disk entries.
#[test]
fn stats_stay_correct_across_the_cache_boundary() {
    let stored = on_disk(0..6);
    for at in 0..12 {
        let mut view = View::default();
        view.append(1, &entries(0..6), 1, 0).unwrap();
        view.append(1, &entries(6..10), 2, 0).unwrap();
        view.evict(limits_for(4), 1);
        assert_eq!((view.groups[&1].stored(0, 99), cached(&view)), (0..6, vec![6, 7, 8, 9]));
        view.purge(1, EntryId { term: 1, node: 1, index: at.min(4) }, Some(&stored));
        view.truncate(1, at, Some(&stored));

        // The purge has removed the entries up to `at`, but at most up to 4, and the truncation those from
        // `at` on. `left` entries remain between them.
        let first = at.min(4) + 1;
        let last = at.min(10) - u64::from(at > 0);
        let left = at.min(10).saturating_sub(first);
        let stats = view.groups[&1].stats();
        assert_eq!((stats.entries, stats.bytes), (left, 48 * left), "{at}");
        assert_eq!(stats.first_index.zip(stats.last_index), (left > 0).then_some((first, last)), "{at}");
        let expected = if left > 0 { last } else { at.min(4) };
        assert_eq!(view.groups[&1].last(Some(&stored)).map(|id| id.index), Some(expected), "{at}");
    }
}

#[test]
fn eviction_queue_does_not_grow_with_truncated_entries() {
    let mut view = View::default();
    view.append(1, &entries(0..1), 1, 0).unwrap();
    for round in 2..1000 {
        view.append(1, &entries(1..2), round, 0).unwrap();
        view.truncate(1, 1, None);
        view.evict(limits_for(9999), round);
    }
    assert!(view.eviction.len() <= 2 + EVICTION_SLACK + 1, "{}", view.eviction.len());
}
