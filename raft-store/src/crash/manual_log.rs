//! A deterministic WAL driver that writes only on request, or when a caller waits for it.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::Poll;

use parking_lot::Mutex;
use quorate_wal::LogSteps;

/// Drives the log for all replicas of a node.
pub(super) struct ManualDriver(pub(super) Mutex<LogSteps>);

impl ManualDriver {
    /// Writes and syncs the queued operations as one batch, and runs their callbacks.
    pub(super) fn flush(&self) {
        self.0.lock().step();
    }

    /// Runs the log's idle maintenance: compacts old segments, and *seals* the log, which records that its
    /// last batch is durable.
    pub(super) fn idle(&self) {
        self.0.lock().seal();
    }

    /// Runs `work` to completion, flushing whenever it waits for a log operation that it has just submitted.
    pub(super) async fn drive<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|context| {
            loop {
                let before = self.newest().map(|(number, _)| number);
                if let Poll::Ready(done) = work.as_mut().poll(context) {
                    return Poll::Ready(done);
                }
                match self.newest() {
                    Some((number, awaited)) if Some(number) > before && awaited => self.flush(),
                    _ => return Poll::Pending,
                }
            }
        })
        .await
    }

    /// Returns the number of the newest operation that is not written yet, and whether a caller waits for
    /// it.
    fn newest(&self) -> Option<(u64, bool)> {
        self.0.lock().newest()
    }
}
