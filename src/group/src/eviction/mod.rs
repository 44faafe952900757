//! Eviction: keeps a group within its quotas. The leader selects victims and logs them along with the next
//! writes ([`quorate_state::command::Evict`]), so all replicas have the same keys at the same log index.
//!
//! There are two kinds of quota: the group's share of its nodes' memory, and its share of each namespace's
//! cluster-wide limits. `Evictor` compares the map with them after each applied entry. If one is exceeded,
//! it takes a random sample of keys (`sample`) and ranks them (`policy`) by their recorded reads
//! (`frequency`).
//!
//! Within its quotas, a group pays only for that comparison; access frequencies are tracked only once it
//! gets close to them. This module also evicts idle keys (`idle`), garbage-collects invalidated ones
//! (`invalidation_gc`), counts what may be evicted (`evictable`), and refuses writes that it could not keep
//! (`refusal`).

mod evictable;
mod frequency;
mod idle;
mod invalidation_gc;
mod policy;
mod refusal;
mod sample;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

pub use evictable::FullQuota;
pub use frequency::FrequencyChunk;
use frequency::FrequencyTable;
pub(crate) use frequency::mix;
use idle::IdleReads;
pub use idle::ReadReport;
pub use invalidation_gc::PendingInvalidations;
use invalidation_gc::Sweep;
pub(crate) use invalidation_gc::SweepStep;
use parking_lot::{Mutex, RwLock};
use policy::{EvictionContext, choose};
use quorate_config::namespace::{EvictionPolicy, NamespaceCatalog, ReplicationMode};
use quorate_primitives::key::{DEFAULT_NAMESPACE, FILL_LEASES, NamespaceId};
use quorate_primitives::slot::SLOTS;
use quorate_primitives::time::GroupTime;
use quorate_state::command::{Command, Evict};
use quorate_state::map::{EvictionCandidate, NamespaceTable, Position, TtlMap, Usage};
pub use refusal::QuotaRefusal;
use tokio::time::Instant;

use crate::limits::{
    EVICTED_PER_ENTRY_MAX, EVICTION_BACKPRESSURE_DIVISOR, EVICTION_FLOOR_DIVISOR, EVICTION_SAMPLE,
    EVICTION_SAMPLE_PER_KEY, FREQUENCY_KEYS_MIN, FREQUENCY_TRACKING_DIVISOR, UNREPORTED_READS_MAX,
};

/// A group's share of the memory of its nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryShare {
    /// The number of slots for which the share was computed, from the cluster's table of slot owners.
    pub slots: u64,
    /// The maximum total size of all keys, in bytes.
    pub bytes_max: u64,
    /// The part of its nodes' memory that is proportional to the group's slots, in bytes. `bytes_max` is
    /// higher while the group borrows memory, and lower while other groups cannot evict down to their shares.
    pub share_bytes: u64,
}

impl MemoryShare {
    const UNLIMITED: Self = Self { slots: SLOTS as u64, bytes_max: u64::MAX, share_bytes: u64::MAX };
}

/// A group's share of memory, and the quotas and eviction policies of the namespaces in its map.
#[derive(Debug, Clone, PartialEq, Eq)]
struct GroupQuotas {
    /// The number of slots for which the quotas were computed, from the slot table.
    slots: u64,
    /// The maximum total size of all keys, in bytes.
    bytes_max: u64,
    /// See [`MemoryShare::share_bytes`].
    share_bytes: u64,
    /// The namespace epoch, which counts the changes to namespaces, from which the following fields were
    /// derived.
    namespace_epoch: u64,
    /// The eviction policy of namespaces that are not listed.
    eviction: EvictionPolicy,
    /// The namespaces with settings of their own.
    namespaces: BTreeMap<NamespaceId, GroupNamespaceQuota>,
    /// The namespaces in which mirrors store their stamps, each with the namespace whose memory quota they
    /// count towards.
    stamp_owners: BTreeMap<NamespaceId, NamespaceId>,
}

/// A namespace's quotas in the whole cluster. Each group enforces a share, in proportion to its slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct GroupNamespaceQuota {
    /// The namespace's eviction policy.
    eviction: EvictionPolicy,
    /// The memory quota, in bytes.
    bytes_max: u64,
    /// The maximum number of keys.
    keys_max: u64,
    /// The time after which an unused key is evicted, in ms.
    idle_ms: Option<u64>,
    /// Whether the namespace's replication mode is `sync`.
    is_sync: bool,
}

