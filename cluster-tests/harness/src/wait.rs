//! Polls for conditions with a timeout, so that tests never sleep for a guessed time.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, bail};
use tokio::time::{Instant, sleep};

/// The interval between polls.
pub const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Polls until `condition` returns a value.
///
/// # Errors
/// `within` has passed. The message includes `what`.
pub async fn until<T>(
    what: &str,
    within: Duration,
    mut condition: impl AsyncFnMut() -> Option<T>,
) -> anyhow::Result<T> {
    let deadline = Instant::now() + within;
    loop {
        if let Some(value) = condition().await {
            return Ok(value);
        }
        if Instant::now() >= deadline {
            bail!("not within {within:?}: {what}");
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until `counter` has increased by `count`. Fails with a message that includes `what` if it stalls for
/// `pause_max`. Its rate depends on the machine's load, so only the test's timeout limits the total time.
pub(crate) async fn grows(
    what: &str,
    counter: &AtomicU64,
    count: u64,
    pause_max: Duration,
) -> anyhow::Result<()> {
    let first = counter.load(Ordering::Relaxed);
    let mut last = first;
    while last < first + count {
        let grown = async || Some(counter.load(Ordering::Relaxed)).filter(|now| *now > last);
        let next = until(what, pause_max, grown).await;
        last = next.with_context(|| format!("stuck at {} of {count}", last - first))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn counter_may_grow_slowly_but_not_stall() {
        let counter = AtomicU64::new(7);
        let second = Duration::from_secs(1);
        let add = async |times| {
            for _ in 0..times {
                sleep(second / 2).await;
                counter.fetch_add(1, Ordering::Relaxed);
            }
        };
        assert!(tokio::join!(grows("one more", &counter, 5, second), add(5)).0.is_ok());
        let stuck = tokio::join!(grows("one more", &counter, 5, second), add(4)).0.unwrap_err();
        assert_eq!(format!("{stuck:#}"), "stuck at 4 of 5: not within 1s: one more");
    }
}
