//! The log's thread. It drives the writer, and ensures that no caller waits for ever.

use std::io;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};
use tokio::sync::Semaphore;

use crate::disk::Disk;
use crate::error::{LogFailure, WalError};
use crate::completion::Flushed;
use crate::state::Memory;
use crate::options::{IDLE_BEFORE_SEAL, WalOptions};
use crate::recover::Recovered;
use crate::segment::Pool;
use crate::preallocate::{SegmentSource, Supply};
use crate::writer::Writer;

/// The state that the handles and the threads of a log share.
pub(crate) struct LogShared {
    pub(crate) memory: Mutex<Memory>,
    pub(crate) work: Condvar,
    /// The free bytes of the queue.
    pub(crate) space: Semaphore,
    pub(crate) options: WalOptions,
    pub(crate) supply: Arc<Supply>,
}

impl LogShared {
    /// Creates the shared state and the writer of a log that was read back. `source` gets the pool and the
    /// number of the next segment, and returns the source of segments.
    pub(crate) fn begin(
        disk: Arc<dyn Disk>,
        options: WalOptions,
        mut recovered: Recovered,
        source: impl FnOnce(&Arc<Self>, Pool, u64) -> io::Result<Box<dyn SegmentSource>>,
    ) -> io::Result<(Arc<Self>, Writer)> {
        let spares = std::mem::take(&mut recovered.spares);
        let pool = Pool::new(disk.clone(), recovered.home.salt, spares, &options);
        let shared = Arc::new(Self {
            memory: Mutex::default(),
            work: Condvar::new(),
            space: Semaphore::new(options.queue_bytes),
            options,
            supply: Arc::new(Supply::new(recovered.prepared.take())),
        });
        let source = source(&shared, pool, recovered.home.segment + 1)?;
        let (writer, memory) = Writer::new(disk, recovered, source, options)?;
        *shared.memory.lock() = memory;
        Ok((shared, writer))
    }

    /// Makes the writer check again whether there is room.
    pub(crate) fn wake(&self) {
        self.memory.lock().retry = true;
        self.work.notify_one();
    }
}

/// The writer's thread. However it ends, no caller is left waiting.
pub(crate) struct Driven(pub(super) Arc<LogShared>);

/// The next step of the writer's thread.
enum Next {
    Flush,
    Sync,
    /// Nobody has written for a while.
    Rest,
    Stop,
}

impl Driven {
    /// Drives `writer` until the log closes.
    pub(crate) fn run(self, mut writer: Writer) {
        loop {
            let flushed = match self.next(&writer) {
                Next::Flush => writer.flush(&self.0.memory),
                Next::Sync => writer.sync(&self.0.memory),
                Next::Rest => self.rest(&mut writer),
                Next::Stop => break,
            };
            self.complete(flushed);
        }
        self.end(&mut writer);
    }

    /// Does one step of what an idle log does: it frees its old segments, and then seals itself.
    pub(crate) fn rest(&self, writer: &mut Writer) -> Flushed {
        self.complete(writer.compact(&self.0.memory));
        if writer.compacts() { Flushed::default() } else { writer.seal(&self.0.memory) }
    }

    /// Seals the log, and fails the operations that still wait for room. Called once everything that has room
    /// is written.
    pub(crate) fn end(&self, writer: &mut Writer) {
        self.complete(writer.seal(&self.0.memory));
        self.give_up();
    }

    /// Returns the space that the operations took in the queue, and calls their callbacks.
    pub(crate) fn complete(&self, flushed: Flushed) {
        self.0.space.add_permits(flushed.charged);
        flushed.complete();
    }

    fn next(&self, writer: &Writer) -> Next {
        let mut memory = self.0.memory.lock();
        loop {
            if memory.has_work() {
                return Next::Flush;
            }
            if memory.closing {
                return Next::Stop;
            }
            if let Some(left) = writer.sync_due_in() {
                if self.0.work.wait_for(&mut memory, left).timed_out() {
                    return Next::Sync;
                }
            } else if writer.compacts() {
                return Next::Rest;
            } else if writer.is_sealed() || memory.failure.is_some() || !memory.waiting.is_empty() {
                self.0.work.wait(&mut memory);
            } else if self.0.work.wait_for(&mut memory, IDLE_BEFORE_SEAL).timed_out() {
                return Next::Rest;
            }
        }
    }

    /// Fails the operations that still wait for room when the log ends.
    fn give_up(&self) {
        let mut memory = self.0.memory.lock();
        let waiting = memory.take_all();
        if waiting.is_empty() {
            return;
        }
        let why = self.0.supply.full().unwrap_or_else(|| "the next segment was not ready".to_owned());
        memory.unwritten = Some(why.clone());
        drop(memory);
        let error = io::Error::new(io::ErrorKind::StorageFull, WalError::Full(why));
        Flushed::new(waiting, Some(LogFailure::new(&error))).complete();
    }
}

impl Drop for Driven {
    fn drop(&mut self) {
        self.0.space.close();
        if std::thread::panicking() {
            let mut memory = self.0.memory.lock();
            let waiting = memory.fail(&io::Error::other("the log's thread has panicked"));
            let failure = memory.failure.clone();
            drop(memory);
            Flushed::new(waiting, failure).complete();
        }
    }
}
