//! A single-key model of two clusters that mirror each other, which must converge after any sequence of
//! events.

use proptest::prelude::*;
use quorate_config::read_consistency::Consistency;
use quorate_primitives::time::GroupTime;
use quorate_state::map::Revision;

use super::*;

/// An event at one of the clusters.
#[derive(Debug, Clone, Copy)]
enum Event {
    Put,
    Delete,
    /// The clock advances by this many ms.
    Time(u64),
    /// The outgoing mirror receives the next change and reads the key's state.
    Receive,
    /// The outgoing mirror delivers a state that it has read.
    Deliver,
    /// The outgoing mirror misses changes and needs a full comparison.
    Miss,
}

#[derive(Debug, Clone, Copy)]
enum Change {
    Put,
    Delete(KnownDeletion),
}

/// One cluster, and the mirror from it to the other one.
struct OneCluster {
    id: Bytes,
    time_ms: u64,
    version: u64,
    entry: Option<Entry>,
    stamp: Option<Entry>,
    changes: Vec<Change>,
    read: Vec<MirroredState>,
}

fn entry(value: Bytes, version: u64, modified_ms: u64) -> Entry {
    let len = value.len() as u64;
    let content = Content::Octets;
    let created_ms = modified_ms;
    Entry {
        value,
        len,
        content,
        version,
        expiry_time: None,
        created_ms: GroupTime::from_ms(created_ms),
        modified_ms: GroupTime::from_ms(modified_ms),
    }
}

impl OneCluster {
    fn new(id: &'static str, time_ms: u64) -> Self {
        let (entry, stamp, changes, read) = Default::default();
        Self { id: id.into(), time_ms, version: 0, entry, stamp, changes, read }
    }

