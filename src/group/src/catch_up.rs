//! Measures how fast the replicas that are behind catch up, and slows the group's writes if a replica would
//! otherwise never catch up, or if the log that is kept for it would fill the disk
//! (`docs/design/placement.md`). The leader takes a sample at regular intervals (`CatchUps::pace`).
//!
//! Writes are limited only for a repair: for a learner, or for a replica that has needed a snapshot. A
//! voter that merely lags slows no client.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_api::types::{GroupView, ReplicaView, Transfer, TransferPhase};
use quorate_primitives::NodeId;
use quorate_wal::GroupLogStats;
use tokio::time::Instant;

use crate::limits::{
    CAUGHT_UP_INTERVALS, CAUGHT_UP_LAG, LOG_HEADROOM_TIME_MIN, PACE_WINDOW, WRITE_LIMIT_MIN,
};
use crate::propose::throttle::WriteThrottle;
use crate::snapshot::transfer_pin::{OutgoingSnapshot, StreamProgress};

/// The transfers to the replicas of a group that this node leads.
#[derive(Debug)]
pub(crate) struct CatchUps {
    pub(crate) outgoing: Arc<OutgoingSnapshot>,
    throttle: Arc<WriteThrottle>,
    /// The applied and the last index at the last few intervals, oldest first.
    applied: Mutex<VecDeque<(u64, u64)>>,
    replicas: Mutex<BTreeMap<NodeId, CatchUp>>,
}

impl CatchUps {
    pub(crate) fn new(outgoing: Arc<OutgoingSnapshot>, throttle: Arc<WriteThrottle>) -> Self {
        Self { outgoing, throttle, applied: Mutex::default(), replicas: Mutex::default() }
    }

    /// Returns the index up to which a replica must have the log to count as caught up. The leader's log ends
    /// at `last`.
    pub(crate) fn caught_up_index(&self, last: u64) -> u64 {
        let applied = self.applied.lock();
        let Some(&(applied_now, _)) = applied.get(CAUGHT_UP_INTERVALS - 1) else {
            return last.saturating_sub(CAUGHT_UP_LAG);
        };
        // A replica needs the entries that were applied a few intervals ago. If entries have been waiting
        // since then and none was applied, it needs one more. Otherwise every replica would count as caught
        // up when a lagging majority stops the commits.
        let (applied_then, last_then) = applied[0];
        applied_then + u64::from(applied_now == applied_then && last_then > applied_then)
    }

    /// Returns whether the log, which ends at `last`, has not grown in the last few intervals.
    pub(crate) fn is_idle(&self, last: u64) -> bool {
        self.applied.lock().front().is_some_and(|&(_, last_then)| last_then == last)
    }

    pub(crate) fn transfer_to(&self, node: NodeId) -> Option<Transfer> {
        let replicas = self.replicas.lock();
        let catch_up = replicas.get(&node)?;
        let write_limit = catch_up.write_limit.filter(|_| self.throttle.is_slowing());
        Some(Transfer { write_limit, ..catch_up.transfer() })
    }

