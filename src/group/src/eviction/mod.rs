//! Keeps a group within its bounds. The leader chooses keys that have to go, and logs them with the next writes
//! ([`quorate_state::command::Evict`]). So every replica holds the same keys at the same log index.
//!
//! A group that is within its bounds pays for one comparison with each applied entry. Only when it comes near them,
//! reads begin to be remembered ([`frequency`]). Keys that nobody reads can also go after a time ([`idle`]). What was invalidated goes
//! too ([`invalidation_gc`]).

mod policy;
mod frequency;
mod idle;
mod invalidation_gc;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;
use quorate_state::command::{Command, Evict, Victim};
use quorate_base::key::NamespaceId;
use quorate_state::map::{Position, Resident, TtlMap};
use quorate_base::slot::SLOTS;
use tokio::time::Instant;

use quorate_common::limits::{EVICTED_PER_ENTRY_MAX, EVICTION_FAR_PARTS, EVICTION_RUN, EVICTION_SAMPLE, EVICTION_SAMPLE_PER_KEY, HEAT_KEPT_PARTS, HEAT_KEYS_MIN, LOCKS_SPARED_PARTS};
use quorate_common::namespace::Eviction;
use quorate_util::random;
use policy::{Candidate, Moment, choose};
use frequency::Heat;
use idle::IdleReads;
use invalidation_gc::{Sweep, SweepStep};

pub use frequency::HeatPart;
pub use idle::ReadNews;

/// What a group may hold, and how it keeps to that.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bounds {
    /// Most bytes of all keys.
    pub bytes_max: u64,
    /// How keys are chosen in namespaces that are not listed.
    pub eviction: Eviction,
    /// The namespaces with settings of their own.
    pub namespaces: BTreeMap<NamespaceId, NamespaceBounds>,
}

/// What a group may hold of one namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NamespaceBounds {
    pub eviction: Eviction,
    pub bytes_max: u64,
    pub keys_max: u64,
    /// The time after which a key goes that nobody uses, ms.
    pub idle_ms: Option<u64>,
    /// Whether its changes are synced before anybody sees them.
    pub is_sync: bool,
}

impl Default for Bounds {
    fn default() -> Self {
        Self { bytes_max: u64::MAX, eviction: Eviction::None, namespaces: BTreeMap::new() }
    }
}

impl Bounds {
    fn eviction_of(&self, namespace: NamespaceId) -> Eviction {
        self.namespaces.get(&namespace).map_or(self.eviction, |own| own.eviction)
    }

    /// Returns whether any key may go.
    fn evict(&self) -> bool {
        self.eviction != Eviction::None || self.namespaces.values().any(|own| own.eviction != Eviction::None)
    }

    /// Returns whether a map will soon reach one of the bounds.
    fn are_near(&self, map: &TtlMap) -> bool {
        let is_near = |used: u64, max: u64| used >= max - max / HEAT_KEPT_PARTS;
        let is_own_near = |(namespace, own): (&NamespaceId, &NamespaceBounds)| {
            let count = map.count_of(*namespace);
            is_near(count.keys, own.keys_max) || is_near(count.bytes, own.bytes_max)
        };
        is_near(map.bytes(), self.bytes_max) || self.namespaces.iter().any(is_own_near)
    }

    /// Returns by how much a map with this much beside it is above its bounds: as a whole, and in its namespaces.
    fn excesses(&self, map: &TtlMap, beside: u64) -> Vec<(Option<NamespaceId>, Excess)> {
        if !self.evict() {
            return Vec::new();
        }
        let whole = Excess { bytes: (map.bytes() + beside).saturating_sub(self.bytes_max), keys: 0 };
        let bounded = self.namespaces.iter().filter(|(_, own)| own.eviction != Eviction::None);
        let own = bounded.map(|(&namespace, own)| {
            let count = map.count_of(namespace);
            let bytes = count.bytes.saturating_sub(own.bytes_max);
            (Some(namespace), Excess { bytes, keys: count.keys.saturating_sub(own.keys_max) })
        });
        [(None, whole)].into_iter().chain(own).filter(|(_, excess)| !excess.is_gone()).collect()
    }
}

/// What has to go.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Excess {
    bytes: u64,
    keys: u64,
}

