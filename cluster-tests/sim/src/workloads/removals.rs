//! A workload for the removal of keys while their slots migrate. It writes keys with short TTLs in all slots,
//! and steadily invalidates others by their tags.
//!
//! It checks that:
//! - a watch reports the expiry of each key whose write it has reported, once, and before the next write;
//! - no invalidation is refused because the table is full;
//! - an invalidated key never returns.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_api::error::ErrorKind;
use quorate_cluster::ClusterNode;
use quorate_config::read_consistency::Consistency;
use quorate_node::{Read, RequestContext, WatchCursor, WatchEvent, WatchSpec};
use quorate_primitives::key::{Key, NamespaceId};
use quorate_primitives::version::{ClusterVersion, Gate};
use quorate_state::command::{Command, Condition, Content, Expiry, Invalidation, Reply, Set, Tags};
use quorate_state::map::{ChangeKind, ChangeRecord, ValuePart};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::cluster::machine::Machine;
use crate::outcome::Violation;
use crate::plan::Plan;
use crate::simulation::{Simulation, Workload};
use crate::world::clock::{MS, SECOND};
use crate::world::seed::Seed;

/// The kind of this check's violations.
const KIND: &str = "removals";
const NAMESPACE: NamespaceId = 6;
/// The prefix and the number of the keys with a TTL. They are reused, so that a write can follow an expiry.
const EXPIRING: (&str, u32) = ("expiring:", 64);
const TTL_MS_MAX: u64 = 400;
/// The time between two requests, in ns.
const PAUSE_NS: u64 = 10 * MS;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The time in which a healed cluster must report the remaining expiries, in ns.
const REPORTED_WITHIN_NS: u64 = 30 * SECOND;

/// What the tasks of the workload have seen.
#[derive(Debug, Default)]
struct Observed {
    /// The number of the task that follows the watch. An earlier one ends when it finds another number.
    watcher: u64,
    cursor: Option<WatchCursor>,
    /// For each key that the watch has reported since its last reset, whether it is present.
    is_present: BTreeMap<Key, bool>,
    /// The numbers of the keys whose write and whose later invalidation were acknowledged.
    invalidated: BTreeSet<u64>,
    violation: Option<String>,
}

type Shared = Arc<Mutex<Observed>>;

pub(super) struct RemovalWorkload {
    random: StdRng,
    is_enabled: bool,
    /// Whether the cluster has a version at which every expiry is announced, from its start.
    watches: bool,
    /// The machine of the watch, and how often it had started.
    watched_at: Option<(u64, u64)>,
    next_ns: u64,
    tagged_keys: u64,
    shared: Shared,
}

impl RemovalWorkload {
    pub(super) fn new(seed: Seed, plan: &Plan) -> Self {
        let first_version = match plan {
            Plan { raises_version: true, .. } => ClusterVersion::PREVIOUS,
            Plan { keeps_released_version: true, .. } => ClusterVersion::RELEASED,
            _ => ClusterVersion::NEWEST,
        };
        Self {
            random: seed.stream("removals"),
            is_enabled: plan.checks_removals,
            watches: first_version.has(Gate::OWNER_EXPIRES_KEYS),
            watched_at: None,
            next_ns: 0,
            tagged_keys: 0,
            shared: Shared::default(),
        }
    }

    /// Resumes the watch at another machine if its process has ended or cannot be reached.
    fn keep_watching(&mut self, cluster: &Cluster) {
        let machines = cluster.reachable();
        let process = |machine: &Machine| (machine.number, machine.starts);
        if !self.watches || machines.iter().any(|machine| Some(process(machine)) == self.watched_at) {
            return;
        }

        let Some(machine) = machines.choose(&mut self.random) else { return };
        self.watched_at = Some(process(machine));
        let shared = self.shared.clone();
        shared.lock().watcher += 1;
        let number = shared.lock().watcher;
        machine.spawn(move |node| async move { watch(&node, number, &shared).await });
    }
}

impl Workload for RemovalWorkload {
    fn tick(&mut self, cluster: &mut Cluster) {
        if !self.is_enabled || cluster.now_ns < self.next_ns {
            return;
        }
        self.next_ns = cluster.now_ns + PAUSE_NS;
        self.keep_watching(cluster);

        let machines = cluster.reachable();
        let Some(machine) = machines.choose(&mut self.random).filter(|_| cluster.clients_active) else {
            return;
        };
        let shared = self.shared.clone();
        match self.random.random_range(0..10) {
            0 => {
                self.tagged_keys += 1;
                let number = self.tagged_keys;
                machine.spawn(move |node| async move { write_and_invalidate(&node, number, &shared).await });
            }
            1 => {
                let number = self.random.random_range(0..=self.tagged_keys);
                machine.spawn(move |node| async move { read_invalidated(&node, number, &shared).await });
            }
            _ => {
                let name = format!("{}{}", EXPIRING.0, self.random.random_range(0..EXPIRING.1));
                let expiry = Expiry::AfterMs(self.random.random_range(1..=TTL_MS_MAX));
                machine.spawn(move |node| async move {
                    create(&node, &name, Content::Octets, expiry).await;
                });
            }
        }
    }