impl GroupNamespaceQuota {
    /// Returns the share of a group with this many slots, which is at least one key and one byte.
    fn share(&self, slots: u64) -> Self {
        let share = |max| scale(max, slots, SLOTS.into()).max(1);
        Self { bytes_max: share(self.bytes_max), keys_max: share(self.keys_max), ..*self }
    }
}

/// Converts a quota for `of` slots into one for `slots`, rounded down.
fn scale(max: u64, slots: u64, of: u64) -> u64 {
    if slots == of {
        return max;
    }
    u64::try_from(u128::from(max) * u128::from(slots) / u128::from(of.max(1))).unwrap_or(u64::MAX)
}

impl Default for GroupQuotas {
    fn default() -> Self {
        Self {
            slots: MemoryShare::UNLIMITED.slots,
            bytes_max: MemoryShare::UNLIMITED.bytes_max,
            share_bytes: MemoryShare::UNLIMITED.share_bytes,
            namespace_epoch: 0,
            eviction: EvictionPolicy::None,
            namespaces: BTreeMap::new(),
            stamp_owners: BTreeMap::new(),
        }
    }
}

impl GroupQuotas {
    fn set_namespaces(&mut self, table: &NamespaceTable) {
        let catalog = NamespaceCatalog::from_table(table).unwrap_or_else(|error| {
            tracing::error!(%error, "failed to parse the group's namespaces, so it evicts nothing");
            NamespaceCatalog::default()
        });
        self.namespace_epoch = table.epochs.latest();
        self.eviction =
            catalog.settings.get(&DEFAULT_NAMESPACE).and_then(|own| own.eviction).unwrap_or_default();
        self.stamp_owners = catalog.stamp_owners();
        self.namespaces.clear();
        for (namespace, settings) in catalog.settings {
            let quota = GroupNamespaceQuota {
                eviction: settings.eviction.unwrap_or(self.eviction),
                bytes_max: settings.memory_max_bytes.unwrap_or(u64::MAX),
                keys_max: settings.keys_max.unwrap_or(u64::MAX),
                idle_ms: settings.idle_ttl_ms,
                is_sync: settings.replication_mode.unwrap_or_default() == ReplicationMode::Sync,
            };
            self.namespaces.insert(namespace, quota);
        }
    }

    fn eviction_of(&self, namespace: NamespaceId) -> EvictionPolicy {
        self.namespaces.get(&self.owner_of(namespace)).map_or(self.eviction, |own| own.eviction)
    }

    /// Returns the namespace whose memory quota and eviction policy apply to the keys of `namespace`. That
    /// is `namespace` itself, unless it is a companion of another one.
    fn owner_of(&self, namespace: NamespaceId) -> NamespaceId {
        // The fill leases of a namespace are stored under its id with this bit set.
        let namespace = namespace & !FILL_LEASES;
        self.stamp_owners.get(&namespace).copied().unwrap_or(namespace)
    }

    /// Returns the *companions* of `owner`: the internal namespaces in which the server stores records
    /// about the keys of `owner`. These are fill leases (a client's right to fetch a missing key from its
    /// origin) and the stamps with which mirrors order changes from another cluster.
    fn companions(&self, owner: NamespaceId) -> impl Iterator<Item = NamespaceId> {
        let stamps = self.stamp_owners.iter().filter(move |(_, of)| **of == owner);
        stamps.map(|(&stamps, _)| stamps).chain([owner | FILL_LEASES])
    }

    fn companion_bytes(&self, map: &TtlMap, owner: NamespaceId) -> u64 {
        self.companions(owner).map(|namespace| map.quota_usage(namespace).bytes).sum()
    }

    /// Returns the usage that counts towards the quotas of a namespace. The records in its companion
    /// namespaces count as bytes, but not as keys.
    fn usage(&self, map: &TtlMap, owner: NamespaceId) -> Usage {
        let own = map.quota_usage(owner);
        Usage { bytes: own.bytes + self.companion_bytes(map, owner), ..own }
    }