    /// Takes the sample at the end of an interval (`PACE_INTERVAL`), and sets the write limit for the next
    /// one. The disk lets the log grow by `headroom_bytes`.
    pub(crate) fn pace(&self, view: &GroupView, log: &GroupLogStats, headroom_bytes: u64) {
        let mut applied = self.applied.lock();
        if applied.len() == CAUGHT_UP_INTERVALS {
            applied.pop_front();
        }
        applied.push_back((view.applied.unwrap_or(0), view.log_last.unwrap_or(0)));
        drop(applied);

        let mut replicas = self.replicas.lock();
        let mut before = std::mem::take(&mut *replicas);
        for replica in view.replicas.iter().filter(|replica| replica.node != view.seen_by) {
            let node = replica.node;
            let stream = self.outgoing.stream_to(replica.node);
            let lacks_purged_entries =
                replica.matched.map_or(0, |index| index + 1) < log.first_index.unwrap_or(0);

            // Skip a replica that is not catching up: it is done, it is unhealthy, or it still waits for a
            // snapshot.
            if stream.is_none() && (replica.caught_up || !replica.healthy || lacks_purged_entries) {
                continue;
            }
            let mut catch_up = before.remove(&node).unwrap_or_default();

            catch_up.record(Instant::now(), stream, replica, log.bytes / log.entries.max(1));
            // A snapshot is pinned for a replica while the log after it is retained for that replica.
            let is_repair = self.outgoing.is_pinned_for(node) || view.summary.learners.contains(&node);
            catch_up.write_limit = is_repair.then(|| catch_up.next_write_limit(headroom_bytes));
            replicas.insert(node, catch_up);
        }
        self.throttle.set_limit(replicas.values().filter_map(|catch_up| catch_up.write_limit).min());
    }
}

/// The recent progress of one replica in its current phase.
#[derive(Debug, Default)]
struct CatchUp {
    phase: TransferPhase,
    samples: VecDeque<Sample>,
    /// The index up to which the replica had the log at the last sample.
    matched: u64,
    /// Whether the log has grown almost as fast as the replica received it: over a whole window of samples,
    /// the backlog shrank by less than an eighth of the bytes received. It then stays set.
    is_outpaced: bool,
    /// The bytes per second that clients may write for this replica's sake. `None` unless it is being
    /// repaired.
    write_limit: Option<u64>,
}

#[derive(Debug, Clone, Copy)]
struct Sample {
    at: Instant,
    done_bytes: u64,
    left_bytes: u64,
}

impl CatchUp {
    /// Adds a sample. `stream` is the snapshot that is being sent to the replica, if any, and `entry_bytes`
    /// is the average size of a log entry.
    fn record(
        &mut self,
        at: Instant,
        stream: Option<StreamProgress>,
        replica: &ReplicaView,
        entry_bytes: u64,
    ) {
        let phase = match stream {
            Some(stream) if stream.is_installing() => TransferPhase::Install,
            Some(_) => TransferPhase::Snapshot,
            None => TransferPhase::Log,
        };
        if std::mem::replace(&mut self.phase, phase) != phase {
            self.samples.clear();
        }
        let matched = replica.matched.unwrap_or(0);
        let received_bytes =
            matched.saturating_sub(std::mem::replace(&mut self.matched, matched)) * entry_bytes;
        let (done_bytes, left_bytes) = match stream {
            Some(stream) => (stream.sent_bytes(), stream.bytes.saturating_sub(stream.sent_bytes())),
            None => (
                self.samples.back().map_or(0, |last| last.done_bytes + received_bytes),
                replica.lag * entry_bytes,
            ),
        };
        if self.samples.len() > PACE_WINDOW {
            self.samples.pop_front();
        }
        self.samples.push_back(Sample { at, done_bytes, left_bytes });
    }

    /// Returns two rates in bytes per second: how fast the replica receives data, and how fast its backlog
    /// shrinks.
    fn rates(&self) -> (u64, u64) {
        let (Some(first), Some(last)) = (self.samples.front(), self.samples.back()) else { return (0, 0) };
        // With only one sample this divides 0 by 0, and the cast converts the resulting NaN to 0.
        let per_second = |bytes: u64| (bytes as f64 / (last.at - first.at).as_secs_f64()) as u64;
        (
            per_second(last.done_bytes.saturating_sub(first.done_bytes)),
            per_second(first.left_bytes.saturating_sub(last.left_bytes)),
        )
    }

    fn transfer(&self) -> Transfer {
        let (done_bytes, left_bytes) =
            self.samples.back().map_or((0, 0), |last| (last.done_bytes, last.left_bytes));
        let (bytes_per_second, shrinks_by) = self.rates();
        Transfer {
            phase: self.phase,
            done_bytes,
            total_bytes: done_bytes + left_bytes,
            bytes_per_second,
            remaining_seconds: (shrinks_by > 0).then(|| left_bytes.div_ceil(shrinks_by)),
            write_limit: None,
        }
    }

