//! Tests that a writer stalled on disk space is woken correctly.

use std::sync::Arc;
use std::{fmt, io};

use parking_lot::Mutex;

use super::harness::{OPTIONS, TestWal, entry};
use crate::disk::DiskFile;
use crate::operation::LogChange;
use crate::preallocate::{Preallocator, SegmentSource};
use crate::segment::{Retired, SegmentPool, ZeroFill};
use crate::segment_thread::{InlineSource, SegmentThread};
use crate::state::WalState;
use crate::testing::FaultyDisk;

/// A segment source that finishes each segment just after reporting that it is not ready, and wakes the
/// writer before it waits.
struct LateSource {
    inline: InlineSource,
    ready: Option<Arc<dyn DiskFile>>,
    memory: Arc<Mutex<WalState>>,
}

impl fmt::Debug for LateSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Late").field(&self.inline).finish()
    }
}

impl SegmentSource for LateSource {
    fn take(&mut self, segment: u64, bytes: u64, zeros: ZeroFill) -> io::Result<Option<Arc<dyn DiskFile>>> {
        if self.ready.is_some() {
            return Ok(self.ready.take());
        }
        self.ready = self.inline.take(segment, bytes, zeros)?;
        self.memory.lock().retry = true;
        Ok(None)
    }

    fn retire(&mut self, retired: Retired) {
        self.inline.retire(retired);
    }

    fn is_full(&self) -> bool {
        self.inline.is_full()
    }
}

#[test]
fn wakeup_before_wait_is_not_lost() {
    let late =
        |inline, memory| -> Box<dyn SegmentSource> { Box::new(LateSource { inline, ready: None, memory }) };
    let mut rig = TestWal::open_with_source(&FaultyDisk::default(), OPTIONS, late).unwrap();
    for index in 0..50 {
        rig.append(1, vec![entry(index, 100)]);
        if !rig.flush() {
            assert!(rig.memory.lock().has_work(), "lost wake-up");
            assert!(rig.flush());
        }
    }
    assert!(rig.segments() > 3, "the log never switched segments");
}

/// The disk is only slow here, so the queue's capacity must keep limiting the appends that wait.
#[test]
fn append_that_waits_for_a_late_segment_keeps_its_queue_capacity() {
    let late =
        |inline, memory| -> Box<dyn SegmentSource> { Box::new(LateSource { inline, ready: None, memory }) };
    let mut rig = TestWal::open_with_source(&FaultyDisk::default(), OPTIONS, late).unwrap();

    // The entry does not fit into the first segment.
    let entries = vec![entry(0, OPTIONS.segment_bytes as usize)];
    let append = LogChange::Append { group: 1, entries, deferred: false };
    let cost = append.cost();
    rig.change(append).unwrap();
    assert_eq!([rig.flush_and_count_released(), rig.flush_and_count_released()], [0, cost]);
}

#[test]
fn stalled_writer_waits_for_wakeup_or_new_operation() {
    let disk = FaultyDisk::default();
    disk.set_capacity(Some(2 * OPTIONS.segment_bytes as usize));
    let mut rig = TestWal::open(&disk).unwrap();

    // The entry is larger than the whole disk, so it stalls. Setting `retry` is the wake-up.
    rig.append(1, vec![entry(0, 10_000)]);
    assert!(!rig.flush());
    let is_blocked = |rig: &TestWal| !rig.memory.lock().has_work();
    assert!(is_blocked(&rig));
    rig.memory.lock().retry = true;
    assert!(!is_blocked(&rig));
    assert!(!rig.flush() && is_blocked(&rig), "one wake-up causes one retry");
    rig.append(1, vec![entry(1, 10)]);
    assert!(!is_blocked(&rig));
}

/// With the real thread, a segment that becomes ready just after the writer's check must not be requested
/// again.
#[test]
fn segment_is_preallocated_once_despite_repeated_requests() {
    let supply = Arc::<Preallocator>::default();
    let pool = SegmentPool::new(Arc::new(FaultyDisk::default()), OPTIONS.salt, Vec::new(), &OPTIONS);
    let bytes = OPTIONS.segment_bytes;
    let wake = Box::new(|| ());
    let mut source = SegmentThread::start(supply.clone(), pool, 1, bytes, wake).unwrap();
    for segment in 1..=1000 {
        while source.take(segment, bytes, ZeroFill::Written).unwrap().is_none() {
            std::hint::spin_loop();
        }
        assert!(supply.prepared() <= segment + 1, "segment {segment} was made twice");
    }
}
