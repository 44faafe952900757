//! Creation, recycling and removal of WAL segment files.
//!
//! A segment is prepared under a temporary name and renamed once it is complete and durable. Every file with
//! a segment name is therefore complete, and an invalid header means corruption.
//!
//! An obsolete segment becomes a spare and is later recycled under a higher number. Its blocks are already
//! allocated and written, so it needs neither free space nor zero-filling. Its old batches are harmless: they
//! carry a lower segment number, and numbers are never reused.

use std::io;
use std::sync::Arc;

use crate::disk::{Disk, DiskFile};
use crate::error::{io_context, is_disk_full};
use crate::frame::{BATCH_HEADER_BYTES, HEADER_BYTES, SegmentId, header, segment_name};
use crate::options::{SpaceLimits, WalOptions, ZERO_FILL_CHUNK};

/// The suffix of a segment that is still being prepared.
pub(crate) const UNFINISHED_SUFFIX: &str = ".tmp";
/// The suffix of a spare: an obsolete segment that is kept for recycling.
pub(crate) const SPARE_SUFFIX: &str = ".spare";

/// Whether a new segment is filled with zeros.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum ZeroFill {
    /// Zeros are written, so later syncs write only data and no file system metadata.
    #[default]
    Written,
    /// Blocks are only allocated. This halves the disk traffic during bulk writes.
    Skipped,
}

/// Creates, recycles and removes the segments of one log.
#[derive(Debug)]
pub(crate) struct SegmentPool {
    disk: Arc<dyn Disk>,
    /// The log's random number, which is written into the header of each segment.
    salt: u64,
    /// The full size of a segment. Only files of exactly this size are recycled.
    segment_bytes: u64,
    /// The file count, excluding the next segment, below which more than one obsolete segment is kept for
    /// recycling. One is always allowed.
    files_max: usize,
    /// The limits on disk space. Spares up to `limits.spare_bytes` are kept even above `files_max`, and
    /// `limits.kept_free_bytes` of the disk are left free for a snapshot.
    pub(crate) limits: SpaceLimits,
    spares: Vec<String>,
    /// The segments below this number are never recycled, because the log has shrunk since they were written.
    recycled_from: u64,
}

/// A segment that is no longer needed.
#[derive(Debug)]
pub(crate) struct Retired {
    pub(crate) segment: u64,
    /// The log's handle to the file. Readers may have others.
    pub(crate) file: Arc<dyn DiskFile>,
    /// The number of segments that the log still has.
    pub(crate) in_use: usize,
}

impl SegmentPool {
    /// Creates the pool of a log with this `salt`. `spares` are the files that an earlier process left.
    pub(crate) fn new(disk: Arc<dyn Disk>, salt: u64, spares: Vec<String>, options: &WalOptions) -> Self {
        let WalOptions { segment_bytes, segments_max, .. } = *options;
        Self {
            disk,
            salt,
            segment_bytes,
            files_max: segments_max,
            limits: SpaceLimits::default(),
            spares,
            recycled_from: 0,
        }
    }

    /// Returns the next segment, of at least `bytes`. It is complete and durable, and contains no batch
    /// header with its own number. Returns `None` if it would use the space that is kept free.
    pub(crate) fn prepare(
        &mut self,
        segment: u64,
        bytes: u64,
        zeros: ZeroFill,
    ) -> io::Result<Option<Arc<dyn DiskFile>>> {
        let segment_id = SegmentId { salt: self.salt, segment };
        self.remove_spares_for(0);
        if bytes <= self.segment_bytes {
            while let Some(spare) = self.spares.pop() {
                match recycle(&*self.disk, &spare, segment_id, self.segment_bytes) {
                    Ok(file) => return Ok(Some(file)),
                    Err(error) => {
                        tracing::warn!(file = spare, %error, "cannot recycle a log segment");
                        self.remove_spare(&spare);
                    }
                }
            }
        }
        if !self.remove_spares_for(bytes) {
            return Ok(None);
        }
        let created = match create(&*self.disk, segment_id, bytes, zeros) {
            Err(error) if is_disk_full(&error) && !self.spares.is_empty() => {
                self.remove_all_spares();
                create(&*self.disk, segment_id, bytes, zeros)
            }
            result => result,
        };
        created.map(Some)
    }

    /// Returns whether the log may grow by `bytes` and still leave `limits.kept_free_bytes` free. Returns
    /// `true` if the free space is unknown; a full disk then shows as a failed write.
    fn may_grow(&self, bytes: u64) -> bool {
        let kept = self.limits.kept_free_bytes;
        kept == 0 || self.disk.free_bytes().ok().is_none_or(|free| free >= kept + bytes)
    }

    /// Removes spares until the log may grow by `bytes`. Returns whether it may.
    fn remove_spares_for(&mut self, bytes: u64) -> bool {
        while !self.may_grow(bytes) {
            let Some(spare) = self.spares.pop() else { return false };
            self.remove_spare(&spare);
        }
        true
    }

    fn spares_wanted(&self) -> usize {
        (self.limits.spare_bytes / self.segment_bytes) as usize
    }

    pub(crate) fn remove_surplus_spares(&mut self) {
        for spare in self.spares.split_off(self.spares.len().min(self.spares_wanted().max(self.files_max))) {
            self.remove_spare(&spare);
        }
        self.remove_spares_for(0);
    }

