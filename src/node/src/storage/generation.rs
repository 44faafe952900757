//! Detects a data directory that has files from different moments, as after an archive was unpacked over
//! it.
//!
//! The files themselves do not reveal that: an old log beside newer snapshots is a valid state for Raft,
//! and some crashes leave one. The directory therefore has one empty file, `generation-N`, which is renamed
//! to the next number at each start and each snapshot. Unpacking an archive deletes nothing, so it adds a
//! second such file with an older number, unless the number has not changed since the archive was made.
//! That case is not detected. A crash cannot leave two, because a rename is atomic.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::ensure;
use parking_lot::Mutex;

const PREFIX: &str = "generation-";

/// The file that names the present generation of a data directory.
#[derive(Debug, Clone)]
pub struct Generation {
    /// The directory of the snapshots, so that the file is deleted with the node's data.
    dir: PathBuf,
    /// Locked during a rename. A concurrent listing could miss the file, and would then create a second
    /// one.
    renaming: Arc<Mutex<()>>,
}

impl Generation {
    /// Checks a data directory, without changing it.
    ///
    /// # Errors
    /// If it has files from different moments.
    pub fn check(data_dir: &Path) -> anyhow::Result<Self> {
        let generation = Self { dir: data_dir.join("snapshots"), renaming: Arc::default() };
        // An unreadable directory is ignored here, because opening the snapshots reports it.
        let numbers = generation.numbers().unwrap_or_default();
        ensure!(
            numbers.len() <= 1,
            "{} has files from different moments (the generations {numbers:?}), as if a copy had been unpacked over it. \
             The node would have neither the copy's data nor the latest. To restore a single node, empty the directory \
             and unpack the copy again. Replace a node of a cluster with an empty one",
            data_dir.display()
        );
        Ok(generation)
    }

    /// Begins the next generation. Blocks on the disk. A failure only weakens the check, so it needs no sync
    /// either.
    pub fn advance(&self) {
        let _renaming = self.renaming.lock();
        let path = |number: u64| self.dir.join(format!("{PREFIX}{number}"));
        let advanced = self.numbers().and_then(|numbers| match numbers.first() {
            Some(&number) => fs::rename(path(number), path(number.wrapping_add(1))),
            None => File::create(path(1)).map(drop),
        });
        if let Err(error) = advanced {
            tracing::debug!(%error, "failed to begin a new generation of the data directory");
        }
    }

    fn numbers(&self) -> io::Result<Vec<u64>> {
        let mut numbers = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            let name = entry?.file_name();
            numbers.extend(name.to_str().and_then(|name| name.strip_prefix(PREFIX)?.parse::<u64>().ok()));
        }
        numbers.sort_unstable();
        Ok(numbers)
    }
}
