//! A log without threads. Its owner decides when a batch reaches the disk.

use std::fmt;
use std::sync::Arc;

use crate::background::Inline;
use crate::disk::Disk;
use crate::driver::{Driven, LogShared};
use crate::error::WalError;
use crate::log::SharedLog;
use crate::options::WalOptions;
use crate::recover::recover;
use crate::writer::Writer;

/// The steps of a log, which replace its threads. Dropping this value has the effect of a killed process:
/// operations that wait are never written.
///
/// Each call does all its work before it returns, and calls the callbacks of complete operations. In a
/// simulation, call these functions in the world of the log's node, because the log reads the clock of that
/// world.
pub struct LogSteps {
    driven: Driven,
    writer: Writer,
}

impl fmt::Debug for LogSteps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogSteps").field("idle", &self.is_idle()).finish_non_exhaustive()
    }
}

impl SharedLog {
    /// Opens a log like [`Self::open_on`], but without threads. Only the steps write anything.
    /// [`Self::close`] only ends the log for its callers; [`LogSteps::finish`] does the rest.
    pub fn open_stepped(disk: Arc<dyn Disk>, options: WalOptions) -> Result<(Self, LogSteps), WalError> {
        let options = options.bounded();
        let recovered = recover(&*disk, &options, &|_, _| ())?;
        let inline = |shared: &Arc<LogShared>, pool, next| {
            Ok(Box::new(Inline::new(shared.supply.clone(), pool, next, options.segment_bytes)) as _)
        };
        let (shared, writer) =
            LogShared::begin(disk, options, recovered, inline).map_err(WalError::io("starting the log"))?;
        Ok((Self::of(shared.clone(), None), LogSteps { driven: Driven(shared), writer }))
    }
}

impl LogSteps {
    /// Writes and syncs what waits, as one batch, or as much of it as has room. Returns `false` if there was
    /// nothing to do.
    pub fn step(&mut self) -> bool {
        let busy = !self.is_idle();
        if busy {
            self.driven.complete(self.writer.flush(&self.driven.0.memory));
        }
        if self.is_sync_due() {
            self.driven.complete(self.writer.sync(&self.driven.0.memory));
        }
        busy
    }

    fn is_sync_due(&self) -> bool {
        self.writer.sync_due_in().is_some_and(|left| left.is_zero())
    }

    /// Returns whether [`Self::step`] has nothing to do.
    pub fn is_idle(&self) -> bool {
        !self.driven.0.memory.lock().has_work() && !self.is_sync_due()
    }

    /// Returns the number of the last operation enqueued, if it is not written yet, and whether a caller
    /// waits for it.
    #[cfg(any(test, feature = "simulation"))]
    pub fn newest(&self) -> Option<(u64, bool)> {
        let memory = self.driven.0.memory.lock();
        memory.queue.back().map(|operation| (operation.number, operation.done.is_awaited()))
    }

    /// Frees old segments and marks the last batch as synced, unless operations wait. A log with threads
    /// does this by itself when it has been idle for a second.
    pub fn seal(&mut self) {
        let mut goes_on = self.is_idle() && self.driven.0.memory.lock().waiting.is_empty();
        while goes_on {
            self.driven.complete(self.driven.rest(&mut self.writer));
            goes_on = self.writer.compacts();
        }
    }

    /// Tries again to make the next segment. The next step then checks whether waiting operations have room.
    /// A log with threads does this by itself every second while its disk is full.
    pub fn retry(&mut self) {
        self.writer.retry(&self.driven.0.memory);
    }

    /// Closes the log as its thread would. Writes what waits, seals the log, and fails the operations that
    /// still wait for room.
    pub fn finish(mut self) {
        self.driven.0.memory.lock().closing = true;
        while self.step() {}
        self.driven.end(&mut self.writer);
    }
}
