//! The `store expiry` benchmark: many keys expire within one second (the *burst*) while writes continue.
//!
//! One replica is driven like a leader: when a key's expiry time has come, it commits a tick, which is an
//! entry that only advances the group's clock. The replica's entries are then replayed on a second map, and
//! on a third that is restored from a snapshot halfway through. All three must end in the same state.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::Args;
use quorate_primitives::time::GroupTime;
use quorate_state::command::{Command, CommandBatch, Expiry};
use quorate_state::map::TtlMap;
use quorate_state::snapshot;
use quorate_state::snapshot::ChunkWriter;
use serde_json::json;

use super::os_helpers::scratch;
use super::replica::{Replica, open_log, open_snapshots, runtime};
use super::result_table::{QUANTILES, Table, quantiles};
use super::size::mib;
use super::test_data::{FILL_BATCH, mix, packed, set, shuffled};
use super::write_loop::{Driver, Samples};

/// When the first key expires, in ms after the map was filled. The time is that of the group's clock, which
/// advances only with log entries.
const FIRST_DUE_MS: u64 = 2_000;
/// The length of the burst in ms.
const BURST_MS: u64 = 1_000;
/// The TTLs of the keys outside the burst range from this many ms to twice as many, so that those keys
/// outlive the benchmark.
const LATER_MS: u64 = 24 * 3_600_000;
/// How long to wait for the expired keys to be removed before the benchmark fails.
const DRAIN_MAX: Duration = Duration::from_secs(600);

/// Arguments of `store expiry`.
#[derive(Debug, Args)]
pub(crate) struct ExpiryArguments {
    /// Keys in the map, each with an expiry time.
    #[arg(long, default_value_t = 5_000_000, value_parser = clap::value_parser!(u64).range(2..))]
    pub(crate) keys: u64,
    /// Keys that expire within one second.
    #[arg(long, default_value_t = 500_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) expire: u64,
    /// Value size in bytes.
    #[arg(long, default_value_t = 100)]
    pub(crate) value_bytes: usize,
    /// Writes per second, to keys that do not expire during the benchmark.
    #[arg(long, default_value_t = 2_000)]
    pub(crate) rate: u64,
    /// Directory for the data, on a real disk.
    #[arg(long)]
    pub(crate) dir: Option<PathBuf>,
}

/// The measurements of the benchmark, and the entries that it committed.
struct Run {
    phases: Vec<(&'static str, Samples)>,
    /// The highest number of keys that had expired but were not yet removed.
    pending_max: u64,
    /// The time from the end of the burst until all expired keys were removed.
    drained: Duration,
    /// The committed entries, for the replay.
    proposed: Vec<CommandBatch>,
    /// The checksum of the replica's final state.
    digest: u64,
    bytes_per_key: f64,
}

/// Runs the expiry burst on one replica, and checks that replaying its entries gives the same state.
pub(crate) fn run(arguments: &ExpiryArguments) -> anyhow::Result<Vec<Table>> {
    ensure!(arguments.expire < arguments.keys, "--expire must be less than --keys");
    let run = arguments.drive()?;

    let columns = ["phase", "seconds", "entries", "apply_p99_us", "apply_p99.9_us", "apply_max_us", "writes"];
    let title = format!(
        "{} of {} keys expire within a second, {} writes/s",
        arguments.expire, arguments.keys, arguments.rate
    );
    let mut writes = Table::new(title, columns.into_iter().chain(QUANTILES));
    for (phase, samples) in &run.phases {
        let mut cells = vec![json!(phase), json!(samples.seconds()), json!(samples.applies.len())];
        cells.extend(quantiles(&samples.applies).into_iter().skip(1));
        cells.push(json!(samples.writes.len()));
        cells.extend(quantiles(&samples.writes));
        writes.row(cells);
    }

    let columns = ["pending_max", "pending_max_mib", "drained_after_s", "same_digest", "same_from_snapshot"];
    let mut ends = Table::new("keys due and not removed, and whether replicas agree", columns);
    let pending = json!(mib((run.pending_max as f64 * run.bytes_per_key) as u64));
    let [replayed, restored] = arguments.replay(&run.proposed)?.map(|digest| digest == run.digest);
    ends.row(vec![
        json!(run.pending_max),
        pending,
        json!(run.drained.as_secs_f64()),
        json!(replayed),
        json!(restored),
    ]);

    Ok(vec![writes, ends])
}

impl ExpiryArguments {
    fn filling(&self) -> impl Iterator<Item = CommandBatch> {
        let expiry = |n| Expiry::AfterMs(expiry_time(n, self.expire));
        packed(shuffled(self.keys, 0).map(move |n| set(n, self.value_bytes, expiry(n))), FILL_BATCH, 0)
    }

    /// Returns write number `k`, which goes to a key that does not expire during the benchmark.
    fn write(&self, k: u64) -> Command {
        let n = self.expire + mix(k) % (self.keys - self.expire);
        set(n, self.value_bytes, Expiry::AfterMs(expiry_time(n, self.expire)))
    }

