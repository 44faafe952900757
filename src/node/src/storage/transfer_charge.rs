//! Makes the memory that a transfer between nodes uses outside the maps (the in-memory data of the
//! replicas) count towards the node's memory limit.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Bytes that count towards the node's memory until this is dropped.
#[derive(Debug)]
pub struct TransferCharge {
    /// The sum of all charges of the node, in bytes.
    total: Arc<AtomicU64>,
    /// This charge's part of `total`.
    bytes: u64,
}

impl TransferCharge {
    pub(super) fn new(total: Arc<AtomicU64>) -> Self {
        Self { total, bytes: 0 }
    }

    pub(crate) fn set(&mut self, bytes: u64) {
        self.total.fetch_add(bytes, Ordering::Relaxed);
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
        self.bytes = bytes;
    }
}

impl Drop for TransferCharge {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn charges_add_up_until_they_are_dropped() {
        let total = Arc::new(AtomicU64::new(0));
        let mut first = TransferCharge::new(total.clone());
        let mut second = TransferCharge::new(total.clone());
        first.set(10);
        second.set(5);
        first.set(3);
        assert_eq!(total.load(Ordering::Relaxed), 8);
        drop(second);
        assert_eq!(total.load(Ordering::Relaxed), 3);
    }
}
