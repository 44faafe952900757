//! Replays requests to a cache that is too small for all keys, and counts the hits.

use bytes::Bytes;
use quorate_state::command::{Condition, Content, Delete, Expiry, Packer, Prepare, Set, Txn, TxnId};
use quorate_base::key::Key;
use quorate_state::map::Lookup;

use super::*;

#[test]
fn a_replica_that_was_told_nothing_does_not_know_its_bounds() {
    let evictor = Evictor::default();
    assert!(!evictor.is_bounded() && !evictor.makes_room());
    evictor.keep_to(Bounds::default(), &TtlMap::new());
    assert!(evictor.is_bounded(), "also if nothing changed");
}

/// A cache of a bounded number of keys, without a cluster around it.
struct Cache {
    map: TtlMap,
    evictor: Evictor,
    time_ms: u64,
}

impl Cache {
    fn new(eviction: Eviction, keys_max: u64) -> Self {
        let (map, evictor) = (TtlMap::owning_all(), Evictor::default());
        let own = NamespaceBounds { eviction, bytes_max: u64::MAX, keys_max, idle_ms: None, is_sync: true };
        let bounds = Bounds { namespaces: BTreeMap::from([(0, own)]), ..Bounds::default() };
        evictor.keep_to(bounds, &map);
        Self { map, evictor, time_ms: 1 }
    }

    fn apply(&mut self, commands: &[Command]) {
        let mut packer = Packer::new();
        commands.iter().for_each(|command| packer.push(command));
        self.time_ms += 1;
        self.map.apply(&packer.finish(self.time_ms, 0)).unwrap();
        self.evictor.look(&self.map);
    }

    fn set(&mut self, name: &str, expiry: Expiry, condition: Condition) {
        let (key, content) = (Key::new(0, name.as_bytes()).unwrap(), Content::Octets);
        let evict = self.evictor.is_over().then(|| self.evictor.make_room(&self.map)).flatten();
        let set = Set { key, value: Bytes::from_static(b"v"), content, expiry, condition };
        self.apply(&[Command::Set(set)].into_iter().chain(evict).collect::<Vec<_>>());
    }

    fn has(&self, name: &str) -> bool {
        let key = Key::new(0, name.as_bytes()).unwrap();
        let is_there = matches!(self.map.get(&key), Lookup::Hit(_));
        if is_there {
            self.evictor.reads().note(key.namespace(), Position::of(&key), self.map.version());
        }
        is_there
    }

    /// Reads keys, writes those that are missing, and returns the share of hits in percent.
    fn hits(mut self, requests: &[u64]) -> f64 {
        let mut hits = 0;
        for key in requests {
            let name = format!("{key}");
            if self.has(&name) {
                hits += 1;
            } else {
                self.set(&name, Expiry::Never, Condition::None);
            }
        }
        100.0 * f64::from(hits) / requests.len() as f64
    }
}

/// Returns requests of which few keys get most, with a scan over keys that nobody asks for again in between.
fn requests() -> Vec<u64> {
    let mut chance = 1_u64;
    let mut draw = || {
        chance = chance.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (chance >> 33) as f64 / f64::from(1_u32 << 31)
    };
    let popular = |drawn: f64| 7_000_f64.powf(drawn) as u64;
    (0..8_000).map(|at| if at % 4 == 0 { 1_000_000 + at } else { popular(draw()) }).collect()
}

#[test]
fn s3_fifo_keeps_what_is_read_again_and_lru_comes_next() {
    let requests = requests();
    let share = |eviction| Cache::new(eviction, 500).hits(&requests);
    let (s3_fifo, lru, lfu) = (share(Eviction::S3Fifo), share(Eviction::Lru), share(Eviction::Lfu));
    // Every fourth request can never be a hit.
    assert!(s3_fifo > lru + 1.0 && lfu > lru, "{s3_fifo} {lru} {lfu}");
}

#[test]
fn a_bound_is_kept_and_what_was_just_written_stays() {
    let mut cache = Cache::new(Eviction::S3Fifo, 100);
    for key in 0..2_000 {
        let name = format!("{key}");
        cache.set(&name, Expiry::Never, Condition::None);
        assert!(cache.has(&name) && cache.map.items() <= 103, "{key}: {} keys", cache.map.items());
    }
    assert!(cache.map.items() >= 97, "{} keys", cache.map.items());
}

