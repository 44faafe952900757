//! Both sides of an *absence*: a time in which a node did not run, for so long that its peers may have
//! declared it down (`docs/design/retries.md#redis-clients`).

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_primitives::NodeId;
use quorate_runtime::clock;
use tokio::sync::Notify;

use super::failure_detector_state::PeerState;
use crate::peer::options::ABSENCE_HEARTBEATS;
use crate::peer::shared_state::TransportShared;
use crate::peer::{Lane, Transport};

const COUNT_SHIFT: u32 = 48;
const NS_PER_US: u64 = 1000;

/// Counts the absences of this node, which are the long gaps between its statuses.
#[derive(Debug, Default)]
pub(crate) struct Absences {
    /// The count, and below it the boot time of the last status in µs, which wraps after nine years. One
    /// word has both, so that no reader counts a gap twice or misses it. It is 0 before the first status.
    state: AtomicU64,
    counted: Notify,
}

impl Absences {
    /// Records that the node sends its statuses at the boot time `now_ns`.
    pub(crate) fn record_statuses(&self, now_ns: u64, heartbeat: Duration) {
        let count = self.count(now_ns, heartbeat);
        let state = u64::from(count) << COUNT_SHIFT | wrapped(now_ns / NS_PER_US);
        if self.state.swap(state, Ordering::AcqRel) >> COUNT_SHIFT != u64::from(count) {
            self.counted.notify_one();
        }
    }

    /// Includes a gap that is not recorded yet, because any task may be the first to run after a pause.
    #[inline]
    fn count(&self, now_ns: u64, heartbeat: Duration) -> u16 {
        let state = self.state.load(Ordering::Acquire);

        // Another thread may have recorded a time after `now_ns`, so the gap is signed.
        let unused_bits = u64::BITS - COUNT_SHIFT;
        let gap_us = ((now_ns / NS_PER_US).wrapping_sub(state) << unused_bits).cast_signed() >> unused_bits;
        let is_absent = state != 0 && gap_us >= heartbeat.as_micros() as i64 * i64::from(ABSENCE_HEARTBEATS);
        ((state >> COUNT_SHIFT) as u16).wrapping_add(is_absent.into())
    }
}

fn wrapped(time_us: u64) -> u64 {
    time_us & ((1 << COUNT_SHIFT) - 1)
}

impl Transport {
    /// Returns the number of this node's absences. It wraps.
    #[inline]
    pub fn absences(&self) -> u16 {
        let context = &self.shared.context;
        context.absences.count(clock::boot_ns(), context.heartbeat)
    }

    /// Waits for an absence that no earlier call has reported. Only one task may wait.
    pub async fn next_absence(&self) {
        self.shared.context.absences.counted.notified().await;
    }
}

/// The peers that were down at the last heartbeat, because they had fallen silent.
#[derive(Debug, Default)]
pub(crate) struct DownPeers(BTreeSet<NodeId>);

impl DownPeers {
    /// Closes the connections for the calls from and to the peers that have just been declared down. The
    /// writes in their sockets would otherwise arrive after the fault, when their clients have moved on.
    pub(crate) fn disconnect_new(&mut self, shared: &TransportShared) {
        let silence_min = shared.context.heartbeat * ABSENCE_HEARTBEATS;
        let down = shared.peers.nodes_whose(|detector| {
            detector.health().state == PeerState::Down
                && detector.silent_for(&shared.context) >= Some(silence_min)
        });

        for &node in down.difference(&self.0) {
            for outbox in shared.outboxes(node, Lane::Control) {
                outbox.close();
            }
            if let Ok(link) = shared.peers.link(node, Lane::Control) {
                link.abandon_connection();
            }
        }
        self.0 = down;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn long_gap_counts_once_whether_or_not_it_is_recorded() {
        let heartbeat = Duration::from_millis(100);
        let ns = |ms: u64| ms * 1_000_000;
        let absences = Absences::default();
        assert_eq!(absences.count(ns(5000), heartbeat), 0);

        absences.record_statuses(ns(5000), heartbeat);
        assert_eq!([4999, 5799, 5800, 9000].map(|ms| absences.count(ns(ms), heartbeat)), [0, 0, 1, 1]);
        assert_eq!(absences.counted.notified().now_or_never(), None);

        absences.record_statuses(ns(9000), heartbeat);
        assert_eq!([9000, 9800].map(|ms| absences.count(ns(ms), heartbeat)), [1, 2]);
        assert_eq!(absences.counted.notified().now_or_never(), Some(()));
    }
}