    /// Returns from which namespace to evict for the quota of `owner`: the largest that may have evictable
    /// keys.
    fn evicted_for(&self, map: &TtlMap, owner: NamespaceId) -> Option<NamespaceId> {
        let usages =
            self.companions(owner).chain([owner]).map(|namespace| (namespace, map.quota_usage(namespace)));
        let evictable =
            usages.filter(|(_, usage)| self.eviction_of(owner).can_evict(usage.has_volatile_keys()));
        evictable.max_by_key(|(_, usage)| usage.bytes - usage.lock_bytes).map(|(namespace, _)| namespace)
    }

    /// Returns `false` if the key counts alone show that no key may be evicted.
    fn allow_eviction(&self, map: &TtlMap) -> bool {
        let has_ttl = map.keyspace().client_usage().has_volatile_keys();
        self.eviction.can_evict(has_ttl)
            || self.namespaces.values().any(|own| own.eviction.can_evict(has_ttl))
    }

    /// Returns whether the map is so close to any quota that access frequencies should be tracked.
    fn are_near(&self, map: &TtlMap) -> bool {
        let is_near = |used: u64, max: u64| used >= max - max / FREQUENCY_TRACKING_DIVISOR;
        let is_own_near = |(namespace, own): (&NamespaceId, &GroupNamespaceQuota)| {
            let count = self.usage(map, *namespace);
            let own = own.share(self.slots);
            is_near(count.keys, own.keys_max) || is_near(count.bytes, own.bytes_max)
        };

        // Borrowed memory can be taken back at any moment, and the eviction that follows needs the reads too.
        is_near(map.bytes(), self.bytes_max.min(self.share_bytes)) || self.namespaces.iter().any(is_own_near)
    }

    /// Returns the number of slots by which the quotas are scaled. The slot table lags behind a migration,
    /// so until it catches up, the quotas grow with the slots that are stored here. Otherwise the arriving
    /// keys would cause evictions although memory is free.
    fn current_slots(&self, map: &TtlMap) -> u64 {
        self.slots.max(map.stored_slot_count() as u64)
    }

    /// Returns the group's *eviction floor*: the bytes of evictable keys that it keeps even above its quota.
    /// Without it, a group whose other keys fill its share would evict each new key right after acknowledging
    /// it.
    fn floor_bytes(&self) -> u64 {
        self.share_bytes / EVICTION_FLOOR_DIVISOR
    }

    /// Returns the group's quota in bytes, for the slots that are stored here.
    fn current_bytes_max(&self, map: &TtlMap) -> u64 {
        scale(self.bytes_max, self.current_slots(map), self.slots)
    }

    /// Returns by how many bytes the map, plus `overhead` bytes, exceeds the group's quota.
    fn bytes_over(&self, map: &TtlMap, overhead: u64) -> u64 {
        (map.bytes() + overhead).saturating_sub(self.current_bytes_max(map))
    }

    /// Returns how much to evict for the group's quota (listed under `None`), and for that of each namespace.
    /// Omits the quotas that eviction certainly cannot meet. `overhead` is as in [`Self::bytes_over`].
    fn excesses(&self, map: &TtlMap, overhead: u64) -> Vec<(Option<NamespaceId>, Excess)> {
        if !self.allow_eviction(map) {
            return Vec::new();
        }

        let mut total = Excess { bytes: self.bytes_over(map, overhead), keys: 0 };
        if !total.is_zero() {
            total.bytes = total.bytes.min(self.evictable(map, None).bytes.saturating_sub(self.floor_bytes()));
        }

        let slots = self.current_slots(map);
        let own = self.namespaces.iter().filter_map(|(&namespace, own)| {
            let count = self.usage(map, namespace);
            let own = own.share(slots);
            let bytes = count.bytes.saturating_sub(own.bytes_max);
            let excess = Excess { bytes, keys: count.keys.saturating_sub(own.keys_max) };
            if excess.keys == 0 && bytes > 0 {
                return Some((Some(self.evicted_for(map, namespace)?), excess));
            }
            own.eviction.can_evict(count.has_volatile_keys()).then_some((Some(namespace), excess))
        });
        [(None, total)].into_iter().chain(own).filter(|(_, excess)| !excess.is_zero()).collect()
    }
}

/// The amount by which a quota is exceeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Excess {
    bytes: u64,
    keys: u64,
}