impl Excess {
    fn is_gone(self) -> bool {
        self.bytes == 0 && self.keys == 0
    }

    /// Subtracts a key that goes. Returns `false` if it need not go.
    fn take(&mut self, resident: &Resident) -> bool {
        let is_needed = !self.is_gone();
        self.bytes = self.bytes.saturating_sub(resident.bytes);
        self.keys = self.keys.saturating_sub(1);
        is_needed
    }

    /// Returns half of this. Evictions that are on their way are not seen yet, so taking all of it each time would
    /// take too much.
    fn half(self) -> Self {
        Self { bytes: self.bytes.div_ceil(2), keys: self.keys.div_ceil(2) }
    }

    /// Returns about how many keys have to go, if they have the usual size.
    fn about_keys(self, bytes_per_key: u64) -> usize {
        let keys = self.keys.max(self.bytes / bytes_per_key.max(1)) + 1;
        keys.min(EVICTED_PER_ENTRY_MAX as u64) as usize
    }
}

/// Keeps one replica's group within its bounds, as long as the replica leads.
#[derive(Debug, Default)]
pub(crate) struct Evictor {
    bounds: RwLock<Arc<Bounds>>,
    /// How keys were used, once the group has come near its bounds.
    heat: RwLock<Option<Arc<Heat>>>,
    /// Whether the bounds were ever told.
    is_bounded: AtomicBool,
    /// Whether any key may go.
    evicts: AtomicBool,
    is_near: AtomicBool,
    is_over: AtomicBool,
    is_far_over: AtomicBool,
    /// Whether nothing was found that may go when something had to.
    is_stuck: AtomicBool,
    /// What was read in namespaces whose keys go when nobody uses them, and whether there are any.
    idle: Arc<IdleReads>,
    has_idle: AtomicBool,
    /// Finds what was invalidated.
    sweep: Sweep,
}

impl Evictor {
    /// Returns whether the map has keys of a `sync` namespace. No power loss may bring one back that was evicted.
    pub(crate) fn has_sync_keys(&self, map: &TtlMap) -> bool {
        let bounds = self.bounds.read();
        let others = bounds.namespaces.iter().filter(|(_, own)| !own.is_sync);
        others.map(|(namespace, _)| map.count_of(*namespace).keys).sum::<u64>() < map.count_all().keys
    }

    /// Changes the bounds.
    pub(crate) fn keep_to(&self, bounds: Bounds, map: &TtlMap) {
        if **self.bounds.read() != bounds {
            *self.bounds.write() = Arc::new(bounds);
            self.look(map);
        }
        self.is_bounded.store(true, Ordering::Release);
    }

    /// Compares the map with its bounds. This is called after each applied entry.
    pub(crate) fn look(&self, map: &TtlMap) {
        let bounds = self.bounds.read();
        let is_near = bounds.evict() && bounds.are_near(map);
        let keys = map.items() as usize;
        let fits = self
            .heat
            .read()
            .as_ref()
            .map(|heat| (keys / 2..=HEAT_KEYS_MIN.max(keys * 8)).contains(&heat.keys()));
        if fits == Some(false) || fits.is_none() && is_near {
            *self.heat.write() = is_near.then(|| Arc::new(Heat::for_keys(keys)));
        }
        self.evicts.store(bounds.evict(), Ordering::Relaxed);
        self.is_near.store(is_near, Ordering::Relaxed);
        let excesses = bounds.excesses(map, self.bytes());
        let is_far = |(_, excess): &(_, Excess)| excess.bytes > bounds.bytes_max / EVICTION_FAR_PARTS;
        self.is_over.store(!excesses.is_empty(), Ordering::Relaxed);
        if excesses.is_empty() {
            self.is_stuck.store(false, Ordering::Relaxed);
        }
        self.is_far_over.store(excesses.iter().any(is_far), Ordering::Relaxed);
    }

    /// Returns whether something has to go.
    pub(crate) fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    /// Returns whether so much has to go that writes should wait for it.
    pub(crate) fn is_far_over(&self) -> bool {
        self.is_far_over.load(Ordering::Relaxed)
    }

