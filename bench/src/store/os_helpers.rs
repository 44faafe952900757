//! Process and file system helpers: memory usage, disk usage, the page cache and child processes.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;
use std::{fs, io};

use anyhow::{Context, ensure};
use serde::de::DeserializeOwned;
use tempfile::TempDir;

/// How often memory is sampled during a run.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);
/// How often memory is sampled while it settles.
const SETTLE_INTERVAL: Duration = Duration::from_millis(250);
/// The number of samples after which memory counts as settled regardless. Allocators release memory with a
/// delay of seconds.
const SETTLE_SAMPLES_MAX: usize = 60;
/// Memory usage counts as settled when this many consecutive samples agree.
const SETTLE_SAMPLES_STABLE: usize = 8;
/// Bytes of a block as `stat` counts them.
const BLOCK_BYTES: u64 = 512;

/// Returns this process's anonymous resident bytes.
pub(crate) fn resident_bytes() -> anyhow::Result<u64> {
    let statm = fs::read_to_string("/proc/self/statm")?;
    anonymous_pages(&statm).map(|pages| pages * rustix::param::page_size() as u64).context("/proc/self/statm")
}

/// Resident pages less those of files and shared memory.
fn anonymous_pages(statm: &str) -> Option<u64> {
    let mut fields = statm.split_whitespace().skip(1).map(str::parse::<u64>);
    let resident = fields.next()?.ok()?;
    let shared = fields.next()?.ok()?;
    resident.checked_sub(shared)
}

/// Waits until [`resident_bytes`] has stayed within 0.1 % for two seconds, and returns it.
pub(crate) fn settled_bytes() -> anyhow::Result<u64> {
    let mut reference = resident_bytes()?;
    let mut same = 0;
    for _ in 0..SETTLE_SAMPLES_MAX {
        std::thread::sleep(SETTLE_INTERVAL);
        let now = resident_bytes()?;
        if now.abs_diff(reference) > reference / 1000 {
            (reference, same) = (now, 0);
        } else {
            same += 1;
        }
        if same == SETTLE_SAMPLES_STABLE {
            return Ok(now);
        }
    }
    Ok(reference)
}

/// Samples this process's resident memory on a thread, to find its peak.
pub(crate) struct MemoryPeak {
    stop: Arc<AtomicBool>,
    peak: Arc<AtomicU64>,
    thread: JoinHandle<()>,
}

impl MemoryPeak {
    /// Begins to watch.
    pub(crate) fn watch() -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let peak = Arc::new(AtomicU64::new(0));
        let stopped = stop.clone();
        let highest = peak.clone();
        let thread = std::thread::spawn(move || {
            while !stopped.load(Ordering::Relaxed) {
                highest.fetch_max(resident_bytes().unwrap_or(0), Ordering::Relaxed);
                std::thread::sleep(SAMPLE_INTERVAL);
            }
        });
        Self { stop, peak, thread }
    }

    /// Stops sampling, and returns the peak in bytes.
    pub(crate) fn finish(self) -> anyhow::Result<u64> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().map_err(|_| anyhow::anyhow!("the thread that watches memory ended early"))?;
        Ok(self.peak.load(Ordering::Relaxed).max(resident_bytes()?))
    }
}

/// Creates a temporary directory below `dir`. The default is `/var/tmp`, because `/tmp` may be in memory.
pub(crate) fn scratch(dir: Option<&PathBuf>) -> anyhow::Result<TempDir> {
    let parent = dir.cloned().unwrap_or_else(|| "/var/tmp".into());
    fs::create_dir_all(&parent)?;
    Ok(tempfile::Builder::new().prefix("quorate-bench-").tempdir_in(parent)?)
}

/// Bytes of disk the files below `dir` take.
pub(crate) fn disk_bytes(dir: &Path) -> io::Result<u64> {
    let mut sum = 0;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        // A file may be removed during the scan.
        match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => sum += disk_bytes(&entry.path())?,
            Ok(metadata) => sum += metadata.blocks() * BLOCK_BYTES,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(sum)
}

/// Syncs and drops the machine's page cache, which requires root. Returns whether that succeeded.
pub(crate) fn drop_page_cache() -> bool {
    rustix::fs::sync();
    fs::write("/proc/sys/vm/drop_caches", "3").is_ok()
}

/// Runs this binary with other arguments, and parses the JSON that it prints.
pub(crate) fn in_child<T: DeserializeOwned>(arguments: &[String]) -> anyhow::Result<T> {
    let binary = std::env::current_exe()?;
    let output = Command::new(binary).args(arguments).stderr(Stdio::inherit()).output()?;
    ensure!(output.status.success(), "{} ended with {}", arguments.join(" "), output.status);
    serde_json::from_slice(&output.stdout).with_context(|| format!("what {} printed", arguments.join(" ")))
}

/// Returns nanoseconds since the first call. This is the clock for the log's statistics.
pub(crate) fn clock_ns() -> u64 {
    static START: std::sync::OnceLock<std::time::Instant> = std::sync::OnceLock::new();
    START.get_or_init(std::time::Instant::now).elapsed().as_nanos() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_pages_are_not_counted() {
        // In `/proc/self/statm`, the second field counts the resident pages, and the third the shared ones.
        assert_eq!(anonymous_pages("900 500 120 3 0 88 0\n"), Some(380));
        assert_eq!(anonymous_pages("900"), None);
        assert_eq!(anonymous_pages("900 100 120"), None);
    }

    #[test]
    fn the_peak_sees_what_was_freed_again() {
        let before = resident_bytes().unwrap();
        let watch = MemoryPeak::watch();
        let touched = vec![1_u8; 256 << 20];
        std::hint::black_box(&touched);
        while watch.peak.load(Ordering::Relaxed) < before + (128 << 20) {
            std::thread::yield_now();
        }
        drop(touched);
        assert!(watch.finish().unwrap() >= before + (128 << 20));
    }

    #[test]
    fn directories_are_summed_by_blocks() {
        let dir = scratch(Some(&std::env::temp_dir())).unwrap();
        fs::create_dir(dir.path().join("in")).unwrap();
        fs::write(dir.path().join("in/a"), vec![1; 100_000]).unwrap();
        assert!((100_000..200_000).contains(&disk_bytes(dir.path()).unwrap()));
    }
}
