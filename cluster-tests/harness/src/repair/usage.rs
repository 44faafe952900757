//! Measures the disk space and the disk writes of servers from outside.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Context;

use super::POLL;

/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

/// Samples the size of some directories until it is dropped.
pub(super) struct DiskMonitor(Arc<AtomicU64>);

impl DiskMonitor {
    pub(super) fn start(dirs: Vec<PathBuf>) -> Self {
        let peak = Arc::new(AtomicU64::new(0));
        let sampled = Arc::downgrade(&peak);
        std::thread::spawn(move || {
            while let Some(peak) = sampled.upgrade() {
                peak.fetch_max(dirs.iter().map(|dir| disk_space(dir)).max().unwrap_or(0), Ordering::Relaxed);
                std::thread::sleep(POLL);
            }
        });
        Self(peak)
    }

    /// Returns the most bytes that any one directory has taken.
    pub(super) fn peak(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Returns the bytes that a directory tree occupies. Files that disappear meanwhile count as empty.
fn disk_space(path: &Path) -> u64 {
    let own = path.metadata().map_or(0, |file| file.blocks() * BLOCK_BYTES);
    own + path.read_dir().into_iter().flatten().flatten().map(|entry| disk_space(&entry.path())).sum::<u64>()
}

/// Returns the bytes that this machine has sent to its disks. The counter of a single process would be far
/// too high: it counts a whole folio of the page cache for each small write into it.
pub(super) fn disk_writes() -> anyhow::Result<u64> {
    let counters = std::fs::read_to_string("/proc/vmstat").context("read the machine's disk writes")?;
    let kib: u64 =
        counters.lines().find_map(|line| line.strip_prefix("pgpgout ")).context("no pgpgout")?.parse()?;
    Ok(kib << 10)
}
