//! The ticks that advance group time.
//!
//! While the group holds deadlines, its leader proposes a tick when the earliest one is due, and at least
//! every [`TICK_INTERVAL`]. An applied entry removes a bounded number of due keys. If some are left, the next
//! tick follows [`TICK_PAUSE_MIN`] after the one before was applied. So `n` expired keys are gone after at
//! most `n / EXPIRED_REMOVED_PER_ENTRY` ticks. Faster ticks would only delay writes, each of which removes
//! due keys as well.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::leadership::Leadership;
use crate::limits::{TICK_INTERVAL, TICK_PAUSE_MIN, TICK_RETRY};
use crate::propose::{Batch, Batcher};

/// Proposes ticks, which expire keys, while this replica leads and any key has a TTL. Never returns.
pub(crate) async fn tick(leadership: Leadership, batcher: Batcher, mut roles: watch::Receiver<()>) {
    let applied = leadership.applied.clone();
    let mut earliest = Instant::now();
    loop {
        let Some(deadline) = applied.deadline() else {
            applied.deadline_closer.notified().await;
            continue;
        };
        if leadership.established().await.is_err() {
            // Keys may have expired while the group had no leader, so a new one must not wait for a timer.
            if roles.changed().await.is_err() {
                return std::future::pending().await;
            }
            continue;
        }
        let due_in = Duration::from_millis(deadline.saturating_sub(applied.clock.now_ms()));
        let due_at = (Instant::now() + due_in.min(TICK_INTERVAL)).max(earliest);
        tokio::select! {
            () = tokio::time::sleep_until(due_at) => {
                let pause = if batcher.propose(Batch::tick()).await.is_ok() { TICK_PAUSE_MIN } else { TICK_RETRY };
                earliest = Instant::now() + pause;
            }
            () = applied.deadline_closer.notified() => {}
        }
    }
}