    fn check_responses(&mut self) -> Result<(), Violation> {
        self.shared.lock().violation.take().map_or(Ok(()), |detail| Err(Violation::new(KIND, detail)))
    }

    fn check_final_state(&mut self, sim: &mut Simulation, _node: u64) -> Result<(), Violation> {
        if !self.is_enabled {
            return Ok(());
        }

        sim.until("the watch has reported every expiry", REPORTED_WITHIN_NS, |cluster| {
            self.keep_watching(cluster);
            !self.shared.lock().is_present.values().any(|is_present| *is_present)
        })?;
        self.check_responses()
    }
}

impl Observed {
    /// Every write creates its key, so writes and expiries alternate.
    fn record(&mut self, change: &ChangeRecord) {
        let Some(key) = change.key() else { return };
        let is_put = matches!(change.kind, ChangeKind::Put(_));
        if self.is_present.insert(key.clone(), is_put) == Some(is_put) {
            self.violation
                .get_or_insert(format!("the watch has reported two such changes in a row: {change:?}"));
        }
    }
}

fn key(name: &str) -> Key {
    Key::new(NAMESPACE, name.as_bytes()).expect("keys of a simulation are short")
}

fn tagged_name(number: u64) -> String {
    format!("tagged:{number}")
}

async fn watch(node: &ClusterNode, number: u64, shared: &Shared) {
    let spec = WatchSpec {
        namespace: Some(NAMESPACE),
        prefix: EXPIRING.0.into(),
        key: None,
        values: false,
        progress_every: Duration::from_secs(1),
    };
    let cursor = shared.lock().cursor.clone();
    let mut watcher = node.watches().watch(spec, cursor);

    loop {
        let event = watcher.next().await;
        let mut observed = shared.lock();
        if observed.watcher != number {
            return;
        }

        observed.cursor = Some(watcher.cursor().clone());
        match event {
            WatchEvent::Changed(delivered) => observed.record(delivered.change()),
            WatchEvent::Reset => observed.is_present.clear(),
            WatchEvent::Progress(_) => {}
        }
    }
}

/// Writes a key if it is absent, and returns whether that was acknowledged.
async fn create(node: &ClusterNode, name: &str, content: Content, expiry: Expiry) -> bool {
    let set = Set {
        key: key(name),
        value: Bytes::from_static(b"v"),
        content,
        expiry,
        condition: Condition::Absent,
    };
    let written =
        node.write(Command::Set(set), RequestContext::internal(Instant::now() + REQUEST_TIMEOUT)).await;
    written.is_ok_and(|written| matches!(written.reply, Reply::Written(_)))
}

async fn write_and_invalidate(node: &ClusterNode, number: u64, shared: &Shared) {
    let name = tagged_name(number);
    let tags = Tags::of([&name]).expect("a tag of a simulation is short");
    if !create(node, &name, Content::Octets.tagged(tags), Expiry::Never).await {
        return;
    }

    let tag = Invalidation::Tag(NAMESPACE, name.into());
    match node.invalidate(vec![tag], RequestContext::internal(Instant::now() + REQUEST_TIMEOUT)).await {
        Ok(()) => drop(shared.lock().invalidated.insert(number)),
        Err(error)
            if error.kind == ErrorKind::QueueFull && error.detail.contains("pending invalidations") =>
        {
            shared.lock().violation.get_or_insert(format!("an invalidation was refused: {error}"));
        }
        Err(_) => {}
    }
}

async fn read_invalidated(node: &ClusterNode, number: u64, shared: &Shared) {
    if !shared.lock().invalidated.contains(&number) {
        return;
    }

    let read = Read::new(key(&tagged_name(number)), Consistency::Linearizable, ValuePart::Metadata);
    let found = node.read_many(vec![read], RequestContext::internal(Instant::now() + REQUEST_TIMEOUT)).await;
    if found.into_iter().flatten().any(|found| found.entry.is_some()) {
        shared
            .lock()
            .violation
            .get_or_insert(format!("{} is back after its invalidation", tagged_name(number)));
    }
}