    fn found<T>(&self, inspect: impl FnOnce(EntryAndStamp<'_>) -> T) -> T {
        let [entry, stamp] = [&self.entry, &self.stamp].map(|entry| ReadOk {
            group: 1,
            entry: entry.clone(),
            revision: Revision(self.version),
            last_cross_group_commit: Revision(0),
            time_ms: GroupTime::from_ms(self.time_ms),
            consistency: Consistency::Linearizable,
            staleness_ms: None,
        });
        inspect(EntryAndStamp { entry: &entry, stamp: &stamp })
    }

    fn put(&mut self, value: Bytes) {
        self.version += 1;
        self.entry = Some(entry(value, self.version, self.time_ms));
        self.changes.push(Change::Put);
    }

    fn delete(&mut self) {
        if self.entry.take().is_some() {
            self.version += 1;
            let time_ms = self.time_ms;
            let version = self.version;
            self.changes
                .push(Change::Delete(KnownDeletion { time_ms: GroupTime::from_ms(time_ms), version }));
        }
    }

    fn receive(&mut self) {
        if self.changes.is_empty() {
            return;
        }
        let deleted = match self.changes.remove(0) {
            Change::Put => None,
            Change::Delete(deleted) => Some(deleted),
        };
        let state = self.found(|found| found.state(&self.id, deleted, false));
        // A later change will report the deletion.
        if !matches!(state, MirroredState::Absent(..)) {
            self.read.push(state);
        }
    }

    /// Returns the state that a full comparison sends, given whether the other cluster has the key.
    fn compare(&self, other_has_key: bool) -> Option<MirroredState> {
        let is_here = self.entry.is_some();
        (is_here || other_has_key).then(|| self.found(|found| found.state(&self.id, None, !is_here)))
    }

    /// Merges a state that the other cluster's mirror has delivered.
    fn take(&mut self, state: &MirroredState, from: &Bytes) {
        let stamp = match self.found(|found| decide(&found, state, &self.id, from)) {
            MergeStep::Ignore => return,
            MergeStep::Stamp(stamp) => stamp,
            MergeStep::Take(stamp) => {
                match state {
                    MirroredState::Entry(_, entry, _) => self.put(entry.value.clone()),
                    MirroredState::Deleted(..) | MirroredState::Absent(..) => self.delete(),
                }
                stamp
            }
        };
        self.version += 1;
        self.stamp = Some(entry(stamp.to_bytes(), self.version, self.time_ms));
    }
}

fn events() -> impl Strategy<Value = (usize, Event)> {
    let what = prop_oneof![
        3 => Just(Event::Put),
        2 => Just(Event::Delete),
        2 => (0..3_u64).prop_map(Event::Time),
        4 => Just(Event::Receive),
        4 => Just(Event::Deliver),
        1 => Just(Event::Miss),
    ];
    (0..2_usize, what)
}

fn deliver(clusters: &mut [OneCluster; 2], from: usize, state: &MirroredState) {
    let id = clusters[from].id.clone();
    clusters[1 - from].take(state, &id);
}

fn compare(clusters: &mut [OneCluster; 2], from: usize) {
    if let Some(state) = clusters[from].compare(clusters[1 - from].entry.is_some()) {
        deliver(clusters, from, &state);
    }
}

/// Runs the events, and then the mirrors until they have caught up.
fn mirror(all: impl IntoIterator<Item = (usize, Event)>, skew: u64) -> [OneCluster; 2] {
    let mut clusters = [OneCluster::new("a", 10), OneCluster::new("b", 10 + skew)];
    let mut missed = [false; 2];
    for (number, (at, what)) in all.into_iter().enumerate() {
        let cluster = &mut clusters[at];
        match what {
            Event::Put => cluster.put(number.to_string().into()),
            Event::Delete => cluster.delete(),
            Event::Time(ms) => cluster.time_ms += ms,
            Event::Receive => cluster.receive(),
            Event::Deliver if !cluster.read.is_empty() => {
                let state = cluster.read.remove(0);
                deliver(&mut clusters, at, &state);
            }
            Event::Deliver => {}
            Event::Miss => {
                (cluster.changes, missed[at]) = (Vec::new(), true);
            }
        }
    }

    // What one cluster merges is a change for its own mirror, so settling may take several passes.
    for _ in 0..20 {
        for (at, missed) in missed.iter_mut().enumerate() {
            while !clusters[at].read.is_empty() || !clusters[at].changes.is_empty() {
                clusters[at].receive();
                for state in std::mem::take(&mut clusters[at].read) {
                    deliver(&mut clusters, at, &state);
                }
            }
            if std::mem::take(missed) {
                compare(&mut clusters, at);
            }
        }
    }
    clusters
}

fn value(cluster: &OneCluster) -> Option<Bytes> {
    cluster.entry.as_ref().map(|entry| entry.value.clone())
}

#[test]
fn deletion_at_the_origin_wins_despite_clock_skew() {
    use Event::{Delete, Deliver, Put, Receive, Time};
    let before =
        [(0, Put), (0, Time(1)), (0, Delete), (1, Put), (0, Receive), (0, Receive), (0, Deliver), (0, Put)];
    let after = [(1, Put), (1, Receive), (0, Put), (1, Delete), (0, Delete)];
    let [a, b] = mirror(before.into_iter().chain(after), 0);
    assert_eq!((value(&a), value(&b)), (None, None));
}

#[test]
fn mirrored_entry_counts_as_removed_only_if_it_cannot_have_expired() {
    let mut cluster = OneCluster::new("a", 10);
    let is_removed = |cluster: &OneCluster, lifetime_ms| cluster.found(|found| found.is_removed(lifetime_ms));
    let rank = StateRank { time_ms: GroupTime::from_ms(1), cluster: "b".into(), version: 1 };
    cluster.take(&MirroredState::Entry(rank, entry("value".into(), 1, 1), GroupTime::ZERO), &"b".into());
    assert!(!is_removed(&cluster, None));

    cluster.delete();
    cluster.time_ms += 100;
    assert_eq!(
        [None, Some(101), Some(100)].map(|lifetime_ms| is_removed(&cluster, lifetime_ms)),
        [true, true, false]
    );

    for (ttl_ms, expected) in [(101, true), (100, false)] {
        let expiry_time = GroupTime::from_ms(10 + ttl_ms + MIRROR_TOMBSTONE_TTL.as_millis() as u64);
        cluster.stamp.as_mut().unwrap().expiry_time = Some(expiry_time);
        assert_eq!(is_removed(&cluster, None), expected);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(20_000))]
    #[test]
    #[ignore = "slow: over a second of CPU time"]
    fn clusters_converge(all in prop::collection::vec(events(), 0..25), skew in 0..4_u64) {
        let [a, b] = mirror(all, skew);
        prop_assert!(a.changes.is_empty() && b.changes.is_empty(), "the mirrors never settle");
        prop_assert_eq!(value(&a), value(&b));
    }
}
