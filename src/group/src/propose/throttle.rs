//! Slows the writes of a group while a replica cannot catch up otherwise. `catch_up` sets the limit, and
//! the proposal batcher waits here before each log entry.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::limits::{HEALTHY_WITHIN, WRITE_BURST, WRITE_PAUSE_MAX};

/// A token bucket for the bytes of log entries. Writers wait, and none is refused.
#[derive(Debug, Default)]
pub(crate) struct WriteThrottle {
    /// The limit, or 0 if there is none.
    bytes_per_s: AtomicU64,
    /// The time at which all entries so far would have been written at exactly the limit.
    paid_at: Mutex<Option<Instant>>,
    /// When the last pause ended, or will end.
    paused_until: Mutex<Option<Instant>>,
}

impl WriteThrottle {
    pub(crate) fn set_limit(&self, bytes_per_s: Option<u64>) {
        self.bytes_per_s.store(bytes_per_s.unwrap_or(0), Relaxed);
    }

    /// Returns whether the limit has delayed a write recently.
    pub(crate) fn is_slowing(&self) -> bool {
        self.paused_until.lock().is_some_and(|until| until.elapsed() < HEALTHY_WITHIN)
    }

    /// Waits until the next entry may be proposed.
    pub(super) async fn admit(&self) {
        if self.bytes_per_s.load(Relaxed) == 0 {
            return;
        }

        // Writes may run ahead of the limit by `WRITE_BURST`.
        let until = self.paid_at.lock().and_then(|paid_at| paid_at.checked_sub(WRITE_BURST));
        if let Some(until) = until.filter(|&until| until > Instant::now()) {
            *self.paused_until.lock() = Some(until);
            sleep_until(until).await;
        }
    }

    /// Counts an entry against the limit.
    pub(super) fn charge(&self, bytes: usize) {
        let bytes_per_s @ 1.. = self.bytes_per_s.load(Relaxed) else { return };
        let now = Instant::now();
        let mut paid_at = self.paid_at.lock();
        let due =
            now.max(paid_at.unwrap_or(now)) + Duration::from_secs_f64(bytes as f64 / bytes_per_s as f64);

        // Cap the debt, so that no pause exceeds `WRITE_PAUSE_MAX` and slowed writes do not time out.
        *paid_at = Some(due.min(now + WRITE_BURST + WRITE_PAUSE_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn entries_wait_for_the_limit_but_never_long() {
        let throttle = WriteThrottle::default();
        let pause_after = async |bytes| {
            let started = Instant::now();
            throttle.charge(bytes);
            throttle.admit().await;
            started.elapsed().as_millis()
        };
        assert_eq!(pause_after(1 << 30).await, 0);
        throttle.set_limit(Some(1000));

        // At 1,000 bytes per second, the first 500 bytes fit into the burst of 500 ms.
        assert_eq!((pause_after(500).await, throttle.is_slowing()), (0, false));
        assert_eq!((pause_after(250).await, throttle.is_slowing()), (250, true));
        assert_eq!(pause_after(1 << 30).await, WRITE_PAUSE_MAX.as_millis());
        throttle.set_limit(None);
        assert_eq!(pause_after(1 << 30).await, 0);
    }
}
