//! The appender tasks of the `store log` benchmark. Each appends an entry to the write-ahead log, waits
//! until it is durable, and records the latency. With `--rate`, the main thread paces the appenders by
//! adding a semaphore permit for each append whose scheduled time has come.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use quorate_primitives::GroupId;
use quorate_wal::{EntryId, LogEntry, SharedLog};
use tokio::sync::{Mutex, MutexGuard, Semaphore, oneshot};
use tokio::task::JoinHandle;

use super::LogArguments;
use crate::schedule::Schedule;
use crate::store::latency::{histogram, record};
use crate::store::test_data;

/// The number of entries that a group retains when it purges, which deletes the start of its log.
const RETAINED_ENTRIES: u64 = 10_000;
/// Entries appended between two purges of a group.
const PURGE_EVERY: u64 = 1_000;
/// How often the main thread adds permits for the appends that have become due.
const RELEASE_INTERVAL: Duration = Duration::from_micros(200);

/// A group and its next log index.
struct Group {
    id: GroupId,
    /// Locked while an entry is enqueued, so that entries are in order.
    next: Mutex<u64>,
}

/// What all appenders share.
struct Shared {
    log: SharedLog,
    groups: Vec<Group>,
    payload: bytes::Bytes,
    /// Set when the duration has passed. It stops the appenders if there is no `--rate`.
    over: AtomicBool,
    /// With `--rate` (an open loop): the schedule, and one permit for each append that has become due.
    due: Option<(Schedule, Semaphore)>,
    /// The number of permits that appenders have taken, which is also the number of the next scheduled
    /// append.
    taken: AtomicU64,
}

/// Enqueues an entry, and returns a receiver that resolves when it is durable. `next_index` is incremented
/// and unlocked once the entry is queued.
pub(super) async fn append(
    log: &SharedLog,
    group: GroupId,
    index: u64,
    payload: bytes::Bytes,
    next_index: Option<MutexGuard<'_, u64>>,
) -> anyhow::Result<oneshot::Receiver<std::io::Result<()>>> {
    let (done, durable) = oneshot::channel();

    // No Raft group reads these entries, so the term, the node and the kind are arbitrary.
    let entry = LogEntry { id: EntryId { term: 1, node: 1, index }, kind: 1, payload };
    // The receiver is gone only if an appender has failed, which reports its own error.
    let callback = Box::new(move |result| drop(done.send(result)));
    log.append(group, vec![entry], callback).await?;
    if let Some(mut next) = next_index {
        *next += 1;
    }
    Ok(durable)
}

/// Runs all appenders for the configured duration, calling `sample` periodically. Returns their latencies and
/// the elapsed time.
pub(super) async fn run(
    arguments: &LogArguments,
    log: &SharedLog,
    mut sample: impl FnMut() -> anyhow::Result<()>,
) -> anyhow::Result<(Histogram<u64>, Duration)> {
    let start = Instant::now();
    let shared = Arc::new(Shared::new(arguments, log, start));
    let appenders: Vec<JoinHandle<_>> =
        (0..arguments.appenders).map(|nth| tokio::spawn(shared.clone().appender(nth))).collect();

    let mut released = Schedule::new(start, arguments.rate.unwrap_or(1));
    while start.elapsed() < arguments.duration {
        std::thread::sleep(RELEASE_INTERVAL);
        shared.release(&mut released);
        sample()?;
    }
    shared.release(&mut released);

    shared.over.store(true, Ordering::Relaxed);
    if let Some((_, due)) = &shared.due {
        // Wait for every append that was scheduled before the end, so that late ones are measured too.
        while shared.taken.load(Ordering::Relaxed) < released.taken()
            && !appenders.iter().any(JoinHandle::is_finished)
        {
            std::thread::sleep(RELEASE_INTERVAL);
        }
        due.close();
    }

    let mut all = histogram()?;
    for appender in appenders {
        all.add(&appender.await??)?;
    }
    Ok((all, start.elapsed()))
}

impl Shared {
    fn new(arguments: &LogArguments, log: &SharedLog, start: Instant) -> Self {
        Self {
            log: log.clone(),
            groups: (0..arguments.groups).map(|id| Group { id, next: Mutex::new(0) }).collect(),
            payload: test_data::value(1, arguments.payload),
            over: AtomicBool::new(false),
            due: arguments.rate.map(|rate| (Schedule::new(start, rate), Semaphore::new(0))),
            taken: AtomicU64::new(0),
        }
    }

    /// In an open loop, adds a permit for each append that has become due since the last call.
    fn release(&self, released: &mut Schedule) {
        if let Some((_, due)) = &self.due {
            let pieces = released.take_due(Instant::now(), u64::from(u32::MAX));
            due.add_permits((pieces.end - pieces.start) as usize);
        }
    }

    /// One appender's loop.
    async fn appender(self: Arc<Self>, nth: u32) -> anyhow::Result<Histogram<u64>> {
        let mut latencies = histogram()?;
        let group = &self.groups[nth as usize % self.groups.len()];
        while let Some(start) = self.next_operation().await {
            let next = group.next.lock().await;
            let index = *next;
            let durable = append(&self.log, group.id, index, self.payload.clone(), Some(next)).await?;
            durable.await??;
            record(&mut latencies, start.elapsed());
            if index % PURGE_EVERY == 0 && index > RETAINED_ENTRIES {
                self.log
                    .purge(group.id, EntryId { term: 1, node: 1, index: index - RETAINED_ENTRIES })
                    .await?;
            }
        }
        Ok(latencies)
    }

    /// Returns the start or scheduled time of the next operation, or `None` when the run is over.
    async fn next_operation(&self) -> Option<Instant> {
        let Some((schedule, due)) = &self.due else {
            return (!self.over.load(Ordering::Relaxed)).then(Instant::now);
        };
        due.acquire().await.ok()?.forget();
        Some(schedule.due_at(self.taken.fetch_add(1, Ordering::Relaxed)))
    }
}
