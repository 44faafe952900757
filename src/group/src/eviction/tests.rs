//! Eviction tests, which replay requests against a cache that is too small for all keys.

use bytes::Bytes;
use quorate_config::namespace::NamespaceSettings;
use quorate_primitives::key::Key;
use quorate_primitives::time::{GroupTime, UnixTime};
use quorate_state::command::{
    AcquireLock, BatchBuilder, Condition, Content, Delete, Expiry, Prepare, Set, SetNamespaces, Txn, TxnId,
};
use quorate_state::map::{Lookup, NamespaceEpochs};

use super::*;

#[test]
fn quotas_are_unknown_until_set() {
    let evictor = Evictor::default();
    assert!(!evictor.has_quotas() && !evictor.can_evict());
    evictor.set_share(Some(MemoryShare::UNLIMITED), &TtlMap::new());
    assert!(evictor.has_quotas(), "even if they equal the default");
}

#[test]
fn reads_at_a_follower_count_at_the_leader() {
    let [leader, follower] = [(); 2].map(|()| {
        let mut cache = Cache::new(EvictionPolicy::Lru, 1);
        cache.set("key", Expiry::Never, Condition::None);
        cache
    });
    let position = Position::of(&Key::new(0, b"key").unwrap());
    let is_hot = || leader.evictor.hot_keys(&leader.map).unwrap().has(position);
    follower.evictor.follower_reads().record(0, position, follower.map.version());
    assert!(!is_hot());
    leader.evictor.record_follower_reads(&follower.evictor.take_unreported_reads(), leader.map.version());
    assert!(is_hot() && follower.evictor.take_unreported_reads().is_empty());
}

impl Evictor {
    fn set_quotas(&self, quotas: GroupQuotas, map: &TtlMap) {
        *self.quotas.write() = Arc::new(quotas);
        self.check_quotas(map);
    }
}

#[test]
fn quotas_follow_the_namespaces_in_the_map() {
    let mut cache = Cache { map: TtlMap::owning_all(), evictor: Evictor::default(), time_ms: 1 };
    cache.set("a", Expiry::Never, Condition::None);
    cache.set("b", Expiry::Never, Condition::None);
    let mut catalog = NamespaceCatalog::default();
    let mut epochs = NamespaceEpochs::initial();
    let mut configure = |eviction, keys_max| {
        catalog.settings.insert(0, NamespaceSettings { eviction, keys_max, ..NamespaceSettings::default() });
        epochs.record_change(0);
        [Command::SetNamespaces(SetNamespaces(Box::new(catalog.to_table(epochs.clone()))))]
    };
    cache.apply(&configure(None, Some(1)));
    assert!(!cache.evictor.can_evict(), "there is no eviction policy");
    let limited = configure(Some(EvictionPolicy::Lru), Some(1));
    cache.apply(&limited);
    assert!(cache.evictor.is_over());
    cache.apply(&configure(Some(EvictionPolicy::Lru), None));
    assert!(!cache.evictor.is_over());
    cache.apply(&limited);
    assert!(!cache.evictor.is_over(), "an older table is ignored");
}

/// A cache with a key quota, without a cluster.
struct Cache {
    map: TtlMap,
    evictor: Evictor,
    time_ms: u64,
}

impl Cache {
    fn new(eviction: EvictionPolicy, keys_max: u64) -> Self {
        let map = TtlMap::owning_all();
        let evictor = Evictor::default();
        let own =
            GroupNamespaceQuota { eviction, bytes_max: u64::MAX, keys_max, idle_ms: None, is_sync: true };
        let quotas = GroupQuotas { namespaces: BTreeMap::from([(0, own)]), ..GroupQuotas::default() };
        evictor.set_quotas(quotas, &map);
        Self { map, evictor, time_ms: 1 }
    }

    fn apply(&mut self, commands: &[Command]) {
        let mut packer = BatchBuilder::new();
        for command in commands {
            packer.push(command);
        }
        self.time_ms += 1;
        self.map.apply(&packer.finish(GroupTime::from_ms(self.time_ms), UnixTime::ZERO)).unwrap();
        self.evictor.check_quotas(&self.map);
    }

    /// Writes a key. If the cache is already over its quota, the same entry also evicts, so the cache can
    /// stay slightly over its quota.
    fn set(&mut self, name: &str, expiry: Expiry, condition: Condition) {
        let key = Key::new(0, name.as_bytes()).unwrap();
        let content = Content::Octets;
        let evict = self.evictor.is_over().then(|| self.evictor.select_victims(&self.map)).flatten();
        let set = Set { key, value: Bytes::from_static(b"v"), content, expiry, condition };
        self.apply(&[Command::Set(set)].into_iter().chain(evict).collect::<Vec<_>>());
    }