    /// Returns whether the replica knows what its group may hold. After a start this takes a moment.
    pub(crate) fn is_bounded(&self) -> bool {
        self.is_bounded.load(Ordering::Acquire)
    }

    /// Returns whether keys make room for others once that is needed, as far as is known.
    pub(crate) fn makes_room(&self) -> bool {
        self.evicts.load(Ordering::Relaxed) && !self.is_stuck.load(Ordering::Relaxed)
    }

    /// Returns the bytes that this takes beside the map.
    pub(crate) fn bytes(&self) -> u64 {
        self.heat.read().as_ref().map_or(0, |heat| heat.bytes())
    }

    /// Returns where reads are noted.
    pub(crate) fn reads(&self) -> Reads {
        let heat = self.is_near.load(Ordering::Relaxed).then(|| self.heat.read().clone()).flatten();
        Reads { heat, idle: self.has_idle.load(Ordering::Relaxed).then(|| self.idle.clone()) }
    }

    /// Returns the command that removes keys which nobody used for a while, if there are any among the next ones. Only
    /// the leader looks for them.
    pub(crate) fn evict_idle(&self, map: &TtlMap, now_ms: u64, leads: bool) -> Option<Command> {
        let bounds = self.bounds.read().clone();
        let idle_ms = |(id, own): (&NamespaceId, &NamespaceBounds)| Some((*id, own.idle_ms?));
        let idle_ms = bounds.namespaces.iter().filter_map(idle_ms).collect();
        let has_idle = self.idle.keep(&idle_ms, map, now_ms, leads);
        self.has_idle.store(has_idle, Ordering::Relaxed);
        let victims = if has_idle && leads { self.idle.idle_keys(map, now_ms) } else { Vec::new() };
        (!victims.is_empty()).then_some(Command::Evict(Evict { victims }))
    }

    /// Looks at the next entries for some that were invalidated, if this replica leads. Returns what the group has to apply, or `None`
    /// if there is nothing to do for now.
    pub(crate) fn sweep(&self, map: &TtlMap, leads: bool) -> Option<Option<Command>> {
        if !leads {
            self.sweep.reset();
            return None;
        }
        match self.sweep.step(map, Instant::now()) {
            SweepStep::Apply(command) => Some(Some(command)),
            SweepStep::Next => Some(None),
            SweepStep::Rest => None,
        }
    }

    /// Takes what was read here since the last call, for the leader.
    pub(crate) fn take_news(&self) -> ReadNews {
        self.idle.take_news()
    }

    /// Takes note that the leader did not hear these news.
    pub(crate) fn note_lost(&self, news: &ReadNews) {
        self.idle.note_lost(news);
    }

    /// Notes what was read at another replica.
    pub(crate) fn hear(&self, news: ReadNews, now_ms: u64) {
        self.idle.hear(news, now_ms);
    }

    /// Returns a part of what is known of the use of the keys, the next one with each turn.
    pub(crate) fn heat_part(&self, map: &TtlMap, turn: usize) -> Option<HeatPart> {
        Some(self.heat.read().as_ref()?.part(turn, map.version()))
    }

    /// Adds what another replica knows of the use of the keys, and returns the same part as it is known then. If the two
    /// tables differ in size, the leader's size counts.
    pub(crate) fn join_heat(&self, map: &TtlMap, part: &HeatPart, leads: bool) -> Option<HeatPart> {
        let same_size = |heat: &Arc<Heat>| heat.keys() == part.keys;
        if !leads && !self.heat.read().as_ref().is_some_and(same_size) {
            *self.heat.write() = Some(Arc::new(Heat::for_keys(part.keys)));
        }
        let heat = self.heat.read().clone()?;
        if same_size(&heat) {
            heat.join(part, map.version());
        }
        Some(heat.part(part.chunk, map.version()))
    }

    /// Returns which keys were read lately, if that is remembered.
    pub(crate) fn hot_keys(&self, map: &TtlMap) -> Option<HotKeys> {
        Some(HotKeys { heat: self.heat.read().clone()?, version: map.version() })
    }

