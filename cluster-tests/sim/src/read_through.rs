//! Work that stands on what protects the database behind a cache: readers that take turns to fetch missing keys, keys that are taken out
//! by a delete, a tag or a prefix, workers under a lock, and requests that are sent again.
//!
//! It is right if
//! - no read that began after a key was taken out shows what the database had before,
//! - the fences under which a log was written only grow,
//! - a counter has counted each request at most once, and each that was answered exactly once, while answers are kept.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate_common::config::consistency::Consistency;
use quorate_node::{Fence, FillTurn, LockAnswer, Node, Read, RequestName, WantedFill, WantedLock, lock_key};
use quorate_state::command::{Append, Command, Condition, Content, Delete, Expiry, Incr, Invalidation, Reply, Set, Tags};
use quorate_base::key::{Key, NamespaceId};
use quorate_base::limits::ANSWERS_KEPT_MS;
use quorate_state::map::ValuePart;
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tokio::time::{Instant, sleep};

use crate::clock::SECOND;
use crate::machine::Machine;
use crate::outcome::Violation;
use crate::plan::{Fault, Plan};
use crate::run::Run;
use crate::seed::Seed;

/// The namespace of these keys.
const NAMESPACE: NamespaceId = 8;
/// The keys that are fetched.
const FETCHED: [&str; 2] = ["a", "b"];
/// The length of values in the log of the workers, in bytes.
const LOG_BYTES_MAX: u64 = 1 << 20;
/// How long an answer is waited for.
const PATIENCE: Duration = Duration::from_secs(2);
/// How long a turn or a lock is held at most. Some holders take longer.
const HELD_MS: u64 = 300;
/// How many of the last requests may be sent again.
const REPEATED_MAX: usize = 16;
/// How long the last look may take, ns of simulated time.
const LOOK_WITHIN_NS: u64 = 60 * SECOND;

/// What everybody knows beside the cluster.
#[derive(Debug, Default)]
struct Known {
    /// What the database has under each key.
    values: [u64; FETCHED.len()],
    /// What it had when the key was last taken out.
    floors: [u64; FETCHED.len()],
    /// Whether each request to count was answered.
    answered: Vec<bool>,
    /// What is wrong.
    broken: Option<String>,
    /// The counter and the log, once somebody has looked at them.
    found: Option<(u64, Vec<u64>)>,
}

/// The state of this work.
pub(crate) struct OriginWork {
    random: StdRng,
    is_wanted: bool,
    pause_ns: u64,
    next_ns: u64,
    known: Shared,
}