    /// Returns whether the key exists. A hit counts as a read for the eviction policy.
    fn has(&self, name: &str) -> bool {
        let key = Key::new(0, name.as_bytes()).unwrap();
        let is_there = matches!(self.map.get(&key), Lookup::Hit(_));
        if is_there {
            self.evictor.reads().record(key.namespace(), Position::of(&key), self.map.version());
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

/// Returns a skewed workload, interleaved with a scan of keys that are never requested again.
fn requests() -> Vec<u64> {
    let mut seed = 1_u64;
    let mut sample = || {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (seed >> 33) as f64 / f64::from(1_u32 << 31)
    };
    let popular = |sampled: f64| 7_000_f64.powf(sampled) as u64;
    (0..8_000).map(|at| if at % 4 == 0 { 1_000_000 + at } else { popular(sample()) }).collect()
}

#[test]
#[ignore = "long: many keys or requests"]
fn s3_fifo_and_lfu_beat_lru_under_scans() {
    let requests = requests();
    let share = |eviction| Cache::new(eviction, 500).hits(&requests);
    let s3_fifo = share(EvictionPolicy::S3Fifo);
    let lru = share(EvictionPolicy::Lru);
    let lfu = share(EvictionPolicy::Lfu);
    // Every fourth request can never be a hit.
    assert!(s3_fifo > lru + 1.0 && lfu > lru, "{s3_fifo} {lru} {lfu}");
}

#[test]
#[ignore = "slow: over a second of CPU time"]
fn quota_is_enforced_and_new_keys_survive() {
    let mut cache = Cache::new(EvictionPolicy::S3Fifo, 100);
    for key in 0..2_000 {
        let name = format!("{key}");
        cache.set(&name, Expiry::Never, Condition::None);
        assert!(cache.has(&name) && cache.map.key_count() <= 103, "{key}: {} keys", cache.map.key_count());
    }
    assert!(cache.map.key_count() >= 97, "{} keys", cache.map.key_count());
}

/// The group has received all slots, but the slot table still gives it 1.8 of the 100 keys.
#[test]
fn share_is_not_rounded_before_it_grows_with_arriving_slots() {
    for eviction in [EvictionPolicy::Lru, EvictionPolicy::None] {
        let mut cache = Cache::new(eviction, 100);
        let quotas = GroupQuotas::clone(&cache.evictor.quotas.read());

        // 300 of the 16,384 slots are 1.8 % of the quota.
        cache.evictor.set_quotas(GroupQuotas { slots: 300, ..quotas }, &cache.map);
        let another = [Command::Set(Set {
            key: Key::new(0, b"another").unwrap(),
            value: Bytes::new(),
            content: Content::Octets,
            expiry: Expiry::Never,
            condition: Condition::None,
        })];
        for key in 0..100 {
            assert_eq!(cache.evictor.refusal(&cache.map, &another), None);
            cache.set(&format!("{key}"), Expiry::Never, Condition::None);
        }
        assert_eq!(cache.map.key_count(), 100);
        let is_refused = cache.evictor.refusal(&cache.map, &another).is_some();
        cache.apply(&another);
        assert!(is_refused || cache.evictor.is_over(), "{eviction}");
    }
}

#[test]
fn volatile_policy_spares_persistent_keys_and_locks() {
    let mut cache = Cache::new(EvictionPolicy::VolatileLru, 200);

    // A key that is written only if absent, and with a TTL, is a probable lock. Those are spared
    // while they use at most a tenth of the bytes.
    for key in 0..9 {
        cache.set(&format!("forever {key}"), Expiry::Never, Condition::None);
        cache.set(&format!("lock {key}"), Expiry::AfterMs(1_000_000), Condition::Absent);
    }
    for key in 0..1_500 {
        cache.set(&format!("{key}"), Expiry::AfterMs(1_000_000), Condition::None);
    }
    assert!((0..9).all(|key| cache.has(&format!("forever {key}")) && cache.has(&format!("lock {key}"))));
    assert!(cache.map.key_count() <= 203);
}

fn acquire(number: u64) -> [Command; 1] {
    let key = Key::lock(0, number.to_string().as_bytes()).unwrap();
    [Command::AcquireLock(AcquireLock::new(key, "ann".to_owned(), 1_000_000))]
}

fn evicting_policies() -> impl Iterator<Item = EvictionPolicy> {
    EvictionPolicy::ALL.into_iter().filter(|policy| policy.can_evict(true))
}

#[test]
fn no_policy_evicts_a_lock_however_many_strings_are_written_with_nx() {
    for policy in evicting_policies() {
        let mut cache = Cache::new(policy, 60);
        for number in 0..40 {
            cache.apply(&acquire(number));
        }
        assert_eq!(cache.evictor.evictable_bytes(&cache.map), 0, "{policy}");

        for key in 0..200 {
            cache.set(&format!("{key}"), Expiry::AfterMs(2_000_000), Condition::Absent);
        }
        assert!((0..40).all(|number| cache.has(&format!("lock:{number}"))), "{policy}");
        assert!(cache.map.key_count() <= 63, "{policy}");
    }
}

#[test]
fn locks_do_not_use_up_the_exemption_of_probable_locks() {
    let mut cache = Cache::new(EvictionPolicy::Lru, 60);
    cache.set("redlock", Expiry::AfterMs(1_000_000), Condition::Absent);
    for number in 0..40 {
        cache.apply(&acquire(number));
    }
    for key in 0..200 {
        cache.set(&format!("{key}"), Expiry::Never, Condition::None);
    }
    assert!(cache.has("redlock"));
}

#[test]
fn namespace_that_is_full_of_locks_refuses_new_ones_but_not_renewals() {
    for policy in evicting_policies() {
        let mut cache = Cache::new(policy, 5);
        for number in 0..5 {
            assert_eq!(cache.evictor.refusal(&cache.map, &acquire(number)), None, "{policy}");
            cache.apply(&acquire(number));
        }

        assert!(cache.evictor.has_full_namespace(), "{policy}");
        assert!(cache.evictor.refusal(&cache.map, &acquire(5)).is_some(), "{policy}");
        assert_eq!(cache.evictor.refusal(&cache.map, &acquire(0)), None, "{policy}");
    }
}

#[test]
fn volatile_ttl_evicts_earliest_expiry_time_first() {
    let mut cache = Cache::new(EvictionPolicy::VolatileTtl, 50);

    // A higher key expires earlier. The keys are shuffled, so that no order of age selects the same ones.
    for key in (0..60).map(|nth| nth * 7 % 60) {
        cache.set(&format!("{key}"), Expiry::AfterMs(10_000_000 - 1_000 * key), Condition::None);
    }
    let evicted: Vec<u64> = (0..60).filter(|key| !cache.has(&format!("{key}"))).collect();
    assert!(evicted.len() >= 9 && evicted.iter().all(|&key| key >= 40), "{evicted:?}");
}

#[test]
fn reads_are_tracked_near_the_share_while_the_group_borrows_memory() {
    let mut cache = Cache::new(EvictionPolicy::Lru, u64::MAX);
    cache.set("key", Expiry::Never, Condition::None);
    let bytes = cache.map.bytes();

    for (share_bytes, is_tracked) in [(2 * bytes, false), (bytes, true)] {
        let share = MemoryShare { slots: SLOTS.into(), bytes_max: 1 << 30, share_bytes };
        cache.evictor.set_share(Some(share), &cache.map);
        assert_eq!(cache.evictor.reads().is_enabled(), is_tracked);
    }

    // The reads are still known after a burst has quadrupled the group.
    assert!(cache.has("key"));
    for name in ["a", "b", "c"] {
        cache.set(name, Expiry::Never, Condition::None);
    }
    assert!(cache.evictor.hot_keys(&cache.map).unwrap().has(Position::of(&Key::new(0, b"key").unwrap())));
}

#[test]
fn no_eviction_policy_evicts_nothing() {
    let mut cache = Cache::new(EvictionPolicy::None, 10);
    for key in 0..100 {
        cache.set(&format!("{key}"), Expiry::Never, Condition::None);
    }
    assert_eq!((cache.map.key_count(), cache.evictor.is_over()), (100, false));
}

fn is_refused(cache: &Cache, name: &str) -> bool {
    let key = Key::new(0, name.as_bytes()).unwrap();
    let content = Content::Octets;
    let expiry = Expiry::Never;
    let condition = Condition::None;
    let set = Command::Set(Set { key, value: Bytes::new(), content, expiry, condition });
    cache.evictor.has_full_namespace.load(Ordering::Relaxed)
        && cache.evictor.refusal(&cache.map, &[set]).is_some()
}

#[test]
fn few_volatile_keys_are_found_among_many_persistent_ones() {
    let mut cache = Cache::new(EvictionPolicy::VolatileS3Fifo, 2_000);
    for key in 0..1_997 {
        cache.set(&format!("{key}"), Expiry::Never, Condition::None);
    }
    for key in 0..3 {
        cache.set(&format!("volatile {key}"), Expiry::AfterMs(1_000_000), Condition::None);
    }
    for key in 0..3 {
        assert!(!is_refused(&cache, "new"));
        cache.set(&format!("more {key}"), Expiry::Never, Condition::None);
        assert!(cache.evictor.has_victims(&cache.map));
        let evict = cache.evictor.select_victims(&cache.map).unwrap();
        cache.apply(&[evict]);
    }
    assert_eq!((cache.map.key_count(), cache.map.keyspace().total_usage().expiring), (2_000, 0));
    assert!(is_refused(&cache, "new") && !cache.evictor.is_over() && !cache.evictor.can_evict());
}

#[test]
fn full_namespace_whose_only_volatile_key_is_a_lock_refuses_writes() {
    let mut cache = Cache::new(EvictionPolicy::VolatileS3Fifo, 100);

    // A key that is written only if absent, and with a TTL, counts as a client's lock and is not evicted.
    cache.set("lock", Expiry::AfterMs(1_000_000), Condition::Absent);
    for key in 0..100 {
        cache.set(&format!("{key}"), Expiry::Never, Condition::None);
    }
    assert!(cache.evictor.is_over() && !cache.evictor.has_victims(&cache.map));
    assert!(is_refused(&cache, "new") && cache.has("lock"));
    cache.set("0", Expiry::AfterMs(1_000_000), Condition::None);
    assert!(cache.evictor.has_victims(&cache.map) && !is_refused(&cache, "new"));
}

#[test]
fn full_namespace_that_does_not_evict_refuses_only_new_keys() {
    for eviction in [EvictionPolicy::None, EvictionPolicy::VolatileS3Fifo, EvictionPolicy::Lru] {
        let mut cache = Cache::new(eviction, 1);
        assert!(!is_refused(&cache, "new"));
        cache.set("old", Expiry::Never, Condition::None);
        assert!(!is_refused(&cache, "old"));
        assert_eq!(is_refused(&cache, "new"), eviction != EvictionPolicy::Lru);
    }
}

#[test]
fn locked_keys_are_not_evicted_and_sampling_terminates() {
    let mut cache = Cache::new(EvictionPolicy::Lru, 300);
    let keys: Vec<Key> = (0..300).map(|key| Key::new(0, format!("{key}").as_bytes()).unwrap()).collect();
    for key in 0..300 {
        cache.set(&format!("{key}"), Expiry::Never, Condition::None);
    }
    let delete = |key: &Key| Command::Delete(Delete { key: key.clone(), condition: Condition::None });
    let txn = Txn::new(Vec::new(), keys.iter().map(delete).collect());

    // A prepared transaction locks all keys.
    cache.apply(&[Command::Prepare(Prepare::lock(TxnId(1), txn))]);
    let own = GroupNamespaceQuota {
        eviction: EvictionPolicy::Lru,
        bytes_max: u64::MAX,
        keys_max: 10,
        idle_ms: None,
        is_sync: true,
    };
    let quotas = GroupQuotas { namespaces: BTreeMap::from([(0, own)]), ..GroupQuotas::default() };
    cache.evictor.set_quotas(quotas, &cache.map);
    assert!(cache.evictor.is_over() && cache.evictor.select_victims(&cache.map).is_none());
    assert!(!cache.evictor.has_victims(&cache.map));
    let lru_only = GroupQuotas { eviction: EvictionPolicy::Lru, ..GroupQuotas::default() };
    cache.evictor.set_quotas(GroupQuotas { bytes_max: 1, share_bytes: 1, ..lru_only }, &cache.map);
    assert!(cache.evictor.select_victims(&cache.map).is_none());
    assert!(!cache.evictor.can_evict(), "writes must be rejected instead of waiting for eviction");
}

/// A leader is deposed before its evictions are logged, and no writes arrive because memory is full.
#[test]
fn lost_evictions_are_selected_again() {
    for eviction in [EvictionPolicy::S3Fifo, EvictionPolicy::Lru, EvictionPolicy::Lfu] {
        let mut cache = Cache::new(eviction, 30);
        for key in 0..30 {
            cache.set(&format!("{key}"), Expiry::Never, Condition::None);
        }
        let own =
            GroupNamespaceQuota { eviction, bytes_max: u64::MAX, keys_max: 1, idle_ms: None, is_sync: true };
        let quotas = GroupQuotas { namespaces: BTreeMap::from([(0, own)]), ..GroupQuotas::default() };
        cache.evictor.set_quotas(quotas, &cache.map);

        // The selected evictions are never applied.
        for lost in 0..20 {
            assert!(cache.evictor.select_victims(&cache.map).is_some(), "{eviction}: after {lost} lost ones");
            assert!(cache.evictor.can_evict());
        }
    }
}

/// Stands in for the guard of the map's lock, and runs a function when the lock is released.
struct Guard<'a, F: FnMut()>(&'a TtlMap, F);

impl<F: FnMut()> Deref for Guard<'_, F> {
    type Target = TtlMap;

    fn deref(&self) -> &TtlMap {
        self.0
    }
}

impl<F: FnMut()> Drop for Guard<'_, F> {
    fn drop(&mut self) {
        self.1();
    }
}