#[test]
fn keys_without_a_deadline_and_locks_stay() {
    let mut cache = Cache::new(Eviction::VolatileLru, 200);
    for key in 0..9 {
        cache.set(&format!("forever {key}"), Expiry::Never, Condition::None);
        cache.set(&format!("lock {key}"), Expiry::AfterMs(1_000_000), Condition::Absent);
    }
    for key in 0..1_500 {
        cache.set(&format!("{key}"), Expiry::AfterMs(1_000_000), Condition::None);
    }
    assert!((0..9).all(|key| cache.has(&format!("forever {key}")) && cache.has(&format!("lock {key}"))));
    assert!(cache.map.items() <= 203);
}

#[test]
fn with_volatile_ttl_the_first_to_expire_goes_first() {
    let mut cache = Cache::new(Eviction::VolatileTtl, 50);
    for key in 0..60 {
        cache.set(&format!("{key}"), Expiry::AfterMs(10_000_000 - 1_000 * key), Condition::None);
    }
    assert!((0..40).all(|key| cache.has(&format!("{key}"))));
}

#[test]
fn without_eviction_nothing_goes() {
    let mut cache = Cache::new(Eviction::None, 10);
    (0..100).for_each(|key| cache.set(&format!("{key}"), Expiry::Never, Condition::None));
    assert_eq!((cache.map.items(), cache.evictor.is_over()), (100, false));
}

#[test]
fn keys_that_a_transaction_holds_stay_and_nobody_looks_for_others_for_ever() {
    let mut cache = Cache::new(Eviction::Lru, 300);
    let keys: Vec<Key> = (0..300).map(|key| Key::new(0, format!("{key}").as_bytes()).unwrap()).collect();
    (0..300).for_each(|key| cache.set(&format!("{key}"), Expiry::Never, Condition::None));
    let delete = |key: &Key| Command::Delete(Delete { key: key.clone(), condition: Condition::None });
    let txn = Txn { watched: Vec::new(), commands: keys.iter().map(delete).collect() };
    cache.apply(&[Command::Prepare(Prepare { id: TxnId(1), decider: 2, in_order: false, txn })]);
    let own = NamespaceBounds {
        eviction: Eviction::Lru,
        bytes_max: u64::MAX,
        keys_max: 10,
        idle_ms: None,
        is_sync: true,
    };
    let bounds = Bounds { namespaces: BTreeMap::from([(0, own)]), ..Bounds::default() };
    cache.evictor.keep_to(bounds, &cache.map);
    assert!(cache.evictor.is_over() && cache.evictor.make_room(&cache.map).is_none());
    assert!(!cache.evictor.makes_room(), "writes are refused, and do not wait for room that does not come");
}

/// As when a leader is deposed before what it chose is in the log, and nobody writes because there is no room.
#[test]
fn keys_whose_eviction_was_lost_are_chosen_again() {
    for eviction in [Eviction::S3Fifo, Eviction::Lru, Eviction::Lfu] {
        let mut cache = Cache::new(eviction, 30);
        (0..30).for_each(|key| cache.set(&format!("{key}"), Expiry::Never, Condition::None));
        let own =
            NamespaceBounds { eviction, bytes_max: u64::MAX, keys_max: 1, idle_ms: None, is_sync: true };
        let bounds = Bounds { namespaces: BTreeMap::from([(0, own)]), ..Bounds::default() };
        cache.evictor.keep_to(bounds, &cache.map);
        for lost in 0..20 {
            assert!(cache.evictor.make_room(&cache.map).is_some(), "{eviction}: after {lost} lost ones");
            assert!(cache.evictor.makes_room());
        }
    }
}

#[test]
fn a_bound_that_is_lowered_much_keeps_what_is_read() {
    let mut cache = Cache::new(Eviction::S3Fifo, 6_000);
    (0..6_000).for_each(|key| cache.set(&format!("{key}"), Expiry::Never, Condition::None));
    let is_read = |key: &u64| key.is_multiple_of(20);
    (0..3).for_each(|_| (0..6_000).filter(is_read).for_each(|key| assert!(cache.has(&format!("{key}")))));
    let own = NamespaceBounds {
        eviction: Eviction::S3Fifo,
        bytes_max: u64::MAX,
        keys_max: 600,
        idle_ms: None,
        is_sync: true,
    };
    let bounds = Bounds { namespaces: BTreeMap::from([(0, own)]), ..Bounds::default() };
    cache.evictor.keep_to(bounds, &cache.map);
    while let Some(evict) = cache.evictor.make_room(&cache.map) {
        cache.apply(&[evict]);
    }
    let left = (0..6_000).filter(is_read).filter(|key| cache.has(&format!("{key}"))).count();
    assert!(
        cache.map.items() <= 600 && left > 270,
        "{} keys, {left} of 300 that were read",
        cache.map.items()
    );
}
