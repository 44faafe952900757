//! Creates, reuses and removes segment files.
//!
//! A segment is filled under another name, and renamed when it is complete and durable. So every file with
//! the name of a segment is whole, and an invalid header means damage.
//!
//! A segment that is no longer needed becomes a spare, and later a segment with a higher number. Its blocks
//! are already allocated and written, so it needs neither new room nor new zeros. Its old batches do no harm:
//! they carry a lower segment number, and no number is used twice.

use std::io;
use std::sync::Arc;

use crate::disk::{Disk, DiskFile};
use crate::error::{is_no_room, while_doing};
use crate::frame::{FRAME_BYTES, HEADER_BYTES, Home, header, segment_name};
use crate::options::{WalOptions, ZERO_FILL_CHUNK};

/// The suffix of a segment that is not complete.
pub(crate) const UNFINISHED_SUFFIX: &str = ".tmp";
/// The suffix of a spare: a file that waits to become a segment again.
pub(crate) const SPARE_SUFFIX: &str = ".spare";

/// Whether a new segment is filled with zeros.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Zeros {
    /// A later sync then writes data only, and nothing of the file system's own.
    #[default]
    Written,
    /// Its blocks are only allocated. This halves what goes to the disk while the log is written in bulk.
    Skipped,
}

/// Makes and removes the segments of one log.
#[derive(Debug)]
pub(crate) struct Pool {
    disk: Arc<dyn Disk>,
    salt: u64,
    segment_bytes: u64,
    /// More than one segment is kept as a spare only while there are fewer files than this, not counting the next
    /// segment.
    files_max: usize,
    spares: Vec<String>,
}

/// A segment that is no longer needed.
#[derive(Debug)]
pub(crate) struct Retired {
    /// The number of the segment.
    pub(crate) segment: u64,
    /// The log's handle to the file. Readers may have others.
    pub(crate) file: Arc<dyn DiskFile>,
    /// The number of segments that the log still has.
    pub(crate) in_use: usize,
}

impl Pool {
    /// Creates the pool of a log with this `salt`. `spares` are the files that an earlier process left.
    pub(crate) fn new(disk: Arc<dyn Disk>, salt: u64, spares: Vec<String>, options: &WalOptions) -> Self {
        let WalOptions { segment_bytes, segments_max, .. } = *options;
        Self { disk, salt, segment_bytes, files_max: segments_max, spares }
    }

    /// Returns the next segment, of at least `bytes`. It is complete and durable, and contains no batch head
    /// with its own number.
    pub(crate) fn prepare(
        &mut self,
        segment: u64,
        bytes: u64,
        zeros: Zeros,
    ) -> io::Result<Arc<dyn DiskFile>> {
        let home = Home { salt: self.salt, segment };
        if bytes <= self.segment_bytes {
            while let Some(spare) = self.spares.pop() {
                match renew(&*self.disk, &spare, home, self.segment_bytes) {
                    Ok(file) => return Ok(file),
                    Err(error) => {
                        tracing::warn!(file = spare, %error, "cannot use a log segment again");
                        self.give_up(&spare);
                    }
                }
            }
        }
        let bytes = bytes.max(self.segment_bytes);
        match create(&*self.disk, home, bytes, zeros) {
            Err(error) if is_no_room(&error) && !self.spares.is_empty() => {
                for spare in std::mem::take(&mut self.spares) {
                    self.give_up(&spare);
                }
                create(&*self.disk, home, bytes, zeros)
            }
            made => made,
        }
    }

    fn give_up(&self, name: &str) {
        if let Err(error) = self.disk.remove(name) {
            tracing::warn!(file = name, %error, "cannot remove a spare log segment; the next start does");
        }
    }

    /// Keeps a segment as a spare, or removes it. The change is durable before the next segment may go, so a
    /// crash never leaves a gap.
    ///
    /// A segment that may still be read is removed, not reused: readers that have the file open keep its
    /// bytes.
    pub(crate) fn retire(&mut self, retired: Retired) -> io::Result<()> {
        let Retired { segment, file, in_use } = retired;
        let name = segment_name(segment);
        // The log hands out no more handles to this file, so a count of one cannot grow.
        let unread = Arc::strong_count(&file) == 1;
        let is_wanted = self.spares.is_empty() || in_use + self.spares.len() + 1 < self.files_max;
        if !unread || !is_wanted || file.size()? != self.segment_bytes {
            return remove(&*self.disk, segment);
        }
        let spare = format!("{name}{SPARE_SUFFIX}");
        self.disk.rename(&name, &spare)?;
        self.disk.sync_dir()?;
        self.spares.push(spare);
        Ok(())
    }

    /// Returns a message that says why there is no next segment of `bytes`, and how much room is missing.
    pub(crate) fn shortage(&self, bytes: u64, error: &io::Error) -> String {
        let needed = bytes.max(self.segment_bytes);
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

/// Creates a segment of `bytes` that read as zeros, with all its blocks allocated. If there is too little room, the file is
/// removed again.
pub(crate) fn create(disk: &dyn Disk, home: Home, bytes: u64, zeros: Zeros) -> io::Result<Arc<dyn DiskFile>> {
    let name = segment_name(home.segment);
    let unfinished = format!("{name}{UNFINISHED_SUFFIX}");
    let make = || {
        let file = disk.create(&unfinished)?;
        file.allocate(bytes)?;
        // Some file systems allocate only what is written.
        if zeros == Zeros::Written || file.size()? < bytes {
            write_zeros(&*file, HEADER_BYTES as u64, bytes)?;
        }
        file.write_at(0, &header(home))?;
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

/// Turns a spare of `bytes` into the segment `home`.
fn renew(disk: &dyn Disk, spare: &str, home: Home, bytes: u64) -> io::Result<Arc<dyn DiskFile>> {
    let file = disk.open(spare)?;
    if file.size()? != bytes {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "segments have another size now"));
    }
    file.write_at(0, &header(home))?;
    blank(&*file, HEADER_BYTES as u64)?;
    file.sync_data()?;
    disk.rename(spare, &segment_name(home.segment))?;
    disk.sync_dir()?;
    Ok(file)
}

/// Overwrites the batch head at `offset`, if there is one. This is durable with the file's next sync.
pub(crate) fn blank(file: &dyn DiskFile, offset: u64) -> io::Result<()> {
    let len = file.size()?.saturating_sub(offset).min(FRAME_BYTES as u64);
    file.write_at(offset, &[0; FRAME_BYTES][..len as usize])
}

/// Writes zeros over `from..to`, durably. It syncs after each chunk, so that the log's own sync never has to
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

/// Removes a segment. This is durable before the next segment may go, so a crash never leaves a gap.
pub(crate) fn remove(disk: &dyn Disk, segment: u64) -> io::Result<()> {
    let name = segment_name(segment);
    disk.remove(&name).and_then(|()| disk.sync_dir()).map_err(while_doing(format!("removing {name}")))
}