#[derive(Debug, Clone, Default)]
struct Shared(Arc<Mutex<Known>>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl OriginWork {
    pub(crate) fn new(seed: Seed, plan: &Plan) -> Self {
        let (random, pause_ns) = (seed.stream("origin"), plan.pause_ns);
        Self { random, is_wanted: plan.has_origin, pause_ns, next_ns: 0, known: Shared::default() }
    }

    /// Sends what is due to one of these machines.
    pub(crate) fn turn(&mut self, now_ns: u64, machines: &[&Machine]) {
        let Some(machine) = machines.choose(&mut self.random).filter(|_| self.is_wanted) else { return };
        if now_ns < self.next_ns {
            return;
        }
        self.next_ns = now_ns + self.random.random_range(0..=self.pause_ns);
        let (known, place) = (self.known.clone(), self.random.random_range(0..FETCHED.len()));
        let takes = Duration::from_millis(self.random.random_range(0..=2 * HELD_MS));
        match self.random.random_range(0..10) {
            0..4 => machine.spawn(move |node| async move { fetch(&node, place, takes, &known).await }),
            4..6 => {
                let way = self.random.random_range(0..3);
                machine.spawn(move |node| async move { take_out(&node, place, way, &known).await });
            }
            6..8 => {
                let owner = self.random.random_range(0..u64::MAX);
                machine.spawn(move |node| async move { work(&node, owner, takes).await });
            }
            _ => {
                let mut all = known.lock();
                let repeats = !all.answered.is_empty() && self.random.random_bool(0.6);
                let number = match repeats {
                    true => {
                        all.answered.len()
                            - 1
                            - self.random.random_range(0..all.answered.len().min(REPEATED_MAX))
                    }
                    false => {
                        all.answered.push(false);
                        all.answered.len() - 1
                    }
                };
                drop(all);
                machine.spawn(move |node| async move { count(&node, number, &known).await });
            }
        }
    }
}

/// Judges what this work has left in a healed cluster.
pub(crate) fn check(run: &mut Run) -> Result<(), Violation> {
    if !run.cluster.plan.has_origin {
        return Ok(());
    }
    let known = run.cluster.origin.known.clone();
    run.until("somebody looks at the counter and the log", LOOK_WITHIN_NS, |cluster| {
        if known.lock().found.is_none()
            && let Some(machine) = cluster.machines.values().find(|machine| machine.node().is_some())
        {
            let known = known.clone();
            machine.spawn(move |node| async move { look(&node, &known).await });
        }
        known.lock().found.is_some()
    })?;
    let mut known = known.lock();
    if let Some(broken) = known.broken.take() {
        return Err(Violation::new("origin", broken));
    }
    let (counted, fences) = known.found.take().unwrap_or_default();
    if !fences.is_sorted() {
        return Err(Violation::new("fences", format!("a late write under a lock was made: {fences:?}")));
    }
    let (sent, answered) =
        (known.answered.len() as u64, known.answered.iter().filter(|one| **one).count() as u64);
    if counted < answered || counted > sent && !have_answers_expired(run) {
        let detail = format!("{answered} requests of {sent} were answered, and {counted} were counted");
        return Err(Violation::new("repeated", detail));
    }
    Ok(())
}

/// Whether group time has moved on for longer than answers are kept. It does if a whole group was down, and its next
/// leader's wall clock was set ahead.
fn have_answers_expired(run: &Run) -> bool {
    let times = || {
        run.cluster.history.iter().filter_map(|operation| operation.time_ms).filter(|time_ms| *time_ms > 0)
    };
    let passed_ms = times().max().zip(times().min()).map(|(last, first)| last - first);
    run.cluster.plan.faults.contains(&Fault::ClockJump) && passed_ms >= Some(ANSWERS_KEPT_MS)
}

fn key(name: &str) -> Key {
    Key::new(NAMESPACE, name.as_bytes()).expect("keys of a simulation are short")
}

fn read(name: &str) -> Read {
    let (consistency, part) = (Consistency::Linearizable, ValuePart::Whole);
    Read { key: key(name), consistency, max_staleness: None, part }
}

/// Reads a key through the cache.
async fn fetch(node: &Node, place: usize, takes: Duration, known: &Shared) {
    let (name, least) = (FETCHED[place], known.lock().floors[place]);
    let (within, refresh) = (Duration::from_millis(HELD_MS), Duration::ZERO);
    let wanted = WantedFill { within, wait_until: Instant::now() + within, refresh };
    let found = node.read_or_fill(read(name), wanted, Instant::now() + PATIENCE).await;
    match found {
        Ok((found, _)) if found.entry.is_some() => {
            let value = found.entry.and_then(|entry| std::str::from_utf8(&entry.value).ok()?.parse().ok());
            if value.is_none_or(|value: u64| value < least) {
                let broken = format!("{name} had {value:?} after {least} had come to the database");
                known.lock().broken.get_or_insert(broken);
            }
        }
        Ok((_, FillTurn::Yours(token))) => {
            let fetched = known.lock().values[place];
            sleep(takes).await;
            let content = Content::Octets.tagged(Tags::of([name]).expect("a tag of a simulation is short"));
            let (key, value, expiry) = (key(name), fetched.to_string().into(), Expiry::Never);
            let set = Set { key, value, content, expiry, condition: Condition::None };
            // Whoever reads it is judged.
            let _ = node.write_filled(set, token, Instant::now() + PATIENCE).await;
        }
        _ => {}
    }
}

/// Changes the database, and takes the key out of the cache.
async fn take_out(node: &Node, place: usize, way: u32, known: &Shared) {
    let (name, deadline) = (FETCHED[place], Instant::now() + PATIENCE);
    let value = {
        let mut known = known.lock();
        known.values[place] += 1;
        known.values[place]
    };
    let is_out = match way {
        0 => {
            let delete = Command::Delete(Delete { key: key(name), condition: Condition::None });
            let done = node.write(delete, deadline).await;
            done.is_ok_and(|done| matches!(done.reply, Reply::Deleted { .. }))
        }
        1 => node.invalidate(vec![Invalidation::Tag(NAMESPACE, name.into())], deadline).await.is_ok(),
        _ => node.invalidate(vec![Invalidation::Prefix(NAMESPACE, name.into())], deadline).await.is_ok(),
    };
    if is_out {
        let mut known = known.lock();
        known.floors[place] = value.max(known.floors[place]);
    }
}

/// Writes to a log under a lock, often after the lock is lost.
async fn work(node: &Node, owner: u64, takes: Duration) {
    let Ok(lock) = lock_key(NAMESPACE, b"job") else { return };
    let (ttl_ms, wait_until, owner) = (HELD_MS, Instant::now(), owner.to_string());
    let wanted = WantedLock { key: lock.clone(), owner, ttl_ms, wait_until };
    let taken = node.take_lock(&wanted, Instant::now() + PATIENCE).await;
    let Ok(LockAnswer::Yours(held)) = taken else { return };
    sleep(takes).await;
    let (suffix, content) = (Bytes::from(format!("{} ", held.fence)), Content::Text);
    let append =
        Append { key: key("log"), suffix, content, len_max: LOG_BYTES_MAX, condition: Condition::None };
    let fence = Fence { lock, number: held.fence };
    // The log is judged.
    let _ = node.write_under(vec![Command::Append(append)], &fence, Instant::now() + PATIENCE).await;
}

/// Sends a request to count, perhaps not for the first time.
async fn count(node: &Node, number: usize, known: &Shared) {
    let incr = Incr { key: key("hits"), by: 1, init: Some(0), condition: Condition::None };
    let request = RequestName { caller: String::new(), name: number.to_string().into() };
    let done = node.write_once(Command::Incr(incr), &request, Instant::now() + PATIENCE).await;
    if done.is_ok_and(|done| matches!(done.reply, Reply::Written(_))) {
        known.lock().answered[number] = true;
    }
}

async fn look(node: &Node, known: &Shared) {
    let reads = ["hits", "log"].map(read).to_vec();
    let found: Result<Vec<_>, _> =
        node.read_many(reads, Instant::now() + PATIENCE).await.into_iter().collect();
    let Ok(found) = found else { return };
    let numbers = found.into_iter().map(|found| {
        let text =
            found.entry.map(|entry| String::from_utf8_lossy(&entry.value).into_owned()).unwrap_or_default();
        text.split_whitespace().filter_map(|number| number.parse().ok()).collect::<Vec<u64>>()
    });
    if let [hits, log] = &numbers.collect::<Vec<_>>()[..] {
        known.lock().found = Some((hits.first().copied().unwrap_or(0), log.clone()));
    }
}