    /// Returns the command that removes what has to go, or as much as one entry may remove.
    pub(crate) fn make_room(&self, map: &TtlMap) -> Option<Command> {
        let (bounds, heat) = (self.bounds.read().clone(), self.heat.read().clone()?);
        let mut victims = Vec::new();
        for (namespace, excess) in bounds.excesses(map, heat.bytes()) {
            victims.extend(victims_of(map, &bounds, &heat, namespace, excess.half()));
        }
        self.is_stuck.store(victims.is_empty(), Ordering::Relaxed);
        (!victims.is_empty()).then_some(Command::Evict(Evict { victims }))
    }
}

/// The keys that were read lately, as it is known now.
#[derive(Debug)]
pub struct HotKeys {
    heat: Arc<Heat>,
    version: u64,
}

impl HotKeys {
    /// Returns whether a key at this position was read since it was written.
    pub fn has(&self, position: Position) -> bool {
        self.heat.usage(position, self.version).is_some_and(|usage| usage.reads > 0)
    }
}

/// Notes reads, if anybody wants to know of them.
#[derive(Debug)]
pub(crate) struct Reads {
    /// There while the group is near its bounds.
    heat: Option<Arc<Heat>>,
    /// There while keys of some namespaces go when nobody uses them.
    idle: Option<Arc<IdleReads>>,
}

impl Reads {
    pub(crate) fn are_noted(&self) -> bool {
        self.heat.is_some() || self.idle.is_some()
    }

    /// Notes that a key was read at this version of the group.
    pub(crate) fn note(&self, namespace: NamespaceId, position: Position, version: u64) {
        if let Some(heat) = &self.heat {
            heat.touch(position, version);
        }
        if let Some(idle) = &self.idle {
            idle.note(namespace, position);
        }
    }
}

fn victims_of(
    map: &TtlMap,
    bounds: &Bounds,
    heat: &Heat,
    namespace: Option<NamespaceId>,
    mut excess: Excess,
) -> Vec<Victim> {
    let count = namespace.map_or_else(|| map.count_all(), |namespace| map.count_of(namespace));
    let spares_locks = count.lock_bytes <= count.bytes / LOCKS_SPARED_PARTS;
    let now = Moment { heat, version: map.version(), keys: map.items(), spares_locks };
    let wanted = excess.about_keys(map.bytes() / map.items().max(1));
    let found = sample(map, namespace, EVICTION_SAMPLE + wanted * EVICTION_SAMPLE_PER_KEY);
    let eviction = |one: &Resident| {
        Some(bounds.eviction_of(one.namespace)).filter(|way| way.takes(one.deadline, one.is_queue))
    };
    // Keys that are chosen in different ways cannot be compared, so only one way is taken at a time.
    let Some(way) = found.iter().find_map(eviction) else { return Vec::new() };
    let same: Vec<_> = found.into_iter().filter(|one| eviction(one) == Some(way)).collect();
    let mut candidates: Vec<_> = same.iter().filter_map(|one| Candidate::of(*one, now)).collect();
    if candidates.is_empty() {
        // All of them should have gone. A leader that was deposed has not got to it, and writes that wait for room will not either.
        candidates.extend(same.into_iter().map(|one| Candidate::again(one, now)));
    }
    choose(way, candidates, now, &mut excess)
}

/// Returns about this many random entries, or all if there are fewer.
fn sample(map: &TtlMap, namespace: Option<NamespaceId>, wanted: usize) -> Vec<Resident> {
    let count = namespace.map_or_else(|| map.count_all(), |namespace| map.count_of(namespace));
    if count.keys as usize <= wanted {
        return map.residents(Position::default(), namespace).collect();
    }
    let (_, owned) = map.owned();
    if owned.is_empty() {
        // All that is here is on its way to another group, or comes from one.
        return Vec::new();
    }
    let mut found = Vec::with_capacity(wanted + EVICTION_RUN);
    while found.len() < wanted {
        let bits = random::bits64();
        let from = Position::within((bits >> 32) as u16 % SLOTS, bits as u32);
        if owned.contains(from.slot()) {
            let before = found.len();
            found.extend(map.residents(from, namespace).take(EVICTION_RUN));
            if found.len() == before {
                // Transactions hold every key.
                break;
            }
        }
    }
    let entry = |one: &Resident| (one.victim.version, one.victim.position);
    found.sort_unstable_by_key(entry);
    found.dedup_by_key(|one| entry(one));
    found
}