impl Excess {
    fn is_zero(self) -> bool {
        self.bytes == 0 && self.keys == 0
    }

    /// Subtracts an evicted key.
    fn subtract(&mut self, resident: &EvictionCandidate) {
        self.bytes = self.bytes.saturating_sub(resident.bytes);
        self.keys = self.keys.saturating_sub(1);
    }

    /// Returns half of the excess, which is the amount to evict at a time. The excess does not reflect
    /// evictions in flight, so evicting all of it would overshoot.
    fn half(self) -> Self {
        Self { bytes: self.bytes.div_ceil(2), keys: self.keys.div_ceil(2) }
    }

    /// Estimates the number of keys to evict, given the mean size of those that may be evicted.
    fn estimated_keys(self, bytes_per_key: u64) -> usize {
        let keys = self.keys.max(self.bytes / bytes_per_key.max(1)) + 1;
        keys.min(EVICTED_PER_ENTRY_MAX as u64) as usize
    }
}

/// Enforces a group's quotas while this replica is the leader.
#[derive(Debug, Default)]
pub(crate) struct Evictor {
    quotas: RwLock<Arc<GroupQuotas>>,
    /// Access frequencies, tracked once the group is close to its quotas.
    frequency: RwLock<Option<Arc<FrequencyTable>>>,
    /// On a follower that tracks access frequencies, the positions of the keys read since the last request
    /// for a read index. The exchange of whole tables would inform the leader too late.
    unreported: Arc<Mutex<Vec<u64>>>,
    /// The result of [`Self::has_quotas`].
    has_quotas: AtomicBool,
    /// The result of [`Self::can_evict`].
    evicts: AtomicBool,
    /// Whether the group may evict, and is close to a quota.
    is_near: AtomicBool,
    /// Whether a quota is exceeded that eviction may be able to meet.
    is_over: AtomicBool,
    /// The result of [`Self::is_far_over`].
    is_far_over: AtomicBool,
    /// When each quota was last seen to need an eviction: a namespace's, or `None` for the group's.
    exceeded_at: Mutex<BTreeMap<Option<NamespaceId>, Instant>>,
    /// The exceeded quotas for which the last search found no evictable key: a namespace's, or `None` for the
    /// group's.
    stuck: Mutex<BTreeSet<Option<NamespaceId>>>,
    /// Whether a namespace that cannot evict may have reached its quota.
    has_full_namespace: AtomicBool,
    /// The size of the smallest batch that is checked for an entry that is too large to be kept, in bytes.
    checked_batch_bytes_min: AtomicU64,
    /// The reads in namespaces with an idle timeout, and whether any such namespace exists.
    pub(crate) idle: Arc<IdleReads>,
    has_idle: AtomicBool,
    /// Garbage-collects invalidated keys.
    sweep: Sweep,
}

impl Evictor {
    /// Returns whether the map has keys in a namespace whose replication mode is `sync`. Their evictions
    /// must be synced, so that a power loss cannot restore them.
    pub(crate) fn has_sync_keys(&self, map: &TtlMap) -> bool {
        let quotas = self.quotas_of(map);
        let others = quotas.namespaces.iter().filter(|(_, own)| !own.is_sync);
        others.map(|(namespace, _)| map.keyspace().namespace_usage(*namespace).keys).sum::<u64>()
            < map.keyspace().total_usage().keys
    }

    /// Sets the group's share of memory. Without one, only the quotas of namespaces apply.
    pub(crate) fn set_share(&self, share: Option<MemoryShare>, map: &TtlMap) {
        let MemoryShare { slots, bytes_max, share_bytes } = share.unwrap_or(MemoryShare::UNLIMITED);
        let mut quotas = self.quotas.write();
        if (quotas.slots, quotas.bytes_max, quotas.share_bytes) != (slots, bytes_max, share_bytes) {
            let changed = Arc::make_mut(&mut quotas);
            changed.slots = slots;
            changed.bytes_max = bytes_max;
            changed.share_bytes = share_bytes;
            drop(quotas);
            self.check_quotas(map);
        }
        self.has_quotas.store(share.is_some(), Ordering::Release);
    }

