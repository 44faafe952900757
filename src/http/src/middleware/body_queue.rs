//! Backpressure for large request bodies (`docs/design/memory.md#resource-budgets`).
//!
//! A client such as `quorate import` sends several large requests at once. On a small node they would exceed
//! the limit of the client buffers, be disconnected and be sent again. They wait unread in their sockets
//! instead.

use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{Mutex, Notify};
use tokio::time::timeout;

use crate::limits::HTTP_BODY_WAIT_MAX;

/// Admits bodies in the order of their arrival.
#[derive(Debug, Default)]
pub(crate) struct BodyQueue {
    /// Locked by the first body in the queue.
    head: Mutex<()>,
    admitted_bytes: AtomicUsize,
    released: Notify,
}

/// A body that counts as admitted until this is dropped.
pub(crate) struct AdmittedBody<'a> {
    queue: &'a BodyQueue,
    bytes: usize,
}

impl BodyQueue {
    /// Waits until a body of `bytes` bytes and the admitted bodies fit into `bytes_max`, or until there are
    /// no other bodies. After a timeout the body is admitted anyway, because the clients of the other
    /// bodies may have stalled.
    pub(crate) async fn admit(&self, bytes: usize, bytes_max: usize) -> AdmittedBody<'_> {
        // A body that is larger than the limit counts as the whole limit, so it fits when it is alone.
        let bytes = bytes.min(bytes_max);
        let capacity = async {
            let head = self.head.lock().await;
            while self.admitted_bytes.load(Ordering::Relaxed) + bytes > bytes_max {
                self.released.notified().await;
            }
            head
        };
        let _head = timeout(HTTP_BODY_WAIT_MAX, capacity).await;
        self.admitted_bytes.fetch_add(bytes, Ordering::Relaxed);
        AdmittedBody { queue: self, bytes }
    }
}

impl Drop for AdmittedBody<'_> {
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
    async fn body_waits_for_capacity_and_for_earlier_bodies() {
        let queue = BodyQueue::default();

        // The arguments are the body's size and the capacity. A body above the capacity is admitted alone.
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