    /// Returns the bytes per second that clients may write. At this rate, the log fills at most half of
    /// `headroom_bytes` before the replica has caught up. If the replica cannot keep up with the log, the
    /// limit is also at most half of the rate at which it receives entries.
    fn next_write_limit(&mut self, headroom_bytes: u64) -> u64 {
        let remaining_s =
            self.transfer().remaining_seconds.unwrap_or(0).saturating_add(LOG_HEADROOM_TIME_MIN.as_secs());
        let mut limit = headroom_bytes / 2 / remaining_s;
        let (received, shrinks_by) = self.rates();
        // Slower writes do not help a replica that receives nothing.
        if self.phase == TransferPhase::Log && received > 0 {
            self.is_outpaced |= self.samples.len() > PACE_WINDOW && shrinks_by < received / 8;
            if self.is_outpaced {
                limit = limit.min(received / 2);
            }
        }
        limit.max(WRITE_LIMIT_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::PACE_INTERVAL;

    const MIB: u64 = 1 << 20;
    const ENTRY_BYTES: u64 = 1 << 10;

    /// Models a replica that receives a snapshot of 3 GiB and then the log, over a link of `link` MiB/s.
    /// Clients try to write `offered` MiB/s, and the log may grow by `headroom_bytes`. Returns the most
    /// bytes of log, and the lowest rate of writes in MiB/s.
    fn repair(link: u64, offered: u64, headroom_bytes: u64) -> (u64, u64) {
        let mut stream = StreamProgress { last_index: 0, sent_chunks: 0, chunks: 3 << 11, bytes: 3 << 30 };
        let mut catch_up = CatchUp::default();
        let mut at = Instant::now();
        let mut last = 0;
        let mut matched = 0;
        let mut writes = offered * MIB;
        let mut writes_min = u64::MAX;
        for _ in 0..100_000 {
            // An iteration is half a second and a chunk is half a MiB, so the link carries `link` chunks in
            // each.
            at += PACE_INTERVAL;
            last += writes / 2 / ENTRY_BYTES;
            let is_streaming = !stream.is_installing();
            if is_streaming {
                stream.sent_chunks += link as u32;
            } else {
                matched += link * MIB / 2 / ENTRY_BYTES;
            }
            if matched >= last {
                return (last * ENTRY_BYTES, writes_min / MIB);
            }
            let replica =
                ReplicaView { matched: Some(matched), lag: last - matched, ..ReplicaView::default() };
            catch_up.record(at, is_streaming.then_some(stream), &replica, ENTRY_BYTES);
            writes = catch_up
                .next_write_limit(headroom_bytes.saturating_sub(last * ENTRY_BYTES))
                .min(offered * MIB);
            writes_min = writes_min.min(writes);
        }
        panic!("the replica never catches up with {offered} MiB/s over a link of {link} MiB/s");
    }

    #[tokio::test]
    async fn writes_are_not_limited_if_the_replica_gains_and_the_disk_has_space() {
        assert_eq!(repair(48, 12, 30 << 30).1, 12);
        assert_eq!(repair(16, 12, 100 << 30).1, 12);
    }

    #[tokio::test]
    async fn repair_converges_within_the_disk_at_any_write_rate() {
        for link in [2, 16, 128] {
            for offered in [1, 16, 100, 1000] {
                for headroom_bytes in [2 << 30, 30 << 30] {
                    let (log_bytes, _) = repair(link, offered, headroom_bytes);
                    assert!(
                        log_bytes <= headroom_bytes,
                        "{log_bytes} of {headroom_bytes} at {offered} over {link} MiB/s"
                    );
                }
            }
        }
    }
}