    /// Returns the quotas that follow from the namespaces in `map`.
    fn quotas_of(&self, map: &TtlMap) -> Arc<GroupQuotas> {
        let known = self.quotas.read().clone();
        if known.namespace_epoch == map.namespaces().epochs.latest() {
            return known;
        }
        let mut quotas = self.quotas.write();
        Arc::make_mut(&mut quotas).set_namespaces(map.namespaces());
        quotas.clone()
    }

    /// Returns the namespaces that have an idle timeout, each with that timeout in ms.
    pub(crate) fn idle_timeouts(&self, map: &TtlMap) -> BTreeMap<NamespaceId, u64> {
        self.quotas_of(map).namespaces.iter().filter_map(|(id, own)| Some((*id, own.idle_ms?))).collect()
    }

    /// Compares the map with its quotas. Called after each applied entry.
    pub(crate) fn check_quotas(&self, map: &TtlMap) {
        let quotas = self.quotas_of(map);
        let allows_eviction = quotas.allow_eviction(map);
        let is_near = allows_eviction && quotas.are_near(map);
        let keys = map.key_count() as usize;

        // The frequency table cannot be resized. It is discarded once the key count has more than doubled,
        // or has fallen below an eighth of a large table's size. A new one is created only near a quota.
        // A group above its share may grow twice as far, because it may be about to evict what it has
        // borrowed.
        let growth_max = if map.bytes() > quotas.share_bytes { 4 } else { 2 };
        let fits = self.frequency.read().as_ref().map(|frequency| {
            (keys / growth_max..=FREQUENCY_KEYS_MIN.max(keys * 8)).contains(&frequency.keys())
        });
        if fits == Some(false) || fits.is_none() && is_near {
            *self.frequency.write() = is_near.then(|| Arc::new(FrequencyTable::for_keys(keys)));
        }
        self.is_near.store(is_near, Ordering::Relaxed);

        let overhead = self.bytes();
        let excesses = quotas.excesses(map, overhead);
        for (quota, _) in &excesses {
            self.exceeded_at.lock().insert(*quota, Instant::now());
        }

        // A group that is over its quota, but has no excess to evict for it, has reached its eviction floor.
        let is_at_floor =
            quotas.bytes_over(map, overhead) > 0 && excesses.iter().all(|(namespace, _)| namespace.is_some());
        let is_far =
            |(_, excess): &(_, Excess)| excess.bytes > quotas.bytes_max / EVICTION_BACKPRESSURE_DIVISOR;
        self.is_over.store(!excesses.is_empty(), Ordering::Relaxed);
        let mut stuck = self.stuck.lock();
        stuck.retain(|namespace| excesses.iter().any(|(exceeded, _)| exceeded == namespace));
        self.evicts.store(allows_eviction && !is_at_floor && !stuck.contains(&None), Ordering::Relaxed);
        self.checked_batch_bytes_min.store(quotas.checked_batch_bytes_min(), Ordering::Relaxed);
        self.has_full_namespace.store(quotas.has_full_namespace(map, &stuck), Ordering::Relaxed);
        self.is_far_over.store(excesses.iter().any(is_far), Ordering::Relaxed);
    }

    /// Returns when a quota last needed an eviction that could take keys of `namespace`. That includes an
    /// eviction that is still to come, but neither that of idle keys, nor one for another namespace's quota.
    pub(crate) fn last_eviction(&self, map: &TtlMap, namespace: NamespaceId) -> Option<Instant> {
        self.check_quotas(map);
        let has_ttl = map.quota_usage(namespace).has_volatile_keys();
        let is_evictable = self.quotas_of(map).eviction_of(namespace).can_evict(has_ttl);

        let exceeded_at = self.exceeded_at.lock();
        exceeded_at.get(&None).filter(|_| is_evictable).max(exceeded_at.get(&Some(namespace))).copied()
    }

    pub(crate) fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    /// Returns whether the excess is so large that writes should wait for eviction.
    pub(crate) fn is_far_over(&self) -> bool {
        self.is_far_over.load(Ordering::Relaxed)
    }

    /// Returns whether the share of memory has been set, which happens shortly after startup.
    pub(crate) fn has_quotas(&self) -> bool {
        self.has_quotas.load(Ordering::Acquire)
    }

    /// Returns whether eviction is expected to free memory when needed.
    pub(crate) fn can_evict(&self) -> bool {
        self.evicts.load(Ordering::Relaxed)
    }

