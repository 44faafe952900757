//! WAL segment preallocation: the state through which the background thread supplies the writer with its
//! next segment. The writer requests and takes segments through `SegmentSource`, and the thread reports
//! each attempt to `Preallocator::record_attempt`.
//!
//! A full disk is not a failure here, because the segment that cannot be created is a separate file without
//! acknowledged data. The log reports that it is full and retries until space is free.
//!
//! The log also stops growing before it would use the space that is *kept free* for a snapshot. It is then
//! *at its limit*. To *overdraw* is to use that space anyway, for an operation that must not wait, such as
//! a vote.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Condvar, Mutex};

use crate::disk::DiskFile;
use crate::error::{LogFailure, io_context, is_disk_full};
use crate::frame::segment_name;
use crate::options::{SpaceLimits, next_segment_bytes};
use crate::segment::{Retired, SegmentPool, ZeroFill};

/// The source of the writer's segments.
pub(crate) trait SegmentSource: Debug + Send {
    /// Returns segment number `segment`, of at least `bytes`, or `None` if it is not ready yet. The number
    /// must directly follow the previous segment's. Fails if the segment cannot be created for any reason
    /// other than a full disk. `zeros` applies to segments created from now on.
    fn take(&mut self, segment: u64, bytes: u64, zeros: ZeroFill) -> io::Result<Option<Arc<dyn DiskFile>>>;
    /// Takes an obsolete segment for removal or recycling. Segments are retired oldest first.
    fn retire(&mut self, retired: Retired);
    /// Discards the unused files, and prepares `segment`, which is the next one, as small as a first segment.
    fn restart(&mut self, _segment: u64) {}
    /// Retries preallocating the next segment, for sources without a thread.
    #[cfg(any(test, feature = "simulation"))]
    fn retry(&mut self) {}
    /// Returns whether the next segment cannot be created, because the disk is full or the log is at its
    /// limit.
    fn is_full(&self) -> bool;
    /// Lets the next segment use the space that is kept free.
    fn overdraw(&mut self) {}
}

/// The state that the log shares with the segment preallocation thread.
#[derive(Debug, Default)]
pub(crate) struct Preallocator {
    pub(crate) state: Mutex<PreallocatorState>,
    /// Wakes the preallocation thread.
    pub(crate) work: Condvar,
    /// Whether `disk_full_reason` is set, so that callers can check without the lock.
    full: AtomicBool,
    /// Whether the next segment would use the space that is kept free.
    at_limit: AtomicBool,
}

/// The segments that are requested, ready, and to be removed.
#[derive(Debug, Default)]
pub(crate) struct PreallocatorState {
    /// The number and size in bytes of the segment to preallocate next.
    pub(crate) requested: Option<(u64, u64)>,
    /// The request that replaces `requested` once the unused files, including `ready`, are discarded.
    pub(crate) restart: Option<(u64, u64)>,
    /// The size of the previous segment in bytes. Segments double in size until they reach the configured
    /// one.
    pub(crate) previous_bytes: u64,
    pub(crate) zeros: ZeroFill,
    pub(crate) ready: Option<Arc<dyn DiskFile>>,
    /// The obsolete segments that wait to be removed or recycled. There are at most as many as the log had.
    pub(crate) retired: VecDeque<Retired>,
    pub(crate) limits: SpaceLimits,
    /// Whether the thread must check its spare files against `limits`, and retry a failed preallocation.
    pub(crate) has_new_limits: bool,
    /// Whether the next segment may use the space that is kept free.
    pub(crate) may_overdraw: bool,
    /// Why the requested segment does not fit on the disk.
    disk_full_reason: Option<String>,
    /// Why the requested segment could not be created, if not because of a full disk.
    failure: Option<LogFailure>,
    /// The number of segments prepared so far, for the statistics.
    prepared: u64,
    /// Whether the thread must stop.
    pub(crate) closing: bool,
    /// Whether the thread has exited.
    pub(crate) ended: bool,
}

impl Preallocator {
    /// Creates the preallocator. `ready` is the segment that was already preallocated when the log was
    /// opened, if any. It follows one of `previous_bytes`.
    pub(crate) fn new(ready: Option<Arc<dyn DiskFile>>, previous_bytes: u64) -> Self {
        Self {
            state: Mutex::new(PreallocatorState { ready, previous_bytes, ..PreallocatorState::default() }),
            ..Self::default()
        }
    }

    /// Returns why the log cannot create another segment, if the disk is full. Otherwise costs one atomic
    /// load.
    pub(crate) fn full(&self) -> Option<String> {
        if !self.full.load(Ordering::Acquire) {
            return None;
        }
        self.state.lock().disk_full_reason.clone()
    }

    pub(crate) fn is_at_limit(&self) -> bool {
        self.at_limit.load(Ordering::Acquire)
    }

