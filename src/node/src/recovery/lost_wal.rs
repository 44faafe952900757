//! Handles a node whose log is damaged or gone. Such a node cannot come back under its id. This module offers
//! what can be done instead.
//!
//! Votes and acknowledged entries may be gone with the log. A voter that forgot them could vote twice in a
//! term, or help to elect a leader that lacks a write which this voter acknowledged. So nothing here is
//! automatic, and the id must never be used again. The data of the node comes back from the other nodes,
//! under a new id. (A damaged snapshot is a different matter: see `repair`.)

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use quorate_base::NodeId;
use quorate_wal::{SharedLog, WalError, WalOptions};
use rustix::io::Errno;

use crate::storage::identity::IdentityFile;

/// The reason why a node can never start again with the log it has.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the log in {} is lost: {why}. Votes and writes that this node acknowledged may be gone with it, so it must not \
     come back under its id",
    dir.display()
)]
pub struct LostLog {
    /// The folder of the log.
    pub dir: PathBuf,
    /// The file, the offset and the damage there, or that the log is missing.
    pub why: String,
}

/// A node that must be replaced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LostNode {
    /// The id of the node, which must never be used again.
    pub node: NodeId,
    /// The last addresses known to this node at which the other nodes of the cluster listen for peers.
    pub peers: BTreeMap<NodeId, String>,
    /// The damage to its log.
    pub lost: LostLog,
}

/// Opens the log of a data folder with `open`. Fails with [`LostLog`] if the log is damaged, or if it is
/// missing although the node is a `member` of a cluster.
pub(crate) fn open_log(
    data_dir: &Path,
    member: bool,
    open: impl FnOnce(&Path) -> Result<SharedLog, WalError>,
) -> anyhow::Result<SharedLog> {
    let dir = data_dir.join("log");
    let lost = |why: String| LostLog { dir: dir.clone(), why };
    if member && !SharedLog::is_in(&dir)? {
        return Err(lost("it is missing; if it is only not mounted, put it back".to_owned()).into());
    }
    open(&dir).map_err(|error| match error {
        WalError::Corrupt { .. } | WalError::MissingSegment { .. } | WalError::Hole { .. } => {
            lost(error.to_string()).into()
        }
        error => error.into(),
    })
}

/// Checks the data folder of a node that is not running. Returns `None` if its log is whole, or if the node
/// never entered a cluster.
///
/// # Errors
/// If the folder belongs to no node or is in use, or if it cannot be read for another reason than damage.
pub fn examine(data_dir: &Path) -> anyhow::Result<Option<LostNode>> {
    let identity = IdentityFile::read(data_dir)?;
    let identity = identity.with_context(|| format!("{} is no node's data folder", data_dir.display()))?;
    let Some(cluster) = identity.cluster else { return Ok(None) };
    match open_log(data_dir, true, |dir| SharedLog::open(dir, WalOptions::default())) {
        Ok(log) => log.close().map(|()| None).context("closing the log"),
        Err(error) => {
            let lost = lost_for_good(error, data_dir)?;
            let peers = cluster.peers.into_iter().filter(|(node, _)| *node != identity.node).collect();
            Ok(Some(LostNode { node: identity.node, peers, lost }))
        }
    }
}

/// Returns the [`LostLog`] in an error of [`open_log`]. An operator may also give up a log that the disk
/// cannot read, which a start does not treat as lost. A person must decide this, because a cable or a
/// controller may be at fault.
fn lost_for_good(error: anyhow::Error, data_dir: &Path) -> anyhow::Result<LostLog> {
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

/// Returns the path to which [`set_aside`] would move a data folder: the first `….damaged-N` that is free.
///
/// # Errors
/// If the folder has no name of its own.
pub fn aside_of(data_dir: &Path) -> anyhow::Result<PathBuf> {
    let data_dir = fs::canonicalize(data_dir)?;
    let name = data_dir.file_name().and_then(|name| name.to_str()).context("the folder has no plain name")?;
    let free = (1..).map(|number| data_dir.with_file_name(format!("{name}.damaged-{number}")));
    free.into_iter().find(|path| !path.exists()).context("no name is free")
}

/// Renames a data folder durably, so that no node starts on it by mistake. Returns its new path.
///
/// # Errors
/// If it cannot be renamed, for example because it is a mount point.
pub fn set_aside(data_dir: &Path) -> anyhow::Result<PathBuf> {
    let aside = aside_of(data_dir)?;
    ensure!(aside.parent().is_some(), "{} has no folder around it", data_dir.display());
    fs::rename(data_dir, &aside)
        .with_context(|| format!("moving {} to {}", data_dir.display(), aside.display()))?;
    let parent = aside.parent().context("a file has a folder around it")?;
    File::open(parent)?.sync_all()?;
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
    fn a_log_that_cannot_be_read_is_lost_on_demand_and_not_at_the_start() {
        let folder = tempfile::tempdir().unwrap();
        let opened = |errno| open_log(folder.path(), false, |_| Err(read_error(errno))).unwrap_err();
        assert!(!opened(Errno::IO).is::<LostLog>(), "a start says what failed and no more");
        for errno in [Errno::IO, Errno::BADMSG, Errno::UCLEAN] {
            let lost = lost_for_good(opened(errno), folder.path()).unwrap();
            assert!(lost.why.contains("3.wal") && lost.dir == folder.path().join("log"), "{lost}");
        }
        assert!(
            lost_for_good(opened(Errno::ACCESS), folder.path()).is_err(),
            "it may be readable to another"
        );
        assert!(lost_for_good(opened(Errno::NOSPC), folder.path()).is_err(), "that is no loss");
    }
}
