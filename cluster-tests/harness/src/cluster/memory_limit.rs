//! A cgroup memory limit for a node. The kernel kills a process that exceeds it.

use std::path::{Path, PathBuf};

use anyhow::Context;

/// The root directory and limit file of the memory cgroup hierarchy: v1 if present, otherwise v2.
const HIERARCHIES: [(&str, &str); 2] =
    [("/sys/fs/cgroup/memory", "memory.limit_in_bytes"), ("/sys/fs/cgroup", "memory.max")];
/// Shell script that joins the cgroup whose `cgroup.procs` file is the first argument, then executes the
/// rest.
const JOIN_CGROUP: &str = "echo $$ > \"$0\" && exec \"$@\"";

/// A cgroup. Dropping it removes the cgroup if no process is left in it.
#[derive(Debug)]
pub(super) struct MemoryLimit {
    dir: PathBuf,
}

impl MemoryLimit {
    /// Creates a cgroup whose processes share a limit of `bytes`.
    pub(super) fn new(name: &str, bytes: u64) -> anyhow::Result<Self> {
        let version = HIERARCHIES.into_iter().find(|(parent, _)| Path::new(parent).is_dir());
        let (parent, file) = version.context("no cgroup hierarchy found")?;
        let dir = Path::new(parent).join(name);
        std::fs::create_dir(&dir).with_context(|| format!("create {}", dir.display()))?;
        let limit = Self { dir };
        let file = limit.dir.join(file);
        std::fs::write(&file, bytes.to_string()).with_context(|| format!("write {}", file.display()))?;
        Ok(limit)
    }

    /// The wrapper command that starts a process in this cgroup.
    pub(super) fn wrapper(&self) -> Vec<String> {
        let procs = self.dir.join("cgroup.procs").display().to_string();
        ["sh", "-c", JOIN_CGROUP, &procs].map(str::to_owned).to_vec()
    }
}

impl Drop for MemoryLimit {
    fn drop(&mut self) {
        // Best effort.
        let _ = std::fs::remove_dir(&self.dir);
    }
}

/// Checks whether cgroup memory limits work on this machine. The error says why not.
pub(crate) fn available() -> anyhow::Result<()> {
    MemoryLimit::new(&format!("quorate-probe-{}", std::process::id()), 1 << 30).map(drop)
}
