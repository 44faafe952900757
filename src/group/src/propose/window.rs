//! Limits the entries that a leader has in flight.
//!
//! Many small entries may be in flight, so that a write never waits for an earlier sync before its own. Their
//! total size stays that of two full ones, on which eviction and the memory limit rely.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_state::command::{BatchBuilder, CommandBatch};
use tokio::sync::Notify;

use crate::limits::{FULL_PROPOSALS_IN_FLIGHT_MAX, PROPOSALS_IN_FLIGHT_MAX};

/// The entries of one group that are proposed and not applied.
#[derive(Debug, Default)]
pub(super) struct Window {
    in_flight: Mutex<Size>,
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

    /// Waits until another entry may be proposed. Short commands can store a lot, so each entry in flight is
    /// assumed to generate as many bytes as `generated_bytes` returns.
    pub(super) async fn await_space(&self, generated_bytes: impl Fn() -> usize) {
        loop {
            let Size { entries, commands, bytes } = *self.in_flight.lock();
            let is_full = || BatchBuilder::is_full_at(commands, bytes + entries * generated_bytes());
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
