//! Finds the keys that nobody used for a while, in namespaces that want them gone.
//!
//! Each replica remembers which keys were read through it, in one table of bits for each quarter of the idle time. So a
//! key stays for at least the idle time after a read, and mostly for no more than half as long again. Only the leader
//! evicts such keys. The others tell it what they read ([`IdleReads::take_news`]). A new leader knows nothing of the reads
//! before, so it waits for an idle time first.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};
use quorate_state::command::Victim;
use quorate_base::key::NamespaceId;
use quorate_state::map::{Position, Resident, TtlMap};

use quorate_common::limits::{EVICTED_PER_ENTRY_MAX, IDLE_KEYS_AT_ONCE, IDLE_NEWS_MAX, IDLE_SEARCH_PARTS};

/// The tables for each idle time: the quarters that are over, and the one that has begun.
const TABLES: usize = 5;
const BITS_PER_KEY: usize = 16;
const WORDS_MIN: usize = 64;

/// The positions of some keys. It may hold a few more than were added (Bloom, "Space/Time Trade-offs in Hash Coding with
/// Allowable Errors", CACM 1970).
#[derive(Debug)]
struct PositionTable(Box<[AtomicU64]>);

impl PositionTable {
    fn for_keys(keys: u64) -> Self {
        let words = (keys as usize * BITS_PER_KEY / 64).max(WORDS_MIN);
        Self((0..words).map(|_| AtomicU64::new(0)).collect())
    }

    /// Returns the two bits of a position: for each, its word and its mask.
    fn places(&self, position: Position) -> [(&AtomicU64, u64); 2] {
        let mixed = super::frequency::mix(position.to_number());
        [mixed, mixed.rotate_left(32)].map(|bits| {
            let word = ((bits >> 32) * self.0.len() as u64) >> 32;
            (&self.0[word as usize], 1 << (bits & 63))
        })
    }

    /// Adds a position. Returns whether it was not there.
    fn add(&self, position: Position) -> bool {
        let set = |(word, mask): (&AtomicU64, u64)| {
            word.load(Ordering::Relaxed) & mask == 0 && word.fetch_or(mask, Ordering::Relaxed) & mask == 0
        };
        self.places(position).map(set).contains(&true)
    }

    fn has(&self, position: Position) -> bool {
        self.places(position).iter().all(|(word, mask)| word.load(Ordering::Relaxed) & mask != 0)
    }
}

/// The reads in one namespace.
#[derive(Debug)]
struct NamespaceReads {
    idle_ms: u64,
    /// Since when all reads are known, in group time (ms).
    since_ms: u64,
    /// When the newest table was begun.
    begun_ms: u64,
    /// The newest one first.
    tables: VecDeque<Arc<PositionTable>>,
}

impl NamespaceReads {
    fn new(idle_ms: u64, now_ms: u64) -> Self {
        Self { idle_ms, since_ms: now_ms, begun_ms: 0, tables: VecDeque::new() }
    }

    /// Begins a new table if it is time.
    fn turn(&mut self, now_ms: u64, keys: u64) {
        if self.tables.is_empty()
            || now_ms.saturating_sub(self.begun_ms) >= self.idle_ms / (TABLES as u64 - 1)
        {
            self.tables.push_front(Arc::new(PositionTable::for_keys(keys)));
            self.tables.truncate(TABLES);
            self.begun_ms = now_ms;
        }
    }

    fn is_idle(&self, one: &Resident, now_ms: u64) -> bool {
        let is_old = one.modified_ms.max(self.since_ms) + self.idle_ms <= now_ms;
        // Nobody reads a lock, and its owner still counts on it.
        is_old && !one.is_lock && !self.tables.iter().any(|table| table.has(one.victim.position))
    }
}

/// What a replica that does not lead tells the leader: the positions that were read, or `None` if they were too many.
pub type ReadNews = BTreeMap<NamespaceId, Option<Vec<u64>>>;

/// The reads in all namespaces of a group with an idle time.
#[derive(Debug, Default)]
pub(super) struct IdleReads {
    namespaces: RwLock<BTreeMap<NamespaceId, NamespaceReads>>,
    /// The keys that were read for the first time in a table, since somebody last took them.
    news: Mutex<ReadNews>,
    /// Where the next search for idle keys begins.
    next: Mutex<Position>,
}

impl IdleReads {
    /// Sets the idle time of each namespace, in ms, and begins new tables. Unless this replica leads, it cannot know all
    /// reads. Returns whether there are any such namespaces.
    pub(super) fn keep(
        &self,
        idle_ms: &BTreeMap<NamespaceId, u64>,
        map: &TtlMap,
        now_ms: u64,
        leads: bool,
    ) -> bool {
        let mut namespaces = self.namespaces.write();
        namespaces.retain(|namespace, reads| idle_ms.get(namespace) == Some(&reads.idle_ms));
        for (&namespace, &idle_ms) in idle_ms {
            let reads = namespaces.entry(namespace).or_insert_with(|| NamespaceReads::new(idle_ms, now_ms));
            reads.turn(now_ms, map.count_of(namespace).keys);
            if !leads {
                reads.since_ms = now_ms;
            }
        }
        !namespaces.is_empty()
    }

