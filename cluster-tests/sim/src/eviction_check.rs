//! Checks the eviction workload's keys: every acknowledged write is present, unless a log entry evicted
//! exactly that version.
//!
//! Keys with a deadline are skipped, since expiry and loss look the same. So are keys with a write of unknown
//! outcome.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_base::key::Key;
use quorate_common::config::read_consistency::Consistency;
use quorate_common::error::Error;
use quorate_node::{Read, ReadOk, WriteOk};
use quorate_state::command::{Reply, Victim};
use quorate_state::map::{Position, ValuePart};
use quorate_util::outcome::Outcome;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::clock::SECOND;
use crate::outcome::Violation;
use crate::run::Run;

/// How long the keys may take to be read, ns of simulated time.
const READ_WITHIN_NS: u64 = 30 * SECOND;
/// How long one read may take.
const READ_MAX: Duration = Duration::from_secs(5);

/// What is known of the last write to a key.
#[derive(Debug, Clone, Copy, Default)]
struct LastWrite {
    version: u64,
    expires: bool,
    /// The number of writes without a definite result, such as those to a process that crashed.
    unresolved: u64,
}

/// The last write to each key. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct LastWrites(Arc<Mutex<BTreeMap<Key, LastWrite>>>);

impl LastWrites {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Key, LastWrite>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that these keys are about to be written.
    pub(crate) fn begin(&self, keys: &[Key]) {
        let mut all = self.lock();
        for key in keys.iter() {
            all.entry(key.clone()).or_default().unresolved += 1;
        }
    }

    /// Records the result of the write to each key.
    pub(crate) fn end(&self, keys: &[Key], results: &[Result<WriteOk, Error>]) {
        let mut all = self.lock();
        for (key, result) in keys.iter().zip(results) {
            let last = all.entry(key.clone()).or_default();
            if result.as_ref().is_err_and(|error| error.outcome != Some(Outcome::NotApplied)) {
                continue;
            }
            last.unresolved -= 1;
            if let Ok(WriteOk { reply: Reply::Written(written), .. }) = result
                && written.version > last.version
            {
                (last.version, last.expires) = (written.version, written.deadline.is_some());
            }
        }
    }

    /// Returns the keys that must be present unless they were evicted, with their versions.
    fn expected_keys(&self) -> Vec<(Key, u64)> {
        let is_expected = |last: &LastWrite| last.unresolved == 0 && last.version > 0 && !last.expires;
        self.lock()
            .iter()
            .filter(|(_, last)| is_expected(last))
            .map(|(key, last)| (key.clone(), last.version))
            .collect()
    }
}

/// The key versions named by eviction entries in any log, whether or not the entries took effect.
#[derive(Debug, Default)]
pub(crate) struct Evictions(BTreeSet<(Position, u64)>);

impl Evictions {
    pub(crate) fn record(&mut self, victims: impl IntoIterator<Item = Victim>) {
        self.0.extend(victims.into_iter().map(|Victim { position, version }| (position, version)));
    }
}

/// Reads the keys whose last write is known, and checks that any missing one was evicted.
pub(crate) fn check(run: &mut Run) -> Result<(), Violation> {
    let expected = run.cluster.last_writes().expected_keys();
    let Some(number) = run.cluster.numbers(|machine| machine.node().is_some()).first().copied() else {
        return Ok(());
    };
    let until_ns = run.cluster.now_ns + READ_WITHIN_NS;
    let mut left: Vec<(Key, u64)> = expected;
    while !left.is_empty() {
        let found = read(run, number, left.iter().map(|(key, _)| key.clone()).collect())?;
        let mut unread = Vec::new();
        for ((key, version), found) in left.into_iter().zip(found) {
            match found {
                Ok(found) => check_key(run, &key, version, found.entry.map(|entry| entry.version))?,
                Err(_) => unread.push((key, version)),
            }
        }
        left = unread;
        if !left.is_empty() && run.cluster.now_ns >= until_ns {
            let detail = format!(
                "{} keys of the eviction workload could not be read; {}",
                left.len(),
                run.cluster.describe()
            );
            return Err(Violation::new("liveness", detail));
        }
        run.tick()?;
    }
    Ok(())
}

fn check_key(run: &Run, key: &Key, version: u64, found: Option<u64>) -> Result<(), Violation> {
    if found == Some(version) || found.is_none() && run.evictions().0.contains(&(Position::of(key), version))
    {
        return Ok(());
    }
    let detail = format!("{key:?} was last written at version {version} and not evicted; found {found:?}");
    Err(Violation::new("lost-write", detail))
}

/// Reads keys through one node.
pub(crate) fn read(
    run: &mut Run,
    number: u64,
    keys: Vec<Key>,
) -> Result<Vec<Result<ReadOk, Error>>, Violation> {
    let (sender, mut receiver) = oneshot::channel();
    let consistency = Consistency::Linearizable;
    let max_staleness = None;
    let read = |key| Read { key, consistency, max_staleness, part: ValuePart::Metadata };
    let reads: Vec<Read> = keys.into_iter().map(read).collect();
    let count = reads.len();
    if let Some(machine) = run.cluster.machines.get(&number) {
        machine.spawn(move |node| async move {
            // The receiver is still waiting.
            let _ = sender.send(node.read_many(reads, Instant::now() + READ_MAX).await);
        });
    }
    let mut found = None;
    run.until("the eviction workload's keys are read", 2 * READ_WITHIN_NS, |_| {
        match receiver.try_recv() {
            Ok(all) => found = Some(all),
            Err(oneshot::error::TryRecvError::Closed) => found = Some(Vec::new()),
            Err(oneshot::error::TryRecvError::Empty) => {}
        }
        found.is_some()
    })?;
    let mut found = found.unwrap_or_default();
    let lost = || Err(Error::of_read(quorate_common::error::ErrorKind::Timeout, "no response"));
    found.resize_with(count, lost);
    Ok(found)
}
