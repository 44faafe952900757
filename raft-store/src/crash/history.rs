//! A group's reference history: its committed entries, and the state that every replica must have after each.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use openraft::storage::{RaftSnapshotBuilder as _, RaftStateMachine as _};
use openraft::vote::RaftLeaderId as _;
use parking_lot::Mutex;
use quorate_primitives::GroupId;
use quorate_primitives::key::Key;
use quorate_primitives::power_loss::TestRng;
use quorate_primitives::time::{GroupTime, UnixTime};
use quorate_snapshots::fault_injection::FaultySnapshots;
use quorate_state::command::{
    AssignSlots, BatchBuilder, Command, Condition, Content, Delete, Expiry, Incr, Set,
};
use quorate_state::map::{Lookup, SlotSet, TtlMap};

use crate::{
    ApplyObserver, GroupSnapshot, GroupStateMachine, LeaderId, LogId, Membership, Payload, RaftEntry,
    StoredMembership,
};

/// Entries of a group's whole history.
pub(super) const ENTRIES: u64 = 40;
/// The average number of entries per leader.
const ENTRIES_PER_LEADER: u64 = 8;
/// The number of keys with ordinary values. As many further keys are counters.
const KEYS: u64 = 6;
/// The maximum size of a value. A few such values fill a log segment.
const VALUE_BYTES_MAX: u64 = 120;

/// The entries a group commits, with the state after each.
pub(super) struct History {
    pub(super) group: GroupId,
    entries: Vec<RaftEntry>,
    states: Vec<State>,
    /// Another replica's snapshots, built lazily.
    snapshots: Mutex<BTreeMap<u64, GroupSnapshot>>,
}

impl History {
    pub(super) fn new(group: GroupId, rng: &mut TestRng) -> Arc<Self> {
        // Committed entries have even terms, which leaves the odd ones for the entries of `diverging`.
        let mut term = 2;
        let mut entries = Vec::new();
        for index in 0..ENTRIES {
            term += 2 * u64::from(rng.below(ENTRIES_PER_LEADER) == 0);
            let log_id = LogId { leader_id: LeaderId::new(term, 1), index };
            entries.push(RaftEntry { log_id, payload: payload(index, rng) });
        }
        let states = states(group, &entries);
        Arc::new(Self { group, entries, states, snapshots: Mutex::default() })
    }

    /// The entry committed at `index`.
    pub(super) fn entry(&self, index: u64) -> &RaftEntry {
        &self.entries[index as usize]
    }

    /// The entries committed in `range`.
    pub(super) fn entries(&self, range: std::ops::Range<u64>) -> Vec<RaftEntry> {
        range.map(|index| self.entry(index).clone()).collect()
    }

    pub(super) fn id(&self, index: u64) -> LogId {
        self.entry(index).log_id
    }

    /// Returns a conflicting entry at `index`, from a leader that was elected after entry `from - 1` and
    /// never replicated it.
    pub(super) fn diverging(&self, from: u64, index: u64) -> RaftEntry {
        let term = from.checked_sub(1).map_or(2, |before| self.id(before).leader_id.term) + 1;
        let mut packer = BatchBuilder::new();
        packer.push(&set(0, Bytes::from_static(b"never committed"), Expiry::Never));

        // Node 9 leads no committed entry. The huge timestamp would expire all keys with a TTL if the entry
        // were applied.
        let log_id = LogId { leader_id: LeaderId::new(term, 9), index };
        RaftEntry {
            log_id,
            payload: Payload::Normal(
                packer.finish(GroupTime::from_ms(u64::MAX >> 1), UnixTime::from_ms(index)),
            ),
        }
    }

    /// Returns another replica's snapshot as of entry `index`.
    pub(super) async fn snapshot(self: &Arc<Self>, index: u64) -> GroupSnapshot {
        let cached = self.snapshots.lock().get(&index).cloned();
        if let Some(model) = cached {
            return model;
        }
        let store = FaultySnapshots::default().open_store().unwrap();
        let mut peer = GroupStateMachine::new(self.group, store, self.clone());
        let entries = self.entries(0..index + 1).into_iter().map(|entry| Ok((entry, None)));
        peer.apply(futures_util::stream::iter(entries)).await.unwrap();
        let snapshot = peer.get_snapshot_builder().await.build_snapshot().await.unwrap();
        self.snapshots.lock().insert(index, snapshot.clone());
        snapshot
    }

