//! Limits the entries that a leader has in flight. The proposal batcher waits here before each entry.
//!
//! Many small entries may be in flight, so that a write need not wait for the slow sync of an earlier entry
//! before its own begins. Their total size is limited to that of two full entries. Eviction and the memory
//! limit rely on that bound.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_runtime::limits::{BATCH_BUSY_REQUESTS_MIN, BATCH_BUSY_WAIT_MAX};
use quorate_state::command::{BatchBuilder, CommandBatch};
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::timeout;

use crate::limits::{FULL_PROPOSALS_IN_FLIGHT_MAX, PROPOSALS_IN_FLIGHT_MAX};

/// The entries of one group that are proposed and not applied.
#[derive(Debug, Default)]
pub(super) struct Window {
    in_flight: Mutex<Size>,
    /// Notified when an entry is no longer in flight.
    shrunk: Notify,
}

#[derive(Debug, Clone, Copy, Default)]
struct Size {
    entries: usize,
    commands: usize,
    bytes: usize,
}

/// Counts an entry as in flight until it is dropped.
pub(super) struct InFlight {
    window: Arc<Window>,
    commands: usize,
    bytes: usize,
}

impl Window {
    pub(super) fn is_empty(&self) -> bool {
        self.in_flight.lock().entries == 0
    }

    /// Under load, waits briefly for the entries in flight, so that the next entry collects the proposals
    /// that arrive meanwhile. An entry costs every replica far more than a command does.
    pub(super) async fn gather(&self) {
        let is_busy = || self.in_flight.lock().commands >= BATCH_BUSY_REQUESTS_MIN;
        if is_busy() {
            let applied = async {
                while is_busy() {
                    self.shrunk.notified().await;
                }
            };
            let _ = timeout(BATCH_BUSY_WAIT_MAX, applied).await;
            yield_now().await;
        }
    }

    /// Waits until another entry may be proposed. Short commands can store a lot of data, so each entry in
    /// flight is assumed to add as many bytes as `generated_bytes` returns, besides its own size.
    pub(super) async fn await_space(&self, generated_bytes: impl Fn() -> usize) {
        loop {
            let Size { entries, commands, bytes } = *self.in_flight.lock();
            let is_full = || BatchBuilder::is_full_at(commands, bytes + entries * generated_bytes());

            // The first two entries may have any size. Further ones are admitted only while all entries in
            // flight are in total smaller than one full entry.
            if entries < FULL_PROPOSALS_IN_FLIGHT_MAX || entries < PROPOSALS_IN_FLIGHT_MAX && !is_full() {
                return;
            }
            self.shrunk.notified().await;
        }
    }

    pub(super) fn add(self: &Arc<Self>, entry: &CommandBatch) -> InFlight {
        let added = InFlight { window: self.clone(), commands: entry.len(), bytes: entry.as_bytes().len() };
        let mut in_flight = self.in_flight.lock();
        in_flight.entries += 1;
        in_flight.commands += added.commands;
        in_flight.bytes += added.bytes;
        added
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let mut in_flight = self.window.in_flight.lock();
        in_flight.entries -= 1;
        in_flight.commands -= self.commands;
        in_flight.bytes -= self.bytes;
        self.window.shrunk.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_primitives::key::Key;
    use quorate_primitives::time::{GroupTime, UnixTime};
    use quorate_state::command::{Command, Condition, Delete};
    use tokio::time::{Instant, sleep};

    use super::*;

    /// Returns how long the next entry waits behind one of `commands`, which takes `commit` to be applied.
    async fn wait_behind(commands: usize, commit: Duration) -> Duration {
        let delete = Command::Delete(Delete { key: Key::new(0, b"k").unwrap(), condition: Condition::None });
        let mut entry = BatchBuilder::new();
        for _ in 0..commands {
            entry.push(&delete);
        }
        let window = Arc::new(Window::default());
        let in_flight = window.add(&entry.finish(GroupTime::ZERO, UnixTime::ZERO));
        tokio::spawn(async move {
            sleep(commit).await;
            drop(in_flight);
        });
        let began = Instant::now();
        window.gather().await;
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn entry_waits_only_under_load_and_not_for_a_slow_commit() {
        let slow = 100 * BATCH_BUSY_WAIT_MAX;
        assert_eq!(wait_behind(BATCH_BUSY_REQUESTS_MIN - 1, slow).await, Duration::ZERO);
        assert_eq!(wait_behind(BATCH_BUSY_REQUESTS_MIN, slow).await, BATCH_BUSY_WAIT_MAX);
        assert_eq!(wait_behind(BATCH_BUSY_REQUESTS_MIN, Duration::ZERO).await, Duration::ZERO);
    }
}
