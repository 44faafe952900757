//! Clock fault injection for node processes.
//!
//! The wall clock comes from libfaketime, which is preloaded and reads a file on every call, so it can jump
//! while the process runs. The boot clock comes from a time namespace, whose offset is fixed when the process
//! starts. The monotonic clock is not faked, because `quorate` reads it from the kernel without libc.

use std::path::{Path, PathBuf};

use anyhow::Context;

/// Where Debian's `libfaketime` package installs the library, by architecture.
const FAKE_TIME: [&str; 3] = [
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/faketime/libfaketimeMT.so.1",
];

/// Where libfaketime shares memory between a process and its children.
const SHARED_MEMORY: [&str; 2] = ["/dev/shm/faketime_shm_", "/dev/shm/sem.faketime_sem_"];

/// The clock faults of a process. None by default.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Clocks {
    /// How far the boot clock (`CLOCK_BOOTTIME`, the time since the machine booted) is ahead of the
    /// machine's, in seconds.
    pub boot_ahead_s: Option<u32>,
    /// The file that contains the wall clock offset; see `step_wall`.
    pub wall: Option<PathBuf>,
}

impl Clocks {
    /// The wrapper command that applies the boot clock offset.
    pub(super) fn wrapper(&self) -> Vec<String> {
        let Some(ahead) = self.boot_ahead_s else { return Vec::new() };
        ["unshare", "--time", "--boottime", &ahead.to_string(), "--"].map(str::to_owned).to_vec()
    }

    /// The environment variables that enable libfaketime.
    pub(super) fn environment(&self) -> Vec<(String, String)> {
        let (Some(library), Some(file)) = (fake_time(), &self.wall) else { return Vec::new() };
        let file = file.display().to_string();
        let pairs = [
            ("LD_PRELOAD", library),
            ("FAKETIME_TIMESTAMP_FILE", &file),
            ("FAKETIME_NO_CACHE", "1"),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        ];
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec()
    }

    /// Path prefixes of the files that libfaketime creates per process and leaves behind when the process is
    /// killed.
    pub(super) fn leftover_prefixes(&self) -> Vec<&'static str> {
        if self.wall.is_some() { SHARED_MEMORY.to_vec() } else { Vec::new() }
    }
}

/// The path of libfaketime, if it is installed.
pub fn fake_time() -> Option<&'static str> {
    FAKE_TIME.into_iter().find(|path| Path::new(path).is_file())
}

/// Sets the offset of the wall clocks that read `file`, in seconds.
pub(crate) fn step_wall(file: &Path, offset_s: i64) -> anyhow::Result<()> {
    let new = file.with_extension("new");
    // Rename atomically, so that a process never reads a partial number.
    std::fs::write(&new, format!("{offset_s:+}\n")).with_context(|| format!("write {}", new.display()))?;
    std::fs::rename(&new, file).with_context(|| format!("write {}", file.display()))
}