    /// Returns the size of the frequency table, which counts towards the group's quota.
    pub(crate) fn bytes(&self) -> u64 {
        self.frequency.read().as_ref().map_or(0, |frequency| frequency.bytes())
    }

    pub(crate) fn reads(&self) -> ReadRecorder {
        let frequency = self.is_near.load(Ordering::Relaxed).then(|| self.frequency.read().clone()).flatten();
        let idle = self.has_idle.load(Ordering::Relaxed).then(|| self.idle.clone());
        ReadRecorder { frequency, idle, unreported: None }
    }

    /// Like [`Self::reads`], but the recorder also collects the reads, so that this follower can report
    /// them to the leader.
    pub(crate) fn follower_reads(&self) -> ReadRecorder {
        let reads = self.reads();
        ReadRecorder { unreported: reads.frequency.is_some().then(|| self.unreported.clone()), ..reads }
    }

    pub(crate) fn take_unreported_reads(&self) -> Vec<u64> {
        std::mem::take(&mut *self.unreported.lock())
    }

    /// Counts the reads that a follower has reported.
    pub(crate) fn record_follower_reads(&self, positions: &[u64], version: u64) {
        let Some(frequency) = self.reads().frequency else { return };
        for position in positions.iter().copied().filter_map(Position::from_number) {
            frequency.touch(position, version);
        }
    }

    /// Scans the next range of keys and returns a command that evicts the idle ones, if any. Only the leader
    /// scans.
    pub(crate) fn evict_idle(&self, map: &TtlMap, now_ms: GroupTime, leads: bool) -> Option<Command> {
        let has_idle = self.idle.refresh(&self.idle_timeouts(map), map, now_ms, leads);
        self.has_idle.store(has_idle, Ordering::Relaxed);
        let victims = if has_idle && leads { self.idle.idle_keys(map, now_ms) } else { Vec::new() };
        (!victims.is_empty()).then_some(Command::Evict(Evict { victims }))
    }

    /// On the leader, scans the next range for invalidated keys.
    pub(crate) fn sweep(&self, map: &TtlMap, leads: bool) -> SweepStep {
        if !leads {
            self.sweep.reset();
            return SweepStep::Idle;
        }
        self.sweep.step(map, || self.quotas_of(map).are_near(map), Instant::now())
    }

    pub(crate) fn pending_invalidations(&self, map: &TtlMap) -> PendingInvalidations {
        self.sweep.pending(map)
    }

    pub(crate) fn frequency_chunk(&self, map: &TtlMap, iteration: usize) -> Option<FrequencyChunk> {
        Some(self.frequency.read().as_ref()?.export_chunk(iteration, map.version()))
    }

    /// Merges a chunk from another replica and returns the merged chunk. If the tables differ in size, the
    /// leader's size wins.
    pub(crate) fn merge_frequencies(
        &self,
        map: &TtlMap,
        chunk: &FrequencyChunk,
        leads: bool,
    ) -> Option<FrequencyChunk> {
        let same_size = |frequency: &Arc<FrequencyTable>| frequency.keys() == chunk.keys;
        if !leads && !self.frequency.read().as_ref().is_some_and(same_size) {
            *self.frequency.write() = Some(Arc::new(FrequencyTable::for_keys(chunk.keys)));
        }
        let frequency = self.frequency.read().clone()?;
        if same_size(&frequency) {
            frequency.merge(chunk, map.version());
        }
        Some(frequency.export_chunk(chunk.chunk, map.version()))
    }

    /// Returns the recently read keys, if access frequencies are tracked.
    pub(crate) fn hot_keys(&self, map: &TtlMap) -> Option<HotKeys> {
        Some(HotKeys { frequency: self.frequency.read().clone()?, version: map.version() })
    }

    /// Returns a command that evicts the excess, or as much of it as one entry may evict.
    ///
    /// `map` is the guard of the map's lock. It is dropped before the samples are ranked, so that apply does
    /// not wait for the ranking. A key that is rewritten meanwhile survives, because its version differs.
    pub(crate) fn select_victims(&self, map: impl Deref<Target = TtlMap>) -> Option<Command> {
        let quotas = self.quotas_of(&map);
        let frequency = self.frequency.read().clone()?;
        let now = EvictionContext { frequency: &frequency, version: map.version(), keys: map.key_count() };
        let samples = self.take_samples(&map, &quotas, frequency.bytes());
        drop(map);

        let mut victims = Vec::new();
        for (excess, sample) in samples {
            for part in sample::divide_by_policy(sample, &quotas, now, excess) {
                victims.extend(choose(&part, now));
            }
        }
        (!victims.is_empty()).then_some(Command::Evict(Evict { victims }))
    }

