//! Idle-key eviction, for namespaces with an idle timeout.
//!
//! Each replica records the keys read through it in Bloom filters, one per quarter of the idle timeout. A
//! key is identified by its `Position`, the hash by which the map orders it. A key stays for at least the
//! timeout after a read, and usually at most 1.5 times as long. Only the leader evicts; followers report
//! their reads to it ([`IdleReads::take_report`]). A new leader does not know earlier reads, so it first
//! waits for one idle timeout.
//! All times are group time: the leader's clock, as this replica estimates it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};
use quorate_primitives::key::NamespaceId;
use quorate_primitives::time::GroupTime;
use quorate_state::command::Victim;
use quorate_state::map::{EvictionCandidate, Position, TtlMap};

use crate::limits::{EVICTED_PER_ENTRY_MAX, IDLE_SCAN_BATCH_MIN, IDLE_SCAN_DIVISOR, READ_REPORT_KEYS_MAX};

/// Bloom filters per idle timeout: one for each of the last four quarters, and the current one.
const TABLES: usize = 5;
const BITS_PER_KEY: usize = 16;
/// The size of the smallest filter, in 64-bit words.
const WORDS_MIN: usize = 64;

/// A Bloom filter of key positions (Bloom, "Space/Time Trade-offs in Hash Coding with Allowable Errors", CACM
/// 1970).
#[derive(Debug)]
struct BloomFilter(Box<[AtomicU64]>);

impl BloomFilter {
    fn for_keys(keys: u64) -> Self {
        let words = (keys as usize * BITS_PER_KEY / 64).max(WORDS_MIN);
        Self((0..words).map(|_| AtomicU64::new(0)).collect())
    }

    /// Returns the two Bloom filter bits of a key position, each as a word and a mask.
    fn bits_for(&self, position: Position) -> [(&AtomicU64, u64); 2] {
        let mixed = super::frequency::mix(position.to_number());
        [mixed, mixed.rotate_left(32)].map(|bits| {
            let word = ((bits >> 32) * self.0.len() as u64) >> 32;
            (&self.0[word as usize], 1 << (bits & 63))
        })
    }

    /// Adds a key position to the filter. Returns whether it was absent before.
    fn add(&self, position: Position) -> bool {
        let set = |(word, mask): (&AtomicU64, u64)| {
            word.load(Ordering::Relaxed) & mask == 0 && word.fetch_or(mask, Ordering::Relaxed) & mask == 0
        };
        self.bits_for(position).map(set).contains(&true)
    }

    fn has(&self, position: Position) -> bool {
        self.bits_for(position).iter().all(|(word, mask)| word.load(Ordering::Relaxed) & mask != 0)
    }
}

/// Tracks which keys of one namespace were read recently, for idle-key eviction.
#[derive(Debug)]
struct NamespaceReads {
    idle_ms: u64,
    /// The group time since which all reads have been recorded.
    since_ms: GroupTime,
    /// When the newest filter was started.
    rotated_ms: GroupTime,
    /// The Bloom filters of the keys that were read, newest first.
    tables: VecDeque<Arc<BloomFilter>>,
}

impl NamespaceReads {
    fn new(idle_ms: u64, now_ms: GroupTime) -> Self {
        Self { idle_ms, since_ms: now_ms, rotated_ms: GroupTime::ZERO, tables: VecDeque::new() }
    }

    /// Starts a new Bloom filter once the current one has covered a quarter of the idle timeout.
    fn rotate(&mut self, now_ms: GroupTime, keys: u64) {
        if self.tables.is_empty() || now_ms.ms_since(self.rotated_ms) >= self.idle_ms / (TABLES as u64 - 1) {
            self.tables.push_front(Arc::new(BloomFilter::for_keys(keys)));
            self.tables.truncate(TABLES);
            self.rotated_ms = now_ms;
        }
    }

    fn is_idle(&self, one: &EvictionCandidate, now_ms: GroupTime) -> bool {
        let is_old = one.modified_ms.max(self.since_ms).plus_ms(self.idle_ms) <= now_ms;
        // A probable lock (a string that was set with `NX` and a TTL) never counts as idle: it is
        // never read, but its owner still relies on it.
        is_old && !one.is_probable_lock && !self.tables.iter().any(|table| table.has(one.victim.position))
    }
}

/// A follower's report to the leader: per namespace, the positions that were read, or `None` if there were
/// too many.
pub type ReadReport = BTreeMap<NamespaceId, Option<Vec<u64>>>;

/// Tracks recently read keys in all of a group's namespaces that have an idle timeout.
#[derive(Debug, Default)]
pub(crate) struct IdleReads {
    namespaces: RwLock<BTreeMap<NamespaceId, NamespaceReads>>,
    /// The keys added to the current Bloom filters since the last read report to the leader.
    report: Mutex<ReadReport>,
    /// Where the next search for idle keys begins.
    next: Mutex<Position>,
}

impl IdleReads {
    /// Sets the idle timeout of each namespace, in ms, and rotates the filters. Only the leader knows all
    /// reads, so a follower keeps resetting `since_ms`. Returns whether any namespace has an idle timeout.
    pub(super) fn refresh(
        &self,
        idle_ms: &BTreeMap<NamespaceId, u64>,
        map: &TtlMap,
        now_ms: GroupTime,
        leads: bool,
    ) -> bool {
        let mut namespaces = self.namespaces.write();
        namespaces.retain(|namespace, reads| idle_ms.get(namespace) == Some(&reads.idle_ms));
        for (&namespace, &idle_ms) in idle_ms {
            let reads = namespaces.entry(namespace).or_insert_with(|| NamespaceReads::new(idle_ms, now_ms));
            reads.rotate(now_ms, map.keyspace().namespace_usage(namespace).keys);
            if !leads {
                reads.since_ms = now_ms;
            }
        }
        !namespaces.is_empty()
    }