/// Returns a cache that is one key over its quota, and whose oldest key is "0".
fn overfull_lru_cache() -> Cache {
    let mut cache = Cache::new(EvictionPolicy::Lru, 10);
    for key in 0..11 {
        cache.set(&format!("{key}"), Expiry::Never, Condition::None);
    }
    cache
}

/// Entries are applied once the lock is released, so the read has a later version than the sample.
#[test]
fn key_that_is_read_after_the_sample_is_not_selected() {
    let mut cache = overfull_lru_cache();
    let oldest = Position::of(&Key::new(0, b"0").unwrap());

    let read = || cache.evictor.reads().record(0, oldest, cache.map.version() + 5);
    let evict = cache.evictor.select_victims(Guard(&cache.map, read)).unwrap();
    cache.apply(&[evict]);

    assert_eq!((cache.has("0"), cache.has("1")), (true, false));
}

#[test]
fn key_that_is_rewritten_after_the_sample_survives_and_another_is_evicted() {
    let mut cache = overfull_lru_cache();
    let outdated = cache.evictor.select_victims(&cache.map).unwrap();

    let rewrite = Command::Set(Set {
        key: Key::new(0, b"0").unwrap(),
        value: Bytes::new(),
        content: Content::Octets,
        expiry: Expiry::Never,
        condition: Condition::None,
    });
    cache.apply(&[rewrite, outdated]);
    assert_eq!(cache.map.key_count(), 11);

    let evict = cache.evictor.select_victims(&cache.map).unwrap();
    cache.apply(&[evict]);
    assert_eq!((cache.has("0"), cache.has("1")), (true, false));
}

