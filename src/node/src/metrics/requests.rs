//! This node's metrics of reads, scans and writes, by protocol: number, consistency, outcome and duration.
//!
//! Counting takes no lock. Each thread has a table of atomics. Its size is fixed, so no client can make it
//! grow.

use std::array;
use std::fmt::Display;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use quorate_api::error::Result;
use quorate_api::types::PeriodView;
use quorate_config::read_consistency::Consistency;
use quorate_primitives::outcome::Outcome;
use quorate_state::command::{Command, Reply};
use quorate_telemetry::metrics::{Family, REQUEST_BUCKETS_US, RequestHistogram, Scrape};
use quorate_telemetry::per_thread::PerThread;
use quorate_telemetry::trace;
use quorate_telemetry::trace::{AccessKind, Protocol};

use crate::{Read, ReadOk, WriteOk};

/// The protocol labels. `none` is for internal requests.
const PROTOCOLS: [&str; 3] = ["http", "resp", "none"];
/// The label values of the consistency levels, in the order of [`Consistency`].
const CONSISTENCIES: [&str; 3] = ["linearizable", "lease", "local"];
/// The outcomes of a read. The counters are indexed by the position in this array.
const FOUND: [&str; 3] = ["hit", "miss", "failed"];
/// The outcomes of a scan.
const SCANNED: [&str; 2] = ["done", "failed"];
/// The outcomes of a write: executed, rejected at apply time without effect, refused before being proposed,
/// or unknown.
const WRITTEN: [&str; 4] = ["done", "rejected", "refused", "unknown"];
/// The index of `done` in [`WRITTEN`].
const DONE: usize = 0;

type Counts<const N: usize> = [AtomicU64; N];

/// The counters of one protocol.
#[derive(Debug)]
struct ProtocolTable {
    /// Indexed by `CONSISTENCIES`, and then by `FOUND`.
    reads: [Counts<3>; 3],
    /// Indexed by `CONSISTENCIES`, and then by `SCANNED`.
    scans: [Counts<2>; 3],
    /// Indexed by the kind of command, and then by `WRITTEN`.
    writes: [Counts<4>; Command::NAMES.len()],
}

impl Default for ProtocolTable {
    fn default() -> Self {
        Self {
            reads: Default::default(),
            scans: Default::default(),
            writes: array::from_fn(|_| Default::default()),
        }
    }
}

/// The counters and durations of all operations.
#[derive(Debug, Default)]
pub struct OperationMetrics {
    tables: PerThread<[ProtocolTable; PROTOCOLS.len()]>,
    /// The hits and misses of the reads that went through the Raft log, because they were pipelined with
    /// writes.
    logged_reads: PerThread<Counts<2>>,
    lock_acquisitions: AtomicU64,
    latency: [[RequestHistogram; AccessKind::ALL.len()]; Protocol::ALL.len()],
}

impl OperationMetrics {
    #[inline]
    fn table(&self) -> &ProtocolTable {
        &self.tables.local()[trace::protocol().map_or(PROTOCOLS.len() - 1, |protocol| protocol as usize)]
    }

    /// Returns the counters of an index of [`PROTOCOLS`], summed over all threads.
    fn total(&self, protocol: usize) -> ProtocolTable {
        let total = ProtocolTable::default();
        for tables in self.tables.copies() {
            for (sum, count) in total.counters().zip(tables[protocol].counters()) {
                sum.fetch_add(count.load(Relaxed), Relaxed);
            }
        }
        total
    }

    #[inline]
    pub(crate) fn read(&self, reads: &[Read], found: &[Result<ReadOk>]) {
        let table = self.table();
        for (read, found) in reads.iter().zip(found) {
            let index = match found {
                Ok(ReadOk { entry: Some(_), .. }) => 0,
                Ok(_) => 1,
                Err(_) => 2,
            };
            table.reads[read.consistency as usize][index].fetch_add(1, Relaxed);
        }
    }

    pub(crate) fn logged_read(&self, is_hit: bool) {
        self.logged_reads.local()[usize::from(!is_hit)].fetch_add(1, Relaxed);
    }

