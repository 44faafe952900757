//! The ticks that advance group time. That clock moves only when a log entry is applied. A tick is a log
//! entry without commands.
//!
//! Every applied entry removes a bounded number of expired keys, so a busy group needs no ticks. In an idle
//! group, the leader proposes ticks to remove them in batches, as Redis's `activeExpireCycle` does. A tick
//! follows the last entry after at least [`EXPIRY_INTERVAL`], and after at most [`TICK_INTERVAL`] while any
//! key has a TTL. If that entry has left expired keys behind, the pause is only [`TICK_PAUSE_MIN`].
//!
//! A linearizable read proposes its own tick if its key has expired by the leader's clock, but not yet in
//! group time.

use std::time::Duration;

use quorate_primitives::time::GroupTime;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::leadership::Leadership;
use crate::limits::{EXPIRY_INTERVAL, TICK_INTERVAL, TICK_PAUSE_MIN, TICK_RETRY};
use crate::propose::{Batch, Batcher};

/// Proposes ticks, which expire keys, while this replica leads and any key has a TTL. Never returns.
pub(crate) async fn tick(leadership: Leadership, batcher: Batcher, mut roles: watch::Receiver<()>) {
    let applied = leadership.applied.clone();
    loop {
        let Some(expiry_time) = applied.expiry_time() else {
            applied.expiry_time_closer.notified().await;
            continue;
        };

        if leadership.established().await.is_err() {
            // Wait for a change of role instead of polling. Keys may have expired while the group had no
            // leader, so a new leader must tick at once.
            if roles.changed().await.is_err() {
                return std::future::pending().await;
            }
            continue;
        }

        let due_ms = next_tick_ms(applied.time_ms(), expiry_time);
        let due_in = Duration::from_millis(due_ms.ms_since(applied.clock.now_ms()));
        if due_in.is_zero() {
            let is_applied = batcher.propose(Batch::tick()).await.is_ok();
            sleep(if is_applied { TICK_PAUSE_MIN } else { TICK_RETRY }).await;
        } else {
            // Wait until the tick is due or a key gets an earlier expiry time. In both cases the loop
            // computes the time of the tick again, because a write may have changed it.
            let _ = timeout(due_in, applied.expiry_time_closer.notified()).await;
        }
    }
}

/// Returns the group time of the next tick, given that of the last entry and the earliest expiry time.
fn next_tick_ms(entry_ms: GroupTime, expiry_time_ms: GroupTime) -> GroupTime {
    if expiry_time_ms <= entry_ms {
        return entry_ms;
    }
    expiry_time_ms.clamp(
        entry_ms.plus_ms(EXPIRY_INTERVAL.as_millis() as u64),
        entry_ms.plus_ms(TICK_INTERVAL.as_millis() as u64),
    )
}