#[test]
fn key_that_is_sampled_twice_is_selected_once() {
    let cache = overfull_lru_cache();
    let once: Vec<_> = cache.map.view().eviction_candidates(Position::default(), None).collect();
    for policy in [EvictionPolicy::S3Fifo, EvictionPolicy::Lru, EvictionPolicy::Lfu] {
        let frequency = FrequencyTable::for_keys(once.len());
        let now = EvictionContext { frequency: &frequency, version: cache.map.version(), keys: 11 };

        let excess = Excess { bytes: 0, keys: 3 };
        let victims =
            choose(&policy::PolicySample { policy, keys: once.repeat(2), excess, victims_max: 11 }, now);

        let expected = [b"0", b"1", b"2"].map(|name| Position::of(&Key::new(0, name).unwrap()));
        assert_eq!(victims.iter().map(|victim| victim.position).collect::<Vec<_>>(), expected, "{policy}");
    }
}

#[test]
fn lowering_the_quota_keeps_hot_keys() {
    let mut cache = Cache::new(EvictionPolicy::S3Fifo, 6_000);
    for key in 0..6_000 {
        cache.set(&format!("{key}"), Expiry::Never, Condition::None);
    }
    let is_read = |key: &u64| key.is_multiple_of(20);
    for _ in 0..3 {
        for key in (0..6_000).filter(is_read) {
            assert!(cache.has(&format!("{key}")));
        }
    }
    let own = GroupNamespaceQuota {
        eviction: EvictionPolicy::S3Fifo,
        bytes_max: u64::MAX,
        keys_max: 600,
        idle_ms: None,
        is_sync: true,
    };
    let quotas = GroupQuotas { namespaces: BTreeMap::from([(0, own)]), ..GroupQuotas::default() };
    cache.evictor.set_quotas(quotas, &cache.map);
    while let Some(evict) = cache.evictor.select_victims(&cache.map) {
        cache.apply(&[evict]);
    }
    let left = (0..6_000).filter(is_read).filter(|key| cache.has(&format!("{key}"))).count();
    assert!(
        cache.map.key_count() <= 600 && left > 270,
        "{} keys, {left} of 300 that were read",
        cache.map.key_count()
    );
}