    pub(crate) fn lacks_space(&self) -> bool {
        self.full.load(Ordering::Acquire) || self.is_at_limit()
    }

    pub(crate) fn limit_space(&self, limits: SpaceLimits) {
        let mut state = self.state.lock();
        let before = std::mem::replace(&mut state.limits, limits);
        if limits.is_short || limits.spare_bytes != before.spare_bytes || self.is_at_limit() {
            state.has_new_limits = true;
            self.work.notify_one();
        }
    }

    pub(crate) fn overdraw(&self) {
        let mut state = self.state.lock();
        if self.is_at_limit() && !state.may_overdraw {
            state.may_overdraw = true;
            state.has_new_limits = true;
            self.work.notify_one();
        }
    }

    pub(crate) fn restart(&self, segment: u64, segment_bytes: u64) {
        let mut state = self.state.lock();
        state.previous_bytes = 0;
        state.restart = Some((segment, next_segment_bytes(0, segment_bytes)));
        self.work.notify_one();
    }

    pub(crate) fn prepared(&self) -> u64 {
        self.state.lock().prepared
    }

    pub(crate) fn request(&self, segment: u64, bytes: u64) {
        self.request_locked(&mut self.state.lock(), segment, bytes);
    }

    fn request_locked(&self, state: &mut PreallocatorState, segment: u64, bytes: u64) {
        if state.requested != Some((segment, bytes)) {
            state.requested = Some((segment, bytes));
            self.work.notify_one();
        }
    }

    /// Records the result of [`SegmentPool::prepare`]. `Ok(None)` means that the log is at its limit.
    pub(crate) fn record_attempt(
        &self,
        pool: &SegmentPool,
        requested: (u64, u64),
        result: io::Result<Option<Arc<dyn DiskFile>>>,
    ) {
        let (segment, bytes) = requested;
        let mut state = self.state.lock();
        let was_full = state.disk_full_reason.is_some();
        let had_failed = state.failure.is_some();
        state.disk_full_reason = None;
        state.failure = None;
        self.at_limit.store(matches!(result, Ok(None)), Ordering::Release);

        match result {
            Ok(None) => {}
            Ok(Some(file)) => {
                state.ready = Some(file);
                state.may_overdraw = false;
                // Increase the disk space that is kept free. The new segment may fill with data before the
                // limits are set again, and a snapshot of that data needs one and a half times its size.
                if state.limits.kept_free_bytes > 0 {
                    state.limits.kept_free_bytes += bytes + bytes / 2;
                }
                state.prepared += 1;
                state.requested = state.requested.filter(|now| *now != requested);
                if was_full {
                    tracing::info!("the log has free disk space again");
                }
            }
            Err(error) if is_disk_full(&error) => {
                let reason = pool.disk_full_message(bytes, &error);
                if !was_full {
                    tracing::error!(%reason, "the disk is full; the log accepts writes until its preallocated space runs out");
                }
                state.disk_full_reason = Some(reason);
            }
            Err(error) => {
                let error = io_context(format!("preparing {}", segment_name(segment)))(error);
                if !had_failed {
                    tracing::warn!(%error, "cannot prepare a log segment; trying again");
                }
                state.failure = Some(LogFailure::new(&error));
            }
        }

        self.full.store(state.disk_full_reason.is_some(), Ordering::Release);
    }
}

impl Preallocator {
    /// Takes the ready segment or requests it, under one lock so that it is never requested twice.
    pub(crate) fn take(
        &self,
        segment: u64,
        bytes: u64,
        zeros: ZeroFill,
        segment_bytes: u64,
    ) -> io::Result<Option<Arc<dyn DiskFile>>> {
        let mut state = self.state.lock();
        state.zeros = zeros;
        // The ready segment must not be used while another one is being created to replace it.
        let replaced = state.restart.or(state.requested).is_some_and(|(requested, _)| requested == segment);
        let size = state.ready.as_ref().map(|file| file.size()).transpose()?;
        if let Some(size) = size.filter(|&size| !replaced && size >= bytes) {
            state.previous_bytes = size;
            self.request_locked(&mut state, segment + 1, next_segment_bytes(size, segment_bytes));
            return Ok(state.ready.take());
        }
        if let Some(failure) = &state.failure {
            return Err(failure.to_io());
        }
        if state.ended {
            return Err(io::Error::other("the thread that preallocates log segments has exited"));
        }
        let bytes = bytes.max(next_segment_bytes(state.previous_bytes, segment_bytes));
        self.request_locked(&mut state, segment, bytes);
        Ok(None)
    }

    pub(crate) fn retire(&self, retired: Retired) {
        self.state.lock().retired.push_back(retired);
        self.work.notify_one();
    }
}
