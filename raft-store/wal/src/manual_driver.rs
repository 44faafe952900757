//! A manually driven WAL without threads, for tests and simulation. The owner decides when a batch is
//! written.

use std::fmt;
use std::sync::Arc;

use crate::disk::Disk;
use crate::error::WalError;
use crate::log::SharedLog;
use crate::options::WalOptions;
use crate::recover::recover;
use crate::segment_thread::InlineSource;
use crate::writer::Writer;
use crate::writer_thread::{Driver, LogShared};

/// Drives a log manually, in place of its threads. Dropping this value simulates a process crash: queued
/// operations are never written.
///
/// Each call is synchronous and runs the callbacks of completed operations. In a simulation, call these
/// methods in the world (the simulated environment) of the log's node, because the log reads that world's
/// clock.
pub struct LogSteps {
    driver: Driver,
    writer: Writer,
}

impl fmt::Debug for LogSteps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogSteps").field("idle", &self.is_idle()).finish_non_exhaustive()
    }
}

impl SharedLog {
    /// Opens a log like [`Self::open_on`], but without threads: it writes only when stepped manually.
    /// [`Self::close`] only rejects further operations; [`LogSteps::finish`] completes the shutdown.
    ///
    /// # Errors
    ///
    /// As for [`Self::open_on`].
    pub fn open_stepped(disk: Arc<dyn Disk>, options: WalOptions) -> Result<(Self, LogSteps), WalError> {
        let options = options.clamped();
        let recovered = recover(&*disk, &options, &|_, _| ())?;
        let inline = |shared: &Arc<LogShared>, pool, next| {
            Ok(Box::new(InlineSource::new(shared.supply.clone(), pool, next, options.segment_bytes)) as _)
        };
        let (shared, writer) =
            LogShared::begin(disk, options, recovered, inline).map_err(WalError::io("starting the log"))?;
        Ok((Self::from_shared(shared.clone(), None), LogSteps { driver: Driver(shared), writer }))
    }
}

impl LogSteps {
    /// Writes and syncs the queued operations as one batch, or as many as fit. Returns `false` if there was
    /// nothing to do.
    pub fn step(&mut self) -> bool {
        let busy = !self.is_idle();
        if busy {
            self.driver.complete(self.writer.flush(&self.driver.0.memory));
        }
        if self.is_sync_due() {
            self.driver.complete(self.writer.sync(&self.driver.0.memory));
        }
        busy
    }

    /// Returns whether appends that were completed before their sync must now be synced.
    fn is_sync_due(&self) -> bool {
        self.writer.sync_due_in().is_some_and(|left| left.is_zero())
    }

    /// Returns whether [`Self::step`] has nothing to do.
    pub fn is_idle(&self) -> bool {
        !self.driver.0.memory.lock().has_work() && !self.is_sync_due()
    }

    /// Returns the number of the last operation enqueued, if it is not written yet, and whether a caller
    /// waits for it.
    #[cfg(any(test, feature = "simulation"))]
    pub fn newest(&self) -> Option<(u64, bool)> {
        let memory = self.driver.0.memory.lock();
        memory.queue.back().map(|operation| (operation.number, operation.done.is_awaited()))
    }

    /// Compacts old segments and seals the log, unless operations are pending. The seal is an empty batch,
    /// which lets recovery distinguish a corrupt last batch from a torn write. A threaded log does
    /// this automatically after one idle second.
    pub fn seal(&mut self) {
        let mut has_more = self.is_idle() && self.driver.0.memory.lock().waiting.is_empty();
        while has_more {
            self.driver.complete(self.driver.idle_step(&mut self.writer));
            has_more = self.writer.is_compacting();
        }
    }

    /// Retries preallocating the next segment, so that the next step retries stalled operations. A threaded
    /// log does this every second while its disk is full.
    pub fn retry(&mut self) {
        self.writer.retry(&self.driver.0.memory);
    }

    /// Closes the log as its thread would: writes queued operations, seals the log, and fails the operations
    /// still waiting for disk space.
    pub fn finish(mut self) {
        self.driver.0.memory.lock().closing = true;
        while self.step() {}
        self.driver.shutdown(&mut self.writer);
    }
}