    /// Returns how many lookups of this node's clients found a key, and how many did not. Failed ones are not
    /// counted.
    pub fn hits_and_misses(&self) -> [u64; 2] {
        [0, 1].map(|found| {
            let reads = self.tables.copies().flatten().flat_map(|table| &table.reads);
            reads.map(|counts| counts[found].load(Relaxed)).sum::<u64>()
                + self.logged_reads.sum(|counts| &counts[found])
        })
    }

    pub(crate) fn scanned(&self, consistency: Consistency, failed: bool) {
        self.table().scans[consistency as usize][usize::from(failed)].fetch_add(1, Relaxed);
    }

    pub(crate) fn written(&self, writes: &[Command], result: &[Result<WriteOk>]) {
        let table = self.table();
        for (write, result) in writes.iter().zip(result) {
            let index = match result {
                Ok(WriteOk { reply: Reply::Rejected(_), .. }) => 1,
                Ok(_) => DONE,
                Err(error) if error.outcome == Some(Outcome::NotApplied) => 2,
                Err(_) => 3,
            };
            table.writes[write.kind_index()][index].fetch_add(1, Relaxed);
        }
    }

    pub(crate) fn lock_acquired(&self) {
        self.lock_acquisitions.fetch_add(1, Relaxed);
    }

    pub(crate) fn record_latency(&self, protocol: Protocol, kind: AccessKind, elapsed: Duration) {
        self.latency[protocol as usize][kind as usize].observe(1, elapsed);
    }

    /// Returns the operation counts by protocol, the failure counts, and the call latencies.
    pub fn sums(&self) -> PeriodView {
        let [http, resp] = Protocol::ALL.map(|protocol| self.total(protocol as usize).sums());
        let mut latency = vec![0; REQUEST_BUCKETS_US.len() + 1];
        for histogram in self.latency.as_flattened() {
            for (total, count) in latency.iter_mut().zip(histogram.bucket_counts()) {
                *total += count;
            }
        }
        PeriodView { http: http.0, resp: resp.0, failed: http.1 + resp.1, latency, ..PeriodView::default() }
    }

    /// Reports all metrics. In `quorate_operations_total`, counters that are 0 are left out.
    pub(super) fn metrics(&self, scrape: &mut Scrape) {
        let found = FOUND.into_iter().zip(self.hits_and_misses());
        scrape.counter("quorate_reads_total", "Key lookups by this node's clients.").by("found", found);
        let help = "Locks that this node's clients have acquired, without renewals.";
        scrape.counter("quorate_lock_acquisitions_total", help).value(self.lock_acquisitions.load(Relaxed));
        let help = "Operations requested by clients, counted per key.";
        let mut operations = scrape.counter("quorate_operations_total", help);
        for (index, protocol) in PROTOCOLS.iter().enumerate() {
            self.total(index).report(protocol, &mut operations);
        }
        let help = "Duration of a call: an HTTP request, or a batch of pipelined commands.";
        let mut latency = scrape.histogram("quorate_operation_seconds", help);
        for protocol in Protocol::ALL {
            for kind in AccessKind::ALL {
                let histogram = &self.latency[protocol as usize][kind as usize];
                latency.sample(&[("protocol", &protocol.name()), ("kind", &kind.name())], histogram);
            }
        }
    }
}

impl ProtocolTable {
    fn counters(&self) -> impl Iterator<Item = &AtomicU64> {
        self.reads.iter().flatten().chain(self.scans.iter().flatten()).chain(self.writes.iter().flatten())
    }

    /// Returns the total number of operations and the number of failed ones. Refused writes and those with
    /// an unknown outcome count as failed, but misses and rejected writes do not.
    fn sums(&self) -> (u64, u64) {
        let sum = |counts: &[AtomicU64]| counts.iter().map(|count| count.load(Relaxed)).sum::<u64>();
        let reads = self.reads.iter().map(|counts| (sum(counts), sum(&counts[2..])));
        let scans = self.scans.iter().map(|counts| (sum(counts), sum(&counts[1..])));
        let writes = self.writes.iter().map(|counts| (sum(counts), sum(&counts[2..])));
        let all = reads.chain(scans).chain(writes);
        all.fold((0, 0), |(all, failed), (more, more_failed)| (all + more, failed + more_failed))
    }