    fn drive(&self) -> anyhow::Result<Run> {
        let dir = scratch(self.dir.as_ref())?;
        let log = open_log(dir.path())?;
        let store = open_snapshots(dir.path())?;
        let mut replica = Replica::new(0, &log, &store);
        runtime()?.block_on(async {
            for entry in self.filling() {
                replica.apply(entry).await?;
            }
            let stats = replica.map().read().stats();
            let mut run = self.drive_phases(&mut replica).await?;
            run.bytes_per_key = stats.bytes as f64 / stats.keys as f64;
            run.digest = replica.map().read().digest();
            let left = replica.map().read().stats().keys;
            ensure!(left == self.keys - self.expire, "{left} keys are left");
            Ok(run)
        })
    }

    /// Runs four phases: before the first expiry time, the expiry burst, draining the expired keys, and
    /// after.
    async fn drive_phases(&self, replica: &mut Replica) -> anyhow::Result<Run> {
        let zero = Instant::now();
        let mut driver = Driver::new(zero, self.rate, |k| self.write(k));
        let mut proposed = Vec::new();
        let mut phases = Vec::new();
        let mut pending_max = 0;
        let mut drained = Duration::ZERO;

        for phase in ["before", "burst", "drain", "after"] {
            let mut samples = Samples::new()?;
            loop {
                proposed.extend(driver.step(replica, &mut samples).await?);

                let now_ms = driver.now_ms();
                let first = replica.map().read().next_expiry_time();
                pending_max = pending_max.max(pending(now_ms, first.map(GroupTime::as_ms), self.expire));

                let empty = first.is_none_or(|first| first >= GroupTime::from_ms(LATER_MS));
                let over = match phase {
                    "before" => now_ms >= FIRST_DUE_MS,
                    "burst" => now_ms >= FIRST_DUE_MS + BURST_MS,
                    "drain" => empty,
                    _ => samples.elapsed() >= Duration::from_secs(1),
                };
                if over {
                    break;
                }
                ensure!(samples.elapsed() < DRAIN_MAX, "due keys are left after {DRAIN_MAX:?}");
            }

            if phase == "drain" {
                drained = samples.elapsed();
            }
            phases.push((phase, samples));
        }

        Ok(Run { phases, pending_max, drained, proposed, digest: 0, bytes_per_key: 0.0 })
    }

    /// Replays the entries on a second map, and on a third map that is restored from a snapshot of the
    /// second halfway through. Returns the digests of these two maps.
    fn replay(&self, proposed: &[CommandBatch]) -> anyhow::Result<[u64; 2]> {
        let mut second = TtlMap::owning_all();
        let (first_half, second_half) = proposed.split_at(proposed.len() / 2);
        super::test_data::apply(&mut second, self.filling().chain(first_half.iter().cloned()))?;
        let chunks: Vec<_> = ChunkWriter::new(second.freeze()).collect();
        let mut third = snapshot::read_all(1, &chunks).context("the snapshot taken half-way")?;
        for map in [&mut second, &mut third] {
            super::test_data::apply(map, second_half.iter().cloned())?;
        }
        Ok([second.digest(), third.digest()])
    }
}

/// Returns the TTL of key `n` in ms. The keys numbered below `expire` are spread evenly over the burst, and
/// the others expire much later.
fn expiry_time(n: u64, expire: u64) -> u64 {
    if n < expire { FIRST_DUE_MS + n * BURST_MS / expire } else { LATER_MS + mix(n) % LATER_MS }
}

/// Returns the number of keys expired at `now_ms` but not yet removed, given the earliest remaining expiry
/// time `first`. Keys are removed in order of expiry, so this is exact to one millisecond.
fn pending(now_ms: u64, first: Option<u64>, expire: u64) -> u64 {
    let due_by = |ms: u64| ms.saturating_sub(FIRST_DUE_MS).min(BURST_MS) * expire / BURST_MS;
    first.map_or(0, |first| due_by(now_ms + 1).saturating_sub(due_by(first)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_times_fill_the_burst_evenly() {
        let within = |from, to| (0..10_000).filter(|&n| (from..to).contains(&expiry_time(n, 1000))).count();
        assert_eq!(within(0, FIRST_DUE_MS), 0);
        assert_eq!(within(FIRST_DUE_MS, FIRST_DUE_MS + BURST_MS / 2), 500);
        assert_eq!(within(FIRST_DUE_MS, FIRST_DUE_MS + BURST_MS), 1000);
        assert_eq!(within(LATER_MS, 2 * LATER_MS), 9000);
    }

    #[test]
    fn pending_counts_expired_keys_not_yet_removed() {
        let count = |now_ms, first| {
            let due = |n: &u64| (first..=now_ms).contains(&expiry_time(*n, 5000));
            (0..5000_u64).filter(due).count() as u64
        };
        for (now_ms, first) in
            [(1_000, 2_000), (2_500, 2_000), (2_500, 2_200), (9_000, 2_999), (9_000, LATER_MS)]
        {
            assert_eq!(pending(now_ms, Some(first), 5000), count(now_ms, first), "{now_ms} {first}");
        }
        assert_eq!(pending(9_000, None, 5000), 0);
    }
}
