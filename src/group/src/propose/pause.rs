//! Pauses a leader's log, so that a backup can observe all groups at one moment
//! (`docs/design/recovery.md#backups`).
//!
//! The pause helps a backup to finish, but correctness does not depend on it. It ends automatically and does
//! not bind the next leader, so the backup validates that the log has not grown.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_state::map::TtlMap;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::async_ack::BacklogTicket;
use crate::{Group, LeadershipProof, ReadIndexError};

/// The gate that the batcher passes before it proposes an entry.
#[derive(Default)]
pub(super) struct PauseGate {
    state: Mutex<GateState>,
    changed: Notify,
}

#[derive(Default)]
struct GateState {
    pause: Option<Pause>,
    entries_in_flight: usize,
}

/// Concurrent backups share a pause, and do not extend it.
struct Pause {
    /// The ids that the backups have passed to `pause_log`.
    holders: BTreeSet<u64>,
    until: Instant,
    /// Keeps `async` writes from being acknowledged while they cannot be applied.
    _barrier: BacklogTicket,
}

/// Counts an entry as in flight until it is dropped.
pub(super) struct GatePass(Arc<PauseGate>);

impl GateState {
    fn current_pause(&mut self) -> Option<&mut Pause> {
        self.pause.take_if(|pause| pause.holders.is_empty() || pause.until <= Instant::now());
        self.pause.as_mut()
    }
}

impl PauseGate {
    /// Waits until the log is not paused.
    pub(super) async fn enter(self: &Arc<Self>) -> GatePass {
        loop {
            let changed = self.changed.notified();
            let until = {
                let mut state = self.state.lock();
                let Some(pause) = state.current_pause() else {
                    state.entries_in_flight += 1;
                    return GatePass(self.clone());
                };
                pause.until
            };
            let _ = timeout_at(until, changed).await;
        }
    }

    /// Closes the gate, and waits for the entries that have passed it.
    async fn close(&self, id: u64, until: Instant, barrier: BacklogTicket) {
        {
            let mut state = self.state.lock();
            if let Some(pause) = state.current_pause() {
                pause.holders.insert(id);
            } else {
                state.pause = Some(Pause { holders: BTreeSet::from([id]), until, _barrier: barrier });
            }
        }
        loop {
            let changed = self.changed.notified();
            let is_idle = self.state.lock().entries_in_flight == 0;
            if is_idle || timeout_at(until, changed).await.is_err() {
                return;
            }
        }
    }
}

impl Drop for GatePass {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.entries_in_flight -= 1;
        if state.pause.is_some() {
            self.0.changed.notify_waiters();
        }
    }
}

impl Group {
    /// Proposes no entries until [`Self::resume_log`] is called with `id`, or at most for `duration`. Returns
    /// the index at which the log has stopped. The map contains the entries up to that index.
    ///
    /// # Errors
    /// If this replica does not lead the group.
    pub async fn pause_log(&self, id: u64, duration: Duration) -> Result<u64, ReadIndexError> {
        let barrier = self.batcher.async_writes.pause().await;
        self.batcher.gate.close(id, Instant::now() + duration, barrier).await;
        let index =
            self.reads.read_index(LeadershipProof::Lease).await.inspect_err(|_| self.resume_log(id))?;
        if self.leadership.progress.reached(index).await {
            Ok(index)
        } else {
            Err(ReadIndexError::NotLeader(None))
        }
    }

    /// Ends a pause, unless other backups share it.
    pub fn resume_log(&self, id: u64) {
        let gate = &self.batcher.gate;
        if let Some(pause) = &mut gate.state.lock().pause {
            pause.holders.remove(&id);
        }
        gate.changed.notify_waiters();
    }

    /// Returns a frozen view (an unchanging copy) of the map at `index`, if a quorum confirms that the
    /// group had committed no later entry when this was called.
    pub async fn view_if_still_at(&self, index: u64) -> Option<TtlMap> {
        let has_applied = self.leadership.progress.index() >= Some(index);
        let view = self.map().read().frozen_view();
        let committed = self.reads.read_index(LeadershipProof::Quorum).await.ok()?;
        (has_applied && committed == index).then_some(view)
    }
}
