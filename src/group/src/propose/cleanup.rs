//! Piggybacked clean-up of cross-group transactions (`docs/design/transactions.md`). `Finish` applies or
//! discards a prepared transaction and releases its locks, and `Forget` deletes its commit record. No
//! client waits for these commands, so they wait in the proposal queue for other commands, and share their
//! log entry.
//!
//! The queue is in log order, so a write need not wait for a lock whose `Finish` is queued: the write is
//! applied after that `Finish`. Each batch of clean-up remains a proposal of its own, so it never waits for
//! a key or fails along with the other commands.

use std::collections::BTreeSet;

use parking_lot::{Mutex, MutexGuard};
use quorate_state::command::{Command, TxnId, decode_commands};
use tokio::sync::futures::Notified;
use tokio::sync::{Notify, watch};

use super::Batch;

/// The clean-up that one group's leader has queued, and the requests that depend on it.
#[derive(Debug, Default)]
pub(crate) struct Cleanup {
    /// The transactions whose `Finish` is queued or in flight.
    finishing: Mutex<BTreeSet<TxnId>>,
    /// Notified when transactions are added to `finishing`.
    queued: Notify,
    /// Each receiver belongs to a request that waits until clean-up has been applied.
    waiters: watch::Sender<()>,
    /// Notified when a request begins to wait for clean-up.
    awaited: Notify,
}

/// Marks transactions as finishing until it is dropped.
pub(super) struct Finishing<'a> {
    cleanup: &'a Cleanup,
    ids: Vec<TxnId>,
}

/// Returns the transactions that a batch finishes.
pub(super) fn finished_by(batch: &Batch) -> Vec<TxnId> {
    let commands = decode_commands(batch.commands.clone(), batch.count as usize).unwrap_or_default();
    let id_of =
        |command: &Command| if let Command::Finish(finish) = command { Some(finish.id) } else { None };
    commands.iter().filter_map(id_of).collect()
}

impl Cleanup {
    /// Marks these transactions as finishing. Must be called after the commands that finish them were
    /// queued.
    pub(super) fn mark(&self, ids: Vec<TxnId>) -> Finishing<'_> {
        self.finishing.lock().extend(&ids);
        self.queued.notify_waiters();
        Finishing { cleanup: self, ids }
    }

    pub(crate) fn finishing(&self) -> MutexGuard<'_, BTreeSet<TxnId>> {
        self.finishing.lock()
    }

    /// Returns a future that completes when more clean-up is queued.
    pub(crate) fn next_queued(&self) -> Notified<'_> {
        self.queued.notified()
    }

    /// Keeps clean-up from waiting for another proposal, until the result is dropped.
    pub(crate) fn expedite(&self) -> watch::Receiver<()> {
        let waiter = self.waiters.subscribe();
        self.awaited.notify_waiters();
        waiter
    }

    /// Returns once clean-up is expedited.
    pub(super) async fn expedited(&self) {
        let awaited = self.awaited.notified();
        if self.waiters.receiver_count() == 0 {
            awaited.await;
        }
    }
}

impl Drop for Finishing<'_> {
    fn drop(&mut self) {
        let mut finishing = self.cleanup.finishing.lock();
        for id in &self.ids {
            finishing.remove(id);
        }
    }
}