    /// Frees the unused files when the log shrinks. Removes the spares, and also the segment `next` if it
    /// `is_prepared`, because it may be a recycled, full-size file. The segments before `next` will be
    /// removed instead of recycled when they are retired.
    pub(crate) fn discard_unused(&mut self, next: u64, is_prepared: bool) {
        self.recycled_from = next;
        self.remove_all_spares();
        if is_prepared && let Err(error) = remove(&*self.disk, next) {
            tracing::warn!(%error, "cannot remove an unused log segment; its successor will replace it");
        }
    }

    fn remove_all_spares(&mut self) {
        for spare in std::mem::take(&mut self.spares) {
            self.remove_spare(&spare);
        }
    }

    fn remove_spare(&self, name: &str) {
        if let Err(error) = self.disk.remove(name) {
            tracing::warn!(file = name, %error, "cannot remove a spare log segment; will retry at the next startup");
        }
    }

    /// Keeps a segment as a spare, or removes it. The change is durable before the next segment is retired,
    /// so a crash never leaves a gap.
    ///
    /// A segment that is still being read is removed rather than recycled, so that its readers keep seeing
    /// its contents.
    pub(crate) fn retire(&mut self, retired: Retired) -> io::Result<()> {
        let Retired { segment, file, in_use } = retired;
        let name = segment_name(segment);
        // The log hands out no more handles to this file, so a count of one cannot grow.
        let unread = Arc::strong_count(&file) == 1;
        let needs_spare = self.spares.len() < self.spares_wanted().max(1)
            || in_use + self.spares.len() + 1 < self.files_max;
        let is_recyclable = unread && segment >= self.recycled_from;
        if !is_recyclable || !needs_spare || !self.may_grow(0) || file.size()? != self.segment_bytes {
            return remove(&*self.disk, segment);
        }
        let spare = format!("{name}{SPARE_SUFFIX}");
        self.disk.rename(&name, &spare)?;
        self.disk.sync_dir()?;
        self.spares.push(spare);
        Ok(())
    }

    pub(crate) fn disk_full_message(&self, needed: u64, error: &io::Error) -> String {
        match self.disk.free_bytes() {
            Ok(free) => {
                let missing = needed.saturating_sub(free);
                format!(
                    "the next log segment needs {needed} bytes, {free} are free, {missing} are missing ({error})"
                )
            }
            Err(_) => format!("the next log segment needs {needed} bytes ({error})"),
        }
    }
}

/// Creates a fully allocated segment of `bytes` that reads as zeros. On failure, such as a full disk, the
/// file is removed.
pub(crate) fn create(
    disk: &dyn Disk,
    segment_id: SegmentId,
    bytes: u64,
    zeros: ZeroFill,
) -> io::Result<Arc<dyn DiskFile>> {
    let name = segment_name(segment_id.segment);
    let unfinished = format!("{name}{UNFINISHED_SUFFIX}");
    let make = || {
        let file = disk.create(&unfinished)?;
        file.allocate(bytes)?;
        // Some file systems allocate only what is written.
        if zeros == ZeroFill::Written || file.size()? < bytes {
            write_zeros(&*file, HEADER_BYTES as u64, bytes)?;
        }
        file.write_at(0, &header(segment_id))?;
        file.sync_data()?;
        disk.rename(&unfinished, &name)?;
        disk.sync_dir()?;
        Ok(file)
    };
    make().inspect_err(|_| {
        // If the file cannot be removed, the next attempt empties it, or the next start removes it.
        let _ = disk.remove(&unfinished);
    })
}

/// Reuses a spare (obsolete) segment file of size `bytes` as the segment `segment_id`.
fn recycle(disk: &dyn Disk, spare: &str, segment_id: SegmentId, bytes: u64) -> io::Result<Arc<dyn DiskFile>> {
    let file = disk.open(spare)?;
    if file.size()? != bytes {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            "cannot reuse a log segment file: the \
            configured segment size has changed",
        ));
    }
    file.write_at(0, &header(segment_id))?;
    erase_batch_header(&*file, HEADER_BYTES as u64)?;
    file.sync_data()?;
    disk.rename(spare, &segment_name(segment_id.segment))?;
    disk.sync_dir()?;
    Ok(file)
}

/// Overwrites the batch header at `offset` with zeros. This is durable after the file's next sync.
pub(crate) fn erase_batch_header(file: &dyn DiskFile, offset: u64) -> io::Result<()> {
    let len = file.size()?.saturating_sub(offset).min(BATCH_HEADER_BYTES as u64);
    file.write_at(offset, &[0; BATCH_HEADER_BYTES][..len as usize])
}

/// Zero-fills a range. Each chunk is synced separately, so that a sync of the active segment never has to
/// wait for a whole segment of zeros.
fn write_zeros(file: &dyn DiskFile, from: u64, to: u64) -> io::Result<()> {
    let zeros = vec![0; ZERO_FILL_CHUNK.min(to.saturating_sub(from) as usize)];
    let mut at = from;
    while at < to {
        let len = (to - at).min(zeros.len() as u64);
        file.write_at(at, &zeros[..len as usize])?;
        file.sync_data()?;
        at += len;
    }
    Ok(())
}

/// Removes a segment durably before the next is removed, so a crash never leaves a gap.
pub(crate) fn remove(disk: &dyn Disk, segment: u64) -> io::Result<()> {
    let name = segment_name(segment);
    disk.remove(&name).and_then(|()| disk.sync_dir()).map_err(io_context(format!("removing {name}")))
}
