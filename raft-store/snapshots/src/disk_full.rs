//! Disk-full detection for the snapshot store.
//!
//! There are three kinds of shortage:
//! - Predicted: the file system reports too little free space. It ends when there is enough.
//! - Observed: a write failed although enough space was reported, because of a quota or another writer. It
//!   ends when a write succeeds or more space is freed. Until then, attempts back off exponentially.
//! - Permanent: lasts until the process restarts.

use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::Mutex;

use crate::Result;
use crate::error::SnapshotError;
use crate::limits::disk_bytes_for;

/// At maximum backoff on a full disk, one write attempt in this many is allowed.
const ATTEMPT_INTERVAL_MAX: u32 = 64;

/// A lack of disk space. A `Predicted` one ends when `needed` bytes are free. In an `Observed` one, `free` is
/// the reported free space when the write failed, and `attempts` counts the calls of `admits` since it began.
#[derive(Debug, Clone)]
enum Shortage {
    Predicted { needed: u64, reason: String },
    Observed { free: Option<u64>, attempts: u32, reason: String },
    Permanent { reason: String },
}

/// Tracks the free space on the store's disk. In all methods, `free` is the free space that the file system
/// currently reports, if any.
#[derive(Debug)]
pub(crate) struct FreeSpace {
    /// The space that snapshots must leave free. An observed shortage ends when the free space has grown by
    /// this much.
    reserved_bytes: u64,
    shortage: Mutex<Option<Shortage>>,
    /// The number of consecutive write attempts whose estimated size exceeded the free space.
    too_large: AtomicU32,
}

impl FreeSpace {
    pub(crate) fn new(reserved_bytes: u64) -> Self {
        Self { reserved_bytes, shortage: Mutex::default(), too_large: AtomicU32::new(0) }
    }

    /// Returns the free space needed to write `bytes`.
    pub(crate) fn with_reserve(&self, bytes: u64) -> u64 {
        disk_bytes_for(bytes).saturating_add(self.reserved_bytes)
    }

    /// Fails unless `bytes` fit with some headroom. For optional writes: a shortage is not recorded.
    pub(crate) fn fits(&self, free: Option<u64>, bytes: u64) -> Result<()> {
        if let Some(Shortage::Permanent { reason }) = &*self.shortage.lock() {
            return Err(SnapshotError::Full(reason.clone()));
        }
        let needed = self.with_reserve(bytes);
        match free {
            Some(free) if free < needed => {
                Err(SnapshotError::Full(format!("{free} bytes are free, but {needed} are needed")))
            }
            _ => Ok(()),
        }
    }

    /// Checks like [`Self::fits`], for data that is about to be written. A shortage is recorded, so that all
    /// users of the disk see it.
    pub(crate) fn ensure(&self, free: Option<u64>, bytes: u64) -> Result<()> {
        self.fits(free, bytes).inspect_err(|error| {
            let needed = self.with_reserve(bytes);
            let mut shortage = self.shortage.lock();
            if matches!(*shortage, None | Some(Shortage::Predicted { .. })) {
                *shortage = Some(Shortage::Predicted { needed, reason: error.to_string() });
            }
        })
    }

    pub(crate) fn record_disk_full(&self, free: Option<u64>, reason: &str) {
        let mut shortage = self.shortage.lock();
        let attempts = match *shortage {
            Some(Shortage::Permanent { .. }) => return,
            Some(Shortage::Observed { attempts, .. }) => attempts,
            _ => 0,
        };
        *shortage = Some(Shortage::Observed { free, attempts, reason: reason.to_owned() });
    }

    pub(crate) fn disable_writes(&self, reason: &str) {
        *self.shortage.lock() = Some(Shortage::Permanent { reason: reason.to_owned() });
    }

    pub(crate) fn record_write(&self) {
        self.shortage.lock().take_if(|shortage| !matches!(shortage, Shortage::Permanent { .. }));
    }

    /// Returns the reason for the current shortage, if there is one. A shortage that has ended is cleared
    /// first.
    pub(crate) fn full(&self, free: Option<u64>) -> Option<String> {
        let mut shortage = self.shortage.lock();
        let over = match &*shortage {
            None | Some(Shortage::Permanent { .. }) => false,
            Some(Shortage::Predicted { needed, .. }) => free.is_none_or(|free| free >= *needed),
            Some(Shortage::Observed { free: then, .. }) => {
                free.zip(*then).is_some_and(|(now, then)| now >= then.saturating_add(self.reserved_bytes))
            }
        };
        if over {
            *shortage = None;
        }
        shortage.as_ref().map(|shortage| match shortage {
            Shortage::Predicted { reason, .. }
            | Shortage::Observed { reason, .. }
            | Shortage::Permanent { reason } => reason.clone(),
        })
    }