    fn report(&self, protocol: &str, family: &mut Family<'_>) {
        let mut row = |operation: &str, consistency: &str, outcomes: &[&str], counts: &[AtomicU64]| {
            for (outcome, count) in outcomes.iter().zip(counts) {
                let count = count.load(Relaxed);
                if count > 0 {
                    let labels: [(&str, &dyn Display); _] = [
                        ("protocol", &protocol),
                        ("operation", &operation),
                        ("consistency", &consistency),
                        ("outcome", outcome),
                    ];
                    family.sample(&labels, count);
                }
            }
        };
        for (at, consistency) in CONSISTENCIES.iter().enumerate() {
            row("read", consistency, &FOUND, &self.reads[at]);
            row("scan", consistency, &SCANNED, &self.scans[at]);
        }
        for (operation, counts) in Command::NAMES.iter().zip(&self.writes) {
            row(operation, CONSISTENCIES[0], &WRITTEN, counts);
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_api::error::{Error, ErrorKind};
    use quorate_primitives::key::{DEFAULT_NAMESPACE, Key};
    use quorate_primitives::time::GroupTime;
    use quorate_state::command::{Condition, Delete, Rejection};

    use super::*;

    fn delete() -> Command {
        let key = Key::new(DEFAULT_NAMESPACE, b"a").unwrap();
        Command::Delete(Delete { key, condition: Condition::None })
    }

    fn text(operations: &OperationMetrics) -> String {
        let mut scrape = Scrape::default();
        operations.metrics(&mut scrape);
        scrape.encode()
    }

    #[tokio::test]
    async fn writes_are_counted_by_protocol_and_outcome() {
        let operations = OperationMetrics::default();
        let ok = |reply| Ok(WriteOk::new(1, GroupTime::ZERO, reply));
        let result = [
            ok(Reply::Rejected(Rejection::NotOwner)),
            Err(Error::not_applied(ErrorKind::QueueFull, "x")),
            Err(Error::unknown(ErrorKind::Timeout, "x")),
        ];
        let commands = [delete(), delete(), delete()];
        let work = async { operations.written(&commands, &result) };
        trace::with_context(trace::TraceContext::new(Some(Protocol::Resp), None, false), work).await;
        operations.written(&commands[..1], &result[2..]);
        let text = text(&operations);
        for (protocol, outcome) in
            [("resp", "rejected"), ("resp", "refused"), ("resp", "unknown"), ("none", "unknown")]
        {
            let labels = format!(
                "{{protocol=\"{protocol}\",operation=\"delete\",consistency=\"linearizable\",outcome=\"{outcome}\"}} 1\n"
            );
            assert!(
                text.contains(&format!("quorate_operations_total{labels}")),
                "{labels} is not in\n{text}"
            );
        }
        assert!(!text.contains("operation=\"set\"") && !text.contains("operation=\"read\""), "{text}");
    }

    #[test]
    fn latency_buckets_are_cumulative() {
        let operations = OperationMetrics::default();
        operations.record_latency(Protocol::Http, AccessKind::Scan, Duration::from_millis(3));
        operations.record_latency(Protocol::Http, AccessKind::Scan, Duration::from_secs(9));
        let text = text(&operations);
        for (le, count) in [("0.0025", 0), ("0.01", 1), ("5", 1), ("+Inf", 2)] {
            let line = format!(
                "quorate_operation_seconds_bucket{{protocol=\"http\",kind=\"scan\",le=\"{le}\"}} {count}\n"
            );
            assert!(text.contains(&line), "{line} is not in\n{text}");
        }
        assert!(text.contains("_sum{protocol=\"http\",kind=\"scan\"} 9.003\n"), "{text}");
    }
}
