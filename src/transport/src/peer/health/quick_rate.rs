//! The *quick rate*: extra statuses between the periodic ones, by which a peer detects a
//! [lapse](super::lapse) of this node (`docs/design/consensus.md#failover`).
//!
//! Both tasks of this module run on the liveness thread, so a stalled event loop causes no lapse and detects
//! none. Neither task wakes while no node uses the quick rate.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_primitives::NodeId;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::peer::Transport;
use crate::peer::options::quick_interval;
use crate::peer::shared_state::TransportShared;

/// Wakes the tasks of this module.
#[derive(Debug, Default)]
pub(crate) struct QuickRate {
    sender: Notify,
    /// Whether the node's report is to be sent at once.
    is_report_urgent: AtomicBool,
    /// Notified when a peer has begun to use the quick rate.
    pub(crate) detector: Notify,
}

impl Transport {
    /// Sends statuses to a peer at the quick rate for the next
    /// [`QUICK_RATE_KEPT`](crate::limits::QUICK_RATE_KEPT), if the direct link to it is fast. The cluster
    /// version must be at least 4.
    pub fn use_quick_rate(&self, node: NodeId) {
        let context = &self.shared.context;
        if let Some(detector) = self.shared.peers.detector(node) {
            detector.quick_rate_requested.record(context);
            context.quick_rate.sender.notify_one();
        }
    }

    /// Sends the [published](Self::publish_report) report to all peers now, in an extra status. The cluster
    /// version must be at least 4.
    pub fn send_report_now(&self) {
        let quick_rate = &self.shared.context.quick_rate;
        quick_rate.is_report_urgent.store(true, Ordering::Release);
        quick_rate.sender.notify_one();
    }

    /// Returns whether a peer that uses the quick rate has fallen silent. That is weaker evidence of a
    /// failure than its [health](Self::health). [`Self::watch_health`] reports the beginning of a lapse.
    pub fn has_lapsed(&self, node: NodeId) -> bool {
        self.shared.peers.detector(node).is_some_and(|detector| detector.has_lapsed())
    }
}

/// Sends the extra statuses.
pub(crate) async fn send_extra_statuses(shared: Arc<TransportShared>) {
    let context = &shared.context;
    let interval = quick_interval(context.heartbeat);
    let mut next_due: Option<Instant> = None;

    loop {
        let timer = async {
            match next_due {
                Some(due) => sleep_until(due).await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            () = timer => {}
            () = context.quick_rate.sender.notified() => {}
        }

        let now = Instant::now();
        let with_report = context.quick_rate.is_report_urgent.swap(false, Ordering::AcqRel);
        if with_report || next_due.is_none_or(|due| due <= now) {
            // Counting from the due time keeps the timer's delay out of the interval.
            let sent_at = next_due.filter(|due| (*due..*due + interval / 5).contains(&now)).unwrap_or(now);
            next_due = shared.peers.send_extra_statuses(context, with_report).then_some(sent_at + interval);
        }
    }
}

/// Counts the ticks of the peers that use the quick rate.
pub(crate) async fn detect_lapses(shared: Arc<TransportShared>) {
    let context = &shared.context;
    loop {
        let has_new_peer = context.quick_rate.detector.notified();
        match shared.peers.count_quick_ticks(context) {
            Some(next_tick) => _ = timeout_at(next_tick, has_new_peer).await,
            None => has_new_peer.await,
        }
    }
}