    /// Returns the amount to evict for each exceeded quota, with a sample of the keys that may be evicted for
    /// it. `overhead` is as in [`GroupQuotas::bytes_over`].
    fn take_samples(
        &self,
        map: &TtlMap,
        quotas: &GroupQuotas,
        overhead: u64,
    ) -> Vec<(Excess, Vec<EvictionCandidate>)> {
        let mut samples = Vec::new();
        let mut stuck = BTreeSet::new();
        for (namespace, excess) in quotas.excesses(map, overhead) {
            // If this namespace had nothing to evict last time, check with a small sample first. The sample
            // size grows with the excess, so each write would otherwise pay for a large sample that finds
            // nothing.
            let was_stuck = self.stuck.lock().contains(&namespace);
            if was_stuck && sample::evictable(map, quotas, namespace, EVICTION_SAMPLE).is_empty() {
                stuck.insert(namespace);
                continue;
            }

            let excess = excess.half();
            let evictable = quotas.evictable(map, namespace);
            let mean_bytes = evictable.bytes / evictable.keys.max(1);
            let size = EVICTION_SAMPLE + excess.estimated_keys(mean_bytes) * EVICTION_SAMPLE_PER_KEY;
            let sample = sample::representative(map, quotas, namespace, size, mean_bytes);
            if sample.is_empty() {
                stuck.insert(namespace);
            }
            samples.push((excess, sample));
        }

        self.set_stuck(stuck, map);
        samples
    }

    /// Returns whether a quota is exceeded and there are keys to evict for it, without selecting any.
    pub(crate) fn has_victims(&self, map: &TtlMap) -> bool {
        let quotas = self.quotas_of(map);
        let excesses = quotas.excesses(map, self.bytes());
        let stuck: BTreeSet<_> = excesses
            .iter()
            .map(|(namespace, _)| *namespace)
            .filter(|namespace| sample::evictable(map, &quotas, *namespace, EVICTION_SAMPLE).is_empty())
            .collect();
        let has_victims = stuck.len() < excesses.len();
        self.set_stuck(stuck, map);
        has_victims
    }

    fn set_stuck(&self, stuck: BTreeSet<Option<NamespaceId>>, map: &TtlMap) {
        if *self.stuck.lock() != stuck {
            *self.stuck.lock() = stuck;
            self.check_quotas(map);
        }
    }
}

/// A view of the recently read keys.
#[derive(Debug)]
pub struct HotKeys {
    frequency: Arc<FrequencyTable>,
    version: u64,
}

impl HotKeys {
    /// Returns whether a key at this position was read since it was written.
    pub fn has(&self, position: Position) -> bool {
        self.frequency.usage(position, self.version).is_some_and(|usage| usage.reads > 0)
    }
}

/// Records reads for eviction, if any policy needs them.
#[derive(Debug)]
pub(crate) struct ReadRecorder {
    /// Present while the group is close to its quotas.
    frequency: Option<Arc<FrequencyTable>>,
    /// Present while any namespace has an idle timeout.
    idle: Option<Arc<IdleReads>>,
    /// Present on a follower that has a `frequency` table.
    unreported: Option<Arc<Mutex<Vec<u64>>>>,
}

impl ReadRecorder {
    pub(crate) fn is_enabled(&self) -> bool {
        self.frequency.is_some() || self.idle.is_some()
    }

    /// Records that a key was read at this version of the group.
    pub(crate) fn record(&self, namespace: NamespaceId, position: Position, version: u64) {
        if let Some(frequency) = &self.frequency {
            frequency.touch(position, version);
        }
        // The statistics are approximate, so a read does not wait for another thread.
        if let Some(mut unreported) = self.unreported.as_ref().and_then(|unreported| unreported.try_lock())
            && unreported.len() < UNREPORTED_READS_MAX
        {
            unreported.push(position.to_number());
        }
        if let Some(idle) = &self.idle {
            idle.record(namespace, position);
        }
    }
}