    /// Returns whether to attempt a write of about `bytes` now. If it seems too large, the disk is not marked
    /// full, because the estimate may be wrong, and one in `ATTEMPT_INTERVAL_MAX` such attempts is allowed.
    pub(crate) fn admits(&self, free: Option<u64>, bytes: u64) -> bool {
        if self.ensure(free, 0).is_err() {
            return false;
        }
        let is_full = self.full(free).is_some();
        match &mut *self.shortage.lock() {
            Some(Shortage::Observed { attempts, .. }) if is_full => {
                *attempts = attempts.saturating_add(1);
                return attempts.is_power_of_two() || attempts.is_multiple_of(ATTEMPT_INTERVAL_MAX);
            }
            _ => {}
        }
        if self.fits(free, bytes).is_ok() {
            self.too_large.store(0, Ordering::Relaxed);
            return true;
        }
        let before = self.too_large.fetch_add(1, Ordering::Relaxed);
        before.wrapping_add(1).is_multiple_of(ATTEMPT_INTERVAL_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADROOM: u64 = 16 << 20;

    /// A write is assumed to need one and a half times its size on disk, so 10 bytes need 15.
    #[test]
    fn predicted_shortage_ends_when_space_is_free() {
        let free_space = FreeSpace::new(HEADROOM);
        assert!(free_space.ensure(Some(HEADROOM + 14), 10).is_err());
        assert!(free_space.full(Some(HEADROOM + 14)).is_some());
        assert_eq!(free_space.full(Some(HEADROOM + 15)), None);
        assert!(free_space.ensure(Some(HEADROOM + 15), 10).is_ok());
    }

    /// A write of 10 bytes is assumed to need 15. That estimate may be wrong, so every 64th attempt is
    /// admitted.
    #[test]
    fn oversized_write_is_postponed_without_marking_the_disk_full() {
        let free_space = FreeSpace::new(HEADROOM);
        let free = Some(HEADROOM + 14);
        let admitted: Vec<u32> = (1..=200).filter(|_| free_space.admits(free, 10)).collect();
        assert_eq!(admitted, [64, 128, 192]);
        assert!(free_space.fits(free, 10).is_err());
        assert_eq!(free_space.full(free), None);
        assert!(free_space.admits(Some(HEADROOM + 15), 10));
        assert!(!free_space.admits(Some(HEADROOM - 1), 0));
        assert!(free_space.full(Some(HEADROOM - 1)).is_some(), "free space is below the headroom");
    }

    #[test]
    fn observed_shortage_backs_off_exponentially() {
        let free_space = FreeSpace::new(HEADROOM);
        let free = Some(1 << 40);
        free_space.record_disk_full(free, "quota");
        let admitted: Vec<u32> = (1..=200).filter(|_| free_space.admits(free, 1)).collect();
        assert_eq!(admitted, [1, 2, 4, 8, 16, 32, 64, 128, 192]);
        free_space.record_disk_full(free, "quota");
        assert!(!free_space.admits(free, 1), "another failure does not reset the backoff");
        assert_eq!(free_space.full(free).as_deref(), Some("quota"));

        // The shortage ends once the free space has grown by the headroom.
        assert_eq!(free_space.full(Some((1 << 40) + HEADROOM)), None);
        free_space.record_disk_full(free, "quota");
        free_space.record_write();
        assert!(free_space.admits(free, 1));
    }

    #[test]
    fn permanent_shortage_never_ends() {
        let free_space = FreeSpace::new(HEADROOM);
        free_space.disable_writes("given up too often");
        free_space.record_write();
        free_space.record_disk_full(None, "quota");
        assert_eq!(free_space.full(Some(u64::MAX)).as_deref(), Some("given up too often"));
        assert!(!free_space.admits(Some(u64::MAX), 0) && free_space.ensure(None, 0).is_err());
    }

    #[test]
    fn no_shortage_is_predicted_when_free_space_is_unknown() {
        let free_space = FreeSpace::new(HEADROOM);
        assert!(free_space.admits(None, u64::MAX));
        free_space.record_disk_full(None, "full");
        assert!(free_space.full(None).is_some());
        free_space.record_write();
        assert_eq!(free_space.full(None), None);
    }
}
