//! A limit of the kernel's for a node's memory, by a control group. A process that takes more is killed.

use std::path::{Path, PathBuf};

use anyhow::Context;

/// Where control groups for memory are, and the file that has the limit: version 1 if it is there, else version 2.
const HIERARCHIES: [(&str, &str); 2] =
    [("/sys/fs/cgroup/memory", "memory.limit_in_bytes"), ("/sys/fs/cgroup", "memory.max")];
/// Makes a process a member of a control group, whose list is the first argument, before it begins.
const WITHIN: &str = "echo $$ > \"$0\" && exec \"$@\"";

/// A control group. It is removed with this value, when no process is left in it.
#[derive(Debug)]
pub(super) struct MemoryLimit {
    folder: PathBuf,
}

impl MemoryLimit {
    /// Makes a control group whose processes have `bytes` of memory together.
    pub(super) fn new(name: &str, bytes: u64) -> anyhow::Result<Self> {
        let version = HIERARCHIES.into_iter().find(|(parent, _)| Path::new(parent).is_dir());
        let (parent, file) = version.context("there are no control groups")?;
        let folder = Path::new(parent).join(name);
        std::fs::create_dir(&folder).with_context(|| format!("create {}", folder.display()))?;
        let limit = Self { folder };
        let file = limit.folder.join(file);
        std::fs::write(&file, bytes.to_string()).with_context(|| format!("write {}", file.display()))?;
        Ok(limit)
    }

    /// Commands to start a process through.
    pub(super) fn through(&self) -> Vec<String> {
        let members = self.folder.join("cgroup.procs").display().to_string();
        ["sh", "-c", WITHIN, &members].map(str::to_owned).to_vec()
    }
}

impl Drop for MemoryLimit {
    fn drop(&mut self) {
        // Nothing more can be done about one that stays.
        let _ = std::fs::remove_dir(&self.folder);
    }
}

/// Returns whether nodes can have such limits here; if not, why.
pub fn available() -> Result<(), String> {
    let probe = MemoryLimit::new(&format!("quorate-probe-{}", std::process::id()), 1 << 30);
    probe.map(drop).map_err(|error| format!("{error:#}"))
}
