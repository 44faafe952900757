//! The WAL's writer thread. It drives the writer and ensures that no caller waits forever.

use std::io;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};
use tokio::sync::Semaphore;

use crate::disk::Disk;
use crate::error::{LogFailure, WalError};
use crate::options::{IDLE_BEFORE_SEAL, WalOptions};
use crate::preallocate::{Preallocator, SegmentSource};
use crate::recover::Recovered;
use crate::segment::SegmentPool;
use crate::state::{Completions, WalState};
use crate::writer::Writer;

/// The state that the handles and the threads of a log share.
pub(crate) struct LogShared {
    pub(crate) memory: Mutex<WalState>,
    /// Wakes the writer's thread.
    pub(crate) work: Condvar,
    /// One permit for each free byte of queue capacity.
    pub(crate) space: Semaphore,
    pub(crate) options: WalOptions,
    /// The state through which the preallocation thread supplies the next segment.
    pub(crate) supply: Arc<Preallocator>,
}

impl LogShared {
    /// Creates the shared state and the writer from a recovered log. `source` builds the segment source from
    /// the pool and the next segment number.
    pub(crate) fn begin(
        disk: Arc<dyn Disk>,
        options: WalOptions,
        mut recovered: Recovered,
        source: impl FnOnce(&Arc<Self>, SegmentPool, u64) -> io::Result<Box<dyn SegmentSource>>,
    ) -> io::Result<(Arc<Self>, Writer)> {
        let spares = std::mem::take(&mut recovered.spares);
        let pool = SegmentPool::new(disk.clone(), recovered.segment_id.salt, spares, &options);
        let shared = Arc::new(Self {
            memory: Mutex::default(),
            work: Condvar::new(),
            space: Semaphore::new(options.queue_bytes),
            options,
            supply: Arc::new(Preallocator::new(recovered.prepared.take(), recovered.active_bytes)),
        });
        let source = source(&shared, pool, recovered.segment_id.segment + 1)?;
        let (writer, memory) = Writer::new(disk, recovered, source, options)?;
        *shared.memory.lock() = memory;
        Ok((shared, writer))
    }

    /// Makes the writer retry the operations that wait for disk space.
    pub(crate) fn wake(&self) {
        self.memory.lock().retry = true;
        self.work.notify_one();
    }
}

/// Runs the writer loop. However the loop ends, even by a panic, all pending operations are completed.
pub(crate) struct Driver(pub(super) Arc<LogShared>);

/// The next step of the writer's thread.
enum NextStep {
    /// Writes the queued operations.
    Flush,
    /// Syncs the batches that were acknowledged before their sync.
    Sync,
    Idle,
    Stop,
}

impl Driver {
    pub(crate) fn run(self, mut writer: Writer) {
        loop {
            let flushed = match self.next(&writer) {
                NextStep::Flush => writer.flush(&self.0.memory),
                NextStep::Sync => writer.sync(&self.0.memory),
                NextStep::Idle => self.idle_step(&mut writer),
                NextStep::Stop => break,
            };
            self.complete(flushed);
        }
        self.shutdown(&mut writer);
    }

    /// Runs one step of idle maintenance: compacts old segments, then seals the log. A seal is a batch
    /// without entries, which proves to recovery that the previous batch was durable.
    pub(crate) fn idle_step(&self, writer: &mut Writer) -> Completions {
        self.complete(writer.compact(&self.0.memory));
        if writer.is_compacting() { Completions::default() } else { writer.seal(&self.0.memory) }
    }

    /// Seals the log, records its end, and fails the operations that are still waiting for disk space. Called
    /// after everything that fits is written.
    pub(crate) fn shutdown(&self, writer: &mut Writer) {
        self.complete(writer.seal(&self.0.memory));
        self.complete(writer.close(&self.0.memory));
        self.fail_stalled();
    }

    pub(crate) fn complete(&self, flushed: Completions) {
        self.0.space.add_permits(flushed.charged);
        flushed.complete();
    }

    fn next(&self, writer: &Writer) -> NextStep {
        let mut memory = self.0.memory.lock();
        loop {
            if memory.has_work() {
                return NextStep::Flush;
            }
            if memory.closing {
                return NextStep::Stop;
            }
            if writer.has_shrink_step(&memory) {
                return NextStep::Idle;
            }
            if let Some(remaining) = writer.sync_due_in() {
                if self.0.work.wait_for(&mut memory, remaining).timed_out() {
                    return NextStep::Sync;
                }
            } else if writer.is_compacting() {
                return NextStep::Idle;
            } else if writer.is_sealed() || memory.failure.is_some() || !memory.waiting.is_empty() {
                self.0.work.wait(&mut memory);
            } else if self.0.work.wait_for(&mut memory, IDLE_BEFORE_SEAL).timed_out() {
                return NextStep::Idle;
            }
        }
    }

    /// Fails the operations that are still waiting for disk space at shutdown.
    fn fail_stalled(&self) {
        let mut memory = self.0.memory.lock();
        let waiting = memory.take_all();
        if waiting.is_empty() {
            return;
        }
        let reason = self.0.supply.full().unwrap_or_else(|| "the next log segment was not ready".to_owned());
        memory.unwritten = Some(reason.clone());
        drop(memory);
        let error = io::Error::new(io::ErrorKind::StorageFull, WalError::Full(reason));
        Completions::new(waiting, Some(LogFailure::new(&error))).complete();
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.0.space.close();
        if std::thread::panicking() {
            let mut memory = self.0.memory.lock();
            let waiting = memory.fail(&io::Error::other("the log writer panicked"));
            let failure = memory.failure.clone();
            drop(memory);
            Completions::new(waiting, failure).complete();
        }
    }
}
