//! Backpressure for requests that need much memory (`docs/design/memory.md#resource-budgets`).
//!
//! Together, such requests could exceed the limit of the client buffers, and their clients would be
//! disconnected. They wait for each other instead.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{Mutex, Notify};

/// Admits requests by their size, in the order of their arrival.
#[derive(Debug, Default)]
pub struct ByteQueue {
    /// Locked by the first request in the queue.
    head: Mutex<()>,
    admitted_bytes: AtomicUsize,
    released: Notify,
}

/// A request that counts as admitted until this is dropped.
#[derive(Debug)]
pub struct AdmittedBytes {
    queue: Arc<ByteQueue>,
    bytes: usize,
}

impl ByteQueue {
    /// Waits until a request of `bytes` bytes and the admitted requests fit into `bytes_max`, or until there
    /// are no others.
    pub async fn admit(self: &Arc<Self>, bytes: usize, bytes_max: usize) -> AdmittedBytes {
        let _head = self.head.lock().await;
        while self.admitted_bytes.load(Ordering::Relaxed) + bytes.min(bytes_max) > bytes_max {
            self.released.notified().await;
        }
        self.admit_now(bytes, bytes_max)
    }

    /// Admits a request whether or not it fits.
    pub fn admit_now(self: &Arc<Self>, bytes: usize, bytes_max: usize) -> AdmittedBytes {
        // A request that is larger than the limit counts as the whole limit, so it fits when it is alone.
        let bytes = bytes.min(bytes_max);
        self.admitted_bytes.fetch_add(bytes, Ordering::Relaxed);
        AdmittedBytes { queue: self.clone(), bytes }
    }
}

impl Drop for AdmittedBytes {
    fn drop(&mut self) {
        self.queue.admitted_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        self.queue.released.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn request_waits_for_capacity_and_for_earlier_requests() {
        let queue = Arc::<ByteQueue>::default();

        // The arguments are the request's size and the capacity. One above the capacity is admitted alone.
        let first = queue.admit(6, 10).await;
        let mut large = pin!(queue.admit(1000, 10));
        let mut small = pin!(queue.admit(1, 10));
        assert!(large.as_mut().now_or_never().is_none() && small.as_mut().now_or_never().is_none());
        drop(first);
        let large = large.now_or_never().unwrap();
        assert!(small.as_mut().now_or_never().is_none());
        drop(large);
        assert!(small.now_or_never().is_some());
    }
}
