//! Whether the node is active or idle. Some background tasks, such as snapshots, eviction and
//! reconciliation, examine the node's state periodically. While the control plane marks the node as idle,
//! because nothing changes that state, those tasks run much less often.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::limits::IDLE_CHECK_INTERVAL;

/// The signal that lets background tasks run. A new node is active.
#[derive(Debug, Default)]
pub struct Activity {
    is_idle: watch::Sender<bool>,
}

impl Activity {
    /// Slows the background tasks down to one iteration per `IDLE_CHECK_INTERVAL`, or resumes them at once.
    pub fn set_idle(&self, is_idle: bool) {
        self.is_idle.send_if_modified(|was_idle| std::mem::replace(was_idle, is_idle) != is_idle);
    }

    /// Returns whether the node is marked as idle.
    pub fn is_idle(&self) -> bool {
        *self.is_idle.borrow()
    }

    /// Waits until the node is active, but at most for [`IDLE_CHECK_INTERVAL`], because some work, such as a
    /// periodic snapshot, becomes due without any change.
    pub async fn resumed(&self) {
        let _ = timeout(IDLE_CHECK_INTERVAL, self.is_idle.subscribe().wait_for(|is_idle| !is_idle)).await;
    }

    /// Waits for a task's next iteration: for `interval`, and then as [`Self::resumed`] does.
    pub async fn next_iteration(&self, interval: Duration) {
        sleep(interval).await;
        self.resumed().await;
    }
}
