//! Recovery of a node whose log is corrupt or missing. Such a node must be replaced under a new id.
//!
//! Votes and acknowledged entries may have been lost with the log. A voter that forgot them could vote twice
//! in a term, or help elect a leader that lacks a write it acknowledged. So recovery is manual and the id is
//! never reused. The replacement gets its data from the other nodes. (A corrupt snapshot, by contrast, is
//! repaired automatically.)

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context as _, ensure};
use quorate_node::storage::identity::IdentityFile;
use quorate_primitives::{NodeId, durable};
use quorate_runtime::random;
use quorate_wal::{SharedLog, WalError, WalOptions};
use rustix::io::Errno;

/// The reason why a node can never start again with the log it has.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the log in {} is lost: {why}. Votes and writes that this node acknowledged may be gone with it, so it must not \
     come back under its id",
    dir.display()
)]
pub struct LostLog {
    /// The log directory.
    pub dir: PathBuf,
    /// The file, offset and kind of corruption, or that the log is missing.
    pub why: String,
}

/// A node that must be replaced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LostNode {
    /// The id of the node, which must never be used again.
    pub node: NodeId,
    /// The last addresses known to this node at which the other nodes of the cluster listen for peers.
    pub peers: BTreeMap<NodeId, String>,
    /// The corruption found in the node's log.
    pub lost: LostLog,
}

/// Returns the kernel's boot id, by which the log detects a reboot that may have taken its unsynced
/// entries. If the id is unavailable, every start counts as a reboot.
pub(crate) fn boot_id() -> u64 {
    let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    u128::from_str_radix(&text.trim().replace('-', ""), 16).map_or_else(|_| random::bits64(), |id| id as u64)
}

/// Opens a data directory's log with `open`. Fails with [`LostLog`] if the log is corrupt, or is missing
/// although the node is `in_cluster`.
pub(crate) fn open_log(
    data_dir: &Path,
    in_cluster: bool,
    open: impl FnOnce(&Path) -> Result<SharedLog, WalError>,
) -> anyhow::Result<SharedLog> {
    let dir = data_dir.join("log");
    let lost = |why: String| LostLog { dir: dir.clone(), why };
    if in_cluster && !SharedLog::exists(&dir)? {
        return Err(lost("it is missing; if it is only not mounted, put it back".to_owned()).into());
    }
    open(&dir).map_err(|error| match error {
        WalError::Corrupt { .. }
        | WalError::MissingSegment { .. }
        | WalError::MissingEndRecord
        | WalError::Hole { .. } => lost(error.to_string()).into(),
        error => error.into(),
    })
}

/// Checks the data directory of a stopped node. Returns `None` if its log is intact or the node never joined
/// a cluster.
///
/// # Errors
/// If the directory belongs to no node, is in use, or is unreadable for a reason other than corruption.
pub fn examine(data_dir: &Path) -> anyhow::Result<Option<LostNode>> {
    let identity = IdentityFile::read(data_dir)?;
    let identity =
        identity.with_context(|| format!("{} is not a node's data directory", data_dir.display()))?;
    identity.ensure_converted()?;
    let Some(cluster) = identity.cluster else { return Ok(None) };
    match open_log(data_dir, true, |dir| {
        SharedLog::open(dir, WalOptions { boot_id: boot_id(), ..WalOptions::default() })
    }) {
        Ok(log) => log.close().map(|()| None).context("closing the log"),
        Err(error) => {
            let lost = as_lost_log(error, data_dir)?;
            let peers = cluster.peers.into_iter().filter(|(node, _)| *node != identity.node).collect();
            Ok(Some(LostNode { node: identity.node, peers, lost }))
        }
    }
}

/// Extracts the [`LostLog`] from an error of [`open_log`]. Unlike at startup, an unreadable log also counts
/// as lost. Only an operator may decide that, because a cable or controller could be at fault.
fn as_lost_log(error: anyhow::Error, data_dir: &Path) -> anyhow::Result<LostLog> {
    match error.downcast_ref::<WalError>() {
        Some(WalError::Io { source, .. }) if is_unreadable(source) => {
            Ok(LostLog { dir: data_dir.join("log"), why: format!("unreadable: {error}") })
        }
        _ => error.downcast::<LostLog>(),
    }
}

/// Returns whether the disk, or the file system by its own checksums, reports that stored data is gone.
fn is_unreadable(error: &io::Error) -> bool {
    let lost = [Errno::IO, Errno::BADMSG, Errno::UCLEAN];
    error.raw_os_error().is_some_and(|code| lost.iter().any(|errno| errno.raw_os_error() == code))
}

/// Returns the path to which [`set_aside`] would move a data directory: the first unused `….corrupt-N`.
///
/// # Errors
/// If the directory has no valid name.
pub fn set_aside_path(data_dir: &Path) -> anyhow::Result<PathBuf> {
    let data_dir = fs::canonicalize(data_dir)?;
    let name = data_dir
        .file_name()
        .and_then(|name| name.to_str())
        .context("the name of the data directory is not valid UTF-8")?;
    let free = (1..).map(|number| data_dir.with_file_name(format!("{name}.corrupt-{number}")));
    free.into_iter().find(|path| !path.exists()).context(
        "no unused name is left for renaming the corrupt \
        data directory",
    )
}

/// Durably renames a data directory, so that no node starts on it by mistake. Returns the new path.
///
/// # Errors
/// If it cannot be renamed, for example because it is a mount point.
pub fn set_aside(data_dir: &Path) -> anyhow::Result<PathBuf> {
    let aside = set_aside_path(data_dir)?;
    ensure!(aside.parent().is_some(), "{} has no parent directory", data_dir.display());
    durable::rename(data_dir, &aside)
        .with_context(|| format!("moving {} to {}", data_dir.display(), aside.display()))?;
    Ok(aside)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_error(errno: Errno) -> WalError {
        let source = io::Error::from_raw_os_error(errno.raw_os_error());
        WalError::Io { file: "3.wal".to_owned(), source }
    }

    #[test]
    fn unreadable_log_is_lost_only_on_operator_request() {
        let dir = quorate_test_dir::tempdir().unwrap();
        let opened = |errno| open_log(dir.path(), false, |_| Err(read_error(errno))).unwrap_err();
        assert!(!opened(Errno::IO).is::<LostLog>(), "startup must only report the I/O error");
        for errno in [Errno::IO, Errno::BADMSG, Errno::UCLEAN] {
            let lost = as_lost_log(opened(errno), dir.path()).unwrap();
            assert!(lost.why.contains("3.wal") && lost.dir == dir.path().join("log"), "{lost}");
        }
        assert!(
            as_lost_log(opened(Errno::ACCESS), dir.path()).is_err(),
            "a permission error is not data loss"
        );
        assert!(as_lost_log(opened(Errno::NOSPC), dir.path()).is_err(), "a full disk is not data loss");
    }
}