    /// The members as of entry `last`.
    pub(super) fn members(&self, last: Option<LogId>) -> StoredMembership {
        let before = &self.entries[..last.map_or(0, |last| last.index as usize + 1)];
        let set = before.iter().rev().find_map(|entry| match &entry.payload {
            Payload::Membership(members) => Some(StoredMembership::new(Some(entry.log_id), members.clone())),
            _ => None,
        });
        set.unwrap_or_default()
    }

    /// Asserts that `map` is byte for byte the state after entry `last`.
    pub(super) fn check(&self, last: &LogId, map: &TtlMap) {
        self.applied(last, map);
        let expected = self.states[last.index as usize].digest;
        assert_eq!(map.digest(), expected, "group {}: wrong state after {last}", self.group);
    }
}

/// Checks every state that a state machine makes visible.
impl ApplyObserver for History {
    fn applied(&self, last: &LogId, map: &TtlMap) {
        assert_eq!(*last, self.id(last.index), "group {}: applied what was not committed", self.group);
        let expected = &self.states[last.index as usize].summary;
        assert_eq!(summarize(map), *expected, "group {}: wrong state after {last}", self.group);
    }

    fn restored(&self, map: &TtlMap) {
        let summary = summarize(map);
        let is_known = self.states.iter().any(|state| state.summary == summary);
        assert!(is_known, "group {}: restored a state that is not in the history", self.group);
    }
}

/// The state after an entry.
struct State {
    /// The cheap summary that is compared after every entry, since a digest visits every slot.
    summary: Summary,
    digest: u64,
}

#[derive(Debug, PartialEq)]
struct Summary {
    /// The map's group time, which the timestamps of the entries advance.
    time_ms: u64,
    version: u64,
    keys: Vec<Lookup>,
}

fn summarize(map: &TtlMap) -> Summary {
    let keys = (0..2 * KEYS).map(|number| map.get(&key(number))).collect();
    Summary { time_ms: map.time_ms().as_ms(), version: map.version(), keys }
}

fn states(group: GroupId, entries: &[RaftEntry]) -> Vec<State> {
    // Group 0 is the meta group, which owns all slots from the start.
    let mut map = if group == 0 { TtlMap::owning_all() } else { TtlMap::new() };
    let after = |entry: &RaftEntry| {
        if let Payload::Normal(packed) = &entry.payload {
            map.apply(packed).unwrap();
        }
        State { summary: summarize(&map), digest: map.digest() }
    };
    entries.iter().map(after).collect()
}

fn key(number: u64) -> Key {
    Key::new(0, format!("key {number}").as_bytes()).unwrap()
}

fn set(number: u64, value: Bytes, expiry: Expiry) -> Command {
    let key = key(number);
    let content = Content::Octets;
    let condition = Condition::None;
    Command::Set(Set { key, value, content, expiry, condition })
}

/// Returns a random payload for the entry at `index`. Entry 1 always assigns all slots to the group,
/// because the later commands would otherwise change nothing.
fn payload(index: u64, rng: &mut TestRng) -> Payload {
    let mut packer = BatchBuilder::new();
    match (index, rng.below(8)) {
        (0, _) | (_, 0) if index != 1 => {
            // The voters are always the same. The learner's id makes each membership distinct.
            return Payload::Membership(Membership::new_with_defaults(vec![[1, 2, 3].into()], [index + 10]));
        }
        (1, _) => packer.push(&Command::AssignSlots(AssignSlots { epoch: 1, slots: SlotSet::all() })),
        (_, 1) => return Payload::Blank,
        _ => {
            for _ in 0..=rng.below(2) {
                packer.push(&command(rng));
            }
        }
    };
    // Not every entry moves time, and some let keys expire.
    Payload::Normal(packer.finish(GroupTime::from_ms(index / 2 * 1000), UnixTime::from_ms(index)))
}

/// Returns a random command. Half are counter increments, which reveal an entry that is applied twice or
/// skipped.
fn command(rng: &mut TestRng) -> Command {
    let number = rng.below(KEYS);
    match rng.below(6) {
        0 => Command::Delete(Delete { key: key(number), condition: Condition::None }),
        1 | 2 => {
            let value = vec![rng.below(256) as u8; rng.below(VALUE_BYTES_MAX) as usize];
            set(number, value.into(), Expiry::AfterMs(1000 + rng.below(9000)))
        }
        _ => Command::Incr(Incr {
            key: key(KEYS + number),
            by: 1,
            init: Some(0),
            ttl_ms: None,
            condition: Condition::None,
        }),
    }
}
