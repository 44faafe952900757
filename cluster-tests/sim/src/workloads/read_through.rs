//! A workload for the features that protect an origin database, from which missing keys are fetched:
//! read-through with fill leases (the exclusive right to fetch one key); invalidation by delete, tag or
//! prefix; workers under a lock with fencing tokens; and retries with idempotency keys.
//!
//! It checks that:
//! - a read that starts after an invalidation never returns an older origin value;
//! - the fencing tokens that the workers append to one string value, the *log*, never decrease;
//! - a counter counts each request at most once, and each acknowledged one exactly once, as long as
//!   idempotency records are retained.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate_api::idempotency::{IdempotencyKey, RecordScope};
use quorate_cluster::ClusterNode;
use quorate_config::read_consistency::Consistency;
use quorate_node::{Fence, FillLease, FillOptions, LockResult, Read, RequestContext, Write, lock_key};
use quorate_primitives::key::{Key, NamespaceId};
use quorate_primitives::limits::IDEMPOTENCY_TTL_MS;
use quorate_state::command::{
    AcquireLock, Append, Command, Condition, Content, Delete, Expiry, Incr, Invalidation, Reply, Set, Tags,
};
use quorate_state::map::ValuePart;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::outcome::Violation;
use crate::plan::{Fault, Plan};
use crate::simulation::{Simulation, Workload};
use crate::world::clock::SECOND;
use crate::world::seed::Seed;

/// The namespace of these keys.
const NAMESPACE: NamespaceId = 8;
/// The keys that are fetched.
const FETCHED: [&str; 2] = ["a", "b"];
/// The maximum length of the workers' log value, in bytes.
const LOG_BYTES_MAX: u64 = 1 << 20;
/// The request timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The TTL of a fill lease or lock, in ms. Some holders take longer.
const LEASE_MS: u64 = 300;
/// How many of the last requests may be sent again.
const REPEATED_MAX: usize = 16;
/// The time limit for the final read, in simulated ns.
const FINAL_READ_TIMEOUT_NS: u64 = 60 * SECOND;

/// The state outside the cluster, shared by all tasks of the workload.
#[derive(Debug, Default)]
struct External {
    /// The origin database's value for each key.
    values: [u64; FETCHED.len()],
    /// The origin's value at each key's last invalidation. No later read may return a smaller one.
    floors: [u64; FETCHED.len()],
    /// Whether each increment request was acknowledged.
    acknowledged: Vec<bool>,
    /// The first violation found.
    violation: Option<String>,
    /// The final values of the counter and the log, once read.
    found: Option<(u64, Vec<u64>)>,
}

/// The state of the read-through workload.
pub(crate) struct OriginWorkload {
    random: StdRng,
    is_enabled: bool,
    pause_ns: u64,
    next_ns: u64,
    shared: Shared,
}