    pub(super) fn record(&self, namespace: NamespaceId, position: Position) {
        let is_new = self.add(namespace, position);
        if is_new
            && let Some(report) = self.report.lock().entry(namespace).or_insert_with(|| Some(Vec::new()))
        {
            report.push(position.to_number());
        }
    }

    fn add(&self, namespace: NamespaceId, position: Position) -> bool {
        let namespaces = self.namespaces.read();
        namespaces
            .get(&namespace)
            .and_then(|reads| reads.tables.front())
            .is_some_and(|table| table.add(position))
    }

    pub(crate) fn take_report(&self) -> ReadReport {
        let mut report = std::mem::take(&mut *self.report.lock());
        for some in report.values_mut() {
            some.take_if(|some| some.len() > READ_REPORT_KEYS_MAX);
        }
        report
    }

    /// Records that a read report to the leader was lost. The next one then marks all keys as read.
    pub(crate) fn record_lost(&self, report: &ReadReport) {
        self.report.lock().extend(report.keys().map(|namespace| (*namespace, None)));
    }

    pub(crate) fn record_remote(&self, report: ReadReport, now_ms: GroupTime) {
        for (namespace, positions) in report {
            match positions {
                Some(positions) => {
                    for position in positions.into_iter().filter_map(Position::from_number) {
                        self.add(namespace, position);
                    }
                }
                // The report does not list which keys were read, so all keys count as read.
                None => {
                    let mut namespaces = self.namespaces.write();
                    if let Some(reads) = namespaces.get_mut(&namespace) {
                        reads.since_ms = now_ms;
                    }
                }
            }
        }
    }

    /// Scans the next range of keys and returns the idle ones. The next scan resumes after that range.
    pub(super) fn idle_keys(&self, map: &TtlMap, now_ms: GroupTime) -> Vec<Victim> {
        let namespaces = self.namespaces.read();
        let mut next = self.next.lock();
        let mut victims = Vec::new();
        let mut left = IDLE_SCAN_BATCH_MIN.max(map.key_count() as usize / IDLE_SCAN_DIVISOR);
        for one in map.view().eviction_candidates(*next, None) {
            if left == 0 || victims.len() == EVICTED_PER_ENTRY_MAX {
                return victims;
            }
            left -= 1;
            *next = one.victim.position.after();
            if namespaces.get(&one.namespace).is_some_and(|reads| reads.is_idle(&one, now_ms)) {
                victims.push(one.victim);
            }
        }
        // Wrap around: the keys before the start position have not been scanned.
        *next = Position::default();
        victims
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bloom_filter_has_few_false_positives() {
        let table = BloomFilter::for_keys(1_000);
        let position = |n: u32| Position::within((n % 16_000) as u16, n.wrapping_mul(0x9e37_79b9));
        let added = (0..1_000).filter(|n| table.add(position(*n))).count();
        assert!(added > 980, "{added}");
        assert!((0..1_000).all(|n| table.has(position(n)) && !table.add(position(n))));
        let others = (1_000..11_000).filter(|n| table.has(position(*n))).count();
        assert!(others < 300, "{others} false positives in 10,000");
    }

    #[test]
    fn lost_report_marks_all_keys_as_read() {
        let reads = IdleReads::default();

        // This replica is a follower, and namespace 7 has an idle timeout. In a report, `None` stands for
        // all keys.
        reads.refresh(&BTreeMap::from([(7, 1_000)]), &TtlMap::owning_all(), GroupTime::ZERO, false);
        let position = Position::within(1, 1);
        reads.record(7, position);
        let report = reads.take_report();
        assert_eq!(report, ReadReport::from([(7, Some(vec![position.to_number()]))]));
        reads.record_lost(&report);
        assert_eq!(reads.take_report(), ReadReport::from([(7, None)]));
        assert_eq!(reads.take_report(), ReadReport::new());
    }

    #[test]
    fn read_protects_a_key_for_about_the_idle_timeout() {
        let resident = |position, modified_ms| EvictionCandidate {
            victim: Victim { position, version: 1 },
            namespace: 0,
            bytes: 1,
            expiry_time: None,
            is_probable_lock: false,
            modified_ms,
        };
        let read = Position::within(1, 1);
        let unread = Position::within(2, 2);

        // The idle timeout is 1,000 ms, and one key is read at 500 ms. `gone_ms` is when each key first
        // counts as idle. Reads are recorded per quarter of the timeout, so the read may protect its key
        // 250 ms longer.
        let mut reads = NamespaceReads::new(1_000, GroupTime::ZERO);
        let gone_ms = [read, unread].map(|_| None);
        let gone_ms = (0..3_000).step_by(50).fold(gone_ms, |[read_ms, unread_ms], now_ms| {
            reads.rotate(GroupTime::from_ms(now_ms), 10);
            if now_ms == 500 {
                reads.tables[0].add(read);
            }
            let gone = |position| {
                reads
                    .is_idle(&resident(position, GroupTime::ZERO), GroupTime::from_ms(now_ms))
                    .then_some(now_ms)
            };
            [read_ms.or(gone(read)), unread_ms.or(gone(unread))]
        });
        assert_eq!(gone_ms[1], Some(1_000));
        assert!((1_500..=1_750).contains(&gone_ms[0].unwrap()), "{gone_ms:?}");
        assert!(
            !reads.is_idle(&resident(unread, GroupTime::from_ms(2_500)), GroupTime::from_ms(3_000)),
            "it was written"
        );
    }
}