    /// Notes that a key was read here.
    pub(super) fn note(&self, namespace: NamespaceId, position: Position) {
        let is_new = self.add(namespace, position);
        if is_new && let Some(news) = self.news.lock().entry(namespace).or_insert_with(|| Some(Vec::new())) {
            news.push(position.to_number());
        }
    }

    fn add(&self, namespace: NamespaceId, position: Position) -> bool {
        let namespaces = self.namespaces.read();
        namespaces
            .get(&namespace)
            .and_then(|reads| reads.tables.front())
            .is_some_and(|table| table.add(position))
    }

    /// Takes what was read here since the last call.
    pub(super) fn take_news(&self) -> ReadNews {
        let mut news = std::mem::take(&mut *self.news.lock());
        for some in news.values_mut() {
            some.take_if(|some| some.len() > IDLE_NEWS_MAX);
        }
        news
    }

    /// Takes note that nobody heard these news. The next ones say that any key may have been read.
    pub(super) fn note_lost(&self, news: &ReadNews) {
        self.news.lock().extend(news.keys().map(|namespace| (*namespace, None)));
    }

    /// Notes what was read at another replica.
    pub(super) fn hear(&self, news: ReadNews, now_ms: u64) {
        for (namespace, positions) in news {
            match positions {
                Some(positions) => {
                    positions.into_iter().filter_map(Position::from_number).for_each(|position| {
                        self.add(namespace, position);
                    })
                }
                // Nobody knows which, so all count as read.
                None => {
                    let mut namespaces = self.namespaces.write();
                    namespaces.get_mut(&namespace).into_iter().for_each(|reads| reads.since_ms = now_ms);
                }
            }
        }
    }

    /// Returns the idle keys among the next ones. The next search continues after them.
    pub(super) fn idle_keys(&self, map: &TtlMap, now_ms: u64) -> Vec<Victim> {
        let (namespaces, mut next) = (self.namespaces.read(), self.next.lock());
        let mut victims = Vec::new();
        let mut left = IDLE_KEYS_AT_ONCE.max(map.items() as usize / IDLE_SEARCH_PARTS);
        for one in map.residents(*next, None) {
            if left == 0 || victims.len() == EVICTED_PER_ENTRY_MAX {
                return victims;
            }
            left -= 1;
            *next = one.victim.position.after();
            if namespaces.get(&one.namespace).is_some_and(|reads| reads.is_idle(&one, now_ms)) {
                victims.push(one.victim);
            }
        }
        // Those before it in its slot were left out.
        *next = Position::default();
        victims
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_holds_what_was_added_and_little_more() {
        let table = PositionTable::for_keys(1_000);
        let position = |n: u32| Position::within((n % 16_000) as u16, n.wrapping_mul(0x9e37_79b9));
        let added = (0..1_000).filter(|n| table.add(position(*n))).count();
        assert!(added > 980, "{added}");
        assert!((0..1_000).all(|n| table.has(position(n)) && !table.add(position(n))));
        let others = (1_000..11_000).filter(|n| table.has(position(*n))).count();
        assert!(others < 300, "{others} of 10,000 others seem to be there");
    }

    #[test]
    fn news_that_nobody_heard_are_not_forgotten() {
        let reads = IdleReads::default();
        reads.keep(&BTreeMap::from([(7, 1_000)]), &TtlMap::owning_all(), 0, false);
        let position = Position::within(1, 1);
        reads.note(7, position);
        let news = reads.take_news();
        assert_eq!(news, ReadNews::from([(7, Some(vec![position.to_number()]))]));
        reads.note_lost(&news);
        assert_eq!(reads.take_news(), ReadNews::from([(7, None)]));
        assert_eq!(reads.take_news(), ReadNews::new());
    }

    #[test]
    fn a_read_counts_for_the_idle_time_and_not_much_longer() {
        let resident = |position, modified_ms| Resident {
            victim: Victim { position, version: 1 },
            namespace: 0,
            bytes: 1,
            deadline: None,
            is_lock: false,
            is_queue: false,
            modified_ms,
        };
        let (read, unread) = (Position::within(1, 1), Position::within(2, 2));
        let mut reads = NamespaceReads::new(1_000, 0);
        let gone_ms = [read, unread].map(|_| None);
        let gone_ms = (0..3_000).step_by(50).fold(gone_ms, |[read_ms, unread_ms], now_ms| {
            reads.turn(now_ms, 10);
            if now_ms == 500 {
                reads.tables[0].add(read);
            }
            let gone = |position| reads.is_idle(&resident(position, 0), now_ms).then_some(now_ms);
            [read_ms.or(gone(read)), unread_ms.or(gone(unread))]
        });
        assert_eq!(gone_ms[1], Some(1_000));
        assert!((1_500..=1_750).contains(&gone_ms[0].unwrap()), "{gone_ms:?}");
        assert!(!reads.is_idle(&resident(unread, 2_500), 3_000), "it was written");
    }
}