#[derive(Debug, Clone, Default)]
struct Shared(Arc<Mutex<External>>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, External> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl OriginWorkload {
    pub(crate) fn new(seed: Seed, plan: &Plan) -> Self {
        let random = seed.stream("origin");
        let pause_ns = plan.pause_ns;
        Self { random, is_enabled: plan.has_origin, pause_ns, next_ns: 0, shared: Shared::default() }
    }
}

impl Workload for OriginWorkload {
    /// Sends any due request to a reachable machine.
    fn tick(&mut self, cluster: &mut Cluster) {
        if !cluster.clients_active {
            return;
        }

        let now_ns = cluster.now_ns;
        let machines = cluster.reachable();
        let Some(machine) = machines.choose(&mut self.random).filter(|_| self.is_enabled) else { return };
        if now_ns < self.next_ns {
            return;
        }
        self.next_ns = now_ns + self.random.random_range(0..=self.pause_ns);

        let shared = self.shared.clone();
        let index = self.random.random_range(0..FETCHED.len());
        let duration = Duration::from_millis(self.random.random_range(0..=2 * LEASE_MS));
        match self.random.random_range(0..10) {
            0..4 => machine.spawn(move |node| async move { fetch(&node, index, duration, &shared).await }),
            4..6 => {
                let method = self.random.random_range(0..3);
                machine.spawn(move |node| async move { invalidate(&node, index, method, &shared).await });
            }
            6..8 => {
                let owner = self.random.random_range(0..u64::MAX);
                machine.spawn(move |node| async move { write_under_lock(&node, owner, duration).await });
            }
            _ => {
                let mut all = shared.lock();
                let repeats = !all.acknowledged.is_empty() && self.random.random_bool(0.6);
                let number = match repeats {
                    true => {
                        all.acknowledged.len()
                            - 1
                            - self.random.random_range(0..all.acknowledged.len().min(REPEATED_MAX))
                    }
                    false => {
                        all.acknowledged.push(false);
                        all.acknowledged.len() - 1
                    }
                };
                drop(all);
                machine.spawn(move |node| async move { count(&node, number, &shared).await });
            }
        }
    }

    /// Checks the workload's final state in a healed cluster.
    fn check_final_state(&mut self, sim: &mut Simulation, _node: u64) -> Result<(), Violation> {
        if !self.is_enabled {
            return Ok(());
        }

        let shared = self.shared.clone();
        sim.until("the counter and the log are read", FINAL_READ_TIMEOUT_NS, |cluster| {
            if shared.lock().found.is_none()
                && let Some(machine) = cluster.machines.values().find(|machine| machine.node().is_some())
            {
                let shared = shared.clone();
                machine.spawn(move |node| async move { final_read(&node, &shared).await });
            }
            shared.lock().found.is_some()
        })?;

        let mut shared = shared.lock();
        if let Some(violation) = shared.violation.take() {
            return Err(Violation::new("origin", violation));
        }

        let (counted, fences) = shared.found.take().unwrap_or_default();
        if !fences.is_sorted() {
            return Err(Violation::new(
                "fences",
                format!("a write with a stale fencing token was applied: {fences:?}"),
            ));
        }

        let sent = shared.acknowledged.len() as u64;
        let acknowledged = shared.acknowledged.iter().filter(|one| **one).count() as u64;
        if counted < acknowledged || counted > sent && !idempotency_records_expired(&sim.cluster) {
            let detail =
                format!("{acknowledged} of {sent} requests were acknowledged, but {counted} were counted");
            return Err(Violation::new("repeated", detail));
        }
        Ok(())
    }
}

/// Whether a group's time has advanced past the retention of idempotency records, which are the stored
/// results of requests. That happens if a whole group was down and its next leader's wall clock was ahead.
fn idempotency_records_expired(cluster: &Cluster) -> bool {
    let times =
        || cluster.history.iter().filter_map(|operation| operation.time_ms).filter(|time_ms| *time_ms > 0);
    let passed_ms = times().max().zip(times().min()).map(|(last, first)| last - first);
    cluster.plan.faults.contains(&Fault::ClockJump) && passed_ms >= Some(IDEMPOTENCY_TTL_MS)
}

fn key(name: &str) -> Key {
    Key::new(NAMESPACE, name.as_bytes()).expect("keys of a simulation are short")
}

fn read(name: &str) -> Read {
    let consistency = Consistency::Linearizable;
    let part = ValuePart::Full;
    Read { key: key(name), consistency, max_staleness: None, part }
}

/// Reads a key through the cache. If it gets the fill lease, fetching from the origin takes `duration`.
async fn fetch(node: &ClusterNode, index: usize, duration: Duration, shared: &Shared) {
    let name = FETCHED[index];
    let least = shared.lock().floors[index];
    let within = Duration::from_millis(LEASE_MS);
    let refresh = Duration::ZERO;
    let request = FillOptions { lease_ttl: within, wait_until: Instant::now() + within, refresh };
    let found = node
        .fill_leases()
        .read_or_fill(read(name), request, RequestContext::internal(Instant::now() + REQUEST_TIMEOUT))
        .await;

    match found {
        Ok((found, _)) if found.entry.is_some() => {
            let value = found.entry.and_then(|entry| std::str::from_utf8(&entry.value).ok()?.parse().ok());
            if value.is_none_or(|value: u64| value < least) {
                let broken = format!(
                    "{name} was read as {value:?} after it was invalidated for the origin value {least}"
                );
                shared.lock().violation.get_or_insert(broken);
            }
        }
        Ok((_, FillLease::Granted(token))) => {
            let fetched = shared.lock().values[index];
            sleep(duration).await;
            let content = Content::Octets.tagged(Tags::of([name]).expect("a tag of a simulation is short"));
            let key = key(name);
            let value = fetched.to_string().into();
            let expiry = Expiry::Never;
            let set = Set { key, value, content, expiry, condition: Condition::None };
            // Later reads check the result.
            let _ = node
                .fill_leases()
                .write_filled(set, token, RequestContext::internal(Instant::now() + REQUEST_TIMEOUT))
                .await;
        }
        _ => {}
    }
}

/// Updates the origin database and invalidates the cached key: by a delete if `method` is 0, by tag if it
/// is 1, and otherwise by prefix.
async fn invalidate(node: &ClusterNode, index: usize, method: u32, shared: &Shared) {
    let name = FETCHED[index];
    let deadline = Instant::now() + REQUEST_TIMEOUT;
    let value = {
        let mut shared = shared.lock();
        shared.values[index] += 1;
        shared.values[index]
    };
    let is_invalidated = match method {
        0 => {
            let delete = Command::Delete(Delete { key: key(name), condition: Condition::None });
            let done = node.write(delete, RequestContext::internal(deadline)).await;
            done.is_ok_and(|done| matches!(done.reply, Reply::Deleted { .. }))
        }
        1 => node
            .invalidate(vec![Invalidation::Tag(NAMESPACE, name.into())], RequestContext::internal(deadline))
            .await
            .is_ok(),
        _ => node
            .invalidate(
                vec![Invalidation::Prefix(NAMESPACE, name.into())],
                RequestContext::internal(deadline),
            )
            .await
            .is_ok(),
    };
    if is_invalidated {
        let mut shared = shared.lock();
        shared.floors[index] = value.max(shared.floors[index]);
    }
}

/// Appends to a log under a lock, often after the lock has expired.
async fn write_under_lock(node: &ClusterNode, owner: u64, duration: Duration) {
    let Ok(lock) = lock_key(NAMESPACE, b"job") else { return };
    let ttl_ms = LEASE_MS;
    let acquire = AcquireLock::new(lock.clone(), owner.to_string(), ttl_ms);
    let taken =
        node.locks().try_acquire(acquire, RequestContext::internal(Instant::now() + REQUEST_TIMEOUT)).await;
    let Ok(LockResult::Acquired(grant)) = taken else { return };
    sleep(duration).await;
    let suffix = Bytes::from(format!("{} ", grant.fence));
    let content = Content::Text;
    let append =
        Append { key: key("log"), suffix, content, len_max: LOG_BYTES_MAX, condition: Condition::None };
    let fence = Some(Box::new(Fence { lock, number: grant.fence }));
    // The final check of the log covers the result.
    let _ = node
        .write(
            Write { fence, ..Command::Append(append).into() },
            RequestContext::internal(Instant::now() + REQUEST_TIMEOUT),
        )
        .await;
}

/// Sends an increment with an idempotency key, possibly as a retry.
async fn count(node: &ClusterNode, number: usize, shared: &Shared) {
    let incr = Incr { key: key("hits"), by: 1, init: Some(0), ttl_ms: None, condition: Condition::None };
    let name = IdempotencyKey { name: number.to_string().into(), ..Default::default() };
    let idempotency =
        Some(name.request(RecordScope { namespace: "default", first_key: &incr.key, position: None }, b""));

    let write = Write { idempotency, ..Command::Incr(incr).into() };
    let done = node.write(write, RequestContext::internal(Instant::now() + REQUEST_TIMEOUT)).await;
    if done.is_ok_and(|done| matches!(done.reply, Reply::Written(_))) {
        shared.lock().acknowledged[number] = true;
    }
}

async fn final_read(node: &ClusterNode, shared: &Shared) {
    let reads = ["hits", "log"].map(read).to_vec();
    let found: Result<Vec<_>, _> = node
        .read_many(reads, RequestContext::internal(Instant::now() + REQUEST_TIMEOUT))
        .await
        .into_iter()
        .collect();
    let Ok(found) = found else { return };
    let numbers = found.into_iter().map(|found| {
        let text =
            found.entry.map(|entry| String::from_utf8_lossy(&entry.value).into_owned()).unwrap_or_default();
        text.split_whitespace().filter_map(|number| number.parse().ok()).collect::<Vec<u64>>()
    });
    if let [hits, log] = &numbers.collect::<Vec<_>>()[..] {
        shared.lock().found = Some((hits.first().copied().unwrap_or(0), log.clone()));
    }
}
