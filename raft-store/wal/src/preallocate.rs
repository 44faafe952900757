//! Supplies the writer with its next segment, which `background` makes ahead of time.
//!
//! A full disk is not a failure here. The segment that cannot be made is a separate file, which holds nothing
//! acknowledged. The log reports that it is full, and tries again until there is room.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Condvar, Mutex};

use crate::disk::DiskFile;
use crate::error::{LogFailure, is_no_room, while_doing};
use crate::frame::segment_name;
use crate::segment::{Pool, Retired, Zeros};

/// The source of the writer's segments.
pub(crate) trait SegmentSource: Debug + Send {
    /// Returns the segment `segment`, of at least `bytes`, or `None` while it is not ready. Its number is one
    /// higher than that of the last segment. Fails if the segment cannot be made for any reason except lack
    /// of room. `zeros` is for the segments that are made from now on.
    fn take(&mut self, segment: u64, bytes: u64, zeros: Zeros) -> io::Result<Option<Arc<dyn DiskFile>>>;
    /// Accepts a segment that is no longer needed. Segments come in order.
    fn retire(&mut self, retired: Retired);
    /// Tries again to make the next segment, if no thread does so by itself.
    #[cfg(any(test, feature = "simulation"))]
    fn retry(&mut self) {}
    /// Returns whether the next segment cannot be made because the disk has no room.
    fn is_full(&self) -> bool;
}

/// The state that the log shares with the thread that makes segments.
#[derive(Debug, Default)]
pub(crate) struct Supply {
    pub(crate) state: Mutex<SupplyState>,
    pub(crate) work: Condvar,
    pub(crate) full: AtomicBool,
}

/// The segments that are wanted, ready, and to be removed.
#[derive(Debug, Default)]
pub(crate) struct SupplyState {
    /// The segment to make next, and its size in bytes.
    pub(crate) wanted: Option<(u64, u64)>,
    pub(crate) zeros: Zeros,
    pub(crate) made: Option<Arc<dyn DiskFile>>,
    /// The segments to remove: at most as many as the log had.
    pub(crate) retired: VecDeque<Retired>,
    /// Why the disk has no room for the wanted segment.
    shortage: Option<String>,
    /// Why the wanted segment could not be made, if not for lack of room.
    failure: Option<LogFailure>,
    prepared: u64,
    pub(crate) closing: bool,
    /// Whether the thread that makes segments has ended.
    pub(crate) ended: bool,
}

impl Supply {
    /// Creates the state. `ready` is the segment that was already prepared when the log was opened, if there
    /// was one.
    pub(crate) fn new(ready: Option<Arc<dyn DiskFile>>) -> Self {
        Self { state: Mutex::new(SupplyState { made: ready, ..SupplyState::default() }), ..Self::default() }
    }

    /// Returns why the log cannot make another segment. This costs next to nothing while it can.
    pub(crate) fn full(&self) -> Option<String> {
        if !self.full.load(Ordering::Acquire) {
            return None;
        }
        self.state.lock().shortage.clone()
    }

    /// Returns the number of segments made since the log was opened.
    pub(crate) fn prepared(&self) -> u64 {
        self.state.lock().prepared
    }

    /// Requests a segment.
    pub(crate) fn want(&self, segment: u64, bytes: u64) {
        self.want_in(&mut self.state.lock(), segment, bytes);
    }

    fn want_in(&self, state: &mut SupplyState, segment: u64, bytes: u64) {
        if state.wanted != Some((segment, bytes)) {
            state.wanted = Some((segment, bytes));
            self.work.notify_one();
        }
    }

    /// Records the result of an attempt to make a segment.
    pub(crate) fn note(&self, pool: &Pool, wanted: (u64, u64), made: io::Result<Arc<dyn DiskFile>>) {
        let (segment, bytes) = wanted;
        let mut state = self.state.lock();
        let (was_full, had_failed) = (state.shortage.is_some(), state.failure.is_some());
        (state.shortage, state.failure) = (None, None);
        match made {
            Ok(file) => {
                state.made = Some(file);
                state.prepared += 1;
                state.wanted = state.wanted.filter(|now| *now != wanted);
                if was_full {
                    tracing::info!("the log has room again");
                }
            }
            Err(error) if is_no_room(&error) => {
                let why = pool.shortage(bytes, &error);
                if !was_full {
                    tracing::error!(%why, "the disk is full: the log takes what still fits");
                }
                state.shortage = Some(why);
            }
            Err(error) => {
                let error = while_doing(format!("preparing {}", segment_name(segment)))(error);
                if !had_failed {
                    tracing::warn!(%error, "cannot prepare a log segment; trying again");
                }
                state.failure = Some(LogFailure::new(&error));
            }
        }
        self.full.store(state.shortage.is_some(), Ordering::Release);
    }
}

impl Supply {
    /// Implements [`SegmentSource::take`]. It checks for a segment and requests one under the same lock.
    /// Otherwise a segment that is made in between would be requested again.
    pub(crate) fn take(
        &self,
        segment: u64,
        bytes: u64,
        zeros: Zeros,
        segment_bytes: u64,
    ) -> io::Result<Option<Arc<dyn DiskFile>>> {
        let mut state = self.state.lock();
        state.zeros = zeros;
        // The ready segment must not be used while a larger one is made in its place, because it will be
        // replaced.
        let replaced = state.wanted.is_some_and(|(wanted, _)| wanted == segment);
        let size = state.made.as_ref().map(|file| file.size()).transpose()?;
        if !replaced && size.is_some_and(|size| size >= bytes) {
            self.want_in(&mut state, segment + 1, segment_bytes);
            return Ok(state.made.take());
        }
        if let Some(failure) = &state.failure {
            return Err(failure.to_io());
        }
        if state.ended {
            return Err(io::Error::other("the thread that prepares log segments has ended"));
        }
        self.want_in(&mut state, segment, bytes.max(segment_bytes));
        Ok(None)
    }

    /// Implements [`SegmentSource::retire`].
    pub(crate) fn retire(&self, retired: Retired) {
        self.state.lock().retired.push_back(retired);
        self.work.notify_one();
    }
}
