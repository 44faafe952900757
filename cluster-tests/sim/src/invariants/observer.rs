//! Inspects every replica after every tick (one simulated millisecond), and checks the changed ones against
//! the invariants. It also records evictions and leader changes for the final checks.

use std::collections::{BTreeMap, BTreeSet};

use quorate_primitives::key::Key;
use quorate_state::command::Victim;
use quorate_state::map::Position;

use crate::cluster::Cluster;
use crate::cluster::machine::Machine;
use crate::cluster::replica::{Leadership, LogId, Replica};
use crate::invariants::Invariants;
use crate::outcome::Violation;
use crate::plan::{DurabilityMode, Plan};

/// To find where a log differs from its last observation, the search goes backwards by this many entries at
/// a time, until it finds a known entry.
const STRIDE: u64 = 64;
/// The number of entry ids remembered per log.
const IDS_MAX: usize = 4096;

/// The key versions named by eviction entries in any log, whether or not the entries took effect. A
/// `Position` identifies a key.
#[derive(Debug, Default)]
pub(crate) struct Evictions(BTreeSet<(Position, u64)>);

impl Evictions {
    fn record(&mut self, victims: impl IntoIterator<Item = Victim>) {
        self.0.extend(victims.into_iter().map(|Victim { position, version }| (position, version)));
    }

    /// Whether an entry names this version of a key.
    pub(crate) fn contains(&self, key: &Key, version: u64) -> bool {
        self.0.contains(&(Position::of(key), version))
    }
}

/// What is remembered of one replica.
#[derive(Default)]
struct Tracked {
    /// The last observed state, without its new entries.
    previous: Option<Replica>,
    /// Ids of its log's entries, by index.
    ids: BTreeMap<u64, LogId>,
    /// How often it was found closed in a process that runs.
    closings: u64,
    /// Whether it was closed at the last observation.
    closed: bool,
}

/// Observes replicas and checks them against the invariants.
#[derive(Default)]
pub(crate) struct ReplicaObserver {
    invariants: Invariants,
    /// The replicas, by node and group.
    known: BTreeMap<(u64, u32), Tracked>,
    /// The keys used to probe slot ownership.
    keys: Vec<Key>,
    /// The evictions in the log entries seen so far.
    pub(crate) evictions: Evictions,
    /// The newest leadership (term and node) of each data group. Group 0, the meta group, is left out.
    leaderships: BTreeMap<u32, Leadership>,
    /// When a data group got a new leader, in ns.
    pub(crate) leader_changes: Vec<u64>,
}

impl ReplicaObserver {
    /// Creates an observer with the invariants that apply to the plan. It probes the slots of `keys`.
    pub(crate) fn new(plan: &Plan, keys: Vec<Key>) -> Self {
        // In this mode majorities lose power before they have synced, and so lose committed entries.
        let invariants = if plan.durability == DurabilityMode::Blackout {
            Invariants::despite_losses()
        } else {
            Invariants::default()
        };
        Self { invariants, keys, ..Self::default() }
    }

    /// Checks every replica of every running node.
    pub(crate) fn observe(&mut self, cluster: &Cluster) -> Result<(), Violation> {
        for machine in cluster.machines.values().filter(|machine| machine.is_running()) {
            for group in 0..=cluster.plan.groups + cluster.added_groups {
                self.observe_replica(machine, group, cluster.now_ns)?;
            }
        }
        self.invariants.compare().map_err(|(kind, detail)| Violation::new(kind, detail))
    }

    fn observe_replica(&mut self, machine: &Machine, group: u32, now_ns: u64) -> Result<(), Violation> {
        let known = self.known.entry((machine.number, group)).or_default();
        let Some(mut replica) = machine.probe(group) else {
            known.closings += u64::from(!known.closed);
            known.closed = true;
            return Ok(());
        };
        known.closed = false;
        replica.closings = known.closings;

        let previous = known.previous.as_ref();
        // The digest (a hash of the replica's whole state) is expensive, so compute it only when the
        // applied entry changes.
        let moved = previous.is_none_or(|previous| previous.applied != replica.applied);
        if let Some(previous) = previous.filter(|_| !moved) {
            (replica.digest, replica.slots) = (previous.digest, previous.slots.clone());
        }
        if previous == Some(&replica) {
            return Ok(());
        }

        if replica.leads && group != 0 {
            let (leadership, _) = replica.vote;
            let newest = self.leaderships.entry(group).or_insert(leadership);
            if leadership > *newest {
                *newest = leadership;
                self.leader_changes.push(now_ns);
            }
        }

        if moved {
            replica.digest = machine.digest(group);
            replica.slots = machine.slots(group, &self.keys);
        }
        if previous.is_none_or(|shown| (shown.process, shown.last) != (replica.process, replica.last)) {
            (replica.before_new, replica.new_entries) = known.new_entries(machine, &replica);
            if let [first, .., last] | [first @ last] = &replica.new_entries[..] {
                self.evictions.record(machine.evicted(group, first.index, last.index + 1));
            }
        }

        let result = self.invariants.observe(&replica);
        known.previous = Some(Replica { new_entries: Vec::new(), before_new: None, ..replica });
        result.map_err(|(kind, detail)| Violation::new(kind, detail))
    }
}

impl Tracked {
    /// The log entries that are new since the last observation, and the entry before them.
    fn new_entries(&mut self, machine: &Machine, replica: &Replica) -> (Option<LogId>, Vec<LogId>) {
        let last = replica.last.map_or(0, |id| id.index);
        self.ids.split_off(&(last + 1));
        let first = replica.purged.map_or(0, |id| id.index + 1);
        let mut from = self.ids.last_key_value().map_or(first, |(index, _)| *index).max(first);
        loop {
            let ids = machine.log_ids(replica.group, from, last + 1);
            let same = ids.iter().take_while(|id| self.ids.get(&id.index) == Some(id)).count();
            if same == 0 && from > first {
                from = from.saturating_sub(STRIDE).max(first);
                continue;
            }
            let (known, new) = ids.split_at(same);
            self.ids.extend(new.iter().map(|id| (id.index, *id)));
            while self.ids.len() > IDS_MAX {
                self.ids.pop_first();
            }
            return (known.last().copied(), new.to_vec());
        }
    }
}
